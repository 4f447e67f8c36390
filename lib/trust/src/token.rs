//! Join tokens. An operator creates a token for a cluster, which can use it once to join the clusterset.
//!
//! ```text
//! tmb1.<base64url, unpadded, of:
//!   u16 length of the whole payload, big endian
//!   [8] token id  [32] secret  [32] SHA-256 of the root's public key
//!   u8 length + trust domain
//!   u8 length + cluster id
//!   [4] checksum: the first bytes of the SHA-256 of everything before it>
//! ```
//! The number after `tmb` is the version of the format. The pinned root key authenticates the broker to the cluster. The secret
//! authenticates the cluster to the broker, which only stores its hash.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use data_encoding::BASE64URL_NOPAD;
use tombolo_clusterset::model::settings::JoinHash;
use tombolo_clusterset::{ClusterId, NameError};

use crate::fingerprint::{Fingerprint, sha256};
use crate::spiffe::{SpiffeError, TrustDomain};

/// Prefix of tokens of this version.
pub const TOKEN_PREFIX: &str = "tmb1.";

/// Maximum length of a token in bytes. Two labels of 63 bytes result in 272. Longer texts are rejected without decoding.
pub const TOKEN_MAX: usize = 300;

const ID_LEN: usize = 8;
const SECRET_LEN: usize = 32;
const PIN_LEN: usize = 32;
const CHECKSUM_LEN: usize = 4;

/// Number of random bytes for [`JoinToken::mint`]: the token's id and its secret.
pub const MINT_RANDOM_LEN: usize = ID_LEN + SECRET_LEN;

/// Why a text is not a join token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text is empty.
    #[error("join token is empty; create one with `tombolo token create`")]
    Empty,
    /// The text does not begin with the prefix of a token.
    #[error(
        "this is not a join token: it must begin with '{TOKEN_PREFIX}'; copy the whole line that `tombolo token create` printed"
    )]
    Prefix,
    /// The token has another version of the format.
    #[error(
        "join token has format version {found:?}, but this program only supports version 1; use the same version of tombolo as the broker"
    )]
    Version {
        /// The version as found.
        found: String,
    },
    /// The text is longer than [`TOKEN_MAX`].
    #[error(
        "join token is {len} bytes long, at most {TOKEN_MAX} are possible; copy it again, without the text after it"
    )]
    TooLong {
        /// Its length, bytes.
        len: usize,
    },
    /// A character that is not valid in base64url.
    #[error(
        "join token has an invalid character at position {at}; copy it again, without spaces or line breaks"
    )]
    Encoding {
        /// Its byte offset in the text.
        at: usize,
    },
    /// The end of the token is missing.
    #[error("join token is truncated: it has {have} of {want} bytes; copy the whole line")]
    Truncated {
        /// Number of payload bytes.
        have: usize,
        /// Expected number of payload bytes, as far as known.
        want: usize,
    },
    /// There are bytes after the end of the token.
    #[error("join token has {extra} bytes after its end; copy it again, without the text after it")]
    Trailing {
        /// Number of additional payload bytes.
        extra: usize,
    },
    /// A character was changed.
    #[error("join token is damaged: its checksum does not match; copy it again")]
    Checksum,
    /// The checksum matches, but the lengths inside are inconsistent: `tombolo` did not create this token.
    #[error("join token has invalid contents; create a new one with `tombolo token create`")]
    Layout,
    /// The trust domain inside is invalid.
    #[error("join token names an invalid trust domain: {0}")]
    TrustDomain(#[from] SpiffeError),
    /// The cluster id inside is invalid.
    #[error("join token names an invalid cluster: {0}")]
    Cluster(#[from] NameError),
}

/// The id of a token at the broker and in `tombolo token list`. It is not secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenId([u8; ID_LEN]);

impl TokenId {
    /// Creates an id from its stored or received bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; ID_LEN]) -> Self {
        Self(bytes)
    }

    /// The id under which the brokers keep `hash` like a token: its first bytes.
    #[must_use]
    pub fn of_hash(hash: &JoinHash) -> Self {
        Self(std::array::from_fn(|at| hash.0[at]))
    }

    /// The id under which the brokers remember that `cluster` has had `hash`.
    #[must_use]
    pub fn of_hash_for(cluster: &ClusterId, hash: &JoinHash) -> Self {
        Self::of_hash(&JoinHash(sha256(&[&hash.0, cluster.as_str().as_bytes()])))
    }

    /// The bytes of the id.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; ID_LEN] {
        &self.0
    }

    /// Parses the 16 hexadecimal digits that `Display` writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = data_encoding::HEXLOWER.decode(text.as_bytes()).ok()?;
        Some(Self(bytes.try_into().ok()?))
    }
}

