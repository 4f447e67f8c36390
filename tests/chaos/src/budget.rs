//! The error budget of a story, and the check of its figures against it.

use serde::{Deserialize, Serialize};

use crate::figures::Figures;

/// The error budget of a story. A limit of None is not checked, and the report shows that.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Budget {
    /// Allowed failed requests, except those in flight at a failure.
    pub failed: usize,
    /// Allowed failed requests that were in flight at a failure. None: no limit.
    pub interrupted: Option<usize>,
    /// Allowed stranded requests at one failure.
    pub stranded: usize,
    /// Allowed p99 of the failover time of new requests.
    pub failover_p99_ms: Option<f64>,
    /// Allowed time without answers to datagrams after a failure. Zero: no datagram may be lost, not even in flight.
    pub datagram_outage_ms: Option<f64>,
    /// Allowed other lost datagrams, per mille of all.
    pub datagrams_lost_per_mille: Option<f64>,
    /// Allowed DNS answers with an endpoint that was withdrawn more than a second before.
    pub dns_stale: usize,
    /// Allowed DNS queries without an address in the answer.
    pub dns_failed: usize,
    /// Allowed p99 of the propagation time of new exports. Exempt exports do not count.
    pub propagation_p99_ms: Option<f64>,
}

impl Budget {
    /// Clients must not notice anything. Other budgets are based on this.
    pub const NOTHING: Self = Self {
        failed: 0,
        interrupted: Some(0),
        stranded: 0,
        failover_p99_ms: None,
        datagram_outage_ms: Some(0.0),
        datagrams_lost_per_mille: Some(0.0),
        dns_stale: 0,
        dns_failed: 0,
        // An export must be visible in every other cluster in under 1 s at p99.
        propagation_p99_ms: Some(1_000.0),
    };

    /// A cluster or the path to it is lost, and another one takes over.
    pub const FAILOVER: Self = Self {
        interrupted: None,
        // One for each connection that the sidecar keeps. It gets 20 requests before it notices the failure.
        stranded: 4,
        // New flows must fail over in under 1 s.
        failover_p99_ms: Some(1_000.0),
        // Running flows are reset when the link is Down, 1.1 s after the failure (`LinkProfile::LAN`). Their next
        // datagram starts a new flow.
        datagram_outage_ms: Some(1_500.0),
        ..Self::NOTHING
    };

    /// Messages for all limits that `figures` exceed.
    #[must_use]
    pub fn exceeded_by(&self, figures: &Figures) -> Vec<String> {
        let Self {
            failed,
            interrupted,
            stranded,
            failover_p99_ms,
            datagram_outage_ms,
            datagrams_lost_per_mille,
            dns_stale,
            dns_failed,
            propagation_p99_ms,
        } = *self;
        let mut excesses = Vec::new();
        let mut check = |what: &str, found: f64, limit: Option<f64>| {
            if let Some(limit) = limit.filter(|limit| found > *limit) {
                excesses.push(format!("{what}: {found}, budget {limit}"));
            }
        };
        check(
            "requests_failed",
            figures.requests_failed as f64,
            Some(failed as f64),
        );
        check(
            "requests_interrupted",
            figures.requests_interrupted as f64,
            interrupted.map(|limit| limit as f64),
        );
        check(
            "requests_stranded",
            figures.requests_stranded as f64,
            Some(stranded as f64),
        );
        check(
            "stale DNS answers",
            figures.dns_stale as f64,
            Some(dns_stale as f64),
        );
        check(
            "failed DNS answers",
            figures.dns_failed as f64,
            Some(dns_failed as f64),
        );
        check(
            "datagram outage, ms",
            figures.datagram_outage_ms.unwrap_or_default(),
            datagram_outage_ms,
        );
        let lost = figures.datagrams_lost as f64 * 1000.0 / (figures.datagrams_total as f64).max(1.0);
        check("datagrams lost, per mille", lost, datagrams_lost_per_mille);
        let p99 = |times: Option<crate::figures::Times>| times.map_or(0.0, |times| times.p99_ms);
        check("failover p99, ms", p99(figures.failover), failover_p99_ms);
        check(
            "propagation p99, ms",
            p99(figures.propagation),
            propagation_p99_ms,
        );
        if datagram_outage_ms == Some(0.0) && figures.datagrams_lost_to_failures > 0 {
            excesses.push(format!(
                "{} datagrams in flight at a failure were lost, budget 0",
                figures.datagrams_lost_to_failures
            ));
        }
        if propagation_p99_ms.is_some() && figures.propagation_unseen > 0 {
            excesses.push(format!(
                "{} exports never became visible in another cluster",
                figures.propagation_unseen
            ));
        }
        excesses
    }

