//! The platform of a cluster: how it is recognised, and which values a new installation gets there.

use std::collections::BTreeSet;
use std::fmt;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use crate::cloud::Cloud;

/// The AWS Load Balancer Controller installs this definition.
pub(crate) const AWS_CONTROLLER: &str = "targetgroupbindings.elbv2.k8s.aws";
/// EKS installs this definition with Auto Mode, before the first node exists.
const AUTO_MODE: &str = "nodeclasses.eks.amazonaws.com";
/// GKE installs this definition with Autopilot.
const AUTOPILOT: &str = "allowlistedworkloads.auto.gke.io";
const OPENSHIFT: &str = "clusterversions.config.openshift.io";

/// The CustomResourceDefinitions that identify a platform.
pub(crate) const MARKER_DEFINITIONS: [&str; 4] = [AWS_CONTROLLER, AUTO_MODE, AUTOPILOT, OPENSHIFT];

/// A kind of cluster that needs its own settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Platform {
    /// AKS Standard.
    Aks,
    /// AKS Automatic.
    AksAutomatic,
    /// EKS, or another cluster on AWS.
    Eks {
        /// Whether the AWS Load Balancer Controller is installed.
        has_controller: bool,
        /// Whether Auto Mode is on.
        has_auto_mode: bool,
    },
    /// GKE Standard.
    Gke,
    /// GKE Autopilot.
    GkeAutopilot,
    /// Kubernetes in Docker.
    Kind,
    /// k3s.
    K3s {
        /// Whether its own load balancer runs, which opens the port of a Service on every node.
        has_service_lb: bool,
    },
    /// OpenShift.
    OpenShift,
    /// Any other cluster.
    #[default]
    Other,
}

/// A file with values that is part of this program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValuesFile {
    /// Its path in the repository.
    pub path: &'static str,
    /// Its YAML.
    pub text: &'static str,
}

macro_rules! values_file {
    ($name:literal) => {
        ValuesFile {
            path: concat!("clusters/", $name),
            text: include_str!(concat!("../../", $name)),
        }
    };
}

impl Platform {
    /// Recognises the platform. `release` is the version of the API server, and `definitions` are the names of its
    /// CustomResourceDefinitions. A new cluster may have no `nodes`.
    #[must_use]
    pub fn detect(release: &str, nodes: &[Node], definitions: &BTreeSet<&str>) -> Self {
        if definitions.contains(OPENSHIFT) {
            return Self::OpenShift;
        }
        if release.contains("+k3s") {
            let has_service_lb = !nodes.iter().any(disables_service_lb);
            return Self::K3s { has_service_lb };
        }

        let has_node = |prefix: &str| nodes.iter().any(|node| node.name_any().starts_with(prefix));
        match Cloud::of_release(release).or_else(|| nodes.iter().find_map(cloud_of)) {
            Some(Cloud::Aks) if has_node("aks-hostedpool-") => Self::AksAutomatic,
            Some(Cloud::Eks) => Self::Eks {
                has_controller: definitions.contains(AWS_CONTROLLER),
                has_auto_mode: definitions.contains(AUTO_MODE) || nodes.iter().any(is_of_auto_mode),
            },
            // A Standard cluster that can run workloads of Autopilot may have the definition too.
            Some(Cloud::Gke) if has_node("gk3-") || (nodes.is_empty() && definitions.contains(AUTOPILOT)) => {
                Self::GkeAutopilot
            }
            Some(cloud) => cloud.into(),
            None => Self::Other,
        }
    }

    /// This platform, unless the user has named another cloud.
    #[must_use]
    pub fn or_named(self, named: Option<Cloud>) -> Self {
        match named {
            Some(cloud) if self.cloud() != Some(cloud) => cloud.into(),
            _ => self,
        }
    }

    /// The cloud that offers this platform.
    #[must_use]
    pub const fn cloud(self) -> Option<Cloud> {
        match self {
            Self::Aks | Self::AksAutomatic => Some(Cloud::Aks),
            Self::Eks { .. } => Some(Cloud::Eks),
            Self::Gke | Self::GkeAutopilot => Some(Cloud::Gke),
            Self::Kind => Some(Cloud::Kind),
            Self::K3s { .. } | Self::OpenShift | Self::Other => None,
        }
    }

