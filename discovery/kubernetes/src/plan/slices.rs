//! Plans the EndpointSlices of one import: which ones to write, which replica writes them, and in which order.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_discovery::detour::Detour;
use tombolo_discovery::platform::ImportState;

use super::{Action, PlanInput, ReplicaRole, delete_slice, gateway_ports, is_headless, port_names};
use crate::desired::failover::{FailoverService, copy_for};
use crate::desired::gateway_union::{is_union, unite};
use crate::desired::is_directly_reachable;
use crate::desired::locality::remote_is_fallback;
use crate::desired::slices::{SliceInputs, gateway_slices, mirrored_slices};
use crate::objects::{Consumer, Observed, OwnService, OwnSlice, SelectedPods};

/// Writes for EndpointSlices.
#[derive(Debug, Default)]
pub(super) struct SlicePlan {
    /// Writes that remove an endpoint from use. They come first.
    pub(super) withdrawals: Vec<Action>,
    /// New and updated slices, then deletions of slices whose endpoints moved, then the slices to which they moved.
    pub(super) moves: Vec<Action>,
    /// Whether slices with local endpoints differ from the desired ones.
    pub(super) local_slices_differ: bool,
}

/// The replica that writes a slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Writer {
    /// The leader. If it is late, any replica writes slices with local endpoints (`local`).
    Leader { local: bool },
    /// This replica, because the slice lists its own gateway.
    OwnPod,
    /// Another replica. If its pod is `missing`, the leader closes or deletes the slice.
    OtherPod { missing: bool },
    /// A replica that does not answer. It may hold the Lease for seconds, so any other one deletes the slice.
    SilentPod,
}

pub(super) fn plan(input: &PlanInput<'_>, state: &ImportState, replica_role: &ReplicaRole<'_>) -> SlicePlan {
    let Some(desired) = desired(input, state) else {
        return plan_withdrawals_only(input, state, replica_role);
    };
    let mut plan = SlicePlan::default();
    let mut desired_routes: Option<BTreeSet<Route>> = None;
    let names: BTreeSet<&str> = input
        .owned
        .slices
        .keys()
        .copied()
        .chain(desired.keys().map(String::as_str))
        .collect();
    let mut applies = Vec::new();
    let mut deletes = Vec::new();
    let mut lost: BTreeMap<Route, &str> = BTreeMap::new();
    for name in names {
        let observed = input.owned.slices.get(name);
        let desired_slice = desired.get(name);
        if observed.map(|observed| &observed.object) == desired_slice {
            continue;
        }
        let Some(subject) = desired_slice.or(observed.map(|observed| &observed.object)) else {
            continue;
        };
        let writer = writer(input, state, subject);
        plan.local_slices_differ |= writer == Writer::Leader { local: true };
        // A failover must not wait for a leader that has died with the last local pod.
        let fills = observed.is_some_and(|observed| observed.object.endpoints.is_empty())
            && is_of_own_name(input, subject);
        if !(may_write(writer, replica_role) || (fills && desired_slice.is_some())) {
            continue;
        }
        let withdraws = observed.is_some_and(|observed| {
            let desired_routes =
                desired_routes.get_or_insert_with(|| desired.values().flat_map(routes).collect());
            routes(&observed.object).any(|place| !desired_routes.contains(&place))
        });
        if let Some(observed) = observed {
            let version = observed.identity.resource_version.as_str();
            lost.extend(lost_routes(&observed.object, desired_slice).map(|route| (route, version)));
        }
        let (action, moves) = match (desired_slice, observed) {
            (Some(slice), _) => (Action::ApplySlice(Box::new(slice.clone())), &mut applies),
            (None, Some(observed)) => (
                delete_slice(&observed.object, &observed.identity.uid),
                &mut deletes,
            ),
            (None, None) => continue,
        };
        if withdraws {
            plan.withdrawals.push(action);
        } else {
            moves.push(action);
        }
    }
    plan.moves.append(&mut applies);
    plan.moves.append(&mut deletes);

    let writable = desired
        .values()
        .filter(|slice| !lost.is_empty() && may_write(writer(input, state, slice), replica_role));
    plan.moves
        .extend(writable.filter_map(|slice| rewrite(slice, &lost)));
    plan
}

