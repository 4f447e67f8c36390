//! Validated installation options. Objects built from them are always well-formed.

mod families;
mod gateway;
mod pods;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::{Affinity, Toleration};
use tombolo_clusterset::{ClusterId, Label, NameError};
use tombolo_daemon::address::HostPort;
use tombolo_trust::{JoinToken, PinnedRoot, TokenError};

use crate::certificate::WebhookKey;
use crate::values::{JoinValues, Layers, MeshValues, Monitoring, Resources, Values, ValuesError};
use crate::versions;
pub use families::Families;
use gateway::within;
pub use gateway::{Gateway, GatewayService, Profile, Protocols};
pub use pods::PodMetadata;
pub(crate) use pods::{EVICTABLE_VOLUMES, priority_class};

/// Default namespace of the installation.
pub const DEFAULT_NAMESPACE: &str = "tombolo-system";

/// Maximum number of replicas. Each one has a tunnel to every gateway of every other cluster, so more would
/// only add load.
pub const REPLICAS_MAX: u8 = 9;

/// Why `mesh.istioKinds` is refused without the service mesh. The chart says the same.
pub(crate) const ISTIO_KINDS_NEED_THE_MESH: &str =
    "only sidecars apply Istio's kinds, so set mesh.enabled to true or mesh.istioKinds to false";

/// Why the options are invalid. The message names the option and the expected value.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message is its documentation")]
pub enum OptionError {
    #[error(transparent)]
    Values(#[from] ValuesError),
    #[error("the cluster has no id; pass --cluster, or set `cluster` in the values")]
    NoCluster,
    #[error("no image given; build one with `make dist`, push it, and pass it with --image or `image` in the values, for example registry.example/tombolo:{}", env!("CARGO_PKG_VERSION"))]
    NoImage,
    #[error("{option}: {source}")]
    Name { option: &'static str, source: NameError },
    #[error("{option} is '{found}'; {hint}")]
    Choice {
        option: &'static str,
        found: String,
        hint: &'static str,
    },
    #[error("join.token is invalid: {0}")]
    Token(#[from] TokenError),
    #[error(
        "join.token was created for cluster {token}, not for {cluster}; create another one with `tombolo token create --cluster {cluster}`"
    )]
    TokenOfOtherCluster { token: ClusterId, cluster: ClusterId },
    /// The message comes from [`versions`].
    #[error("{0}")]
    Version(String),
    #[error("a new clusterset needs a name; pass --clusterset")]
    NoClusterset,
    #[error(
        "{option} is '{found}', but the existing brokers use '{known}', which cannot be changed. Omit the option, or create another group in another --tombolo-namespace"
    )]
    CannotChange {
        option: &'static str,
        found: String,
        known: String,
    },
    #[error(
        "ConfigMap {name} is invalid: {reason}; correct it with `kubectl edit`, or delete it to use the settings of the existing brokers"
    )]
    StoredOptions { name: &'static str, reason: String },
}

