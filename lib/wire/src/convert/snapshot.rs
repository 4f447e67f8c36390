//! Conversions of members, imports and links, and of the event stream for snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tombolo_clusterset::export::ServiceSpec;
use tombolo_clusterset::pod_name::PodName;
use tombolo_clusterset::reachability::{Lease, LinkState};
use tombolo_clusterset::snapshot::{
    Change, ClusterView, Delta, EXTERNAL_IPS_MAX, EndpointChanges, GatewayPort, History, Import,
    ImportedCluster, KnownAddress, LocalExport, PolicyObject, SharedMap, Snapshot, Trust, Version, apply,
};
use tombolo_clusterset::{ClusterId, EndpointSlice, Label, Locality, Namespace, ServiceKey};

use super::service::{service_ports, slices};
use super::steering::{cluster_labels, label_messages, steering, steering_message};
use super::{
    InvalidField, MAX_GATEWAYS, address, address_bytes, addresses, check_count, cluster_id, compat,
    convert_enum, known_value, port, required, service_key, text,
};
use crate::v1;

convert_enum!(v1::Lease, Lease, "lease", { Alive <=> Alive, Lost <=> Lost, Unknown <=> Unknown });
convert_enum!(v1::LinkState, LinkState, "state", { Up <=> Up, Suspect <=> Suspect, Down <=> Down, Unknown <=> Unknown });

impl TryFrom<&v1::ClusterView> for ClusterView {
    type Error = InvalidField;
    fn try_from(view: &v1::ClusterView) -> Result<Self, InvalidField> {
        let locality = required("locality", view.locality.as_ref())?;
        Ok(Self {
            id: cluster_id("id", &view.id)?,
            locality: Locality::try_from(locality).map_err(|invalid| invalid.within("locality"))?,
            network: Label::parse(&view.network).map_err(InvalidField::name("network"))?,
            gateways: gateways("gateways", &view.gateways)?,
            network_gateways: gateways("network_gateways", &view.network_gateways)?,
            ingresses: super::ingresses(&view.ingresses)?,
            lease: known_value::<v1::Lease, _>("lease", view.lease)?,
            steering: steering(view.steering.as_ref())?,
            labels: cluster_labels(&view.labels)?,
        })
    }
}

impl From<&ClusterView> for v1::ClusterView {
    fn from(view: &ClusterView) -> Self {
        Self {
            id: view.id.to_string(),
            locality: Some((&view.locality).into()),
            network: view.network.to_string(),
            gateways: view.gateways.iter().map(ToString::to_string).collect(),
            network_gateways: view.network_gateways.iter().map(ToString::to_string).collect(),
            ingresses: view.ingresses.iter().map(ToString::to_string).collect(),
            lease: v1::Lease::from(view.lease).into(),
            steering: steering_message(view.steering),
            labels: label_messages(&view.labels),
        }
    }
}

/// Parses the tunnel addresses of a cluster's gateways.
///
/// # Errors
/// [`InvalidField`] if one of them is not an address, or there are too many.
pub fn gateways(field: &str, texts: &[String]) -> Result<Vec<SocketAddr>, InvalidField> {
    check_count(field, texts.len(), MAX_GATEWAYS)?;
    texts.iter().map(|text| socket_address(field, text)).collect()
}

pub(super) fn socket_address(field: &str, text: &str) -> Result<SocketAddr, InvalidField> {
    text.parse()
        .map_err(|_| InvalidField::new(field, format!("'{text}' is not of the form IP:PORT")))
}

