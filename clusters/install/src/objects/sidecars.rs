//! Admission policies that add a sidecar to pods. The API server evaluates them itself.
//!
//! 1. A MutatingAdmissionPolicy adds the [`parts`] of a sidecar to pods that are requested to have one. Before Kubernetes 1.36, a
//!    [`webhook`] does it.
//! 2. A ValidatingAdmissionPolicy refuses requested pods without a sidecar and says why: see [`refusals`].
//!
//! Both skip the same pods. Of the user's own fields, only [`tcp_probes`] change. A pod that is created with the sidecar of another
//! cluster or version gets a new one.
//!
//! A pod never gets a sidecar beside that of Istio. The API server calls Istio's webhook before Tombolo's, because it orders them by
//! name. But it evaluates policies before all webhooks, and once more after them. Then the policy takes its sidecar out again.

mod cel;
pub(super) mod node_mode;
mod refusals;
mod tcp_probes;
pub(super) mod webhook;

use serde_json::{Value, json};
use tombolo_clusterset::mesh::node_mode::NODE;
use tombolo_clusterset::mesh::{
    CPU_ANNOTATION, CPU_LIMIT_ANNOTATION, DISABLED, ENABLED, MEMORY_ANNOTATION, MEMORY_LIMIT_ANNOTATION,
    MESH_LABEL, SETTINGS_CONFIG_MAP, SETTINGS_KEY, SETTINGS_VARIABLE, SIDECAR_LABEL,
};
use tombolo_injection::Sidecar;
use tombolo_injection::parts::SIDECAR;
use tombolo_injection::parts::{Addition, PodValues, RULES, VOLUMES, label_path, parents, parts};

use super::{Object, meta};
use crate::certificate::WebhookKey;
use crate::istio;
use cel::{computed, expression, quoted};
use refusals::{refusals, without_sidecar};
pub(crate) use webhook::{WEBHOOK_DOMAIN, WEBHOOK_SECRET};

/// The first minor version of Kubernetes with MutatingAdmissionPolicy in `admissionregistration.k8s.io/v1`.
pub const FIRST_MINOR_WITH_POLICY: u32 = 36;
/// Name of both policies and of the webhook's configuration.
pub(crate) const POLICY: &str = "tombolo-sidecar";
const API_VERSION: &str = "admissionregistration.k8s.io/v1";
/// Label with the pod security level of a namespace.
pub(crate) const POD_SECURITY: &str = "pod-security.kubernetes.io/enforce";
/// Levels that forbid the capability NET_ADMIN (`k8s.io/pod-security-admission`, `check_capabilities_baseline.go`).
const FORBIDDING_LEVELS: [&str; 2] = ["baseline", "restricted"];

/// What the policies need to know.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Injection<'a> {
    /// Namespace of Tombolo.
    pub(crate) namespace: &'a str,
    /// Whether Istio's labels request sidecars and except pods.
    pub(crate) istio_kinds: bool,
    /// Whether new pods in node mode get an init container.
    pub(crate) node_mode: bool,
    pub(crate) sidecar: Sidecar<'a>,
}

impl Injection<'_> {
    fn groups(&self) -> impl Iterator<Item = Group> {
        let is_wanted = |group: &Group| self.istio_kinds || !matches!(group, Group::Istio);
        GROUPS.into_iter().filter(is_wanted)
    }

    /// The conditions for pods that can get a sidecar. `sidecars` is the one about those that they have.
    fn injectable(&self, sidecars: Value) -> Vec<Value> {
        let refusals = refusals().into_iter();
        let not_refused = refusals.map(|refusal| condition(refusal.name, format!("!({})", refusal.applies)));
        self.not_skipped().chain([sidecars]).chain(not_refused).collect()
    }

    /// The conditions for pods of a [`Group`] that need a sidecar.
    fn not_skipped(&self) -> impl Iterator<Item = Value> {
        let not_excepted = self
            .istio_kinds
            .then(|| condition("not-excepted", is_not_excepted()));
        not_excepted
            .into_iter()
            .chain([condition("supported", IS_SUPPORTED.to_owned())])
    }
}

