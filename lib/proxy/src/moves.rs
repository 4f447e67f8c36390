//! Tells the agent and the log which calls have left the cluster for which they were meant.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tombolo_clusterset::balance::moves::{Cause, MOVES_MAX, Move, MovedCalls};
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_wire::convert::moves_report;
use tombolo_wire::local::AgentConnection;

/// The pause after a report, and its time limit.
const REPORT_EVERY: Duration = Duration::from_secs(3);

/// One moved call is not notable. So the first report waits for more, and a drain that is rolled back at once still learns of them.
const FIRST_REPORT_AFTER: Duration = Duration::from_millis(300);

/// Open connections cause no event. So an idle process looks for them at this interval.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Pods are unreachable when so many flows in a row have not connected to them.
const MISSES_MIN: u8 = 5;

/// The reports of one process. It sends none while no call moves.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    has_calls: Notify,
    /// The flows in a row that have not reached the pods of this cluster.
    misses: Mutex<BTreeMap<ServiceKey, u8>>,
    /// The moves with [`Cause::Unreachable`] since the last report.
    unreachable: Mutex<BTreeMap<Move, MovedCalls>>,
}

impl Moves {
    /// A port has counted a move.
    pub(crate) fn on_move(&self) {
        self.has_calls.notify_one();
    }

    /// A flow that was meant for the pods of the cluster `own` has `reached` a cluster.
    pub(crate) fn on_local_flow(&self, service: &ServiceKey, own: &ClusterId, reached: &ClusterId) {
        let mut misses = self.misses.lock();
        let before = misses.remove(service).unwrap_or(0);
        if reached == own {
            return;
        }

        if before + 1 >= MISSES_MIN {
            let moved = Move {
                service: service.clone(),
                from: own.clone(),
                to: reached.clone(),
                cause: Cause::Unreachable,
            };
            self.unreachable.lock().entry(moved).or_default().new += 1;
            self.on_move();
        } else if misses.len() < MOVES_MAX {
            misses.insert(service.clone(), before + 1);
        }
    }

    /// Reports for as long as the process runs. `of_ports` returns the recent moves of all service ports.
    pub(crate) async fn report(
        &self,
        agent: &AgentConnection,
        of_ports: impl Fn() -> Vec<(Move, MovedCalls)>,
    ) {
        let mut notable = BTreeSet::new();

        loop {
            let mut moves = std::mem::take(&mut *self.unreachable.lock());
            for (moved, calls) in of_ports() {
                *moves.entry(moved).or_default() += calls;
            }
            notable = log_changes(&notable, &moves);

            if moves.is_empty() {
                tokio::select! {
                    () = self.has_calls.notified() => sleep(FIRST_REPORT_AFTER).await,
                    () = sleep(LOOK_EVERY) => {}
                }
            } else {
                send(agent, &moves).await;
                sleep(REPORT_EVERY).await;
            }
        }
    }
}

/// Logs the moves that have begun or ceased to be notable since `before`. Returns those that are notable now.
fn log_changes(before: &BTreeSet<Move>, moves: &BTreeMap<Move, MovedCalls>) -> BTreeSet<Move> {
    let mut notable = BTreeSet::new();

    for (moved, calls) in moves.iter().filter(|(_, calls)| calls.are_notable()) {
        let Move {
            service,
            from,
            to,
            cause,
        } = moved;
        notable.insert(moved.clone());
        if before.contains(moved) {
            continue;
        }

        match cause {
            Cause::Refusal => {
                tracing::warn!(%service, cluster = %from, "a cluster refuses calls of other clusters at its limit");
            }
            Cause::Dead => tracing::info!(%service, cluster = %from, "a cluster has failed the last calls"),
            _ => {
                let from_success_percent = calls.recent.and_then(|recent| recent.from.percent());
                let to_success_percent = calls.recent.and_then(|recent| recent.to.percent());
                tracing::info!(%service, %from, %to, ?cause, from_success_percent, to_success_percent, "calls begin to leave a cluster");
            }
        }
    }

    for Move {
        service,
        from,
        to,
        cause,
    } in before.difference(&notable)
    {
        match cause {
            Cause::Refusal => {
                tracing::info!(%service, cluster = %from, "a cluster no longer refuses calls of other clusters");
            }
            // The cluster has answered, calls move, or no call has come for long. So there is nothing new to say.
            Cause::Dead => {}
            _ => tracing::info!(%service, %from, %to, ?cause, "calls no longer leave a cluster"),
        }
    }
    notable
}

async fn send(agent: &AgentConnection, moves: &BTreeMap<Move, MovedCalls>) {
    // A dead cluster is news although no call has moved.
    let news = moves
        .iter()
        .filter(|(moved, calls)| calls.new > 0 || moved.cause == Cause::Dead);
    let report = moves_report(news.take(MOVES_MAX));
    if report == Default::default() {
        return;
    }

    let answer = timeout(REPORT_EVERY, agent.drain_client().report_callers(report)).await;
    if !matches!(answer, Ok(Ok(_))) {
        tracing::info!(
            ?answer,
            "calls have moved, and the agent has not taken the report"
        );
    }
}
