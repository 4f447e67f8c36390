//! `cluster.toml`: the configuration of all roles of one cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use tombolo_clusterset::{ClusterId, Label, Locality};
use tombolo_discovery::config::PlatformSection;
use tombolo_wire::local::{ClusterSite, FileLayout};

use crate::layout::{ClusterAddresses, Layout};
use crate::output::warn;

/// Environment variable that overrides a cluster's data directory. `up` sets it for its processes.
pub(crate) const DATA_DIR_VARIABLE: &str = "TOMBOLO_CLUSTER_DATA_DIR";

/// Environment variable with the directory of sockets, for processes that do not share their data directory. It is no key of the file,
/// because it must change together with the volumes of a pod.
const SOCKETS_VARIABLE: &str = "TOMBOLO_SOCKETS_DIR";

/// Where this process finds the sockets of the others.
pub(crate) fn file_layout() -> FileLayout {
    match std::env::var_os(SOCKETS_VARIABLE) {
        Some(sockets) => FileLayout::Separate {
            sockets: sockets.into(),
        },
        None => FileLayout::Shared,
    }
}

/// The contents of `cluster.toml`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterToml {
    /// Id of the cluster: an RFC 1123 label, unique in the clusterset.
    cluster: ClusterId,
    #[serde(default)]
    region: String,
    #[serde(default)]
    zone: String,
    /// Name of the pod network. Clusters of one network reach each other's endpoints directly, without
    /// encryption. By default, each cluster has its own network, so that all traffic is encrypted.
    network: Option<Label>,
    /// Default: `data` in the folder of the file.
    data_dir: Option<PathBuf>,
    agent: tombolo_discovery::Section,
    gateway: tombolo_gateway::Section,
    dns: tombolo_dns::Section,
    /// One sidecar, or several.
    #[serde(default)]
    sidecar: Sidecars,
    /// The process that serves Gateways. Only outside Kubernetes.
    edge: Option<tombolo_edge::Section>,
    /// The process for sidecars in pods. Only in Kubernetes.
    mesh: Option<tombolo_mesh::Section>,
}

/// `[sidecar]` or `[[sidecar]]`.
#[derive(Debug, Default)]
struct Sidecars(Vec<tombolo_sidecar::Section>);

impl<'de> Deserialize<'de> for Sidecars {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct OneOrMany;
        // An untagged enum would lose the lines and names in errors.
        impl<'de> Visitor<'de> for OneOrMany {
            type Value = Sidecars;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a table [sidecar], or several tables [[sidecar]]")
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Sidecars, A::Error> {
                let one = Deserialize::deserialize(MapAccessDeserializer::new(map))?;
                Ok(Sidecars(vec![one]))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Sidecars, A::Error> {
                Deserialize::deserialize(SeqAccessDeserializer::new(seq)).map(Sidecars)
            }
        }
        deserializer.deserialize_any(OneOrMany)
    }
}

/// The configuration of one cluster, with absolute paths.
#[derive(Debug, Clone)]
pub(crate) struct Site {
    /// The `cluster.toml` it was read from.
    pub(crate) file: PathBuf,
    /// Settings shared by all roles.
    pub(crate) site: ClusterSite,
    pub(crate) agent: tombolo_discovery::Section,
    pub(crate) gateway: tombolo_gateway::Section,
    pub(crate) dns: tombolo_dns::Section,
    pub(crate) sidecars: Vec<tombolo_sidecar::Section>,
    pub(crate) edge: Option<tombolo_edge::Section>,
    pub(crate) mesh: Option<tombolo_mesh::Section>,
}

impl Site {
    /// Reads and validates `file`. Relative paths are relative to the file's folder.
    pub(crate) fn load(file: &Path) -> Result<Self> {
        let data_dir = std::env::var_os(DATA_DIR_VARIABLE).map(PathBuf::from);
        Self::load_with_data_dir(file, data_dir)
    }

    /// Like [`load`](Self::load), but uses the data directory that `up` created under `root` for this
    /// cluster, if there is one.
    pub(crate) fn load_within(file: &Path, root: &Path) -> Result<Self> {
        let mut site = Self::load(file)?;
        let cluster_dir = Layout::new(root).cluster_root().join(site.site.cluster.as_str());
        if std::env::var_os(DATA_DIR_VARIABLE).is_none() && cluster_dir.is_dir() {
            site.site.data_dir = cluster_dir;
        }
        Ok(site)
    }

