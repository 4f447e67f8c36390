//! Finds the way of a new connection.
//!
//! A silent client may wait for its server, or be late. So it gets the way of a call without a name, but
//! nothing is final until one side speaks. If that is the client, its first bytes decide anew.

use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use tokio::time::sleep;
use tombolo_clusterset::mesh::egress::EgressProtocol;
use tombolo_daemon::seam::net::Stream;
use tombolo_traffic::egress::{Attention, Call, Evidence, Names, Way};

use super::path::Path;
use super::watch::Watch;
use super::{Outside, is_inside};
use crate::codec::Version;
use crate::flow;
use crate::flow::detect::{self, HELLO_TIMEOUT, Opening, PATIENCE, Protocol, SILENCE};
use crate::http::HEAD_TIMEOUT;
use crate::telemetry::{End, ErrorKind, FlowError, FlowRecord};
use crate::upstream::{Backend, BackendConnection};

/// How long a client may be late after a failure, if it may also wait for its server. Such a client learns of
/// the failure only then.
const LATE_CLIENT: Duration = Duration::from_secs(2);

/// How a connection goes on.
pub(in crate::outbound) enum Passage {
    /// Its bytes are copied.
    Bytes(Box<(Stream, Backend)>),
    /// This process serves its requests.
    Requests(Stream, Version),
    Ended(End),
}

/// A connection that entries or a mode concern.
pub(in crate::outbound) struct Connection<'c> {
    outside: Outside<'c>,
    client: SocketAddr,
    attention: Attention,
    /// The connection for a client that was silent, and its path.
    early: Option<(Path, Connecting<'c>)>,
}

type Connecting<'c> = MaybeDone<BoxFuture<'c, Result<BackendConnection, FlowError>>>;

impl<'c> Connection<'c> {
    /// None if it passes unread.
    pub(in crate::outbound) fn new(outside: Outside<'c>, client: SocketAddr) -> Option<Self> {
        let process = &outside.upstream.process;
        let policies = &process.policies()?.policies;
        let port = outside.to.port();

        // The port is checked first, because the search for the address is slower.
        Attention::of(policies, port, false)?;
        Some(Self {
            attention: Attention::of(policies, port, is_inside(process, outside.to))?,
            outside: Outside {
                opened: outside.upstream.first_recent_call(outside.to.ip()),
                ..outside
            },
            client,
            early: None,
        })
    }

    /// Reads as much of `stream` as its way needs. Steps are boxed, so that their memory is free while
    /// requests are watched.
    pub(in crate::outbound) async fn open(
        mut self,
        stream: Stream,
        record: &mut FlowRecord<'_>,
    ) -> Result<Passage, FlowError> {
        let nameless = Call::nameless(self.outside.to);
        if Box::pin(self.needs_no_name()).await? {
            return Box::pin(self.pass(&nameless, stream, record)).await;
        }

        let mut opening = Opening::new(stream, self.attention.names >= Names::Expected);
        let mut protocol = opening.read(sleep(silence(self.attention.names))).await?;
        if protocol == Protocol::Silent && self.attention.names >= Names::Expected {
            if Box::pin(self.outside.leads_inside()).await {
                self.attention.names = Names::Possible;
            } else if self.attention.names == Names::Gated {
                protocol = opening.read(sleep(HELLO_TIMEOUT)).await?;
            }
        }

        if protocol == Protocol::Silent {
            let speaks = Box::pin(self.await_speaker(&mut opening));
            match speaks.await? {
                Some(spoken) => protocol = spoken,
                None => return Box::pin(self.pass(&nameless, opening.into_stream(), record)).await,
            }
        }

        let name = opening.tls();
        let stream = opening.into_stream();

        match (protocol, &name) {
            (Protocol::Http(version), _) => self.watch_requests(stream, version, record).await,
            (Protocol::Nothing, _) => Box::pin(self.check_port(stream, record)).await,
            (_, None) => Box::pin(self.pass(&nameless, stream, record)).await,
            (_, Some(name)) => {
                let call = Call {
                    protocol: EgressProtocol::Tls,
                    name: name.as_deref(),
                    ..nameless
                };
                Box::pin(self.pass(&call, stream, record)).await
            }
        }
    }

    /// Whether the address alone gives the connection its entry.
    async fn needs_no_name(&mut self) -> Result<bool, FlowError> {
        if self.attention.names != Names::Optional {
            return Ok(false);
        }

        let compiled = self.outside.policies()?;
        let way = self
            .outside
            .way(&compiled.policies, &Call::nameless(self.outside.to))
            .await;
        Ok(matches!(way, Way::Listed(_) | Way::Inside))
    }

    /// Connects for a silent client, and waits until one side speaks. Returns what the client speaks. None:
    /// the server was first.
    async fn await_speaker(&mut self, opening: &mut Opening) -> Result<Option<Protocol>, FlowError> {
        let compiled = self.outside.policies()?;
        let call = Call::nameless(self.outside.to);
        let way = self.outside.way(&compiled.policies, &call).await;
        let path = self.outside.path(&compiled.policies, &call, &way);
        let patience = patience(self.attention.names, path.as_ref().err());

        let expects_client = self.attention.names >= Names::Expected;
        let mut failure = path.as_ref().err().cloned();
        self.early = path.ok().map(|path| {
            let connecting = self.outside.connect(path.clone(), self.client).boxed();
            (path, maybe_done(connecting))
        });

        let early = &mut self.early;
        let server_speaks = async {
            if let Some((_, connecting)) = early {
                match wait_for_greeting(connecting, expects_client).await {
                    Ok(()) => return,
                    Err(error) => failure = Some(error),
                }
            }

            *early = None;
            sleep(patience).await;
        };

        match (opening.read(server_speaks).await?, failure) {
            (Protocol::Silent, None) => Ok(None),
            (Protocol::Silent, Some(error)) => {
                if !expects_client {
                    self.outside.count(&compiled.policies, &call, &way);
                }
                Err(error)
            }
            (protocol, _) => Ok(Some(protocol)),
        }
    }

