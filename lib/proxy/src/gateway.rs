//! The flows of a gateway, in two directions:
//!
//! - [`clients`] of this cluster call imports.
//! - [`peers`] send flows through tunnels, to an export or on to another cluster.
//!
//! Both find their backends through [`routing`].

mod clients;
mod endpoint_rules;
mod network_rules;
mod peers;
mod refusing_ports;
mod remote_calls;
mod requests;
mod routing;

use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tombolo_daemon::connection_limit::ConnectionLimit;
use tombolo_observability::report::Report;

use self::endpoint_rules::EndpointRules;
pub use self::refusing_ports::RefusingPort;
use self::refusing_ports::RefusingPorts;
pub use self::requests::IDLE_GRACE;
use crate::upstream::{Settings, Upstream};

/// The data path of a gateway.
#[derive(Debug)]
pub struct Gateway {
    /// The process and its backends.
    pub upstream: Arc<Upstream>,
    /// Flows of clients in this cluster.
    clients: ConnectionLimit<IpAddr>,
    /// Flows from tunnels.
    peers: ConnectionLimit<IpAddr>,
    rules: Arc<EndpointRules>,
    refusing: Mutex<RefusingPorts>,
    /// Each flow of a client shares this lock until it has a backend.
    connecting: Arc<tokio::sync::RwLock<()>>,
}

impl Gateway {
    /// Flows of clients and flows from tunnels each have the limit `flows_max`, and `per_source` for one
    /// address.
    #[must_use]
    pub fn new(settings: Settings, flows_max: usize, per_source: usize) -> Arc<Self> {
        Arc::new(Self {
            upstream: Upstream::new(settings, None),
            clients: ConnectionLimit::new(flows_max, per_source),
            peers: ConnectionLimit::new(flows_max, per_source),
            rules: Arc::default(),
            refusing: Mutex::default(),
            connecting: Arc::default(),
        })
    }

    /// Keeps everything up to date for as long as the process runs.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.upstream.run().await;
        })
    }

    /// Resolves when the flows that clients have begun by now are connected, or have failed.
    pub async fn until_connected(&self) {
        drop(self.connecting.write().await);
    }

    /// The answer to `/traffic`.
    #[must_use]
    pub fn traffic(&self) -> Report {
        let mut report = self.upstream.telemetry.report();
        if let Some(snapshot) = self.upstream.process.snapshots.current() {
            let links = self.upstream.links.borrow().clone();
            report.links = links
                .iter()
                .map(|(cluster, link)| (cluster.clone(), link.into()))
                .collect();
            report.add_services(snapshot.imports.values());
            report.add_operation(
                &snapshot,
                self.upstream
                    .process
                    .changes
                    .drill()
                    .as_ref()
                    .map(|active| &active.drill),
            );
        }

        report
    }

    /// The exported ports at which the last connections of other clusters have all failed.
    #[must_use]
    pub fn refusing_ports(&self) -> Vec<RefusingPort> {
        self.refusing.lock().current(self.upstream.process.now())
    }
}
