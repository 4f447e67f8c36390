//! The calls and the traffic that sidecars report.

use std::sync::Arc;

use parking_lot::Mutex;
use tombolo_clusterset::mesh::calls::{Calls, CallsAnswer};
use tombolo_clusterset::mesh::edges::Edges;
use tombolo_clusterset::mesh::egress::EgressCalls;
use tombolo_clusterset::{ClusterId, Snapshot};
use tombolo_observability::report::Report;
use tombolo_trust::{SpiffeId, Subject};
use tombolo_wire::convert::{reported_calls, reported_edges, reported_egress};
use tombolo_wire::v1;
use tonic::Status;

use crate::view::View;

/// Most rows, 300 bytes each.
const CALLS_MAX: usize = 50_000;

/// Most edges, 500 bytes each.
const EDGES_MAX: usize = 20_000;

/// Most rows of calls to servers outside the clusterset, 200 bytes each.
const EGRESS_MAX: usize = 20_000;

/// How long a call is remembered, seconds: some Jobs run once a week.
const REMEMBERED: u64 = 8 * 24 * 60 * 60;

/// The reports. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct CallReports(Arc<Mutex<(Calls, Edges, EgressCalls)>>);

impl CallReports {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new((
            Calls::new(CALLS_MAX),
            Edges::new(EDGES_MAX),
            EgressCalls::new(EGRESS_MAX),
        ))))
    }

    /// Adds a report by the pod with the identity `id`.
    pub(crate) fn add(&self, report: &v1::CallReport, id: &SpiffeId, now_unix: u64) -> Result<(), Status> {
        let Subject::Workload {
            namespace,
            service_account,
            ..
        } = id.subject()
        else {
            return Err(Status::permission_denied("only pods report calls"));
        };
        let callee = format!("ns/{namespace}/sa/{}", service_account.as_str());
        let invalid =
            |invalid: tombolo_wire::convert::InvalidField| Status::invalid_argument(invalid.to_string());
        let rows = reported_calls(report, &callee, now_unix).map_err(invalid)?;
        let traffic = reported_edges(report, namespace).map_err(invalid)?;
        let outgoing = reported_egress(report, &callee, now_unix).map_err(invalid)?;
        let (calls, edges, egress) = &mut *self.0.lock();
        if !outgoing.is_empty() && egress.is_full() {
            egress.forget_before(now_unix.saturating_sub(REMEMBERED));
        }
        outgoing.into_iter().for_each(|row| egress.add(row));
        if calls.len() + rows.len() > CALLS_MAX {
            calls.forget_before(now_unix.saturating_sub(REMEMBERED));
        }
        rows.into_iter().for_each(|row| calls.add(row.call, row.count));
        traffic
            .into_iter()
            .for_each(|(edge, traffic)| edges.add(edge, &traffic, now_unix));
        Ok(())
    }

    /// The answer to `/calls`.
    pub(crate) fn calls(&self, snapshot: Option<&Snapshot>, started_unix: u64) -> CallsAnswer {
        let (calls, _, egress) = &*self.0.lock();
        CallsAnswer {
            trust_domain: snapshot
                .map(|snapshot| snapshot.trust_domain.clone())
                .unwrap_or_default(),
            uncounted: calls.uncounted,
            calls: calls.rows().collect(),
            egress: egress.rows(),
            egress_since_unix: started_unix,
        }
    }

    /// The answer to `/traffic`.
    pub(crate) fn traffic(&self, cluster: ClusterId, view: Option<&View>) -> Report {
        let mut report = Report::new(cluster, &self.0.lock().1);
        if let Some(view) = view {
            report.add_services(view.snapshot.services.values());
            report.add_splits(view.policies());
        }
        report
    }
}