impl TryFrom<&v1::Import> for Import {
    type Error = InvalidField;
    fn try_from(import: &v1::Import) -> Result<Self, InvalidField> {
        let spec = required("spec", import.spec.as_ref())?;
        let ips = import
            .ips
            .iter()
            .map(|ip| address("ips", ip))
            .collect::<Result<_, _>>()?;
        let mut clusters = BTreeMap::new();
        for cluster in &import.clusters {
            let id = cluster_id("clusters.cluster", &cluster.cluster)?;
            let imported =
                ImportedCluster::try_from(cluster).map_err(|invalid| invalid.within("clusters"))?;
            clusters.insert(id, Box::new(imported));
        }
        Ok(Self {
            key: service_key("key", import.key.as_ref())?,
            spec: ServiceSpec::try_from(spec).map_err(|invalid| invalid.within("spec"))?,
            ips,
            clusters,
            gateway_ports: import
                .gateway_ports
                .iter()
                .map(parse_gateway_port)
                .collect::<Result<_, _>>()?,
            has_detour: import.has_detour,
            external_ips: parse_external_ips(&import.external_ips)?,
            history: parse_history(import)?,
        })
    }
}

fn parse_external_ips(sent: &[Bytes]) -> Result<Vec<IpAddr>, InvalidField> {
    check_count("external_ips", sent.len(), EXTERNAL_IPS_MAX)?;
    sent.iter().map(|ip| address("external_ips", ip)).collect()
}

fn parse_gateway_port(assigned: &v1::GivenPort) -> Result<(GatewayPort, u16), InvalidField> {
    let wanted = required("gateway_ports.wanted", assigned.wanted.as_ref())?;
    Ok((
        GatewayPort {
            protocol: known_value::<v1::Protocol, _>("gateway_ports.protocol", wanted.protocol)?,
            port: port("gateway_ports.port", wanted.port)?,
            endpoint: optional_endpoint("gateway_ports.endpoint", &wanted.cluster, &wanted.endpoint)?,
        },
        port("gateway_ports.listen", assigned.listen)?,
    ))
}

/// Parses an optional endpoint, which has a cluster and an address.
pub(super) fn optional_endpoint(
    field: &str,
    cluster: &str,
    endpoint: &[u8],
) -> Result<Option<(ClusterId, IpAddr)>, InvalidField> {
    if cluster.is_empty() && endpoint.is_empty() {
        return Ok(None);
    }
    Ok(Some((cluster_id(field, cluster)?, address(field, endpoint)?)))
}

/// The fields `cluster` and `endpoint` for an optional endpoint; the reverse of [`optional_endpoint`].
pub(super) fn endpoint_fields(endpoint: Option<&(ClusterId, IpAddr)>) -> (String, Bytes) {
    let (cluster, address) = endpoint
        .map(|(cluster, address)| (cluster.to_string(), address_bytes(*address)))
        .unwrap_or_default();
    (cluster, address)
}

impl TryFrom<&v1::ImportedCluster> for ImportedCluster {
    type Error = InvalidField;
    fn try_from(imported: &v1::ImportedCluster) -> Result<Self, InvalidField> {
        let stand_ins = imported.stand_ins.iter().map(|pair| {
            Ok((
                address("stand_ins.endpoint", &pair.endpoint)?,
                address("stand_ins.stand_in", &pair.stand_in)?,
            ))
        });
        Ok(Self {
            ports: service_ports(&imported.ports)?,
            slices: slices(&imported.slices)?,
            loss_policy: known_value::<v1::LossPolicy, _>("loss_policy", imported.loss_policy)?,
            stand_ins: stand_ins.collect::<Result<BTreeMap<IpAddr, IpAddr>, InvalidField>>()?,
            steering: steering(imported.steering.as_ref())?,
        })
    }
}

