//! The table for the terminal, with one line for each row.

use std::fmt::Write as _;

use super::{Judged, Report, figure};
use crate::baseline::Comparison;
use crate::row::{Bound, Goal, Verdict};

/// The table.
pub(super) fn text(report: &Report) -> String {
    let mut lines = vec![
        [
            "work",
            "figure",
            "Tombolo",
            "goal",
            "is",
            "",
            "stored",
            "ours over theirs",
        ]
        .map(str::to_owned),
    ];
    for work in &report.works {
        for judged in &work.rows {
            lines.push([
                work.name.to_owned(),
                judged.row.figure.clone(),
                ours(judged),
                judged.row.goal.map_or_else(String::new, goal),
                judged.judged.map_or_else(String::new, figure),
                word(judged.verdict).to_owned(),
                stored(judged.baseline),
                ratios(judged),
            ]);
        }
    }
    let mut text = String::new();
    if report.smoke {
        text.push_str("This was a smoke run. The figures are not meaningful.\n");
    }
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max();
    let widths: Vec<usize> = (0..lines[0].len())
        .map(|column| width(column).unwrap_or_default())
        .collect();
    for line in &lines {
        let cells = line
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:<width$}"));
        let _ = writeln!(text, "{}", cells.collect::<Vec<_>>().join("  ").trim_end());
    }
    text
}

/// The median, and the range of all rounds.
fn ours(Judged { row, .. }: &Judged) -> String {
    let (low, high) = row.ours.range();
    let median = format!("{} {}", figure(row.ours.median()), row.unit);
    let median = median.trim_end();
    if low == high {
        return median.to_owned();
    }
    format!("{median} ({}–{})", figure(low), figure(high))
}

/// `≤ 0.87 × Knot`.
fn goal(Goal { over, bound }: Goal) -> String {
    let (sign, limit) = match bound {
        Bound::AtMost(most) => ('≤', most),
        Bound::AtLeast(least) => ('≥', least),
    };
    let of = over.map_or_else(String::new, |peer| format!(" × {peer}"));
    format!("{sign} {}{of}", figure(limit))
}

/// The name of a verdict.
fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Met => "met",
        Verdict::Missed => "missed",
        Verdict::NoGoal => "",
    }
}

/// The stored value, and the worst one that passes.
fn stored(comparison: Comparison) -> String {
    match comparison {
        Comparison::Holds { stored, limit } => format!("{}, limit {}", figure(stored), figure(limit)),
        Comparison::Worse { stored, limit } => format!("{}, limit {}: WORSE", figure(stored), figure(limit)),
        Comparison::NotStored => "no stored value".to_owned(),
        Comparison::NotCompared => "not compared".to_owned(),
    }
}

fn ratios(Judged { row, .. }: &Judged) -> String {
    let ratio = |name| {
        row.ratio(name)
            .filter(|ratio| ratio.is_finite())
            .map(|ratio| format!("{} {name}", figure(ratio)))
    };
    let all = row.peers.iter().filter_map(|peer| ratio(peer.name));
    all.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::super::tests::report;
    use super::*;

    #[test]
    fn one_line_for_each_row() {
        let text = text(&report());
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 5, "{text}");
        let words: Vec<&str> = lines[1]
            .split("  ")
            .map(str::trim)
            .filter(|cell| !cell.is_empty())
            .collect();
        let expected = [
            "dns",
            "CPU <per> query",
            "2.00 µs (1.00–4.00)",
            "≤ 0.87 × Knot",
            "0.50",
            "met",
            "0.25, limit 0.30: WORSE",
            "0.50 Knot",
        ];
        assert_eq!(words, expected);
        assert!(lines[4].contains("no stored value"), "{text}");
    }
}
