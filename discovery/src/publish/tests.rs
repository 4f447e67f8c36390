use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::{ClusterId, EndpointSlice, LossPolicy, ServiceSpec, ServiceType};

use super::*;

fn key(name: &str) -> ServiceKey {
    ServiceKey::parse(&format!("shop/{name}")).unwrap()
}

/// Exports by name and UID.
fn wanted(exports: &[(&str, &str)]) -> BTreeMap<ServiceKey, Arc<Export>> {
    let spec = ServiceSpec {
        service_type: ServiceType::Headless,
        ports: Vec::new(),
        ip_families: Vec::new(),
        session_affinity: tombolo_clusterset::model::export::SessionAffinity::None,
        session_affinity_timeout_seconds: None,
        internal_traffic_policy: String::new(),
        traffic_distribution: String::new(),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
    };
    let export = |(name, uid): &(&str, &str)| Export {
        key: key(name),
        cluster: ClusterId::parse("here").unwrap(),
        uid: (*uid).to_owned(),
        claimed_created_ms: 0,
        spec: spec.clone(),
        loss_policy: LossPolicy::Degrade,
        priority: Default::default(),
        slices: Vec::new(),
        capacity: None,
    };
    exports
        .iter()
        .map(|named| (key(named.0), Arc::new(export(named))))
        .collect()
}

/// Changes the wanted exports to exactly `exports`.
fn set_wanted(publisher: &mut Publisher, exports: &[(&str, &str)]) {
    let wanted = wanted(exports);
    let gone: Vec<ServiceKey> = publisher
        .wanted
        .keys()
        .filter(|key| !wanted.contains_key(*key))
        .cloned()
        .collect();
    for (key, export) in wanted {
        publisher.set_wanted(key, Some(export));
    }
    for key in gone {
        publisher.set_wanted(key, None);
    }
}

/// The pending messages of the publisher in short form.
fn messages(publisher: &mut Publisher) -> Vec<String> {
    std::iter::from_fn(|| publisher.next_message())
        .map(|message| match message.request.unwrap() {
            Request::Init(_) => "init".to_owned(),
            Request::Upsert(upsert) => {
                let export = upsert.export.unwrap();
                format!(
                    "{} upsert {} {}",
                    upsert.sequence,
                    export.key.unwrap().name,
                    export.uid
                )
            }
            Request::Delete(delete) => format!("{} delete {}", delete.sequence, delete.key.unwrap().name),
            Request::InitDone(done) => format!("{} init-done", done.sequence),
            other => panic!("{other:?}"),
        })
        .collect()
}

fn grant() -> Grant {
    Grant {
        epoch: 7,
        lease_term_ms: 10_000,
        incarnation: 1,
    }
}

fn opened(exports: &[(&str, &str)]) -> Publisher {
    let mut publisher = Publisher::default();
    set_wanted(&mut publisher, exports);
    publisher.open();
    assert_eq!(messages(&mut publisher), [""; 0], "nothing before the grant");
    publisher.granted(grant());
    publisher
}

#[test]
fn full_state_is_followed_by_deltas() {
    let mut publisher = opened(&[("a", "1"), ("b", "1")]);
    assert_eq!(
        messages(&mut publisher),
        ["init", "1 upsert a 1", "2 upsert b 1", "3 init-done"]
    );
    assert!(!publisher.is_settled());
    for sequence in 1..=3 {
        publisher.accepted(sequence, 40 + sequence);
    }
    assert!(publisher.is_settled());
    assert_eq!(publisher.accepted_at(&key("b")), Some(42));
    set_wanted(&mut publisher, &[("b", "1"), ("a", "2"), ("c", "1")]);
    assert_eq!(publisher.accepted_at(&key("a")), None);
    set_wanted(&mut publisher, &[("a", "2"), ("c", "1")]);
    assert_eq!(
        messages(&mut publisher),
        ["4 upsert a 2", "5 upsert c 1", "6 delete b"]
    );
    set_wanted(&mut publisher, &[("a", "2"), ("c", "1")]);
    assert_eq!(messages(&mut publisher), [""; 0], "nothing changed");
}

#[test]
fn new_stream_keeps_the_epoch_and_sends_the_full_state() {
    let mut publisher = opened(&[("a", "1")]);
    assert_eq!(messages(&mut publisher).len(), 3);
    publisher.lost();
    set_wanted(&mut publisher, &[("b", "1")]);
    assert_eq!(messages(&mut publisher), [""; 0]);
    assert_eq!(publisher.epoch(), 7);
    publisher.open();
    publisher.granted(grant());
    assert_eq!(
        messages(&mut publisher),
        ["init", "1 upsert b 1", "2 init-done"],
        "the full state withdraws what it does not contain"
    );
    publisher.accepted(1, 9);
    assert_eq!(publisher.accepted_at(&key("b")), Some(9));
    publisher.forget_epoch();
    assert_eq!(publisher.epoch(), 0);
}

