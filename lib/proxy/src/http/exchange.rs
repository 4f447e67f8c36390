//! The way of one request: it is tried until a response may be passed on.

mod attempt;
mod connection;
mod dial;
mod failure;
mod fault;
mod feedback;
mod lease;
mod notice;
mod progress;
mod retries;
mod transfer;
mod try_limits;
mod upload;

use std::future::pending;
use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use tombolo_observability::call::Cause;
use tombolo_tunnel::FlowPath;

use self::failure::{Event, FULL, Failure, TryError, UNPROCESSED_HEADER};
use self::notice::{Client, Notice, Proxy};
use self::retries::{Retries, Tries};
use self::try_limits::Try;
use super::answer::{self, LocalResponse};
use super::boxed;
use super::downstream::{PinnedConnection, Session};
use super::replay::{KEPT_MAX, ReadCount, Replay};
use super::reply::Reply;
use super::target::{HttpTarget, limit};
use crate::codec::body::Body;
use crate::codec::message::{Frame, RequestHead};
use crate::codec::{Version, translate};
use crate::receivers::{Full, RemoteCall};
use crate::telemetry::Record;
use crate::upstream::Placement;
use crate::upstream::connection::{Connection, Http1};
use crate::upstream::counts::RequestPermit;

/// A client that still wants its answer ends its side so soon after its request. It allows for one lost packet.
const HALF_CLOSE_WITHIN: Duration = Duration::from_millis(400);

/// A server that has not named its limit of streams so soon may be frozen. The client's calls must begin, so that they can move.
const SETTINGS_WITHIN: Duration = Duration::from_millis(500);

/// Gets the head and the whole body of a request that was answered. Bodies that are too long to be kept are
/// not offered.
pub(crate) type Mirror<'m> = &'m (dyn Fn(&RequestHead, &[Bytes]) + Sync);

/// What happens to the client's connection after a response.
#[derive(Debug)]
pub(crate) enum NextStep {
    /// The next request may follow.
    Continue,
    /// It ends.
    Close,
    /// It carries another protocol from now on.
    Tunnel(Box<Tunnel>),
}

/// The backend of a client that has changed its protocol.
#[derive(Debug)]
pub(crate) struct Tunnel {
    pub(super) backend: Box<Http1>,
    /// The server has answered a CONNECT with 2xx, and not an upgrade with 101.
    pub(super) is_connect: bool,
    /// None at the sidecar of the server.
    pub(super) placement: Option<Placement>,
}

/// One request and its response.
#[derive(Debug)]
pub(crate) struct Exchange<'e> {
    pub(crate) head: RequestHead,
    pub(crate) body: Body<'e>,
    pub(crate) reply: Reply<'e>,
    /// Counts a request of another cluster against the cap of its port, until the response begins.
    pub(crate) remote_call: Option<RemoteCall>,
}

