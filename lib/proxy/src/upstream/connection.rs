//! A connection to a backend, and one request over it.

mod driver;
mod probes;
mod turns;

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use h2::client::SendRequest;
use parking_lot::Mutex;
use tokio::sync::TryAcquireError;
use tombolo_traffic::retry::TryEnd;
use tombolo_tunnel::Gathered;

pub(crate) use self::driver::Http2Options;
use self::driver::{Driver, takes_requests};
pub(crate) use self::probes::Prober;
use self::probes::Probes;
use self::turns::{Turn, Turns};
use super::connect::{Backend, OwnConnection};
use super::counts::ConnectionPermit;
use super::retirement::{Retirement, Signs};
use super::route::Places;
use crate::codec::Version;
use crate::codec::body::{Body, Sink};
use crate::codec::h1::body::{BodyDecoder, Encoding};
use crate::codec::h1::connection::{HeadError, Reader, Writer, join, split};
use crate::codec::h2::body::Receiver;
use crate::codec::h2::settings;
use crate::codec::h2::{self as convert, of_h2};
use crate::codec::message::{Length, RequestHead, ResponseHead};

/// An HTTP/1 connection to a backend.
#[derive(Debug)]
pub(crate) struct Http1 {
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
    /// What remains of the current response.
    pub(crate) remaining: BodyDecoder,
    /// Whether another request may follow.
    pub(crate) keeps_alive: bool,
    /// How long the connection may wait for it, if the server has named its own limit.
    pub(crate) idle_max: Option<Duration>,
    pub(crate) terms: Terms,
    /// Marks the connection as one of this process while it lives.
    _own: Option<OwnConnection>,
    _open: Option<ConnectionPermit>,
}

/// A connection to a backend.
#[derive(Debug)]
pub(crate) enum Connection {
    Http1(Box<Http1>),
    Http2(Http2),
}

/// A handle of an HTTP/2 connection. The pool has one, and so has each request. The connection ends with the
/// last one.
#[derive(Debug)]
pub(crate) struct Http2 {
    sender: SendRequest<Bytes>,
    /// Counts the handles.
    handles: Arc<Mutex<SendRequest<Bytes>>>,
    turns: Arc<Turns>,
    prober: Arc<Prober>,
    /// That of this handle's request.
    turn: Option<Turn>,
    pub(crate) terms: Terms,
}

/// Which requests a connection may carry.
#[derive(Debug, Clone, Default)]
pub(crate) struct Terms {
    pub(crate) retirement: Retirement,
    /// The [`BackendClient`](super::backend_tls::BackendClient) that has opened the connection. 0: none.
    pub(crate) tls: u64,
    /// Those of the request that has opened the connection.
    pub(crate) places: Places,
    /// How many further requests. None: any number.
    pub(crate) allowance: Option<Arc<AtomicI64>>,
    /// Whether a sidecar or gateway at the other end reads them. Only such a proxy can say that a request was not processed.
    pub(crate) has_proxy: bool,
}

