//! A problem or a warning, as `status`, `check` and `explain` print it.

use serde::Serialize;
use tombolo_wire::v1;

use crate::output::{Tone, paint};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    /// Something does not work.
    Problem,
    /// Everything works, but with less redundancy or security than it could.
    Warning,
}

/// A problem or a warning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    pub(crate) severity: Severity,
    /// The cluster, broker or file with the problem.
    pub(crate) about: String,
    pub(crate) message: String,
    /// What to do about it.
    pub(crate) advice: String,
}

impl Finding {
    pub(crate) fn problem(
        about: impl Into<String>,
        message: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            severity: Severity::Problem,
            about: about.into(),
            message: message.into(),
            advice: advice.into(),
        }
    }

    pub(crate) fn warning(
        about: impl Into<String>,
        message: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            severity: Severity::Warning,
            about: about.into(),
            message: message.into(),
            advice: advice.into(),
        }
    }

    pub(crate) fn is_problem(&self) -> bool {
        self.severity == Severity::Problem
    }

    pub(crate) fn line(&self) -> String {
        let word = match self.severity {
            Severity::Problem => paint(Tone::Bad, "problem"),
            Severity::Warning => paint(Tone::Warn, "warning"),
        };
        let advice = match self.advice.split_at_checked(1) {
            _ if self.advice.is_empty() => String::new(),
            Some((first, rest)) if self.message.ends_with('?') => format!(" {}{rest}", first.to_uppercase()),
            _ => format!("; {}", self.advice),
        };
        format!("{word}: {}: {}{advice}", self.about, self.message).replace('\n', " ")
    }
}

/// The findings for problems that the agent of `cluster` has reported.
pub(crate) fn reported<'a>(
    cluster: &'a str,
    problems: &'a [v1::ClusterProblem],
) -> impl Iterator<Item = Finding> + 'a {
    problems.iter().map(move |problem| {
        let finding = match problem.is_warning {
            true => Finding::warning,
            false => Finding::problem,
        };
        finding(cluster, problem.message.as_str(), problem.advice.as_str())
    })
}
