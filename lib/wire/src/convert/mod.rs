//! Conversions between the generated messages and the types of `clusterset`.
//!
//! Received messages are checked here, once: names, addresses, ports and counts. An [`InvalidField`] names the wrong field and the
//! reason. The caller rejects that item and keeps the rest of the batch.

mod addresses;
mod calls;
mod capacity;
mod drain;
mod drill;
mod drill_history;
mod edges;
mod egress;
mod endpoints;
mod evidence;
pub mod foreign;
mod import;
mod interest;
mod link;
mod listener;
mod member;
mod moves;
pub mod network;
mod restriction;
mod service;
mod settings;
mod snapshot;
mod steering;
pub mod stored;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use tombolo_clusterset::model::conditions::Condition;
use tombolo_clusterset::model::name::NameError;
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey, ServiceName};

use crate::v1;

pub(crate) use addresses::address_lists;
pub use addresses::{ADDRESSES_MAX, addresses};
pub use calls::{CALLS_PER_REPORT, reported_calls};
pub use capacity::ingresses;
pub use drill::MAX_DRILL_RATE;
pub use edges::{EDGES_PER_REPORT, edge_message, reported_edges};
pub use egress::reported_egress;
pub(crate) use endpoints::endpoint_changes;
pub use interest::MAX_INTEREST;
pub use link::{LinkLoad, LinkReport};
pub use listener::{apply_listeners_update, listeners_update};
pub use member::{gateways, platform, platform_value};
pub use moves::{moves_report, reported_moves};
pub use settings::{setting_messages, settings};
pub(crate) use snapshot::trust_bundle;
pub use snapshot::{SnapshotBatch, meta_of};
pub use steering::{close_after, cluster_labels, label_messages, label_text, weight};

/// Maximum number of slices of one export. With 1,000 endpoints each, they have 128,000 endpoints, half of the limit for a whole
/// clusterset.
pub const MAX_SLICES: usize = 128;
/// Maximum number of endpoints in one slice (the limit of `discovery.k8s.io/v1`).
pub const MAX_ENDPOINTS: usize = 1_000;
/// Maximum number of exported labels, and of annotations, of one export. They are copied to every cluster.
pub const MAX_LABELS: usize = 64;
/// Maximum length in bytes of a free text (label value, annotation, zone, node).
pub const MAX_TEXT: usize = 4_096;
/// Maximum number of gateway addresses of one cluster.
pub const MAX_GATEWAYS: usize = 32;

/// A field has an invalid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("field {field}: {reason}")]
pub struct InvalidField {
    /// Path of the field in the message, outermost first.
    pub field: String,
    /// What is wrong.
    pub reason: String,
}

impl InvalidField {
    /// Creates an error about `field`.
    #[must_use]
    pub fn new(field: &str, reason: impl Into<String>) -> Self {
        Self {
            field: field.to_owned(),
            reason: reason.into(),
        }
    }

    /// Adds the name of the enclosing field to the path.
    #[must_use]
    pub fn within(mut self, outer: &str) -> Self {
        self.field = format!("{outer}.{}", self.field);
        self
    }

    fn missing(field: &str) -> Self {
        Self::new(field, "is missing")
    }

    fn name(field: &str) -> impl FnOnce(NameError) -> Self {
        let field = field.to_owned();
        move |error| Self {
            field,
            reason: error.to_string(),
        }
    }
}

/// The value of an optional field, or an error if it is missing.
pub(crate) fn required<T>(field: &str, value: Option<T>) -> Result<T, InvalidField> {
    value.ok_or_else(|| InvalidField::missing(field))
}

pub(crate) fn check_count(field: &str, count: usize, limit: usize) -> Result<(), InvalidField> {
    if count > limit {
        return Err(InvalidField::new(
            field,
            format!("has {count} items; at most {limit} are allowed"),
        ));
    }
    Ok(())
}

pub(crate) fn text(field: &str, value: &str) -> Result<String, InvalidField> {
    if value.len() > MAX_TEXT {
        return Err(InvalidField::new(
            field,
            format!("is {} bytes long; at most {MAX_TEXT} are allowed", value.len()),
        ));
    }
    Ok(value.to_owned())
}

pub(crate) fn port(field: &str, value: u32) -> Result<u16, InvalidField> {
    match u16::try_from(value) {
        Ok(port) if port != 0 => Ok(port),
        _ => Err(InvalidField::new(
            field,
            format!("{value} is not a port; use 1 to 65535"),
        )),
    }
}

