//! The publish stream: exports and description of this cluster, and its lease renewals.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, watch};
use tokio::time::{interval_at, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tombolo_clusterset::Export;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_wire::convert::platform_value;
use tombolo_wire::refusal::SUPERSEDED;
use tombolo_wire::v1;
use tombolo_wire::v1::copy_report::Kind;
use tombolo_wire::v1::publish_reply::Reply;
use tombolo_wire::v1::publish_request::Request;
use tombolo_wire::v1::sync_client::SyncClient;
use tombolo_wire::version::PROTOCOL_VERSION;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{FromBroker, OPEN_TIMEOUT, Session, SessionEnd, TrustAck};
use crate::publish::{Grant, MAX_IN_FLIGHT, request};
use crate::renewal::{RenewalAction, Renewals};
use crate::shell::known_brokers::{COPY_REPORT_INTERVAL, report_copy};
use crate::shell::metrics::gauge;

/// Capacity of the queue of messages to the broker. All changes in flight fit, and leave room for other messages.
const OUTBOX: usize = 2 * MAX_IN_FLIGHT;

/// How often a session checks whether a drill still prevents it from opening the stream.
const SILENCE_CHECK: Duration = Duration::from_millis(100);

/// How often a refused export is sent again. A namespace reservation may be gone, or there may be room again.
const RETRY_REFUSED: Duration = Duration::from_secs(60);

/// If the lease has been expired for this long, the other agent is gone: a running one reconnects within two seconds.
const TAKE_OVER_AFTER: Duration = Duration::from_secs(10);

impl Session {
    /// Publishes while this agent is the leader of its cluster. A follower or superseded agent keeps its watch stream, because
    /// its cluster still needs the imports.
    pub(super) async fn publish_while_leading(&mut self, client: SyncClient<Channel>) -> SessionEnd {
        let mut leading = self.leading.clone();
        loop {
            // Wait until the objects were read: an empty full state would withdraw every export.
            if self
                .export_changes
                .wait_for(|changes| *changes != 0)
                .await
                .is_err()
            {
                return SessionEnd::Closed("publish");
            }
            let term = match leading.wait_for(Option::is_some).await {
                Ok(term) => *term,
                Err(_) => return SessionEnd::Closed("publish"),
            };
            let stopped = leading.wait_for(|now| *now != term);
            tokio::select! {
                ended = self.publish_until_superseded(client.clone()) => return ended,
                stopped = stopped => if stopped.is_err() { return SessionEnd::Closed("publish") },
            }
            // The new leader has a newer epoch. This agent must request a new one when it leads again.
            tracing::info!("this agent is no longer the leader of its cluster; publishing stops");
            self.publisher.lock().forget_epoch();
            self.superseded.send_replace(false);
        }
    }

    async fn publish_until_superseded(&mut self, client: SyncClient<Channel>) -> SessionEnd {
        if !*self.superseded.borrow() {
            let ended = self.publish(client.clone()).await;
            let SessionEnd::Stream { status, .. } = &ended else {
                return ended;
            };
            if !is_superseded(status) {
                return ended;
            }
            if self.clusterset_was_restored().await {
                tracing::warn!("the clusterset was restored from a backup; requesting a new publish epoch");
                self.publisher.lock().forget_epoch();
                return ended;
            }
            tracing::error!(
                reason = status.message(),
                "another agent publishes for this cluster; this agent stops publishing until the other one ends or this one is elected leader again"
            );
            self.publisher.lock().forget_epoch();
            self.superseded.send_replace(true);
        }

        let reports = report_other_publisher(client, self.no_publisher.clone());
        tokio::select! {
            () = self.until_no_publisher() => {}
            never = reports => match never {},
        }
        tracing::warn!("the other agent has stopped; publishing again");
        self.superseded.send_replace(false);
        SessionEnd::Closed("publish")
    }

    /// Waits until no other agent publishes for this cluster. The newer epoch may belong to an abandoned connection of this
    /// agent. In that case the lease expires and stays expired. A lease that a drill has expired does not count.
    async fn until_no_publisher(&mut self) {
        loop {
            if self
                .no_publisher
                .wait_for(|no_publisher| *no_publisher)
                .await
                .is_err()
            {
                // The agent's loop has ended, and this task ends with it.
                return std::future::pending().await;
            }
            if self.is_silenced() {
                sleep(SILENCE_CHECK).await;
                continue;
            }
            let publisher_returned = self.no_publisher.wait_for(|no_publisher| !no_publisher);
            if timeout(TAKE_OVER_AFTER, publisher_returned).await.is_err() {
                return;
            }
        }
    }

    /// Whether the epoch belongs to an earlier incarnation of the clusterset. The watch of this session shows the new one
    /// within a moment.
    async fn clusterset_was_restored(&mut self) -> bool {
        let held = self.publisher.lock().incarnation();
        let other = self.incarnation.wait_for(|current| *current != held);
        matches!(timeout(OPEN_TIMEOUT, other).await, Ok(Ok(_)))
    }

    async fn publish(&mut self, mut client: SyncClient<Channel>) -> SessionEnd {
        let failed = |status| SessionEnd::Stream {
            stream: "publish",
            status,
        };
        let (outbox, queue) = mpsc::channel(OUTBOX);
        // Opening the stream renews the lease, which a drill may forbid.
        while self.is_silenced() {
            sleep(SILENCE_CHECK).await;
        }
        // Either DNS or the watch supplies the gateways. An empty list would withdraw them.
        if self
            .description
            .wait_for(|own| !own.gateways.awaits_dns)
            .await
            .is_err()
        {
            return SessionEnd::Closed("publish");
        }

        let epoch = {
            let mut publisher = self.publisher.lock();
            publisher.open();
            publisher.epoch()
        };
        let v1::PublishDescribe {
            locality,
            network,
            gateways,
            network_gateways,
            ingresses,
            unix_ms: now_unix_ms,
        } = self.description();
        let open = v1::PublishOpen {
            protocol_version: PROTOCOL_VERSION,
            locality,
            network,
            gateways,
            network_gateways,
            ingresses,
            platform: platform_value(Some(self.description.borrow().platform)),
            epoch,
            unix_ms: now_unix_ms,
        };
        if outbox.send(request(Request::Open(open))).await.is_err() {
            return SessionEnd::Closed("publish");
        }
        let mut replies = match timeout(OPEN_TIMEOUT, client.publish(ReceiverStream::new(queue))).await {
            Ok(Ok(replies)) => replies.into_inner(),
            Ok(Err(status)) => return failed(status),
            Err(_) => return SessionEnd::OpenTimedOut("publish"),
        };
        let grant = match timeout(OPEN_TIMEOUT, replies.message()).await {
            Ok(Ok(Some(v1::PublishReply {
                reply: Some(Reply::Granted(granted)),
            }))) => granted,
            Ok(Ok(Some(_))) => return failed(Status::internal("the broker's first reply is not a grant")),
            Ok(Ok(None)) => return SessionEnd::Closed("publish"),
            Ok(Err(status)) => return failed(status),
            Err(_) => return SessionEnd::OpenTimedOut("publish"),
        };
        let term = self.granted(&grant);
        let granted = self.seams.clock.now();
        let mut renewal_calls = FuturesUnordered::new();
        let mut renewals = Renewals::granted(term, Duration::ZERO);
        self.trust_ack.mark_changed();
        let mut retry_refused = interval_at(granted + RETRY_REFUSED, RETRY_REFUSED);
        loop {
            let has_room = self.send_pending(&outbox);
            // Acknowledge trust only for the incarnation that granted the stream. After a restore, the broker's bundle may be
            // older.
            let is_followed = *self.incarnation.borrow_and_update() == self.publisher.lock().incarnation();
            tokio::select! {
                // Replies first: otherwise, after a suspension, the agent would count its own pause as the broker's silence.
                biased;
                reply = replies.message() => match reply {
                    Ok(Some(reply)) => {
                        if matches!(reply.reply, Some(Reply::LeaseRenewed(_))) {
                            renewals.confirmed();
                        }
                        self.handle_reply(reply).await;
                    }
                    Ok(None) => return SessionEnd::Closed("publish"),
                    Err(status) => return failed(status),
                },
                Some(result) = renewal_calls.next() => match result {
                    Ok(Ok(_)) => renewals.confirmed(),
                    failure => tracing::debug!(?failure, "a call did not renew the lease"),
                },
                // The next iteration sends the changes.
                Ok(()) = self.export_changes.changed() => { self.export_changes.mark_unchanged(); }
                Ok(()) = self.description.changed() => {
                    let describe = request(Request::Describe(self.description()));
                    if let Err(ended) = send(&outbox, describe, renewals.reply_timeout()).await {
                        return ended;
                    }
                }
                () = sleep_until(granted + renewals.next()) => {
                    let now = self.seams.clock.now().duration_since(granted);
                    match renewals.due(now, self.is_silenced()) {
                        RenewalAction::Leave => return SessionEnd::NotRenewed(renewals.reply_timeout()),
                        RenewalAction::Nothing => {}
                        RenewalAction::Renew => {
                            let unix_ms = unix_ms(self.seams.clock.wall());
                            let problems = self.problems.borrow().iter().map(Into::into).collect();
                            let renew = Request::RenewLease(v1::PublishRenewLease { unix_ms, problems, follows_drains: true, follows_priorities: true, reports_copies: true });
                            let is_queued = outbox.try_send(request(renew)).is_ok();

                            // In the stream, the renewal waits behind the changes.
                            let is_busy = !is_queued || self.publisher.lock().in_flight() > 0 || renewals.is_overdue();
                            if is_busy {
                                renewal_calls.push(timeout(term, renew_by_call(client.clone(), grant.epoch)));
                            }
                        }
                    }
                }
                Ok(()) = self.incarnation.changed() => {}
                Ok(()) = self.trust_ack.changed(), if is_followed => {
                    let TrustAck { revision, lagging } = self.trust_ack.borrow_and_update().clone();
                    let ack = request(Request::TrustAck(v1::PublishTrustAck { revision, lagging }));
                    if revision != 0 && let Err(ended) = send(&outbox, ack, renewals.reply_timeout()).await {
                        return ended;
                    }
                }
                _ = retry_refused.tick() => self.publisher.lock().retry_refused(),
                permit = outbox.reserve(), if !has_room => {
                    if permit.is_err() {
                        return SessionEnd::Closed("publish");
                    }
                }
            }
        }
    }

    fn description(&mut self) -> v1::PublishDescribe {
        let description = self.description.borrow_and_update();
        let texts = |gateways: &[SocketAddr]| gateways.iter().map(ToString::to_string).collect();
        v1::PublishDescribe {
            locality: Some((&description.locality).into()),
            network: description.network.to_string(),
            gateways: texts(&description.gateways.external),
            network_gateways: texts(&description.gateways.network),
            ingresses: description.ingresses.iter().map(ToString::to_string).collect(),
            unix_ms: unix_ms(self.seams.clock.wall()),
        }
    }

    /// Sends the pending messages of the publisher. Returns false if the queue is full.
    fn send_pending(&self, outbox: &mpsc::Sender<v1::PublishRequest>) -> bool {
        let mut publisher = self.publisher.lock();
        loop {
            let Ok(permit) = outbox.try_reserve() else {
                return outbox.is_closed();
            };
            match publisher.next_message() {
                Some(message) => permit.send(message),
                None => return true,
            }
        }
    }

    fn granted(&self, granted: &v1::PublishGranted) -> Duration {
        self.publisher.lock().granted(Grant {
            epoch: granted.epoch,
            lease_term_ms: granted.lease_term_ms,
            incarnation: granted.incarnation,
        });
        if granted.is_intermediate_unknown {
            self.unknown_intermediate.notify_one();
        }

        self.metrics.lease_term_ms.set(gauge(granted.lease_term_ms));
        tracing::info!(
            epoch = granted.epoch,
            lease_term_ms = granted.lease_term_ms,
            "the broker granted the publish stream"
        );
        Duration::from_millis(granted.lease_term_ms)
    }

    async fn handle_reply(&self, reply: v1::PublishReply) {
        match reply.reply {
            Some(Reply::Accepted(accepted)) => {
                self.metrics.publish_accepted.inc();
                let no_longer_refused = self
                    .publisher
                    .lock()
                    .accepted(accepted.sequence, accepted.log_index);
                if let Some(export) = no_longer_refused {
                    self.report_answer(export, None).await;
                }
            }
            Some(Reply::Rejected(rejected)) => {
                self.metrics.publish_rejected.inc();
                let reason = rejected.reason;
                let refused = self.publisher.lock().rejected(rejected.sequence);
                let service = refused.as_ref().map(|export| export.key.to_string());
                tracing::warn!(service, reason, "the broker refused an export");
                if let Some(export) = refused {
                    self.report_answer(export, Some(reason)).await;
                }
            }
            Some(Reply::LeaseRenewed(_)) => {
                self.metrics.lease_renewals.inc();
                self.metrics
                    .lease_renewed_unix_ms
                    .set(gauge(unix_ms(self.seams.clock.wall())));
            }
            Some(Reply::Granted(granted)) => {
                tracing::debug!(epoch = granted.epoch, "ignored a second grant on the same stream");
            }
            None => tracing::debug!("ignored a reply of an unknown kind"),
        }
    }

    async fn report_answer(&self, export: Arc<Export>, refusal: Option<String>) {
        // The agent's loop may have ended.
        let _ = self
            .to_agent
            .send(FromBroker::ExportAnswered { export, refusal })
            .await;
    }

    /// Whether a drill currently forbids this cluster to renew its lease. This ends with the drill's duration, even without a
    /// broker.
    fn is_silenced(&self) -> bool {
        let now = self.seams.clock.now();
        let running = self.drill.borrow();
        running
            .as_ref()
            .is_some_and(|running| running.drill.silences(&self.site.cluster, running.age(now)))
    }
}

/// Tells the broker again and again that two agents have this identity. The first report waits, because the newer epoch may belong
/// to an abandoned connection of this agent.
async fn report_other_publisher(
    client: SyncClient<Channel>,
    no_publisher: watch::Receiver<bool>,
) -> Infallible {
    loop {
        sleep(COPY_REPORT_INTERVAL).await;

        let has_publisher = !*no_publisher.borrow();
        if has_publisher {
            report_copy(client.clone(), Kind::Superseded).await;
        }
    }
}

async fn renew_by_call(mut client: SyncClient<Channel>, epoch: u64) -> Result<(), Status> {
    client
        .renew_lease(v1::RenewLeaseRequest { epoch })
        .await
        .map(drop)
}

/// Sends `request`. Times out, because a broker that does not read must not delay the next lease check.
async fn send(
    outbox: &mpsc::Sender<v1::PublishRequest>,
    request: v1::PublishRequest,
    reply_timeout: Duration,
) -> Result<(), SessionEnd> {
    match timeout(reply_timeout, outbox.send(request)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(SessionEnd::Closed("publish")),
        Err(_) => Err(SessionEnd::NotRenewed(reply_timeout)),
    }
}

/// Whether the broker refused the stream because of a newer publisher. Other refusals, such as a wrong clock, can be temporary.
fn is_superseded(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition && status.message().contains(SUPERSEDED)
}
