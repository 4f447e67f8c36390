//! The evaluation of a suite's results.

use std::fmt;

/// A test that may fail, and the reason.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedFailure {
    /// The name of the test, or the description of the spec.
    pub description: &'static str,
    /// Why it may fail.
    pub reason: &'static str,
}

/// How a test ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TestResult {
    Passed,
    Failed,
    Skipped,
}

/// The evaluation of a run.
#[derive(Debug)]
pub struct Verdict {
    /// Number of tests in the suite. A run with fewer tests is incomplete.
    wanted: usize,
    passed: usize,
    failed: Vec<String>,
    expected: Vec<String>,
    skipped: Vec<String>,
    /// Why the suite could not start. Empty if it did.
    pub(crate) suite_failure: String,
}

impl Verdict {
    pub(crate) fn new(wanted: usize) -> Self {
        Self {
            wanted,
            passed: 0,
            failed: Vec::new(),
            expected: Vec::new(),
            skipped: Vec::new(),
            suite_failure: String::new(),
        }
    }

    /// Adds the result of a test. `words` describe it. The tests in `expected` may fail.
    pub(crate) fn add(
        &mut self,
        test: &str,
        outcome: TestResult,
        words: String,
        expected: &[ExpectedFailure],
    ) {
        let allowed = expected.iter().find(|expected| expected.description == test);
        match (outcome, allowed) {
            (TestResult::Passed, _) => self.passed += 1,
            (TestResult::Skipped, _) => self.skipped.push(words),
            (TestResult::Failed, Some(expected)) => {
                self.expected.push(format!("{words}: {}", expected.reason))
            }
            (TestResult::Failed, None) => self.failed.push(words),
        }
    }

    /// Whether all tests ran, and only expected ones failed.
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.suite_failure.is_empty()
            && self.failed.is_empty()
            && self.skipped.is_empty()
            && self.passed + self.expected.len() >= self.wanted
    }

    /// Whether tests failed, all of them with this message.
    pub(crate) fn failed_only_with(&self, message: &str) -> bool {
        self.suite_failure.is_empty()
            && self.skipped.is_empty()
            && !self.failed.is_empty()
            && self.failed.iter().all(|words| words.contains(message))
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.suite_failure.is_empty() {
            writeln!(f, "the suite could not start: {}", self.suite_failure)?;
        }
        for (what, tests) in [
            ("failed", &self.failed),
            ("not possible here", &self.expected),
            ("skipped", &self.skipped),
        ] {
            for test in tests {
                writeln!(f, "{what}: {test}")?;
            }
        }
        let ran = self.passed + self.failed.len() + self.expected.len();
        if ran < self.wanted {
            writeln!(f, "only {ran} of {} tests ran", self.wanted)?;
        }
        let failed = self.failed.len() + self.expected.len();
        writeln!(
            f,
            "{} passed, {failed} failed, {} skipped",
            self.passed,
            self.skipped.len()
        )
    }
}
