use rand::SeedableRng;
use rand::rngs::StdRng;
use tombolo_clusterset::{ClusterId, ClusterView, Export, ExportRecord, Label, Lease, Locality};
use v1::watch_event::Event;

use super::*;
use crate::manifest::{ManifestFile, read};
use crate::vip::VipBook;
use crate::watched::ClustersetState;

const EXPORTED: &str = "apiVersion: v1\nkind: Service\nmetadata: {name: web, namespace: shop}\nspec: {ports: [{port: 80}]}\n---\napiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {name: web, namespace: shop}\n";

fn reconciler_with(restored: SavedState, now: u64) -> Reconciler {
    let site = ClusterSite {
        cluster: ClusterId::parse("here").unwrap(),
        locality: Locality::default(),
        network: Label::parse("net").unwrap(),
        data_dir: "unused".into(),
    };
    let trust = Trust {
        trust_domain: "own-aaaa2222".to_owned(),
        roots: vec![vec![1]],
        ..Trust::default()
    };
    let setup = Setup {
        site,
        gateways: Vec::new(),
        denied: BTreeSet::new(),
        own_trust: trust,
        addresses: VipBook::new(vec!["127.11.64.0/20".parse().unwrap()]).into(),
        local_first: true,
        has_health_path: false,
        platform: Platform::Machine,
    };
    Reconciler::new(setup, restored, now)
}

fn manifests(text: &str) -> Manifests {
    read(&[ManifestFile {
        name: "x".into(),
        content: Ok(text.as_bytes().to_vec()),
    }])
}

fn set_manifests(reconciler: &mut Reconciler, text: &str) {
    reconciler.set_manifests(manifests(text), 1, &mut StdRng::seed_from_u64(1));
}

fn progress(revision: u64, unix_ms: u64, fresh: bool) -> v1::WatchEvent {
    let event = Event::Progress(v1::WatchProgress {
        incarnation: 1,
        revision,
        fresh,
        unix_ms,
    });
    v1::WatchEvent { event: Some(event) }
}

fn cached_state() -> SavedState {
    let watched = ClustersetState {
        incarnation: 1,
        revision: 10,
        ..ClustersetState::default()
    };
    SavedState {
        watch: WatchState::restored(watched, 5),
        ..SavedState::default()
    }
}

#[test]
fn advertised_addresses_come_before_those_of_the_platform() {
    let address = |host: u8| vec![SocketAddr::from(([192, 0, 2, host], 7443))];
    let mut reconciler = reconciler_with(cached_state(), 1);

    reconciler.set_advertised(address(1));
    reconciler.set_gateways(OwnGateways {
        external: address(2),
        network: address(3),
        awaits_dns: true,
    });

    let gateways = reconciler.description().gateways;
    assert_eq!((gateways.external, gateways.network), (address(1), address(3)));
}

#[test]
fn a_name_that_has_never_resolved_keeps_the_published_gateways() {
    let published = vec![SocketAddr::from(([192, 0, 2, 1], 7443))];
    let own = ClusterView {
        id: ClusterId::parse("here").unwrap(),
        gateways: published.clone(),
        locality: Locality::default(),
        network: Label::parse("net").unwrap(),
        network_gateways: Vec::new(),
        ingresses: Vec::new(),
        lease: Lease::Alive,
        labels: Default::default(),
        steering: Default::default(),
        platform: None,
    };
    let watched = ClustersetState {
        members: [(own.id.clone(), own)].into(),
        ..ClustersetState::default()
    };
    let restored = SavedState {
        watch: WatchState::restored(watched, 5),
        ..SavedState::default()
    };
    let mut reconciler = reconciler_with(restored, 1);

    for (awaits_dns, expected) in [(true, published), (false, Vec::new())] {
        reconciler.set_gateways(OwnGateways {
            awaits_dns,
            ..OwnGateways::default()
        });
        assert_eq!(reconciler.description().gateways.external, expected);
    }
}

#[test]
fn a_dropped_root_is_not_taken_back() {
    let mut reconciler = reconciler_with(cached_state(), 1);
    let mut roots_after = |revision, roots: &[u8]| {
        let bundle = v1::TrustBundle {
            roots: roots.iter().map(|root| vec![*root].into()).collect(),
            ..Default::default()
        };
        let apply = v1::WatchApply::new(v1::entry::Entry::Trust(bundle), revision);
        let update = v1::WatchEvent {
            event: Some(Event::Apply(apply)),
        };

        for event in [update, progress(revision, 20, true)] {
            reconciler
                .handle_watch_event(event, |invalid| panic!("{invalid}"))
                .unwrap();
        }
        reconciler.watch().current().trust.roots.concat()
    };

    assert_eq!(roots_after(11, &[1, 2]), [1, 2]);
    assert_eq!(roots_after(12, &[2]), [2]);
    assert_eq!(roots_after(13, &[1, 2]), [2]);
    assert_eq!(roots_after(14, &[2, 3]), [2, 3]);
}

