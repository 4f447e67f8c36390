//! Detects from a connection's first bytes what the caller speaks.
//!
//! Some protocols let the server speak first (MySQL, SMTP, SSH). Their clients send nothing, so a silent client gets its backend after
//! [`SILENCE`]. The side that speaks first then decides.

mod first_bytes;
mod guess;

use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tombolo_clusterset::ServicePort;
use tombolo_clusterset::endpoint::Protocol;
use tombolo_daemon::seam::clock::at;
use tombolo_daemon::seam::net::Stream;

use self::first_bytes::{FirstBytes, Replayed};
pub use self::guess::{Guess, guess};
use crate::client::Client;
use crate::connect::Backend;
use crate::copy::as_stream;
use crate::flow::FlowError;
use crate::http::Version;
use crate::http::external::hosts::Hosts;
use crate::proxy::Proxy;
use crate::route::{Address, Application, Destination};

/// How long a server that speaks first waits for a client that says nothing. A client that speaks first does so at once.
const SILENCE: Duration = Duration::from_millis(10);

/// How long to wait for a busy sidecar's first bytes if the server is unlikely to speak first.
const PATIENCE: Duration = Duration::from_millis(250);

/// How long to wait for a caller that must begin a handshake.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// What a caller speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detected {
    /// The mTLS of sidecars.
    Mtls,
    /// HTTP requests.
    Http(Version),
    /// Anything else. This includes TLS that is meant for the application.
    Other,
    /// The caller has sent nothing yet.
    Silent,
    /// The caller will send nothing. It may only have checked the port.
    Nothing,
}

/// What is to be detected.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    pub(crate) mtls: bool,
    pub(crate) http: bool,
    /// The client certainly speaks first, so its first bytes are awaited.
    pub(crate) waits: bool,
    /// Everything counts as a request that a server could read as one.
    pub(crate) expects_http: bool,
    /// Only HTTP requests to these hosts count.
    pub(crate) hosts: Option<Hosts>,
}

impl Wanted {
    /// What matters for a flow of this process to `destination`.
    fn of(proxy: &Proxy, destination: &Destination) -> Option<Self> {
        match destination {
            Destination::Application(application) => Some(Self {
                mtls: true,
                http: proxy.services.is_some(),
                expects_http: (application.requests.terms(proxy)).is_some_and(|terms| terms.expects_http),
                ..Self::default()
            }),
            Destination::Address(Address { to, sidecar: None }) => Some(Self {
                http: true,
                hosts: Some(Hosts::new(proxy, *to)?),
                ..Self::default()
            }),
            Destination::Import { scope, target, .. }
                if proxy.services.is_some() && target.endpoint.is_none() =>
            {
                let snapshot = proxy.snapshots.current()?;
                let import = snapshot.service(*scope, &target.service)?;
                let declared = declared(import.port(Protocol::Tcp, target.port)?);
                (declared != Declared::Other).then_some(Self {
                    http: true,
                    waits: declared == Declared::Http,
                    expects_http: declared == Declared::Http,
                    ..Self::default()
                })
            }
            Destination::Import { .. }
            | Destination::Export(_)
            | Destination::Relayed(..)
            | Destination::Address(_) => None,
        }
    }
}

/// Detects what the caller of a flow speaks.
pub(crate) async fn protocol(
    proxy: &Proxy,
    client: Client,
    destination: &Destination,
) -> Result<(Client, Detected), FlowError> {
    match (client, destination) {
        (Client::Connection { stream, address }, destination) => {
            let Some(wanted) = Wanted::of(proxy, destination) else {
                return Ok((Client::Connection { stream, address }, Detected::Other));
            };
            // Without mTLS, only HTTP requests get an answer. All others are refused by the handshake.
            let only_mtls = matches!(destination, Destination::Application(app) if !app.accepts_plain_text());
            let silence = match only_mtls {
                true => Some(HELLO_TIMEOUT),
                false => (!wanted.waits).then_some(SILENCE),
            };
            let silence = silence.map(|silence| proxy.seams.clock.now() + silence);
            let mut first = FirstBytes::new(wanted);
            let mut stream = stream;
            let detected = first.read(&mut stream, at(silence)).await;
            let detected = detected.map_err(|_| FlowError::Abandoned)?;
            let stream = first.put_back(stream);
            let detected = match detected {
                Detected::Other | Detected::Silent | Detected::Nothing if only_mtls => Detected::Mtls,
                detected => detected,
            };
            Ok((Client::Connection { stream, address }, detected))
        }
        (client, _) => Ok((client, Detected::Other)),
    }
}

/// Detects what a caller speaks within its mTLS connection. `is_refused`: the application has refused the connection, so it will not speak
/// first.
pub(crate) async fn within_mtls(
    proxy: &Proxy,
    client: Client,
    destination: &Destination,
    is_refused: bool,
) -> Result<(Client, Detected), FlowError> {
    let Client::Connection { mut stream, address } = client else {
        return Ok((client, Detected::Other));
    };
    let wanted = Wanted {
        mtls: false,
        ..Wanted::of(proxy, destination).unwrap_or_default()
    };
    let silence = if is_refused || wanted.expects_http {
        PATIENCE
    } else {
        SILENCE
    };
    let silence = at(Some(proxy.seams.clock.now() + silence));
    let mut first = FirstBytes::new(wanted);
    let detected = first.read(&mut stream, silence).await;
    let detected = detected.map_err(|_| FlowError::Abandoned)?;
    let stream = first.put_back(stream);
    Ok((Client::Connection { stream, address }, detected))
}

