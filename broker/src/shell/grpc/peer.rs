//! The Peer service, for the other brokers. The listener only admits brokers. Each call also checks that the broker
//! was not removed.

use std::fmt::Display;
use std::sync::Arc;

use bytes::BytesMut;
use openraft::raft::{AppendEntriesRequest, AppendError};
use serde::Serialize;
use tombolo_trust::Subject;
use tombolo_wire::v1;
use tombolo_wire::v1::peer_server::Peer;
use tombolo_wire::v1::raft_snapshot_chunk::Chunk;
use tonic::{Request, Response, Status, Streaming};

use super::{Broker, caller, cluster_id, denied, unauthenticated};
use crate::limits::{CLUSTERS_MAX, SNAPSHOT_MAX_BYTES};
use crate::shell::raft::group::status_of;
use crate::shell::raft::message::{BodyError, SnapshotHead, pack_append_reply, pack_reply, unpack};
use crate::shell::raft::types::{BrokerRaft, Snapshot};
use crate::shell::renewals::renew_here;
use crate::stored::{CommandResult, decode_batch};

/// The Peer service.
#[derive(Debug, Clone)]
pub struct PeerService {
    broker: Arc<Broker>,
}

impl PeerService {
    /// Uses the data of `broker`.
    #[must_use]
    pub fn new(broker: Arc<Broker>) -> Self {
        Self { broker }
    }

