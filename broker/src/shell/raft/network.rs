//! Raft's calls to other brokers, over the Peer gRPC service.
//!
//! No call has a time limit for its work, because a large append on a slow link would miss it again and again. A call fails
//! when its connection is silent ([`Peers`]).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, stream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkV2};
use tokio::time::timeout;
use tombolo_wire::v1;
use tombolo_wire::v1::peer_client::PeerClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::message::{BodyError, SnapshotHead, pack, unpack_append_reply, unpack_reply};
use super::types::{Addresses, BrokerRaft, Snapshot, Vote};
use crate::limits::CHUNK_BYTES;
use crate::shell::connect::{Lane, Peers};

/// Pause after a broker was unreachable: shorter than an election timeout, but long enough to avoid a busy loop.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Time limit of a call in an election. A broker whose disk hangs answers pings but no vote, and each round adds a call.
const ELECTION_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates Raft's connections to other brokers.
#[derive(Debug, Clone)]
pub struct Network {
    peers: Arc<Peers>,
}

impl Network {
    /// Uses the channels of `peers`.
    #[must_use]
    pub fn new(peers: Arc<Peers>) -> Self {
        Self { peers }
    }
}

impl RaftNetworkFactory<BrokerRaft> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &Addresses) -> Connection {
        Connection {
            peers: Arc::clone(&self.peers),
            target,
            address: node.peer.parse().ok(),
        }
    }
}

/// Raft's connection to one broker.
#[derive(Debug)]
pub struct Connection {
    peers: Arc<Peers>,
    target: u64,
    /// None if the membership contains no valid address, which only happens if the log is damaged.
    address: Option<SocketAddr>,
}

/// Why a call has no result. Raft tries again after a pause.
#[derive(Debug, thiserror::Error)]
enum CallError {
    #[error("broker {0} has no address in the membership")]
    NoAddress(u64),
    #[error("the broker did not answer within {} s", ELECTION_CALL_TIMEOUT.as_secs())]
    TimedOut(#[from] tokio::time::error::Elapsed),
    #[error(transparent)]
    Status(#[from] Status),
    #[error(transparent)]
    Body(#[from] BodyError),
}

impl From<CallError> for RPCError<BrokerRaft> {
    fn from(error: CallError) -> Self {
        Unreachable::new(&error).into()
    }
}

impl Connection {
    fn client(&self, lane: Lane) -> Result<PeerClient<Channel>, CallError> {
        let address = self.address.ok_or(CallError::NoAddress(self.target))?;
        Ok(self.peers.client(self.target, address, lane))
    }

    fn record(&self, reply: Response<v1::RaftMessage>) -> v1::RaftMessage {
        self.peers.record_answer(self.target, reply.get_ref());
        reply.into_inner()
    }

    async fn send_append(
        &self,
        request: AppendEntriesRequest<BrokerRaft>,
    ) -> Result<AppendResult<BrokerRaft>, CallError> {
        let (lane, unix_ms) = match request.entries.is_empty() {
            true => (Lane::Control, self.peers.group_time_ms()),
            false => (Lane::Bulk, 0),
        };
        let message = v1::RaftMessage {
            unix_ms,
            ..pack(&request)?
        };

        let mut client = self.client(lane)?;
        let reply = self
            .peers
            .observe(self.target, lane, client.append_entries(message))
            .await?;

        let reply = self.record(reply);
        Ok(unpack_append_reply(
            &reply,
            request.prev_log_id,
            request.last_log_id(),
        )?)
    }

    async fn send_vote(
        &self,
        request: VoteRequest<BrokerRaft>,
    ) -> Result<VoteResponse<BrokerRaft>, CallError> {
        let mut client = self.client(Lane::Control)?;
        let reply = timeout(ELECTION_CALL_TIMEOUT, client.vote(pack(&request)?)).await??;

        Ok(unpack_reply(&self.record(reply))?)
    }

    async fn send_pre_vote(
        &self,
        request: VoteRequest<BrokerRaft>,
    ) -> Result<VoteResponse<BrokerRaft>, CallError> {
        let mut client = self.client(Lane::Control)?;
        let reply = timeout(ELECTION_CALL_TIMEOUT, client.pre_vote(pack(&request)?)).await??;

        Ok(unpack_reply(&self.record(reply))?)
    }

    async fn send_transfer(
        &self,
        request: TransferLeaderRequest<BrokerRaft>,
    ) -> Result<TransferLeaderResponse<BrokerRaft>, CallError> {
        let mut client = self.client(Lane::Control)?;
        let reply = timeout(ELECTION_CALL_TIMEOUT, client.transfer_leader(pack(&request)?)).await??;

        Ok(unpack_reply(&self.record(reply))?)
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<BrokerRaft>, CallError> {
        let meta = snapshot.meta;
        let chunks = chunks(pack(&SnapshotHead { vote, meta })?, snapshot.snapshot);
        let mut client = self.client(Lane::Bulk)?;
        let reply = self
            .peers
            .observe(self.target, Lane::Bulk, client.install_snapshot(chunks))
            .await?;

        Ok(unpack_reply(&self.record(reply))?)
    }
}

impl RaftNetworkV2<BrokerRaft> for Connection {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<BrokerRaft>,
        _: RPCOption,
    ) -> Result<AppendResult<BrokerRaft>, RPCError<BrokerRaft>> {
        Ok(self.send_append(request).await?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<BrokerRaft>,
        _: RPCOption,
    ) -> Result<VoteResponse<BrokerRaft>, RPCError<BrokerRaft>> {
        Ok(self.send_vote(request).await?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<BrokerRaft>,
        _: RPCOption,
    ) -> Result<VoteResponse<BrokerRaft>, RPCError<BrokerRaft>> {
        Ok(self.send_pre_vote(request).await?)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<BrokerRaft>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<BrokerRaft>, RPCError<BrokerRaft>> {
        Ok(self.send_transfer(request).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<BrokerRaft>, StreamingError<BrokerRaft>> {
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            reply = self.send_snapshot(vote, snapshot) => reply.map_err(|error| Unreachable::new(&error).into()),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_AFTER)))
    }
}

/// The head, then the body in chunks.
fn chunks(head: v1::RaftMessage, body: Bytes) -> impl Stream<Item = v1::RaftSnapshotChunk> + Send {
    use v1::raft_snapshot_chunk::Chunk;

    let starts = (0..body.len()).step_by(CHUNK_BYTES);
    let data = starts.map(|at| Chunk::Data(body.slice(at..body.len().min(at + CHUNK_BYTES))));
    let chunks = std::iter::once(Chunk::Head(head)).chain(data);

    stream::iter(Vec::from_iter(
        chunks.map(|chunk| v1::RaftSnapshotChunk { chunk: Some(chunk) }),
    ))
}
