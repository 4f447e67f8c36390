//! Counts the calls of a workload to servers outside the clusterset, for metrics and `tombolo get egress`.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use tombolo_clusterset::mesh::egress::{EgressCalls, EgressCount};

/// Most rows and series. The application chooses the hosts, so a crawler would have no end of them.
const ROWS_MAX: usize = 500;

/// The counted calls of one process. Clones share them.
#[derive(Debug, Clone)]
pub struct EgressLog(Arc<Mutex<Tables>>);

#[derive(Debug)]
struct Tables {
    since_start: EgressCalls,
    unreported: EgressCalls,
}

impl Default for EgressLog {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Tables {
            since_start: EgressCalls::new(ROWS_MAX),
            unreported: EgressCalls::new(ROWS_MAX),
        })))
    }
}

impl EgressLog {
    /// Counts the calls of `row`. Their host must be a valid name or an address.
    pub fn count(&self, row: EgressCount) {
        let mut tables = self.0.lock();
        tables.since_start.add(row.clone());
        tables.unreported.add(row);
    }

    /// All calls since the start, as those of `caller`.
    pub(crate) fn rows(&self, caller: &str) -> Vec<EgressCount> {
        let mut rows = self.0.lock().since_start.rows();
        rows.iter_mut()
            .for_each(|row| caller.clone_into(&mut row.call.caller));
        rows
    }

    /// Removes and returns the rows that were not reported yet.
    #[must_use]
    pub fn take(&self) -> Vec<EgressCount> {
        self.0.lock().unreported.take()
    }

    /// Puts back rows that could not be reported.
    pub fn put_back(&self, rows: Vec<EgressCount>) {
        let mut tables = self.0.lock();
        rows.into_iter().for_each(|row| tables.unreported.add(row));
    }
}

impl Collector for EgressLog {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let rows = self.rows("");
        if rows.is_empty() {
            return Ok(());
        }
        let help = "Calls to servers outside the clusterset, while a policy sets egress";
        let mut family = encoder.encode_descriptor("egress_calls", help, None, MetricType::Counter)?;
        for EgressCount { call, calls, .. } in rows {
            let port = call.port.to_string();
            let labels = [
                ("host", call.host.as_str()),
                ("port", port.as_str()),
                ("protocol", call.protocol.as_str()),
                ("outcome", call.outcome.as_str()),
            ];
            family
                .encode_family(&labels)?
                .encode_counter::<prometheus_client::encoding::NoLabelSet, _, u64>(&calls, None)?;
        }
        Ok(())
    }
}
