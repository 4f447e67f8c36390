//! The client's side: reads requests from a connection one after the other (HTTP/1), or many at once
//! (HTTP/2).

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use tokio::time::{Instant, sleep, timeout};
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::{Gathered, when_woken};

use super::downstream::Session;
use super::exchange::{Exchange, NextStep, Tunnel, settle};
use super::reply::Reply;
use super::uploads::Uploads;
use super::{answer, boxed, upgrade};
use crate::codec::Version;
use crate::codec::body::Body;
use crate::codec::h1::body::BodyDecoder;
use crate::codec::h1::connection::{HeadError, Reader, Writer, join, split};
use crate::codec::h1::head::{Connection, Malformed};
use crate::codec::h2::body::Receiver;
use crate::codec::h2::budgeted::Eviction;
use crate::codec::h2::keepalive::KeepaliveFilter;
use crate::codec::h2::small_frames::BatchReader;
use crate::codec::h2::{self as convert, of_h2};
use crate::codec::message::RequestHead;
use crate::stream::Layer;
use crate::telemetry::End;

/// How long a connection may wait for a request. Clients with connection pools close them earlier.
const IDLE_MAX: Duration = Duration::from_secs(3600);

/// The same for a client of the edge, as in nginx. A trusted proxy gets [`IDLE_MAX`]: Google's load balancers keep
/// their connections for 600 s, and answer 502 if one closes under a request.
const PUBLIC_IDLE_MAX: Duration = Duration::from_secs(75);

/// Time limit for the head of a request after its first byte, so that slow senders do not hold connections.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to read what a client still sends after the last response. Otherwise it could lose the response
/// to a reset.
const LINGER_MAX: Duration = Duration::from_secs(30);

/// A client that pauses for so long sends no more.
const LINGER_PAUSE: Duration = Duration::from_secs(1);

/// Serves the requests of one connection for a direction.
pub(crate) trait Handler: Send + Sync + 'static {
    fn session(&self) -> &Session;

    /// Serves one request. An error means that the client's connection has failed.
    fn serve(&self, exchange: &mut Exchange<'_>) -> impl Future<Output = io::Result<NextStep>> + Send;

    /// A request was refused because its head cannot be read.
    fn note_unreadable(&self, _malformed: &Malformed) {}

    /// How long an HTTP/1 connection still waits for a request when it should end.
    fn drain_grace(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether a policy decides about single requests, which a client must not avoid by a CONNECT.
    fn checks_requests(&self) -> bool {
        false
    }
}

/// Serves all requests of a connection.
#[expect(
    clippy::manual_async_fn,
    reason = "the future of an `async fn` would contain its arguments twice"
)]
pub(crate) fn serve(handler: impl Handler, stream: Stream) -> impl Future<Output = End> {
    async move {
        let served = match handler.session().version {
            Version::Http1 => serve_http1(&handler, stream).await,
            Version::Http2 => Box::pin(serve_http2(handler, stream)).await,
        };
        served.map_or_else(|error| End::ResetByLocal(error.to_string()), |()| End::Completed)
    }
}

/// Most connections are idle. So only the wait is in this future, and all other steps are boxed.
async fn serve_http1(handler: &impl Handler, stream: Stream) -> io::Result<()> {
    let session = handler.session();
    let (mut reader, mut writer) = split(stream);
    let shutdown = &session.upstream.process.shutdown;
    let mut drain = pin!(when_woken(async {
        // While the process retires, the client may be sending a request. Its response ends the connection safely.
        tokio::select! {
            () = shutdown.stop() => {}
            () = session.downstream.going_away.notified() => {}
        }
        if !handler.drain_grace().is_zero() {
            Box::pin(sleep(handler.drain_grace())).await;
        }
    }));

    // A timer for each request would take time. This one is moved when it has run out.
    let mut idle = pin!(sleep(idle_max(session)));
    let mut used = session.upstream.process.now();
    session.downstream.set_new(true);

    loop {
        let begins = tokio::select! {
            biased;
            begins = reader.begins() => begins?,
            () = session.downstream.ended() => false,
            () = &mut drain => false,
            () = &mut idle => {
                let until = (used + idle_max(session)).into();
                if idle.deadline() < until {
                    idle.as_mut().reset(until);
                    continue;
                }
                false
            }
        };
        if !begins {
            break;
        }

        match boxed(|| serve_request(handler, &mut reader, &mut writer)).await? {
            NextStep::Continue => {
                session.downstream.set_new(false);
                used = session.upstream.process.now();
            }
            NextStep::Close => break,
            NextStep::Tunnel(tunnel) => return Box::pin(relay(handler, reader, writer, *tunnel)).await,
        }
    }

    Box::pin(end(reader, writer)).await
}

