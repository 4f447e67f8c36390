//! Decides whether the calls to a service got worse. Each service is judged alone, so that a busy one cannot hide a quiet one.
//!
//! Every broker must come to the same result, so there are only whole numbers here.

use super::{Count, Tally};
use crate::balance::select::SHARE_ALL;
use crate::model::call_result::CallClass;
use crate::model::name::ServiceKey;
use crate::model::share::Share;

/// Fewer calls than this prove nothing.
pub const CALLS_MIN: u64 = 5;

/// A smaller baseline is scaled up to this many calls. A pool may open only two connections during the baseline, and against two
/// calls, chance would explain any number of failures.
const BASELINE_CALLS_MIN: u64 = 20;

/// Two shares may differ by this many tenths of a standard deviation. Chance exceeds that once in 4,000 tries.
const DEVIATION_TENTHS: u128 = 35;

/// The same for one caller, of which a service can have hundreds: once in 30,000 tries.
const CALLER_DEVIATION_TENTHS: u128 = 40;

/// A place is worse than another if this much more of its calls do not succeed, in 0.01 %.
const PLACE_TOLERANCE: u32 = 500;

/// One cluster may be this much worse than the whole service was, in 0.01 %. Its callers may ask for other things than the rest.
pub(super) const SERVER_TOLERANCE: u32 = 5_000;

/// A share of 100 % in fixed-point arithmetic.
const ONE: u128 = 1_000_000_000_000;

/// Why the calls to `service` in `now` are worse than those in `before`. None if they are not, as far as the counts show.
///
/// They are worse if one kind of unsuccessful calls, or all together, have a higher share: by more than `budget`, and by more than
/// chance explains.
#[must_use]
pub fn harm(service: &ServiceKey, before: &Tally, now: &Tally, budget: Share) -> Option<String> {
    let all = now.services.get(service)?;
    let baseline = before.services.get(service).copied().unwrap_or_default();
    let servers = || now.servers.get(service).into_iter().flatten();

    if let Some((kind, [was, is])) = worse_kind(&baseline, all, budget.steps()) {
        let worst = servers().map(|(cluster, count)| (kind.sample(count).hits, cluster));
        let place = match worst.max().filter(|(hits, _)| *hits > 0) {
            Some((hits, cluster)) => format!(", {hits} of them in {cluster}"),
            None => String::new(),
        };
        return Some(format!(
            "{} of {} calls to {service} {}{place}, against {} of {} before; the error budget is {budget}",
            is.hits,
            is.calls,
            kind.predicate(),
            was.hits,
            was.calls
        ));
    }

    // Callers avoid a cluster that fails, so its few calls vanish among the others.
    servers().find_map(|(cluster, count)| {
        let own = before.servers.get(service).and_then(|all| all.get(cluster));
        let tolerance = SERVER_TOLERANCE.max(budget.steps());
        let (kind, [was, is]) = worse_kind(&baseline, count, tolerance)?;

        own.is_none_or(|own| is_higher(kind.sample(own), is, tolerance)).then(|| {
            format!(
                "{} of the {} calls to {service} that {cluster} got {}, against {} of {} in all clusters before",
                is.hits,
                is.calls,
                kind.predicate(),
                was.hits,
                was.calls
            )
        })
    })
}

/// Whether `now` is worse than `before`, by more than `tolerance` in 0.01 % and by more than chance.
pub(super) fn is_worse(before: &Count, now: &Count, tolerance: u32) -> bool {
    worse_kind(before, now, tolerance).is_some()
}

/// The same for one caller, as a sentence about `calls`.
pub(super) fn caller_harm(calls: &str, before: &Count, now: &Count, budget: Share) -> Option<String> {
    let (kind, [was, is]) = worse_kinds(before, now, budget.steps())
        .find(|(_, [was, is])| is_beyond_chance(*was, *is, CALLER_DEVIATION_TENTHS))?;

    Some(format!(
        "{} of {} {calls} {}, against {} of {} before; the error budget is {budget}",
        is.hits,
        is.calls,
        kind.predicate(),
        was.hits,
        was.calls
    ))
}

/// Whether the `moved` calls would fare worse at their `origin`.
///
/// The share of successes alone can mislead: a server that fails a tenth of its calls has fewer 404s than a healthy one. So the
/// origin is also worse if it fails more calls, unless the new place clearly has fewer successes.
pub(super) fn is_worse_place(origin: &Count, moved: &Count) -> bool {
    let [there, here] = [origin, moved].map(|count| Sample {
        hits: count.unsuccessful(),
        calls: count.calls,
    });
    let [lost_there, lost_here] = [origin, moved].map(|count| Sample {
        hits: count.lost(),
        calls: count.calls,
    });

    let loses_more = lost_there.exceeds(lost_here, Share::ONE_PERCENT.steps());
    there.exceeds(here, PLACE_TOLERANCE) || (loses_more && !is_higher(there, here, 0))
}