    /// Like [`load`](Self::load), with the given data directory.
    pub(crate) fn load_with_data_dir(file: &Path, data_dir: Option<PathBuf>) -> Result<Self> {
        let ClusterToml {
            cluster,
            region,
            zone,
            network,
            data_dir: configured_dir,
            mut agent,
            gateway,
            dns,
            sidecar: Sidecars(sidecars),
            edge,
            mesh,
        } = tombolo_daemon::config::load(file)?;
        let folder = file
            .parent()
            .filter(|folder| !folder.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        let folder = folder
            .canonicalize()
            .with_context(|| format!("cannot find the folder of {}", file.display()))?;
        if let PlatformSection::Directory(directory) = &mut agent.platform {
            directory.manifests = folder.join(&directory.manifests);
        }
        let network = match network {
            Some(network) => network,
            None => Label::parse(cluster.as_str())?,
        };
        let data_dir =
            data_dir.unwrap_or_else(|| folder.join(configured_dir.unwrap_or_else(|| "data".into())));
        let locality = Locality {
            region,
            zone,
            node: String::new(),
        };
        Ok(Self {
            file: folder.join(file.file_name().unwrap_or_default()),
            site: ClusterSite {
                cluster,
                locality,
                network,
                data_dir,
            },
            agent,
            gateway,
            dns,
            sidecars,
            edge,
            mesh,
        })
    }

    /// The sidecars, each with the name of its process. The first one is `sidecar`.
    pub(crate) fn named_sidecars(&self) -> impl Iterator<Item = (String, &tombolo_sidecar::Section)> {
        self.sidecars.iter().enumerate().map(|(at, section)| {
            let name = match at {
                0 => "sidecar".to_owned(),
                _ => format!("sidecar-{}", section.service_account.0.as_str()),
            };
            (name, section)
        })
    }

    /// The configuration for the agent and for a join.
    pub(crate) fn agent_config(&self) -> tombolo_discovery::Config {
        tombolo_discovery::Config {
            site: self.site.clone(),
            section: self.agent.clone(),
            gateways: self.gateway.advertised(),
            layout: file_layout(),
            has_health_path: self.edge.as_ref().is_some_and(|edge| edge.health_path.is_some()),
        }
    }

    /// Loads every `*/cluster.toml` in `folder`, sorted by path.
    pub(crate) fn load_all(folder: &Path, data_root: &Path) -> Result<Vec<Self>> {
        let entries = std::fs::read_dir(folder).with_context(|| {
            format!("cannot read {}; --clusters needs a folder with one subfolder per cluster, each with a cluster.toml", folder.display())
        })?;
        let mut files = Vec::new();
        for entry in entries {
            let path = entry
                .with_context(|| format!("cannot list {}", folder.display()))?
                .path();
            let file = path.join("cluster.toml");
            if file.is_file() {
                files.push(file);
            } else if path.is_dir() {
                warn(&format!(
                    "{} is not started: it has no cluster.toml",
                    path.display()
                ));
            }
        }
        files.sort();
        anyhow::ensure!(
            !files.is_empty(),
            "no */cluster.toml in {}; each cluster needs a subfolder with a cluster.toml",
            folder.display()
        );
        let mut sites: Vec<Self> = Vec::new();
        for file in files {
            let mut site = Self::load_with_data_dir(&file, Some(PathBuf::new()))?;
            site.site.data_dir = data_root.join(site.site.cluster.as_str());
            if let Some(other) = sites.iter().find(|other| other.site.cluster == site.site.cluster) {
                anyhow::bail!(
                    "cluster id '{}' is used in both {} and {}; ids must be unique",
                    site.site.cluster,
                    other.file.display(),
                    site.file.display()
                );
            }
            sites.push(site);
        }
        Ok(sites)
    }

    /// The addresses of the cluster's processes.
    pub(crate) fn addresses(&self) -> ClusterAddresses {
        let mut admin = BTreeMap::from([
            ("agent".to_owned(), self.agent.admin),
            ("gateway".to_owned(), self.gateway.admin),
            ("dns".to_owned(), self.dns.admin),
        ]);
        admin.extend(self.named_sidecars().map(|(name, sidecar)| (name, sidecar.admin)));
        admin.extend(self.edge.as_ref().map(|edge| ("edge".to_owned(), edge.admin)));

        ClusterAddresses {
            dns: self.dns.listen,
            gateway: self.gateway.listen,
            admin,
            config: self.file.clone(),
        }
    }
}
