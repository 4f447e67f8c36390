//! Messages, encoding and decoding of the trust beyond the clusterset.

use bytes::Bytes;
use prost::{Message, Oneof};
use tombolo_trust::Fingerprint;

use super::messages::Tick;
use super::records::load_fingerprint;
use super::{Corrupt, required};
use crate::command::ExternalChange;
use crate::state::ExternalTrust;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Change {
    #[prost(oneof = "Body", tags = "1, 2")]
    body: Option<Body>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Body {
    #[prost(message, tag = "1")]
    InstallChain(Chain),
    #[prost(message, tag = "2")]
    UninstallChains(Tick),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct External {
    #[prost(message, repeated, tag = "1")]
    chains: Vec<Chain>,
}

#[derive(Clone, PartialEq, Message)]
struct Chain {
    #[prost(bytes = "bytes", tag = "1")]
    root: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    certificates: Vec<Bytes>,
}

impl From<&ExternalChange> for Change {
    fn from(change: &ExternalChange) -> Self {
        let body = match change {
            ExternalChange::InstallChain { root, chain } => Body::InstallChain(store_chain((root, chain))),
            ExternalChange::UninstallChains => Body::UninstallChains(Tick {}),
        };
        Self { body: Some(body) }
    }
}

impl TryFrom<Change> for ExternalChange {
    type Error = Corrupt;
    fn try_from(change: Change) -> Result<Self, Corrupt> {
        Ok(
            match required("change, or it is of a newer build", change.body)? {
                Body::InstallChain(chain) => {
                    let (root, chain) = load_chain(chain)?;
                    Self::InstallChain { root, chain }
                }
                Body::UninstallChains(Tick {}) => Self::UninstallChains,
            },
        )
    }
}

impl From<&ExternalTrust> for External {
    fn from(external: &ExternalTrust) -> Self {
        Self {
            chains: external.chains.iter().map(store_chain).collect(),
        }
    }
}

impl TryFrom<External> for ExternalTrust {
    type Error = Corrupt;
    fn try_from(external: External) -> Result<Self, Corrupt> {
        Ok(Self {
            chains: external
                .chains
                .into_iter()
                .map(load_chain)
                .collect::<Result<_, _>>()?,
        })
    }
}

fn store_chain((root, certificates): (&Fingerprint, &Vec<Bytes>)) -> Chain {
    Chain {
        root: Bytes::copy_from_slice(root.as_bytes()),
        certificates: certificates.clone(),
    }
}

fn load_chain(chain: Chain) -> Result<(Fingerprint, Vec<Bytes>), Corrupt> {
    Ok((load_fingerprint("root", &chain.root)?, chain.certificates))
}
