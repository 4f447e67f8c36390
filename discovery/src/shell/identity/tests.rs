use std::sync::Arc;
use std::time::SystemTime;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tombolo_daemon::seam::clock::Clock;
use tombolo_test_seams::ManualClock;
use tombolo_trust::Root;
use tombolo_trust::issue::{INTERMEDIATE_TTL, LEAF_TTL};

use super::*;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

/// A clusterset whose root is rotated, and the agents of its cluster `west`.
struct Rotation {
    clock: Arc<ManualClock>,
    old: Root,
    new: Root,
    /// The data directory of each agent.
    dirs: Vec<tempfile::TempDir>,
}

impl Rotation {
    fn new(agents: usize) -> Self {
        let clock = ManualClock::new(
            tokio::time::Instant::now(),
            SystemTime::UNIX_EPOCH + 500_000 * HOUR,
        );
        let old = Root::create("demo", serial(), clock.wall()).unwrap();
        let new = old.successor(serial(), clock.wall()).unwrap();
        let rotation = Self {
            clock: Arc::new(clock),
            old,
            new,
            dirs: (0..agents).map(|_| tempfile::tempdir().unwrap()).collect(),
        };
        let (cert, key) = rotation.intermediate(&rotation.old);
        for dir in &rotation.dirs {
            let dir = IdentityDir::new(dir.path().join(IDENTITY_DIR));
            dir.save(std::slice::from_ref(&cert), &key).unwrap();
            dir.save_roots(&[rotation.old.cert().clone()]).unwrap();
        }
        rotation
    }

    fn intermediate(&self, root: &Root) -> (CertificateDer<'static>, PrivateKeyDer<'static>) {
        let (key, csr) = new_key_and_csr().unwrap();
        let now = self.clock.wall();
        let cert = root.issue_intermediate(&csr, &west(), serial(), now, INTERMEDIATE_TTL);
        (cert.unwrap(), key)
    }

    /// Starts an agent with the files in its data directory.
    fn agent(&self, number: usize) -> ClusterIdentity {
        let seams = Seams {
            clock: self.clock.clone(),
            ..Seams::host()
        };
        let agent = ClusterIdentity::load(self.dirs[number].path(), &west(), seams).unwrap();
        match self.dirs.len() {
            1 => agent,
            _ => agent.with_replicas(LEAF_TTL),
        }
    }

    /// The first step: all agents trust both roots.
    fn stage(&self, agents: &[ClusterIdentity]) {
        let trust = Trust {
            trust_domain: self.old.trust_domain().to_string(),
            roots: [&self.old, &self.new].map(|root| root.cert().to_vec()).into(),
            revision: 2,
            denied: Vec::new(),
            foreign: Default::default(),
        };
        for agent in agents {
            agent.install_trust(&trust).unwrap();
        }
    }

    /// The second step: the new root signs a new intermediate, which the leader installs.
    fn switch(&self, leader: &ClusterIdentity) {
        let (cert, key) = self.intermediate(&self.new);
        leader.install_intermediate(cert, &key).unwrap();
    }

    /// Copies the files of the leader to the other agents, as the platform does.
    fn share(&self, leader: usize, agents: &[ClusterIdentity]) {
        let dir = |number: usize| self.dirs[number].path().join(IDENTITY_DIR);
        for (number, agent) in agents.iter().enumerate().filter(|(number, _)| *number != leader) {
            for file in [KEY_FILE, CERT_FILE] {
                std::fs::copy(dir(leader).join(file), dir(number).join(file)).unwrap();
            }
            agent.reload().unwrap();
        }
    }

