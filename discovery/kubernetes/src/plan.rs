//! The writes for one service: they turn its observed objects into the desired ones. Pure.
//!
//! A plan is an ordered list of [`Action`]s. They are executed until one fails. Then the service is planned again with the
//! new observed state, until a plan is empty. So a step that needs the result of another step comes in a later plan. For
//! example, a slice needs the UID of its ServiceImport, and a ServiceImport needs its cluster IPs. These rules always hold:
//!
//! - Withdrawals come first. An endpoint that moves to another slice is written there before its old slice is deleted,
//!   and once more afterwards.
//! - A gateway port is removed from its Service only when no slice lists it and its quarantine is recorded.
//! - A Service with a clusterset IP is deleted last. If another client deletes it, it is created again with the addresses in
//!   the ServiceImport.
//! - Nothing is removed because of information that the agent does not have yet.
//!
//! Every replica plans. [`ReplicaRole`] decides which writes a replica executes.

mod conditions;
mod gateway_ports;
mod label;
mod slices;

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition as ApiCondition;
use serde_json::Value;
use tombolo_clusterset::mesh::sidecar_settings::SidecarSettings;
use tombolo_clusterset::{Import, ServiceKey, ServiceType};
use tombolo_discovery::platform::{AssignmentProblem, ImportState, View};
use tombolo_traffic::ObjectName;

use crate::cache::OwnObjects;
use crate::cache::entries::CachedExport;
use crate::cache::store::ObjectId;
use crate::desired::failover::FailoverService;
use crate::desired::port_names::PortNames;
use crate::desired::service::{NoServiceReason, derived, families, selected_pods, stand_in};
use crate::desired::{self, ClusterSettings, OwnPod, ServedPorts};
use crate::failure::Failure;
use crate::objects::{
    ObjectIdentity, Observed, OwnImport, OwnImportStatus, OwnService, OwnSlice, Role, SelectedPods,
};
use crate::ports::{PortAllocator, Record};

pub use label::Owner;

/// One write to the API server.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Create or update a Service.
    ApplyService(Box<OwnService>),
    /// Replace fields of a Service that an apply would leave in place. The UID must match.
    ReplaceService {
        /// The desired Service.
        service: Box<OwnService>,
        /// UID of the existing Service.
        uid: String,
    },
    /// Delete a Service. The UID must match.
    DeleteService {
        /// Namespace and name.
        id: ObjectId,
        /// Expected UID.
        uid: String,
    },
    /// Create or update a ServiceImport.
    ApplyImport(Box<OwnImport>),
    /// Update the status of a ServiceImport.
    ApplyImportStatus {
        /// The ServiceImport.
        key: ServiceKey,
        /// The desired status.
        status: OwnImportStatus,
    },
    /// Delete a ServiceImport. The UID must match.
    DeleteImport {
        /// The ServiceImport.
        key: ServiceKey,
        /// Expected UID.
        uid: String,
    },
    /// Create or update an EndpointSlice.
    ApplySlice(Box<OwnSlice>),
    /// Write an EndpointSlice again, after another one has lost an endpoint that this one lists. Cilium has then removed the
    /// endpoint from the Service, and adds it again only when this slice changes.
    RewriteSlice {
        /// The desired slice.
        slice: Box<OwnSlice>,
        /// The resourceVersion that the other slice had.
        moved_after: String,
    },
    /// Delete an EndpointSlice. The UID must match.
    DeleteSlice {
        /// Namespace and name.
        id: ObjectId,
        /// Expected UID.
        uid: String,
    },
    /// Delete an EndpointSlice that cannot be parsed. UID and resourceVersion must match.
    DeleteInvalidSlice {
        /// Namespace and name.
        id: ObjectId,
        /// Expected UID and resourceVersion.
        identity: ObjectIdentity,
    },
    /// Create the ServiceExport that the label of its namespace asks for. An existing one stays as it is.
    CreateExport {
        /// The Service.
        key: ServiceKey,
        /// Its UID.
        service_uid: String,
    },
    /// Delete such a ServiceExport, if the API server confirms that the label no longer asks for it.
    DeleteExport {
        /// The Service.
        key: ServiceKey,
        /// Whether its pods have a disk. The Service does not show that.
        has_disk: bool,
    },
    /// Update the conditions of a ServiceExport.
    ApplyExportStatus {
        /// The ServiceExport.
        key: ServiceKey,
        /// The desired conditions.
        conditions: Vec<ApiCondition>,
    },
    /// Create or update a ClusterProperty.
    ApplyProperty {
        /// Name of the property.
        name: &'static str,
        /// Value of the property.
        value: String,
    },
    /// Store the record of released gateway ports.
    ApplyReleasedPorts {
        /// Number of the record, for [`PortAllocator::record_stored`].
        count: u64,
        /// Data of the ConfigMap.
        record: Record,
    },
    /// Store the settings of sidecars.
    ApplySidecarSettings(Box<SidecarSettings>),
    /// Update the status of a traffic policy. The resourceVersion must match, because other controllers write to the same list.
    ApplyPolicyStatus {
        /// The policy.
        name: ObjectName,
        /// Expected resourceVersion.
        resource_version: String,
        /// The changed fields of its status.
        status: Value,
    },
}

