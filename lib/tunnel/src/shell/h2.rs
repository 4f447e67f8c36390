//! HTTP/2 CONNECT over TLS, similar to HBONE. This is the default transport.
//!
//! The dialler is the HTTP/2 client and opens all streams. Each is a CONNECT with a header `tombolo-stream`:
//! - `flow`: the first is the control stream, each other one a flow. The status is 200 at once. The flow's
//!   header and reply are the first frames of the two directions, as on QUIC.
//! - `reverse`: an idle stream for flows from the listener. The dialler keeps [`PARKED_STREAMS`] of them
//!   open. To open a flow, the listener writes a header on one of them, and the dialler opens another. This
//!   is necessary because only HTTP/2 clients can open streams.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use h2::PingPong;
use h2::client::SendRequest;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::Instant;
use tokio_rustls::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tombolo_daemon::seam::net::Acknowledgements;

use super::cut::CutStream;
use super::gathered::Gathered;
use super::halves::Stream;
use super::halves::{RecvHalf, SendHalf, h2_error};
use super::hold::Hold;
use super::paced::{BatchSize, BbrRefusal, PacedStream, SocketAddresses};
use super::read_ahead::ReadAhead;
use crate::limits::{CLOSE_TIMEOUT, Limits, PARKED_STREAMS, SEND_BUFFER, STREAM_WINDOW};
use crate::pace::{BATCH_MAX, BATCH_USUAL};
use crate::turns::Turns;
use crate::when_woken::when_woken;

/// The protocol of the TLS handshake (RFC 7301).
pub(crate) const ALPN: &[u8] = b"tombolo-h2/2";

/// Request header with the purpose of a CONNECT.
const STREAM_HEADER: &str = "tombolo-stream";
const FLOW: HeaderValue = HeaderValue::from_static("flow");
const REVERSE: HeaderValue = HeaderValue::from_static("reverse");

/// Authority of parked streams, for people who read a packet capture.
const REVERSE_AUTHORITY: &str = "reverse.tombolo.internal:0";

/// Largest DATA frame. Fewer frames are needed than with 16 KiB.
const FRAME_MAX: u32 = BATCH_MAX as u32;

/// Largest header list. Requests have one short header.
const HEADER_LIST_MAX: u32 = 4 * 1024;

/// How long, and how many, reset streams are kept, so that frames in flight do not count as errors of the
/// peer. This covers two round trips of a slow path and all flows of a full tunnel.
const RESET_RETENTION: Duration = Duration::from_secs(30);
const RESET_RETENTION_MAX: usize = crate::limits::FLOWS_PER_TUNNEL;

/// Stream errors after which a connection is closed. Late frames on reset streams count too, so the default
/// of 1,024 would close a busy tunnel within a day.
const STREAM_ERRORS_MAX: usize = 1 << 20;

/// Memory overhead that unread small DATA frames may use, bytes.
const SMALL_FRAMES: usize = 64 * 1024 * 1024;

/// Pause before a failed parked stream is opened again.
const PARK_PAUSE: Duration = Duration::from_secs(1);

/// The TLS connection below HTTP/2.
pub(crate) type Tls = TlsStream<ReadAhead<CutStream>>;

/// TLS lets a handshake succeed if one side names no protocol.
fn check_protocol(tls: &Tls) -> io::Result<()> {
    match tls.get_ref().1.alpn_protocol() {
        Some(ALPN) => Ok(()),
        _ => Err(io::Error::other(
            "the peer did not select HTTP/2 for this connection (ALPN)",
        )),
    }
}

fn socket(tls: &Tls) -> &PacedStream {
    tls.get_ref().0.get_ref().get_ref()
}

/// Collects the writes to `tls`. A whole batch then leaves in one system call.
fn gathered(mut tls: Tls, batch: &BatchSize) -> Gathered<Tls> {
    let limit = Some(2 * BATCH_MAX);
    match &mut tls {
        TlsStream::Client(client) => client.get_mut().1.set_buffer_limit(limit),
        TlsStream::Server(server) => server.get_mut().1.set_buffer_limit(limit),
    }

    Gathered::paced(tls, batch.clone())
}

