//! Incoming connections of the pod.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tombolo_clusterset::snapshot::{PolicyObject, SharedMap};
use tombolo_clusterset::{Import, Namespace, ServiceKey, Snapshot};
use tombolo_daemon::Seams;
use tombolo_daemon::seam::net::Stream;
use tombolo_proxy::connect::can_keep_caller_address;
use tombolo_proxy::{Application, Destination, Proxy};
use tombolo_traffic::mtls::MtlsMode;
use tombolo_wire::local::SnapshotFeed;

use crate::pod::PodConfig;
use crate::shell::capture::ends;
use crate::shell::run::application;

/// Ports of the pod that callers have used. Only ports with a listening socket are redirected, so there are few.
const APPLICATIONS_MAX: usize = 1_024;

/// Shortest interval between two looks at the policies. New connections always follow the newest ones.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);

/// The applications of the pod, by the address that callers use.
#[derive(Debug)]
pub(super) struct Applications {
    namespace: Namespace,
    probes: Vec<(u16, Arc<str>)>,
    keeps_caller_address: bool,
    proxy: Arc<Proxy>,
    snapshots: SnapshotFeed,
    known: Mutex<HashMap<SocketAddr, Known>>,
}

/// An application, and what its mode was made from.
#[derive(Debug)]
struct Known {
    application: Arc<Application>,
    services: SharedMap<ServiceKey, Import>,
    policies: SharedMap<String, PolicyObject>,
}

impl Known {
    fn is_current(&self, snapshot: &Snapshot) -> bool {
        self.policies.ptr_eq(&snapshot.policies) && self.services.ptr_eq(&snapshot.services)
    }
}

impl Applications {
    pub(super) async fn new(
        config: &PodConfig,
        proxy: Arc<Proxy>,
        snapshots: SnapshotFeed,
        seams: &Seams,
    ) -> Self {
        Self {
            keeps_caller_address: keeps_caller_address(config, seams).await,
            namespace: config.namespace.clone(),
            probes: config.probes.clone(),
            proxy,
            snapshots,
            known: Mutex::default(),
        }
    }

    /// The application that `client` has called.
    ///
    /// # Errors
    /// The reason to reset the connection.
    pub(super) fn destination(&self, stream: &Stream, client: SocketAddr) -> Result<Destination, String> {
        let ends =
            ends(stream, client).map_err(|error| format!("cannot read the original destination: {error}"))?;
        if ends.original == ends.local {
            return Err("the connection was not redirected, but opened to the sidecar's own port".to_owned());
        }
        let snapshot = self.snapshots.current().ok_or("there is no snapshot yet")?;
        Ok(Destination::Application(
            self.application(ends.original, &snapshot),
        ))
    }

    /// Applies changed policies to the applications that have callers, until the process ends.
    pub(super) async fn follow(&self) {
        let mut snapshots = self.snapshots.receiver();
        while snapshots.changed().await.is_ok() {
            let snapshot = snapshots.borrow_and_update().clone();
            let called: Vec<SocketAddr> = self.known.lock().keys().copied().collect();
            for called in called {
                snapshot
                    .iter()
                    .for_each(|snapshot| drop(self.application(called, snapshot)));
            }
            tokio::time::sleep(FOLLOW_EVERY).await;
        }
        std::future::pending().await
    }

    fn application(&self, called: SocketAddr, snapshot: &Snapshot) -> Arc<Application> {
        let mut known = self.known.lock();
        if let Some(current) = known.get(&called).filter(|known| known.is_current(snapshot)) {
            return Arc::clone(&current.application);
        }
        let plain_text = self.proxy.mtls_mode(&self.namespace, called) != MtlsMode::Strict;
        let application = match known.get(&called) {
            // It keeps its connections and limits. Requests on open connections follow the new mode.
            Some(old) => {
                old.application.plain_text.store(plain_text, Ordering::Relaxed);
                Arc::clone(&old.application)
            }
            None => {
                let probes = self.probes.iter().filter(|(port, _)| *port == called.port());
                let open_paths = probes.map(|(_, path)| Arc::clone(path)).collect();
                application(called, called, plain_text, self.keeps_caller_address, open_paths)
            }
        };
        if known.len() >= APPLICATIONS_MAX && !known.contains_key(&called) {
            known.clear();
        }
        let current = Known {
            application: Arc::clone(&application),
            services: snapshot.services.clone(),
            policies: snapshot.policies.clone(),
        };
        known.insert(called, current);
        application
    }
}

/// Whether the rules of the pod swap addresses. They do so for both families or for none.
async fn keeps_caller_address(config: &PodConfig, seams: &Seams) -> bool {
    let Some(own) = config.ips.first() else {
        return false;
    };
    let checked = can_keep_caller_address(&*seams.network, *own).await;
    let warn = |error: &std::io::Error| {
        tracing::warn!(%error, "the application sees its pod's address instead of the caller's; see the log of the container tombolo-rules");
    };
    checked.inspect_err(warn).is_ok()
}
