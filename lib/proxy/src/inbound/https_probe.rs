//! Probes and hooks with the scheme HTTPS, on connections that the policies or rate limits refuse.
//!
//! The kubelet checks no certificate. So the sidecar ends its TLS, reads the request, and sends it to the
//! application in TLS of its own. The caller gets only the status.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use http::StatusCode;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{DigitallySignedStruct, Error, ServerConfig, SignatureScheme, version};
use tombolo_daemon::connection_limit::source_of;
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::ReadAhead;

use super::probe::{self, Scheme};
use super::{HELLO_TIMEOUT, Inbound};
use crate::codec::Version;
use crate::codec::h1::body::BodyDecoder;
use crate::codec::h1::connection::{Reader, Writer, join, split};
use crate::codec::h1::head::Connection;
use crate::codec::message::{Frame, RequestHead, ResponseHead};
use crate::stream::of_tls;
use crate::telemetry::End;
use crate::transport::host_tls::{Configs, client_builder};

/// The kubelet reads so many bytes of a body. A hook lasts until then.
const BODY_MAX: usize = 10 * 1024;

/// The only request of a connection.
struct ProbeRequest {
    head: RequestHead,
    connection: Connection,
    reader: Reader,
    writer: Writer,
}

/// Accepts what the kubelet would. The connection does not leave the pod.
#[derive(Debug)]
struct AnyCertificate;

/// Answers one probe. None if the caller sends something else.
pub(super) async fn serve(inbound: &Inbound, stream: Stream, client: SocketAddr) -> Option<End> {
    let unidentified = inbound.unidentified.admit(source_of(client.ip())).ok()?;
    let request = timeout(HELLO_TIMEOUT, read_probe(inbound, stream)).await.ok()??;
    drop(unidentified);

    Some(match answer(inbound, request, client).await {
        Ok(()) => End::Completed,
        Err(error) => End::ResetByLocal(error.to_string()),
    })
}

async fn read_probe(inbound: &Inbound, stream: Stream) -> Option<ProbeRequest> {
    let certs = Arc::clone(inbound.upstream().process.identity.certs());
    let mut config = ServerConfig::builder_with_provider(default_provider().into())
        .with_protocol_versions(&[&version::TLS13])
        .ok()?
        .with_no_client_auth()
        .with_cert_resolver(certs);
    config.send_tls13_tickets = 0;

    let handshake = TlsAcceptor::from(Arc::new(config)).accept(ReadAhead::new(stream));
    let (mut reader, writer) = split(of_tls(handshake.await.ok()?));
    let (mut head, mut connection) = reader.request().await.ok()??;

    probe::kind(&head, Version::Http1, Scheme::Https, &inbound.application.probes)?;
    probe::remove_overrides(&mut head);
    if let Some(policy) = inbound.policy() {
        policy.remove_forgeries(&mut head);
    }
    connection.keeps_alive = false;

    Some(ProbeRequest {
        head,
        connection,
        reader,
        writer,
    })
}

/// The kubelet has the time limit, and closes its connection then.
async fn answer(inbound: &Inbound, mut request: ProbeRequest, client: SocketAddr) -> io::Result<()> {
    let status = tokio::select! {
        status = status(inbound, request.head, client) => status,
        ended = request.reader.ended() => return ended,
    };
    let status = status.unwrap_or_else(|error| {
        tracing::debug!(%error, "the application has not answered an HTTPS probe");
        StatusCode::BAD_GATEWAY.as_u16()
    });

    request
        .writer
        .response(&probe::status_only(status).head, request.connection);
    request.writer.end().await?;
    join(request.reader, request.writer).0.reset_on_drop(false)
}

/// The application's status, after its redirects.
async fn status(inbound: &Inbound, mut head: RequestHead, client: SocketAddr) -> io::Result<u16> {
    let config = client_builder()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    let tls = Configs::of(&config);
    let name = inbound.application.address.ip().to_string();

    for _ in 0..probe::REQUESTS_MAX {
        let connected = inbound
            .connect(client)
            .await
            .map_err(|error| io::Error::other(error.detail))?;
        let (stream, _own) = connected.backend.into_stream()?;
        let response = send(&head, tls.connect(stream, &name, None).await?).await?;

        match probe::redirect(Scheme::Https, &head, &response) {
            Some(path) => head.path = path,
            None => return Ok(response.status),
        }
    }

    Ok(StatusCode::LOOP_DETECTED.as_u16())
}

async fn send(head: &RequestHead, stream: Stream) -> io::Result<ResponseHead> {
    stream.reset_on_drop(false)?;
    let (mut reader, mut writer) = split(stream);
    writer.request(head);
    writer.flush().await?;

    let (response, connection) = loop {
        let (response, connection) = reader.response(&head.method).await.map_err(io::Error::other)?;
        if response.status >= 200 {
            break (response, connection);
        }
    };

    let mut remaining = BodyDecoder::new(response.length, connection.is_chunked);
    let mut read = 0;
    while read < BODY_MAX
        && let Ok(Some(Frame::Data(data))) = reader.frame(&mut remaining).await
    {
        read += data.len();
    }

    if let Err(error) = writer.end().await {
        tracing::trace!(%error, "the application has closed the connection already");
    }
    Ok(response)
}

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        default_provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
