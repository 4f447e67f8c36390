//! The state of one replica, and the decision what to write next. Pure: the [`shell`](crate::shell) delivers events and
//! executes the jobs.
//!
//! ```text
//! watches ─ observe ────────────▶ ┌────────────┐ ─ next_job ────▶ jobs ─▶ API server
//! agent ─── apply_view ─────────▶ │ Reconciler │ ◀─ finish_job ── results
//! gateway ─ apply_bound_places ─▶ │            │ ─ take_updates ▶ agent
//! lease ─── start_leading ──────▶ └────────────┘
//! ```
//! No job is planned before every watch has completed its initial list and the agent has published its first view.

mod cluster_problems;
mod jobs;
mod new_stand_ins;
pub mod pod_tracker;
mod policy_status;
pub mod port_tracker;
mod reports;
mod resting_addresses;
mod sidecar_settings;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{ConfigMap, Namespace as ApiNamespace, Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice as ApiSlice;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use kube::core::{DynamicObject, PartialObjectMeta};
use kube::runtime::watcher::Event;
use tombolo_clusterset::model::places::BoundPlaces;
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_discovery::manifest::{Change, Manifests};
use tombolo_discovery::platform::{AssignmentProblem, ClusterProblem, OwnGateways, View};
use tombolo_traffic::Kind;

use crate::api::{ClusterProperty, ServiceExport, ServiceImport};
use crate::cache::{Cache, Effects, WorkItem, Workload};
use crate::desired::{ClusterSettings, OwnPod};
use crate::failure::Failure;
use crate::peers::Peer;
use crate::plan::Action;
use crate::ports::{PortAllocator, PortGuard, RANGE};
use crate::queue::{Priority, WorkQueue};
use new_stand_ins::NewStandIns;
use pod_tracker::PodTracker;
use port_tracker::PortTracker;
use resting_addresses::RestingAddresses;

pub use jobs::{Job, JobResult, WriteResult};
pub use reports::Notice;

/// How long a standby waits for the leader to correct slices with local endpoints. After that it corrects them itself. A
/// working leader needs much less, and a client tolerates about a second.
pub const STANDBY_GRACE: Duration = Duration::from_millis(500);

/// How often a Service is requested with its previous address before it gets a new one. The API server frees the address of
/// a deleted Service shortly after it reports the deletion.
const ADDRESS_ATTEMPTS: u32 = 6;

/// How often the port guard is refreshed and services that wait for a free gateway port are retried.
const PORT_GUARD_REFRESH: Duration = Duration::from_secs(30);

/// Operator settings, and the pod of this process.
#[derive(Debug, Clone)]
pub struct ReconcilerConfig {
    /// Whether node agents run proxies.
    pub node_mode: bool,
    /// The namespace that Tombolo runs in.
    pub system: Namespace,
    /// Whether local endpoints are preferred. An import can override this.
    pub local_first: bool,
    /// Whether the agent creates the ServiceExports of namespaces with the label for failover.
    pub write_exports: bool,
    /// Whether policies of Istio apply.
    pub istio_kinds: bool,
    /// Taints and conditions that announce the end of a node.
    pub node_notices: Vec<String>,
    /// The pod of this process.
    pub pod: OwnPod,
    /// Port on which the gateways accept tunnels. None if the gateways only connect to others.
    pub tunnel_port: Option<u16>,
}

/// An event of one watch.
#[derive(Debug)]
#[expect(missing_docs, reason = "one for each kind that is watched")]
pub enum Observation {
    Service(Box<Event<Service>>),
    Slice(Box<Event<ApiSlice>>),
    Export(Box<Event<ServiceExport>>),
    Import(Box<Event<ServiceImport>>),
    Namespace(Box<Event<ApiNamespace>>),
    Node(Box<Event<Node>>),
    Pod(Box<Event<Pod>>),
    PodLabels(Box<Event<PartialObjectMeta<Pod>>>),
    Workload(Workload, Box<Event<PartialObjectMeta<Pod>>>),
    ServiceMonitor(Box<Event<DynamicObject>>),
    RunningSidecars(Box<Event<PartialObjectMeta<Pod>>>),
    Cidr(Box<Event<ServiceCIDR>>),
    Property(Box<Event<ClusterProperty>>),
    Released(Box<Event<ConfigMap>>),
    SidecarSettings(Box<Event<ConfigMap>>),
    Policy(Kind, Box<Event<DynamicObject>>),
}

/// The state of one replica.
#[derive(Debug)]
pub struct Reconciler {
    config: ReconcilerConfig,
    cache: Cache,
    view: Option<Arc<View>>,
    settings: ClusterSettings,
    pod: OwnPod,
    port_tracker: PortTracker,
    pod_tracker: PodTracker,
    living_pods: BTreeSet<String>,
    own_life: PodLife,
    port_guard: PortGuard,
    port_guard_due: Instant,
    /// Gateway ports; None unless this replica leads.
    allocator: Option<PortAllocator>,
    queue: WorkQueue<WorkItem>,
    /// Why the API server rejected the derived Service of a service, and how often in a row.
    refusals: BTreeMap<ServiceKey, (Failure, u32)>,
    /// Why the API server rejected an EndpointSlice or another object of a service.
    refused_writes: BTreeMap<ServiceKey, Failure>,
    resting_addresses: RestingAddresses,
    new_stand_ins: NewStandIns,
    /// Why a service lacks addresses, according to its last plan.
    problems: BTreeMap<ServiceKey, AssignmentProblem>,
    /// Since when a service's slices with local endpoints differ from the desired ones.
    differs_since: BTreeMap<ServiceKey, Instant>,
    /// Services that wait until the record of released gateway ports is stored.
    awaiting_record: BTreeSet<ServiceKey>,
    /// Services that wait for a free gateway port.
    awaiting_port: BTreeSet<ServiceKey>,
    /// Work items whose last write failed because the API server was unreachable.
    unreachable: BTreeSet<WorkItem>,
    /// The last writes of each work item, to detect writes without effect.
    last_writes: BTreeMap<WorkItem, Vec<Action>>,
    /// Whether the API server dropped `endpointSliceObjects` from the last written status of an import.
    status_lacks_slices: bool,
    /// Addresses of the load balancer's hostnames.
    resolved: Vec<IpAddr>,
    cluster_problems: Vec<ClusterProblem>,
    findings: policy_status::Findings,
    outbox: Outbox,
    notices: reports::Notices,
    /// Time from a change to its last write, for each finished work item since [`Reconciler::take_delays`].
    delays: Vec<Duration>,
}

/// How far the pod of this process is from its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PodLife {
    Running,
    Terminating,
    /// It was deleted by force, and this process is about to be killed.
    Deleted,
}

