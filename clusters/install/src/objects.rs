//! The Kubernetes objects of an installation, in the order in which they are applied.
//!
//! Each object is written once. Objects that the options shape are templates of the chart, which `templates` renders. The others
//! are built here, and `generated` writes them into the chart.

mod access;
mod crds;
mod generated;
mod security;
mod sidecars;
mod templates;

use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use tombolo_clusterset::mesh::node_mode::{NODE_AGENT_ACCOUNT, OBJECT_NAME};
use tombolo_clusterset::mesh::{MESH_SERVICE, SETTINGS_CONFIG_MAP};
use tombolo_injection::Sidecar;
use tombolo_kubernetes::api::well_known::{EDGE_CONTROLLER, LEASE, RELEASED_PORTS, STATE_CONFIG_MAP};

pub(crate) use access::AGENT_ACCOUNT;
pub use access::installer_objects;
pub use crds::{crds, is_ours as is_our_crd};
pub use generated::generated_templates;
pub(crate) use security::{container_security, pod_security};
pub use sidecars::FIRST_MINOR_WITH_POLICY;
pub use tombolo_clusterset::mesh::node_mode::node_agent_namespace;
pub use tombolo_injection::parts::{RULES, SIDECAR};

pub(crate) use sidecars::webhook::secret as webhook_secret;
pub(crate) use sidecars::{
    POD_SECURITY, POLICY as SIDECAR_POLICY, WEBHOOK_DOMAIN, WEBHOOK_SECRET, policy_names,
};
pub use templates::RenderError;

pub use crate::object::{FIELD_MANAGER, NAME, Object};

use crate::certificate::WebhookKey;
use crate::load_balancer::READINESS_GATES;
use crate::options::InstallOptions;
use sidecars::Injection;

/// The Secret with the join token.
pub const JOIN_SECRET: &str = "tombolo-join";
/// The Secret with the cluster's identity, written by the agent.
pub const IDENTITY_SECRET: &str = "tombolo-identity";
/// The ConfigMap with the options of `join`, for `upgrade`.
pub const OPTIONS_CONFIG_MAP: &str = "tombolo-install";
/// Its key.
pub const OPTIONS_KEY: &str = "values.yaml";
/// The Service in front of the gateways.
pub const GATEWAY_SERVICE: &str = "tombolo-gateway";
/// The Service in front of the DNS servers.
pub const DNS_SERVICE: &str = "tombolo-dns";
/// The Service in front of all DNS servers, also those in pods that are not ready.
pub const DNS_FALLBACK_SERVICE: &str = "tombolo-dns-fallback";
/// The DaemonSet of the node agents, and its ResourceQuota.
pub const NODE_AGENT: &str = "tombolo-node-agent";

/// All objects of an installation. Each one follows the objects that it needs. The [definitions](crate::istio::definitions) of
/// Istio's kinds are not among them, because applying them would replace those of Istio.
///
/// # Errors
/// [`RenderError`] if an option has characters that YAML does not allow.
pub fn objects(options: &InstallOptions) -> Result<Vec<Object>, RenderError> {
    let own_namespace = options.namespace.as_str();
    let mut all = Vec::new();
    if options.create_namespace {
        all.push(namespace(options));
    }
    all.extend(crds());
    all.extend(access::agent(own_namespace, options.write_exports));
    if options.node_mode {
        all.extend(templates::NODE_MODE.render(options)?);
        all.extend(access::node_mode(own_namespace));
    }
    all.extend(templates::CONFIG.render(options)?);
    let webhook = options.webhook.as_ref().filter(|_| options.mesh);
    match webhook {
        Some(WebhookKey::Given(certificate)) => all.push(webhook_secret(own_namespace, certificate)),
        Some(WebhookKey::MadeInCluster) => {
            all.extend(access::webhook_key(own_namespace));
            all.extend(templates::WEBHOOK_KEY.render(options)?);
        }
        None => {}
    }
    all.extend(templates::SERVICES.render(options)?);
    all.extend(templates::NETWORK_POLICY.render(options)?);
    all.extend(templates::DEPLOYMENT.render(options)?);
    all.extend(templates::NODE_AGENT.render(options)?);
    if options.edge {
        all.extend(access::edge(own_namespace));
    }
    all.extend(templates::EDGE.render(options)?);
    if options.mesh {
        let injection = Injection {
            namespace: own_namespace,
            istio_kinds: options.istio_kinds,
            node_mode: options.node_mode,
            sidecar: Sidecar {
                version: crate::VERSION,
                image: &options.image,
                image_pull_policy: &options.image_pull_policy,
                cpu: &options.resources.sidecar.cpu,
                memory: &options.resources.sidecar.memory,
                cpu_limit: &options.resources.sidecar.cpu_limit,
                memory_limit: &options.resources.sidecar.memory_limit,
                node_agent: options.node_agent.is_some(),
            },
        };
        all.extend(sidecars::policies(&injection, webhook));
    }
    all.extend(templates::MONITORING.render(options)?);
    Ok(all)
}