impl Exchange<'_> {
    /// Sends the request to `target`, and passes the response on. An error means that the client's connection
    /// has failed.
    pub(crate) async fn forward(
        &mut self,
        session: &Session,
        target: &HttpTarget,
        record: &mut Record<'_>,
        mirror: Mirror<'_>,
    ) -> io::Result<NextStep> {
        let Some(permit) = RequestPermit::begin(
            &target.port.counts.requests,
            target
                .policy()
                .limits
                .requests_at_once(target.version == Version::Http2),
        ) else {
            let mut answer = answer::error(
                &self.head,
                503,
                "the limit of requests for the service is reached",
            );
            target.prepare(&self.head, &mut answer.head);
            return self.answer(answer.because(Cause::Overloaded), record).await;
        };

        let read = ReadCount::default();
        let tried = self
            .send_with_retries(session, target, &permit, &read, record, mirror)
            .await;
        record.measured.request_bytes = read.bytes();
        self.remote_call = None;

        match tried {
            Ok(after) => Ok(after),
            Err(TryError::Client(error)) => Err(error),
            Err(TryError::Backend(failure)) => self.fail(session, target, failure, record).await,
        }
    }

    /// Sends a mirrored request. It counts against `permit` instead of the limit of requests.
    pub(crate) async fn send_mirrored(
        &mut self,
        session: &Session,
        target: &HttpTarget,
        permit: &RequestPermit<'_>,
        record: &mut Record<'_>,
    ) {
        if let Err(error) = self
            .send_with_retries(session, target, permit, &ReadCount::default(), record, &|_, _| {})
            .await
        {
            tracing::debug!(?error, "a mirrored request failed");
        }
    }

    /// Fails the request of a gateway's client, because its service is not known.
    pub(crate) async fn refuse(&mut self, reason: &str, record: &mut Record<'_>) -> io::Result<NextStep> {
        let mut answer = answer::error(&self.head, 503, reason);
        if !self.reply.is_http1() {
            return self.answer(answer, record).await;
        }

        record.answered_here(&mut answer.head, answer.cause, &[]);
        Err(io::Error::other(reason))
    }

    /// Refuses the request of another cluster, before the application gets a byte.
    ///
    /// An overloaded pod must not get a new connection for each refusal. So the response has no body, and a short body of the request
    /// is dropped if it has arrived. The caller then keeps its connection.
    pub(crate) async fn refuse_at_limit(
        &mut self,
        full: &Full,
        record: &mut Record<'_>,
    ) -> io::Result<NextStep> {
        let mut dropped = 0;
        while dropped <= KEPT_MAX
            && let Some(frame) = self.body.next().now_or_never()
            && let Some(Frame::Data(data)) = frame?
        {
            dropped += data.len().max(1);
        }

        let mut answer = answer::error_without_body(&self.head, 503, &full.to_string());
        answer.head.headers.set(UNPROCESSED_HEADER, FULL);
        self.answer(answer.because(Cause::Overloaded), record).await
    }

    /// Resolves when the client has reset its connection or cancelled its request.
    pub(crate) async fn gone(&mut self) -> io::Error {
        gone(&mut self.body, &mut self.reply).await
    }

    /// Tells the client that there is no response.
    async fn fail(
        &mut self,
        session: &Session,
        target: &HttpTarget,
        failure: Failure,
        record: &mut Record<'_>,
    ) -> io::Result<NextStep> {
        record.faulted.has_failed = true;
        let mut answer = answer::error(&self.head, failure.status, &failure.reason);
        answer.cause = failure.cause;
        target.prepare(&self.head, &mut answer.head);
        if target.ends_client_at_failure && failure.cause == Some(Cause::NotConnected) {
            self.reply.close();
            session.downstream.going_away.notify_one();
        }

        if failure.event == Some(Event::Invalid) {
            session.upstream.process.warn(|suppressed| {
                tracing::warn!(service = %target.port.id.service, failure.reason, suppressed, "response not passed on");
            });
        }

        let proxy = Proxy::of(&session.downstream.role, record.is_from_sidecar());
        let client = Client::of(&self.reply, session.downstream.is_new());
        match notice::of(&failure, proxy, client) {
            Notice::Answer { header } => {
                if let Some(header) = header {
                    answer.head.headers.set(header, "1");
                }
                return self.answer(answer, record).await;
            }
            Notice::ResetConnection => {
                record.answered_here(&mut answer.head, answer.cause, &[]);
                return Err(io::Error::other(failure.reason));
            }
            Notice::CloseConnection => {}
            Notice::ResetStream(code) => self.reply.reset(code),
            Notice::GoAway => {
                session.downstream.retire();
                self.reply.reset(h2::Reason::REFUSED_STREAM);
            }
        }

        record.answered_here(&mut answer.head, answer.cause, &answer.body);
        Ok(NextStep::Close)
    }

    /// Sends the request until a response was passed on.
    async fn send_with_retries(
        &mut self,
        session: &Session,
        target: &HttpTarget,
        running: &RequestPermit<'_>,
        read: &ReadCount,
        record: &mut Record<'_>,
        mirror: Mirror<'_>,
    ) -> Result<NextStep, TryError> {
        if (session.version, target.version) == (Version::Http2, Version::Http1) {
            translate::request_to_http1(&mut self.head);
        }

        let mut replay = Replay::new(read, self.body.is_over());
        // The streams of gRPC are often silent.
        replay.must_move = session.downstream.public().is_some() && !self.head.is_grpc();

        let deadline = limit(target.timeouts().request);
        let deadline = deadline.map(|limit| session.upstream.process.now() + limit);
        let mut retries = Retries {
            session,
            target,
            running,
            method: self.head.method.clone(),
            is_read: self.head.is_read(),
            // The sidecar of a server passes the end of its connection on. Otherwise both sidecars would repeat.
            may_repeat: self.head.is_read()
                && (!session.downstream.is_inbound() || matches!(self.reply, Reply::Kept(_))),
            read,
            tries: Tries::default(),
        };
        target.port.counts.retries.request();

        let outcome = loop {
            record.tries += 1;

            let attempt = Try::begin(session, target, deadline);
            let tried = boxed(|| attempt.run(self, &mut replay, &mut retries, record));
            let failure = match tried.await {
                Err(TryError::Backend(failure)) => failure,
                ended => break ended,
            };

            let Some(pause) = retries.pause(&failure, deadline) else {
                break Err(retries.final_failure(failure).into());
            };

            record.try_failed(&failure.reason);
            retries.on_failed(failure);
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        };

        if let Some(body) = replay.whole() {
            mirror(&self.head, body);
        }

        outcome
    }

    /// Whether the client has stopped waiting, as far as its connection tells. An HTTP/1 client that has only
    /// ended its sending direction counts as well.
    fn is_abandoned(&mut self) -> bool {
        self.body.peer_ended().now_or_never().is_some() || self.reply.cancelled().now_or_never().is_some()
    }

    /// Answers without a backend.
    pub(crate) async fn answer(
        &mut self,
        mut answer: LocalResponse,
        record: &mut Record<'_>,
    ) -> io::Result<NextStep> {
        record.answered_here(&mut answer.head, answer.cause, &answer.body);
        if record.ingress.is_some() {
            answer.conceal();
        }

        let has_rest = !self.body.is_over();
        if has_rest {
            // The client may wait for `100 Continue`, or send a long body that nobody reads.
            self.reply.close();
        }

        let is_head_request = self.head.is("HEAD");
        self.reply.answer(answer, is_head_request).await?;
        Ok(if self.reply.keeps_alive() {
            NextStep::Continue
        } else {
            NextStep::Close
        })
    }
}

