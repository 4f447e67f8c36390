//! Connections from a sidecar to the sidecars of other clusters on its network. They pass no gateway.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::seq::IndexedRandom;
use tokio::time::timeout;
use tombolo_clusterset::endpoint::{Protocol, Readiness};
use tombolo_clusterset::export::SessionAffinity;
use tombolo_clusterset::{ClusterId, LinkState, Snapshot};

use super::endpoint::{preferred_content, to_sidecar};
use super::error::CONNECT_TIMEOUT;
use super::shared::Key;
use super::{Backend, link};
use crate::callee::PortId;
use crate::mtls::{self, Content};
use crate::upstream::Upstream;
use crate::upstream::route::Route;

/// After this time, the flow goes through the gateways. A NetworkPolicy may drop the packets of other clusters.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long flows to a service port go through the gateways after a direct connection got no answer.
const DETOUR_TIME: Duration = Duration::from_secs(30);

/// HTTP/1 connections are shared up to this round trip time. The window of a stream then still allows 25 MB/s.
const SHARED_RTT_MAX: Duration = Duration::from_millis(10);

/// Until when flows to a service port in a cluster go through the gateways.
#[derive(Debug, Default)]
pub(super) struct Detours(Mutex<HashMap<(ClusterId, PortId), Instant>>);

impl Detours {
    pub(super) fn sweep(&self, now: Instant) {
        self.0.lock().retain(|_, until| *until > now);
    }
}

/// Connects to `endpoint` in `cluster`, or to any endpoint there. None: the flow must go through the gateways.
pub(super) async fn connect(
    upstream: &Arc<Upstream>,
    route: &Route,
    cluster: &ClusterId,
    endpoint: Option<IpAddr>,
) -> Option<Backend> {
    let (process, port) = (&upstream.process, route.callee.service()?);
    // A tunnel proves that the cluster is on this network. Without a report, only the gateways would notice its loss.
    let link = link(&upstream.links.borrow(), cluster);
    if link.state != LinkState::Up || !mtls::is_workload(&process.identity.id()) {
        return None;
    }
    let address =
        *addresses(&*process.snapshots.current()?, port, cluster, endpoint).choose(&mut process.rng())?;
    let key = Key {
        address,
        cluster: cluster.clone(),
        namespace: port.service.namespace.clone(),
        caller: None,
        pod: None,
        may_nest: false,
        remote_port: Some(port.clone()),
    };
    let is_near = link.rtt.is_some_and(|rtt| rtt <= SHARED_RTT_MAX);
    let content = match preferred_content(route) {
        Content::Streams if !is_near => Content::Connection,
        content => content,
    };
    let (upstream, port) = (Arc::clone(upstream), port.clone());
    // The task continues when another attempt wins, because a silent pod must be recognised as silent.
    let connecting = tokio::spawn(async move { dial(&upstream, port, &key, content).await });
    let connected = connecting.await;
    connected
        .inspect_err(|error| tracing::error!(%error, "connecting failed; this is a bug"))
        .ok()?
}

async fn dial(upstream: &Upstream, port: PortId, key: &Key, content: Content) -> Option<Backend> {
    let (process, Key { address, cluster, .. }) = (&upstream.process, key);
    let (detours, detour) = (&upstream.connector.detours.0, (cluster.clone(), port));
    let _turn = upstream.connector.handshakes.acquire(*address).await;
    if detours.lock().contains_key(&detour) {
        return None;
    }
    match timeout(
        DIRECT_TIMEOUT,
        to_sidecar(upstream, key, content, CONNECT_TIMEOUT),
    )
    .await
    {
        Ok(Ok(sidecar)) => return Some(Backend::Connection(sidecar.stream, sidecar.own)),
        Ok(Err(error)) => tracing::debug!(%cluster, %address, %error, "a direct connection failed"),
        Err(_) => {
            detours.lock().insert(detour, process.now() + DETOUR_TIME);
            process.warn(|suppressed| {
                tracing::warn!(%cluster, %address, suppressed, "a pod on this network does not answer, so calls use the gateways; check its NetworkPolicies");
            });
        }
    }
    None
}

/// The addresses of which the flow may connect to any. Without `endpoint`, these are all ready endpoints or none, so that the
/// balance among them stays even.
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
            .map(|(one, port)| {
                one.accepts_other_clusters(port)
                    .then(|| SocketAddr::new(one.address, port))
            })
            .collect()
    };
    match is_on_network && port.protocol == Protocol::Tcp {
        true => all().unwrap_or_default(),
        false => Vec::new(),
    }
}
