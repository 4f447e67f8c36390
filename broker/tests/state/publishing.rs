//! Publishing: epochs, stale writes, reservations, leases.

use tombolo_wire::refusal::SUPERSEDED;

use super::*;

#[test]
fn writes_of_old_epochs_are_refused_and_changed_exports_keep_their_precedence() {
    let mut log = Log::busy();
    let admitted = |log: &Log| {
        let record = log.state.export(&service("shop/cart"), &cluster("west")).unwrap();
        (record.admitted, record.created_ms)
    };
    let first = admitted(&log);
    assert_eq!(first.1, 7, "min(claimed, admission)");
    assert_eq!(log.done(open("west", 0)), Reply::Granted { epoch: 2 });
    assert_eq!(log.done(open("west", 2)), Reply::Granted { epoch: 2 });
    let refusal = log.refused(upsert("west", "shop/cart", 1)).to_string();
    assert!(
        refusal.starts_with("publish epoch 1 of cluster west was superseded by 2: another agent"),
        "{refusal}"
    );
    for command in [
        open("west", 1),
        Command::Delete {
            cluster: cluster("west"),
            epoch: 1,
            key: service("shop/cart"),
        },
        Command::Retain {
            cluster: cluster("west"),
            epoch: 1,
            keys: Default::default(),
        },
        Command::TrustAck {
            cluster: cluster("west"),
            epoch: 1,
            revision: 1,
            lagging: String::new(),
        },
    ] {
        assert!(matches!(log.refused(command), Refusal::Superseded { .. }));
    }
    let mut changed = export("west", "shop/cart", 2);
    log.done(Command::Upsert {
        epoch: 2,
        export: Box::new(changed.clone()),
    });
    assert_eq!(admitted(&log), first, "a changed export keeps its precedence");
    changed.uid = "another".to_owned();
    log.done(Command::Upsert {
        epoch: 2,
        export: Box::new(changed),
    });
    assert!(
        admitted(&log).0 > first.0,
        "a re-created export gets a new precedence"
    );
    log.done(upsert("west", "shop/other", 2));
    let keys = [service("shop/other")].into();
    log.done(Command::Retain {
        cluster: cluster("west"),
        epoch: 2,
        keys,
    });
    assert!(
        log.state
            .export(&service("shop/cart"), &cluster("west"))
            .is_none()
    );
    assert!(
        log.state
            .export(&service("shop/cart"), &cluster("east"))
            .is_some()
    );
    // A member that joins again under the same name does not get the same epoch.
    log.done(Command::Leave {
        cluster: cluster("west"),
    });
    log.done(create(40, "west"));
    log.done(join(40, "west"));
    let refusal = log.refused(upsert("west", "shop/cart", 2));
    assert!(matches!(refusal, Refusal::Superseded { .. }), "{refusal}");
    assert_eq!(log.done(open("west", 0)), Reply::Granted { epoch: 4 });
}

/// Opens a publish stream of west, which holds epoch 1.
fn open_stream(log: &mut Log) -> PublishStream {
    let opening = PublishStream::open(&log.state, cluster("west"), 1, describe("west"));
    assert_eq!(log.done(opening), Reply::Granted { epoch: 1 });
    PublishStream::new(cluster("west"), 1, log.index)
}

/// The stream's next write: shop/cart with this number of endpoints.
fn offer(stream: &mut PublishStream, endpoints: usize) -> Command {
    stream.next_write(&mut [proposal(upsert_of("west", "shop/cart", 1, endpoints))])[0].clone()
}

fn offered(log: &Log) -> usize {
    let record = log.state.export(&service("shop/cart"), &cluster("west")).unwrap();
    record.export.slices[0].endpoints.len()
}

/// A write of an ended stream may be applied much later, because brokers retry it while there is no leader.
#[test]
fn a_late_write_of_an_older_stream_is_refused() {
    let mut log = Log::busy();
    let mut older = open_stream(&mut log);
    log.done(offer(&mut older, 2));
    let mut newer = open_stream(&mut log);
    log.done(offer(&mut newer, 3));
    let refusal = log.refused(offer(&mut older, 2));
    assert!(matches!(refusal, Refusal::StaleWrite(_)), "{refusal}");
    assert!(
        !refusal.to_string().contains(SUPERSEDED),
        "its agent must open a stream again instead of stopping"
    );
    assert_eq!(offered(&log), 3);

    // An older open request that is applied late replaces the newer stream, which must then be opened again.
    let mut late = open_stream(&mut log);
    assert!(matches!(
        log.refused(offer(&mut newer, 4)),
        Refusal::StaleWrite(_)
    ));
    log.done(offer(&mut late, 5));
    assert_eq!(offered(&log), 5);
}

