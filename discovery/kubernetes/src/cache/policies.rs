//! Traffic policies: routes of Gateway API, TrafficPolicies, and Istio's kinds if the operator wants them.

use std::collections::{BTreeMap, BTreeSet};

use kube::core::{ApiResource, DynamicObject};
use kube::runtime::watcher::Event;
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_discovery::manifest::{Change, PolicyManifest};
use tombolo_traffic::{Kind, ObjectName};
use tombolo_traffic_api::kinds::is_only_for_gateways;

use super::store::{ObjectChange, ObjectId, Store};
use super::{Cache, Effects, WorkItem};
use crate::api::plural;
use crate::desired::policy_state::{PolicyState, is_route};
use crate::desired::policy_status::CONTROLLER;
use crate::observe::{self, InvalidObject};

/// A cached policy.
#[derive(Debug, Clone, PartialEq)]
pub struct CachedPolicy {
    /// The policy, or why it does not apply.
    pub manifest: Result<Box<PolicyManifest>, InvalidObject>,
    /// What its status depends on. None if its status belongs to others.
    pub state: Option<Box<PolicyState>>,
}

impl CachedPolicy {
    /// None for a route that names only gateways, unless its status still has an entry of the mesh.
    fn of_mesh(kind: Kind, policy: &DynamicObject) -> Option<Self> {
        let mut entries = policy.data["status"]["parents"].as_array().into_iter().flatten();
        let has_entry = entries.any(|entry| entry["controllerName"] == CONTROLLER);
        (has_entry || !is_only_for_gateways(kind, &policy.data["spec"])).then(|| Self::read(kind, policy))
    }

    /// Parses a policy of `kind`.
    #[must_use]
    pub fn read(kind: Kind, policy: &DynamicObject) -> Self {
        Self {
            manifest: observe::policy(kind, policy).map(Box::new),
            state: PolicyState::read(kind, &policy.metadata, &policy.data).map(Box::new),
        }
    }
}

/// The policies of each kind that applies in this cluster.
pub(super) type Policies = BTreeMap<Kind, Store<CachedPolicy>>;

/// The kinds that apply. Those of Istio are an option.
pub fn policy_kinds(istio_kinds: bool) -> impl Iterator<Item = Kind> {
    let is_wanted = move |kind: &Kind| match kind {
        Kind::HttpRoute
        | Kind::GrpcRoute
        | Kind::TrafficPolicy
        | Kind::AccessPolicy
        | Kind::TelemetryPolicy => true,
        Kind::VirtualService
        | Kind::DestinationRule
        | Kind::ServiceEntry
        | Kind::Sidecar
        | Kind::PeerAuthentication
        | Kind::AuthorizationPolicy
        | Kind::RequestAuthentication
        | Kind::Telemetry => istio_kinds,
    };
    Kind::ALL.into_iter().filter(is_wanted)
}

/// The kind as a resource of the API server, in its preferred version.
#[must_use]
pub fn resource(kind: Kind) -> ApiResource {
    let group = kind.group();
    let version = kind.versions()[0];
    ApiResource {
        group: group.to_owned(),
        version: version.to_owned(),
        api_version: format!("{group}/{version}"),
        kind: kind.as_str().to_owned(),
        plural: plural(kind).to_owned(),
    }
}

pub(super) fn status_item(kind: Kind, id: &ObjectId) -> Option<WorkItem> {
    let namespace = Namespace::parse(&id.namespace).ok()?;
    let name = id.name.as_str().into();
    Some(WorkItem::PolicyStatus(ObjectName {
        kind,
        namespace,
        name,
    }))
}

impl Cache {
    /// Applies an event of the watch for policies of `kind`.
    pub fn policy_event(&mut self, kind: Kind, event: Event<DynamicObject>, effects: &mut Effects) {
        if is_route(kind) {
            let routes = self.edge_routes.entry(kind).or_default();
            if !routes.apply_event(event.clone(), |_| Some(())).is_empty() {
                effects
                    .dirty
                    .extend(self.statuses_of(|state| !state.routes().is_empty()));
            }
        }

        let Some(store) = self.policies.get_mut(&kind) else {
            return;
        };
        let changed = store.apply_event(event, |policy| CachedPolicy::of_mesh(kind, policy));
        for changed in &changed {
            self.policy_changed(kind, changed, effects);
        }
        if self.initial_reported && !changed.is_empty() && self.refresh_policy_labels() {
            for (id, slice) in self.slices.iter() {
                if let Some(slice) = slice.of_user()
                    && self.is_reported(&slice.manifest.service)
                {
                    effects.changes.push(self.slice_change(id, slice));
                }
            }
        }
    }

