//! Runs seeds. `TOMBOLO_SIM_SEEDS=n` runs the seeds 0 to n - 1 (default: 8). `TOMBOLO_SIM_SEED=s` runs one seed and prints
//! its trace if it fails.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use tombolo_sim::{Mutant, Report, late_writes, run};

/// Default number of seeds of the whole clusterset. Each takes about two seconds in the dev profile.
const SEEDS: u64 = 8;

/// Default number of seeds of requests, which are cheaper.
const REQUEST_SEEDS: u64 = 50;

/// The least number of seeds of late writes.
const CHAIN_SEEDS: u64 = 500;

/// Each run of the floors covers eight minutes, so there is one for so many other seeds.
const SEEDS_PER_FLOOR_RUN: u64 = 50;

/// The test fails if a mutant is not found within this many seeds.
const MUTANT_SEEDS: u64 = 200;

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap())
}

/// Failed seeds and their reports.
type Failures = BTreeMap<u64, Report>;

/// Runs the seeds below `seeds` on all cores. Unless `all` is set, stops after the first failed seed.
fn failures(seeds: u64, mutant: Option<Mutant>, all: bool) -> Failures {
    let next = AtomicU64::new(0);
    let bound = AtomicU64::new(seeds);
    let work = || {
        let mut found = Failures::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= bound.load(Ordering::Relaxed) {
                return found;
            }
            let report = run(seed, mutant);
            if report.violation.is_some() {
                found.insert(seed, report);
                if !all {
                    bound.fetch_min(seed, Ordering::Relaxed);
                }
            }
        }
    };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap())
            .collect()
    })
}

fn explain(seed: u64, report: &Report) -> String {
    let violation = report.violation.as_ref().unwrap();
    format!(
        "seed {seed}, {:.3} s: {}\n  {}\n  repeat: TOMBOLO_SIM_SEED={seed} cargo test -p tombolo-sim --test seeds every_seed_holds\n{}",
        violation.at.as_secs_f64(),
        violation.invariant,
        violation.text,
        violation.tail,
    )
}

#[test]
fn every_seed_holds() {
    if let Some(seed) = number("TOMBOLO_SIM_SEED") {
        let report = run(seed, None);
        assert!(report.violation.is_none(), "{}", explain(seed, &report));
        return;
    }
    let seeds = number("TOMBOLO_SIM_SEEDS").unwrap_or(SEEDS);
    let failures = failures(seeds, None, true);
    let Some((first, report)) = failures.first_key_value() else {
        return;
    };
    for (seed, report) in &failures {
        let violation = report.violation.as_ref().unwrap();
        println!("seed {seed}: {}: {}", violation.invariant, violation.text);
    }
    panic!(
        "{} of {seeds} seeds failed\n{}",
        failures.len(),
        explain(*first, report)
    );
}

#[test]
fn requests_follow_their_policies() {
    let seeds = match number("TOMBOLO_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("TOMBOLO_SIM_SEEDS").unwrap_or(REQUEST_SEEDS),
    };
    let mut total = (0, 0);
    for seed in seeds.clone() {
        let summary =
            tombolo_sim::requests::run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        total = (total.0 + summary.retries, total.1 + summary.moved);
    }
    if seeds.end - seeds.start >= REQUEST_SEEDS {
        assert!(
            total.0 > 1_000 && total.1 > 1_000,
            "too little happened: {total:?}"
        );
    }
}

#[test]
fn no_write_reaches_a_server_after_its_reset() {
    let seeds = match number("TOMBOLO_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("TOMBOLO_SIM_SEEDS").unwrap_or(0).max(CHAIN_SEEDS),
    };
    let run =
        |seed| late_writes::run(seed, true).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    let runs = Vec::from_iter(seeds.map(run));

    let whole = runs.iter().filter(|run| !run.is_reset).count();
    let withholding = runs.iter().filter(|run| run.withheld > 0).count();
    assert!(
        runs.len() == 1 || whole.min(withholding) > runs.len() / 20,
        "too little happened: {whole} flows stay whole, and {withholding} have late writes"
    );
}

#[test]
fn a_proxy_that_checks_no_promise_is_found() {
    let violation = (0..MUTANT_SEEDS).find_map(|seed| late_writes::run(seed, false).err());
    assert!(violation.unwrap().contains("a write after the reset"));
}

/// Only a sweep has the time to try the bug too.
#[test]
fn floors_keep_their_bounds_and_return() {
    let seeds = match number("TOMBOLO_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => {
            0..number("TOMBOLO_SIM_SEEDS")
                .unwrap_or(SEEDS)
                .div_ceil(SEEDS_PER_FLOOR_RUN)
        }
    };
    let run = |seed, forgets| tombolo_sim::world::World::new(seed, None).run_standby(forgets);

    for seed in seeds.clone() {
        assert_eq!(run(seed, false), Ok(()), "seed {seed}");
    }
    if seeds.count() > 1 {
        assert!(run(0, true).unwrap_err().invariant.contains("floors"));
    }
}

#[test]
fn a_seed_always_gives_the_same_run() {
    let digests = [1, 7].map(|seed| {
        let first = run(seed, None);
        let second = run(seed, None);
        assert!(
            first.decisions > 200 && first.committed > 50,
            "the run made too few decisions for this test: {first:?}"
        );
        assert_eq!(first, second, "seed {seed}");

        first.digest
    });
    assert_ne!(digests[0], digests[1]);
}

#[test]
#[ignore = "takes a minute; `make system` runs it"]
fn every_mutant_is_caught() {
    for mutant in Mutant::ALL {
        let caught = failures(MUTANT_SEEDS, Some(mutant), false).pop_first();
        let Some((seed, report)) = caught else {
            panic!("no invariant found {mutant:?} within {MUTANT_SEEDS} seeds")
        };
        println!("{mutant:?}: seed {seed}, {}", report.violation.unwrap().invariant);
    }
}
