//! The DrainReports service: agents send what the callers of their cluster have counted.

use std::collections::BTreeSet;
use std::sync::Arc;

use tombolo_clusterset::operations::caller_reports::CallerReport;
use tombolo_clusterset::operations::drain::Drain;
use tombolo_clusterset::operations::evidence::StepTally;
use tombolo_clusterset::operations::gateway_health::judged_as;
use tombolo_wire::v1;
use tombolo_wire::v1::drain_reports_server::DrainReports;
use tonic::{Request, Response, Status};

use super::{Broker, agent, invalid};
use crate::command::Command;

/// The DrainReports service.
#[derive(Debug, Clone)]
pub struct DrainService(pub Arc<Broker>);

#[tonic::async_trait]
impl DrainReports for DrainService {
    async fn report(
        &self,
        request: Request<v1::DrainReport>,
    ) -> Result<Response<v1::DrainReportReply>, Status> {
        let cluster = agent(&self.0, &request)?;
        let mut report = StepTally::try_from(request.get_ref()).map_err(invalid)?;
        // Reports about other steps, and unknown names, do not reach the log.
        let is_current = self.0.read(|state| {
            let drained = state
                .running_drain()
                .and_then(|drain| state.members.get(&drain.cluster));
            let ingresses = drained.into_iter().flat_map(|member| &member.view.ingresses);
            let gateways: BTreeSet<_> = ingresses.filter_map(judged_as).collect();

            report
                .tally
                .retain_services(|key| state.exports.contains_key(key) || gateways.contains(key));
            report.tally.served.retain(|id, _| state.members.contains_key(id));
            state.running_drain().and_then(Drain::step) == Some(report.step)
        });
        if is_current {
            let report = Box::new(report);
            self.0.decide(Command::ReportDrain { cluster, report }).await?;
        }
        Ok(Response::new(v1::DrainReportReply {}))
    }

    async fn report_callers(
        &self,
        request: Request<v1::CallerReport>,
    ) -> Result<Response<v1::DrainReportReply>, Status> {
        let cluster = agent(&self.0, &request)?;
        CallerReport::try_from(request.get_ref()).map_err(invalid)?;

        let now = self.0.seams.clock.now().into_std();
        self.0.callers.lock().insert(cluster, request.into_inner(), now);
        Ok(Response::new(v1::DrainReportReply {}))
    }
}
