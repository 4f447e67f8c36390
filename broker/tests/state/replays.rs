//! Replays: the same log gives the same state, also after encoding and decoding.

use super::*;

fn any_command() -> impl Strategy<Value = Command> {
    let name = prop::sample::select(vec!["west", "east", "north"]);
    let key = prop::sample::select(vec!["shop/cart", "shop/checkout", "pay/card"]);
    let epoch = 0..4_u64;
    let fault = (name.clone(), key.clone());
    prop_oneof![
        (1..6_u8, name.clone()).prop_map(|(byte, name)| create(byte, name)),
        (1..6_u8, name.clone(), any::<bool>()).prop_map(|(byte, name, over)| if over {
            replace(join(byte, name))
        } else {
            join(byte, name)
        }),
        (name.clone(), 10..20_u8).prop_map(|(name, byte)| Command::Renew {
            cluster: cluster(name),
            joined: 0,
            issued: issued(byte, 1)
        }),
        (name.clone(), epoch.clone()).prop_map(|(name, held)| open(name, held)),
        (name.clone(), epoch.clone(), epoch.clone()).prop_map(|(name, held, known)| Command::OpenStream {
            cluster: cluster(name),
            held,
            known,
            description: describe(name),
        }),
        (name.clone(), key.clone(), epoch.clone(), 0..4_usize)
            .prop_map(|(name, key, epoch, endpoints)| upsert_of(name, key, epoch, endpoints)),
        (name.clone(), key.clone(), epoch.clone(), 0..20_u64, 0..4_u64).prop_map(
            |(name, key, epoch, stream, write)| Command::InStream {
                cluster: cluster(name),
                position: StreamPosition { stream, write },
                command: Box::new(upsert(name, key, epoch)),
            }
        ),
        (name.clone(), key.clone(), epoch.clone()).prop_map(|(name, key, epoch)| Command::Delete {
            cluster: cluster(name),
            epoch,
            key: service(key)
        }),
        (name.clone(), key.clone(), epoch).prop_map(|(name, key, epoch)| Command::Retain {
            cluster: cluster(name),
            epoch,
            keys: [service(key)].into()
        }),
        name.clone().prop_map(|name| Command::LoseLease {
            cluster: cluster(name)
        }),
        name.clone().prop_map(|name| Command::Evict {
            cluster: cluster(name)
        }),
        (name.clone(), key.clone(), any::<bool>()).prop_map(|(name, key, clear)| Command::SetGrant {
            key: service(key),
            exporter: cluster(name),
            importers: (!clear).then(|| [cluster("east")].into()),
        }),
        (name.clone(), any::<bool>()).prop_map(|(name, clear)| Command::Reserve {
            namespace: Namespace::parse("pay").unwrap(),
            clusters: (!clear).then(|| [cluster(name)].into()),
        }),
        (2..5_u64).prop_map(|id| Command::AddBroker {
            id,
            addresses: addresses(id)
        }),
        (1..5_u64, 1..9_u64, any::<bool>()).prop_map(|(id, at, has_name)| Command::SetBrokerAddress {
            id,
            api: addresses(at).api,
            name: has_name.then(|| "hub.example".parse().unwrap()),
        }),
        (1..5_u64).prop_map(|id| Command::RemoveBroker { id }),
        (name.clone(), any::<bool>()).prop_map(|(name, revokes)| match (name.parse().unwrap(), revokes) {
            (name, false) => Command::AddOperator { name },
            (name, true) => Command::RevokeOperator {
                name,
                by: "east".parse().unwrap()
            },
        }),
        (2..4_u8).prop_map(|byte| Command::Rotate {
            step: RotationStep::Stage(root(byte)),
            force: true
        }),
        Just(Command::Rotate {
            step: RotationStep::Switch,
            force: true
        }),
        Just(Command::Rotate {
            step: RotationStep::Drop,
            force: true
        }),
        (name.clone(), name, key).prop_map(|(target, from, key)| Command::StartDrill {
            drill: Box::new(drill(target, from, key)),
            force: true,
            starter: Some(super::drill_history::starter(true)),
        }),
        fault.prop_map(|(from, key)| start(http_fault(from, key))),
        (1..40_u64).prop_map(|id| Command::StopDrill { id: DrillId(id) }),
        Just(Command::Tick),
    ]
}

fn any_log() -> impl Strategy<Value = Vec<Batch>> {
    let batch =
        (0..120_000_u64, prop::collection::vec(any_command(), 1..5)).prop_map(|(after, commands)| Batch {
            unix_ms: NOW + after,
            commands,
        });
    prop::collection::vec(batch, 0..40)
}

