//! The webhook that adds sidecars to pods, for Kubernetes before 1.36.
//!
//! The API server sends each new pod that should have a sidecar, and refuses the pod if this process does not answer. It presents no
//! certificate, so every pod of the cluster can call the webhook, too. The answers contain no secret, and connections have limits.

mod certificate;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Bytes, Incoming};
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::mesh::sidecar_settings::SidecarSettings;
use tombolo_daemon::connection_limit::source_of;
use tombolo_daemon::log_limit::LogLimit;
use tombolo_daemon::pending_connections::PendingConnections;
use tombolo_daemon::seam::net::{ACCEPT_PAUSE, Listener, Stream};
use tombolo_daemon::{Seams, Shutdown};
use tombolo_injection::Sidecar;
use tombolo_injection::review::{NODE_MODE_PATH, PATH, answer, answer_for_node_mode};
use tombolo_wire::local::SnapshotFeed;

/// Connections. An API server has one for each request that it makes at the same time. When all places are taken, a new connection
/// replaces one of the host that has most.
const CONNECTIONS_MAX: usize = 512;

/// Connections of one host. Several API servers may have the same address.
const CONNECTIONS_PER_SOURCE: usize = 256;

/// Longest TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for a request, from the end of its head to the answer. The API server does not wait longer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest time between two requests of a connection. The API server closes its connections after 90 s (`IdleConnTimeout` in Go). If
/// this process closed them first, a request could get lost.
const IDLE_MAX: Duration = Duration::from_secs(120);

/// Size of a request. The API server accepts objects of up to 3 MiB and adds some fields.
const REVIEW_MAX: u64 = 4 << 20;

/// Size of a request that is always read. Most pods have a few KiB.
const SMALL_REVIEW_MAX: u64 = 128 << 10;

/// Larger requests that are read at the same time. Others wait. With small requests on all connections, they take 96 MiB.
const LARGE_REVIEWS_MAX: usize = 8;

/// Size of the head of a request, bytes. hyper needs at least 8 KiB.
const HEAD_MAX: usize = 16 * 1024;

/// How long a process that shuts down still accepts connections. By then, kube-proxy on all nodes has removed its pod.
const LAMEDUCK: Duration = Duration::from_secs(5);

/// `[mesh.webhook]` of `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Section {
    /// Address for the API server.
    pub listen: SocketAddr,
    /// Directory with the certificate `tls.crt` and its key `tls.key`.
    pub certificate: PathBuf,
    /// The Service of this process, `NAMESPACE/NAME`. New sidecars get its addresses.
    pub service: ServiceKey,
    /// Image of the sidecars.
    pub image: String,
    /// `imagePullPolicy` of the sidecars.
    pub image_pull_policy: String,
    /// CPU request of a sidecar.
    pub cpu: String,
    /// Memory request of a sidecar.
    pub memory: String,
    /// CPU limit of a sidecar. Empty: none.
    #[serde(default)]
    pub cpu_limit: String,
    /// Memory limit of a sidecar. Empty: none.
    #[serde(default)]
    pub memory_limit: String,
    /// Whether the node agent writes the rules of pods.
    #[serde(default)]
    pub node_agent: bool,
}

/// Returns the settings for new sidecars, as JSON. None while they are unknown.
pub type Settings = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// The settings of the latest snapshot. Sidecars connect to `service`.
pub(crate) fn settings_of(snapshots: SnapshotFeed, service: ServiceKey) -> Settings {
    Box::new(move || {
        let snapshot = snapshots.current()?;
        let service = snapshot.services.get(&service)?;
        serde_json::to_string(&SidecarSettings::new(&snapshot, &service.key, &service.ips)?).ok()
    })
}