#[test]
fn nothing_is_published_before_the_manifests_are_read() {
    let mut reconciler = reconciler_with(cached_state(), 1);
    assert!(reconciler.step(1).is_none() && reconciler.publication().is_none());
    set_manifests(&mut reconciler, "");
    assert!(
        reconciler.publication().unwrap().is_empty(),
        "there are no exports"
    );
    assert!(reconciler.step(1).is_some());
    assert!(
        reconciler.step(1).is_none() && reconciler.publication().is_none(),
        "each change is returned once"
    );
}

#[test]
fn a_withdrawal_does_not_wait_for_the_disk() {
    let mut reconciler = reconciler_with(cached_state(), 1);
    set_manifests(&mut reconciler, EXPORTED);
    reconciler.identities_stored();
    reconciler.publication().unwrap();

    set_manifests(&mut reconciler, "");
    assert!(reconciler.identities_to_store().is_some());
    assert_eq!(
        Vec::from_iter(reconciler.publication().unwrap().into_values()),
        [None]
    );
}

#[test]
fn failed_writes_are_retried_before_the_data_is_used() {
    let mut reconciler = reconciler_with(cached_state(), 1);
    set_manifests(&mut reconciler, EXPORTED);
    assert!(reconciler.identities_to_store().is_some());
    assert!(reconciler.publication().unwrap().is_empty());
    reconciler.identities_stored();
    assert_eq!(reconciler.publication().unwrap().len(), 1);
    let step = reconciler.step(1).unwrap();
    assert!(step.store_vips.is_some());
    assert_eq!(reconciler.revoke_unstored_vips("disk full", 1), 1);
    let without = reconciler.step(1).unwrap();
    assert!(
        without.store_vips.is_none(),
        "the snapshot is served without new addresses"
    );
    let web = |step: &Step| step.snapshot.imports.values().next().unwrap().ips.clone();
    assert!(
        web(&without).is_empty(),
        "an address that is not stored is not used"
    );
    let [status] = &reconciler.import_statuses()[..] else {
        panic!("one import");
    };
    let condition = &status.conditions[0];
    assert_eq!(condition.status, "False");
    assert!(condition.message.contains("disk full"), "{condition:?}");
    reconciler.retry_store();
    let again = reconciler.step(1).unwrap();
    assert_eq!(again.store_vips, step.store_vips);
    reconciler.vips_stored();
    assert_eq!(
        reconciler.revoke_unstored_vips("disk full", 1),
        0,
        "a stored address is not revoked"
    );
    assert_eq!(web(&reconciler.step(1).unwrap()), web(&step));
    assert_eq!(again.snapshot.imports, step.snapshot.imports);
    assert!(again.snapshot.version > step.snapshot.version);
    assert_eq!(
        again.snapshot.trust_domain, "own-aaaa2222",
        "used until a broker sends a trust bundle"
    );
}

#[test]
fn import_without_an_address_gets_one_after_a_quarantine() {
    let mut reconciler = reconciler_with(cached_state(), 1);
    reconciler.addresses = VipBook::new(vec!["127.11.64.0/30".parse().unwrap()]).into();
    let set_manifests = |names: &[&str], reconciler: &mut Reconciler| {
        let all: Vec<String> = names
            .iter()
            .map(|name| EXPORTED.replace("name: web", &format!("name: {name}")))
            .collect();
        set_manifests(reconciler, &all.join("---\n"));
    };
    let with_address = |step: &Step| {
        let imports = step.snapshot.imports.iter();
        let with = imports.filter(|(_, import)| !import.ips.is_empty());
        with.map(|(key, _)| key.name.to_string()).collect::<Vec<_>>()
    };
    set_manifests(&["a", "b", "c"], &mut reconciler);
    let step = reconciler.step(1).unwrap();
    assert_eq!(
        (with_address(&step).len(), step.free_at),
        (2, None),
        "no address is in quarantine"
    );
    set_manifests(&["b", "c"], &mut reconciler);
    let step = reconciler.step(1_000).unwrap();
    assert_eq!(with_address(&step), ["b"]);
    let free_at = step.free_at.unwrap();
    assert_eq!(free_at, 601_000);
    assert!(reconciler.step(free_at).is_none());
    reconciler.retry_allocation();
    let step = reconciler.step(free_at).unwrap();
    assert_eq!(
        (with_address(&step), step.free_at),
        (vec!["b".to_owned(), "c".to_owned()], None)
    );
    reconciler.retry_allocation();
    assert!(
        reconciler.step(free_at).is_none(),
        "no import waits for an address"
    );
}