    /// Stores a policy whose status this process wrote.
    pub fn policy_written(&mut self, kind: Kind, policy: &DynamicObject, effects: &mut Effects) {
        let read = |policy: &DynamicObject| CachedPolicy::of_mesh(kind, policy);
        let store = self.policies.get_mut(&kind);
        if let Some(changed) = store.and_then(|store| store.insert_written(policy, read)) {
            self.policy_changed(kind, &changed, effects);
        }
    }

    fn policy_changed(&self, kind: Kind, changed: &ObjectChange<CachedPolicy>, effects: &mut Effects) {
        let now = self.policies.get(&kind).and_then(|store| store.get(&changed.id));
        effects.dirty.extend(status_item(kind, &changed.id));
        let manifest = |policy: &CachedPolicy| policy.manifest.clone();
        let before = changed.before.as_ref().map(manifest);
        let now = now.map(manifest);
        if before == now {
            return;
        }
        effects.policies = true;
        effects.unusable.extend(match &now {
            Some(Err(invalid)) => Some(invalid.clone()),
            Some(Ok(policy)) => observe::problem_of(policy),
            None => None,
        });
        let before = before.and_then(Result::ok);
        let now = now.and_then(Result::ok);
        let name = |policy: &PolicyManifest| policy.object.name.clone();
        let name: Option<ObjectName> = now.as_deref().or(before.as_deref()).map(name);
        if let Some(name) = name.filter(|_| self.initial_reported && before != now) {
            effects.changes.push(Change::Policy(name, now));
        }
    }

    /// All policies that apply.
    pub fn usable_policies(&self) -> impl Iterator<Item = &PolicyManifest> {
        let all = self.policies.values().flat_map(Store::iter);
        all.filter_map(|(_, policy)| policy.manifest.as_deref().ok())
    }

    /// The policy `name`.
    #[must_use]
    pub fn policy(&self, name: &ObjectName) -> Option<&CachedPolicy> {
        let id = ObjectId::new(name.namespace.as_str(), &*name.name);
        self.policies.get(&name.kind)?.get(&id)
    }

    /// The work items for the status of all policies.
    pub fn policy_statuses(&self) -> impl Iterator<Item = WorkItem> {
        self.statuses_of(|_| true)
    }

    /// The work items for the status of all policies that refer to `service`.
    pub fn policy_statuses_of_service(&self, service: &ServiceKey) -> impl Iterator<Item = WorkItem> {
        self.statuses_of(|state| state.names(service))
    }

    /// The work items for the status of all policies that target a Gateway.
    pub(super) fn policy_statuses_of_edges(&self) -> impl Iterator<Item = WorkItem> {
        self.statuses_of(|state| !state.gateways().is_empty())
    }

    /// Whether no edge serves this Gateway. The agent may not read Gateways, but each served one has a Service.
    #[must_use]
    pub fn lacks_edge(&self, namespace: &Namespace, gateway: &str) -> bool {
        let mut services = self.services.in_namespace(namespace.as_str());
        services.all(|(_, service)| service.edge() != Some(gateway))
    }

    /// Whether this route does not exist.
    #[must_use]
    pub fn lacks_route(&self, namespace: &Namespace, (kind, name): &(Kind, String)) -> bool {
        let id = ObjectId::new(namespace.as_str(), name);
        self.edge_routes
            .get(kind)
            .is_none_or(|routes| routes.get(&id).is_none())
    }

    /// The access policies whose status says that pods do not enforce them, as `NAMESPACE/NAME`.
    pub fn unenforced_policies(&self) -> impl Iterator<Item = String> {
        let all = self
            .policies
            .get(&Kind::AccessPolicy)
            .into_iter()
            .flat_map(Store::iter);
        all.filter(|(_, policy)| {
            policy
                .state
                .as_deref()
                .is_some_and(PolicyState::has_unprotected_pods)
        })
        .map(|(id, _)| format!("{}/{}", id.namespace, id.name))
    }

    fn statuses_of(&self, is_wanted: impl Fn(&PolicyState) -> bool) -> impl Iterator<Item = WorkItem> {
        let all = self.policies.iter();
        let all = all.flat_map(|(kind, store)| store.iter().map(|(id, policy)| (*kind, id, policy)));
        all.filter(move |(_, _, policy)| policy.state.as_deref().is_some_and(&is_wanted))
            .filter_map(|(kind, id, _)| status_item(kind, id))
    }

    /// Collects the labels by which policies select endpoints. Returns whether they have changed.
    pub(super) fn refresh_policy_labels(&mut self) -> bool {
        let labels = self
            .usable_policies()
            .flat_map(|policy| policy.object.subset_labels());
        let labels: BTreeSet<String> = labels.map(str::to_owned).collect();
        let changed = labels != self.policy_labels;
        self.policy_labels = labels;
        changed
    }
}
