//! The report of the MCS API's suite, and its evaluation.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::verdict::{ExpectedFailure, TestResult, Verdict};

/// Number of specs in the suite. A report with fewer specs is incomplete.
const SPECS: usize = 28;

/// The suite's message if its own pods do not start in time.
pub(crate) const POD_TIMEOUT_MESSAGE: &str = "pod is not running yet";

/// The parts of `report.yaml` that are needed.
#[derive(Debug, Deserialize)]
pub(crate) struct Report {
    groups: Vec<Group>,
    #[serde(default)]
    suitefailure: String,
}

#[derive(Debug, Deserialize)]
struct Group {
    name: String,
    tests: Vec<Spec>,
}

#[derive(Debug, Deserialize)]
struct Spec {
    desc: String,
    passed: bool,
    skipped: bool,
    #[serde(default)]
    message: String,
}

impl Report {
    /// Reads the report in this file.
    ///
    /// # Errors
    /// If it is not a valid report.
    pub(crate) fn read(file: &Path) -> Result<Self> {
        let text = fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
        serde_saphyr::from_str(&text)
            .with_context(|| format!("{} is not a report of the suite", file.display()))
    }

    /// Evaluates the report. The specs in `expected` may fail.
    pub(crate) fn evaluate(&self, expected: &[ExpectedFailure]) -> Verdict {
        let mut verdict = Verdict::new(SPECS);
        verdict.suite_failure = self.suitefailure.clone();
        for (group, spec) in self
            .groups
            .iter()
            .flat_map(|group| group.tests.iter().map(move |spec| (group, spec)))
        {
            let outcome = match (spec.passed, spec.skipped) {
                (true, _) => TestResult::Passed,
                (_, true) => TestResult::Skipped,
                _ => TestResult::Failed,
            };
            let words = format!("{} ({}){}", spec.desc, group.name, spec.message);
            verdict.add(&spec.desc, outcome, words, expected);
        }
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(failing: &[usize], skipped: &[usize], count: usize) -> Report {
        let tests = (0..count)
            .map(|number| {
                let passed = !failing.contains(&number) && !skipped.contains(&number);
                let skipped = skipped.contains(&number);
                format!("  - {{desc: spec {number}, passed: {passed}, skipped: {skipped}, message: \"\"}}\n")
            })
            .collect::<String>();
        serde_saphyr::from_str(&format!(
            "groups:\n- name: Required\n  tests:\n{tests}suitefailure: \"\"\n"
        ))
        .unwrap()
    }

    #[test]
    fn all_specs_must_run_and_pass() {
        for (failing, skipped, count, is_good) in [
            (&[][..], &[][..], SPECS, true),
            (&[3], &[], SPECS, false),
            (&[], &[3], SPECS, false),
            (&[], &[], SPECS - 1, false),
            (&[], &[], 0, false),
        ] {
            assert_eq!(
                report(failing, skipped, count).evaluate(&[]).is_good(),
                is_good,
                "{failing:?} {skipped:?} {count}"
            );
        }
    }

    #[test]
    fn expected_failures_are_reported_with_their_reason() {
        let expected = [ExpectedFailure {
            description: "spec 3",
            reason: "because",
        }];
        let verdict = report(&[3], &[], SPECS).evaluate(&expected);
        assert!(verdict.is_good());
        let text = verdict.to_string();
        assert!(
            text.contains("not possible here: spec 3 (Required): because"),
            "{text}"
        );
        assert!(text.contains("27 passed, 1 failed, 0 skipped"), "{text}");
        assert!(!report(&[4], &[], SPECS).evaluate(&expected).is_good());
    }

    #[test]
    fn late_pods_make_a_run_inconclusive() {
        for (message, tells_nothing) in [
            (
                " - Timed out after 20.001s: pod is not running yet, current status Pending",
                true,
            ),
            (" - Timed out after 20.001s: no ServiceImport", false),
        ] {
            let report: Report = serde_saphyr::from_str(&format!(
                "groups:\n- name: Required\n  tests:\n  - {{desc: spec, passed: false, skipped: false, message: '{message}'}}\nsuitefailure: \"\"\n"
            ))
            .unwrap();
            let verdict = report.evaluate(&[]);
            assert_eq!(
                verdict.failed_only_with(POD_TIMEOUT_MESSAGE),
                tells_nothing,
                "{message}"
            );
            assert!(!verdict.is_good());
        }
        assert!(
            !report(&[], &[], SPECS)
                .evaluate(&[])
                .failed_only_with(POD_TIMEOUT_MESSAGE)
        );
    }

    #[test]
    fn a_suite_that_does_not_start_fails() {
        let report: Report = serde_saphyr::from_str("groups: []\nsuitefailure: no API\n").unwrap();
        let verdict = report.evaluate(&[]);
        assert!(!verdict.is_good());
        assert!(verdict.to_string().contains("no API"));
    }
}
