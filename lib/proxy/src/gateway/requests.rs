//! The requests of a client without a sidecar. The gateway chooses a cluster for each, as a sidecar does.
//!
//! It only balances: it applies no routes, and adds no headers. Each backend connection is a flow of this one
//! client, so grants and access rules see the same caller as for bytes.
//!
//! In Kubernetes, kube-proxy has sent the client here. When its own cluster can serve it again, the gateway
//! ends the connection between requests. The next connection then goes straight to a pod.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::{RwLock, oneshot};
use tokio::time::sleep;
use tombolo_clusterset::{ClusterId, Lease};
use tombolo_daemon::seam::net::Stream;
use tombolo_observability::call::{Cause, Labels};
use tombolo_tunnel::when_woken;

use super::endpoint_rules::{EndpointRules, FlowCaller, Parties};
use super::network_rules::Arrival;
use super::routing::has_detour;
use crate::callee::PortId;
use crate::changes::Subscription;
use crate::codec::Version;
use crate::codec::message::RequestHead;
use crate::http::{
    self, Dialler, Downstream, Exchange, GatewayClient, Handler, HttpTarget, NextStep, Role, Session,
};
use crate::stream::revocable;
use crate::telemetry::{End, EndpointLabels, ErrorKind, FlowError, FlowRecord, JudgedCall, Record};
use crate::upstream::endpoints::affinity_key;
use crate::upstream::{Attempt, Backend, BackendConnection, NoRoute, Route, Upstream, View};

/// How long an idle HTTP/1 connection that must end still waits for a request. Its response can say
/// `Connection: close`. A close without notice could cross a POST, which the client must not repeat.
pub const IDLE_GRACE: Duration = Duration::from_secs(1);

/// A client is sent back to kube-proxy after one to two times this wait. Nodes need time for their new rules,
/// and the local pods must not get all connections at once.
const RETURN_AFTER: Duration = Duration::from_secs(4);

/// A client that sends requests to an import.
#[derive(Debug)]
pub(super) struct Requests {
    pub(super) upstream: Arc<Upstream>,
    pub(super) rules: Arc<EndpointRules>,
    /// Each dial shares this lock. A stopping gateway waits for it before its tunnels take no flows.
    pub(super) connecting: Arc<RwLock<()>>,
    pub(super) port: PortId,
    pub(super) client: SocketAddr,
    pub(super) arrival: Arrival,
    /// Whether kube-proxy has sent the client here.
    pub(super) has_kube_proxy: bool,
}

/// What the requests of that client share.
#[derive(Debug)]
struct Connection {
    requests: Requests,
    /// Gets the first backend and the number of attempts, for the metrics of the flow.
    first_backend: Mutex<Option<oneshot::Sender<(EndpointLabels, usize)>>>,
    /// Why an HTTP/1 request has found no backend. Its connection ends then.
    error: Mutex<Option<FlowError>>,
}

#[derive(Debug)]
struct RequestHandler {
    connection: Arc<Connection>,
    session: Session,
}

impl Requests {
    /// Serves the connection until it ends. A drain resets it at its deadline.
    pub(super) async fn serve(
        self,
        stream: Stream,
        version: Version,
        record: &mut FlowRecord<'_>,
    ) -> Result<End, FlowError> {
        record.carries_requests();
        let (sender, first_backend) = oneshot::channel();
        let connection = Arc::new(Connection {
            requests: self,
            first_backend: Mutex::new(Some(sender)),
            error: Mutex::default(),
        });

        let requests = &connection.requests;
        let process = &requests.upstream.process;
        let downstream = Downstream::new(Role::Gateway(GatewayClient::new(connection.clone())));
        let handler = RequestHandler {
            connection: Arc::clone(&connection),
            session: Session {
                upstream: Arc::clone(&requests.upstream),
                client: requests.client,
                affinity: affinity_key(requests.client.ip(), || process.identity.id().to_string()),
                version,
                downstream: Arc::clone(&downstream),
            },
        };

        let count = async {
            if let Ok((endpoint, attempts)) = first_backend.await {
                record.count_backend(&endpoint, attempts);
            }
        };
        let retire = async {
            tokio::select! {
                () = process.shutdown.drain() => {}
                () = requests.until_bypassed() => {}
            }
            downstream.retire();
        };
        let stopped = async { tokio::join!(count, retire, process.shutdown.deadline_passed()) };

        let end = tokio::select! {
            biased;
            _ = when_woken(stopped) => End::ResetAtDrain,
            end = handler.serve_connection(stream) => end,
        };
        connection.error.lock().take().map_or(Ok(end), Err)
    }

