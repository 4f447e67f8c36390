//! Configuration of the agent: the section `[agent]` of `cluster.toml`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Deserializer};
use tombolo_clusterset::Namespace;
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::model::platform::Platform;
use tombolo_daemon::address::HostPort;
use tombolo_trust::PinnedRoot;
use tombolo_wire::local::{ClusterSite, FileLayout};

/// `[agent]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Raw")]
pub struct Section {
    /// Where objects and addresses come from.
    pub platform: PlatformSection,
    /// More brokers to try, besides the last known ones. Needed if all brokers get new addresses while the agent is down.
    pub brokers: Vec<HostPort>,
    /// Address of the admin server (`/livez`, `/readyz`, `/metrics`, `/state`).
    pub admin: SocketAddr,
    /// Socket for the process `mesh`, in a directory that the two share. Default: none, without sidecars in pods.
    pub mesh_socket: Option<PathBuf>,
    /// Lifetime of the leaf certificates that this agent issues, hours. Default: 12. Certificates are renewed at half their
    /// life, so they survive a night without the agent.
    pub leaf_ttl_hours: u32,
}

/// The platform: exactly one of these.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlatformSection {
    /// `manifests` and `vip_range`.
    Directory(DirectorySection),
    /// `[agent.kubernetes]`.
    Kubernetes(KubernetesSection),
}

impl PlatformSection {
    /// What the member tells the brokers that it runs on.
    #[must_use]
    pub fn kind(&self) -> Platform {
        match self {
            Self::Directory(_) => Platform::Machine,
            Self::Kubernetes(_) => Platform::Kubernetes,
        }
    }
}

/// A directory of manifests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectorySection {
    /// Directory of manifests. The code that reads the file resolves a relative path.
    pub manifests: PathBuf,
    /// IPv4 addresses for imports: one per import, and one per headless endpoint on another network.
    pub vip_range: IpNet,
    /// The same for IPv6. Without it, IPv6-only services cannot be imported.
    pub vip_range_v6: Option<IpNet>,
}

/// `[agent.kubernetes]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct KubernetesSection {
    /// Namespace of Tombolo itself, with its Lease, Secrets and Services. Default: `tombolo-system`.
    pub system_namespace: Namespace,
    /// Namespaces whose services are never exported. The system namespace is always one of them. Default: namespaces that exist
    /// in every cluster, but in which equal names rarely mean the same service.
    pub denied_namespaces: BTreeSet<Namespace>,
    /// Whether clients prefer endpoints in their own cluster and use other clusters only if there are none. Default: true. If
    /// false, all endpoints are equal, as in KEP-1645.
    pub local_first: bool,
    /// Whether the agent creates the ServiceExports of namespaces with the label for failover. Default: true.
    pub write_exports: bool,
    /// Whether the agent checks that the cluster's DNS forwards `clusterset.local`. Default: true.
    pub check_dns: bool,
    /// Whether policies of Istio apply. Default: false, because Istio may still use them.
    pub istio_kinds: bool,
    /// Whether node agents may run the proxies of pods. Default: false.
    pub node_mode: bool,
    /// Taints and conditions that announce the end of a node. Default: those of AWS, Karpenter, GKE and AKS.
    pub node_notices: Vec<String>,
    /// The clients that may call imports besides the pods and nodes of the cluster. Default: none.
    pub client_ranges: Vec<IpNet>,
    /// The clusterset to join with a secret of the cluster. Default: none; a join needs a token.
    pub join: Option<JoinSection>,
}

/// `[agent.kubernetes.join]`. All of it is public.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinSection {
    /// What the brokers must present.
    #[serde(deserialize_with = "pinned_root")]
    pub root: PinnedRoot,
    /// Brokers to try, in this order.
    pub brokers: Vec<HostPort>,
    /// Whether to replace a member with the same id.
    #[serde(default)]
    pub replace: bool,
}

fn pinned_root<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PinnedRoot, D::Error> {
    String::deserialize(deserializer)?
        .parse()
        .map_err(serde::de::Error::custom)
}

impl Default for KubernetesSection {
    fn default() -> Self {
        Self {
            system_namespace: known("tombolo-system"),
            denied_namespaces: ["default", "kube-node-lease", "kube-public", "kube-system"]
                .map(known)
                .into(),
            local_first: true,
            write_exports: true,
            check_dns: true,
            istio_kinds: false,
            node_mode: false,
            client_ranges: Vec::new(),
            join: None,
            node_notices: [
                "aws-node-termination-handler/spot-itn",
                "aws-node-termination-handler/asg-lifecycle-termination",
                "karpenter.sh/disrupted",
                "cloud.google.com/impending-node-termination",
                "PreemptionScheduled",
                "VMEventScheduled",
            ]
            .map(str::to_owned)
            .into(),
        }
    }
}

impl KubernetesSection {
    /// All namespaces whose services are never exported.
    #[must_use]
    pub fn denied(&self) -> BTreeSet<Namespace> {
        let own = self.system_namespace.clone();
        self.denied_namespaces.iter().cloned().chain([own]).collect()
    }
}

fn known(name: &str) -> Namespace {
    match Namespace::parse(name) {
        Ok(namespace) => namespace,
        Err(_) => unreachable!("'{name}' is an RFC 1123 label"),
    }
}

/// The section as written in the file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    manifests: Option<PathBuf>,
    vip_range: Option<IpNet>,
    vip_range_v6: Option<IpNet>,
    kubernetes: Option<KubernetesSection>,
    #[serde(default)]
    brokers: Vec<HostPort>,
    admin: SocketAddr,
    mesh_socket: Option<PathBuf>,
    #[serde(default = "default_leaf_ttl_hours")]
    leaf_ttl_hours: u32,
}

