//! Operator calls about operators: create, list and revoke them.

use tombolo_trust::OperatorName;
use tombolo_wire::v1;
use tonic::Status;

use super::OperatorService;
use crate::command::Command;
use crate::state::Standing;

impl OperatorService {
    /// Records a new operator and issues its certificate.
    pub(super) async fn create(
        &self,
        by: &OperatorName,
        request: v1::CreateOperatorRequest,
    ) -> Result<v1::IssueCertificateReply, Status> {
        let name = parse(&request.name)?;
        if let Some(id) = name.broker() {
            return Err(Status::invalid_argument(format!(
                "{name} is the operator of broker {id}; choose another name"
            )));
        }

        let request = v1::IssueCertificateRequest {
            subject: format!("operator/{name}"),
            csr: request.csr,
        };
        // The certificate comes first, so that an invalid request does not use up the name.
        let issued = self.issue(by, &request)?;
        self.broker.decide(Command::AddOperator { name }).await?;
        Ok(issued)
    }

    /// The recorded operators, the first one and the caller.
    pub(super) fn list(&self, caller: OperatorName) -> Result<v1::ListOperatorsReply, Status> {
        let mut all = self.broker.read(|state| state.operators.clone());
        for name in [parse(OperatorName::FIRST)?, caller] {
            all.entry(name).or_insert(Standing::Active);
        }
        let operators = all.into_iter().map(|(name, standing)| v1::OperatorInfo {
            name: name.to_string(),
            read_only: name.is_read_only(),
            drills: name.is_for_drills(),
            revoked: standing == Standing::Revoked,
        });
        Ok(v1::ListOperatorsReply {
            operators: operators.collect(),
        })
    }

    pub(super) async fn revoke(&self, by: OperatorName, name: &str) -> Result<v1::Committed, Status> {
        // The brokers' chart needs this operator. Its disk also has the root key, so a revocation alone would protect nothing.
        // A stored state may list a person with its name.
        let revoked = parse(name)?;
        let is_listed = self.broker.read(|state| state.operators.contains_key(&revoked));
        if let Some(id) = revoked.broker().filter(|_| !is_listed) {
            return Err(Status::invalid_argument(format!(
                "{name} is the operator of broker {id}; `tombolo broker remove --id {id}` revokes it"
            )));
        }

        let command = Command::RevokeOperator {
            name: revoked,
            by: by.clone(),
        };
        let committed = self.broker.commit(command).await?;
        tracing::warn!(operator = %by, revoked = name, "operator revoked");
        Ok(committed)
    }
}

fn parse(name: &str) -> Result<OperatorName, Status> {
    OperatorName::parse(name).map_err(|error| Status::invalid_argument(error.to_string()))
}
