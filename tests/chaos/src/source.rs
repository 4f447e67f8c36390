//! Finds the source commit of a report, and checks that the programs were built from it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, bail};

/// Suffix of [`commit`] if there are uncommitted changes.
pub const DIRTY: &str = "-dirty";

/// The current source, as named by git.
///
/// # Errors
/// One of `programs` is older than its source, so the report would have the wrong commit.
pub fn commit(programs: &[PathBuf]) -> Result<String> {
    for program in programs {
        if let Some(newer) = newer_source(program)? {
            bail!(
                "{} is older than {}; build it with `make build`",
                program.display(),
                newer.display()
            );
        }
    }
    tombolo_test_support::commit()
}

/// A source file of `program` that was changed or removed after the build. Cargo lists the source files next to the
/// program.
fn newer_source(program: &Path) -> Result<Option<PathBuf>> {
    let list = program.with_extension("d");
    let text = fs::read_to_string(&list).with_context(|| {
        format!(
            "cannot read {}, which lists the source files of {}",
            list.display(),
            program.display()
        )
    })?;
    let built = changed(program).with_context(|| format!("cannot read {}", program.display()))?;
    let is_newer = |source: &PathBuf| changed(source).is_none_or(|at| at > built);
    Ok(sources(&text).find(is_newer))
}

/// The file names on the right side of a `make` rule. Spaces in names are escaped with a backslash.
fn sources(rule: &str) -> impl Iterator<Item = PathBuf> {
    let names = rule.split_once(": ").map_or("", |(_, names)| names.trim());
    let names = names.replace("\\ ", "\0");
    let names: Vec<PathBuf> = names
        .split_whitespace()
        .map(|name| name.replace('\0', " ").into())
        .collect();
    names.into_iter()
}

fn changed(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).and_then(|found| found.modified()).ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_program_older_than_its_source_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let [program, source, other] =
            ["tombolo", "the source.rs", "lib.rs"].map(|name| folder.path().join(name));
        for path in [&source, &other, &program] {
            fs::write(path, "").unwrap();
        }
        let escaped = |path: &Path| path.display().to_string().replace(' ', "\\ ");
        let rule = format!(
            "{}: {} {}\n",
            escaped(&program),
            escaped(&other),
            escaped(&source)
        );
        fs::write(folder.path().join("tombolo.d"), rule).unwrap();
        let set = |path: &Path, second: u64| {
            let at = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
            fs::File::options()
                .write(true)
                .open(path)
                .unwrap()
                .set_modified(at)
                .unwrap();
        };
        for path in [&source, &other] {
            set(path, 1_000);
        }
        set(&program, 1_001);
        assert_eq!(newer_source(&program).unwrap(), None);
        set(&source, 1_002);
        assert_eq!(newer_source(&program).unwrap(), Some(source.clone()));
        let refused = commit(std::slice::from_ref(&program)).unwrap_err();
        assert!(refused.to_string().contains("is older than"), "{refused}");
        set(&source, 1_000);
        fs::remove_file(&other).unwrap();
        assert_eq!(newer_source(&program).unwrap(), Some(other));
    }
}
