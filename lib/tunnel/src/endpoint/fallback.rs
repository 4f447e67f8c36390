//! Returns to TCP at addresses that `auto` has reached only over QUIC.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tombolo_clusterset::ClusterId;

use super::{Inner, dial};
use crate::limits::TRANSPORT_RETRY_PAUSES;
use crate::metrics::Transport;
use crate::tunnel::Tunnel;

/// The tunnels over QUIC to each address at which TCP did not answer. An entry ends with its last tunnel.
#[derive(Debug, Default)]
pub(super) struct Fallbacks(Mutex<BTreeMap<SocketAddr, Vec<Tunnel>>>);

impl Fallbacks {
    pub(super) fn contains(&self, address: SocketAddr) -> bool {
        self.0.lock().contains_key(&address)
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

/// Records a tunnel over QUIC. It becomes outdated when TCP answers again.
pub(super) fn record(inner: &Arc<Inner>, address: SocketAddr, tunnel: &Tunnel) {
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
        tokio::time::sleep(pause).await;
        if !inner.fallbacks.prune(address) {
            return;
        }

        match dial::dial_over(&inner, address, &cluster, Transport::H2).await {
            Ok(tunnel) => break tunnel.retire("it was only a probe"),
            Err(error) => tracing::debug!(%address, %error, "TCP still does not work"),
        }
        pause = pause_max.min(2 * pause);
    }

    let tunnels = inner.fallbacks.0.lock().remove(&address);
    tunnels.iter().flatten().for_each(Tunnel::supersede);
}
