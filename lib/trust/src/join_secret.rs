//! Joining without a token. The cluster keeps a secret, and the brokers get its hash from the settings.
//!
//! The hash is public, so the cluster presents the secret itself. It recognises the brokers by a [`PinnedRoot`], which is public too.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use tombolo_clusterset::model::settings::JoinHash;

use crate::fingerprint::{Fingerprint, sha256};
use crate::spiffe::TrustDomain;

/// The length of a secret, bytes. Anyone who reads the hash can guess offline, so a short secret would be found.
const SECRET_BYTES: RangeInclusive<usize> = 32..=1024;

/// The secret of a cluster. `Debug` does not show it.
#[derive(Clone)]
pub struct JoinSecret(Vec<u8>);

/// A secret is too short or too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the secret has {0} bytes; use {least} to {most} random characters", least = SECRET_BYTES.start(), most = SECRET_BYTES.end())]
pub struct SecretLength(usize);

impl JoinSecret {
    /// Takes `bytes` as they are, also a line break at the end.
    ///
    /// # Errors
    /// [`SecretLength`].
    pub fn new(bytes: &[u8]) -> Result<Self, SecretLength> {
        if !SECRET_BYTES.contains(&bytes.len()) {
            return Err(SecretLength(bytes.len()));
        }
        Ok(Self(bytes.to_vec()))
    }

    /// The plain SHA-256, as `sha256sum` and Terraform's `sha256` compute it.
    #[must_use]
    pub fn hash(&self) -> JoinHash {
        JoinHash(sha256(&[&self.0]))
    }

    /// Whether `hash` is what `sha256sum` prints for an empty variable, with or without a line break.
    #[must_use]
    pub fn is_hash_of_nothing(hash: &JoinHash) -> bool {
        [sha256(&[b""]), sha256(&[b"\n"])].contains(&hash.0)
    }

    /// Send it only over a connection that checks the [`PinnedRoot`].
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for JoinSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinSecret(…)")
    }
}

/// What the brokers of one clusterset must present. Its text is `TRUST_DOMAIN:FINGERPRINT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PinnedRoot {
    /// The trust domain of the clusterset.
    pub trust_domain: TrustDomain,
    /// The key of its root.
    pub key: Fingerprint,
}

/// A text is not a [`PinnedRoot`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not TRUST_DOMAIN:FINGERPRINT; copy the root that `tombolo ca status` prints")]
pub struct InvalidRoot;

impl fmt::Display for PinnedRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}:{}",
            self.trust_domain,
            HEXLOWER.encode(self.key.as_bytes())
        )
    }
}

impl FromStr for PinnedRoot {
    type Err = InvalidRoot;

    fn from_str(text: &str) -> Result<Self, InvalidRoot> {
        let (trust_domain, key) = text.trim().split_once(':').ok_or(InvalidRoot)?;
        let key = HEXLOWER_PERMISSIVE.decode(key.as_bytes()).ok();
        let key = key.and_then(|key| key.try_into().ok()).ok_or(InvalidRoot)?;

        Ok(Self {
            trust_domain: TrustDomain::parse(trust_domain).ok().ok_or(InvalidRoot)?,
            key: Fingerprint::from_bytes(key),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_that_of_sha256sum() {
        // The example of two blocks in FIPS 180-2, appendix B.2.
        let secret = JoinSecret::new(b"abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq").unwrap();

        assert_eq!(
            secret.hash().to_string(),
            "248d6a61d20638b8e5c026930c3e6039a33ce45964ff2167f6ecedd419db06c1"
        );
        assert_eq!(JoinSecret::new(&[b'a'; 31]).unwrap_err(), SecretLength(31));
    }

    #[test]
    fn a_root_is_read_as_it_is_printed() {
        let text = format!("prod-aaaa2222:{}", "5e".repeat(32));

        assert_eq!(text.parse::<PinnedRoot>().unwrap().to_string(), text);
        for wrong in ["", "prod-aaaa2222", &text[..text.len() - 2], &text[13..]] {
            assert_eq!(wrong.parse::<PinnedRoot>(), Err(InvalidRoot), "{wrong}");
        }
    }
}
