//! Finds out whether a target refuses connections, and for how long.
//!
//! A proxy accepts before it has a server, and can then only reset. Many clients try their next host only after a refusal. So
//! a failed flow starts a [`RefusalProbe`], and the kernel refuses further clients until a probe connects.

mod spares;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tombolo_clusterset::model::app_protocol::{AppProtocol, app_protocol};
use tombolo_clusterset::model::extra_ports::is_extra_port;
use tombolo_clusterset::model::places::Target;
use tombolo_clusterset::model::snapshot::{Scope, Snapshot};
use tombolo_clusterset::network::Caller;
use tombolo_tunnel::ClientPod;

use self::spares::Spares;
use super::{Attempt, BackendConnection, Route, Upstream, View};
use crate::callee::{Callee, PortId};
use crate::telemetry::FlowError;

/// Most targets that one process probes. The clients of further ones are reset.
const REFUSED_TARGETS_MAX: usize = 256;

/// The proxy does not see refused clients. So a refusal ends after this time, and the next client must begin it again.
const REFUSAL_MAX: Duration = Duration::from_secs(30);

/// A probe without a result by then proves nothing.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between probes grows with the outage, so that it lengthens a short one only a little.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Each endpoint is asked before a refusal begins. The clients of larger services are reset.
const ENDPOINTS_MAX: usize = 16;

/// What the probes of one process share.
#[derive(Debug)]
pub(super) struct Probes {
    places: Arc<Semaphore>,
    spares: Arc<Spares>,
}

impl Default for Probes {
    fn default() -> Self {
        Self {
            places: Arc::new(Semaphore::new(REFUSED_TARGETS_MAX)),
            spares: Arc::default(),
        }
    }
}

impl Upstream {
    /// Connects a flow, unless a probe has just done so for its client.
    pub(crate) async fn connect_flow(
        self: &Arc<Self>,
        route: &Route,
    ) -> Result<BackendConnection, FlowError> {
        if let Some(spare) = self.probes.spares.take(route) {
            return Ok(spare);
        }
        self.connect(route).await
    }
}

/// What a failed flow has called.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Subject {
    Service(Scope, Target),
    /// A pod at its own address.
    Pod(Attempt),
}

/// Repeats a failed flow, without payload. Call [`Self::confirm`], and then [`Self::still_refuses`] while the answer is true.
#[derive(Debug)]
pub struct RefusalProbe {
    upstream: Arc<Upstream>,
    subject: Subject,
    client: SocketAddr,
    /// What a gateway has said about that client.
    pod: ClientPod,
    caller: Option<Arc<Caller>>,
    began: Instant,
    /// Whether clients are refused, and the metrics say so.
    is_confirmed: bool,
    place: Option<OwnedSemaphorePermit>,
}

/// The way of a new flow, and the ways to the single endpoints behind it.
struct Ways {
    route: Route,
    endpoints: Vec<Attempt>,
}

impl RefusalProbe {
    pub(crate) fn new(upstream: &Arc<Upstream>, subject: Subject, client: SocketAddr) -> Box<Self> {
        let now = upstream.process.now();
        Box::new(Self {
            upstream: Arc::clone(upstream),
            subject,
            client,
            pod: ClientPod::Unnamed,
            caller: None,
            began: now,
            is_confirmed: false,
            place: None,
        })
    }

    /// The same probe for the client of a gateway. Other clusters judge it like the flow that has failed.
    pub(crate) fn for_client(mut self: Box<Self>, pod: ClientPod, caller: Option<Arc<Caller>>) -> Box<Self> {
        self.pod = pod;
        self.caller = caller;
        self
    }

    /// Whether every client would fail. One flow may try only some endpoints, or be allowed to use only some.
    pub async fn confirm(&mut self) -> bool {
        self.place = Arc::clone(&self.upstream.probes.places).try_acquire_owned().ok();
        let Some(Ways { route, endpoints }) = self.ways().filter(|_| self.place.is_some()) else {
            return false;
        };

        let single = endpoints.into_iter().map(|attempt| Route {
            attempts: vec![attempt],
            ..route.clone()
        });
        let mut routes: Vec<Route> = single.collect();
        routes.push(route);

        let is_refused = join_all(routes.iter().map(|route| self.probe(route)))
            .await
            .iter()
            .all(Option::is_some);
        if is_refused {
            self.is_confirmed = true;
            self.count(true);
        } else {
            // Failing clients must not multiply the connections to a struggling server.
            sleep(PAUSE_MAX).await;
        }
        is_refused
    }

