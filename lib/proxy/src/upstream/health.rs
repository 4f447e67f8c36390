//! The health of this cluster's endpoints, judged by the flows that this process sends to them.
//!
//! Health is kept per service port, because a pod that refuses one port may serve the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;
use tombolo_clusterset::Snapshot;
pub use tombolo_clusterset::balance::ejection::Member;
use tombolo_clusterset::balance::ejection::{NewEjection, Outliers};
use tombolo_clusterset::model::call_result::CallEnd;
use tombolo_clusterset::model::endpoint::{Protocol, Readiness};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::model::policy::{adaptive_annotation, balances_requests};
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_daemon::seam::clock::at;
use tombolo_traffic::model::Ejection;

use crate::callee::PortId;
use crate::process::Process;
use crate::telemetry::Telemetry;

/// Endpoints of one service port.
pub(crate) type Members = BTreeSet<Member>;

/// The health of all endpoints that had a failure. Others need no memory.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// Whether this process chooses among the endpoints of other clusters for all ports. A gateway does so only
    /// where it balances requests.
    knows_all_clusters: bool,
    ports: Mutex<BTreeMap<PortId, Outliers>>,
    /// Endpoints that no snapshot lists. Locked after `ports`.
    unlisted: Mutex<BTreeMap<PortId, Members>>,
    /// False while `ports` is empty, so that most requests need no lock.
    has_failures: AtomicBool,
    ejected: ArcSwap<BTreeMap<PortId, Arc<Members>>>,
    /// Signals that `ejected` has changed.
    changes: watch::Sender<()>,
}

impl Health {
    /// No endpoint had a failure yet.
    pub(crate) fn new(knows_all_clusters: bool) -> Self {
        Self {
            knows_all_clusters,
            ..Self::default()
        }
    }

    /// The ejected endpoints of all service ports.
    pub(crate) fn ejected(&self) -> Arc<BTreeMap<PortId, Arc<Members>>> {
        self.ejected.load_full()
    }

    /// The ejected endpoints of `port`. None when there are none.
    pub(crate) fn ejected_of(&self, port: &PortId) -> Option<Arc<Members>> {
        self.ejected.load().get(port).cloned()
    }

    /// Whether an endpoint has failed lately. If not, a success changes nothing.
    pub(crate) fn has_failures(&self) -> bool {
        self.has_failures.load(Ordering::Relaxed)
    }

    /// Whether the ejections of `port` can move calls to other clusters.
    pub(crate) fn is_explicit(&self, port: &PortId) -> bool {
        self.ports.lock().get(port).is_some_and(Outliers::is_explicit)
    }

    /// Records whether `endpoint` of this cluster has accepted a connection. `ejection` is what the policies say about the port.
    /// Those of a subset stay in force once a request has named them.
    pub(crate) fn on_connect(
        &self,
        snapshot: &Snapshot,
        port: &PortId,
        endpoint: SocketAddr,
        ejection: impl FnOnce() -> Ejection,
        is_success: bool,
        now: Instant,
    ) {
        if is_success && !self.has_failures() {
            return;
        }

        // The policies are behind a lock of their own.
        let is_first_failure = !is_success && !self.ports.lock().contains_key(port);
        let ejection = is_first_failure.then(ejection);

        let member = (snapshot.cluster.clone(), endpoint.ip(), endpoint.port());
        let record = |known: &mut Outliers| known.on_connect(&member, is_success, now);
        self.record(snapshot, port, &member, ejection.as_ref(), record, now);
    }

    /// Records how a request to an endpoint of any cluster has ended.
    pub(crate) fn on_call(
        &self,
        snapshot: &Snapshot,
        port: &PortId,
        member: &Member,
        ejection: &Ejection,
        end: CallEnd,
        now: Instant,
    ) {
        let record = |known: &mut Outliers| known.on_call(member, end, now);
        self.record(
            snapshot,
            port,
            member,
            end.is_failure().then_some(ejection),
            record,
            now,
        );
    }

    /// A port is followed from its first `ejection` on, which comes with a failure.
    fn record(
        &self,
        snapshot: &Snapshot,
        port: &PortId,
        member: &Member,
        ejection: Option<&Ejection>,
        record: impl FnOnce(&mut Outliers) -> Option<NewEjection>,
        now: Instant,
    ) {
        let mut ports = self.ports.lock();
        if let Some(ejection) = ejection {
            self.has_failures.store(true, Ordering::Relaxed);
            let known = ports.entry(port.clone()).or_insert_with(|| {
                let mut new = Outliers::default();
                new.set_members(self.members(snapshot, port));
                new
            });

            let mut policy = ejection.policy;
            policy.is_explicit |= fails_over_by_ejection(snapshot, port);
            known.set_policy(policy, ejection.consecutive_5xx);
        }

        let Some(NewEjection { cause, until }) = ports.get_mut(port).and_then(record) else {
            return;
        };

        let (cluster, address, number) = member;
        let endpoint = SocketAddr::new(*address, *number);
        let seconds = until.saturating_duration_since(now).as_secs();
        tracing::info!(service = %port.service, port = port.port, %cluster, %endpoint, ?cause, seconds, "endpoint ejected");
        self.publish(&ports);
    }