/// Either side of an HTTP/2 connection.
#[derive(Debug)]
pub(crate) struct H2Carrier {
    remote: SocketAddr,
    reads: Arc<AtomicU64>,
    batch: BatchSize,
    hold: Hold,
    addresses: Option<SocketAddresses>,
    bbr_refusal: BbrRefusal,
    turns: Turns,
    opener: Opener,
    incoming: Mutex<mpsc::Receiver<Stream>>,
    pings: parking_lot::Mutex<Option<PingPong>>,
    stop: CancellationToken,
    /// Why the connection closed.
    ended: watch::Receiver<Option<String>>,
}

#[derive(Debug)]
enum Opener {
    Client(SendRequest<Bytes>),
    /// Streams that the client keeps open for this side.
    Server(Mutex<mpsc::Receiver<Stream>>),
}

impl H2Carrier {
    /// The dialler's side. With `reversible` it keeps streams open for the peer's flows.
    pub(crate) async fn client(
        tls: Tls,
        remote: SocketAddr,
        limits: &Limits,
        reversible: bool,
        tasks: &TaskTracker,
    ) -> io::Result<Self> {
        check_protocol(&tls)?;

        let reads = tls.get_ref().0.get_ref().reads();
        let batch = socket(&tls).batch();
        let hold = socket(&tls).hold();
        let addresses = socket(&tls).addresses();
        let bbr_refusal = socket(&tls).bbr_refusal();
        let io = gathered(tls, &batch);

        let handshake = client_settings(limits).handshake(io.clone());
        let (requests, mut connection) = io.drive(handshake).await.map_err(h2_error)?;
        let pings = parking_lot::Mutex::new(connection.ping_pong());

        let stop = CancellationToken::new();
        let (close_reason, ended) = watch::channel(None);
        let (parked, incoming) = mpsc::channel(limits.flows_per_tunnel.max(1));
        tasks.spawn({
            let stop = stop.clone();
            let requests = requests.clone();
            let task = async move {
                let parking = park(
                    requests,
                    parked,
                    if reversible { PARKED_STREAMS } else { 0 },
                    stop.clone(),
                );

                let reason = tokio::select! {
                    biased;
                    () = when_woken(stop.cancelled()) => "closed here".to_owned(),
                    () = when_woken(parking) => "closed here".to_owned(),
                    result = connection => match result {
                        Ok(()) => "the peer closed the connection".to_owned(),
                        Err(error) => error.to_string(),
                    },
                };

                stop.cancel();
                close_reason.send_replace(Some(reason));
            };

            async move { io.drive(task).await }
        });

        Ok(Self {
            remote,
            reads,
            batch,
            hold,
            addresses,
            bbr_refusal,
            turns: Turns::of_http2(),
            opener: Opener::Client(requests),
            incoming: Mutex::new(incoming),
            pings,
            stop,
            ended,
        })
    }

    /// The listener's side.
    pub(crate) async fn server(
        tls: Tls,
        remote: SocketAddr,
        limits: &Limits,
        tasks: &TaskTracker,
    ) -> io::Result<Self> {
        check_protocol(&tls)?;

        let reads = tls.get_ref().0.get_ref().reads();
        let streams = limits.flows_per_tunnel + PARKED_STREAMS + 1;
        let batch = socket(&tls).batch();
        let hold = socket(&tls).hold();
        let addresses = socket(&tls).addresses();
        let bbr_refusal = socket(&tls).bbr_refusal();
        let io = gathered(tls, &batch);

        let handshake = server_settings(limits, streams).handshake::<_, Bytes>(io.clone());
        let mut connection = io.drive(handshake).await.map_err(h2_error)?;
        let pings = parking_lot::Mutex::new(connection.ping_pong());

        let stop = CancellationToken::new();
        let (close_reason, ended) = watch::channel(None);
        let (flows, incoming) = mpsc::channel(streams);
        let (parked, reverse) = mpsc::channel(PARKED_STREAMS);
        let task = serve(connection, flows, parked, stop.clone(), close_reason);
        tasks.spawn(async move { io.drive(task).await });
        let opener = Opener::Server(Mutex::new(reverse));

        Ok(Self {
            remote,
            reads,
            batch,
            hold,
            addresses,
            bbr_refusal,
            turns: Turns::of_http2(),
            opener,
            incoming: Mutex::new(incoming),
            pings,
            stop,
            ended,
        })
    }

