//! The transport `auto`: falls back to QUIC where TCP does not answer, and returns to TCP when it does.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::ClusterId;

use super::Inner;
use super::dial::{DialError, dial_over, open_in_time};
use crate::limits::{HEAD_START, TCP_HANDSHAKE_WAIT, TRANSPORT_RETRY_PAUSES};
use crate::metrics::{Direction, Transport};
use crate::shell::cut::canonical;
use crate::tunnel::Tunnel;

/// The tunnels over QUIC to each address at which TCP did not answer. An entry ends with its last tunnel.
#[derive(Debug, Default)]
pub(super) struct Fallbacks(Mutex<BTreeMap<SocketAddr, Vec<Tunnel>>>);

impl Fallbacks {
    fn contains(&self, address: SocketAddr) -> bool {
        self.0.lock().contains_key(&address)
    }

    /// TCP has answered at `address`, so its tunnels over QUIC are outdated.
    fn supersede(&self, address: SocketAddr) {
        let tunnels = self.0.lock().remove(&address);
        tunnels.iter().flatten().for_each(Tunnel::supersede);
    }

    /// Forgets the tunnels that take no more flows, and the address after the last one. Returns whether one
    /// is left.
    fn prune(&self, address: SocketAddr) -> bool {
        let mut all = self.0.lock();
        let is_left = all.get_mut(&address).is_some_and(|tunnels| {
            tunnels.retain(Tunnel::is_usable);
            !tunnels.is_empty()
        });

        if !is_left {
            all.remove(&address);
        }
        is_left
    }
}

/// Dials over TCP, and after a delay also over QUIC. If the peer answers over TCP, that result is final.
pub(super) async fn dial(
    inner: &Arc<Inner>,
    address: SocketAddr,
    expect: &ClusterId,
) -> Result<Tunnel, DialError> {
    let is_accepted = AtomicBool::new(false);
    let mut tcp = pin!(open_in_time(inner, address, expect, Transport::H2, &is_accepted));
    let mut quic = pin!(dial_over(inner, address, expect, Transport::Quic));

    let delayed = async {
        if !inner.fallbacks.contains(address) && hears_tcp(inner, address).is_none() {
            sleep(HEAD_START).await;
        }
        // While other tunnels show that TCP passes, this handshake has only lost a packet.
        while hears_tcp(inner, address) == Some(true) {
            sleep(inner.profile.ping_interval).await;
        }
        quic.as_mut().await
    };

    let fallback = tokio::select! {
        result = &mut tcp => match result {
            Err(error) if error.is_no_answer() => quic.await.map_err(|other| error.or_answer(other))?,
            answer => return answer.inspect(|_| inner.fallbacks.supersede(address)),
        },
        result = delayed => {
            let Ok(fallback) = result else { return tcp.await };

            // TCP needs one round trip more, which exceeds its head start on a long path.
            if is_accepted.load(Ordering::Relaxed)
                && let Ok(Ok(tunnel)) = timeout(TCP_HANDSHAKE_WAIT, tcp).await
            {
                fallback.retire("TCP answers too");
                inner.fallbacks.supersede(address);
                return Ok(tunnel);
            }
            fallback
        }
    };

    record(inner, address, &fallback);
    Ok(fallback)
}

/// Whether no TCP tunnel to `address` is silent. An idle one shows nothing by itself. None without such tunnels.
fn hears_tcp(inner: &Inner, address: SocketAddr) -> Option<bool> {
    let is_alike = |tunnel: &&Tunnel| {
        (tunnel.transport(), tunnel.direction()) == (Transport::H2, Direction::Outbound)
            && canonical(tunnel.remote_addr()) == canonical(address)
            && tunnel.is_usable()
    };
    let tunnels = inner.tunnels.lock();

    let mut alike = tunnels.values().filter(is_alike).peekable();
    alike.peek()?;
    Some(alike.all(|tunnel| !tunnel.is_silent()))
}

/// Records a tunnel over QUIC. It becomes outdated when TCP answers again.
fn record(inner: &Arc<Inner>, address: SocketAddr, tunnel: &Tunnel) {
    match inner.fallbacks.0.lock().entry(address) {
        Entry::Occupied(mut entry) => entry.get_mut().push(tunnel.clone()),
        Entry::Vacant(entry) => {
            entry.insert(vec![tunnel.clone()]);
            let cluster = tunnel.cluster().clone();
            inner.spawn(|inner| probe(inner, address, cluster));
        }
    }
}

async fn probe(inner: Arc<Inner>, address: SocketAddr, cluster: ClusterId) {
    let (mut pause, pause_max) = TRANSPORT_RETRY_PAUSES;

    loop {
        sleep(pause).await;
        if !inner.fallbacks.prune(address) {
            return;
        }

        match dial_over(&inner, address, &cluster, Transport::H2).await {
            Ok(tunnel) => break tunnel.retire("it was only a probe"),
            Err(error) => tracing::debug!(%address, %error, "TCP still does not work"),
        }
        pause = pause_max.min(2 * pause);
    }

    inner.fallbacks.supersede(address);
}
