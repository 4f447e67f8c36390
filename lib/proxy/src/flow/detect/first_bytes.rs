//! Reads the first bytes of a client.

use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;
use tombolo_daemon::seam::net::Stream;

use super::guess::{Guess, guess, is_promising};
use super::hello::HANDSHAKE;
use crate::codec::Version;
use crate::codec::h1::head::{HEAD_MAX, Search, take_request};

/// How long to wait for the rest of what has begun like a known protocol.
const REST: Duration = Duration::from_secs(10);

/// How long to wait for the rest of what can also be a whole message of another protocol. Clients send a
/// first line in one piece.
const DOUBT: Duration = Duration::from_millis(200);

/// What a caller speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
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

/// What a caller may speak. HTTP always counts.
#[derive(Debug, Default)]
pub(crate) struct Expectation {
    pub(crate) mtls: bool,
    /// The TLS of other clients counts as mTLS too.
    pub(crate) any_tls: bool,
    /// Everything counts as a request that a server could read as one.
    pub(crate) expects_http: bool,
    /// No other protocol is likely, so the rest of a first line may take its time.
    pub(crate) is_patient: bool,
    /// HTTP/1 counts only if the whole head of the first request arrives, and is valid.
    pub(crate) needs_valid_head: bool,
}

/// The first bytes of a client.
#[derive(Debug)]
pub(super) struct FirstBytes {
    expectation: Expectation,
    pub(super) head: BytesMut,
    search: Search,
}

impl FirstBytes {
    pub(super) fn new(expectation: Expectation) -> Self {
        Self {
            expectation,
            head: BytesMut::new(),
            search: Search::default(),
        }
    }

    /// Reads until the bytes decide. If there is none when `silence` resolves, the client is silent.
    /// Cancel-safe.
    pub(super) async fn read(
        &mut self,
        stream: &mut Stream,
        silence: impl Future<Output = ()>,
    ) -> io::Result<Protocol> {
        let read = tokio::select! {
            biased;
            read = stream.read_buf(&mut self.head) => read?,
            () = pin!(silence) => return Ok(Protocol::Silent),
        };
        let mut is_over = read == 0;

        loop {
            if let Some(detected) = self.detect(is_over) {
                return Ok(detected);
            }

            let is_patient =
                self.expectation.is_patient || self.expectation.expects_http || is_promising(&self.head);
            let limit = if is_patient { REST } else { DOUBT };
            is_over = match timeout(limit, stream.read_buf(&mut self.head)).await {
                Ok(read) => read? == 0,
                Err(_) => true,
            };
        }
    }

    /// `is_over`: no further bytes will come in time.
    fn detect(&mut self, is_over: bool) -> Option<Protocol> {
        let guess = match guess(&self.head, self.expectation.expects_http) {
            None if is_over && self.head.is_empty() => return Some(Protocol::Nothing),
            // A pause in the first line must not hide a request.
            None if is_over && self.expectation.expects_http && self.head[0] != HANDSHAKE => Guess::Http1,
            None if is_over => Guess::Other,
            guess => guess?,
        };

        if guess == Guess::Http1 && self.expectation.needs_valid_head {
            match self.has_valid_head() {
                None if !is_over => return None,
                None | Some(false) => return Some(Protocol::Other),
                Some(true) => {}
            }
        }

        let Expectation { mtls, any_tls, .. } = self.expectation;
        Some(match guess {
            Guess::Mtls if mtls => Protocol::Mtls,
            Guess::Tls if mtls && any_tls => Protocol::Mtls,
            Guess::Http1 => Protocol::Http(Version::Http1),
            Guess::Http2 => Protocol::Http(Version::Http2),
            _ => Protocol::Other,
        })
    }

    /// None: more bytes are needed.
    fn has_valid_head(&mut self) -> Option<bool> {
        if !self.search.has_end(&self.head) && self.head.len() <= HEAD_MAX {
            return None;
        }

        match take_request(&mut self.head.clone(), &mut Search::default()) {
            Ok(request) => request.map(|_| true),
            Err(_) => Some(false),
        }
    }
}