    /// Whether it has only the nodes that its pods need, so that replicas share one unless they refuse to.
    #[must_use]
    pub const fn adds_nodes_on_demand(self) -> bool {
        matches!(
            self,
            Self::GkeAutopilot
                | Self::Eks {
                    has_auto_mode: true,
                    ..
                }
        )
    }

    /// The values of a new installation. None if the defaults of the chart fit.
    #[must_use]
    pub const fn values(self) -> Option<ValuesFile> {
        match self {
            Self::Aks | Self::AksAutomatic => Some(values_file!("aks/values.yaml")),
            Self::Eks {
                has_controller: true, ..
            } => Some(values_file!("eks/values.yaml")),
            Self::Eks {
                has_auto_mode: true, ..
            } => Some(values_file!("eks/auto-mode.yaml")),
            Self::Eks { .. } => Some(values_file!("eks/built-in.yaml")),
            Self::Gke | Self::GkeAutopilot => Some(values_file!("gke/values.yaml")),
            Self::Kind => Some(values_file!("kind/values.yaml")),
            Self::K3s { .. } | Self::OpenShift | Self::Other => None,
        }
    }
}

/// What `--cloud` means where no cluster can be asked.
impl From<Cloud> for Platform {
    fn from(cloud: Cloud) -> Self {
        match cloud {
            Cloud::Aks => Self::Aks,
            Cloud::Eks => Self::Eks {
                has_controller: true,
                has_auto_mode: false,
            },
            Cloud::Gke => Self::Gke,
            Cloud::Kind => Self::Kind,
        }
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match *self {
            Self::Aks => "AKS",
            Self::AksAutomatic => "AKS Automatic",
            Self::Eks {
                has_controller,
                has_auto_mode,
            } => match (has_auto_mode, has_controller) {
                (true, true) => "EKS Auto Mode with the AWS Load Balancer Controller",
                (true, false) => "EKS Auto Mode",
                (false, true) => "EKS with the AWS Load Balancer Controller",
                (false, false) => "EKS without the AWS Load Balancer Controller",
            },
            Self::Gke => "GKE Standard",
            Self::GkeAutopilot => "GKE Autopilot",
            Self::Kind => "Kind",
            Self::K3s { .. } => "k3s",
            Self::OpenShift => "OpenShift",
            Self::Other => "none that needs its own settings",
        })
    }
}

/// Clusters of kubeadm and others run on the machines of Azure and Google too. They have their own DNS and load balancers.
fn cloud_of(node: &Node) -> Option<Cloud> {
    let cloud = Cloud::of_provider_id(node.spec.as_ref()?.provider_id.as_deref()?)?;

    let is_managed = match cloud {
        Cloud::Aks => {
            node.labels().contains_key("kubernetes.azure.com/cluster") || node.name_any().starts_with("aks-")
        }
        // Its release names it.
        Cloud::Gke => false,
        Cloud::Eks | Cloud::Kind => true,
    };
    is_managed.then_some(cloud)
}

fn is_of_auto_mode(node: &Node) -> bool {
    let compute_type = node.labels().get("eks.amazonaws.com/compute-type");
    compute_type.is_some_and(|name| name == "auto")
}

