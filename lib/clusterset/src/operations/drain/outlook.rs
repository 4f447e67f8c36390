//! Where the calls to a service would go without one cluster.

use std::collections::BTreeSet;
use std::fmt;

use crate::model::endpoint::{Protocol, Readiness};
use crate::model::export::Export;
use crate::model::lease::Lease;
use crate::model::name::ClusterId;
use crate::model::policy::follows_drains;
use crate::model::snapshot::ClusterView;

/// What a drain means for one service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outlook {
    /// The clusters that can take its calls.
    pub receivers: BTreeSet<ClusterId>,
    /// Why some calls would stay.
    pub obstacle: Option<Obstacle>,
}

/// Why calls cannot leave a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// No other cluster exports the service.
    NoOtherExporter,
    /// The other exporters have no ready endpoint for this port, or they are lost or drained.
    NoReadyEndpoint(Protocol, u16),
    /// This cluster may call the service only in the drained one.
    NotGranted(ClusterId),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoOtherExporter => f.write_str("no other cluster exports it"),
            Self::NoReadyEndpoint(protocol, port) => write!(
                f,
                "the other exporters are lost, drained, or without a ready endpoint for port {port}/{protocol}"
            ),
            Self::NotGranted(caller) => write!(
                f,
                "a grant or confinement keeps {caller} from the other exporters"
            ),
        }
    }
}

/// The outlook for the service with these `exports`. None if `drained` does not export it, or if it ignores drains.
/// `may_import` takes an exporter and an importer.
#[must_use]
pub fn outlook(
    drained: &ClusterId,
    members: &[&ClusterView],
    exports: &[&Export],
    may_import: impl Fn(&ClusterId, &ClusterId) -> bool,
) -> Option<Outlook> {
    let own = exports.iter().find(|export| export.cluster == *drained)?;
    outlook_by(drained, members, exports, may_import, future_ports).filter(|_| follows_drains(&own.spec))
}

/// The same at the moment when the cluster fails. No export can ignore that, and no pod starts in time.
#[must_use]
pub fn outlook_without(
    drained: &ClusterId,
    members: &[&ClusterView],
    exports: &[&Export],
    may_import: impl Fn(&ClusterId, &ClusterId) -> bool,
) -> Option<Outlook> {
    outlook_by(drained, members, exports, may_import, ready_ports)
}

/// `ports_of` says which ports a receiver serves.
pub(super) fn outlook_by(
    drained: &ClusterId,
    members: &[&ClusterView],
    exports: &[&Export],
    may_import: impl Fn(&ClusterId, &ClusterId) -> bool,
    ports_of: fn(&Export) -> BTreeSet<(Protocol, u16)>,
) -> Option<Outlook> {
    let own = exports.iter().find(|export| export.cluster == *drained)?;
    let is_usable = |export: &&&Export| {
        let view = members.iter().find(|view| view.id == export.cluster);
        export.cluster != *drained
            && view.is_some_and(|view| view.lease != Lease::Lost && !view.steering.is_drained())
    };
    let others = exports.iter().filter(is_usable);
    let others: Vec<_> = others.map(|export| (&export.cluster, ports_of(export))).collect();
    let mut outlook = Outlook::default();
    for port in ready_ports(own) {
        let serving = others.iter().filter(|(_, ports)| ports.contains(&port));
        let serving: Vec<&ClusterId> = serving.map(|(cluster, _)| *cluster).collect();
        let is_stranded = |caller: &&ClusterId| {
            may_import(drained, caller) && !serving.iter().any(|exporter| may_import(exporter, caller))
        };
        let obstacle = match (exports.len(), serving.is_empty()) {
            (1, _) => Some(Obstacle::NoOtherExporter),
            (_, true) => Some(Obstacle::NoReadyEndpoint(port.0, port.1)),
            (_, false) => {
                let mut callers = members.iter().map(|view| &view.id);
                callers.find(is_stranded).cloned().map(Obstacle::NotGranted)
            }
        };
        outlook.obstacle = outlook.obstacle.or(obstacle);
        let is_reachable = |exporter: &&ClusterId| share_a_caller(drained, exporter, members, &may_import);
        let receivers = serving.into_iter().filter(is_reachable);
        outlook.receivers.extend(receivers.cloned());
    }
    Some(outlook)
}

/// Whether some member may call the exports of both clusters.
pub(super) fn share_a_caller(
    one: &ClusterId,
    other: &ClusterId,
    members: &[&ClusterView],
    may_import: impl Fn(&ClusterId, &ClusterId) -> bool,
) -> bool {
    let mut callers = members.iter().map(|view| &view.id);
    callers.any(|caller| may_import(one, caller) && may_import(other, caller))
}

/// The ports that are served once Tombolo has woken a workload without pods.
pub(super) fn future_ports(export: &Export) -> BTreeSet<(Protocol, u16)> {
    let ready = ready_ports(export);
    let can_wake = export
        .capacity
        .is_some_and(|capacity| capacity.limit > 0 && !capacity.is_failing);

    if ready.is_empty() && can_wake {
        declared_ports(export)
    } else {
        ready
    }
}

pub(super) fn declared_ports(export: &Export) -> BTreeSet<(Protocol, u16)> {
    let ports = export.spec.ports.iter().map(|port| (port.protocol, port.port));
    ports
        .chain(export.spec.ports.is_empty().then_some((Protocol::Tcp, 0)))
        .collect()
}

/// The service ports that have a ready endpoint. A headless service may declare none; it then counts as port 0.
fn ready_ports(export: &Export) -> BTreeSet<(Protocol, u16)> {
    let mut ready = BTreeSet::new();
    for slice in &export.slices {
        let mut endpoints = slice.endpoints.iter();
        if !endpoints.any(|endpoint| endpoint.readiness == Readiness::Ready) {
            continue;
        }
        let ports = export.spec.ports.iter();
        let served = ports.filter(|port| slice.port(&port.name, port.protocol).is_some());
        ready.extend(served.map(|port| (port.protocol, port.port)));
        ready.extend(export.spec.ports.is_empty().then_some((Protocol::Tcp, 0)));
    }
    ready
}
