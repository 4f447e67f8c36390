//! The Membership service: join, renew certificates, leave.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::settings::JoinHash;
use tombolo_trust::{JoinSecret, SecretHash, TokenId};
use tombolo_wire::convert::platform;
use tombolo_wire::v1;
use tombolo_wire::v1::membership_server::Membership;
use tonic::{Code, Request, Response, Status};

use super::watch::not_a_member;
use super::{Broker, agent, authority_status, check_version, cluster_id, invalid, member, refused};
use crate::command::{Command, Join, Reply};
use crate::publishing::description;
use crate::state::{Admission, Refusal};
use crate::watch_events::{broker_addresses, bundle};
use tombolo_wire::listen::Caller;

/// Largest signing request, bytes. One for a P-256 key has about 250 bytes.
const CSR_MAX: usize = 4096;

/// The Membership service.
#[derive(Debug, Clone)]
pub struct MembershipService {
    broker: Arc<Broker>,
}

impl MembershipService {
    /// Uses the data of `broker`.
    #[must_use]
    pub fn new(broker: Arc<Broker>) -> Self {
        Self { broker }
    }

    /// Checks that the caller holds the token of `request`, before the root signs anything. A refusal is repeated after a
    /// catch-up, see [`Self::admit`].
    async fn check_token(
        &self,
        request: &v1::JoinRequest,
        cluster: &ClusterId,
        source: Option<IpAddr>,
    ) -> Result<(TokenId, [u8; 32]), Status> {
        let token = TokenId::parse(&request.token_id).ok_or_else(|| {
            Status::invalid_argument("field token_id: not 16 hexadecimal digits; copy the whole token again")
        })?;
        let hash = *SecretHash::of(&token, &request.token_secret).as_bytes();
        let check = || {
            self.broker
                .read(|state| state.check_token_holder(token, &hash, cluster).map(drop))
        };

        if check().is_err() {
            let caught_up = self.broker.catch_up().await;
            caught_up
                .and_then(|()| check().map_err(status_of))
                .inspect_err(|refusal| self.record_failed_join(source, refusal))?;
        }
        Ok((token, hash))
    }

    /// Checks that the settings have the hash of the caller's secret. A cluster asks again and again until they do. So this reads only
    /// the local state, and counts no failed join. Otherwise waiting clusters would lock out others behind the same address.
    fn check_hash(&self, hash: &JoinHash, cluster: &ClusterId) -> Result<(TokenId, [u8; 32]), Status> {
        let token = TokenId::of_hash(hash);
        let checked = self.broker.read(|state| {
            let holder = state.check_token_holder(token, &hash.0, cluster).map(drop);
            holder.map_err(|refusal| state.refusal_for_hash(refusal, cluster, hash))
        });

        checked.map(|()| (token, hash.0)).map_err(status_of)
    }

    /// Checks that `source` has not had too many failed joins. This slows down token guessing; each guess costs the
    /// group a quorum round.
    fn check_failed_joins(&self, source: Option<IpAddr>) -> Result<(), Status> {
        let now = self.broker.seams.clock.now().into_std();
        let checked = source.map_or(Ok(()), |source| {
            self.broker.failed_joins.lock().check(source, now)
        });
        checked.map_err(|too_many| Status::resource_exhausted(too_many.to_string()))
    }

    /// Counts a join that was refused because of its token. If the group did not answer, nothing was refused.
    fn record_failed_join(&self, source: Option<IpAddr>, refusal: &Status) {
        let now = self.broker.seams.clock.now().into_std();
        if let (Some(source), true) = (source, refusal.code() != Code::Unavailable) {
            self.broker.failed_joins.lock().record(source, now);
        }
    }

    /// Checks that the caller is an agent, and waits until this broker has applied all committed changes. Without
    /// that, a broker that was cut off could take a replaced cluster for a member.
    async fn check_agent<T>(&self, request: &Request<T>) -> Result<(), Status> {
        agent(&self.broker, request)?;
        self.broker.catch_up().await
    }

    /// Checks whether a join is allowed. Before it is refused, this broker catches up, because the token may be newer
    /// than its state.
    async fn admit(&self, join: &Join, hash: Option<&JoinHash>) -> Result<Admission, Status> {
        if let Ok(admission) = self.check(join, hash) {
            return Ok(admission);
        }
        self.broker.catch_up().await?;
        self.check(join, hash).map_err(status_of)
    }

    /// While the group upgrades, a cluster joins without its platform, like one of 0.7. Its publish stream records the platform later.
    async fn commit_join(&self, join: Join) -> Result<Reply, Status> {
        let mut join = Box::new(join);
        if let Some((reply, _)) = self
            .broker
            .decide_if_readable(Command::Join(join.clone()))
            .await?
        {
            return Ok(reply);
        }

        join.platform = None;
        Ok(self.broker.decide(Command::Join(join)).await?.0)
    }

