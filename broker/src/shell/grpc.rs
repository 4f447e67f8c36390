//! The gRPC services. The caller's identity decides which ones it may call. Without a certificate, only
//! `Membership.Join` is allowed. Agents may call Membership, Sync and DrainReports, operators may call Operator, and brokers may
//! call Peer.

mod drains;
mod gate;
mod membership;
mod operator;
mod peer;
mod publish;
mod sync;
mod watch;

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::policy::Restriction;
use tombolo_daemon::connection_limit::ConnectionLimit;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_trust::{CertificateDer, OperatorName, Role, SpiffeId, Subject, Usage, verify_chain};
use tombolo_wire::convert::{self, InvalidField};
use tombolo_wire::v1;
use tombolo_wire::version::{PROTOCOL_VERSION, PROTOCOL_VERSION_MIN, negotiate};
use tonic::{Request, Status};

pub use drains::DrainService;
pub use gate::{Rule, certified};
pub use membership::MembershipService;
pub use operator::OperatorService;
pub use peer::PeerService;
pub use sync::SyncService;

use super::authority::{Authority, AuthorityError, trust_state};
use super::metrics::Metrics;
use super::raft::batcher::CommitResult;
use super::raft::group::Group;
use super::raft::log_store::LogStore;
use super::renewals::{Leases, Renewals};
use crate::attempts::GroupError;
use crate::caller_reports::ReportedCallers;
use crate::command::{Command, Reply};
use crate::copies::Copies;
use crate::failed_joins::FailedJoins;
use crate::limits::{PUBLISHERS_MAX, PUBLISHERS_PER_MEMBER, WATCHERS_MAX, WATCHERS_PER_MEMBER};
use crate::problems::ReportedProblems;
use crate::state::{Class, Refusal, State, Trust, millis};
use crate::stored::CommandResult;
use tombolo_wire::listen::Caller;

/// Data shared by all services.
#[derive(Debug)]
pub struct Broker {
    /// The group.
    pub group: Arc<Group>,
    /// The certificate authority.
    pub authority: Arc<Authority>,
    /// The lease table, while this broker is the leader.
    pub leases: Arc<Leases>,
    /// Forwards lease renewals to the leader.
    pub renewals: Renewals,
    /// The log of Raft.
    pub log: LogStore,
    /// Clock, disk, network and randomness.
    pub seams: Seams,
    /// Streams end when the shutdown begins.
    pub shutdown: Shutdown,
    /// The broker's metrics.
    pub metrics: Metrics,
    /// The only address at which it serves the API. None behind a load balancer.
    own_api: Option<SocketAddr>,
    watchers: ConnectionLimit<watch::Watcher>,
    publishers: ConnectionLimit<ClusterId>,
    failed_joins: Mutex<FailedJoins>,
    problems: Mutex<ReportedProblems>,
    copies: Mutex<Copies>,
    callers: Mutex<ReportedCallers>,
}

impl Broker {
    /// Combines the parts.
    #[must_use]
    #[expect(clippy::too_many_arguments, reason = "each part has its own type")]
    pub fn new(
        group: Arc<Group>,
        authority: Arc<Authority>,
        leases: Arc<Leases>,
        renewals: Renewals,
        log: LogStore,
        seams: Seams,
        shutdown: Shutdown,
        metrics: Metrics,
        own_api: Option<SocketAddr>,
    ) -> Self {
        Self {
            group,
            authority,
            leases,
            renewals,
            log,
            seams,
            shutdown,
            metrics,
            own_api,
            watchers: ConnectionLimit::new(WATCHERS_MAX, WATCHERS_PER_MEMBER),
            publishers: ConnectionLimit::new(PUBLISHERS_MAX, PUBLISHERS_PER_MEMBER),
            failed_joins: Mutex::default(),
            problems: Mutex::default(),
            copies: Mutex::default(),
            callers: Mutex::default(),
        }
    }

    /// Wall clock, milliseconds since the Unix epoch.
    pub(super) fn unix_ms(&self) -> u64 {
        unix_ms(self.seams.clock.wall())
    }

    /// What this broker reports about itself to operators.
    fn health(&self) -> v1::BrokerHealth {
        let writes = self.log.write_times();
        let clock_ahead_ms = self.read(|state| state.clock_ahead_ms(self.unix_ms()));

        v1::BrokerHealth {
            write_ms: writes.shortest.map_or(0, millis),
            current_write_ms: writes.current.map_or(0, millis),
            clock_ahead_ms: clock_ahead_ms.unwrap_or_default(),
            unrecorded_api_address: self
                .unrecorded_api()
                .map(|api| api.to_string())
                .unwrap_or_default(),
            ..self.group.health(self.seams.clock.now())
        }
    }

