//! The gateway pods that may get new connections. A pod that becomes unready stays listed for a grace period. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Grace period for a pod whose gateway is not ready. A restarted container is ready again within it.
pub const GATEWAY_GRACE: Duration = Duration::from_secs(2);

/// Grace period for a pod where another container is not ready. The gateway works without its agent, but the pod's slices
/// are not updated.
pub const AGENT_GRACE: Duration = Duration::from_secs(30);

/// How long a starting pod is listed before its node reports the gateway as ready. The kubelet probes every two seconds, and
/// the agent in the pod learns it earlier.
pub const START_GRACE: Duration = Duration::from_secs(10);

/// Gateway pods with their grace periods.
#[derive(Debug, Default)]
pub struct PodTracker {
    pods: BTreeSet<String>,
    /// Pods whose gateway has been ready.
    served: BTreeSet<String>,
    /// Listed pods that are not fully ready, with the end of their grace period.
    unready_until: BTreeMap<String, Instant>,
    silent: BTreeSet<String>,
}

impl PodTracker {
    /// Pods that may get new connections.
    #[must_use]
    pub fn pods(&self) -> &BTreeSet<String> {
        &self.pods
    }

    /// Pods that another one has marked.
    #[must_use]
    pub fn silent(&self) -> &BTreeSet<String> {
        &self.silent
    }

