//! Publishing and watching.

use prost::Message;
use tombolo_broker::Profile;
use tombolo_broker::limits::{DRILL_REPORT_MAX_BYTES, EXPORT_MAX_BYTES, LOG_BYTES};
use tombolo_wire::v1;
use tombolo_wire::v1::entry::Entry;
use tombolo_wire::v1::publish_reply::Reply;
use tombolo_wire::v1::publish_request::Request;
use tombolo_wire::v1::sync_client::SyncClient;
use tombolo_wire::v1::watch_event::Event;
use tonic::Code;

use crate::harness::{Agent, Watch, entry_of, eventually, join, single, single_of};

fn export_of(event: &Event) -> Option<(v1::ExportRecord, u64)> {
    match (entry_of(event)?, event) {
        (Entry::Export(record), Event::Apply(apply)) => Some((record, apply.revision)),
        _ => None,
    }
}

async fn init_done(watch: &mut Watch) -> v1::WatchProgress {
    let done = |event: &Event| match event {
        Event::InitDone(progress) => Some(*progress),
        _ => None,
    };
    watch.until(done).await
}

async fn full_state(
    agent: &Agent,
    api: std::net::SocketAddr,
    services: &[&str],
) -> crate::harness::Publisher {
    let mut publisher = agent.publish(api, 0).await.unwrap();
    publisher.send(Request::Init(v1::PublishInit {})).await;
    for (sequence, service) in (1..).zip(services) {
        let reply = publisher
            .upsert(sequence, agent.export(service, 2))
            .await
            .unwrap();
        assert!(
            matches!(reply, Reply::Accepted(accepted) if accepted.sequence == sequence),
            "{reply:?}"
        );
    }
    let sequence = services.len() as u64 + 1;
    publisher
        .send(Request::InitDone(v1::PublishInitDone { sequence }))
        .await;
    assert!(matches!(publisher.next().await.unwrap(), Reply::Accepted(_)));
    publisher
}

#[tokio::test]
async fn a_watcher_sees_published_exports_and_resumes_after_a_reconnect() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let east = group.operator.join(api, "east").await;
    let mut publisher = full_state(&west, api, &["shop/cart", "shop/checkout"]).await;
    assert_eq!(publisher.granted.epoch, 1);

    let mut watch = east.watch(api, 0, 0).await.unwrap();
    assert!(matches!(watch.next().await.unwrap(), Event::Init(_)));
    let mut seen = Vec::new();
    let done = loop {
        match watch.next().await.unwrap() {
            Event::InitDone(progress) => break progress,
            event => seen.extend(export_of(&event).map(|(record, _)| record)),
        }
    };
    assert_eq!(seen.len(), 2);
    assert!(done.fresh);
    assert!(
        seen.iter()
            .all(|record| record.admitted > 0 && record.created_ms == 1)
    );
    drop(watch);

    // Make one change and one deletion without a watcher.
    publisher.upsert(10, west.export("shop/cart", 3)).await.unwrap();
    let key = west.export("shop/checkout", 1).key;
    publisher
        .send(Request::Delete(v1::PublishDelete { sequence: 11, key }))
        .await;
    let Reply::Accepted(accepted) = publisher.next().await.unwrap() else {
        panic!("not accepted")
    };
    assert_eq!(accepted.sequence, 11);

    let mut watch = east.watch(api, done.incarnation, done.revision).await.unwrap();
    let first = watch.next().await.unwrap();
    assert!(
        matches!(first, Event::Apply(_)),
        "the watch resumes without the full state"
    );
    let (record, _) = watch.until(export_of).await;
    assert_eq!(record.export.unwrap().slices[0].endpoints.len(), 3);
    let deleted = watch.until(|event| match event {
        Event::Delete(delete) => delete.key.clone(),
        _ => None,
    });
    assert!(matches!(deleted.await.key, Some(v1::entry_key::Key::Export(_))));

    // A revision of another history gets the full state.
    let mut watch = east
        .watch(api, done.incarnation + 1, done.revision)
        .await
        .unwrap();
    assert!(matches!(watch.next().await.unwrap(), Event::Init(_)));
    init_done(&mut watch).await;
    let mut watch = east
        .watch(api, done.incarnation, done.revision + 1_000_000)
        .await
        .unwrap();
    assert!(matches!(watch.next().await.unwrap(), Event::Init(_)));
    group.node.stop().await;
}

