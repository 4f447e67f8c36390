//! The existing broker group in a cluster.

mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use k8s_openapi::Metadata;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use serde::Deserialize;
use tombolo_clusterset::Label;

use super::defaults;
use super::values::default_requests;
use super::{
    BrokerOptions, BrokerValues, CHART_CONFIG_MAP, CONFIG_KEY, OPTIONS_CONFIG_MAP, ValuesFile, broker_id,
    broker_id_of_disk, name,
};
use crate::objects::OPTIONS_KEY;
use crate::options::OptionError;
use crate::platform::Platform;
use crate::values::ContainerResources;
use crate::versions::{self, Release, VERSION_LABEL};

/// The existing objects of a broker group.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Installed {
    sets: BTreeMap<u64, StatefulSet>,
    services: BTreeMap<u64, Service>,
    disks: BTreeSet<u64>,
    /// Whether the claim of a broker has got a volume.
    has_volume: bool,
    /// The API address in the configuration of each broker.
    api_addresses: BTreeMap<u64, SocketAddr>,
    /// Whether the configuration of broker 1 allows it to create a clusterset.
    bootstrap: Option<bool>,
    clusterset: Option<Label>,
    /// Stored options of the last run.
    stored_options: Option<String>,
    chart_values: Option<String>,
}

/// The required keys of a `broker.toml`.
#[derive(Debug, Deserialize)]
struct StoredConfig {
    bootstrap: bool,
    clusterset: Option<Label>,
    api: Option<SocketAddr>,
}

impl Installed {
    /// Collects the brokers from all objects in their namespace. Other objects are ignored.
    #[must_use]
    pub fn new(
        sets: Vec<StatefulSet>,
        services: Vec<Service>,
        disks: &[PersistentVolumeClaim],
        config_maps: &[ConfigMap],
    ) -> Self {
        let text = |name: &str, key: &str| {
            let from_objects = config_maps
                .iter()
                .find(|map| map.metadata.name.as_deref() == Some(name));
            from_objects?.data.as_ref()?.get(key).cloned()
        };
        let id_of_disk = |disk: &PersistentVolumeClaim| broker_id_of_disk(disk.metadata.name.as_deref()?);
        let stored_config = |id: u64| toml::from_str::<StoredConfig>(&text(&name(id), CONFIG_KEY)?).ok();
        let broker_ids = config_maps
            .iter()
            .filter_map(|map| broker_id(map.metadata.name.as_deref()?));
        Self {
            api_addresses: broker_ids
                .clone()
                .filter_map(|id| Some((id, stored_config(id)?.api?)))
                .collect(),
            clusterset: broker_ids
                .filter_map(stored_config)
                .find_map(|stored_config| stored_config.clusterset),
            sets: by_id(sets),
            services: by_id(services),
            disks: disks.iter().filter_map(id_of_disk).collect(),
            has_volume: (disks.iter().filter(|disk| id_of_disk(disk).is_some()))
                .any(|disk| disk.spec.as_ref().is_some_and(|spec| spec.volume_name.is_some())),
            bootstrap: stored_config(1).map(|stored_config| stored_config.bootstrap),
            stored_options: text(OPTIONS_CONFIG_MAP, OPTIONS_KEY),
            chart_values: text(CHART_CONFIG_MAP, OPTIONS_KEY),
        }
    }

    /// The values of the brokers' chart as YAML, if that owns the installation.
    #[must_use]
    pub fn chart_values(&self) -> Option<&str> {
        self.chart_values.as_deref()
    }

    /// The API address that broker `id` has now.
    #[must_use]
    pub fn api_address(&self, id: u64) -> Option<SocketAddr> {
        self.api_addresses.get(&id).copied()
    }

    /// Ids of all brokers with at least one object.
    #[must_use]
    pub fn installed_ids(&self) -> BTreeSet<u64> {
        self.services.keys().copied().chain(self.started_ids()).collect()
    }

    /// Ids of all brokers that have been started.
    #[must_use]
    pub fn started_ids(&self) -> BTreeSet<u64> {
        self.sets.keys().chain(&self.disks).copied().collect()
    }

    /// The load balancer Services of all brokers that have been started.
    pub fn services(&self) -> impl Iterator<Item = (u64, &Service)> {
        let started = self.started_ids();
        let services = self.services.iter().map(|(id, service)| (*id, service));
        services.filter(move |(id, _)| started.contains(id))
    }

    /// The host names of these load balancers, where they have one.
    #[must_use]
    pub fn host_names(&self) -> BTreeMap<u64, String> {
        let named = self.services().filter_map(|(id, service)| {
            let ingress = service
                .status
                .as_ref()?
                .load_balancer
                .as_ref()?
                .ingress
                .as_ref()?;
            Some((id, ingress.iter().find_map(|entry| entry.hostname.clone())?))
        });
        named.collect()
    }