    /// `hash` is that of the caller's secret, if it has no token.
    fn check(&self, join: &Join, hash: Option<&JoinHash>) -> Result<Admission, Refusal> {
        let wall = self.broker.unix_ms();
        self.broker.read(|state| {
            let checked = state.check_join(join, state.clock_ms.max(wall), wall);
            checked.map_err(|refusal| match hash {
                Some(hash) => state.refusal_for_hash(refusal, &join.cluster, hash),
                None => refusal,
            })
        })
    }
}

#[tonic::async_trait]
impl Membership for MembershipService {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinReply>, Status> {
        let source = request.extensions().get::<Caller>().map(|caller| caller.source);
        let request = request.into_inner();
        let join_hash = join_hash(&request)?;
        if join_hash.is_none() {
            self.check_failed_joins(source)?;
        }

        check_version(request.protocol_version)?;
        let cluster = cluster_id("cluster", &request.cluster)?;
        let description = description(&v1::PublishDescribe {
            locality: request.locality.clone(),
            network: request.network.clone(),
            gateways: request.gateways.clone(),
            // The cluster's pods have no addresses yet.
            network_gateways: Vec::new(),
            ingresses: Vec::new(),
            unix_ms: request.unix_ms,
        })
        .map_err(invalid)?;
        check_csr(&request.csr)?;

        let (token, hash) = match &join_hash {
            Some(hash) => self.check_hash(hash, &cluster)?,
            None => self.check_token(&request, &cluster, source).await?,
        };
        let trust = self.broker.trust()?;
        let issued = self
            .broker
            .authority
            .sign_intermediate(&trust, &cluster, &request.csr)
            .map_err(authority_status)?;
        let replace = request.replace;
        let join = Join {
            token,
            hash,
            cluster: cluster.clone(),
            description,
            platform: platform(request.platform),
            replace,
            issued,
        };
        // Only requests with a valid token may write to the log.
        self.admit(&join, join_hash.as_ref()).await?;
        let intermediate = certificate(self.commit_join(join).await?)?;
        tracing::info!(%cluster, %token, replace, "cluster joined");
        let trust = bundle(&self.broker.trust()?);
        let (brokers, incarnation) = self
            .broker
            .read(|state| (broker_addresses(state), state.incarnation));
        Ok(Response::new(v1::JoinReply {
            intermediate,
            trust: Some(trust),
            brokers,
            incarnation,
        }))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::RenewReply>, Status> {
        self.check_agent(&request).await?;
        let (cluster, joined) = member(&self.broker, &request)?;
        if joined == 0 {
            return Err(not_a_member(&cluster));
        }
        let request = request.into_inner();
        check_version(request.protocol_version)?;
        check_csr(&request.csr)?;
        let trust = self.broker.trust()?;
        let issued = self
            .broker
            .authority
            .sign_intermediate(&trust, &cluster, &request.csr)
            .map_err(authority_status)?;
        let renew = Command::Renew {
            cluster,
            joined,
            issued,
        };
        let intermediate = certificate(self.broker.decide(renew).await?.0)?;
        let trust = bundle(&self.broker.trust()?);
        let brokers = self.broker.read(broker_addresses);
        Ok(Response::new(v1::RenewReply {
            intermediate,
            trust: Some(trust),
            brokers,
        }))
    }

    async fn leave(&self, request: Request<v1::LeaveRequest>) -> Result<Response<v1::LeaveReply>, Status> {
        self.check_agent(&request).await?;
        let cluster = agent(&self.broker, &request)?;
        let (_, log_index) = self
            .broker
            .decide(Command::Leave {
                cluster: cluster.clone(),
            })
            .await?;
        tracing::info!(%cluster, "cluster left");
        Ok(Response::new(v1::LeaveReply { log_index }))
    }
}

/// The hash of the secret in `request`. None if it has a token instead.
fn join_hash(request: &v1::JoinRequest) -> Result<Option<JoinHash>, Status> {
    if request.join_secret.is_empty() {
        return Ok(None);
    }

    let secret = JoinSecret::new(&request.join_secret);
    let secret = secret.map_err(|error| Status::invalid_argument(format!("field join_secret: {error}")))?;
    Ok(Some(secret.hash()))
}

fn status_of(refusal: Refusal) -> Status {
    refused(refusal.class(), refusal.to_string())
}

fn check_csr(csr: &Bytes) -> Result<(), Status> {
    if csr.is_empty() || csr.len() > CSR_MAX {
        return Err(Status::invalid_argument(format!(
            "field csr: has {} bytes, not 1 to {CSR_MAX}",
            csr.len()
        )));
    }
    Ok(())
}

fn certificate(reply: Reply) -> Result<Bytes, Status> {
    match reply {
        Reply::Issued { certificate } => Ok(certificate),
        other => Err(Status::internal(format!(
            "the leader answered {other:?} to a signing request"
        ))),
    }
}
