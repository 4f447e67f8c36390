//! The settings of a gateway.

use std::net::SocketAddr;
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use tombolo_clusterset::peers::link::LinkProfile;
use tombolo_daemon::address::HostPort;
use tombolo_pool::choice::TUNNELS_DEFAULT;
use tombolo_tunnel::limits::WINDOW_BUDGET;
use tombolo_tunnel::liveness::{RESET_AFTER, SILENCE_MAX};

const MIB: usize = 1024 * 1024;

/// The longest drain. A stored configuration may have any number, so a larger one is not an error.
const DRAIN_MAX: Duration = Duration::from_secs(3600);

/// `[gateway]` of `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Section {
    /// Address for incoming tunnels: UDP (QUIC) and TCP (TLS and HTTP/2) on the same port. Unused with
    /// `outbound_only` outside Kubernetes.
    pub listen: SocketAddr,
    /// The addresses that other clusters dial; the agent publishes them. Default: `listen`. If `listen` is an
    /// unspecified address, the agent gets the addresses from Kubernetes.
    #[serde(default)]
    pub advertise: Option<Vec<HostPort>>,
    /// Other clusters cannot dial this one (NAT, firewall). It dials out, and its peers use those tunnels
    /// too. Default: false.
    #[serde(default)]
    pub outbound_only: bool,
    /// Transport for dialled tunnels. Default: `auto`.
    #[serde(default)]
    pub transport: Transport,
    /// How often pings are sent. Default: `lan`, which suits any network.
    #[serde(default)]
    pub profile: LinkProfileName,
    /// Address of `/livez`, `/readyz`, `/metrics`, `/state`.
    pub admin: SocketAddr,
    /// How long running flows may continue after SIGTERM before they are reset, seconds. Default: 25, which
    /// fits into the usual grace period of a process.
    #[serde(default = "default_drain_seconds")]
    pub drain_seconds: u32,
    /// The silence of a peer after which flows are reset if a new connection could go elsewhere, seconds.
    /// Default: 5.
    #[serde(
        default = "default_reset_after_seconds",
        deserialize_with = "within::<_, 1, { SILENCE_MAX.as_secs() }>"
    )]
    pub reset_after_seconds: u64,
    /// The most tunnels for new flows to one cluster. Default: 16.
    #[serde(default = "default_tunnels_max", deserialize_with = "within::<_, 1, 256>")]
    pub tunnels_max: u64,
    /// The most memory for data that has arrived in tunnels and was not read yet, MiB. Default: 512.
    #[serde(default = "default_buffer_mib", deserialize_with = "within::<_, 16, 65_536>")]
    pub buffer_mib: u64,
}

fn default_drain_seconds() -> u32 {
    25
}

fn default_reset_after_seconds() -> u64 {
    RESET_AFTER.as_secs()
}

fn default_tunnels_max() -> u64 {
    TUNNELS_DEFAULT as u64
}

fn default_buffer_mib() -> u64 {
    (WINDOW_BUDGET / MIB) as u64
}

fn within<'de, D: Deserializer<'de>, const MIN: u64, const MAX: u64>(
    deserializer: D,
) -> Result<u64, D::Error> {
    match u64::deserialize(deserializer)? {
        value if (MIN..=MAX).contains(&value) => Ok(value),
        value => Err(D::Error::custom(format!(
            "{value} is out of range; use {MIN} to {MAX}"
        ))),
    }
}

impl Section {
    /// The defaults, with the two required addresses.
    #[must_use]
    pub fn new(listen: SocketAddr, admin: SocketAddr) -> Self {
        Self {
            listen,
            advertise: None,
            outbound_only: false,
            transport: Transport::default(),
            profile: LinkProfileName::default(),
            admin,
            drain_seconds: default_drain_seconds(),
            reset_after_seconds: default_reset_after_seconds(),
            tunnels_max: default_tunnels_max(),
            buffer_mib: default_buffer_mib(),
        }
    }

    /// How long running flows may continue after SIGTERM.
    #[must_use]
    pub fn drain_time(&self) -> Duration {
        Duration::from_secs(self.drain_seconds.into()).min(DRAIN_MAX)
    }

    pub(crate) fn buffer_bytes(&self) -> usize {
        usize::try_from(self.buffer_mib)
            .unwrap_or(usize::MAX)
            .saturating_mul(MIB)
    }

    /// The addresses that other clusters dial. Empty if they cannot dial this one, or if only Kubernetes
    /// knows the addresses.
    #[must_use]
    pub fn advertised(&self) -> Vec<HostPort> {
        match &self.advertise {
            _ if self.outbound_only => Vec::new(),
            Some(advertise) => advertise.clone(),
            None if self.listen.ip().is_unspecified() => Vec::new(),
            None => vec![self.listen.into()],
        }
    }
}

/// How peers are dialled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// HTTP/2 for TCP flows, and QUIC for UDP flows. Each is the fallback of the other.
    #[default]
    Auto,
    /// QUIC only.
    Quic,
    /// HTTP/2 over TLS only.
    H2,
}

impl Transport {
    /// Its name in `cluster.toml`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Quic => "quic",
            Self::H2 => "h2",
        }
    }
}

/// Name of a timing profile.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LinkProfileName {
    /// [`LinkProfile::LAN`].
    #[default]
    Lan,
    /// [`LinkProfile::WAN`].
    Wan,
}

impl From<LinkProfileName> for LinkProfile {
    fn from(name: LinkProfileName) -> Self {
        match name {
            LinkProfileName::Lan => Self::LAN,
            LinkProfileName::Wan => Self::WAN,
        }
    }
}