/// The installation of agent, gateway and DNS server in one cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct InstallOptions {
    /// Namespace of the installation.
    pub namespace: Label,
    /// Whether to create the Namespace.
    pub create_namespace: bool,
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Name of the pod network; `None`: a network of its own.
    pub network: Option<Label>,
    /// Region, if set.
    pub region: Option<String>,
    /// Zone, if set.
    pub zone: Option<String>,
    /// Image of all containers.
    pub image: String,
    /// `Always`, `IfNotPresent` or `Never`.
    pub image_pull_policy: String,
    /// Names of the Secrets for pulling the image.
    pub image_pull_secrets: Vec<String>,
    /// Number of pods. None: an autoscaler sets it.
    pub replicas: Option<u8>,
    /// How long a new pod must be ready before a rollout stops an old one.
    pub min_ready_seconds: u32,
    /// IP families of the cluster, the primary one first.
    pub ip_families: Families,
    /// `nodeSelector` of the pods.
    pub node_selector: BTreeMap<String, String>,
    /// `tolerations` of the pods.
    pub tolerations: Vec<Toleration>,
    /// `affinity` of the pods.
    pub affinity: Affinity,
    /// Whether the pods must run on different nodes.
    pub require_spread: bool,
    /// `priorityClassName` of the pods, also of those of Gateways.
    pub priority_class: Option<String>,
    /// Further labels and annotations of the pods.
    pub pod_metadata: PodMetadata,
    /// Whether kube-proxy prefers local endpoints.
    pub local_first: bool,
    /// Whether the agent may create and delete ServiceExports.
    pub write_exports: bool,
    /// Taints and conditions that announce the end of a node. Empty: the default of the agent.
    pub node_notices: Vec<String>,
    /// Namespaces whose Services cannot be exported.
    pub denied_namespaces: Vec<String>,
    /// Brokers to try in addition to those known to the agent.
    pub brokers: Vec<HostPort>,
    /// How other clusters reach this one.
    pub gateway: Gateway,
    /// DNS settings.
    pub dns: Dns,
    /// Whether to create a NetworkPolicy for the pods.
    pub network_policy: bool,
    /// Which objects the Prometheus Operator gets.
    pub monitoring: Monitoring,
    /// Whether to install the service mesh.
    pub mesh: bool,
    /// Whether Istio's kinds and labels apply. Only with the service mesh.
    pub istio_kinds: bool,
    /// Whether to install the edge controller. Only with the service mesh.
    pub edge: bool,
    /// With a node agent: the directory of the nodes with the network namespaces of pods. Only with the service mesh.
    pub node_agent: Option<String>,
    /// Whether the node agent also runs the proxies of pods.
    pub node_mode: bool,
    /// Key of the webhook that adds sidecars to pods in Kubernetes before 1.36. None: an admission policy adds them.
    pub webhook: Option<WebhookKey>,
    /// Resource requests and limits of the containers.
    pub resources: Resources,
    /// Token and brokers to join with. `None` if the Secret is created in another way.
    pub join: Option<JoinSecret>,
    /// The clusterset to join with a secret of the cluster, instead of a token.
    pub join_by_hash: Option<JoinByHash>,
}

/// The public values with which a cluster joins once the settings have the hash of its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinByHash {
    /// What the brokers must present.
    pub root: PinnedRoot,
    /// API addresses of the brokers.
    pub brokers: Vec<HostPort>,
    /// Replace an existing member with the same id.
    pub replace: bool,
}

/// How the cluster's DNS reaches Tombolo's DNS server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dns {
    /// Fixed ClusterIP of the DNS Service.
    pub cluster_ip: Option<IpAddr>,
    /// Whether to forward clusterset.local from the cluster's DNS.
    pub hook: bool,
    /// Servers for all other names. Empty: such names are refused.
    pub upstreams: Vec<SocketAddr>,
    /// Internal load balancers for the DNS server.
    pub internal: Option<DnsInternal>,
}

/// Internal load balancers for the DNS server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsInternal {
    /// The reserved IP address.
    pub address: IpAddr,
    /// Annotations of the Services, for the cloud provider.
    pub annotations: BTreeMap<String, String>,
}

/// Token and brokers to join with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinSecret {
    /// The join token. It is valid for this cluster.
    pub token: String,
    /// API addresses of the brokers.
    pub brokers: Vec<HostPort>,
    /// Replace an existing member with the same id. Only for a cluster without an identity.
    pub replace: bool,
}