    /// The address of its API, if members look for this broker elsewhere. They find one with a DNS name anyway.
    pub(super) fn unrecorded_api(&self) -> Option<SocketAddr> {
        let id = self.group.id();
        let recorded = self.read(|state| {
            let addresses = state.brokers.active.get(&id)?;
            (!state.brokers.names.contains_key(&id)).then_some(addresses.api)
        })?;
        self.own_api.filter(|own| *own != recorded)
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.group.replica().read(read)
    }

    /// The trust settings of the clusterset.
    fn trust(&self) -> Result<Trust, Status> {
        self.read(|state| state.trust.clone()).ok_or_else(|| {
            Status::unavailable(
                "the clusterset does not exist yet; wait until the broker with bootstrap = true is ready",
            )
        })
    }

    /// Waits until this broker has applied every write that any broker acknowledged before this call.
    async fn catch_up(&self) -> Result<(), Status> {
        self.group.catch_up().await.map_err(group_status)
    }

    /// Proposes a command and returns its reply and log index. A refusal is returned as a status.
    async fn decide(&self, command: Command) -> Result<(Reply, u64), Status> {
        reply_of(self.group.propose(vec![command]).await.map_err(group_status)?)
    }

    /// Like [`Self::decide`], but None if a broker of the group can read the command only after its upgrade.
    async fn decide_if_readable(&self, command: Command) -> Result<Option<(Reply, u64)>, Status> {
        let result = self.group.propose(vec![command]).await.map_err(group_status)?;
        (!result.needs_upgrade()).then(|| reply_of(result)).transpose()
    }

    /// Lets members end what they have kept of `restrictions` since a restore. Call it after the operator's change is committed.
    async fn settle(&self, restrictions: impl IntoIterator<Item = Restriction>) -> Result<(), Status> {
        let restrictions = restrictions.into_iter().collect();
        let unsettled = self.read(|state| state.unsettled(restrictions));
        if unsettled.is_empty() {
            return Ok(());
        }

        // The change itself has succeeded. If a member keeps such a restriction, `status` goes on naming it.
        if self
            .decide_if_readable(Command::Settle(unsettled))
            .await?
            .is_none()
        {
            tracing::warn!("members can end kept restrictions only after all brokers are upgraded");
        }
        Ok(())
    }

    /// Proposes a command whose reply is not needed.
    async fn commit(&self, command: Command) -> Result<v1::Committed, Status> {
        Ok(v1::Committed {
            log_index: self.decide(command).await?.1,
        })
    }
}

/// The reply to a single command, and its log index.
fn reply_of(mut result: CommitResult) -> Result<(Reply, u64), Status> {
    match result.outcomes.pop() {
        Some(CommandResult::Done(reply)) => Ok((reply, result.index)),
        Some(CommandResult::Refused { class, message }) => Err(refused(class, message)),
        None => Err(Status::internal("the leader returned no outcome")),
    }
}

/// Converts a refusal to a gRPC status.
fn refused(class: Class, message: String) -> Status {
    match class {
        Class::Invalid => Status::invalid_argument(message),
        Class::Unauthenticated => Status::unauthenticated(message),
        Class::Denied => Status::permission_denied(message),
        Class::NotFound => Status::not_found(message),
        Class::Exists => Status::already_exists(message),
        Class::Precondition => Status::failed_precondition(message),
        Class::Exhausted => Status::resource_exhausted(message),
    }
}

fn group_status(error: GroupError) -> Status {
    match error {
        GroupError::Unanswered | GroupError::NotForwarded(_) | GroupError::Unknown(_) => {
            Status::unavailable(error.to_string())
        }
        GroupError::TooLarge(_) => Status::invalid_argument(error.to_string()),
        GroupError::Overloaded => Status::resource_exhausted(error.to_string()),
    }
}

fn authority_status(error: AuthorityError) -> Status {
    match error {
        AuthorityError::Issue(error) => Status::invalid_argument(error.to_string()),
        other => Status::internal(other.to_string()),
    }
}

fn invalid(error: InvalidField) -> Status {
    Status::invalid_argument(error.to_string())
}

/// The caller's identity, for any service.
fn caller<T>(request: &Request<T>) -> Option<SpiffeId> {
    request
        .extensions()
        .get::<Caller>()
        .and_then(|caller| caller.id.clone())
}

/// Reads the state, unless the same state denies a key in the caller's certificate chain. TLS verifiers learn of a
/// denied key slightly later, and do not check open connections again. The chain may contain extra certificates in
/// any order, so all its keys are checked.
fn read_as<T, U>(broker: &Broker, request: &Request<T>, read: impl FnOnce(&State) -> U) -> Result<U, Status> {
    let chain = request
        .extensions()
        .get::<Caller>()
        .map(|caller| caller.signers.as_ref())
        .unwrap_or_default();
    let read = broker.read(|state| {
        let mut denied = state.trust.iter().flat_map(|trust| &trust.denied);
        let is_denied = denied.any(|denied| chain.contains(&denied.key));
        (!is_denied).then(|| read(state))
    });
    read.ok_or_else(|| {
        Status::permission_denied(
            "the intermediate of this certificate is denied: its cluster left, was evicted or was replaced; join with a new token",
        )
    })
}

