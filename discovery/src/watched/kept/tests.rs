use tombolo_test_support::fixtures::{cluster, view};

use super::*;
use crate::stored_state::StoredState;

fn key(text: &str) -> ServiceKey {
    text.parse().unwrap()
}

fn shop() -> Namespace {
    "shop".parse().unwrap()
}

fn set(names: &[&str]) -> Clusters {
    names.iter().map(|name| cluster(name)).collect()
}

/// The state of the back-up: east and west are in one area, and far is in another.
fn backup() -> ClustersetState {
    let mut state = ClustersetState {
        incarnation: 1,
        revision: 10,
        ..ClustersetState::default()
    };
    state.trust.roots = vec![vec![1]];

    for (name, area) in [("east", "eu"), ("west", "eu"), ("far", "us")] {
        let mut member = view(name, &[]);
        member.labels.insert("area".to_owned(), area.to_owned());
        state.members.insert(cluster(name), member);
    }
    state
}

/// The state of an agent that has seen `change`, and then the restore of `backup`.
fn restored(backup: ClustersetState, change: impl FnOnce(&mut ClustersetState)) -> ClustersetState {
    let mut earlier = backup.clone();
    earlier.revision = 20;
    change(&mut earlier);

    let mut state = backup;
    state.incarnation = 5;
    state.last_restore.backup = Some(Version {
        incarnation: 1,
        revision: 10,
        local: 0,
    });
    state.kept = KeptRestrictions::after(&earlier, &state);
    state
}

fn settle(state: &mut ClustersetState, restriction: Restriction) {
    state.last_restore.settled.insert(restriction);
    state.kept = KeptRestrictions::after(state, state);
}

fn grant(state: &mut ClustersetState, service: &str, importers: &[&str]) {
    state
        .grants
        .by_export
        .insert((key(service), cluster("west")), set(importers));
}

fn importers(state: &ClustersetState, service: &str) -> Option<Clusters> {
    state.importers(&key(service), &cluster("west"))
}

#[test]
fn a_lost_grant_holds_until_an_operator_decides() {
    let mut wide = backup();
    grant(&mut wide, "shop/web", &["east", "far"]);

    for decision in [
        Restriction::Grant(key("shop/web"), cluster("west")),
        Restriction::ServiceGrant(key("shop/web")),
    ] {
        let mut state = restored(wide.clone(), |state| grant(state, "shop/web", &["east"]));
        assert_eq!(state.kept.missing_in(&state), ["the grant of shop/web in west"]);

        settle(&mut state, Restriction::Grant(key("shop/web"), cluster("east")));
        assert_eq!(importers(&state, "shop/web"), Some(set(&["east"])));
        assert!(!state.may_import(&key("shop/web"), &cluster("west"), &cluster("far")));

        settle(&mut state, decision);
        assert_eq!(importers(&state, "shop/web"), Some(set(&["east", "far"])));
    }
}

#[test]
fn a_lost_confinement_covers_new_exports_and_ends_without_lifting_a_grant() {
    let mut state = restored(backup(), |state| {
        state.grants.confined.insert(shop(), "area".to_owned());
        grant(state, "shop/derived", &["east"]);
        grant(state, "shop/closed", &[]);
    });
    let all =
        |state: &_| ["shop/derived", "shop/closed", "shop/new"].map(|service| importers(state, service));
    assert_eq!(all(&state), [set(&["east"]), set(&[]), set(&["east"])].map(Some));

    settle(&mut state, Restriction::Confinement(shop()));
    assert_eq!(all(&state), [None, Some(set(&[])), None]);
}

#[test]
fn a_confinement_keeps_the_labels_that_the_restore_has_lost() {
    let mut confined = backup();
    confined.grants.confined.insert(shop(), "area".to_owned());
    grant(&mut confined, "shop/web", &["east"]);

    let state = restored(confined, |state| {
        state.members.get_mut(&cluster("east")).unwrap().labels.clear();
        grant(state, "shop/web", &[]);
    });
    assert_eq!(importers(&state, "shop/web"), Some(set(&[])));
    assert_eq!(state.kept.missing_in(&state), ["the confinement of shop"]);
}

#[test]
fn reservations_and_removals_survive_the_caches_and_another_restore() {
    let mut trusting = backup();
    trusting.trust.foreign = BTreeMap::from([("partner.example".parse().unwrap(), vec![vec![2]])]).into();

    let state = restored(trusting.clone(), |state| {
        state.grants.reserved.insert(shop(), set(&["west"]));
        state.grants.confined.insert(shop(), "area".to_owned());
        grant(state, "pay/card", &[]);
        state.members.remove(&cluster("far"));
        state.trust.foreign = Default::default();
    });
    let stored = StoredState::encode(&cluster("west"), &state, 0);
    let earlier = stored.decode(&cluster("west")).unwrap().watched;
    assert_eq!(earlier.kept, state.kept);

    let mut again = trusting;
    again.incarnation = 9;
    again.kept = KeptRestrictions::after(&earlier, &again);
    assert_eq!(again.kept.missing_in(&again).len(), 5);
    assert!(again.kept.has_removed(&cluster("far")) && again.foreign_bundles().is_empty());

    let may_export =
        |state: &ClustersetState| ["east", "west", "far"].map(|id| state.may_export(&shop(), &cluster(id)));
    assert_eq!(may_export(&again), [false, true, false]);
    settle(&mut again, Restriction::Reservation(shop()));
    assert_eq!(may_export(&again), [true, true, false]);
}

#[test]
fn nothing_is_kept_if_the_backup_has_all_that_the_agent_knew() {
    let mut restricted = backup();
    restricted.grants.reserved.insert(shop(), set(&["west"]));
    restricted.grants.confined.insert(shop(), "area".to_owned());
    grant(&mut restricted, "pay/card", &[]);
    assert!(restored(restricted, |_| {}).kept.is_empty());

    let of_stopped_agent = restored(backup(), |state| {
        state.revision = 7;
        state.members.remove(&cluster("far"));
        grant(state, "shop/web", &[]);
    });
    assert!(of_stopped_agent.kept.is_empty());
}
