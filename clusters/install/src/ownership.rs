//! An installation that Helm or git has made. `join` writes only its Secret and the cluster's DNS, so it reads the options from the
//! objects, and refuses others.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::objects::{FIELD_MANAGER, OPTIONS_CONFIG_MAP};
use crate::preflight::Finding;
use crate::probe_pod::PodSettings;
use crate::values::{self, FREE_MAPPINGS, Layers, ValuesError};

/// The options that `join` applies to every installation.
const OWN_OPTIONS: [&str; 2] = ["join", "dns.hook"];

/// The annotation that names the release of an object.
pub(crate) const HELM_RELEASE: &str = "meta.helm.sh/release-name";

/// Who has made an installation, if `join` has not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Owner {
    /// The Helm release with this name.
    Helm(String),
    /// Manifests from `helm template` or `install --print`.
    Manifests,
}

impl Owner {
    /// The owner of the installation with this Deployment. None for `join`, which stores its options before it creates one.
    #[must_use]
    pub fn of(deployment: &Deployment, has_stored_options: bool) -> Option<Self> {
        match deployment.annotations().get(HELM_RELEASE) {
            Some(release) => Some(Self::Helm(release.clone())),
            None => (!has_stored_options).then_some(Self::Manifests),
        }
    }
}

/// Whether Helm or git has made the ConfigMap with `cluster.toml`. It decides while the Deployment is missing.
pub(crate) fn is_foreign_config(config: &ConfigMap, has_stored_options: bool) -> bool {
    let mut writers = config.managed_fields().iter();
    let is_own = writers.any(|writer| writer.manager.as_deref() == Some(FIELD_MANAGER));

    config.annotations().contains_key(HELM_RELEASE) || !(is_own || has_stored_options)
}

/// The objects that show the options of an installation.
#[derive(Debug, Clone, Copy)]
pub struct InstalledObjects<'a> {
    /// The Deployment of agent, gateway and DNS server.
    pub deployment: &'a Deployment,
    /// The configuration of its containers.
    pub cluster_toml: &'a toml::Table,
    /// The Service of the gateways.
    pub gateway_service: Option<&'a Service>,
    /// Whether the edge controller is installed.
    pub has_edge: bool,
    /// Whether the node agent is installed.
    pub has_node_agent: bool,
}

/// An installation that `join` has not made.
#[derive(Debug, Clone, PartialEq)]
pub struct ForeignInstallation {
    /// Who has made it.
    pub owner: Owner,
    /// The values that its objects show. Others are left out.
    values: Value,
    /// Further values for the pods of `join`. They cannot be compared, because others add labels and rewrite quantities.
    pod_values: Value,
}

impl ForeignInstallation {
    /// Reads the values from `objects`.
    #[must_use]
    pub fn new(owner: Owner, objects: InstalledObjects<'_>) -> Self {
        let config = json!(objects.cluster_toml);
        let deployment = json!(objects.deployment);
        let pod = &deployment["spec"]["template"]["spec"];
        let kubernetes = &config["agent"]["kubernetes"];

        // The chart writes the cluster's id if no network is given, and adds its own namespace to the denied ones.
        let network = Some(&config["network"]).filter(|network| **network != config["cluster"]);
        let denied = items(&kubernetes["denied_namespaces"]).split_last();
        let secrets = items(&pod["imagePullSecrets"])
            .iter()
            .map(|secret| &secret["name"]);

        let values = json!({
            "cluster": config["cluster"],
            "network": network.unwrap_or(&json!("")),
            "image": pod["containers"][0]["image"],
            "imagePullPolicy": pod["containers"][0]["imagePullPolicy"],
            "imagePullSecrets": secrets.collect::<Vec<_>>(),
            "nodeSelector": pod["nodeSelector"],
            "tolerations": items(&pod["tolerations"]),
            "localFirst": kubernetes["local_first"] != false,
            "writeExports": kubernetes["write_exports"] != false,
            "deniedNamespaces": denied.map(|(_, others)| others),
            "brokers": items(&config["agent"]["brokers"]),
            "gateway": gateway_values(objects.gateway_service, &config["gateway"]),
            "dns": { "hook": kubernetes["check_dns"] != false },
            "mesh": {
                "enabled": config["mesh"].is_object(),
                "istioKinds": kubernetes["istio_kinds"] == true,
                "edge": objects.has_edge,
                "nodeAgent": objects.has_node_agent,
                "nodeMode": kubernetes["node_mode"] == true,
            },
        });

        let settings = PodSettings::of_deployment(objects.deployment).unwrap_or_default();
        let pod_values = json!({
            "podLabels": settings.metadata.labels,
            "podAnnotations": settings.metadata.annotations,
            "resources": { "agent": Some(settings.resources).filter(|resources| !resources.cpu.is_empty()) },
        });
        Self {
            owner,
            values,
            pod_values,
        }
    }

