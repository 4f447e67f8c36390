//! What failover must achieve in many scenarios. Limits are points: the difference of two percentages.
//!
//! Callers are *few* if there are at most ten, and they have started before the failure. The others know less.
//!
//! A standby that is too small collapses without a cap. So scenarios whose load does not fit have limits of their own.

use std::collections::BTreeMap;
use std::fmt::Write;

use self::Statistic::{Max, Mean, Percentile95, Percentile99, Share};
use crate::references::Row;
use crate::scenario::{Calls, Failure, Family, Policy, Scenario, Servers, Way};

/// One row of the table.
struct Limit {
    name: &'static str,
    applies: fn(&Scenario) -> bool,
    measure: fn(&Row) -> f64,
    statistic: Statistic,
    /// For few callers, and for the others.
    points: [f64; 2],
}

#[derive(Debug, Clone, Copy)]
enum Statistic {
    Max,
    Percentile99,
    Percentile95,
    Mean,
    /// The mean of a measure that is 0 or 100.
    Share,
}

const BASIC: &[Limit] = &[
    Limit {
        name: "gap: dead primary, unlimited standby",
        applies: |one| is_dead(one) && one.servers == Servers::Unlimited,
        measure: Row::gap,
        statistic: Max,
        points: [15.0, 25.0],
    },
    Limit {
        name: "gap, if the load fits",
        applies: |one| one.load_fits() && !matches!(one.failure, Failure::None | Failure::Pause),
        measure: Row::gap,
        statistic: Percentile95,
        points: [16.0, 18.0],
    },
    Limit {
        name: "gap, if the load fits",
        applies: Scenario::load_fits,
        measure: Row::gap,
        statistic: Mean,
        points: [3.5, 4.0],
    },
    Limit {
        name: "gap, with too much load",
        applies: |one| !one.load_fits(),
        measure: Row::gap,
        statistic: Mean,
        points: [8.0, 8.0],
    },
    Limit {
        name: "below staying home, as advised",
        applies: |_| true,
        measure: Row::harm,
        statistic: Percentile95,
        points: [1.0, 1.0],
    },
    Limit {
        name: "below staying home, as advised",
        applies: |_| true,
        measure: Row::harm,
        statistic: Percentile99,
        points: [5.0, 5.0],
    },
    Limit {
        name: "remote, healthy",
        applies: |one| one.failure == Failure::None && !one.calls.fail_anyway(),
        measure: |row| row.product.remote,
        statistic: Max,
        points: [1.0, 1.0],
    },
    Limit {
        name: "the same, type-ahead or bad route",
        applies: |one| one.failure == Failure::None && one.calls.fail_anyway(),
        measure: |row| row.product.remote,
        statistic: Mean,
        points: [2.0, 6.0],
    },
    Limit {
        name: "remote after recovery, subsecond calls",
        applies: |one| has_recovered(one) && !matches!(one.calls, Calls::SlowRoute | Calls::Long),
        measure: |row| row.product.remote_at_end,
        statistic: Percentile95,
        points: [5.0, 10.0],
    },
    Limit {
        name: "loss of a capped standby's callers",
        applies: |one| {
            is_dead(one) && !one.load_fits() && one.servers != Servers::Shedding && one.standby_load > 0.0
        },
        measure: |row| row.at_home.standby_goodput - row.advised.standby_goodput,
        statistic: Mean,
        points: [10.0, 10.0],
    },
];

const FEATURES: &[Limit] = &[
    Limit {
        name: "remote connections of a database",
        applies: |one| one.clients.way == Way::Database,
        measure: |row| row.product.remote,
        statistic: Max,
        points: [0.0, 0.0],
    },
    Limit {
        name: "calls that a judged drain takes back",
        applies: is_drained_call_by_call,
        measure: taken_back,
        statistic: Max,
        points: [4.0, 4.0],
    },
    Limit {
        name: "gap, if the load fits",
        applies: |one| can_move(one) && one.load_fits() && one.failure != Failure::None,
        measure: Row::gap,
        statistic: Percentile95,
        points: [16.0, 18.0],
    },
    Limit {
        name: "gap",
        applies: can_move,
        measure: Row::gap,
        statistic: Mean,
        points: [3.5, 4.0],
    },
    Limit {
        name: "below staying home, as advised",
        applies: |one| !matches!(one.failure, Failure::Drain(_)),
        measure: Row::harm,
        statistic: Percentile95,
        points: [2.0, 2.0],
    },
    Limit {
        name: "gap: pools and channels at a gateway",
        applies: |one| can_move(one) && one.clients.way.keeps_connections(),
        measure: Row::gap,
        statistic: Mean,
        points: [4.0, 4.0],
    },
    Limit {
        name: "remote while all clusters hang",
        // A closed loop without deadlines stops before the counted time. One last call would count as 0 or 100 %.
        applies: |one| {
            one.failure == Failure::HangEverywhere
                && (one.clients.have_deadline || !one.clients.is_closed_loop)
        },
        measure: |row| row.product.remote,
        statistic: Mean,
        points: [5.0, 5.0],
    },
    Limit {
        name: "oscillating runs",
        applies: |_| true,
        measure: |row| 100.0 * f64::from(row.product.oscillates),
        statistic: Share,
        points: [2.0, 2.0],
    },
];

/// What some seeds show. The worst comes last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Kept,
    /// Too few seeds have the scenarios of a limit.
    Unjudged,
    Exceeded,
}

