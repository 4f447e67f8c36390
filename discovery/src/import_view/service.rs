//! Computes the import of one service: merges its exports and adds what is specific to this cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use tombolo_clusterset::balance::select::{is_short_of_endpoints, usually_ready};
use tombolo_clusterset::model::conditions::{self, of_import};
use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::merge::{Conflict, MergeResult, merge};
use tombolo_clusterset::model::pod_name::PodName;
use tombolo_clusterset::model::policy::follows_drains;
use tombolo_clusterset::model::snapshot::{GatewayPort, History};
use tombolo_clusterset::operations::scaling::ramps;
use tombolo_clusterset::{
    ClusterId, EndpointSlice, ExportRecord, Import, ImportedCluster, ServiceKey, ServicePort, ServiceSpec,
    ServiceType, SlicePort, shortened_list,
};

use super::failbacks::Failbacks;
use super::{Inputs, records};
use crate::addresses::{Addresses, RemoteEndpoint, RemoteEndpoints, ServiceAddresses};
use crate::detour::{self, Detour};
use crate::outages::Outages;
use crate::platform::{AssignedAddresses, AssignmentProblem, ImportState, RequiredAddresses};
use crate::port_changes::translate_port_names;
use crate::short_names::Claims;
use crate::stand_ins::{RemotePods, Vacancies, match_pods};
use crate::vip::Holder;

/// The `internalTrafficPolicy` with which clients use only endpoints on their own node.
const LOCAL_ONLY: &str = "Local";

/// Maximum number of clusters that a condition names. Further ones are only counted.
const NAMED_MAX: usize = 5;

/// The result for one service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ServiceView {
    /// None if no cluster exports the service to this cluster.
    pub(super) state: Option<Arc<ImportState>>,
    /// Whether clients may use the import.
    pub(super) is_usable: bool,
    pub(super) conflicts: Vec<(Conflict, String)>,
    /// Sorted. Most services have one, and a set would reserve room for eleven.
    pub(super) holders: Box<[Holder]>,
    /// For each port, how many endpoints of this cluster are usually ready.
    usually_ready: UsuallyReady,
    failbacks: Failbacks,
    vacancies: Vacancies,
    claims: Claims,
}

type UsuallyReady = BTreeMap<(Protocol, u16), usize>;

impl ServiceView {
    /// When a detour or a failback goes to its next stage, or a stand-in stops waiting for its pod.
    pub(super) fn next_stage_ms(&self, now_ms: u64) -> Option<u64> {
        let of_detour = self.state.as_ref()?.detour.ends_ms();
        of_detour
            .into_iter()
            .chain(self.failbacks.next_step_ms(now_ms))
            .chain(self.vacancies.next_end_ms(now_ms))
            .min()
    }

    pub(super) fn holds(&self, holder: &Holder) -> bool {
        self.holders.binary_search(holder).is_ok()
    }

    /// The import, if clients may use it.
    pub(super) fn usable(&self) -> Option<&Arc<Import>> {
        let state = self.state.as_ref().filter(|_| self.is_usable)?;
        Some(&state.import)
    }
}

/// How this cluster reaches the endpoints of another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// The endpoints are in this cluster or on its network.
    Directly,
    /// Not reachable yet: the cluster claims to be on the same network, but no tunnel has proven it.
    Unproven,
    /// Through the gateways.
    Gateways,
}

impl Reach {
    fn of(inputs: Inputs<'_>, cluster: &ClusterId) -> Self {
        let own = &inputs.site.cluster;
        let network = inputs.watched.members.get(cluster).map(|view| &view.network);
        if cluster == own {
            Self::Directly
        } else if network != Some(&inputs.site.network) {
            Self::Gateways
        } else if inputs.proven.is_none_or(|proven| proven.contains(cluster)) {
            Self::Directly
        } else {
            Self::Unproven
        }
    }
}

