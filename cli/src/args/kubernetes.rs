//! Arguments of the commands that work on a Kubernetes cluster.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};
use tombolo_capture::exclusions::{Ports, Ranges};
use tombolo_clusterset::mesh::{EXCLUDE_INBOUND_PORTS, EXCLUDE_OUTBOUND_PORTS, EXCLUDE_OUTBOUND_RANGES};
use tombolo_clusterset::model::name::excerpt;
use tombolo_clusterset::{ClusterId, Label, Namespace};
use tombolo_daemon::address::HostPort;
use tombolo_install::cloud::Cloud;
use tombolo_install::options::DEFAULT_NAMESPACE;

use super::parse_duration;

/// Longest name of a pod (RFC 1123 subdomain).
const POD_NAME_MAX: usize = 253;

/// The Kubernetes cluster, by kubeconfig context.
#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct Kube {
    /// Kubeconfig context
    #[arg(long, value_name = "CONTEXT")]
    pub(crate) context: String,
    #[command(flatten)]
    pub(crate) location: KubeLocation,
}

/// The kubeconfig, and the namespace of Tombolo.
#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct KubeLocation {
    /// Kubeconfig file; default: KUBECONFIG, then ~/.kube/config
    #[arg(long, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Namespace of Tombolo in the cluster
    #[arg(long = "tombolo-namespace", default_value = DEFAULT_NAMESPACE)]
    pub(crate) namespace: Label,
}

/// Options of the installation. They override the defaults and the cloud's settings; later flags override
/// earlier ones.
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct InstallFlags {
    /// YAML file with options, in the format of clusters/chart/values.yaml; repeatable
    #[arg(long, value_name = "FILE")]
    pub(crate) values: Vec<PathBuf>,
    /// aks, eks, gke or kind; default: detected when a cluster is first installed
    #[arg(long)]
    pub(crate) cloud: Option<Cloud>,
    /// Tombolo image, built with `make dist`
    #[arg(long)]
    pub(crate) image: Option<String>,
    /// Name of a Secret for pulling the image; repeatable
    #[arg(long = "pull-secret", value_name = "NAME")]
    pub(crate) pull_secrets: Vec<String>,
    /// Name of the flat network that the pods share with other clusters; default: a network of its own, reached
    /// through gateways
    #[arg(long)]
    pub(crate) network: Option<Label>,
    /// Install the service mesh too: pods of namespaces with the label tombolo.io/mesh=enabled get a sidecar (same as
    /// mesh.enabled: true in the values)
    #[arg(long)]
    pub(crate) mesh: bool,
    /// Replace Istio: its kinds of policies apply, and the label istio-injection=enabled requests a sidecar too. Implies --mesh
    /// (same as mesh.istioKinds: true in the values)
    #[arg(long)]
    pub(crate) istio_kinds: bool,
    /// Run an ingress gateway for each Gateway object. Implies --mesh (same as mesh.edge: true in the values)
    #[arg(long)]
    pub(crate) edge: bool,
    /// Run an agent on each node that redirects the connections of pods. Pods with a sidecar then need no capability and no root.
    /// Implies --mesh (same as mesh.nodeAgent: true in the values)
    #[arg(long)]
    pub(crate) node_agent: bool,
    /// Let the node agent run the proxies of namespaces with the label tombolo.io/mesh=node. Their pods join the mesh without a
    /// restart. Implies --node-agent (same as mesh.nodeMode: true in the values)
    #[arg(long)]
    pub(crate) node_mode: bool,
}

#[derive(Debug, ClapArgs)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Install {
    /// Print the manifests as YAML, in the order to apply them
    #[arg(long, group = "job")]
    pub(crate) print: bool,
    /// Print a ServiceAccount that may install, upgrade and remove Tombolo. Protect it like an administrator
    /// account
    #[arg(long, group = "job")]
    pub(crate) print_installer: bool,
    /// Print the CRDs of Istio's kinds for `kubectl create`. Do not apply them: that would replace those of Istio
    #[arg(long, group = "job")]
    pub(crate) print_istio_crds: bool,
    /// List every permission and the reason for it
    #[arg(long, group = "job")]
    pub(crate) explain_rbac: bool,
    /// Version of Kubernetes that the manifests are for, such as 1.35. Before 1.36, the mesh needs other objects; default: 1.36
    #[arg(long = "kube-version", value_name = "VERSION", value_parser = parse_minor)]
    pub(crate) kube_minor: Option<u32>,
    /// Id of the cluster
    #[arg(long)]
    pub(crate) cluster: Option<ClusterId>,
    /// Namespace of Tombolo
    #[arg(long = "tombolo-namespace", default_value = DEFAULT_NAMESPACE)]
    pub(crate) namespace: Label,
    #[command(flatten)]
    pub(crate) flags: InstallFlags,
    #[command(subcommand)]
    pub(crate) part: Option<InstallPart>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum InstallPart {
    /// Install or upgrade brokers in a Kubernetes cluster, each behind its own load balancer; also replaces
    /// deleted brokers. Options not given keep their current values
    Broker(Box<InstallBroker>),
    /// Add clusterset.local to the cluster's DNS, for installations made with a chart or GitOps
    Dns {
        #[command(flatten)]
        kube: Kube,
        /// Remove clusterset.local from the cluster's DNS
        #[arg(long)]
        remove: bool,
        /// Only show what would be done
        #[arg(long)]
        dry_run: bool,
    },
}

