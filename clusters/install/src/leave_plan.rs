//! Pure decisions for `leave`: whether it is allowed, which objects are deleted, and in which order.

use std::time::Duration;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{
    ConfigMap, ConfigMapVolumeSource, EmptyDirVolumeSource, Namespace, Pod, SecretVolumeSource, Volume,
    VolumeMount,
};
use serde::Deserialize;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::mesh::{MESH_LABEL, SIDECAR_LABEL};
use tombolo_kubernetes::api::ServiceExport;
use tombolo_traffic::Kind;

use crate::objects::{IDENTITY_SECRET, NAME, OPTIONS_CONFIG_MAP, Object, all_object_names, policy_names};
use crate::options::PodMetadata;
use crate::probe_pod::PodSettings;
use crate::values::{Layers, stored_mesh};

/// Mount path of the identity Secret in the pod that ends the membership.
const IDENTITY_DIR: &str = "/etc/tombolo-identity";

/// A message names at most so many pods.
const NAMED_PODS_MAX: usize = 3;

/// The existing installation.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Installed {
    /// Id of the cluster, from its `cluster.toml`.
    pub cluster: Option<ClusterId>,
    /// Settings of its pods, reused for the pod that ends the membership.
    pub pod_settings: PodSettings,
    /// Whether the Deployment exists.
    pub runs: bool,
    /// The termination grace period of its pods.
    pub grace_period: Duration,
    /// Whether the cluster has an identity.
    pub has_identity: bool,
    /// Whether Tombolo created the Namespace.
    pub owns_namespace: bool,
    /// Name of the Helm release, if Helm installed it.
    pub helm_release: Option<String>,
    /// Whether the installation includes the service mesh.
    pub mesh: bool,
}

/// The keys needed here. The roles parse the whole file.
#[derive(Deserialize)]
struct ClusterToml {
    cluster: ClusterId,
    mesh: Option<toml::Table>,
}

impl ClusterToml {
    fn of(config: &ConfigMap) -> Option<Self> {
        toml::from_str(config.data.as_ref()?.get("cluster.toml")?).ok()
    }
}

/// The id of the cluster in the ConfigMap with `cluster.toml`.
pub(crate) fn cluster_of(config: &ConfigMap) -> Option<ClusterId> {
    Some(ClusterToml::of(config)?.cluster)
}

fn grace_period(deployment: &Deployment) -> Option<Duration> {
    let pod = deployment.spec.as_ref()?.template.spec.as_ref()?;
    let seconds = pod.termination_grace_period_seconds?;
    u64::try_from(seconds).ok().map(Duration::from_secs)
}

impl Installed {
    /// Collects the state of an installation. `stored_options` are the options of the last `join` or
    /// `upgrade`; they exist even if the Deployment was deleted.
    #[must_use]
    pub fn new(
        deployment: Option<&Deployment>,
        config: Option<&ConfigMap>,
        namespace: Option<&Namespace>,
        stored_options: Option<&str>,
        has_identity: bool,
    ) -> Self {
        let cluster = config.and_then(cluster_of);
        let has_mesh = config
            .and_then(ClusterToml::of)
            .is_some_and(|file| file.mesh.is_some());
        let annotation = |key: &str| deployment?.metadata.annotations.as_ref()?.get(key).cloned();
        let label = |key: &str| namespace?.metadata.labels.as_ref()?.get(key).cloned();
        Self {
            cluster,
            pod_settings: deployment
                .and_then(PodSettings::of_deployment)
                .or_else(|| stored_pod_settings(stored_options?))
                .unwrap_or_default(),
            runs: deployment.is_some(),
            grace_period: deployment.and_then(grace_period).unwrap_or_default(),
            has_identity,
            owns_namespace: label("app.kubernetes.io/part-of").as_deref() == Some(NAME),
            helm_release: annotation("meta.helm.sh/release-name"),
            mesh: has_mesh || stored_options.is_some_and(stored_mesh),
        }
    }
}

/// Pod settings from the stored options, for an installation without a Deployment.
fn stored_pod_settings(options: &str) -> Option<PodSettings> {
    let layers = Layers::new(None).ok()?.over(OPTIONS_CONFIG_MAP, options).ok()?;
    let values = layers.values().ok()?;
    let tolerations = values.tolerations.into_iter();
    Some(PodSettings {
        image: values.image,
        pull_policy: values.image_pull_policy,
        pull_secrets: values.image_pull_secrets,
        node_selector: values.node_selector,
        metadata: PodMetadata::new(values.pod_labels, values.pod_annotations).ok()?,
        resources: values.resources.agent,
        // The class may be gone too.
        priority_class: None,
        tolerations: tolerations
            .filter_map(|toleration| serde_json::from_value(toleration).ok())
            .collect(),
    })
}