/// Parses a cluster id from `field`.
///
/// # Errors
/// [`InvalidField`] if it is not an RFC 1123 label.
pub fn cluster_id(field: &str, value: &str) -> Result<ClusterId, InvalidField> {
    ClusterId::parse(value).map_err(InvalidField::name(field))
}

/// Parses an address of 4 or 16 bytes in network order.
///
/// # Errors
/// [`InvalidField`] for any other length.
pub fn address(field: &str, bytes: &[u8]) -> Result<IpAddr, InvalidField> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Ok(IpAddr::V4(Ipv4Addr::from(v4)));
    }
    if let Ok(v6) = <[u8; 16]>::try_from(bytes) {
        return Ok(IpAddr::V6(Ipv6Addr::from(v6)));
    }
    Err(InvalidField::new(
        field,
        format!(
            "{} bytes are not an address; use 4 (IPv4) or 16 (IPv6)",
            bytes.len()
        ),
    ))
}

/// The bytes of an address in network order.
#[must_use]
pub fn address_bytes(address: IpAddr) -> Bytes {
    match address {
        IpAddr::V4(v4) => Bytes::copy_from_slice(&v4.octets()),
        IpAddr::V6(v6) => Bytes::copy_from_slice(&v6.octets()),
    }
}

impl TryFrom<&v1::ServiceKey> for ServiceKey {
    type Error = InvalidField;
    fn try_from(key: &v1::ServiceKey) -> Result<Self, InvalidField> {
        Ok(Self {
            namespace: Namespace::parse(&key.namespace).map_err(InvalidField::name("namespace"))?,
            name: ServiceName::parse(&key.name).map_err(InvalidField::name("name"))?,
        })
    }
}

impl From<&Condition> for v1::Condition {
    fn from(condition: &Condition) -> Self {
        Self {
            r#type: condition.condition_type.as_str().to_owned(),
            status: condition.status.as_str().to_owned(),
            reason: condition.reason.clone(),
            message: condition.message.clone(),
        }
    }
}

impl From<&ServiceKey> for v1::ServiceKey {
    fn from(key: &ServiceKey) -> Self {
        Self {
            namespace: key.namespace.to_string(),
            name: key.name.to_string(),
        }
    }
}

/// Parses a required service key.
///
/// # Errors
/// [`InvalidField`] if it is missing or wrong.
pub fn service_key(field: &str, key: Option<&v1::ServiceKey>) -> Result<ServiceKey, InvalidField> {
    ServiceKey::try_from(required(field, key)?).map_err(|invalid| invalid.within(field))
}

/// Implements the conversions of an enum in both directions. The generated value "unspecified" is an error.
macro_rules! convert_enum {
    ($wire:ty, $local:ty, $field:literal, { $($from:ident <=> $to:ident),+ $(,)? }) => {
        impl TryFrom<$wire> for $local {
            type Error = InvalidField;
            fn try_from(value: $wire) -> Result<Self, InvalidField> {
                match value {
                    $(<$wire>::$from => Ok(<$local>::$to),)+
                    <$wire>::Unspecified => Err(InvalidField::new($field, "is not set")),
                }
            }
        }

        impl From<$local> for $wire {
            fn from(value: $local) -> Self {
                match value {
                    $(<$local>::$to => <$wire>::$from,)+
                }
            }
        }
    };
}
pub(crate) use convert_enum;

/// Parses the value of an enum field. Values that this version does not know are an error.
pub(crate) fn known_value<W, T>(field: &str, raw: i32) -> Result<T, InvalidField>
where
    W: TryFrom<i32>,
    T: TryFrom<W, Error = InvalidField>,
{
    let wire = W::try_from(raw)
        .map_err(|_| InvalidField::new(field, format!("{raw} is not known to this version")))?;
    T::try_from(wire).map_err(|invalid| InvalidField {
        field: field.to_owned(),
        reason: invalid.reason,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_4_or_16_bytes() {
        for len in 0..=20 {
            let bytes = vec![1; len];
            assert_eq!(
                address("address", &bytes).is_ok(),
                len == 4 || len == 16,
                "{len} bytes"
            );
        }
    }

    #[test]
    fn error_has_the_path_of_the_field() {
        let error = service_key(
            "export.key",
            Some(&v1::ServiceKey {
                namespace: "shop".into(),
                name: "A".into(),
            }),
        )
        .expect_err("upper case");
        assert!(
            error
                .to_string()
                .starts_with("field export.key.name: service name 'A' has 'A' at position 0"),
            "{error}"
        );
        assert_eq!(
            service_key("key", None).expect_err("absent").to_string(),
            "field key: is missing"
        );
    }
}
