//! All stories.

mod brokers;
mod churn;
mod clocks;
mod clusters;
mod disks;
mod gateways;
mod paths;
pub mod soak;
mod trust;

use crate::story::Story;

/// All stories in the order in which they run.
const ALL: [&Story; 21] = [
    &clusters::VANISHES,
    &clusters::CONTROL_PATH,
    &clusters::DATA_PATH,
    &clusters::ONE_WAY,
    &brokers::MINORITY,
    &brokers::MAJORITY,
    &brokers::LEADERS,
    &gateways::KILLED,
    &gateways::OWN_KILLED,
    &gateways::DRAINED,
    &gateways::MOVED,
    &paths::UDP_BLOCKED,
    &paths::TCP_BLOCKED,
    &paths::LOSSY,
    &trust::EXPIRED,
    &trust::ROTATED,
    &disks::FULL,
    &disks::CORRUPT,
    &clocks::OFF,
    &churn::CHURN,
    &soak::SOAK,
];

/// All stories in order.
pub fn all() -> impl Iterator<Item = &'static Story> {
    ALL.into_iter()
}

/// The story with this name.
#[must_use]
pub fn named(name: &str) -> Option<&'static Story> {
    all().find(|story| story.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_found() {
        let names: BTreeSet<_> = ALL.iter().map(|story| story.name).collect();
        assert_eq!(names.len(), ALL.len());
        for story in ALL {
            assert_eq!(named(story.name).map(|found| found.title), Some(story.title));
        }
        assert!(named("nothing").is_none());
    }

    #[test]
    fn the_documentation_lists_each_story() {
        let text = include_str!("../README.md");
        let (scenarios, _) = text.split_once("## The network").unwrap();
        let rows: Vec<&str> = scenarios.lines().filter(|line| line.starts_with("| `")).collect();
        assert_eq!(rows.len(), ALL.len());
        for (story, row) in ALL.iter().zip(rows) {
            assert!(row.starts_with(&format!("| `{}` |", story.name)), "{row}");
        }
    }
}