fn replay(state: &mut State, from: u64, batches: &[Batch]) {
    for (index, batch) in (from..).zip(batches) {
        // Encode and decode it, like after a restart or on a follower.
        let batch = decode_batch(encode_batch(batch)).unwrap();
        apply(state, index, batch);
    }
}

fn describing(network_gateways: &[&str]) -> Command {
    Command::OpenPublish {
        cluster: cluster("east"),
        held: 0,
        description: Description {
            network_gateways: network_gateways
                .iter()
                .map(|text| text.parse().unwrap())
                .collect(),
            ..describe("net")
        },
    }
}

/// The first field in the encoding, which is the format number: tag and value.
fn encoded_format(encoded: &[u8]) -> (u8, u8) {
    (encoded[0], encoded[1])
}

#[test]
fn ingress_gateways_are_stored_only_if_all_brokers_read_them() {
    let mut batch = Batch {
        unix_ms: NOW,
        commands: vec![Command::OpenPublish {
            cluster: cluster("east"),
            held: 0,
            description: Description {
                ingresses: vec!["shop/public".parse().unwrap()],
                ..describe("net")
            },
        }],
    };
    assert_eq!(encoded_format(&encode_batch(&batch)), (0x08, 10));
    assert_eq!(decode_batch(encode_batch(&batch)).unwrap(), batch);

    limit(&mut batch.commands[0], 9);
    assert_eq!(batch.commands, [describing(&[])]);
}

#[test]
fn a_priority_is_stored_only_if_all_brokers_read_it() {
    let with_priority = |number: &str| {
        let mut export = export("east", "shop/web", 1);
        export.priority = number.parse().unwrap();
        Command::Upsert {
            epoch: 1,
            export: Box::new(export),
        }
    };
    let batch = Batch {
        unix_ms: NOW,
        commands: vec![with_priority("1")],
    };
    assert_eq!(encoded_format(&encode_batch(&batch)), (0x08, 12));
    assert_eq!(decode_batch(encode_batch(&batch)).unwrap(), batch);

    for (format, stored) in [(11, "0"), (12, "1")] {
        let mut command = with_priority("1");
        limit(&mut command, format);
        assert_eq!(command, with_priority(stored));

        let mut log = Log::busy();
        log.done(command);
        assert_eq!(format_of_state(&log.state) == 12, format == 12);
    }
}

#[test]
fn the_oldest_sufficient_format_is_written() {
    let batch = |command| Batch {
        unix_ms: NOW,
        commands: vec![command],
    };
    let old = batch(describing(&[]));
    let new = batch(describing(&["10.244.0.7:7443"]));
    assert_eq!(
        encoded_format(&encode_batch(&old)),
        (0x08, 1),
        "an older broker can read it"
    );
    assert_eq!(
        encoded_format(&encode_batch(&new)),
        (0x08, 2),
        "an older broker rejects it"
    );
    assert_eq!(decode_batch(encode_batch(&new)).unwrap(), new);

    let mut limited = new.commands[0].clone();
    limit(&mut limited, FIRST);
    assert_eq!(
        limited, old.commands[0],
        "data that the group cannot read yet is removed"
    );
    let mut whole = new.commands[0].clone();
    limit(&mut whole, FORMAT);
    assert_eq!(whole, new.commands[0]);

    let in_stream = batch(PublishStream::open(
        &Log::busy().state,
        cluster("east"),
        0,
        describe("net"),
    ));
    assert_eq!(encoded_format(&encode_batch(&in_stream)), (0x08, 3));
    assert_eq!(decode_batch(encode_batch(&in_stream)).unwrap(), in_stream);
    let mut limited = in_stream.commands[0].clone();
    limit(&mut limited, FIRST);
    assert_eq!(limited, old.commands[0]);
    // A command that is forwarded to an older leader must be known there.
    let command = upsert("east", "shop/cart", 1);
    let mut limited = PublishStream::new(&Log::busy().state, cluster("east"), 1, 9)
        .next_write(&mut [proposal(command.clone())])
        .remove(0);
    limit(&mut limited, 2);
    assert_eq!(limited, command);

    let mut log = Log::busy();
    assert_eq!(encoded_format(&encode_state(&log.state)), (0x08, 1));
    log.done(new.commands[0].clone());
    let encoded = encode_state(&log.state);
    assert_eq!(encoded_format(&encoded), (0x08, 2));
    assert_eq!(decode_state(encoded.into()).unwrap(), log.state);
    log.done(PublishStream::open(
        &log.state,
        cluster("east"),
        0,
        describe("net"),
    ));
    let encoded = encode_state(&log.state);
    assert_eq!(encoded_format(&encoded), (0x08, 3));
    assert_eq!(decode_state(encoded.into()).unwrap(), log.state);
}

