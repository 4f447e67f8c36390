//! Decides whether a drill that has passed is a proof. Pure.
//!
//! A server can accept connections and fail every request. So an HTTP service needs answers from another cluster: to the drill's
//! own requests, or to real ones that the drill has moved.

use tombolo_clusterset::Drill;
use tombolo_clusterset::model::call_result::CallClass;
use tombolo_clusterset::operations::drill::{Callers, FAILOVER_TIME};
use tombolo_clusterset::operations::evidence::{CALLS_MIN, Tally};

use super::names::Names;
use super::observe::Observations;

/// The target may serve one in so many real calls during its failure, because each cluster times the drill by its own clock.
const STAYED_ONE_IN: u64 = 10;

/// What is missing for a proof. None if nothing is.
pub(super) fn missing_evidence(drill: &Drill, observations: &Observations) -> Option<&'static str> {
    if !drill.kind.moves_calls() {
        return None;
    }
    let real = observations.real_calls.as_ref()?;
    let calls = &real.calls;
    if !real.is_complete() {
        return Some("the real calls of some clusters are unknown");
    }
    if drill.duration < 2 * FAILOVER_TIME {
        return Some("its failure was too short to judge real calls");
    }
    if mostly_fails(drill, &calls.failure) && !mostly_fails(drill, &calls.baseline) {
        return Some("most of its few real calls did not succeed");
    }

    let (at_target_before, _) = successes(drill, &calls.baseline);
    let (stayed, elsewhere) = successes(drill, &calls.failure);

    // Other clusters keep their link to the target of `link-cut`.
    let should_all_move = drill.kind.properties().losing_callers != Callers::From && !drill.real;
    if should_all_move && stayed >= CALLS_MIN && stayed > (stayed + elsewhere) / STAYED_ONE_IN {
        return Some("it could not move the real callers, and the target kept serving them");
    }

    let has_moved_requests = at_target_before > 0 && elsewhere > 0 && calls.failure.requests > 0;
    let may_miss_callers = drill.kind.properties().stops_service
        && real.has_kube_proxy
        && !observations.names.as_ref().is_some_and(Names::covers_all_pods);

    if !observations.is_http || has_moved_requests {
        None
    } else if may_miss_callers {
        Some("it has moved no real request; it cannot move callers that use the own name without a sidecar")
    } else if drill.http_get.is_none() {
        Some("it only connected, and moved no real request; --http-get judges answers")
    } else {
        None
    }
}

/// A few calls cannot fail a drill, but they can contradict a proof.
fn mostly_fails(drill: &Drill, tally: &Tally) -> bool {
    let count = tally.services.get(&drill.service);
    count.is_some_and(|count| count.unsuccessful() > count.calls / 2)
}

/// The successful calls to the drill's service: in the target, and in other clusters.
fn successes(drill: &Drill, tally: &Tally) -> (u64, u64) {
    let mut at_target = 0_u64;
    let mut elsewhere = 0_u64;

    for (cluster, count) in tally.servers.get(&drill.service).into_iter().flatten() {
        let sum = if *cluster == drill.target {
            &mut at_target
        } else {
            &mut elsewhere
        };
        *sum = sum.saturating_add(count.of(CallClass::Success));
    }
    (at_target, elsewhere.min(u64::MAX - at_target))
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::DrillKind::{self, ClusterDown, LinkCut, ServiceDown};
    use tombolo_clusterset::operations::drill::DrillCalls;

    use super::super::plan::tests::drill;
    use super::super::real_calls::tests::real_calls;
    use super::super::result::tests::observations;
    use super::*;
    use crate::commands::get::fixtures::{id, key};

    /// What the proxies have counted.
    #[derive(Debug, Clone, Copy)]
    enum Real {
        Nothing,
        /// The same in Kubernetes.
        Hidden,
        Moved,
        MovedConnections,
        /// They were served by another cluster before the failure too.
        Elsewhere,
        Stayed,
        /// They got 503 in the other cluster.
        Failed,
        /// One cluster has not reported.
        Unknown,
    }

    fn missing(kind: DrillKind, is_http: bool, path: Option<&str>, real: Real) -> Option<&'static str> {
        let mut counted = match real {
            Real::Failed => real_calls(kind, &["east", "west"], CallClass::Failure),
            Real::Unknown => real_calls(kind, &["west"], CallClass::Success),
            _ => real_calls(kind, &["east", "west"], CallClass::Success),
        };
        let calls = &mut counted.calls;
        match real {
            Real::Nothing | Real::Hidden => *calls = DrillCalls::new(calls.drill),
            Real::Moved | Real::Failed | Real::Unknown => {}
            Real::MovedConnections => calls.failure.requests = 0,
            Real::Elsewhere => calls.baseline = calls.failure.clone(),
            Real::Stayed => {
                let before = calls.baseline.servers[&key()][&id("east")];
                calls
                    .failure
                    .servers
                    .entry(key())
                    .or_default()
                    .insert(id("east"), before);
            }
        }
        counted.has_kube_proxy = matches!(real, Real::Hidden);

        let drill = Drill {
            http_get: path.map(str::to_owned),
            ..drill(kind)
        };
        let observations = Observations {
            real_calls: Some(counted),
            is_http,
            ..observations(None)
        };
        missing_evidence(&drill, &observations)
    }

    #[test]
    fn a_proof_of_an_http_service_needs_answers_from_another_cluster() {
        let table = [
            (ServiceDown, true, None, Real::Moved, None),
            (ServiceDown, true, Some("/"), Real::Nothing, None),
            (ServiceDown, false, None, Real::Nothing, None),
            (ClusterDown, true, Some("/"), Real::Hidden, None),
            (LinkCut, true, None, Real::Stayed, None),
            (ServiceDown, true, None, Real::Nothing, Some("only connected")),
            (
                ServiceDown,
                true,
                None,
                Real::MovedConnections,
                Some("only connected"),
            ),
            (ServiceDown, true, None, Real::Elsewhere, Some("only connected")),
            (
                ServiceDown,
                true,
                Some("/"),
                Real::Hidden,
                Some("without a sidecar"),
            ),
            (ServiceDown, true, Some("/"), Real::Stayed, Some("kept serving")),
            (
                ServiceDown,
                true,
                Some("/"),
                Real::Failed,
                Some("did not succeed"),
            ),
            (ServiceDown, true, Some("/"), Real::Unknown, Some("are unknown")),
        ];

        for (kind, is_http, path, real, expected) in table {
            let missing = missing(kind, is_http, path, real);
            let is_right = missing
                .zip(expected)
                .map_or(missing == expected, |(why, part)| why.contains(part));
            assert!(is_right, "{kind:?} {is_http} {path:?} {real:?}: {missing:?}");
        }
    }
}