    /// Reasons why the budget could not have been exceeded, so that the result proves nothing.
    #[must_use]
    pub fn gaps_in(&self, figures: &Figures) -> Vec<String> {
        let mut gaps = Vec::new();
        if figures.requests_total == 0 || figures.dns_asked == 0 {
            gaps.push("there was no traffic".to_owned());
        }
        if self.datagrams_lost_per_mille.is_some() && figures.datagrams_total == 0 {
            gaps.push("no datagram was sent".to_owned());
        }
        if self.failover_p99_ms.is_some() {
            if figures.failover.is_none() {
                gaps.push("no request after the failure was served by another cluster".to_owned());
            }
            if figures.baseline_share.is_some_and(|share| share < 0.5) {
                gaps.push("the failed cluster had served fewer than half of the requests before".to_owned());
            }
        }
        if self.propagation_p99_ms.is_some() && figures.propagation.is_none() {
            gaps.push("no export became visible in another cluster".to_owned());
        }
        gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::Times;

    fn good_figures() -> Figures {
        let times = Times {
            count: 10,
            p50_ms: 300.0,
            p99_ms: 400.0,
            max_ms: 400.0,
        };
        Figures {
            requests_total: 1_000,
            requests_interrupted: 0,
            requests_stranded: 0,
            requests_failed: 0,
            failures: vec![],
            request: Some(times),
            failover: Some(times),
            baseline_share: Some(1.0),
            datagrams_total: 1_000,
            datagrams_lost_to_failures: 10,
            datagrams_lost: 0,
            datagram_outage_ms: Some(1_100.0),
            dns_asked: 100,
            dns_failed: 0,
            dns_stale: 0,
            withdrawals: 1,
            propagation: Some(times),
            propagation_unseen: 0,
            withdrawal: Some(times),
        }
    }

    #[test]
    fn each_limit_is_checked() {
        assert_eq!(Budget::FAILOVER.exceeded_by(&good_figures()), [""; 0]);
        assert_eq!(Budget::FAILOVER.gaps_in(&good_figures()), [""; 0]);
        type Change = fn(&mut Figures);
        let table: [(&str, Change); 9] = [
            ("requests_stranded", |figures| figures.requests_stranded = 5),
            ("requests_failed", |figures| figures.requests_failed = 1),
            ("stale DNS", |figures| figures.dns_stale = 1),
            ("failed DNS", |figures| figures.dns_failed = 1),
            ("datagram outage", |figures| {
                figures.datagram_outage_ms = Some(1_600.0)
            }),
            ("datagrams lost", |figures| figures.datagrams_lost = 1),
            ("never became visible", |figures| figures.propagation_unseen = 1),
            ("failover p99", |figures| {
                figures.failover = figures.failover.map(|times| Times {
                    p99_ms: 1_000.1,
                    ..times
                });
            }),
            ("propagation p99", |figures| {
                figures.propagation = figures.propagation.map(|times| Times {
                    p99_ms: 1_000.1,
                    ..times
                });
            }),
        ];
        for (words, change) in table {
            let mut figures = good_figures();
            change(&mut figures);
            let excesses = Budget::FAILOVER.exceeded_by(&figures);
            assert!(
                matches!(&excesses[..], [only] if only.contains(words)),
                "{words}: {excesses:?}"
            );
        }
        let unnoticed = Figures {
            datagrams_lost_to_failures: 0,
            datagram_outage_ms: None,
            ..good_figures()
        };
        assert_eq!(Budget::NOTHING.exceeded_by(&unnoticed), [""; 0]);
        let interrupted = Figures {
            requests_interrupted: 1,
            ..unnoticed.clone()
        };
        let in_flight = Figures {
            datagrams_lost_to_failures: 1,
            datagram_outage_ms: Some(0.0),
            ..unnoticed
        };
        for (figures, words) in [
            (interrupted, "requests_interrupted"),
            (in_flight, "in flight at a failure"),
        ] {
            assert_eq!(Budget::FAILOVER.exceeded_by(&figures), [""; 0]);
            let excesses = Budget::NOTHING.exceeded_by(&figures);
            assert!(
                matches!(&excesses[..], [only] if only.contains(words)),
                "{excesses:?}"
            );
        }
    }

    #[test]
    fn missing_traffic_makes_a_story_inconclusive() {
        type Change = fn(&mut Figures);
        let table: [(&str, Change); 5] = [
            ("no traffic", |figures| figures.requests_total = 0),
            ("no datagram", |figures| figures.datagrams_total = 0),
            ("after the failure", |figures| figures.failover = None),
            ("fewer than half", |figures| figures.baseline_share = Some(0.4)),
            ("no export", |figures| figures.propagation = None),
        ];
        for (words, change) in table {
            let mut figures = good_figures();
            change(&mut figures);
            let gaps = Budget::FAILOVER.gaps_in(&figures);
            assert!(
                matches!(&gaps[..], [only] if only.contains(words)),
                "{words}: {gaps:?}"
            );
        }
    }
}