/// The cluster of the calling agent.
fn agent<T>(broker: &Broker, request: &Request<T>) -> Result<ClusterId, Status> {
    member(broker, request).map(|(cluster, _)| cluster)
}

/// The cluster of the calling agent, and the log index of the join that its certificate belongs to; 0 if this broker
/// does not know it.
fn member<T>(broker: &Broker, request: &Request<T>) -> Result<(ClusterId, u64), Status> {
    let id = caller(request).ok_or_else(unauthenticated)?;
    let Subject::Role {
        cluster,
        role: Role::Agent,
    } = id.subject()
    else {
        return Err(denied(&id, "a cluster's agent"));
    };
    let joined = |state: &State| state.members.get(cluster).map_or(0, |member| member.joined);
    let joined = read_as(broker, request, joined)?;
    Ok((cluster.clone(), joined))
}

/// The name of an operator that may read. The certificate is checked for each call, because a connection may outlive it or its root.
fn operator<T>(broker: &Broker, request: &Request<T>) -> Result<OperatorName, Status> {
    let id = caller(request).ok_or_else(unauthenticated)?;
    let Subject::Operator(name) = id.subject() else {
        return Err(denied(&id, "an operator"));
    };
    check_chain(broker, &chain_of(request))?;
    Ok(name.clone())
}

/// The name of an operator that may also change things.
async fn administrator<T: Sync>(broker: &Broker, request: &Request<T>) -> Result<OperatorName, Status> {
    let name = drill_operator(broker, request).await?;
    if name.is_read_only() {
        return Err(Status::permission_denied(format!(
            "the operator {name} can only read, and run drills; use the identity of another one"
        )));
    }
    Ok(name)
}

/// The name of an operator that may run drills. A broker that lags may not know of its revocation, so it catches up first.
async fn drill_operator<T: Sync>(broker: &Broker, request: &Request<T>) -> Result<OperatorName, Status> {
    let name = operator(broker, request)?;
    if name.is_read_only() && !name.is_for_drills() {
        return Err(Status::permission_denied(format!(
            "the operator {name} can only read; use the identity of another one"
        )));
    }
    broker.catch_up().await?;
    check_standing(broker, &name).map(|()| name)
}

fn check_standing(broker: &Broker, name: &OperatorName) -> Result<(), Status> {
    if !broker.read(|state| state.is_revoked(name)) {
        return Ok(());
    }
    let refusal = Refusal::OperatorRevoked(name.clone());
    Err(refused(refusal.class(), refusal.to_string()))
}

/// The caller's certificates, its own first.
fn chain_of<T>(request: &Request<T>) -> Arc<[CertificateDer<'static>]> {
    let caller = request.extensions().get::<Caller>();
    caller.map(|caller| Arc::clone(&caller.chain)).unwrap_or_default()
}

/// Checks that `chain` would still be accepted for a new connection.
fn check_chain(broker: &Broker, chain: &[CertificateDer<'static>]) -> Result<(), Status> {
    let trust = trust_state(&broker.trust()?).map_err(|error| Status::internal(error.to_string()))?;
    let (leaf, extra) = chain.split_first().ok_or_else(unauthenticated)?;
    let accepted = verify_chain(leaf, extra, broker.seams.clock.wall(), &trust, Usage::Client);
    let id = accepted.map_err(|error| {
        Status::unauthenticated(format!(
            "this connection's certificate is no longer accepted: {error}"
        ))
    })?;
    match id.subject() {
        Subject::Operator(name) => check_standing(broker, name),
        _ => Ok(()),
    }
}

fn unauthenticated() -> Status {
    Status::unauthenticated(
        "this call needs a client certificate; without one only Membership.Join is allowed",
    )
}

fn denied(id: &SpiffeId, wanted: &str) -> Status {
    Status::permission_denied(format!("{id} may not call this; it is for {wanted}"))
}

fn check_version(version: u32) -> Result<(), Status> {
    // The caller sends the version that it uses. It chooses any fallback itself.
    negotiate(version.min(PROTOCOL_VERSION), version.max(PROTOCOL_VERSION_MIN))
        .map(drop)
        .map_err(|error| Status::failed_precondition(error.to_string()))
}

fn cluster_id(field: &str, text: &str) -> Result<ClusterId, Status> {
    convert::cluster_id(field, text).map_err(invalid)
}