/// The hash of a token's secret, which the broker stores.
///
/// There is no `==`, because hashes must be compared in constant time with [`SecretHash::matches`].
#[derive(Clone, Copy)]
pub struct SecretHash([u8; 32]);

impl SecretHash {
    /// The hash of `secret` for token `id`. The broker hashes the secret that a joining cluster presents, and compares the result
    /// with the stored hash.
    #[must_use]
    pub fn of(id: &TokenId, secret: &[u8]) -> Self {
        Self(sha256(&[b"tombolo join token 1\0", &id.0, secret]))
    }

    /// Creates a hash from its stored bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The bytes of the hash, for storing it.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Compares the hashes in constant time.
    #[must_use]
    pub fn matches(&self, other: &Self) -> bool {
        verify_slices_are_equal(&self.0, &other.0).is_ok()
    }
}

/// A join token. Its text form ([`JoinToken::to_text`]) and [`JoinToken::secret`] are secret, and `Debug` does not show them.
#[derive(Clone)]
pub struct JoinToken {
    id: TokenId,
    secret: [u8; SECRET_LEN],
    root_pin: Fingerprint,
    trust_domain: TrustDomain,
    cluster: ClusterId,
}

impl JoinToken {
    /// Creates a token for `cluster`. `random` must come from a cryptographic generator.
    #[must_use]
    pub fn mint(
        random: [u8; MINT_RANDOM_LEN],
        trust_domain: TrustDomain,
        root_pin: Fingerprint,
        cluster: ClusterId,
    ) -> Self {
        let mut id = [0; ID_LEN];
        let mut secret = [0; SECRET_LEN];
        id.copy_from_slice(&random[..ID_LEN]);
        secret.copy_from_slice(&random[ID_LEN..]);
        Self {
            id: TokenId(id),
            secret,
            root_pin,
            trust_domain,
            cluster,
        }
    }

