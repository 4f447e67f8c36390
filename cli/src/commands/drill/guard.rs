//! Watches the real calls of a running drill, and says when its failure must end.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};
use tombolo_clusterset::Drill;
use tombolo_clusterset::operations::drill::{DrillVerdict, harm_so_far};

use super::real_calls::RealCalls;
use crate::args::DrillRun;
use crate::operator::BrokerConnector;
use crate::operator::callers::Callers;
use crate::operator::view::View;

/// Agents report their counts as often.
const JUDGE_EVERY: Duration = Duration::from_millis(500);

/// A hanging broker delays each judgement by this time. A distant one needs four round trips.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A cluster that has reported nothing for so long may be failing its calls unseen.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The first moved calls need new connections. So slow answers alone stop no drill until its failure has lasted so long.
const WARM_UP: Duration = Duration::from_secs(4);

/// Returns as soon as real calls are worse, or a schedule no longer sees them. None at the planned end of the failure. Call it when
/// the drill starts.
pub(super) async fn await_reason_to_stop(
    connector: &BrokerConnector,
    view: &View,
    drill: &Drill,
    args: &DrillRun,
) -> Option<DrillVerdict> {
    let members = || view.records.members.keys();
    let watched = members().filter(|member| args.scheduled && drill.judges_callers_in(member));
    let mut last_heard: BTreeMap<_, _> = watched.map(|member| (member, Instant::now())).collect();

    let warm_at = Instant::now() + drill.baseline + WARM_UP;

    let judging = async {
        let mut asked = Instant::now();
        loop {
            sleep_until(asked + JUDGE_EVERY).await;
            asked = Instant::now();
            let callers = Callers::ask_within(connector, Some(drill.id), ANSWER_TIMEOUT).await;
            let real = RealCalls::of(drill, members(), &callers);
            let latency_budget = (asked < warm_at).then_some(drill.total()).or(args.latency_budget);
            if let Some(verdict) = harm_so_far(drill, &real.calls, latency_budget) {
                return verdict;
            }

            let now = Instant::now();
            for report in callers
                .reports
                .iter()
                .filter(|report| report.callers.drill.is_some())
            {
                if let (Some(heard), Some(sent)) =
                    (last_heard.get_mut(&report.cluster), now.checked_sub(report.age))
                {
                    *heard = sent.max(*heard);
                }
            }
            if let Some((cluster, _)) = last_heard.iter().find(|(_, heard)| now - **heard > SILENCE_MAX) {
                let why = format!(
                    "the real calls in {cluster} are unknown, because its agent or a broker is silent"
                );
                return DrillVerdict::Inconclusive { why };
            }
        }
    };

    timeout(drill.baseline + drill.duration, judging).await.ok()
}