#[test]
fn snapshot_versions_increase_across_restarts_even_if_the_clock_goes_back() {
    let mut first = reconciler_with(cached_state(), 1_000);
    set_manifests(&mut first, EXPORTED);
    let before = first.step(1).unwrap().snapshot.version;
    let cached = crate::cache::decode(&ClusterId::parse("here").unwrap(), &first.cache()).unwrap();
    let restored = SavedState {
        watch: WatchState::restored(cached.watched, cached.confirmed_unix_ms),
        local: cached.local,
        ..SavedState::default()
    };
    let mut second = reconciler_with(restored, 3);
    set_manifests(&mut second, EXPORTED);
    assert!(second.step(1).unwrap().snapshot.version > before);
}

#[test]
fn confirmation_without_changes_makes_a_snapshot_only_periodically() {
    let mut reconciler = reconciler_with(cached_state(), 1);
    set_manifests(&mut reconciler, "");
    reconciler.step(1).unwrap();
    let mut confirm = |event| {
        reconciler.handle_watch_event(event, |_| {}).unwrap();
        reconciler
            .step(1)
            .map(|step| (step.snapshot.fresh, step.snapshot.confirmed_unix_ms))
    };
    assert_eq!(
        confirm(progress(10, 1_000, true)),
        Some((true, 1_000)),
        "fresh again"
    );
    assert_eq!(confirm(progress(10, 1_100, true)), None);
    assert_eq!(
        confirm(progress(11, 1_200, true)),
        None,
        "the log entry changes nothing here"
    );
    assert_eq!(
        confirm(progress(11, 1_000 + CONFIRMATION_INTERVAL_MS, true)),
        Some((true, 6_000))
    );
    assert_eq!(
        confirm(progress(11, 6_500, false)),
        Some((false, 6_000)),
        "a broker without a quorum does not confirm the state"
    );
    reconciler.watch_lost();
    assert!(reconciler.step(1).is_none(), "it was not fresh before");
}

#[test]
fn cluster_has_no_publisher_if_the_lease_is_gone() {
    let mut reconciler = reconciler_with(cached_state(), 1);
    let mut after = |lease: v1::Lease, revision, fresh| {
        let view = v1::ClusterView {
            id: "here".to_owned(),
            locality: Some(v1::Locality::default()),
            network: "net".to_owned(),
            lease: lease.into(),
            ..Default::default()
        };
        let member = v1::entry::Entry::Member(v1::Member {
            view: Some(view),
            ..Default::default()
        });
        let update = v1::WatchEvent {
            event: Some(Event::Apply(v1::WatchApply::new(member, revision))),
        };
        for event in [update, progress(revision, 20, fresh)] {
            reconciler
                .handle_watch_event(event, |invalid| panic!("{invalid}"))
                .unwrap();
        }
        reconciler.has_no_publisher()
    };
    assert!(!after(v1::Lease::Alive, 11, true));
    assert!(!after(v1::Lease::Lost, 12, false), "the state may be outdated");
    assert!(after(v1::Lease::Lost, 13, true));
    assert!(!after(v1::Lease::Alive, 15, true));
    assert!(
        after(v1::Lease::Unknown, 16, true),
        "leases are unknown after a restore from a backup"
    );
}

fn published(reconciler: &mut Reconciler) -> Arc<Export> {
    reconciler.identities_stored();
    let publication = reconciler.publication().expect("a publication");
    let [export] = &publication.into_values().collect::<Vec<_>>()[..] else {
        panic!("one export");
    };
    export.clone().expect("not withdrawn")
}

#[test]
fn refusal_is_reported_until_the_declaration_changes() {
    let annotated = |note: &str| format!("{EXPORTED}spec: {{exportedAnnotations: {{note: {note}}}}}\n");
    let message = |reconciler: &mut Reconciler| {
        reconciler.step(1).expect("a changed condition");
        let [status] = &reconciler.export_statuses()[..] else {
            panic!("one export");
        };
        let refused = status
            .conditions
            .iter()
            .find(|condition| condition.message == "too long");
        refused.map(|condition| condition.status.clone())
    };
    let refusal = || Some("too long".to_owned());
    let refused = Some("False".to_owned());

    let mut reconciler = reconciler_with(cached_state(), 1);
    set_manifests(&mut reconciler, &annotated("first"));
    let first = published(&mut reconciler);
    reconciler.record_broker_answer(&first, refusal());
    assert_eq!(message(&mut reconciler), refused);
    assert!(
        reconciler.publication().is_none(),
        "a refusal does not change what to publish"
    );
    reconciler.record_broker_answer(&first, None);
    assert_eq!(message(&mut reconciler), None, "the export was accepted later");

    reconciler.record_broker_answer(&first, refusal());
    set_manifests(&mut reconciler, &annotated("second"));
    assert_eq!(
        message(&mut reconciler),
        None,
        "the brokers have not answered the new declaration"
    );
    reconciler.record_broker_answer(&first, refusal());
    assert!(
        reconciler.step(1).is_none(),
        "a refusal of the old declaration is ignored"
    );
}

