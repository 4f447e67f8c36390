//! What an upgrade changes about traffic, and how users keep the old behaviour. The tables of the manual are the data.
//!
//! A table begins with `| since 0.7 | … |`. Each row has a change and its remedy. The comment `<!--mesh-->` marks a change that
//! concerns only the service mesh. `<!--quiet-->` marks one that moves no traffic, or that has a warning of its own.

use crate::preflight::Finding;
use crate::versions::Release;

const PAGES: [&str; 3] = [
    include_str!("../../../docs/tasks/upgrade.md"),
    include_str!("../../../docs/tasks/upgrade-from-earlier-releases.md"),
    include_str!("../upgrade-notes.md"),
];

const MESH: &str = "<!--mesh-->";
const QUIET: &str = "<!--quiet-->";

/// A row of a table.
struct Note<'a> {
    /// The first release with the change.
    since: Release,
    /// The head of the remedy's column, such as "to keep the old behaviour".
    purpose: &'a str,
    change: &'a str,
    remedy: &'a str,
}

impl Note<'_> {
    fn warning(&self) -> Finding {
        let change = without_links(self.change.trim_end_matches(MESH));
        let mut remedy = without_links(self.remedy);
        if self.purpose.starts_with("to ") {
            remedy = format!("{}, {remedy}", self.purpose);
        }

        Finding::warn("moves-traffic", change, remedy)
    }
}

/// A warning for each change since the release `from` that moves traffic. `has_mesh`: the installation has the service mesh.
#[must_use]
pub fn moved_traffic(from: Release, has_mesh: bool) -> Vec<Finding> {
    let paragraphs = PAGES.iter().flat_map(|page| page.split("\n\n"));

    paragraphs
        .filter_map(notes_of)
        .flatten()
        .filter(|note| from < note.since && !note.change.ends_with(QUIET))
        .filter(|note| has_mesh || !note.change.ends_with(MESH))
        .map(|note| note.warning())
        .collect()
}

/// None unless `paragraph` is a table of changes.
fn notes_of(paragraph: &str) -> Option<impl Iterator<Item = Note<'_>>> {
    let mut rows = paragraph.lines().filter_map(cells);
    let (release, purpose) = rows.next()?;
    let since = Release::parse(&format!("{}.0", release.strip_prefix("since ")?))?;

    Some(rows.map(move |(change, remedy)| Note {
        since,
        purpose,
        change,
        remedy,
    }))
}

fn cells(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("| ")?.strip_suffix(" |")?.split_once(" | ")
}

/// Replaces each `[text](target)` by its text.
fn without_links(mut rest: &str) -> String {
    let mut plain = String::new();
    while let Some((before, after)) = rest.split_once("](")
        && let Some((start, text)) = before.rsplit_once('[')
        && let Some((_target, end)) = after.split_once(')')
    {
        plain.extend([start, text]);
        rest = end;
    }

    plain + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_upgrades_across_a_change_warn_about_it() {
        let mentions = |from: &str, has_mesh: bool, text: &str| {
            let findings = moved_traffic(Release::parse(from).unwrap(), has_mesh);
            findings.iter().any(|finding| finding.remedy.contains(text))
        };
        assert!(mentions("0.2.0", true, "internalTrafficPolicy"));
        assert!(!mentions("0.2.0", false, "internalTrafficPolicy"));
        assert!(mentions("0.2.0", true, "pod ranges"));
        assert!(mentions("0.1.0", false, "local-first"));
        assert!(!mentions("0.3.0", false, "local-first"));
        assert!(mentions("0.5.0", false, "adaptive-failover: \"false\""));
        assert!(mentions("0.6.0", false, "several connections"));
        assert!(!mentions("0.7.0", true, ""));
    }

    #[test]
    fn every_row_becomes_a_warning_in_plain_text() {
        let tables = PAGES.iter().flat_map(|page| page.split("| since ").skip(1));
        let rows = tables.flat_map(|table| table.lines().skip(2).take_while(|line| !line.is_empty()));
        let findings = moved_traffic(Release::new(0, 1, 0), true);

        assert_eq!(findings.len(), rows.filter(|row| !row.contains(QUIET)).count());
        for finding in findings {
            let text = format!("{finding:?}");
            assert!(!text.contains("](") && !text.contains("<!--"), "{text}");
        }
    }
}