    /// Parses the text form. White space around it is ignored.
    ///
    /// # Errors
    /// [`TokenError`]; it never contains the token.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let text = text.trim();
        if text.is_empty() {
            return Err(TokenError::Empty);
        }
        if text.len() > TOKEN_MAX {
            return Err(TokenError::TooLong { len: text.len() });
        }
        let encoded = after_prefix(text)?;
        let payload = decode(encoded)?;
        Self::from_payload(&payload)
    }

    /// The text form. It is secret; show it only once.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut payload = vec![0, 0];
        payload.extend_from_slice(&self.id.0);
        payload.extend_from_slice(&self.secret);
        payload.extend_from_slice(self.root_pin.as_bytes());
        for name in [self.trust_domain.as_str(), self.cluster.as_str()] {
            // Both are labels: 63 bytes at most, by their types.
            payload.push(u8::try_from(name.len()).unwrap_or(u8::MAX));
            payload.extend_from_slice(name.as_bytes());
        }
        let len = u16::try_from(payload.len() + CHECKSUM_LEN).unwrap_or(u16::MAX);
        payload[..2].copy_from_slice(&len.to_be_bytes());
        let checksum = sha256(&[&payload]);
        payload.extend_from_slice(&checksum[..CHECKSUM_LEN]);
        format!("{TOKEN_PREFIX}{}", BASE64URL_NOPAD.encode(&payload))
    }

    /// The id of the token. It is not secret.
    #[must_use]
    pub const fn id(&self) -> TokenId {
        self.id
    }

    /// The secret that the cluster sends to the broker. Send it only over a connection that checks [`JoinToken::root_pin`].
    #[must_use]
    pub const fn secret(&self) -> &[u8; SECRET_LEN] {
        &self.secret
    }

    /// The hash of the secret, which the broker stores.
    #[must_use]
    pub fn secret_hash(&self) -> SecretHash {
        SecretHash::of(&self.id, &self.secret)
    }

    /// The fingerprint of the root's key, which the broker's chain must contain.
    #[must_use]
    pub const fn root_pin(&self) -> Fingerprint {
        self.root_pin
    }

    /// The clusterset's trust domain.
    #[must_use]
    pub const fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }

    /// The cluster that may join with this token.
    #[must_use]
    pub const fn cluster(&self) -> &ClusterId {
        &self.cluster
    }

    fn from_payload(payload: &[u8]) -> Result<Self, TokenError> {
        /// The minimum payload length, for errors in tokens too short to contain their own length.
        const PAYLOAD_MIN: usize = 2 + ID_LEN + SECRET_LEN + PIN_LEN + 2 + 2 + CHECKSUM_LEN;
        let have = payload.len();
        let [high, low, ..] = *payload else {
            return Err(TokenError::Truncated {
                have,
                want: PAYLOAD_MIN,
            });
        };
        let want = usize::from(u16::from_be_bytes([high, low]));
        if have < want {
            return Err(TokenError::Truncated { have, want });
        }
        if have > want {
            return Err(TokenError::Trailing { extra: have - want });
        }
        let (body, checksum) = payload
            .split_last_chunk::<CHECKSUM_LEN>()
            .ok_or(TokenError::Layout)?;
        if sha256(&[body])[..CHECKSUM_LEN] != checksum[..] {
            return Err(TokenError::Checksum);
        }
        let body = body.get(2..).ok_or(TokenError::Layout)?;
        let (id, body) = body.split_first_chunk::<ID_LEN>().ok_or(TokenError::Layout)?;
        let (secret, body) = body.split_first_chunk::<SECRET_LEN>().ok_or(TokenError::Layout)?;
        let (pin, body) = body.split_first_chunk::<PIN_LEN>().ok_or(TokenError::Layout)?;
        let (trust_domain, body) = take_name(body)?;
        let (cluster, body) = take_name(body)?;
        if !body.is_empty() {
            return Err(TokenError::Layout);
        }
        Ok(Self {
            id: TokenId(*id),
            secret: *secret,
            root_pin: Fingerprint::from_bytes(*pin),
            trust_domain: TrustDomain::parse(trust_domain)?,
            cluster: ClusterId::parse(cluster)?,
        })
    }
}

/// Removes the prefix. Distinguishes tokens of another version from texts that are not tokens.
fn after_prefix(text: &str) -> Result<&str, TokenError> {
    if let Some(encoded) = text.strip_prefix(TOKEN_PREFIX) {
        return Ok(encoded);
    }
    match text.strip_prefix("tmb").and_then(|rest| rest.split_once('.')) {
        Some((found, _))
            if !found.is_empty() && found.len() <= 3 && found.bytes().all(|b| b.is_ascii_digit()) =>
        {
            Err(TokenError::Version {
                found: found.to_owned(),
            })
        }
        _ => Err(TokenError::Prefix),
    }
}

fn decode(encoded: &str) -> Result<Vec<u8>, TokenError> {
    BASE64URL_NOPAD
        .decode(encoded.as_bytes())
        .map_err(|error| match error.kind {
            // No base64 text has this length, so the end is missing. Four characters encode three bytes.
            data_encoding::DecodeKind::Length => {
                let have = encoded.len() * 3 / 4;
                TokenError::Truncated { have, want: have + 1 }
            }
            // The last character has excess bits, which also means that the end is missing.
            data_encoding::DecodeKind::Trailing => {
                let have = encoded.len() * 3 / 4;
                TokenError::Truncated { have, want: have + 1 }
            }
            _ => TokenError::Encoding {
                at: TOKEN_PREFIX.len() + error.position,
            },
        })
}

/// Reads a length byte and a text of that length.
fn take_name(bytes: &[u8]) -> Result<(&str, &[u8]), TokenError> {
    let (len, rest) = bytes.split_first().ok_or(TokenError::Layout)?;
    let (name, rest) = rest
        .split_at_checked(usize::from(*len))
        .ok_or(TokenError::Layout)?;
    Ok((std::str::from_utf8(name).map_err(|_| TokenError::Layout)?, rest))
}

impl FromStr for JoinToken {
    type Err = TokenError;
    fn from_str(text: &str) -> Result<Self, TokenError> {
        Self::parse(text)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken")
            .field("id", &self.id)
            .field("trust_domain", &self.trust_domain)
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash(…)")
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests;