/// Which pods are requested to have a sidecar. No pod is in two groups.
#[derive(Debug, Clone, Copy)]
enum Group {
    /// The pods of labelled namespaces, without excepted ones.
    Namespaces,
    /// Labelled pods of other namespaces.
    Pods,
    /// The pods of namespaces with Istio's label, unless Tombolo's label of the pod or the namespace decides.
    Istio,
}

const GROUPS: [Group; 3] = [Group::Namespaces, Group::Pods, Group::Istio];

impl Group {
    fn name(self) -> &'static str {
        match self {
            Self::Namespaces => "namespaces",
            Self::Pods => "pods",
            Self::Istio => "istio",
        }
    }

    /// Name of the bindings.
    fn binding(self) -> String {
        format!("{POLICY}-{}", self.name())
    }

    /// The `matchResources` of a binding.
    fn selectors(self, injection: &Injection<'_>) -> Value {
        let label = |operator: &str, values: &[&str]| json!({ "key": MESH_LABEL, "operator": operator, "values": values });
        let no_sidecar: &[&str] = if injection.node_mode {
            &[DISABLED, NODE]
        } else {
            &[DISABLED]
        };
        let (mut namespace, pod) = match self {
            Self::Namespaces => (vec![label("In", &[ENABLED])], label("NotIn", no_sidecar)),
            Self::Pods => (vec![label("NotIn", &[ENABLED])], label("In", &[ENABLED])),
            Self::Istio => {
                let requested =
                    json!({ "key": istio::INJECTION_LABEL, "operator": "In", "values": [ENABLED] });
                let undecided = label("NotIn", &[&[ENABLED], no_sidecar].concat());
                (vec![requested, undecided.clone()], undecided)
            }
        };
        namespace.push(json!({
            "key": "kubernetes.io/metadata.name",
            "operator": "NotIn",
            "values": ["kube-system", injection.namespace],
        }));
        json!({
            "namespaceSelector": { "matchExpressions": namespace },
            "objectSelector": { "matchExpressions": [pod] },
        })
    }
}

/// What adds a sidecar to pods: a webhook with this key, or a policy with its bindings.
pub(super) fn mutating(injection: &Injection<'_>, webhook: Option<&WebhookKey>) -> Vec<Object> {
    if let Some(key) = webhook {
        let of_node_mode = injection.node_mode.then(|| node_mode::webhooks(injection, key));
        return vec![webhook::configuration(
            injection,
            key,
            of_node_mode.into_iter().flatten(),
        )];
    }
    let bindings = injection.groups().map(|group| mutating_binding(injection, group));
    let of_node_mode = node_mode::policy(injection)
        .into_iter()
        .filter(|_| injection.node_mode);
    [mutating_policy(injection)]
        .into_iter()
        .chain(bindings)
        .chain(of_node_mode)
        .collect()
}

/// What refuses pods without a sidecar.
pub(super) fn validating(injection: &Injection<'_>) -> Vec<Object> {
    let bindings = injection
        .groups()
        .map(|group| validating_binding(injection, group));
    [validating_policy(injection)]
        .into_iter()
        .chain(bindings)
        .collect()
}

/// All of these objects. Pods get sidecars before they are refused without one.
pub(crate) fn policies(injection: &Injection<'_>, webhook: Option<&WebhookKey>) -> Vec<Object> {
    [mutating(injection, webhook), validating(injection)].concat()
}

/// The objects of [`policies`] by name, and those for the key of the webhook.
pub(crate) fn policy_names(namespace: &str) -> Vec<Object> {
    let mut all = super::webhook_key_names(namespace);
    for kind in ["ValidatingAdmissionPolicy", "MutatingAdmissionPolicy"] {
        all.push(named(kind, POLICY));
        all.extend(GROUPS.map(|group| named(&format!("{kind}Binding"), &group.binding())));
    }
    all.extend(node_mode::names());
    all.push(named("MutatingWebhookConfiguration", POLICY));
    all.push(Object::named("v1", "Secret", Some(namespace), WEBHOOK_SECRET));
    all
}