    /// The options of the installation, as far as its objects show them.
    ///
    /// # Errors
    /// Never: the defaults are valid.
    pub fn layers(&self) -> Result<Layers, ValuesError> {
        Ok(Layers::new(None)?
            .over_value(self.values.clone())
            .over_value(self.pod_values.clone()))
    }

    /// Compares the installation in `namespace` with the `requested` options, which are YAML.
    ///
    /// # Errors
    /// If they are not valid.
    pub fn check(&self, requested: &str, namespace: &str) -> Result<Finding, ValuesError> {
        const CHECK: &str = "owner";
        let mut changes = BTreeMap::new();
        let requested = values::parse("the options", requested)?;
        collect_changes("", self.layers()?.merged(), &requested, &mut changes);

        let is_shown = |path: &String| {
            let pointer = format!("/{}", path.replace('.', "/"));
            self.values.pointer(&pointer).is_some()
        };
        let (different, unknown): (BTreeMap<_, _>, BTreeMap<_, _>) =
            changes.into_iter().partition(|(path, _)| is_shown(path));

        let detail = match &self.owner {
            Owner::Helm(release) => format!("the Helm release {release} owns this installation"),
            Owner::Manifests => "this installation was applied from manifests".to_owned(),
        };
        let detail = format!("{detail}, so `join` changes only its Secret and the cluster's DNS");
        let names = |changes: &BTreeMap<String, Value>| Vec::from_iter(changes.keys().cloned()).join(", ");

        Ok(if !different.is_empty() {
            let detail = format!("{detail}. It cannot change {}", names(&different));
            Finding::fail(CHECK, detail, self.remedy(&different, namespace))
        } else if !unknown.is_empty() {
            let detail = format!("{detail}. It does not apply {}", names(&unknown));
            let remedy = format!("unless these are installed, {}", self.remedy(&unknown, namespace));
            Finding::warn(CHECK, detail, remedy)
        } else {
            Finding::pass(CHECK, detail)
        })
    }

    fn remedy(&self, changes: &BTreeMap<String, Value>, namespace: &str) -> String {
        let settings = changes.iter().map(|(path, value)| format!("{path}={value}"));
        match &self.owner {
            Owner::Helm(release) => {
                let quoted = settings.map(|setting| setting.replace('\'', r"'\''"));
                let flags: String = quoted.map(|setting| format!(" --set-json '{setting}'")).collect();
                format!(
                    "run `helm upgrade {release} CHART --namespace {namespace} --reset-then-reuse-values{flags}`"
                )
            }
            Owner::Manifests => format!(
                "set {} in your values, and apply the manifests as before. To hand the installation to `join`, run \
                 `kubectl -n {namespace} create configmap {OPTIONS_CONFIG_MAP} --from-file=values.yaml=FILE` with all your values",
                settings.collect::<Vec<_>>().join(", ")
            ),
        }
    }
}

fn gateway_values(service: Option<&Service>, config: &Value) -> Value {
    let Some(service) = service else {
        return json!({ "service": "None" });
    };
    let spec = json!(service.spec);
    let protocols = items(&spec["ports"]).iter().map(|port| &port["protocol"]);

    let mut annotations = service.annotations().clone();
    annotations
        .retain(|key, _| !key.starts_with("meta.helm.sh/") && !key.starts_with("kubectl.kubernetes.io/"));

    json!({
        "service": spec["type"],
        "protocols": protocols.collect::<Vec<_>>(),
        "annotations": annotations,
        "loadBalancerClass": spec["loadBalancerClass"].as_str().unwrap_or_default(),
        "sourceRanges": items(&spec["loadBalancerSourceRanges"]),
        "advertise": items(&config["advertise"]),
    })
}