impl From<&Import> for v1::Import {
    fn from(import: &Import) -> Self {
        let clusters = import.clusters.iter().map(|(id, imported)| v1::ImportedCluster {
            cluster: id.to_string(),
            ports: imported.ports.iter().map(Into::into).collect(),
            slices: imported.slices.iter().map(Into::into).collect(),
            loss_policy: v1::LossPolicy::from(imported.loss_policy).into(),
            stand_ins: imported
                .stand_ins
                .iter()
                .map(|(endpoint, stand_in)| stand_in_message(*endpoint, *stand_in))
                .collect(),
            steering: steering_message(imported.steering),
        });
        Self {
            key: Some((&import.key).into()),
            spec: Some((&import.spec).into()),
            ips: import.ips.iter().map(|ip| address_bytes(*ip)).collect(),
            clusters: clusters.collect(),
            gateway_ports: import
                .gateway_ports
                .iter()
                .map(|(wanted, listen)| gateway_port_message(wanted, *listen))
                .collect(),
            has_detour: import.has_detour,
            external_ips: import.external_ips.iter().copied().map(address_bytes).collect(),
            failbacks: failback_messages(&import.history),
            stand_in_pods: stand_in_pod_messages(&import.history),
            short_names: short_name_messages(&import.history),
            paces: super::capacity::pace_messages(&import.history.paces),
            usually_ready: import
                .history
                .usually_ready
                .map_or(0, |count| count.try_into().unwrap_or(u32::MAX)),
        }
    }
}

fn failback_messages(history: &History) -> Vec<v1::Failback> {
    let message = |(cluster, percent): (&ClusterId, &u8)| v1::Failback {
        cluster: cluster.to_string(),
        percent: (*percent).into(),
    };
    history.returning.iter().map(message).collect()
}

fn parse_history(import: &v1::Import) -> Result<History, InvalidField> {
    check_count("failbacks", import.failbacks.len(), import.clusters.len())?;
    let parse = |one: &v1::Failback| {
        Ok((
            cluster_id("failbacks.cluster", &one.cluster)?,
            one.percent.min(100) as u8,
        ))
    };

    Ok(History {
        short_names: import
            .short_names
            .iter()
            .map(parse_short_name)
            .collect::<Result<_, _>>()?,
        stand_in_pods: import
            .stand_in_pods
            .iter()
            .map(parse_stand_in_pod)
            .collect::<Result<_, _>>()?,
        paces: super::capacity::paces(import)?,
        returning: import
            .failbacks
            .iter()
            .map(parse)
            .collect::<Result<_, InvalidField>>()?,
        usually_ready: Some(import.usually_ready as usize).filter(|count| *count > 0),
    })
}

fn stand_in_pod_messages(history: &History) -> Vec<v1::StandInPod> {
    let messages = history
        .stand_in_pods
        .iter()
        .map(|((cluster, endpoint), pod)| v1::StandInPod {
            cluster: cluster.to_string(),
            endpoint: address_bytes(*endpoint),
            pod: pod.to_string(),
        });
    messages.collect()
}

fn parse_stand_in_pod(sent: &v1::StandInPod) -> Result<((ClusterId, IpAddr), PodName), InvalidField> {
    let cluster = cluster_id("stand_in_pods.cluster", &sent.cluster)?;
    let endpoint = address("stand_in_pods.endpoint", &sent.endpoint)?;
    let pod = sent
        .pod
        .parse()
        .map_err(InvalidField::name("stand_in_pods.pod"))?;

    Ok(((cluster, endpoint), pod))
}

fn short_name_messages(history: &History) -> Vec<v1::ShortName> {
    let messages = history
        .short_names
        .iter()
        .map(|(hostname, cluster)| v1::ShortName {
            hostname: hostname.to_string(),
            cluster: cluster.to_string(),
        });
    messages.collect()
}

fn parse_short_name(sent: &v1::ShortName) -> Result<(Label, ClusterId), InvalidField> {
    let hostname = Label::parse(&sent.hostname).map_err(InvalidField::name("short_names.hostname"))?;
    Ok((hostname, cluster_id("short_names.cluster", &sent.cluster)?))
}

fn gateway_port_message(wanted: &GatewayPort, listen: u16) -> v1::GivenPort {
    let (cluster, endpoint) = endpoint_fields(wanted.endpoint.as_ref());
    v1::GivenPort {
        wanted: Some(v1::GatewayPort {
            protocol: v1::Protocol::from(wanted.protocol).into(),
            port: wanted.port.into(),
            cluster,
            endpoint,
        }),
        listen: listen.into(),
    }
}

fn stand_in_message(endpoint: IpAddr, stand_in: IpAddr) -> v1::StandIn {
    v1::StandIn {
        endpoint: address_bytes(endpoint),
        stand_in: address_bytes(stand_in),
    }
}