#[test]
fn accepted_version_of_a_refused_export_is_available_while_the_watch_is_fresh() {
    let mut reconciler = reconciler_with(cached_state(), 1);
    set_manifests(&mut reconciler, EXPORTED);
    let export = published(&mut reconciler);
    let record = ExportRecord {
        export: Export::clone(&export),
        admitted: 5,
        created_ms: 1,
    };
    let by_cluster = BTreeMap::from([(export.cluster.clone(), Arc::new(record))]);
    let watched = ClustersetState {
        incarnation: 1,
        revision: 10,
        records: BTreeMap::from([(export.key.clone(), by_cluster)]),
        ..ClustersetState::default()
    };
    reconciler.watch = WatchState::restored(watched, 5);
    let accepted =
        |reconciler: &Reconciler| reconciler.last_accepted_of_refused().cloned().collect::<Vec<_>>();
    reconciler
        .handle_watch_event(progress(10, 20, true), |_| {})
        .unwrap();
    assert_eq!(accepted(&reconciler), [], "nothing is refused");
    reconciler.record_broker_answer(&export, Some("too long".to_owned()));
    assert_eq!(accepted(&reconciler), [Export::clone(&export)]);
    reconciler.watch_lost();
    assert_eq!(accepted(&reconciler), [], "the state may be outdated");
}

#[test]
fn proven_clusters_are_kept_while_they_are_on_the_same_network() {
    let id = |name: &str| ClusterId::parse(name).unwrap();
    let view = |name: &str, network: &str| ClusterView {
        id: id(name),
        locality: Locality::default(),
        network: Label::parse(network).unwrap(),
        gateways: Vec::new(),
        network_gateways: Vec::new(),
        ingresses: Vec::new(),
        lease: Lease::Alive,
        labels: Default::default(),
        steering: Default::default(),
        platform: None,
    };
    let members = [view("near", "net"), view("moved", "wan")];
    let watched = ClustersetState {
        members: members.map(|view| (view.id.clone(), view)).into(),
        ..ClustersetState::default()
    };
    let restored = SavedState {
        watch: WatchState::restored(watched, 5),
        ..SavedState::default()
    };
    let mut reconciler = reconciler_with(restored, 1);
    reconciler.add_proven_clusters(["near", "moved", "gone"].map(id).into());
    assert_eq!(reconciler.proven, [id("near")].into());
}

#[test]
fn a_changed_policy_replaces_only_itself() {
    const POLICY: &str = "apiVersion: mesh.tombolo.io/v1alpha1\nkind: TrafficPolicy\nmetadata: {name: NAME, namespace: shop}\nspec: {targetRefs: [{name: web}], timeouts: {request: 5s}}\n";
    let policy = |name: &str, seconds: &str| {
        let text = POLICY.replace("NAME", name).replace("5s", seconds);
        let manifests = manifests(&text);
        assert_eq!(manifests.errors, []);
        manifests.policies.into_iter().next().unwrap()
    };
    let mut reconciler = reconciler_with(cached_state(), 1);
    set_manifests(&mut reconciler, &POLICY.replace("NAME", "a"));
    let before = reconciler.step(1).unwrap().snapshot.policies;
    let mut apply = |change| {
        reconciler.apply_changes(vec![change], 1, &mut StdRng::seed_from_u64(1));
        reconciler.step(1).map(|step| step.snapshot.policies)
    };
    let (name, same) = policy("a", "5s");
    assert!(apply(Change::Policy(name.clone(), Some(Box::new(same)))).is_none());
    let (other, added) = policy("b", "5s");
    let after = apply(Change::Policy(other.clone(), Some(Box::new(added)))).unwrap();
    let key = name.to_string();
    assert!(Arc::ptr_eq(&before[&key], &after[&key]));
    assert_eq!(after.len(), 2);
    let (_, edited) = policy("a", "7s");
    let after = apply(Change::Policy(name.clone(), Some(Box::new(edited)))).unwrap();
    assert!(after[&key].document.contains("7s"));
    let after = apply(Change::Policy(name, None)).unwrap();
    assert_eq!(after.keys().collect::<Vec<_>>(), [&other.to_string()]);
}

