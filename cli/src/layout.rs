//! Paths and addresses of a clusterset started by `up`.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tombolo_daemon::address::HostPort;

/// Where broker 1 listens in a new data directory.
const FIRST_BROKER: Ipv4Addr = Ipv4Addr::new(127, 10, 0, 1);

const BROKER_API_PORT: u16 = 7400;
const BROKER_PEER_PORT: u16 = 7401;
const BROKER_ADMIN_PORT: u16 = 7402;

/// Paths and addresses of a local clusterset.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    pub(crate) root: PathBuf,
}

impl Layout {
    pub(crate) fn new(root: &Path) -> Self {
        // Child processes may have another working directory, so the path must be absolute.
        Self {
            root: std::path::absolute(root).unwrap_or_else(|_| root.to_owned()),
        }
    }

    pub(crate) fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    /// The demo clusters, if `up` started them.
    pub(crate) fn demo(&self) -> PathBuf {
        self.root.join("demo")
    }

    pub(crate) fn logs(&self) -> PathBuf {
        self.root.join("logs")
    }

    /// Number of brokers and clusters that this data directory was created with. Later starts must match.
    pub(crate) fn settings(&self) -> PathBuf {
        self.root.join("up.json")
    }

    pub(crate) fn broker(&self, id: u64) -> PathBuf {
        self.root.join("brokers").join(id.to_string())
    }

    /// The first operator identity, written by the broker that created the clusterset.
    pub(crate) fn operator(&self) -> PathBuf {
        self.broker(1).join("data/operator")
    }

    /// The key-encryption key, shared by all brokers.
    pub(crate) fn kek(&self) -> PathBuf {
        self.broker(1).join("data/kek")
    }

    pub(crate) fn api(&self, id: u64) -> SocketAddr {
        self.broker_address(id, BROKER_API_PORT)
    }

    pub(crate) fn peer(&self, id: u64) -> SocketAddr {
        self.broker_address(id, BROKER_PEER_PORT)
    }

    pub(crate) fn admin(&self, id: u64) -> SocketAddr {
        self.broker_address(id, BROKER_ADMIN_PORT)
    }

    /// Marker file for a broker that was removed from the group. It is not started again, and its id is not
    /// reused.
    pub(crate) fn removed(&self, id: u64) -> PathBuf {
        self.broker(id).join("removed")
    }

    /// API addresses of all brokers that exist and were not removed.
    pub(crate) fn broker_apis(&self) -> Vec<HostPort> {
        (1..=5)
            .filter(|id| self.broker(*id).is_dir() && !self.removed(*id).exists())
            .map(|id| self.api(id).into())
            .collect()
    }

    /// The clusters' ids and data directories.
    pub(crate) fn clusters(&self) -> Vec<(String, PathBuf)> {
        let entries = std::fs::read_dir(self.root.join("clusters"))
            .into_iter()
            .flatten()
            .flatten();
        let mut clusters: Vec<_> = entries
            .map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
            .collect();
        clusters.sort();
        clusters
    }

    /// Parent folder of the clusters' data directories.
    pub(crate) fn cluster_root(&self) -> PathBuf {
        self.root.join("clusters")
    }

    /// The brokers have the address of broker 1, with their id as the last byte. By default, broker n has 127.10.0.n.
    fn broker_address(&self, id: u64, port: u16) -> SocketAddr {
        let [a, b, c, _] = self.first_broker().unwrap_or(FIRST_BROKER).octets();
        let last = u8::try_from(id).expect("ids are between 1 and 5");

        SocketAddr::from(([a, b, c, last], port))
    }

    /// The address in the configuration of broker 1. None before the first start. The broker itself reports an invalid file.
    fn first_broker(&self) -> Option<Ipv4Addr> {
        #[derive(Deserialize)]
        struct Listener {
            api: SocketAddrV4,
        }

        let text = std::fs::read_to_string(self.broker(1).join("broker.toml")).ok()?;
        let listener: Listener = toml::from_str(&text).ok()?;

        Some(*listener.api.ip()).filter(Ipv4Addr::is_loopback)
    }
}

/// File in a cluster's data directory with the addresses of its processes.
const ADDRESSES_FILE: &str = "site.json";

/// Addresses of a cluster's processes, written by `up` for the operator commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterAddresses {
    /// Address of the DNS server, UDP and TCP.
    pub(crate) dns: SocketAddr,
    /// Address of the gateway, UDP and TCP.
    pub(crate) gateway: SocketAddr,
    /// Admin addresses by role.
    pub(crate) admin: BTreeMap<String, SocketAddr>,
    /// The `cluster.toml` of the cluster.
    pub(crate) config: PathBuf,
}

impl ClusterAddresses {
    /// The roles that listen for clients of imports, with their admin addresses.
    pub(crate) fn listening_roles(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> + '_ {
        let roles = ["gateway", "sidecar"].into_iter();
        roles.filter_map(|role| Some((role, *self.admin.get(role)?)))
    }

    /// Writes the file into the cluster's data directory.
    pub(crate) fn save(&self, data_dir: &Path) -> Result<()> {
        let path = data_dir.join(ADDRESSES_FILE);
        std::fs::create_dir_all(data_dir).with_context(|| format!("cannot create {}", data_dir.display()))?;
        std::fs::write(&path, serde_json::to_string_pretty(self)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Reads the file from a cluster's data directory. None if it is missing or unreadable.
    pub(crate) fn load(data_dir: &Path) -> Option<Self> {
        serde_json::from_str(&std::fs::read_to_string(data_dir.join(ADDRESSES_FILE)).ok()?).ok()
    }
}
