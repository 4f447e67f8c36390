//! The client's side: reads requests from a connection one after the other (HTTP/1), or many at once (HTTP/2).

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::Gathered;

use super::body::Body;
use super::exchange::{After, Context, Exchange};
use super::h1::body::Remaining;
use super::h1::connection::{HeadError, Reader, Writer, join, split};
use super::h1::head::{Malformed, TOO_LARGE};
use super::h2::body::Receiver;
use super::h2::{self as convert, of_h2, settings};
use super::reply::Reply;
use super::{answer, boxed, upgrade};

/// How long a connection may wait for a request. Clients with connection pools close them earlier.
const IDLE_MAX: Duration = Duration::from_secs(3600);

/// Time limit for the head of a request after its first byte, so that slow senders do not hold connections.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to read what a client still sends after the last response. Otherwise it could lose the response to a reset.
const LINGER_MAX: Duration = Duration::from_secs(30);

/// A client that pauses for so long sends no more.
const LINGER_PAUSE: Duration = Duration::from_secs(1);

/// The version that a client speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// HTTP/1.0 or HTTP/1.1.
    Http1,
    /// HTTP/2 without negotiation.
    Http2,
}

/// Serves all requests of a connection.
pub(crate) async fn serve(context: Context, stream: Stream) -> io::Result<()> {
    match context.http2 {
        false => http1(&context, stream).await,
        true => http2(context, stream).await,
    }
}

async fn http1(context: &Context, stream: Stream) -> io::Result<()> {
    let (mut reader, mut writer) = split(stream);
    let shutdown = &context.proxy.shutdown;
    let mut drain = pin!(shutdown.drain());
    // A timer for each request would take time. This one is moved when it has run out.
    let mut idle = pin!(sleep(IDLE_MAX));
    let mut used = context.proxy.now();
    context.downstream.set_new(true);
    loop {
        let begins = tokio::select! {
            biased;
            begins = reader.begins() => begins?,
            () = context.downstream.ended() => false,
            () = &mut drain => false,
            () = &mut idle => {
                let until = (used + IDLE_MAX).into();
                if idle.deadline() < until {
                    idle.as_mut().reset(until);
                    continue;
                }
                false
            }
        };
        if !begins {
            return end(reader, writer).await;
        }
        let read = match reader.arrived_request().transpose() {
            Some(whole) => Ok(whole.map(Some).map_err(HeadError::from)),
            None => Box::pin(timeout(HEAD_TIMEOUT, reader.request())).await,
        };
        let (head, mut connection) = match read {
            Ok(Ok(Some(read))) => read,
            Ok(Ok(None)) => return end(reader, writer).await,
            Ok(Err(HeadError::Connection(error))) => return Err(error),
            Ok(Err(HeadError::Malformed(malformed))) => return refuse(reader, writer, malformed).await,
            Err(_) => {
                let reason = "the request did not arrive within 60 s";
                return refuse(reader, writer, Malformed { status: 408, reason }).await;
            }
        };
        connection.keeps_alive &= !shutdown.is_draining();
        let mut remaining = Remaining::new(head.length, connection.is_chunked);
        let exchange = Exchange {
            head,
            body: Body::Http1 {
                reader: &mut reader,
                remaining: &mut remaining,
            },
            reply: Reply::Http1 {
                writer: &mut writer,
                connection,
            },
        };
        match boxed(|| exchange.run(context)).await? {
            After::Continue if remaining == Remaining::Nothing => {
                context.downstream.set_new(false);
                used = context.proxy.now();
            }
            After::Continue | After::Close => return end(reader, writer).await,
            After::Tunnel { backend, is_connect } => {
                return Box::pin(upgrade::relay(
                    context,
                    join(reader, writer),
                    *backend,
                    is_connect,
                ))
                .await;
            }
        }
    }
}

/// Answers a request that cannot be read, and ends the connection.
async fn refuse(reader: Reader, mut writer: Writer, malformed: Malformed) -> io::Result<()> {
    tracing::debug!(%malformed, "refused a request");
    writer.refuse(malformed.status, malformed.reason);
    end(reader, writer).await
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

async fn http2(context: Context, stream: Stream) -> io::Result<()> {
    // HTTP/2 has its own way to tell that a request was cut off.
    stream.reset_on_drop(false)?;
    let context = Arc::new(context);
    let gathered = Gathered::new(stream);
    let handshake = gathered.drive(settings::server().handshake::<_, Bytes>(gathered.clone()));
    let mut connection = timeout(HEAD_TIMEOUT, handshake).await?.map_err(of_h2)?;
    let accept = async {
        let mut drain = pin!(context.proxy.shutdown.drain());
        let mut going_away = pin!(context.downstream.going_away.notified());
        let mut check = pin!(sleep(HEAD_TIMEOUT));
        let (mut drains, mut used) = (false, context.proxy.now());
        loop {
            tokio::select! {
                accepted = connection.accept() => {
                    let Some(accepted) = accepted else { return Ok(()) };
                    let (request, respond) = accepted.map_err(of_h2)?;
                    let context = Arc::clone(&context);
                    used = context.proxy.now();
                    // The runtime moves the future of a task several times.
                    tokio::spawn(boxed(|| stream_of(context, request, respond)));
                    continue;
                }
                () = &mut drain, if !drains => {}
                () = &mut going_away, if !drains => {}
                () = &mut check => {
                    let now = context.proxy.now();
                    check.as_mut().reset(Instant::from(now + HEAD_TIMEOUT));
                    if connection.has_streams() {
                        used = now;
                        continue;
                    }
                    if drains {
                        // The client has not confirmed the end.
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    if now.saturating_duration_since(used) < IDLE_MAX {
                        continue;
                    }
                }
            }
            connection.graceful_shutdown();
            check
                .as_mut()
                .reset(Instant::from(context.proxy.now() + HEAD_TIMEOUT));
            drains = true;
        }
    };
    gathered.drive(accept).await
}

/// Serves one HTTP/2 request.
async fn stream_of(
    context: Arc<Context>,
    request: http::Request<h2::RecvStream>,
    respond: h2::server::SendResponse<Bytes>,
) {
    let (head, mut reply) = (convert::request_head(&request), Reply::Http2(respond));
    let served = if convert::has_too_many_fields(request.headers()) {
        let answer = answer::error(&head, TOO_LARGE.status, TOO_LARGE.reason);
        reply.answer(answer, head.is("HEAD")).await
    } else {
        let body = Body::Http2(Receiver::new(request.into_body()));
        Exchange { head, body, reply }.run(&context).await.map(drop)
    };
    if let Err(error) = served {
        tracing::debug!(%error, "an HTTP/2 request ended early");
    }
}