    /// Whether the holder of `chain` could still connect to others if the old root was dropped now. An expired certificate is of no use
    /// anyway.
    fn survives_drop(&self, chain: &[CertificateDer<'static>]) -> bool {
        let domain = self.new.trust_domain().clone();
        let newest = TrustState::new(domain, vec![self.new.cert().clone()], BTreeSet::new(), 3).unwrap();
        let now = self.clock.wall();
        let expired = tombolo_trust::cert::validity(&chain[0]).unwrap().is_expired(now);
        expired || is_signed_by(&newest, chain, now)
    }
}

fn west() -> ClusterId {
    ClusterId::parse("west").unwrap()
}

fn serial() -> Serial {
    Serial::from_random([7; 16])
}

/// A new certificate for `subject` from `agent`.
fn issue_for(
    agent: &ClusterIdentity,
    subject: &str,
) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    let (key, csr) = new_key_and_csr().unwrap();
    let id = SpiffeId::parse(&format!(
        "spiffe://{}/cluster/west/{subject}",
        agent.trust_domain()
    ));
    (agent.issue(&csr, &id.unwrap(), LEAF_TTL).unwrap(), key)
}

#[test]
fn the_old_root_is_dropped_only_when_every_pod_can_still_connect() {
    for seed in 0..4 {
        let mut rng = StdRng::seed_from_u64(seed);
        let rotation = Rotation::new(2);
        let mut agents = vec![rotation.agent(0), rotation.agent(1)];
        // A hundred pods of one service account. Each asks the agent that it happens to reach.
        let issue = |agents: &[ClusterIdentity], rng: &mut StdRng| {
            issue_for(&agents[rng.random_range(0..2)], "ns/shop/sa/web").0
        };
        let mut pods: Vec<_> = (0..100).map(|_| issue(&agents, &mut rng)).collect();
        rotation.clock.advance(HOUR);
        rotation.stage(&agents);
        // This pod asks the other agent, which learns of the new intermediate ten minutes later than the leader.
        rotation.switch(&agents[0]);
        rotation.clock.advance(10 * MINUTE);
        pods[99] = issue_for(&agents[1], "ns/shop/sa/web").0;
        rotation.share(0, &agents);
        // Nearly all pods renew at once, some hours later, and some never.
        for (number, pod) in pods.iter_mut().enumerate().take(90) {
            *pod = issue_for(&agents[number % 2], "ns/shop/sa/web").0;
        }
        let mut leader = 0;
        let mut waited = Duration::ZERO;
        while !agents[leader].lagging().is_empty() {
            assert!(waited < 13 * HOUR, "seed {seed}: the rotation never ends");
            rotation.clock.advance(10 * MINUTE);
            waited += 10 * MINUTE;
            match rng.random_range(0..20) {
                0 => pods[rng.random_range(90..95)] = issue(&agents, &mut rng),
                1 => leader = 1 - leader,
                2 => {
                    let restarted = rng.random_range(0..2);
                    agents[restarted] = rotation.agent(restarted);
                }
                _ => {}
            }
        }
        let cut_off = pods.iter().filter(|pod| !rotation.survives_drop(pod)).count();
        assert_eq!(cut_off, 0, "seed {seed}: after {waited:?}");
    }
}

#[test]
fn an_agent_that_signs_alone_knows_the_certificates_from_before_its_restart() {
    let rotation = Rotation::new(1);
    let mut agents = [rotation.agent(0)];
    let (chain, key) = issue_for(&agents[0], "role/gateway");
    let stored = IdentityDir::new(rotation.dirs[0].path().join("leaf/gateway"));
    stored.save(&chain, &key).unwrap();
    agents = [rotation.agent(0)];
    rotation.stage(&agents);
    rotation.switch(&agents[0]);
    for _ in 0..2 {
        let lagging = agents[0].lagging();
        assert!(
            lagging.contains("still used by") && lagging.ends_with("role/gateway"),
            "{lagging}"
        );
        agents = [rotation.agent(0)];
    }
    let (chain, _) = issue_for(&agents[0], "role/gateway");
    assert!(rotation.survives_drop(&chain));
    assert_eq!(
        agents[0].lagging(),
        "",
        "it is not necessary to wait for the clock"
    );
}