    /// Pauses, and probes again. It returns within six seconds.
    pub async fn still_refuses(&mut self) -> bool {
        self.next_refusal().await.is_some() && self.upstream.process.now() < self.began + REFUSAL_MAX
    }

    fn count(&self, has_begun: bool) {
        if let Subject::Service(_, target) = &self.subject {
            self.upstream
                .telemetry
                .metrics
                .refusing(&target.service, has_begun);
        }
    }

    /// Whether the failed flow has called `target`.
    pub(crate) fn is_about(&self, target: &Target) -> bool {
        matches!(&self.subject, Subject::Service(_, own) if own == target)
    }

    /// The result of the first probe that ends. Probes overlap, because a silent endpoint must not delay the end of the outage.
    async fn next_refusal(&self) -> Option<FlowError> {
        let age = self.upstream.process.now() - self.began;
        let mut running = FuturesUnordered::new();

        loop {
            tokio::select! {
                Some(result) = running.next() => return result,
                () = sleep((age / 8).clamp(PAUSE_MIN, PAUSE_MAX)), if running.is_empty() => {}
                () = sleep(PAUSE_MAX / 2), if !running.is_empty() => {}
                () = self.service_changed() => {}
            }

            let route = self.ways()?.route;
            running.push(async move { self.probe(&route).await });
        }
    }

    async fn service_changed(&self) {
        if let Subject::Service(scope, target) = &self.subject {
            let mut snapshots = self.upstream.process.snapshots.receiver();
            let service = |snapshot: &Option<Arc<Snapshot>>| {
                snapshot.as_ref()?.service(*scope, &target.service).cloned()
            };
            let before = service(&snapshots.borrow());

            if snapshots.wait_for(|now| service(now) != before).await.is_ok() {
                return;
            }
        }
        std::future::pending().await
    }

    async fn probe(&self, route: &Route) -> Option<FlowError> {
        let connected = timeout(PROBE_TIMEOUT, self.upstream.connect(route)).await.ok()?;
        match connected {
            Ok(connection) => {
                Arc::clone(&self.upstream.probes.spares).offer(route.clone(), connection);
                None
            }
            Err(error) => error.is_refusal.then_some(error),
        }
    }

    /// None if clients must not be refused.
    fn ways(&self) -> Option<Ways> {
        let process = &self.upstream.process;
        let snapshot = &process
            .snapshots
            .current()
            .filter(|_| !process.shutdown.is_draining())?;

        match &self.subject {
            Subject::Service(scope, target) => {
                let policies = (!process.is_gateway()).then(|| process.compiler.of(snapshot));
                let view = View::of_imports(snapshot, policies.as_ref());
                self.ways_to_service(
                    view,
                    PortId::tcp(*scope, target.service.clone(), target.port),
                    target,
                )
            }
            Subject::Pod(attempt) => {
                // Outside servers are not probed.
                let address = attempt
                    .address()
                    .filter(|address| snapshot.has_address(*address))?;
                Some(Ways {
                    route: Route::new(Callee::Address(address), self.client, vec![attempt.clone()]),
                    endpoints: Vec::new(),
                })
            }
        }
    }

    fn ways_to_service(&self, view: View<'_>, id: PortId, target: &Target) -> Option<Ways> {
        let upstream = &self.upstream;
        let (service, declared) = id.find(view.snapshot)?;
        // The listener of a state transfer accepts one connection, and its client may come too late for that of a probe.
        if app_protocol(declared) == AppProtocol::Http || is_extra_port(&service.spec, id.port) {
            return None;
        }

        let mut endpoints = Vec::new();
        if target.endpoint.is_none() {
            // Routes can send other clients elsewhere. A drain or a drill must see each call that it judges.
            let port = upstream.port(view, &id).ok()?;
            if port.routes.is_routed || !port.connections.is_empty() || port.judged.is_some() {
                return None;
            }
            if port.all.iter().nth(ENDPOINTS_MAX).is_some() {
                return None;
            }
            endpoints.extend(port.all.iter().map(|endpoint| endpoint.attempt.clone()));
        }

        let (attempts, _) = upstream.attempts(view, &id, target, self.client.ip()).ok()?;
        let route = Route {
            hostname: target.hostname().cloned(),
            pod: self.pod.clone(),
            caller: self.caller.clone(),
            ..Route::new(Callee::Service(id), self.client, attempts)
        };
        Some(Ways { route, endpoints })
    }
}

impl Drop for RefusalProbe {
    fn drop(&mut self) {
        if self.is_confirmed {
            self.count(false);
        }
    }
}