#[test]
fn refused_export_is_not_sent_again_until_it_changes() {
    let mut publisher = opened(&[("a", "1"), ("b", "1")]);
    messages(&mut publisher);
    let refused = publisher.rejected(1);
    assert_eq!(refused.map(|export| export.key.clone()), Some(key("a")));
    publisher.accepted(2, 5);
    assert_eq!(publisher.accepted_at(&key("a")), None);
    assert_eq!(messages(&mut publisher), [""; 0]);
    set_wanted(&mut publisher, &[("a", "2"), ("b", "1")]);
    assert_eq!(
        messages(&mut publisher),
        ["4 upsert a 2"],
        "a changed export is sent"
    );
    assert_eq!(
        publisher.accepted(4, 6),
        None,
        "this export was not refused before"
    );
    assert_eq!(publisher.rejected(99), None);
}

/// An export of `a` with the annotation `note` and a number of slices. The slices represent endpoints.
fn annotated(uid: &str, note: &str, slices: usize) -> Arc<Export> {
    let mut export = Export::clone(&wanted(&[("a", uid)])[&key("a")]);
    export.spec.annotations = BTreeMap::from([("note".to_owned(), note.to_owned())]);
    let slice = |number| EndpointSlice {
        name: format!("a-{number}"),
        family: IpFamily::V4,
        ports: Vec::new(),
        endpoints: Vec::new(),
    };
    export.slices = (0..slices).map(slice).collect();
    Arc::new(export)
}

/// The pending messages about `a`: sequence, annotation and number of slices.
fn notes(publisher: &mut Publisher) -> Vec<(u64, String, usize)> {
    std::iter::from_fn(|| publisher.next_message())
        .filter_map(|message| match message.request.unwrap() {
            Request::Upsert(upsert) => {
                let export = Export::try_from(&upsert.export.unwrap()).unwrap();
                Some((
                    upsert.sequence,
                    export.spec.annotations["note"].clone(),
                    export.slices.len(),
                ))
            }
            Request::Delete(delete) => Some((delete.sequence, "deleted".to_owned(), 0)),
            _ => None,
        })
        .collect()
}

fn one(sequence: u64, note: &str, slices: usize) -> Vec<(u64, String, usize)> {
    vec![(sequence, note.to_owned(), slices)]
}

/// The brokers have accepted "first" with one slice and refused "second". The next sequence is 5.
fn refused() -> Publisher {
    let mut publisher = opened(&[]);
    messages(&mut publisher);
    publisher.set_wanted(key("a"), Some(annotated("1", "first", 1)));
    assert_eq!(notes(&mut publisher), one(2, "first", 1));
    publisher.accepted(2, 10);
    publisher.set_wanted(key("a"), Some(annotated("1", "second", 1)));
    assert_eq!(notes(&mut publisher), one(3, "second", 1));
    assert_eq!(publisher.rejected(3), Some(annotated("1", "second", 1)));
    assert_eq!(
        notes(&mut publisher),
        one(4, "first", 1),
        "the last accepted declaration is the fallback"
    );
    assert_eq!(publisher.accepted(4, 11), None);
    assert_eq!(notes(&mut publisher), [], "nothing else is sent");
    publisher
}

#[test]
fn endpoints_are_updated_while_a_new_declaration_is_refused() {
    let mut publisher = refused();
    publisher.set_wanted(key("a"), Some(annotated("1", "second", 2)));
    assert_eq!(notes(&mut publisher), one(5, "first", 2));
    assert_eq!(
        publisher.accepted(5, 12),
        None,
        "the declaration is still refused"
    );
    assert_eq!(publisher.accepted_at(&key("a")), None);

    publisher.retry_refused();
    assert_eq!(notes(&mut publisher), one(6, "second", 2));
    assert!(publisher.rejected(6).is_some());
    assert_eq!(notes(&mut publisher), one(7, "first", 2));
    publisher.accepted(7, 13);

    publisher.retry_refused();
    assert_eq!(notes(&mut publisher), one(8, "second", 2));
    assert_eq!(
        publisher.accepted(8, 14),
        Some(annotated("1", "second", 2)),
        "no longer refused"
    );
    assert_eq!(notes(&mut publisher), []);

    publisher.set_wanted(key("a"), Some(annotated("1", "third", 2)));
    assert_eq!(notes(&mut publisher), one(9, "third", 2));
}

