//! Operator calls that use the root: rotate it, and issue certificates for brokers and operators.

use std::time::Duration;

use bytes::Bytes;
use tombolo_trust::issue::{BROKER_LEAF_TTL, OPERATOR_LEAF_TTL};
use tombolo_trust::{OperatorName, PinnedRoot, SpiffeId};
use tombolo_wire::v1;
use tombolo_wire::v1::rotate_root_request::Step;
use tonic::Status;

use super::OperatorService;
use crate::command::{Command, RotationStep};
use crate::shell::grpc::authority_status;
use crate::watch_events::bundle;

impl OperatorService {
    /// Takes the next step of the root rotation, or returns its status.
    pub(super) async fn rotate(
        &self,
        name: &OperatorName,
        request: v1::RotateRootRequest,
    ) -> Result<v1::RotateRootReply, Status> {
        let step = Step::try_from(request.step)
            .map_err(|_| Status::invalid_argument(format!("field step: {} is unknown", request.step)))?;
        self.catch_up().await?;
        let step = match step {
            Step::Status => return self.rotation(),
            Step::Stage => {
                let successor = self
                    .broker
                    .authority
                    .successor(&self.broker.trust()?)
                    .map_err(authority_status)?;
                RotationStep::Stage(successor)
            }
            Step::Switch => RotationStep::Switch,
            Step::Drop => RotationStep::Drop,
        };
        self.broker
            .decide(Command::Rotate {
                step,
                force: request.force,
            })
            .await?;
        let reply = self.rotation()?;
        tracing::warn!(
            operator = %name,
            stage = reply.stage,
            force = request.force,
            "root rotation advanced"
        );
        Ok(reply)
    }

    /// Issues a certificate for a broker or an operator.
    pub(super) fn issue(
        &self,
        name: &OperatorName,
        request: &v1::IssueCertificateRequest,
    ) -> Result<v1::IssueCertificateReply, Status> {
        let (id, ttl) = self.subject(&request.subject)?;
        let trust = self.broker.trust()?;
        let certificate = self
            .broker
            .authority
            .sign_leaf(&trust, &id, &request.csr, ttl)
            .map_err(authority_status)?;
        tracing::info!(operator = %name, subject = %id, "certificate issued");
        let certificate = Bytes::copy_from_slice(&certificate);
        Ok(v1::IssueCertificateReply {
            certificate,
            trust: Some(bundle(&trust)),
        })
    }

    fn rotation(&self) -> Result<v1::RotateRootReply, Status> {
        let trust = self.broker.trust()?;
        let lagging = self.broker.read(crate::state::State::lagging);
        let root = PinnedRoot {
            trust_domain: trust.trust_domain.clone(),
            key: trust.signing.key,
        };
        Ok(v1::RotateRootReply {
            stage: trust.stage.as_str().to_owned(),
            trust_revision: trust.revision,
            root: root.to_string(),
            lagging: lagging
                .into_iter()
                .map(|(cluster, why)| format!("{cluster}: {why}"))
                .collect(),
        })
    }

    fn subject(&self, text: &str) -> Result<(SpiffeId, Duration), Status> {
        let trust_domain = self.broker.trust()?.trust_domain;
        let wrong = |why: String| Status::invalid_argument(format!("field subject: '{text}': {why}"));
        match text.split_once('/') {
            Some(("operator", name)) => {
                let name = OperatorName::parse(name).map_err(|error| wrong(error.to_string()))?;
                Ok((SpiffeId::operator(trust_domain, name), OPERATOR_LEAF_TTL))
            }
            Some(("broker", id)) => {
                let id: u64 = id
                    .parse()
                    .map_err(|_| wrong("a broker's id is a number from 1".to_owned()))?;
                if id == 0 || self.broker.read(|state| state.brokers.retired.contains(&id)) {
                    return Err(Status::failed_precondition(format!(
                        "broker id {id} is 0 or was used before; ids are never reused: choose another"
                    )));
                }
                // A voter with a new disk would forget its votes and the entries that it acknowledged. A broker that
                // never ran is not a voter yet, so an interrupted addition can be repeated.
                if self.broker.group.voters().contains(&id) {
                    return Err(Status::failed_precondition(format!(
                        "broker {id} is a voter of this group; if its disk is lost, run `tombolo broker remove --id {id}` and add a broker under a new id"
                    )));
                }
                Ok((SpiffeId::broker(trust_domain, id), BROKER_LEAF_TTL))
            }
            _ => Err(wrong("use operator/NAME or broker/N".to_owned())),
        }
    }
}
