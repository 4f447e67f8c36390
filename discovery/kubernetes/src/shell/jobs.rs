//! Executes the writes of a job.

use std::collections::BTreeSet;

use kube::Client;
use tombolo_clusterset::Namespace;
use tombolo_daemon::seam::Seams;

use super::election::LeaderWatch;
use super::limiter::Limiter;
use super::metrics::Metrics;
use super::writes::execute;
use crate::failure::Failure;
use crate::reconciler::{Job, JobResult};

/// Logs once for each kind of write that a permission is missing, and once that it was granted.
pub(super) fn log_missing_permissions(outcome: &JobResult, forbidden: &mut BTreeSet<&'static str>) {
    for (action, result) in &outcome.results {
        let write = action.metric_label();
        match result {
            Err(Failure::Forbidden(reason)) if forbidden.insert(write) => {
                tracing::warn!(
                    write,
                    reason,
                    "a permission is missing; see the RBAC objects that `tombolo install` makes"
                );
            }
            Ok(_) if forbidden.remove(write) => tracing::info!(write, "the missing permission was granted"),
            _ => {}
        }
    }
}

/// The term in which a job has begun.
pub(super) struct Term {
    /// None if this replica did not lead.
    pub(super) number: Option<u64>,
    /// The current state of the election.
    pub(super) leader: LeaderWatch,
}

/// Executes the writes of a job in order, until one fails in a way that affects the rest. A job that only a leader may
/// execute is aborted when the leadership or its `term` ends.
pub(super) async fn run_job(
    job: Job,
    client: Client,
    system: Namespace,
    limiter: Limiter,
    term: Term,
    seams: Seams,
    metrics: Metrics,
) -> JobResult {
    let mut results = Vec::with_capacity(job.actions.len());
    let mut aborted = false;
    for action in job.actions {
        limiter.wait_for_token(job.priority).await;
        let is_still_leading = || {
            let status = *term.leader.borrow();
            status.term == term.number && status.until.is_some_and(|until| seams.clock.now() < until)
        };
        if job.leader_only && !is_still_leading() {
            aborted = true;
            break;
        }
        let time_in_flight = term.leader.borrow().time_in_flight;
        let result = execute(&client, &system, &action, time_in_flight).await;
        metrics.count_write(&action, &result);
        let can_continue = match &result {
            Ok(_) => true,
            Err(failure) => {
                tracing::debug!(item = ?job.item, ?action, %failure, "a write failed");
                failure.affects_one_object()
            }
        };
        results.push((action, result));
        if !can_continue {
            break;
        }
    }
    JobResult {
        item: job.item,
        results,
        aborted,
    }
}