    /// Removes the marked pods without a grace period. Returns whether they have changed.
    pub fn set_silent<'a>(&mut self, pods: impl Iterator<Item = &'a str>) -> bool {
        let before = std::mem::replace(&mut self.silent, pods.map(str::to_owned).collect());
        self.pods.retain(|pod| !self.silent.contains(pod));
        before != self.silent
    }

    /// Updates the pods at `now`: `serving` have a ready gateway, `starting` have a gateway that starts for the first time,
    /// and `unready` have a container that is not ready. Returns whether the listed pods changed.
    pub fn update<'a>(
        &mut self,
        serving: impl IntoIterator<Item = &'a str>,
        starting: &BTreeSet<&str>,
        unready: &BTreeSet<&str>,
        now: Instant,
    ) -> bool {
        let serving: BTreeSet<&str> = serving.into_iter().collect();
        let listed: BTreeSet<&str> = self.pods.iter().map(String::as_str).collect();
        let mut unready_until = BTreeMap::new();
        let mut next_listed = BTreeSet::new();
        let pods: BTreeSet<&str> = serving.iter().chain(&listed).chain(starting).copied().collect();
        for pod in pods {
            let grace = match (serving.contains(pod), unready.contains(pod)) {
                (true, false) => {
                    next_listed.insert(pod.to_owned());
                    continue;
                }
                (true, true) => AGENT_GRACE,
                (false, _) if starting.contains(pod) && !self.served.contains(pod) => START_GRACE,
                (false, _) => GATEWAY_GRACE,
            };
            // The grace period for the start ends when the gateway becomes ready.
            let became_ready = serving.contains(pod) && !self.served.contains(pod);
            let known_deadline = self.unready_until.get(pod).copied().filter(|_| !became_ready);
            let deadline = known_deadline.unwrap_or(now + grace);
            let deadline = deadline.min(now + grace);
            if now < deadline {
                next_listed.insert(pod.to_owned());
            }
            unready_until.insert(pod.to_owned(), deadline);
        }
        let exists = |pod: &str| serving.contains(pod) || starting.contains(pod);
        // Forget pods that no longer exist and are not listed.
        unready_until.retain(|pod, _| next_listed.contains(pod) || exists(pod));
        self.served.extend(serving.iter().map(|pod| (*pod).to_owned()));
        self.served.retain(|pod| next_listed.contains(pod) || exists(pod));
        self.unready_until = unready_until;
        let changed = next_listed != self.pods;
        self.pods = next_listed;
        changed
    }

    /// When the next grace period ends. That is in the past until [`Self::update`] has noticed it.
    #[must_use]
    pub fn next_expiry(&self) -> Option<Instant> {
        let listed = self
            .unready_until
            .iter()
            .filter(|(pod, _)| self.pods.contains(*pod));
        listed.map(|(_, deadline)| *deadline).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pods(tracker: &PodTracker) -> Vec<&str> {
        tracker.pods().iter().map(String::as_str).collect()
    }

    #[test]
    fn unready_pod_is_listed_until_its_grace_period_ends() {
        let mut tracker = PodTracker::default();
        let begin = Instant::now();
        let none = BTreeSet::new();
        assert!(tracker.update(["a", "b"], &none, &none, begin));
        assert!(!tracker.update(["a"], &none, &none, begin));
        let deadline = begin + GATEWAY_GRACE;
        assert_eq!(tracker.next_expiry(), Some(deadline));
        assert!(!tracker.update(["a", "b"], &none, &none, begin + GATEWAY_GRACE / 2));
        assert_eq!(tracker.next_expiry(), None);
        tracker.update(["a"], &none, &none, deadline);
        assert!(tracker.update(["a"], &none, &none, deadline + GATEWAY_GRACE));
        assert_eq!(pods(&tracker), ["a"]);
    }

    #[test]
    fn silent_pod_has_no_grace_period() {
        let mut tracker = PodTracker::default();
        let none = BTreeSet::new();
        tracker.update(["a", "b"], &none, &none, Instant::now());

        assert!(tracker.set_silent(["b"].into_iter()));
        tracker.update(["a"], &none, &BTreeSet::from(["b"]), Instant::now());
        assert_eq!(pods(&tracker), ["a"]);
    }

    #[test]
    fn pod_with_unready_agent_is_listed_for_a_longer_grace_period() {
        let mut tracker = PodTracker::default();
        let begin = Instant::now();
        tracker.update(["a"], &BTreeSet::new(), &BTreeSet::new(), begin);
        let unready = BTreeSet::from(["a"]);
        assert!(!tracker.update(["a"], &BTreeSet::new(), &unready, begin));
        assert!(!tracker.update(["a"], &BTreeSet::new(), &unready, begin + AGENT_GRACE / 2));
        assert!(tracker.update(["a"], &BTreeSet::new(), &unready, begin + AGENT_GRACE));
        assert!(pods(&tracker).is_empty());
        assert_eq!(tracker.next_expiry(), None);
        assert!(
            !tracker.update(["a"], &BTreeSet::new(), &unready, begin + AGENT_GRACE * 2),
            "the pod is not listed again"
        );
        assert!(tracker.update(["a"], &BTreeSet::new(), &BTreeSet::new(), begin + AGENT_GRACE * 2));
    }

    #[test]
    fn starting_pod_is_listed_until_its_start_period_ends() {
        let mut tracker = PodTracker::default();
        let begin = Instant::now();
        let none = BTreeSet::new();
        let both = BTreeSet::from(["a", "b"]);
        assert!(tracker.update([], &both, &both, begin));
        assert_eq!(pods(&tracker), ["a", "b"]);
        let deadline = begin + START_GRACE;
        assert!(!tracker.update(
            ["a"],
            &BTreeSet::from(["b"]),
            &BTreeSet::from(["b"]),
            deadline - GATEWAY_GRACE
        ));
        assert!(tracker.update(["a"], &BTreeSet::from(["b"]), &BTreeSet::from(["b"]), deadline));
        assert_eq!(pods(&tracker), ["a"]);
        let serves = begin + START_GRACE / 2;
        let mut slow = PodTracker::default();
        slow.update([], &both, &both, begin);
        slow.update(["a"], &none, &BTreeSet::from(["a"]), serves);
        slow.update(["a"], &none, &BTreeSet::from(["a"]), serves + AGENT_GRACE / 2);
        assert_eq!(pods(&slow), ["a"], "the agent has its own grace period");
        // A pod that has served gets no second grace period for its start.
        tracker.update([], &BTreeSet::from(["a"]), &none, deadline);
        assert!(tracker.update([], &BTreeSet::from(["a"]), &none, deadline + GATEWAY_GRACE));
        assert!(pods(&tracker).is_empty());
        assert!(tracker.update(["b"], &none, &none, deadline + GATEWAY_GRACE));
    }
}
