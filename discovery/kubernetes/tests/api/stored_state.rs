//! The stored state of the clusterset, and replicas that start without a broker.

use rand::{RngExt, SeedableRng};
use tombolo_bed::Options;
use tombolo_discovery::shell::platform::StateStore;
use tombolo_discovery::stored_state::{StateVersion, StoredState};
use tombolo_kubernetes::api::well_known::STATE_CONFIG_MAP;
use tombolo_kubernetes::shell::state_store::StateMaps;

use super::Stage;
use super::member::{Member, SYSTEM, client};
use super::objects::key;
use super::replica::Replica;

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn a_replica_without_a_broker_replaces_no_better_one() {
    let mut stage = Stage::set(Options::default());
    let Stage {
        east,
        far,
        replica,
        clusterset,
    } = &mut stage;
    let maps = StateMaps::new(
        east.runtime.block_on(client(east.account.clone())).unwrap(),
        &SYSTEM.parse().unwrap(),
    );
    let load = |east: &Member| east.runtime.block_on(maps.load()).unwrap();
    let deaf = |pod: &str| -> Replica {
        let mut deaf = east.stopped_replica(pod);
        deaf.deaf_to = Some(clusterset.broker);
        deaf.start_agent();
        deaf
    };
    far.export("shop/web", 80, &["10.2.0.1"]);
    east.until("the import", &true, |east| east.import("shop/web").is_some());

    // Without its brokers, a leader stores the state at once.
    replica.stop_agent();
    replica.deaf_to = Some(clusterset.broker);
    replica.start_agent();
    east.until("the stored export", &true, |east| {
        let state = load(east).map(|stored| stored.decode(&"east".parse().unwrap()).unwrap());
        state.is_some_and(|state| state.watched.records.contains_key(&key("shop/web")))
    });
    replica.stop_agent();
    let mut informed = deaf("tombolo-2");
    east.until("readiness with a stored state", &true, |_| {
        informed.readiness().contains("200 OK")
    });
    let snapshots = informed.snapshots(clusterset);
    east.until("the stored import", &Some((true, false)), |_| {
        snapshots
            .current()
            .map(|snapshot| (snapshot.imports.contains_key(&key("shop/web")), snapshot.fresh))
    });
    informed.stop_agent();

    east.delete("v1", "ConfigMap", Some(SYSTEM), STATE_CONFIG_MAP);
    let mut empty = deaf("tombolo-3");
    east.until("the reason to wait", &true, |_| {
        empty.readiness().contains("no state is stored")
    });
    east.pod(replica, false);
    east.until("readiness as the only pod", &true, |_| {
        empty.readiness().contains("200 OK")
    });
    assert!(
        east.import("shop/web").is_some(),
        "an agent without a state deletes no import"
    );
    empty.stop_agent();

    writes_in_parts(east, &maps);
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn a_follower_stores_an_eviction_that_the_leader_has_missed() {
    let mut stage = Stage::set(Options::default());
    let Stage {
        east,
        far,
        replica: leader,
        clusterset,
    } = &mut stage;
    let maps = StateMaps::new(
        east.runtime.block_on(client(east.account.clone())).unwrap(),
        &SYSTEM.parse().unwrap(),
    );
    let stored = |east: &Member| {
        let stored = east.runtime.block_on(maps.load()).unwrap()?;
        let state = stored.decode(&"east".parse().unwrap()).unwrap().watched;
        Some((state.members.len(), state.records.len()))
    };
    far.export("shop/web", 80, &["10.2.0.1"]);
    east.until("the import", &true, |east| east.import("shop/web").is_some());
    leader.stop_agent();
    leader.deaf_to = Some(clusterset.broker);
    leader.start_agent();
    east.until("both members and the export", &Some((2, 1)), stored);
    let _follower = east.replica("tombolo-2");

    clusterset.evict("far");

    east.until("the stored eviction", &Some((1, 0)), stored);
    assert_eq!(east.leader(), leader.pod, "the lease was not handed over first");
}

/// Random exports cannot be compressed, so each 900 KiB need a ConfigMap.
fn writes_in_parts(east: &Member, maps: &StateMaps) {
    let state = |revision: u8, bytes: usize| {
        let mut exports = vec![0; bytes];
        rand::rngs::StdRng::seed_from_u64(revision.into()).fill(&mut exports[..]);
        StoredState {
            version: StateVersion {
                trust_domain: "demo".to_owned(),
                incarnation: 1,
                revision: revision.into(),
            },
            members: vec![revision],
            exports,
        }
    };
    let store = |state: &StoredState| east.runtime.block_on(maps.store(state.clone()));
    let holds =
        |expected: &StoredState| east.runtime.block_on(maps.load()).unwrap().as_ref() == Some(expected);
    let large = state(5, 2 << 20);
    let small = state(6, 100);
    for state in [&large, &small] {
        store(state).unwrap();
        assert!(holds(state));
    }
    store(&large).unwrap();
    assert!(holds(&small), "an older state replaces no newer one");

    let too_large = state(7, 8 << 20);
    assert!(store(&too_large).unwrap_err().contains("the limit is"));
    let halfway = StoredState {
        exports: small.exports,
        ..too_large
    };
    assert!(
        holds(&halfway),
        "a write that stops has stored the members, and keeps the earlier exports"
    );
}
