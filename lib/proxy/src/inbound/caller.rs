//! Identifies the caller of a connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::TryFutureExt;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::foreign::ForeignId;
use tombolo_daemon::seam::net::Stream;
use tombolo_observability::call::{Direction, Labels};
use tombolo_traffic::access::{Peer, Source};
use tombolo_trust::{CertificateDer, SpiffeId, TrustError, denied_in_chain};
use tombolo_tunnel::limits::TRUST_CHECK_EVERY;
use tombolo_tunnel::liveness::SILENCE_MAX;
use tombolo_tunnel::{LocalIdentity, ReadAhead};

use super::policy::InboundPolicy;
use crate::access::{peer, source};
use crate::callee::PortId;
use crate::process::Process;
use crate::telemetry::{ErrorKind, FlowError};
use crate::transport::opening::{Content, ForwardedClient, Origin};
use crate::transport::reply::Incoming;
use crate::transport::{foreign, mtls, nested};

/// Time limit for a TLS handshake: ten round trips of 200 ms and the cryptography.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a certificate proves about the caller. The default is a caller in plain text.
#[derive(Debug, Clone, Default)]
pub(super) struct Caller {
    pub(super) cluster: Option<ClusterId>,
    /// Its SPIFFE id.
    pub(super) name: Option<Arc<str>>,
    /// The same for access rules.
    pub(super) peer: Peer,
    /// How its identity has arrived.
    pub(super) origin: Origin,
    /// What a gateway has said about it.
    forwarded: ForwardedClient,
    /// Whether a gateway can read and change what it sends.
    pub(super) trusts_gateway: bool,
    /// What its connection carries.
    pub(super) content: Content,
    /// The time of its handshake, if it is in another cluster.
    pub(super) rtt: Option<Duration>,
    /// The workload whose nested handshake a gateway has announced.
    pub(super) announced: Option<Arc<SpiffeId>>,
    /// Empty for a caller of another trust domain, whose connection watches its own trust.
    chain: Arc<[CertificateDer<'static>]>,
}

impl Caller {
    /// Accepts mTLS. The caller must prove an identity of this cluster, or one that `policy` invites.
    pub(super) async fn of_handshake(
        process: &Process,
        stream: Stream,
        policy: Option<Arc<InboundPolicy>>,
    ) -> Result<(Incoming, Self), FlowError> {
        let may_be_foreign = policy.as_ref().is_some_and(|policy| policy.ends_all_tls);
        let is_granted = move |cluster: &ClusterId| {
            policy
                .as_ref()
                .is_some_and(|policy| policy.grant.includes(cluster))
        };

        let began = process.now();
        let handshake = async {
            let start = LazyConfigAcceptor::new(Acceptor::default(), ReadAhead::new(stream)).await?;
            if may_be_foreign && !mtls::is_own(&start.client_hello()) {
                foreign::accept(process, start)
                    .await
                    .map(|(stream, id)| (Incoming::Open(stream), Self::of_foreign(id)))
            } else {
                mtls::accept(&process.identity, start, is_granted)
                    .await
                    .map(|(incoming, session)| (incoming, Self::of_session(process, session, began)))
            }
        };

        Self::within(HANDSHAKE_TIMEOUT, handshake).await
    }

    /// Accepts the TLS connection of the `announced` workload, which a gateway passes on within `stream`.
    pub(super) async fn accept_nested(
        &self,
        process: &Process,
        stream: Stream,
        announced: Arc<SpiffeId>,
    ) -> Result<(Stream, Self), FlowError> {
        // It crosses the link between the clusters, so it may take as long as a flow may be silent.
        let began = process.now();
        let handshake = nested::accept(&process.identity, stream, announced);
        let handshake = handshake.map_ok(|(stream, mut session)| {
            session.client = self.forwarded;
            (stream, Self::of_session(process, session, began))
        });

        Self::within(SILENCE_MAX, handshake).await
    }