fn default_leaf_ttl_hours() -> u32 {
    12
}

impl TryFrom<Raw> for Section {
    type Error = SectionError;
    fn try_from(raw: Raw) -> Result<Self, SectionError> {
        let Raw {
            manifests,
            vip_range,
            vip_range_v6,
            kubernetes,
            brokers,
            admin,
            mesh_socket,
            leaf_ttl_hours,
        } = raw;
        let platform = match (manifests, vip_range, vip_range_v6, kubernetes) {
            (None, None, None, Some(kubernetes)) => PlatformSection::Kubernetes(kubernetes),
            (_, _, _, Some(_)) => return Err(SectionError::TwoPlatforms),
            (Some(manifests), Some(vip_range), vip_range_v6, None) => {
                PlatformSection::Directory(DirectorySection {
                    manifests,
                    vip_range,
                    vip_range_v6,
                })
            }
            (None, _, _, None) => return Err(SectionError::NoPlatform { missing: "manifests" }),
            (_, None, _, None) => return Err(SectionError::NoPlatform { missing: "vip_range" }),
        };
        let section = Self {
            platform,
            brokers,
            admin,
            mesh_socket,
            leaf_ttl_hours,
        };
        section.check()?;
        Ok(section)
    }
}

/// Longest lifetime of a leaf certificate, hours: one week. A leaf cannot be revoked, only expire.
pub const LEAF_TTL_HOURS_MAX: u32 = 7 * 24;

/// The complete configuration of the agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Identity, network and data directory of the cluster.
    pub site: ClusterSite,
    /// `[agent]`.
    pub section: Section,
    /// Addresses at which other clusters reach this cluster's gateways (`gateway.advertise`). Empty if the gateways only dial
    /// out, or if the platform knows them.
    pub gateways: Vec<HostPort>,
    /// Where the sockets of gateway and DNS server are.
    pub layout: FileLayout,
    /// Whether `edge.health_path` is set.
    pub has_health_path: bool,
}

/// An invalid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SectionError {
    /// A range of the wrong IP family.
    #[error("agent.{key} is {range}, which is not {family}")]
    Family {
        /// The configuration key.
        key: &'static str,
        /// Its value.
        range: IpNet,
        /// The required family.
        family: &'static str,
    },
    /// The lifetime of leaf certificates is out of range.
    #[error("agent.leaf_ttl_hours is {found}; use 1 to {LEAF_TTL_HOURS_MAX}")]
    LeafTtl {
        /// Its value.
        found: u32,
    },
    /// No platform is configured.
    #[error(
        "[agent] has no `{missing}`: set `manifests` and `vip_range` to read a directory, or add a table [agent.kubernetes] to run in Kubernetes"
    )]
    NoPlatform {
        /// The missing key.
        missing: &'static str,
    },
    /// Both platforms are configured.
    #[error(
        "[agent] has both [agent.kubernetes] and `manifests` or a `vip_range`: an agent in Kubernetes gets objects and addresses from the API server; remove one of the two"
    )]
    TwoPlatforms,
}

impl Section {
    /// Checks the values that the types cannot check.
    fn check(&self) -> Result<(), SectionError> {
        if self.leaf_ttl_hours == 0 || self.leaf_ttl_hours > LEAF_TTL_HOURS_MAX {
            return Err(SectionError::LeafTtl {
                found: self.leaf_ttl_hours,
            });
        }
        let Some(directory) = self.directory() else {
            return Ok(());
        };
        let ranges = [
            ("vip_range", Some(directory.vip_range), IpFamily::V4),
            ("vip_range_v6", directory.vip_range_v6, IpFamily::V6),
        ];
        for (key, range, family) in ranges {
            if let Some(range) = range.filter(|range| IpFamily::of(range.network()) != family) {
                return Err(SectionError::Family {
                    key,
                    range,
                    family: family.as_str(),
                });
            }
        }
        Ok(())
    }

    /// The manifest directory. None in Kubernetes.
    #[must_use]
    pub fn directory(&self) -> Option<&DirectorySection> {
        match &self.platform {
            PlatformSection::Directory(directory) => Some(directory),
            PlatformSection::Kubernetes(_) => None,
        }
    }

    /// The clusterset to join with a secret of the cluster.
    #[must_use]
    pub fn join(&self) -> Option<&JoinSection> {
        match &self.platform {
            PlatformSection::Directory(_) => None,
            PlatformSection::Kubernetes(kubernetes) => kubernetes.join.as_ref(),
        }
    }

    /// `brokers`, and those of [`Self::join`]. After a restore at new addresses, Git changes the latter.
    #[must_use]
    pub fn configured_brokers(&self) -> Vec<HostPort> {
        let of_join = self.join().into_iter().flat_map(|join| &join.brokers);
        self.brokers.iter().chain(of_join).cloned().collect()
    }

    /// Whether clients without a sidecar prefer their own cluster.
    #[must_use]
    pub fn local_first(&self) -> bool {
        match &self.platform {
            PlatformSection::Directory(_) => true,
            PlatformSection::Kubernetes(kubernetes) => kubernetes.local_first,
        }
    }

    /// Lifetime of leaf certificates.
    #[must_use]
    pub fn leaf_ttl(&self) -> Duration {
        Duration::from_secs(u64::from(self.leaf_ttl_hours) * 3600)
    }
}

impl DirectorySection {
    /// The configured ranges, one per IP family.
    #[must_use]
    pub fn ranges(&self) -> Vec<IpNet> {
        std::iter::once(self.vip_range).chain(self.vip_range_v6).collect()
    }
}
