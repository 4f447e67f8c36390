//! Decides about further tries of one request, with the rule of [`retry`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use smallvec::SmallVec;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::balance::choice::Purpose;
use tombolo_traffic::retry::{self, Facts, RetryReason, TryEnd};

use super::failure::{Event, Failure};
use crate::http::downstream::Session;
use crate::http::replay::ReadCount;
use crate::http::target::HttpTarget;
use crate::upstream::counts::RequestPermit;
use crate::upstream::endpoints::Endpoint;

/// The tries of one request so far.
#[derive(Debug, Default)]
pub(super) struct Tries {
    /// The purpose of the present one.
    pub(super) purpose: Purpose,
    /// Their endpoints. Most requests try one.
    pub(super) visited: SmallVec<Arc<Endpoint>, 2>,
    /// The clusters that have refused the present one at their limit.
    pub(super) refused: Vec<ClusterId>,
    /// The cluster that the plan had drawn for the present one, if results have moved it.
    pub(super) moved_from: Option<ClusterId>,
    /// How many have failed.
    failed: u32,
    /// The last one that a server may have processed.
    processed: Option<Box<Failure>>,
}

pub(super) struct Retries<'r> {
    pub(super) session: &'r Session,
    pub(super) target: &'r HttpTarget,
    pub(super) running: &'r RequestPermit<'r>,
    pub(super) read: &'r ReadCount,
    pub(super) method: Bytes,
    pub(super) is_read: bool,
    /// Whether the request is a read that this process may repeat.
    pub(super) may_repeat: bool,
    pub(super) tries: Tries,
}

impl Retries<'_> {
    /// Whether to send the request again after `outcome`.
    pub(super) fn again(&self, outcome: TryEnd) -> Option<RetryReason> {
        let facts = Facts {
            method: &self.method,
            is_read: self.is_read,
            may_repeat: self.may_repeat && self.tries.processed.is_none(),
            is_complete: self.read.is_kept(),
            tries: self.tries.failed + 1,
        };
        let again = retry::again(self.target.retry(), facts, outcome)?;

        let now = self.session.upstream.process.now();
        let fits_budget = || {
            self.target
                .port
                .counts
                .retries
                .retry(&self.target.policy().budget, now)
        };
        (again != RetryReason::Wanted || (!self.running.has_ended() && fits_budget())).then_some(again)
    }

    /// The pause before the try after `failure`. None if there is no such try, or if it would reach the `deadline`.
    pub(super) fn pause(&self, failure: &Failure, deadline: Option<Instant>) -> Option<Duration> {
        let process = &self.session.upstream.process;
        let pause = retry::pause(
            self.target.retry(),
            failure.again?,
            self.tries.failed + 1,
            &mut process.rng(),
        );

        deadline
            .is_none_or(|deadline| process.now() + pause < deadline)
            .then_some(pause)
    }

    /// `cluster` has refused the present try at its limit. The try goes on in another cluster, unless the request is not kept.
    pub(super) fn on_refused(&mut self, cluster: &ClusterId) -> Result<(), Failure> {
        // A race of connections can end in a cluster that has refused the try before.
        if !self.read.is_kept() || self.tries.refused.contains(cluster) {
            return Err(Failure::full(cluster));
        }

        self.tries.refused.push(cluster.clone());
        Ok(())
    }

    /// Another try follows `failure`.
    pub(super) fn on_failed(&mut self, failure: Failure) {
        let tries = &mut self.tries;
        tries.failed += 1;
        tries.refused.clear();

        let is_last = self
            .target
            .retry()
            .is_some_and(|policy| tries.failed >= policy.attempts);
        tries.purpose = match failure.again {
            Some(RetryReason::Wanted) if is_last => Purpose::LastRetry,
            Some(RetryReason::Wanted) => Purpose::Retry,
            Some(RetryReason::Unprocessed) if tries.purpose != Purpose::Repeat => Purpose::Resend,
            _ => Purpose::Repeat,
        };

        // Healthy servers send GOAWAY too, as nginx does after 1,000 requests. So one refusal is no reason to avoid a pod.
        if tries.failed == 1 && tries.purpose == Purpose::Resend && failure.event == Some(Event::Unprocessed)
        {
            tries.visited.clear();
        }
        if !failure.is_unprocessed() {
            tries.processed = Some(Box::new(failure));
        }
    }

    /// What the client learns. It must not take the request for unprocessed if an earlier try may have run.
    pub(super) fn final_failure(self, last: Failure) -> Failure {
        let misleads =
            last.is_unprocessed() && (last.event.is_some() || self.tries.purpose == Purpose::Repeat);

        self.tries
            .processed
            .filter(|_| misleads)
            .map_or(last, |earlier| *earlier)
    }
}
