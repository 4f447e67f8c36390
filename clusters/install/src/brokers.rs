//! The Kubernetes objects of a broker group.
//!
//! Each broker is a StatefulSet with one pod. A broker's id is its identity and is never reused. A broker
//! with a lost disk is therefore replaced by one with a new id, which a single StatefulSet with several
//! replicas does not allow. Each broker has its own load balancer, because clients must reach every single
//! broker. Certificates contain the broker's id (SPIFFE) and no host name, so the load balancers can have any
//! address.

pub mod checks;
mod defaults;
mod disks;
mod installed;
mod network;
mod plan;
mod values;
mod values_file;
mod workload;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::api::scheduling::v1::PriorityClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use serde::{Deserialize, Serialize};
use tombolo_clusterset::Label;

use crate::objects::{OPTIONS_KEY, Object, meta, restricted_namespace};
use crate::probe_pod::PodSettings;
pub use disks::Storage;
pub use installed::Installed;
use network::{disruption_budget, peer_service, policy, service};
pub use plan::{BrokerPlan, GroupMembers};
pub use values::BrokerValues;
pub use values_file::ValuesFile;
use workload::stateful_set;

/// Default namespace of the brokers.
pub const DEFAULT_NAMESPACE: &str = "tombolo-brokers";
/// Name of the shared objects, and prefix for those of each broker.
pub const NAME: &str = "tombolo-broker";
/// The ConfigMap with the options of the last run.
pub const OPTIONS_CONFIG_MAP: &str = "tombolo-broker-install";
/// Port for agents and operators.
pub const API_PORT: u16 = 7400;
/// Port for the other brokers.
pub const PEER_PORT: u16 = 7401;
const ADMIN_PORT: u16 = 7402;
/// Path of the binary in the image (`clusters/image`).
pub const BINARY: &str = "/usr/local/bin/tombolo";
/// Path of the mounted configuration.
pub const CONFIG_FILE: &str = "/etc/tombolo/broker.toml";
const CONFIG_DIR: &str = "/etc/tombolo";
const CONFIG_KEY: &str = "broker.toml";
const DATA_DIR: &str = "/var/lib/tombolo";
const SEED_DIR: &str = "/etc/tombolo-seed";
/// The init container that prepares an empty disk.
pub(crate) const SEED_CONTAINER: &str = "seed";
/// The only key of the seed Secret. While it exists, that container waits for the files of its broker. They never enter a Secret,
/// because an edge controller in the same cluster can read all Secrets.
pub const AWAITS_SEED_FILE: &str = "awaits-seed";
/// The ConfigMap with the values that members need to join.
pub const CLUSTERSET_CONFIG_MAP: &str = "tombolo-clusterset";
/// The ConfigMap with the values of the brokers' chart. It exists only while the chart is installed.
pub const CHART_CONFIG_MAP: &str = "tombolo-broker-chart";
/// Name of the volume claim for the disk.
const DISK: &str = "data";
/// The highest priority below the system's classes, which GKE limits by a quota.
const PRIORITY: i32 = 1_000_000_000;

/// Options of a broker group.
#[derive(Debug, Clone, PartialEq)]
pub struct BrokerOptions {
    /// Namespace of the brokers.
    pub namespace: Label,
    /// Name of the clusterset.
    pub clusterset: Label,
    /// Number of brokers: 1, 3 or 5.
    pub count: u8,
    /// Image and scheduling settings of the pods.
    pub pod_settings: PodSettings,
    /// Whether each broker waits for a node of its own.
    pub require_spread: bool,
    /// Size of each disk, as a Kubernetes quantity.
    pub storage: String,
    /// StorageClass of the disks; `None`: the default class.
    pub storage_class: Option<String>,
    /// `profile` of `broker.toml`; `None`: the default.
    pub profile: Option<String>,
    /// Annotations of the load balancer Services, for the cloud provider.
    pub annotations: BTreeMap<String, String>,
    /// `loadBalancerClass` of the Services.
    pub load_balancer_class: Option<String>,
    /// Address ranges that may connect; empty: any. Clients are authenticated with mutual TLS.
    pub source_ranges: Vec<IpNet>,
    /// These options as YAML, stored for the next run.
    pub stored_options: String,
}

/// Where a broker gets its identity from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdentitySource {
    /// The first broker creates the clusterset and its own identity.
    FirstBroker,
    /// The installer sends a [`Seed`] to the init container.
    Seed,
    /// The existing disk. If the disk is empty, it was lost, and the broker refuses to start.
    Disk,
}

