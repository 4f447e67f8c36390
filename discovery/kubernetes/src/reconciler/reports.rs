//! Updates for the agent, and Kubernetes Events for users.

use std::collections::BTreeMap;
use std::time::Instant;

use tombolo_clusterset::model::conditions::ConditionStatus;
use tombolo_clusterset::model::conditions::ConditionType;
use tombolo_clusterset::{Locality, ServiceKey};
use tombolo_discovery::platform::{
    AssignedAddresses, AssignmentProblem, ImportState, OwnGateways, PlatformEvent,
};

use super::Reconciler;
use crate::desired::failover::UNMATCHED_ADVICE;
use crate::desired::import::ignored_entries;

/// The `internalTrafficPolicy` with which clients use only endpoints on their own node.
const LOCAL_ONLY: &str = "Local";

/// A problem to report as a Kubernetes Event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    pub service: ServiceKey,
    /// Whether the Event belongs to the ServiceExport. Otherwise it belongs to the ServiceImport.
    pub of_export: bool,
    /// UID of that object.
    pub uid: String,
    /// Reason of the Event, in CamelCase.
    pub reason: String,
    /// Message of the Event.
    pub note: String,
}

/// Reported problems, so that each is reported once.
#[derive(Debug, Default)]
pub(super) struct Notices {
    reported: BTreeMap<(ServiceKey, bool), Vec<Notice>>,
    pending: Vec<Notice>,
}

impl Reconciler {
    /// Takes the updates for the agent. They must be delivered in this order.
    pub fn take_updates(&mut self, now: Instant) -> Vec<PlatformEvent> {
        let mut updates = Vec::new();
        updates.extend(self.outbox.manifests.take().map(PlatformEvent::Manifests));
        if !self.outbox.changes.is_empty() {
            updates.push(PlatformEvent::Changes(std::mem::take(&mut self.outbox.changes)));
        }
        if std::mem::take(&mut self.outbox.settings) {
            let locality = self.cache.locality();
            if self.outbox.locality_sent.as_ref() != Some(&locality) && locality != Locality::default() {
                self.outbox.locality_sent = Some(locality.clone());
                updates.push(PlatformEvent::Locality(locality));
            }
        }
        if std::mem::take(&mut self.outbox.gateways) && self.cache.unsynced_kinds().is_empty() {
            let gateways = self.gateways();
            if self.outbox.gateways_sent.as_ref() != Some(&gateways) {
                self.outbox.gateways_sent = Some(gateways.clone());
                updates.push(PlatformEvent::Gateways(gateways));
            }
        }
        if let Some(keys) = &mut self.outbox.addresses {
            let keys = std::mem::take(keys);
            if !keys.is_empty() || !self.outbox.addresses_sent {
                let is_initial = !std::mem::replace(&mut self.outbox.addresses_sent, true);
                if is_initial {
                    updates.push(PlatformEvent::Proven(self.cache.directly_reached_clusters()));
                }
                let assigned_addresses = keys.into_iter().map(|key| {
                    let assigned_addresses = self.assigned_addresses(&key, is_initial, now);
                    (key, assigned_addresses)
                });
                updates.push(PlatformEvent::Addresses(assigned_addresses.collect()));
            }
        }
        updates
    }

    fn assigned_addresses(&mut self, key: &ServiceKey, is_initial: bool, now: Instant) -> AssignedAddresses {
        let own = self.cache.owned_objects(key);
        let services = own.derived.into_iter().chain(own.stand_ins.values().copied());
        let ports: Vec<_> = services
            .flat_map(|observed| observed.object.gateway_ports())
            .collect();
        let needed = ports.len();
        let gateway_ports = self.port_guard.admit(key, ports, now);
        if gateway_ports.len() < needed {
            self.awaiting_port.insert(key.clone());
        }
        let first = |ips: &[std::net::IpAddr]| ips.first().copied();
        let stand_ins: BTreeMap<_, _> = own
            .stand_ins
            .iter()
            .filter_map(|(endpoint, observed)| Some((endpoint.clone(), first(&observed.object.ips)?)))
            .collect();
        let pods = own
            .stand_ins
            .iter()
            .filter_map(|(endpoint, observed)| Some((endpoint.clone(), observed.object.remote_pod.clone()?)));

        self.new_stand_ins
            .update(key, stand_ins.values().copied(), is_initial, now);
        let new = stand_ins
            .values()
            .filter(|address| self.new_stand_ins.contains(key, **address, now));

        AssignedAddresses {
            ips: own
                .derived
                .map(|observed| observed.object.ips.clone())
                .unwrap_or_default(),
            stand_in_pods: pods.collect(),
            new_stand_ins: new.copied().collect(),
            stand_ins,
            gateway_ports,
            claims: own
                .import
                .and_then(|import| import.own.object.claims())
                .unwrap_or_default(),
            outages: own
                .import
                .map(|import| import.own.object.outages())
                .unwrap_or_default(),
            problem: self.problems.get(key).cloned(),
        }
    }