impl TryFrom<&v1::LocalExport> for LocalExport {
    type Error = InvalidField;
    fn try_from(export: &v1::LocalExport) -> Result<Self, InvalidField> {
        let spec = required("spec", export.spec.as_ref())?;
        let granted = export
            .granted
            .iter()
            .map(|cluster| cluster_id("granted", cluster));
        let granted: BTreeSet<ClusterId> = granted.collect::<Result<_, _>>()?;
        Ok(Self {
            key: service_key("key", export.key.as_ref())?,
            spec: ServiceSpec::try_from(spec).map_err(|invalid| invalid.within("spec"))?,
            slices: slices(&export.slices)?,
            granted: export.restricted.then_some(granted),
        })
    }
}

impl From<&LocalExport> for v1::LocalExport {
    fn from(export: &LocalExport) -> Self {
        Self {
            key: Some((&export.key).into()),
            spec: Some((&export.spec).into()),
            slices: export.slices.iter().map(Into::into).collect(),
            restricted: export.granted.is_some(),
            granted: export.granted.iter().flatten().map(ToString::to_string).collect(),
        }
    }
}

impl From<v1::Version> for Version {
    fn from(version: v1::Version) -> Self {
        Self {
            incarnation: version.incarnation,
            revision: version.revision,
            local: version.local,
        }
    }
}

impl From<Version> for v1::Version {
    fn from(version: Version) -> Self {
        Self {
            incarnation: version.incarnation,
            revision: version.revision,
            local: version.local,
        }
    }
}

/// The message for the trust settings of a snapshot at `revision`.
#[must_use]
pub(crate) fn trust_bundle(trust: &Trust, revision: u64) -> v1::TrustBundle {
    v1::TrustBundle {
        trust_domain: trust.trust_domain.clone(),
        roots: trust.roots.iter().map(|root| root.clone().into()).collect(),
        denied: trust.denied.iter().map(|denied| denied.to_vec().into()).collect(),
        foreign: super::foreign::encode(&trust.foreign),
        revision,
    }
}

/// The message for the version and freshness of a snapshot.
#[must_use]
pub fn meta_of(snapshot: &Snapshot) -> v1::SnapshotMeta {
    v1::SnapshotMeta {
        version: Some(snapshot.version.into()),
        cluster: snapshot.cluster.to_string(),
        fresh: snapshot.fresh,
        confirmed_unix_ms: snapshot.confirmed_unix_ms,
        proven: Vec::new(),
        needs: 0,
    }
}

/// Collects the events of a snapshot stream. It returns a complete [`Snapshot`] at `InitDone` and at each `Commit`, so that
/// clients never see a partial change.
#[derive(Debug)]
pub struct SnapshotBatch {
    base: Arc<Snapshot>,
    /// The changes of the current batch.
    pending: Pending,
    in_init: bool,
}

#[derive(Debug, Default)]
struct Pending {
    trust: Option<Trust>,
    clusters: Vec<Change<ClusterId, ClusterView>>,
    imports: Vec<Change<ServiceKey, Arc<Import>>>,
    exports: Vec<Change<ServiceKey, Arc<LocalExport>>>,
    services: Vec<Change<ServiceKey, Arc<Import>>>,
    addresses: Vec<Change<IpAddr, Arc<KnownAddress>>>,
    policies: Vec<Change<String, Arc<PolicyObject>>>,
}

impl SnapshotBatch {
    /// Creates the state for a new stream of `cluster`'s snapshot.
    #[must_use]
    pub fn new(cluster: ClusterId) -> Self {
        Self {
            base: Arc::new(Snapshot::empty(cluster)),
            pending: Pending::default(),
            in_init: false,
        }
    }

