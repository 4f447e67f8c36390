//! One try of a request: get a connection, send the request, pass the response on, and keep the connection if
//! it can serve another.

use std::io;
use std::pin::pin;
use std::time::Instant;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tombolo_clusterset::operations::open_call::Closure;
use tombolo_daemon::seam::clock::at;
use tombolo_traffic::retry::TryEnd;

use super::connection;
use super::failure::{FULL, Failure, LOST_HEADER, TryError, UNANSWERED_HEADER, UNPROCESSED_HEADER};
use super::feedback::Feedback;
use super::lease::Lease;
use super::progress::Progress;
use super::retries::Retries;
use super::upload::Upload;
use super::{Exchange, NextStep, Tunnel, earlier, fault, gone_before_connection, settle};
use crate::codec::body::{CopyError, Sink, copy_encoded};
use crate::codec::message::{Length, RequestHead, ResponseHead};
use crate::codec::{Version, translate};
use crate::http::downstream::{PinnedConnection, Session};
use crate::http::replay::Replay;
use crate::http::target::{HttpTarget, limit};
use crate::telemetry::Record;
use crate::upstream::Placement;
use crate::upstream::connection::{Connection, SendError};
use crate::upstream::endpoints::Endpoint;

/// One try.
pub(super) struct Try<'t> {
    session: &'t Session,
    target: &'t HttpTarget,
    /// When the time of this try is over.
    until: Option<Instant>,
    /// When the time of the whole request is over.
    deadline: Option<Instant>,
}

/// The state of both connections after a response.
#[derive(Debug)]
enum Transfer {
    /// Request and response are complete.
    Complete,
    /// One of them is not, or the client has ended its side. Neither connection can carry another HTTP/1
    /// request.
    Partial,
    /// Both connections carry another protocol from now on.
    Upgrade,
    /// The request has only waited on its backend connection, and needs another one.
    Unsent,
    /// The backend's cluster has refused the request at its limit. Its connection can carry another if the request `is_whole`.
    Refused { is_whole: bool },
}

impl<'t> Try<'t> {
    pub(super) fn begin(session: &'t Session, target: &'t HttpTarget, deadline: Option<Instant>) -> Self {
        let each_try = limit(target.timeouts().each_try);
        Self {
            session,
            target,
            until: earlier(
                deadline,
                each_try.map(|limit| session.upstream.process.now() + limit),
            ),
            deadline,
        }
    }

    /// Sends the request once.
    pub(super) async fn run(
        &self,
        exchange: &mut Exchange<'_>,
        replay: &mut Replay<'_>,
        retries: &mut Retries<'_>,
        record: &mut Record<'_>,
    ) -> Result<NextStep, TryError> {
        if record.fault.is_some() {
            match Box::pin(fault::of_drill(self.session, exchange, record, self.until)).await {
                Some(TryEnd::TimedOut) => return Err(self.timed_out(retries)),
                Some(outcome) => return Err(Failure::of_drill(outcome).retried(retries.again(outcome))),
                None => {}
            }
        }

        if let Some(error) = exchange.gone().now_or_never() {
            return Err(TryError::Client(error));
        }

        let visited = retries.tries.visited.len();
        loop {
            // Boxed, because most requests do not wait.
            let gone =
                async { Box::pin(gone_before_connection(&mut exchange.body, &mut exchange.reply)).await };
            let mut lease = tokio::select! {
                biased;
                found = connection::find(self.session, self.target, &exchange.head, &mut retries.tries) => found?,
                error = gone => return Err(TryError::Client(error)),
                () = at(self.until.map(Into::into)) => return Err(self.timed_out(retries)),
            };
            record.sends(&lease.endpoint.labels, &mut exchange.head);

            match self.transfer(exchange, &mut lease, replay, retries, record).await {
                Ok(Transfer::Unsent) => retries.tries.visited.truncate(visited),
                Ok(Transfer::Refused { is_whole }) => {
                    let cluster = lease.endpoint.labels.cluster.clone();
                    if is_whole {
                        self.release(lease, &Transfer::Complete, exchange, record);
                    }

                    retries.tries.visited.truncate(visited);
                    retries.on_refused(&cluster)?;
                }
                Ok(transfer) => return Ok(self.release(lease, &transfer, exchange, record)),
                Err(failed) => {
                    if matches!(&failed, TryError::Client(error) if error.kind() != io::ErrorKind::UnexpectedEof)
                    {
                        lease.connection.reset();
                    }
                    return Err(failed);
                }
            }
        }
    }

