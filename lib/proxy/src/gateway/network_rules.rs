//! Applies [NetworkPolicies](tombolo_clusterset::network) to the flows of a gateway, and refuses hosts outside
//! the cluster.
//!
//! Only new flows are judged. Most network plugins keep open connections after a change too.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tombolo_clusterset::mesh::GATEWAY_PORT;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::name::excerpt;
use tombolo_clusterset::model::platform::Platform;
use tombolo_clusterset::network::{Age, Call, Caller, Denial, Egress, Entry, Network, Origin};
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_trust::{SpiffeId, Subject};
use tombolo_tunnel::{IncomingFlow, Kind, Refusal, Transport};
use tombolo_wire::convert::network::fit_caller;

use crate::access::source;
use crate::callee::PortId;
use crate::process::Process;
use crate::telemetry::{ErrorKind, FlowError, NetworkDenial};
use crate::upstream::{Attempt, Upstream};

/// Most results that are remembered of each kind. They take a few megabytes.
const REMEMBERED_MAX: usize = 8_192;

/// How a flow has reached this gateway.
#[derive(Debug, Clone)]
pub(super) enum Arrival {
    /// From a client of this cluster.
    Client(LocalClient),
    /// From this other cluster. None: no policy applies to the flow.
    Peer(ClusterId, Option<Arc<Caller>>),
}

/// A client at an address of this cluster's network.
#[derive(Debug, Clone)]
pub(super) struct LocalClient {
    address: IpAddr,
    /// The address from which its application calls. The tunnel of a sidecar may use the other IP family.
    application: IpAddr,
    entry: Entry,
    /// Whether it has proven an identity of this cluster.
    is_sidecar: bool,
    /// The namespace of that identity.
    namespace: Option<Namespace>,
}

impl Arrival {
    /// A client at `address` that has connected to the listener `entry`.
    pub(super) fn at_listener(address: SocketAddr, entry: Entry) -> Self {
        Self::Client(LocalClient {
            address: address.ip().to_canonical(),
            application: address.ip().to_canonical(),
            entry,
            is_sidecar: false,
            namespace: None,
        })
    }

    /// A flow in a tunnel. Only the gateway of a Kubernetes cluster is believed about its caller.
    pub(super) fn in_tunnel(flow: &IncomingFlow, process: &Process) -> Self {
        let header = flow.header();
        let tunnel = flow.tunnel();
        let cluster = tunnel.cluster();

        if *cluster == process.cluster {
            let protocol = match tunnel.transport() {
                Transport::Quic => Protocol::Udp,
                Transport::H2 => Protocol::Tcp,
            };
            return Self::Client(LocalClient {
                address: tunnel.remote_addr().ip().to_canonical(),
                application: header.client.ip().to_canonical(),
                entry: Entry {
                    protocol,
                    port: GATEWAY_PORT,
                },
                is_sidecar: true,
                namespace: namespace_of(&header.source),
            });
        }

        let snapshot = process.snapshots.current();
        let peer = tunnel.remote_addr().ip().to_canonical();
        let caller = match (
            snapshot.and_then(|snapshot| snapshot.platform(cluster)),
            tunnel.peer_kind(),
        ) {
            // A machine could name any client.
            (Some(Platform::Machine), _) => Some(Arc::new(Caller {
                is_pending: header.caller.as_ref().is_some_and(|caller| caller.is_pending),
                ..Caller::unknown(peer, Origin::Outside)
            })),
            (_, Kind::Gateway) => header.caller.clone(),
            (Some(Platform::Kubernetes), Kind::Sidecar) => Some(Arc::new(Caller {
                namespace: namespace_of(&header.source),
                ..Caller::unknown(peer, Origin::Pod)
            })),
            (None, Kind::Sidecar) => None,
        };
        Self::Peer(cluster.clone(), caller)
    }

    /// The cluster of the caller, if it is another one.
    pub(super) fn other_cluster(&self) -> Option<&ClusterId> {
        match self {
            Self::Client(_) => None,
            Self::Peer(cluster, _) => Some(cluster),
        }
    }
}

/// The results for the newest network. A pod can have a thousand policies, and calls few services.
#[derive(Debug, Default)]
pub(super) struct NetworkRules {
    callers: ResultCache<(IpAddr, Entry, Namespace), Arc<Caller>>,
    verdicts: ResultCache<Question, Result<(), Denial>>,
}

/// All that a verdict depends on besides the network.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Question {
    caller: Arc<Caller>,
    shares_network: bool,
    namespace: Namespace,
    protocol: Protocol,
    to: SocketAddr,
}

