//! `security.istio.io` PeerAuthentication: whether a workload accepts plain connections.

use std::collections::BTreeMap;

use tombolo_traffic::mtls::{Covers, ModeRule, MtlsMode};

use super::access_fields::everything;
use super::spec;
use crate::finding::Findings;
use crate::object::Object;
use crate::schema::{Field, Shape, declare_fields};

const MODES: Shape = Shape::Word(&["UNSET", "DISABLE", "PERMISSIVE", "STRICT"]);

/// The fields of `spec`.
pub(crate) const FIELDS: &[Field] = Spec::FIELDS;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    struct Spec {
        selector: Selector,
        mtls: Mode,
        port_level_mtls: BTreeMap<String, Mode>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Selector {
        match_labels: BTreeMap<String, String>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Mode {
        mode: Option<String> = MODES,
    }
}

impl Mode {
    /// None: a less exact object decides.
    fn parse(&self) -> Option<MtlsMode> {
        match self.mode.as_deref()? {
            "STRICT" => Some(MtlsMode::Strict),
            "PERMISSIVE" => Some(MtlsMode::Permissive),
            "DISABLE" => Some(MtlsMode::Disabled),
            _ => None,
        }
    }
}

/// The mTLS modes that the object sets.
pub(crate) fn modes(object: &Object, findings: &mut Findings) -> Vec<ModeRule> {
    let Some(spec) = spec::<Spec>(object, findings) else {
        return Vec::new();
    };
    let namespace = &object.name.namespace;
    let labels = spec.selector.match_labels;
    // A substitute selects pods even if it has lost all labels.
    let has_selector = !labels.is_empty() || object.is_substitute() && object.spec.get("selector").is_some();
    let covers = match has_selector {
        false => everything(namespace),
        true => Covers::Pods(Some(namespace.clone()), labels.clone(), None),
    };
    let whole = ModeRule {
        covers,
        mode: spec.mtls.parse(),
    };
    if !spec.port_level_mtls.is_empty() && !has_selector {
        findings.warning(
            "spec.portLevelMtls",
            "has no effect without `selector`, as in Istio; select the pods whose ports you mean",
        );
        return vec![whole];
    }
    let ports = spec.port_level_mtls.iter().filter_map(|(port, mode)| {
        let Ok(port) = port.parse::<u16>() else {
            let reason = "must be the number of a port at which the application listens";
            findings.problem(&format!("spec.portLevelMtls.{port}"), reason);
            return None;
        };
        let covers = Covers::Pods(Some(namespace.clone()), labels.clone(), Some(port));
        let mode = Some(mode.parse()?);
        Some(ModeRule { covers, mode })
    });
    ports.chain([whole]).collect()
}