    /// Keeps the backend connection if it can serve another request. Returns what the client's connection
    /// does next.
    fn release(
        &self,
        lease: Lease,
        transfer: &Transfer,
        exchange: &Exchange<'_>,
        record: &Record<'_>,
    ) -> NextStep {
        let ends_client = ends_client(&lease, record);
        let endpoint = lease.endpoint;
        let is_pinned = lease.is_pinned;

        match (transfer, lease.connection) {
            (Transfer::Upgrade, Connection::Http1(backend)) => {
                return NextStep::Tunnel(Box::new(Tunnel {
                    backend,
                    is_connect: exchange.head.is("CONNECT"),
                    placement: self.placement(&endpoint),
                }));
            }
            (Transfer::Complete, Connection::Http1(connection)) if connection.can_serve_another() => {
                let downstream = &self.session.downstream;
                if !is_pinned {
                    let now = self.session.upstream.process.now();
                    let is_reserved = downstream.is_new() && exchange.head.length != Length::Empty;
                    downstream.with_pool(&endpoint, |pool| {
                        pool.put(connection, &downstream.owner, is_reserved, now)
                    });
                    self.target.port.counts.freed.notify_waiters();
                } else if exchange.reply.is_http1() {
                    downstream.pin(PinnedConnection {
                        endpoint,
                        connection,
                        ends_client,
                    });
                }
            }
            _ => {}
        }

        if matches!(transfer, Transfer::Complete) && exchange.reply.keeps_alive() {
            NextStep::Continue
        } else {
            NextStep::Close
        }
    }

