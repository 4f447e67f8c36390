//! Sorts the endpoints of a service port into the backends that the balancer chooses from. Pure.

mod localities;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use tombolo_clusterset::balance::local::{self, LocalRequest};
use tombolo_clusterset::balance::select::{self, Candidate, Plan, Rank, SHARE_ALL, Signals, Tier};
use tombolo_clusterset::model::endpoint::{Protocol, Readiness};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::model::places::Target;
use tombolo_clusterset::model::policy::{MTLS_ANNOTATION, MTLS_REQUIRED};
use tombolo_clusterset::model::snapshot::endpoints_use_mtls;
use tombolo_clusterset::model::snapshot::{LocalExport, Scope};
use tombolo_clusterset::{ClusterId, Endpoint, Import, Locality, ServiceKey, ServicePort, Snapshot};
pub use tombolo_traffic::locality::Map;

use super::health::Members;
use super::route::{Attempt, Peer};
use crate::callee::PortId;

/// Which view of a service counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// The merged service, for clients of this cluster.
    Import,
    /// This cluster's own export, for callers from other clusters.
    Export,
}

/// The backends of one service port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backends {
    /// This cluster.
    pub cluster: ClusterId,
    /// The endpoints in tiers.
    pub plan: Plan,
    /// The protocol of the port.
    pub protocol: Protocol,
    /// Whether all endpoints of this cluster require mTLS. Pods with a sidecar do for TCP. None: this cluster
    /// does not export the service, so its endpoints must not be called.
    pub mtls: Option<bool>,
    /// Whether the merged service says that all its endpoints have a sidecar. That decides nothing about the
    /// way to them.
    pub has_sidecars: bool,
    /// Pods with a sidecar that are called in plain text, because a policy disables mTLS there.
    pub plain: BTreeSet<SocketAddr>,
    /// The service has `sessionAffinity: ClientIP`.
    pub sticky: bool,
    /// Who must answer at the endpoints that require TLS.
    pub peer: Peer,
    /// The last way to a Service of this cluster while the view is stale: its ClusterIP, which the platform
    /// keeps up to date.
    pub platform: Option<Attempt>,
    /// Where caller and endpoints are. None if no policy can ask for it.
    pub map: Option<Map>,
}

impl Backends {
    /// The way to an endpoint. None if it must not be called.
    pub(crate) fn attempt(&self, candidate: &Candidate) -> Option<Attempt> {
        if candidate.cluster != self.cluster {
            return Some(Attempt::Cluster {
                cluster: candidate.cluster.clone(),
                endpoint: Some(candidate.endpoint.address),
            });
        }

        let address = SocketAddr::new(candidate.endpoint.address, candidate.port);
        let needs_mtls = is_behind_sidecar(&candidate.endpoint, self.protocol, candidate.port)
            && !self.plain.contains(&address);
        let peer = if self.mtls? || needs_mtls {
            self.peer.clone()
        } else {
            Peer::Anyone
        };
        Some(Attempt::Endpoint { address, peer })
    }
}

/// Whether the sidecar of `endpoint` takes the calls to its `port`. UDP bypasses a sidecar.
fn is_behind_sidecar(endpoint: &Endpoint, protocol: Protocol, port: u16) -> bool {
    protocol == Protocol::Tcp && endpoint.needs_mtls(port)
}

/// The way to an endpoint of `service` in this cluster.
fn own(address: SocketAddr, service: &ServiceKey, mtls: bool) -> Attempt {
    let peer = mtls.then(|| Peer::Workload(service.namespace.clone()));
    let peer = peer.unwrap_or(Peer::Anyone);
    Attempt::Endpoint { address, peer }
}

/// Endpoints that no snapshot lists. All must prove to be `peer`.
pub(crate) fn unlisted(
    cluster: ClusterId,
    endpoints: impl IntoIterator<Item = (SocketAddr, BTreeMap<String, String>)>,
    ejected: &Members,
    peer: Peer,
) -> Backends {
    let candidates = endpoints.into_iter().map(|(address, labels)| Candidate {
        cluster: cluster.clone(),
        endpoint: Endpoint {
            address: address.ip(),
            readiness: Readiness::Ready,
            hostname: None,
            zone: String::new(),
            node: String::new(),
            labels: labels.into(),
        },
        port: address.port(),
    });

    let is_ejected =
        |one: &Candidate| ejected.contains(&(one.cluster.clone(), one.endpoint.address, one.port));
    let (last, first): (Vec<_>, Vec<_>) = candidates.partition(is_ejected);
    let tier = |rank, share, candidates: Vec<Candidate>| {
        (!candidates.is_empty()).then_some(Tier {
            rank,
            candidates,
            share,
            group: None,
        })
    };
    let tiers = [tier(Rank::Zone, SHARE_ALL, first), tier(Rank::Unhealthy, 0, last)];

    Backends {
        cluster,
        plan: Plan {
            tiers: tiers.into_iter().flatten().collect(),
            left_out: Vec::new(),
        },
        protocol: Protocol::Tcp,
        mtls: Some(true),
        has_sidecars: false,
        plain: BTreeSet::new(),
        sticky: false,
        peer,
        map: None,
        platform: None,
    }
}

