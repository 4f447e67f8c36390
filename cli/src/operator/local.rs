//! Queries the agents and gateways on this machine over their Unix sockets. This also works while all brokers
//! are down.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use futures_util::future::join_all;
use tokio::time::timeout;
use tombolo_clusterset::Import;
use tombolo_clusterset::balance::select::Signals;
use tombolo_clusterset::model::export::ServiceType;
use tombolo_clusterset::peers::reachability::WITHDRAW_GRACE;
use tombolo_clusterset::{ClusterId, Lease, Link, LinkState, Snapshot};
use tombolo_daemon::Seams;
use tombolo_discovery::shell::identity::{Membership, membership_path};
use tombolo_gateway::Transport;
use tombolo_trust::shell::files::IdentityDir;
use tombolo_wire::convert::{LinkReport, SnapshotBatch};
use tombolo_wire::local::{AGENT_SOCKET, GATEWAY_SOCKET, LinkTable, SNAPSHOT_MESSAGE_MAX, connect_uds};
use tombolo_wire::v1;
use tombolo_wire::v1::agent_client::AgentClient;
use tombolo_wire::v1::gateway_client::GatewayClient;
use tombolo_wire::version::PROTOCOL_VERSION;
use tonic::transport::Channel;

use super::listeners::{FailedListener, RefusingPorts, ports};
use crate::args::GlobalOptions;
use crate::layout::{ClusterAddresses, Layout};
use crate::output::warn;

/// A local process that does not answer in this time counts as unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The clusterset as seen by the agent and the gateway of one cluster.
#[derive(Debug, Clone)]
pub(crate) struct ObservedCluster {
    pub(crate) cluster: ClusterId,
    pub(crate) snapshot: Arc<Snapshot>,
    /// The links reported by the gateway. Empty if the gateway does not answer.
    pub(crate) links: LinkTable,
    pub(crate) inspect: v1::InspectReply,
    /// The addresses of the cluster's processes. None if `up` did not start them.
    pub(crate) addresses: Option<ClusterAddresses>,
    /// Ports of imports that the gateway or the sidecar cannot serve. Filled by [`Self::query_listeners`].
    pub(crate) failed_listeners: Vec<FailedListener>,
    /// Roles that did not report their listeners, with the reason.
    pub(crate) unknown_listeners: Vec<(&'static str, String)>,
    /// What the gateways say about the exports.
    pub(crate) refusing_ports: RefusingPorts,
    /// How the gateways dial. `Auto` if they do not say.
    pub(crate) transport: Transport,
    /// All pods of Tombolo. Empty outside Kubernetes, and for commands that ask only one.
    pub(crate) pods: Vec<ObservedPod>,
    /// The pods of brokers in that cluster. Empty in the same cases.
    pub(crate) brokers: Vec<String>,
}

/// One pod of Tombolo.
#[derive(Debug, Clone)]
pub(crate) struct ObservedPod {
    pub(crate) name: String,
    /// None if its agent does not answer.
    pub(crate) links: Option<LinkTable>,
    /// Why it does not answer, or is not ready.
    pub(crate) failure: Option<String>,
}

impl ObservedCluster {
    /// Asks the gateway and the sidecar for ports without a listener.
    pub(crate) async fn query_listeners(&mut self) {
        let roles = self.addresses.iter().flat_map(ClusterAddresses::listening_roles);
        for (role, admin) in roles {
            match ports(role, admin).await {
                Ok(ports) => {
                    self.failed_listeners.extend(ports.failed);
                    self.refusing_ports.extend(ports.refusing);
                    if ports.transport != Transport::Auto {
                        self.transport = ports.transport;
                    }
                }
                Err(reason) => self.unknown_listeners.push((role, reason)),
            }
        }
    }