/// An object of [`API_VERSION`].
fn named(kind: &str, name: &str) -> Object {
    Object::named(API_VERSION, kind, None, name)
}

/// The `matchResources` for pods that get a sidecar.
fn mutating_selectors(group: Group, injection: &Injection<'_>) -> Value {
    let mut selectors = group.selectors(injection);
    if injection.sidecar.node_agent {
        return selectors;
    }
    // The pod security admission would refuse these pods without naming the label that requests the sidecar.
    if let Some(expressions) = selectors["namespaceSelector"]["matchExpressions"].as_array_mut() {
        expressions.push(json!({ "key": POD_SECURITY, "operator": "NotIn", "values": FORBIDDING_LEVELS }));
    }
    selectors
}

fn mutating_policy(injection: &Injection<'_>) -> Object {
    let has_own = has_sidecar();
    let has_istios = has_sidecar_of_istio();
    let has_current = has_current_sidecar(injection.sidecar.version);
    let needs_change = condition(
        "no-current-sidecar-or-two",
        format!("{has_istios} ? {has_own} : !({has_current})"),
    );
    let mut conditions = injection.injectable(needs_change);
    // Probes come first, because the other operations change the indexes of containers.
    let patch = format!(
        "{has_istios} ? variables.removal.map(path, {REMOVE}) :\n{} +\nvariables.removal.map(path, {REMOVE}) +\n{}",
        tcp_probes::patch("variables.tcpProbes"),
        patch(&injection.sidecar)
    );
    conditions.push(condition(
        "settings",
        format!("{} in params.?data.orValue({{}})", quoted(SETTINGS_KEY)),
    ));
    object(
        "MutatingAdmissionPolicy",
        POLICY,
        "spec",
        json!({
            "paramKind": { "apiVersion": "v1", "kind": "ConfigMap" },
            "matchConstraints": { "resourceRules": new_pods() },
            "matchConditions": conditions,
            "failurePolicy": "Fail",
            // Another policy or webhook may have removed the sidecar, or added that of Istio.
            "reinvocationPolicy": "IfNeeded",
            "variables": [
                { "name": "probes", "expression": PROBES },
                { "name": "tcpProbes", "expression": tcp_probes::list() },
                { "name": "removal", "expression": removal() },
            ],
            "mutations": [{ "patchType": "JSONPatch", "jsonPatch": { "expression": patch } }],
        }),
    )
}

fn mutating_binding(injection: &Injection<'_>, group: Group) -> Object {
    object(
        "MutatingAdmissionPolicyBinding",
        &group.binding(),
        "spec",
        json!({
            "policyName": POLICY,
            "paramRef": {
                "name": SETTINGS_CONFIG_MAP,
                "namespace": injection.namespace,
                // The validating policy refuses the pod with a better message.
                "parameterNotFoundAction": "Allow",
            },
            "matchResources": mutating_selectors(group, injection),
        }),
    )
}

