//! The objects that run a Gateway: Service, ServiceAccount, Deployment and PodDisruptionBudget.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Deserialize;
use serde_json::{Value, json};
use tombolo_clusterset::mesh::{DISABLED, MESH_LABEL, SIDECAR_ADMIN_PORT, SIDECAR_UID, WORKERS};
use tombolo_edge_rules::GATEWAY_API;
use tombolo_edge_rules::feed::{AUDIENCE, LAUNCH_VARIABLE, Launch, PORT, TOKEN_FILE};
use tombolo_injection::parts::{identity_sources, pod_variables, security};
use tombolo_kubernetes::api::well_known::{EDGE_CONTROLLER, EDGE_LABEL, EDGE_MANAGER, HEALTH_PATH_OF};
use tombolo_traffic::gateway::GATEWAY_LABEL;

use crate::config::Config;
use crate::kinds::{ACCOUNT, BUDGET, DEPLOYMENT, GATEWAY, Kind, SERVICE};
use crate::objects::{Id, MANAGED_BY, Objects, TYPE_FROM_PARAMETERS};
use crate::parameters::{Parameters, ServiceType};
use crate::served::ServedGateway;
use crate::stored::has_earlier_load_balancer;

/// Longest value of a label.
const LABEL_MAX: usize = 63;

/// By default, a stopping pod serves so long, until balancers have noticed. kube-proxy fails their health checks at once.
const STOP_DELAY_SECONDS: u32 = 15;

/// The drain of 25 s that follows, with some reserve.
const DRAIN_SECONDS: u32 = 30;

/// What all edge pods have in common.
#[derive(Debug, Clone)]
pub(crate) struct Template {
    pub(crate) config: Config,
    /// The certificate of the controller, as PEM.
    pub(crate) certificate: String,
}

/// An object as it should be.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct DesiredObject {
    pub(crate) id: Id,
    pub(crate) value: Value,
}

/// The objects in the order of their creation.
pub(crate) fn objects(
    served: &ServedGateway,
    parameters: &Parameters,
    addresses: &[IpAddr],
    template: &Template,
    objects: &Objects,
) -> Vec<DesiredObject> {
    let metadata = metadata(served);
    let stated_type = parameters.service.kind;
    let is_of_istio = served.review.ingress.is_some();
    let stored = objects.get(SERVICE, served.namespace(), &served.name);

    // Istio's own Service may have been internal, and its Gateways do not say so.
    let needs_stated_type =
        is_of_istio && (stated_type.is_some() || !stored.is_some_and(has_earlier_load_balancer));
    let service_type = stated_type.unwrap_or(match needs_stated_type {
        true => ServiceType::ClusterIp,
        false => ServiceType::LoadBalancer,
    });

    let owner = served.review.document.as_ref().and_then(|own| {
        let uid = &objects.get(GATEWAY, served.namespace(), &own.name)?.uid;
        Some(json!([{ "apiVersion": format!("{GATEWAY_API}/v1"), "kind": "Gateway", "name": own.name, "uid": uid }]))
    });
    let desired = |kind: &'static Kind, name: &str, mut value: Value| {
        value["apiVersion"] = kind.api_version("v1").into();
        value["kind"] = kind.name.into();
        let own = &mut value["metadata"];
        *own = metadata.clone();
        (own["name"], own["namespace"]) = (name.into(), served.namespace().into());
        own["ownerReferences"] = json!(owner);
        for (key, text) in parameters.service.annotations.iter().filter(|_| kind == SERVICE) {
            own["annotations"][key] = json!(text);
        }
        if kind == SERVICE && parameters.settings().health_path.is_some() {
            own["annotations"][HEALTH_PATH_OF] = served.gateway.name.name.as_str().into();
        }
        if kind == SERVICE && needs_stated_type {
            own["annotations"][TYPE_FROM_PARAMETERS] = "true".into();
        }
        remove_nulls(&mut value);
        DesiredObject {
            id: Id::new(kind, served.namespace(), name),
            value,
        }
    };
    let selector = json!({ "matchLabels": { EDGE_LABEL: served.name } });
    let deployment = json!({
        "replicas": parameters.replicas,
        "minReadySeconds": parameters.min_ready_seconds.filter(|seconds| *seconds > 0),
        "selector": selector,
        "strategy": { "rollingUpdate": { "maxSurge": "25%", "maxUnavailable": 0 } },
        "template": { "metadata": metadata, "spec": pod(served, parameters, template, &selector) },
    });
    let budget =
        json!({ "selector": selector, "maxUnavailable": 1, "unhealthyPodEvictionPolicy": "AlwaysAllow" });
    vec![
        desired(
            SERVICE,
            &served.name,
            json!({ "spec": service(served, service_type, parameters, addresses) }),
        ),
        desired(
            ACCOUNT,
            &served.account,
            json!({ "automountServiceAccountToken": false }),
        ),
        desired(DEPLOYMENT, &served.name, json!({ "spec": deployment })),
        desired(BUDGET, &served.name, json!({ "spec": budget })),
    ]
}

/// Labels and annotations. Those of `spec.infrastructure` cannot replace those of the controller.
fn metadata(served: &ServedGateway) -> Value {
    let document = served.review.document.as_ref();
    let of_user = |field: &str| {
        let written = document.map(|own| &own.value()["spec"]["infrastructure"][field]);
        let read = written.and_then(|written| BTreeMap::<String, String>::deserialize(written).ok());
        read.unwrap_or_default()
    };
    let mut labels = of_user("labels");
    let names = match document {
        Some(own) => vec![
            (GATEWAY_LABEL, own.name.as_str()),
            (
                "gateway.networking.k8s.io/gateway-class-name",
                served.class.as_str(),
            ),
        ],
        None => {
            let selected = served.gateway.labels().iter();
            selected
                .map(|(key, value)| (key.as_str(), value.as_str()))
                .collect()
        }
    };
    let own = [
        (EDGE_LABEL, served.name.as_str()),
        (MANAGED_BY, EDGE_MANAGER),
        ("app.kubernetes.io/part-of", "tombolo"),
        (MESH_LABEL, DISABLED),
        ("sidecar.istio.io/inject", "false"),
    ];
    let all = names
        .into_iter()
        .chain(own)
        .filter(|(_, value)| value.len() <= LABEL_MAX);
    labels.extend(all.map(|(key, value)| (key.to_owned(), value.to_owned())));
    json!({ "labels": labels, "annotations": of_user("annotations") })
}