    /// Sends the request and passes the response on. Both directions run at once, and each side learns at
    /// once if the other one leaves.
    async fn transfer(
        &self,
        exchange: &mut Exchange<'_>,
        lease: &mut Lease,
        replay: &mut Replay<'_>,
        retries: &Retries<'_>,
        record: &mut Record<'_>,
    ) -> Result<Transfer, TryError> {
        let Exchange { head, body, reply } = exchange;
        let ends_client = ends_client(lease, record);
        let endpoint = &lease.endpoint;
        let is_reused = lease.is_reused;
        let has_proxy = lease.connection.terms().has_proxy;
        // A late read undoes nothing.
        let path = (lease.connection.terms().retirement.path())
            .filter(|_| !head.is_read())
            .cloned();
        let upload = Upload::new(head.length == Length::Empty, self.target.version);
        let progress = Mutex::new(Progress::new(
            record,
            Feedback::begin(self.session, self.target, endpoint),
        ));

        let lost = |error: SendError| {
            if upload.has_client_ended() {
                progress.lock().tell(Feedback::dismiss);
                return TryError::Client(io::ErrorKind::UnexpectedEof.into());
            }

            let outcome = error.outcome(is_reused);
            progress.lock().tell(|feedback| feedback.report(outcome));
            Failure::unanswered(&error, is_reused).retried(retries.again(outcome))
        };

        let timed_out = || {
            progress.lock().tell(|feedback| feedback.report(TryEnd::TimedOut));
            self.timed_out(retries)
        };
        let mut closure = pin!(
            self.until_closure(endpoint)
                .inspect(|_| progress.lock().tell(Feedback::dismiss))
        );

        if let Connection::Http2(connection) = &mut lease.connection
            && !connection.take_turn()
        {
            let has_turn = tokio::select! {
                biased;
                error = reply.cancelled() => return Err(TryError::Client(error)),
                closure = &mut closure => return Err(lost(SendError::NotProcessed(aborted(closure)))),
                () = at(self.until.map(Into::into)) => return Err(timed_out()),
                has_turn = Box::pin(connection.wait_for_turn(head)) => has_turn,
            };
            if !has_turn {
                progress
                    .lock()
                    .tell(|feedback| feedback.report(TryEnd::NotProcessed));
                return Ok(Transfer::Unsent);
            }
        }

        let (sink, mut answer) = lease.connection.send(head).await.map_err(lost)?;
        let now = || self.session.upstream.process.now();
        let on_give_up = || progress.lock().on_give_up();
        let mut uploading = pin!(upload.run(replay, body, sink, retries.running, now, on_give_up));

        let mut response = loop {
            tokio::select! {
                error = &mut uploading => return Err(TryError::of_request_body(error)),
                error = reply.cancelled() => return Err(TryError::Client(error)),
                answered = answer.head(head) => match answered {
                    Ok(early) if early.is_informational() => reply.inform(&early).await.map_err(TryError::Client)?,
                    Ok(response) => break response,
                    Err(error) => return Err(lost(error)),
                },
                closure = &mut closure => {
                    settle(path.as_ref()).await;
                    if closure == Closure::Drill {
                        progress.lock().record.ends_for_drill();
                    }
                    let error = SendError::Lost(aborted(closure));
                    return Err(Failure::unanswered(&error, is_reused).retried(retries.again(error.outcome(is_reused))));
                }
                () = at(self.until.map(Into::into)) => return Err(timed_out()),
            }
        };

        // The client does not see these headers, and an application cannot forge them.
        if response.headers.take(LOST_HEADER).is_some() && has_proxy {
            return Err(lost(SendError::Lost(io::ErrorKind::ConnectionReset.into())));
        }

        let unprocessed = response.headers.take(UNPROCESSED_HEADER).filter(|_| has_proxy);
        if unprocessed.as_ref().is_some_and(|reason| reason == FULL) {
            progress.lock().tell(Feedback::on_refused);
            let is_whole = upload.is_whole();
            return Ok(Transfer::Refused { is_whole });
        }

        let unanswered = response.headers.take(UNANSWERED_HEADER).filter(|_| has_proxy);
        let author = match (unprocessed, unanswered) {
            (Some(_), _) => Author::ProxyBeforeRequest,
            (None, Some(_)) => Author::ProxyAfterRequest,
            (None, None) => Author::Application,
        };
        check_response(head, &response, author, &mut progress.lock(), retries)?;
        progress.lock().on_head(&mut response);

        self.adapt_response(head, &mut response, ends_client);
        let follows_backend = !answer.keeps_alive() && (ends_client || upload.runs());
        if follows_backend || upload.is_refused() || self.session.downstream.is_retired() {
            reply.close();
        }

        let public = self.session.downstream.public();
        let gzip = public.and_then(|public| public.compressor.as_ref()?.begin(head, &mut response));
        let shows_truncation = reply.shows_truncation(&response);
        let mut client = reply.head(&response).map_err(TryError::Client)?;

        let mut download = answer.body();
        let downloading = async {
            match response.length {
                Length::Empty => client.flush().await.map_err(CopyError::To),
                _ => {
                    copy_encoded(&mut download, &mut client, gzip, |frame| {
                        progress.lock().on_frame(frame)
                    })
                    .await
                }
            }
        };
        let body_until = self.body_deadline();
        let copied = tokio::select! {
            copied = downloading => copied,
            error = &mut uploading => Err(CopyError::To(error)),
            closure = &mut closure => {
                settle(path.as_ref()).await;
                self.session.upstream.telemetry.note_reset(&endpoint.labels.cluster);
                Err(CopyError::From(aborted(closure)))
            }
            () = at(body_until.map(Into::into)) => Err(CopyError::From(io::ErrorKind::TimedOut.into())),
        };
        progress.lock().on_end(copied.as_ref().err());
        if let Err(error) = copied {
            return abort_response(&mut client, error, head, shows_truncation);
        }

        let is_tunnel = head.is("CONNECT") && (200..300).contains(&response.status);
        if self.session.version == Version::Http1 && (is_tunnel || response.status == 101) {
            return Ok(Transfer::Upgrade);
        }

        if upload.runs() && shows_truncation {
            // The server has answered early. It may still want the rest, and the client may send the next
            // request after it.
            progress.lock().record.finish();
            retries.running.end();
            drop(client);

            tokio::select! {
                sent = upload.finished(uploading) => sent.map_err(TryError::Client)?,
                // An upload that waits for the server does not notice the client's reset.
                error = reply.cancelled() => return Err(TryError::Client(error)),
                _ = download.peer_ended() => {}
                () = at(self.deadline.map(Into::into)) => {}
            }
        }

        Ok(if upload.is_whole() {
            Transfer::Complete
        } else {
            Transfer::Partial
        })
    }

