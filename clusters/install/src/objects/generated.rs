//! Writes the templates of the charts whose objects are built in Rust, because other code uses their parts too.

use data_encoding::BASE64;
use serde_saphyr::ser::Error;
use serde_saphyr::to_string;
use tombolo_clusterset::mesh::DISABLED;
use tombolo_clusterset::mesh::node_mode::NODE;
use tombolo_injection::Sidecar;

use super::sidecars::{FIRST_MINOR_WITH_POLICY, Injection, mutating, node_mode, validating, webhook};
use super::{access, container_security, member_namespace, meta, pod_security, selector};
use crate::certificate::{WebhookCertificate, WebhookKey};
use crate::istio;
use crate::load_balancer::READINESS_GATES;
use crate::options::ISTIO_KINDS_NEED_THE_MESH;
use crate::yaml::documents;

const HEADER: &str = "{{- /* Written by `cargo run -p tombolo-install --example chart`; change the code, not this file. */}}\n";
const RBAC_HEADER: &str = "{{- /* `tombolo install --explain-rbac` says why each rule is there. */}}\n";

const NAMESPACE: &str = "{{ .Release.Namespace }}";
const ISTIO_KINDS: &str = "if .Values.mesh.istioKinds";
/// `helm upgrade --reuse-values` leaves a new value unset.
const WRITE_EXPORTS: &str = "if ne .Values.writeExports false";
const NODE_AGENT: &str = "if .Values.mesh.nodeAgent";
const NODE_MODE: &str = "if .Values.mesh.nodeMode";
const NODE_MODE_WEBHOOKS: &str = "NODE_MODE_WEBHOOKS\n";
const NODE_MODE_POLICY: &str = "NODE_MODE_POLICY\n";
const KEY_IN_CLUSTER: &str = r#"if include "tombolo.keyInCluster" ."#;