#[test]
fn the_label_of_istio_names_a_gateway_only_while_it_exists() {
    const ENTRY: &str = "{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: a, labels: {LABEL: exit}}, \
                         spec: {hosts: [a.example], ports: [{number: 80}]}}";
    let gateway = "{apiVersion: v1, kind: Service, metadata: {name: exit-tombolo-egress}, spec: {ports: [{port: 15008}]}}";
    let (key, service) = manifests(gateway).services.pop_first().unwrap();
    for (label, needs_gateway) in [
        ("istio.io/use-waypoint", true),
        ("tombolo.io/egress-gateway", false),
    ] {
        let mut reconciler = reconciler_with(cached_state(), 1);
        set_manifests(&mut reconciler, &ENTRY.replace("LABEL", label));
        for exists in [false, true, false] {
            let change = Change::Service(key.clone(), exists.then(|| service.clone().into()));
            reconciler.apply_changes(vec![change], 1, &mut StdRng::seed_from_u64(1));
            let policies = reconciler.step(1).unwrap().snapshot.policies;
            let is_named = policies["ServiceEntry/default/a"]
                .document
                .contains("default/exit");
            assert_eq!(is_named, exists || !needs_gateway, "{label} {exists}");
        }
    }
}

#[test]
fn the_limit_for_remote_calls_reaches_the_snapshot_and_not_the_brokers() {
    let mut reconciler = reconciler_with(cached_state(), 1);
    set_manifests(&mut reconciler, EXPORTED);
    let key = ServiceKey::parse("shop/web").unwrap();
    let published = Arc::clone(&reconciler.exports.exports[&key]);

    for (value, limit, reason) in [
        ("'8'", "8", "Valid"),
        ("0.5", "0.5", "Valid"),
        ("many", "unlimited", "InvalidAnnotation"),
        ("few", "unlimited", "InvalidAnnotation"),
        ("unlimited", "unlimited", "Valid"),
    ] {
        let annotated =
            format!("ServiceExport\nmetadata: {{annotations: {{tombolo.io/remote-calls-per-pod: {value}}}, ");
        set_manifests(
            &mut reconciler,
            &EXPORTED.replace("ServiceExport\nmetadata: {", &annotated),
        );
        let step = reconciler.step(1).expect("the edit is a change");

        assert_eq!(step.snapshot.exports[&key].remote_calls.to_string(), limit);
        assert_eq!(reconciler.exports.exports[&key], published);

        let valid = &reconciler.export_states[&key].conditions[0];
        assert_eq!((valid.status.as_str(), valid.reason.as_str()), ("True", reason));
        assert_eq!(valid.message.contains(value), reason != "Valid", "{valid:?}");
    }
}

#[test]
fn a_priority_counts_only_once_the_brokers_have_stored_it() {
    let annotations = "tombolo.io/priority: 1, tombolo.io/scale: hpa/web, tombolo.io/replicas: 1-9";
    let annotated = EXPORTED.replace(
        "ServiceExport\nmetadata: {",
        &format!("ServiceExport\nmetadata: {{uid: u, creationTimestamp: 1970-01-01T00:00:02Z, annotations: {{{annotations}}}, "),
    );
    let key = ServiceKey::parse("shop/web").unwrap();
    let mut first = reconciler_with(cached_state(), 1);
    set_manifests(&mut first, &annotated);

    for stored in ["0", "1"] {
        let priority = stored.parse().unwrap();
        let record = ExportRecord {
            export: Export {
                priority,
                ..Export::clone(&first.exports.exports[&key])
            },
            admitted: 1,
            created_ms: 1,
        };
        let mut watched = cached_state().watch.current().clone();
        let records = watched.records.entry(key.clone()).or_default();
        records.insert(record.export.cluster.clone(), Arc::new(record));
        let restored = SavedState {
            watch: WatchState::restored(watched, 5),
            ..SavedState::default()
        };
        let mut reconciler = reconciler_with(restored, 1);
        set_manifests(&mut reconciler, &annotated);

        reconciler
            .handle_watch_event(progress(10, 6, true), drop)
            .unwrap();

        assert_eq!(reconciler.scaled_services()[&key].own.priority, priority);
        let snapshot = reconciler.step(7).unwrap().snapshot;
        assert_eq!(snapshot.imports[&key].clusters["here"].priority, priority);
    }
}