fn validating_policy(injection: &Injection<'_>) -> Object {
    let level = format!(
        "namespaceObject.metadata.?labels[?{}].orValue('')",
        quoted(POD_SECURITY)
    );
    let validation = |expression: String, message: String| json!({ "expression": expression, "message": message, "reason": "Forbidden" });
    let pod_security = validation(
        format!("!({level} in {FORBIDDING_LEVELS:?})"),
        format!(
            "the namespace enforces the pod security level baseline or restricted, which forbids the capability NET_ADMIN. \
             A sidecar of Tombolo needs it to redirect the pod's connections, unless the node agent does that. Install the node \
             agent with `tombolo join --node-agent`. {}",
            without_sidecar()
        ),
    );
    let mut validations = Vec::from_iter((!injection.sidecar.node_agent).then_some(pod_security));
    let refusals = refusals().into_iter();
    validations
        .extend(refusals.map(|refusal| validation(format!("!({})", refusal.applies), refusal.message)));
    validations.push(validation(
        has_sidecar(),
        format!(
            "the pod got no sidecar of Tombolo. Usually the ConfigMap {SETTINGS_CONFIG_MAP} in namespace {namespace} is \
             missing, which the agent writes once the cluster has joined: see `kubectl -n {namespace} logs \
             deployment/tombolo -c agent`. {}",
            without_sidecar(),
            namespace = injection.namespace,
        ),
    ));
    let no_other = condition("no-sidecar-of-istio", format!("!{}", has_sidecar_of_istio()));
    let conditions: Vec<Value> = injection.not_skipped().chain([no_other]).collect();
    object(
        "ValidatingAdmissionPolicy",
        POLICY,
        "spec",
        json!({
            "matchConstraints": { "resourceRules": new_pods() },
            "matchConditions": conditions,
            "failurePolicy": "Fail",
            "validations": validations,
        }),
    )
}

fn validating_binding(injection: &Injection<'_>, group: Group) -> Object {
    object(
        "ValidatingAdmissionPolicyBinding",
        &group.binding(),
        "spec",
        json!({
            "policyName": POLICY,
            "validationActions": ["Deny"],
            "matchResources": group.selectors(injection),
        }),
    )
}

/// An object of [`API_VERSION`] with one field besides its metadata.
fn object(kind: &str, name: &str, field: &str, value: Value) -> Object {
    let mut object = named(kind, name);
    object.value = json!({
        "apiVersion": API_VERSION,
        "kind": kind,
        "metadata": meta(None, name, Some("mesh")),
        field: value,
    });
    object
}