    /// Processes the next event. Returns the new snapshot if the event ends a batch. An invalid entry is ignored and passed to
    /// `reject`, and the previous entry is kept. Only a previous export of this cluster is removed, because it may grant access
    /// that has been revoked.
    ///
    /// # Errors
    /// [`InvalidField`] if the event violates the protocol or the trust settings are invalid. The stream must then be reopened.
    pub fn take(
        &mut self,
        event: &v1::SnapshotEvent,
        reject: impl FnOnce(InvalidField),
    ) -> Result<Option<Arc<Snapshot>>, InvalidField> {
        use v1::snapshot_entry::Entry;
        use v1::snapshot_event::Event;
        match required("event", event.event.as_ref())? {
            Event::Init(_) => {
                self.base = Arc::new(Snapshot::empty(self.base.cluster.clone()));
                self.pending = Pending::default();
                self.in_init = true;
                Ok(None)
            }
            Event::Apply(entry) => {
                let entry = required("entry", entry.entry.as_ref())?;
                match (self.pending.upsert(entry, &self.base), entry) {
                    // Ignoring this entry could keep an evicted cluster trusted, or keep endpoints that are gone.
                    (Err(invalid), Entry::Trust(_) | Entry::Endpoints(_)) => return Err(invalid),
                    (Err(invalid), Entry::Export(export)) => {
                        let key = export.key.as_ref().and_then(|key| ServiceKey::try_from(key).ok());
                        self.pending.exports.extend(key.map(Change::Remove));
                        reject(invalid);
                    }
                    (taken, _) => taken.unwrap_or_else(reject),
                }
                Ok(None)
            }
            Event::Delete(key) => self.pending.remove(key).map(|()| None),
            Event::InitDone(meta) => {
                self.in_init = false;
                self.commit(meta).map(Some)
            }
            Event::Commit(_) if self.in_init => {
                Err(InvalidField::new("commit", "was received before init_done"))
            }
            Event::Commit(meta) => self.commit(meta).map(Some),
        }
    }

    fn commit(&mut self, meta: &v1::SnapshotMeta) -> Result<Arc<Snapshot>, InvalidField> {
        let version = required("version", meta.version.as_ref())?;
        let Pending {
            trust,
            clusters,
            imports,
            exports,
            services,
            addresses,
            policies,
        } = std::mem::take(&mut self.pending);
        let delta = Delta {
            cluster: cluster_id("cluster", &meta.cluster)?,
            from: self.base.version,
            to: (*version).into(),
            fresh: meta.fresh,
            confirmed_unix_ms: meta.confirmed_unix_ms,
            trust,
            clusters,
            imports,
            exports,
            services,
            addresses,
            policies,
        };
        let next =
            apply(&self.base, delta).map_err(|error| InvalidField::new("cluster", error.to_string()))?;
        self.base = Arc::new(next);
        Ok(Arc::clone(&self.base))
    }
}