/// The backends of `port` for clients of this cluster at `from`.
#[must_use]
pub fn of_import(
    snapshot: &Snapshot,
    scope: Scope,
    import: &Import,
    port: &ServicePort,
    from: &Locality,
    signals: &Signals,
) -> Backends {
    Backends {
        cluster: snapshot.cluster.clone(),
        plan: select::plan_in(snapshot, scope, import, port, None, from, signals),
        protocol: port.protocol,
        mtls: mtls(snapshot, scope, &import.key),
        has_sidecars: import
            .spec
            .annotations
            .get(MTLS_ANNOTATION)
            .is_some_and(|value| value == MTLS_REQUIRED),
        plain: BTreeSet::new(),
        sticky: import.spec.session_affinity == SessionAffinity::ClientIp,
        peer: Peer::Workload(import.key.namespace.clone()),
        map: None,
        platform: platform(snapshot, scope, import, port),
    }
}

/// The ClusterIP of a Service, if the view may be stale. Pods with a sidecar are called with mTLS there, too.
fn platform(snapshot: &Snapshot, scope: Scope, service: &Import, port: &ServicePort) -> Option<Attempt> {
    let ip = service
        .ips
        .first()
        .filter(|_| scope == Scope::Cluster && !snapshot.fresh)?;

    let here = service.clusters.get(&snapshot.cluster);
    let mut endpoints = here.into_iter().flat_map(|here| here.endpoints(port, None));
    let mtls = endpoints.any(|(endpoint, number)| is_behind_sidecar(endpoint, port.protocol, number));
    Some(own(SocketAddr::new(*ip, port.port), &service.key, mtls))
}

/// The backends of an exported port for callers from other clusters. Empty when no endpoint is ready.
#[must_use]
pub fn of_export(
    snapshot: &Snapshot,
    export: &LocalExport,
    port: &PortId,
    from: &Locality,
    ejected: &BTreeSet<(ClusterId, IpAddr, u16)>,
) -> Backends {
    let request = LocalRequest {
        protocol: port.protocol,
        port: port.port,
        family: None,
        from,
    };

    // Callers follow the merged service, so its affinity counts.
    let import = snapshot.imports.get(&export.key);
    let affinity = import.map_or(export.spec.session_affinity, |import| {
        import.spec.session_affinity
    });

    Backends {
        cluster: snapshot.cluster.clone(),
        plan: local::plan(snapshot, export, request, ejected).unwrap_or_default(),
        protocol: port.protocol,
        mtls: endpoints_use_mtls(snapshot, &export.key),
        has_sidecars: false,
        plain: BTreeSet::new(),
        sticky: affinity == SessionAffinity::ClientIp,
        peer: Peer::Workload(export.key.namespace.clone()),
        map: None,
        platform: None,
    }
}

/// The way to the pod that `target` names, at its current address.
#[must_use]
pub fn of_pod(snapshot: &Snapshot, side: Side, port: &PortId, target: &Target) -> Option<Attempt> {
    let (cluster, _) = target.endpoint.as_ref()?;
    let slices = match side {
        Side::Export => &snapshot.exports.get(&port.service)?.slices,
        Side::Import => {
            &snapshot
                .service(port.scope, &port.service)?
                .clusters
                .get(cluster)?
                .slices
        }
    };

    of_endpoint(snapshot, side, port, cluster, target.current_address(slices)?)
}

/// The way to one endpoint of a headless service. None if the endpoint is gone, or its cluster has left the
/// clusterset.
pub(crate) fn of_endpoint(
    snapshot: &Snapshot,
    side: Side,
    port: &PortId,
    cluster: &ClusterId,
    address: IpAddr,
) -> Option<Attempt> {
    let (endpoint, number) = match side {
        Side::Export => exported(snapshot, port, address),
        Side::Import => imported(snapshot, port, cluster, address),
    }?;

    if *cluster != snapshot.cluster {
        let cluster = cluster.clone();
        let endpoint = Some(address);
        return Some(Attempt::Cluster { cluster, endpoint });
    }
    let mtls =
        mtls(snapshot, port.scope, &port.service)? || is_behind_sidecar(endpoint, port.protocol, number);
    Some(own(SocketAddr::new(address, number), &port.service, mtls))
}

/// Whether the endpoints of this cluster require mTLS, all of them. None: they must not be called.
fn mtls(snapshot: &Snapshot, scope: Scope, service: &ServiceKey) -> Option<bool> {
    match scope {
        Scope::Clusterset => endpoints_use_mtls(snapshot, service),
        Scope::Cluster => Some(false),
    }
}

/// The endpoint with this address in `cluster`, and its port.
fn imported<'s>(
    snapshot: &'s Snapshot,
    port: &PortId,
    cluster: &ClusterId,
    address: IpAddr,
) -> Option<(&'s Endpoint, u16)> {
    let (import, service_port) = port.find(snapshot)?;
    let mut endpoints = import.clusters.get(cluster)?.endpoints(service_port, None);
    endpoints.find(|(endpoint, _)| endpoint.address == address && endpoint.readiness != Readiness::NotReady)
}

/// The same for a service that this cluster exports.
fn exported<'s>(snapshot: &'s Snapshot, port: &PortId, address: IpAddr) -> Option<(&'s Endpoint, u16)> {
    let (export, service_port) = port.find_export(snapshot)?;

    let slices = export.slices.iter();
    let mut endpoints = slices.flat_map(|slice| service_port.endpoints_in(slice));
    endpoints.find(|(endpoint, _)| endpoint.address == address)
}

#[cfg(test)]
mod tests;
