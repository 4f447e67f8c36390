//! Sends a request over one connection, and passes the response on. Both directions run at once, and each side learns at once if
//! the other one leaves.
//!
//! ```text
//! wait for a turn ─▶ send the head ─▶ receive the head ─▶ judge it ─▶ pass the response on ─▶ finish the upload
//! ```

use std::io;
use std::pin::{Pin, pin};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tombolo_clusterset::operations::open_call::Closure;
use tombolo_daemon::seam::clock::at;
use tombolo_traffic::retry::TryEnd;
use tombolo_tunnel::FlowPath;

use super::failure::{FULL, Failure, LOST_HEADER, TryError, UNANSWERED_HEADER, UNPROCESSED_HEADER};
use super::feedback::Feedback;
use super::lease::Lease;
use super::progress::Progress;
use super::retries::Retries;
use super::try_limits::Try;
use super::upload::Upload;
use super::{Exchange, settle};
use crate::codec::body::{Body, CopyError, copy_encoded};
use crate::codec::message::{Length, RequestHead, ResponseHead};
use crate::codec::{Version, translate};
use crate::http::replay::Replay;
use crate::http::reply::Reply;
use crate::telemetry::Record;
use crate::upstream::connection::{Connection, Http2, Response, SendError};
use crate::upstream::endpoints::Endpoint;

/// The state of both connections after a response.
#[derive(Debug)]
pub(super) enum Transfer {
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

/// Who has made a response.
#[derive(Clone, Copy)]
enum Author {
    Application,
    /// A proxy that has refused the request at the cap of its cluster.
    FullProxy,
    /// A proxy that has not passed the request on.
    ProxyBeforeRequest,
    /// A proxy that has passed the request on, and has got no response.
    ProxyAfterRequest,
}

/// What the steps of one transfer share.
struct Steps<'s, 't> {
    attempt: &'s Try<'s>,
    retries: &'s Retries<'s>,
    head: &'s RequestHead,
    endpoint: &'s Endpoint,
    is_reused: bool,
    /// See [`Lease::ends_client`].
    ends_client: bool,
    /// Whether a proxy reads the requests at the other end. Only its headers say what has happened there.
    has_proxy: bool,
    /// The way on which the request could still arrive after a drain or a drill has ended it. None for a read, which undoes nothing.
    path: Option<FlowPath>,
    upload: Upload,
    progress: Mutex<Progress<'s, 't>>,
}

/// Transfers the request of `exchange` and its response over the connection of `lease`.
pub(super) async fn run(
    attempt: &Try<'_>,
    exchange: &mut Exchange<'_>,
    lease: &mut Lease,
    replay: &mut Replay<'_>,
    retries: &Retries<'_>,
    record: &mut Record<'_>,
) -> Result<Transfer, TryError> {
    let Try { session, target, .. } = attempt;
    let Exchange {
        head,
        body,
        reply,
        remote_call,
    } = exchange;
    let terms = lease.connection.terms();
    let steps = Steps {
        attempt,
        retries,
        head,
        endpoint: &lease.endpoint,
        is_reused: lease.is_reused,
        ends_client: lease.ends_client(record),
        has_proxy: terms.has_proxy,
        path: terms.retirement.path().filter(|_| !head.is_read()).cloned(),
        upload: Upload::new(head.length == Length::Empty, target.version),
        progress: Mutex::new(Progress::new(
            record,
            Feedback::begin(session, target, &lease.endpoint),
            remote_call,
        )),
    };
    let Steps { upload, progress, .. } = &steps;
    let mut closure = pin!(
        attempt
            .until_closure(steps.endpoint)
            .inspect(|_| progress.lock().tell(Feedback::dismiss))
    );

    let mut _busy_server = None;
    if let Connection::Http2(connection) = &mut lease.connection {
        _busy_server = Some(session.downstream.busy_servers.add(connection.prober()));

        if !connection.take_turn()
            && !Box::pin(steps.wait_for_turn(connection, reply, closure.as_mut())).await?
        {
            steps.report(TryEnd::NotProcessed);
            return Ok(Transfer::Unsent);
        }
    }

    let (sink, mut answer) = lease
        .connection
        .send(head)
        .await
        .map_err(|error| steps.lost(&error))?;
    let now = || session.upstream.process.now();
    let on_give_up = || progress.lock().on_give_up();
    let mut uploading = pin!(upload.run(replay, body, sink, retries.running, now, on_give_up));

    let mut response = steps
        .receive_head(&mut answer, reply, uploading.as_mut(), closure.as_mut())
        .await?;
    match steps.author(&mut response)? {
        Author::FullProxy => {
            progress.lock().tell(Feedback::on_refused);
            return Ok(Transfer::Refused {
                is_whole: upload.is_whole(),
            });
        }
        author => steps.judge(&response, author)?,
    }
    progress.lock().on_head(&mut response);
    steps.adapt(&mut response, answer.keeps_alive(), reply);

    let mut download = answer.body();
    if !steps
        .pass_on(&mut response, &mut download, reply, uploading.as_mut(), closure)
        .await?
    {
        return Ok(Transfer::Partial);
    }

    let is_tunnel = head.is("CONNECT") && (200..300).contains(&response.status);
    if session.version == Version::Http1 && (is_tunnel || response.status == 101) {
        return Ok(Transfer::Upgrade);
    }
    if upload.runs() && reply.shows_truncation(&response) {
        Box::pin(steps.finish_upload(&mut download, reply, uploading)).await?;
    }

    Ok(if upload.is_whole() {
        Transfer::Complete
    } else {
        Transfer::Partial
    })
}

impl Steps<'_, '_> {
    /// Waits for the server's limit of streams. Returns false if the request needs another connection.
    async fn wait_for_turn(
        &self,
        connection: &mut Http2,
        reply: &mut Reply<'_>,
        closure: Pin<&mut impl Future<Output = Closure>>,
    ) -> Result<bool, TryError> {
        tokio::select! {
            biased;
            error = reply.cancelled() => Err(TryError::Client(error)),
            closure = closure => Err(self.lost(&SendError::NotProcessed(aborted(closure)))),
            () = at(self.attempt.until.map(Into::into)) => Err(self.timed_out()),
            has_turn = connection.wait_for_turn(self.head) => Ok(has_turn),
        }
    }