/// The first attempt reached a leader that lost its leadership. It is committed when that broker is the leader again.
#[test]
fn a_repeated_write_does_not_undo_the_next_one() {
    let mut log = Log::busy();
    let mut stream = open_stream(&mut log);
    let first = offer(&mut stream, 2);
    let second = offer(&mut stream, 3);
    log.done(first.clone());
    log.done(first.clone());
    log.done(second);
    assert!(matches!(log.refused(first), Refusal::StaleWrite(_)));
    assert_eq!(offered(&log), 3);

    // Commands that are proposed together are applied together.
    let both = stream.next_write(&mut [
        proposal(upsert_of("west", "shop/cart", 1, 4)),
        proposal(upsert_of("west", "shop/other", 1, 1)),
    ]);
    both.into_iter().for_each(|command| {
        log.done(command);
    });
    assert_eq!(offered(&log), 4);
    assert!(
        log.state
            .export(&service("shop/other"), &cluster("west"))
            .is_some()
    );
}

/// An agent that gives up and calls another broker would otherwise supersede itself.
#[test]
fn a_repeated_open_request_supersedes_only_once() {
    let mut log = Log::busy();
    let opening = PublishStream::open(&log.state, cluster("west"), 0, describe("west"));
    assert_eq!(log.done(opening.clone()), Reply::Granted { epoch: 2 });
    let refusal = log.refused(opening);
    assert!(matches!(refusal, Refusal::StaleWrite(_)), "{refusal}");
    let again = PublishStream::open(&log.state, cluster("west"), 0, describe("west"));
    assert_eq!(log.done(again), Reply::Granted { epoch: 3 });
}

#[test]
fn epochs_are_not_reused_after_a_restore() {
    let mut log = Log::busy();
    let backup = log.state.clone();
    let Reply::Granted { epoch: held } = log.done(open("west", 0)) else {
        panic!("not granted")
    };
    log.state = backup;
    log.state.begin_incarnation(NOW / 1000, 1, addresses(1));
    for epoch in [1, held] {
        let refusal = log.refused(upsert("west", "shop/cart", epoch));
        assert!(matches!(refusal, Refusal::Superseded { .. }), "{refusal}");
    }
    let above = |reply| matches!(reply, Reply::Granted { epoch } if epoch > NOW / 1000);
    assert!(above(log.done(open("west", 0))));
    // The back-up does not contain clusters that joined and left after it.
    log.done(create(50, "south"));
    log.done(join(50, "south"));
    assert!(above(log.done(open("south", 0))));
}

#[test]
fn a_reservation_removes_forbidden_exports() {
    let mut log = Log::busy();
    let reserve = |clusters: Option<&str>| Command::Reserve {
        namespace: Namespace::parse("shop").unwrap(),
        clusters: clusters.map(|id| [cluster(id)].into()),
    };
    log.done(reserve(Some("east")));
    assert_eq!(log.state.all_exports().count(), 1);
    assert_eq!(log.state.endpoints, 1);
    let refusal = log.refused(upsert("west", "shop/cart", 1)).to_string();
    assert!(
        refusal.contains("in namespace shop, which is reserved for east"),
        "{refusal}"
    );
    log.done(reserve(None));
    log.done(upsert("west", "shop/cart", 1));
}

#[test]
fn leases_follow_the_log() {
    let mut log = Log::busy();
    let lease = |log: &Log| log.state.members[&cluster("west")].view.lease;
    assert_eq!(lease(&log), Lease::Alive);
    log.done(Command::LoseLease {
        cluster: cluster("west"),
    });
    assert_eq!(lease(&log), Lease::Lost);
    log.done(Command::RegainLease {
        cluster: cluster("west"),
    });
    assert_eq!(lease(&log), Lease::Alive);
}
