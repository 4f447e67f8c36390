//! The agent of a cluster. The reconciler and the publisher are the product's code. The session and the disk are simulated.

mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use tombolo_clusterset::model::capacity::Capacity;
use tombolo_clusterset::{ClusterId, Drill, Export, Label, Locality, ServiceKey, Snapshot};
use tombolo_discovery::cache;
use tombolo_discovery::drill_start::{DrillStart, DrillStartTracker};
use tombolo_discovery::export_identities::ExportIdentities;
use tombolo_discovery::manifest::Manifests;
use tombolo_discovery::publish::Publisher;
use tombolo_discovery::reconcile::{Reconciler, SavedState, Setup};
use tombolo_discovery::renewal::Renewals;
use tombolo_discovery::vip::{VipBook, VipRecord};
use tombolo_discovery::watched::{Trust, WatchState};
use tombolo_wire::local::ClusterSite;
use tombolo_wire::v1;

use crate::environment::{Environment, Fact};
use crate::mutant::Mutant;
use crate::net::Node;

/// Time limit for a broker to grant the publish stream (`discovery::shell::sync`).
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of pings to the broker. The session ends after two intervals without an answer
/// (`discovery::shell::broker_channel`).
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// Longest pause before a new session.
const RETRY_MAX_MS: u64 = 400;
/// Interval between writes of the cache (`discovery::shell::agent`).
const CACHE_INTERVAL: Duration = Duration::from_secs(1);
/// Without a cache and a broker, the agent serves its own exports after this time (`discovery::shell::agent`).
const LOCAL_ONLY_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug)]
struct Session {
    conn: u64,
    opened: Duration,
    last_received: Duration,
    ping_at: Duration,
    /// None until the broker grants the publish stream.
    renewals: Option<Renewals>,
}

/// State that survives a restart.
#[derive(Debug, Default)]
struct Disk {
    identities: Option<String>,
    vips: Option<String>,
    cache: Option<Vec<u8>>,
    cache_at: Duration,
    /// Restored before the first export is published (`kubernetes::shell::scaling`).
    capacities: BTreeMap<ServiceKey, Capacity>,
}

/// State of the running process.
#[derive(Debug)]
struct Process {
    reconciler: Reconciler,
    publisher: Publisher,
    session: Option<Session>,
    retry_at: Duration,
    local_only_at: Duration,
    superseded: bool,
    is_watch_new: bool,
    drill_start: DrillStartTracker,
    arrivals: u64,
    has_published: bool,
    exports: BTreeMap<ServiceKey, Arc<Export>>,
    acknowledged: BTreeMap<ServiceKey, u64>,
}

impl Process {
    /// Restores the last accepted versions of refused exports from the watch.
    fn restore_last_accepted(&mut self) {
        for export in self.reconciler.last_accepted_of_refused() {
            self.publisher.restore_last_accepted(export);
        }
    }
}

/// The agent of one cluster.
#[derive(Debug)]
pub struct Agent {
    /// The cluster's number.
    pub number: usize,
    /// Cluster, network and locality.
    pub site: ClusterSite,
    /// Error of its wall clock, in milliseconds.
    pub skew_ms: i64,
    /// Log index of the join that issued its certificate. 0 if it is not a member.
    pub joined: u64,
    /// The manifests that are currently applied.
    pub manifests: Manifests,
    /// The current drill, and when it began.
    pub drill: Option<(Drill, Instant)>,
    brokers: u64,
    disk: Disk,
    process: Option<Process>,
    /// The snapshot that it serves. None while the process is down.
    pub snapshot: Option<Arc<Snapshot>>,
}

impl Agent {
    /// Creates the agent of cluster `number`. It is not running.
    #[must_use]
    pub fn new(number: usize, site: ClusterSite, brokers: u64) -> Self {
        Self {
            number,
            site,
            skew_ms: 0,
            joined: 0,
            manifests: Manifests::default(),
            drill: None,
            brokers,
            disk: Disk::default(),
            process: None,
            snapshot: None,
        }
    }

    fn node(&self) -> Node {
        Node::Agent(self.number)
    }

    /// Whether the process is running.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// The clusterset state received from the broker.
    #[must_use]
    pub fn watch(&self) -> Option<&WatchState> {
        self.process.as_ref().map(|process| process.reconciler.watch())
    }

    /// What a platform talks to. None while the process is down.
    pub fn reconciler(&mut self) -> Option<&mut Reconciler> {
        self.process.as_mut().map(|process| &mut process.reconciler)
    }

