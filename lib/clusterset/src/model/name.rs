//! Validated names: parsed once at the border of the process, and then passed as types.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Longest RFC 1123 label, in bytes (RFC 1123 §2.1, RFC 1035 §2.3.4).
pub const LABEL_MAX: usize = 63;

/// Why a text is not a valid name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The text is empty.
    #[error("{what} is empty; give it 1 to {LABEL_MAX} characters of a-z, 0-9 and '-'")]
    Empty {
        /// The type of the expected name.
        what: &'static str,
    },
    /// The text is longer than [`LABEL_MAX`] bytes.
    #[error("{what} '{text}…' is {len} bytes long; at most {LABEL_MAX} are allowed (RFC 1123)")]
    TooLong {
        /// The type of the expected name.
        what: &'static str,
        /// The first bytes of the text.
        text: String,
        /// Its length, bytes.
        len: usize,
    },
    /// A character that is not allowed in an RFC 1123 label, or not at this position.
    #[error(
        "{what} '{text}' has {found:?} at position {at}; use a-z, 0-9 and '-', beginning and ending with a letter or digit"
    )]
    Character {
        /// The type of the expected name.
        what: &'static str,
        /// The whole text.
        text: String,
        /// The offending character.
        found: char,
        /// Its byte offset.
        at: usize,
    },
    /// A service key without a slash.
    #[error("service '{text}' is not of the form NAMESPACE/NAME, for example shop/checkout")]
    MissingSlash {
        /// The text, shortened by [`excerpt`].
        text: String,
    },
}

/// Maximum number of characters of a text in an error message: more than any valid name has.
const EXCERPT_CHARS: usize = 2 * LABEL_MAX;

/// Shortens a text for an error message: the whole text, or its first characters and '…'. The sender of the text controls its
/// length, and errors are logged and sent back.
#[must_use]
pub fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Checks that `text` is an RFC 1123 label: 1 to 63 characters of `[a-z0-9-]`, beginning and ending with a letter or digit.
fn check_label(what: &'static str, text: &str) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(NameError::Empty { what });
    }
    if text.len() > LABEL_MAX {
        let head = text.chars().take(20).collect();
        return Err(NameError::TooLong {
            what,
            text: head,
            len: text.len(),
        });
    }
    let last = text.len() - 1;
    for (at, found) in text.char_indices() {
        let alphanumeric = found.is_ascii_lowercase() || found.is_ascii_digit();
        let inner_dash = found == '-' && at != 0 && at != last;
        if !alphanumeric && !inner_dash {
            return Err(NameError::Character {
                what,
                text: text.to_owned(),
                found,
                at,
            });
        }
    }
    Ok(())
}

macro_rules! label_type {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(Arc<str>);

        impl $name {
            /// Parses an RFC 1123 label.
            ///
            /// # Errors
            /// [`NameError`] says which character is wrong and what is allowed.
            pub fn parse(text: &str) -> Result<Self, NameError> {
                check_label($what, text)?;
                Ok(Self(Arc::from(text)))
            }

            /// The label as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = NameError;
            fn from_str(text: &str) -> Result<Self, NameError> {
                Self::parse(text)
            }
        }

        impl TryFrom<String> for $name {
            type Error = NameError;
            fn try_from(text: String) -> Result<Self, NameError> {
                Self::parse(&text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.0.as_ref().to_owned()
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }
    };
}

label_type!(
    /// The id of a member cluster (KEP-2149): an RFC 1123 label, unique in the clusterset, and fixed while the cluster is a
    /// member.
    ClusterId,
    "cluster id"
);
label_type!(
    /// A Kubernetes namespace. By the rule of *namespace sameness* (KEP-1645), it means the same in every cluster.
    Namespace,
    "namespace"
);
label_type!(
    /// The name of a Service.
    ServiceName,
    "service name"
);
label_type!(
    /// Any other RFC 1123 label: an endpoint's host name, a port's name, a network's name.
    Label,
    "name"
);

/// Longest host name, in bytes (RFC 1035 §2.3.4).
const HOST_MAX: usize = 253;

impl ServiceName {
    /// The name of a host outside the clusterset, such as `api.payments.example`, or of all hosts below a domain
    /// (`*.payments.example`). It has a dot, so it never equals the name of a Service. None if `host` is no such name.
    #[must_use]
    pub fn of_host(host: &str) -> Option<Self> {
        let name = host.strip_prefix("*.").unwrap_or(host);
        // DNS allows more than Kubernetes, and names of buckets use that.
        let is_allowed =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
        let is_label = |label: &str| (1..=LABEL_MAX).contains(&label.len()) && label.bytes().all(is_allowed);

        let is_valid = host.len() <= HOST_MAX && host.contains('.') && name.split('.').all(is_label);
        is_valid.then(|| Self(Arc::from(host)))
    }

    /// The host. None for the name of a Service.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        self.0.contains('.').then_some(&*self.0)
    }
}

