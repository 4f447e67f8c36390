//! State that the tasks of the gateway share.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::watch;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_pool::Pool;
use tombolo_proxy::gateway::Gateway;
use tombolo_proxy::upstream::Links;
use tombolo_wire::local::{ClusterSite, LinkTable, SnapshotFeed};

use super::metrics::Metrics;
use crate::config::Transport;

/// Concurrent client flows. Each takes two descriptors and a few KiB, so a gateway at this limit takes about
/// 1 GiB.
pub(super) const FLOWS_MAX: usize = 65_536;

/// Concurrent flows from one address: a quarter, so that one client cannot use up the limit.
pub(super) const FLOWS_PER_SOURCE: usize = 16_384;

/// Shared by all tasks of the gateway.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) site: ClusterSite,
    pub(super) transport: Transport,
    pub(super) seams: Seams,
    pub(super) shutdown: Shutdown,
    pub(super) snapshots: SnapshotFeed,
    pub(super) links: watch::Receiver<Arc<Links>>,
    pub(super) reports: watch::Receiver<Arc<LinkTable>>,
    pub(super) pool: Pool,
    pub(super) metrics: Metrics,
    pub(super) proxy: Arc<Gateway>,
}

impl Context {
    pub(super) fn now(&self) -> Instant {
        self.seams.clock.now().into_std()
    }
}
