//! Runs simulated seeds of the goodput test, or shows one over time.

use std::process::ExitCode;

use tombolo_goodput::scenario::{Family, Scenario};
use tombolo_goodput::simulation::{Placement, simulate};
use tombolo_goodput::{calls, limits, references, score};

const USAGE: &str = "usage: tombolo-goodput FIRST_SEED COUNT | trace basic|features SEED";

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();

    match words[..] {
        [first, count] if let (Ok(first), Ok(count)) = (first.parse::<u64>(), count.parse()) => {
            let rows = references::of_seeds(first..first.saturating_add(count));
            let (table, verdict) = limits::judge(&rows);
            println!("{}\n{table}", limits::by_failure(&rows));
            ExitCode::from(u8::from(verdict != limits::Verdict::Kept))
        }
        ["trace", "basic", seed] if let Ok(seed) = seed.parse() => trace(&Scenario::of(Family::Basic, seed)),
        ["trace", "features", seed] if let Ok(seed) = seed.parse() => {
            trace(&Scenario::of(Family::Features, seed))
        }
        _ => {
            eprintln!("{USAGE}");
            ExitCode::from(2)
        }
    }
}

fn trace(scenario: &Scenario) -> ExitCode {
    let ended = simulate(scenario, &calls::draw(scenario), Placement::Product);
    println!("{scenario:.2?}\n{}", score::timeline(scenario, &ended));
    ExitCode::SUCCESS
}
