//! How many of the pods that an AccessPolicy selects have a sidecar that enforces it.

use std::collections::BTreeSet;

use tombolo_clusterset::mesh::confirmation::{ROOT_NAMESPACE, fingerprint};
use tombolo_clusterset::{ServiceKey, ServiceName};
use tombolo_traffic::Kind;
use tombolo_traffic_api::Object;

use super::policies::status_item;
use super::store::ObjectId;
use super::{Cache, Effects, PodLabels};
use crate::api::well_known::EDGE_LABEL;
use crate::desired::policy_status::Enforcement;

impl Cache {
    /// None if `object` protects no pods.
    #[must_use]
    pub fn enforcement(&self, object: &Object) -> Option<Enforcement> {
        let protects = ["rules", "mtls", "tokens", "egress"]
            .iter()
            .any(|field| object.spec.get(field).is_some());
        if object.name.kind != Kind::AccessPolicy || !protects || object.is_for_edge() {
            return None;
        }
        let namespace = &object.name.namespace;
        let targets = object.spec["targetRefs"]
            .as_array()
            .filter(|targets| !targets.is_empty());
        let mut pods: Vec<(&ObjectId, &PodLabels)> = match targets {
            Some(targets) => {
                let names = targets
                    .iter()
                    .filter_map(|target| ServiceName::parse(target["name"].as_str()?).ok());
                let services: Vec<ServiceKey> = names
                    .map(|name| ServiceKey::new(namespace.clone(), name))
                    .collect();
                let slices = services
                    .iter()
                    .flat_map(|service| self.slices_of_service(service));
                let pods: BTreeSet<&String> = slices.flat_map(|(_, slice)| &slice.pods).collect();
                let pods = pods.into_iter().map(|pod| ObjectId::new(namespace.as_str(), pod));
                pods.filter_map(|id| self.pod_labels.get_with_id(&id)).collect()
            }
            None if namespace.as_str() == ROOT_NAMESPACE => {
                // These pods never get a sidecar.
                let pods = self.pod_labels.iter();
                pods.filter(|(id, _)| id.namespace != "kube-system" && id.namespace != namespace.as_str())
                    .collect()
            }
            None => self.pod_labels.in_namespace(namespace.as_str()).collect(),
        };
        // The pods of a Gateway have policies of their own.
        pods.retain(|(_, pod)| !pod.has(EDGE_LABEL));

        let policy = fingerprint(&object.name.to_string(), &object.spec);
        let with_sidecar = || pods.iter().filter(|(_, pod)| pod.has_sidecar());
        let unconfirmed = with_sidecar().filter(|(id, _)| self.confirmations.is_missing(id, policy));

        // A policy for the whole mesh also selects the namespaces outside it.
        let is_mesh_wide = targets.is_none() && namespace.as_str() == ROOT_NAMESPACE;
        let lacks_sidecar =
            !is_mesh_wide && pods.iter().any(|(_, pod)| !pod.has_sidecar() && !pod.opts_out());
        let restricts = object.spec.get("rules").is_some()
            || object.spec.get("tokens").is_some()
            || object.spec["egress"] == "Registered"
            || ["Strict", "EndToEnd"]
                .iter()
                .any(|mode| object.spec["mtls"] == *mode);

        Some(Enforcement {
            has_unprotected_pods: restricts && (lacks_sidecar || unconfirmed.clone().next().is_some()),
            selected: pods.len(),
            with_sidecar: with_sidecar().count(),
            unconfirmed: unconfirmed
                .map(|(id, _)| format!("{}/{}", id.namespace, id.name))
                .collect(),
        })
    }

    /// Notes that pods or endpoints of `namespace` have changed.
    pub(super) fn recount(&self, namespace: &str, effects: &mut Effects) {
        let Some(policies) = self
            .policies
            .get(&Kind::AccessPolicy)
            .filter(|_| self.has_sidecars())
        else {
            return;
        };
        let concerned = [ROOT_NAMESPACE, namespace]
            .into_iter()
            .flat_map(|namespace| policies.in_namespace(namespace));
        effects
            .recount
            .extend(concerned.filter_map(|(id, _)| status_item(Kind::AccessPolicy, id)));
    }
}