/// Updates that the agent has not received yet.
#[derive(Debug, Default)]
struct Outbox {
    manifests: Option<Manifests>,
    changes: Vec<Change>,
    /// Services whose addresses may have changed. None before the initial lists are complete.
    addresses: Option<BTreeSet<ServiceKey>>,
    addresses_sent: bool,
    gateways: bool,
    gateways_sent: Option<OwnGateways>,
    locality_sent: Option<tombolo_clusterset::Locality>,
    settings: bool,
}

impl Reconciler {
    /// A reconciler without any observed objects.
    #[must_use]
    pub fn new(config: ReconcilerConfig, now: Instant) -> Self {
        Self {
            cache: Cache::new(config.system.clone(), config.istio_kinds, config.node_mode),
            view: None,
            settings: ClusterSettings {
                local_first: config.local_first,
                ..ClusterSettings::default()
            },
            pod: config.pod.clone(),
            port_tracker: PortTracker::default(),
            pod_tracker: PodTracker::default(),
            living_pods: BTreeSet::new(),
            own_life: PodLife::Running,
            port_guard: PortGuard::default(),
            port_guard_due: now + PORT_GUARD_REFRESH,
            allocator: None,
            queue: WorkQueue::default(),
            refusals: BTreeMap::new(),
            refused_writes: BTreeMap::new(),
            resting_addresses: RestingAddresses::default(),
            new_stand_ins: NewStandIns::default(),
            problems: BTreeMap::new(),
            differs_since: BTreeMap::new(),
            awaiting_record: BTreeSet::new(),
            awaiting_port: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            last_writes: BTreeMap::new(),
            status_lacks_slices: false,
            resolved: Vec::new(),
            cluster_problems: Vec::new(),
            findings: policy_status::Findings::default(),
            outbox: Outbox::default(),
            notices: reports::Notices::default(),
            delays: Vec::new(),
            config,
        }
    }

