//! The recording client. It makes the calls of a [`Load`], never retries, and records what became of each.

mod flows;
mod http;
mod load;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};

pub(crate) use self::http::get;
pub use self::load::{Load, Mix, Request};
use crate::exchange;
use crate::wide_area::{Node, join_thread, thread_within};

/// With more open calls, the machine does not sustain the load.
const OPEN_MAX: usize = 4_000;

/// A call without a deadline is abandoned so long after the end of its load.
const LINGER: Duration = Duration::from_secs(30);

static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// Who calls what, and how.
#[derive(Debug, Clone, Copy)]
pub struct Caller {
    /// The cluster of the client.
    pub node: Node,
    /// From [`crate::Lab::address`], with or without a sidecar.
    pub address: SocketAddr,
    pub kind: ClientKind,
}

/// The protocol of a client, and how it uses connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientKind {
    /// HTTP/1, with a new connection for each call.
    NewConnections,
    /// The same, but it ends its direction after the request.
    HalfClosing,
    /// HTTP/1, with a pool that keeps its connections.
    Pool,
    /// gRPC on one HTTP/2 connection.
    Grpc,
    /// One request of [`exchange`] on a new connection.
    Bytes,
    /// A connection that exchanges lines for the time of the request's work.
    Lines,
    /// A UDP flow for that time. Each datagram is recorded as a call.
    Datagrams,
}

/// A call that has ended.
#[derive(Debug, Clone)]
pub struct Call {
    /// The server records it in a [`crate::server::Visit`].
    pub id: u64,
    pub request: Request,
    pub began: Instant,
    /// The time until its end.
    pub wait: Duration,
    pub outcome: Outcome,
    /// The cluster of the server that has answered. None for datagrams, and if no server has answered.
    pub server: Option<Node>,
}

/// What became of a call.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The whole answer has arrived, with a status of success.
    Served,
    /// It failed with this status. A gRPC code is recorded as the status that means the same.
    Failed(u16),
    /// The connection was refused, has ended too early, or has carried wrong bytes.
    Broken(String),
    /// The client left before the answer was complete.
    Abandoned,
}

/// A running client, on its own thread. Dropping it ends its load.
#[derive(Debug)]
pub struct Client {
    shared: Arc<ClientState>,
    thread: JoinHandle<Result<()>>,
    _running: DropGuard,
}

#[derive(Debug)]
struct ClientState {
    caller: Caller,
    connections: http::Connections,
    calls: Mutex<Vec<Call>>,
    load_ended: CancellationToken,
}

/// The answer to a call.
struct Reply {
    status: u16,
    /// The number of the server's node.
    node: Option<u8>,
}

impl Client {
    /// Begins the calls of `load`.
    pub fn start(caller: Caller, load: Load) -> Result<Self> {
        let shared = ClientState::new(caller);
        let running = Arc::clone(&shared).run(load);

        Ok(Self {
            thread: thread_within(caller.node, "client", move || running)?,
            _running: shared.load_ended.clone().drop_guard(),
            shared,
        })
    }

    /// The calls that have ended until now, in the order of their start.
    pub fn calls(&self) -> Vec<Call> {
        self.shared.calls()
    }

    /// Waits for the end of the load, and returns all calls.
    pub async fn finish(self) -> Result<Vec<Call>> {
        join_thread(self.thread).await.context("a client has failed")?;
        Ok(self.shared.calls())
    }

    /// Begins no more calls, waits for the open ones, and returns all.
    pub async fn stop(self) -> Result<Vec<Call>> {
        self.shared.load_ended.cancel();
        self.finish().await
    }
}

impl Caller {
    /// Makes all calls of `load`.
    pub async fn call(self, load: Load) -> Result<Vec<Call>> {
        Client::start(self, load)?.finish().await
    }

    /// Fails unless `server` serves all calls of `load`.
    pub async fn check_served_by(self, server: Node, load: Load) -> Result<()> {
        for call in self.call(load).await? {
            ensure!(
                call.is_served_by(server),
                "{} has not served {call:?}",
                server.name
            );
        }
        Ok(())
    }
}

impl Call {
    pub fn is_served_by(&self, server: Node) -> bool {
        self.outcome == Outcome::Served && self.server == Some(server)
    }

    /// A call that begins now, and has no answer yet.
    fn begin(request: Request) -> Self {
        Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            request,
            began: Instant::now(),
            wait: Duration::ZERO,
            outcome: Outcome::Abandoned,
            server: None,
        }
    }

    fn end(&mut self, reply: Result<Reply>) {
        self.wait = self.began.elapsed();
        self.server = reply.as_ref().ok().and_then(|reply| Node::cluster(reply.node?));
        self.outcome = match reply {
            Ok(Reply { status: 200, .. }) => Outcome::Served,
            Ok(Reply { status, .. }) => Outcome::Failed(status),
            Err(error) => Outcome::Broken(format!("{error:#}")),
        };
    }
}

impl Reply {
    fn success(node: Option<u8>) -> Self {
        Self { status: 200, node }
    }
}

impl ClientState {
    fn new(caller: Caller) -> Arc<Self> {
        Arc::new(Self {
            caller,
            connections: http::Connections::default(),
            calls: Mutex::default(),
            load_ended: CancellationToken::new(),
        })
    }

    fn calls(&self) -> Vec<Call> {
        let mut calls = self.calls.lock().clone();
        calls.sort_by_key(|call| call.began);
        calls
    }

    async fn run(self: Arc<Self>, load: Load) -> Result<()> {
        let start = Instant::now();
        let mut open = JoinSet::new();

        for request in load.requests {
            tokio::select! {
                () = sleep_until(start + request.at) => {}
                () = self.load_ended.cancelled() => break,
            }
            while let Some(ended) = open.try_join_next() {
                ended??;
            }

            ensure!(
                open.len() < OPEN_MAX,
                "{OPEN_MAX} calls are open; the machine cannot sustain the load"
            );
            if load.clients.is_none_or(|clients| open.len() < clients) {
                open.spawn(Arc::clone(&self).record(request));
            }
        }

        self.load_ended.cancel();
        open.join_all().await.into_iter().collect()
    }

    async fn record(self: Arc<Self>, request: Request) -> Result<()> {
        if self.caller.kind == ClientKind::Datagrams {
            let calls = flows::datagrams(self.caller.address, request).await?;
            self.calls.lock().extend(calls);
            return Ok(());
        }

        let mut call = Call::begin(request);
        tokio::select! {
            reply = self.send(call.id, request) => call.end(reply),
            () = self.give_up(request) => call.wait = call.began.elapsed(),
        }
        self.calls.lock().push(call);
        Ok(())
    }

    async fn send(&self, id: u64, request: Request) -> Result<Reply> {
        let address = self.caller.address;

        match self.caller.kind {
            ClientKind::Bytes => Ok(Reply::success(Some(exchange::serving_node(address).await?))),
            ClientKind::Lines => flows::lines(address, request).await,
            _ => self.connections.send(self.caller, id, request).await,
        }
    }

    async fn give_up(&self, request: Request) {
        if request.deadline.is_none() {
            self.load_ended.cancelled().await;
        }
        sleep(request.deadline.unwrap_or(LINGER)).await;
    }
}