/// The routes of a Service that `observed` has, and `desired` does not.
fn lost_routes<'a>(observed: &'a OwnSlice, desired: Option<&OwnSlice>) -> impl Iterator<Item = Route> + 'a {
    let kept: BTreeSet<Route> = desired.into_iter().flat_map(routes).collect();
    routes(observed).filter(move |route| matches!(route.0, Consumer::Service(_)) && !kept.contains(route))
}

/// The second write of `slice`, if it has one of the routes that other slices have `lost`.
fn rewrite(slice: &OwnSlice, lost: &BTreeMap<Route, &str>) -> Option<Action> {
    let moved_after = routes(slice).find_map(|route| lost.get(&route))?;
    Some(Action::RewriteSlice {
        slice: Box::new(slice.clone()),
        moved_after: (*moved_after).to_owned(),
    })
}

/// All desired slices by name: the mirrored slices, the gateway slices of this pod, and the gateway slices of other pods as
/// observed. None if the derived Service or the ServiceImport does not exist yet.
fn desired(input: &PlanInput<'_>, state: &ImportState) -> Option<BTreeMap<String, OwnSlice>> {
    let owner = &input.owned.import?.own.identity.uid;
    let families: &[IpFamily] = match input.owned.derived {
        _ if is_headless(state) => &state.import.spec.ip_families,
        Some(observed) => &observed.object.families,
        None => return None,
    };
    let own = &input.view.snapshot.cluster;
    let service_selects_pods = |observed: &Observed<OwnService>| {
        observed
            .object
            .pods
            .as_ref()
            .is_some_and(SelectedPods::any_served)
    };
    let inputs = SliceInputs {
        import: &state.import,
        snapshot: &input.view.snapshot,
        verdicts: &input.view.verdicts,
        families,
        service_selects_pods: input.owned.derived.is_some_and(service_selects_pods),
        remote_is_fallback: remote_is_fallback(state, own, input.settings.local_first),
        uses_detour: uses_detour(input, state),
        owner,
        port_names: &port_names(&state.import, input.owned.derived),
    };
    let stand_ins: BTreeMap<(ClusterId, IpAddr), &OwnService> = input
        .owned
        .stand_ins
        .iter()
        .filter(|(endpoint, _)| state.required.stand_ins.contains_key(*endpoint))
        .map(|(endpoint, observed)| (endpoint.clone(), &observed.object))
        .collect();
    let clusters = state.import.clusters.keys();
    let mirrored = clusters.flat_map(|cluster| mirrored_slices(inputs, cluster));
    let of_pod = if is_available(input, &input.pod.name) {
        gateway_slices(inputs, &stand_ins, input.pod, input.served_ports)
    } else {
        Vec::new()
    };
    // Without a broker, this replica may not know about withdrawn clusters. The leader lists the current clusters in the
    // ServiceImport status. Slices for other clusters are not written, because the leader would delete them again.
    let known_clusters = input.owned.import.map(|import| &import.status.clusters);
    let known_clusters = known_clusters.filter(|clusters| !input.view.snapshot.fresh && !clusters.is_empty());
    let is_offered = |slice: &OwnSlice| match (known_clusters, &slice.source) {
        (Some(clusters), Some(source)) => clusters.contains(source) || source == own,
        _ => true,
    };
    let of_pod: Vec<OwnSlice> = of_pod.into_iter().filter(is_offered).collect();

    let mut slices: Vec<OwnSlice> = mirrored.collect();
    if is_headless(state) {
        slices.extend(of_pod);
    } else {
        slices.extend(failover_copies(input, inputs, &slices, &of_pod));
        slices.extend(unite(of_pod, &input.pod.name, own));
    }

    let of_others = input
        .owned
        .slices
        .values()
        .map(|observed| &observed.object)
        .filter(|slice| writer(input, state, slice) == Writer::OtherPod { missing: false })
        .cloned();
    slices.extend(of_others);
    slices.extend(closed_slices(input, state, &slices));

    Some(
        slices
            .into_iter()
            .map(|slice| (slice.name.clone(), slice))
            .collect(),
    )
}

