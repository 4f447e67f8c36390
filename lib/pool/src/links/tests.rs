mod harness;
mod probes;
mod sidecar;
mod size;

use std::collections::BTreeSet;

use tombolo_clusterset::{Label, LinkState};
use tombolo_test_support::fixtures;
use tombolo_tunnel::TransportChoice;

use self::harness::{GATEWAY, Harness, SECOND, address, targets};
use super::*;

#[test]
fn a_gateway_prefers_its_own_tunnels() {
    let mut harness = Harness::new(&[GATEWAY], false);
    harness.inbound(1);
    harness.run_for(100);
    assert_eq!(harness.state(), LinkState::Up);
    assert!(harness.report().reversed);

    harness.dialled(2, GATEWAY);
    harness.run_for(1_000);
    let offer = harness.links.offer(&harness.other).unwrap();
    assert_eq!((offer.tunnels, offer.preferred), (vec![2, 1], 1));
    assert_eq!(harness.seen(), [harness.dial()]);
}

#[test]
fn a_silent_link_loses_new_flows_and_keeps_its_tunnel() {
    let mut harness = Harness::connected();
    harness.answering.clear();

    harness.run_for(400);
    assert_eq!(harness.state(), LinkState::Suspect);
    harness.run_for(700);
    assert_eq!(harness.state(), LinkState::Down);
    assert_eq!(harness.report().reason, "no answer to pings");

    harness.run_for(30_000);
    assert_eq!(harness.tunnels(), [1], "it is the last resort");
    assert_eq!(harness.seen(), vec![harness.dial(); 6]);

    harness.answering.insert(1);
    harness.run_for(400);
    assert_eq!(harness.state(), LinkState::Up);
}

#[test]
fn a_link_that_returns_in_one_direction_is_reported() {
    let mut harness = Harness::over_tcp(1, 10, Cadence::Usual);
    for tunnel in harness.tunnels() {
        harness.ask(tunnel);
    }
    harness.cut();
    harness.run_for(5_000);

    harness.inbound(99);
    for _ in 0..20 {
        harness.fail_dials();
        harness.run_for(1_000);
    }

    assert!(harness.tunnels().len() > 1, "silent tunnels stay");
    assert!(harness.report().reason.ends_with("cannot be dialled"));
}

#[test]
fn a_new_tunnel_comes_before_a_silent_one() {
    let mut harness = Harness::connected();
    harness.answering.clear();
    harness.run_for(1_200);

    harness.dialled(2, GATEWAY);
    harness.tunnel(1).status.flows = 5;
    harness.poll();
    assert_eq!(harness.tunnels(), [2, 1]);

    harness.run_for(3_000);
    assert_eq!((harness.state(), harness.tunnels()), (LinkState::Up, vec![2]));
    assert!(harness.open.contains_key(&1), "its flows stay");
    assert_eq!(harness.dials(), 1);
}

#[test]
fn a_slow_link_is_suspect_and_is_not_dialled_again() {
    let mut harness = Harness::connected();
    harness.answering.clear();
    for _ in 0..100 {
        harness.tunnel(1).sample.received.answers += 1;
        harness.run_for(100);
    }

    assert_eq!(
        harness.states,
        [LinkState::Unknown, LinkState::Up, LinkState::Suspect]
    );
    assert_eq!(harness.seen(), []);
}

#[test]
fn a_pause_of_this_gateway_changes_nothing() {
    let mut harness = Harness::connected();
    harness.answering.clear();
    harness.run_for(100);

    harness.now += Duration::from_secs(60);
    harness.poll();

    assert_eq!(harness.state(), LinkState::Up);
    assert_eq!(harness.seen(), []);
}

