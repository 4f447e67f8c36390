//! Options of a broker group as given by the user, combined with the stored ones.

use std::collections::BTreeMap;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Toleration;
use serde::{Deserialize, Serialize};
use tombolo_clusterset::Label;

use super::{BrokerOptions, NAME};
use crate::options::{OptionError, PodMetadata, invalid_choice, priority_class};
use crate::probe_pod::PodSettings;
use crate::values::{ContainerResources, ValuesError};
use crate::versions;

pub(super) const DEFAULT_COUNT: u8 = 3;
/// Much more than the log and two snapshots of a full clusterset need.
const DEFAULT_STORAGE: &str = "10Gi";

/// The options from the command line, or the stored options of existing brokers. Those from `pull_policy` on have no flag
/// and can only be set in the ConfigMap.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct BrokerValues {
    /// Name of the clusterset.
    pub clusterset: Option<Label>,
    /// Number of brokers.
    pub brokers: Option<u8>,
    /// Image of the brokers.
    pub image: Option<String>,
    /// Names of the Secrets for pulling the image.
    pub pull_secrets: Vec<String>,
    /// Size of each disk, as a Kubernetes quantity.
    pub storage: Option<String>,
    /// StorageClass of the disks.
    pub storage_class: Option<String>,
    /// `lan` or `wan`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// Annotations of the load balancer Services.
    pub annotations: BTreeMap<String, String>,
    /// `loadBalancerClass` of the Services.
    pub load_balancer_class: Option<String>,
    /// Address ranges that may connect.
    pub source_ranges: Vec<IpNet>,
    /// `imagePullPolicy`.
    pub pull_policy: Option<String>,
    /// Resource requests and limits of each broker.
    pub resources: Option<ContainerResources>,
    /// `nodeSelector` of the pods.
    pub node_selector: BTreeMap<String, String>,
    /// `tolerations` of the pods.
    pub tolerations: Vec<Toleration>,
    /// `priorityClassName` of the pods. Empty: none. Default: a class of their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority_class_name: Option<String>,
    /// Whether each broker waits for a node of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub require_spread: Option<bool>,
    /// Further labels of the pods.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pod_labels: BTreeMap<String, String>,
    /// Further annotations of the pods.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pod_annotations: BTreeMap<String, String>,
}

impl BrokerValues {
    /// Overrides these options with those in `given`. Annotations are merged by key, so that a new one does
    /// not remove, for example, the one for an internal load balancer.
    #[must_use]
    pub fn over(self, given: Self) -> Self {
        fn list<T>(known: Vec<T>, given: Vec<T>) -> Vec<T> {
            if given.is_empty() { known } else { given }
        }
        Self {
            clusterset: given.clusterset.or(self.clusterset),
            brokers: given.brokers.or(self.brokers),
            image: given.image.or(self.image),
            pull_secrets: list(self.pull_secrets, given.pull_secrets),
            storage: given.storage.or(self.storage),
            storage_class: given.storage_class.or(self.storage_class),
            profile: given.profile.or(self.profile),
            annotations: self.annotations.into_iter().chain(given.annotations).collect(),
            load_balancer_class: given.load_balancer_class.or(self.load_balancer_class),
            source_ranges: list(self.source_ranges, given.source_ranges),
            pull_policy: given.pull_policy.or(self.pull_policy),
            resources: given.resources.or(self.resources),
            node_selector: self
                .node_selector
                .into_iter()
                .chain(given.node_selector)
                .collect(),
            tolerations: list(self.tolerations, given.tolerations),
            priority_class_name: given.priority_class_name.or(self.priority_class_name),
            require_spread: given.require_spread.or(self.require_spread),
            pod_labels: self.pod_labels.into_iter().chain(given.pod_labels).collect(),
            pod_annotations: self
                .pod_annotations
                .into_iter()
                .chain(given.pod_annotations)
                .collect(),
        }
    }

    /// Checks that existing brokers with the options `known` can be changed to these options. Once a broker `has_run`,
    /// its disk, the class of its load balancer and the name of the clusterset are fixed.
    ///
    /// # Errors
    /// The first option that cannot be changed.
    pub fn check_changes(&self, known: &Self, has_run: bool) -> Result<(), OptionError> {
        let name = |values: &Self| values.clusterset.as_ref().map(ToString::to_string);
        let fixed = [
            ("--clusterset", name(known), name(self)),
            ("--storage", known.storage.clone(), self.storage.clone()),
            (
                "--storage-class",
                known.storage_class.clone(),
                self.storage_class.clone(),
            ),
            (
                "--load-balancer-class",
                known.load_balancer_class.clone(),
                self.load_balancer_class.clone(),
            ),
        ];
        let is_free = |option: &str| match option {
            // Options that were read from the brokers' objects can lack the name.
            "--clusterset" if known.clusterset.is_none() => true,
            _ => !has_run,
        };
        for (option, known, requested) in fixed {
            if known != requested && !is_free(option) {
                return Err(OptionError::CannotChange {
                    option,
                    found: requested.unwrap_or_default(),
                    known: known.unwrap_or_else(|| "the default".to_owned()),
                });
            }
        }
        Ok(())
    }
}