/// What the cluster is to its clusterset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// A pod must end its membership.
    Member,
    /// Its membership has ended.
    Evicted,
    /// It has the identity of a member, whose membership must stay.
    Copy,
}

/// Checks whether the cluster can leave.
///
/// # Errors
/// The reason, and what to do.
pub fn check(
    installed: &Installed,
    exports: &[ServiceExport],
    purge: bool,
    standing: Standing,
) -> Result<(), String> {
    if let Some(release) = &installed.helm_release {
        let id = installed.cluster.as_ref().map_or("CLUSTER", ClusterId::as_str);
        return Err(match standing {
            Standing::Copy => format!(
                "this copy of {id} belongs to the Helm release {release}. Run `tombolo install dns --remove --context …` and `helm uninstall {release}` in the copy, then this command again. Do not evict {id}: that would remove the member"
            ),
            Standing::Member | Standing::Evicted => format!(
                "this installation belongs to the Helm release {release}. Remove any sidecars first. Run `tombolo install dns --remove --context …`, `tombolo evict {id}` and `helm uninstall {release}`, then `tombolo leave --context … --evicted` to delete the objects that Helm does not manage"
            ),
        });
    }
    if purge && !exports.is_empty() {
        let name = |export: &ServiceExport| {
            let text = |name: &Option<String>| name.clone().unwrap_or_default();
            format!(
                "{}/{}",
                text(&export.metadata.namespace),
                text(&export.metadata.name)
            )
        };
        return Err(format!(
            "--purge deletes the CRDs and all ServiceExports, but {} ServiceExports still exist: {}. Delete them first, or run the command without --purge to keep them",
            exports.len(),
            exports.iter().map(name).collect::<Vec<_>>().join(", ")
        ));
    }
    if installed.has_identity && installed.pod_settings.image.is_empty() && standing == Standing::Member {
        return Err(
            "the cluster still has an identity, but the Deployment and the ConfigMap tombolo-install are missing, so the image for ending the membership is unknown. Run `tombolo evict`, then run this command with --evicted"
                .to_owned(),
        );
    }
    Ok(())
}

/// The namespace and name of `pod`, unless it has ended or is ending.
pub(crate) fn name_if_running(pod: Pod) -> Option<String> {
    let phase = pod.status.and_then(|status| status.phase);
    if pod.metadata.deletion_timestamp.is_some() || matches!(phase.as_deref(), Some("Succeeded" | "Failed")) {
        return None;
    }

    Some(format!("{}/{}", pod.metadata.namespace?, pod.metadata.name?))
}

/// What happens to the `pods` with a sidecar when the mesh is removed. None without such pods.
pub(crate) fn stranded_sidecars(pods: &[String], context: &str) -> Option<String> {
    let named = match pods.split_at_checked(NAMED_PODS_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => pods.join(", "),
    };

    (!pods.is_empty()).then(|| format!(
        "pods still have a sidecar: {named}; `kubectl --context {context} get pods -A -l {SIDECAR_LABEL}` lists them. \
         Without the mesh, they keep their last endpoints and policies until they restart, so calls fail inside the cluster too"
    ))
}

/// The order that removes sidecars without failed calls, also under strict mTLS.
pub(crate) fn sidecar_removal() -> String {
    format!(
        "first let the access rules allow all callers, set `mtls: Permissive`, and wait for the condition Enforced. \
         Then remove the label {MESH_LABEL}, and restart these pods unless they are in node mode"
    )
}

/// Whether sidecars must be removed before the cluster leaves. Only a running member can tell them to accept plain text, and an
/// evicted one must leave before it can join again.
pub(crate) fn must_remove_sidecars(installed: &Installed, standing: Standing) -> bool {
    installed.runs && standing == Standing::Member
}

