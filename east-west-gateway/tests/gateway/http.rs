//! An HTTP server, and a client that keeps one connection.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// The server answers a request for this path only after [`Server::release`].
pub(crate) const HELD: &str = "/held";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    Http1,
    Http2,
}

pub(crate) const VERSIONS: [Version; 2] = [Version::Http1, Version::Http2];

#[derive(Debug, Default)]
pub(crate) struct Server {
    status: AtomicU16,
    /// Notified when a request for [`HELD`] has arrived.
    pub(crate) holds: Notify,
    pub(crate) release: Notify,
    /// Closes its connections.
    pub(crate) crash: Notify,
    /// How each connection has ended.
    pub(crate) ends: Mutex<Vec<Result<(), String>>>,
}

/// What a [`Server`] has answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) server: String,
    /// The address of its client.
    pub(crate) connection: String,
    /// The names of the request's headers.
    pub(crate) headers: String,
    pub(crate) says_close: bool,
}

impl Server {
    pub(crate) async fn start(address: SocketAddr, name: &'static str) -> Arc<Self> {
        let listener = TcpListener::bind(address).await.unwrap();
        let server = Arc::new(Self::default());
        server.answer_with(200);

        let shared = Arc::clone(&server);
        tokio::spawn(async move {
            loop {
                let (stream, peer) = listener.accept().await.unwrap();
                tokio::spawn(Arc::clone(&shared).serve(stream, format!("{name} {peer}")));
            }
        });
        server
    }

    pub(crate) fn answer_with(&self, status: u16) {
        self.status.store(status, Ordering::Relaxed);
    }

    async fn serve(self: Arc<Self>, stream: TcpStream, names: String) {
        let server = Arc::clone(&self);
        let service = service_fn(move |request| Arc::clone(&server).answer(request, names.clone()));
        let builder = auto::Builder::new(TokioExecutor::new());

        let end = tokio::select! {
            end = builder.serve_connection(TokioIo::new(stream), service) => end,
            () = self.crash.notified() => return,
        };
        self.ends.lock().push(end.map_err(|error| format!("{error:?}")));
    }

    async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        names: String,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        if request.uri().path() == HELD {
            self.holds.notify_one();
            self.release.notified().await;
        }

        let headers: Vec<&str> = request.headers().keys().map(|name| name.as_str()).collect();
        let response = Response::builder().status(self.status.load(Ordering::Relaxed));
        Ok(response
            .body(format!("{names} {}", headers.join(",")).into())
            .unwrap())
    }
}

#[derive(Debug)]
pub(crate) struct Client {
    sender: Sender,
    /// Ends with the connection.
    pub(crate) connection: JoinHandle<hyper::Result<()>>,
}

#[derive(Debug)]
enum Sender {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl Client {
    pub(crate) async fn connect(address: SocketAddr, version: Version) -> Self {
        Self::over(TcpStream::connect(address).await.unwrap(), version).await
    }

    pub(crate) async fn over(stream: TcpStream, version: Version) -> Self {
        let stream = TokioIo::new(stream);

        let (sender, connection) = match version {
            Version::Http1 => {
                let (sender, connection) = http1::handshake(stream).await.unwrap();
                (Sender::Http1(sender), tokio::spawn(connection))
            }
            Version::Http2 => {
                let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
                (Sender::Http2(sender), tokio::spawn(connection))
            }
        };
        Self { sender, connection }
    }

    pub(crate) async fn call(&mut self) -> Answer {
        self.get("/").await.unwrap()
    }

    pub(crate) async fn get(&mut self, path: &str) -> hyper::Result<Answer> {
        let request = Request::builder().header("host", "web");
        let response = match &mut self.sender {
            Sender::Http1(sender) => {
                sender.ready().await?;
                sender
                    .send_request(request.uri(path).body(Full::default()).unwrap())
                    .await?
            }
            Sender::Http2(sender) => {
                let request = request.uri(format!("http://web{path}"));
                sender
                    .send_request(request.body(Full::default()).unwrap())
                    .await?
            }
        };

        let (head, body) = response.into_parts();
        let body = body.collect().await?.to_bytes();
        let mut words = str::from_utf8(&body).unwrap().split(' ').map(str::to_owned);
        let mut word = || words.next().unwrap_or_default();

        Ok(Answer {
            status: head.status.as_u16(),
            server: word(),
            connection: word(),
            headers: word(),
            says_close: head
                .headers
                .get("connection")
                .is_some_and(|value| value == "close"),
        })
    }
}