    /// Whether the clusterset already exists, so that no broker may create one.
    #[must_use]
    pub fn clusterset_exists(&self) -> bool {
        let started = self.started_ids();
        // Other brokers are started only after the first one has answered.
        started.iter().any(|id| *id != 1) || (started.contains(&1) && self.bootstrap == Some(false))
    }

    /// Whether a broker may have data. Until then, every option can change.
    #[must_use]
    pub fn has_run(&self) -> bool {
        self.has_volume || self.clusterset_exists()
    }

    /// The release of each broker that is not scaled to zero, by its id.
    #[must_use]
    pub fn releases(&self) -> BTreeMap<u64, Release> {
        let parsed = |(id, version)| Some((id, Release::parse(version)?));
        self.versions().filter_map(parsed).collect()
    }

    /// The version labels of these brokers. A missing label is empty.
    fn versions(&self) -> impl Iterator<Item = (u64, &str)> {
        let runs = |set: &StatefulSet| set.spec.as_ref().is_none_or(|spec| spec.replicas != Some(0));

        self.sets
            .iter()
            .filter(move |(_, set)| runs(set))
            .map(|(id, set)| {
                let version = set.labels().get(VERSION_LABEL);
                (*id, version.map_or("", String::as_str))
            })
    }

    /// The brokers whose StatefulSet asks for another disk than `options`.
    pub(crate) fn with_other_disk(&self, options: &BrokerOptions) -> impl Iterator<Item = u64> {
        let differs = |set: &StatefulSetSpec| {
            let values = values_of_set(set);
            values.storage_class != options.storage_class || values.storage.as_ref() != Some(&options.storage)
        };
        let sets = self
            .sets
            .iter()
            .filter(move |(_, set)| set.spec.as_ref().is_some_and(differs));
        sets.map(|(id, _)| *id)
    }

    /// The options for this run. Options in `given` override the current ones. Those of `platform` apply until a broker has run.
    ///
    /// # Errors
    /// The first invalid option, or the reason why this version cannot upgrade the brokers.
    pub fn options(
        &self,
        namespace: Label,
        platform: Platform,
        given: impl Into<ValuesFile>,
    ) -> Result<BrokerOptions, OptionError> {
        for (_, version) in self.versions() {
            versions::check_upgrade_from(version).map_err(OptionError::Version)?;
        }
        let known = self.known_values()?;
        let mut requested = given.into().over(&known)?;
        if !self.has_run() {
            requested = defaults::of_platform(platform, &requested).over(requested);
        }
        if !self.installed_ids().is_empty() {
            requested.check_changes(&known, self.has_run())?;
        }
        BrokerOptions::new(namespace, requested)
    }

    /// The options of the last run.
    ///
    /// # Errors
    /// If the stored options are invalid.
    pub fn known_values(&self) -> Result<BrokerValues, OptionError> {
        let Some(text) = &self.stored_options else {
            return Ok(stored::values_of_objects(self));
        };
        serde_saphyr::from_str(text).map_err(|error| OptionError::StoredOptions {
            name: OPTIONS_CONFIG_MAP,
            reason: error.to_string(),
        })
    }
}

fn by_id<K: Metadata<Ty = ObjectMeta>>(all: Vec<K>) -> BTreeMap<u64, K> {
    let broker_ids = |object: K| Some((broker_id(object.metadata().name.as_deref()?)?, object));
    all.into_iter().filter_map(broker_ids).collect()
}

