//! One publish stream. The agent gets an epoch, sends its full state, and then sends changes and lease renewals.
//!
//! Changes of one export must be applied in the order in which they were sent. So a stream has only one proposal in
//! progress. Requests that arrive meanwhile are combined in the next proposal.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tombolo_clusterset::model::platform::Platform;
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_trust::Fingerprint;
use tombolo_wire::convert;
use tombolo_wire::v1;
use tombolo_wire::v1::publish_reply::Reply as Body;
use tombolo_wire::v1::publish_request::Request as RequestBody;
use tonic::{Status, Streaming};

use super::watch::not_a_member;
use super::{Broker, check_version, group_status, invalid, refused};
use crate::command::{Command, Reply};
use crate::limits::{PUBLISH_BATCH_BYTES, PUBLISH_OPEN_TIMEOUT, PUBLISH_WINDOW};
use crate::publishing::{Proposal, PublishStream, RequestEffect, description};
use crate::shell::metrics::GaugeGuard;
use crate::shell::raft::batcher::CommitResult;
use crate::state::{Class, Refusal, State};
use crate::stored::CommandResult;

/// Pause between attempts to record a platform. They fail until all brokers are upgraded.
const PLATFORM_RETRY: Duration = Duration::from_secs(2);

type Replies = ReceiverStream<Result<v1::PublishReply, Status>>;

/// The agent that opens a stream.
pub(super) struct Publisher {
    pub(super) cluster: ClusterId,
    /// Log index of its cluster's join.
    pub(super) joined: u64,
    /// The keys in its certificate chain, after the leaf.
    pub(super) signers: Arc<[Fingerprint]>,
}

/// Starts the publish stream of `publisher`.
pub(super) fn publish(
    broker: Arc<Broker>,
    publisher: Publisher,
    requests: Streaming<v1::PublishRequest>,
) -> Result<Replies, Status> {
    let cluster = publisher.cluster.clone();
    let place = broker.publishers.admit(cluster.clone()).map_err(|full| {
        Status::resource_exhausted(format!(
            "publish streams of this broker: {full}; publish to another broker"
        ))
    })?;
    let (replies, receiver) = mpsc::channel(PUBLISH_WINDOW);
    tokio::spawn(async move {
        let _place = place;
        let _counted = GaugeGuard::new(&broker.metrics.publishers);
        let shutdown = broker.shutdown.clone();
        let ended = tokio::select! {
            () = shutdown.drain() => Err(Status::unavailable("this broker is stopping; publish to another")),
            () = replies.closed() => Ok(()),
            ended = serve(Arc::clone(&broker), publisher, requests, &replies) => ended,
        };
        broker.problems.lock().forget(&cluster);
        if let Err(status) = ended {
            // The agent may already have disconnected.
            let _ = replies.try_send(Err(status));
        }
    });
    Ok(ReceiverStream::new(receiver))
}

/// Renews the lease of a cluster beside its publish stream, which has `epoch`.
pub(super) async fn renew_lease(
    broker: &Broker,
    cluster: &ClusterId,
    epoch: u64,
) -> Result<v1::PublishLeaseRenewed, Status> {
    let current = broker.read(|state| state.members.get(cluster).map(|member| member.publish_epoch));
    if current != Some(epoch) {
        return Err(Status::failed_precondition(
            "this epoch does not publish for the cluster; open a publish stream",
        ));
    }

    if !broker.renewals.renew(cluster).await {
        return Err(Status::unavailable(
            "this broker does not reach a leader; try again, or publish to another broker",
        ));
    }
    Ok(v1::PublishLeaseRenewed {
        broker_unix_ms: broker.unix_ms(),
    })
}

async fn serve(
    broker: Arc<Broker>,
    publisher: Publisher,
    mut requests: Streaming<v1::PublishRequest>,
    replies: &mpsc::Sender<Result<v1::PublishReply, Status>>,
) -> Result<(), Status> {
    let first = timeout(PUBLISH_OPEN_TIMEOUT, requests.message())
        .await
        .map_err(|_| {
            Status::deadline_exceeded(
                "no message arrived; the first message of a publish stream must be `open`",
            )
        })?;
    let Some(RequestBody::Open(open)) = first?.and_then(|request| request.request) else {
        return Err(Status::invalid_argument(
            "the first message of a publish stream must be `open`",
        ));
    };
    let platform = convert::platform(open.platform);
    let stream = open_stream(Arc::clone(&broker), publisher, open, replies).await?;

    let cluster = stream.cluster.clone();
    let stated = stream.joined.zip(platform);
    let recording = async {
        if let Some((joined, platform)) = stated {
            record_platform(&broker, &cluster, joined, platform).await;
        }
        std::future::pending().await
    };

    tokio::select! {
        ended = follow(stream, requests, replies) => ended,
        never = recording => never,
    }
}

