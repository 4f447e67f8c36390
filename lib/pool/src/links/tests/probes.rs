//! What the probes of a link over TCP cost, and what they find.

use tombolo_tunnel::liveness::Loss;

use super::*;

/// A link with an idle flow in each of 16 tunnels.
fn with_idle_flows(replicas: u64, rtt_ms: u64) -> Harness {
    let mut harness = Harness::over_tcp(replicas, rtt_ms, Cadence::Usual);
    harness.usage.flows = 16;
    harness.run_for(5_000);

    assert_eq!(harness.preferred().len(), 16);
    for tunnel in harness.preferred() {
        harness.tunnel(tunnel).status.flows = 1;
    }
    harness
}

#[test]
fn an_idle_link_is_probed_as_its_use_requires() {
    // (cadence, tunnels, pings in a minute)
    let table = [
        (Cadence::Fast, 2, vec![600, 4]),
        (Cadence::Usual, 2, vec![60, 4]),
        (Cadence::Rare, 1, vec![4]),
    ];

    for (cadence, tunnels, pings) in table {
        let mut harness = Harness::over_tcp(3, 40, cadence);
        let counts: Vec<usize> = harness.pings_in(60_000).into_values().collect();

        assert_eq!((harness.tunnels().len(), counts), (tunnels, pings), "{cadence:?}");
        assert_eq!(harness.seen(), []);
    }
}

#[test]
fn a_peer_that_probes_is_not_probed() {
    let mut harness = Harness::over_tcp(1, 1, Cadence::Passive);
    for _ in 0..60 {
        harness.tunnel(1).sample.received.answers += 1;
        assert_eq!(harness.pings_in(1_000), [].into());
    }

    harness.cut();
    harness.run_for(137_000);
    assert_eq!(harness.losses, [Loss::Silent; 2]);
}

#[test]
fn each_replica_is_probed_once_and_beside_the_flows() {
    let mut harness = with_idle_flows(3, 40);

    let mut pings = harness.pings_in(20_000);
    // An idle tunnel gets up to two.
    pings.retain(|_, count| *count > 2);

    assert_eq!(pings.len(), 3, "{pings:?}");
    for (tunnel, count) in pings {
        assert!((18..=20).contains(&count), "{count}");
        assert_eq!(harness.tunnel(tunnel).status.flows, 0);
    }
}

#[test]
fn a_long_poll_is_idle() {
    let mut harness = Harness::over_tcp(1, 40, Cadence::Usual);
    harness.ask(2);
    harness.run_for(1_000);

    assert_eq!(harness.pings_in(10_000), [(1, 10)].into());
}

#[test]
fn a_gap_stalls_no_tunnel_with_idle_flows() {
    let mut harness = with_idle_flows(1, 40);
    let with_flows = harness.preferred();

    harness.cut();
    assert_eq!(harness.pings_in(115_000), [(1, 1)].into());
    assert_eq!(harness.state(), LinkState::Down);

    harness.answering.extend(harness.open.keys());
    harness.replicas = Some(1);
    harness.run_for(500);
    assert_eq!(
        (harness.state(), harness.preferred()),
        (LinkState::Up, with_flows)
    );
    assert_eq!(harness.losses, []);
}

#[test]
fn calls_in_a_gap_wait_outside_the_kernel() {
    let mut harness = with_idle_flows(1, 40);
    let with_flows = harness.preferred();
    let held = |harness: &Harness| harness.open.values().filter(|tunnel| tunnel.is_held).count();
    assert_eq!(held(&harness), 0);

    harness.cut();
    harness.run_for(3_000);
    for tunnel in &with_flows {
        harness.ask(*tunnel);
    }
    assert_eq!(harness.pings_in(20_000), [].into());
    assert_eq!(held(&harness), 16);

    // Only a new dial gets through.
    harness.replicas = Some(1);
    harness.run_for(20);
    assert_eq!(held(&harness), 0);
}

#[test]
fn a_hold_ends_if_only_probes_and_dials_are_lost() {
    let mut harness = with_idle_flows(1, 40);
    let with_flows = harness.preferred();
    harness.cut();
    harness.answering.extend(&with_flows);
    harness.run_for(3_000);
    assert!(harness.tunnel(with_flows[1]).is_held);

    harness.tunnel(with_flows[0]).sample.has_keepalive_answer = true;
    harness.run_for(200);

    assert!(harness.open.values().all(|tunnel| !tunnel.is_held));
}

#[test]
fn the_first_call_finds_a_dead_link_in_half_a_second() {
    for (replicas, rtt_ms) in [(1, 40), (1, 100), (2, 40), (3, 100)] {
        for phase in (0..1_000).step_by(70) {
            let mut harness = with_idle_flows(replicas, rtt_ms);
            harness.run_for(phase);

            harness.cut();
            harness.ask(harness.preferred()[0]);
            harness.run_for(500);

            assert_eq!(
                harness.state(),
                LinkState::Suspect,
                "{replicas} replicas, {rtt_ms} ms, phase {phase}"
            );
        }
    }
}

#[test]
fn lost_packets_move_no_calls() {
    for cadence in [Cadence::Usual, Cadence::Fast] {
        let mut harness = Harness::over_tcp(1, 80, cadence);
        // 1 % in each direction.
        harness.loss = 0.02;

        harness.run_for(300_000);

        assert_eq!(harness.states, [LinkState::Unknown, LinkState::Up], "{cadence:?}");
    }
}

