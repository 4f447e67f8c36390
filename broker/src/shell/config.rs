//! `broker.toml` and the timing values of its profiles.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use tombolo_clusterset::Label;

use crate::command::BrokerAddresses;

/// Configuration of one broker.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Unique in the group, from 1. The id of a removed broker cannot be used again.
    pub id: u64,
    /// Name of the clusterset. Only used, and then required, if this broker creates it.
    #[serde(default)]
    pub clusterset: Option<Label>,
    /// API address for agents and operators.
    pub api: SocketAddr,
    /// Address for the other brokers.
    pub peer: SocketAddr,
    /// Address for probes and metrics.
    pub admin: SocketAddr,
    /// Local IP address to listen on, if `api` and `peer` are addresses of a load balancer. The ports are the same.
    /// Default: the IP addresses of `api` and `peer`.
    #[serde(default)]
    pub listen: Option<IpAddr>,
    /// Directory of the identity, key-encryption key, log and snapshots; relative to the configuration file.
    pub data_dir: PathBuf,
    /// Creates the clusterset if `data_dir` is empty. Default: false, because two such brokers would create two
    /// clustersets.
    #[serde(default)]
    pub bootstrap: bool,
    /// Timing profile. Default: `lan`, for brokers within 20 ms of each other.
    #[serde(default)]
    pub profile: Profile,
}

/// Distance between the brokers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// Within one region: round trips up to 20 ms.
    #[default]
    Lan,
    /// Across regions: round trips up to 120 ms.
    Wan,
}

/// The timing of one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The longest round trip between brokers that the other values allow.
    pub round_trip: Duration,
    /// Interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// Shortest time without a leader before this broker starts an election.
    pub election_min: Duration,
    /// Longest time without a leader before this broker starts an election. A follower first waits this long for its
    /// leader, and gives no vote meanwhile. A leader that no quorum has answered for this long accepts no write.
    pub election_max: Duration,
    /// A member's lease is lost after this time without a renewal.
    pub lease_term: Duration,
}

impl Profile {
    /// Its name in `broker.toml`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Lan => "lan",
            Self::Wan => "wan",
        }
    }

    /// Its timing.
    #[must_use]
    pub fn timing(self) -> Timing {
        let (round_trip, heartbeat, election_min, election_max, lease_term) = match self {
            // A lost leader is replaced in less than 1.5 s.
            Self::Lan => (20, 100, 400, 600, 3),
            // A heartbeat covers four round trips, an election timeout twenty.
            Self::Wan => (120, 500, 2_500, 3_500, 10),
        };

        Timing {
            round_trip: Duration::from_millis(round_trip),
            heartbeat: Duration::from_millis(heartbeat),
            election_min: Duration::from_millis(election_min),
            election_max: Duration::from_millis(election_max),
            lease_term: Duration::from_secs(lease_term),
        }
    }
}

impl Config {
    /// The addresses that other brokers and agents use.
    #[must_use]
    pub fn addresses(&self) -> BrokerAddresses {
        BrokerAddresses {
            api: self.api,
            peer: self.peer,
        }
    }

    /// The local address to listen on for the public address `address`.
    #[must_use]
    pub fn listens_for(&self, address: SocketAddr) -> SocketAddr {
        SocketAddr::new(self.listen.unwrap_or(address.ip()), address.port())
    }

    /// Directory of the Raft log.
    #[must_use]
    pub fn log_path(&self) -> PathBuf {
        self.data_dir.join("log")
    }

    /// Directory of the snapshots.
    #[must_use]
    pub fn snapshots_path(&self) -> PathBuf {
        self.data_dir.join("snapshots")
    }

    /// Directory of the leaf certificate, its key and the roots.
    #[must_use]
    pub fn identity_path(&self) -> PathBuf {
        self.data_dir.join("identity")
    }

    /// File with the key-encryption key: 64 hexadecimal digits.
    #[must_use]
    pub fn kek_path(&self) -> PathBuf {
        self.data_dir.join("kek")
    }

    /// Directory of the first operator's identity. Only the broker that created the clusterset has it.
    #[must_use]
    pub fn operator_path(&self) -> PathBuf {
        self.data_dir.join("operator")
    }

    /// Directory of the operator that every broker keeps for the installer. It loses its access when the broker is removed.
    #[must_use]
    pub fn own_operator_path(&self) -> PathBuf {
        self.data_dir.join("own-operator")
    }

    /// Directory of the operator that every broker keeps for scheduled drills. It loses its access in the same way.
    #[must_use]
    pub fn drill_operator_path(&self) -> PathBuf {
        self.data_dir.join("drill-operator")
    }

    /// File with the command that creates the clusterset. It is deleted after the command is in the log.
    #[must_use]
    pub fn creation_path(&self) -> PathBuf {
        self.data_dir.join("founding")
    }
}