/// The path below `clusters/` and the text of each generated file.
///
/// # Errors
/// Never: the objects have string keys and finite numbers.
pub fn generated_templates() -> Result<[(&'static str, String); 8], Error> {
    let of_agent = |write_exports| documents(&access::agent(NAMESPACE, write_exports));
    let rbac = variants(WRITE_EXPORTS, &of_agent(false)?, &of_agent(true)?);
    let of_edge = block("if .Values.mesh.edge", &documents(&access::edge(NAMESPACE))?);
    let of_key = block(KEY_IN_CLUSTER, &documents(&access::webhook_key(NAMESPACE))?);
    let of_node_mode = block(NODE_MODE, &documents(&access::node_mode(NAMESPACE))?);
    let of_drills = block(
        "if .Values.drills",
        &documents(&access::scheduled_drills(NAMESPACE))?,
    );
    let with_istio_kinds = |node_agent| -> Result<String, Error> {
        Ok(variants(
            ISTIO_KINDS,
            &sidecars(false, node_agent)?,
            &sidecars(true, node_agent)?,
        ))
    };
    let files = [
        ("chart/templates/_alerts.tpl", alerts()),
        ("chart/templates/_generated.tpl", definitions()?),
        ("chart/templates/istio-kinds.yaml", istio_kinds()?),
        (
            "chart/templates/namespace.yaml",
            block("if .Values.createNamespace", &namespace()?),
        ),
        (
            "chart/templates/rbac.yaml",
            format!("{RBAC_HEADER}{rbac}{of_edge}{of_key}{of_node_mode}"),
        ),
        (
            "chart/templates/sidecars.yaml",
            with_node_mode(&variants(
                NODE_AGENT,
                &with_istio_kinds(false)?,
                &with_istio_kinds(true)?,
            ))?,
        ),
        ("broker-chart/templates/_generated.tpl", definitions()?),
        (
            "broker-chart/templates/rbac.yaml",
            format!(
                "{RBAC_HEADER}{}{of_drills}",
                documents(&access::broker_chart(NAMESPACE))?
            ),
        ),
    ];
    // The version occurs only where it is meant.
    let finish = |text: String| {
        format!(
            "{HEADER}{}",
            text.replace(crate::VERSION, "{{ .Chart.AppVersion }}")
        )
    };
    Ok(files.map(|(name, text)| (name, finish(text))))
}

/// Helm must leave the templates of Prometheus alone.
fn alerts() -> String {
    let rules = include_str!("../../../observability/prometheus/alerts.yaml");
    block(
        "define \"tombolo.alerts\" -",
        &rules.replace("{{", r#"{{ "{{" }}"#),
    )
}

fn namespace() -> Result<String, Error> {
    const LABELS: &str = "  labels:\n";
    let gates = READINESS_GATES.map(|(class, label)| {
        let has_class = format!(r#"if eq (default "" .Values.gateway.loadBalancerClass) "{class}""#);
        block(&has_class, &format!("    {label}: enabled\n"))
    });

    Ok(documents([&member_namespace(NAMESPACE, None)])?
        .replace(LABELS, &format!("{LABELS}{}", gates.concat())))
}

/// The parts that hand-written templates have in common with the objects of brokers and probes.
fn definitions() -> Result<String, Error> {
    let parts = [
        ("labels", to_string(&meta(None, "", None).labels)?),
        ("selector", to_string(&selector())?),
        ("podSecurity", to_string(&pod_security())?),
        ("containerSecurity", to_string(&container_security())?),
    ];
    let define = |(name, text): (&str, String)| block(&format!("define \"tombolo.{name}\" -"), &text);
    Ok(parts.map(define).concat())
}

/// The definitions of Istio's kinds that the cluster lacks. They are hooks, so that they belong to no release: Helm never changes or
/// deletes them. `lookup` finds nothing without a cluster, as in `helm template` and Argo CD. Then none is rendered, because it might
/// replace that of Istio.
fn istio_kinds() -> Result<String, Error> {
    let mut absent = String::new();
    for mut definition in istio::definitions() {
        definition.value["metadata"]["annotations"]["helm.sh/hook"] = "pre-install,pre-upgrade".into();
        let lookup = format!(
            "lookup {:?} {:?} \"\" {:?}",
            definition.api_version, definition.kind, definition.name
        );
        absent += &block(&format!("if not ({lookup})"), &documents([&definition])?);
    }
    let refusal = format!("{{{{- fail \"mesh.istioKinds: {ISTIO_KINDS_NEED_THE_MESH}\" }}}}\n");
    let blocks = [
        block("if not .Values.mesh.enabled", &refusal),
        block(r#"if lookup "v1" "Namespace" "" "kube-system""#, &absent),
    ];
    Ok(block(ISTIO_KINDS, &blocks.concat()))
}

fn injection(istio_kinds: bool, node_agent: bool) -> Injection<'static> {
    Injection {
        namespace: NAMESPACE,
        istio_kinds,
        node_mode: false,
        sidecar: Sidecar {
            version: crate::VERSION,
            image: "{{ .Values.image }}",
            image_pull_policy: "{{ .Values.imagePullPolicy }}",
            cpu: "{{ .Values.resources.sidecar.cpu }}",
            memory: "{{ .Values.resources.sidecar.memory }}",
            cpu_limit: "{{ .Values.resources.sidecar.cpuLimit }}",
            memory_limit: "{{ .Values.resources.sidecar.memoryLimit }}",
            node_agent,
        },
    }
}

/// Replaces the lines that [`sidecars`] has left for node mode. Its parts are the same in all variants.
fn with_node_mode(sidecars: &str) -> Result<String, Error> {
    const CLIENT: &str = "  clientConfig:\n";
    let injection = injection(false, true);
    let bundle = block("if $key", "    caBundle: {{ $certificate }}\n");
    let webhooks = to_string(&node_mode::webhooks(&injection, &WebhookKey::MadeInCluster).to_vec())?;
    let webhooks = webhooks.replace(CLIENT, &format!("{CLIENT}{bundle}"));
    let policy = documents(&node_mode::policy(&injection))?;

    // Where a selector excepts `disabled` from sidecars, it excepts node mode too.
    let with_exception = |line: &str| match line.trim().strip_prefix("- ") {
        Some(DISABLED) => line.to_owned() + &block(NODE_MODE, &line.replace(DISABLED, NODE)),
        _ => line.to_owned(),
    };

    Ok(
        String::from_iter(sidecars.split_inclusive('\n').map(with_exception))
            .replace(NODE_MODE_WEBHOOKS, &block(NODE_MODE, &webhooks))
            .replace(NODE_MODE_POLICY, &block(NODE_MODE, &policy)),
    )
}

/// The policies and the webhook.
fn sidecars(istio_kinds: bool, node_agent: bool) -> Result<String, Error> {
    let injection = injection(istio_kinds, node_agent);
    // These texts occur nowhere else in Base64.
    let certificate = WebhookCertificate {
        certificate: "certificate".to_owned(),
        key: "key".to_owned(),
    };
    let encoded = |text: &String| BASE64.encode(text.as_bytes());
    let secret = documents([&webhook::secret(NAMESPACE, &certificate)])?;
    let configuration = documents(&mutating(
        &injection,
        Some(&WebhookKey::Given(certificate.clone())),
    ))?;
    let bundle = format!("    caBundle: {}\n", encoded(&certificate.certificate));
    let webhook = [
        block("if $key", &secret),
        configuration.replace(&bundle, &block("if $key", &bundle)),
        NODE_MODE_WEBHOOKS.to_owned(),
    ]
    .concat()
    .replace(&encoded(&certificate.certificate), "{{ $certificate }}")
    .replace(&encoded(&certificate.key), "{{ $key }}");
    let policy = documents(&mutating(&injection, None))? + NODE_MODE_POLICY;
    let needs_webhook = format!(
        "if and .Values.mesh.enabled (semverCompare \"<1.{FIRST_MINOR_WITH_POLICY}-0\" .Capabilities.KubeVersion.Version) -"
    );
    let blocks = [
        block("define \"tombolo.webhook\"", &block(&needs_webhook, "true\n")),
        block(
            "define \"tombolo.keyInCluster\"",
            &block(HAS_NO_CLUSTER, "true\n"),
        ),
        block(
            "if include \"tombolo.webhook\" .",
            &format!("{CERTIFICATE}{webhook}{{{{- else if .Values.mesh.enabled }}}}\n{policy}"),
        ),
        block("if .Values.mesh.enabled", &documents(&validating(&injection))?),
    ];
    Ok(blocks.concat())
}

/// A template that gives `with` if `condition` holds, and else `without`. It has their longest common sequence of lines only once.
fn variants(condition: &str, without: &str, with: &str) -> String {
    let [without, with] = [without, with].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());
    // The number of common lines from each pair of positions on.
    let mut common = vec![vec![0_usize; with.len() + 1]; without.len() + 1];
    for a in (0..without.len()).rev() {
        for b in (0..with.len()).rev() {
            common[a][b] = if without[a] == with[b] {
                common[a + 1][b + 1] + 1
            } else {
                common[a + 1][b].max(common[a][b + 1])
            };
        }
    }
    let difference = |without: &[&str], with: &[&str]| match (without.concat(), with.concat()) {
        (without, with) if !without.is_empty() => {
            block(condition, &format!("{with}{{{{- else }}}}\n{without}"))
        }
        (_, with) if !with.is_empty() => block(condition, &with),
        _ => String::new(),
    };
    let mut text = String::new();
    let mut written = (0, 0);
    let mut a = 0;
    let mut b = 0;
    while a < without.len() && b < with.len() {
        if without[a] == with[b] {
            text += &difference(&without[written.0..a], &with[written.1..b]);
            text += with[b];
            a += 1;
            b += 1;
            written = (a, b);
        } else if common[a + 1][b] >= common[a][b + 1] {
            a += 1;
        } else {
            b += 1;
        }
    }
    text + &difference(&without[written.0..], &with[written.1..])
}

/// `lines` between `action` and its `end`. A `-` at the end of the action removes the line break that follows.
fn block(action: &str, lines: &str) -> String {
    let space = if action.ends_with('-') { "" } else { " " };
    format!("{{{{- {action}{space}}}}}\n{lines}{{{{- end }}}}\n")
}

/// `lookup` finds nothing without a cluster, so each rendering would make another key.
const HAS_NO_CLUSTER: &str =
    r#"if and (include "tombolo.webhook" .) (not (lookup "v1" "Namespace" "" "kube-system")) -"#;

/// Reads the certificate of the installed release, or makes one like [`WebhookCertificate::new`]. 100 years are almost the longest
/// time that Helm can compute.
const CERTIFICATE: &str = r#"{{- $installed := (lookup "v1" "Secret" .Release.Namespace "tombolo-webhook").data | default dict }}
{{- $certificate := get $installed "tls.crt" }}
{{- $key := get $installed "tls.key" }}
{{- if not (or (and $certificate $key) (include "tombolo.keyInCluster" .)) }}
{{- $name := printf "tombolo-mesh.%s.svc" .Release.Namespace }}
{{- $made := genSelfSignedCertWithKey "tombolo-mesh" nil (list $name) 36500 (genPrivateKey "ecdsa") }}
{{- $certificate = b64enc $made.Cert }}
{{- $key = b64enc $made.Key }}
{{- end }}
"#;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn generated_templates_are_up_to_date() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (name, text) in generated_templates().unwrap() {
            assert!(
                std::fs::read_to_string(folder.join(name)).unwrap() == text,
                "{name} is out of date; run `cargo run -p tombolo-install --example chart`"
            );
        }
    }
}