#[test]
fn a_broker_that_has_not_reported_counts_as_reading_the_current_format() {
    let mut readers = ReadableFormats::default();
    assert_eq!(readers.common([2, 3].into_iter(), || FIRST), FIRST);
    assert_eq!(readers.common([2, 3].into_iter(), || FORMAT), FORMAT);
    readers.note(2, FORMAT + 1);
    assert_eq!(
        readers.common([2].into_iter(), || FIRST),
        FORMAT,
        "this build writes no newer format"
    );
    readers.note(3, 0);
    assert_eq!(readers.common([2, 3].into_iter(), || FORMAT), FIRST);
    assert_eq!(
        readers.common(std::iter::empty(), || FIRST),
        FORMAT,
        "no other brokers"
    );

    let mut log = Log::busy();
    assert_eq!(format_of_state(&log.state), FIRST);
    log.done(PublishStream::open(
        &log.state,
        cluster("east"),
        0,
        describe("net"),
    ));
    assert_eq!(format_of_state(&log.state), 3);
}

#[test]
fn an_http_fault_is_refused_while_a_broker_cannot_read_it() {
    let fault = start(http_fault("east", "shop/cart"));
    let batch = Batch {
        unix_ms: NOW,
        commands: vec![fault.clone()],
    };
    assert_eq!(encoded_format(&encode_batch(&batch)), (0x08, 4));
    assert_eq!(decode_batch(encode_batch(&batch)).unwrap(), batch);
    let mut limited = fault.clone();
    limit(&mut limited, 3);
    assert_eq!(limited, fault, "it cannot be reduced");
    let refused = refuse(&batch.commands, 3).unwrap();
    assert!(
        matches!(&refused[..], [CommandResult::Refused { class: Class::Precondition, message }] if message.contains("needs brokers of this release")),
        "{refused:?}"
    );
    assert_eq!(refuse(&batch.commands, FORMAT), None);
    let other = start(drill("north", "east", "shop/cart"));
    assert_eq!(refuse(&[other], FIRST), None);

    let mut log = Log::busy();
    log.done(fault);
    assert_eq!(format_of_state(&log.state), 4);
    let id = log.state.drills.running.as_ref().unwrap().drill.id;
    log.done(Command::StopDrill { id });
    let encoded = encode_state(&log.state);
    assert_eq!(encoded_format(&encoded), (0x08, 4), "it is still remembered");
    assert_eq!(decode_state(encoded.into()).unwrap(), log.state);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn replaying_the_log_or_a_snapshot_with_its_tail_gives_the_same_state(log in any_log(), cut in 0..40_usize) {
        let created = Log::with_clusterset().state;
        let mut once = created.clone();
        for (index, batch) in (2..).zip(&log) {
            apply(&mut once, index, batch.clone());
        }
        let mut again = created.clone();
        replay(&mut again, 2, &log);
        prop_assert_eq!(&again, &once);

        let cut = cut.min(log.len());
        let mut first = created;
        replay(&mut first, 2, &log[..cut]);
        let mut restored = decode_state(encode_state(&first).into()).unwrap();
        prop_assert_eq!(&restored, &first);
        replay(&mut restored, 2 + cut as u64, &log[cut..]);
        prop_assert_eq!(&restored, &once);
        // The running total matches the stored exports.
        let endpoints: usize = once.all_exports().flat_map(|r| &r.export.slices).map(|s| s.endpoints.len()).sum();
        prop_assert_eq!(once.endpoints, endpoints);
    }

    #[test]
    fn random_bytes_are_refused_and_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = decode_batch(bytes.clone().into());
        let _ = decode_state(bytes.into());
    }
}

#[test]
fn operators_are_not_recorded_while_a_broker_would_ignore_them() {
    let add = [Command::AddOperator {
        name: "kim".parse().unwrap(),
    }];
    let refused = refuse(&add, 4).unwrap();
    assert!(
        matches!(&refused[..], [CommandResult::Refused { class: Class::Precondition, message }] if message.contains("operators needs brokers")),
        "{refused:?}"
    );
    assert_eq!(refuse(&add, FORMAT), None);
}