fn service(
    served: &ServedGateway,
    kind: ServiceType,
    parameters: &Parameters,
    addresses: &[IpAddr],
) -> Value {
    let ports = served.ports().into_iter().map(|(transport, port)| {
        let name = format!("{}-{port}", transport.as_str().to_ascii_lowercase());
        json!({ "name": name, "protocol": transport.as_str(), "port": port, "targetPort": port })
    });
    let own = &parameters.service;
    let mut spec = json!({
        "type": kind,
        "selector": { EDGE_LABEL: served.name },
        "ports": ports.collect::<Vec<_>>(),
        "ipFamilyPolicy": "PreferDualStack",
        "externalTrafficPolicy": (kind != ServiceType::ClusterIp).then_some(own.external_traffic_policy),
    });
    if kind == ServiceType::LoadBalancer {
        spec["loadBalancerIP"] = json!(addresses.first());
        spec["loadBalancerClass"] = json!(own.load_balancer_class);
        spec["loadBalancerSourceRanges"] = json!(own.load_balancer_source_ranges);
    }
    spec
}

/// It meets the pod security profile `restricted`. Listeners and certificates do not appear in it, so they change no pod.
fn pod(served: &ServedGateway, parameters: &Parameters, template: &Template, selector: &Value) -> Value {
    let config = &template.config;
    let launch = Launch {
        controller: format!("{EDGE_CONTROLLER}.{}.svc:{PORT}", config.namespace),
        certificate: template.certificate.clone(),
        settings: parameters.settings(),
    };
    let mut env = pod_variables();
    env.push(json!({ "name": LAUNCH_VARIABLE, "value": json!(launch).to_string() }));
    if let Some(workers) = parameters.workers {
        env.push(json!({ "name": WORKERS.variable, "value": workers.to_string() }));
    }
    let probe = |path: &str, period: u32, failures: u32| {
        json!({
            "httpGet": { "path": path, "port": SIDECAR_ADMIN_PORT },
            "periodSeconds": period, "timeoutSeconds": 3, "failureThreshold": failures,
        })
    };
    let stop_delay = parameters
        .stop_delay_seconds
        .map_or(STOP_DELAY_SECONDS, |seconds| seconds.get().into());
    let requests = json!({ "requests": { "cpu": "50m", "memory": "64Mi" } });
    let container = json!({
        "name": "edge",
        "image": config.image,
        "imagePullPolicy": config.image_pull_policy,
        "args": ["edge", "--pod"],
        "env": env,
        "ports": [{ "name": "edge-admin", "containerPort": SIDECAR_ADMIN_PORT, "protocol": "TCP" }],
        "resources": parameters.resources.as_ref().map_or(requests, |own| json!(own)),
        "startupProbe": probe("/readyz", 1, 300),
        "readinessProbe": probe("/readyz", 5, 3),
        "livenessProbe": probe("/livez", 10, 3),
        "lifecycle": { "preStop": { "sleep": { "seconds": stop_delay } } },
        "securityContext": security(SIDECAR_UID, &[]),
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [
            { "name": "tokens", "mountPath": "/var/run/secrets/tombolo.io", "readOnly": true },
            { "name": "state", "mountPath": "/var/lib/tombolo" },
        ],
    });
    let mut sources = identity_sources();
    sources.push(json!({ "serviceAccountToken": { "path": TOKEN_FILE, "audience": AUDIENCE, "expirationSeconds": 3600 } }));
    let spread = ["topology.kubernetes.io/zone", "kubernetes.io/hostname"].map(|key| {
        json!({
            "maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": selector, "matchLabelKeys": ["pod-template-hash"],
        })
    });
    // The scheduler ignores both constraints on nodes without a zone.
    let apart = json!({ "topologyKey": "kubernetes.io/hostname", "labelSelector": selector, "matchLabelKeys": ["pod-template-hash"] });
    let apart = json!({ "preferredDuringSchedulingIgnoredDuringExecution": [{ "weight": 100, "podAffinityTerm": apart }] });

    let secrets = config
        .image_pull_secrets
        .iter()
        .map(|name| json!({ "name": name }));
    json!({
        "serviceAccountName": served.account,
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "imagePullSecrets": secrets.collect::<Vec<_>>(),
        "securityContext": { "sysctls": [{ "name": "net.ipv4.ip_unprivileged_port_start", "value": "0" }] },
        "terminationGracePeriodSeconds": stop_delay + DRAIN_SECONDS,
        "priorityClassName": config.priority_class,
        "nodeSelector": parameters.node_selector,
        "tolerations": parameters.tolerations,
        "topologySpreadConstraints": spread,
        "affinity": { "podAntiAffinity": apart },
        "containers": [container],
        "volumes": [
            { "name": "tokens", "projected": { "sources": sources } },
            // In memory, because it has keys.
            { "name": "state", "emptyDir": { "medium": "Memory", "sizeLimit": "160Mi" } },
        ],
    })
}

/// A field that is null would still belong to the controller.
fn remove_nulls(value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
        fields.values_mut().for_each(remove_nulls);
    }
}
