//! Sidecars of pods at the process `mesh`. The tests replace the agent behind it, and let hours pass in moments.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod agent;
mod links;
mod pod;

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::{Label, Locality, Snapshot};
use tombolo_daemon::{Seams, Shutdown};
use tombolo_mesh::{Config, Section};
use tombolo_test_seams::{PausedClock, TestAddresses, count_only_idle_time};
use tombolo_test_support::fixtures;
use tombolo_trust::Root;
use tombolo_trust::issue::LEAF_TTL;
use tombolo_wire::local::{ClusterSite, GATEWAY_SOCKET};

use agent::{TestAgent, serial};
use pod::Pod;

const HOUR: Duration = Duration::from_secs(3_600);

/// Time limit of each step, in the time of the test. Certificates with an old root are replaced within a minute.
const STEP: Duration = Duration::from_secs(300);

/// A cluster with the process `mesh` and its agent.
struct Cluster {
    root: Root,
    agent: TestAgent,
    /// The process `mesh`, then the agent.
    tasks: [JoinHandle<()>; 2],
    shutdown: Shutdown,
    address: SocketAddr,
    seams: Seams,
    folder: tempfile::TempDir,
}

impl Cluster {
    async fn start() -> Self {
        let seams = Seams {
            clock: Arc::new(PausedClock::new(SystemTime::UNIX_EPOCH + 500_000 * HOUR)),
            ..Seams::host()
        };
        let root = Root::create("demo", serial(), seams.clock.wall()).unwrap();
        let mut snapshot = fixtures::snapshot();
        snapshot.trust_domain = root.trust_domain().to_string();
        snapshot.roots = vec![root.cert().to_vec()];
        let agent = TestAgent::new(snapshot, &root, &seams);
        // In memory, like the volume of a sidecar.
        let folder = tempfile::tempdir_in("/dev/shm").unwrap();
        let socket = folder.path().join("mesh.sock");
        let listening = agent.listen(&socket).await;
        let address = SocketAddr::from((TestAddresses::claim().ip(1), 7450));
        let snapshot = agent.snapshot();
        let config = Config {
            site: ClusterSite {
                cluster: snapshot.cluster,
                locality: Locality::default(),
                network: Label::parse("flat").unwrap(),
                data_dir: folder.path().to_owned(),
            },
            socket,
            gateway_socket: folder.path().join(GATEWAY_SOCKET),
            section: Section {
                webhook: None,
                listen: address,
                admin: SocketAddr::new(address.ip(), 7452),
            },
        };
        let shutdown = Shutdown::new(HOUR);
        let running = tombolo_mesh::run(config, seams.clone(), shutdown.clone());
        let mesh = tokio::spawn(async move { running.await.unwrap() });
        Self {
            root,
            agent,
            tasks: [mesh, listening],
            shutdown,
            address,
            seams,
            folder,
        }
    }

    /// Starts pods of one service account, and waits until their containers may start.
    async fn pods(&self, count: u8) -> Vec<Pod> {
        let mut pods: Vec<Pod> = (0..count).map(|number| Pod::new(self, number)).collect();
        pods.iter_mut().for_each(Pod::start);
        for pod in &pods {
            within(STEP, "a pod is ready", || pod.is_ready()).await;
        }
        pods
    }

    /// Ends both processes at once.
    async fn stop(&mut self) {
        for task in &mut self.tasks {
            task.abort();
            assert!(task.await.unwrap_err().is_cancelled());
        }
    }

    fn trust(&self, roots: &[&Root]) {
        let snapshot = Snapshot {
            roots: roots.iter().map(|root| root.cert().to_vec()).collect(),
            ..self.agent.snapshot()
        };
        self.agent.serve_snapshot(snapshot);
    }
}

/// Waits until `holds` returns true.
async fn within<F: Future<Output = bool>>(limit: Duration, what: &str, holds: impl Fn() -> F) {
    let waiting = async {
        while !holds().await {
            sleep(Duration::from_millis(100)).await;
        }
    };
    assert!(timeout(limit, waiting).await.is_ok(), "timed out: {what}");
}