impl Pending {
    fn upsert(&mut self, entry: &v1::snapshot_entry::Entry, base: &Snapshot) -> Result<(), InvalidField> {
        use v1::snapshot_entry::Entry;
        match entry {
            Entry::Cluster(view) => {
                let view = ClusterView::try_from(view).map_err(|invalid| invalid.within("cluster"))?;
                self.clusters.push(Change::Upsert(view.id.clone(), view));
            }
            Entry::Import(import) => {
                let import = Import::try_from(import).map_err(|invalid| invalid.within("import"))?;
                self.imports
                    .push(Change::Upsert(import.key.clone(), Arc::new(import)));
            }
            Entry::Export(export) => {
                let export = LocalExport::try_from(export).map_err(|invalid| invalid.within("export"))?;
                self.exports
                    .push(Change::Upsert(export.key.clone(), Arc::new(export)));
            }
            Entry::Service(service) => {
                let service = compat::parse_service(service).map_err(|invalid| invalid.within("service"))?;
                self.services
                    .push(Change::Upsert(service.key.clone(), Arc::new(service)));
            }
            Entry::Trust(trust) => {
                let denied = trust.denied.iter().map(|denied| {
                    <[u8; 32]>::try_from(denied.as_ref()).map_err(|_| {
                        InvalidField::new(
                            "trust.denied",
                            format!("{} bytes are not a SHA-256 hash", denied.len()),
                        )
                    })
                });
                self.trust = Some(Trust {
                    denied: denied.collect::<Result<_, _>>()?,
                    foreign: super::foreign::decode(&trust.foreign)?,
                    roots: trust.roots.iter().map(|root| root.to_vec()).collect(),
                    trust_domain: text("trust.trust_domain", &trust.trust_domain)?,
                });
            }
            Entry::Policy(policy) => {
                let object = PolicyObject {
                    created_ms: policy.created_ms,
                    document: policy.document.clone(),
                    typed_document: policy.typed_document.clone(),
                };
                self.policies
                    .push(Change::Upsert(text("policy.key", &policy.key)?, Arc::new(object)));
            }
            Entry::Addresses(known) => {
                let value = Arc::new(KnownAddress {
                    namespace: Namespace::parse(&known.namespace).map_err(InvalidField::name("namespace"))?,
                    has_sidecar: known.has_sidecar,
                });
                let addresses =
                    addresses(known.addresses.as_ref().unwrap_or(&Default::default()))?.into_iter();
                self.addresses
                    .extend(addresses.map(|address| Change::Upsert(address, Arc::clone(&value))));
            }
            Entry::Endpoints(changes) => self.change_endpoints(changes, base)?,
        }
        Ok(())
    }

    fn remove(&mut self, key: &v1::SnapshotKey) -> Result<(), InvalidField> {
        use v1::snapshot_key::Key;
        match required("key", key.key.as_ref())? {
            Key::Cluster(id) => self.clusters.push(Change::Remove(cluster_id("cluster", id)?)),
            Key::Import(key) => self.imports.push(Change::Remove(ServiceKey::try_from(key)?)),
            Key::Export(key) => self.exports.push(Change::Remove(ServiceKey::try_from(key)?)),
            Key::Service(key) => self.services.push(Change::Remove(ServiceKey::try_from(key)?)),
            Key::Policy(key) => self.policies.push(Change::Remove(text("policy", key)?)),
            Key::Addresses(list) => {
                let addresses = addresses(list)?.into_iter();
                self.addresses.extend(addresses.map(Change::Remove));
            }
        }
        Ok(())
    }

    /// Changes endpoints of an entry that this batch or `base` has.
    fn change_endpoints(
        &mut self,
        message: &v1::EndpointChanges,
        base: &Snapshot,
    ) -> Result<(), InvalidField> {
        use v1::snapshot_key::Key;
        let changes = EndpointChanges::try_from(message)?;
        let of = message.of.as_ref().and_then(|of| of.key.as_ref());
        let unknown = || InvalidField::new("endpoints.of", "is no entry of the snapshot");
        let changed = |old: Option<Arc<Import>>| {
            let mut new = Arc::unwrap_or_clone(old.ok_or_else(unknown)?);
            let cluster = new.clusters.get_mut(&changes.cluster).ok_or_else(unknown)?;
            cluster.slices = apply_to(&changes, &cluster.slices)?;
            Ok(Change::Upsert(new.key.clone(), Arc::new(new)))
        };
        match required("endpoints.of", of)? {
            Key::Import(key) => {
                let old = newest(&self.imports, &base.imports, &ServiceKey::try_from(key)?);
                self.imports.push(changed(old)?);
            }
            Key::Service(key) => {
                let old = newest(&self.services, &base.services, &ServiceKey::try_from(key)?);
                self.services.push(changed(old)?);
            }
            Key::Export(key) => {
                let old = newest(&self.exports, &base.exports, &ServiceKey::try_from(key)?);
                let mut new = Arc::unwrap_or_clone(old.ok_or_else(unknown)?);
                new.slices = apply_to(&changes, &new.slices)?;
                self.exports.push(Change::Upsert(new.key.clone(), Arc::new(new)));
            }
            Key::Cluster(_) | Key::Policy(_) | Key::Addresses(_) => return Err(unknown()),
        }
        Ok(())
    }
}

