//! Decides whether a step harms callers, by the [judge](crate::operations::evidence), or fails to move them.
//!
//! Every broker must come to the same result, so there are only whole numbers here.

use std::collections::BTreeSet;

use super::{Drain, Rules, millis, stored};
use crate::balance::select::SHARE_ALL;
use crate::model::call_result::CallClass;
use crate::model::name::ServiceKey;
use crate::model::steering::ALL_PERCENT;
use crate::operations::evidence::{self, Budgets, CALLS_MIN, Count, Move};

/// A count may differ from its expected value by this many standard deviations. Chance exceeds that once in 700 tries.
const DEVIATIONS: u128 = 3;

/// The cluster may keep this much more than its share, in 0.01 %. A call goes back to it when another cluster is slow to connect.
const KEPT_TOLERANCE: u32 = 500;

/// A returning cluster must take this much of its share, in 0.01 %. It passes some calls on while one of its endpoints is ejected.
const TAKEN_MIN: u32 = 7_500;

/// Most unproven services that a drain names.
const UNPROVEN_MAX: usize = 50;

/// Shares and latency count after half of a step, or after this time. Its first calls find no open connections.
const WARM_UP_MAX_MS: u64 = 30_000;

/// Why the current step must be rolled back, as far as `services` show.
pub(super) fn harm<'a>(
    drain: &Drain,
    mut services: impl Iterator<Item = &'a ServiceKey>,
    now_ms: u64,
) -> Option<String> {
    let step = current_move(drain)?;
    let rules = drain.schedule.rules;
    let warm_up_ms = millis(drain.schedule.step_duration / 2).min(WARM_UP_MAX_MS);
    let is_warm = now_ms.saturating_sub(drain.step_began_ms) >= warm_up_ms;

    services.find_map(|service| {
        let now = step.current.services.get(service)?;
        // Long polls and one-way messages get no answer anywhere. Only a baseline shows that a service is different.
        let is_unknown =
            !step.baseline.services.contains_key(service) && now.unsuccessful() == now.unanswered;

        let outcomes = match rules {
            _ if is_unknown => None,
            Rules::Failures => stored::harm(service, step.baseline, step.current, step.budgets.errors),
            Rules::AllAnswers => evidence::harm(service, step.baseline, step.current, step.budgets.errors),
            Rules::MovedCalls | Rules::PublicCalls | Rules::LostPublicCalls => step
                .harm_to_service(service)
                .or_else(|| step.harm_to_caller(service)),
        };

        outcomes.or_else(|| match rules {
            Rules::Failures | Rules::AllAnswers => wrong_share(drain, service, now),
            _ if !is_warm || step.is_rescue(service) => None,
            Rules::MovedCalls | Rules::PublicCalls | Rules::LostPublicCalls => step
                .slowness(service)
                .or_else(|| wrong_share(drain, service, now)),
        })
    })
}

/// None during the baseline.
fn current_move(drain: &Drain) -> Option<Move<'_>> {
    let [previous, current] = drain.tallies.last_chunk()?;

    Some(Move {
        target: &drain.cluster,
        leaves_target: drain.lowers_share(),
        baseline: drain.tallies.first()?,
        previous,
        current,
        budgets: Budgets {
            errors: drain.schedule.error_budget,
            latency: drain.schedule.latency_budget,
        },
    })
}

/// The services without a success in the last step, if that is suspect. Workers that hang make no further calls, so they cannot roll
/// a drain back.
pub(super) fn unproven(drain: &Drain) -> BTreeSet<ServiceKey> {
    let [baseline, .., last] = drain.tallies.as_slice() else {
        return BTreeSet::new();
    };
    let step = if drain.schedule.rules >= Rules::MovedCalls {
        current_move(drain)
    } else {
        None
    };

    let is_unproven = |service: &&ServiceKey| {
        let now = last.services.get(*service).copied().unwrap_or_default();
        let is_suspect = match baseline.services.get(*service) {
            Some(before) => match before.of(CallClass::Success) {
                0 => false,
                successes => successes >= CALLS_MIN || now.unanswered > 0,
            },
            None => now.unanswered > 0,
        };

        let lacks_success = (is_suspect && now.of(CallClass::Success) == 0)
            || step.is_some_and(|step| step.has_suspect_caller(service));
        lacks_success && !drain.staying.contains(*service)
    };

    let services = baseline.services.keys().chain(last.services.keys());
    services.filter(is_unproven).take(UNPROVEN_MAX).cloned().collect()
}

fn wrong_share(drain: &Drain, service: &ServiceKey, now: &Count) -> Option<String> {
    let cluster = &drain.cluster;
    let accepted = drain.accepted_percent();

    if !drain.lowers_share() {
        return (drain.schedule.rules >= Rules::AllAnswers && takes_too_few(now)).then(|| {
            format!(
                "{cluster} does not take its calls to {service}: it served {} instead of about {}. \
                 Its endpoints fail or refuse connections, so callers avoid them; see `tombolo explain {service}`",
                now.kept,
                now.due / u64::from(SHARE_ALL)
            )
        });
    }

    let tolerance = drain.schedule.error_budget.steps().max(KEPT_TOLERANCE);
    (!drain.staying.contains(service) && keeps_too_many(now, accepted, tolerance)).then(|| {
        format!(
            "the other clusters do not take the calls to {service}: {cluster} served {} of {}, although it accepts {accepted} %. \
             They refuse or delay connections; see `tombolo explain {service}`",
            now.kept, now.calls
        )
    })
}

/// Callers go back to the drained cluster when the others refuse connections. No call fails then, but the drain has no effect.
fn keeps_too_many(now: &Count, accepted_percent: u8, tolerance: u32) -> bool {
    let calls = u128::from(now.calls);
    let accepted = u128::from(accepted_percent);
    let all = u128::from(ALL_PERCENT);

    let deviation = (calls * accepted * all.saturating_sub(accepted)).isqrt() / all;
    let allowed = calls * accepted / all + part(calls, tolerance) + DEVIATIONS * deviation;
    u128::from(now.kept) >= allowed + u128::from(CALLS_MIN)
}

/// Callers eject the endpoints of a cluster that fails. Few calls fail then, but clients without a sidecar are not protected.
fn takes_too_few(now: &Count) -> bool {
    let needed = part(u128::from(now.due / u64::from(SHARE_ALL)), TAKEN_MIN);
    let margin = (DEVIATIONS * needed.isqrt()).max(CALLS_MIN.into());
    u128::from(now.kept) + margin <= needed
}

/// `steps` times 0.01 % of `calls`.
fn part(calls: u128, steps: u32) -> u128 {
    calls * u128::from(steps) / u128::from(SHARE_ALL)
}