    /// Whether everything is published.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.publisher.is_settled())
    }

    /// Whether a newer publisher has replaced this one.
    #[must_use]
    pub fn is_superseded(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.superseded)
    }

    /// Stops the process.
    pub fn crash(&mut self, env: &mut Environment) {
        env.note(format_args!("agent {} crashes", self.number));
        env.net.crash(self.node());
        self.process = None;
        self.snapshot = None;
        self.drill = None;
    }

    /// Starts the process from the content of its disk.
    pub fn start(&mut self, env: &mut Environment) {
        let now_ms = env.wall_ms(self.skew_ms);
        let ranges = vec![vip_range(self.number)];
        let vips = match self.disk.vips.as_deref().map(serde_json::from_str::<VipRecord>) {
            Some(Ok(record)) => VipBook::restore(ranges, record),
            _ => VipBook::new(ranges),
        };
        let identities = self
            .disk
            .identities
            .as_deref()
            .and_then(|text| serde_json::from_str::<ExportIdentities>(text).ok());
        let cached = self
            .disk
            .cache
            .as_deref()
            .map(|bytes| cache::decode(&self.site.cluster, bytes));
        let restored = match cached {
            Some(Ok(cached)) => SavedState {
                identities: identities.unwrap_or_default(),
                watch: WatchState::restored(cached.watched, cached.confirmed_unix_ms),
                local: cached.local,
                proven: cached.proven,
                outages: cached.outages,
            },
            _ => SavedState {
                identities: identities.unwrap_or_default(),
                ..SavedState::default()
            },
        };
        let (incarnation, revision) = restored.watch.resume_from();
        env.note(format_args!(
            "agent {} starts from revision {incarnation}/{revision}",
            self.number
        ));
        env.facts.push(Fact::AgentStarted { cluster: self.number });
        let trust = Trust {
            trust_domain: "sim-aaaa2222".to_owned(),
            roots: vec![vec![1]],
            ..Trust::default()
        };
        let setup = Setup {
            site: self.site.clone(),
            gateways: gateways(self.number),
            denied: BTreeSet::new(),
            own_trust: trust,
            addresses: vips.into(),
            local_first: true,
            has_health_path: false,
            platform: tombolo_clusterset::model::platform::Platform::Machine,
        };
        let mut reconciler = Reconciler::new(setup, restored, now_ms);
        reconciler.set_capacities(self.disk.capacities.clone(), now_ms, &mut env.rng);
        reconciler.set_manifests(self.manifests.clone(), now_ms, &mut env.rng);
        self.process = Some(Process {
            reconciler,
            publisher: Publisher::default(),
            session: None,
            retry_at: env.now,
            local_only_at: env.now + LOCAL_ONLY_AFTER,
            superseded: false,
            is_watch_new: false,
            drill_start: DrillStartTracker::default(),
            arrivals: 0,
            has_published: false,
            exports: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
        });
    }

    /// Replaces the manifests.
    pub fn apply(&mut self, manifests: Manifests, env: &mut Environment) {
        let now_ms = env.wall_ms(self.skew_ms);
        self.manifests = manifests;
        if let Some(process) = &mut self.process {
            process
                .reconciler
                .set_manifests(self.manifests.clone(), now_ms, &mut env.rng);
        }
    }

    /// Stores and publishes the capacities of its exports.
    pub fn set_capacities(&mut self, capacities: BTreeMap<ServiceKey, Capacity>, env: &mut Environment) {
        let now_ms = env.wall_ms(self.skew_ms);
        self.disk.capacities.clone_from(&capacities);
        if let Some(process) = &mut self.process {
            process
                .reconciler
                .set_capacities(capacities, now_ms, &mut env.rng);
        }
    }

    /// Runs everything that is due.
    pub fn poll(&mut self, env: &mut Environment) {
        if self.process.is_none() {
            return;
        }
        self.reconcile(env);
        self.poll_session(env);
        self.publish(env);
    }

    fn reconcile(&mut self, env: &mut Environment) {
        let now_ms = env.wall_ms(self.skew_ms);
        let Some(process) = &mut self.process else { return };
        if let Some(identities) = process.reconciler.identities_to_store() {
            self.disk.identities = serde_json::to_string(identities).ok();
            process.reconciler.identities_stored();
        }
        if let Some(publication) = process.reconciler.publication() {
            // After a restart, all exports are published again.
            let is_first = !std::mem::replace(&mut process.has_published, true);
            for key in crate::fixture::keys() {
                if is_first || publication.contains_key(&key) {
                    process.acknowledged.remove(&key);
                    env.facts.push(Fact::ExportChanged {
                        cluster: self.number,
                        key,
                    });
                }
            }
            for (key, export) in publication {
                match &export {
                    Some(export) => _ = process.exports.insert(key.clone(), Arc::clone(export)),
                    None => _ = process.exports.remove(&key),
                }
                process.publisher.set_wanted(key, export);
            }
        }
        let is_known = process.reconciler.has_clusterset_state() || env.now >= process.local_only_at;
        if let Some(step) = is_known.then(|| process.reconciler.step(now_ms)).flatten() {
            if let Some(vips) = step
                .store_vips
                .as_ref()
                .filter(|_| !env.has(Mutant::UnstoredVips))
            {
                self.disk.vips = serde_json::to_string(vips).ok();
            }
            let snapshot = Arc::new(step.snapshot);
            let version = snapshot.version;
            env.note(format_args!(
                "agent {} serves {}/{} with {} imports, fresh: {}",
                self.number,
                version.incarnation,
                version.revision,
                snapshot.imports.len(),
                snapshot.fresh
            ));
            let watched = Box::new(process.reconciler.watch().current().clone());
            env.facts.push(Fact::SnapshotServed {
                cluster: self.number,
                snapshot: Arc::clone(&snapshot),
                watched,
            });
            self.snapshot = Some(snapshot);
        }
        // The product writes the cache in the background, not at every step.
        if process.reconciler.has_clusterset_state() && env.now >= self.disk.cache_at {
            self.disk.cache = Some(process.reconciler.cache());
            self.disk.cache_at = env.now + CACHE_INTERVAL;
        }
    }

    /// Updates the current drill from the watch stream.
    fn update_drill(&mut self, since: DrillStart, broker_unix_ms: u64, env: &Environment) {
        let Some(process) = &self.process else { return };
        let announced = process.reconciler.watch().current().drills.values().next_back();
        self.drill = match (announced, self.drill.take()) {
            // A finished drill stays until the broker removes it. Otherwise it would start again.
            (Some(announced), Some(running)) if running.0.id == announced.drill.id => Some(running),
            (Some(announced), _) => {
                let began = env.instant().checked_sub(since.age(announced, broker_unix_ms));
                Some((announced.drill.clone(), began.unwrap_or(env.instant())))
            }
            (None, running) => running.filter(|_| env.has(Mutant::EndlessDrill)),
        };
    }

    /// Whether a drill stops the lease renewals of this cluster now.
    #[must_use]
    pub fn is_silenced(&self, env: &Environment) -> bool {
        let cluster = &self.site.cluster;
        self.drill
            .as_ref()
            .is_some_and(|(drill, since)| drill.silences(cluster, drill_age(drill, *since, env)))
    }
}