#[test]
fn refused_dials_are_repeated_with_a_backoff_and_a_reason() {
    let mut harness = Harness::new(&[GATEWAY], false);
    let mut dials = Vec::new();
    for ms in (0..20_000).step_by(10) {
        if harness.dials() > 0 {
            dials.push(ms);
            harness.fail_dials();
        }
        harness.run_for(10);
    }

    assert_eq!(harness.state(), LinkState::Down);
    assert_eq!(harness.report().reason, "connection refused");
    assert!((10..=60).contains(&dials.len()), "{dials:?}");
    let gaps: Vec<u64> = dials.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(gaps.iter().all(|gap| (100..=2_010).contains(gap)), "{gaps:?}");
}

#[test]
fn a_cluster_that_only_dials_out_is_reached_through_its_tunnel() {
    let mut harness = Harness::new(&[], false);
    harness.run_for(1_000);
    assert_eq!(harness.seen(), []);
    assert_eq!(
        harness.report().reason,
        "the cluster only dials out, and has not dialled yet"
    );

    harness.inbound(9);
    harness.run_for(200);
    assert_eq!((harness.state(), harness.tunnels()), (LinkState::Up, vec![9]));

    assert_eq!(Harness::new(&[], true).report().reason, BOTH_DIAL_OUT);
}

#[test]
fn the_link_has_the_state_of_the_best_gateway() {
    let mut harness = Harness::new(&[GATEWAY, SECOND], false);
    harness.dialled(1, GATEWAY);
    harness.dialled(2, SECOND);
    harness.run_for(200);

    harness.answering.remove(&1);
    harness.run_for(2_000);

    assert_eq!((harness.state(), harness.tunnels()), (LinkState::Up, vec![2, 1]));
    assert_eq!(harness.report().peer, SECOND);
}

#[test]
fn a_removed_address_keeps_its_flows_and_an_evicted_cluster_loses_them() {
    let mut harness = Harness::connected();
    let actions = harness
        .links
        .set_targets(&targets(&[], Cadence::Usual), harness.now);
    assert!(matches!(actions[..], [Action::Retire { tunnel: 1, .. }]));

    let close = Action::Close {
        tunnel: 1,
        reason: "the cluster is no longer a member",
    };
    assert_eq!(harness.links.set_targets(&BTreeMap::new(), harness.now), [close]);
    assert!(harness.links.reports().is_empty());
}

#[test]
fn a_link_that_loses_its_tunnels_again_and_again_is_damped() {
    let mut harness = Harness::new(&[GATEWAY], false);
    for tunnel in 1..=3 {
        harness.dialled(tunnel, GATEWAY);
        harness.run_for(100);
        harness.close(tunnel);
        while harness.dialling.is_empty() {
            harness.run_for(10);
        }
    }

    harness.inbound(4);
    harness.run_for(100);
    assert_eq!(harness.state(), LinkState::Suspect);
    assert!(harness.report().reason.contains("lost several times"));

    harness.run_for(31_000);
    assert_eq!(harness.state(), LinkState::Up);
}

#[test]
fn gateways_of_a_flat_network_are_dialled_at_their_network_addresses() {
    let check = |network: &str, network_gateways: &[&str], expected: &str, cadence| {
        let mut snapshot = fixtures::snapshot();
        let eks = snapshot.clusters.get_mut("eks").unwrap();
        eks.network = Label::parse(network).unwrap();
        eks.network_gateways = network_gateways.iter().map(|text| address(text)).collect();

        let target = &PeerCluster::members(&snapshot)["eks"];
        assert_eq!(
            (&target.addresses[..], target.cadence),
            (&[address(expected)][..], cadence)
        );
    };

    // Each cluster of the fixtures has a network with its own name.
    check("eks", &["10.244.0.7:7443"], GATEWAY, Cadence::Usual);
    check("home", &["10.244.0.7:7443"], "10.244.0.7:7443", Cadence::Fast);
    check("home", &[], GATEWAY, Cadence::Fast);
}

#[test]
fn clusters_without_imports_are_probed_rarely() {
    let mut snapshot = fixtures::snapshot();
    snapshot.imports.clear();

    assert_eq!(PeerCluster::members(&snapshot)["eks"].cadence, Cadence::Rare);
}