impl Action {
    /// Whether it takes a way for new connections away.
    #[must_use]
    pub fn is_withdrawal(&self) -> bool {
        match self {
            Self::DeleteSlice { .. } | Self::DeleteService { .. } => true,
            Self::ApplySlice(slice) => slice.is_closed(),
            _ => false,
        }
    }

    /// The label value in metrics.
    #[must_use]
    pub fn metric_label(&self) -> &'static str {
        match self {
            Self::ApplyService(_) => "apply_service",
            Self::ReplaceService { .. } => "replace_service",
            Self::DeleteService { .. } => "delete_service",
            Self::ApplyImport(_) => "apply_import",
            Self::ApplyImportStatus { .. } => "apply_import_status",
            Self::DeleteImport { .. } => "delete_import",
            Self::ApplySlice(_) | Self::RewriteSlice { .. } => "apply_slice",
            Self::DeleteSlice { .. } => "delete_slice",
            Self::DeleteInvalidSlice { .. } => "clear_stray",
            Self::CreateExport { .. } => "create_export",
            Self::DeleteExport { .. } => "delete_export",
            Self::ApplyExportStatus { .. } => "apply_export_status",
            Self::ApplyProperty { .. } => "apply_property",
            Self::ApplyReleasedPorts { .. } => "apply_released_ports",
            Self::ApplySidecarSettings(_) => "apply_sidecar_settings",
            Self::ApplyPolicyStatus { .. } => "apply_policy_status",
        }
    }
}

/// Which writes this replica executes.
#[derive(Debug)]
pub enum ReplicaRole<'a> {
    /// All writes.
    Leader {
        /// The gateway ports of all services.
        allocator: &'a mut PortAllocator,
    },
    /// The slices of its own gateway. If the leader does not correct the slices with local endpoints in time, it writes
    /// these too.
    Standby {
        /// Whether the leader has missed that time.
        leader_overdue: bool,
    },
}

/// The observed state and the settings for one plan.
#[derive(Debug)]
pub struct PlanInput<'a> {
    /// The service to plan.
    pub key: &'a ServiceKey,
    /// Tombolo's objects of the service, as observed.
    pub owned: OwnObjects<'a>,
    /// The ServiceExport of the service.
    pub export: Option<&'a CachedExport>,
    /// The user's Service with this name. None if the agent may not write ServiceExports.
    pub owner: Option<Owner<'a>>,
    /// The pods that the Service with this name selects.
    pub service_pods: Option<&'a SelectedPods>,
    /// The Service with this name, if its name fails over to other clusters.
    pub failover: Option<FailoverService<'a>>,
    /// Whether the namespace exists and is not terminating.
    pub namespace_active: bool,
    /// Whether the cluster is leaving the clusterset.
    pub leaving: bool,
    /// Why the API server rejected the derived Service the last time.
    pub refusal: Option<&'a Failure>,
    /// Whether the addresses in the ServiceImport are assigned to another Service.
    pub address_is_lost: bool,
    /// The addresses that the import had a moment ago, before its derived Service was deleted.
    pub resting_addresses: &'a [IpAddr],
    /// Whether the API server drops `endpointSliceObjects` from the status of imports, because the definition is older.
    pub status_lacks_slices: bool,
    /// The view that the agent published.
    pub view: &'a View,
    /// Settings of the cluster.
    pub settings: &'a ClusterSettings,
    /// The pod of this process.
    pub pod: &'a OwnPod,
    /// The gateway ports that its gateway serves.
    pub served_ports: &'a ServedPorts,
    /// Gateway pods that may get new connections.
    pub available_pods: &'a BTreeSet<String>,
    /// Gateway pods that another one has marked.
    pub silent_pods: &'a BTreeSet<String>,
    /// Gateway pods that can still serve their open connections.
    pub living_pods: &'a BTreeSet<String>,
    /// Whether the pod of this process is gone from the API server.
    pub is_own_pod_deleted: bool,
    /// Wall clock time.
    pub now: jiff::Timestamp,
}