/// Answers the API server on `listener` until `shutdown`.
pub async fn serve(
    listener: Listener,
    section: Section,
    settings: Settings,
    seams: Seams,
    shutdown: Shutdown,
) {
    let webhook = Arc::new(Webhook {
        section,
        settings,
        seams,
        large_reviews: Semaphore::new(LARGE_REVIEWS_MAX),
        failures: LogLimit::default(),
    });
    let places = PendingConnections::new(CONNECTIONS_MAX, CONNECTIONS_PER_SOURCE);
    let in_flight = GracefulShutdown::new();
    let mut connections = JoinSet::new();
    let mut end = pin!(async {
        shutdown.drain().await;
        sleep(LAMEDUCK).await;
    });
    loop {
        while let Some(ended) = connections.try_join_next() {
            if let Err(error) = ended {
                tracing::error!(%error, "a request to the webhook panicked; this is a bug, please report it with the log");
            }
        }
        let accepted = tokio::select! {
            () = &mut end => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, client)) => match places.admit(source_of(client.ip())) {
                Ok(mut place) => {
                    let connection = Arc::clone(&webhook).connection(stream, in_flight.watcher());
                    connections.spawn(async move {
                        let ended = tokio::select! {
                            ended = connection => ended,
                            full = place.until_replaced() => Err(io::Error::other(full)),
                        };
                        if let Err(error) = ended {
                            tracing::debug!(%client, %error, "a connection to the webhook ended early");
                        }
                    });
                }
                Err(full) => {
                    tracing::debug!(%client, %full, "refused a connection to the webhook");
                    stream.abort();
                }
            },
            Err(error) => {
                webhook.warn(
                    &error,
                    "the webhook cannot accept connections; check the limit of open files",
                );
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    in_flight.shutdown().await;
}

struct Webhook {
    section: Section,
    settings: Settings,
    seams: Seams,
    large_reviews: Semaphore,
    failures: LogLimit,
}

/// A request that gets an error.
type Refusal = (StatusCode, String);

impl Webhook {
    async fn connection(self: Arc<Self>, stream: Stream, watcher: Watcher) -> io::Result<()> {
        let tls = certificate::server_config(&*self.seams.disk, &self.section.certificate).await;
        let tls = tls.inspect_err(|error| self.warn(error, "the webhook has no certificate"))?;
        let stream = timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(tls).accept(stream)).await??;
        let service = service_fn(move |request| {
            let webhook = Arc::clone(&self);
            async move { Ok::<_, Infallible>(webhook.respond(request).await) }
        });
        let served = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_MAX)
            .max_buf_size(HEAD_MAX)
            .serve_connection(TokioIo::new(stream), service);
        watcher.watch(served).await.map_err(io::Error::other)
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let late = || {
            (
                StatusCode::REQUEST_TIMEOUT,
                "the request took too long".to_owned(),
            )
        };
        let answered = timeout(REQUEST_TIMEOUT, self.answer(request)).await;
        match answered.unwrap_or_else(|_| Err(late())) {
            Ok(answer) => {
                let mut response = Response::new(Full::from(answer));
                let json = HeaderValue::from_static("application/json");
                response.headers_mut().insert(CONTENT_TYPE, json);
                response
            }
            Err((status, reason)) => {
                tracing::debug!(%status, reason, "refused a request to the webhook");
                let mut response = Response::new(Full::from(reason));
                *response.status_mut() = status;
                // Its body may not have been read.
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(CONNECTION, close);
                response
            }
        }
    }

    async fn answer(&self, request: Request<Incoming>) -> Result<String, Refusal> {
        let is_node_mode = request.uri().path() == NODE_MODE_PATH;
        if request.method() != Method::POST || request.uri().path() != PATH && !is_node_mode {
            return Err((StatusCode::NOT_FOUND, format!("only POST {PATH}")));
        }
        let size = request.body().size_hint().upper();
        let Some(size) = size.filter(|size| *size <= REVIEW_MAX) else {
            let reason = format!("requests must have a Content-Length of at most {REVIEW_MAX} bytes");
            return Err((StatusCode::PAYLOAD_TOO_LARGE, reason));
        };
        let _place = match size > SMALL_REVIEW_MAX {
            true => self.large_reviews.acquire().await.ok(),
            false => None,
        };
        let invalid = |error: &dyn std::error::Error| (StatusCode::BAD_REQUEST, error.to_string());
        let review = request
            .into_body()
            .collect()
            .await
            .map_err(|error| invalid(&error))?;
        let Section {
            image,
            image_pull_policy,
            cpu,
            memory,
            cpu_limit,
            memory_limit,
            node_agent,
            ..
        } = &self.section;
        let sidecar = Sidecar {
            version: env!("CARGO_PKG_VERSION"),
            image,
            image_pull_policy,
            cpu,
            memory,
            cpu_limit,
            memory_limit,
            node_agent: *node_agent,
        };
        let answer = match is_node_mode {
            true => answer_for_node_mode(&review.to_bytes(), &sidecar),
            false => answer(&review.to_bytes(), &sidecar, (self.settings)().as_deref()),
        };
        Ok(answer.map_err(|error| invalid(&error))?.to_string())
    }

    fn warn(&self, error: &io::Error, what: &str) {
        self.failures.write(self.seams.clock.now(), |suppressed| {
            tracing::warn!(%error, suppressed, "{what}");
        });
    }
}

#[cfg(test)]
mod tests;