    /// The link states as input for endpoint selection. The gateway does not report for how long both the
    /// lease and the link have been lost. If both are lost, the grace period counts as over.
    pub(crate) fn signals(&self) -> Signals {
        let link = |report: &LinkReport| {
            let lease = self.snapshot.lease(&report.cluster);
            let both = report.state == LinkState::Down && lease == Some(Lease::Lost);
            Link {
                state: report.state,
                rtt: report.rtt,
                both_lost_for: both.then_some(WITHDRAW_GRACE),
                reset_after: None,
            }
        };
        let links = self.links.iter().map(|(id, report)| (id.clone(), link(report)));
        Signals {
            links: links.collect(),
            ..Signals::default()
        }
    }
}

/// Queries every cluster in the data directory that has an agent. Also returns the clusters that did not
/// answer, with the reason.
pub(crate) async fn query_all(
    target: &GlobalOptions,
) -> Result<(Vec<ObservedCluster>, Vec<(String, String)>)> {
    let clusters = clusters(target);
    if clusters.is_empty() {
        bail!(
            "there is no clusterset in {}; start one with `tombolo up`, pass the right --data-dir, or name a Kubernetes cluster with --context",
            target.data_dir.display()
        );
    }
    let answers = join_all(clusters.iter().map(|(name, folder)| query_cluster(name, folder))).await;
    let mut observed = Vec::new();
    let mut unreachable = Vec::new();
    for ((name, _), answer) in clusters.into_iter().zip(answers) {
        match answer {
            Ok(cluster) => observed.push(cluster),
            Err(error) => unreachable.push((name, format!("{error:#}"))),
        }
    }
    Ok((observed, unreachable))
}

/// The clusters in the data directory. If an operator identity is given, only clusters of the same clusterset
/// are returned, because the directory may hold clusters of another one.
fn clusters(target: &GlobalOptions) -> Vec<(String, PathBuf)> {
    let mut clusters = Layout::new(&target.data_dir).clusters();
    let operator = target
        .identity
        .as_ref()
        .and_then(|folder| IdentityDir::new(folder).load().ok());
    if let Some(operator) = operator {
        let own = operator.id().trust_domain().to_string();
        clusters.retain(|(_, folder)| trust_domain(folder).is_none_or(|other| other == own));
    }
    clusters
}

/// The trust domain that the cluster in `folder` has joined. None if it has not joined.
fn trust_domain(folder: &Path) -> Option<String> {
    let text = std::fs::read(membership_path(folder)).ok()?;
    Some(serde_json::from_slice::<Membership>(&text).ok()?.trust_domain)
}

/// Queries the agent and the gateway of the cluster in `folder`.
pub(crate) async fn query_cluster(name: &str, folder: &Path) -> Result<ObservedCluster> {
    let cluster = ClusterId::parse(name)?;
    let socket = folder.join(AGENT_SOCKET);
    let unreachable_message = || {
        format!(
            "the agent of {name} does not answer at {}; start it with `tombolo up` or `tombolo agent`",
            socket.display()
        )
    };
    let asked = async { tokio::try_join!(snapshot(&socket, cluster.clone()), inspect(&socket)) };
    let (snapshot, inspect) = timeout(ANSWER_TIMEOUT, asked)
        .await
        .with_context(unreachable_message)?
        .with_context(unreachable_message)?;
    let links = timeout(ANSWER_TIMEOUT, links(&folder.join(GATEWAY_SOCKET))).await;
    // An unreachable gateway is not an error here: callers report the empty table.
    let links = links.ok().and_then(Result::ok).unwrap_or_default();
    Ok(ObservedCluster {
        cluster,
        snapshot: Arc::new(snapshot),
        links,
        inspect,
        addresses: ClusterAddresses::load(folder),
        failed_listeners: Vec::new(),
        unknown_listeners: Vec::new(),
        refusing_ports: Default::default(),
        transport: Default::default(),
        pods: Vec::new(),
        brokers: Vec::new(),
    })
}

fn agent(socket: &Path) -> AgentClient<Channel> {
    AgentClient::new(connect_uds(socket, Seams::host().network))
        .max_decoding_message_size(SNAPSHOT_MESSAGE_MAX)
}

async fn snapshot(socket: &Path, cluster: ClusterId) -> Result<Snapshot> {
    let mut client = agent(socket);
    let request = v1::WatchSnapshotRequest {
        protocol_version: PROTOCOL_VERSION,
        policies: true,
        cluster_services: true,
        ..Default::default()
    };
    let mut stream = client.watch_snapshot(request).await?.into_inner();
    let mut batch = SnapshotBatch::new(cluster);
    while let Some(event) = stream.message().await? {
        let on_invalid = |invalid| {
            warn(&format!(
                "ignored an invalid entry in the agent's snapshot: {invalid}"
            ))
        };
        if let Some(snapshot) = batch.take(&event, on_invalid)? {
            let mut snapshot = Arc::unwrap_or_clone(snapshot);
            // Only the edge can call a Service without an address.
            let has_address = |service: &Import| {
                !service.ips.is_empty() || service.spec.service_type == ServiceType::Headless
            };
            let callable = snapshot
                .services
                .iter()
                .filter(|(_, service)| has_address(service));
            snapshot.services = callable
                .map(|(key, service)| (key.clone(), Arc::clone(service)))
                .collect();
            return Ok(snapshot);
        }
    }
    Err(anyhow!("the agent closed the snapshot stream too early"))
}

async fn inspect(socket: &Path) -> Result<v1::InspectReply> {
    let mut client = agent(socket);
    Ok(client.inspect(v1::InspectRequest {}).await?.into_inner())
}

async fn links(socket: &Path) -> Result<LinkTable> {
    let mut client = GatewayClient::new(connect_uds(socket, Seams::host().network));
    let mut stream = client
        .watch_links(v1::WatchLinksRequest::default())
        .await?
        .into_inner();
    let update = stream
        .message()
        .await?
        .context("the gateway closed the link stream too early")?;
    link_table(&update.links)
}

pub(super) fn link_table(links: &[v1::Link]) -> Result<LinkTable> {
    let reports = links
        .iter()
        .map(|link| LinkReport::try_from(link).map(|link| (link.cluster.clone(), link)));
    Ok(reports.collect::<Result<_, _>>()?)
}
