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

#[test]
fn gateways_ingresses_and_priorities_are_stored() {
    let describe = Command::OpenPublish {
        cluster: cluster("east"),
        held: 1,
        description: Description {
            network_gateways: vec!["10.244.0.7:7443".parse().unwrap()],
            ingresses: vec!["shop/public".parse().unwrap()],
            ..describe("net")
        },
    };
    let upsert = Command::Upsert {
        epoch: 1,
        export: Box::new(Export {
            priority: "1".parse().unwrap(),
            ..export("east", "shop/web", 1)
        }),
    };
    let mut log = Log::busy();

    for command in [describe, upsert] {
        let batch = Batch {
            unix_ms: NOW,
            commands: vec![command.clone()],
        };
        assert_eq!(decode_batch(encode_batch(&batch)).unwrap(), batch);

        log.done(command);
        assert_eq!(decode_state(encode_state(&log.state).into()).unwrap(), log.state);
    }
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
