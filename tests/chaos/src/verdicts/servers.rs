//! An HTTP server that counts its requests, and can be broken.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

/// In place of a status: no answer.
pub(super) const SILENT: u16 = 0;

/// In place of a status: 200 after [`DELAY`].
pub(super) const SLOW: u16 = 1;

/// In place of a status: 404 for every tenth request, and else 200.
pub(super) const SOME_MISSING: u16 = 2;

/// Above the default latency budget, and below the patience of the shortest step.
pub(super) const DELAY: Duration = Duration::from_millis(420);

/// It listens until it is stopped or dropped.
#[derive(Debug)]
pub(super) struct Server {
    state: Arc<State>,
    task: JoinHandle<io::Result<()>>,
}

#[derive(Debug)]
struct State {
    status: AtomicU16,
    requests: AtomicU64,
    /// The share of the requests that get 500 instead of `status`.
    error_share: f64,
}

impl Server {
    pub(super) async fn start(address: SocketAddr, error_share: f64) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let state = Arc::new(State {
            status: AtomicU16::new(200),
            requests: AtomicU64::new(0),
            error_share,
        });

        let task = tokio::spawn(accept(listener, Arc::clone(&state)));
        Ok(Self { state, task })
    }

    pub(super) fn answer_with(&self, status: u16) {
        self.state.status.store(status, Ordering::SeqCst);
    }

    pub(super) fn requests(&self) -> u64 {
        self.state.requests.load(Ordering::SeqCst)
    }

    /// Closes the listener and all connections.
    pub(super) fn stop(&self) {
        self.task.abort();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn accept(listener: TcpListener, state: Arc<State>) -> io::Result<()> {
    let mut connections = JoinSet::new();

    loop {
        let (stream, _) = listener.accept().await?;
        connections.spawn(serve(stream, Arc::clone(&state)));
        // The clients count the errors of connections.
        while connections.try_join_next().is_some() {}
    }
}

async fn serve(mut stream: TcpStream, state: Arc<State>) -> io::Result<()> {
    let (input, mut output) = stream.split();
    let mut lines = BufReader::new(input).lines();

    while let Some(line) = lines.next_line().await? {
        if !line.is_empty() {
            continue;
        }

        let number = state.requests.fetch_add(1, Ordering::SeqCst);
        let status = match state.status.load(Ordering::SeqCst) {
            SILENT => continue,
            SLOW => {
                tokio::time::sleep(DELAY).await;
                200
            }
            SOME_MISSING if number.is_multiple_of(10) => 404,
            SOME_MISSING => 200,
            _ if StdRng::seed_from_u64(number).random_bool(state.error_share) => 500,
            status => status,
        };
        output
            .write_all(format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").as_bytes())
            .await?;
    }
    Ok(())
}
