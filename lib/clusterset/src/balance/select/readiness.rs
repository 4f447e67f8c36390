//! How many flows a cluster can take while most of its endpoints are not ready.
//!
//! Two ready endpoints of 30 are too few after an outage, but enough during a scale-up from two. So the ready endpoints are compared
//! with the number that is usually ready, which a client learns from the service's past.

use super::spill::part;
use super::{SHARE_ALL, each_once};
use crate::model::endpoint::{Endpoint, Readiness};
use crate::model::export::ServicePort;
use crate::model::name::ClusterId;
use crate::model::policy::min_ready;
use crate::model::snapshot::Import;

/// Endpoints take at most this multiple of their usual load. A rollout that first doubles the pods then stays in the cluster.
const OVERLOAD_MAX: u64 = 2;

/// With fewer endpoints, the restart of a pod or two would move flows.
pub const ENDPOINTS_MIN: usize = 4;

/// A client that does not know the past takes up to this growth for a scale-up. By default, a HorizontalPodAutoscaler adds 100 % or
/// four pods in one step.
const SCALE_UP_MAX: usize = 5;

/// How many endpoints of the own cluster are usually ready at `port` of `import`. `before` is the previous result.
#[must_use]
pub fn usually_ready(
    own: &ClusterId,
    import: &Import,
    port: &ServicePort,
    before: Option<usize>,
) -> Option<usize> {
    Counts::of_own(own, import, port).usual(before)
}

/// Whether the own cluster has ready endpoints at `port`, but too few for its flows.
#[must_use]
pub fn is_short_of_endpoints(
    own: &ClusterId,
    import: &Import,
    port: &ServicePort,
    usual: Option<usize>,
) -> bool {
    let counts = Counts::of_own(own, import, port);
    counts.ready > 0 && counts.capacity(usual, min_ready(&import.spec)) < SHARE_ALL
}

/// The endpoints of one cluster, without those that terminate.
#[derive(Debug, Clone, Copy)]
pub(super) struct Counts {
    ready: usize,
    all: usize,
}

impl Counts {
    pub(super) fn of<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> Self {
        let mut counts = Self { ready: 0, all: 0 };
        for endpoint in endpoints {
            counts.ready += usize::from(endpoint.readiness == Readiness::Ready);
            counts.all += usize::from(endpoint.readiness != Readiness::Terminating);
        }
        counts
    }

    fn of_own(own: &ClusterId, import: &Import, port: &ServicePort) -> Self {
        let own = import.clusters.get(own).into_iter();
        Self::of(each_once(own.flat_map(|own| own.endpoints(port, None))).into_values())
    }

    /// The share of flows that the ready endpoints can take. The service may name how many it needs: `min_ready`.
    pub(super) fn capacity(self, usually_ready: Option<usize>, min_ready: Option<usize>) -> u32 {
        match (
            min_ready,
            self.usual(usually_ready).map(|usual| usual.min(self.all)),
        ) {
            (Some(needed), _) => part(self.ready, needed, SHARE_ALL.into()),
            (None, Some(usual)) if usual >= ENDPOINTS_MIN => {
                part(self.ready, usual, OVERLOAD_MAX * u64::from(SHARE_ALL))
            }
            _ => SHARE_ALL,
        }
    }

    /// How many endpoints the flows of this cluster need. None if it has too few to tell.
    pub(super) fn needed(self, usually_ready: Option<usize>, min_ready: Option<usize>) -> Option<usize> {
        let usual = self.usual(usually_ready).unwrap_or(self.all);
        min_ready.or((usual >= ENDPOINTS_MIN).then_some(usual))
    }

    fn usual(self, before: Option<usize>) -> Option<usize> {
        let Self { ready, all } = self;
        match before {
            _ if ready == 0 => before,
            _ if ready == all => Some(ready),
            Some(before) => Some(before.max(ready)),
            None if ready.saturating_mul(SCALE_UP_MAX) >= all => Some(ready),
            None => Some(all),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the capacity after each step. A step has the ready endpoints, all endpoints, and the expected share.
    #[track_caller]
    fn check(steps: &[(usize, usize, u32)]) {
        let mut usual = None;
        for &(ready, all, expected) in steps {
            let counts = Counts { ready, all };
            usual = counts.usual(usual);
            assert_eq!(counts.capacity(usual, None), expected, "{ready} of {all}");
        }
    }

    #[test]
    fn the_first_endpoints_after_an_outage_take_a_part() {
        check(&[
            (30, 30, 10_000),
            (0, 30, 0),
            (1, 30, 666),
            (9, 30, 6_000),
            (15, 30, 10_000),
        ]);
        // The pods were deleted and created again.
        check(&[(30, 30, 10_000), (0, 0, 10_000), (9, 30, 6_000)]);
        // The client has started during the outage.
        check(&[(1, 30, 666), (9, 30, 6_000)]);
    }

    #[test]
    fn a_service_can_say_how_many_endpoints_it_needs() {
        // Pending pods are in no slice.
        let capacity = |ready| Counts { ready, all: ready }.capacity(None, Some(10));
        assert_eq!([2, 9, 10, 30].map(capacity), [2_000, 9_000, 10_000, 10_000]);
    }

    #[test]
    fn rollouts_and_scaling_move_nothing() {
        for steps in [
            &[(1, 1), (1, 2), (2, 2), (1, 2), (1, 1)][..],
            &[(3, 3), (1, 3)],
            &[(10, 10), (8, 13), (13, 13), (8, 16), (10, 10)],
            &[(10, 10), (10, 20), (20, 20), (10, 20), (10, 10)],
            &[(2, 2), (2, 30), (3, 30), (30, 30)],
            &[(30, 30), (3, 3), (3, 30)],
            // The client has started during the scale-up.
            &[(1, 5), (2, 20)],
        ] {
            let steps: Vec<_> = steps
                .iter()
                .map(|&(ready, all)| (ready, all, SHARE_ALL))
                .collect();
            check(&steps);
        }
    }
}
