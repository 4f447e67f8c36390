//! Notices that a cluster returns with fewer pods than it had. An autoscaler shrinks a cluster that gets no calls.
//!
//! Times are milliseconds since the Unix epoch.

/// A smaller cluster has all its calls after so many steps of this length.
const STEPS: u8 = 20;
const STEP_MS: u64 = 30_000;

/// Pods that leave within this time belong to one outage.
const DECLINE_MS: u64 = 120_000;

/// A cluster of unknown size is only starting if it gets pods within this time.
const START_MS: u64 = 30_000;

/// The past of one service in one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GradualFailback(Stage);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Serving(Size),
    Away { earlier: Option<usize>, since_ms: u64 },
    Returning { earlier: usize, since_ms: u64 },
}

/// The pods of a cluster that serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Size {
    ready: usize,
    /// Its pods before the present decline, and when that began.
    peak: usize,
    peak_ms: u64,
    /// Its pods before the last rise, and when that happened.
    before_rise: usize,
    rise_ms: u64,
}

/// What a new agent needs to continue a [`GradualFailback`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outage {
    /// The pods before the outage.
    pub earlier_pods: usize,
    /// When the first pods returned. None while the cluster has none.
    pub returned_ms: Option<u64>,
}

/// The present of one service in one cluster.
#[derive(Debug, Clone, Copy)]
pub struct Observation {
    /// Its pods that get calls.
    pub ready: usize,
    /// The ready pods of the largest other cluster. This number replaces an unknown earlier size.
    pub ready_elsewhere: usize,
    /// Whether calls leave it, because it fails them.
    pub is_overloaded: bool,
    /// The time.
    pub now_ms: u64,
}

impl GradualFailback {
    /// A cluster without a known past.
    #[must_use]
    pub fn new(now_ms: u64) -> Self {
        Self(Stage::Away {
            earlier: None,
            since_ms: now_ms,
        })
    }

    /// A cluster whose `outage` an earlier agent has seen.
    #[must_use]
    pub fn after(outage: Outage, now_ms: u64) -> Self {
        let earlier = outage.earlier_pods;

        Self(match outage.returned_ms {
            Some(since_ms) => Stage::Returning { earlier, since_ms },
            None => Stage::Away {
                earlier: Some(earlier),
                since_ms: now_ms,
            },
        })
    }

    /// None unless the cluster is away or returning. A cluster that had one pod needs no gradual failback, so it has none either.
    #[must_use]
    pub fn outage(self) -> Option<Outage> {
        Some(Outage {
            earlier_pods: self.earlier_pods().filter(|pods| *pods > 1)?,
            returned_ms: self.returned_ms(),
        })
    }

    /// The state after `seen`. Call it at each change, and at [`Self::next_step_ms`].
    #[must_use]
    pub fn next(self, seen: Observation) -> Self {
        let Observation { ready, now_ms, .. } = seen;
        let serving = Stage::Serving(Size::new(ready, now_ms));
        let away = |earlier| Stage::Away {
            earlier: Some(earlier),
            since_ms: now_ms,
        };
        // The earlier size may include the surge of a rollout, so three quarters of it count as the full size.
        let is_smaller = |earlier: usize| 4 * ready < 3 * earlier && seen.ready_elsewhere > 0;

        Self(match self.0 {
            Stage::Serving(size) if ready == 0 => away(size.next(0, now_ms).peak),
            Stage::Serving(size) => Stage::Serving(size.next(ready, now_ms)),
            Stage::Away { .. } if ready == 0 => self.0,
            Stage::Away { earlier, since_ms } => {
                let guess = (now_ms >= since_ms + START_MS).then_some(seen.ready_elsewhere);
                match earlier.or(guess) {
                    Some(earlier) if is_smaller(earlier) => Stage::Returning {
                        earlier,
                        since_ms: now_ms,
                    },
                    _ => serving,
                }
            }
            Stage::Returning { earlier, .. } if ready == 0 => away(earlier),
            Stage::Returning { earlier, .. } => {
                let goes_on = seen.is_overloaded || self.percent(now_ms) < Some(100);
                if goes_on && is_smaller(earlier) {
                    self.0
                } else {
                    serving
                }
            }
        })
    }

    /// How far a gradual failback has come. None without one.
    #[must_use]
    pub fn percent(self, now_ms: u64) -> Option<u8> {
        let steps = now_ms.saturating_sub(self.returned_ms()?) / STEP_MS;
        Some(u8::try_from(steps).unwrap_or(STEPS).min(STEPS) * (100 / STEPS))
    }

