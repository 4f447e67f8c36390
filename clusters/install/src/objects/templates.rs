//! Renders the hand-written templates of `clusters/chart` as Helm does: configuration, Services, NetworkPolicy, Deployment, node agent and edge.

mod functions;

use std::sync::LazyLock;

use gotmpl::{MissingKey, Template, TemplateError};
use serde_json::{Value, json};

use super::Object;
use crate::certificate::WebhookKey;
use crate::options::{GatewayService, InstallOptions};

/// A file of `clusters/chart/templates`.
#[derive(Debug, Clone, Copy)]
pub(super) struct File {
    name: &'static str,
    text: &'static str,
}

macro_rules! template_file {
    ($name:literal) => {
        File {
            name: $name,
            text: include_str!(concat!("../../../chart/templates/", $name)),
        }
    };
}

pub(super) const CONFIG: File = template_file!("config.yaml");
pub(super) const SERVICES: File = template_file!("services.yaml");
pub(super) const NETWORK_POLICY: File = template_file!("networkpolicy.yaml");
pub(super) const DEPLOYMENT: File = template_file!("deployment.yaml");
pub(super) const NODE_AGENT: File = template_file!("node-agent.yaml");
pub(super) const NODE_MODE: File = template_file!("node-mode.yaml");
pub(super) const EDGE: File = template_file!("edge.yaml");
pub(super) const MONITORING: File = template_file!("monitoring.yaml");
pub(super) const PROTOCOLS: File = template_file!("protocols.yaml");
pub(super) const WEBHOOK_KEY: File = template_file!("webhook-key.yaml");

/// What the templates can `include`.
static DEFINITIONS: LazyLock<gotmpl::Result<Template>> = LazyLock::new(|| {
    // The options decide about the webhook. With Helm, the version of Kubernetes does.
    const WEBHOOK: &str = r#"{{ define "tombolo.webhook" }}{{ if .Webhook }}true{{ end }}{{ end }}"#;
    const KEY: &str = r#"{{ define "tombolo.keyInCluster" }}{{ if .KeyInCluster }}true{{ end }}{{ end }}"#;
    let texts = [
        template_file!("_alerts.tpl").text,
        template_file!("_helpers.tpl").text,
        template_file!("_generated.tpl").text,
        WEBHOOK,
        KEY,
    ];
    texts.into_iter().try_fold(engine(), Template::parse)
});

/// Why a template gives no objects.
#[derive(Debug, thiserror::Error)]
#[error("cannot render the template {file} with these options: {reason}")]
pub struct RenderError {
    file: &'static str,
    reason: String,
}

impl File {
    /// The objects of this template, in their order.
    pub(super) fn render(self, options: &InstallOptions) -> Result<Vec<Object>, RenderError> {
        let error = |reason: String| RenderError {
            file: self.name,
            reason,
        };
        let text = self.execute(options).map_err(|cause| error(cause.to_string()))?;
        // An excerpt in the error could show the join token.
        let settings = serde_saphyr::options! { with_snippet: false };
        let documents: Vec<Value> = serde_saphyr::from_multiple_with_options(&text, settings)
            .map_err(|cause| error(cause.to_string()))?;
        // A template with an unmet condition renders to nothing.
        let documents = documents.into_iter().filter(|document| !document.is_null());
        let objects: Option<Vec<Object>> = documents.map(Object::from_value).collect();
        objects.ok_or_else(|| error("an object has no apiVersion, kind or name".to_owned()))
    }

    fn execute(self, options: &InstallOptions) -> gotmpl::Result<String> {
        let input = gotmpl::to_value(&json!({
            "Chart": { "AppVersion": crate::VERSION },
            "Release": { "Namespace": options.namespace },
            "Values": values(options),
            "Webhook": options.mesh && options.webhook.is_some(),
            "KeyInCluster": options.webhook == Some(WebhookKey::MadeInCluster),
        }))?;
        engine().parse(self.text)?.execute_to_string(&input)
    }
}

