//! The host names of listeners and routes.

use std::borrow::{Borrow, Cow};
use std::fmt;
use std::sync::Arc;

use tombolo_traffic::request::host_of;

/// Longest name in the DNS (RFC 1035 §2.3.4).
const NAME_MAX: usize = 253;

/// One host, all hosts below a domain (`*.example.com`), or all hosts (`*`). It is in lower case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hostname(Arc<str>);

impl Hostname {
    pub(crate) fn any() -> Self {
        Self("*".into())
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let is_label = |label: &str| {
            !label.is_empty()
                && (label.bytes()).all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let is_valid = name == "*" || name.strip_prefix("*.").unwrap_or(&name).split('.').all(is_label);
        match is_valid && name.len() <= NAME_MAX {
            true => Ok(Self(name.into())),
            false => Err(format!(
                "'{}' is not a host name; write a name such as shop.example.com or *.example.com, without a port",
                tombolo_clusterset::model::name::excerpt(text)
            )),
        }
    }

    /// The name in a text that may also have a scheme, a port and a path.
    pub(crate) fn within(text: &str) -> Option<Self> {
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        Self::parse(rest.split([':', '/']).next()?.trim()).ok()
    }

    /// Whether this name matches `host`. `*.example.com` matches `a.example.com` and `a.b.example.com`, but not `example.com`.
    pub(crate) fn matches(&self, host: &str) -> bool {
        match self.0.strip_prefix('*') {
            Some("") => true,
            Some(domain) => host.len() > domain.len() && host.ends_with(domain),
            None => *self.0 == *host,
        }
    }

    /// A greater value is more exact.
    pub(crate) fn exactness(&self) -> (bool, usize) {
        (!self.0.starts_with('*'), self.0.len())
    }

    /// Whether a host belongs to both.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.matches(&other.0) || other.matches(&self.0)
    }

    /// The hosts that belong to both.
    pub(crate) fn intersection(&self, other: &Self) -> Option<Self> {
        let narrower = std::cmp::max_by_key(self, other, |name| name.exactness());
        self.overlaps(other).then(|| narrower.clone())
    }

    /// All names that match `host`, the most exact first. A host that is too long for the DNS matches only `*`.
    pub(crate) fn covering(host: &str) -> impl Iterator<Item = Cow<'_, str>> {
        let host = if host.len() <= NAME_MAX { host } else { "*" };
        let domains = host.match_indices('.').filter(|(at, _)| *at > 0);
        let wildcards = domains.map(move |(at, _)| Cow::Owned(format!("*{}", &host[at..])));
        [host.into()].into_iter().chain(wildcards).chain(["*".into()])
    }
}

impl Borrow<str> for Hostname {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Hostname {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The host that a client names, in lower case, and without its port and final dot.
#[must_use]
pub fn requested_host(authority: &str) -> Cow<'_, str> {
    let host = host_of(authority);
    let host = host.strip_suffix('.').unwrap_or(host);
    match host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        true => host.to_ascii_lowercase().into(),
        false => host.into(),
    }
}