/// The objects to delete, in order: an object is deleted before the objects that it uses. Its only CRDs are `definitions`.
#[must_use]
pub fn objects(installed: &Installed, namespace: &str, definitions: Vec<Object>) -> Vec<Object> {
    let keep = |object: &Object| match object.kind.as_str() {
        "CustomResourceDefinition" => false,
        "Namespace" => installed.owns_namespace,
        _ => true,
    };
    let mut all: Vec<Object> = all_object_names(namespace).into_iter().filter(keep).collect();
    all.reverse();
    // Delete the CRDs after everything that could write custom resources. Delete the Namespace last, because
    // it may contain the account that runs this command.
    let namespace = all.iter().position(|object| object.kind == "Namespace");
    let before = namespace.unwrap_or(all.len());
    all.splice(before..before, definitions.into_iter().rev());
    all
}

/// Whether `object` is the CRD of a kind of policies. Only users write their objects.
#[must_use]
pub fn defines_policies(object: &Object) -> bool {
    let group = &object.value["spec"]["group"];
    Kind::ALL.iter().any(|kind| group == kind.group())
}

/// The policies and the webhook that add sidecars to pods. They are deleted first, because new pods could not start with a sidecar when
/// the agents are gone.
#[must_use]
pub fn policies(installed: &Installed, namespace: &str) -> Vec<Object> {
    let all = policy_names(namespace).into_iter();
    all.filter(|_| installed.mesh).collect()
}

/// The identity Secret. Deleted after the membership has ended.
#[must_use]
pub fn identity_secret(namespace: &str) -> Object {
    Object::named("v1", "Secret", Some(namespace), IDENTITY_SECRET)
}

/// The pod that ends the membership with the cluster's own identity. `suffix` makes its name unique, because
/// the pod of an interrupted run may still exist.
#[must_use]
pub fn leave_pod(installed: &Installed, namespace: &str, suffix: &str) -> Pod {
    let arguments = [
        "leave",
        "--config",
        "/etc/tombolo/cluster.toml",
        "--identity-from",
        IDENTITY_DIR,
    ];
    let mut pod = crate::probe_pod::one_shot_pod(
        &installed.pod_settings,
        namespace,
        &format!("tombolo-leave-{suffix}"),
        "leave",
        arguments.map(str::to_owned).into(),
    );
    let named = |name: &str| Volume {
        name: name.to_owned(),
        ..Volume::default()
    };
    let volumes = vec![
        Volume {
            config_map: Some(ConfigMapVolumeSource {
                name: NAME.to_owned(),
                ..ConfigMapVolumeSource::default()
            }),
            ..named("config")
        },
        Volume {
            secret: Some(SecretVolumeSource {
                secret_name: Some(IDENTITY_SECRET.to_owned()),
                ..SecretVolumeSource::default()
            }),
            ..named("identity")
        },
        Volume {
            empty_dir: Some(EmptyDirVolumeSource::default()),
            ..named("data")
        },
    ];
    let mount = |name: &str, path: &str, read_only: bool| VolumeMount {
        name: name.to_owned(),
        mount_path: path.to_owned(),
        read_only: read_only.then_some(true),
        ..VolumeMount::default()
    };
    if let Some(spec) = &mut pod.spec {
        spec.volumes = Some(volumes);
        for container in &mut spec.containers {
            container.volume_mounts = Some(vec![
                mount("config", "/etc/tombolo", true),
                mount("identity", IDENTITY_DIR, true),
                mount("data", "/var/lib/tombolo", false),
            ]);
        }
    }
    pod
}