impl Terms {
    fn spend(&self) {
        if let Some(left) = &self.allowance {
            left.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn allow_more(&self) -> bool {
        (self.allowance.as_ref()).is_none_or(|left| left.load(Ordering::Relaxed) > 0)
    }
}

impl Http2 {
    /// A handle for another request.
    pub(crate) fn handle(&self) -> Self {
        Self {
            sender: self.sender.clone(),
            handles: Arc::clone(&self.handles),
            turns: Arc::clone(&self.turns),
            prober: Arc::clone(&self.prober),
            turn: None,
            terms: self.terms.clone(),
        }
    }

    pub(crate) fn prober(&self) -> &Arc<Prober> {
        &self.prober
    }

    /// Whether a further request would wait for the server's limit of streams.
    pub(crate) fn is_full(&self) -> bool {
        self.turns.is_full()
    }

    /// See [`Turns::is_stalled`].
    pub(crate) fn is_stalled(&self) -> bool {
        self.turns.is_stalled()
    }

    /// See [`Turns::server_limit`].
    pub(crate) async fn streams_max(&self) -> Option<usize> {
        self.turns.server_limit().await
    }

    /// False if the request must wait. On a closed connection it must not, and [`Self::send`] names the cause.
    pub(crate) fn take_turn(&mut self) -> bool {
        let taken = self.turns.take();
        let must_wait = matches!(taken, Err(TryAcquireError::NoPermits));
        self.turn = taken.ok();
        !must_wait
    }

    /// False if the request needs another connection. gRPC waits on a stalled one, as its clients do. Most other clients would
    /// open a second connection.
    pub(crate) async fn wait_for_turn(&mut self, head: &RequestHead) -> bool {
        self.turn = self.turns.wait(!head.is_grpc()).await;
        self.turn.is_some()
    }

    /// In the pool: the requests that the connection carries, or that wait for the server's limit of streams.
    pub(crate) fn requests(&self) -> usize {
        Arc::strong_count(&self.handles) - 1
    }

    /// In the pool: whether the connection takes further requests.
    pub(crate) fn is_open(&mut self) -> bool {
        self.terms.allow_more() && takes_requests(&mut self.sender)
    }

    /// See [`Connection::send`].
    async fn send(&mut self, head: &RequestHead) -> Result<(Sink<'_>, Response<'_>), SendError> {
        let Self { sender, terms, .. } = self;
        terms.spend();

        let request = convert::request(head).ok_or(SendError::Unsendable)?;

        poll_fn(|cx| sender.poll_ready(cx))
            .await
            .map_err(|error| SendError::NotProcessed(of_h2(error)))?;

        let is_whole = head.length == Length::Empty;
        let (response, stream) = sender
            .send_request(request, is_whole)
            .map_err(|error| SendError::NotProcessed(of_h2(error)))?;
        let sink = if is_whole {
            Sink::Closed
        } else {
            Sink::Http2(stream, None)
        };

        let signs = terms.retirement.signs.as_deref();
        signs.inspect(|signs| signs.on_request(tokio::time::Instant::now().into_std()));

        Ok((
            sink,
            Response::Http2 {
                response,
                body: None,
                signs: signs.map(Waiting),
            },
        ))
    }
}

/// The response to one request.
#[derive(Debug)]
pub(crate) enum Response<'u> {
    Http1 {
        reader: &'u mut Reader,
        remaining: &'u mut BodyDecoder,
        keeps_alive: &'u mut bool,
        idle_max: &'u mut Option<Duration>,
    },
    Http2 {
        response: h2::client::ResponseFuture,
        body: Option<h2::RecvStream>,
        signs: Option<Waiting<'u>>,
    },
}

/// Tells the signs of a connection when a request stops waiting for its response.
#[derive(Debug)]
pub(crate) struct Waiting<'u>(&'u Signs);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.on_wait_ended(|| tokio::time::Instant::now().into_std());
    }
}

