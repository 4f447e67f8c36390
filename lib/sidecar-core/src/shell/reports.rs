//! Sends the counted calls and the traffic to the process `mesh`.

use std::sync::Arc;
use std::time::Duration;

use tombolo_clusterset::mesh::calls::CallCount;
use tombolo_clusterset::mesh::edges::{Edge, Edges, Traffic};
use tombolo_clusterset::mesh::egress::EgressCount;
use tombolo_daemon::Seams;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_observability::Observer;
use tombolo_wire::convert::{CALLS_PER_REPORT, EDGES_PER_REPORT};
use tombolo_wire::local::AgentConnection;
use tombolo_wire::v1::CallReport;
use tonic::Status;

const REPORT_EVERY: Duration = Duration::from_secs(10);

/// Time limit for all rows. The end of the process waits for the last report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Reports until the process ends.
pub(super) async fn keep(observer: Arc<Observer>, mesh: AgentConnection, seams: Seams) {
    loop {
        tokio::time::sleep(REPORT_EVERY).await;
        send(&observer, &mesh, &seams).await;
    }
}

/// Sends all rows. Those that do not arrive are part of the next report.
pub(super) async fn send(observer: &Observer, mesh: &AgentConnection, seams: &Seams) {
    let now = unix_ms(seams.clock.wall()) / 1_000;
    let mut calls = observer.calls.take();
    let mut edges = observer.with_edges(now, Edges::take);
    let mut egress = observer.egress.take();
    let sent = tokio::time::timeout(
        REPORT_TIMEOUT,
        send_all(&mut calls, &mut edges, &mut egress, mesh),
    )
    .await;
    if let Err(status) = sent.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
        tracing::debug!(%status, "calls not reported");
    }
    observer.calls.put_back(calls);
    observer.egress.put_back(egress);
    observer.with_edges(now, |table| {
        edges
            .into_iter()
            .for_each(|(edge, traffic)| table.add(edge, &traffic, now))
    });
}

/// Removes the rows that have arrived.
async fn send_all(
    calls: &mut Vec<CallCount>,
    edges: &mut Vec<(Edge, Traffic)>,
    egress: &mut Vec<EgressCount>,
    mesh: &AgentConnection,
) -> Result<(), Status> {
    while !calls.is_empty() {
        let first = calls.len().saturating_sub(CALLS_PER_REPORT);
        let report = CallReport {
            calls: calls[first..].iter().map(Into::into).collect(),
            ..CallReport::default()
        };
        mesh.mesh_client().report_calls(report).await?;
        calls.truncate(first);
    }
    while !edges.is_empty() {
        let first = edges.len().saturating_sub(EDGES_PER_REPORT);
        let report = CallReport {
            edges: edges[first..]
                .iter()
                .map(|(edge, traffic)| tombolo_wire::convert::edge_message(edge, traffic))
                .collect(),
            ..CallReport::default()
        };
        mesh.mesh_client().report_calls(report).await?;
        edges.truncate(first);
    }
    while !egress.is_empty() {
        let first = egress.len().saturating_sub(CALLS_PER_REPORT);
        let report = CallReport {
            egress: egress[first..].iter().map(Into::into).collect(),
            ..CallReport::default()
        };
        mesh.mesh_client().report_calls(report).await?;
        egress.truncate(first);
    }
    Ok(())
}
