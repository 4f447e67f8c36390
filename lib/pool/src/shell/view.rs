//! What the dialler and the new flows tell each other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tombolo_clusterset::{ClusterId, Link};
use tombolo_tunnel::Tunnel;
use tombolo_wire::convert::LinkReport;

use crate::links::{AddressReport, Offer, Usage};
use crate::replicas::ReplicaResults;

/// The links at one moment, and the tunnels behind them. They are published together, so that they always
/// agree.
#[derive(Debug, Default)]
pub struct View {
    /// For the selection of endpoints.
    pub links: Arc<BTreeMap<ClusterId, Link>>,
    /// The details of each link.
    pub clusters: BTreeMap<ClusterId, LinkTunnels>,
}

/// One link.
#[derive(Debug)]
pub struct LinkTunnels {
    /// Its state, without the load.
    pub report: LinkReport,
    /// The state of each address.
    pub addresses: Vec<AddressReport>,
    /// The tunnels that take new flows, best first.
    pub tunnels: Vec<Tunnel>,
    pub(super) offer: Offer,
    pub(super) arrivals: Arc<Arrivals>,
}

/// The new flows of one link.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    pub(super) count: AtomicUsize,
    /// Those that wait for a tunnel.
    pub(super) waiting: AtomicUsize,
    /// The most flows at once.
    pub(super) peak: AtomicUsize,
    pub(super) has_datagrams: AtomicBool,
    pub(super) is_refused: AtomicBool,
    pub(super) replicas: Mutex<ReplicaResults>,
}

impl Arrivals {
    /// The use since the last call. The link has so many `open` flows.
    pub(super) fn take_usage(&self, open: usize) -> Usage {
        let peak = self.peak.swap(0, Ordering::Relaxed);

        Usage {
            flows: open.max(peak),
            has_new_flows: peak > 0,
            has_datagrams: self.has_datagrams.swap(false, Ordering::Relaxed),
            is_refused: self.is_refused.swap(false, Ordering::Relaxed),
        }
    }
}