    /// The endpoints of `port`, which no snapshot lists, are `members` from now on. Empty: nothing uses the
    /// port any more.
    pub(crate) fn follow(&self, port: &PortId, members: Members) {
        let mut ports = self.ports.lock();
        if let Some(known) = ports.get_mut(port) {
            known.set_members(members.clone());
        }

        let mut unlisted = self.unlisted.lock();
        if members.is_empty() {
            unlisted.remove(port);
        } else {
            unlisted.insert(port.clone(), members);
        }
    }

    /// Follows the endpoints of `snapshot` and readmits those whose ejection is over.
    pub(crate) fn refresh(&self, snapshot: &Snapshot, now: Instant) {
        let mut ports = self.ports.lock();
        ports.retain(|port, known| {
            let members = self.members(snapshot, port);
            let exists = !members.is_empty();
            known.set_members(members);
            exists
        });
        self.has_failures.store(!ports.is_empty(), Ordering::Relaxed);

        for (port, known) in ports.iter_mut() {
            for (_, address, number) in known.poll(now) {
                let endpoint = SocketAddr::new(address, number);
                tracing::info!(service = %port.service, port = port.port, %endpoint, "endpoint readmitted");
            }
        }

        self.publish(&ports);
    }

    /// The endpoints among which this process chooses for flows on `port`.
    fn members(&self, snapshot: &Snapshot, port: &PortId) -> Members {
        if let Some(members) = self.unlisted.lock().get(port) {
            return members.clone();
        }

        let mut all: Members = members(snapshot, port).collect();
        if let Some((import, service_port)) = port.find(snapshot)
            && (self.knows_all_clusters
                || balances_requests(&import.spec, service_port, import.clusters.len()))
        {
            let others = import.clusters.iter().filter(|(id, _)| **id != snapshot.cluster);
            all.extend(others.flat_map(|(id, imported)| {
                let endpoints = imported.endpoints(service_port, None);
                let serving = endpoints.filter(|(endpoint, _)| endpoint.readiness != Readiness::NotReady);
                serving.map(|(endpoint, number)| (id.clone(), endpoint.address, number))
            }));
        }

        all
    }

    /// When the next ejection ends.
    fn deadline(&self) -> Option<Instant> {
        self.ports.lock().values().filter_map(Outliers::deadline).min()
    }

    fn publish(&self, ports: &BTreeMap<PortId, Outliers>) {
        let old = self.ejected.load();
        let of_port = |(port, known): (&PortId, &Outliers)| {
            let ejected: Members = known.ejected().cloned().collect();
            let old = old.get(port).filter(|old| ***old == ejected);
            let ejected = old.cloned().unwrap_or_else(|| Arc::new(ejected));
            (!ejected.is_empty()).then(|| (port.clone(), ejected))
        };
        let ejected: BTreeMap<PortId, Arc<Members>> = ports.iter().filter_map(of_port).collect();
        if **old != ejected {
            self.ejected.store(Arc::new(ejected));
            self.changes.send_replace(());
        }
    }

    /// Resolves when a UDP flow has to leave `endpoint`: the endpoint is gone, or was ejected meanwhile. An
    /// endpoint that was ejected from the start was the last choice, so the flow stays.
    pub(crate) async fn lost(&self, process: &Process, port: &PortId, endpoint: SocketAddr) {
        let mut changes = self.changes.subscribe();
        let mut snapshots = process.snapshots.receiver();
        let mut was_ejected = true;

        loop {
            let Some(snapshot) = snapshots.borrow_and_update().clone() else {
                return;
            };

            let member = (snapshot.cluster.clone(), endpoint.ip(), endpoint.port());
            let is_ejected = self.ejected_of(port).is_some_and(|all| all.contains(&member));
            if !members(&snapshot, port).any(|other| other == member) || (is_ejected && !was_ejected) {
                return;
            }

            was_ejected = is_ejected;
            tokio::select! {
                Ok(()) = changes.changed() => {}
                Ok(()) = snapshots.changed() => {}
                else => return std::future::pending().await,
            }
        }
    }

    /// Follows the snapshots and readmits endpoints, for as long as the process runs.
    pub(super) async fn run(&self, telemetry: &Telemetry) {
        let mut snapshots = telemetry.process.snapshots.receiver();
        let mut changes = self.changes.subscribe();

        loop {
            changes.mark_unchanged();
            if let Some(snapshot) = snapshots.borrow_and_update().clone() {
                self.refresh(&snapshot, telemetry.process.now());
            }
            let ejected = self.ejected().values().map(|ejected| ejected.len()).sum();
            telemetry.metrics.endpoints_ejected(ejected);

            // One millisecond later, so that the deadline has passed.
            let next = self.deadline().map(|end| end + Duration::from_millis(1));
            tokio::select! {
                Ok(()) = snapshots.changed() => {}
                Ok(()) = changes.changed() => {}
                () = at(next.map(Into::into)) => {}
            }
        }
    }
}