impl InstallOptions {
    /// Validates `layers`. Namespaced objects are created in `namespace`.
    ///
    /// # Errors
    /// The first invalid option.
    pub fn new(namespace: Label, layers: Layers) -> Result<Self, OptionError> {
        let Values {
            cluster,
            network,
            region,
            zone,
            create_namespace,
            image,
            image_pull_policy,
            image_pull_secrets,
            replicas,
            min_ready_seconds,
            ip_families,
            node_selector,
            tolerations,
            affinity,
            require_spread,
            priority_class_name,
            pod_labels,
            pod_annotations,
            local_first,
            write_exports,
            node_notices,
            denied_namespaces,
            brokers,
            gateway,
            dns,
            network_policy,
            monitoring,
            mesh,
            resources,
            join,
        } = layers.values()?;
        if cluster.is_empty() {
            return Err(OptionError::NoCluster);
        }
        let cluster = ClusterId::parse(&cluster).map_err(invalid_name("cluster"))?;
        if image.is_empty() || image.contains(char::is_whitespace) {
            return Err(OptionError::NoImage);
        }
        versions::check_image_tag(&image).map_err(OptionError::Version)?;
        check_choice(
            "imagePullPolicy",
            &image_pull_policy,
            &["Always", "IfNotPresent", "Never"],
            "use Always, IfNotPresent or Never",
        )?;
        if let Some(replicas) = replicas.filter(|count| !(1..=REPLICAS_MAX).contains(count)) {
            let hint = "use 1 to 9, or null for an autoscaler";
            return Err(invalid_choice("replicas", replicas.to_string(), hint));
        }
        for namespace in &denied_namespaces {
            Label::parse(namespace).map_err(invalid_name("deniedNamespaces"))?;
        }
        let join_by_hash = join_by_hash(&join)?;
        let join = join_secret(join, &cluster)?;
        if mesh.istio_kinds && !mesh.enabled {
            return Err(invalid_choice(
                "mesh.istioKinds",
                true.to_string(),
                ISTIO_KINDS_NEED_THE_MESH,
            ));
        }
        if mesh.edge && !mesh.enabled {
            let advice = "the edge is a part of the mesh, so set mesh.enabled to true or mesh.edge to false";
            return Err(invalid_choice("mesh.edge", true.to_string(), advice));
        }
        let node_agent = node_agent(&mesh)?;
        Ok(Self {
            namespace,
            create_namespace,
            network: text(network)
                .map(|name| Label::parse(&name).map_err(invalid_name("network")))
                .transpose()?,
            region: text(region),
            zone: text(zone),
            image,
            image_pull_policy,
            image_pull_secrets,
            replicas,
            min_ready_seconds: within("minReadySeconds", min_ready_seconds, 0..=300, "use 0 to 300")?,
            ip_families: Families::from_names(&ip_families)?,
            node_selector,
            tolerations: tolerations
                .into_iter()
                .map(toleration)
                .collect::<Result<_, _>>()?,
            affinity: pods::affinity(&affinity)?,
            require_spread,
            priority_class: priority_class(priority_class_name)?,
            pod_metadata: PodMetadata::new(pod_labels, pod_annotations)?,
            local_first,
            write_exports,
            node_notices,
            denied_namespaces,
            brokers: addresses("brokers", brokers)?,
            gateway: gateway.try_into()?,
            dns: Dns {
                hook: dns.hook,
                upstreams: (dns.upstreams.into_iter())
                    .map(|server| parse("dns.upstreams", server, "use IP:PORT, for example 172.20.0.10:53"))
                    .collect::<Result<_, _>>()?,
                cluster_ip: text(dns.cluster_ip)
                    .map(|ip| parse("dns.clusterIP", ip, "use an IP address in the Service range"))
                    .transpose()?,
                internal: dns
                    .internal
                    .enabled
                    .then(|| {
                        Ok::<_, OptionError>(DnsInternal {
                            address: parse(
                                "dns.internal.address",
                                dns.internal.address,
                                "use the reserved IP address that both load balancers share",
                            )?,
                            annotations: dns.internal.annotations,
                        })
                    })
                    .transpose()?,
            },
            network_policy,
            monitoring,
            mesh: mesh.enabled,
            istio_kinds: mesh.istio_kinds,
            edge: mesh.edge,
            node_agent,
            node_mode: mesh.node_mode,
            webhook: None,
            resources: pods::resources(resources)?,
            join,
            join_by_hash,
            cluster,
        })
    }

    /// Trust domain and root pin in the token, to verify the brokers with.
    #[must_use]
    pub fn root(&self) -> Option<(String, String)> {
        let token = JoinToken::parse(&self.join.as_ref()?.token).ok()?;
        Some((token.trust_domain().to_string(), token.root_pin().to_string()))
    }