/// Records the platform that a member has stated. A command of its own does that, so that the stream works while the group upgrades.
async fn record_platform(broker: &Broker, cluster: &ClusterId, joined: u64, platform: Platform) {
    let is_unrecorded = |state: &State| {
        let member = state.members.get(cluster);
        member.is_some_and(|member| member.takes_platform(platform))
    };

    while broker.read(is_unrecorded) {
        let command = Command::SetPlatform {
            cluster: cluster.clone(),
            joined,
            platform,
        };
        if let Err(status) = broker.decide(command).await {
            tracing::debug!(%cluster, reason = status.message(), "cannot record the platform yet");
            sleep(PLATFORM_RETRY).await;
        }
    }
}

/// Handles the requests of an open stream.
async fn follow(
    mut stream: Stream,
    mut requests: Streaming<v1::PublishRequest>,
    replies: &mpsc::Sender<Result<v1::PublishReply, Status>>,
) -> Result<(), Status> {
    let mut publish_rights = stream.broker.group.replica().publish_rights();
    // Check changes that were applied after the grant and before the subscription.
    stream.check_rights()?;
    loop {
        let first = tokio::select! {
            request = requests.message() => match request? {
                Some(request) => request,
                None => return Ok(()),
            },
            changed = publish_rights.changed() => {
                // The replica lives as long as this broker, so this cannot fail.
                if changed.is_err() { return Ok(()) }
                stream.check_rights()?;
                continue;
            }
        };
        let mut bytes = 0;
        let mut effects = Vec::new();
        let mut next = first;
        loop {
            let request = next.encoded_len();
            let effect = stream.take(next)?;
            bytes += effect.bytes(request);
            effects.push(effect);
            if effects.len() >= PUBLISH_WINDOW || bytes >= PUBLISH_BATCH_BYTES {
                break;
            }
            // Take only requests that have already arrived, without waiting.
            let Some(arrived) = requests.message().now_or_never() else {
                break;
            };
            let Some(arrived) = arrived? else { break };
            next = arrived;
        }
        for reply in stream.decide(effects).await? {
            send(replies, reply).await?;
        }
    }
}

async fn open_stream(
    broker: Arc<Broker>,
    publisher: Publisher,
    open: v1::PublishOpen,
    replies: &mpsc::Sender<Result<v1::PublishReply, Status>>,
) -> Result<Stream, Status> {
    let Publisher {
        cluster,
        joined,
        signers,
    } = publisher;

    check_version(open.protocol_version)?;
    let description = description(&v1::PublishDescribe {
        locality: open.locality,
        network: open.network,
        gateways: open.gateways,
        network_gateways: open.network_gateways,
        ingresses: open.ingresses,
        unix_ms: open.unix_ms,
    })
    .map_err(invalid)?;
    // If the membership was replaced since the call began, its agent must not supersede the new one.
    let command = broker.read(|state| {
        let member = state.members.get(&cluster);
        let is_same = joined == 0 || member.is_some_and(|member| member.joined == joined);
        is_same.then(|| PublishStream::open(state, cluster.clone(), open.epoch, description))
    });
    let command = command.ok_or_else(|| not_a_member(&cluster))?;
    let (reply, index) = tokio::select! {
        decided = broker.decide(command) => decided?,
        never = keep_lease(&broker, &cluster) => match never {},
    };
    let Reply::Granted { epoch } = reply else {
        return Err(Status::internal(format!(
            "the leader answered {reply:?} to an open"
        )));
    };
    // The grant also renews the lease, so the lease starts here.
    broker.renewals.renew(&cluster).await;
    let (incarnation, joined) = broker.read(|state| {
        (
            state.incarnation,
            state.members.get(&cluster).map(|member| member.joined),
        )
    });
    let is_intermediate_unknown = broker.read(|state| {
        let member = state.members.get(&cluster);
        member.is_some_and(|member| !member.keys.iter().any(|issued| signers.contains(&issued.key)))
    });

    let lease_term_ms = u64::try_from(broker.group.timing().lease_term.as_millis()).unwrap_or(u64::MAX);
    send(
        replies,
        Body::Granted(v1::PublishGranted {
            epoch,
            lease_term_ms,
            incarnation,
            has_renew_lease: true,
            is_intermediate_unknown,
        }),
    )
    .await?;
    tracing::info!(%cluster, epoch, "publish stream opened");
    Ok(Stream {
        publishing: PublishStream::new(cluster.clone(), epoch, index),
        broker,
        cluster,
        epoch,
        opened: index,
        joined,
    })
}

/// Renews the lease of an agent that waits for its grant. The grant may wait behind a large change of another cluster.
async fn keep_lease(broker: &Broker, cluster: &ClusterId) -> Infallible {
    loop {
        sleep(broker.group.timing().heartbeat).await;
        broker.renewals.renew(cluster).await;
    }
}

async fn send(replies: &mpsc::Sender<Result<v1::PublishReply, Status>>, body: Body) -> Result<(), Status> {
    let reply = v1::PublishReply { reply: Some(body) };
    replies
        .send(Ok(reply))
        .await
        .map_err(|_| Status::cancelled("the agent disconnected"))
}

struct Stream {
    broker: Arc<Broker>,
    cluster: ClusterId,
    epoch: u64,
    /// Log index of the grant.
    opened: u64,
    joined: Option<u64>,
    publishing: PublishStream,
}

