//! Decides whether to use the endpoints of a remote cluster, from two signals: its lease at the brokers and the direct link from
//! this cluster.
//!
//! [`link`](crate::peers::link) derives the link's state from pings, [`BothLost`] measures the grace period, and [`verdict`] combines
//! the signals.

use std::time::{Duration, Instant};

use crate::model::lease::Lease;
use crate::model::loss_policy::LossPolicy;

/// State of the link to another cluster, or of one path to it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LinkState {
    /// Pings are answered in time.
    Up,
    /// Answers are overdue. New flows go elsewhere.
    Suspect,
    /// Nothing arrives. New flows go elsewhere.
    Down,
    /// No gateway has tried the path yet, or none reports its state.
    #[default]
    Unknown,
}

impl LinkState {
    /// The text in `status` and `explain`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Unknown => "unknown",
        }
    }
}

/// The link from this cluster to another: the best path over all their gateways.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Link {
    /// Its state.
    pub state: LinkState,
    /// Round trip time; None until measured.
    pub rtt: Option<Duration>,
    /// How long both this link and the lease have been lost. None if at most one of them is.
    pub both_lost_for: Option<Duration>,
    /// The silence after which a connection is reset if another place can serve. None if no gateway has reported it.
    pub reset_after: Option<Duration>,
}

/// What to do with the endpoints of a remote cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// Use them in the normal order.
    Use,
    /// Use them only if there are no better ones.
    LastResort,
    /// Do not use them, and do not list them in DNS.
    Withdraw,
}

impl Verdict {
    /// The text in `status` and `explain`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Use => "use",
            Self::LastResort => "last resort",
            Self::Withdraw => "withdrawn",
        }
    }
}

/// How long both signals must be lost before [`LossPolicy::Degrade`] withdraws a cluster. It is longer than a broker failover
/// together with a gateway restart (each under 5 s), so that these do not leave a service without endpoints.
pub const WITHDRAW_GRACE: Duration = Duration::from_secs(10);

/// The verdict on a remote cluster, for a service with `policy`.
///
/// ```text
///                lease alive or unknown         lease lost
/// link up        use                            use
/// link unknown   use                            last resort: one signal is lost, the other unknown
/// link suspect   last resort                    last resort
/// link down      last resort                    last resort; withdraw after both were lost for WITHDRAW_GRACE
/// ```
/// This table is for `degrade`. `keep` never withdraws a cluster. `withdraw` does so as soon as the lease is lost or the link is
/// down. A suspect link does not count as lost: new flows go elsewhere, but the cluster is not withdrawn.
///
/// This function is not called for this cluster itself, which is always used.
#[must_use]
pub fn verdict(lease: Lease, link: Link, policy: LossPolicy) -> Verdict {
    let lease_lost = lease == Lease::Lost;
    let link_lost = link.state == LinkState::Down;
    let grace_over = link.both_lost_for.is_some_and(|lost| lost >= WITHDRAW_GRACE);
    match policy {
        LossPolicy::Withdraw if lease_lost || link_lost => return Verdict::Withdraw,
        LossPolicy::Degrade if lease_lost && link_lost && grace_over => return Verdict::Withdraw,
        LossPolicy::Keep | LossPolicy::Degrade | LossPolicy::Withdraw => {}
    }
    match (link.state, lease) {
        (LinkState::Up, _) | (LinkState::Unknown, Lease::Alive | Lease::Unknown) => Verdict::Use,
        (LinkState::Unknown, Lease::Lost) | (LinkState::Suspect | LinkState::Down, _) => Verdict::LastResort,
    }
}

/// Chooses the best of the paths to a cluster's gateways as the link to the cluster. Up precedes Suspect, then Down, then
/// Unknown. Of several paths with the same state, the fastest one is best.
#[must_use]
pub fn best_path(paths: impl IntoIterator<Item = Link>) -> Link {
    let order = |link: &Link| {
        let state = match link.state {
            LinkState::Up => 0,
            LinkState::Suspect => 1,
            LinkState::Down => 2,
            LinkState::Unknown => 3,
        };
        (state, link.rtt.is_none(), link.rtt)
    };
    paths.into_iter().min_by_key(order).unwrap_or_default()
}

/// Measures how long the lease of a cluster and the link to it have both been lost.
///
/// The time starts when both are lost. It is reset when one of them recovers. A lease that becomes *unknown* because no broker
/// can be reached does not reset it, so that a broker failover does not extend the grace period of a dead cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BothLost {
    since: Option<Instant>,
}

impl BothLost {
    /// Updates the measurement with the signals at `now`. Returns the value for [`Link::both_lost_for`].
    pub fn update(&mut self, lease: Lease, link: LinkState, now: Instant) -> Option<Duration> {
        match (lease, link) {
            (Lease::Lost, LinkState::Down) => {
                let since = *self.since.get_or_insert(now);
                Some(now.saturating_duration_since(since))
            }
            (Lease::Unknown, LinkState::Down) => None,
            _ => {
                self.since = None;
                None
            }
        }
    }

