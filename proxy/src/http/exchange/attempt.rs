//! One try of a request: get a connection, send the request, pass the response on, and keep the connection if it can serve another.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tombolo_clusterset::edges::Security;
use tombolo_daemon::seam::clock::at;
use tombolo_traffic::retry::Outcome;

use super::connection::{self, Connection};
use super::failure::{Failed, Failure, UNPROCESSED_HEADER};
use super::feedback::Feedback;
use super::target::Target;
use super::upload::Upload;
use super::{After, Context, Exchange, Retries, earlier, fault, gone};
use crate::http::answer;
use crate::http::body::{CopyError, copy};
use crate::http::downstream::PinnedConnection;
use crate::http::endpoints::Endpoint;
use crate::http::message::{Length, RequestHead, ResponseHead};
use crate::http::record::RequestRecord;
use crate::http::replay::Replay;
use crate::http::upstream::{Unanswered, Upstream};

/// One try.
pub(super) struct Try<'t> {
    context: &'t Context,
    target: &'t Target,
    /// When the time of this try is over.
    until: Option<Instant>,
    /// When the time of the whole request is over.
    deadline: Option<Instant>,
}

/// The state of both connections after a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Transfer {
    /// Request and response are complete.
    Complete,
    /// One of them is not, or the client has ended its side. Neither connection can carry another HTTP/1 request.
    Partial,
    /// Both connections carry another protocol from now on.
    Upgrade,
}

impl<'t> Try<'t> {
    pub(super) fn begin(context: &'t Context, target: &'t Target, deadline: Option<Instant>) -> Self {
        let each_try = target.timeouts().each_try.filter(|limit| !limit.is_zero());
        Self {
            context,
            target,
            until: earlier(deadline, each_try.map(|limit| context.proxy.now() + limit)),
            deadline,
        }
    }

