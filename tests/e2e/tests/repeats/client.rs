//! A client that sends one request after the other, and keeps its connection. It has no time limit, and repeats nothing.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use http::Request;
use http::response::Parts;
use http_body_util::BodyExt;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use super::store::{CLIENT_HEADER, CLUSTER_HEADER, READS, WRITES};

/// The pause after an error. Without it, a client would take a processor while a proxy restarts.
const BACKOFF: Duration = Duration::from_millis(50);

/// A proxy keeps the first two bodies for another try, and not the last one.
const BODY_SIZES: [usize; 3] = [0, 100, 70_000];

static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, Clone, Copy)]
pub(super) enum Version {
    Http1,
    Http2,
}

#[derive(Debug, Clone)]
pub(super) struct Client {
    id: u64,
    address: SocketAddr,
    version: Version,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of the last request that the store has answered, and the cluster.
    answer: Option<(u64, String)>,
    /// The cluster that has answered the last write.
    last_write: Option<String>,
    reconnects: bool,
    error: Option<anyhow::Error>,
}

pub(super) enum Connection {
    Http1(http1::SendRequest<String>),
    Http2(http2::SendRequest<String>),
}

/// A number that no request has yet. Later requests get higher ones.
pub(super) fn next_number() -> u64 {
    NEXT_NUMBER.fetch_add(1, Ordering::SeqCst)
}

impl Client {
    /// It runs as long as `runtime`.
    pub(super) fn start(runtime: &Runtime, address: SocketAddr, version: Version, seed: u64) -> Self {
        let client = Self {
            id: next_number(),
            address,
            version,
            state: Arc::default(),
        };

        runtime.spawn(client.clone().run(StdRng::seed_from_u64(seed)));
        client
    }

    pub(super) fn last_answer(&self) -> Option<(u64, String)> {
        self.state.lock().answer.clone()
    }

    pub(super) fn last_write(&self) -> Option<String> {
        self.state.lock().last_write.clone()
    }

    /// The client closes its connection after its next write has been answered.
    pub(super) fn reconnect_after_write(&self) {
        self.state.lock().reconnects = true;
    }

    async fn run(self, mut rng: StdRng) {
        loop {
            let error = self.use_one_connection(&mut rng).await.err();
            self.state.lock().error = error;
            tokio::time::sleep(BACKOFF).await;
        }
    }

    async fn use_one_connection(&self, rng: &mut StdRng) -> Result<()> {
        let mut connection = Connection::open(self.address, self.version).await?;

        loop {
            let number = next_number();
            let request = self.request(number, rng)?;
            let is_write = WRITES.contains(&request.method().as_str());
            let cluster = connection.send(request).await?;

            let mut state = self.state.lock();
            state.answer = Some((number, cluster.clone()));
            if is_write {
                state.last_write = Some(cluster);
                if std::mem::take(&mut state.reconnects) {
                    return Ok(());
                }
            }
        }
    }

    fn request(&self, number: u64, rng: &mut StdRng) -> Result<Request<String>> {
        let (method, size) = if rng.random() {
            (READS.choose(rng), Some(&0))
        } else {
            (WRITES.choose(rng), BODY_SIZES.choose(rng))
        };

        let mut request = request(
            self.version,
            method.context("a method")?,
            number,
            *size.context("a size")?,
        )?;
        request.headers_mut().insert(CLIENT_HEADER, self.id.into());
        Ok(request)
    }
}

/// The request with this `number`, whose body has `size` bytes.
pub(super) fn request(version: Version, method: &str, number: u64, size: usize) -> Result<Request<String>> {
    let request = Request::builder().method(method);
    let request = match version {
        Version::Http1 => request.uri(format!("/{number}")).header("host", "store"),
        Version::Http2 => request.uri(format!("http://store/{number}")),
    };
    Ok(request.body("x".repeat(size))?)
}

impl Connection {
    pub(super) async fn open(address: SocketAddr, version: Version) -> Result<Self> {
        let stream = TokioIo::new(TcpStream::connect(address).await?);

        match version {
            Version::Http1 => {
                let (sender, connection) = http1::handshake(stream).await?;
                tokio::spawn(connection);
                Ok(Self::Http1(sender))
            }
            Version::Http2 => {
                let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
                tokio::spawn(connection);
                Ok(Self::Http2(sender))
            }
        }
    }

    /// Returns the cluster that has answered.
    async fn send(&mut self, request: Request<String>) -> Result<String> {
        let head = self.exchange(request).await?;
        let cluster = head.headers.get(CLUSTER_HEADER);

        Ok(cluster
            .with_context(|| format!("a proxy has answered: {head:?}"))?
            .to_str()?
            .to_owned())
    }

    /// Returns the head of the response, once its body has ended.
    pub(super) async fn exchange(&mut self, request: Request<String>) -> Result<Parts> {
        let response = match self {
            Self::Http1(sender) => {
                sender.ready().await?;
                sender.send_request(request).await?
            }
            Self::Http2(sender) => sender.send_request(request).await?,
        };

        let (head, body) = response.into_parts();
        body.collect().await?;
        Ok(head)
    }
}