#[test]
fn refused_fallback_is_not_sent_again() {
    let mut publisher = refused();
    publisher.set_wanted(key("a"), Some(annotated("1", "second", 9)));
    assert_eq!(notes(&mut publisher), one(5, "first", 9));
    assert_eq!(
        publisher.rejected(5),
        None,
        "the refusal of a fallback is not reported"
    );
    assert_eq!(notes(&mut publisher), []);
    publisher.set_wanted(key("a"), Some(annotated("1", "second", 3)));
    assert_eq!(notes(&mut publisher), one(6, "first", 3));
    publisher.set_wanted(key("a"), Some(annotated("1", "third", 3)));
    assert_eq!(notes(&mut publisher), one(7, "third", 3));
}

#[test]
fn refusal_for_too_many_endpoints_ends_when_there_are_fewer() {
    let mut publisher = opened(&[]);
    messages(&mut publisher);
    publisher.set_wanted(key("a"), Some(annotated("1", "same", 1)));
    notes(&mut publisher);
    publisher.accepted(2, 10);
    publisher.set_wanted(key("a"), Some(annotated("1", "same", 9)));
    assert_eq!(notes(&mut publisher), one(3, "same", 9));
    assert!(publisher.rejected(3).is_some());
    assert_eq!(notes(&mut publisher), []);
    publisher.set_wanted(key("a"), Some(annotated("1", "same", 2)));
    assert_eq!(notes(&mut publisher), one(4, "same", 2));
    assert_eq!(
        publisher.accepted(4, 11),
        Some(annotated("1", "same", 2)),
        "no longer refused"
    );
    assert_eq!(notes(&mut publisher), []);
}

#[test]
fn old_export_is_withdrawn_if_its_replacement_is_refused() {
    let mut publisher = refused();
    publisher.set_wanted(key("a"), Some(annotated("2", "new", 1)));
    assert_eq!(notes(&mut publisher), one(5, "new", 1));
    assert!(publisher.rejected(5).is_some());
    assert_eq!(notes(&mut publisher), one(6, "deleted", 0));
    assert!(
        !publisher.restore_last_accepted(&annotated("1", "first", 1)),
        "the watch still has the withdrawn export"
    );
    publisher.accepted(6, 13);
    assert_eq!(notes(&mut publisher), []);
}

#[test]
fn restarted_agent_restores_the_fallback_from_the_watch() {
    let mut publisher = opened(&[]);
    messages(&mut publisher);
    let accepted = annotated("1", "first", 1);
    publisher.set_wanted(key("a"), Some(annotated("1", "second", 2)));
    assert!(!publisher.restore_last_accepted(&accepted), "nothing is refused");
    assert_eq!(notes(&mut publisher), one(2, "second", 2));
    assert!(publisher.rejected(2).is_some());
    assert_eq!(notes(&mut publisher), []);
    assert!(publisher.restore_last_accepted(&accepted));
    assert_eq!(notes(&mut publisher), one(3, "first", 2));
    publisher.accepted(3, 11);
    assert!(
        !publisher.restore_last_accepted(&accepted),
        "a newer accepted version is not replaced"
    );
    assert_eq!(notes(&mut publisher), []);
}

#[test]
fn reply_to_an_older_version_does_not_count() {
    let mut publisher = opened(&[("a", "1")]);
    messages(&mut publisher);
    set_wanted(&mut publisher, &[("a", "2")]);
    publisher.accepted(1, 5);
    assert_eq!(publisher.accepted_at(&key("a")), None);
    assert_eq!(messages(&mut publisher), ["3 upsert a 2"]);
    publisher.accepted(3, 6);
    assert_eq!(publisher.accepted_at(&key("a")), Some(6));
}

#[test]
fn number_of_unacknowledged_changes_is_limited() {
    let names: Vec<String> = (0..MAX_IN_FLIGHT + 10)
        .map(|number| format!("s{number}"))
        .collect();
    let exports: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "1")).collect();
    let mut publisher = opened(&exports);
    assert_eq!(messages(&mut publisher).len(), 1 + MAX_IN_FLIGHT);
    assert_eq!(publisher.in_flight(), MAX_IN_FLIGHT);
    publisher.accepted(1, 1);
    assert_eq!(messages(&mut publisher).len(), 1);
}