/// A kind of unsuccessful calls.
#[derive(Debug, Clone, Copy)]
enum Kind {
    Only(CallClass),
    /// All that got an answer.
    Any,
}

/// How many of some calls are of one kind.
#[derive(Debug, Clone, Copy)]
struct Sample {
    hits: u64,
    calls: u64,
}

impl Kind {
    fn sample(self, count: &Count) -> Sample {
        let (hits, calls) = match self {
            Self::Only(CallClass::Silence) => (count.unanswered, count.calls.saturating_sub(count.early)),
            Self::Only(outcome) => (count.of(outcome), count.answered()),
            Self::Any => (
                count.unsuccessful().saturating_sub(count.unanswered),
                count.answered(),
            ),
        };

        Sample {
            hits: hits.min(calls),
            calls,
        }
    }

    fn predicate(self) -> &'static str {
        match self {
            Self::Only(outcome) => outcome.predicate(),
            Self::Any => "did not succeed",
        }
    }
}

impl Count {
    /// The calls that failed or got no answer.
    pub(super) fn lost(&self) -> u64 {
        self.failures.saturating_add(self.unanswered).min(self.calls)
    }

    fn answered(&self) -> u64 {
        self.calls.saturating_sub(self.unanswered)
    }
}

/// The first kind whose share has risen, with both samples.
fn worse_kind(before: &Count, now: &Count, tolerance: u32) -> Option<(Kind, [Sample; 2])> {
    worse_kinds(before, now, tolerance).next()
}

fn worse_kinds(before: &Count, now: &Count, tolerance: u32) -> impl Iterator<Item = (Kind, [Sample; 2])> {
    let kinds = CallClass::UNSUCCESSFUL.map(Kind::Only).into_iter();

    kinds
        .chain([Kind::Any])
        .map(|kind| (kind, [kind.sample(before), kind.sample(now)]))
        .filter(move |(_, [was, is])| is_higher(*was, *is, tolerance))
}

/// `tolerance` is in 0.01 %. A baseline without calls counts as perfect.
fn is_higher(was: Sample, is: Sample, tolerance: u32) -> bool {
    is.exceeds(was, tolerance) && is_beyond_chance(was, is, DEVIATION_TENTHS)
}

fn is_beyond_chance(was: Sample, is: Sample, deviation_tenths: u128) -> bool {
    let was = was.repeated_to(BASELINE_CALLS_MIN);

    // The square root stabilises the variance: it is 1/(4n) for a sample of n calls (Anscombe, 1948).
    let [from, to] = [was, is].map(Sample::smoothed_share);
    let squared = |from: u128, to: u128| from.isqrt().abs_diff(to.isqrt()).pow(2);
    let distance = squared(from, to) + squared(ONE - from, ONE - to);
    let variance = [was, is].map(|sample| ONE.checked_div(4 * u128::from(sample.calls)).unwrap_or(0));

    to > from && 100 * distance > deviation_tenths.pow(2) * variance.iter().sum::<u128>()
}

impl Sample {
    fn exceeds(self, other: Self, tolerance: u32) -> bool {
        let allowed = other.share() + ONE * u128::from(tolerance) / u128::from(SHARE_ALL);
        self.hits >= CALLS_MIN && self.share() > allowed
    }

    fn share(self) -> u128 {
        (ONE * u128::from(self.hits))
            .checked_div(self.calls.into())
            .unwrap_or(0)
    }

    /// The same share in at least `calls` calls. An empty sample stays empty.
    fn repeated_to(self, calls: u64) -> Self {
        let times = calls.div_ceil(self.calls.max(1));
        Self {
            hits: self.hits * times,
            calls: self.calls * times,
        }
    }