/// What an empty disk gets.
#[derive(Clone, Serialize, Deserialize)]
pub struct Seed {
    /// The key-encryption key.
    pub kek: String,
    /// The files of the broker's identity, by name. A restore issues them itself.
    pub identity: BTreeMap<String, String>,
    /// It follows the other fields as plain bytes.
    #[serde(skip)]
    pub backup: Vec<u8>,
}

impl fmt::Debug for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seed(…)")
    }
}

/// The addresses of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// For agents and operators: the address of the load balancer.
    pub api: SocketAddr,
    /// For the other brokers: the ClusterIP of the broker's peer Service.
    pub peer: SocketAddr,
}

/// The contents of `broker.toml`.
#[derive(Serialize)]
struct BrokerToml<'a> {
    id: u64,
    bootstrap: bool,
    clusterset: &'a str,
    api: SocketAddr,
    peer: SocketAddr,
    listen: IpAddr,
    admin: SocketAddr,
    data_dir: &'a str,
    profile: Option<&'a str>,
}

/// The shared objects, and the Services of the brokers `ids`.
#[must_use]
pub fn shared(options: &BrokerOptions, ids: &[u64]) -> Vec<Object> {
    let mut all = vec![
        restricted_namespace(options.namespace.as_str()),
        config_map(
            options,
            OPTIONS_CONFIG_MAP,
            OPTIONS_KEY,
            options.stored_options.clone(),
        ),
    ];
    if options.pod_settings.priority_class.as_deref() == Some(NAME) {
        all.push(priority_class());
    }
    for id in ids {
        all.push(service(options, *id));
        all.push(peer_service(options, *id));
    }
    all.push(policy(options));
    all.push(disruption_budget(options));
    all
}

/// The objects of one broker, except its Services.
#[must_use]
pub fn broker(options: &BrokerOptions, id: u64, addresses: Addresses, origin: IdentitySource) -> Vec<Object> {
    let mut all = vec![configuration(
        options,
        id,
        addresses,
        origin == IdentitySource::FirstBroker,
    )];
    if origin == IdentitySource::Seed {
        all.push(seed_secret(options, id));
    }
    all.push(stateful_set(options, id));
    all
}

/// The ConfigMap of broker `id`. With `bootstrap`, the broker creates a new clusterset if its disk is empty.
#[must_use]
pub fn configuration(options: &BrokerOptions, id: u64, addresses: Addresses, bootstrap: bool) -> Object {
    // The pod's addresses have the same family as its Service.
    let any = |port: u16| -> SocketAddr {
        match addresses.peer {
            SocketAddr::V4(_) => ([0, 0, 0, 0], port).into(),
            SocketAddr::V6(_) => ([0; 8], port).into(),
        }
    };
    let file = BrokerToml {
        id,
        bootstrap,
        clusterset: options.clusterset.as_str(),
        api: addresses.api,
        peer: addresses.peer,
        listen: any(0).ip(),
        admin: any(ADMIN_PORT),
        data_dir: DATA_DIR,
        profile: options.profile.as_deref(),
    };
    let text = toml::to_string(&file).unwrap_or_default();
    config_map(options, &name(id), CONFIG_KEY, text)
}

/// The ConfigMap for members, in the form of their values and as single keys. `root` is the value of `join.root`.
#[must_use]
pub fn join_values(options: &BrokerOptions, brokers: &[String], root: &str) -> Object {
    let values = serde_json::json!({ "join": { "brokers": brokers, "root": root } });
    let mut object = config_map(options, CLUSTERSET_CONFIG_MAP, OPTIONS_KEY, format!("{values}\n"));

    object.value["data"]["brokers"] = brokers.join(",").into();
    object.value["data"]["root"] = root.into();
    object.value["data"]["trustDomain"] = root.split(':').next().into();
    object
}

/// The Secret with the operator's folder of scheduled drills. The chart names it too.
#[must_use]
pub(crate) fn drill_identity(namespace: &str, files: BTreeMap<String, String>) -> Object {
    let files = files
        .into_iter()
        .map(|(name, text)| (name, ByteString(text.into_bytes())));

    Object::new(&Secret {
        metadata: meta(Some(namespace), "tombolo-drills", Some("drill")),
        type_: Some("Opaque".to_owned()),
        data: Some(files.collect()),
        ..Secret::default()
    })
}

/// All objects of broker `id`, by name, in the order of deletion: the disk after the pod.
#[must_use]
pub(crate) fn object_names(namespace: &str, id: u64) -> Vec<Object> {
    let named =
        |api_version: &str, kind: &str, name: &str| Object::named(api_version, kind, Some(namespace), name);
    [
        named("v1", "Secret", &seed_name(id)),
        named("v1", "ConfigMap", &name(id)),
        named("v1", "Service", &peer_name(id)),
        named("v1", "Service", &name(id)),
    ]
    .into_iter()
    .chain(workload_names(namespace, id))
    .collect()
}