    pub(crate) fn remote_addr(&self) -> SocketAddr {
        self.remote
    }

    /// A number that grows whenever something arrives.
    pub(crate) fn arrivals(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    pub(crate) fn batch_bytes(&self) -> usize {
        self.batch.bytes()
    }

    /// See [`BbrRefusal`].
    pub(crate) fn bbr_refused_at(&self) -> Option<Instant> {
        *self.bbr_refusal.lock()
    }

    /// Whether the peer's kernel has acknowledged anything within `time`, such as a keepalive.
    pub(crate) fn is_acknowledged_within(&self, time: Duration) -> bool {
        let Some(SocketAddresses { local, peer }) = self.addresses else {
            return false;
        };

        match Acknowledgements::between(local, peer) {
            Ok(state) => state.is_some_and(|state| state.age < time),
            // A wrong hold is worse than a backoff.
            Err(error) => {
                tracing::debug!(%error, "the kernel does not tell the acknowledgements of a tunnel");
                true
            }
        }
    }

    pub(crate) fn set_held(&self, is_held: bool) {
        self.hold.set(is_held);
    }

    /// None while the connection is fast.
    pub(crate) fn turns(&self) -> Option<&Turns> {
        (self.batch.bytes() < BATCH_USUAL).then_some(&self.turns)
    }

    /// The handle for PING frames. Only the first caller gets it.
    pub(crate) fn take_pings(&self) -> Option<PingPong> {
        self.pings.lock().take()
    }

    pub(crate) async fn open(&self, authority: &str) -> io::Result<Stream> {
        match &self.opener {
            Opener::Client(requests) => connect(requests.clone(), authority, FLOW).await,
            Opener::Server(parked) => {
                let stream = parked.lock().await.recv().await;
                stream.ok_or_else(|| io::Error::new(io::ErrorKind::NotConnected, "the tunnel is closed"))
            }
        }
    }

    pub(crate) async fn accept(&self) -> Option<Stream> {
        self.incoming.lock().await.recv().await
    }

    pub(crate) fn close(&self, reason: &str) {
        tracing::debug!(remote = %self.remote, reason, "closing HTTP/2 connection");
        self.stop.cancel();
    }

    pub(crate) async fn closed(&self) -> String {
        let mut ended = self.ended.clone();
        match ended.wait_for(Option::is_some).await.map(|reason| reason.clone()) {
            Ok(reason) => reason.unwrap_or_default(),
            Err(_) => "the connection's task ended".to_owned(),
        }
    }
}

impl Drop for H2Carrier {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn client_settings(limits: &Limits) -> h2::client::Builder {
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(limits.tunnel_window())
        .max_frame_size(FRAME_MAX)
        .max_header_list_size(HEADER_LIST_MAX)
        .max_send_buffer_size(SEND_BUFFER)
        .max_concurrent_reset_streams(RESET_RETENTION_MAX)
        .reset_stream_duration(RESET_RETENTION)
        .max_local_error_reset_streams(Some(STREAM_ERRORS_MAX))
        .data_frame_budget(SMALL_FRAMES)
        .enable_push(false);

    builder
}

fn server_settings(limits: &Limits, streams: usize) -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(limits.tunnel_window())
        .max_frame_size(FRAME_MAX)
        .max_header_list_size(HEADER_LIST_MAX)
        .max_send_buffer_size(SEND_BUFFER)
        .max_concurrent_streams(u32::try_from(streams).unwrap_or(u32::MAX))
        .max_concurrent_reset_streams(RESET_RETENTION_MAX)
        .max_pending_accept_reset_streams(RESET_RETENTION_MAX)
        .reset_stream_duration(RESET_RETENTION)
        .max_local_error_reset_streams(Some(STREAM_ERRORS_MAX))
        .data_frame_budget(SMALL_FRAMES);