fn values_of_set(set: &StatefulSetSpec) -> BrokerValues {
    let pod = set.template.spec.as_ref();
    let container = pod.and_then(|pod| pod.containers.first());
    let requests = container.and_then(ContainerResources::of);
    let secrets = pod.and_then(|pod| pod.image_pull_secrets.as_ref());
    let disk = set
        .volume_claim_templates
        .as_ref()
        .and_then(|disks| disks.first()?.spec.as_ref());
    let size = disk.and_then(|disk| disk.resources.as_ref()?.requests.as_ref()?.get("storage"));
    BrokerValues {
        image: container.and_then(|container| container.image.clone()),
        pull_secrets: secrets
            .into_iter()
            .flatten()
            .map(|secret| secret.name.clone())
            .collect(),
        storage: size.map(|size| size.0.clone()),
        storage_class: disk.and_then(|disk| disk.storage_class_name.clone()),
        resources: requests.filter(|requests| *requests != default_requests()),
        ..BrokerValues::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::{Addresses, IdentitySource, broker, shared};
    use super::*;
    use crate::objects::{FIELD_MANAGER, Object};

    const VALUES: &str = "{clusterset: demo, brokers: 3, image: a, pullSecrets: [x], storage: 20Gi, storageClass: gp3, annotations: {internal: 'true'}, loadBalancerClass: nlb, sourceRanges: [10.0.0.0/8], resources: {cpu: '1', memory: 1Gi}}";

    fn options() -> BrokerOptions {
        let values = serde_saphyr::from_str(VALUES).unwrap();
        BrokerOptions::new(Label::parse("tombolo-brokers").unwrap(), values).unwrap()
    }

    /// The objects as returned by the API server, with an additional annotation of the cloud.
    fn from_objects(mut objects: Vec<Object>, stored_options: bool) -> Installed {
        fn of<K: serde::de::DeserializeOwned>(objects: &[Object], kind: &str) -> Vec<K> {
            let values = objects.iter().filter(|object| object.kind == kind);
            values
                .map(|object| serde_json::from_value(object.value.clone()).unwrap())
                .collect()
        }
        for object in &mut objects {
            if let Some(Value::Object(annotations)) = object.value.pointer_mut("/metadata/annotations") {
                annotations.insert("cloud".to_owned(), json!("its own"));
                object.value["metadata"]["managedFields"] = json!([
                    { "manager": FIELD_MANAGER, "fieldsV1": { "f:metadata": { "f:annotations": { "f:internal": {} } } } },
                    { "manager": "cloud", "fieldsV1": { "f:metadata": { "f:annotations": { "f:cloud": {} } } } },
                ]);
            }
        }
        objects.retain(|object| stored_options || object.name != OPTIONS_CONFIG_MAP);
        Installed::new(
            of(&objects, "StatefulSet"),
            of(&objects, "Service"),
            &of::<PersistentVolumeClaim>(&objects, "PersistentVolumeClaim"),
            &of::<ConfigMap>(&objects, "ConfigMap"),
        )
    }

    fn installed(origin: IdentitySource, ids: &[u64], stored_options: bool) -> Installed {
        let addresses = Addresses {
            api: "203.0.113.9:7400".parse().unwrap(),
            peer: "10.96.3.4:7401".parse().unwrap(),
        };
        let mut all = shared(&options(), &[1, 2, 3]);
        for id in ids {
            all.extend(broker(&options(), *id, addresses, origin));
        }
        from_objects(all, stored_options)
    }

    #[test]
    fn options_not_given_keep_their_values() {
        for stored_options in [true, false] {
            let installed = installed(IdentitySource::FirstBroker, &[1, 2, 3], stored_options);
            let same = installed.options(options().namespace, Platform::Other, BrokerValues::default());
            assert_eq!(same.unwrap(), options(), "remembered: {stored_options}");
        }
    }

    #[test]
    fn platform_and_disk_can_change_until_a_claim_has_a_volume() {
        let group = |volume: Option<&str>| {
            let claim = json!({ "metadata": { "name": "data-tombolo-broker-1-0" }, "spec": { "volumeName": volume } });
            let stored = json!({
                "metadata": { "name": OPTIONS_CONFIG_MAP },
                "data": { OPTIONS_KEY: "{clusterset: demo, image: a}" },
            });
            let claim = serde_json::from_value(claim).unwrap();
            Installed::new(
                Vec::new(),
                Vec::new(),
                &[claim],
                &[serde_json::from_value(stored).unwrap()],
            )
        };
        let options_of = |volume, given: &str| {
            let given: BrokerValues = serde_saphyr::from_str(given).unwrap();
            group(volume).options(options().namespace, crate::platform::tests::EKS_CONTROLLER, given)
        };

        let waiting = options_of(None, "storageClass: gp3").unwrap();
        assert_eq!(
            waiting.load_balancer_class.as_deref(),
            Some("service.k8s.aws/nlb")
        );

        let running = options_of(Some("pv-1"), "{}").unwrap();
        assert_eq!(
            (running.load_balancer_class, running.annotations.len()),
            (None, 0)
        );
        let refusal = options_of(Some("pv-1"), "storageClass: gp3").unwrap_err();
        assert!(refusal.to_string().contains("cannot be changed"), "{refusal}");
    }

    #[test]
    fn clusterset_is_created_once() {
        let table: [(IdentitySource, &[u64], bool); 5] = [
            (IdentitySource::FirstBroker, &[], false),
            (IdentitySource::FirstBroker, &[1], false),
            (IdentitySource::Disk, &[1], true),
            (IdentitySource::FirstBroker, &[1, 2], true),
            (IdentitySource::Disk, &[2, 3], true),
        ];
        for (origin, started, expected) in table {
            let installed = installed(origin, started, true);
            assert_eq!(installed.clusterset_exists(), expected, "{origin:?} {started:?}");
            assert_eq!(installed.started_ids(), started.iter().copied().collect());
            assert_eq!(installed.installed_ids(), BTreeSet::from([1, 2, 3]));
        }
    }

    #[test]
    fn disk_without_other_objects_is_recognised() {
        let disk = json!({ "metadata": { "name": "data-tombolo-broker-4-0" } });
        let others = json!({ "metadata": { "name": "data-postgres-0" } });
        let disks = [disk, others].map(|disk| serde_json::from_value(disk).unwrap());
        let installed = Installed::new(Vec::new(), Vec::new(), &disks, &[]);
        assert_eq!(installed.started_ids(), BTreeSet::from([4]));
    }
}