/// A service of the clusterset, written `namespace/name`. For a host outside the clusterset, `name` is the host, and `namespace` that of
/// the ServiceEntry that describes it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ServiceKey {
    /// The namespace, the same in every cluster.
    pub namespace: Namespace,
    /// The Service's name.
    pub name: ServiceName,
}

impl ServiceKey {
    /// Creates a key from its validated parts.
    #[must_use]
    pub fn new(namespace: Namespace, name: ServiceName) -> Self {
        Self { namespace, name }
    }

    /// Parses `NAMESPACE/NAME`.
    ///
    /// # Errors
    /// [`NameError`] if the slash is missing or a part is not an RFC 1123 label.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let (namespace, name) = text
            .split_once('/')
            .ok_or_else(|| NameError::MissingSlash { text: excerpt(text) })?;
        Ok(Self {
            namespace: Namespace::parse(namespace)?,
            name: ServiceName::parse(name)?,
        })
    }
}

impl fmt::Display for ServiceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}/{}", self.namespace, self.name))
    }
}

impl fmt::Debug for ServiceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

impl FromStr for ServiceKey {
    type Err = NameError;
    fn from_str(text: &str) -> Result<Self, NameError> {
        Self::parse(text)
    }
}

impl TryFrom<String> for ServiceKey {
    type Error = NameError;
    fn try_from(text: String) -> Result<Self, NameError> {
        Self::parse(&text)
    }
}

impl From<ServiceKey> for String {
    fn from(key: ServiceKey) -> String {
        key.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_follow_rfc_1123() {
        let long = "a".repeat(64);
        let table: &[(&str, bool)] = &[
            ("aks-westeurope", true),
            ("0", true),
            ("a", true),
            (&long[..63], true),
            ("", false),
            ("-a", false),
            ("a-", false),
            ("A", false),
            ("a.b", false),
            ("ä", false),
            (&long, false),
        ];
        for (text, valid) in table {
            assert_eq!(ClusterId::parse(text).is_ok(), *valid, "{text:?}");
        }
    }

    #[test]
    fn error_names_position_and_allowed_characters() {
        let error = ClusterId::parse("aks_west").expect_err("underscore");
        assert_eq!(
            error.to_string(),
            "cluster id 'aks_west' has '_' at position 3; use a-z, 0-9 and '-', beginning and ending with a letter or digit"
        );
    }

    #[test]
    fn error_message_length_is_limited() {
        for text in ["x".repeat(100_000), "ä/".repeat(50_000), "ä".repeat(50_000)] {
            let error = ServiceKey::parse(&text).expect_err("no key").to_string();
            assert!(error.len() < 1_000, "{} bytes", error.len());
        }
        assert_eq!(excerpt("shop"), "shop");
        assert_eq!(
            excerpt(&"ä".repeat(200)),
            format!("{}…", "ä".repeat(EXCERPT_CHARS))
        );
    }

    #[test]
    fn a_host_is_never_the_name_of_a_service() {
        for host in [
            "api.payments.example",
            "*.payments.example",
            "*.example",
            "a.b",
            "a_b.c",
        ] {
            let name = ServiceName::of_host(host).expect("valid");
            assert_eq!(name.host(), Some(host));
            assert!(ServiceName::parse(host).is_err(), "{host}");
        }
        for text in [
            "checkout",
            "",
            ".",
            "a..b",
            "a.b.",
            "*",
            "a.*.b",
            "A.b",
            "a b.c",
            &"a.".repeat(130),
        ] {
            assert_eq!(ServiceName::of_host(text), None, "{text}");
        }
        assert_eq!(ServiceName::parse("checkout").expect("valid").host(), None);
    }

    #[test]
    fn service_key_round_trips_through_text() {
        let key = ServiceKey::parse("shop/checkout").expect("valid");
        assert_eq!(ServiceKey::parse(&key.to_string()), Ok(key));
        assert!(ServiceKey::parse("checkout").is_err());
        assert!(ServiceKey::parse("a/b/c").is_err());
    }
}