/// The same pod, which only connects to a broker.
#[must_use]
pub fn leave_check_pod(installed: &Installed, namespace: &str, suffix: &str) -> Pod {
    let mut pod = leave_pod(installed, namespace, suffix);

    for container in pod.spec.iter_mut().flat_map(|spec| &mut spec.containers) {
        container
            .args
            .get_or_insert_default()
            .push("--dry-run".to_owned());
    }
    pod
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::crds;

    fn found(image: &str, helm: bool) -> Installed {
        let deployment = json!({
            "metadata": { "annotations": if helm { json!({"meta.helm.sh/release-name": "mine"}) } else { json!({}) } },
            "spec": { "selector": {}, "template": { "spec": {
                "imagePullSecrets": [{"name": "registry"}],
                "containers": [{"name": "agent", "image": image, "imagePullPolicy": "Never"}],
            } } },
        });
        let config = json!({ "data": { "cluster.toml": "cluster = \"east\"\n[agent]\nadmin = \"x\"\n" } });
        let namespace = json!({ "metadata": { "labels": { "app.kubernetes.io/part-of": "tombolo" } } });
        Installed::new(
            Some(&serde_json::from_value(deployment).unwrap()),
            Some(&serde_json::from_value(config).unwrap()),
            Some(&serde_json::from_value(namespace).unwrap()),
            None,
            true,
        )
    }

    fn export(name: &str) -> ServiceExport {
        serde_json::from_value(json!({
            "apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport",
            "metadata": { "namespace": "shop", "name": name }, "spec": {},
        }))
        .unwrap()
    }

    #[test]
    fn existing_installation_is_recognised() {
        let installed = found("registry.example/tombolo:1", false);
        assert_eq!(installed.cluster, Some(ClusterId::parse("east").unwrap()));
        assert_eq!(installed.pod_settings.pull_secrets, ["registry"]);
        assert!(installed.runs && installed.owns_namespace && installed.helm_release.is_none());
        let pod = leave_pod(&installed, "tombolo-system", "1");
        let spec = pod.spec.unwrap();
        assert_eq!(
            spec.containers[0].image.as_deref(),
            Some("registry.example/tombolo:1")
        );
        assert_eq!(spec.automount_service_account_token, Some(false));
        assert_eq!(
            Installed::new(None, None, None, None, false),
            Installed::default()
        );
    }

    #[test]
    fn stored_image_is_used_without_a_deployment() {
        let options = "{image: 'registry.example/tombolo:0.0.1', imagePullSecrets: [registry], tolerations: [{key: only}]}";
        let installed = Installed::new(None, None, None, Some(options), true);
        assert!(!installed.runs);
        assert_eq!(installed.pod_settings.image, "registry.example/tombolo:0.0.1");
        assert_eq!(installed.pod_settings.pull_secrets, ["registry"]);
        assert_eq!(installed.pod_settings.tolerations[0].key.as_deref(), Some("only"));
        assert_eq!(check(&installed, &[], false, Standing::Member), Ok(()));
    }

    #[test]
    fn leave_is_refused_with_the_reason() {
        let plain = found("registry.example/tombolo:1", false);
        let table = [
            (plain.clone(), vec![export("checkout")], false, None),
            (plain.clone(), vec![], true, None),
            (plain, vec![export("checkout")], true, Some("shop/checkout")),
            (
                found("registry.example/tombolo:1", true),
                vec![],
                false,
                Some("helm uninstall mine"),
            ),
            (found("", false), vec![], false, Some("--evicted")),
        ];
        for (installed, exports, purge, expected) in table {
            match (check(&installed, &exports, purge, Standing::Member), expected) {
                (Ok(()), None) => {}
                (Err(reason), Some(part)) => assert!(reason.contains(part), "{reason}"),
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn a_copy_is_never_told_to_evict_its_member() {
        let by_helm = check(
            &found("registry.example/tombolo:1", true),
            &[],
            false,
            Standing::Copy,
        )
        .unwrap_err();
        assert!(
            by_helm.contains("helm uninstall mine") && !by_helm.contains("`tombolo evict"),
            "{by_helm}"
        );

        assert_eq!(check(&found("", false), &[], false, Standing::Copy), Ok(()));
    }

    #[test]
    fn evicted_cluster_needs_no_image() {
        assert_eq!(check(&found("", false), &[], false, Standing::Evicted), Ok(()));
    }

    #[test]
    fn objects_are_deleted_before_their_dependencies_and_crds_are_kept() {
        let installed = found("registry.example/tombolo:1", false);
        let kinds = |purge: bool, owns_namespace: bool| -> Vec<String> {
            let installed = Installed {
                owns_namespace,
                ..installed.clone()
            };
            let definitions = if purge { crds() } else { Vec::new() };
            let all = objects(&installed, "tombolo-system", definitions);
            all.into_iter().map(|object| object.kind).collect()
        };
        let plain = kinds(false, true);
        assert_eq!(plain.first().map(String::as_str), Some("Deployment"));
        assert_eq!(plain.last().map(String::as_str), Some("Namespace"));
        assert!(!plain.contains(&"CustomResourceDefinition".to_owned()));
        assert!(!kinds(false, false).contains(&"Namespace".to_owned()));
        let purged = kinds(true, true);
        let last_two = purged.iter().rev().take(2).map(String::as_str);
        assert!(last_two.eq(["Namespace", "CustomResourceDefinition"]));
        let at = |kind: &str| plain.iter().position(|found| found == kind).unwrap();
        assert!(at("ClusterRoleBinding") < at("ClusterRole") && at("ClusterRole") < at("ServiceAccount"));
    }
}
