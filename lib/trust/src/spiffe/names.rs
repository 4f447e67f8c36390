//! Names that only occur in SPIFFE ids: trust domains, service accounts and operator names.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use super::{Role, SpiffeError, SpiffeId};
use crate::fingerprint::Fingerprint;

/// Maximum length of a trust domain in bytes: one DNS label (RFC 1035 §2.3.4). SPIFFE allows 255.
pub const TRUST_DOMAIN_MAX: usize = 63;

/// Maximum length of a service account name in bytes: an RFC 1123 subdomain, as Kubernetes requires.
pub const SERVICE_ACCOUNT_MAX: usize = 253;

/// Maximum length of an operator name in bytes: enough for a login or the name of a pipeline, and short enough for tables.
pub const OPERATOR_NAME_MAX: usize = 64;

/// Length in bytes of the key hash in a trust domain. It has eight base32 characters, that is 40 bits, which makes accidental
/// collisions between clustersets of the same name very unlikely.
const HASH_BYTES: usize = 5;

/// The trust domain of a clusterset: `<clusterset>-<hash of the first root's key>`. It never changes, also not when the root is
/// rotated.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TrustDomain(Arc<str>);

impl TrustDomain {
    /// Creates the trust domain of a clusterset from its name and the key of its first root.
    ///
    /// # Errors
    /// If `clusterset` is not an RFC 1123 label, or is longer than 54 bytes, which leaves no space for the hash.
    pub fn derive(clusterset: &str, root: &Fingerprint) -> Result<Self, SpiffeError> {
        let hash = data_encoding::BASE32_NOPAD
            .encode(&root.as_bytes()[..HASH_BYTES])
            .to_ascii_lowercase();
        Self::parse(&format!("{clusterset}-{hash}"))
    }

    /// Parses a trust domain: an RFC 1123 label.
    ///
    /// # Errors
    /// [`SpiffeError::TrustDomain`] with the reason.
    pub fn parse(text: &str) -> Result<Self, SpiffeError> {
        let refuse = |reason| {
            Err(SpiffeError::TrustDomain {
                text: excerpt(text),
                reason,
            })
        };
        if text.is_empty() {
            return refuse("it is empty");
        }
        if text.len() > TRUST_DOMAIN_MAX {
            return refuse("it is longer than 63 bytes");
        }
        if !text
            .bytes()
            .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        {
            return refuse("only a-z, 0-9 and '-' are allowed");
        }
        if text.starts_with('-') || text.ends_with('-') {
            return refuse("it must begin and end with a letter or digit");
        }
        Ok(Self(Arc::from(text)))
    }

    /// The trust domain as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The name of a Kubernetes service account: an RFC 1123 subdomain.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceAccount(Arc<str>);

impl ServiceAccount {
    /// Parses an RFC 1123 subdomain: labels of `[a-z0-9-]` joined by dots, at most 253 bytes.
    ///
    /// # Errors
    /// [`SpiffeError::Name`] with the reason.
    pub fn parse(text: &str) -> Result<Self, SpiffeError> {
        let refuse = |reason| {
            Err(SpiffeError::Name {
                what: "service account",
                text: excerpt(text),
                reason,
            })
        };
        if text.len() > SERVICE_ACCOUNT_MAX {
            return refuse("it is longer than 253 bytes");
        }
        let is_label = |label: &str| {
            !label.is_empty()
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label
                    .bytes()
                    .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        };
        if !text.split('.').all(is_label) {
            return refuse(
                "use a-z, 0-9, '-' and '.', each part beginning and ending with a letter or digit",
            );
        }
        Ok(Self(Arc::from(text)))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// An operator's name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperatorName(Arc<str>);

impl OperatorName {
    /// The name of the operator that is created with the clusterset.
    pub const FIRST: &str = "admin";

    /// The end of the name of an operator that can only read. It is in the certificate, so a restored back-up cannot lose it.
    pub const READ_ONLY_SUFFIX: &str = ".read-only";

    /// The end of the name of an operator that can read, and run drills. A broker of 0.7 takes it for read-only.
    pub const DRILLS_SUFFIX: &str = ".drills.read-only";

    /// The start of the name of the operator that a broker keeps on its disk. The id of the broker follows.
    const OF_BROKER: &str = "of-broker-";

    /// The operator that broker `id` keeps on its disk.
    #[must_use]
    pub fn of_broker(id: u64) -> Self {
        Self(format!("{}{id}", Self::OF_BROKER).into())
    }

    /// The operator that broker `id` keeps on its disk for scheduled drills.
    #[must_use]
    pub fn for_drills_of_broker(id: u64) -> Self {
        Self(format!("{}{id}{}", Self::OF_BROKER, Self::DRILLS_SUFFIX).into())
    }

    /// The broker that keeps this operator on its disk.
    #[must_use]
    pub fn broker(&self) -> Option<u64> {
        let name = self.0.strip_suffix(Self::DRILLS_SUFFIX).unwrap_or(&self.0);
        name.strip_prefix(Self::OF_BROKER)?.parse().ok()
    }

    /// Whether this is [`Self::FIRST`].
    #[must_use]
    pub fn is_first(&self) -> bool {
        *self.0 == *Self::FIRST
    }

    /// Whether this operator can run drills, although it is [read-only](Self::is_read_only).
    #[must_use]
    pub fn is_for_drills(&self) -> bool {
        self.0.ends_with(Self::DRILLS_SUFFIX)
    }

    /// Whether this operator can change no setting, and gets no secret.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.0.ends_with(Self::READ_ONLY_SUFFIX)
    }

    /// Parses an operator name: 1 to 64 characters of `[A-Za-z0-9._-]`, beginning with a letter or digit.
    ///
    /// # Errors
    /// [`SpiffeError::Name`] with the reason.
    pub fn parse(text: &str) -> Result<Self, SpiffeError> {
        let refuse = |reason| {
            Err(SpiffeError::Name {
                what: "operator",
                text: excerpt(text),
                reason,
            })
        };
        if text.len() > OPERATOR_NAME_MAX {
            return refuse("it is longer than 64 bytes");
        }
        if !text.bytes().next().is_some_and(|b| b.is_ascii_alphanumeric()) {
            return refuse("it must begin with a letter or digit");
        }
        if !text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
        {
            return refuse("use letters, digits, '-', '.' and '_' only");
        }
        Ok(Self(Arc::from(text)))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Shortens a text for an error message, because it may be long and come from an attacker.
pub(super) fn excerpt(text: &str) -> String {
    const SHOWN: usize = 120;
    match text.char_indices().nth(SHOWN) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

macro_rules! text_traits {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    )*};
}
text_traits!(TrustDomain, ServiceAccount, OperatorName);

macro_rules! from_str {
    ($($name:ident),*) => {$(
        impl FromStr for $name {
            type Err = SpiffeError;
            fn from_str(text: &str) -> Result<Self, SpiffeError> {
                Self::parse(text)
            }
        }
    )*};
}
from_str!(TrustDomain, ServiceAccount, OperatorName, Role, SpiffeId);
