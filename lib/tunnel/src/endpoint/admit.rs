//! Turns authenticated connections into tunnels, and closes those of peers that are no longer trusted.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use tombolo_clusterset::ClusterId;
use tombolo_daemon::connection_limit::{ConnectionSlot, LimitError};
use tombolo_trust::{
    CertificateDer, SpiffeId, TrustError, TrustState, Usage, denied_in_chain, peer_identity, verify_chain,
};

use super::Inner;
use crate::control::Kind;
use crate::limits::TRUST_CHECK_EVERY;
use crate::metrics::{Direction, ResetReason};
use crate::shell::carrier::Carrier;
use crate::shell::cut::NamedAddress;
use crate::tunnel::{HelloResult, Tunnel};
use crate::tunnel_state::PeerConnection;

/// The tunnel's share of the limits of its identity and its cluster.
type Places = (ConnectionSlot<SpiffeId>, ConnectionSlot<ClusterId>);

/// Why an authenticated connection did not become a tunnel.
#[derive(Debug, thiserror::Error)]
pub(super) enum AdmitError {
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error("too many tunnels of {peer}: {full}")]
    TooMany { peer: SpiffeId, full: LimitError },
    #[error("shutting down")]
    Draining,
}

impl Inner {
    /// Creates a tunnel from a connection after its handshake and hellos. Closes the connection if the tunnel
    /// is not allowed.
    pub(super) fn admit(
        self: &Arc<Self>,
        carrier: Carrier,
        direction: Direction,
        identified: PeerInfo,
        greeted: HelloResult,
    ) -> Result<Tunnel, AdmitError> {
        let PeerInfo {
            peer,
            cluster,
            certified: _,
            chain,
            generation,
            named,
        } = identified;

        let mut tunnels = self.tunnels.lock();
        // Check under the lock, so that a later drain or eviction finds the tunnel in the list.
        let places = match self.reserve_places(direction, &peer, &cluster, &chain) {
            Ok(places) => places,
            Err(error) => {
                carrier.close(&error.to_string());
                return Err(error);
            }
        };

        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let inner = Arc::downgrade(self);
        let on_end = move || forget_tunnel(&inner, id, places);
        let authenticated = PeerConnection {
            id,
            carrier,
            direction,
            peer,
            cluster,
            chain,
            generation,
            named,
        };

        let (tunnel, control) = Tunnel::prepare(
            authenticated,
            greeted,
            self.tunnel_context(),
            self.identity.generations(),
        );
        tunnels.insert(id, tunnel.clone());
        drop(tunnels);

        log_opening(&tunnel);
        self.supervisors.add(&tunnel);
        if direction == Direction::Inbound {
            self.handler.tunnel(tunnel.clone());
        }

        tunnel.start(control, Arc::clone(&self.handler), on_end);
        Ok(tunnel)
    }