/// Time since the start of a drill that began at `since`.
#[must_use]
pub fn drill_age(drill: &Drill, since: Instant, env: &Environment) -> Duration {
    let age = env.instant().duration_since(since);
    if env.has(Mutant::EndlessDrill) {
        age.min(drill.baseline)
    } else {
        age
    }
}

/// Mutant: ranks exports by their order of arrival at this agent.
fn rank_by_arrival(event: &mut v1::WatchEvent, arrivals: &mut u64) {
    use v1::entry::Entry;
    use v1::watch_event::Event;
    if let Some(Event::Apply(apply)) = &mut event.event
        && let Ok(v1::Entry {
            entry: Some(Entry::Export(mut record)),
        }) = apply.decoded()
    {
        *arrivals += 1;
        record.admitted = *arrivals;
        record.created_ms = *arrivals;
        *apply = v1::WatchApply::new(Entry::Export(record), apply.revision);
    }
}

/// Addresses of the gateway of cluster `number`.
#[must_use]
pub fn gateways(number: usize) -> Vec<SocketAddr> {
    vec![SocketAddr::from((
        [10, 0, u8::try_from(number).unwrap_or(u8::MAX), 2],
        7443,
    ))]
}

/// A small range, so that hashes collide: 62 addresses for about 20 services and endpoints.
fn vip_range(number: usize) -> IpNet {
    let third = u8::try_from(number).unwrap_or(u8::MAX);
    IpNet::new_assert([172, 16, third, 0].into(), 26)
}

/// The site of cluster `number`. The first three have a network each; the others share one.
#[must_use]
pub fn site(number: usize) -> ClusterSite {
    let name = format!("c{number}");
    let network = format!("net-{}", number.min(3));
    let cluster = ClusterId::parse(&name).unwrap_or_else(|_| unreachable!("c{number} is a label"));
    let network = Label::parse(&network).unwrap_or_else(|_| unreachable!("{network} is a label"));
    let locality = Locality {
        region: format!("r{}", number % 2),
        zone: format!("r{}-a", number % 2),
        node: String::new(),
    };
    ClusterSite {
        cluster,
        locality,
        network,
        data_dir: PathBuf::new(),
    }
}
