//! One try of a request: get a connection, [transfer](super::transfer) request and response, and keep the connection if it can
//! serve another.

use std::io;

use futures_util::FutureExt;
use tombolo_daemon::seam::clock::at;
use tombolo_traffic::retry::TryEnd;

use super::failure::{Failure, TryError};
use super::lease::Lease;
use super::retries::Retries;
use super::transfer::{self, Transfer};
use super::try_limits::Try;
use super::{Exchange, NextStep, Tunnel, connection, fault, gone_before_connection};
use crate::codec::message::Length;
use crate::http::downstream::PinnedConnection;
use crate::http::replay::Replay;
use crate::telemetry::Record;
use crate::upstream::connection::Connection;

impl Try<'_> {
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

            match transfer::run(self, exchange, &mut lease, replay, retries, record).await {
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
        let ends_client = lease.ends_client(record);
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
}