    /// Changes the head of a response as the rules and the client's connection need it.
    fn adapt_response(&self, head: &RequestHead, response: &mut ResponseHead, ends_client: bool) {
        self.target.prepare(head, response);
        if (self.session.version, self.target.version) == (Version::Http1, Version::Http2) {
            translate::response_to_http1(head, response);
        }
        if !ends_client {
            response.headers.remove("keep-alive");
        }
    }

    /// When the body of the response must have ended.
    fn body_deadline(&self) -> Option<Instant> {
        if self.target.timeouts().each_try_covers_body {
            self.until
        } else {
            self.deadline
        }
    }

    /// Resolves when a drain or a drill ends the request. Only the caller's side decides that.
    async fn until_closure(&self, endpoint: &Endpoint) -> Closure {
        if self.session.downstream.is_inbound() {
            return std::future::pending().await;
        }

        let upstream = &self.session.upstream;
        upstream.until_closure(|| self.placement(endpoint), || None).await
    }

    /// Where the request goes. None at the sidecar of the server.
    fn placement(&self, endpoint: &Endpoint) -> Option<Placement> {
        (!self.session.downstream.is_inbound()).then(|| Placement {
            port: self.target.port.id.clone(),
            subset: self.target.subset().cloned(),
            cluster: endpoint.labels.cluster.clone(),
        })
    }

    /// The time of the whole request, or only of this try, is over.
    fn timed_out(&self, retries: &Retries<'_>) -> TryError {
        let now = self.session.upstream.process.now();
        let is_last = self.deadline.is_some_and(|deadline| now >= deadline);
        Failure::timed_out().retried(retries.again(TryEnd::TimedOut).filter(|_| !is_last))
    }
}

/// Whether the client's connection ends with that of `lease`. A caller's sidecar keeps its connection. Its next request
/// can then be answered with a refusal, which is safe to repeat.
fn ends_client(lease: &Lease, record: &Record<'_>) -> bool {
    lease.is_pinned && !record.is_from_sidecar()
}

/// Who has made a response.
#[derive(Clone, Copy)]
enum Author {
    Application,
    /// A proxy that has not passed the request on.
    ProxyBeforeRequest,
    /// A proxy that has passed the request on, and has got no response.
    ProxyAfterRequest,
}

/// Reports a response to the health of its endpoint. Fails if another try must follow.
fn check_response(
    request: &RequestHead,
    response: &ResponseHead,
    author: Author,
    progress: &mut Progress<'_, '_>,
    retries: &Retries<'_>,
) -> Result<(), TryError> {
    let outcome = outcome(response);
    progress.tell(|feedback| match outcome {
        TryEnd::Answered {
            status: 200,
            grpc: None,
        } if request.is_grpc() => feedback.await_grpc_status(),
        _ => feedback.report(outcome),
    });

    let outcome = match (author, outcome) {
        (Author::ProxyBeforeRequest, _) => TryEnd::NotProcessed,
        (Author::ProxyAfterRequest, TryEnd::Answered { status, grpc }) => TryEnd::Unanswered { status, grpc },
        _ => outcome,
    };
    if let Some(again) = retries.again(outcome) {
        progress.tell(Feedback::on_served);
        return Err(Failure::answered(response.status).retried(Some(again)));
    }

    Ok(())
}

/// Tells the client that `error` has cut its response off, unless the client itself has failed.
fn abort_response(
    client: &mut Sink<'_>,
    error: CopyError,
    head: &RequestHead,
    shows_truncation: bool,
) -> Result<Transfer, TryError> {
    match error {
        CopyError::To(error) => Err(TryError::Client(error)),
        CopyError::From(error) => {
            let told = client.abort(error, head.is_grpc(), shows_truncation);
            told.map(|()| Transfer::Partial).map_err(TryError::Client)
        }
    }
}

fn aborted(closure: Closure) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, closure)
}

fn outcome(response: &ResponseHead) -> TryEnd {
    TryEnd::Answered {
        status: response.status,
        grpc: response.headers.grpc_status().map(u16::from),
    }
}
