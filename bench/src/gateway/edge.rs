//! Requests of clients outside, with TLS 1.3. Each proxy matches a route by path and header, adds headers, and keeps connections to the
//! backend, which speaks HTTP/1.1.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use http::Request;
use serde_json::json;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::content::{Answer, RequestKind, path};
use super::load::{self, Client, Seen, run_clients};
use super::requests::cpu_row;
use super::tombolo::Clusterset;
use super::{BACKEND, CLIENTS, Field, proxies, serving};
use crate::bed::{Bed, Effort};
use crate::row::Row;

/// The connections of the clients that speak HTTP/2.
const CONNECTIONS: usize = 8;

/// Measures the edge.
pub(crate) fn run(bed: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let runtime = serving()?;
    let made = rcgen::generate_simple_self_signed(["backend".to_owned()])?;
    let (chain, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let both = bed.folder("edge-keys")?.join("both.pem");
    fs::write(&both, format!("{chain}{key}"))?;
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": { "namespace": "shop", "name": "backend" },
        "stringData": { "tls.crt": chain, "tls.key": key },
    });
    let gateway = include_str!("edge.yaml").replace("PORT", &BACKEND.port().to_string());
    let clusterset = Clusterset::start(bed)?;
    let mut all = [
        clusterset.edge(bed, &format!("{gateway}---\n{secret}\n"))?,
        proxies::envoy_at_edge(bed, &both)?,
        proxies::haproxy_at_edge(bed, &both)?,
    ];
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone())?;
    let config = ClientConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let [http1, http2] = ["http/1.1", "h2"].map(|protocol| {
        let mut config = config.clone();
        config.alpn_protocols = vec![protocol.into()];
        TlsConnector::from(Arc::new(config))
    });
    let field = &mut Field::new(&mut all, &runtime, effort);
    Ok(vec![
        cpu_row(
            field,
            ("HTTP/1.1 with TLS: CPU per request", 1.0),
            CLIENTS,
            |entry, clients, turn| {
                let http1 = &http1;
                load::calls_over(move || connect(http1, entry), clients, turn)
            },
        )?,
        cpu_row(
            field,
            ("HTTP/2 with TLS: CPU per request", 1.0),
            CLIENTS,
            |entry, clients, turn| calls(&http2, entry, clients, turn),
        )?,
    ])
}

async fn connect(tls: &TlsConnector, entry: SocketAddr) -> Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(entry).await?;
    stream.set_nodelay(true)?;
    Ok(tls.connect("backend".try_into()?, stream).await?)
}

/// A client whose requests share a connection with those of others.
struct Caller {
    sender: SendRequest<Bytes>,
    answer: Answer,
    tag: u64,
}

impl Client for Caller {
    async fn ask(&mut self) -> Result<()> {
        self.tag += 1;
        let uri = format!("https://backend{}", path(RequestKind::Call, self.tag));
        let request = Request::get(uri).header("x-bench", "1").body(())?;
        let answer = self
            .sender
            .clone()
            .ready()
            .await?
            .send_request(request, true)?
            .0
            .await?;
        ensure!(answer.status() == 200, "{}", answer.status());
        let (mut body, mut received) = (answer.into_body(), Vec::new());
        while let Some(part) = body.data().await.transpose()? {
            body.flow_control().release_capacity(part.len())?;
            received.extend_from_slice(&part);
        }
        ensure!(
            received == self.answer.body(self.tag),
            "the answer does not match the request"
        );
        Ok(())
    }
}

async fn calls(tls: &TlsConnector, entry: SocketAddr, clients: usize, turn: Duration) -> Result<Seen> {
    let mut senders = Vec::new();
    for _ in 0..CONNECTIONS {
        let (sender, connection) = h2::client::handshake(connect(tls, entry).await?).await?;
        tokio::spawn(connection);
        senders.push(sender);
    }
    run_clients(clients, turn, |number| {
        let mut caller = Caller {
            sender: senders[number as usize % CONNECTIONS].clone(),
            answer: Answer::new(),
            tag: number << 32,
        };
        async move { caller.ask().await.map(|()| caller) }
    })
    .await
}
