//! Reads and writes the brokers' records of drills.

use anyhow::{Context, Result};
use tombolo_clusterset::Drill;
use tombolo_clusterset::operations::drill::history::{DrillRecord, RecordedResult};
use tombolo_wire::v1;
use tombolo_wire::v1::operator_client::OperatorClient;
use tonic::transport::Channel;

use super::{BrokerConnector, status_error};

/// Which records a command needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Records {
    All,
    /// The last attempts, verdicts and proofs.
    Decisive,
}

/// The oldest record comes first.
pub(crate) async fn read(client: &mut OperatorClient<Channel>, wanted: Records) -> Result<Vec<DrillRecord>> {
    let request = v1::DrillHistoryRequest {
        only_decisive: wanted == Records::Decisive,
    };
    let reply = client.drill_history(request).await;
    let reply = reply.map_err(|status| status_error(&status))?.into_inner();

    let records: Result<_, _> = reply.records.iter().map(DrillRecord::try_from).collect();
    records.context("a record of a drill is invalid; use a tombolo of the same version as the brokers")
}

/// `drill` has the id 0 if it was skipped.
pub(crate) async fn write(connector: &BrokerConnector, drill: &Drill, result: &RecordedResult) -> Result<()> {
    let request = v1::RecordDrillRequest {
        drill: Some(drill.into()),
        result: Some(result.into()),
    };
    let written = connector.connect().await?.record_drill(request).await;

    written.map(drop).map_err(|status| status_error(&status))
}