/// Computes the view of `key`. None if no cluster exports it. Shares unchanged parts with `before`. `cached` has the
/// outages that an earlier process has seen.
pub(super) fn compute(
    inputs: Inputs<'_>,
    addresses: &mut Addresses,
    key: &ServiceKey,
    before: Option<&ServiceView>,
    cached: Option<&Outages>,
) -> Option<ServiceView> {
    let records = records(inputs.watched, &inputs.site.cluster, inputs.exports, key);
    let borrowed: Vec<&ExportRecord> = records.iter().map(Arc::as_ref).collect();
    let merged = merge(&borrowed)?;
    let mut clusters = contributions(inputs, key, &merged, &records);
    let MergeResult {
        mut spec, conflicts, ..
    } = merged;

    let claims = claims(
        inputs,
        key,
        &spec,
        &records,
        earlier_claims(before, addresses.of_platform(key)),
    );

    if clusters.is_empty() {
        return Some(ServiceView {
            state: None,
            is_usable: false,
            conflicts,
            holders: Box::default(),
            usually_ready: UsuallyReady::new(),
            failbacks: Failbacks::default(),
            vacancies: Vacancies::default(),
            claims,
        });
    }
    let families = match spec.service_type {
        ServiceType::ClusterSetIp => spec.ip_families.clone(),
        ServiceType::Headless => Vec::new(),
    };
    let (remotes, vacancies) = remotes(
        inputs,
        &clusters,
        spec.service_type,
        addresses.of_platform(key),
        before,
    );
    let mut assigned = addresses.assign(key, &families, &remotes, inputs.now_unix_ms);
    let stand_in_pods = stand_in_pods(addresses.of_platform(key), &remotes.pods);
    let old = before.and_then(|view| view.state.as_ref());
    let exporters = clusters.iter().map(|(id, (imported, _))| (id, imported));
    let stored = cached.or(addresses.of_platform(key).map(|assigned| &assigned.outages));
    let failbacks = before
        .map_or(&Failbacks::default(), |view| &view.failbacks)
        .next(stored, inputs, key, &spec, exporters);
    let needs_detour = addresses.is_from_platform()
        && detour::is_possible(&spec)
        && (failbacks.needs_detour || needs_detour(inputs, key, &spec, &clusters));
    let detour = old.map_or(Detour::Off, |old| old.detour);
    let detour = detour.next(needs_detour, inputs.now_unix_ms);
    let required = RequiredAddresses {
        claims: claims.clone(),
        outages: failbacks.outages(),
        gateway_ports: match spec.service_type {
            _ if !addresses.is_from_platform() => BTreeSet::new(),
            ServiceType::ClusterSetIp => gateway_ports(&clusters, detour),
            ServiceType::Headless => gateway_ports_of_pods(&clusters, &assigned, &remotes.pods),
        },
        stand_in_pods: names_to_store(&assigned.wanted_stand_ins, &remotes.pods),
        stand_ins: std::mem::take(&mut assigned.wanted_stand_ins)
            .into_iter()
            .map(|remote| (remote.clone(), ports_at(&clusters, &remotes.pods, &remote)))
            .collect(),
        families,
    };
    if spec.service_type == ServiceType::Headless {
        set_stand_ins(&mut clusters, &assigned.stand_ins, &remotes.pods);
    } else if !assigned.ips.is_empty() {
        spec.ip_families = assigned.ips.iter().map(|ip| IpFamily::of(*ip)).collect();
    }
    let has_address = spec.service_type == ServiceType::Headless || !assigned.ips.is_empty();
    // Applies only to headless services: in a terminating namespace, clients may still use an existing clusterset IP.
    let has_namespace = spec.service_type != ServiceType::Headless
        || assigned.problem != Some(AssignmentProblem::NoNamespace);
    let importing = match importing(&spec, has_address, assigned.problem) {
        conditions::ImportState::Usable => usable(inputs, addresses, &spec, &clusters),
        other => other,
    };
    let mut import = Import {
        key: key.clone(),
        spec,
        ips: if has_address { assigned.ips } else { Vec::new() },
        clusters: clusters
            .into_iter()
            .map(|(cluster, (imported, _))| (cluster, Box::new(imported)))
            .collect(),
        gateway_ports: assigned.gateway_ports,
        has_detour: detour.is_listed(),
        external_ips: Vec::new(),
        history: Arc::new(History {
            returning: failbacks.returning(inputs.now_unix_ms),
            usually_ready: None,
            short_names: claims.short_names(inputs.watched),
            stand_in_pods,
            new_stand_ins: addresses
                .of_platform(key)
                .map(|one| one.new_stand_ins.clone())
                .unwrap_or_default(),
            ramps: BTreeMap::new(),
        }),
    };
    Arc::make_mut(&mut import.history).ramps = ramps(&import, &borrowed);
    let (usually_ready, is_short_of_endpoints) = own_readiness(&inputs.site.cluster, &import, before);
    import.history = History {
        usually_ready: usually_ready
            .values()
            .copied()
            .min()
            .filter(|_| is_short_of_endpoints),
        ..Arc::unwrap_or_clone(import.history)
    }
    .shared();
    let import = match old.filter(|old| *old.import == import) {
        Some(old) => Arc::clone(&old.import),
        None => Arc::new(import),
    };
    let state = ImportState {
        import,
        required,
        detour,
        is_short_of_endpoints,
        conditions: vec![of_import(&importing)],
    };
    let state = match old.filter(|old| ***old == state) {
        Some(old) => Arc::clone(old),
        None => Arc::new(state),
    };
    Some(ServiceView {
        state: Some(state),
        // With a manifest directory, an import without an address stays in the snapshot, so that operators can see it.
        is_usable: has_namespace && (has_address || !addresses.is_from_platform()),
        conflicts,
        holders: assigned.holders.into_iter().collect(),
        usually_ready,
        failbacks,
        vacancies,
        claims,
    })
}