/// The writes for one service.
#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    /// Writes in order.
    pub actions: Vec<Action>,
    /// Whether slices with local endpoints differ from the desired ones, regardless of which replica must write them.
    pub local_slices_differ: bool,
    /// Whether the service waits until a record of released gateway ports is stored.
    pub awaits_release_record: bool,
    /// Whether the service needs a gateway port and none is free.
    pub awaits_free_port: bool,
    /// Why the service cannot have all of its addresses.
    pub problem: Option<AssignmentProblem>,
}

/// Plans the writes for one service.
#[must_use]
pub fn plan(input: &PlanInput<'_>, replica_role: &mut ReplicaRole<'_>) -> Plan {
    let mut plan = Plan::default();
    // The namespace controller deletes all objects in a terminating namespace, and none can be created. Gateway ports are
    // released when no slice lists them.
    if !input.namespace_active {
        plan.problem = input
            .view
            .imports
            .contains_key(input.key)
            .then_some(AssignmentProblem::NoNamespace);
        if let ReplicaRole::Leader { allocator } = replica_role {
            let assignment = gateway_ports::update(input, &BTreeSet::new(), allocator, unix_ms(input.now));
            plan.awaits_release_record = assignment.awaits_release_record;
            // `tombolo leave` waits for this condition, and a namespace can take long to end.
            if input.leaving {
                plan.actions.extend(conditions::of_export(input));
            }
        }
        return plan;
    }
    // Before its first snapshot, the agent knows only local services. All others would look deleted.
    if input.view.snapshot.has_clusterset_data() {
        match input.view.imports.get(input.key) {
            Some(state) => plan_import(input, state, replica_role, &mut plan),
            None if input.view.snapshot.fresh => plan_removal(input, replica_role, &mut plan),
            None => plan_removal_of_local_endpoints(input, replica_role, &mut plan),
        }
    }
    if let ReplicaRole::Leader { .. } = replica_role {
        plan.actions.extend(conditions::of_export(input));
        plan.actions.extend(label::export_write(input));
    }
    plan
}

fn plan_import(
    input: &PlanInput<'_>,
    state: &ImportState,
    replica_role: &mut ReplicaRole<'_>,
    plan: &mut Plan,
) {
    let previous_ips = input
        .owned
        .import
        .map(|import| import.own.object.ips())
        .unwrap_or_default();
    let services = match replica_role {
        ReplicaRole::Leader { allocator } => {
            Some(plan_services(input, state, &previous_ips, allocator, plan))
        }
        ReplicaRole::Standby { .. } => None,
    };
    let slices = slices::plan(input, state, replica_role);
    plan.local_slices_differ = slices.local_slices_differ;
    plan.actions.extend(slices.withdrawals);
    let Some(services) = services else {
        return plan.actions.extend(slices.moves);
    };
    plan.actions.extend(services.applies);
    let has_import = input.owned.import.is_some();
    // Use the addresses of the derived Service. Without one, keep those in the ServiceImport.
    let ips = input
        .owned
        .derived
        .map_or(&previous_ips, |observed| &observed.object.ips);
    if services.has_addresses || has_import || input.refusal.is_some() || plan.problem.is_some() {
        let desired = desired::import::import(&state.import, ips)
            .with_claims(&state.required.claims)
            .with_outages(&state.required.outages);
        if input
            .owned
            .import
            .is_none_or(|observed| observed.own.object != desired)
        {
            plan.actions.push(Action::ApplyImport(Box::new(desired)));
        }
    }
    plan.actions.extend(slices.moves);
    plan.actions.extend(conditions::of_import(input, state));
    // Delete the slices of a Service first. Otherwise they would stay behind.
    let slices_left = |action: &Action| {
        let Action::DeleteService { id, .. } = action else {
            return false;
        };
        let consumer =
            |slice: &OwnSlice| slice.consumer == crate::objects::Consumer::Service(id.name.clone());
        input
            .owned
            .slices
            .values()
            .any(|observed| consumer(&observed.object))
    };
    let deletes = services.deletes.into_iter();
    plan.actions.extend(deletes.filter(|action| !slices_left(action)));
}