/// The StatefulSet of broker `id` and the claim of its disk, by name, in the order of deletion.
pub(crate) fn workload_names(namespace: &str, id: u64) -> [Object; 2] {
    [
        Object::named("apps/v1", "StatefulSet", Some(namespace), &name(id)),
        Object::named("v1", "PersistentVolumeClaim", Some(namespace), &disk_name(id)),
    ]
}

/// Name of the Service, StatefulSet and ConfigMap of broker `id`.
#[must_use]
pub fn name(id: u64) -> String {
    format!("{NAME}-{id}")
}

/// The id in the name of an object; `None` for other names.
pub(crate) fn broker_id(name: &str) -> Option<u64> {
    name.strip_prefix(NAME)?.strip_prefix('-')?.parse().ok()
}

/// Name of the PersistentVolumeClaim that the StatefulSet creates for broker `id`.
fn disk_name(id: u64) -> String {
    format!("{DISK}-{}-0", name(id))
}

/// The id in the name of a PersistentVolumeClaim; `None` for other names.
fn broker_id_of_disk(name: &str) -> Option<u64> {
    broker_id(name.strip_prefix(DISK)?.strip_prefix('-')?.strip_suffix("-0")?)
}

/// Name of the Service for connections from other brokers.
#[must_use]
pub fn peer_name(id: u64) -> String {
    format!("{NAME}-{id}-peer")
}

/// Name of the Secret that lets a new broker wait for its [`Seed`]. It is deleted after the first start.
#[must_use]
pub fn seed_name(id: u64) -> String {
    format!("{NAME}-{id}-seed")
}

/// The brokers have a class of their own, because that of a member goes when it leaves.
fn priority_class() -> Object {
    Object::new(&PriorityClass {
        metadata: meta(None, NAME, Some("broker")),
        value: PRIORITY,
        description: Some("Keeps applications from preempting the brokers of Tombolo.".to_owned()),
        ..PriorityClass::default()
    })
}

fn broker_meta(options: &BrokerOptions, name: &str) -> ObjectMeta {
    meta(Some(options.namespace.as_str()), name, Some("broker"))
}

pub(crate) fn group_labels() -> BTreeMap<String, String> {
    let pairs = [
        ("app.kubernetes.io/name", NAME),
        ("app.kubernetes.io/component", "broker"),
    ];
    pairs
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
}

fn labels(id: u64) -> BTreeMap<String, String> {
    let mut labels = group_labels();
    labels.insert("tombolo.io/broker".to_owned(), id.to_string());
    labels
}

fn selector(labels: BTreeMap<String, String>) -> LabelSelector {
    LabelSelector {
        match_labels: Some(labels),
        ..LabelSelector::default()
    }
}

fn config_map(options: &BrokerOptions, name: &str, key: &str, text: String) -> Object {
    Object::new(&ConfigMap {
        metadata: broker_meta(options, name),
        data: Some(BTreeMap::from([(key.to_owned(), text)])),
        ..ConfigMap::default()
    })
}