/// Those of this process, or else the stored ones.
fn earlier_claims(before: Option<&ServiceView>, assigned: Option<&AssignedAddresses>) -> Claims {
    let own = before
        .map(|view| &view.claims)
        .filter(|claims| !claims.is_empty());
    own.or(assigned.map(|assigned| &assigned.claims))
        .cloned()
        .unwrap_or_default()
}

/// The claims to short names. There are none while the other clusters are unknown.
fn claims(
    inputs: Inputs<'_>,
    key: &ServiceKey,
    spec: &ServiceSpec,
    records: &[Arc<ExportRecord>],
    earlier: Claims,
) -> Claims {
    if inputs.watched.incarnation == 0 {
        return Claims::default();
    }

    let admitted = records.iter().map(|record| &record.export);
    let exports: Vec<_> = admitted.chain(inputs.exports.get(key).map(Arc::as_ref)).collect();
    earlier.next(spec, &exports)
}

fn needs_detour(inputs: Inputs<'_>, key: &ServiceKey, spec: &ServiceSpec, clusters: &Contributions) -> bool {
    let exporters = clusters.iter().map(|(id, (imported, _))| (id, imported));
    let exporters: Vec<_> = exporters.collect();

    // Only a gateway can keep calls from the pods that a drill takes down.
    let mut drills = inputs.watched.drills.values().map(|announced| &announced.drill);
    let is_drilled = drills.any(|drill| drill.kind.properties().stops_service && drill.service == *key);

    is_drilled || detour::is_needed(spec, &exporters, &inputs.site.cluster, inputs.local_first)
}

