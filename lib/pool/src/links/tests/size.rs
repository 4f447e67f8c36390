//! How a link gets and gives up tunnels.

use super::*;

/// A link whose dials all succeed at once. A balancer chooses among so many `replicas`.
fn serving(replicas: u64, rtt_ms: u64) -> Harness {
    let mut harness = Harness::new(&[GATEWAY], false);
    harness.replicas = Some(replicas);
    harness.rtt = Duration::from_millis(rtt_ms);
    harness.run_for(1_000);
    harness
}

#[test]
fn a_link_grows_with_its_flows_and_shrinks_when_idle() {
    let mut harness = serving(1, 80);
    assert_eq!(harness.tunnels().len(), 1);

    harness.usage.flows = 3;
    harness.run_for(1_000);
    assert_eq!(harness.tunnels().len(), 4);

    harness.usage.flows = 500;
    harness.run_for(100_000);
    assert_eq!(harness.tunnels().len(), 16);

    harness.usage.flows = 0;
    harness.run_for(59_000);
    assert_eq!(harness.tunnels().len(), 16);
    harness.run_for(2_000);
    assert_eq!(harness.tunnels().len(), 1);
    assert_eq!(harness.states, [LinkState::Unknown, LinkState::Up]);
}

#[test]
fn a_link_in_use_finds_every_replica_with_few_dials() {
    let mut harness = serving(3, 0);
    assert_eq!(harness.dials(), 1, "an idle link does not search");

    harness.usage.flows = 1;
    harness.run_for(5_000);
    assert_eq!(harness.tunnels().len(), 3);
    assert!(harness.dials() <= 30);

    harness.replicas = Some(4);
    harness.run_for(180_000);
    assert_eq!(harness.dials(), 0, "idle flows need no new replica");

    harness.usage.has_new_flows = true;
    harness.run_for(180_000);
    assert_eq!(harness.tunnels().len(), 4);
    assert!(harness.dials() <= 60);
}

#[test]
fn a_full_link_makes_room_for_a_new_replica() {
    let mut harness = serving(1, 80);
    harness.usage.flows = 500;
    harness.run_for(5_000);
    for tunnel in harness.tunnels() {
        harness.tunnel(tunnel).status.flows = 30;
    }

    harness.replicas = Some(2);
    harness.usage.has_new_flows = true;
    harness.run_for(120_000);

    let replicas: BTreeSet<_> = harness
        .tunnels()
        .iter()
        .map(|tunnel| harness.open[tunnel].info.replica)
        .collect();
    assert_eq!((harness.tunnels().len(), replicas.len()), (16, 2));
}

#[test]
fn a_gateway_that_cannot_dial_asks_for_tunnels() {
    let mut asking = Harness::new(&[], false);
    asking.rtt = Duration::from_millis(80);
    asking.inbound(9);
    asking.run_for(500);
    asking.usage.flows = 7;
    asking.run_for(500);
    assert_eq!(
        asking.seen(),
        [Action::Demand {
            tunnel: 9,
            demand: Demand {
                tunnels: 8,
                datagrams: false
            }
        }]
    );

    let mut asked = serving(1, 80);
    asked.links.on_demand(
        &asked.other,
        asked.tunnels()[0],
        Demand {
            tunnels: 1_000,
            datagrams: false,
        },
    );
    asked.run_for(500);
    assert_eq!(asked.tunnels().len(), 16);
}

#[test]
fn an_outdated_tunnel_is_retired_once_its_successor_is_confirmed() {
    let mut harness = serving(1, 5);
    harness.seen();
    harness.tunnel(1).status.is_outdated = true;

    harness.run_for(390);
    assert_eq!(harness.seen(), [harness.dial()]);
    harness.run_for(30);

    assert!(matches!(harness.seen()[..], [Action::Retire { tunnel: 1, .. }]));
    assert_eq!(harness.tunnels(), [2]);
    assert_eq!(harness.states, [LinkState::Unknown, LinkState::Up]);
}

#[test]
fn flows_wait_for_further_tunnels_beside_an_outdated_fallback() {
    let mut harness = Harness::with(LinkSettings::default(), &[GATEWAY], Cadence::Usual);
    harness.dialling[0].transport = TransportChoice::Quic;
    harness.dialled(1, GATEWAY);
    harness.tunnel(1).status.is_outdated = true;
    harness.replicas = Some(1);
    harness.run_for(50);

    assert!(harness.tunnels().contains(&1) && !harness.preferred().contains(&1));
    assert!(harness.offer().can_grow);
}

#[test]
fn an_outdated_tunnel_stays_while_its_successors_do_not_answer() {
    let mut harness = Harness::connected();
    harness.tunnel(1).status.is_outdated = true;
    harness.run_for(10);
    harness.loss = 1.0;
    harness.dialled(2, GATEWAY);
    harness.loss = 0.0;
    harness.answering.remove(&2);

    harness.run_for(4_000);

    assert_eq!(harness.tunnels()[0], 1);
    assert_eq!(harness.states, [LinkState::Unknown, LinkState::Up]);
}

#[test]
fn a_closed_address_is_dialled_rarely_while_the_link_works() {
    let mut harness = Harness::new(&[GATEWAY], false);
    harness.inbound(9);
    let dials_in = |harness: &mut Harness, seconds| {
        for _ in 0..seconds {
            harness.fail_dials();
            harness.run_for(1_000);
        }
        harness.dials()
    };

    dials_in(&mut harness, 90);
    assert_eq!(dials_in(&mut harness, 120), 4);

    harness.close(9);
    assert!(dials_in(&mut harness, 10) >= 4);
}

#[test]
fn a_dead_cluster_is_dialled_rarely_over_quic() {
    // (transport, dials in five minutes: with QUIC, and over TCP alone)
    let table = [
        (TransportChoice::Auto, 19..=20, 130..=600),
        (TransportChoice::Quic, 19..=20, 0..=0),
    ];

    for (transport, with_quic, without) in table {
        let settings = LinkSettings {
            transport,
            ..LinkSettings::default()
        };
        let mut harness = Harness::with(settings, &[GATEWAY], Cadence::Usual);
        let dials_in = |harness: &mut Harness, seconds| {
            let mut dials = Vec::new();
            for _ in 0..seconds {
                dials.extend(harness.dialling.iter().map(|dial| dial.transport));
                harness.fail_dials();
                harness.run_for(1_000);
            }
            dials
        };

        dials_in(&mut harness, 90);
        let dials = dials_in(&mut harness, 300);

        let over_tcp = dials.iter().filter(|one| **one == TransportChoice::H2).count();
        assert!(without.contains(&over_tcp), "{transport:?}: {over_tcp}");
        assert!(
            with_quic.contains(&(dials.len() - over_tcp)),
            "{transport:?}: {dials:?}"
        );

        harness.inbound(9);
        assert_eq!(dials_in(&mut harness, 4).last(), Some(&transport));
    }
}

#[test]
fn a_replaced_tunnel_starts_no_further_search() {
    let mut harness = serving(1, 5);
    harness.usage.flows = 1;
    harness.run_for(5_000);
    harness.seen();

    let tunnels = harness.tunnels();
    for tunnel in &tunnels {
        harness.tunnel(*tunnel).status.is_outdated = true;
    }
    harness.run_for(5_000);

    assert_eq!(harness.dials(), tunnels.len());
}