    /// Kinds whose watch has not completed its initial list.
    #[must_use]
    pub fn unsynced_kinds(&self) -> Vec<&'static str> {
        self.cache.unsynced_kinds()
    }

    /// Whether jobs can be planned: all watches are synced and the agent has published a view.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.view.is_some() && self.cache.unsynced_kinds().is_empty()
    }

    /// Whether this pod may become ready, which lets a rollout end another one. Without a state of the clusterset, it may only if no
    /// other pod is ready. None before [`Reconciler::is_synced`].
    #[must_use]
    pub fn may_replace_other_pods(&self) -> Option<bool> {
        let view = self.view.as_ref().filter(|_| self.is_synced())?;
        let has_state = view.snapshot.version.incarnation != 0;
        Some(has_state || self.cache.ready_pods().all(|pod| pod == self.pod.name))
    }

    /// Whether this pod is terminating, and another one is ready to lead. A gateway can drain for minutes.
    #[must_use]
    pub fn has_successor(&self) -> bool {
        self.own_life != PodLife::Running && self.cache.ready_pods().next().is_some()
    }

    /// Number of waiting work items and of items in progress.
    #[must_use]
    pub fn queued(&self) -> (usize, usize) {
        self.queue.len()
    }

    /// Takes the time from a change to its last write, for each work item finished since the last call.
    pub fn take_delays(&mut self) -> Vec<Duration> {
        std::mem::take(&mut self.delays)
    }

    /// Number of allocated and of quarantined gateway ports. None unless this replica leads.
    #[must_use]
    pub fn port_counts(&self) -> Option<(usize, usize)> {
        self.allocator.as_ref().map(PortAllocator::counts)
    }

    /// Applies an event of a watch.
    pub fn observe(&mut self, observation: Observation, now: Instant) {
        let mut effects = Effects::default();
        match observation {
            Observation::Service(event) => self.cache.service_event(*event, &mut effects),
            Observation::Slice(event) => self.cache.slice_event(*event, &mut effects),
            Observation::Export(event) => self.cache.export_event(*event, &mut effects),
            Observation::Import(event) => self.cache.import_event(*event, &mut effects),
            Observation::Namespace(event) => self.cache.namespace_event(*event, &mut effects),
            Observation::Node(event) => {
                self.cache
                    .node_event(*event, &self.config.node_notices, &mut effects)
            }
            Observation::Pod(event) => self.cache.pod_event(*event, &mut effects),
            Observation::PodLabels(event) => self.cache.pod_labels_event(*event, &mut effects),
            Observation::Workload(kind, event) => self.cache.workload_event(kind, *event, &mut effects),
            Observation::ServiceMonitor(event) => self.cache.monitor_event(*event, &mut effects),
            Observation::RunningSidecars(event) => self
                .cache
                .confirmations
                .running_event(*event, self.config.node_mode),
            Observation::Cidr(event) => self.cache.cidr_event(*event, &mut effects),
            Observation::Property(event) => self.cache.property_event(*event, &mut effects),
            Observation::Released(event) => self.cache.released_event(*event, &mut effects),
            Observation::Policy(kind, event) => self.cache.policy_event(kind, *event, &mut effects),
            Observation::SidecarSettings(event) => self.cache.sidecar_settings_event(*event, &mut effects),
        }
        self.apply_effects(effects, now);
        if let Some(manifests) = self.cache.initial_manifests() {
            self.outbox.manifests = Some(manifests);
            let assigned = self
                .cache
                .keys_with_services()
                .chain(self.cache.keys_with_claims());
            self.outbox.addresses = Some(assigned.cloned().collect());
            self.outbox.gateways = true;
            self.refresh_settings(now);
            self.mark_all_dirty(now);
        }
    }

    fn apply_effects(&mut self, effects: Effects, now: Instant) {
        let Effects {
            changes,
            dirty,
            recount,
            addresses,
            settings,
            namespaces,
            gateways,
            policies,
            failover,
            unusable,
        } = effects;
        self.findings.is_outdated |= policies;
        if failover {
            self.refresh_cluster_problems();
        }
        for unusable in unusable {
            tracing::warn!(%unusable, "an object is not valid");
        }
        self.outbox.changes.extend(changes);
        if let Some(known) = &mut self.outbox.addresses {
            known.extend(addresses);
        }
        self.outbox.gateways |= gateways;
        for item in dirty {
            self.queue.mark_dirty(item, Priority::Normal, now);
        }
        for item in recount {
            self.queue
                .mark_dirty(item, Priority::Normal, now + policy_status::RECOUNT_AFTER);
        }
        // This is rare. It is the only effect that searches all services.
        if !namespaces.is_empty() {
            let in_namespace = |key: &ServiceKey| namespaces.contains(key.namespace.as_str());
            for key in self.keys().into_iter().filter(in_namespace) {
                self.queue
                    .mark_dirty(WorkItem::Service(key), Priority::Normal, now);
            }
        }
        if settings && self.cache.unsynced_kinds().is_empty() {
            self.refresh_settings(now);
        }
    }

    /// Recomputes the settings and gateway pods after a change of nodes, pods or ServiceCIDRs.
    fn refresh_settings(&mut self, now: Instant) {
        let settings = ClusterSettings {
            families: self.cache.families(),
            local_first: self.config.local_first,
        };
        let pod = self.cache.own_pod(&self.config.pod);
        let living = self.cache.living_pods();
        let own_life = match self.cache.is_terminating(&pod.name) {
            Some(true) => PodLife::Terminating,
            None if self.own_life != PodLife::Running => PodLife::Deleted,
            Some(false) | None => PodLife::Running,
        };
        let changed = settings != self.settings
            || pod != self.pod
            || own_life != self.own_life
            || !self.living_pods.is_subset(&living);
        self.settings = settings;
        self.pod = pod;
        self.living_pods = living;
        self.own_life = own_life;
        self.outbox.settings = true;
        self.refresh_cluster_problems();
        if self.refresh_gateway_pods(now) || changed {
            self.mark_all_dirty(now);
        }
    }

    fn refresh_gateway_pods(&mut self, now: Instant) -> bool {
        let serving = self.cache.serving_pods().map(|(name, _)| name);
        let starting = self.cache.starting_pods();
        let unready = self.cache.unready_pods();
        let has_dropped = self
            .pod_tracker
            .set_silent(self.cache.silent_pods().map(|(pod, _)| pod));
        self.pod_tracker.update(serving, &starting, &unready, now) || has_dropped
    }

    /// Every service that is known from the API server or from the agent.
    fn keys(&self) -> BTreeSet<ServiceKey> {
        let imports = self.view.iter().flat_map(|view| view.imports.keys().cloned());
        self.cache.all_keys().chain(imports).collect()
    }

    fn mark_all_dirty(&mut self, now: Instant) {
        for key in self.keys() {
            self.queue
                .mark_dirty(WorkItem::Service(key), Priority::Normal, now);
        }
        let invalid_slices = self.cache.invalid_slices().cloned().map(WorkItem::InvalidSlice);
        let items: Vec<WorkItem> = invalid_slices
            .chain(self.cache.policy_statuses())
            .chain([
                WorkItem::Properties,
                WorkItem::ReleasedPorts,
                WorkItem::SidecarSettings,
            ])
            .collect();
        for item in items {
            self.queue.mark_dirty(item, Priority::Normal, now);
        }
    }

    /// Applies the list of places that the gateway of this pod has bound.
    pub fn apply_bound_places(&mut self, places: &BoundPlaces, now: Instant) {
        let mut changed = self.port_tracker.update(places, now);
        // The gateway of such a pod does not start again. If it is the last one, no other replica closes its slices.
        if self.own_life != PodLife::Running {
            changed.extend(self.port_tracker.expire(now + port_tracker::GRACE));
        }
        self.mark_services_dirty(changed, now);
    }

    /// Retries at once all writes that failed because the API server was unreachable. Call it when the API server answers
    /// again.
    pub fn retry_unreachable(&mut self, now: Instant) {
        for item in std::mem::take(&mut self.unreachable) {
            self.queue.retry_now(&item, now);
        }
    }

    /// Sets the addresses of the load balancer's hostnames.
    pub fn set_resolved_addresses(&mut self, resolved: Vec<IpAddr>) {
        self.outbox.gateways |= resolved != self.resolved;
        self.resolved = resolved;
    }

    /// Hostnames of the load balancer that must be resolved.
    #[must_use]
    pub fn hostnames(&self) -> &[String] {
        self.cache.gateway_hostnames()
    }

    /// The pods of Tombolo that probe each other.
    #[must_use]
    pub fn peers(&self) -> Vec<Peer> {
        self.cache.peers()
    }

    fn mark_services_dirty(&mut self, keys: BTreeSet<ServiceKey>, now: Instant) {
        for key in keys {
            self.queue
                .mark_dirty(WorkItem::Service(key), Priority::Withdrawal, now);
        }
    }

    /// This replica became leader. `objects` must be read from the API server after that, so that they include every gateway
    /// port of the previous leader.
    pub fn start_leading(&mut self, objects: PortRecords, now_unix_ms: u64, now: Instant) {
        let mut effects = Effects::default();
        for service in &objects.services {
            self.cache.service_written(service, &mut effects);
        }
        for slice in &objects.slices {
            self.cache.slice_written(slice, &mut effects);
        }
        self.apply_effects(effects, now);
        let allocated = self.cache.allocated_ports();
        let listed = self.cache.listed_ports();
        self.allocator = Some(PortAllocator::load(
            RANGE,
            allocated,
            &objects.released,
            listed,
            now_unix_ms,
        ));
        self.differs_since.clear();
        self.mark_all_dirty(now);
    }

    /// This replica stopped leading.
    pub fn step_down(&mut self) {
        self.allocator = None;
        self.awaiting_record.clear();
        self.refusals.clear();
        self.refused_writes.clear();
        self.resting_addresses.clear();
        self.cache.confirmations.forget();
        self.refresh_cluster_problems();
    }

    /// When [`Reconciler::tick`] or [`Reconciler::next_job`] must be called next. `lowest` is the lowest priority that may
    /// start now; None if no job may start.
    #[must_use]
    pub fn next_due(&self, lowest: Option<Priority>) -> Instant {
        let lowest = lowest.filter(|_| self.is_synced());
        let deadlines = [
            lowest.and_then(|lowest| self.queue.next_due(lowest)),
            self.port_tracker.next_expiry(),
            self.new_stand_ins.next_due(),
            self.pod_tracker.next_expiry(),
        ];
        deadlines
            .into_iter()
            .flatten()
            .chain([self.port_guard_due])
            .min()
            .unwrap_or(self.port_guard_due)
    }

    /// Handles timeouts that have expired at `now`.
    pub fn tick(&mut self, now: Instant) {
        if let Some(addresses) = &mut self.outbox.addresses {
            addresses.extend(self.new_stand_ins.take_due(now));
        }

        let changed = self.port_tracker.expire(now);
        self.mark_services_dirty(changed, now);
        if self.refresh_gateway_pods(now) {
            self.mark_all_dirty(now);
        }
        if now >= self.port_guard_due {
            self.port_guard_due = now + PORT_GUARD_REFRESH;
            self.resting_addresses.expire(now);
            let allocated = self.cache.allocated_ports().into_iter();
            let in_use = allocated.map(|(service, port, number)| ((port.protocol, number), service));
            self.port_guard.refresh(&in_use.collect(), now);
            for key in std::mem::take(&mut self.awaiting_port) {
                if let Some(addresses) = &mut self.outbox.addresses {
                    addresses.insert(key.clone());
                }
                self.queue
                    .mark_dirty(WorkItem::Service(key), Priority::Normal, now);
            }
        }
    }
}

/// Objects that a new leader reads before it allocates gateway ports.
#[derive(Debug, Default)]
pub struct PortRecords {
    /// Services that Tombolo created.
    pub services: Vec<Service>,
    /// Gateway slices.
    pub slices: Vec<ApiSlice>,
    /// Data of the ConfigMap of released gateway ports.
    pub released: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests;