    /// Name of the pod network; the cluster's id if none was given.
    #[must_use]
    pub fn network_name(&self) -> &str {
        self.network
            .as_ref()
            .map_or(self.cluster.as_str(), |network| network.as_str())
    }
}

fn node_agent(mesh: &MeshValues) -> Result<Option<String>, OptionError> {
    let directory = mesh.network_namespaces.clone();
    match (mesh.node_agent, mesh.enabled) {
        (false, _) if mesh.node_mode => Err(invalid_choice(
            "mesh.nodeMode",
            true.to_string(),
            "the node agent runs the proxies, so set mesh.nodeAgent to true or mesh.nodeMode to false",
        )),
        (false, _) => Ok(None),
        (true, false) => Err(invalid_choice(
            "mesh.nodeAgent",
            true.to_string(),
            "only sidecars need the node agent, so set mesh.enabled to true or mesh.nodeAgent to false",
        )),
        (true, true) if directory.starts_with('/') => Ok(Some(directory)),
        (true, true) => Err(invalid_choice(
            "mesh.networkNamespaces",
            directory,
            "use an absolute path such as /var/run/netns",
        )),
    }
}

fn join_by_hash(values: &JoinValues) -> Result<Option<JoinByHash>, OptionError> {
    if values.root.is_empty() {
        return Ok(None);
    }

    let hint = "copy the root that `tombolo ca status` prints";
    let root = values.root.parse().ok();
    Ok(Some(JoinByHash {
        root: root.ok_or_else(|| invalid_choice("join.root", values.root.clone(), hint))?,
        brokers: join_brokers(values.brokers.clone())?,
        replace: values.replace,
    }))
}

fn join_brokers(brokers: Vec<String>) -> Result<Vec<HostPort>, OptionError> {
    if brokers.is_empty() {
        let hint = "give at least one broker as IP:PORT";
        return Err(invalid_choice("join.brokers", "empty".into(), hint));
    }
    addresses("join.brokers", brokers)
}

fn join_secret(values: JoinValues, cluster: &ClusterId) -> Result<Option<JoinSecret>, OptionError> {
    let JoinValues {
        root: _,
        token,
        brokers,
        replace,
    } = values;
    if token.is_empty() {
        return Ok(None);
    }
    let parsed = JoinToken::parse(token.trim())?;
    if parsed.cluster() != cluster {
        return Err(OptionError::TokenOfOtherCluster {
            token: parsed.cluster().clone(),
            cluster: cluster.clone(),
        });
    }
    let brokers = join_brokers(brokers)?;
    Ok(Some(JoinSecret {
        token: token.trim().to_owned(),
        brokers,
        replace,
    }))
}

/// API addresses of brokers.
fn addresses(option: &'static str, found: Vec<String>) -> Result<Vec<HostPort>, OptionError> {
    let hint = "use IP:PORT or NAME:PORT, for example 203.0.113.9:7400";
    found
        .into_iter()
        .map(|broker| parse(option, broker, hint))
        .collect()
}

fn toleration(value: serde_json::Value) -> Result<Toleration, OptionError> {
    let found = value.to_string();
    serde_json::from_value(value)
        .map_err(|_| invalid_choice("tolerations", found, "use the format of tolerations in a pod"))
}