    /// Sends the request once.
    pub(super) async fn run(
        &self,
        exchange: &mut Exchange<'_>,
        replay: &mut Replay<'_>,
        retries: &mut Retries<'_>,
        record: &mut RequestRecord<'_>,
    ) -> Result<After, Failed> {
        if record.fault().is_some() {
            match Box::pin(fault::of_drill(self.context, exchange, record, self.until)).await {
                Some(Outcome::TimedOut) => return Err(self.timed_out(retries)),
                Some(outcome) => return Err(Failure::of_drill(outcome).retried(retries.again(outcome))),
                None => {}
            }
        }
        let mut connection = tokio::select! {
            biased;
            error = gone(&mut exchange.body, &mut exchange.reply) => return Err(Failed::Client(error)),
            found = connection::find(self.context, self.target, &exchange.head, &mut retries.visited) => found?,
            () = at(self.until.map(Into::into)) => return Err(self.timed_out(retries)),
        };
        record.sends(&connection.endpoint, &mut exchange.head);
        // A caller's sidecar keeps its connection. Its next request can then be answered with a refusal, which is safe to repeat.
        let ends_client = connection.is_pinned && !record.is_from_sidecar();
        let transfer = self.transfer(exchange, &mut connection, ends_client, replay, retries, record);
        let transfer = match transfer.await {
            Ok(transfer) => transfer,
            Err(failed) => {
                if matches!(&failed, Failed::Client(error) if error.kind() != io::ErrorKind::UnexpectedEof) {
                    connection.upstream.reset();
                }
                return Err(failed);
            }
        };
        let (endpoint, is_pinned) = (connection.endpoint, connection.is_pinned);
        match (transfer, connection.upstream) {
            (Transfer::Upgrade, Upstream::Http1(backend)) => {
                let is_connect = exchange.head.is("CONNECT");
                return Ok(After::Tunnel { backend, is_connect });
            }
            (Transfer::Complete, Upstream::Http1(connection)) if connection.can_serve_another() => {
                let downstream = &self.context.downstream;
                if !is_pinned {
                    let now = self.context.proxy.now();
                    let is_reserved = downstream.is_new() && exchange.head.length != Length::Empty;
                    endpoint.pool.put(connection, &downstream.owner, is_reserved, now);
                    self.target.port.counts.freed.notify_one();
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
        Ok(
            match transfer == Transfer::Complete && exchange.reply.keeps_alive() {
                true => After::Continue,
                false => After::Close,
            },
        )
    }

    /// Sends the request and passes the response on. Both directions run at once, and each side learns at once if the other one leaves.
    async fn transfer(
        &self,
        exchange: &mut Exchange<'_>,
        connection: &mut Connection,
        ends_client: bool,
        replay: &mut Replay<'_>,
        retries: &Retries<'_>,
        record: &mut RequestRecord<'_>,
    ) -> Result<Transfer, Failed> {
        let Exchange { head, body, reply } = exchange;
        let (endpoint, is_reused) = (&connection.endpoint, connection.is_reused);
        let mut feedback = Feedback::begin(self.context, self.target, endpoint);
        let upload = Upload::new(head.length == Length::Empty);
        let lost = |feedback: &mut Feedback<'_>, error: Unanswered| {
            if upload.has_client_ended() {
                return Failed::Client(io::ErrorKind::UnexpectedEof.into());
            }
            let outcome = error.outcome(is_reused);
            feedback.report(outcome);
            Failure::unanswered(&error, is_reused).retried(retries.again(outcome))
        };
        let sent = connection.upstream.send(head).await;
        let (sink, mut answer) = sent.map_err(|error| lost(&mut feedback, error))?;
        let mut uploading = pin!(upload.run(replay, body, sink, retries.running));
        let mut response = loop {
            tokio::select! {
                error = &mut uploading => return Err(Failed::of_request_body(error)),
                error = reply.cancelled() => return Err(Failed::Client(error)),
                answered = answer.head(head) => match answered {
                    Ok(early) if early.is_informational() => reply.inform(&early).await.map_err(Failed::Client)?,
                    Ok(response) => break response,
                    Err(error) => return Err(lost(&mut feedback, error)),
                },
                () = at(self.until.map(Into::into)) => {
                    feedback.report(Outcome::TimedOut);
                    return Err(self.timed_out(retries));
                }
            }
        };
        let outcome = outcome(&response);
        feedback.report(outcome);
        let is_unprocessed = is_unprocessed(endpoint, &mut response);
        if let Some(again) = retries.again(if is_unprocessed {
            Outcome::NotProcessed
        } else {
            outcome
        }) {
            return Err(Failure::answered(response.status).retried(Some(again)));
        }
        record.answered(&mut response);
        prepare(self.target, head, &mut response);
        if !ends_client {
            response.headers.remove("keep-alive");
        }
        if upload.is_refused() || (!answer.keeps_alive() && (ends_client || upload.runs())) {
            reply.close();
        }
        let shows_truncation = reply.shows_truncation(&response);
        let mut client = reply.head(&response).map_err(Failed::Client)?;
        let mut download = answer.body();
        let downloading = async {
            match response.length {
                Length::Empty => client.flush().await.map_err(CopyError::To),
                _ => copy(&mut download, &mut client, |frame| record.passes(frame)).await,
            }
        };
        let body_until = match self.target.timeouts().each_try_covers_body {
            true => self.until,
            false => self.deadline,
        };
        let copied = tokio::select! {
            copied = downloading => copied,
            error = &mut uploading => Err(CopyError::To(error)),
            () = at(body_until.map(Into::into)) => Err(CopyError::From(io::ErrorKind::TimedOut.into())),
        };
        if let Err(error) = copied {
            record.cut_off(&error);
            return match error {
                CopyError::To(error) => Err(Failed::Client(error)),
                CopyError::From(error) => {
                    let told = client.abort(error, head.is_grpc(), shows_truncation);
                    told.map(|()| Transfer::Partial).map_err(Failed::Client)
                }
            };
        }
        let is_tunnel = head.is("CONNECT") && (200..300).contains(&response.status);
        if !self.context.http2 && (is_tunnel || response.status == 101) {
            return Ok(Transfer::Upgrade);
        }
        if upload.runs() && shows_truncation {
            // The server has answered early. It may still want the rest, and the client may send the next request after it.
            record.finish();
            retries.running.end();
            drop(feedback);
            tokio::select! {
                sent = upload.finished(uploading) => sent.map_err(Failed::Client)?,
                _ = download.peer_ended() => {}
                () = at(self.deadline.map(Into::into)) => {}
            }
        }
        Ok(match upload.is_whole() {
            true => Transfer::Complete,
            false => Transfer::Partial,
        })
    }

    /// The time of the whole request, or only of this try, is over.
    fn timed_out(&self, retries: &Retries<'_>) -> Failed {
        let now = self.context.proxy.now();
        let is_last = self.deadline.is_some_and(|deadline| now >= deadline);
        Failure::timed_out().retried(retries.again(Outcome::TimedOut).filter(|_| !is_last))
    }
}

fn outcome(response: &ResponseHead) -> Outcome {
    Outcome::Answered {
        status: response.status,
        grpc: response.headers.grpc_status().map(u16::from),
    }
}

/// Whether the sidecar of `endpoint` says that its application has not got the request. The client does not see this header.
fn is_unprocessed(endpoint: &Arc<Endpoint>, response: &mut ResponseHead) -> bool {
    response.headers.take(UNPROCESSED_HEADER).is_some() && endpoint.about.security == Security::Mtls
}

/// Changes the head of a response before the client gets it.
fn prepare(target: &Target, request: &RequestHead, response: &mut ResponseHead) {
    target.change(&mut response.headers);
    if let Some(cors) = target.cors()
        && let Some(origin) = answer::allowed_origin(cors, request)
    {
        answer::expose(cors, &origin, &mut response.headers);
    }
    if let Some(cookie) = &target.new_cookie {
        let cookie = Bytes::copy_from_slice(cookie.line.as_bytes());
        response.headers.push(Bytes::from_static(b"set-cookie"), cookie);
    }
}
