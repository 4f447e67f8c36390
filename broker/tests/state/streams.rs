//! Publish streams, and which of their requests go through the log.

use tombolo_broker::limits::SERVICES_MAX;
use tombolo_wire::v1;
use tombolo_wire::v1::publish_request::Request;

use super::*;

/// A publish stream of west, and the log that it writes to.
struct Stream {
    log: Log,
    publishing: PublishStream,
    /// Number of commands written so far.
    written: usize,
    /// Whether the stream sees the stored exports. Otherwise it writes unchanged exports too.
    skips_unchanged: bool,
}

impl Stream {
    /// Opens a stream.
    fn open() -> Self {
        let mut log = Log::busy();
        let opening = PublishStream::open(&log.state, cluster("west"), 1, describe("west"));
        log.done(opening);
        Self {
            publishing: PublishStream::new(cluster("west"), 1, log.index),
            log,
            written: 0,
            skips_unchanged: true,
        }
    }

    /// Opens the agent's next stream.
    fn open_again(&mut self) {
        let opening = PublishStream::open(&self.log.state, cluster("west"), 1, describe("west"));
        self.log.done(opening);
        self.publishing = PublishStream::new(cluster("west"), 1, self.log.index);
    }

    fn take(&mut self, request: Request) -> RequestEffect {
        let request = v1::PublishRequest {
            request: Some(request),
        };
        let state = &self.log.state;
        let stored_export = |key: &ServiceKey| {
            let stored = state.export(key, &cluster("west"));
            stored.filter(|_| self.skips_unchanged).cloned()
        };
        self.publishing.handle(request, stored_export).unwrap()
    }

    /// Sends all `requests` in one write, and returns the number of commands.
    fn write(&mut self, requests: &[Request]) -> usize {
        let mut effects: Vec<RequestEffect> = requests
            .iter()
            .map(|request| self.take(request.clone()))
            .collect();
        let commands = self.publishing.next_write(&mut effects);
        self.written += commands.len();
        let count = commands.len();
        commands.into_iter().for_each(|command| {
            self.log.done(command);
        });
        count
    }

    fn exports(&self) -> Vec<Export> {
        let exports = self.log.state.all_exports();
        exports.map(|offered| offered.export.clone()).collect()
    }
}

fn upsert(key: &str, endpoints: usize) -> Request {
    Request::Upsert(v1::PublishUpsert {
        sequence: 1,
        export: Some((&export("west", key, endpoints)).into()),
    })
}

fn delete(key: &str) -> Request {
    Request::Delete(v1::PublishDelete {
        sequence: 1,
        key: Some((&service(key)).into()),
    })
}

fn full_state(exports: impl IntoIterator<Item = Request>) -> Vec<Request> {
    let done = Request::InitDone(v1::PublishInitDone { sequence: 2 });
    let begun = [Request::Init(v1::PublishInit {})].into_iter();
    begun.chain(exports).chain([done]).collect()
}

#[test]
fn an_unchanged_full_state_needs_one_command() {
    let mut stream = Stream::open();
    let services = ["shop/a", "shop/b", "shop/c"];
    let all = || full_state(services.map(|key| upsert(key, 2)));
    assert_eq!(stream.write(&all()), 4);
    let before = stream.exports();
    stream.open_again();
    assert_eq!(stream.write(&all()), 1);
    assert_eq!(stream.exports(), before);
    stream.open_again();
    // One export has changed.
    let changed = [("shop/a", 2), ("shop/b", 3), ("shop/c", 2)];
    assert_eq!(
        stream.write(&full_state(
            changed.map(|(key, endpoints)| upsert(key, endpoints))
        )),
        2
    );
    stream.open_again();
    // One command is needed to confirm that both exports are still stored.
    assert_eq!(stream.write(&[upsert("shop/a", 2), upsert("shop/c", 2)]), 1);
}