    /// Waits for the final head of the response, and passes informational ones on.
    async fn receive_head(
        &self,
        answer: &mut Response<'_>,
        reply: &mut Reply<'_>,
        mut uploading: Pin<&mut impl Future<Output = io::Error>>,
        mut closure: Pin<&mut impl Future<Output = Closure>>,
    ) -> Result<ResponseHead, TryError> {
        loop {
            tokio::select! {
                error = &mut uploading => return Err(TryError::of_request_body(error)),
                error = reply.cancelled() => return Err(TryError::Client(error)),
                answered = answer.head(self.head) => match answered {
                    Ok(early) if early.is_informational() => reply.inform(&early).await.map_err(TryError::Client)?,
                    Ok(response) => return Ok(response),
                    Err(error) => return Err(self.lost(&error)),
                },
                closure = &mut closure => {
                    settle(self.path.as_ref()).await;
                    if closure == Closure::Drill {
                        self.progress.lock().record.ends_for_drill();
                    }
                    return Err(self.unanswered(&SendError::Lost(aborted(closure))));
                }
                () = at(self.attempt.until.map(Into::into)) => return Err(self.timed_out()),
            }
        }
    }

    /// Takes the headers of another proxy out of `response`. The client does not see them, and an application cannot forge them.
    fn author(&self, response: &mut ResponseHead) -> Result<Author, TryError> {
        let mut take = |name| response.headers.take(name).filter(|_| self.has_proxy);
        if take(LOST_HEADER).is_some() {
            return Err(self.lost(&SendError::Lost(io::ErrorKind::ConnectionReset.into())));
        }

        Ok(match (take(UNPROCESSED_HEADER), take(UNANSWERED_HEADER)) {
            (Some(reason), _) if reason == FULL => Author::FullProxy,
            (Some(_), _) => Author::ProxyBeforeRequest,
            (None, Some(_)) => Author::ProxyAfterRequest,
            (None, None) => Author::Application,
        })
    }

    /// Reports a response to the health of its endpoint. Fails if another try must follow.
    fn judge(&self, response: &ResponseHead, author: Author) -> Result<(), TryError> {
        let status = response.status;
        let grpc = response.headers.grpc_status().map(u16::from);
        let mut progress = self.progress.lock();
        if status == 200 && grpc.is_none() && self.head.is_grpc() {
            progress.tell(Feedback::await_grpc_status);
        } else {
            progress.tell(|feedback| feedback.report(TryEnd::Answered { status, grpc }));
        }

        let outcome = match author {
            Author::FullProxy | Author::ProxyBeforeRequest => TryEnd::NotProcessed,
            Author::ProxyAfterRequest => TryEnd::Unanswered { status, grpc },
            Author::Application => TryEnd::Answered { status, grpc },
        };
        if let Some(again) = self.retries.again(outcome) {
            progress.tell(Feedback::on_served);
            return Err(Failure::answered(status).retried(Some(again)));
        }

        Ok(())
    }