/// Closes the slices of living gateways that are not among the `open` ones, so that their connections go on.
///
/// Only an existing slice is closed. A deleted one has no connections left, and must not come back.
fn closed_slices(input: &PlanInput<'_>, state: &ImportState, open: &[OwnSlice]) -> Vec<OwnSlice> {
    let names: BTreeSet<&String> = open.iter().map(|one| &one.name).collect();
    let open: BTreeSet<_> = open
        .iter()
        .map(|one| (&one.consumer, &one.pod, one.family))
        .collect();
    // A listed port is never released, so a closed slice must not keep one that the import has lost.
    let required = LazyCell::new(|| gateway_ports::required_numbers(input, state));
    let is_exporter = |cluster: &ClusterId| {
        state.import.clusters.contains_key(cluster) || *cluster == input.view.snapshot.cluster
    };

    // Cilium keeps the connections of an address that another Service still has, here the derived one.
    let is_hidden = |slice: &OwnSlice| {
        is_of_own_name(input, slice) && input.failover.is_some_and(FailoverService::hides_other_clusters)
    };

    let observed = input.owned.slices.values().map(|observed| &observed.object);
    let kept = observed
        .filter(|slice| !slice.endpoints.is_empty() && !is_hidden(slice))
        .filter(|slice| {
            slice
                .pod
                .as_ref()
                .is_some_and(|pod| input.living_pods.contains(pod))
                && matches!(slice.consumer, Consumer::Service(_))
                && !names.contains(&slice.name)
                && !open.contains(&(&slice.consumer, &slice.pod, slice.family))
                && slice.source.as_ref().is_none_or(is_exporter)
                && is_needed(input, state, slice)
        });

    let close = |slice: &OwnSlice| {
        let mut closed = slice.closed();
        (closed.ports).retain(|own| required.contains(&(own.port.protocol, own.port.port)));
        (!closed.ports.is_empty()).then_some(closed)
    };
    kept.filter_map(close).collect()
}

/// The slices for a user's Service that asks for failover. They lead only to other clusters.
fn failover_copies(
    input: &PlanInput<'_>,
    inputs: SliceInputs<'_>,
    mirrored: &[OwnSlice],
    of_pod: &[OwnSlice],
) -> Vec<OwnSlice> {
    let Some(service) = input.failover else {
        return Vec::new();
    };
    let own = &input.view.snapshot.cluster;
    let is_remote = |slice: &&OwnSlice| slice.source.as_ref() != Some(own);

    let gateways = of_pod.iter().filter(is_remote).cloned().collect();
    let gateways = unite(gateways, &input.pod.name, own);
    let unions = gateways.iter().filter(|slice| is_union(slice));

    let remote = mirrored.iter().filter(is_remote).chain(unions);
    remote
        .filter_map(|slice| copy_for(service, inputs.import, inputs.port_names, slice))
        .collect()
}

/// Whether `slice` belongs to the user's Service.
fn is_of_own_name(input: &PlanInput<'_>, slice: &OwnSlice) -> bool {
    matches!(&slice.consumer, Consumer::Service(service) if service == input.key.name.as_str())
}

/// Whether the direct ways to the endpoints may be closed: the import needs a detour, and a gateway is listed for it.
pub(super) fn uses_detour(input: &PlanInput<'_>, state: &ImportState) -> bool {
    let mut slices = input.owned.slices.values().map(|observed| &observed.object);
    let is_detour = |slice: &OwnSlice| {
        slice.source.as_ref() == Some(&input.view.snapshot.cluster)
            && slice.pod.as_ref().is_some_and(|pod| is_available(input, pod))
            && !slice.is_closed()
    };
    state.detour == Detour::On && slices.any(is_detour)
}

/// Without a ServiceImport or derived Service, nothing can be written. Slices of missing pods are deleted anyway.
fn plan_withdrawals_only(
    input: &PlanInput<'_>,
    state: &ImportState,
    replica_role: &ReplicaRole<'_>,
) -> SlicePlan {
    let missing = input.owned.slices.values().filter(|observed| {
        let writer = writer(input, state, &observed.object);
        matches!(writer, Writer::OtherPod { missing: true } | Writer::SilentPod)
            && may_write(writer, replica_role)
    });
    SlicePlan {
        withdrawals: missing
            .map(|observed| delete_slice(&observed.object, &observed.identity.uid))
            .collect(),
        ..SlicePlan::default()
    }
}