    builder
}

/// Opens a CONNECT stream.
async fn connect(requests: SendRequest<Bytes>, authority: &str, what: HeaderValue) -> io::Result<Stream> {
    let mut request = Request::new(());
    *request.method_mut() = Method::CONNECT;
    *request.uri_mut() = authority.parse().map_err(io::Error::other)?;
    request.headers_mut().insert(STREAM_HEADER, what);

    let mut requests = requests.ready().await.map_err(h2_error)?;
    // Dropping both handles resets the stream.
    let (response, send) = requests.send_request(request, false).map_err(h2_error)?;
    Ok((SendHalf::h2(send), RecvHalf::h2_response(response)))
}

/// Keeps streams open for the peer, and returns those that it starts to use.
async fn park(
    requests: SendRequest<Bytes>,
    used: mpsc::Sender<Stream>,
    count: usize,
    stop: CancellationToken,
) {
    let parked = |pause: Duration| {
        let requests = requests.clone();
        async move {
            tokio::time::sleep(pause).await;
            let (send, mut recv) = connect(requests, REVERSE_AUTHORITY, REVERSE).await?;
            match recv.has_begun().await? {
                true => Ok((send, recv)),
                false => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
            }
        }
    };

    let mut slots = FuturesUnordered::new();
    for _ in 0..count {
        slots.push(parked(Duration::ZERO));
    }

    while let Some(result) = tokio::select! { result = slots.next() => result, () = stop.cancelled() => None }
    {
        match result {
            Ok(stream) => {
                slots.push(parked(Duration::ZERO));
                if used.send(stream).await.is_err() {
                    break;
                }
            }
            Err(error) => {
                tracing::debug!(%error, "a parked stream ended");
                slots.push(parked(PARK_PAUSE));
            }
        }
    }

    // The task runs until the connection closes.
    pending().await
}

/// Runs the listener's connection and dispatches its streams.
async fn serve<T>(
    mut connection: h2::server::Connection<T, Bytes>,
    flows: mpsc::Sender<Stream>,
    parked: mpsc::Sender<Stream>,
    stop: CancellationToken,
    close_reason: watch::Sender<Option<String>>,
) where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let mut stopped = pin!(when_woken(stop.cancelled()));

    let reason = loop {
        let accepted = tokio::select! {
            accepted = connection.accept() => accepted,
            () = &mut stopped => {
                connection.abrupt_shutdown(h2::Reason::NO_ERROR);
                // A peer that does not receive the close in time sees the connection end.
                drop(tokio::time::timeout(CLOSE_TIMEOUT, std::future::poll_fn(|cx| connection.poll_closed(cx))).await);
                break "closed here".to_owned();
            }
        };

        match accepted {
            Some(Ok((request, respond))) => dispatch(request, respond, &flows, &parked),
            Some(Err(error)) => break error.to_string(),
            None => break "the peer closed the connection".to_owned(),
        }
    };

    stop.cancel();
    close_reason.send_replace(Some(reason));
}

/// Answers one request. Requests without a valid `tombolo-stream` header are refused.
fn dispatch(
    request: Request<h2::RecvStream>,
    mut respond: SendResponse<Bytes>,
    flows: &mpsc::Sender<Stream>,
    parked: &mpsc::Sender<Stream>,
) {
    let what = request.headers().get(STREAM_HEADER).cloned();
    let queue = match (request.method(), what) {
        (&Method::CONNECT, Some(what)) if what == FLOW => flows,
        (&Method::CONNECT, Some(what)) if what == REVERSE => parked,
        (&Method::CONNECT, _) => return refuse(respond, StatusCode::BAD_REQUEST),
        _ => return refuse(respond, StatusCode::METHOD_NOT_ALLOWED),
    };
    let Ok(slot) = queue.try_reserve() else {
        return respond.send_reset(h2::Reason::REFUSED_STREAM);
    };

    match respond.send_response(answer(StatusCode::OK), false) {
        Ok(send) => slot.send((SendHalf::h2(send), RecvHalf::h2(request.into_body()))),
        Err(error) => tracing::debug!(%error, "a stream was reset before it was answered"),
    }
}

fn refuse(mut respond: SendResponse<Bytes>, status: StatusCode) {
    if let Err(error) = respond.send_response(answer(status), true) {
        tracing::debug!(%error, "a request was reset before it was refused");
    }
}

fn answer(status: StatusCode) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = status;
    *response.headers_mut() = HeaderMap::new();
    response
}