/// The value of `key` after `changes` of `base`.
fn newest<V>(
    changes: &[Change<ServiceKey, Arc<V>>],
    base: &SharedMap<ServiceKey, V>,
    key: &ServiceKey,
) -> Option<Arc<V>> {
    match changes.iter().rev().find(|change| change.key() == key) {
        Some(Change::Upsert(_, value)) => Some(Arc::clone(value)),
        Some(Change::Remove(_)) => None,
        None => base.get(key).cloned(),
    }
}

fn apply_to(changes: &EndpointChanges, old: &[EndpointSlice]) -> Result<Vec<EndpointSlice>, InvalidField> {
    let applied = changes.apply(old);
    applied.map_err(|error| InvalidField::new("endpoints.slices", error.to_string()))
}

/// A link as reported by the gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkReport {
    /// The other cluster.
    pub cluster: ClusterId,
    /// State of the link.
    pub state: LinkState,
    /// Round trip time. None if it was not measured.
    pub rtt: Option<Duration>,
    /// "quic", "h2" or empty.
    pub transport: String,
    /// Peer address of the current tunnel; empty if there is none.
    pub peer: String,
    /// Whether the peer opened the current tunnel.
    pub reversed: bool,
    /// The reason if the link is not Up; empty otherwise.
    pub reason: String,
    /// Where sidecars on this machine can open flows to the cluster. None if the gateway accepts no tunnels.
    pub relay: Option<std::net::SocketAddr>,
    /// What the link carries. Gateways before release 0.4 report nothing.
    pub load: LinkLoad,
    /// See [`tombolo_clusterset::Link::reset_after`].
    pub reset_after: Option<Duration>,
}

/// What a link carries. Rates are averages over ten seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkLoad {
    /// The open tunnels of both directions.
    pub tunnels: u64,
    /// Their flows.
    pub flows: u64,
    /// Payload to the other cluster.
    pub sent_bytes_per_second: u64,
    /// Payload from the other cluster.
    pub received_bytes_per_second: u64,
    /// The lost part of the sent QUIC packets. None without such packets.
    pub loss_per_million: Option<u64>,
}

impl TryFrom<&v1::Link> for LinkReport {
    type Error = InvalidField;
    fn try_from(link: &v1::Link) -> Result<Self, InvalidField> {
        Ok(Self {
            cluster: cluster_id("cluster", &link.cluster)?,
            state: known_value::<v1::LinkState, _>("state", link.state)?,
            rtt: (link.rtt_us != 0).then(|| Duration::from_micros(link.rtt_us)),
            transport: text("transport", &link.transport)?,
            peer: text("peer", &link.peer)?,
            reversed: link.reversed,
            reason: text("reason", &link.reason)?,
            relay: link.relay.parse().ok(),
            reset_after: (link.reset_after_ms != 0).then(|| Duration::from_millis(link.reset_after_ms)),
            load: LinkLoad {
                tunnels: link.tunnels,
                flows: link.flows,
                sent_bytes_per_second: link.sent_bytes_per_second,
                received_bytes_per_second: link.received_bytes_per_second,
                loss_per_million: link.loss_per_million,
            },
        })
    }
}

impl From<&LinkReport> for v1::Link {
    fn from(link: &LinkReport) -> Self {
        Self {
            cluster: link.cluster.to_string(),
            state: v1::LinkState::from(link.state).into(),
            rtt_us: link
                .rtt
                .map_or(0, |rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX).max(1)),
            transport: link.transport.clone(),
            peer: link.peer.clone(),
            reversed: link.reversed,
            reason: link.reason.clone(),
            relay: link.relay.map(|relay| relay.to_string()).unwrap_or_default(),
            tunnels: link.load.tunnels,
            flows: link.load.flows,
            sent_bytes_per_second: link.load.sent_bytes_per_second,
            received_bytes_per_second: link.load.received_bytes_per_second,
            loss_per_million: link.load.loss_per_million,
            reset_after_ms: (link.reset_after)
                .map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        }
    }
}