/// What a client of `application` speaks whom no rule allows to open the connection. Its identity or its requests may still be allowed, so
/// a silent client gets time for them. A client that only checks the port is [`FlowError::Abandoned`].
pub(crate) async fn first_words(
    proxy: &Proxy,
    client: Client,
    application: &Arc<Application>,
) -> Result<(Client, Detected), FlowError> {
    let Client::Connection { mut stream, address } = client else {
        return Ok((client, Detected::Other));
    };
    let destination = Destination::Application(Arc::clone(application));
    let Some(wanted) = Wanted::of(proxy, &destination) else {
        return Ok((Client::Connection { stream, address }, Detected::Other));
    };
    let mut first = FirstBytes::new(wanted);
    let silence = at(Some(proxy.seams.clock.now() + HELLO_TIMEOUT));
    let detected = first.read(&mut stream, silence).await;
    let detected = detected.map_err(|_| FlowError::Abandoned)?;
    if detected == Detected::Nothing {
        return Err(FlowError::Abandoned);
    }
    let stream = first.put_back(stream);
    Ok((Client::Connection { stream, address }, detected))
}

/// Waits until client or backend speaks. Returns what the client speaks; [`Detected::Other`] if the backend was first.
pub(crate) async fn first_speaker(
    proxy: &Proxy,
    client: Client,
    mut backend: Backend,
    destination: &Destination,
) -> Result<(Client, Backend, Detected), FlowError> {
    let Client::Connection { mut stream, address } = client else {
        return Ok((client, backend, Detected::Other));
    };
    let mut first = FirstBytes::new(Wanted::of(proxy, destination).unwrap_or_default());
    let mut greeting = bytes::BytesMut::with_capacity(GREETING_MAX);
    let greets = async {
        match &mut backend {
            Backend::Connection { stream, .. } => stream.read_buf(&mut greeting).await,
            Backend::Flow(flow) => flow.read_buf(&mut greeting).await,
            Backend::Datagrams(_) => Ok(0),
        }
    };
    let detected = tokio::select! {
        detected = first.read(&mut stream, std::future::pending()) => detected,
        spoken = greets => spoken.map(|_| Detected::Other),
    };
    let detected = match detected.map_err(|_| FlowError::Abandoned)? {
        Detected::Nothing => Detected::Other,
        detected => detected,
    };
    let replayed = |stream| Stream::Other(Box::new(Replayed::new(greeting.clone(), stream)));
    let backend = match backend {
        Backend::Connection { stream, own } if !greeting.is_empty() => Backend::Connection {
            stream: replayed(stream),
            own,
        },
        Backend::Flow(flow) if !greeting.is_empty() => Backend::Connection {
            stream: replayed(as_stream(flow)),
            own: None,
        },
        backend => backend,
    };
    let client = Client::Connection {
        stream: first.put_back(stream),
        address,
    };
    Ok((client, backend, detected))
}

/// Size of the read for the first words of a server.
const GREETING_MAX: usize = 4096;

/// What the Service says about a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Declared {
    Http,
    Other,
    Unknown,
}

/// Reads `appProtocol`, or else the beginning of the port's name, as Istio and Gateway API do.
pub(crate) fn declared(port: &ServicePort) -> Declared {
    let word = match port.app_protocol.as_str() {
        "" => port.name.split('-').next().unwrap_or_default(),
        declared => declared,
    };
    match word.to_ascii_lowercase().as_str() {
        "http" | "http2" | "grpc" | "kubernetes.io/h2c" | "kubernetes.io/ws" => Declared::Http,
        "tcp" | "tls" | "https" | "kubernetes.io/wss" | "linkerd.io/opaque" | "linkerd.io/tcp" | "mongo"
        | "mysql" | "redis" | "postgres" | "postgresql" => Declared::Other,
        _ => Declared::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_tells_its_protocol() {
        let port = |name: &str, app_protocol: &str| ServicePort {
            name: name.to_owned(),
            protocol: Protocol::Tcp,
            port: 80,
            app_protocol: app_protocol.to_owned(),
        };
        let table = [
            ("http", "", Declared::Http),
            ("grpc-web", "", Declared::Http),
            ("tcp-db", "", Declared::Other),
            ("web", "", Declared::Unknown),
            ("", "", Declared::Unknown),
            ("tcp", "http", Declared::Http),
            ("http", "kubernetes.io/wss", Declared::Other),
        ];
        for (name, app_protocol, expected) in table {
            assert_eq!(
                declared(&port(name, app_protocol)),
                expected,
                "{name} {app_protocol}"
            );
        }
    }
}