    /// With Anscombe's correction for small counts.
    fn smoothed_share(self) -> u128 {
        match self.calls {
            0 => 0,
            calls => ONE * (8 * u128::from(self.hits) + 3) / (8 * u128::from(calls) + 6),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::fixtures::{id, key};
    use crate::model::call_result::CallClass::{Denial, Failure, NotFound, RateLimit, Silence, Success};
    use crate::operations::evidence::CountedCall;

    type Calls<'a> = &'a [(&'a str, CallClass, u64)];

    fn add(tally: &mut Tally, calls: Calls<'_>) {
        for (cluster, outcome, number) in calls {
            for _ in 0..*number {
                tally.count(CountedCall {
                    service: Some(&key("shop/web")),
                    served_by: Some(&id(cluster)),
                    is_request: true,
                    count: Count::one(*outcome),
                });
            }
        }
    }

    fn tally(calls: Calls<'_>) -> Tally {
        let mut tally = Tally::default();
        add(&mut tally, calls);
        tally
    }

    fn judged(before: &Tally, now: &Tally) -> Option<String> {
        harm(&key("shop/web"), before, now, "1%".parse().unwrap())
    }

    #[test]
    fn each_kind_of_answer_is_compared_with_the_baseline() {
        let healthy: Calls<'_> = &[("west", Success, 1_000)];
        let often_missing: Calls<'_> = &[("west", Success, 700), ("west", NotFound, 300)];
        let table: [(Calls<'_>, Calls<'_>, Option<&str>); 12] = [
            (healthy, &[("east", Success, 990), ("east", Failure, 10)], None),
            (
                healthy,
                &[("east", Success, 985), ("east", Failure, 15)],
                Some("15 of 1000 calls to shop/web failed, 15 of them in east, against 0 of 1000 before"),
            ),
            (healthy, &[("east", Denial, 4)], None),
            (healthy, &[("east", Denial, 5)], Some("were denied")),
            (healthy, &[("east", RateLimit, 5)], Some("got 429")),
            (
                healthy,
                &[("west", Success, 20), ("east", Silence, 20)],
                Some("no answer"),
            ),
            (&[("west", Success, 6)], &[("east", NotFound, 6)], Some("got 404")),
            (&[], &[("east", Failure, 5)], Some("failed")),
            (
                often_missing,
                &[("east", Success, 680), ("east", NotFound, 320)],
                None,
            ),
            (often_missing, &[("east", NotFound, 50)], Some("got 404")),
            (
                often_missing,
                &[("east", Success, 700), ("east", Failure, 300)],
                Some("failed"),
            ),
            (
                healthy,
                &[("east", Success, 9_000), ("west", Failure, 5)],
                Some("5 of the 5 calls to shop/web that west got failed"),
            ),
        ];

        for (before, now, expected) in table {
            let found = judged(&tally(before), &tally(now));
            match (&found, expected) {
                (Some(found), Some(expected)) => assert!(found.contains(expected), "{found}"),
                _ => assert_eq!(found.as_deref(), expected, "{before:?} {now:?}"),
            }
        }
    }

    #[test]
    fn no_baseline_is_too_small_to_show_that_half_of_the_calls_fail() {
        for outcome in CallClass::UNSUCCESSFUL {
            let now = tally(&[("east", Success, 150), ("east", outcome, 150)]);
            for calls in 0..50 {
                let before = tally(&[("west", Success, calls)]);
                assert!(judged(&before, &now).is_some(), "{outcome:?} after {calls} calls");
            }
        }

        let half = tally(&[("west", Success, 1), ("west", Failure, 1)]);
        assert!(judged(&half, &tally(&[("east", Failure, 300)])).is_some());
        let as_before = tally(&[("east", Success, 140), ("east", Failure, 160)]);
        assert_eq!(judged(&half, &as_before), None);
    }

    #[test]
    fn a_cluster_that_was_bad_before_is_no_harm() {
        let calls = tally(&[("west", Success, 9_000), ("north", Failure, 20)]);
        assert_eq!(judged(&calls, &calls), None);
    }

    #[test]
    fn long_polls_are_no_harm_although_the_baseline_misses_its_last_ones() {
        let mut before = tally(&[("west", Success, 6_000), ("west", Silence, 4_000)]);
        before.services.values_mut().for_each(|count| count.early = 2_000);

        let now = tally(&[("east", Success, 6_000), ("east", Silence, 6_000)]);
        assert_eq!(judged(&before, &now), None);
    }

    #[test]
    fn background_errors_rarely_look_like_harm() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut report = |tally: &mut Tally, calls: u64| {
            let failures = (0..calls).filter(|_| rng.random_bool(0.02)).count() as u64;
            add(
                tally,
                &[("west", Failure, failures), ("west", Success, calls - failures)],
            );
        };

        let mut harmed = 0;
        for drain in 0..400 {
            let calls_per_report = [2, 10, 40][drain % 3];
            let mut before = Tally::default();
            report(&mut before, 12 * calls_per_report);

            let mut is_harmed = false;
            for _step in 0..3 {
                let mut now = Tally::default();
                for _ in 0..12 {
                    report(&mut now, calls_per_report);
                    is_harmed |= judged(&before, &now).is_some();
                }
            }
            harmed += u32::from(is_harmed);
        }
        assert!(harmed <= 2, "{harmed} of 400");
    }

    #[test]
    fn the_largest_counts_do_not_overflow() {
        let mut full = tally(&[("west", Failure, 1)]);
        for _ in 0..70 {
            full.add(&full.clone());
        }
        assert_eq!(judged(&full, &full), None);
        assert!(judged(&tally(&[("west", Success, 100)]), &full).is_some());
    }
}