/// The objects of the chart, for tools that may apply them on the client's side.
///
/// # Errors
/// As [`objects`].
pub fn manifests(options: &InstallOptions) -> Result<Vec<Object>, RenderError> {
    Ok([objects(options)?, templates::PROTOCOLS.render(options)?].concat())
}

/// What [`manifests`] adds to [`objects`], by name.
pub(crate) fn protocols_policy_names() -> [Object; 2] {
    validating_policy_names("tombolo-protocols")
}

/// The objects that make the key of the webhook in the cluster, in the order for deleting.
fn webhook_key_names(namespace: &str) -> Vec<Object> {
    let mut all = vec![Object::named(
        "apps/v1",
        "Deployment",
        Some(namespace),
        access::WEBHOOK_KEY_ACCOUNT,
    )];
    all.extend(access::webhook_key(namespace));
    all.extend(validating_policy_names(access::WEBHOOK_KEY_ACCOUNT));
    all
}

fn validating_policy_names(name: &str) -> [Object; 2] {
    ["ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"]
        .map(|kind| Object::named("admissionregistration.k8s.io/v1", kind, None, name))
}

/// The ConfigMap with the options for the next `upgrade`. Not used with Helm, which stores its own values.
#[must_use]
pub fn options_config_map(options: &InstallOptions, stored_options: &str) -> Object {
    Object::new(&ConfigMap {
        metadata: meta(Some(options.namespace.as_str()), OPTIONS_CONFIG_MAP, None),
        data: Some([(OPTIONS_KEY.to_owned(), stored_options.to_owned())].into()),
        ..ConfigMap::default()
    })
}

/// All objects that any options can create, by name, in the order of [`objects`]. Used for deleting. Those of
/// [`policy_names`] are left out, because not every cluster knows their kinds.
#[must_use]
pub(crate) fn all_object_names(namespace: &str) -> Vec<Object> {
    const RBAC: &str = "rbac.authorization.k8s.io/v1";
    let own_namespace = Some(namespace);
    let account = AGENT_ACCOUNT;
    let named = Object::named;
    let internal = |protocol: &str| format!("{DNS_SERVICE}-internal-{protocol}");
    let mut all = vec![named("v1", "Namespace", None, namespace)];
    all.extend(crds());
    all.extend([
        named("v1", "ServiceAccount", own_namespace, account),
        named(RBAC, "ClusterRole", None, account),
        named(RBAC, "ClusterRoleBinding", None, account),
        named(RBAC, "Role", own_namespace, account),
        named(RBAC, "RoleBinding", own_namespace, account),
        named("v1", "ConfigMap", own_namespace, NAME),
        named("v1", "ConfigMap", own_namespace, OPTIONS_CONFIG_MAP),
        // Created by the agent.
        named("v1", "ConfigMap", own_namespace, RELEASED_PORTS),
        named("v1", "ConfigMap", own_namespace, SETTINGS_CONFIG_MAP),
        named("v1", "ConfigMap", own_namespace, STATE_CONFIG_MAP),
        named("coordination.k8s.io/v1", "Lease", own_namespace, LEASE),
        named("v1", "Secret", own_namespace, JOIN_SECRET),
        named("v1", "Service", own_namespace, GATEWAY_SERVICE),
        named("v1", "Service", own_namespace, DNS_SERVICE),
        named("v1", "Service", own_namespace, DNS_FALLBACK_SERVICE),
        named("v1", "Service", own_namespace, MESH_SERVICE),
        named("v1", "Service", own_namespace, &internal("udp")),
        named("v1", "Service", own_namespace, &internal("tcp")),
        named("networking.k8s.io/v1", "NetworkPolicy", own_namespace, NAME),
        priority_class(NAME),
        named("policy/v1", "PodDisruptionBudget", own_namespace, NAME),
        named("apps/v1", "Deployment", own_namespace, NAME),
    ]);
    all
}

/// A PriorityClass, by name.
pub(crate) fn priority_class(name: &str) -> Object {
    Object::named("scheduling.k8s.io/v1", "PriorityClass", None, name)
}