    fn gateways(&self) -> OwnGateways {
        let Some(port) = self.config.tunnel_port else {
            return OwnGateways::default();
        };
        self.cache.gateways(port, &self.resolved)
    }

    /// Takes the problems that were not reported yet.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices.pending)
    }

    /// Collects the current problems of the service `key`.
    pub(super) fn collect_notices(&mut self, key: &ServiceKey) {
        let of_import = self.import_notices(key);
        let of_export = self.export_notices(key);
        for (of_export, notices) in [(false, of_import), (true, of_export)] {
            let object = (key.clone(), of_export);
            let reported = self.notices.reported.get(&object);
            let new = notices
                .iter()
                .filter(|notice| reported.is_none_or(|reported| !reported.contains(notice)));
            self.notices.pending.extend(new.cloned());
            if notices.is_empty() {
                self.notices.reported.remove(&object);
            } else {
                self.notices.reported.insert(object, notices);
            }
        }
    }

    fn import_notices(&self, key: &ServiceKey) -> Vec<Notice> {
        let view = self.view.as_ref();
        let Some((state, import)) = view
            .and_then(|view| view.imports.get(key))
            .zip(self.cache.owned_objects(key).import)
        else {
            return Vec::new();
        };
        let notice = |reason: &str, note: String| Notice {
            service: key.clone(),
            of_export: false,
            uid: import.own.identity.uid.clone(),
            reason: reason.to_owned(),
            note,
        };
        let mut notices = Vec::new();
        if self.has_unmatched_failover(key) {
            let note = format!(
                "the Service cannot fail over, because no other cluster exports one of its ports; {UNMATCHED_ADVICE}"
            );
            notices.push(notice("NoPortForFailover", note));
        }
        match self.problems.get(key) {
            Some(AssignmentProblem::Pending(why)) => notices.push(notice("NoAddress", why.clone())),
            Some(AssignmentProblem::Refused(why)) => notices.push(notice("NotUpdated", why.clone())),
            Some(AssignmentProblem::FamilyNotSupported) => notices.push(notice(
                "IPFamilyNotSupported",
                "this cluster has none of the service's address families".to_owned(),
            )),
            // There is no ServiceImport that the Event could belong to.
            Some(AssignmentProblem::NoNamespace) | None => {}
        }
        if ignores_remote_endpoints(state, view.map(|view| &view.snapshot.cluster)) {
            let note = "internalTrafficPolicy is Local: clients use endpoints of their own node only, and never those of other clusters";
            notices.push(notice("RemoteEndpointsUnused", note.to_owned()));
        }
        notices
    }

    fn export_notices(&self, key: &ServiceKey) -> Vec<Notice> {
        let Some(export) = self.cache.cached_export(key) else {
            return Vec::new();
        };
        let notice = |reason: &str, note: &str| Notice {
            service: key.clone(),
            of_export: true,
            uid: export.manifest.uid.clone().unwrap_or_default(),
            reason: reason.to_owned(),
            note: note.to_owned(),
        };
        let warning = export.warning.iter();
        let mut notices: Vec<Notice> = warning
            .map(|warning| notice("InvalidAnnotation", warning))
            .collect();
        let manifest = &export.manifest;
        let ignored = ignored_entries(&manifest.labels, &manifest.annotations);
        notices.extend(ignored.iter().map(|why| notice("InvalidLabel", why)));
        let reported = self.view.as_ref().and_then(|view| view.exports.get(key));
        let mut is_invalid = false;
        for condition in reported.iter().flat_map(|export| &export.conditions) {
            let is_problem = match condition.condition_type {
                ConditionType::Valid => condition.status == ConditionStatus::False,
                ConditionType::Conflict => condition.status == ConditionStatus::True,
                ConditionType::Ready => condition.reason == "Failed",
            };
            // If the export is invalid, Ready is False for the same reason. Report it once.
            let already_reported = condition.condition_type == ConditionType::Ready && is_invalid;
            is_invalid |= is_problem && condition.condition_type == ConditionType::Valid;
            if is_problem && !already_reported {
                notices.push(notice(&condition.reason, &condition.message));
            }
        }
        notices
    }
}

fn ignores_remote_endpoints(state: &ImportState, own: Option<&tombolo_clusterset::ClusterId>) -> bool {
    let spec = &state.import.spec;
    spec.internal_traffic_policy == LOCAL_ONLY
        && state.import.clusters.keys().any(|cluster| Some(cluster) != own)
}
