//! Answers HTTP/1, HTTP/2 and gRPC.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures_util::stream;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use rand::RngExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};
use tombolo_goodput::pods::Job;

use super::{State, Visit};

/// The headers of a request: its id, its work and its deadline in seconds, and whether it must fail. A request without work is never
/// answered.
pub(crate) const CALL: &str = "lab-call";
pub(crate) const WORK: &str = "lab-work";
pub(crate) const DEADLINE: &str = "lab-deadline";
pub(crate) const FAULTY: &str = "lab-faulty";

/// The header of a response with the number of the server's node.
pub(crate) const NODE: &str = "lab-node";

/// An empty gRPC message.
pub(crate) const MESSAGE: Bytes = Bytes::from_static(&[0; 5]);

/// Statuses of HTTP, and the gRPC codes that mean the same. All others count as 500 and 13.
pub(crate) const GRPC_CODES: [(u16, u16); 6] = [(200, 0), (403, 7), (404, 5), (429, 8), (503, 14), (504, 4)];

type Body = BoxBody<Bytes, Infallible>;

pub(super) async fn serve(stream: TcpStream, pod: usize, state: Arc<State>) -> io::Result<()> {
    let (stream, copy) = duplicate(stream)?;
    let copy = Arc::new(copy);
    let service = service_fn(move |request| answer(request, pod, Arc::clone(&state), Arc::clone(&copy)));

    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().half_close(true);
    builder
        .serve_connection(TokioIo::new(stream), service)
        .await
        .map_err(io::Error::other)
}

/// Returns two handles of the connection, because hyper takes one for itself.
pub(crate) fn duplicate(stream: TcpStream) -> io::Result<(TcpStream, TcpStream)> {
    let copy = stream.as_fd().try_clone_to_owned()?;
    Ok((stream, TcpStream::from_std(copy.into())?))
}

/// The value of a header that is a number.
pub(crate) fn number<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

async fn answer(
    request: Request<Incoming>,
    pod: usize,
    state: Arc<State>,
    connection: Arc<TcpStream>,
) -> Result<Response<Body>> {
    let (head, body) = request.into_parts();
    body.collect().await?;

    let peer = connection.peer_addr()?;
    let visit = number(&head.headers, CALL).map(|call| Visit {
        call,
        at: Instant::now(),
        peer,
    });
    state.visits.lock().extend(visit);

    let now = state.began.elapsed().as_secs_f64();
    let job = number(&head.headers, WORK).map(|work| Job {
        work,
        patience: number(&head.headers, DEADLINE).unwrap_or(f64::INFINITY),
        is_faulty: head.headers.contains_key(FAULTY),
        luck: state.luck.lock().random(),
    });
    let Some(answer) = job.and_then(|job| state.pods.lock().answer(pod, now, job)) else {
        return hang(head.version, &connection).await;
    };

    // The timer would round even no time up to a millisecond.
    if answer.at > now {
        sleep_until(state.began + Duration::from_secs_f64(answer.at)).await;
    }

    let response = Response::builder().header(NODE, u16::from(state.node.number));
    if head
        .headers
        .get("content-type")
        .is_none_or(|kind| kind != "application/grpc")
    {
        return Ok(response.status(answer.status).body(Full::new(MESSAGE).boxed())?);
    }
    Ok(response
        .header("content-type", "application/grpc")
        .body(grpc_body(answer.status))?)
}

/// Waits until the client leaves. In HTTP/2, hyper notices that and drops this future.
async fn hang(version: Version, connection: &TcpStream) -> Result<Response<Body>> {
    if version == Version::HTTP_2 {
        return pending().await;
    }
    connection.peek(&mut [0]).await?;
    bail!("the client has left")
}

fn grpc_body(status: u16) -> Body {
    let code = GRPC_CODES
        .iter()
        .find(|(http, _)| *http == status)
        .map_or(13, |(_, code)| *code);
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", code.into());

    let message = if code == 0 { MESSAGE } else { Bytes::new() };
    let frames = [Frame::data(message), Frame::trailers(trailers)];
    StreamBody::new(stream::iter(frames.map(Ok))).boxed()
}