/// The further objects of node mode by name, in the order for deleting: a permission goes before the policy that limits it.
pub(crate) fn node_mode_names(namespace: &str) -> Vec<Object> {
    let of_agents = node_agent_namespace(namespace);
    let mut all = vec![Object::named(
        "v1",
        "ServiceAccount",
        Some(&of_agents),
        NODE_AGENT_ACCOUNT,
    )];
    all.extend(access::node_mode(namespace));
    // Created by the agent.
    all.push(Object::named("v1", "ConfigMap", Some(&of_agents), OBJECT_NAME));
    all.push(Object::named("v1", "Secret", Some(namespace), OBJECT_NAME));
    all.extend(validating_policy_names(OBJECT_NAME));
    all
}

/// The objects of the node agents by name, in the order of [`objects`].
pub(crate) fn node_agent_names(namespace: &str) -> [Object; 3] {
    let namespace = node_agent_namespace(namespace);
    [
        Object::named("v1", "Namespace", None, &namespace),
        Object::named("v1", "ResourceQuota", Some(&namespace), NODE_AGENT),
        Object::named("apps/v1", "DaemonSet", Some(&namespace), NODE_AGENT),
    ]
}

/// The objects of the edge controller by name, in the order of [`objects`].
pub(crate) fn edge_names(namespace: &str) -> Vec<Object> {
    const ADMISSION: &str = "admissionregistration.k8s.io/v1";
    let own = |api_version, kind| Object::named(api_version, kind, Some(namespace), EDGE_CONTROLLER);
    let mut all = access::edge(namespace);
    all.extend([
        Object::named(ADMISSION, "ValidatingAdmissionPolicy", None, EDGE_CONTROLLER),
        Object::named(
            ADMISSION,
            "ValidatingAdmissionPolicyBinding",
            None,
            EDGE_CONTROLLER,
        ),
        // Created by the controller.
        own("v1", "Secret"),
        own("coordination.k8s.io/v1", "Lease"),
        own("v1", "Service"),
        own("apps/v1", "Deployment"),
    ]);
    all
}

/// The Namespace of an installation.
#[must_use]
pub fn namespace(options: &InstallOptions) -> Object {
    member_namespace(
        options.namespace.as_str(),
        options.gateway.load_balancer_class.as_deref(),
    )
}

/// The Namespace for gateways behind a load balancer of `class`.
fn member_namespace(name: &str, class: Option<&str>) -> Object {
    let mut namespace = restricted_namespace(name);

    if let Some((_, label)) = READINESS_GATES
        .into_iter()
        .find(|(known, _)| class == Some(known))
    {
        namespace.value["metadata"]["labels"][label] = "enabled".into();
    }
    namespace
}

/// A Namespace that enforces the pod security profile `restricted`.
pub(crate) fn restricted_namespace(name: &str) -> Object {
    let mut meta = meta(None, name, None);
    let profile = (
        "pod-security.kubernetes.io/enforce".to_owned(),
        "restricted".to_owned(),
    );
    meta.labels.get_or_insert_default().extend([profile]);
    Object::new(&Namespace {
        metadata: meta,
        ..Namespace::default()
    })
}

/// Metadata with the recommended labels, except `app.kubernetes.io/managed-by`: Helm sets it for its objects,
/// and the agent for derived objects.
pub(crate) fn meta(namespace: Option<&str>, name: &str, component: Option<&str>) -> ObjectMeta {
    let labels = [
        ("app.kubernetes.io/name", Some(NAME)),
        ("app.kubernetes.io/part-of", Some(NAME)),
        ("app.kubernetes.io/version", Some(crate::VERSION)),
        ("app.kubernetes.io/component", component),
    ];
    ObjectMeta {
        name: Some(name.to_owned()),
        namespace: namespace.map(str::to_owned),
        labels: Some(
            labels
                .into_iter()
                .filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned())))
                .collect(),
        ),
        ..ObjectMeta::default()
    }
}

/// Metadata of a pod without a Deployment.
pub(crate) fn pod_meta(namespace: &str, name: &str, component: &str) -> ObjectMeta {
    meta(Some(namespace), name, Some(component))
}

/// Label selector for the pods of the Deployment.
pub(crate) fn selector() -> std::collections::BTreeMap<String, String> {
    [
        ("app.kubernetes.io/name", NAME),
        ("app.kubernetes.io/component", "cluster"),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()))
    .into()
}

#[cfg(test)]
mod tests;
