//! Detects from a connection's first bytes what the caller speaks.
//!
//! Some protocols let the server speak first (MySQL, SMTP, SSH). Their clients send nothing, so a silent client gets its backend after
//! [`SILENCE`]. The side that speaks first then decides.

mod first_bytes;
mod guess;
mod hosts;
pub(crate) mod known;

use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use tombolo_daemon::seam::clock::at;
use tombolo_daemon::seam::net::Stream;

use self::first_bytes::FirstBytes;
pub(crate) use self::first_bytes::{Expectation, Protocol};
pub(crate) use self::guess::{Guess, guess};
pub(crate) use self::hosts::Hosts;
use crate::process::Process;
use crate::stream::rewound;
use crate::telemetry::FlowError;
use crate::upstream::Backend;

/// How long protocol detection waits for the client's first bytes. Protocols in which the server sends first are delayed by this time.
pub(crate) const SILENCE: Duration = Duration::from_millis(10);

/// How long to wait for the first bytes of a busy client if the server is unlikely to speak first, or has refused the connection.
pub(crate) const PATIENCE: Duration = Duration::from_millis(250);

/// How long the client of a TLS port may take to begin its handshake.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// Size of the read for the first words of a server.
const GREETING_MAX: usize = 4096;

/// Detects what a client speaks. It counts as silent if it sends nothing for `silence`.
pub(crate) async fn protocol(
    process: &Process,
    mut stream: Stream,
    expectation: Expectation,
    silence: Option<Duration>,
) -> Result<(Stream, Protocol), FlowError> {
    let silence = at(silence.map(|silence| process.seams.clock.now() + silence));
    let mut first = FirstBytes::new(expectation);
    let protocol = first.read(&mut stream, silence).await;
    Ok((
        rewound(first.head, stream),
        protocol.map_err(|_| FlowError::abandoned())?,
    ))
}

/// How a client begins.
#[derive(Debug)]
pub(crate) struct Opening {
    /// It still has all bytes.
    pub(crate) stream: Stream,
    pub(crate) protocol: Protocol,
    pub(crate) is_tls: bool,
    pub(crate) server_name: Option<Box<str>>,
}

/// Like [`protocol`], but also reads the name in a TLS handshake.
pub(crate) async fn opening(
    process: &Process,
    mut stream: Stream,
    silence: Duration,
) -> Result<Opening, FlowError> {
    let mut first = FirstBytes::new(Expectation::default());
    let protocol = first
        .read(&mut stream, at(Some(process.seams.clock.now() + silence)))
        .await;
    Ok(Opening {
        protocol: protocol.map_err(|_| FlowError::abandoned())?,
        is_tls: matches!(guess(&first.head, false), Some(Guess::Tls | Guess::Mtls)),
        server_name: guess::server_name(&first.head),
        stream: rewound(first.head, stream),
    })
}

/// Reads the name that a client of a TLS port asks for. None if it speaks something else, or names no server.
pub(crate) async fn server_name(mut stream: Stream) -> Result<(Stream, Option<Box<str>>), FlowError> {
    let mut first = FirstBytes::new(Expectation::default());
    let read = first.read(&mut stream, tokio::time::sleep(HELLO_TIMEOUT)).await;
    read.map_err(|_| FlowError::abandoned())?;
    let name = guess::server_name(&first.head);
    Ok((rewound(first.head, stream), name))
}

/// Waits until client or backend speaks. Returns what the client speaks; [`Protocol::Other`] if the backend was first.
pub(crate) async fn first_speaker(
    mut client: Stream,
    mut backend: Backend,
    expectation: Expectation,
) -> Result<(Stream, Backend, Protocol), FlowError> {
    let mut first = FirstBytes::new(expectation);
    let mut greeting = BytesMut::with_capacity(GREETING_MAX);
    let greets = async {
        match &mut backend {
            Backend::Connection(stream, _) => stream.read_buf(&mut greeting).await,
            Backend::Flow(flow) => flow.read_buf(&mut greeting).await,
            Backend::Datagrams(_) => Ok(0),
        }
    };
    let protocol = tokio::select! {
        protocol = first.read(&mut client, std::future::pending()) => protocol,
        spoken = greets => spoken.map(|_| Protocol::Other),
    };
    let protocol = match protocol.map_err(|_| FlowError::abandoned())? {
        Protocol::Nothing => Protocol::Other,
        protocol => protocol,
    };
    if !greeting.is_empty() {
        let (stream, own) = backend.into_stream().map_err(|_| FlowError::abandoned())?;
        backend = Backend::Connection(rewound(greeting, stream), own);
    }
    Ok((rewound(first.head, client), backend, protocol))
}
