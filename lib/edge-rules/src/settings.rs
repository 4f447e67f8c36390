//! How the edge treats its clients.

use std::num::NonZeroU16;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The settings for all Gateways of an edge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Proxies that are believed when they name a client.
    pub trusted_proxies: Vec<IpNet>,
    /// Whether the connections of these proxies may begin with a header of the PROXY protocol.
    pub proxy_protocol: bool,
    /// Whether responses are compressed.
    pub gzip: bool,
    /// For so long, an HTTP client may accept no data. None: 60 s, as in nginx.
    pub send_timeout_seconds: Option<NonZeroU16>,
    /// Where HTTP listeners tell a global load balancer whether to use this cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health_path: Option<HealthPath>,
}

/// A path without a query. `/` is not allowed, because it would hide a site's first page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct HealthPath(String);

/// A text is no [`HealthPath`].
#[derive(Debug, thiserror::Error)]
#[error(
    "a health path is '/' and 1 to 254 letters, digits or characters of '/-._~', such as /tombolo-health"
)]
pub struct InvalidHealthPath;

impl TryFrom<String> for HealthPath {
    type Error = InvalidHealthPath;

    fn try_from(text: String) -> Result<Self, InvalidHealthPath> {
        let is_plain = text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "/-._~".contains(c));
        let is_valid = is_plain && text.starts_with('/') && (2..=255).contains(&text.len());
        is_valid.then_some(Self(text)).ok_or(InvalidHealthPath)
    }
}

impl HealthPath {
    /// The path.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Settings {
    /// See [`Self::send_timeout_seconds`].
    #[must_use]
    pub fn send_timeout(&self) -> Duration {
        Duration::from_secs(self.send_timeout_seconds.map_or(60, NonZeroU16::get).into())
    }
}
