//! Generated ServiceEntries, rules, modes and clients, with a sidecar that captures calls and an egress gateway. The servers record who
//! has called, and how. `TOMBOLO_EGRESS_SEEDS=0..200` chooses the seeds. Needs root.

mod clients;
mod outside;
mod plan;

use std::sync::Arc;
use std::thread;

use serde_json::Value;
use tombolo_traffic::Kind;
use tombolo_traffic_tools::proposal::propose;

use self::outside::{Outside, RESOLVER, Sighting};
use self::plan::{Call, Expectation, Message, Plan};
use super::egress::{counts, in_namespaces};
use super::egress_gateway::{gateway_of, snapshot_with_entries};
use super::external::Pod;

/// One seed.
struct Run {
    plan: Plan,
    outside: Outside,
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn calls_keep_their_tls_and_their_gateway() {
    let seeds = std::env::var("TOMBOLO_EGRESS_SEEDS").unwrap_or_else(|_| "0..6".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range such as 0..200");
    let resolver =
        format!("nameserver {RESOLVER}\nsearch shop.svc.cluster.local cluster.local\noptions ndots:5\n");

    for seed in first.parse().unwrap()..end.parse().unwrap() {
        eprintln!("seed {seed}");
        in_namespaces(
            "/etc/resolv.conf",
            resolver.clone(),
            outside::prepare,
            async move |()| {
                run(Plan::of(seed)).await;
            },
        );
    }
}

async fn run(plan: Plan) {
    let outside = Outside::start(&plan).await;
    let entries = plan.entries();
    let rules = plan.rules(&outside.authority_file());
    let snapshot =
        |mode, more: &[(Kind, Value)]| snapshot_with_entries(mode, &entries, &[&rules, more].concat());

    let pod = Pod::capturing(snapshot(plan.mode, &[])).await;
    let seams = outside::gateway_seams();
    let _gateway = gateway_of(snapshot(plan.mode, &[]), &entries, "infra", "All", seams).await;
    let mut run = Run { plan, outside };

    run.round(run.plan.mode, false);
    run.plan.move_sites();
    run.outside.follow(&run.plan);
    run.round(run.plan.mode, false);

    if run.plan.mode == "Audit" {
        let printed = propose(&counts(&pod, 2 * run.plan.counted_calls()).await).entries;
        let printed: Vec<_> = printed
            .into_iter()
            .map(|entry| (Kind::ServiceEntry, entry))
            .collect();
        pod.snapshots
            .send_replace(Some(Arc::new(snapshot("Registered", &printed))));
        run.round("Registered", true);
    }
}

impl Run {
    /// Makes all calls at once, and judges what the servers have seen. `has_printed_entries`: all calls have an entry by now.
    fn round(&self, mode: &str, has_printed_entries: bool) {
        let Self { plan, outside } = self;
        outside.forget();

        let answers: Vec<Vec<bool>> = thread::scope(|scope| {
            let calls = plan
                .calls
                .iter()
                .map(|call| scope.spawn(move || clients::call(plan, call, outside)));
            calls
                .collect::<Vec<_>>()
                .into_iter()
                .map(|one| one.join().unwrap())
                .collect()
        });

        for (call, answers) in plan.calls.iter().zip(answers) {
            for (message, is_answered) in call.messages.iter().zip(answers) {
                let seen = outside.sightings(message.token);
                let expected = plan.expectation(call, message, has_printed_entries);
                let is_right = match (expected.is_listed, mode) {
                    (false, _) if has_printed_entries => is_answered,
                    (false, "Registered") => !is_answered && seen.is_empty(),
                    _ => is_answered && has_arrived(call, message, &expected, &seen),
                };
                assert!(
                    is_right,
                    "{mode}: {message:?} of {call:?}\nanswered: {is_answered}\n{expected:?}\n{seen:?}\n{plan:#?}"
                );
            }
        }
    }
}

fn has_arrived(call: &Call, message: &Message, expected: &Expectation, seen: &[Sighting]) -> bool {
    let [seen] = seen else {
        return false;
    };

    expected.servers.contains(&seen.server)
        && (seen.is_of_gateway, seen.has_tls) == (expected.has_gateway, expected.has_tls)
        && (!expected.is_unchanged || seen.text == clients::text(call, message))
}