impl NetworkRules {
    /// Removes the attempts at pods that NetworkPolicies deny, and returns the caller for the next gateway.
    pub(super) async fn admit(
        &self,
        upstream: &Upstream,
        arrival: &Arrival,
        id: &PortId,
        attempts: &mut Vec<Attempt>,
    ) -> Result<Option<Arc<Caller>>, FlowError> {
        let mut network = match upstream.pods.network() {
            Some(network) => network,
            None => known(Box::pin(upstream.pods.network_when(|_| true)).await)?,
        };
        let mut caller = match arrival {
            Arrival::Client(client) => self.identify(upstream, &mut network, client, id).await?,
            Arrival::Peer(_, Some(caller)) => Arc::clone(caller),
            Arrival::Peer(_, None) => return Ok(None),
        };

        if let Some(egress) = caller.egress.as_ref().filter(|egress| egress.rules.is_empty()) {
            return Err(deny(upstream, arrival, &caller, id, &egress.denial()));
        }
        if network.policies.is_empty() && caller.egress.is_none() {
            return Ok(Some(caller));
        }

        let shares_network = !source(&upstream.process, arrival.other_cluster(), None).is_of_other_network;
        let denial_of = |network: &Arc<Network>, caller: &Arc<Caller>, attempt: &Attempt| {
            self.denial(network, caller, shares_network, id, attempt.address()?)
        };

        if caller.is_pending
            && attempts
                .iter()
                .any(|attempt| denial_of(&network, &caller, attempt).is_some())
        {
            if arrival.other_cluster().is_some() {
                let detail = "NetworkPolicies need the pod of the client; its gateway tries again when it knows the pod";
                return Err(FlowError::new(ErrorKind::Refused(Refusal::NotGranted), detail));
            }
            caller = upstream.pods.complete(&caller, &upstream.process).await;
            network = known(upstream.pods.network())?;
        }

        let mut first_denial = None;
        attempts.retain(|attempt| {
            let denial = denial_of(&network, &caller, attempt);
            let is_allowed = denial.is_none();
            first_denial = first_denial.take().or(denial);
            is_allowed
        });

        match first_denial.filter(|_| attempts.is_empty()) {
            Some(denial) => Err(deny(upstream, arrival, &caller, id, &denial)),
            None => Ok(Some(caller)),
        }
    }

    /// Whether NetworkPolicies deny the client at all pods of the service in its own cluster. A drain or a drill does not cause that.
    pub(super) fn denies_at_home(&self, upstream: &Upstream, arrival: &Arrival, id: &PortId) -> bool {
        let denies = || {
            let Arrival::Client(client) = arrival else {
                return None;
            };
            let network = upstream
                .pods
                .network()
                .filter(|network| !network.policies.is_empty())?;
            let caller = self.describe(&network, client, id)?;

            let snapshot = upstream.process.snapshots.current()?;
            let (import, port) = id.find(&snapshot)?;
            let endpoints = import.clusters.get(&snapshot.cluster)?.endpoints(port, None);
            let mut denials = endpoints.map(|(endpoint, number)| {
                self.denial(
                    &network,
                    &caller,
                    true,
                    id,
                    SocketAddr::new(endpoint.address, number),
                )
            });

            Some(denials.next()?.is_some() && denials.all(|denial| denial.is_some()))
        };
        denies().unwrap_or(false)
    }

    fn denial(
        &self,
        network: &Arc<Network>,
        caller: &Arc<Caller>,
        shares_network: bool,
        id: &PortId,
        to: SocketAddr,
    ) -> Option<Denial> {
        let question = Question {
            caller: Arc::clone(caller),
            shares_network,
            namespace: id.service.namespace.clone(),
            protocol: id.protocol,
            to,
        };

        self.verdicts
            .get(network, question, |question| judge(network, question))
            .err()
    }

    /// Describes a client of this cluster. If that needs a wait, `network` is the newest one afterwards.
    async fn identify(
        &self,
        upstream: &Upstream,
        network: &mut Arc<Network>,
        client: &LocalClient,
        id: &PortId,
    ) -> Result<Arc<Caller>, FlowError> {
        if let Some(caller) = self.describe(network, client, id) {
            return Ok(caller);
        }

        let egress = Box::pin(admit_unknown(upstream, network, client, id)).await?;
        Ok(self.describe(network, client, id).unwrap_or_else(|| {
            Arc::new(fit_caller(Caller {
                egress,
                is_pending: upstream.pods.is_pending(network, client.address),
                ..network.unknown_caller(client.address, client.namespace.as_ref())
            }))
        }))
    }

    /// None if the client has no known pod.
    fn describe(&self, network: &Arc<Network>, client: &LocalClient, id: &PortId) -> Option<Arc<Caller>> {
        let pod = network.pods.get(&client.address)?;
        // The address of a sidecar may still be listed for its last pod.
        if client
            .namespace
            .as_ref()
            .is_some_and(|proven| proven != pod.namespace())
        {
            return None;
        }

        let address = pod.address_like(client.application).unwrap_or(client.address);
        let key = (address, client.entry, id.service.namespace.clone());
        Some(self.callers.get(network, key, |(address, entry, namespace)| {
            Arc::new(fit_caller(network.caller(*address, pod, *entry, namespace)))
        }))
    }
}

