//! Sorts the endpoints of a service port into the backends that flows draw from. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use tombolo_clusterset::endpoint::Readiness;
use tombolo_clusterset::export::SessionAffinity;
use tombolo_clusterset::local::{self, LocalRequest};
use tombolo_clusterset::policy::{MTLS_ANNOTATION, MTLS_REQUIRED, endpoints_use_mtls};
use tombolo_clusterset::select::{self, Candidate, Plan, Rank, SHARE_ALL, Signals, Tier};
use tombolo_clusterset::snapshot::{LocalExport, Scope};
use tombolo_clusterset::{ClusterId, Endpoint, Import, Locality, ServiceKey, ServicePort, Snapshot};

use crate::balance::Attempt;
use crate::health::Members;
use crate::plans::{PortId, Side};

/// How this process reaches other clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Via {
    /// Through its own tunnels, to every cluster. This is a gateway.
    Tunnels,
    /// Through its own tunnels where the cluster can be dialled, otherwise through the gateway of this cluster. This is a sidecar.
    OwnGateway,
    /// Through tunnels to the gateways of this cluster, which forward to every other one. This is a sidecar in a pod.
    Relay,
}

/// The way from a sidecar to other clusters. Empty for gateways.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reach {
    /// Clusters without a gateway that can be dialled from here.
    pub undialable: BTreeSet<ClusterId>,
    /// The service's address at the gateway of this cluster. It leads to `undialable` clusters and is the last attempt for all
    /// others.
    pub own_gateway: Option<SocketAddr>,
}

/// The backends of one service port, ready to draw from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backends {
    /// This cluster.
    pub cluster: ClusterId,
    /// The endpoints in tiers.
    pub plan: Plan,
    /// Whether all endpoints of this cluster require mTLS. Pods with a sidecar always do. None: this cluster does not export the
    /// service, so its endpoints must not be called.
    pub mtls: Option<bool>,
    /// Whether the merged service says that all its endpoints have a sidecar. That decides nothing about the way to them.
    pub has_sidecars: bool,
    /// Pods with a sidecar that are called in plain text, because a policy disables mTLS there.
    pub plain: BTreeSet<SocketAddr>,
    /// The service has `sessionAffinity: ClientIP`.
    pub sticky: bool,
    /// The way to other clusters.
    pub reach: Reach,
    /// The last way to a Service of this cluster while the view is stale: its ClusterIP, which the platform keeps up to date.
    pub platform: Option<Attempt>,
}

impl Backends {
    /// The way to an endpoint of this cluster. None if it must not be called.
    pub(crate) fn own(&self, candidate: &Candidate) -> Option<Attempt> {
        let address = SocketAddr::new(candidate.endpoint.address, candidate.port);
        let needs_mtls = candidate.endpoint.needs_mtls(candidate.port) && !self.plain.contains(&address);
        self.mtls.map(|mtls| Attempt::Endpoint {
            address,
            mtls: mtls || needs_mtls,
        })
    }
}

/// Endpoints that no snapshot lists. They are called in plain text.
pub(crate) fn unlisted(
    cluster: ClusterId,
    endpoints: impl IntoIterator<Item = (SocketAddr, BTreeMap<String, String>)>,
    ejected: &Members,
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
        })
    };
    let tiers = [tier(Rank::Zone, SHARE_ALL, first), tier(Rank::Unhealthy, 0, last)];
    Backends {
        cluster,
        plan: Plan {
            tiers: tiers.into_iter().flatten().collect(),
            left_out: Vec::new(),
        },
        mtls: Some(false),
        has_sidecars: false,
        plain: BTreeSet::new(),
        sticky: false,
        reach: Reach::default(),
        platform: None,
    }
}

/// The backends of `port` for clients of this cluster at `from`.
#[must_use]
pub fn of_import(
    snapshot: &Snapshot,
    (scope, import): (Scope, &Import),
    port: &ServicePort,
    from: &Locality,
    signals: &Signals,
    via: Via,
) -> Backends {
    let reach = match via {
        Via::Tunnels | Via::Relay => Reach::default(),
        Via::OwnGateway => Reach {
            undialable: import
                .clusters
                .keys()
                .filter(|cluster| !is_dialable(snapshot, cluster))
                .cloned()
                .collect(),
            own_gateway: import.ips.first().map(|ip| SocketAddr::new(*ip, port.port)),
        },
    };
    Backends {
        cluster: snapshot.cluster.clone(),
        plan: select::plan_in(snapshot, (scope, import), port, None, from, signals),
        mtls: mtls(snapshot, scope, &import.key),
        has_sidecars: import
            .spec
            .annotations
            .get(MTLS_ANNOTATION)
            .is_some_and(|value| value == MTLS_REQUIRED),
        plain: BTreeSet::new(),
        sticky: import.spec.session_affinity == SessionAffinity::ClientIp,
        reach,
        platform: platform(snapshot, scope, import, port),
    }
}

