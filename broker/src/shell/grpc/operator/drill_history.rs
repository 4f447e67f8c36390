//! Operator calls that write and read the records of drills.

use tombolo_clusterset::DrillId;
use tombolo_clusterset::operations::drill::history::{DrillRecord, Outcome, are_decisive};
use tombolo_trust::OperatorName;
use tombolo_wire::v1;
use tonic::Status;

use super::OperatorService;
use crate::command::Command;
use crate::shell::grpc::invalid;

impl OperatorService {
    pub(super) async fn record_result(
        &self,
        by: &OperatorName,
        request: v1::RecordDrillRequest,
    ) -> Result<v1::Committed, Status> {
        let record = v1::DrillRecord {
            drill: request.drill,
            unix_ms: 0,
            starter: Some(v1::DrillStarter {
                operator: by.to_string(),
                is_scheduled: true,
            }),
            result: request.result,
            is_repaired: false,
        };
        let record = DrillRecord::try_from(&record).map_err(invalid)?;
        let drill = &record.drill;

        let is_skip = drill.id == DrillId(0);
        let command = match record.result.clone() {
            Some(result) if is_skip && result.outcome == Outcome::Skipped => {
                Command::SkipDrill(Box::new(record.clone()))
            }
            Some(result) if !is_skip && result.outcome != Outcome::Skipped => {
                Command::JudgeDrill { id: drill.id, result }
            }
            _ => {
                return Err(Status::invalid_argument(
                    "field result: a drill that has begun needs a verdict, and any other one a skip",
                ));
            }
        };

        let committed = self.broker.commit(command).await?;
        tracing::info!(operator = %by, drill = drill.id.0, service = %drill.service, verdict = record.verdict(), "drill recorded");
        Ok(committed)
    }

    pub(super) fn history(&self, only_decisive: bool) -> v1::DrillHistoryReply {
        let records = self.broker.read(|state| {
            let history = &state.drills.history;
            let all = history.iter().zip(are_decisive(history));

            let wanted = all.filter(|(_, is_decisive)| *is_decisive || !only_decisive);
            wanted.map(|(record, _)| record.into()).collect()
        });
        v1::DrillHistoryReply { records }
    }
}