    /// When [`LossPolicy::Degrade`] withdraws the cluster if the signals do not change.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.since.map(|since| since + WITHDRAW_GRACE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Lease::{Alive, Lost};
    use LinkState::{Down, Suspect, Up};
    use LossPolicy::{Degrade, Keep, Withdraw};

    const LEASES: [Lease; 3] = [Alive, Lease::Unknown, Lost];
    const STATES: [LinkState; 4] = [Up, LinkState::Unknown, Suspect, Down];
    const POLICIES: [LossPolicy; 3] = [Keep, Degrade, Withdraw];
    const LONG: Option<Duration> = Some(WITHDRAW_GRACE);
    const SHORT: Option<Duration> = Some(Duration::from_millis(9_999));

    fn of(lease: Lease, state: LinkState, both_lost_for: Option<Duration>, policy: LossPolicy) -> Verdict {
        verdict(
            lease,
            Link {
                state,
                rtt: None,
                both_lost_for,
                reset_after: None,
            },
            policy,
        )
    }

    #[test]
    fn verdict_follows_lease_link_and_policy() {
        use Verdict::{LastResort as L, Use as U, Withdraw as W};
        let table = [
            // lease, link, both lost for, [keep, degrade, withdraw]
            (Alive, Up, None, [U, U, U]),
            (Alive, LinkState::Unknown, None, [U, U, U]),
            (Alive, Suspect, None, [L, L, L]),
            (Alive, Down, None, [L, L, W]),
            (Lease::Unknown, Up, None, [U, U, U]),
            (Lease::Unknown, LinkState::Unknown, None, [U, U, U]),
            (Lease::Unknown, Suspect, None, [L, L, L]),
            (Lease::Unknown, Down, None, [L, L, W]),
            (Lease::Unknown, Down, LONG, [L, L, W]),
            (Lost, Up, None, [U, U, W]),
            (Lost, LinkState::Unknown, None, [L, L, W]),
            (Lost, Suspect, None, [L, L, W]),
            (Lost, Down, None, [L, L, W]),
            (Lost, Down, SHORT, [L, L, W]),
            (Lost, Down, LONG, [L, W, W]),
        ];
        for (lease, link, lost, expected) in table {
            for (policy, expected) in POLICIES.into_iter().zip(expected) {
                assert_eq!(
                    of(lease, link, lost, policy),
                    expected,
                    "{lease:?} {link:?} {lost:?} {policy:?}"
                );
            }
        }
    }

    #[test]
    fn worse_signals_never_improve_the_verdict() {
        let losses = [None, SHORT, LONG];
        for (a, lease) in LEASES.into_iter().enumerate() {
            for (b, state) in STATES.into_iter().enumerate() {
                for (c, lost) in losses.into_iter().enumerate() {
                    for (d, policy) in POLICIES.into_iter().enumerate() {
                        let worse = LEASES[a..]
                            .iter()
                            .flat_map(|lease| STATES[b..].iter().map(move |s| (lease, s)));
                        for (worse_lease, worse_state) in worse {
                            for (lost_longer, stricter) in losses[c..]
                                .iter()
                                .flat_map(|l| POLICIES[d..].iter().map(move |p| (l, p)))
                            {
                                assert!(
                                    of(lease, state, lost, policy)
                                        <= of(*worse_lease, *worse_state, *lost_longer, *stricter),
                                    "{lease:?} {state:?} {lost:?} {policy:?} is worse than \
                                     {worse_lease:?} {worse_state:?} {lost_longer:?} {stricter:?}"
                                );
                            }
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn grace_period_is_not_reset_by_a_broker_failover() {
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut both = BothLost::default();
        assert_eq!(both.update(Lost, Up, at(0)), None);
        assert_eq!(both.deadline(), None);
        assert_eq!(both.update(Lost, Down, at(1)), Some(Duration::ZERO));
        assert_eq!(both.deadline(), Some(at(1) + WITHDRAW_GRACE));
        assert_eq!(both.update(Lease::Unknown, Down, at(5)), None);
        assert_eq!(both.update(Lost, Down, at(12)), Some(Duration::from_secs(11)));
        assert_eq!(both.update(Lost, Suspect, at(13)), None);
        assert_eq!(both.update(Lost, Down, at(14)), Some(Duration::ZERO));
        assert_eq!(both.update(Alive, Down, at(15)), None);
        assert_eq!(both.deadline(), None);
    }

    #[test]
    fn best_path_is_the_link_to_the_cluster() {
        let path = |state, ms: u64| Link {
            state,
            rtt: Some(Duration::from_millis(ms)),
            both_lost_for: None,
            reset_after: None,
        };
        assert_eq!(
            best_path([path(Down, 1), path(Up, 30), path(Up, 20), path(Suspect, 5)]),
            path(Up, 20)
        );
        assert_eq!(best_path([path(Down, 1), Link::default()]), path(Down, 1));
        assert_eq!(best_path([]), Link::default());
    }
}
