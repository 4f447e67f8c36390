//! Authentication between the members of a clusterset: SPIFFE ids, join tokens, issuing certificates, verifying chains, and the
//! TLS configurations.
//!
//! Only `shell` does I/O: it loads and saves identities. The rest uses no clock, files or tasks. Entropy is only used inside the
//! cryptographic library, for new keys ([`issue::new_key_and_csr`]) and for signatures.
//!
//! Rules:
//! - a certificate has exactly one SPIFFE id. Only this id decides what its holder may do; TLS server names are ignored;
//! - a cluster's leaf is valid only if it is signed by exactly one intermediate that names the same cluster;
//! - leaves of brokers and operators are signed directly by a root;
//! - only TLS 1.3 is used, without resumption and 0-RTT, because both would skip the verifier.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod bundle;
pub mod cert;
pub mod chain;
mod error;
pub mod fingerprint;
pub mod foreign;
pub mod issue;
pub mod join_secret;
pub mod permit;
pub mod renew;
pub mod saved;
pub mod shell;
pub mod spiffe;
pub mod state;
pub mod store;
pub mod tls;
pub mod token;
pub mod verify;
pub mod wrap;

#[cfg(test)]
mod fixtures;

pub use cert::{CertError, peer_identity};
pub use error::TrustError;
pub use fingerprint::Fingerprint;
pub use issue::{CLOCK_SKEW_MAX, Intermediate, IssueError, Root, Serial, csr_of, new_key_and_csr};
pub use join_secret::{JoinSecret, PinnedRoot};
pub use permit::Permit;
pub use renew::Validity;
pub use spiffe::{OperatorName, Role, ServiceAccount, SpiffeError, SpiffeId, Subject, TrustDomain};
pub use state::{TrustState, TrustStore, WallClock};
pub use store::{CertStore, Identity, IdentityError};
pub use tls::{
    anonymous_client_config, client_config, pinned_client_config, pinned_root, refusal, server_config,
    server_config_optional_client,
};
pub use token::{JoinToken, SecretHash, TokenError, TokenId};
pub use verify::{Usage, denied_in_chain, verify_chain};

/// Certificate and key types of the TLS library. They are re-exported so that all users of this crate use the same version.
pub use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
