//! Problems that members report with their lease renewals, for `tombolo status`. Each broker keeps only those of the members that
//! publish to it, and only in memory.

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::ClusterId;
use tombolo_wire::v1;

use crate::limits::{PROBLEM_TEXT_MAX_BYTES, PROBLEMS_MAX};

/// The reported problems, by member.
#[derive(Debug, Default)]
pub struct ReportedProblems {
    members: BTreeMap<ClusterId, Vec<v1::ClusterProblem>>,
    /// Members whose agent is older than 0.7.
    outdated: BTreeSet<ClusterId>,
}

impl ReportedProblems {
    /// Replaces the problems of `member`. Further and longer ones than allowed are cut.
    pub fn report(&mut self, member: &ClusterId, problems: &[v1::ClusterProblem]) {
        if problems.is_empty() {
            self.members.remove(member);
            return;
        }
        let kept = problems
            .iter()
            .take(PROBLEMS_MAX)
            .map(|problem| v1::ClusterProblem {
                message: one_line(&problem.message),
                advice: one_line(&problem.advice),
                is_warning: problem.is_warning,
            });
        self.members.insert(member.clone(), kept.collect());
    }

    /// The member no longer publishes to this broker.
    pub fn forget(&mut self, member: &ClusterId) {
        self.members.remove(member);
        self.outdated.remove(member);
    }

    /// Notes whether the agent of `member` is older than 0.7.
    pub fn set_outdated(&mut self, member: &ClusterId, is_outdated: bool) {
        if is_outdated {
            self.outdated.insert(member.clone());
        } else {
            self.outdated.remove(member);
        }
    }

    /// The members whose agent is older than 0.7.
    #[must_use]
    pub fn outdated(&self) -> Vec<String> {
        self.outdated.iter().map(ToString::to_string).collect()
    }

    /// All problems, for a reply to an operator.
    #[must_use]
    pub fn all(&self) -> Vec<v1::MemberProblems> {
        let members = self.members.iter();
        members
            .map(|(member, problems)| v1::MemberProblems {
                cluster: member.to_string(),
                problems: problems.clone(),
            })
            .collect()
    }
}

fn one_line(text: &str) -> String {
    let end = text.floor_char_boundary(PROBLEM_TEXT_MAX_BYTES);
    text.get(..end).unwrap_or_default().replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_report_counts_and_is_limited() {
        let east = ClusterId::parse("east").unwrap();
        let west = ClusterId::parse("west").unwrap();
        let problem = |message: &str| v1::ClusterProblem {
            message: message.to_owned(),
            advice: String::new(),
            is_warning: false,
        };
        let mut reported = ReportedProblems::default();
        reported.report(&east, &[problem("old")]);
        reported.report(&east, &vec![problem(&format!("a\n{}", "é".repeat(4_000))); 100]);
        reported.report(&west, &[problem("gone")]);
        reported.report(&west, &[]);
        let all = reported.all();
        assert_eq!(all.len(), 1, "{all:?}");
        assert_eq!(
            (all[0].cluster.as_str(), all[0].problems.len()),
            ("east", PROBLEMS_MAX)
        );
        let message = &all[0].problems[0].message;
        assert!(message.starts_with("a é") && message.len() <= PROBLEM_TEXT_MAX_BYTES);
        reported.forget(&east);
        assert_eq!(reported.all(), []);
    }
}