/// The ClusterIP of a Service, if the view may be stale. Pods with a sidecar are called with mTLS there, too.
fn platform(snapshot: &Snapshot, scope: Scope, service: &Import, port: &ServicePort) -> Option<Attempt> {
    let ip = service
        .ips
        .first()
        .filter(|_| scope == Scope::Cluster && !snapshot.fresh)?;
    let own = service.clusters.get(&snapshot.cluster);
    let mut endpoints = own.into_iter().flat_map(|own| own.endpoints(port, None));
    Some(Attempt::Endpoint {
        address: SocketAddr::new(*ip, port.port),
        mtls: endpoints.any(|(endpoint, number)| endpoint.needs_mtls(number)),
    })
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
        mtls: endpoints_use_mtls(snapshot, &export.key),
        has_sidecars: false,
        plain: BTreeSet::new(),
        sticky: affinity == SessionAffinity::ClientIp,
        reach: Reach::default(),
        platform: None,
    }
}

/// The attempts for a flow to one endpoint of a headless service. Only the way to it can vary. Empty when the endpoint is gone, or its
/// cluster has left the clusterset.
#[must_use]
pub fn of_endpoint(
    snapshot: &Snapshot,
    side: Side,
    port: &PortId,
    (cluster, address): (&ClusterId, IpAddr),
    via: Via,
) -> Vec<Attempt> {
    let is_own = *cluster == snapshot.cluster;
    let endpoint = match side {
        Side::Export => exported(snapshot, port, address),
        Side::Import => imported(snapshot, port, cluster, address),
    };
    let Some(HeadlessEndpoint {
        number,
        stand_in,
        needs_mtls,
    }) = endpoint
    else {
        return Vec::new();
    };
    if is_own {
        let address = SocketAddr::new(address, number);
        let mtls = mtls(snapshot, port.scope, &port.service);
        return mtls
            .map(|mtls| Attempt::Endpoint {
                address,
                mtls: mtls || needs_mtls,
            })
            .into_iter()
            .collect();
    }
    let has_tunnel = via != Via::OwnGateway || is_dialable(snapshot, cluster);
    let direct = has_tunnel.then(|| Attempt::Cluster {
        cluster: cluster.clone(),
        endpoint: Some(address),
    });
    let stand_in = stand_in.filter(|_| via == Via::OwnGateway);
    let through_gateway = stand_in.map(|stand_in| Attempt::OwnGateway(SocketAddr::new(stand_in, number)));
    direct.into_iter().chain(through_gateway).collect()
}

/// Whether the endpoints of this cluster require mTLS, all of them. None: they must not be called.
fn mtls(snapshot: &Snapshot, scope: Scope, service: &ServiceKey) -> Option<bool> {
    match scope {
        Scope::Clusterset => endpoints_use_mtls(snapshot, service),
        Scope::Cluster => Some(false),
    }
}

/// One endpoint of a headless service.
struct HeadlessEndpoint {
    /// Its port.
    number: u16,
    /// The address of the local gateway that forwards to this endpoint.
    stand_in: Option<IpAddr>,
    needs_mtls: bool,
}

fn imported(
    snapshot: &Snapshot,
    port: &PortId,
    cluster: &ClusterId,
    address: IpAddr,
) -> Option<HeadlessEndpoint> {
    let import = snapshot.service(port.scope, &port.service)?;
    let service_port = import.port(port.protocol, port.port)?;
    let imported = import.clusters.get(cluster)?;
    let (endpoint, number) = imported
        .endpoints(service_port, None)
        .find(|(endpoint, _)| endpoint.address == address && endpoint.readiness != Readiness::NotReady)?;
    Some(HeadlessEndpoint {
        number,
        stand_in: imported.stand_ins.get(&address).copied(),
        needs_mtls: endpoint.needs_mtls(number),
    })
}

/// The endpoint with this address, of a service that this cluster exports.
fn exported(snapshot: &Snapshot, port: &PortId, address: IpAddr) -> Option<HeadlessEndpoint> {
    let export = snapshot.exports.get(&port.service)?;
    let mut ports = export.spec.ports.iter();
    let service_port = ports.find(|own| own.protocol == port.protocol && own.port == port.port)?;
    export.slices.iter().find_map(|slice| {
        let mut endpoints = slice.endpoints.iter();
        let endpoint = endpoints.find(|endpoint| endpoint.address == address)?;
        let number = slice.port(&service_port.name, port.protocol)?;
        Some(HeadlessEndpoint {
            number,
            stand_in: None,
            needs_mtls: endpoint.needs_mtls(number),
        })
    })
}

fn is_dialable(snapshot: &Snapshot, cluster: &ClusterId) -> bool {
    let view = snapshot.clusters.get(cluster);
    view.is_some_and(|view| !view.gateways.is_empty())
}

#[cfg(test)]
mod tests;
