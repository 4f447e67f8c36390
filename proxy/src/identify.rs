//! Identifies the caller of a flow.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tombolo_clusterset::{ClusterId, affinity};
use tombolo_traffic::access::{Identity, Peer};
use tombolo_trust::{CertificateDer, Role, SpiffeId, Subject, TrustError, denied_in_chain};
use tombolo_tunnel::LocalIdentity;
use tombolo_tunnel::limits::TRUST_CHECK_EVERY;

use crate::client::Client;
use crate::detect::Detected;
use crate::flow::FlowError;
use crate::mtls::{self, Accepted};
use crate::proxy::Proxy;

/// Time limit for a TLS handshake: ten round trips of 200 ms and the cryptography.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// What is known about the caller.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// The cluster that a certificate proves. None for plain callers of this cluster.
    pub cluster: Option<ClusterId>,
    /// Stands for the client in session affinity, because the clients of many sidecars have the same loopback address.
    affinity: Option<IpAddr>,
    /// The identity that a certificate proves to this process.
    pub(crate) name: Option<Arc<str>>,
    /// The same for access rules.
    pub(crate) peer: Peer,
    /// The certificate chain of a connection that ends in this process.
    chain: Vec<CertificateDer<'static>>,
}

impl Caller {
    /// The address by which session affinity knows the client at `address`.
    pub(crate) fn affinity(&self, identity: &LocalIdentity, address: IpAddr) -> IpAddr {
        let own = || affinity_of(address, || identity.id().to_string());
        self.affinity.or_else(own).unwrap_or(address)
    }

    /// The identity that the caller has proven, as a SPIFFE id.
    pub(crate) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// The header `X-Forwarded-Client-Cert` in Envoy's form. None unless the caller has proven the identity of a workload.
    pub(crate) fn client_cert(&self, own: &LocalIdentity) -> Option<Bytes> {
        let name = self.name().filter(|_| matches!(self.peer, Peer::Workload(_)))?;
        Some(format!("By={};URI={name}", own.id()).into())
    }

    /// Whether the caller authenticated itself to this process over mTLS.
    pub(crate) fn is_authenticated(&self) -> bool {
        !self.chain.is_empty()
    }

    /// Resolves when the caller's certificate is revoked because its cluster was evicted. Tunnels check their own peers.
    pub(crate) async fn revoked(&self, identity: &LocalIdentity) -> TrustError {
        if !self.is_authenticated() {
            return std::future::pending().await;
        }
        let mut ticks = interval(TRUST_CHECK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut checked = None;
        loop {
            ticks.tick().await;
            let trust = identity.trust().load();
            if checked
                .as_ref()
                .is_some_and(|checked| Arc::ptr_eq(checked, &trust))
            {
                continue;
            }
            if let Err(denied) = denied_in_chain(&self.chain, &trust) {
                return denied;
            }
            checked = Some(trust);
        }
    }
}

/// Identifies the caller. Over TLS, the caller must prove an identity of this cluster.
pub(crate) async fn caller(
    proxy: &Proxy,
    client: Client,
    detected: Detected,
) -> Result<(Client, Caller), FlowError> {
    match (client, detected) {
        (Client::Connection { stream, address }, Detected::Mtls) => {
            let handshake = timeout(HANDSHAKE_TIMEOUT, mtls::accept(&proxy.identity, stream)).await;
            let accepted = handshake
                .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
                .map_err(FlowError::Unauthenticated)?;
            let Accepted {
                stream,
                chain,
                caller,
                is_forwarded,
            } = accepted;
            let caller = Caller {
                cluster: caller.as_ref().and_then(|caller| caller.cluster().cloned()),
                affinity: None,
                peer: caller
                    .as_ref()
                    .map_or(Peer::Hidden, |caller| peer(caller, is_forwarded)),
                name: caller.map(|caller| caller.to_string().into()),
                chain,
            };
            Ok((Client::Connection { stream, address }, caller))
        }
        (client, _) => {
            let caller = match &client {
                Client::Incoming(flow) => Caller {
                    cluster: Some(flow.tunnel().cluster().clone()),
                    affinity: affinity_of(flow.header().client.ip(), || flow.header().source.to_string()),
                    name: None,
                    peer: Peer::Hidden,
                    chain: Vec::new(),
                },
                _ => Caller::default(),
            };
            Ok((client, caller))
        }
    }
}

/// The holder of a SPIFFE id as access rules know it. `is_forwarded`: a gateway has named it.
pub(crate) fn peer(id: &SpiffeId, is_forwarded: bool) -> Peer {
    match id.subject() {
        Subject::Workload {
            cluster,
            namespace,
            service_account,
        } => {
            let (domain, account) = (id.trust_domain().as_str(), service_account.as_str());
            let identity = Identity::new(domain, cluster.clone(), namespace.clone(), account);
            Peer::Workload(identity.into())
        }
        // The clients of a gateway may have no identity.
        Subject::Role {
            role: Role::Gateway, ..
        } if is_forwarded => Peer::Nobody,
        _ => Peer::Hidden,
    }
}

/// None for addresses that only one host has.
fn affinity_of(address: IpAddr, identity: impl FnOnce() -> String) -> Option<IpAddr> {
    let is_loopback = address.to_canonical().is_loopback();
    is_loopback.then(|| affinity::client(address, &identity()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workloads_with_the_same_loopback_address_differ_in_affinity() {
        let of =
            |address: &str, identity: &str| affinity_of(address.parse().unwrap(), || identity.to_owned());
        assert_eq!(of("10.0.0.1", "a"), None);
        assert_eq!(of("127.0.0.1", "a"), of("127.0.0.1", "a"));
        assert_ne!(of("127.0.0.1", "a"), of("127.0.0.1", "b"));
        assert!(of("::ffff:127.0.0.1", "a").is_some());
    }
}
