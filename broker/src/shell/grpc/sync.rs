//! The Sync service: agents publish their exports and watch the shared state.

use std::sync::Arc;

use prost::Message as _;
use tokio_stream::wrappers::ReceiverStream;
use tombolo_clusterset::DrillId;
use tombolo_trust::{Role, Subject};
use tombolo_wire::listen::Caller;
use tombolo_wire::v1;
use tombolo_wire::v1::sync_server::Sync;
use tonic::{Request, Response, Status, Streaming};

use super::publish::{Publisher, publish, renew_lease};
use super::watch::{Authorization, watch};
use super::{Broker, agent, caller, chain_of, check_version, denied, member, refused, unauthenticated};
use crate::command::Command;
use crate::limits::DRILL_REPORT_MAX_BYTES;
use crate::state::Refusal;

/// The Sync service.
#[derive(Debug, Clone)]
pub struct SyncService {
    broker: Arc<Broker>,
}

impl SyncService {
    /// Uses the data of `broker`.
    #[must_use]
    pub fn new(broker: Arc<Broker>) -> Self {
        Self { broker }
    }
}

#[tonic::async_trait]
impl Sync for SyncService {
    type PublishStream = ReceiverStream<Result<v1::PublishReply, Status>>;
    type WatchStream = super::watch::Events;

    async fn publish(
        &self,
        request: Request<Streaming<v1::PublishRequest>>,
    ) -> Result<Response<Self::PublishStream>, Status> {
        let (cluster, joined) = member(&self.broker, &request)?;
        let caller = request.extensions().get::<Caller>().ok_or_else(unauthenticated)?;
        let publisher = Publisher {
            cluster,
            joined,
            signers: Arc::clone(&caller.signers),
        };

        publish(Arc::clone(&self.broker), publisher, request.into_inner()).map(Response::new)
    }

    async fn report_copy(
        &self,
        request: Request<v1::CopyReport>,
    ) -> Result<Response<v1::ReportCopyReply>, Status> {
        let cluster = agent(&self.broker, &request)?;
        let now = self.broker.seams.clock.now().into_std();

        self.broker
            .copies
            .lock()
            .report(cluster, request.get_ref().kind(), now);
        Ok(Response::new(v1::ReportCopyReply {}))
    }

    async fn renew_lease(
        &self,
        request: Request<v1::RenewLeaseRequest>,
    ) -> Result<Response<v1::PublishLeaseRenewed>, Status> {
        let (cluster, _) = member(&self.broker, &request)?;
        renew_lease(&self.broker, &cluster, request.get_ref().epoch)
            .await
            .map(Response::new)
    }

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let id = caller(&request).ok_or_else(unauthenticated)?;
        let authorization = match id.subject() {
            Subject::Role {
                role: Role::Agent, ..
            } => {
                let (cluster, joined) = member(&self.broker, &request)?;
                Authorization::Member { cluster, joined }
            }
            Subject::Operator(_) => Authorization::Operator(chain_of(&request)),
            _ => return Err(denied(&id, "a cluster's agent, or an operator")),
        };
        let request = request.into_inner();
        check_version(request.protocol_version)?;
        watch(&self.broker, authorization, request).map(Response::new)
    }

    async fn report_drill(
        &self,
        request: Request<v1::DrillReport>,
    ) -> Result<Response<v1::ReportDrillReply>, Status> {
        let cluster = agent(&self.broker, &request)?;
        let report = request.into_inner();
        let drill = report.drill;
        let bytes = report.encoded_len();
        if bytes > DRILL_REPORT_MAX_BYTES {
            let refusal = Refusal::DrillReportTooLarge { drill, bytes };
            return Err(refused(refusal.class(), refusal.to_string()));
        }
        // Check first, so that unexpected reports do not reach the log.
        let check = || {
            self.broker
                .read(|state| state.check_report(&cluster, DrillId(drill)))
        };
        if check().is_err() {
            self.broker.catch_up().await?;
            check().map_err(|refusal| refused(refusal.class(), refusal.to_string()))?;
        }
        let command = Command::ReportDrill {
            cluster,
            drill: DrillId(drill),
            report: report.encode_to_vec().into(),
        };
        self.broker.decide(command).await?;
        Ok(Response::new(v1::ReportDrillReply {}))
    }
}
