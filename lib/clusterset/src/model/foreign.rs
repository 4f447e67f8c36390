//! Names and bundles of other SPIFFE trust domains. They have their own types, so that no code can take one for a member.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

const SCHEME: &str = "spiffe://";

/// Longest trust domain and longest id, bytes (SPIFFE-ID §2.3).
const DOMAIN_MAX: usize = 255;
const ID_MAX: usize = 2048;

/// The root certificates (DER) of each foreign trust domain. A root counts only for its own domain.
pub type ForeignBundles = Arc<BTreeMap<ForeignDomain, Vec<Vec<u8>>>>;

/// Why a text is no trust domain or SPIFFE id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForeignNameError {
    /// The trust domain is invalid.
    #[error(
        "'{0:.80}' is no trust domain; use up to {DOMAIN_MAX} of a-z, 0-9, '.', '-' and '_', such as example.org"
    )]
    Domain(String),
    /// The id is invalid.
    #[error(
        "'{0:.80}' is no SPIFFE id of a workload; write spiffe://DOMAIN/PATH, with letters, digits, '.', '-' and '_' in the path"
    )]
    Id(String),
}

/// A trust domain, such as `example.org`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ForeignDomain(Arc<str>);

/// The SPIFFE id of a workload of any form. Each id has one text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ForeignId {
    domain: ForeignDomain,
    text: Arc<str>,
}

impl ForeignDomain {
    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Also reads `spiffe://example.org`, as SPIRE prints it.
impl FromStr for ForeignDomain {
    type Err = ForeignNameError;

    fn from_str(text: &str) -> Result<Self, ForeignNameError> {
        let name = text.strip_prefix(SCHEME).unwrap_or(text);
        match is_name(name) && name.len() <= DOMAIN_MAX && !name.contains(|c: char| c.is_ascii_uppercase()) {
            true => Ok(Self(name.into())),
            false => Err(ForeignNameError::Domain(text.to_owned())),
        }
    }
}

impl ForeignId {
    /// Its trust domain.
    #[must_use]
    pub fn domain(&self) -> &ForeignDomain {
        &self.domain
    }

    /// The whole id.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl FromStr for ForeignId {
    type Err = ForeignNameError;

    fn from_str(text: &str) -> Result<Self, ForeignNameError> {
        let parts = text.strip_prefix(SCHEME).and_then(|rest| rest.split_once('/'));
        let is_segment = |segment| is_name(segment) && !matches!(segment, "." | "..");
        match parts {
            Some((domain, path)) if text.len() <= ID_MAX && path.split('/').all(is_segment) => Ok(Self {
                domain: domain.parse()?,
                text: text.into(),
            }),
            _ => Err(ForeignNameError::Id(text.to_owned())),
        }
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

impl fmt::Display for ForeignDomain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Display for ForeignId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_a_domain_and_a_plain_path() {
        for (text, domain) in [
            ("spiffe://example.org/Billing/v1.2_a-b", Some("example.org")),
            ("spiffe://demo-1a2b/broker/1", Some("demo-1a2b")),
            ("spiffe://example.org", None),
            ("spiffe://example.org/", None),
            ("spiffe://Example.org/a", None),
            ("spiffe://example.org:443/a", None),
            ("spiffe://user@example.org/a", None),
            ("spiffe://example.org/a/../b", None),
            ("spiffe://example.org/a;URI=b", None),
            ("spiffe://example.org/%61", None),
            ("example.org/a", None),
        ] {
            let id = text.parse::<ForeignId>().ok();
            assert_eq!(id.as_ref().map(|id| id.domain().as_str()), domain, "{text}");
        }
    }
}