    /// Resolves when kube-proxy would send a new connection of the client straight to a pod.
    async fn until_bypassed(&self) {
        if !self.has_kube_proxy {
            return std::future::pending().await;
        }

        let process = &self.upstream.process;
        let mut changes = process.changes.subscribe();
        loop {
            while !self.is_bypassed() {
                changes.next().await;
            }

            let wait = RETURN_AFTER.mul_f32(process.rng().random_range(1.0..2.0));
            sleep(wait).await;
            if self.is_bypassed() {
                return;
            }
        }
    }

    fn is_bypassed(&self) -> bool {
        let Some(snapshot) = self.upstream.process.snapshots.current() else {
            return false;
        };

        self.port.find(&snapshot).is_some_and(|(import, port)| {
            import.bypasses_gateway(port, &snapshot.cluster, self.upstream.local_first)
        })
    }
}

impl Connection {
    /// Resolves when the access rules of the endpoint behind `attempt` deny `caller`.
    async fn until_revoked(self: Arc<Self>, caller: FlowCaller, attempt: Attempt, changes: Subscription) {
        let Requests {
            upstream,
            rules,
            port,
            ..
        } = &self.requests;
        let parties = Parties {
            caller: &caller,
            port,
        };
        rules
            .until_revoked(&upstream.telemetry, parties, attempt, changes)
            .await;
    }
}

impl Handler for RequestHandler {
    fn session(&self) -> &Session {
        &self.session
    }

    async fn serve(&self, exchange: &mut Exchange<'_>) -> io::Result<NextStep> {
        let mut record = self.record(&mut exchange.head);
        let served = match self.target(&exchange.head) {
            Ok(target) => {
                record.judge(self.judged_call(&target));
                exchange
                    .forward(&self.session, &target, &mut record, &|_, _| {})
                    .await
            }
            Err(error) => exchange.refuse(&error.to_string(), &mut record).await,
        };

        if record.labels.cluster.is_none() && !record.reason.is_empty() {
            self.on_unserved(&record);
        }
        served
    }

    fn drain_grace(&self) -> Duration {
        IDLE_GRACE
    }
}

impl RequestHandler {
    async fn serve_connection(self, stream: Stream) -> End {
        // A gRPC channel takes a completed handshake as proof of a server. Its calls would fail, and not wait for one.
        if self.session.version == Version::Http2
            && let Err(reason) = Box::pin(self.connect_ahead()).await
        {
            *self.connection.error.lock() = Some(FlowError::new(ErrorKind::NotConnected, &reason));
            self.count_unserved_connection();
            return End::ResetByLocal(reason);
        }
        http::serve(self, stream).await
    }

    async fn connect_ahead(&self) -> Result<(), String> {
        let head = RequestHead::placeholder();
        let target = self.target(&head).map_err(|error| error.to_string())?;
        http::connect_ahead(&self.session, &target, &head).await
    }

    /// Its requests are never read, so it counts as one failed call.
    fn count_unserved_connection(&self) {
        let mut record = self.record(&mut RequestHead::placeholder());
        record.judge(
            self.target(&RequestHead::placeholder())
                .ok()
                .and_then(|target| self.judged_call(&target)),
        );
        record.labels.status = 503;
        record.labels.cause = Some(Cause::NotConnected);
    }

    fn record(&self, head: &mut RequestHead) -> Record<'_> {
        let Requests {
            upstream,
            port,
            client,
            ..
        } = &self.connection.requests;
        let labels = Labels {
            service: Some(port.service.clone()),
            ..Labels::default()
        };