/// Reads and serves an HTTP/1 request that has begun.
async fn serve_request(
    handler: &impl Handler,
    reader: &mut Reader,
    writer: &mut Writer,
) -> io::Result<NextStep> {
    let (head, mut connection) = match read_head(reader).await {
        Ok(Some(read)) => read,
        Ok(None) => return Ok(NextStep::Close),
        Err(HeadError::Connection(error)) => return Err(error),
        Err(HeadError::Malformed(malformed)) => {
            report_refusal(handler, &malformed);
            writer.refuse(malformed.status, malformed.reason);
            return Ok(NextStep::Close);
        }
    };
    connection.keeps_alive &= !handler.session().upstream.process.shutdown.is_draining();

    let remaining = &mut BodyDecoder::new(head.length, connection.is_chunked);
    let mut exchange = Exchange {
        head,
        body: Body::Http1 { reader, remaining },
        reply: Reply::Http1 { writer, connection },
        remote_call: None,
    };

    Ok(match handler.serve(&mut exchange).await? {
        NextStep::Continue if !exchange.body.is_over() => NextStep::Close,
        next => next,
    })
}

/// Copies the bytes of a connection that has changed its protocol.
async fn relay(handler: &impl Handler, reader: Reader, writer: Writer, tunnel: Tunnel) -> io::Result<()> {
    let upstream = &handler.session().upstream;
    let Tunnel {
        backend,
        is_connect,
        placement,
    } = tunnel;
    let refuses_requests = is_connect && handler.checks_requests();
    let _open = placement.as_ref().and_then(|one| upstream.note_connection(one));
    let cluster = placement.as_ref().map(|one| one.cluster.clone());

    let path = backend.terms.retirement.path().cloned();

    let (client, from_client) = join(reader, writer);
    let mut relaying = pin!(upgrade::relay(client, from_client, *backend, refuses_requests));
    tokio::select! {
        ended = &mut relaying => ended,
        closure = upstream.until_closure(|| placement, || None) => {
            settle(path.as_ref()).await;
            cluster.inspect(|cluster| upstream.telemetry.note_reset(cluster));
            Err(io::Error::new(io::ErrorKind::ConnectionAborted, closure))
        }
    }
}

/// Reads the head of a request that has begun. None if the client has ended the connection instead.
async fn read_head(reader: &mut Reader) -> Result<Option<(RequestHead, Connection)>, HeadError> {
    const TOO_SLOW: Malformed = Malformed {
        status: 408,
        reason: "the request did not arrive within 60 s",
    };

    if let Some(whole) = reader.arrived_request()? {
        return Ok(Some(whole));
    }

    let read = Box::pin(timeout(HEAD_TIMEOUT, reader.request())).await;
    read.unwrap_or(Err(HeadError::Malformed(TOO_SLOW)))
}

fn idle_max(session: &Session) -> Duration {
    match session.downstream.public() {
        Some(public) if !public.is_proxy => PUBLIC_IDLE_MAX,
        _ => IDLE_MAX,
    }
}

fn report_refusal(handler: &impl Handler, reason: &Malformed) {
    handler.note_unreadable(reason);

    let Session { upstream, client, .. } = handler.session();
    let line = |suppressed| tracing::warn!(%client, %reason, suppressed, "request refused");
    upstream.process.warn(line);
}

fn report_eviction(session: &Session) {
    let Session { upstream, client, .. } = session;
    let reason = "its server does not read it, and the memory for unread data is used up; see `buffer_mib` under [gateway]";
    upstream
        .process
        .warn(|suppressed| tracing::warn!(%client, reason, suppressed, "upload reset"));
}

/// Ends a connection after its last response.
async fn end(mut reader: Reader, mut writer: Writer) -> io::Result<()> {
    writer.end().await?;
    // The client has the time to read the response. What it sends meanwhile is dropped.
    let linger = async { while let Ok(Ok(true)) = timeout(LINGER_PAUSE, reader.discard()).await {} };
    if timeout(LINGER_MAX, linger).await.is_err() {
        tracing::debug!("a client still sends long after its last response");
    }

    // A reset would drop the part of the response that a slow client has not read yet.
    join(reader, writer).0.reset_on_drop(false)
}