/// How many endpoints of the cluster `own` are usually ready, and whether a port has too few now.
fn own_readiness(own: &ClusterId, import: &Import, before: Option<&ServiceView>) -> (UsuallyReady, bool) {
    let mut usual = UsuallyReady::new();
    let mut is_short = false;
    for port in &import.spec.ports {
        let place = (port.protocol, port.port);
        let before = before.and_then(|view| view.usually_ready.get(&place).copied());
        let now = usually_ready(own, import, port, before);
        is_short |= is_short_of_endpoints(own, import, port, now);
        usual.extend(now.map(|count| (place, count)));
    }
    (usual, is_short)
}

type Contributions = BTreeMap<ClusterId, (ImportedCluster, Reach)>;

/// The contribution of each cluster whose endpoints this cluster may use, and how its endpoints are reached.
fn contributions(
    inputs: Inputs<'_>,
    key: &ServiceKey,
    merged: &MergeResult,
    records: &[Arc<ExportRecord>],
) -> Contributions {
    let own = &inputs.site.cluster;
    let mut clusters = BTreeMap::new();
    for record in records {
        let cluster = &record.export.cluster;
        let is_member = inputs.watched.members.contains_key(cluster);
        let usable = cluster == own || (is_member && inputs.watched.may_import(key, cluster, own));
        let Some(serves) = merged.serves.get(cluster).filter(|_| usable) else {
            continue;
        };
        // This cluster's current endpoints, under the port names of the admitted declaration.
        let own_export = inputs.exports.get(key).filter(|_| cluster == own);
        let own_slices = own_export.map(|export| {
            translate_port_names(&export.slices, &export.spec.ports, &record.export.spec.ports)
        });
        let reach = Reach::of(inputs, cluster);
        let slices = match reach {
            Reach::Unproven => Vec::new(),
            Reach::Directly | Reach::Gateways => with_merged_port_names(
                own_slices.as_deref().unwrap_or(&record.export.slices),
                serves,
                merged.spec.service_type,
            ),
        };
        let member = inputs.watched.members.get(cluster);
        let steering = member.map(|view| view.steering).unwrap_or_default();
        let imported = ImportedCluster {
            steering: if follows_drains(&record.export.spec) {
                steering
            } else {
                steering.undrained()
            },
            ports: serves.iter().map(|(port, _)| port.clone()).collect(),
            slices,
            loss_policy: merged.loss_policy,
            priority: record.export.priority,
            stand_ins: BTreeMap::new(),
        };
        clusters.insert(cluster.clone(), (imported, reach));
    }
    clusters
}

/// Keeps the ports that the merged service has, under their merged names. Drops slices without such a port. A headless service
/// keeps them, because its clients look up addresses, not ports.
fn with_merged_port_names(
    slices: &[EndpointSlice],
    serves: &[(ServicePort, String)],
    kind: ServiceType,
) -> Vec<EndpointSlice> {
    let renamed = slices.iter().map(|slice| EndpointSlice {
        name: slice.name.clone(),
        family: slice.family,
        ports: serves
            .iter()
            .filter_map(|(merged, own_name)| {
                let port = slice.port(own_name, merged.protocol)?;
                Some(SlicePort {
                    name: merged.name.clone(),
                    protocol: merged.protocol,
                    port,
                })
            })
            .collect(),
        endpoints: slice.endpoints.clone(),
    });

    // `collect` would reserve four places, and most services have one slice.
    let mut kept = Vec::with_capacity(slices.len());
    kept.extend(renamed.filter(|slice| kind == ServiceType::Headless || !slice.ports.is_empty()));
    kept
}

/// The endpoints of `clusters` that need a stand-in address, and the `existing` stand-ins that have lost their pod.
fn remotes(
    inputs: Inputs<'_>,
    clusters: &Contributions,
    kind: ServiceType,
    existing: Option<&AssignedAddresses>,
    before: Option<&ServiceView>,
) -> (RemoteEndpoints, Vacancies) {
    let none = AssignedAddresses::default();
    let existing = existing.unwrap_or(&none);
    let beyond = clusters
        .iter()
        .filter(|(_, (_, reach))| kind == ServiceType::Headless && *reach == Reach::Gateways);

    let exporters = beyond.clone().map(|(cluster, _)| cluster).collect();
    let pods = beyond
        .flat_map(|(cluster, (imported, _))| match_pods(cluster, &imported.slices, existing))
        .collect();

    let vacancies = before.map_or(&Vacancies::default(), |view| &view.vacancies).next(
        existing,
        &exporters,
        &pods,
        inputs.now_unix_ms,
    );
    let vacant = vacancies.waiting(inputs.now_unix_ms).cloned().collect();

    (RemoteEndpoints::new(pods, vacant), vacancies)
}

