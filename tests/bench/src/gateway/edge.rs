//! Requests of clients outside, with TLS 1.3. Each proxy matches a route by path and header, adds headers, and keeps connections to the
//! backend, which speaks HTTP/1.1.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use http::Request;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use serde_json::json;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::contender::Contender;
use super::content::{Answer, RequestKind, path};
use super::load::{Client, caller_over, prepared, run_turn};
use super::tombolo::Clusterset;
use super::{BACKEND, CLIENTS, Field, proxies, serving};
use crate::bed::{Bed, Effort};
use crate::process::spent;
use crate::row::{Goal, Row};
use crate::samples::in_turns;

/// The connections of the clients that speak HTTP/2.
const CONNECTIONS: usize = 8;

/// Each turn is split into so many. The speed of a shared machine changes within a second, so only short turns compare well.
const PARTS: u32 = 10;

/// Measures the edge.
pub(crate) fn run(bed: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let runtime = serving()?;
    let site = Site::new()?;
    let both = bed.folder("edge-keys")?.join("both.pem");
    fs::write(&both, format!("{}{}", site.chain, site.key))?;
    let clusterset = Clusterset::start(bed)?;
    let mut all = [
        site.edge(bed, &clusterset)?,
        proxies::haproxy_at_edge(bed, &both)?,
        proxies::envoy_at_edge(bed, &both)?,
    ];
    let field = &Field::new(&mut all, &runtime, effort);
    Ok(vec![
        cpu_row(field, "HTTP/1.1 with TLS", |entry| site.http1_clients(entry))?,
        cpu_row(field, "HTTP/2 with TLS", |entry| site.http2_clients(entry))?,
        cpu_row(field, "a full TLS handshake each time", |entry| {
            std::future::ready(Ok(site.new_clients(entry)))
        })?,
    ])
}

/// The clients stay for all turns. Otherwise each figure would depend on the cost of handshakes.
fn cpu_row<C: Client, F: Future<Output = Result<Vec<C>>>>(
    field: &Field<'_>,
    work: &str,
    connect: impl Fn(SocketAddr) -> F,
) -> Result<Row> {
    let runtime = field.runtime;
    let effort = field.effort;
    let mut loads = Vec::new();
    for contender in field.contenders.iter() {
        let clients = runtime.block_on(connect(contender.entry));
        loads.push((contender, clients.context(contender.name)?));
    }
    let cpu = in_turns(
        &mut loads,
        effort.rounds * PARTS as usize,
        |(contender, clients)| {
            let before = contender.thread_times()?;
            let seen = runtime.block_on(run_turn(clients, effort.turn / PARTS));
            let requests = seen.context(contender.name)?.count();
            Ok(spent(&before, &contender.thread_times()?).as_secs_f64() * 1e6 / requests as f64)
        },
    )?;
    let figure = format!("{work}: CPU per request");
    Ok(field.row(&figure, "µs", Goal::at_most(1.0, "HAProxy"), &cpu, |us| *us))
}

/// A host with its certificate, and the settings of clients that trust it.
#[derive(Clone)]
pub(super) struct Site {
    chain: String,
    key: String,
    client: ClientConfig,
}

impl Site {
    pub(super) fn new() -> Result<Self> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = CertificateParams::new(["backend".to_owned()])?.self_signed(&key)?;
        let mut roots = RootCertStore::empty();
        roots.add(certificate.der().clone())?;
        Ok(Self {
            chain: certificate.pem(),
            key: key.serialize_pem(),
            client: ClientConfig::builder_with_provider(default_provider().into())
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots)
                .with_no_client_auth(),
        })
    }

    /// Starts an edge that serves the host.
    pub(super) fn edge(&self, bed: &Bed, clusterset: &Clusterset) -> Result<Contender> {
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": { "namespace": "shop", "name": "backend" },
            "stringData": { "tls.crt": self.chain, "tls.key": self.key },
        });
        let gateway = include_str!("edge.yaml").replace("PORT", &BACKEND.port().to_string());
        clusterset.edge(bed, &format!("{gateway}---\n{secret}\n"))
    }

    pub(super) async fn http1_clients(&self, entry: SocketAddr) -> Result<Vec<impl Client + use<>>> {
        prepared(CLIENTS, |number| async move {
            caller_over(self.connect(entry, "http/1.1").await?, number).await
        })
        .await
    }

    pub(super) async fn http2_clients(&self, entry: SocketAddr) -> Result<Vec<impl Client + use<>>> {
        let mut senders = Vec::new();
        for _ in 0..CONNECTIONS {
            let (sender, connection) = h2::client::handshake(self.connect(entry, "h2").await?).await?;
            tokio::spawn(connection);
            senders.push(sender);
        }
        prepared(CLIENTS, |number| {
            let mut caller = Caller {
                sender: senders[number as usize % CONNECTIONS].clone(),
                answer: Answer::new(),
                tag: number << 32,
            };
            async move { caller.ask().await.map(|()| caller) }
        })
        .await
    }

    fn new_clients(&self, entry: SocketAddr) -> Vec<NewClient> {
        let mut site = self.clone();
        site.client.resumption = Resumption::disabled();

        let client = |number: usize| NewClient {
            site: site.clone(),
            entry,
            number: number as u64,
        };
        (0..CONNECTIONS).map(client).collect()
    }

    async fn connect(&self, entry: SocketAddr, protocol: &str) -> Result<TlsStream<TcpStream>> {
        let mut config = self.client.clone();
        config.alpn_protocols = vec![protocol.into()];
        let stream = TcpStream::connect(entry).await?;
        stream.set_nodelay(true)?;
        let tls = TlsConnector::from(Arc::new(config));
        Ok(tls.connect("backend".try_into()?, stream).await?)
    }
}

/// A client that opens a connection for each request.
struct NewClient {
    site: Site,
    entry: SocketAddr,
    number: u64,
}

impl Client for NewClient {
    async fn ask(&mut self) -> Result<()> {
        let connection = self.site.connect(self.entry, "http/1.1").await?;
        caller_over(connection, self.number).await.map(drop)
    }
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
        let mut body = answer.into_body();
        let mut received = Vec::new();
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