async fn serve_http2(handler: impl Handler, stream: Stream) -> io::Result<()> {
    // HTTP/2 has its own way to tell that a request was cut off.
    stream.reset_on_drop(false)?;

    let handler = Arc::new(handler);
    let session = handler.session();
    let gathered = Gathered::new(stream);
    let (mut uploads, settings) = Uploads::of(session);

    // A stranger's pings cause no work in a backend.
    let servers = session
        .downstream
        .public()
        .is_none()
        .then(|| Arc::clone(&session.downstream));
    let reader = Layer::new(gathered.clone(), KeepaliveFilter::new(servers), |_| None);
    let reader = BatchReader::of(reader, uploads.batched_bodies());
    let handshake = gathered.drive(settings.handshake::<_, Bytes>(reader));
    let mut connection = timeout(HEAD_TIMEOUT, handshake).await?.map_err(of_h2)?;

    let accept = async {
        let mut drain = pin!(when_woken(session.upstream.process.shutdown.drain()));
        let mut going_away = pin!(when_woken(session.downstream.going_away.notified()));
        let mut check = pin!(sleep(HEAD_TIMEOUT));
        let mut drains = false;
        let mut used = session.upstream.process.now();

        loop {
            let next = poll_fn(|cx| {
                let accepted = connection.poll_accept(cx);
                if accepted.is_pending() {
                    uploads.on_pending(cx, || gathered.take_received());
                }
                accepted
            });

            tokio::select! {
                // GOAWAY must precede the refusal of a stream, so that its client repeats it on a new connection.
                biased;
                () = &mut going_away, if !drains => {}
                () = &mut drain, if !drains => {}
                accepted = next => {
                    let Some(accepted) = accepted else { return Ok(()) };
                    let (request, respond) = accepted.map_err(of_h2)?;
                    let handler = Arc::clone(&handler);
                    used = session.upstream.process.now();
                    let (head, body) = request.into_parts();
                    let (body, eviction) = uploads.begin(&mut connection, body);
                    let request = http::Request::from_parts(head, body);
                    // The runtime moves the future of a task several times.
                    tokio::spawn(boxed(|| serve_stream(handler, request, respond, eviction)));
                    continue;
                }
                () = &mut check => {
                    let now = session.upstream.process.now();
                    check.as_mut().reset(Instant::from(now + HEAD_TIMEOUT));
                    if connection.has_streams() {
                        used = now;
                        continue;
                    }
                    if drains {
                        // The client has not confirmed the end.
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    if now.saturating_duration_since(used) < idle_max(session) {
                        continue;
                    }
                }
            }

            connection.graceful_shutdown();
            check
                .as_mut()
                .reset(Instant::from(session.upstream.process.now() + HEAD_TIMEOUT));
            drains = true;
        }
    };

    gathered.drive(accept).await
}

/// Serves one HTTP/2 request.
async fn serve_stream(
    handler: Arc<impl Handler>,
    request: http::Request<Receiver>,
    respond: h2::server::SendResponse<Bytes>,
    eviction: Option<Eviction>,
) {
    let stall_max = handler
        .session()
        .downstream
        .public()
        .map(|public| public.stall_max);

    let head = convert::request_head(&request);
    let mut reply = Reply::Http2(respond, stall_max);
    let served = if let Some(limit) = convert::exceeded_limit(&head) {
        report_refusal(&*handler, &limit);
        let answer = answer::error(&head, limit.status, limit.reason);
        reply.answer(answer, head.is("HEAD")).await
    } else {
        let body = Body::Http2(request.into_body());
        let mut exchange = Exchange {
            head,
            body,
            reply,
            remote_call: None,
        };

        tokio::select! {
            biased;
            served = handler.serve(&mut exchange) => served.map(drop),
            Some(Ok(())) = OptionFuture::from(eviction) => {
                exchange.reply.reset(h2::Reason::ENHANCE_YOUR_CALM);
                report_eviction(handler.session());
                Ok(())
            }
        }
    };

    if let Err(error) = served {
        tracing::debug!(%error, "an HTTP/2 request ended early");
    }
}