/// k3s stores the arguments of a node as a JSON list. Only `--disable` takes the value `servicelb`.
fn disables_service_lb(node: &Node) -> bool {
    let arguments = node.annotations().get("k3s.io/node-args");
    arguments.is_some_and(|text| text.split(['"', ',', '=']).any(|word| word == "servicelb"))
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    pub(crate) const EKS_BUILT_IN: Platform = eks(false, false);
    pub(crate) const EKS_CONTROLLER: Platform = eks(true, false);
    pub(crate) const EKS_AUTO_MODE: Platform = eks(false, true);

    const fn eks(has_controller: bool, has_auto_mode: bool) -> Platform {
        Platform::Eks {
            has_controller,
            has_auto_mode,
        }
    }

    fn node(name: &str, provider_id: &str) -> Value {
        json!({ "metadata": { "name": name }, "spec": { "providerID": provider_id } })
    }

    #[test]
    fn platform_is_detected() {
        const PLAIN: &str = "v1.35.2";
        const EKS: &str = "v1.35.2-eks-f69f56f";
        const GKE: &str = "v1.34.1-gke.3720000";
        const K3S: &str = "v1.34.1+k3s1";
        let aws = node("ip-10-0-1-7", "aws:///eu-central-1a/i-0abc");
        let auto = json!({ "metadata": { "labels": { "eks.amazonaws.com/compute-type": "auto" } } });
        let azure = |name| node(name, "azure:///subscriptions/x/virtualMachines/0");
        let gce = |name| node(name, "gce://project/europe-west1-b/node");
        let k3s =
            |arguments: &str| json!({ "metadata": { "annotations": { "k3s.io/node-args": arguments } } });
        let service_lb = |has_service_lb| Platform::K3s { has_service_lb };

        // The source of the fact; release; node; definition; platform.
        let table = [
            (
                "Kubernetes: Node.spec.providerID",
                PLAIN,
                Some(aws.clone()),
                "",
                EKS_BUILT_IN,
            ),
            ("EKS user guide: `kubectl version`", EKS, None, "", EKS_BUILT_IN),
            (
                "aws-load-balancer-controller: config/crd",
                EKS,
                None,
                AWS_CONTROLLER,
                EKS_CONTROLLER,
            ),
            (
                "EKS user guide, automode-workload: no node at first",
                EKS,
                None,
                AUTO_MODE,
                EKS_AUTO_MODE,
            ),
            (
                "EKS user guide, associate-workload",
                EKS,
                Some(auto),
                "",
                EKS_AUTO_MODE,
            ),
            (
                "Kubernetes: Node.spec.providerID",
                PLAIN,
                Some(azure("aks-pool-1")),
                "",
                Platform::Aks,
            ),
            (
                "AKS quickstart for Automatic: `kubectl get nodes`",
                PLAIN,
                Some(azure("aks-hostedpool-16652789-vms1")),
                "",
                Platform::AksAutomatic,
            ),
            (
                "kubeadm on Azure",
                PLAIN,
                Some(azure("worker-1")),
                "",
                Platform::Other,
            ),
            (
                "kubeadm on Google Cloud",
                PLAIN,
                Some(gce("worker-1")),
                "",
                Platform::Other,
            ),
            ("GKE versioning", GKE, None, "", Platform::Gke),
            (
                "GKE: node names",
                GKE,
                Some(gce("gke-east-pool-1")),
                AUTOPILOT,
                Platform::Gke,
            ),
            (
                "GKE: node names",
                GKE,
                Some(gce("gk3-east-pool-1")),
                "",
                Platform::GkeAutopilot,
            ),
            (
                "Google's asmcli: is_autopilot",
                GKE,
                None,
                AUTOPILOT,
                Platform::GkeAutopilot,
            ),
            (
                "Kind: provider id",
                PLAIN,
                Some(node("a", "kind://docker/east/a")),
                "",
                Platform::Kind,
            ),
            (
                "k3s: release names",
                K3S,
                Some(k3s(r#"["server"]"#)),
                "",
                service_lb(true),
            ),
            (
                "k3s, networking-services.md: --servicelb-namespace",
                K3S,
                Some(k3s(r#"["server","--servicelb-namespace","lb"]"#)),
                "",
                service_lb(true),
            ),
            (
                "k3s, networking-services.md: --disable",
                K3S,
                Some(k3s(r#"["server","--disable=traefik,servicelb"]"#)),
                "",
                service_lb(false),
            ),
            (
                "openshift/api: ClusterVersion",
                PLAIN,
                Some(aws),
                OPENSHIFT,
                Platform::OpenShift,
            ),
            (
                "no marker",
                PLAIN,
                Some(node("a", "openstack:///abc")),
                "",
                Platform::Other,
            ),
        ];
        for (source, release, node, definition, expected) in table {
            let nodes = Vec::from_iter(node.map(|node| serde_json::from_value(node).unwrap()));
            let found = Platform::detect(release, &nodes, &[definition].into());
            assert_eq!(found, expected, "{source}");
        }
    }

    #[test]
    fn named_cloud_replaces_only_another_cloud() {
        let table = [
            (EKS_AUTO_MODE, None, EKS_AUTO_MODE),
            (EKS_AUTO_MODE, Some(Cloud::Eks), EKS_AUTO_MODE),
            (Platform::Other, Some(Cloud::Eks), EKS_CONTROLLER),
            (Platform::Kind, Some(Cloud::Gke), Platform::Gke),
        ];
        for (detected, named, expected) in table {
            assert_eq!(detected.or_named(named), expected, "{detected:?} {named:?}");
        }
    }
}
