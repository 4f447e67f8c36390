//! The stored results of an earlier run, and whether a row has become worse.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::row::{Bound, Row};

/// The file, in the repository.
pub(crate) const PATH: &str = "tests/bench/baseline.json";

/// The least noise of a ratio. Runs differ by more than the rounds of one run show.
const RATIO_NOISE: f64 = 0.1;

/// The units of figures that are compared without a peer, and their least noise. Times are missing, because they depend
/// on the machine. So does the CPU of an idle link, but an idle peer uses none.
const UNIT_NOISE: [(&str, f64); 4] = [
    ("KiB", 0.05),
    ("MiB", 0.05),
    ("GB a month", 0.05),
    ("millicores", 0.5),
];

/// The most noise that counts for the new run, so that one disturbed round cannot excuse any result.
const NEW_NOISE_MAX: f64 = 0.5;

/// The stored scores, by benchmark and figure.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Baseline(BTreeMap<String, BTreeMap<String, Score>>);

/// What is stored of a row.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Score {
    /// The median ratio to the peer of the goal, or the median figure.
    value: f64,
    /// How far the rounds spread to each side: 0.1 is 10 %.
    noise: f64,
}

/// A row beside its stored value.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub(crate) enum Comparison {
    /// The row is better, or within the noise.
    Holds { stored: f64, limit: f64 },
    /// The row is worse by more than the noise.
    Worse { stored: f64, limit: f64 },
    /// The row has not been recorded yet.
    NotStored,
    /// The row is no ratio with a goal, and depends on the machine. Or this is a smoke run.
    NotCompared,
}

impl Baseline {
    pub(crate) fn read(path: &Path) -> Result<Baseline> {
        let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        serde_json::from_str(&text).with_context(|| format!("{} is invalid", path.display()))
    }

    pub(crate) fn write(&self, path: &Path) -> Result<()> {
        let text = format!("{}\n", serde_json::to_string_pretty(self)?);
        fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
    }

    /// Compares a row of the benchmark `work`. The noise is that of both runs together.
    pub(crate) fn compare(&self, work: &str, row: &Row) -> Comparison {
        let Some(new) = Score::of(row) else {
            return Comparison::NotCompared;
        };
        let Some(old) = self.0.get(work).and_then(|scores| scores.get(&row.figure)) else {
            return Comparison::NotStored;
        };

        let stored = old.value;
        let factor = 1.0 + old.noise + new.noise.min(NEW_NOISE_MAX);
        let bound = match row.goal.map(|goal| goal.bound) {
            Some(Bound::AtLeast(_)) => Bound::AtLeast(stored / factor),
            Some(Bound::AtMost(_)) | None => Bound::AtMost(stored * factor),
        };

        let (Bound::AtLeast(limit) | Bound::AtMost(limit)) = bound;
        match bound.holds(new.value) {
            true => Comparison::Holds { stored, limit },
            false => Comparison::Worse { stored, limit },
        }
    }

    /// Replaces the scores of the benchmark `work`.
    pub(crate) fn record(&mut self, work: &str, rows: &[Row]) -> Result<()> {
        let mut scores = BTreeMap::new();

        for row in rows {
            let Some(score) = Score::of(row) else {
                continue;
            };
            ensure!(score.value.is_finite(), "`{}` has no value to record", row.figure);

            let earlier = scores.insert(row.figure.clone(), score.rounded());
            ensure!(earlier.is_none(), "two rows are named `{}`", row.figure);
        }

        self.0.insert(work.to_owned(), scores);
        Ok(())
    }
}

impl Score {
    fn of(row: &Row) -> Option<Score> {
        let (samples, least_noise) = match row.goal.and_then(|goal| goal.over) {
            Some(peer) => (row.ratios(peer).unwrap_or_default(), RATIO_NOISE),
            None => {
                let (_, noise) = UNIT_NOISE.iter().find(|(unit, _)| *unit == row.unit)?;
                (row.ours.clone(), *noise)
            }
        };

        let (low, high) = samples.range();
        let spread = (high / low).sqrt() - 1.0;

        Some(Score {
            value: samples.median(),
            noise: if spread.is_finite() {
                spread.max(least_noise)
            } else {
                least_noise
            },
        })
    }