#[tokio::test(start_paused = true)]
async fn every_pod_follows_a_root_rotation() {
    let cluster = Cluster::start().await;
    let pods = cluster.pods(100).await;
    let old = &cluster.root;
    let new = old.successor(serial(), cluster.seams.clock.wall()).unwrap();
    cluster.trust(&[old, &new]);
    for pod in &pods {
        within(STEP, "a pod trusts both roots", || async {
            pod.roots().len() == 2
        })
        .await;
    }
    // Meanwhile, connections that were opened before the first step are closed.
    sleep(Duration::from_secs(60)).await;
    cluster.agent.renew_intermediate(&new);
    for pod in &pods {
        let renewed = || async { pod.is_trusted_by(&new) };
        within(STEP, "a pod has a certificate under the new root", renewed).await;
    }
    cluster.trust(&[&new]);
    for pod in &pods {
        within(STEP, "a pod trusts only the new root", || async {
            pod.roots().len() == 1
        })
        .await;
    }
    let certificates: Vec<_> = pods.iter().map(Pod::certificate).collect();
    tokio::time::advance(LEAF_TTL / 2).await;
    for (number, pod) in pods.iter().enumerate() {
        let renewed = || async { pod.certificate() != certificates[number] };
        within(STEP, "a pod renews its certificate", renewed).await;
    }
    for (number, pod) in pods.iter().enumerate() {
        pod.connect(&pods[(number + 1) % pods.len()]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_restarts_its_sidecar_six_hours_after_all_agents_have_gone() {
    let mut cluster = Cluster::start().await;
    // The brokers went first, so no snapshot is confirmed by them.
    let mut snapshot = cluster.agent.snapshot();
    snapshot.fresh = false;
    cluster.agent.serve_snapshot(snapshot);
    let mut pods = cluster.pods(2).await;
    for pod in &pods {
        within(STEP, "the snapshot is stored", || async { pod.has_snapshot() }).await;
    }
    cluster.stop().await;
    tokio::time::advance(6 * HOUR - STEP).await;
    let before = pods[0].state().await;
    pods[0].stop().await;
    pods[0].start();
    within(STEP, "the sidecar is ready", || pods[0].is_ready()).await;
    assert_eq!(pods[0].state().await["snapshot"], before["snapshot"]);
    pods[0].connect(&pods[1]).await;
    pods[1].connect(&pods[0]).await;
}

/// Requests on a connection to a Service get 503 if the Service leaves the snapshot.
#[tokio::test]
async fn a_restarted_sidecar_keeps_the_services_of_its_stored_snapshot() {
    count_only_idle_time();

    let cluster = Cluster::start().await;
    let stored = cluster.agent.snapshot();
    let mut pod = Pod::new(&cluster, 0);
    pod.store(&stored);
    pod.start();

    within(STEP, "the sidecar is ready", || pod.is_ready()).await;
    let has_news = || async { !pod.state().await["unchanged_seconds"].is_null() };
    within(STEP, "`mesh` has sent a snapshot", has_news).await;
    assert_eq!(pod.state().await["snapshot"]["imports"], stored.imports.len());
}

/// Its agent stops at the same time, so a sidecar that stays hears of no new gateway.
#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_stops_sends_its_sidecars_away() {
    // Its tasks notice the drain in a random order.
    for _ in 0..12 {
        let mut cluster = Cluster::start().await;
        let mut pods = cluster.pods(1).await;
        cluster.shutdown.begin(cluster.seams.clock.now());
        let stopped = timeout(Duration::from_secs(60), &mut cluster.tasks[0]).await;
        stopped
            .expect("it does not wait for the end of its grace period")
            .unwrap();
        pods[0].stop().await;
    }
}

#[tokio::test]
async fn a_tcp_probe_succeeds_only_while_the_application_listens() {
    count_only_idle_time();

    let cluster = Cluster::start().await;
    let pods = cluster.pods(1).await;
    let pod = &pods[0];
    let port = pod::PROBED_PORT;
    assert_eq!(pod.probe(port).await, "503");
    let application = pod.listen(port).await;
    let _other = pod.listen(port + 1).await;
    assert_eq!(pod.probe(port).await, "200");
    assert_eq!(pod.probe(port + 1).await, "404", "the pod has no such probe");
    drop(application);
    assert_eq!(pod.probe(port).await, "503");
}