/// Resolves when the snapshot does not list `endpoint` as one that may have flows on `port`.
pub(super) async fn unlisted(process: &Process, port: &PortId, endpoint: SocketAddr) {
    let lists = |snapshot: &Snapshot| {
        members(snapshot, port).any(|(_, address, number)| SocketAddr::new(address, number) == endpoint)
    };

    let mut snapshots = process.snapshots.receiver();
    if snapshots
        .wait_for(|snapshot| !snapshot.as_deref().is_some_and(lists))
        .await
        .is_err()
    {
        // The last snapshot stays valid.
        std::future::pending().await
    }
}

/// Whether only ejections can move the calls of `port` away from a failing cluster. A UDP flow has no connect that could be refused.
fn fails_over_by_ejection(snapshot: &Snapshot, port: &PortId) -> bool {
    let service = snapshot.service(port.scope, &port.service);
    port.protocol == Protocol::Udp
        || service.is_some_and(|service| {
            let is_sticky =
                service.spec.session_affinity == SessionAffinity::ClientIp && service.clusters.len() > 1;
            is_sticky || adaptive_annotation(&service.spec) == Some(false)
        })
}

/// The endpoints of this cluster that may have flows on `port`.
fn members<'a>(snapshot: &'a Snapshot, port: &'a PortId) -> impl Iterator<Item = Member> + 'a {
    let service = match port.scope {
        Scope::Clusterset => {
            let export = snapshot.exports.get(&port.service);
            export.map(|export| (&export.spec.ports, &export.slices))
        }
        Scope::Cluster => {
            let service = snapshot.services.get(&port.service);
            let own = service.and_then(|service| service.clusters.get(&snapshot.cluster));
            own.map(|own| (&own.ports, &own.slices))
        }
    };

    let endpoints = service.into_iter().flat_map(move |(ports, slices)| {
        let mut ports = ports.iter();
        let found = ports.find(|own| own.protocol == port.protocol && own.port == port.port);
        found
            .into_iter()
            .flat_map(|own| slices.iter().flat_map(|slice| own.endpoints_in(slice)))
    });

    let serving = endpoints.filter(|(endpoint, _)| endpoint.readiness != Readiness::NotReady);
    serving.map(|(endpoint, number)| (snapshot.cluster.clone(), endpoint.address, number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tombolo_test_support::fixtures::{self, key};

    /// `shop/checkout` of this cluster with a second endpoint: the last one is never ejected.
    fn two_endpoints(readiness: Readiness) -> (Snapshot, PortId, SocketAddr) {
        let mut snapshot = fixtures::snapshot();
        let mut export = snapshot.exports[&key("shop/checkout")].as_ref().clone();
        let mut second = export.slices[0].endpoints[0].clone();
        second.address = "127.0.0.9".parse().unwrap();
        second.readiness = readiness;
        export.slices[0].endpoints.push(second);
        snapshot.exports.insert(key("shop/checkout"), Arc::new(export));
        let port = PortId {
            scope: Scope::Clusterset,
            service: key("shop/checkout"),
            protocol: Protocol::Tcp,
            port: 80,
        };
        (snapshot, port, "127.0.0.2:8080".parse().unwrap())
    }

    fn fail(health: &Health, snapshot: &Snapshot, port: &PortId, endpoint: SocketAddr, now: Instant) {
        for _ in 0..Ejection::default().policy.consecutive_failures {
            health.on_connect(snapshot, port, endpoint, Ejection::default, false, now);
        }
    }

    #[test]
    fn an_ejection_holds_for_one_port_until_its_time_is_over_or_the_service_is_gone() {
        let health = Health::default();
        let now = Instant::now();
        let (mut snapshot, port, endpoint) = two_endpoints(Readiness::Ready);
        fail(&health, &snapshot, &port, endpoint, now);
        let ejected = Members::from([(snapshot.cluster.clone(), endpoint.ip(), endpoint.port())]);
        assert_eq!(health.ejected_of(&port).as_deref(), Some(&ejected));
        let other = PortId {
            port: 443,
            ..port.clone()
        };
        assert_eq!(health.ejected_of(&other), None);

        snapshot.exports.remove(&key("shop/local"));
        health.refresh(&snapshot, now);
        assert_eq!(
            health.ejected_of(&port).as_deref(),
            Some(&ejected),
            "other services do not matter"
        );

        let end = health.deadline().unwrap();
        health.refresh(&snapshot, end);
        assert_eq!(health.ejected_of(&port), None);

        fail(&health, &snapshot, &port, endpoint, end);
        assert!(health.ejected_of(&port).is_some());
        snapshot.exports.remove(&port.service);
        health.refresh(&snapshot, end);
        assert!(health.ejected().is_empty());
    }

    #[test]
    fn the_last_ready_endpoint_is_never_ejected() {
        let health = Health::default();
        let now = Instant::now();
        let (snapshot, port, endpoint) = two_endpoints(Readiness::NotReady);
        fail(&health, &snapshot, &port, endpoint, now);
        assert!(health.ejected().is_empty());
    }
}