/// Opens the connection for the first requests of a gateway's client, and learns the server's limit of streams. An error has the
/// reason.
pub(crate) async fn connect_ahead(
    session: &Session,
    target: &HttpTarget,
    head: &RequestHead,
) -> Result<(), String> {
    let downstream = &session.downstream;
    let found = connection::find(session, target, head, &mut Tries::default()).await;
    let lease = found.map_err(|failure| failure.reason)?;

    match lease.connection {
        Connection::Http1(connection) => downstream.pin(PinnedConnection {
            endpoint: lease.endpoint,
            connection,
            ends_client: true,
        }),
        Connection::Http2(connection) => {
            if let Ok(Some(limit)) = tokio::time::timeout(SETTINGS_WITHIN, connection.streams_max()).await {
                downstream.streams_max.fetch_min(limit as u32, Ordering::Relaxed);
            }
        }
    }
    Ok(())
}

/// Resolves when the client has reset its connection or cancelled its request.
async fn gone(body: &mut Body<'_>, reply: &mut Reply<'_>) -> io::Error {
    let reset = async {
        match body.peer_ended().await {
            Ok(()) => pending().await,
            Err(error) => error,
        }
    };
    tokio::select! {
        biased;
        error = reset => error,
        error = reply.cancelled() => error,
    }
}

/// Like [`gone`], for a request that waits for its connection. An HTTP/1 client that ends its side long after
/// its request has given up. No server has seen the request, and none must see it later.
async fn gone_before_connection(body: &mut Body<'_>, reply: &mut Reply<'_>) -> io::Error {
    if let Ok(error) = tokio::time::timeout(HALF_CLOSE_WITHIN, gone(body, reply)).await {
        return error;
    }
    let Body::Http1 { reader, .. } = body else {
        return gone(body, reply).await;
    };

    match reader.ended_behind_body().now_or_never() {
        Some(Ok(())) => pending().await,
        Some(Err(error)) => error,
        None => {
            (reader.ended_behind_body().await.err()).unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into())
        }
    }
}

/// A drain or a drill ends a call along `path`. Resolves when its client may learn that: none of its bytes can arrive later.
pub(super) async fn settle(path: Option<&FlowPath>) {
    if let Some(path) = path {
        Box::pin(path.settle()).await;
    }
}

/// The earlier of two times.
fn earlier(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    a.into_iter().chain(b).min()
}
