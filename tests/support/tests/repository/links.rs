//! Checks that the links between the pages of the repository lead to a file and a heading.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use tombolo_test_support::repository;

/// The pages in `folder` and below it.
fn pages(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("the folder is readable");
    let paths = entries.map(|entry| entry.expect("the entry is readable").path());
    let found = paths.flat_map(|path| match path.extension() {
        _ if path.is_dir() => pages(&path),
        Some(extension) if extension == "md" => vec![path],
        _ => Vec::new(),
    });
    found.collect()
}

/// The targets of the links that do not leave the repository.
fn links(page: &str) -> impl Iterator<Item = &str> {
    let targets = page.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains("://"))
}

/// The anchors of the headings, as GitHub makes them, and those in HTML.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    let of_headings = headings.map(|heading| {
        let mut anchor = heading
            .trim_start_matches(['#', ' '])
            .to_lowercase()
            .replace(' ', "-");
        anchor.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
        anchor
    });
    let in_html = page
        .split("<a id=\"")
        .skip(1)
        .filter_map(|rest| rest.split('"').next());
    of_headings.chain(in_html.map(str::to_owned)).collect()
}

#[test]
fn every_link_has_a_target() {
    let root = repository();
    let mut all = [pages(&root.join("docs")), pages(&root.join("clusters"))].concat();
    all.extend(
        [
            "README.md",
            "ARCHITECTURE.md",
            "CHANGELOG.md",
            "CONTRIBUTING.md",
            "tests/chaos/README.md",
            "tests/security.md",
        ]
        .map(|name| root.join(name)),
    );
    let read = |path: &Path| fs::read_to_string(path).expect("the page is readable");
    let mut broken = Vec::new();
    for page in all {
        for link in links(&read(&page)) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() {
                page.clone()
            } else {
                page.with_file_name(file)
            };
            if !target.exists() || !(anchor.is_empty() || anchors(&read(&target)).contains(anchor)) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert_eq!(broken, [""; 0]);
}

#[test]
fn every_alert_names_a_section() {
    let read = |path: &str| fs::read_to_string(repository().join(path)).expect(path);
    let rules = read("clusters/observability/prometheus/alerts.yaml");
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(!alerts.is_empty());

    for alert in alerts {
        let link = alert
            .lines()
            .find_map(|line| line.trim().strip_prefix("runbook: "));
        let section = link.and_then(|link| link.trim_matches('"').split_once('#'));
        let exists = section.is_some_and(|(page, anchor)| anchors(&read(page)).contains(anchor));
        assert!(exists, "the runbook of this alert is missing: {alert}");
    }
}

#[test]
fn links_and_anchors_are_parsed() {
    let page = "## The `mesh`, in short\n<a id=\"old\"></a>[a](b.md#c) [d](https://example.org) [e](#f)\n";
    assert_eq!(links(page).collect::<Vec<_>>(), ["b.md#c", "#f"]);
    assert_eq!(
        anchors(page),
        ["old", "the-mesh-in-short"].map(str::to_owned).into()
    );
}