#[test]
fn a_lost_probe_causes_a_dial_only_while_no_flow_gets_answers() {
    for rtt_ms in [40, 80, 150] {
        for (has_answers, dials) in [(true, 0), (false, 1)] {
            let mut harness = with_idle_flows(1, rtt_ms);
            let (busy, probe) = (harness.preferred()[0], *harness.tunnels().last().unwrap());
            harness.answering.remove(&probe);
            harness.replicas = None;
            harness.seen();

            // The tunnel loses its packets until it has stalled.
            for step in 0..200 {
                if harness.tunnel(probe).status.health.is_stalled() {
                    harness.answering.insert(probe);
                }
                if has_answers && step * 10 % rtt_ms == 0 {
                    harness.tunnel(busy).sample.received.answers += 1;
                }
                harness.run_for(10);
            }

            assert!(harness.answering.contains(&probe), "the probe has stalled");
            assert_eq!(harness.dials(), dials, "{rtt_ms} ms, answers: {has_answers}");
        }
    }
}

#[test]
fn a_lost_packet_of_a_flow_causes_no_dial_while_the_probes_use_a_tunnel_of_the_peer() {
    let mut harness = with_idle_flows(1, 150);
    let flows = harness.preferred();
    let own_probe = *harness.tunnels().last().unwrap();
    harness.inbound(100);
    harness.close(own_probe);
    harness.run_for(2_000);
    assert_eq!(harness.tunnels().len(), 17);
    harness.seen();

    let mut has_stalled = false;
    harness.answering.remove(&flows[0]);
    harness.ask(flows[0]);
    for _ in 0..200 {
        if harness.tunnel(flows[0]).status.health.is_stalled() {
            has_stalled = true;
            harness.answering.insert(flows[0]);
        }
        harness.tunnel(flows[1]).sample.received.answers += 1;
        harness.run_for(10);
    }

    assert!(has_stalled);
    assert_eq!(harness.dials(), 0);
}

#[test]
fn a_silent_probe_tunnel_is_replaced_and_harms_no_flow() {
    for replicas in [1, 3] {
        let mut harness = with_idle_flows(replicas, 40);
        let probe = *harness.tunnels().last().unwrap();

        harness.answering.remove(&probe);
        harness.run_for(10_000);

        assert!(!harness.tunnels().contains(&probe));
        assert_eq!(harness.states, [LinkState::Unknown, LinkState::Up]);
        assert_eq!(harness.losses, []);
        for (tunnel, _) in harness
            .pings_in(5_000)
            .into_iter()
            .filter(|(_, pings)| *pings > 1)
        {
            assert_eq!(harness.tunnel(tunnel).status.flows, 0, "{replicas} replicas");
        }
    }
}

#[test]
fn the_tunnels_that_a_nat_has_forgotten_are_found_together() {
    let mut harness = with_idle_flows(1, 40);

    harness.answering.clear();
    harness.run_for(2_000);
    assert!(
        harness
            .preferred()
            .iter()
            .all(|tunnel| harness.answering.contains(tunnel))
    );

    harness.run_for(2_000);
    assert_eq!((harness.preferred().len(), harness.tunnels().len()), (16, 17));
}

#[test]
fn udp_flows_get_one_quic_tunnel_on_demand() {
    let mut harness = Harness::over_tcp(1, 40, Cadence::Usual);
    harness.usage.has_datagrams = true;
    harness.run_for(10_000);
    assert_eq!((harness.dials(), harness.preferred()), (1, vec![2]));
    assert_eq!(harness.tunnel(3).info.transport, tombolo_tunnel::Transport::Quic);

    harness.usage.has_datagrams = false;
    harness.run_for(61_000);
    assert_eq!(harness.tunnels(), [2, 1]);
}

#[test]
fn each_replica_that_asks_gets_a_quic_tunnel() {
    let mut harness = with_idle_flows(3, 40);
    let demand = tombolo_tunnel::control::Demand {
        tunnels: 1,
        datagrams: true,
    };
    for tunnel in harness.tunnels() {
        harness.links.on_demand(&harness.other, tunnel, demand);
    }

    harness.run_for(10_000);

    let all = harness.open.values().map(|tunnel| &tunnel.info);
    let quic = all.filter(|info| info.transport == tombolo_tunnel::Transport::Quic);
    let mut replicas: Vec<_> = quic.map(|info| info.replica).collect();
    replicas.sort_unstable();
    assert_eq!(replicas, [0, 1, 2]);
}

#[test]
fn a_lost_tunnel_ends_although_its_flow_only_receives() {
    let mut harness = with_idle_flows(1, 40);
    harness.answering.remove(&harness.preferred()[0]);

    harness.run_for(137_000);

    assert_eq!(harness.losses, [Loss::PathLost]);
    assert_eq!(harness.states, [LinkState::Unknown, LinkState::Up]);
}

#[test]
fn no_flow_waits_for_quic_where_udp_is_blocked() {
    let mut harness = Harness::over_tcp(1, 40, Cadence::Usual);
    harness.replicas = None;
    harness.usage.has_datagrams = true;
    assert!(harness.offer().expects_quic);

    for _ in 0..60 {
        harness.run_for(1_000);
        harness.fail_dials();
        assert!(!harness.offer().expects_quic);
    }
    assert_eq!((harness.dials(), harness.state()), (7, LinkState::Up));
}
