//! What all flows of one gateway or sidecar share.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use rand::Rng;
use tombolo_clusterset::{ClusterId, Locality, Snapshot};
use tombolo_daemon::log_limit::LogLimit;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_tunnel::LocalIdentity;
use tombolo_tunnel::window::Budget;
use tombolo_wire::local::SnapshotFeed;

use crate::changes::Changes;
use crate::generators::Generators;
use crate::outdated_keys::OutdatedKeys;
use crate::policies::{Compiler, PolicySet};

/// A gateway or a sidecar.
#[derive(Debug)]
pub struct Process {
    pub(crate) cluster: ClusterId,
    /// Where this process runs, unless the snapshot knows better.
    pub(crate) locality: Locality,
    /// The addresses of the pod that this process is a sidecar of.
    pub(crate) pod: Vec<IpAddr>,
    pub(crate) seams: Seams,
    pub(crate) shutdown: Shutdown,
    pub(crate) identity: LocalIdentity,
    pub(crate) snapshots: SnapshotFeed,
    pub(crate) compiler: Compiler,
    pub(crate) changes: Changes,
    pub(crate) outdated_keys: OutdatedKeys,
    pub(crate) warnings: LogLimit,
    /// Limits the growth of the windows of all streams, and the unread uploads of a gateway.
    pub(crate) budget: Arc<Budget>,
    pub(crate) generators: Generators,
}

impl Process {
    /// Writes a warning that clients can cause, unless there were many just before.
    pub fn warn(&self, line: impl FnOnce(u64)) {
        self.warnings.write(self.seams.clock.now(), line);
    }

    /// A gateway has no workload, routes by no policy, and its calls to other clusters have no mTLS from pod to pod.
    pub(crate) fn is_gateway(&self) -> bool {
        !self.compiler.has_workload()
    }

    pub(crate) fn now(&self) -> Instant {
        self.seams.clock.now().into_std()
    }

    /// Seconds since the Unix epoch.
    pub(crate) fn now_unix(&self) -> u64 {
        unix_ms(self.seams.clock.wall()) / 1_000
    }

    /// The newest policies. None before the first snapshot.
    pub(crate) fn policies(&self) -> Option<Arc<PolicySet>> {
        Some(self.compiler.of(&*self.snapshots.current()?))
    }

    /// Where this process runs. The agent can know more than the configuration, but not the zone of a pod.
    pub(crate) fn locality<'a>(&'a self, snapshot: &'a Snapshot) -> &'a Locality {
        if !self.pod.is_empty() && !self.locality.zone.is_empty() {
            return &self.locality;
        }
        let own = snapshot.clusters.get(&snapshot.cluster);
        own.map_or(&self.locality, |view| &view.locality)
    }

    /// The random numbers of this thread.
    pub(crate) fn rng(&self) -> impl Rng + '_ {
        self.generators.of_thread()
    }
}