        let mut record = Record::begin(&upstream.telemetry, labels, *client, port.port);
        record.count_request(head, None);
        record
    }

    fn target(&self, head: &RequestHead) -> Result<HttpTarget, NoRoute> {
        let requests = &self.connection.requests;
        let snapshot = &requests
            .upstream
            .process
            .snapshots
            .current()
            .ok_or(NoRoute::NoSnapshot)?;
        let view = View::of_imports(snapshot, None);

        let port = requests.upstream.port(view, &requests.port)?;

        let mut target = HttpTarget::new(&self.session, head, None, port, None);
        target.leaves_cluster = requests.has_kube_proxy && !has_detour(snapshot, &requests.port);
        Ok(target)
    }

    fn judged_call(&self, target: &HttpTarget) -> Option<JudgedCall> {
        let Requests {
            upstream,
            rules,
            arrival,
            port,
            ..
        } = &self.connection.requests;
        rules.judged(upstream, arrival, port, target.port.judged_call(None))
    }

    /// The request has reached no server.
    fn on_unserved(&self, record: &Record<'_>) {
        let Requests {
            upstream,
            port,
            client,
            ..
        } = &self.connection.requests;
        let error = FlowError::new(ErrorKind::NotConnected, &record.reason);

        match self.session.version {
            Version::Http1 => *self.connection.error.lock() = Some(error),
            Version::Http2 => upstream.process.warn(|suppressed| {
                tracing::warn!(service = %port.service, %client, %error, suppressed, "request not connected");
            }),
        }
    }
}

impl Dialler for Connection {
    fn connect(
        self: Arc<Self>,
        mut route: Route,
    ) -> BoxFuture<'static, Result<BackendConnection, FlowError>> {
        Box::pin(async move {
            let Requests {
                upstream,
                rules,
                connecting,
                port,
                client,
                arrival,
                ..
            } = &self.requests;
            let _connecting = connecting.try_read();

            // Subscribed before the rules are asked, so that no change is missed.
            let changes = upstream.process.changes.subscribe();
            let mut caller = FlowCaller::at(*client);
            let snapshot = upstream.process.snapshots.current();
            let is_current = |cluster: &ClusterId| {
                snapshot
                    .as_ref()
                    .is_some_and(|snapshot| snapshot.lease(cluster) == Some(Lease::Alive))
            };
            let_exporters_choose(&mut route.attempts, is_current);
            let planned = route.attempts.len();
            let admitted = rules
                .admit(upstream, arrival, &mut caller, port, &mut route.attempts)
                .await;
            admitted.map_err(without_rule)?;

            // The next proxy must refuse the connection if its application does. This gateway reads no answer of a proxy.
            route.version = None;
            route.pod = caller.pod.clone();
            route.caller.clone_from(&caller.original);
            let mut connected = upstream.connect(&route).await?;
            connected.was_denied |= route.attempts.len() < planned;

            if let Some(sender) = self.first_backend.lock().take() {
                // An error means that the client has gone.
                drop(sender.send((
                    connected.attempt.labels(&upstream.process.cluster),
                    connected.attempts,
                )));
            }

            let lost = |error| FlowError::new(ErrorKind::NotConnected, error);
            let (mut stream, own) = connected.backend.into_stream().map_err(lost)?;
            stream.reset_on_drop(false).map_err(lost)?;
            if connected.attempt.cluster().is_none() {
                let revoked = Arc::clone(&self).until_revoked(caller, connected.attempt.clone(), changes);
                stream = revocable(stream, "the access rules of the service deny the call", |_| {
                    revoked
                });
            }

            connected.backend = Backend::Connection(stream, own);
            Ok(connected)
        })
    }
}

/// Only the first attempt names an endpoint of another cluster, and only if the list of its endpoints
/// `is_current`. That cluster knows its pods better.
fn let_exporters_choose(attempts: &mut Vec<Attempt>, is_current: impl Fn(&ClusterId) -> bool) {
    let named = attempts
        .first()
        .filter(|first| first.cluster().is_some_and(&is_current));
    let mut unnamed = Vec::from_iter(named.cloned());

    for mut attempt in attempts.drain(..) {
        if let Attempt::Cluster { endpoint, .. } = &mut attempt {
            *endpoint = None;
        }
        if !unnamed.contains(&attempt) {
            unnamed.push(attempt);
        }
    }
    *attempts = unnamed;
}

/// A client learns no names of rules. The log has them.
fn without_rule(error: FlowError) -> FlowError {
    if error.kind != ErrorKind::Denied {
        return error;
    }

    let detail = "the access rules of the service deny the call; the log of the gateway names the rule";
    FlowError::new(ErrorKind::Forbidden, detail)
}