fn writer(input: &PlanInput<'_>, state: &ImportState, slice: &OwnSlice) -> Writer {
    match &slice.pod {
        None => Writer::Leader {
            local: slice.source.as_ref() == Some(&input.view.snapshot.cluster),
        },
        Some(pod) if *pod == input.pod.name => Writer::OwnPod,
        Some(pod) if input.silent_pods.contains(pod) && !is_available(input, pod) => Writer::SilentPod,
        Some(pod) => Writer::OtherPod {
            missing: !is_available(input, pod) || !is_needed(input, state, slice),
        },
    }
}

/// Whether the gateway in `pod` may get new connections. All replicas apply this rule to all pods, including their own, so that they
/// do not undo each other's writes. If no pod is available, all are kept: their agents may have lost the API server.
fn is_available(input: &PlanInput<'_>, pod: &str) -> bool {
    let is_deleted = input.is_own_pod_deleted && pod == input.pod.name;
    !is_deleted && (input.available_pods.is_empty() || input.available_pods.contains(pod))
}

/// Whether `slice` is still needed by the import, regardless of its pod.
fn is_needed(input: &PlanInput<'_>, state: &ImportState, slice: &OwnSlice) -> bool {
    let is_behind_gateways =
        |cluster: &ClusterId| !is_headless(state) && !is_directly_reachable(&input.view.snapshot, cluster);

    match (&slice.source, &slice.consumer) {
        // It serves all clusters. When the one in its label is lost, its own replica names another.
        _ if is_union(slice) => {
            state.detour != Detour::Off || state.import.clusters.keys().any(is_behind_gateways)
        }
        // The replicas end a detour at slightly different times. Each removes its own slice.
        (Some(source), _) if *source == input.view.snapshot.cluster => state.detour != Detour::Off,
        (None, _) if is_of_own_name(input, slice) => input.failover.is_some(),
        (Some(source), _) => state.import.clusters.contains_key(source) && is_behind_gateways(source),
        (None, Consumer::Service(service)) => state.required.stand_ins.keys().any(|(cluster, endpoint)| {
            crate::api::well_known::stand_in(input.key, cluster, *endpoint) == *service
        }),
        (None, Consumer::Headless | Consumer::Informational) => false,
    }
}

fn may_write(writer: Writer, replica_role: &ReplicaRole<'_>) -> bool {
    match (writer, replica_role) {
        (Writer::OwnPod | Writer::SilentPod, _) | (Writer::Leader { .. }, ReplicaRole::Leader { .. }) => true,
        (Writer::OtherPod { missing }, ReplicaRole::Leader { .. }) => missing,
        (Writer::Leader { local }, ReplicaRole::Standby { leader_overdue }) => local && *leader_overdue,
        (Writer::OtherPod { .. }, ReplicaRole::Standby { .. }) => false,
    }
}

/// A path on which traffic can reach an endpoint: consumer, address, port name, protocol and port number.
type Route = (Consumer, IpAddr, String, Protocol, u16);

fn routes(slice: &OwnSlice) -> impl Iterator<Item = Route> + '_ {
    // Names of a headless import resolve to an endpoint even if it has no port.
    let name_route = (slice.consumer == Consumer::Headless).then(|| (String::new(), Protocol::Tcp, 0));
    let port_routes = slice.ports.iter().map(|own| {
        let port = &own.port;
        (port.name.clone(), port.protocol, port.port)
    });
    let paths: Vec<_> = name_route.into_iter().chain(port_routes).collect();
    let open = slice.endpoints.iter().filter(|_| !slice.is_closed());
    open.flat_map(move |endpoint| {
        let all_paths = paths.clone().into_iter();
        all_paths
            .map(|(name, protocol, port)| (slice.consumer.clone(), endpoint.address, name, protocol, port))
    })
}
