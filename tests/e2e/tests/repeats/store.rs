//! A store that counts how often it has processed each request, and notices late writes. Its pods speak HTTP/1 and HTTP/2.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet};

pub(super) const READS: [&str; 3] = ["GET", "HEAD", "OPTIONS"];
pub(super) const WRITES: [&str; 4] = ["POST", "PUT", "PATCH", "DELETE"];

/// The header of an answer that names its cluster.
pub(super) const CLUSTER_HEADER: &str = "x-cluster";

/// The header of a request that names its client.
pub(super) const CLIENT_HEADER: &str = "x-client";

/// A request with this header gets no answer.
pub(super) const HANG_HEADER: &str = "x-hang";

/// The time between processing a request and answering it. Most failures then meet requests that were processed.
pub(super) const WORK: Duration = Duration::from_millis(40);

/// A closing store answers all but one in so many requests.
pub(super) const CLOSES_ONE_IN: u64 = 3;

#[derive(Debug, Default)]
pub(super) struct Store {
    /// By number and method.
    processed: Mutex<BTreeMap<(u64, String), u32>>,
    /// The highest number among the writes of each client.
    latest: Mutex<HashMap<HeaderValue, u64>>,
    late_writes: Mutex<Vec<String>>,
    connections: AtomicU32,
    is_closing: AtomicBool,
    /// The methods of the requests at which it has closed.
    closed: Mutex<BTreeSet<String>>,
}

#[derive(Debug)]
pub(super) struct Pod {
    pub(super) cluster: &'static str,
    address: SocketAddr,
    store: Arc<Store>,
    task: JoinHandle<()>,
}

impl Store {
    pub(super) fn set_closing(&self, is_closing: bool) {
        self.is_closing.store(is_closing, Ordering::SeqCst);
    }

    pub(super) fn has_closed_all_methods(&self) -> bool {
        self.closed.lock().len() == READS.len() + WRITES.len()
    }

    pub(super) fn times_processed(&self, wanted: u64) -> u32 {
        let processed = self.processed.lock();
        let of_request = processed.iter().filter(|((number, _), _)| *number == wanted);
        of_request.map(|(_, times)| times).sum()
    }

    /// The connections that its pods have accepted.
    pub(super) fn connections(&self) -> u32 {
        self.connections.load(Ordering::SeqCst)
    }

    pub(super) fn has_repeated_a_read(&self) -> bool {
        self.processed.lock().values().any(|times| *times > 1)
    }

    /// The requests that it has processed too often.
    pub(super) fn excess(&self) -> Vec<String> {
        let processed = self.processed.lock();
        let excess = processed.iter().filter(|((_, method), times)| {
            let most = if READS.contains(&method.as_str()) { 2 } else { 1 };
            **times > most
        });

        excess
            .map(|((number, method), times)| format!("{method} /{number} {times} times"))
            .collect()
    }

    /// The writes that it has applied after a later write of their client.
    pub(super) fn late_writes(&self) -> Vec<String> {
        self.late_writes.lock().clone()
    }

    fn apply_write(&self, client: &HeaderValue, number: u64, cluster: &str) {
        let mut latest = self.latest.lock();
        let latest = latest.entry(client.clone()).or_default();

        if number < *latest {
            let text = format!("write {number} of client {client:?} in {cluster}, after write {latest}");
            self.late_writes.lock().push(text);
        }
        *latest = number.max(*latest);
    }

    /// Returns whether the request gets an answer.
    fn process(&self, number: u64, method: &str) -> bool {
        *self
            .processed
            .lock()
            .entry((number, method.to_owned()))
            .or_default() += 1;

        let closes = self.is_closing.load(Ordering::SeqCst) && number.is_multiple_of(CLOSES_ONE_IN);
        if closes {
            self.closed.lock().insert(method.to_owned());
        }
        !closes
    }
}

impl Pod {
    pub(super) async fn start(cluster: &'static str, address: SocketAddr, store: Arc<Store>) -> Self {
        let listener = TcpListener::bind(address).await.expect("the address is free");
        let task = tokio::spawn(accept(listener, cluster, Arc::clone(&store)));

        Self {
            cluster,
            address,
            store,
            task,
        }
    }

    /// Ends all connections without notice, and listens again.
    pub(super) async fn restart(&mut self) {
        self.task.abort();
        assert!((&mut self.task).await.is_err_and(|error| error.is_cancelled()));

        *self = Self::start(self.cluster, self.address, Arc::clone(&self.store)).await;
    }
}

async fn accept(listener: TcpListener, cluster: &'static str, store: Arc<Store>) {
    let mut connections = JoinSet::new();

    loop {
        let (stream, _) = listener.accept().await.expect("a descriptor is free");
        store.connections.fetch_add(1, Ordering::SeqCst);
        connections.spawn(serve(stream, cluster, Arc::clone(&store)));
    }
}

async fn serve(stream: TcpStream, cluster: &'static str, store: Arc<Store>) {
    let close = Arc::new(Notify::new());
    let service = service_fn(|request| answer(request, cluster, Arc::clone(&store), Arc::clone(&close)));
    let builder = Builder::new(TokioExecutor::new());

    tokio::select! {
        // The failures of the test end connections with errors.
        _ = builder.serve_connection(TokioIo::new(stream), service) => {}
        () = close.notified() => {}
    }
}

async fn answer(
    request: Request<Incoming>,
    cluster: &'static str,
    store: Arc<Store>,
    close: Arc<Notify>,
) -> Result<Response<String>, Infallible> {
    let (head, body) = request.into_parts();
    let number = head.uri.path()[1..].parse().expect("the path is a number");

    if head.headers.contains_key(HANG_HEADER) {
        return std::future::pending().await;
    }

    let is_whole = body.collect().await.is_ok();
    if is_whole
        && WRITES.contains(&head.method.as_str())
        && let Some(client) = head.headers.get(CLIENT_HEADER)
    {
        store.apply_write(client, number, cluster);
    }
    if is_whole && !store.process(number, head.method.as_str()) {
        close.notify_one();
        return std::future::pending().await;
    }

    tokio::time::sleep(WORK).await;
    // A proxy that believes these headers of an application sends the request again.
    let response = Response::builder().header("x-tombolo-unprocessed", "full");
    let response = response.header("x-tombolo-lost", "1");
    let response = response.header(CLUSTER_HEADER, cluster);
    Ok(response.body(String::new()).expect("a valid response"))
}