/// The leader's writes for the Services of an import.
struct ServicePlan {
    /// Services to create or update.
    applies: Vec<Action>,
    /// Services to delete when no slice belongs to them.
    deletes: Vec<Action>,
    /// Whether the derived Service has all of its addresses, or the import needs none.
    has_addresses: bool,
}

/// Plans the derived Service and the stand-ins. `previous_ips` are the addresses in the ServiceImport.
fn plan_services(
    input: &PlanInput<'_>,
    state: &ImportState,
    previous_ips: &[IpAddr],
    allocator: &mut PortAllocator,
    plan: &mut Plan,
) -> ServicePlan {
    let mut services = Vec::new();
    let mut deletes = Vec::new();
    let mut has_addresses = true;
    let now_unix_ms = unix_ms(input.now);
    let ports = gateway_ports::update(input, &state.required.gateway_ports, allocator, now_unix_ms);
    plan.problem = ports.problem.clone();
    plan.awaits_free_port = ports.problem.is_some();
    plan.awaits_release_record = ports.awaits_release_record;

    let import = &state.import;
    let observed = input.owned.derived;
    let previous_ips = match previous_ips {
        _ if input.address_is_lost => &[],
        [] => input.resting_addresses,
        previous => previous,
    };
    let assigned = observed.map_or(previous_ips, |observed| &observed.object.ips);
    let families_here = families(&state.required.families, &input.settings.families, assigned);
    let selected_before = observed.is_some_and(|observed| observed.object.pods.is_some());
    let pods = selected_pods(
        import,
        &input.view.snapshot.cluster,
        input.service_pods.filter(|_| !slices::uses_detour(input, state)),
        selected_before,
    );
    let port_names = port_names(import, observed);
    match derived(
        import,
        families_here,
        assigned,
        ports.of(&Role::Derived),
        pods,
        &port_names,
    ) {
        Ok(desired) => {
            let first = |service: &OwnService| service.families.first().copied();
            match observed {
                // The first address of a Service is immutable.
                Some(observed) if first(&observed.object) != first(&desired) => {
                    services.push(delete_service(&observed.object, &observed.identity.uid));
                    has_addresses = false;
                }
                Some(observed) if observed.object == desired => {}
                Some(observed) => {
                    has_addresses = observed.object.ips.len() == desired.families.len();
                    services.push(correct_service(observed, desired));
                }
                None => {
                    has_addresses = false;
                    services.push(Action::ApplyService(Box::new(desired)));
                }
            }
        }
        Err(without) => {
            match without {
                NoServiceReason::Headless => {}
                NoServiceReason::NoCommonFamily => plan.problem = Some(AssignmentProblem::FamilyNotSupported),
                NoServiceReason::NoPorts => {
                    let why = "the service has no port; give its Service one in the exporting cluster";
                    plan.problem = Some(AssignmentProblem::Pending(why.to_owned()));
                }
            }
            if let Some(observed) = observed
                && ports.of(&Role::Derived).is_empty()
            {
                deletes.push(delete_service(&observed.object, &observed.identity.uid));
            }
        }
    }

    for (remote, serves) in &state.required.stand_ins {
        let role = Role::StandIn(remote.0.clone(), remote.1);
        let observed = input.owned.stand_ins.get(remote);
        let existing = observed.map(|observed| &observed.object);
        let (cluster, endpoint) = remote;
        let mut desired = stand_in(input.key, cluster, endpoint, serves, existing, ports.of(&role));
        // A stand-in never changes its pod. The agent may not know yet that it has one.
        if let Some(service) = desired.as_mut().filter(|service| service.remote_pod.is_none()) {
            service.remote_pod = state.required.stand_in_pods.get(remote).cloned();
        }

        let desired = desired.filter(|desired| {
            let has = |family| input.settings.families.contains(family);
            desired.families.iter().all(has)
        });
        match (desired, observed) {
            (Some(desired), Some(observed)) if observed.object != desired => {
                services.push(correct_service(observed, desired));
            }
            (Some(desired), None) => services.push(Action::ApplyService(Box::new(desired))),
            _ => {}
        }
    }
    for (remote, observed) in &input.owned.stand_ins {
        let without_ports = ports.of(&observed.object.role).is_empty();
        if !state.required.stand_ins.contains_key(remote) && without_ports {
            deletes.push(delete_service(&observed.object, &observed.identity.uid));
        }
    }
    ServicePlan {
        applies: services,
        deletes,
        has_addresses,
    }
}