fn text(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn parse<T: std::str::FromStr>(
    option: &'static str,
    found: String,
    hint: &'static str,
) -> Result<T, OptionError> {
    found.parse().map_err(|_| invalid_choice(option, found, hint))
}

fn check_choice(
    option: &'static str,
    found: &str,
    known: &[&str],
    hint: &'static str,
) -> Result<(), OptionError> {
    if known.contains(&found) {
        return Ok(());
    }
    Err(invalid_choice(option, found.to_owned(), hint))
}

pub(crate) fn invalid_choice(option: &'static str, found: String, hint: &'static str) -> OptionError {
    OptionError::Choice { option, found, hint }
}

fn invalid_name(option: &'static str) -> impl FnOnce(NameError) -> OptionError {
    move |source| OptionError::Name { option, source }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const MINIMAL: &str = "{cluster: east, image: 'registry.example/tombolo:1'}";

    /// The minimal options, overridden by `text`.
    pub(crate) fn options(text: &str) -> InstallOptions {
        check(text).expect("options")
    }

    fn check(text: &str) -> Result<InstallOptions, OptionError> {
        let layers = Layers::new(None)?.over("least", MINIMAL)?.over("test", text)?;
        InstallOptions::new(Label::parse(DEFAULT_NAMESPACE).unwrap(), layers)
    }

    #[test]
    fn cluster_and_image_are_the_only_required_options() {
        let options = check("").unwrap();
        assert_eq!((options.network_name(), options.replicas), ("east", Some(2)));
        assert_eq!(options.join, None);
    }

    #[test]
    fn invalid_options_are_named() {
        let table = [
            ("cluster: ''", "--cluster"),
            ("cluster: East", "cluster: "),
            ("image: ''", "--image"),
            ("image: 'a b'", "--image"),
            ("image: 'tombolo:99.0.1'", "use tombolo 99.0.1"),
            ("gateway: {profile: moon}", "gateway.profile is 'moon'"),
            ("gateway: {drainSeconds: 3601}", "gateway.drainSeconds is '3601'"),
            (
                "gateway: {resetAfterSeconds: 0}",
                "gateway.resetAfterSeconds is '0'",
            ),
            (
                "resources: {sidecar: {cpu: 2, cpuLimit: 1}}",
                "resources.sidecar.cpuLimit is '1'",
            ),
            ("gateway: {tunnelsMax: 0}", "gateway.tunnelsMax is '0'"),
            ("gateway: {bufferMiB: 8}", "gateway.bufferMiB is '8'"),
            ("imagePullPolicy: Sometimes", "imagePullPolicy is 'Sometimes'"),
            ("replicas: 0", "replicas is '0'"),
            ("replicas: 10", "replicas is '10'"),
            ("minReadySeconds: 301", "minReadySeconds is '301'"),
            (
                "gateway: {stopDelaySeconds: 6}",
                "gateway.stopDelaySeconds is '6'",
            ),
            ("dns: {upstreams: [10.0.0.10]}", "dns.upstreams is '10.0.0.10'"),
            ("ipFamilies: []", "ipFamilies"),
            ("ipFamilies: [IPv4, IPv4]", "ipFamilies is 'IPv4, IPv4'"),
            ("network: -", "network: "),
            ("deniedNamespaces: [a/b]", "deniedNamespaces: "),
            ("brokers: [hub]", "brokers is 'hub'"),
            ("gateway: {service: Ingress}", "gateway.service is 'Ingress'"),
            ("gateway: {nodePort: 30000}", "gateway.nodePort is '30000'"),
            ("gateway: {protocols: [SCTP]}", "gateway.protocols is 'SCTP'"),
            (
                "gateway: {sourceRanges: [here]}",
                "gateway.sourceRanges is 'here'",
            ),
            (
                "gateway: {clientRanges: [here]}",
                "gateway.clientRanges is 'here'",
            ),
            ("gateway: {advertise: [host]}", "gateway.advertise is 'host'"),
            ("dns: {clusterIP: ten}", "dns.clusterIP is 'ten'"),
            ("dns: {internal: {enabled: true}}", "dns.internal.address is ''"),
            ("join: {root: prod, brokers: ['1.2.3.4:7400']}", "join.root"),
            ("join: {token: x, brokers: ['1.2.3.4:7400']}", "join.token"),
            ("mesh: {istioKinds: true}", "set mesh.enabled to true"),
            ("mesh: {edge: true}", "set mesh.enabled to true"),
            ("mesh: {nodeAgent: true}", "set mesh.enabled to true"),
            (
                "mesh: {enabled: true, nodeAgent: true, networkNamespaces: netns}",
                "absolute path",
            ),
            ("tolerations: [{operator: [1]}]", "tolerations"),
        ];
        for (text, expected) in table {
            let error = check(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
