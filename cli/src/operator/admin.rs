//! HTTP client for the admin servers of gateways, sidecars and other processes, on this machine or in pods.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::Response;
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::model::name::excerpt;
use tombolo_install::shell::admin;
use tombolo_install::shell::cluster::Cluster;

/// Timeout of one request on this machine. A ready role answers within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a large answer, or one through an API server.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest response body to read, bytes. The process `mesh` has up to 50,000 calls with 400 bytes each.
const MAX_BODY: usize = 32 << 20;

/// Where an admin server listens.
#[derive(Debug, Clone)]
pub(crate) enum Admin {
    Address(SocketAddr),
    Socket(PathBuf),
    Pod {
        cluster: Box<Cluster>,
        namespace: Namespace,
        name: String,
        port: u16,
    },
}

impl Admin {
    /// The admin server at `port` of a pod.
    pub(crate) fn pod(cluster: &Cluster, namespace: &Namespace, name: &str, port: u16) -> Self {
        Self::Pod {
            cluster: Box::new(cluster.clone()),
            namespace: namespace.clone(),
            name: name.to_owned(),
            port,
        }
    }

    /// The JSON at `path`.
    pub(crate) async fn json<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        Ok(serde_json::from_slice(&self.bytes(path).await?)?)
    }

    /// The body at `path`.
    pub(crate) async fn bytes(&self, path: &str) -> Result<Bytes> {
        let (status, body) = self.answer(path).await?;
        ensure!(status != 404, "it is too old for this command; upgrade it");
        ensure!(
            status == 200,
            "it answers {status}: {}",
            excerpt(String::from_utf8_lossy(&body).trim())
        );
        Ok(body)
    }

    /// Status and body at `path`.
    pub(crate) async fn answer(&self, path: &str) -> Result<(u16, Bytes)> {
        self.get(path, REPORT_TIMEOUT).await
    }

    async fn get(&self, path: &str, limit: Duration) -> Result<(u16, Bytes)> {
        let answer = timeout(limit, async { read(self.open(path).await?).await }).await;
        answer.map_err(|_| anyhow!("there was no answer within {} s", limit.as_secs()))?
    }

    /// Sends a GET. The body of the response is not read yet.
    pub(crate) async fn open(&self, path: &str) -> Result<Response<Incoming>> {
        match self {
            Self::Address(address) => send(TcpStream::connect(address).await?, path).await,
            Self::Socket(socket) => send(tombolo_daemon::uds::connect(socket).await?, path).await,
            Self::Pod {
                cluster,
                namespace,
                name,
                port,
            } => send(admin::connect(cluster, namespace, name, *port).await?, path).await,
        }
    }
}

/// Status and body of a response.
pub(crate) async fn read(response: Response<Incoming>) -> Result<(u16, Bytes)> {
    let status = response.status().as_u16();
    let body = Limited::new(response.into_body(), MAX_BODY).collect().await;
    Ok((status, body.map_err(anyhow::Error::from_boxed)?.to_bytes()))
}

async fn send(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    path: &str,
) -> Result<Response<Incoming>> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // It ends with the response. If it fails, so does the response.
    tokio::spawn(connection);
    let request = hyper::Request::get(path)
        .header("host", "localhost")
        .body(Empty::<Bytes>::new())?;
    Ok(sender.send_request(request).await?)
}

/// Whether `/readyz` returns 200. Otherwise the reason in one line.
pub(crate) async fn is_ready(admin: SocketAddr) -> Result<(), String> {
    match get(admin, "/readyz").await? {
        (200, _) => Ok(()),
        (_, body) => Err(body.split_whitespace().collect::<Vec<_>>().join(" ")),
    }
}

/// Sends a GET to the admin address. Returns status and body.
pub(crate) async fn get(admin: SocketAddr, path: &str) -> Result<(u16, String), String> {
    let answer = Admin::Address(admin).get(path, ANSWER_TIMEOUT).await;
    let (status, body) = answer.map_err(|error| format!("{admin}: {error}"))?;
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}
