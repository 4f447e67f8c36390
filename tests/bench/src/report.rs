//! The report: a table for people, and `report.json` for machines.

mod table;

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use jiff::Timestamp;
use serde::Serialize;
use tombolo_test_support::commit;

use crate::baseline::{Baseline, Comparison};
use crate::row::{Row, Verdict};

/// `report.json`.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// Version of the document. Within a version, fields are only added.
    version: u32,
    /// Start time (RFC 3339).
    at: String,
    /// The source, as `git describe` names it.
    commit: String,
    /// Processor and kernel.
    machine: String,
    /// Whether this was a smoke run, whose figures are not meaningful.
    smoke: bool,
    works: Vec<Measured>,
}

/// The results of one benchmark.
#[derive(Debug, Serialize)]
struct Measured {
    name: &'static str,
    rows: Vec<Judged>,
}

/// A row with its verdict.
#[derive(Debug, Serialize)]
struct Judged {
    #[serde(flatten)]
    row: Row,
    verdict: Verdict,
    /// The value that is compared with the goal: a ratio, or Tombolo's figure.
    judged: Option<f64>,
    baseline: Comparison,
}

impl Report {
    /// Starts a report.
    pub(crate) fn begin(smoke: bool) -> Result<Report> {
        Ok(Report {
            version: 2,
            at: Timestamp::from_second(Timestamp::now().as_second())?.to_string(),
            commit: commit()?,
            machine: machine()?,
            smoke,
            works: Vec::new(),
        })
    }

    /// Adds the results of one benchmark.
    pub(crate) fn add(&mut self, name: &'static str, rows: &[Row], baseline: &Baseline) {
        let judged = |row: &Row| Judged {
            verdict: row.verdict(),
            judged: row.judged(),
            baseline: match self.smoke {
                true => Comparison::NotCompared,
                false => baseline.compare(name, row),
            },
            row: row.clone(),
        };
        let rows = rows.iter().map(judged).collect();
        self.works.push(Measured { name, rows });
    }

    /// The names of the rows that are worse than their stored values.
    pub(crate) fn regressions(&self) -> Vec<String> {
        let names = self.works.iter().flat_map(|work| {
            work.rows
                .iter()
                .filter(|judged| matches!(judged.baseline, Comparison::Worse { .. }))
                .map(|judged| format!("{}: {}", work.name, judged.row.figure))
        });
        names.collect()
    }

    /// The table.
    pub(crate) fn table(&self) -> String {
        table::text(self)
    }

    /// Writes `report.json` into `folder`.
    pub(crate) fn write(&self, folder: &Path) -> Result<()> {
        let path = folder.join("report.json");
        let text = format!("{}\n", serde_json::to_string_pretty(self)?);
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
        println!("{}", path.display());
        Ok(())
    }
}

/// Formats a figure with three significant digits and thousands separators.
fn figure(value: f64) -> String {
    let digits = match value.abs() {
        size if size >= 100.0 || size == 0.0 => 0,
        size if size >= 10.0 => 1,
        size if size >= 0.1 => 2,
        _ => 3,
    };
    let plain = format!("{value:.digits$}");
    let (whole, fraction) = plain.split_at(plain.find('.').unwrap_or(plain.len()));
    let mut text = String::new();
    for (at, digit) in whole.char_indices() {
        if at > 0 && (whole.len() - at) % 3 == 0 && !text.ends_with('-') {
            text.push(',');
        }
        text.push(digit);
    }
    text + fraction
}

fn machine() -> Result<String> {
    let cpus = fs::read_to_string("/proc/cpuinfo")?;
    let names = || cpus.lines().filter_map(|line| line.strip_prefix("model name"));
    let name = names().next().and_then(|rest| rest.split_once(": "));
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    Ok(format!(
        "{} × {}, Linux {}",
        names().count(),
        name.map_or("unknown processor", |(_, name)| name),
        kernel.trim()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::{Goal, Peer};

    /// A row for each verdict, with text that needs escaping.
    pub(super) fn report() -> Report {
        let samples = |figures: [f64; 3]| figures.into_iter().collect();
        let row = |goal| Row {
            peers: vec![Peer {
                name: "Knot",
                samples: samples([2.0, 4.0, 8.0]),
            }],
            goal,
            ..Row::new("CPU <per> query", "µs", samples([1.0, 2.0, 4.0]))
        };
        let mut report = Report {
            version: 2,
            at: "2026-01-01T00:00:00Z".to_owned(),
            commit: "0123456789ab".to_owned(),
            machine: "2 × \"CPU\"".to_owned(),
            smoke: false,
            works: Vec::new(),
        };
        let rows = [
            row(Goal::at_most(0.87, "Knot")),
            row(Goal::no_more_than(0.0)),
            row(None),
        ];
        let stored = r#"{ "dns": { "CPU <per> query": { "value": 0.25, "noise": 0.1 } } }"#;
        let baseline = serde_json::from_str(stored).unwrap();

        report.add("dns", &rows, &baseline);
        report.add("edge", &rows[..1], &baseline);
        report
    }

    #[test]
    fn figures_have_three_significant_digits() {
        let table = [
            (0.0, "0"),
            (0.0123, "0.012"),
            (0.874, "0.87"),
            (2.345, "2.35"),
            (23.45, "23.4"),
            (234.5, "234"),
            (1_234.0, "1,234"),
            (412_345.6, "412,346"),
            (-1_234.0, "-1,234"),
            (-123.0, "-123"),
        ];
        for (value, expected) in table {
            assert_eq!(figure(value), expected);
        }
    }

    #[test]
    fn only_a_worse_row_is_a_regression() {
        assert_eq!(report().regressions(), ["dns: CPU <per> query"]);
    }

    #[test]
    fn the_document_has_a_verdict_for_each_row() {
        let document = serde_json::to_value(report()).unwrap();
        let rows = &document["works"][0]["rows"];
        let verdicts: Vec<_> = (0..3).map(|at| rows[at]["verdict"].as_str().unwrap()).collect();
        assert_eq!(verdicts, ["met", "missed", "no_goal"]);
        assert_eq!(rows[0]["judged"], 0.5);
        assert_eq!(rows[0]["peers"][0]["samples"][2], 8.0);
        assert_eq!(rows[0]["goal"]["bound"]["at_most"], 0.87);
    }
}