/// Adds the options in `requested` that differ from `installed`. Their paths begin with `prefix`.
fn collect_changes(
    prefix: &str,
    installed: &Value,
    requested: &Value,
    changes: &mut BTreeMap<String, Value>,
) {
    for (key, value) in requested.as_object().into_iter().flatten() {
        let path = format!("{prefix}{key}");
        if OWN_OPTIONS.contains(&path.as_str()) {
            continue;
        }

        if value.is_object() && !FREE_MAPPINGS.contains(&key.as_str()) {
            collect_changes(&format!("{path}."), &installed[key], value, changes);
        } else if !is_same(&installed[key], value) {
            changes.insert(path, value.clone());
        }
    }
}

/// The order of a list does not matter.
fn is_same(installed: &Value, requested: &Value) -> bool {
    let is_part = |part: &[Value], all: &[Value]| part.iter().all(|item| all.contains(item));
    match (installed, requested) {
        (Value::Array(installed), Value::Array(requested)) => {
            is_part(installed, requested) && is_part(requested, installed)
        }
        _ => installed == requested,
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{GATEWAY_SERVICE, NAME, objects};
    use crate::options::tests::options;
    use crate::preflight::Verdict;

    const INSTALLED: &str = "{network: flat, replicas: 3, imagePullSecrets: [registry], mesh: {enabled: true}, \
        deniedNamespaces: [default, payments], tolerations: [{key: a, operator: Exists}], \
        gateway: {sourceRanges: [192.0.2.0/24], annotations: {example.com/scheme: internal}}}";

    fn installation(owner: Owner) -> ForeignInstallation {
        let all = objects(&options(INSTALLED)).unwrap();
        let find = |kind: &str, name: &str| {
            let found = all
                .iter()
                .find(|object| object.kind == kind && object.name == name);
            found.unwrap().value.clone()
        };
        let config = find("ConfigMap", NAME);

        let objects = InstalledObjects {
            deployment: &serde_json::from_value(find("Deployment", NAME)).unwrap(),
            cluster_toml: &toml::from_str(config["data"]["cluster.toml"].as_str().unwrap()).unwrap(),
            gateway_service: Some(&serde_json::from_value(find("Service", GATEWAY_SERVICE)).unwrap()),
            has_edge: false,
            has_node_agent: false,
        };
        ForeignInstallation::new(owner, objects)
    }

    fn check(owner: Owner, given: &str) -> Finding {
        let installation = installation(owner);
        let layers = installation.layers().unwrap().over("test", given).unwrap();
        installation
            .check(&layers.stored_options().unwrap(), "tombolo-system")
            .unwrap()
    }

    #[test]
    fn only_options_that_differ_are_refused() {
        let table = [
            ("{}", Verdict::Pass, "changes only its Secret"),
            (
                "{cluster: east, image: 'registry.example/tombolo:1'}",
                Verdict::Pass,
                "",
            ),
            (
                "{dns: {hook: false}, gateway: {protocols: [TCP, UDP]}}",
                Verdict::Pass,
                "",
            ),
            (INSTALLED, Verdict::Warn, "does not apply replicas"),
            ("cluster: west", Verdict::Fail, "cannot change cluster"),
            (
                "{image: other, mesh: {edge: true}}",
                Verdict::Fail,
                "cannot change image, mesh.edge",
            ),
            (
                "deniedNamespaces: [default]",
                Verdict::Fail,
                "cannot change deniedNamespaces",
            ),
            (
                "gateway: {annotations: {a.b/c: d}}",
                Verdict::Fail,
                "cannot change gateway.annotations",
            ),
        ];
        for (given, verdict, detail) in table {
            let finding = check(Owner::Manifests, given);
            assert_eq!(finding.verdict, verdict, "{given}: {finding:?}");
            assert!(finding.detail.contains(detail), "{given}: {finding:?}");
        }
    }

    #[test]
    fn refusal_names_the_command_of_helm() {
        let finding = check(Owner::Helm("mine".to_owned()), "brokers: ['192.0.2.9:7400']");
        assert_eq!(
            finding.remedy,
            r#"run `helm upgrade mine CHART --namespace tombolo-system --reset-then-reuse-values --set-json 'brokers=["192.0.2.9:7400"]'`"#
        );
    }
}