/// The table of all limits, and their worst verdict.
pub fn judge(rows: &[Row]) -> (String, Verdict) {
    let mut table = format!("{:48}{:>44}{:>44}\n", "limit", "few callers", "200, or new");
    let mut worst = Verdict::Kept;

    for (family, limits) in [(Family::Basic, BASIC), (Family::Features, FEATURES)] {
        let _ = writeln!(table, "{family:?}");
        for limit in limits {
            let _ = write!(
                table,
                "  {:46}",
                format!("{}, {}", limit.name, limit.statistic.name())
            );
            for (are_few, points) in [true, false].into_iter().zip(limit.points) {
                let concerns = |one: &Scenario| {
                    one.family == family && has_few_callers(one) == are_few && (limit.applies)(one)
                };
                let (cell, verdict) = limit.judge(rows.iter().filter(|row| concerns(&row.scenario)), points);

                worst = worst.max(verdict);
                let _ = write!(table, "{cell:>44}");
            }
            table.push('\n');
        }
    }
    (table, worst)
}

/// The mean goodput in each failure whose load fits, and in all others.
pub fn by_failure(rows: &[Row]) -> String {
    let mut groups: BTreeMap<String, Vec<&Row>> = BTreeMap::new();
    for row in rows.iter().filter(|row| can_move(&row.scenario)) {
        let Scenario { family, failure, .. } = row.scenario;
        let failure = if row.scenario.load_fits() {
            failure.name()
        } else {
            "any, too much load".to_owned()
        };
        groups
            .entry(format!("{family:?}: {failure}"))
            .or_default()
            .push(row);
    }

    let mut table = format!(
        "{:32}{:>8}{:>8}{:>8}{:>12}{:>10}\n",
        "goodput", "seeds", "home", "Tombolo", "best split", "gap, p95"
    );
    for (name, rows) in groups {
        let of = |statistic: Statistic, measure: fn(&Row) -> f64| {
            statistic.of(rows.iter().map(|row| measure(row)).collect())
        };
        let [home, product, best] = [
            |row: &Row| row.at_home.goodput,
            |row: &Row| row.product.goodput,
            |row: &Row| row.best_split,
        ]
        .map(|measure| of(Mean, measure));
        let gap = of(Percentile95, Row::gap);
        let _ = writeln!(
            table,
            "{name:32}{:8}{home:8.0}{product:8.0}{best:12.0}{gap:10.0}",
            rows.len()
        );
    }
    table
}

impl Limit {
    fn judge<'r>(&self, rows: impl Iterator<Item = &'r Row> + Clone, points: f64) -> (String, Verdict) {
        let values: Vec<f64> = rows.clone().map(self.measure).collect();
        let worst = rows.max_by(|one, other| (self.measure)(one).total_cmp(&(self.measure)(other)));
        let Some(worst) = worst.filter(|_| values.len() >= self.statistic.seeds_min()) else {
            return (format!("only {} seeds", values.len()), Verdict::Unjudged);
        };

        let value = self.statistic.of(values);
        let (sign, verdict) = if value <= points {
            ("<=", Verdict::Kept)
        } else {
            ("EXCEEDS", Verdict::Exceeded)
        };
        (
            format!(
                "{value:.1} {sign} {points} (worst {:.0} in {})",
                (self.measure)(worst),
                worst.scenario.seed
            ),
            verdict,
        )
    }
}

impl Statistic {
    fn of(self, mut values: Vec<f64>) -> f64 {
        values.sort_by(f64::total_cmp);

        match self {
            Max => values[values.len() - 1],
            Percentile99 => values[values.len() * 99 / 100],
            Percentile95 => values[values.len() * 95 / 100],
            Mean | Share => values.iter().sum::<f64>() / values.len() as f64,
        }
    }

    /// With fewer seeds, a single one decides.
    fn seeds_min(self) -> usize {
        match self {
            Max => 1,
            Percentile99 => 500,
            Percentile95 | Share => 100,
            Mean => 20,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Max => "all",
            Percentile99 => "99 %",
            Percentile95 => "95 %",
            Mean => "mean",
            Share => "share",
        }
    }
}

fn has_few_callers(scenario: &Scenario) -> bool {
    scenario.clients.callers <= 10 && !scenario.clients.restart
}

fn is_dead(scenario: &Scenario) -> bool {
    matches!(scenario.failure, Failure::Hang | Failure::Errors)
}

/// A queue that works on abandoned calls can stay full long after its failure.
fn has_recovered(scenario: &Scenario) -> bool {
    let has_backlog = scenario.servers == Servers::WorkingQueue
        && matches!(scenario.failure, Failure::HalfCapacity | Failure::SlowEverywhere);
    scenario.failure != Failure::None && !has_backlog
}

/// Whether results can move each call. A database keeps its connections, and a call without a deadline has no result in a hang.
fn can_move(scenario: &Scenario) -> bool {
    let clients = scenario.clients;
    clients.way != Way::Database && clients.have_deadline && !matches!(scenario.failure, Failure::Drain(_))
}

/// Whether only the drain decides where each call ends. Retries and explicit ejections may still take calls back.
fn is_drained_call_by_call(scenario: &Scenario) -> bool {
    let clients = scenario.clients;
    matches!(scenario.failure, Failure::Drain(_))
        && !clients.is_closed_loop
        && clients.policy == Policy::None
        // Long polls are not counted, so nothing could be measured.
        && scenario.calls != Calls::LongPolls(1.0)
}

/// The points by which home keeps more calls than its drain allows.
fn taken_back(row: &Row) -> f64 {
    match row.scenario.failure {
        Failure::Drain(percent) => 100.0 - row.product.remote - f64::from(percent),
        _ => 0.0,
    }
}

#[cfg(test)]
mod tests {
    use crate::references::of_seeds;

    /// They have each pair of calls and failure once. `make goodput-seeds` has enough seeds for all limits.
    #[test]
    fn failover_keeps_its_limits_in_77_seeds() {
        let (table, verdict) = super::judge(&of_seeds(0..77));
        assert_ne!(verdict, super::Verdict::Exceeded, "{table}");
    }
}
