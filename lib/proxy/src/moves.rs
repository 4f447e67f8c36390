//! Tells the agent which calls have left the cluster for which they were meant.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::moves::{Cause, MOVES_MAX, Move};
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_wire::convert::move_message;
use tombolo_wire::local::AgentConnection;
use tombolo_wire::v1;

/// The pause after a report, and its time limit.
const REPORT_EVERY: Duration = Duration::from_secs(3);

/// Pods are unreachable when so many flows in a row have not connected to them.
const MISSES_MIN: u8 = 5;

/// The moves since the last report.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    calls: Mutex<BTreeMap<Move, u64>>,
    has_calls: Notify,
    misses: Mutex<BTreeMap<ServiceKey, u8>>,
}

impl Moves {
    pub(crate) fn add(&self, moved: Move) {
        let mut calls = self.calls.lock();
        if calls.is_empty() {
            self.has_calls.notify_one();
        }

        if calls.len() < MOVES_MAX || calls.contains_key(&moved) {
            *calls.entry(moved).or_default() += 1;
        }
    }

    /// A flow that was meant for the pods of the cluster `own` has `reached` a cluster.
    pub(crate) fn on_local_flow(&self, service: &ServiceKey, own: &ClusterId, reached: &ClusterId) {
        let mut misses = self.misses.lock();
        let before = misses.remove(service).unwrap_or(0);
        if reached == own {
            return;
        }

        if before + 1 >= MISSES_MIN {
            self.add(Move {
                service: service.clone(),
                from: own.clone(),
                to: reached.clone(),
                cause: Cause::Unreachable,
            });
        } else if misses.len() < MOVES_MAX {
            misses.insert(service.clone(), before + 1);
        }
    }

    /// Reports for as long as the process runs.
    pub(crate) async fn report(&self, agent: &AgentConnection) {
        loop {
            self.has_calls.notified().await;

            let calls = std::mem::take(&mut *self.calls.lock());
            let report = v1::CallerReport {
                moves: calls
                    .iter()
                    .map(|(moved, calls)| move_message(moved, *calls))
                    .collect(),
                ..Default::default()
            };

            let answer = timeout(REPORT_EVERY, agent.drain_client().report_callers(report)).await;
            if !matches!(answer, Ok(Ok(_))) {
                tracing::info!(
                    ?calls,
                    ?answer,
                    "calls have moved, and the agent has not taken the report"
                );
            }
            sleep(REPORT_EVERY).await;
        }
    }
}