/// Refuses a client without a known pod if it is outside the cluster. Otherwise it waits for the pod, and returns the egress rules that
/// the client may have.
async fn admit_unknown(
    upstream: &Upstream,
    network: &mut Arc<Network>,
    client: &LocalClient,
    id: &PortId,
) -> Result<Option<Egress>, FlowError> {
    let Upstream { pods, process, .. } = upstream;
    let LocalClient { address, entry, .. } = *client;

    if !client.is_sidecar && !network.admits_client(address, &id.service) {
        let is_outside = pods.is_outside(network, address, process).await;
        *network = known(pods.network())?;

        if is_outside && !network.admits_client(address, &id.service) {
            return Err(refuse_outside_host(upstream, address, id));
        }
    }

    if network.is_node(address) || network.first_egress_policy(entry).is_none() {
        return Ok(None);
    }

    let caller = network.unknown_caller(address, client.namespace.as_ref());
    let possible_egress = |network: &Network| {
        network.possible_egress(&caller, entry, &id.service.namespace, process.now_unix())
    };
    if pods.is_pending(network, address) {
        *network = known(pods.wait_for(address, process).await)?;
    } else if network.age < Age::Expired {
        *network = known(
            pods.network_when(|network| possible_egress(network).is_none())
                .await,
        )?;
    }

    Ok(possible_egress(network))
}

fn judge(network: &Network, question: &Question) -> Result<(), Denial> {
    network.judge(Call {
        caller: &question.caller,
        shares_network: question.shares_network,
        namespace: &question.namespace,
        protocol: question.protocol,
        to: question.to,
    })
}

/// Another replica may know the network already.
fn known(network: Option<Arc<Network>>) -> Result<Arc<Network>, FlowError> {
    let detail =
        "the gateway does not know the NetworkPolicies yet; check whether its agent reaches the API server";
    network.ok_or_else(|| FlowError::new(ErrorKind::NotConnected, detail))
}

fn namespace_of(id: &SpiffeId) -> Option<Namespace> {
    match id.subject() {
        Subject::Workload { namespace, .. } => Some(namespace.clone()),
        _ => None,
    }
}

/// Logs and counts a denial.
fn deny(upstream: &Upstream, arrival: &Arrival, caller: &Caller, id: &PortId, denial: &Denial) -> FlowError {
    let Upstream {
        process, telemetry, ..
    } = upstream;
    telemetry
        .metrics
        .denied_by_network(&id.service, NetworkDenial::Policy(denial));

    telemetry
        .access_lines
        .write(process.seams.clock.now(), |suppressed| {
            tracing::warn!(
                cluster = %arrival.other_cluster().unwrap_or(&process.cluster),
                client = %caller.address,
                namespace = caller.namespace.as_ref().map_or("no known pod", Namespace::as_str),
                labels = caller.labels.as_ref().map(|labels| excerpt(labels.as_str())),
                callee = %id.service,
                port = id.port,
                direction = denial.direction.as_str(),
                policy = %denial.policy,
                suppressed,
                "call denied by a NetworkPolicy"
            );
        });
    FlowError::new(ErrorKind::Refused(Refusal::NetworkPolicy), denial)
}

fn refuse_outside_host(upstream: &Upstream, client: IpAddr, id: &PortId) -> FlowError {
    let Upstream {
        process, telemetry, ..
    } = upstream;
    let detail =
        "the client is no pod or node of this cluster; add it to gateway.clientRanges if it may call imports";
    telemetry
        .metrics
        .denied_by_network(&id.service, NetworkDenial::OutsideHost);

    telemetry.access_lines.write(process.seams.clock.now(), |suppressed| {
        tracing::warn!(%client, callee = %id.service, port = id.port, reason = detail, suppressed, "call denied");
    });
    FlowError::new(ErrorKind::Denied, detail)
}

/// The results of a pure function of one network. A newer network replaces all of them.
#[derive(Debug)]
struct ResultCache<K, V>(Mutex<(Weak<Network>, HashMap<K, V>)>);

impl<K, V> Default for ResultCache<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, V: Clone> ResultCache<K, V> {
    fn get(&self, network: &Arc<Network>, key: K, compute: impl FnOnce(&K) -> V) -> V {
        let (known, results) = &mut *self.0.lock();
        if known.as_ptr() != Arc::as_ptr(network) || results.len() >= REMEMBERED_MAX {
            *known = Arc::downgrade(network);
            results.clear();
        }

        results.entry(key).or_insert_with_key(compute).clone()
    }
}