    fn rounded(self) -> Score {
        Score {
            value: (self.value * 1e3).round() / 1e3,
            noise: (self.noise * 1e2).round() / 1e2,
        }
    }
}

#[cfg(test)]
mod tests {
    use tombolo_test_support::repository;

    use super::*;
    use crate::row::{Goal, Peer};

    const LESS: Option<Goal> = Goal::at_most(1.0, "Envoy");
    const MORE: Option<Goal> = Goal::at_least(1.0, "Envoy");

    fn row(goal: Option<Goal>, unit: &'static str, rounds: [f64; 3]) -> Row {
        Row {
            peers: vec![Peer {
                name: "Envoy",
                samples: [1.0; 3].into_iter().collect(),
            }],
            goal,
            ..Row::new("bulk", unit, rounds.into_iter().collect())
        }
    }

    fn compare(old: Row, new: &Row) -> Comparison {
        let mut baseline = Baseline::default();
        baseline.record("gateway", &[old]).unwrap();
        baseline.compare("gateway", new)
    }

    #[test]
    fn a_row_may_be_worse_only_by_its_noise() {
        let table = [
            (LESS, "µs", [2.0; 3], [2.3; 3], false),
            (LESS, "µs", [2.0; 3], [2.5; 3], true),
            (LESS, "µs", [2.0; 3], [0.1; 3], false),
            (MORE, "", [2.0; 3], [1.7; 3], false),
            (MORE, "", [2.0; 3], [1.6; 3], true),
            (MORE, "", [2.0; 3], [9.0; 3], false),
            // The noise of each run counts, but that of the new one has a limit.
            (LESS, "µs", [1.5, 2.0, 2.7], [2.5; 3], false),
            (LESS, "µs", [2.0; 3], [1.9, 2.5, 3.0], false),
            (LESS, "µs", [2.0; 3], [4.0, 4.0, 90.0], true),
            (MORE, "", [0.6, 0.74, 0.9], [0.25, 0.33, 0.72], true),
            // A run without a result fails.
            (MORE, "", [2.0; 3], [0.0; 3], true),
            (LESS, "µs", [2.0; 3], [f64::NAN; 3], true),
            // These figures have no peer.
            (Goal::no_more_than(3.0), "GB a month", [1.0; 3], [1.2; 3], true),
            (None, "millicores", [1.0; 3], [1.9; 3], false),
            (None, "millicores", [1.0; 3], [2.1; 3], true),
        ];

        for (goal, unit, old, new, is_worse) in table {
            let found = compare(row(goal, unit, old), &row(goal, unit, new));

            assert_eq!(
                matches!(found, Comparison::Worse { .. }),
                is_worse,
                "{old:?}, {new:?}: {found:?}"
            );
        }
    }

    #[test]
    fn a_slower_machine_fails_nothing() {
        let mut slow = row(LESS, "µs", [6.0; 3]);
        slow.peers[0].samples = [3.0; 3].into_iter().collect();
        assert!(matches!(
            compare(row(LESS, "µs", [2.0; 3]), &slow),
            Comparison::Holds { .. }
        ));

        let time = |ms| row(Goal::no_more_than(200.0), "ms", [ms; 3]);
        assert_eq!(compare(time(2.0), &time(6.0)), Comparison::NotCompared);
    }

    #[test]
    fn recording_replaces_only_the_measured_benchmark() {
        let rows = [row(LESS, "µs", [2.0; 3])];
        let mut baseline = Baseline::default();
        baseline.record("dns", &rows).unwrap();
        baseline.record("gateway", &rows).unwrap();

        baseline.record("gateway", &[]).unwrap();
        baseline
            .record("dns", &[row(LESS, "µs", [f64::NAN; 3])])
            .unwrap_err();

        assert_eq!(baseline.compare("gateway", &rows[0]), Comparison::NotStored);
        assert!(matches!(
            baseline.compare("dns", &rows[0]),
            Comparison::Holds { .. }
        ));
    }

    #[test]
    fn the_stored_file_is_valid() {
        Baseline::read(&repository().join(PATH)).unwrap();
    }
}