    /// Checks that the caller is a broker that was not removed. A removed broker still has a valid certificate. A new
    /// broker may be unknown here, because this broker may not have applied its addition yet.
    fn check<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let id = caller(request).ok_or_else(unauthenticated)?;
        let Subject::Broker(broker) = *id.subject() else {
            return Err(denied(&id, "a broker"));
        };
        // Raft may need the messages of a removed broker until it has left the membership.
        if self.broker.read(|state| state.brokers.retired.contains(&broker))
            && !self.broker.group.is_member(broker)
        {
            return Err(Status::permission_denied(format!(
                "broker {broker} was removed from this group; add a broker under a new id instead"
            )));
        }
        Ok(broker)
    }

    /// Like [`Self::check`], and records the newest format that the caller reads. So it is known before this broker
    /// sends any request.
    fn check_raft(&self, request: &Request<v1::RaftMessage>) -> Result<u64, Status> {
        let id = self.check(request)?;
        self.broker
            .group
            .record_format(id, request.get_ref().reads_format);
        Ok(id)
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn append_entries(
        &self,
        request: Request<v1::RaftMessage>,
    ) -> Result<Response<v1::RaftMessage>, Status> {
        let leader = self.check_raft(&request)?;
        let group = &self.broker.group;
        let append: AppendEntriesRequest<BrokerRaft> = unpack(request.get_ref()).map_err(body)?;
        let arrived = self.broker.seams.clock.now();
        let last = append.last_log_id();
        let committed = append.leader_commit.map_or(0, |log_id| log_id.index);

        let result = group.raft().append_entries(append).await.map_err(stopped)?;
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            group.record_leader_message(committed, self.broker.seams.clock.now());
            group.record_leader_time(request.get_ref().unix_ms, arrived);
        }

        Ok(Response::new(v1::RaftMessage {
            cannot_dial_leader: group.cannot_dial(leader),
            ..pack_append_reply(result, last).map_err(body)?
        }))
    }

    async fn vote(&self, request: Request<v1::RaftMessage>) -> Result<Response<v1::RaftMessage>, Status> {
        self.check_raft(&request)?;
        let vote = unpack(request.get_ref()).map_err(body)?;

        reply(self.broker.group.raft().vote(vote).await)
    }

    async fn pre_vote(&self, request: Request<v1::RaftMessage>) -> Result<Response<v1::RaftMessage>, Status> {
        self.check_raft(&request)?;
        let vote = unpack(request.get_ref()).map_err(body)?;

        reply(self.broker.group.raft().pre_vote(vote).await)
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::RaftMessage>,
    ) -> Result<Response<v1::RaftMessage>, Status> {
        self.check_raft(&request)?;
        let transfer = unpack(request.get_ref()).map_err(body)?;

        reply(self.broker.group.raft().handle_transfer_leader(transfer).await)
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::RaftSnapshotChunk>>,
    ) -> Result<Response<v1::RaftMessage>, Status> {
        self.check(&request)?;
        let mut chunks = request.into_inner();
        let head = chunks.message().await?.and_then(|chunk| chunk.chunk);
        let Some(Chunk::Head(head)) = head else {
            return Err(Status::invalid_argument("a snapshot begins with its head"));
        };
        let SnapshotHead { vote, meta } = unpack(&head).map_err(body)?;
        let mut received = BytesMut::new();
        while let Some(chunk) = chunks.message().await? {
            let Some(Chunk::Data(data)) = chunk.chunk else {
                return Err(Status::invalid_argument("a snapshot has one head, then data"));
            };
            if received.len() + data.len() > SNAPSHOT_MAX_BYTES {
                return Err(Status::resource_exhausted(format!(
                    "a snapshot has at most {SNAPSHOT_MAX_BYTES} bytes"
                )));
            }
            received.extend_from_slice(&data);
        }
        let snapshot = Snapshot {
            meta,
            snapshot: received.freeze(),
        };
        reply(
            self.broker
                .group
                .raft()
                .install_full_snapshot(vote, snapshot)
                .await,
        )
    }

    async fn forward(
        &self,
        request: Request<v1::ForwardRequest>,
    ) -> Result<Response<v1::ForwardReply>, Status> {
        self.check(&request)?;
        let commands = decode_batch(request.into_inner().command)
            .map_err(|error| Status::invalid_argument(error.to_string()))?
            .commands;
        let committed = self
            .broker
            .group
            .propose_locally(commands)
            .await
            .map_err(|error| status_of(&error))?;
        let outcome = CommandResult::encode_all(&committed.outcomes);
        Ok(Response::new(v1::ForwardReply {
            outcome,
            log_index: committed.index,
        }))
    }

    async fn renew_leases(
        &self,
        request: Request<v1::RenewLeasesRequest>,
    ) -> Result<Response<v1::RenewLeasesReply>, Status> {
        self.check(&request)?;
        let clusters = request.into_inner().clusters;
        if clusters.len() > 2 * CLUSTERS_MAX {
            return Err(Status::invalid_argument(format!(
                "field clusters: {} clusters are more than a clusterset can have",
                clusters.len()
            )));
        }
        let clusters = clusters
            .iter()
            .map(|text| cluster_id("clusters", text))
            .collect::<Result<Vec<_>, _>>()?;
        let broker = &self.broker;
        if renew_here(
            &broker.group,
            &broker.leases,
            broker.seams.clock.as_ref(),
            &clusters,
        ) {
            Ok(Response::new(v1::RenewLeasesReply {}))
        } else {
            Err(Status::failed_precondition(
                "this broker is not the leader, or has no quorum; ask the leader",
            ))
        }
    }

    async fn read_index(
        &self,
        request: Request<v1::ReadIndexRequest>,
    ) -> Result<Response<v1::ReadIndexReply>, Status> {
        self.check(&request)?;
        let log_index = self
            .broker
            .group
            .read_index_locally()
            .await
            .map_err(|error| status_of(&error))?;
        Ok(Response::new(v1::ReadIndexReply { log_index }))
    }
}

fn reply(result: Result<impl Serialize, impl Display>) -> Result<Response<v1::RaftMessage>, Status> {
    pack_reply(&result.map_err(stopped)?)
        .map(Response::new)
        .map_err(body)
}

fn stopped(error: impl Display) -> Status {
    Status::unavailable(format!("this broker's Raft has stopped: {error}"))
}

fn body(error: BodyError) -> Status {
    Status::invalid_argument(error.to_string())
}
