//! Scalar types that check their value while it is parsed, so that an error has the right line.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Deserialize;
use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::name::excerpt;
use tombolo_clusterset::{Label, Namespace, ServiceKey, ServiceName};

use super::documents::Document;
use super::tree::Problem;

/// Longest text value (zone, node, appProtocol), bytes: the API's limit for an object name.
const TEXT_MAX: usize = 253;

/// The used fields of `metadata`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Meta<N> {
    pub(super) name: N,
    #[serde(default = "default_namespace")]
    pub(super) namespace: Namespace,
    #[serde(default)]
    pub(super) uid: Option<String>,
    #[serde(default)]
    pub(super) creation_timestamp: Option<Timestamp>,
    #[serde(default)]
    pub(super) labels: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) annotations: BTreeMap<String, String>,
}

impl Meta<ServiceName> {
    pub(super) fn key(&self) -> ServiceKey {
        ServiceKey::new(self.namespace.clone(), self.name.clone())
    }
}

fn default_namespace() -> Namespace {
    match Namespace::parse("default") {
        Ok(namespace) => namespace,
        Err(_) => unreachable!("'default' is an RFC 1123 label"),
    }
}

/// An object name that may contain dots (RFC 1123 subdomain).
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct ObjectName(pub(super) String);

impl TryFrom<String> for ObjectName {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        let is_alphanumeric = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        // Kubernetes does not limit the length of a part.
        let is_valid = |part: &str| {
            let bytes = part.as_bytes();
            bytes.first().is_some_and(is_alphanumeric)
                && bytes.last().is_some_and(is_alphanumeric)
                && bytes.iter().all(|byte| is_alphanumeric(byte) || *byte == b'-')
        };
        if text.len() <= TEXT_MAX && text.split('.').all(is_valid) {
            Ok(Self(text))
        } else {
            Err(format!(
                "name '{}' is not an RFC 1123 subdomain: use up to {TEXT_MAX} characters of a-z, 0-9, '-' and '.', with a letter or digit at both ends and beside each '.'",
                excerpt(&text)
            ))
        }
    }
}

/// An RFC 3339 time, stored as milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Timestamp(pub(super) u64);

impl TryFrom<String> for Timestamp {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        let time: jiff::Timestamp = text.parse().map_err(|error| {
            format!(
                "creationTimestamp '{text}' is not an RFC 3339 time ({error}); write 2026-01-31T12:00:00Z"
            )
        })?;
        u64::try_from(time.as_millisecond())
            .map(Self)
            .map_err(|_| format!("creationTimestamp '{text}' is before 1970"))
    }
}

/// A port number, 1 to 65535.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "i64")]
pub(super) struct PortNumber(pub(super) u16);

impl TryFrom<i64> for PortNumber {
    type Error = String;
    fn try_from(number: i64) -> Result<Self, String> {
        match u16::try_from(number) {
            Ok(port) if port != 0 => Ok(Self(port)),
            _ => Err(format!("port {number} is out of range; use 1 to 65535")),
        }
    }
}

/// The name of a port. Empty for an unnamed port.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct PortName(pub(super) String);

impl TryFrom<String> for PortName {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        if !text.is_empty() {
            Label::parse(&text).map_err(|error| format!("port {error}"))?;
        }
        Ok(Self(text))
    }
}

/// `TCP`, `UDP` or `SCTP`.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Transport(pub(super) Protocol);

impl Default for Transport {
    fn default() -> Self {
        Self(Protocol::Tcp)
    }
}

impl TryFrom<String> for Transport {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        match text.as_str() {
            "TCP" => Ok(Self(Protocol::Tcp)),
            "UDP" => Ok(Self(Protocol::Udp)),
            "SCTP" => Ok(Self(Protocol::Sctp)),
            _ => Err(format!(
                "protocol '{text}' is not supported; use TCP, UDP or SCTP"
            )),
        }
    }
}

/// `IPv4` or `IPv6`.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Family(pub(super) IpFamily);

impl TryFrom<String> for Family {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        match text.as_str() {
            "IPv4" => Ok(Self(IpFamily::V4)),
            "IPv6" => Ok(Self(IpFamily::V6)),
            _ => Err(format!(
                "address family '{text}' is not supported; use IPv4 or IPv6"
            )),
        }
    }
}

/// The IP address of a backend.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct BackendAddress(pub(super) IpAddr);

impl TryFrom<String> for BackendAddress {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        let address = text.to_ip()?;
        if address.is_unspecified() || address.is_multicast() || address == std::net::Ipv4Addr::BROADCAST {
            return Err(format!(
                "{address} cannot be the address of a backend: it is an unspecified, multicast or broadcast address"
            ));
        }
        Ok(Self(address))
    }
}

/// An address of an endpoint, which is parsed already or still a text.
pub(super) trait ToIp {
    fn to_ip(&self) -> Result<IpAddr, String>;
}

impl ToIp for BackendAddress {
    fn to_ip(&self) -> Result<IpAddr, String> {
        Ok(self.0)
    }
}

impl ToIp for String {
    fn to_ip(&self) -> Result<IpAddr, String> {
        self.parse().map_err(|_| format!("'{self}' is not an IP address"))
    }
}

/// A text of limited length without control characters.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct ShortText(pub(super) String);

impl TryFrom<String> for ShortText {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        if text.len() > TEXT_MAX || text.chars().any(char::is_control) {
            return Err(format!(
                "the text must have at most {TEXT_MAX} bytes and no control characters"
            ));
        }
        Ok(Self(text))
    }
}

impl From<ShortText> for String {
    fn from(text: ShortText) -> Self {
        text.0
    }
}

/// Adds the first line of the document to an error that concerns several fields.
pub(super) fn with_first_line<T>(document: &Document<'_>, result: Result<T, String>) -> Result<T, Problem> {
    result.map_err(|reason| (document.first_line(), reason))
}