#[tokio::test]
async fn a_new_full_state_keeps_precedence_and_removes_missing_exports() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    drop(full_state(&west, api, &["shop/cart", "shop/gone"]).await);
    let mut watch = west.watch(api, 0, 0).await.unwrap();
    let cart = |event: &Event| {
        export_of(event)
            .map(|(r, _)| r)
            .filter(|r| r.export.as_ref().unwrap().key == west.export("shop/cart", 0).key)
    };
    let first = watch.until(cart).await;
    init_done(&mut watch).await;
    let publisher = full_state(&west, api, &["shop/cart"]).await;
    assert_eq!(publisher.granted.epoch, 2);
    let mut watch = west.watch(api, 0, 0).await.unwrap();
    let mut exports = Vec::new();
    loop {
        match watch.next().await.unwrap() {
            Event::InitDone(_) => break,
            event => exports.extend(export_of(&event).map(|(record, _)| record)),
        }
    }
    assert_eq!(exports, [first]);
    group.node.stop().await;
}

/// Unchanged exports are not written again. They are still acknowledged, in order.
#[tokio::test]
async fn all_changes_of_a_repeated_full_state_are_acknowledged_in_order() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let services = ["shop/a", "shop/b", "shop/c", "shop/d"];
    drop(full_state(&west, api, &services).await);
    let mut publisher = west.publish(api, 0).await.unwrap();
    publisher.send(Request::Init(v1::PublishInit {})).await;
    for (sequence, service) in (1..).zip(services) {
        let export = Some(west.export(service, 2));
        let upsert = v1::PublishUpsert { sequence, export };
        publisher.send(Request::Upsert(upsert)).await;
    }
    let done = v1::PublishInitDone { sequence: 5 };
    publisher.send(Request::InitDone(done)).await;
    for expected in 1..=5 {
        let reply = publisher.next().await.unwrap();
        assert!(
            matches!(reply, Reply::Accepted(accepted) if accepted.sequence == expected),
            "{expected}: {reply:?}"
        );
    }
    group.node.stop().await;
}

#[tokio::test]
async fn a_superseded_publish_stream_ends_with_the_reason() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let mut first = west.publish(api, 0).await.unwrap();
    let second = west.publish(api, 0).await.unwrap();
    assert_eq!((first.granted.epoch, second.granted.epoch), (1, 2));
    let ended = first.next().await.unwrap_err();
    assert_eq!(ended.code(), Code::FailedPrecondition);
    assert_eq!(
        ended.message(),
        "publish epoch 1 of cluster west was superseded by 2: another agent publishes for this cluster; stop one of them"
    );
    // A reconnect with the current epoch keeps it. One with an old epoch is refused.
    assert_eq!(west.publish(api, 2).await.unwrap().granted.epoch, 2);
    assert_eq!(
        west.publish(api, 1).await.err().unwrap().code(),
        Code::FailedPrecondition
    );
    group.node.stop().await;
}

#[tokio::test]
async fn a_replaced_member_cannot_open_a_publish_stream() {
    let group = single().await;
    let api = group.node.config.api;
    let old = group.operator.join(api, "west").await;
    let mut early = old.call_publish(api).await.unwrap();
    let token = group.operator.token(api, "west").await;
    let new = join(api, &token, "west", true).await.unwrap();
    let refused = early.open(&old, 0).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    new.publish(api, 0).await.unwrap();
    group.node.stop().await;
}

#[tokio::test]
async fn an_invalid_export_is_rejected_without_affecting_others() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let reserve = v1::SetReservationRequest {
        namespace: "kept".into(),
        clear: false,
        clusters: vec!["east".into()],
    };
    group.operator.at(api).set_reservation(reserve).await.unwrap();
    let mut publisher = west.publish(api, 0).await.unwrap();
    let mut foreign = west.export("shop/a", 1);
    foreign.cluster = "east".to_owned();
    let mut unnamed = west.export("shop/b", 1);
    unnamed.key.as_mut().unwrap().name = "Not_A_Name".to_owned();
    let table = [
        (foreign, "names cluster east, but west publishes it"),
        (unnamed, "'Not_A_Name' has 'N' at position 0"),
        (
            west.export("kept/c", 1),
            "is in namespace kept, which is reserved for east",
        ),
    ];
    for (sequence, (export, reason)) in (1..).zip(table) {
        match publisher.upsert(sequence, export).await.unwrap() {
            Reply::Rejected(rejected) => {
                assert_eq!(rejected.sequence, sequence);
                assert!(rejected.reason.contains(reason), "{}", rejected.reason);
            }
            other => panic!("{other:?}"),
        }
    }
    let reply = publisher.upsert(9, west.export("shop/good", 1)).await.unwrap();
    assert!(matches!(reply, Reply::Accepted(accepted) if accepted.sequence == 9));
    group.node.stop().await;
}