fn seed_secret(options: &BrokerOptions, id: u64) -> Object {
    Object::new(&Secret {
        metadata: broker_meta(options, &seed_name(id)),
        type_: Some("Opaque".to_owned()),
        data: Some([(AWAITS_SEED_FILE.to_owned(), ByteString(Vec::new()))].into()),
        ..Secret::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> BrokerOptions {
        let values = BrokerValues {
            clusterset: Some(Label::parse("demo").unwrap()),
            image: Some("registry.example/tombolo:1".into()),
            storage: Some("1Gi".into()),
            ..BrokerValues::default()
        };
        BrokerOptions::new(Label::parse(DEFAULT_NAMESPACE).unwrap(), values).unwrap()
    }

    /// The options of a group with these `values`, which are YAML.
    pub(super) fn options_with(values: &str) -> BrokerOptions {
        let least: BrokerValues = serde_saphyr::from_str("{clusterset: demo, image: a}").unwrap();
        let values = least.over(serde_saphyr::from_str(values).unwrap());
        BrokerOptions::new(Label::parse(DEFAULT_NAMESPACE).unwrap(), values).unwrap()
    }

    fn addresses() -> Addresses {
        Addresses {
            api: "203.0.113.9:7400".parse().unwrap(),
            peer: "10.96.3.4:7401".parse().unwrap(),
        }
    }

    #[test]
    fn every_broker_has_its_own_services() {
        let names: Vec<String> = shared(&options(), &[1, 2, 3])
            .iter()
            .map(ToString::to_string)
            .collect();
        for id in 1..=3 {
            for name in [name(id), peer_name(id)] {
                assert!(
                    names.contains(&format!("Service {DEFAULT_NAMESPACE}/{name}")),
                    "{names:?}"
                );
            }
        }
        assert_eq!(names.len(), 3 + 6 + 2);
    }

    #[test]
    fn only_the_first_broker_bootstraps_and_only_new_ones_get_a_seed() {
        let toml = |id: u64, origin: IdentitySource| {
            let all = broker(&options(), id, addresses(), origin);
            all[0].value["data"][CONFIG_KEY].as_str().unwrap().to_owned()
        };
        let expected = "id = 1\nbootstrap = true\nclusterset = \"demo\"\napi = \"203.0.113.9:7400\"\npeer = \"10.96.3.4:7401\"\nlisten = \"0.0.0.0\"\nadmin = \"0.0.0.0:7402\"\ndata_dir = \"/var/lib/tombolo\"\n";
        assert_eq!(toml(1, IdentitySource::FirstBroker), expected);
        assert_eq!(toml(1, IdentitySource::Disk), expected.replace("true", "false"));
        let seeded = broker(&options(), 2, addresses(), IdentitySource::Seed);
        let kinds: Vec<&str> = seeded.iter().map(|object| object.kind.as_str()).collect();
        assert_eq!(kinds, ["ConfigMap", "Secret", "StatefulSet"]);
    }

    #[test]
    fn address_of_a_broker_is_read_from_its_configuration() {
        let object = configuration(&options(), 2, addresses(), false);
        let stored: ConfigMap = serde_json::from_value(object.value).unwrap();
        let installed = Installed::new(Vec::new(), Vec::new(), &[], &[stored]);
        assert_eq!(
            [1, 2].map(|id| installed.api_address(id)),
            [None, Some(addresses().api)]
        );
    }

    #[test]
    fn all_objects_of_a_removed_broker_are_deleted() {
        let seed = IdentitySource::Seed;
        let made = shared(&options(), &[2])
            .into_iter()
            .chain(broker(&options(), 2, addresses(), seed));
        let removed: Vec<String> = object_names(DEFAULT_NAMESPACE, 2)
            .iter()
            .map(ToString::to_string)
            .collect();
        for object in made.filter(|object| object.name.starts_with(&name(2))) {
            assert!(removed.contains(&object.to_string()), "{object}");
        }
        assert_eq!(broker_id_of_disk(&disk_name(2)), Some(2));
        assert_eq!((broker_id(&name(2)), broker_id(&peer_name(2))), (Some(2), None));
    }

    #[test]
    fn brokers_have_a_priority_class_of_their_own_unless_another_is_named() {
        for (values, class, is_created) in [
            ("{}", Some(NAME), true),
            ("priorityClassName: platform", Some("platform"), false),
            ("priorityClassName: ''", None, false),
        ] {
            let options = options_with(&options_with(values).stored_options);
            let set = stateful_set(&options, 1).value;

            assert_eq!(
                set["spec"]["template"]["spec"]["priorityClassName"].as_str(),
                class
            );
            assert_eq!(shared(&options, &[1]).contains(&priority_class()), is_created);
        }
    }

    #[test]
    fn pods_get_the_labels_and_limits_of_the_user() {
        let options =
            options_with("{podLabels: {team: a}, resources: {cpu: 1m, memory: 1Gi, memoryLimit: 2Gi}}");
        let pod = &stateful_set(&options, 1).value["spec"]["template"];

        assert_eq!(pod["metadata"]["labels"]["team"], "a");
        for list in ["containers", "initContainers"] {
            assert_eq!(pod["spec"][list][0]["resources"]["limits"]["memory"], "2Gi");
        }
    }

    #[test]
    fn pods_are_restricted_and_the_seed_is_optional() {
        let all = broker(&options(), 2, addresses(), IdentitySource::Disk);
        let pod = &all[1].value["spec"]["template"]["spec"];
        assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
        assert_eq!(pod["automountServiceAccountToken"], false);
        for container in pod["containers"]
            .as_array()
            .unwrap()
            .iter()
            .chain(pod["initContainers"].as_array().unwrap())
        {
            assert_eq!(
                container["securityContext"]["readOnlyRootFilesystem"], true,
                "{container}"
            );
        }
        assert_eq!(pod["volumes"][1]["secret"]["optional"], true);
        assert_eq!(
            all[1].value["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"],
            "1Gi"
        );
    }
}