    /// Checks whether the tunnel is allowed, and counts it. Only inbound tunnels are limited.
    fn reserve_places(
        &self,
        direction: Direction,
        peer: &SpiffeId,
        cluster: &ClusterId,
        chain: &[CertificateDer<'static>],
    ) -> Result<Option<Places>, AdmitError> {
        if self.draining.load(Ordering::Acquire) {
            return Err(AdmitError::Draining);
        }
        denied_in_chain(chain, &self.identity.trust().load())?;
        if direction == Direction::Outbound {
            return Ok(None);
        }

        let of_identity = self.by_identity.admit(peer.clone());
        let both = of_identity.and_then(|place| Ok((place, self.by_cluster.admit(cluster.clone())?)));
        both.map(Some).map_err(|full| AdmitError::TooMany {
            peer: peer.clone(),
            full,
        })
    }

    /// The peer of a verified connection.
    pub(super) fn identify(
        &self,
        chain: Vec<CertificateDer<'static>>,
        remote: SocketAddr,
        generation: u64,
    ) -> Result<PeerInfo, String> {
        let peer = peer_identity(&chain).map_err(|error| error.to_string())?;
        let cluster = peer
            .cluster()
            .cloned()
            .ok_or_else(|| format!("{peer} does not belong to a cluster"))?;
        let named = self.cut.name(remote, &cluster);

        Ok(PeerInfo {
            certified: Kind::certified(&peer),
            peer,
            cluster,
            chain,
            generation,
            named,
        })
    }
}

fn log_opening(tunnel: &Tunnel) {
    tracing::info!(
        cluster = %tunnel.cluster(),
        peer = %tunnel.peer(),
        remote = %tunnel.remote_addr(),
        transport = tunnel.transport().as_str(),
        direction = ?tunnel.direction(),
        "tunnel open"
    );
}

/// Removes a closed tunnel from its endpoint, and then frees its places in the limits.
fn forget_tunnel(inner: &Weak<Inner>, id: u64, places: Option<Places>) {
    if let Some(inner) = inner.upgrade() {
        inner.tunnels.lock().remove(&id);
    }
    drop(places);
}

/// The peer of a connection.
pub(super) struct PeerInfo {
    peer: SpiffeId,
    pub(super) cluster: ClusterId,
    /// The kind that the peer's certificate allows, whatever its hello claims.
    pub(super) certified: Kind,
    chain: Vec<CertificateDer<'static>>,
    generation: u64,
    named: NamedAddress,
}

/// Checks the open tunnels whenever the trust state changes.
pub(super) async fn close_untrusted(inner: Arc<Inner>) {
    let mut ticks = tokio::time::interval(TRUST_CHECK_EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut seen = inner.identity.trust().load();

    loop {
        ticks.tick().await;
        let trust = inner.identity.trust().load();
        if Arc::ptr_eq(&seen, &trust) {
            continue;
        }

        close_denied(&inner, &trust);
        if seen.roots().iter().any(|root| !trust.roots().contains(root)) {
            retire_without_root(&inner, &seen, &trust);
        }
        seen = trust;
    }
}

fn close_denied(inner: &Inner, trust: &TrustState) {
    let close = |tunnel: &Tunnel, reason: &str| {
        tracing::warn!(cluster = %tunnel.cluster(), peer = %tunnel.peer(), reason, "tunnel closed: its peer is not trusted");
        inner.metrics.evicted();
        tunnel.close_as(ResetReason::Untrusted, reason);
    };

    let mut evicted = BTreeSet::new();
    let mut old = Vec::new();

    for tunnel in inner.tunnels() {
        match denied_in_chain(tunnel.chain(), trust) {
            Err(error) => {
                close(&tunnel, &error.to_string());
                if let TrustError::Denied { cluster, .. } = error {
                    evicted.insert(cluster);
                }
            }
            Ok(()) if tunnel.age() > inner.limits.tunnel_age => old.push(tunnel),
            Ok(()) => {}
        }
    }

    // An eviction denies only keys that have not expired, and an old tunnel can have an earlier one.
    for tunnel in old.iter().filter(|tunnel| evicted.contains(tunnel.cluster())) {
        close(tunnel, "its cluster was evicted");
    }
}

/// Tunnels whose root has just been dropped take no new flows.
fn retire_without_root(inner: &Inner, before: &TrustState, after: &TrustState) {
    for tunnel in inner.tunnels() {
        let opened = inner.seams.clock.wall() - tunnel.age();
        let usage = match tunnel.direction() {
            Direction::Inbound => Usage::Client,
            Direction::Outbound => Usage::Server,
        };
        let verifies = |trust| {
            let chain = tunnel.chain().split_first();
            chain.is_some_and(|(leaf, extra)| verify_chain(leaf, extra, opened, trust, usage).is_ok())
        };

        if verifies(before) && !verifies(after) {
            tunnel.retire("the root of the peer's certificate was dropped");
        }
    }
}
