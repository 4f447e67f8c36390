//! Replays all inputs in the repository.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use tombolo_fuzz::{Excess, TARGETS, check, corpus};

/// The names of the files in a folder of this crate, without extensions.
fn names(folder: &str) -> BTreeSet<String> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let entries = std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    entries
        .map(|entry| entry.expect("the folder is readable").path())
        .map(|path| {
            path.file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        })
        .collect()
}

#[test]
fn every_target_has_a_corpus_and_a_libfuzzer_file() {
    let targets: BTreeSet<String> = TARGETS.iter().map(|target| target.name.to_owned()).collect();
    assert_eq!(targets.len(), TARGETS.len(), "names are unique");
    assert_eq!(names("corpus"), targets);
    assert_eq!(names("fuzz_targets"), targets);
}

#[test]
fn every_input_in_the_corpus_passes() {
    replay(|excess| !matches!(excess, Excess::Cpu { .. }));
}

#[test]
#[ignore = "asserts real times; `make timing` runs it"]
fn no_input_in_the_corpus_takes_long() {
    replay(|excess| matches!(excess, Excess::Cpu { .. }));
}

/// Fails if an input panics, or exceeds a limit that `counts`.
fn replay(counts: fn(&Excess) -> bool) {
    // `check` measures the whole process.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);

    let mut failures = Vec::new();
    for target in TARGETS {
        let inputs = corpus::inputs(target).expect("the corpus is readable");
        assert!(!inputs.is_empty(), "{} has no inputs", target.name);
        // The first call includes the initialisation.
        (target.run)(&[]);
        for (name, input) in inputs {
            assert!(
                input.len() <= target.input_max,
                "{}/{name} is longer than the allowed input",
                target.name
            );
            let fed = std::panic::catch_unwind(|| check(target, &input));
            match fed {
                Ok(Err(excess)) if counts(&excess) => {
                    failures.push(format!("{}/{name}: {excess}", target.name))
                }
                Ok(_) => {}
                Err(_) => failures.push(format!("{}/{name} panicked, see above", target.name)),
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