impl BrokerOptions {
    /// Validates `values`. The objects are created in `namespace`.
    ///
    /// # Errors
    /// The first invalid option.
    pub fn new(namespace: Label, mut values: BrokerValues) -> Result<Self, OptionError> {
        // Store the defaults too. They may change in a later version, but existing disks cannot.
        let count = *values.brokers.get_or_insert(DEFAULT_COUNT);
        let storage = values
            .storage
            .get_or_insert_with(|| DEFAULT_STORAGE.to_owned())
            .clone();
        let stored_options =
            serde_saphyr::to_string(&values).map_err(|error| ValuesError::Shape(error.to_string()))?;
        let BrokerValues {
            clusterset,
            brokers: _,
            image,
            pull_secrets,
            storage: _,
            storage_class,
            profile,
            annotations,
            load_balancer_class,
            source_ranges,
            pull_policy,
            resources,
            mut node_selector,
            tolerations,
            priority_class_name,
            require_spread,
            pod_labels,
            pod_annotations,
        } = values;
        node_selector
            .entry("kubernetes.io/os".to_owned())
            .or_insert_with(|| "linux".to_owned());
        let image = image
            .filter(|image| !image.is_empty())
            .ok_or(OptionError::NoImage)?;
        versions::check_image_tag(&image).map_err(OptionError::Version)?;
        if count.is_multiple_of(2) {
            let requested = "use 1, 3 or 5, which tolerate 0, 1 or 2 failures";
            return Err(invalid_choice("--brokers", count.to_string(), requested));
        }
        if let Some(other) = profile
            .as_deref()
            .filter(|profile| !["lan", "wan"].contains(profile))
        {
            return Err(invalid_choice("--profile", other.to_owned(), "use lan or wan"));
        }
        Ok(Self {
            namespace,
            clusterset: clusterset.ok_or(OptionError::NoClusterset)?,
            count,
            pod_settings: PodSettings {
                image,
                pull_policy: pull_policy.unwrap_or_else(|| "IfNotPresent".to_owned()),
                pull_secrets,
                node_selector,
                tolerations,
                metadata: PodMetadata::new(pod_labels, pod_annotations)?,
                resources: resources.unwrap_or_else(default_requests),
                priority_class: priority_class(priority_class_name.unwrap_or_else(|| NAME.to_owned()))?,
            },
            require_spread: require_spread.unwrap_or_default(),
            storage,
            storage_class,
            profile,
            annotations,
            load_balancer_class,
            source_ranges,
            stored_options,
        })
    }
}

/// Without requests, the broker would be evicted first when its node runs out of memory.
pub(super) fn default_requests() -> ContainerResources {
    ContainerResources {
        cpu: "100m".to_owned(),
        memory: "128Mi".to_owned(),
        ..ContainerResources::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> BrokerValues {
        serde_saphyr::from_str(text).expect(text)
    }

    fn options(values: BrokerValues) -> Result<BrokerOptions, OptionError> {
        BrokerOptions::new(Label::parse("tombolo-brokers").unwrap(), values)
    }

    #[test]
    fn given_options_override_stored_ones() {
        let known = values(
            "{clusterset: demo, brokers: 5, image: a, storageClass: gp3, annotations: {internal: 'true', b: '1'}, sourceRanges: [10.0.0.0/8]}",
        );
        assert_eq!(known.clone().over(BrokerValues::default()), known);
        let given = values("{image: b, annotations: {b: '2'}, sourceRanges: [192.0.2.0/24]}");
        let expected = values(
            "{clusterset: demo, brokers: 5, image: b, storageClass: gp3, annotations: {internal: 'true', b: '2'}, sourceRanges: [192.0.2.0/24]}",
        );
        assert_eq!(known.over(given), expected);
    }

    #[test]
    fn stored_options_give_the_same_result() {
        let text = "{clusterset: demo, image: a, annotations: {internal: 'true'}, sourceRanges: [10.0.0.0/8], resources: {cpu: '1', memory: 1Gi}, tolerations: [{key: only, operator: Exists}]}";
        let first = options(values(text)).unwrap();
        let second = options(values(&first.stored_options)).unwrap();
        assert_eq!(second, first);
        assert_eq!((second.count, second.storage.as_str()), (3, "10Gi"));
    }

    #[test]
    fn invalid_options_are_named() {
        let table = [
            ("{image: a}", "--clusterset"),
            ("{clusterset: demo}", "--image"),
            ("{clusterset: demo, image: 'a:99.0.1'}", "use tombolo 99.0.1"),
            ("{clusterset: demo, image: a, brokers: 2}", "--brokers is '2'"),
        ];
        for (text, expected) in table {
            let error = options(values(text)).expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn disk_load_balancer_and_clusterset_name_cannot_change() {
        let known = values("{clusterset: demo, brokers: 3, image: a, storage: 10Gi}");
        let table = [
            ("{image: b, brokers: 5, storage: 10Gi}", None),
            ("{clusterset: other}", Some("--clusterset is 'other'")),
            ("{storage: 20Gi}", Some("use '10Gi'")),
            ("{storageClass: gp3}", Some("use 'the default'")),
            ("{loadBalancerClass: nlb}", Some("--load-balancer-class")),
        ];
        let without_name = values("{image: a}");
        let named = without_name.clone().over(values("{clusterset: demo}"));
        named
            .check_changes(&without_name, true)
            .expect("the current name is unknown");
        let other = known.clone().over(values(
            "{clusterset: other, storage: 20Gi, loadBalancerClass: nlb}",
        ));
        other.check_changes(&known, false).expect("no broker has run");
        for (given, expected) in table {
            let followed = known.clone().over(values(given)).check_changes(&known, true);
            match expected {
                None => followed.expect(given),
                Some(part) => assert!(followed.expect_err(given).to_string().contains(part), "{given}"),
            }
        }
    }
}