/// The port names on the derived Service. All replicas derive the same names from the existing Service.
fn port_names(import: &Import, derived: Option<&Observed<OwnService>>) -> PortNames {
    let none = BTreeSet::new();
    PortNames::new(
        &import.spec.ports,
        derived.map_or(&none, |observed| &observed.object.ports),
    )
}

/// Plans the removal of an import while no broker is reachable. Another replica may have created it from a newer snapshot,
/// so only local endpoints are removed.
fn plan_removal_of_local_endpoints(input: &PlanInput<'_>, replica_role: &ReplicaRole<'_>, plan: &mut Plan) {
    if let ReplicaRole::Leader { .. } = replica_role {
        let own = |slice: &OwnSlice| slice.source.as_ref() == Some(&input.view.snapshot.cluster);
        let local_slices = input
            .owned
            .slices
            .values()
            .filter(|observed| own(&observed.object));
        let local_slices =
            local_slices.map(|observed| delete_slice(&observed.object, &observed.identity.uid));
        plan.actions.extend(local_slices);
    }
}

/// Plans the removal of an import: first the slices, then the ServiceImport, then the Services.
fn plan_removal(input: &PlanInput<'_>, replica_role: &mut ReplicaRole<'_>, plan: &mut Plan) {
    let own = &input.owned;
    let ReplicaRole::Leader { allocator } = replica_role else {
        let of_pod = |slice: &OwnSlice| slice.pod.as_deref() == Some(input.pod.name.as_str());
        let mine = own.slices.values().filter(|observed| of_pod(&observed.object));
        plan.actions
            .extend(mine.map(|observed| delete_slice(&observed.object, &observed.identity.uid)));
        return;
    };
    let slices = own.slices.values();
    plan.actions
        .extend(slices.map(|observed| delete_slice(&observed.object, &observed.identity.uid)));
    if let Some(import) = own.import.filter(|import| import.ours) {
        plan.actions.push(Action::DeleteImport {
            key: input.key.clone(),
            uid: import.own.identity.uid.clone(),
        });
    }
    let ports = gateway_ports::update(input, &BTreeSet::new(), allocator, unix_ms(input.now));
    plan.awaits_release_record = ports.awaits_release_record;
    if own.slices.is_empty() {
        let services = own.derived.into_iter().chain(own.stand_ins.values().copied());
        let without_ports = services.filter(|observed| ports.of(&observed.object.role).is_empty());
        plan.actions
            .extend(without_ports.map(|observed| delete_service(&observed.object, &observed.identity.uid)));
    }
}

fn correct_service(observed: &Observed<OwnService>, desired: OwnService) -> Action {
    let service = Box::new(desired);
    if observed.object.has_extra_fields(&service) {
        let uid = observed.identity.uid.clone();
        return Action::ReplaceService { service, uid };
    }
    Action::ApplyService(service)
}

fn delete_service(service: &OwnService, uid: &str) -> Action {
    Action::DeleteService {
        id: ObjectId::new(service.import.namespace.as_str(), service.name()),
        uid: uid.to_owned(),
    }
}

fn delete_slice(slice: &OwnSlice, uid: &str) -> Action {
    Action::DeleteSlice {
        id: ObjectId::new(slice.namespace().as_str(), slice.name.clone()),
        uid: uid.to_owned(),
    }
}

fn is_headless(state: &ImportState) -> bool {
    state.import.spec.service_type == ServiceType::Headless
}

fn unix_ms(now: jiff::Timestamp) -> u64 {
    u64::try_from(now.as_millisecond()).unwrap_or(0)
}

#[cfg(test)]
mod tests;