impl Stream {
    /// Checks that the stream may still publish for its cluster.
    fn check_rights(&self) -> Result<(), Status> {
        let member = self.broker.read(|state| {
            state.members.get(&self.cluster).map(|member| {
                (
                    member.joined,
                    member.publish_epoch,
                    member.resync,
                    member.last_write.stream,
                )
            })
        });
        let status = |refusal: Refusal| refused(refusal.class(), refusal.to_string());
        match member {
            Some((joined, current, ..)) if Some(joined) == self.joined && current > self.epoch => {
                Err(status(Refusal::Superseded {
                    cluster: self.cluster.clone(),
                    held: self.epoch,
                    current,
                }))
            }
            Some((joined, _, resync, newest)) if Some(joined) == self.joined => {
                if resync > self.opened {
                    return Err(Status::aborted(
                        "the reservations of namespaces changed; publish the full state again",
                    ));
                }
                if newest > self.opened {
                    return Err(status(Refusal::StaleWrite(self.cluster.clone())));
                }
                Ok(())
            }
            _ => Err(status(Refusal::NotAMember(self.cluster.clone()))),
        }
    }

    /// Handles one request.
    fn take(&mut self, request: v1::PublishRequest) -> Result<RequestEffect, Status> {
        let broker = &self.broker;
        let cluster = &self.cluster;
        if let Some(RequestBody::RenewLease(renewal)) = &request.request {
            let mut reported = broker.problems.lock();
            reported.report(cluster, &renewal.problems);
            reported.set_outdated(cluster, !renewal.follows_priorities);
        }
        let stored_export = |key: &ServiceKey| broker.read(|state| state.export(key, cluster).cloned());
        let effect = self.publishing.handle(request, stored_export);
        let effect = effect.map_err(|error| Status::invalid_argument(error.to_string()))?;
        if effect == RequestEffect::LeaseRenewal {
            self.check_rights()?;
        }
        Ok(effect)
    }

    fn rejected(&self, sequence: u64, key: Option<v1::ServiceKey>, reason: String) -> Body {
        self.broker.metrics.exports_refused.inc();
        tracing::warn!(cluster = %self.cluster, reason, "export refused");
        Body::Rejected(v1::PublishRejected {
            sequence,
            key,
            reason,
        })
    }

    /// Proposes the commands, and returns the replies in the order of the requests.
    async fn decide(&mut self, mut effects: Vec<RequestEffect>) -> Result<Vec<Body>, Status> {
        let commands = self.publishing.next_write(&mut effects);
        let is_alive = effects
            .iter()
            .any(|effect| matches!(effect, RequestEffect::LeaseRenewal));
        let renewed = is_alive && self.broker.renewals.renew(&self.cluster).await;
        let committed = if commands.is_empty() {
            CommitResult {
                outcomes: Vec::new(),
                index: 0,
            }
        } else {
            let proposed = self
                .broker
                .group
                .propose_large(commands, &*self.broker.seams.clock);
            proposed.await.map_err(group_status)?
        };
        if effects
            .iter()
            .any(|effect| matches!(effect, RequestEffect::Unchanged(_)))
        {
            // A reservation may have removed the export in the meantime.
            self.check_rights()?;
        }
        let mut outcomes = committed.outcomes.into_iter();
        let mut replies = Vec::new();
        for effect in effects {
            let reply = match effect {
                RequestEffect::Rejected {
                    sequence,
                    key,
                    reason,
                } => Some(self.rejected(sequence, key, reason)),
                RequestEffect::NoReply => None,
                // A renewal that did not reach the leader gets no reply. The agent's next renewal is the retry.
                RequestEffect::LeaseRenewal => renewed.then(|| {
                    Body::LeaseRenewed(v1::PublishLeaseRenewed {
                        broker_unix_ms: self.broker.unix_ms(),
                    })
                }),
                RequestEffect::Unchanged(Proposal { sequence, key, .. }) => {
                    self.reply(sequence, key, CommandResult::Done(Reply::Done), committed.index)?
                }
                RequestEffect::Proposal(Proposal { sequence, key, .. }) => match outcomes.next() {
                    Some(outcome) => self.reply(sequence, key, outcome, committed.index)?,
                    None => {
                        return Err(Status::internal("the leader returned too few outcomes"));
                    }
                },
            };
            replies.extend(reply);
        }
        Ok(replies)
    }

    fn reply(
        &self,
        sequence: Option<u64>,
        key: Option<v1::ServiceKey>,
        outcome: CommandResult,
        log_index: u64,
    ) -> Result<Option<Body>, Status> {
        match (outcome, sequence, key) {
            (CommandResult::Done(_), sequence, _) => {
                Ok(sequence.map(|sequence| Body::Accepted(v1::PublishAccepted { sequence, log_index })))
            }
            // Only this export is refused, unless the whole stream may no longer publish.
            (CommandResult::Refused { class, message }, Some(sequence), Some(key))
                if class != Class::Precondition =>
            {
                self.check_rights()?;
                Ok(Some(self.rejected(sequence, Some(key), message)))
            }
            (CommandResult::Refused { class, message }, _, _) => Err(refused(class, message)),
        }
    }
}