/// A broker group in Kubernetes. Options not given keep the values of the last run.
#[derive(Debug, ClapArgs)]
pub(crate) struct InstallBroker {
    #[command(flatten)]
    pub(crate) kube: BrokerKube,
    /// Options in the form of the brokers' chart, without `settings`. Flags override them
    #[arg(long, value_name = "FILE")]
    pub(crate) values: Option<PathBuf>,
    /// Run as the Job of the brokers' chart
    #[arg(long, hide = true)]
    pub(crate) as_chart: bool,
    /// Name of the new clusterset
    #[arg(long)]
    pub(crate) clusterset: Option<Label>,
    /// Number of brokers; default: 3
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=5), value_name = "1|3|5")]
    pub(crate) brokers: Option<u8>,
    /// Tombolo image, built with `make dist`
    #[arg(long)]
    pub(crate) image: Option<String>,
    /// Name of a Secret for pulling the image; repeatable
    #[arg(long = "pull-secret", value_name = "NAME")]
    pub(crate) pull_secrets: Vec<String>,
    /// Disk size of each broker; default: 10Gi
    #[arg(long)]
    pub(crate) storage: Option<String>,
    /// StorageClass of the disks; default: the default class of the cluster
    #[arg(long)]
    pub(crate) storage_class: Option<String>,
    /// Timing of the brokers; wan allows slower disks and longer round trips; default: lan
    #[arg(long, value_parser = ["lan", "wan"])]
    pub(crate) profile: Option<String>,
    /// Annotation for the load balancers; repeatable
    #[arg(long = "annotation", value_name = "KEY=VALUE", value_parser = parse_pair)]
    pub(crate) annotations: Vec<(String, String)>,
    /// loadBalancerClass of the Services; default: the one that the platform serves
    #[arg(long)]
    pub(crate) load_balancer_class: Option<String>,
    /// Address range that may connect to the brokers; repeatable. Include the pod range of this cluster if it is to
    /// join. Default: any; mutual TLS authenticates clients
    #[arg(long = "source-range", value_name = "CIDR")]
    pub(crate) source_ranges: Vec<ipnet::IpNet>,
    /// Start the brokers from this backup, in the same or another cluster. --out must have the `kek` of the former brokers
    #[arg(long = "from-backup", value_name = "FILE")]
    pub(crate) restore: Option<PathBuf>,
    /// Folder to write the operator's identity and the key-encryption key to
    #[arg(long, value_name = "DIR", default_value = "tombolo-operator")]
    pub(crate) out: PathBuf,
}

/// The Kubernetes cluster of the brokers.
#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct BrokerKube {
    /// Kubeconfig context
    #[arg(long, value_name = "CONTEXT")]
    pub(crate) context: String,
    /// Kubeconfig file; default: KUBECONFIG, then ~/.kube/config
    #[arg(long, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Namespace of the brokers
    #[arg(long = "tombolo-namespace", default_value = tombolo_install::brokers::DEFAULT_NAMESPACE)]
    pub(crate) namespace: Label,
}

/// The minor number of a version of Kubernetes, such as `1.35` or `v1.35.2-eks-f69f56f`.
fn parse_minor(text: &str) -> Result<u32, String> {
    let rest = text.trim_start_matches('v').strip_prefix("1.");
    let minor = rest.and_then(|rest| rest.split(['.', '-', '+']).next()?.parse().ok());
    minor.ok_or_else(|| "write it like 1.35 or v1.35.2".to_owned())
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    let pair = text
        .split_once('=')
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
    pair.ok_or_else(|| format!("'{text}' is not in the form KEY=VALUE"))
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Upgrade {
    #[command(flatten)]
    pub(crate) kube: Kube,
    /// Only show what would change, and in which order
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask, although the upgrade can refuse present callers
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) flags: InstallFlags,
    /// How long to wait for the pods
    #[arg(long, default_value = "5m", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
}

