//! A sidecar, a gateway or the edge must not harm the application. The reference is a direct connection between the same client and server.
//!
//! - [`script`] makes a script from a seed, and [`play`] runs it over [`channel`]s.
//! - [`lab`] has the ways from client to server.
//! - [`cases`] has single situations that need a policy, several endpoints or unusual bytes.

mod cases;
mod channel;
mod lab;
mod play;
mod script;

use std::env;
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::join_all;

use self::lab::{Lab, Service, Way};
use self::play::{Journal, play};
use self::script::Script;

/// Scripts that run at once, each with its own services.
const LANES: usize = 4;

/// `TOMBOLO_SEEDS=FIRST..END` chooses others.
const SEEDS: Range<u64> = 0..100;

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn client_and_server_see_the_same_with_and_without_sidecars() {
    compare_ways(&[Way::Direct, Way::One, Way::Pair, Way::Far]);
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn client_and_server_see_the_same_through_gateways() {
    compare_ways(&[Way::Direct, Way::Gateways]);
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn client_and_server_see_the_same_through_the_edge() {
    compare_ways(&[Way::Direct, Way::Edge]);
}

/// The first way is the reference.
fn compare_ways(ways: &[Way]) {
    let seeds = env::var("TOMBOLO_SEEDS").map_or(SEEDS, |text| {
        let (first, end) = text.split_once("..").expect("TOMBOLO_SEEDS is FIRST..END");
        first.parse().expect("a number")..end.parse().expect("a number")
    });
    let mut lab = Lab::new();
    let lanes: [Vec<Service>; LANES] =
        [(); LANES].map(|()| ways.iter().map(|way| lab.service(*way, "http", 1)).collect());
    let lab = lab.start();
    let lane = |number: usize| run(&lab, &lanes[number], seeds.clone().skip(number).step_by(LANES));
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    let differences = runtime.block_on(join_all((0..LANES).map(lane)));
    let differences: Vec<String> = differences.into_iter().filter_map(Result::err).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

/// Plays each script on all ways. Stops at the first difference.
async fn run(
    lab: &lab::Running,
    services: &[Service],
    seeds: impl Iterator<Item = u64>,
) -> Result<(), String> {
    for seed in seeds {
        let script = Arc::new(Script::new(seed));
        let play = |service: &Service| play(Arc::clone(&script), lab.addresses(service), service.servers[0]);
        let journals = join_all(services.iter().map(play)).await;
        for (Service { way, .. }, journal) in services.iter().zip(&journals) {
            compare(&script, &journals[0], journal, *way)
                .map_err(|found| format!("seed {seed}, {way:?}: {found}"))?;
        }
    }
    Ok(())
}

fn compare(script: &Script, direct: &Journal, found: &Journal, way: Way) -> Result<(), String> {
    // Calls wait for each other, so the first difference need not be the cause.
    let stuck = script.calls().filter(|call| found[&call.id].is_stuck());
    let stuck: Vec<_> = stuck.map(|call| (call.id, call.plot, &found[&call.id])).collect();
    for call in script.calls() {
        let direct = &direct[&call.id];
        let found = &found[&call.id];
        let is_same = match way {
            Way::Edge => direct.without_changes_of_edge() == found.without_changes_of_edge(),
            _ => direct == found,
        };
        if !is_same || found.is_stuck() {
            return Err(format!(
                "{call:?}\ndirectly: {direct:#?}\nhere: {found:#?}\nstuck: {stuck:?}"
            ));
        }
    }
    Ok(())
}
