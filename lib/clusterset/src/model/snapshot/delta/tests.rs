use super::*;
use crate::fixtures::{World, endpoint, id, key, slice, spec};
use crate::model::lease::Lease;
use crate::model::snapshot::Interest;
use proptest::prelude::*;

/// Snapshots of one cluster whose entries are partly equal, different or missing.
fn any_snapshot() -> impl Strategy<Value = Snapshot> {
    let entries = || prop::collection::btree_map(0..6u8, 0..3u8, 0..6);
    let maps = (entries(), entries(), entries(), entries(), entries());
    (maps, 0..3u8, any::<(u64, bool, u64)>()).prop_map(
        |((clusters, imports, exports, services, policies), root, (revision, fresh, confirmed_unix_ms))| {
            let mut snapshot = Snapshot::empty(id("home"));
            snapshot.version.revision = revision;
            snapshot.fresh = fresh;
            snapshot.confirmed_unix_ms = confirmed_unix_ms;
            snapshot.roots = vec![vec![root]];
            snapshot.denied = vec![[root; 32]];
            snapshot.trust_domain = "set-1a2b".to_owned();
            for (n, variant) in clusters {
                let mut world = World::new().member(&format!("c{n}"), "eu");
                world = world.lease(
                    &format!("c{n}"),
                    [Lease::Alive, Lease::Lost, Lease::Unknown][usize::from(variant)],
                );
                snapshot.clusters.append(&mut world.snapshot.clusters);
            }
            for (n, variant) in imports {
                let key = key(&format!("ns{}/s{n}", n % 2));
                let mut import = World::new()
                    .serves("home", vec![endpoint(&format!("10.0.0.{variant}"), "")])
                    .import;
                import.key = key.clone();
                snapshot.imports.insert(key, Arc::new(import));
            }
            for (n, variant) in exports {
                let key = key(&format!("ns{}/s{n}", n % 2));
                let slices = vec![slice(&[("http", u16::from(variant) + 1)], Vec::new())];
                let export = LocalExport {
                    key: key.clone(),
                    spec: spec(&[("http", 80)]),
                    slices,
                    granted: None,
                    remote_calls: Default::default(),
                };
                snapshot.exports.insert(key, Arc::new(export));
            }
            for (n, variant) in services {
                let key = key(&format!("ns{}/s{n}", n % 2));
                let mut service = World::new()
                    .serves("home", vec![endpoint(&format!("10.1.0.{variant}"), "")])
                    .import;
                service.key = key.clone();
                snapshot.services.insert(key, Arc::new(service));
            }
            for (n, variant) in policies {
                let policy = crate::model::snapshot::PolicyObject {
                    created_ms: variant.into(),
                    document: String::new(),
                };
                snapshot
                    .policies
                    .insert(format!("HTTPRoute/shop/{n}"), Arc::new(policy));
            }
            snapshot
        },
    )
}

/// Tests a map with several nodes, because shared nodes are skipped.
#[test]
fn single_change_in_a_large_map_is_found() {
    let before: SharedMap<u32, u32> = (0..1_000_u32).map(|key| (key, Arc::new(0_u32))).collect();
    for key in 0..1_000_u32 {
        let mut after = before.clone();
        after.insert(key, Arc::new(1));
        assert_eq!(
            changed_entries(&before, &after),
            [Change::Upsert(key, Arc::new(1))]
        );
        after.remove(&key);
        assert_eq!(changed_entries(&before, &after), [Change::Remove(key)]);
        assert_eq!(
            changed_entries(&after, &before),
            [Change::Upsert(key, Arc::new(0))]
        );
    }
}

proptest! {
    #[test]
    fn diff_then_apply_is_identity(old in any_snapshot(), new in any_snapshot()) {
        prop_assert_eq!(apply(&old, diff(&old, &new)), Ok(new));
    }

    #[test]
    fn delta_has_only_changed_entries(old in any_snapshot(), new in any_snapshot()) {
        prop_assert!(diff(&old, &old).is_empty());
        let delta = diff(&old, &new);
        for change in &delta.imports {
            match change {
                Change::Upsert(key, import) => prop_assert_ne!(old.imports.get(key), Some(import)),
                Change::Remove(key) => prop_assert!(old.imports.contains_key(key) && !new.imports.contains_key(key)),
            }
        }
        prop_assert_eq!(delta.trust.is_some(), old.roots != new.roots);
    }
}

#[test]
fn unchanged_entries_stay_shared() {
    let old = World::new().serves("home", Vec::new()).whole();
    let mut new = old.clone();
    new.version.local = 1;
    new.fresh = false;
    let applied = apply(&old, diff(&old, &new)).expect("fits");
    assert!(Arc::ptr_eq(
        &old.imports[&key("shop/checkout")],
        &applied.imports[&key("shop/checkout")]
    ));
}

#[test]
fn delta_is_rejected_for_another_version_or_cluster() {
    let old = World::new().whole();
    let mut new = old.clone();
    new.version.revision = 7;
    let delta = diff(&old, &new);
    assert!(apply(&new, delta.clone()).is_err());
    let mut other = old.clone();
    other.cluster = id("other");
    let error = apply(&other, delta).expect_err("another cluster's view");
    assert!(
        error.to_string().ends_with("request the full snapshot"),
        "{error}"
    );
}

#[test]
fn interest_covers_namespaces_and_single_services() {
    let check = |namespaces: &[&str], services: &[&str], service: &str, covered: bool| {
        let namespaces = namespaces.iter().map(|text| text.parse().expect("a namespace"));
        let interest = Interest {
            namespaces: namespaces.collect(),
            services: services.iter().map(|text| key(text)).collect(),
            policies: false,
            cluster_services: false,
            listeners: Default::default(),
        };
        assert_eq!(interest.covers(&key(service)), covered, "{interest:?} {service}");
    };
    check(&[], &[], "shop/checkout", true);
    check(&["shop"], &[], "shop/checkout", true);
    check(&["shop"], &[], "pay/card", false);
    check(&["shop"], &["pay/card"], "pay/card", true);
    check(&[], &["pay/card"], "pay/cash", false);
}