    /// Counts `call`, and connects it.
    async fn pass(
        &mut self,
        call: &Call<'_>,
        stream: Stream,
        record: &mut FlowRecord<'_>,
    ) -> Result<Passage, FlowError> {
        let compiled = self.outside.policies()?;
        let way = self.outside.way(&compiled.policies, call).await;
        self.outside.count(&compiled.policies, call, &way);

        let path = self.outside.path(&compiled.policies, call, &way)?;
        Ok(Passage::Bytes(Box::new((
            stream,
            self.connect(path, record).await?,
        ))))
    }

    /// The client has ended without a byte. Unless the server answers, it has only checked the port, and
    /// needs no entry.
    async fn check_port(
        &mut self,
        stream: Stream,
        record: &mut FlowRecord<'_>,
    ) -> Result<Passage, FlowError> {
        let compiled = self.outside.policies()?;
        let call = Call::nameless(self.outside.to);
        let way = self.outside.way(&compiled.policies, &call).await;

        let path = self.outside.path(&compiled.policies, &call, &way)?;
        let end = flow::relay(stream, self.connect(path, record).await?, record).await;
        if record.progress().is_some_and(|bytes| bytes > 0) {
            self.outside.count(&compiled.policies, &call, &way);
        }
        Ok(Passage::Ended(end))
    }

    /// Requests pass unchanged until one needs this process.
    async fn watch_requests(
        &mut self,
        stream: Stream,
        version: Version,
        record: &mut FlowRecord<'_>,
    ) -> Result<Passage, FlowError> {
        let mut watch = Watch::new(self.outside, stream, version);
        let path = match version {
            Version::Http1 => Box::pin(watch.first_path()).await?,
            Version::Http2 => Box::pin(self.path_of_http2()).await?,
        };
        let Some(path) = path else {
            record.carries_requests();
            return Ok(Passage::Requests(watch.into_stream(), version));
        };

        let backend = Box::pin(self.connect(path.clone(), record)).await?;
        Ok(match watch.relay(backend, &path, record).await {
            Some(end) => Passage::Ended(end),
            None => Passage::Requests(watch.into_stream(), version),
        })
    }

    /// All requests of an HTTP/2 connection must take the same path. None: one of them could need this
    /// process.
    async fn path_of_http2(&mut self) -> Result<Option<Path>, FlowError> {
        if self.attention.has_requests {
            return Ok(None);
        }

        let compiled = self.outside.policies()?;
        let call = Call::nameless(self.outside.to);
        match self.outside.way(&compiled.policies, &call).await {
            Way::Refused | Way::Uncertain(_) => Ok(None),
            Way::Unlisted if self.attention.has_effects => Ok(None),
            Way::Listed(listing) if self.attention.has_effects && listing.evidence == Evidence::Range => {
                Ok(None)
            }
            // Only a request makes TLS offer HTTP/2.
            Way::Listed(listing) if listing.entry.protocol == Some(EgressProtocol::Tls) => Ok(None),
            way => self.outside.path(&compiled.policies, &call, &way).map(Some),
        }
    }

    /// Uses the connection for a silent client if it fits.
    async fn connect(&mut self, path: Path, record: &mut FlowRecord<'_>) -> Result<Backend, FlowError> {
        let connected = match self.early.take().filter(|(early, _)| early.serves(&path)) {
            Some((_, MaybeDone::Done(connected))) => connected,
            Some((_, MaybeDone::Future(connecting))) => connecting.await,
            Some((_, MaybeDone::Gone)) | None => self.outside.connect(path, self.client).await,
        }?;

        let own = &self.outside.upstream.process.cluster;
        record.connected(connected.labels(own), connected.attempts);
        Ok(connected.backend)
    }
}

/// Resolves when the server has spoken first. `expects_client`: an end or a response of the server means only
/// that it has waited in vain.
async fn wait_for_greeting(connecting: &mut Connecting<'_>, expects_client: bool) -> Result<(), FlowError> {
    (&mut *connecting).await;
    let connected = match Pin::new(connecting).output_mut() {
        Some(Ok(connected)) => connected,
        Some(Err(error)) => return Err(error.clone()),
        None => return Err(FlowError::abandoned()),
    };

    let gone = |reason: &str| FlowError::new(ErrorKind::NotConnected, reason);
    let words = detect::greeting(&mut connected.backend)
        .await
        .map_err(|error| gone(&error.to_string()))?;
    match expects_client && (words.is_empty() || words.starts_with(b"HTTP/")) {
        true => Err(gone("the server has ended the connection of a silent client")),
        false => Ok(()),
    }
}

/// How long a client may be silent before a server is connected for it. At a gated port, it may then wait
/// longer.
fn silence(names: Names) -> Duration {
    match names {
        Names::Counted | Names::Optional | Names::Possible => SILENCE,
        Names::Expected | Names::Gated => PATIENCE,
    }
}

/// How long a silent client may still send a name after a call without one has failed, or was refused with
/// `refusal`.
fn patience(names: Names, refusal: Option<&FlowError>) -> Duration {
    match names {
        Names::Expected | Names::Gated => HEAD_TIMEOUT,
        Names::Optional | Names::Possible if refusal.is_some() => HELLO_TIMEOUT,
        Names::Possible => LATE_CLIENT,
        Names::Counted | Names::Optional => PATIENCE,
    }
}