/// The pods of the `existing` stand-ins, also of those that are about to be deleted.
fn stand_in_pods(
    existing: Option<&AssignedAddresses>,
    pods: &RemotePods,
) -> BTreeMap<RemoteEndpoint, PodName> {
    let Some(existing) = existing else {
        return BTreeMap::new();
    };

    let mut names = names_to_store(existing.stand_ins.keys(), pods);
    names.extend(existing.stand_in_pods.clone());
    names
}

/// The names of the pods with these `keys`, unless the key says it all.
fn names_to_store<'a>(
    keys: impl IntoIterator<Item = &'a RemoteEndpoint>,
    pods: &RemotePods,
) -> BTreeMap<RemoteEndpoint, PodName> {
    let names = keys
        .into_iter()
        .filter_map(|key| Some((key.clone(), pods.get(key)?.name.clone())));
    names
        .filter(|(key, name)| *name != PodName::Address(key.1))
        .collect()
}

/// The ports of one remote endpoint. There are none while its pod is missing.
fn ports_at(clusters: &Contributions, pods: &RemotePods, remote: &RemoteEndpoint) -> BTreeSet<SlicePort> {
    let Some(((imported, _), pod)) = clusters.get(&remote.0).zip(pods.get(remote)) else {
        return BTreeSet::new();
    };

    let of_pod = imported.slices.iter().filter(|slice| {
        slice
            .endpoints
            .iter()
            .any(|endpoint| endpoint.address == pod.address)
    });
    of_pod.flat_map(|slice| slice.ports.clone()).collect()
}

/// The ports of a clusterset IP for which the gateways need a listener port of their own.
fn gateway_ports(clusters: &Contributions, detour: Detour) -> BTreeSet<GatewayPort> {
    let beyond = clusters
        .values()
        .filter(|(_, reach)| *reach == Reach::Gateways || detour != Detour::Off);
    let ports = beyond.flat_map(|(imported, _)| &imported.ports);

    ports.filter_map(|port| gateway_port(port, None)).collect()
}

/// The same for stand-ins. One that waits for its pod keeps its ports, so that the pod's return needs no leader.
fn gateway_ports_of_pods(
    clusters: &Contributions,
    assigned: &ServiceAddresses,
    pods: &RemotePods,
) -> BTreeSet<GatewayPort> {
    let mut ports = BTreeSet::new();

    for remote in &assigned.wanted_stand_ins {
        let Some(((imported, _), pod)) = clusters.get(&remote.0).zip(pods.get(remote)) else {
            let existing = assigned.gateway_ports.keys();
            ports.extend(
                existing
                    .filter(|port| port.endpoint.as_ref() == Some(remote))
                    .cloned(),
            );
            continue;
        };

        let served = imported.ports.iter().filter(|port| {
            imported
                .endpoints(port, None)
                .any(|(endpoint, _)| endpoint.address == pod.address)
        });
        ports.extend(served.filter_map(|port| gateway_port(port, Some(remote))));
    }
    ports
}

fn gateway_port(port: &ServicePort, endpoint: Option<&RemoteEndpoint>) -> Option<GatewayPort> {
    (port.protocol != Protocol::Sctp).then(|| GatewayPort {
        protocol: port.protocol,
        port: port.port,
        endpoint: endpoint.cloned(),
    })
}

