//! Direct connections: from a sidecar to the sidecars of other clusters on a flat network. They pass no
//! gateway.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::seq::IndexedRandom;
use tokio::time::timeout;
use tombolo_clusterset::model::endpoint::{Protocol, Readiness};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::{ClusterId, LinkState, Snapshot};

use super::endpoint::{connect_to_sidecar, content_of};
use super::error::CONNECT_TIMEOUT;
use super::multiplexed::Sidecar;
use super::{Success, link};
use crate::callee::PortId;
use crate::transport::mtls;
use crate::transport::opening::Opening;
use crate::upstream::Upstream;
use crate::upstream::route::Route;

/// After this time, the flow goes through the gateways. A NetworkPolicy may drop the packets of other
/// clusters.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long flows to a service port go through the gateways after a direct connection got no answer.
const FALLBACK_TIME: Duration = Duration::from_secs(30);

/// Until when flows to a service port in a cluster go through the gateways.
#[derive(Debug, Default)]
pub(super) struct Fallbacks(Mutex<HashMap<(ClusterId, PortId), Instant>>);

impl Fallbacks {
    pub(super) fn sweep(&self, now: Instant) {
        self.0.lock().retain(|_, until| *until > now);
    }
}

/// The sidecar of `endpoint` in `cluster`, or of any endpoint there. None unless this process could reach it
/// without gateways.
pub(super) fn find(
    upstream: &Upstream,
    route: &Route,
    cluster: &ClusterId,
    endpoint: Option<IpAddr>,
) -> Option<Sidecar> {
    let process = &upstream.process;
    let port = route.callee.service()?;
    if !mtls::is_workload(&process.identity.id()) {
        return None;
    }

    let addresses = addresses(&*process.snapshots.current()?, port, cluster, endpoint);
    Some(Sidecar {
        address: *addresses.choose(&mut process.rng())?,
        cluster: cluster.clone(),
        namespace: port.service.namespace.clone(),
        remote_port: Some(port.clone()),
        places: route.places.clone(),
    })
}

/// Connects to `sidecar`. None: the flow must go through the gateways.
pub(super) async fn connect(upstream: &Arc<Upstream>, route: &Route, sidecar: Sidecar) -> Option<Success> {
    // A tunnel proves that the cluster is on this network. Without a report, only the gateways would notice
    // its loss.
    if link(&upstream.links.borrow(), &sidecar.cluster).state != LinkState::Up {
        return None;
    }

    // The task continues when another attempt wins, because a silent pod must be recognised as silent.
    let upstream = Arc::clone(upstream);
    let opening = Opening::for_self(content_of(route));
    let connecting = tokio::spawn(async move { dial(&upstream, &sidecar, &opening).await });

    let connected = connecting.await;
    connected
        .inspect_err(|error| tracing::error!(%error, "connecting failed; this is a bug"))
        .ok()?
}

async fn dial(upstream: &Upstream, sidecar: &Sidecar, opening: &Opening) -> Option<Success> {
    let process = &upstream.process;
    let Sidecar { address, cluster, .. } = sidecar;
    let fallbacks = &upstream.connector.fallbacks.0;
    let fallback = (cluster.clone(), sidecar.remote_port.clone()?);

    let _turn = upstream.connector.handshakes.acquire(*address).await;
    if fallbacks.lock().contains_key(&fallback) {
        return None;
    }

    let connecting = connect_to_sidecar(
        upstream,
        sidecar.remote_port.as_ref(),
        sidecar,
        opening,
        CONNECT_TIMEOUT,
    );
    match timeout(DIRECT_TIMEOUT, connecting).await {
        Ok(Ok(connection)) => return Some(connection.into()),
        Ok(Err(error)) => tracing::debug!(%cluster, %address, %error, "a direct connection failed"),
        Err(_) => {
            fallbacks.lock().insert(fallback, process.now() + FALLBACK_TIME);
            process.warn(|suppressed| {
                tracing::warn!(%cluster, %address, suppressed, "a pod on this network does not answer, so calls use the gateways; check its NetworkPolicies");
            });
        }
    }

    None
}

/// The addresses of which the flow may connect to any. Without `endpoint`, these are all ready endpoints or
/// none, so that the balance among them stays even.
fn addresses(
    snapshot: &Snapshot,
    port: &PortId,
    cluster: &ClusterId,
    endpoint: Option<IpAddr>,
) -> Vec<SocketAddr> {
    let network = |id: &ClusterId| snapshot.clusters.get(id).map(|view| &view.network);
    let is_on_network = network(cluster).is_some() && network(cluster) == network(&snapshot.cluster);

    let all = || {
        let import = snapshot.service(port.scope, &port.service)?;
        // The gateway keeps a client at one endpoint.
        if endpoint.is_none() && import.spec.session_affinity == SessionAffinity::ClientIp {
            return None;
        }

        let endpoints = import.clusters.get(cluster)?;
        let endpoints = endpoints.endpoints(import.port(port.protocol, port.port)?, None);
        let wanted = endpoints.filter(|(one, _)| match endpoint {
            Some(address) => one.address == address,
            None => one.readiness == Readiness::Ready,
        });

        wanted
            .map(|(one, port)| one.needs_mtls(port).then(|| SocketAddr::new(one.address, port)))
            .collect()
    };

    match is_on_network && port.protocol == Protocol::Tcp {
        true => all().unwrap_or_default(),
        false => Vec::new(),
    }
}