/// A Kubernetes cluster with the service mesh.
#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct MeshKube {
    /// Kubeconfig context
    #[arg(long, value_name = "CONTEXT")]
    pub(crate) context: String,
    /// Kubeconfig file; default: KUBECONFIG, then ~/.kube/config
    #[arg(long, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Namespace of Tombolo in the cluster
    #[arg(long, default_value = DEFAULT_NAMESPACE, value_name = "NAMESPACE")]
    pub(crate) tombolo_namespace: Namespace,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Meshed {
    #[command(flatten)]
    pub(crate) kube: MeshKube,
    /// Only pods of this namespace
    #[arg(long)]
    pub(crate) namespace: Option<Namespace>,
    /// Wait until every pod that should have a sidecar has a ready one
    #[arg(long)]
    pub(crate) wait: bool,
    /// How long to wait for the pods
    #[arg(long, default_value = "5m", value_parser = parse_duration, requires = "wait")]
    pub(crate) timeout: Duration,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct BugReport {
    #[command(flatten)]
    pub(crate) kube: MeshKube,
    /// File to write; must not exist yet
    #[arg(long, value_name = "FILE", default_value = "tombolo-bug-report.tar.gz")]
    pub(crate) out: PathBuf,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct ExplainPod {
    /// NAMESPACE/NAME of the pod
    pub(crate) pod: PodName,
    #[command(flatten)]
    pub(crate) kube: MeshKube,
}

/// A pod, as `NAMESPACE/NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodName {
    pub(crate) namespace: Namespace,
    pub(crate) name: String,
}

impl FromStr for PodName {
    type Err = String;

    /// Names of pods are RFC 1123 subdomains.
    fn from_str(text: &str) -> Result<Self, String> {
        let (namespace, name) = text
            .split_once('/')
            .ok_or("give the pod as NAMESPACE/NAME, for example shop/web-7d9f")?;
        let is_valid = |part: &str| Label::parse(part).is_ok();
        if name.len() > POD_NAME_MAX || !name.split('.').all(is_valid) {
            return Err(format!("'{}' is no name of a pod", excerpt(name)));
        }
        Ok(Self {
            namespace: Namespace::parse(namespace).map_err(|error| error.to_string())?,
            name: name.to_owned(),
        })
    }
}

/// Connectivity checks that `join` runs inside a pod.
#[derive(Debug, ClapArgs)]
pub(crate) struct Probe {
    /// Broker address to connect to; repeatable
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) to_broker: Vec<HostPort>,
    /// Trust domain of the clusterset
    #[arg(long, requires = "root_pin")]
    pub(crate) trust_domain: Option<String>,
    /// Fingerprint of the clusterset's root key
    #[arg(long, requires = "trust_domain")]
    pub(crate) root_pin: Option<String>,
    /// Name with a TXT record, queried until it resolves
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// How long to try
    #[arg(long, default_value = "180s", value_parser = parse_duration)]
    pub(crate) within: Duration,
}

/// Connections that are not redirected to the pod's sidecar. The variables come from annotations of the pod.
#[derive(Debug, ClapArgs)]
pub(crate) struct Capture {
    /// Destination ports of outgoing connections, for example 25,3000-3100
    #[arg(long, env = EXCLUDE_OUTBOUND_PORTS.variable, default_value = "", value_name = "PORTS")]
    pub(crate) exclude_outbound_ports: Ports,
    /// Destinations of outgoing connections, for example 10.1.0.0/16,fd00::/8
    #[arg(long, env = EXCLUDE_OUTBOUND_RANGES.variable, default_value = "", value_name = "CIDRS")]
    pub(crate) exclude_outbound_ranges: Ranges,
    /// Ports of this pod
    #[arg(long, env = EXCLUDE_INBOUND_PORTS.variable, default_value = "", value_name = "PORTS")]
    pub(crate) exclude_inbound_ports: Ports,
    /// Wait until the node agent runs the proxy of this pod
    #[arg(long)]
    pub(crate) node_mode: bool,
    /// Ask the node agent to write the rules
    #[arg(long)]
    pub(crate) node_agent: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum VerifyPod {
    /// Answer calls
    Serve {
        /// Id of this cluster
        cluster: ClusterId,
        /// Stop being ready when a client asks for it
        #[arg(long)]
        may_retire: bool,
    },
    /// Make calls, and report their results
    Call {
        /// What to try, as JSON
        trials: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_are_named_with_their_namespace() {
        let long = format!("shop/{}", "a.".repeat(127));
        for (text, expected) in [
            ("shop/web-7d9f", Some(("shop", "web-7d9f"))),
            ("shop/web.1", Some(("shop", "web.1"))),
            ("web-7d9f", None),
            ("shop/", None),
            ("shop/web/1", None),
            ("shop/..", None),
            (&long, None),
        ] {
            let parsed = text.parse::<PodName>().ok();
            let parsed = parsed
                .as_ref()
                .map(|pod| (pod.namespace.as_str(), pod.name.as_str()));
            assert_eq!(parsed, expected, "{text}");
        }
    }
}