/// The rules that match the creation of pods.
fn new_pods() -> Value {
    json!([{ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"] }])
}

fn condition(name: &str, expression: String) -> Value {
    json!({ "name": name, "expression": expression })
}

/// The connections of pods in the host's network cannot be redirected, and there are no sidecars for Windows.
const IS_SUPPORTED: &str =
    "!object.spec.?hostNetwork.orValue(false) && object.spec.?os.name.orValue('linux') == 'linux'";

fn has_sidecar() -> String {
    format!("object.spec.?initContainers.orValue([]).exists(c, c.name == '{SIDECAR}')")
}

/// The pod's sidecar has this version and the settings of the cluster. It stays, with the changes of other policies and webhooks.
fn has_current_sidecar(version: &str) -> String {
    format!(
        "object.metadata.?labels[?'{SIDECAR_LABEL}'].orValue('') == '{version}' && \
         object.spec.?initContainers.orValue([]).exists(c, c.name == '{SIDECAR}' && c.?env.orValue([]).exists(e, \
         e.name == '{SETTINGS_VARIABLE}' && e.?value.orValue('') == params.?data[?'{SETTINGS_KEY}'].orValue('')))"
    )
}

fn has_sidecar_of_istio() -> String {
    format!(
        "(object.spec.containers + object.spec.?initContainers.orValue([])).exists(c, c.name == '{}')",
        istio::PROXY
    )
}

/// Istio's label or annotation excepts a pod from its namespace. Tombolo's label on the pod precedes both.
fn is_not_excepted() -> String {
    let inject = istio::INJECT;
    let no = istio::NO_INJECTION;
    format!(
        "object.metadata.?labels[?'{MESH_LABEL}'].orValue('') == '{ENABLED}' || \
         object.metadata.?labels[?'{inject}'].or(object.metadata.?annotations[?'{inject}']).orValue('') != '{no}'"
    )
}

/// All requests of the kubelet to the pod, as `PORT`, `PORT PATH` or `PORT/https PATH`. The path
/// of gRPC probes is that of the gRPC health checking protocol.
const PROBES: &str = "\
(object.spec.containers + object.spec.?initContainers.orValue([])).map(c, c.name != 'tombolo-sidecar',
  [?c.?startupProbe, ?c.?livenessProbe, ?c.?readinessProbe, ?c.?lifecycle.?postStart, ?c.?lifecycle.?preStop].map(p, [
    ?p.?httpGet.optMap(h, [dyn(h.port), dyn((h.?scheme.orValue('HTTP') == 'HTTPS' ? '/https ' : ' ') + h.?path.orValue('/'))]),
    ?p.?grpc.optMap(g, [dyn(g.port), dyn(' /grpc.health.v1.Health/Check')]),
    ?p.?tcpSocket.optMap(t, [dyn(t.port), dyn('')])
  ].map(r,
    (type(r[0]) == string
      ? c.?ports.orValue([]).filter(q, q.?name.orValue('') == r[0]).map(q, string(q.containerPort))
      : [string(r[0])]
    ).map(port, port + string(r[1]))
  ))
).flatten(3).map(request, string(request)).join('\\n')";

/// The `resources` of a sidecar, with the values of the pod's annotations.
fn resources(defaults: &Sidecar<'_>) -> String {
    let annotation = |name: &str| format!("object.metadata.?annotations[?{}]", quoted(name));
    let request = |name: &str, default: &str| format!("{}.orValue({})", annotation(name), quoted(default));
    let limit = |name: &str, default: &str| {
        format!(
            "{}.or(optional.ofNonZeroValue({}))",
            annotation(name),
            quoted(default)
        )
    };
    format!(
        "{{'requests': {{'cpu': {}, 'memory': {}}}, 'limits': {{?'cpu': {}, ?'memory': {}}}}}",
        request(CPU_ANNOTATION, defaults.cpu),
        request(MEMORY_ANNOTATION, defaults.memory),
        limit(CPU_LIMIT_ANNOTATION, defaults.cpu_limit),
        limit(MEMORY_LIMIT_ANNOTATION, defaults.memory_limit),
    )
}

/// The JSON Patch for a pod, as an expression. It has only `add` operations.
fn patch(sidecar: &Sidecar<'_>) -> String {
    let parts = parts(
        sidecar,
        PodValues {
            settings: computed(&format!("params.data[{}]", quoted(SETTINGS_KEY))),
            probes: computed("variables.probes"),
            resources: computed(&resources(sidecar)),
        },
    );
    additions(&parts)
}

/// The operations that add `parts`, after the parents that the pod lacks, as an expression.
fn additions(parts: &[Addition]) -> String {
    let add = |Addition { path, value }: &Addition| {
        format!(
            "JSONPatch{{op: 'add', path: {}, value: {}}}",
            quoted(path),
            expression(value)
        )
    };
    // A list or map without elements is absent.
    let parents = parents().map(|parent| {
        let field = parent.path.replace('/', ".");
        format!("(has(object{field}) ? [] : [{}]) +\n", add(&parent))
    });
    let operations: Vec<String> = parts.iter().map(add).collect();
    format!("{}[\n{}\n]", parents.concat(), operations.join(",\n"))
}

/// The operation that removes what the JSON Pointer `path` names.
const REMOVE: &str = "JSONPatch{op: 'remove', path: path}";

/// The JSON Pointers to what [`patch`] has added, as an expression. Later elements come first, so that the others keep their index when
/// they are removed in this order.
fn removal() -> String {
    let elements = |list: &str, names: [&str; 2]| {
        format!(
            "object.spec.?{list}.orValue([]).transformList(i, e, e.name in {names:?}, '/spec/{list}/' + string(i)).reverse()"
        )
    };
    format!(
        "{} +\n{} +\n({} in object.metadata.?labels.orValue({{}}) ? [{}] : [])",
        elements("initContainers", [RULES, SIDECAR]),
        elements("volumes", VOLUMES),
        quoted(SIDECAR_LABEL),
        quoted(&label_path()),
    )
}
