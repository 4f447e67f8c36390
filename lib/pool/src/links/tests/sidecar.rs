//! A sidecar dials one gateway, and only while it has flows.

use super::*;

fn sidecar(seed: u64) -> Harness {
    Harness::with(LinkSettings::of_sidecar(seed), &[GATEWAY, SECOND], Cadence::Usual)
}

fn with_flows(seed: u64, flows: usize) -> Harness {
    let mut harness = sidecar(seed);
    harness.replicas = Some(1);
    harness.usage.flows = flows;
    harness.run_for(2_000);
    harness
}

fn gateways(harness: &Harness) -> BTreeSet<String> {
    harness
        .open
        .values()
        .map(|tunnel| tunnel.info.remote.to_string())
        .collect()
}

#[test]
fn tunnels_exist_only_while_they_are_used() {
    let mut unused = sidecar(0);
    unused.run_for(1_000);
    assert_eq!(
        (unused.dials(), unused.offer().prospect),
        (0, Prospect::FirstDial)
    );

    let mut harness = with_flows(0, 100);
    harness.usage.flows = 0;
    harness.run_for(119_000);
    assert_eq!((harness.dials(), harness.tunnels()), (2, vec![2, 1]));

    harness.run_for(2_000);
    assert_eq!((harness.state(), harness.tunnels()), (LinkState::Unknown, vec![]));
}

#[test]
fn many_flows_get_more_tunnels_to_the_same_gateway() {
    let harness = with_flows(0, 10_000);

    assert_eq!((harness.preferred().len(), gateways(&harness).len()), (20, 1));
}

#[test]
fn sidecars_spread_over_equal_gateways() {
    let chosen: BTreeSet<String> = (0..20).map(|seed| with_flows(seed, 1).report().peer).collect();

    assert_eq!(chosen.len(), 2);
}

#[test]
fn a_gateway_that_is_silent_or_leaves_is_replaced_by_another() {
    let silence: fn(&mut Harness) = |harness| harness.answering.clear();
    let drain: fn(&mut Harness) = |harness| {
        for tunnel in harness.tunnels() {
            harness.links.on_going_away(&harness.other, tunnel);
        }
    };

    for failure in [silence, drain] {
        let mut harness = with_flows(0, 1);
        let first = harness.report().peer;

        failure(&mut harness);
        harness.run_for(2_000);

        assert_eq!(harness.state(), LinkState::Up);
        assert_ne!(harness.report().peer, first);
    }
}

#[test]
fn a_refused_flow_gets_the_other_gateways_for_a_while() {
    let mut harness = with_flows(0, 1);
    harness.usage.is_refused = true;
    harness.run_for(1_000);
    assert_eq!(gateways(&harness).len(), 2);

    harness.usage.is_refused = false;
    harness.run_for(61_000);
    assert_eq!(gateways(&harness).len(), 1);
}

#[test]
fn lost_gateways_are_dialled_again_only_while_they_are_needed() {
    let mut harness = sidecar(0);
    harness.usage.flows = 1;
    harness.run_for(200);
    assert_eq!(harness.dials(), 1);
    harness.run_for(100);
    assert_eq!(harness.dials(), 1, "the first one hangs");

    harness.usage.flows = 0;
    for _ in 0..118 {
        harness.fail_dials();
        harness.run_for(1_000);
        assert_eq!(
            (harness.state(), harness.offer().prospect),
            (LinkState::Down, Prospect::Unreachable)
        );
    }
    harness.run_for(3_000);
    assert!(harness.dials() >= 20);

    harness.fail_dials();
    harness.run_for(10_000);
    assert_eq!((harness.dials(), harness.state()), (0, LinkState::Unknown));
}