fn engine() -> Template {
    let include = |arguments: &[gotmpl::Value]| {
        let [name, input] = functions::exactly(arguments)?;
        let definitions = DEFINITIONS
            .as_ref()
            .map_err(|error| TemplateError::Exec(error.to_string()))?;
        Ok(definitions
            .execute_template_to_string(&name.to_string(), input)?
            .into())
    };
    functions::template()
        .func("include", include)
        .missing_key(MissingKey::Error)
}

/// The options in the format of `values.yaml`. Addresses have their canonical spelling, and unset options are null.
fn values(options: &InstallOptions) -> Value {
    let InstallOptions {
        gateway, dns, join, ..
    } = options;
    let (service, node_port) = match gateway.service {
        GatewayService::LoadBalancer => ("LoadBalancer", None),
        GatewayService::NodePort(port) => ("NodePort", port),
        GatewayService::None => ("None", None),
    };
    let internal = match &dns.internal {
        Some(internal) => {
            json!({ "enabled": true, "address": internal.address, "annotations": internal.annotations })
        }
        None => json!({ "enabled": false }),
    };
    let mut join = match (join, &options.join_by_hash) {
        (Some(join), _) => json!({ "token": join.token, "brokers": join.brokers, "replace": join.replace }),
        (None, Some(join)) => json!({ "token": null, "brokers": join.brokers, "replace": join.replace }),
        (None, None) => json!({ "token": null }),
    };
    join["root"] = json!(options.join_by_hash.as_ref().map(|join| join.root.to_string()));
    let gateway = json!({
        "service": service,
        "protocols": gateway.protocols.names(),
        "protocolsPolicy": gateway.protocols_policy,
        "profile": gateway.profile,
        "stopDelaySeconds": gateway.stop_delay_seconds,
        "drainSeconds": gateway.drain_seconds,
        "resetAfterSeconds": gateway.reset_after_seconds,
        "tunnelsMax": gateway.tunnels_max,
        "bufferMiB": gateway.buffer_mib,
        "workers": gateway.workers,
        "annotations": gateway.annotations,
        "loadBalancerClass": gateway.load_balancer_class,
        "sourceRanges": gateway.source_ranges,
        "clientRanges": gateway.client_ranges,
        "nodePort": node_port,
        "advertise": gateway.advertise,
    });

    json!({
        "cluster": options.cluster,
        "network": options.network,
        "region": options.region,
        "zone": options.zone,
        "image": options.image,
        "imagePullPolicy": options.image_pull_policy,
        "imagePullSecrets": options.image_pull_secrets,
        "replicas": options.replicas,
        "minReadySeconds": options.min_ready_seconds,
        "ipFamilies": options.ip_families.names(),
        "nodeSelector": options.node_selector,
        "tolerations": options.tolerations,
        "affinity": options.affinity,
        "requireSpread": options.require_spread,
        "priorityClassName": options.priority_class,
        "podLabels": options.pod_metadata.labels,
        "podAnnotations": options.pod_metadata.annotations,
        "localFirst": options.local_first,
        "writeExports": options.write_exports,
        "nodeNotices": options.node_notices,
        "deniedNamespaces": options.denied_namespaces,
        "brokers": options.brokers,
        "gateway": gateway,
        "dns": { "hook": dns.hook, "clusterIP": dns.cluster_ip, "upstreams": dns.upstreams, "internal": internal },
        "networkPolicy": options.network_policy,
        "monitoring": options.monitoring,
        "mesh": {
            "enabled": options.mesh,
            "istioKinds": options.istio_kinds,
            "edge": options.edge,
            "nodeAgent": options.node_agent.is_some(),
            "nodeMode": options.node_mode,
            "networkNamespaces": options.node_agent,
        },
        "resources": options.resources,
        "join": join,
    })
}