/// If a write was repeated, a copy of it may still be applied later.
#[test]
fn an_export_in_the_last_write_does_not_count_as_unchanged() {
    let mut stream = Stream::open();
    let changed = stream.take(upsert("shop/cart", 2));
    assert_eq!(stream.publishing.next_write(&mut [changed]).len(), 1);
    let alive = stream.take(Request::RenewLease(v1::PublishRenewLease {
        unix_ms: 1,
        problems: Vec::new(),
        follows_drains: true,
        follows_priorities: true,
        reports_copies: true,
    }));
    assert!(stream.publishing.next_write(&mut [alive]).is_empty());
    let before = stream.take(upsert("shop/cart", 1));
    assert!(matches!(before, RequestEffect::Proposal(_)), "{before:?}");
}

#[test]
fn a_full_state_is_limited_but_can_always_name_stored_exports() {
    let mut stream = Stream::open();
    stream.take(Request::Init(v1::PublishInit {}));
    let name = |number: usize| format!("shop/s{number}");
    let mut has_room = |number| match stream.take(upsert(&name(number), 1)) {
        RequestEffect::Rejected { reason, .. } => !reason.contains("its maximum"),
        _ => true,
    };
    assert!((0..SERVICES_MAX).all(&mut has_room));
    assert!(!has_room(SERVICES_MAX), "one over the limit");
    assert!(has_room(0), "already in the full state");
    let unchanged = stream.take(upsert("shop/cart", 1));
    assert!(
        matches!(unchanged, RequestEffect::Unchanged(_)),
        "a stored export must be kept, even above the limit: {unchanged:?}"
    );
    for number in [1, 2] {
        stream.take(delete(&name(number)));
    }
    assert!(
        !matches!(
            stream.take(upsert(&name(SERVICES_MAX + 1), 1)),
            RequestEffect::Rejected { .. }
        ),
        "two were deleted"
    );
    let done = stream.take(Request::InitDone(v1::PublishInitDone { sequence: 3 }));
    let RequestEffect::Proposal(Proposal { command, .. }) = done else {
        panic!("{done:?}");
    };
    let Command::Retain { keys, .. } = *command else {
        panic!("{command:?}");
    };
    assert_eq!(keys.len(), SERVICES_MAX);
    let named = [
        &name(0),
        &name(1),
        &name(SERVICES_MAX),
        &name(SERVICES_MAX + 1),
        "shop/cart",
    ];
    assert_eq!(
        named.map(|key| keys.contains(&service(key))),
        [true, false, false, true, true]
    );
    // After the full state, the group itself checks the limit.
    assert!(!matches!(
        stream.take(upsert(&name(SERVICES_MAX), 1)),
        RequestEffect::Rejected { .. }
    ));
}

fn any_request() -> impl Strategy<Value = Request> {
    let key = || prop::sample::select(vec!["shop/cart", "shop/a", "shop/b"]);
    prop_oneof![
        4 => (key(), 1..3_usize).prop_map(|(key, endpoints)| upsert(key, endpoints)),
        1 => key().prop_map(delete),
        1 => Just(Request::Init(v1::PublishInit {})),
        1 => Just(Request::InitDone(v1::PublishInitDone { sequence: 2 })),
    ]
}

proptest! {
    #[test]
    fn skipping_unchanged_exports_gives_the_same_state(
        mut writes in prop::collection::vec(prop::collection::vec(any_request(), 1..8), 1..8)
    ) {
        let mut fast = Stream::open();
        let mut plain = Stream { skips_unchanged: false, ..Stream::open() };
        let mut has_begun = false;
        for requests in &mut writes {
            // An `init_done` without an `init` is a protocol error.
            requests.retain(|request| match request {
                Request::Init(_) => { has_begun = true; true }
                Request::InitDone(_) => std::mem::take(&mut has_begun),
                _ => true,
            });
        }
        for requests in writes {
            fast.write(&requests);
            plain.write(&requests);
            prop_assert_eq!(fast.exports(), plain.exports());
        }
        prop_assert!(fast.written <= plain.written);
    }
}
