//! The real pods and clients. The path of a request is the number of its [`Arrival`].

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use super::load::Arrival;
use super::plan::{Failure, NAMES, Plan, Way};
use super::pods::Pods;

/// What all pods share.
pub(super) struct Servers {
    pub(super) arrivals: Vec<Arrival>,
    pub(super) start: OnceLock<Instant>,
    pub(super) pods: Mutex<Pods>,
    /// The cluster that each call has reached.
    pub(super) reached: Mutex<BTreeMap<usize, usize>>,
}

/// The clients in one cluster.
pub(super) struct Clients {
    pub(super) address: SocketAddr,
    pub(super) idle: Mutex<Vec<TcpStream>>,
}

impl Servers {
    pub(super) async fn accept(
        self: Arc<Self>,
        listener: TcpListener,
        cluster: usize,
        pod: usize,
    ) -> io::Result<()> {
        loop {
            let (stream, _) = listener.accept().await?;
            // The clients count the errors of connections.
            tokio::spawn(Arc::clone(&self).serve(stream, cluster, pod));
        }
    }

    async fn serve(self: Arc<Self>, mut stream: TcpStream, cluster: usize, pod: usize) -> io::Result<()> {
        loop {
            let head = read_head(&mut stream).await?;
            let number = head
                .split([' ', '/'])
                .nth(2)
                .and_then(|path| path.parse::<usize>().ok());

            if let Some((number, start)) = number.zip(self.start.get()) {
                self.reached.lock().await.insert(number, cluster);
                if self.arrivals[number].is_long_poll {
                    continue;
                }

                let Some(at) = self
                    .pods
                    .lock()
                    .await
                    .answer_at(cluster, pod, start.elapsed().as_secs_f64())
                else {
                    continue;
                };
                sleep_until(*start + Duration::from_secs_f64(at)).await;
            }

            let answer = format!(
                "HTTP/1.1 200 OK\r\nServer: {}\r\nContent-Length: 0\r\n\r\n",
                NAMES[cluster]
            );
            stream.write_all(answer.as_bytes()).await?;
        }
    }
}

impl Clients {
    /// The head of a successful answer that has come in time.
    pub(super) async fn call(&self, plan: &Plan, path: &str) -> io::Result<String> {
        let is_kept = plan.way != Way::NewConnections;
        let idle = self.idle.lock().await.pop();
        let mut stream = match idle {
            Some(stream) => stream,
            None => TcpStream::connect(self.address).await?,
        };

        stream
            .write_all(format!("GET /{path} HTTP/1.1\r\nHost: web.shop\r\n\r\n").as_bytes())
            .await?;
        if !is_kept && plan.failure == Failure::None {
            stream.shutdown().await?;
        }

        let head = timeout(Duration::from_secs_f64(plan.deadline), read_head(&mut stream)).await??;
        if !head.starts_with("HTTP/1.1 200") {
            return Err(io::Error::other(head));
        }

        self.idle.lock().await.extend(is_kept.then_some(stream));
        Ok(head)
    }
}

/// Nothing follows a head until it is answered.
async fn read_head(stream: &mut TcpStream) -> io::Result<String> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();

    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}
