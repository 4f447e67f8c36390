//! Root rotation, brokers, and the replicated clock.

use super::*;

#[test]
fn each_rotation_step_waits_for_all_members_and_names_the_missing_ones() {
    let mut log = Log::busy();
    let rotate = |step, force| Command::Rotate { step, force };
    let ack = |name: &str, revision, lagging: &str| Command::TrustAck {
        cluster: cluster(name),
        epoch: 1,
        revision,
        lagging: lagging.to_owned(),
    };
    for step in [RotationStep::Switch, RotationStep::Drop] {
        assert!(matches!(
            log.refused(rotate(step, true)),
            Refusal::RotationStep { .. }
        ));
    }
    log.done(rotate(RotationStep::Stage(root(2)), false));
    let staged = log.index;
    assert!(
        log.refused(rotate(RotationStep::Stage(root(3)), true))
            .to_string()
            .contains("finish that rotation first")
    );
    let refusal = log.refused(rotate(RotationStep::Switch, false)).to_string();
    assert!(
        refusal.contains("east has acknowledged trust revision 0 of"),
        "{refusal}"
    );
    assert!(matches!(
        log.refused(ack("west", staged + 1_000, "")),
        Refusal::UnknownTrustRevision { .. }
    ));
    for name in ["west", "east", "north"] {
        log.done(ack(name, staged, ""));
    }
    log.done(rotate(RotationStep::Switch, false));
    let switched = log.index;
    assert_eq!(log.state.trust.as_ref().unwrap().signing, root(2));
    for (byte, name) in (70..).zip(["west", "east", "north"]) {
        log.done(ack(name, switched, ""));
        let refusal = log.refused(rotate(RotationStep::Drop, false)).to_string();
        assert!(
            refusal.contains(&format!("{name} has an intermediate of the old root")),
            "{refusal}"
        );
        log.done(Command::Renew {
            cluster: cluster(name),
            joined: 0,
            issued: issued(byte, 2),
        });
    }
    log.done(ack("east", switched, "two tunnels of the old root"));
    let refusal = log.refused(rotate(RotationStep::Drop, false)).to_string();
    assert_eq!(
        refusal,
        "the root cannot be dropped yet: east two tunnels of the old root; wait, or force it"
    );
    log.done(ack("east", switched, ""));
    log.done(rotate(RotationStep::Drop, false));
    assert_eq!(log.state.trust.as_ref().unwrap().roots(), [&root(2)]);
    assert_eq!(log.state.trust.as_ref().unwrap().revoked_root, None);
}

#[test]
fn members_learn_that_a_root_was_dropped_by_force() {
    let mut log = Log::with_clusterset();
    let old = log.state.trust.as_ref().unwrap().signing.key;

    for step in [
        RotationStep::Stage(root(2)),
        RotationStep::Switch,
        RotationStep::Drop,
    ] {
        log.done(Command::Rotate { step, force: true });
    }

    let bundle = tombolo_broker::watch_events::bundle(log.state.trust.as_ref().unwrap());
    assert_eq!(bundle.denied, [old.as_bytes().as_slice()]);
}

#[test]
fn brokers_are_added_once_and_their_ids_are_never_reused() {
    let mut log = Log::with_clusterset();
    let add = |id, at| Command::AddBroker {
        id,
        addresses: addresses(at),
    };
    assert_eq!(
        log.refused(Command::RemoveBroker { id: 1 }),
        Refusal::LastBroker(1)
    );
    log.done(add(2, 2));
    log.done(add(2, 2));
    assert_eq!(log.refused(add(0, 4)), Refusal::BrokerIdZero);
    assert_eq!(log.refused(add(2, 3)), Refusal::BrokerExists(2));
    assert!(log.refused(add(3, 2)).to_string().contains("belongs to broker 2"));
    assert_eq!(
        log.refused(Command::RemoveBroker { id: 9 }),
        Refusal::BrokerUnknown(9)
    );
    log.done(Command::RemoveBroker { id: 2 });
    log.done(Command::RemoveBroker { id: 2 });
    assert_eq!(log.refused(add(2, 2)), Refusal::BrokerRetired(2));
    for id in 3..=8 {
        log.done(add(id, id));
    }
    assert_eq!(log.refused(add(9, 9)), Refusal::TooManyBrokers);
}

#[test]
fn a_broker_gets_a_new_api_address_and_a_name() {
    let mut log = Log::with_clusterset();
    let set = |id, at, name: Option<&str>| Command::SetBrokerAddress {
        id,
        api: addresses(at).api,
        name: name.map(|name| name.parse().unwrap()),
    };
    log.done(Command::AddBroker {
        id: 2,
        addresses: addresses(2),
    });

    assert_eq!(log.refused(set(9, 9, None)), Refusal::BrokerUnknown(9));
    assert!(
        log.refused(set(2, 1, None))
            .to_string()
            .contains("belongs to broker 1")
    );

    log.done(set(2, 7, Some("two.example")));
    let brokers = &log.state.brokers;
    assert_eq!(brokers.active[&2].api, addresses(7).api);
    assert_eq!(brokers.active[&2].peer, addresses(2).peer);
    assert_eq!(brokers.names[&2].as_str(), "two.example");

    log.done(Command::RemoveBroker { id: 2 });
    assert!(log.state.brokers.names.is_empty());
}

#[test]
fn the_replicated_clock_never_goes_back() {
    let mut log = Log::with_clusterset();
    log.now -= 50_000;
    log.done(Command::Tick);
    assert_eq!(log.state.clock_ms, NOW);
}