#[tokio::test]
async fn a_silent_member_loses_its_lease_and_regains_it() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let east = group.operator.join(api, "east").await;
    let mut publisher = west.publish(api, 0).await.unwrap();
    let mut watch = east.watch(api, 0, 0).await.unwrap();
    let lease = |wanted: v1::Lease| {
        move |event: &Event| match entry_of(event) {
            Some(Entry::Member(member)) => {
                let view = member.view?;
                (view.id == "west" && view.lease == i32::from(wanted)).then_some(())
            }
            _ => None,
        }
    };
    watch.until(lease(v1::Lease::Alive)).await;
    watch.until(lease(v1::Lease::Lost)).await;
    publisher
        .send(Request::RenewLease(v1::PublishRenewLease {
            unix_ms: 0,
            problems: Vec::new(),
            follows_drains: true,
            follows_priorities: true,
            reports_copies: true,
        }))
        .await;
    assert!(matches!(publisher.next().await.unwrap(), Reply::LeaseRenewed(_)));
    watch.until(lease(v1::Lease::Alive)).await;
    group.node.stop().await;
}

/// The slow profile has the longest time between the election and the leader's first tasks.
#[tokio::test]
async fn a_new_leader_answers_the_first_renewal() {
    let group = single_of(Profile::Wan).await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let mut publisher = west.publish(api, 0).await.unwrap();

    let renewal = v1::PublishRenewLease::default();
    publisher.send(Request::RenewLease(renewal)).await;

    assert!(matches!(publisher.next().await.unwrap(), Reply::LeaseRenewed(_)));
    group.node.stop().await;
}

#[tokio::test]
async fn operators_see_the_members_that_are_too_old() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let mut publisher = west.publish(api, 0).await.unwrap();

    for (follows_priorities, expected) in [(false, &["west"][..]), (true, &[])] {
        let renewal = v1::PublishRenewLease {
            follows_priorities,
            ..Default::default()
        };
        publisher.send(Request::RenewLease(renewal)).await;
        assert!(matches!(publisher.next().await.unwrap(), Reply::LeaseRenewed(_)));

        let status = group.operator.status(api).await;
        assert_eq!(status.members_without_priorities, expected);
        assert!(status.stores_priorities);
    }
    group.node.stop().await;
}

#[tokio::test]
async fn operators_see_the_problems_of_members_that_publish() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let mut publisher = west.publish(api, 0).await.unwrap();
    let problem = v1::ClusterProblem {
        message: "its pods cannot resolve clusterset.local".to_owned(),
        advice: "run `tombolo join`".to_owned(),
        is_warning: false,
    };
    let renewal = |problems: Vec<v1::ClusterProblem>| {
        Request::RenewLease(v1::PublishRenewLease {
            unix_ms: 0,
            problems,
            follows_drains: true,
            follows_priorities: true,
            reports_copies: true,
        })
    };
    publisher.send(renewal(vec![problem.clone()])).await;
    assert!(matches!(publisher.next().await.unwrap(), Reply::LeaseRenewed(_)));
    let reported = group.operator.status(api).await.problems;
    assert_eq!(
        reported,
        [v1::MemberProblems {
            cluster: "west".to_owned(),
            problems: vec![problem.clone()],
        }]
    );
    publisher.send(renewal(Vec::new())).await;
    assert!(matches!(publisher.next().await.unwrap(), Reply::LeaseRenewed(_)));
    assert_eq!(group.operator.status(api).await.problems, []);

    publisher.send(renewal(vec![problem])).await;
    assert!(matches!(publisher.next().await.unwrap(), Reply::LeaseRenewed(_)));
    drop(publisher);
    eventually(|| async {
        let status = group.operator.status(api).await;
        status.problems.is_empty().then_some(())
    })
    .await;
    group.node.stop().await;
}

#[tokio::test]
async fn leases_survive_a_pause_of_the_broker() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let mut watch = west.watch(api, 0, 0).await.unwrap();
    init_done(&mut watch).await;
    // No task runs while the clock jumps.
    tokio::time::advance(2 * Profile::Lan.timing().lease_term).await;
    group.operator.join(api, "east").await;
    let first = watch.until(|event| match entry_of(event) {
        Some(Entry::Member(member)) => member.view,
        _ => None,
    });
    assert_eq!(
        first.await.id,
        "east",
        "an earlier event would be a change of west's lease"
    );
    group.node.stop().await;
}