    async fn within<T>(
        limit: Duration,
        handshake: impl Future<Output = io::Result<T>>,
    ) -> Result<T, FlowError> {
        let Ok(handshake) = timeout(limit, handshake).await else {
            let detail = format!(
                "the caller has not finished its TLS handshake in {limit:?}; check the network to it"
            );
            return Err(FlowError::new(ErrorKind::Unauthenticated, detail));
        };

        handshake.map_err(|error| {
            let kind = match error.kind() {
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                    ErrorKind::PortCheck
                }
                _ => ErrorKind::Unauthenticated,
            };
            let advice = "see `mode` of sidecar.inbound, or the AccessPolicies of the pod";
            FlowError::new(
                kind,
                format_args!("the caller has no identity of this cluster: {error}; {advice}"),
            )
        })
    }

    fn of_foreign(id: ForeignId) -> Self {
        Self {
            name: Some(id.as_str().into()),
            peer: Peer::Foreign(id),
            ..Self::default()
        }
    }

    /// The handshake of `session` `began` at that time.
    fn of_session(process: &Process, session: mtls::Session, began: Instant) -> Self {
        let id = session.caller.as_ref();
        let is_forwarded = session.mode.origin == Origin::Forwarded;
        let is_remote = id.and_then(|id| id.cluster()) != Some(&process.cluster);
        let announced = id.filter(|_| session.mode.origin == Origin::Nested);

        Self {
            cluster: id.and_then(|id| id.cluster().cloned()),
            name: id.map(|id| id.to_string().into()),
            peer: id.map_or(Peer::Hidden, |id| peer(id, is_forwarded, session.pod.account())),
            origin: session.mode.origin,
            forwarded: session.client,
            trusts_gateway: is_forwarded || id.is_some_and(mtls::is_gateway),
            content: session.mode.content,
            rtt: is_remote.then(|| process.now() - began),
            announced: announced.map(|id| Arc::new(id.clone())),
            chain: session.chain.into(),
        }
    }

    /// Its cluster, unless a gateway carries its connection.
    pub(super) fn peer_cluster(&self) -> Option<ClusterId> {
        self.cluster.clone().filter(|_| self.origin == Origin::Peer)
    }

    /// Where it is, if `client` is the other end of its connection.
    pub(super) fn source(&self, process: &Process, client: SocketAddr) -> Source {
        let cluster = self.cluster.as_ref();

        match self.origin {
            Origin::Peer => Source {
                is_of_other_network: false,
                ..source(process, cluster, Some(client.ip()))
            },
            Origin::Forwarded | Origin::Nested => source(process, cluster, self.forwarded.address),
        }
    }

    /// Whether it has reached a gateway in plain text. The calls of a drill come from the gateway itself.
    pub(super) fn is_gateway_client(&self) -> bool {
        let is_unproven = matches!(self.peer, Peer::Nobody | Peer::Address(..));
        self.origin == Origin::Forwarded && is_unproven && !self.forwarded.is_drill
    }

    /// The labels of its calls to `service`.
    pub(super) fn labels(&self, service: Option<&PortId>) -> Labels {
        Labels {
            direction: Direction::Inbound,
            service: service.map(|id| id.service.clone()),
            caller: self.name.clone(),
            cluster: self.cluster.clone(),
            security: if self.is_authenticated() {
                Security::Mtls
            } else {
                Security::Plain
            },
            ..Labels::default()
        }
    }

    /// The header `X-Forwarded-Client-Cert` in Envoy's form. None unless the caller has proven the identity
    /// of a workload.
    pub(super) fn client_cert(&self, own: &LocalIdentity) -> Option<Bytes> {
        let name = self
            .name
            .as_ref()
            .filter(|_| matches!(self.peer, Peer::Workload(_) | Peer::Foreign(_)))?;
        Some(format!("By={};URI={name}", own.id()).into())
    }

    /// Whether the caller authenticated itself to this process over mTLS.
    pub(super) fn is_authenticated(&self) -> bool {
        !self.chain.is_empty() || matches!(self.peer, Peer::Foreign(_))
    }

    /// Resolves when the caller's certificate is revoked: its cluster was evicted, or its root was dropped by
    /// force.
    pub(super) async fn until_revoked(&self, identity: &LocalIdentity) -> TrustError {
        if self.chain.is_empty() {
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
