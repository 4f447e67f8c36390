//! The pods of `clusters/sample`: a service that speaks HTTP and gRPC and calls others, and a store.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::uri::PathAndQuery;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response, StatusCode, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tombolo_daemon::{Seams, download};
use tonic::Code;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

/// Longest request, and longest answer of a store, bytes.
const MESSAGE_MAX: u16 = 4_096;

/// A connection is closed if its client sends no complete request header in this time.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The only request to a store.
const VISIT: &[u8] = b"visit\r\n";

const GRPC: &str = "application/grpc";

/// The first field of a `HealthCheckResponse`.
const SERVING: u32 = 1;

/// What a pod does with each connection.
#[derive(Debug)]
pub(crate) struct Pod {
    pub(crate) greeting: Arc<str>,
    /// A service adds their answers to its own.
    pub(crate) callees: Vec<Callee>,
    /// Set in a store. It counts its calls.
    pub(crate) visits: Option<AtomicU64>,
}

/// A service that a pod calls.
#[derive(Debug)]
pub(crate) enum Callee {
    /// Each call has its own connection, so it follows a drain without a sidecar.
    Http(Uri),
    /// All calls share the channel.
    Grpc(Uri, Channel),
    Store(Uri),
}

impl Pod {
    /// A service that calls no other.
    pub(crate) fn plain(greeting: Arc<str>) -> Self {
        Self {
            greeting,
            callees: Vec::new(),
            visits: None,
        }
    }

    pub(crate) async fn serve(self: Arc<Self>, mut stream: TcpStream) -> Result<()> {
        let Some(visits) = &self.visits else {
            let answer = service_fn(move |request| Arc::clone(&self).answer(request));
            let mut server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            server
                .http1()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_TIMEOUT);
            let served = server.serve_connection(TokioIo::new(stream), answer).await;
            return served.map_err(|error| anyhow!(error));
        };

        // The kubelet's probe sends nothing.
        if stream.read(&mut [0; VISIT.len()]).await? > 0 {
            let visit = visits.fetch_add(1, Ordering::Relaxed) + 1;
            stream
                .write_all(format!("{}: visit {visit}", self.greeting).as_bytes())
                .await?;
        }
        Ok(())
    }

    async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<BoxBody<Bytes, Infallible>>> {
        let (head, body) = request.into_parts();
        Limited::new(body, MESSAGE_MAX.into())
            .collect()
            .await
            .map_err(|error| anyhow!(error))?;

        let page = match head.uri.path() {
            "/grpc.health.v1.Health/Check" => return grpc_response(Ok(SERVING.encode_to_vec())),
            "/ready" => Ok(self.greeting.to_string()),
            _ => self.page().await,
        };
        if head.headers.get(CONTENT_TYPE).is_some_and(|value| value == GRPC) {
            return grpc_response(page.map(|page| page.encode_to_vec()));
        }

        let status = if page.is_ok() {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        let text = page.unwrap_or_else(|error| format!("{error:#}"));
        Ok(Response::builder()
            .status(status)
            .body(Full::from(format!("{text}\n")).boxed())?)
    }

    /// The greeting, and below it the indented answers of the callees.
    async fn page(&self) -> Result<String> {
        let mut page = self.greeting.to_string();
        for callee in &self.callees {
            page += &format!("\n{}", callee.call().await?).replace('\n', "\n  ");
        }
        Ok(page)
    }
}

fn grpc_response(message: Result<Vec<u8>>) -> Result<Response<BoxBody<Bytes, Infallible>>> {
    let (frame, status) = match message {
        Ok(message) => (
            [&[0][..], &u32::try_from(message.len())?.to_be_bytes(), &message].concat(),
            Code::Ok,
        ),
        Err(error) => {
            tracing::warn!(%error, "a call has failed");
            (Vec::new(), Code::Unavailable)
        }
    };

    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from(i32::from(status)));
    let body = Full::from(frame).with_trailers(std::future::ready(Some(Ok(trailers))));
    Ok(Response::builder()
        .header(CONTENT_TYPE, GRPC)
        .body(body.boxed())?)
}

impl Callee {
    /// The scheme of `url` names the protocol: `grpc`, `tcp` for a store, or else HTTP.
    pub(crate) fn new(url: Uri) -> Result<Self> {
        Ok(match url.scheme_str() {
            Some("grpc") => {
                let channel = Channel::from_shared(format!("http://{}", authority(&url)?))?.connect_lazy();
                Self::Grpc(url, channel)
            }
            Some("tcp") => Self::Store(url),
            _ => Self::Http(url),
        })
    }

    pub(crate) async fn call(&self) -> Result<String> {
        let (Self::Http(url) | Self::Grpc(url, _) | Self::Store(url)) = self;
        let answer = download::in_time(self.ask()).await;
        let answer = answer.map_err(|reason| anyhow!("cannot call {url}: {reason}"))?;
        Ok(answer.trim_end().to_owned())
    }

    async fn ask(&self) -> Result<String, download::Failure> {
        match self {
            Self::Http(url) => download::document(url.clone(), None, &Seams::host()).await,
            Self::Grpc(_, channel) => {
                let mut client = tonic::client::Grpc::new(channel.clone());
                client.ready().await?;
                let method = PathAndQuery::from_static("/sample.Sample/Get");
                let answer = client
                    .unary(tonic::Request::new(()), method, ProstCodec::default())
                    .await?;
                Ok(answer.into_inner())
            }
            Self::Store(url) => {
                let mut stream = TcpStream::connect(authority(url)?).await?;
                stream.write_all(VISIT).await?;

                let mut answer = String::new();
                match stream
                    .take(MESSAGE_MAX.into())
                    .read_to_string(&mut answer)
                    .await?
                {
                    0 => Err("the store has closed the connection".into()),
                    _ => Ok(answer),
                }
            }
        }
    }
}

fn authority(url: &Uri) -> Result<&str> {
    Ok(url
        .authority()
        .with_context(|| format!("{url} names no host"))?
        .as_str())
}
