//! Checks that a Make target runs each ignored test. `tests/run-part` selects tests by their reason.

use std::fs;
use std::path::{Path, PathBuf};

use tombolo_test_support::repository;

/// The Rust files in `folder` and below it.
fn sources(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();

    for entry in fs::read_dir(folder).expect("the folder is readable") {
        let entry = entry.expect("the entry is readable");
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_folder = entry.file_type().expect("the entry has a type").is_dir();

        if is_folder && !name.starts_with('.') && !["target", "try", "data"].contains(&name.as_str()) {
            found.extend(sources(&entry.path()));
        } else if name.ends_with(".rs") {
            found.push(entry.path());
        }
    }
    found
}

/// The targets that run the tests whose reason names them.
fn parts(makefile: &str) -> Vec<String> {
    let makefile = makefile.replace("\\\n", " ");
    let mut found = Vec::new();
    let mut target = "";

    for line in makefile.lines() {
        if let Some(names) = line.strip_prefix("IN_CLUSTERS := ") {
            found.extend(names.split_whitespace().map(str::to_owned));
        } else if !line.starts_with('\t') {
            target = line.split(':').next().unwrap_or_default();
        } else if line.contains("$(OWN_TESTS)") {
            found.push(target.to_owned());
        }
    }
    found
}

/// `system` for ``#[ignore = "needs root; `make system` runs it"]``.
fn named_part(attribute: &str) -> Option<&str> {
    let (_, part) = attribute.strip_suffix("` runs it\"]")?.split_once("; `make ")?;
    Some(part)
}

#[test]
fn each_ignored_test_has_a_reason_and_a_target_that_runs_it() {
    let root = repository();
    let read = |path: &Path| fs::read_to_string(path).expect("the file is readable");
    let parts = parts(&(read(&root.join("tests/ci.mk")) + &read(&root.join("tests/nightly.mk"))));

    let mut lost = Vec::new();
    for file in sources(&root) {
        for line in read(&file).lines().map(str::trim) {
            let is_run = named_part(line).is_some_and(|named| parts.iter().any(|part| part == named));
            if line.starts_with("#[ignore") && !is_run {
                lost.push(format!("{}: {line}", file.display()));
            }
        }
    }

    assert!(
        lost.is_empty(),
        "write the reason as \"needs root; `make system` runs it\", with a target that has $(OWN_TESTS): {lost:#?}"
    );
}