    /// Changes the head of a response as the rules and the client's connection need it.
    fn adapt(&self, response: &mut ResponseHead, server_keeps_alive: bool, reply: &mut Reply<'_>) {
        let Try { session, target, .. } = self.attempt;
        target.prepare(self.head, response);
        if (session.version, target.version) == (Version::Http1, Version::Http2) {
            translate::response_to_http1(self.head, response);
        }
        if !self.ends_client {
            response.headers.remove("keep-alive");
        }

        let follows_server = !server_keeps_alive && (self.ends_client || self.upload.runs());
        if follows_server || self.upload.is_refused() || session.downstream.is_retired() {
            reply.close();
        }
    }

    /// Sends the response to the client. Returns false if the body has broken off; the client then gets an error.
    async fn pass_on(
        &self,
        response: &mut ResponseHead,
        download: &mut Body<'_>,
        reply: &mut Reply<'_>,
        uploading: Pin<&mut impl Future<Output = io::Error>>,
        closure: Pin<&mut impl Future<Output = Closure>>,
    ) -> Result<bool, TryError> {
        let session = self.attempt.session;
        let public = session.downstream.public();
        let gzip = public.and_then(|public| public.compressor.as_ref()?.begin(self.head, response));
        let shows_truncation = reply.shows_truncation(response);
        let mut client = reply.head(response).map_err(TryError::Client)?;

        let downloading = async {
            match response.length {
                Length::Empty => client.flush().await.map_err(CopyError::To),
                _ => {
                    copy_encoded(download, &mut client, gzip, |frame| {
                        self.progress.lock().on_frame(frame)
                    })
                    .await
                }
            }
        };
        let until = self.attempt.body_deadline();
        let copied = tokio::select! {
            copied = downloading => copied,
            error = uploading => Err(CopyError::To(error)),
            closure = closure => {
                settle(self.path.as_ref()).await;
                session.upstream.telemetry.note_reset(&self.endpoint.labels.cluster);
                Err(CopyError::From(aborted(closure)))
            }
            () = at(until.map(Into::into)) => Err(CopyError::From(io::ErrorKind::TimedOut.into())),
        };
        self.progress.lock().on_end(copied.as_ref().err());

        match copied {
            Ok(()) => Ok(true),
            Err(CopyError::To(error)) => Err(TryError::Client(error)),
            Err(CopyError::From(error)) => {
                client
                    .abort(error, self.head.is_grpc(), shows_truncation)
                    .map_err(TryError::Client)?;
                Ok(false)
            }
        }
    }

    /// The server has answered early. It may still want the rest, and the client may send its next request after that.
    async fn finish_upload(
        &self,
        download: &mut Body<'_>,
        reply: &mut Reply<'_>,
        uploading: Pin<&mut impl Future<Output = io::Error>>,
    ) -> Result<(), TryError> {
        self.progress.lock().record.finish();
        self.retries.running.end();

        tokio::select! {
            sent = self.upload.finished(uploading) => sent.map_err(TryError::Client),
            // An upload that waits for the server does not notice the client's reset.
            error = reply.cancelled() => Err(TryError::Client(error)),
            _ = download.peer_ended() => Ok(()),
            () = at(self.attempt.deadline.map(Into::into)) => Ok(()),
        }
    }

    fn report(&self, outcome: TryEnd) {
        self.progress.lock().tell(|feedback| feedback.report(outcome));
    }

    /// The server or the way to it has ended the request. That is not the server's fault if the client has ended its side before.
    fn lost(&self, error: &SendError) -> TryError {
        if self.upload.has_client_ended() {
            self.progress.lock().tell(Feedback::dismiss);
            return TryError::Client(io::ErrorKind::UnexpectedEof.into());
        }

        self.report(error.outcome(self.is_reused));
        self.unanswered(error)
    }

    fn unanswered(&self, error: &SendError) -> TryError {
        let again = self.retries.again(error.outcome(self.is_reused));
        Failure::unanswered(error, self.is_reused).retried(again)
    }

    fn timed_out(&self) -> TryError {
        self.report(TryEnd::TimedOut);
        self.attempt.timed_out(self.retries)
    }
}

fn aborted(closure: Closure) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, closure)
}
