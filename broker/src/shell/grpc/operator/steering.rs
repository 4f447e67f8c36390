//! Operator calls that move traffic: drains, the settings of clusters, and confinements.

use tombolo_clusterset::Namespace;
use tombolo_clusterset::model::policy::Restriction;
use tombolo_clusterset::operations::drain::{Drain, End, Rules, Schedule};
use tombolo_trust::OperatorName;
use tombolo_wire::convert::{close_after, label_text};
use tombolo_wire::v1;
use tonic::Status;

use super::OperatorService;
use crate::command::{ClusterChange, Command};
use crate::shell::grpc::{cluster_id, invalid};

impl OperatorService {
    pub(super) async fn begin_drain(
        &self,
        by: &OperatorName,
        request: v1::StartDrainRequest,
    ) -> Result<v1::Committed, Status> {
        let cluster = cluster_id("cluster", &request.cluster)?;
        let schedule = Schedule {
            rules: Rules::LostPublicCalls,
            ..Schedule::try_from(&request.schedule.unwrap_or_default()).map_err(invalid)?
        };
        let steps = schedule.steps.clone();
        let command = Command::StartDrain {
            cluster,
            schedule,
            force: request.force,
        };
        let committed = self.broker.commit(command).await?;
        tracing::warn!(operator = %by, cluster = request.cluster, ?steps, "drain started");
        Ok(committed)
    }

    /// The last drain of a cluster, without the counts of single services.
    pub(super) fn last_drain(&self, cluster: &str) -> Result<v1::DrainStatusReply, Status> {
        let cluster = cluster_id("cluster", cluster)?;
        // A running drain has the counts of all services. A finished one has only those of the few that are unproven.
        let shortened = |drain: &Drain| {
            let mut message = v1::Drain::from(drain);
            for tally in message.tallies.iter_mut().filter(|_| drain.end.is_none()) {
                tally.services.clear();
            }
            message
        };
        Ok(self.broker.read(|state| v1::DrainStatusReply {
            drain: state.drains.get(&cluster).map(shortened),
            unix_ms: state.clock_ms.max(self.broker.unix_ms()),
        }))
    }

    pub(super) async fn begin_closing(
        &self,
        by: &OperatorName,
        request: &v1::CloseConnectionsRequest,
    ) -> Result<v1::Committed, Status> {
        let cluster = cluster_id("cluster", &request.cluster)?;
        let after = close_after(request.after_ms).map_err(invalid)?;

        let committed = self
            .broker
            .commit(Command::CloseConnections { cluster, after })
            .await?;
        tracing::warn!(operator = %by, cluster = request.cluster, ?after, "connections to a drained cluster will end");
        Ok(committed)
    }

    /// The reports of agents with the calls of `drill`, and the drains that were rolled back.
    pub(super) fn reported_callers(&self, drill: u64) -> v1::CallersReply {
        let now = self.broker.seams.clock.now().into_std();
        let without_counts = |drain: &Drain| v1::Drain {
            tallies: Vec::new(),
            ..drain.into()
        };
        let rolled_back = self.broker.read(|state| {
            let drains = state.drains.values();
            let rolled_back = drains.filter(|drain| matches!(drain.end, Some(End::RolledBack(_))));
            rolled_back.map(without_counts).collect()
        });

        v1::CallersReply {
            reports: self.broker.callers.lock().all(drill, now),
            rolled_back,
        }
    }

    pub(super) async fn change_cluster(
        &self,
        by: &OperatorName,
        request: &v1::SetClusterRequest,
    ) -> Result<v1::Committed, Status> {
        let change = ClusterChange::try_from(request).map_err(invalid)?;
        let command = Command::SetCluster {
            cluster: cluster_id("cluster", &request.cluster)?,
            change: change.clone(),
        };

        let committed = self.broker.commit(command).await?;
        tracing::info!(operator = %by, cluster = request.cluster, ?change, "settings of a cluster changed");
        Ok(committed)
    }

    pub(super) async fn change_confinement(
        &self,
        by: &OperatorName,
        request: &v1::Confinement,
    ) -> Result<v1::Committed, Status> {
        let namespace = Namespace::parse(&request.namespace)
            .map_err(|error| Status::invalid_argument(format!("field namespace: {error}")))?;
        let label = (!request.label.is_empty()).then(|| label_text(&request.label));
        let label = label.transpose().map_err(invalid)?;

        let restriction = Restriction::Confinement(namespace.clone());
        let committed = self.broker.commit(Command::Confine { namespace, label }).await?;
        self.broker.settle([restriction]).await?;
        tracing::info!(operator = %by, namespace = request.namespace, label = request.label, "confinement changed");
        Ok(committed)
    }
}