/// A request could not be sent, or was not answered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    /// The backend certainly has not processed the request.
    #[error("the backend refused the request: {0}")]
    NotProcessed(#[source] io::Error),
    /// The connection failed before any byte of the response.
    #[error("the connection failed before the response: {0}")]
    Lost(#[source] io::Error),
    /// The connection failed within the head of the response.
    #[error("the connection failed within the response: {0}")]
    CutOff(#[source] io::Error),
    /// The response is not valid HTTP, or exceeds a limit.
    #[error("the response is not valid: {0}")]
    Invalid(#[source] io::Error),
    /// The request has a part that HTTP/2 cannot express.
    #[error("the request has no form in HTTP/2")]
    Unsendable,
    /// The backend has reset the HTTP/2 stream.
    #[error("the backend reset the request: {0}")]
    Reset(Reason),
}

impl SendError {
    /// `is_reused`: the connection was used before.
    pub(crate) fn outcome(&self, is_reused: bool) -> TryEnd {
        match self {
            Self::NotProcessed(_) => TryEnd::NotProcessed,
            Self::Lost(_) if is_reused => TryEnd::LostReused,
            Self::Lost(_) | Self::CutOff(_) | Self::Invalid(_) | Self::Unsendable | Self::Reset(_) => {
                TryEnd::Lost
            }
        }
    }

    /// Only two errors prove that the server has not processed the request (RFC 9113 §8.7).
    fn of_h2(error: h2::Error) -> Self {
        match error.reason().filter(|_| error.is_remote()) {
            Some(Reason::REFUSED_STREAM) if error.is_reset() => Self::NotProcessed(of_h2(error)),
            Some(Reason::NO_ERROR) if error.is_go_away() => Self::NotProcessed(of_h2(error)),
            Some(code) if error.is_reset() => Self::Reset(code),
            _ => Self::Lost(of_h2(error)),
        }
    }
}

impl Connection {
    /// A connection over which requests can be sent.
    pub(crate) async fn new(
        backend: Backend,
        version: Version,
        open: Option<ConnectionPermit>,
        terms: Terms,
        options: Http2Options,
    ) -> io::Result<Self> {
        let (stream, own) = backend.into_stream()?;
        if version == Version::Http1 {
            let (reader, writer) = split(stream);
            return Ok(Self::Http1(Box::new(Http1 {
                reader,
                writer,
                remaining: BodyDecoder::Nothing,
                keeps_alive: true,
                idle_max: None,
                terms,
                _own: own,
                _open: open,
            })));
        }

        let gathered = Gathered::new(stream);
        let handshake = settings::client(options.window).handshake(gathered.clone());
        let (sender, mut connection) = gathered.drive(handshake).await.map_err(of_h2)?;
        let handles = Arc::new(Mutex::new(sender.clone()));
        let turns = Turns::new();
        let (prober, probes) = Probes::new(terms.has_proxy.then(|| connection.ping_pong()).flatten());

        let driver = Driver {
            connection,
            turns: Arc::clone(&turns),
            handles: Arc::downgrade(&handles),
            probes,
            options,
        };
        tokio::spawn(async move {
            let _while_open = (own, open);
            driver.run(gathered).await;
        });

        Ok(Self::Http2(Http2 {
            sender,
            handles,
            turns,
            prober: Arc::new(prober),
            turn: None,
            terms,
        }))
    }

    pub(crate) fn terms(&self) -> &Terms {
        match self {
            Self::Http1(connection) => &connection.terms,
            Self::Http2(connection) => &connection.terms,
        }
    }

    /// Cancels the request. An HTTP/2 stream is reset when it is dropped.
    pub(crate) fn reset(self) {
        if let Self::Http1(connection) = self {
            join(connection.reader, connection.writer).0.abort();
        }
    }

    /// Sends the head of a request. Returns where its body goes and where the response comes from.
    pub(crate) async fn send(&mut self, head: &RequestHead) -> Result<(Sink<'_>, Response<'_>), SendError> {
        match self {
            Self::Http1(connection) => connection.send(head).await,
            Self::Http2(connection) => connection.send(head).await,
        }
    }
}

impl Http1 {
    /// Whether the connection is free for another request.
    pub(crate) fn can_serve_another(&self) -> bool {
        self.terms.allow_more()
            && self.keeps_alive
            && self.remaining == BodyDecoder::Nothing
            && !self.reader.has_begun()
    }

    /// Whether the server has neither ended the waiting connection nor sent anything.
    pub(crate) fn is_quiet(&mut self) -> bool {
        self.reader.is_quiet(&mut Context::from_waker(Waker::noop()))
    }

    /// See [`Connection::send`].
    async fn send(&mut self, head: &RequestHead) -> Result<(Sink<'_>, Response<'_>), SendError> {
        self.terms.spend();

        let Self {
            reader,
            writer,
            remaining,
            keeps_alive,
            idle_max,
            ..
        } = self;
        writer.request(head);
        if head.length == Length::Empty || head.expects_continue || head.upgrade.is_some() {
            writer.flush().await.map_err(SendError::Lost)?;
        }

        let encoding = match head.length {
            Length::Unknown => Encoding::Chunked,
            Length::Known(_) | Length::Empty => Encoding::Plain,
        };
        let answer = Response::Http1 {
            reader,
            remaining,
            keeps_alive,
            idle_max,
        };

        Ok((Sink::Http1 { writer, encoding }, answer))
    }
}

impl<'u> Response<'u> {
    /// The next head of the response to `request`. Informational heads come first.
    pub(crate) async fn head(&mut self, request: &RequestHead) -> Result<ResponseHead, SendError> {
        match self {
            Self::Http1 {
                reader,
                remaining,
                keeps_alive,
                idle_max,
            } => {
                let read = reader.response(&request.method).await;
                let (head, connection) = read.map_err(|error| match error {
                    HeadError::Connection(error) if !reader.has_begun() => SendError::Lost(error),
                    HeadError::Connection(error) => SendError::CutOff(error),
                    HeadError::Malformed(error) => SendError::Invalid(io::Error::other(error)),
                })?;
                **remaining = BodyDecoder::new(head.length, connection.is_chunked);
                if !head.is_informational() {
                    **keeps_alive = connection.keeps_alive && !request.lacks_host();
                    **idle_max = head.headers.get("keep-alive").and_then(safe_idle_time);
                }

                Ok(head)
            }
            Self::Http2 {
                response,
                body,
                signs,
            } => {
                let informational = poll_fn(|cx| match response.poll_informational(cx) {
                    Poll::Ready(Some(Ok(early))) => Poll::Ready(Ok(Some(early))),
                    _ => match Pin::new(&mut *response).poll(cx) {
                        Poll::Ready(Ok(whole)) => {
                            let (parts, stream) = whole.into_parts();
                            *body = Some(stream);
                            Poll::Ready(Ok(Some(http::Response::from_parts(parts, ()))))
                        }
                        Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
                        Poll::Pending => Poll::Pending,
                    },
                });
                let answer = informational.await;
                signs.as_ref().inspect(|waiting| waiting.0.on_response());

                match answer {
                    Ok(Some(head)) => {
                        let is_over = body.as_ref().is_some_and(h2::RecvStream::is_end_stream);
                        Ok(convert::response_head(&head, is_over))
                    }
                    Ok(None) => Err(SendError::Lost(io::ErrorKind::UnexpectedEof.into())),
                    Err(error) => Err(SendError::of_h2(error)),
                }
            }
        }
    }

    /// Whether the server's connection lives on after the response.
    pub(crate) fn keeps_alive(&self) -> bool {
        match self {
            Self::Http1 { keeps_alive, .. } => **keeps_alive,
            Self::Http2 { .. } => true,
        }
    }

    /// The body of the response. It is empty before the head.
    pub(crate) fn body(self) -> Body<'u> {
        match self {
            Self::Http1 {
                reader, remaining, ..
            } => Body::Http1 { reader, remaining },
            Self::Http2 {
                body: Some(stream), ..
            } => Body::Http2(Receiver::new(stream)),
            Self::Http2 { body: None, .. } => Body::Kept(Default::default()),
        }
    }
}

/// How long a connection may wait, if its server has sent `Keep-Alive: timeout=N`. A request must arrive well
/// before the server closes it.
fn safe_idle_time(keep_alive: &[u8]) -> Option<Duration> {
    let mut parameters = str::from_utf8(keep_alive).ok()?.split(',');
    let seconds = parameters.find_map(|parameter| parameter.trim().strip_prefix("timeout="))?;

    let limit = Duration::from_secs(seconds.parse().ok()?);
    Some(limit.saturating_sub(Duration::from_secs(1)).max(limit / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_not_used_shortly_before_its_server_closes_it() {
        let ms = |header: &str| safe_idle_time(header.as_bytes()).map(|time| time.as_millis());

        assert_eq!(
            ["timeout=1", "max=100, timeout=5", "max=100", "timeout=x"].map(ms),
            [Some(500), Some(4_000), None, None]
        );
    }
}
