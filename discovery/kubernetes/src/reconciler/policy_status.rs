//! The status of traffic policies.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tombolo_clusterset::mesh::confirmation::Confirmation;
use tombolo_clusterset::{ServiceKey, ServicePort};
use tombolo_traffic::backend_port::KnownPorts;
use tombolo_traffic::{Kind, ObjectName};
use tombolo_traffic_api::{Finding, Object};

use super::Reconciler;
use crate::cache::WorkItem;
use crate::desired::policy_status::Review;
use crate::plan::Action;
use crate::queue::Priority;

/// How long changes of pods are collected before a status counts them, so that a rollout causes few writes.
pub(super) const RECOUNT_AFTER: Duration = Duration::from_secs(5);

/// What is wrong between policies, for example that two of them set the same.
#[derive(Debug, Default)]
pub(super) struct Findings {
    by_policy: BTreeMap<ObjectName, Vec<Finding>>,
    /// Whether policies have changed since the last review.
    pub(super) is_outdated: bool,
}

impl Reconciler {
    /// The write that updates the status of a policy, if it differs. Without sidecars, no policy has an effect to report.
    pub(super) fn policy_status_write(&self, name: &ObjectName, wall: jiff::Timestamp) -> Option<Action> {
        self.allocator.as_ref().filter(|_| self.cache.has_sidecars())?;
        let policy = self.cache.policy(name)?;
        let state = policy.state.as_ref()?;
        let mut warnings = Vec::new();
        let problem = match &policy.manifest {
            Ok(manifest) => {
                warnings.extend(manifest.warnings.iter().cloned());
                manifest.problem.as_deref()
            }
            Err(invalid) => Some(invalid.reason.as_str()),
        };
        let enforcement = policy
            .manifest
            .as_ref()
            .ok()
            .and_then(|manifest| self.cache.enforcement(&manifest.object));
        if enforcement.is_some() && !self.cache.confirmations.is_known() {
            return None;
        }
        let mut ports = state.backend_ports().iter();
        let missing_port = ports.find_map(|port| port.missing(self.known_ports(&port.service)));

        let mut gateways = state.gateways().iter().map(String::as_str);
        let review = Review {
            missing_gateway: gateways.find(|gateway| self.cache.lacks_edge(&name.namespace, gateway)),
            missing_route: state
                .routes()
                .iter()
                .find(|route| self.cache.lacks_route(&name.namespace, route)),
            missing_port: missing_port.as_deref(),
            problem,
            warnings: &warnings,
            findings: self.findings.by_policy.get(name).map_or(&[], Vec::as_slice),
            enforcement: enforcement.as_ref(),
        };
        let exists = |service: &ServiceKey, port, name: Option<&str>| self.has_service(service, port, name);
        let status = state.next_status(name.kind, review, exists, wall)?;
        Some(Action::ApplyPolicyStatus {
            name: name.clone(),
            resource_version: state.resource_version.clone(),
            status,
        })
    }

    /// The addresses of the pods whose process `mesh` must be asked for the confirmations of sidecars. None if this replica does not
    /// lead, or there is no mesh.
    #[must_use]
    pub fn mesh_pods(&self) -> Option<Vec<IpAddr>> {
        self.allocator.as_ref().filter(|_| self.cache.has_sidecars())?;
        Some(self.cache.pod_addresses().collect())
    }

    /// Applies their answers.
    pub fn set_confirmations(&mut self, answers: Vec<Confirmation>, now: Instant) {
        if self.allocator.is_none() || !self.cache.confirmations.update(answers, now) {
            return;
        }
        self.refresh_cluster_problems();
        let is_about_access =
            |item: &WorkItem| matches!(item, WorkItem::PolicyStatus(name) if name.kind == Kind::AccessPolicy);
        for item in self.cache.policy_statuses().filter(is_about_access) {
            self.queue.mark_dirty(item, Priority::Normal, now);
        }
    }

    /// The pods whose sidecars have lost `mesh`, as `NAMESPACE/NAME`. Only the leader knows them.
    #[must_use]
    pub fn lagging_sidecars(&self) -> Vec<String> {
        self.cache.confirmations.lagging()
    }

    /// The access policies that pods do not enforce.
    #[must_use]
    pub fn unenforced_policies(&self) -> Vec<String> {
        self.cache.unenforced_policies().collect()
    }

    /// Whether callers in this cluster know a service with a port of this number and name.
    fn has_service(&self, service: &ServiceKey, port: Option<u16>, name: Option<&str>) -> bool {
        let import = self.view.as_ref().and_then(|view| view.imports.get(service));
        let imported = import.map(|state| &state.import.spec.ports);
        let mut all = self.cache.service_ports(service).into_iter().chain(imported);
        let is_meant = |known: &ServicePort| {
            port.is_none_or(|port| known.port == port) && name.is_none_or(|name| known.name == name)
        };
        all.any(|ports| (port, name) == (None, None) || ports.iter().any(is_meant))
    }

    fn known_ports(&self, service: &ServiceKey) -> KnownPorts<'_> {
        let import = self.view.as_ref().and_then(|view| view.imports.get(service));

        KnownPorts {
            service: self.cache.service_ports(service).map_or(&[], Vec::as_slice),
            import: import.map_or(&[], |state| &state.import.spec.ports),
        }
    }

    /// The policies to review together, if they have changed since the last review. Reviewing takes long, so it must not run in the
    /// event loop.
    pub fn take_policies_to_review(&mut self) -> Option<Vec<Object>> {
        let is_needed = self.findings.is_outdated && self.allocator.is_some() && self.cache.has_sidecars();
        is_needed.then(|| {
            self.findings.is_outdated = false;
            let policies = self.cache.usable_policies();
            policies.map(|policy| policy.object.clone()).collect()
        })
    }

    /// Applies the result of a review.
    pub fn set_policy_findings(&mut self, findings: Vec<(ObjectName, Finding)>, now: Instant) {
        let mut by_policy: BTreeMap<ObjectName, Vec<Finding>> = BTreeMap::new();
        for (name, finding) in findings {
            by_policy.entry(name).or_default().push(finding);
        }
        let before = std::mem::replace(&mut self.findings.by_policy, by_policy);
        let after = &self.findings.by_policy;
        let changed = before.keys().chain(after.keys());
        let changed = changed.filter(|name| before.get(name) != after.get(name));
        let changed: Vec<WorkItem> = changed.cloned().map(WorkItem::PolicyStatus).collect();
        for item in changed {
            self.queue.mark_dirty(item, Priority::Normal, now);
        }
    }
}
