//! The egress mode of an object: `egress` of an AccessPolicy, or `outboundTrafficPolicy` of a `networking.istio.io` Sidecar.
//!
//! An object with a problem cannot relax the mode. If the mode itself cannot be read, it is `Registered`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use tombolo_traffic::Kind;
use tombolo_traffic::egress::EgressMode;
use tombolo_traffic::name::ROOT_NAMESPACE;

use super::access::problems;
use super::access_fields::{is_root, is_trial};
use super::lenient;
use crate::finding::Findings;
use crate::object::Object;
use crate::schema::{Field, Shape, applied, ignored};

/// The fields of `spec` of a Sidecar.
pub(crate) const SIDECAR_FIELDS: &[Field] = &[
    applied("workloadSelector", Shape::One(&[applied("labels", Shape::Map)])),
    applied(
        "outboundTrafficPolicy",
        Shape::One(&[
            applied("mode", Shape::Word(&["REGISTRY_ONLY", "ALLOW_ANY"])),
            ignored("egressProxy", "give the ServiceEntry an egress gateway"),
        ]),
    ),
    ignored(
        "egress",
        "pods can call every service; use access rules to restrict callers",
    ),
    ignored("ingress", "sidecars serve all ports of their pod"),
    ignored(
        "inboundConnectionPool",
        "configure circuit breaking in a TrafficPolicy or DestinationRule",
    ),
];

/// The mode that an object sets, and for which pods.
#[derive(Debug, Clone)]
pub(crate) struct EgressRule {
    pub(crate) mode: EgressMode,
    /// Otherwise it is for the object's namespace.
    pub(crate) is_for_cluster: bool,
    /// Labels that a pod must have.
    pub(crate) labels: BTreeMap<String, String>,
}

/// None if the object sets no mode.
pub(crate) fn rule(object: &Object, findings: &mut Findings) -> Option<EgressRule> {
    let rule = match object.name.kind {
        Kind::AccessPolicy => of_access_policy(object, findings),
        Kind::Sidecar => of_sidecar(object, findings),
        _ => None,
    }?;
    (rule.mode == EgressMode::Registered || !has_problems(object)).then_some(rule)
}

fn has_problems(object: &Object) -> bool {
    !problems(object, &Findings::default()).is_empty()
}

fn of_access_policy(object: &Object, findings: &mut Findings) -> Option<EgressRule> {
    let misspelt = || Some(lenient::field(&object.spec, "egress")).filter(|mode| mode.is_string());
    let mode = match object.spec.get("egress").or_else(misspelt)?.as_str() {
        Some("Any") => EgressMode::Any,
        Some("Audit") => EgressMode::Audit,
        _ => EgressMode::Registered,
    };
    if is_trial(object) {
        findings.warning(
            "spec.egress",
            "has no effect while `istio.io/dry-run` is set; use `Audit` in another policy",
        );
        return None;
    }
    if object.spec["targetRefs"]
        .as_array()
        .is_some_and(|targets| !targets.is_empty())
    {
        let effect = match mode {
            EgressMode::Registered => "holds for all pods",
            EgressMode::Any | EgressMode::Audit => "has no effect",
        };
        let text =
            format!("cannot be limited by `targetRefs`, and {effect}; move it to a policy without them");
        findings.unmet("spec.egress", text);
        if mode != EgressMode::Registered {
            return None;
        }
    }
    Some(EgressRule {
        mode,
        is_for_cluster: object.name.namespace.as_str() == ROOT_NAMESPACE,
        labels: BTreeMap::new(),
    })
}

fn of_sidecar(object: &Object, findings: &mut Findings) -> Option<EgressRule> {
    let spec = &object.spec;
    let policy = &object.spec["outboundTrafficPolicy"];
    if items(&spec["ingress"]).any(|listener| listener.get("tls").is_some()) {
        findings.unmet(
            "spec.ingress",
            "asks for TLS, which sidecars do not terminate with a certificate of the user",
        );
    }
    if policy.is_null() && !has_problems(object) {
        return None;
    }
    // REGISTRY_ONLY is the zero of Istio's enum, so an empty policy means it too.
    let mode = match policy["mode"].as_str() {
        Some("ALLOW_ANY") => EgressMode::Any,
        _ => EgressMode::Registered,
    };
    let mut hosts = items(&spec["egress"])
        .flat_map(|listener| items(&listener["hosts"]))
        .peekable();
    if mode == EgressMode::Registered && hosts.peek().is_some() && hosts.all(|host| host != "*/*") {
        let text = "does not narrow REGISTRY_ONLY: pods can call every service, and the hosts of all entries that count";
        findings.unmet("spec.egress", text);
    }
    if policy.get("egressProxy").is_some() {
        findings.unmet(
            "spec.outboundTrafficPolicy.egressProxy",
            "is not supported, so calls avoid that proxy",
        );
    }
    // A selector that cannot be read may mean every pod of the namespace.
    let labels = BTreeMap::deserialize(&spec["workloadSelector"]["labels"]).unwrap_or_default();
    Some(EgressRule {
        mode,
        is_for_cluster: is_root(&object.name.namespace) && labels.is_empty(),
        labels,
    })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