/// Sets the stand-in addresses of each cluster. Drops endpoints that need one and have none: in this cluster, their own address
/// may belong to another pod.
fn set_stand_ins(
    clusters: &mut Contributions,
    stand_ins: &BTreeMap<RemoteEndpoint, IpAddr>,
    pods: &RemotePods,
) {
    for (cluster, (imported, reach)) in clusters {
        if *reach != Reach::Gateways {
            continue;
        }

        let mut served = BTreeSet::new();
        for (remote, stand_in) in stand_ins.iter().filter(|((of, _), _)| of == cluster) {
            if let Some(pod) = pods.get(remote) {
                imported.stand_ins.insert(pod.address, *stand_in);
                served.insert((pod.address, pod.readiness));
            }
        }

        // An ended pod can still be listed with the address of its successor.
        for slice in &mut imported.slices {
            slice
                .endpoints
                .retain(|endpoint| served.contains(&(endpoint.address, endpoint.readiness)));
        }
    }
}

fn importing(
    spec: &ServiceSpec,
    has_address: bool,
    problem: Option<AssignmentProblem>,
) -> conditions::ImportState {
    match problem {
        Some(AssignmentProblem::FamilyNotSupported) => conditions::ImportState::FamilyNotSupported {
            service: spec.ip_families.clone(),
        },
        Some(AssignmentProblem::NoNamespace) => {
            conditions::ImportState::Pending("this cluster does not have the namespace".to_owned())
        }
        Some(AssignmentProblem::Pending(why)) if !has_address => conditions::ImportState::Pending(why),
        Some(AssignmentProblem::Refused(why)) => conditions::ImportState::Pending(why),
        Some(AssignmentProblem::Pending(what)) => conditions::ImportState::PartlyUsable(what),
        None if !has_address => conditions::ImportState::Pending("waiting for its clusterset IP".to_owned()),
        None => conditions::ImportState::Usable,
    }
}

/// The state of an import that has all of its addresses. Clients may still be unable to reach the endpoints of some clusters.
fn usable(
    inputs: Inputs<'_>,
    addresses: &Addresses,
    spec: &ServiceSpec,
    clusters: &Contributions,
) -> conditions::ImportState {
    use conditions::ImportState::{PartlyUsable, Pending, Usable};
    let beyond = |(_, (_, reach)): &(&ClusterId, &(ImportedCluster, Reach))| *reach == Reach::Gateways;
    if spec.service_type == ServiceType::Headless {
        let without_ports: Vec<&ClusterId> = clusters
            .iter()
            .filter(beyond)
            .filter(|(_, (imported, _))| imported.ports.iter().all(|port| port.protocol == Protocol::Sctp))
            .map(|(cluster, _)| cluster)
            .collect();
        let why = |exporters: &str| {
            format!(
                "the Service of {exporters} declares no port, and clusters of other networks reach only declared ports; add its ports to that Service"
            )
        };
        return match without_ports.len() {
            0 => Usable,
            count if count == clusters.len() => Pending(why(&shortened_list(&without_ports, NAMED_MAX))),
            _ => PartlyUsable(why(&shortened_list(&without_ports, NAMED_MAX))),
        };
    }
    // Only kube-proxy follows this policy. The gateways' pods are on nodes of this cluster, endpoints of other clusters are not.
    let is_local_only = addresses.is_from_platform() && spec.internal_traffic_policy == LOCAL_ONLY;
    if !is_local_only || clusters.contains_key(&inputs.site.cluster) {
        return Usable;
    }
    let why = "internalTrafficPolicy is Local, so clients use only endpoints on their own node";
    if clusters.iter().any(|exporter| beyond(&exporter)) {
        PartlyUsable(format!(
            "{why}: only pods on a node with a gateway can use this service"
        ))
    } else {
        Pending(format!(
            "{why}, and none is in this cluster; set it to Cluster in the Services of the exporting clusters"
        ))
    }
}