#[tokio::test]
async fn too_large_exports_and_reports_are_refused_before_they_reach_the_log() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let mut publisher = full_state(&west, api, &["shop/cart"]).await;

    // The leader writes small entries of its own at any time.
    let limit = log_bytes(&group.node.config) + EXPORT_MAX_BYTES / 8;

    let mut huge = west.export("shop/cart", 1);
    let annotation = ("a".to_owned(), "x".repeat(6 * EXPORT_MAX_BYTES));
    huge.spec.as_mut().unwrap().annotations.extend([annotation]);
    let Reply::Rejected(rejected) = publisher.upsert(2, huge).await.unwrap() else {
        panic!("not rejected")
    };
    assert!(
        rejected.reason.contains("at most 1048576 are allowed"),
        "{rejected:?}"
    );
    let report = |bytes| v1::DrillReport {
        error: "x".repeat(bytes),
        ..Default::default()
    };
    let mut client = SyncClient::new(west.channel(api));
    let refused = client
        .report_drill(report(DRILL_REPORT_MAX_BYTES + 1))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    assert!(log_bytes(&group.node.config) < limit);

    // The report of an unknown drill does not reach the log either. The publish stream continues.
    let largest = client.report_drill(report(DRILL_REPORT_MAX_BYTES - 16)).await;
    assert_eq!(largest.unwrap_err().code(), Code::NotFound);
    assert!(log_bytes(&group.node.config) < limit);
    let reply = publisher.upsert(3, west.export("shop/cart", 1)).await.unwrap();
    assert!(matches!(reply, Reply::Accepted(_)), "{reply:?}");
    group.node.stop().await;
}

fn log_bytes(config: &tombolo_broker::Config) -> usize {
    let files = std::fs::read_dir(config.log_path()).unwrap();
    let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();

    bytes.try_into().unwrap()
}

#[tokio::test]
async fn constant_large_changes_do_not_fill_the_disk() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let mut publisher = full_state(&west, api, &["shop/cart"]).await;
    let mut large = west.export("shop/cart", 1);
    let words = || (0..64).map(|n| (format!("a-{n}"), "x".repeat(4_000)));
    let spec = large.spec.as_mut().unwrap();
    spec.annotations.extend(words());
    spec.labels.extend(words());
    let bytes = large.encoded_len();
    let writes = 3 * LOG_BYTES / bytes;
    for n in 0..writes {
        large.claimed_created_ms = u64::try_from(n).unwrap();
        let reply = publisher.upsert(10 + n as u64, large.clone()).await.unwrap();
        assert!(matches!(reply, Reply::Accepted(_)), "{reply:?}");
    }
    eventually(|| async { (log_bytes(&group.node.config) < 5 * LOG_BYTES / 2).then_some(()) }).await;
    group.node.stop().await;
}

#[tokio::test]
async fn an_invalid_export_in_a_full_state_keeps_the_stored_one() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let mut publisher = full_state(&west, api, &["shop/cart", "shop/gone"]).await;

    publisher.send(Request::Init(v1::PublishInit {})).await;
    let mut invalid = west.export("shop/cart", 1);
    invalid.spec = None;
    let reply = publisher.upsert(10, invalid).await.unwrap();
    assert!(matches!(reply, Reply::Rejected(_)), "{reply:?}");
    let done = v1::PublishInitDone { sequence: 11 };
    publisher.send(Request::InitDone(done)).await;
    assert!(matches!(publisher.next().await.unwrap(), Reply::Accepted(_)));

    let mut watch = west.watch(api, 0, 0).await.unwrap();
    let mut stored = Vec::new();
    loop {
        match watch.next().await.unwrap() {
            Event::InitDone(_) => break,
            event => stored.extend(export_of(&event).and_then(|(record, _)| record.export)),
        }
    }
    let uids: Vec<_> = stored.iter().map(|export| export.uid.as_str()).collect();
    assert_eq!(uids, ["west-shop/cart"]);
    group.node.stop().await;
}

#[tokio::test]
async fn a_watcher_gets_changes_and_a_new_stream_begins_with_the_whole_export() {
    let group = single().await;
    let api = group.node.config.api;
    let west = group.operator.join(api, "west").await;
    let mut publisher = full_state(&west, api, &[]).await;
    publisher.upsert(10, west.export("shop/cart", 200)).await.unwrap();

    let mut current = west.watch(api, 0, 0).await.unwrap();
    let done = init_done(&mut current).await;

    publisher.upsert(11, west.export("shop/cart", 201)).await.unwrap();
    let bytes = current.until(|event| match event {
        Event::Endpoints(changes) => Some(changes.encoded_len()),
        _ => None,
    });
    assert!(bytes.await < 100);

    let mut resumed = west.watch(api, done.incarnation, done.revision).await.unwrap();
    let (record, _) = resumed.until(export_of).await;
    assert_eq!(record.export.unwrap().slices[0].endpoints.len(), 201);
}