    /// When [`Self::percent`] grows next.
    #[must_use]
    pub fn next_step_ms(self, now_ms: u64) -> Option<u64> {
        Some(now_ms + STEP_MS - now_ms.saturating_sub(self.returned_ms()?) % STEP_MS)
    }

    /// The pods before the outage, while the cluster is away or returning.
    #[must_use]
    pub fn earlier_pods(self) -> Option<usize> {
        match self.0 {
            Stage::Serving(_) => None,
            Stage::Away { earlier, .. } => earlier,
            Stage::Returning { earlier, .. } => Some(earlier),
        }
    }

    fn returned_ms(self) -> Option<u64> {
        match self.0 {
            Stage::Returning { since_ms, .. } => Some(since_ms),
            Stage::Serving(_) | Stage::Away { .. } => None,
        }
    }
}

impl Size {
    fn new(ready: usize, now_ms: u64) -> Self {
        Self {
            ready,
            peak: ready,
            peak_ms: now_ms,
            before_rise: 0,
            rise_ms: now_ms,
        }
    }

    fn next(mut self, ready: usize, now_ms: u64) -> Self {
        let is_declining = self.peak > self.ready && now_ms < self.peak_ms + DECLINE_MS;
        if !is_declining {
            (self.peak, self.peak_ms) = (self.ready, now_ms);
        }

        // A rollout adds a pod and soon removes one. In a small cluster, that pod would look like a lost half or third.
        let is_surge = ready > 0 && self.peak == ready + 1 && self.before_rise == ready;
        if is_surge && now_ms < self.rise_ms + DECLINE_MS {
            self.peak = ready;
        }

        if ready > self.ready {
            (self.before_rise, self.rise_ms) = (self.ready, now_ms);
        }
        Self { ready, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The progress after changes, each with its second and its ready pods.
    fn percent(changes: &[(u64, usize)], is_overloaded: bool) -> Option<u8> {
        let failback = changes
            .iter()
            .fold(GradualFailback::new(0), |failback, &(second, ready)| {
                failback.next(Observation {
                    ready,
                    ready_elsewhere: 10,
                    is_overloaded,
                    now_ms: 1_000 * second,
                })
            });
        failback.percent(1_000 * changes.last()?.0)
    }

    #[test]
    fn only_a_cluster_that_returns_smaller_fails_back_gradually() {
        let table: [(&[(u64, usize)], _); 10] = [
            (&[(0, 10), (5, 1)], None),
            (&[(0, 10), (5, 0), (9, 10)], None),
            (&[(0, 10), (5, 0), (9, 1)], Some(0)),
            (&[(0, 10), (5, 0), (9, 1), (309, 1)], Some(50)),
            (&[(0, 10), (5, 0), (9, 1), (609, 1)], None),
            (&[(0, 10), (5, 0), (9, 1), (20, 8)], None),
            (&[(0, 10), (900, 5), (901, 1), (902, 0), (910, 1)], Some(0)),
            (&[(0, 10), (5, 1), (900, 0), (910, 1)], None),
            (&[(0, 0), (5, 1)], None),
            (&[(0, 0), (60, 1)], Some(0)),
        ];
        for (changes, expected) in table {
            assert_eq!(percent(changes, false), expected, "{changes:?}");
        }
    }

    #[test]
    fn the_surge_of_a_rollout_is_no_part_of_the_earlier_size() {
        let table: [(&[(u64, usize)], _); 4] = [
            (&[(0, 1), (900, 2), (905, 1), (930, 0), (940, 1)], None),
            (
                &[
                    (0, 2),
                    (900, 3),
                    (905, 2),
                    (910, 3),
                    (915, 2),
                    (930, 1),
                    (931, 0),
                    (940, 2),
                ],
                None,
            ),
            (&[(0, 2), (900, 3), (905, 2), (930, 0), (940, 1)], Some(0)),
            (&[(0, 1), (100, 2), (900, 1), (901, 0), (940, 1)], Some(0)),
        ];
        for (changes, expected) in table {
            assert_eq!(percent(changes, false), expected, "{changes:?}");
        }
    }

    #[test]
    fn time_does_not_end_the_failback_of_an_overloaded_cluster() {
        assert_eq!(percent(&[(0, 10), (5, 0), (9, 1), (9_000, 1)], true), Some(100));
    }
}
