//! The broker's watch stream: any sequence of valid and invalid events and lost connections, compared with simple maps.
//!
//! Readers see only complete batches. (incarnation, revision) never decreases. The cache restores the same state.

use std::collections::BTreeMap;

use arbitrary::{Arbitrary, Unstructured};
use prost::Message;
use tombolo_clusterset::ClusterId;
use tombolo_discovery::cache::{self, CacheHeader};
use tombolo_discovery::watched::{BatchStatus, ClustersetState, WatchError, WatchState};
use tombolo_wire::v1;
use tombolo_wire::v1::watch_event::Event;

use super::steps;
use crate::{Target, world};

/// Several states of four clusters and four services.
pub const TARGET: Target = Target {
    name: "watch_stream",
    run,
    input_max: 8 * 1024,
    memory_max: 8 << 20,
};

#[derive(Debug, Arbitrary)]
enum Step {
    Init {
        incarnation: u8,
    },
    Member {
        which: u8,
        variant: u8,
    },
    Export {
        of: u8,
        which: u8,
        variant: u8,
    },
    Grant {
        of: u8,
        which: u8,
        to: u8,
    },
    Reservation {
        which: u8,
        to: u8,
    },
    Trust {
        root: u8,
    },
    Drill {
        target: u8,
        from: u8,
        which: u8,
    },
    NoMember {
        which: u8,
    },
    NoExport {
        of: u8,
        which: u8,
    },
    NoGrant {
        of: u8,
        which: u8,
    },
    NoReservation {
        which: u8,
    },
    NoDrill {
        id: u8,
    },
    Done {
        init: bool,
        incarnation: u8,
        revision: u8,
        fresh: bool,
    },
    /// Any bytes that can be decoded as an event.
    Raw(Vec<u8>),
    /// The connection is lost.
    Lost,
}

/// The entries by key. The values are texts, because only equality matters.
type Maps = BTreeMap<String, String>;

/// The expected state, computed in the simplest way.
struct Expected {
    current: Maps,
    at: (u64, u64),
    staging: Option<Maps>,
    pending: Vec<(String, Option<String>)>,
}

fn run(input: &[u8]) {
    let mut state = WatchState::default();
    let mut expected = Expected {
        current: maps_of(state.current()),
        at: state.resume_from(),
        staging: None,
        pending: Vec::new(),
    };
    let mut last = state.resume_from();
    for step in steps::<Step>(&mut Unstructured::new(input)) {
        if let Step::Lost = step {
            lose(&mut state, &mut expected);
            continue;
        }
        let Some(event) = event(step) else { continue };
        let completes_batch = expected.take(&event);
        match state.handle_event(v1::WatchEvent { event: Some(event) }, drop) {
            Ok(BatchStatus::Part) => assert_eq!(completes_batch, Some(false)),
            Ok(BatchStatus::Batch { .. }) => {
                assert_eq!(completes_batch, Some(true));
                assert_eq!(state.resume_from(), expected.at);
            }
            Err(error) => {
                assert_eq!(completes_batch, None, "{error}");
                assert!(!matches!(error, WatchError::Unbounded));
                lose(&mut state, &mut expected);
            }
        }
        assert!(
            maps_of(state.current()) == expected.current,
            "the state differs from the maps"
        );
        assert!(state.resume_from() >= last, "the version decreased");
        last = state.resume_from();
    }
    check_cache(&state);
}

fn lose(state: &mut WatchState, expected: &mut Expected) {
    state.lost();
    assert!(!state.is_fresh());
    expected.staging = None;
    expected.pending.clear();
}

fn check_cache(state: &WatchState) {
    let here = world::cluster(0);
    let proven = [world::cluster(1)].into();
    let head = CacheHeader {
        cluster: &here,
        confirmed_unix_ms: state.confirmed_unix_ms(),
        local: 7,
        proven: &proven,
        outages: &[],
    };
    let cached = cache::decode(&here, &cache::encode(&head, state.current())).expect("the cache is valid");
    let without_drills = ClustersetState {
        drills: BTreeMap::new(),
        ..state.current().clone()
    };
    // Without trust settings, the cache contains none.
    assert_eq!(
        cached.left_out,
        usize::from(without_drills.trust.roots.is_empty())
    );
    assert!(
        cached.watched == without_drills,
        "the cache contains another state"
    );
    assert_eq!((cached.local, &cached.proven), (7, &proven));
}

fn event(step: Step) -> Option<Event> {
    use v1::entry::Entry;
    use v1::entry_key::Key;
    let entry = |entry| Event::Apply(v1::WatchApply::new(entry, 0));
    let key = |key| {
        Event::Delete(v1::WatchDelete {
            key: Some(v1::EntryKey { key: Some(key) }),
            revision: 0,
        })
    };
    let export_key = |of, which| v1::ExportKey {
        service: Some((&world::service(which)).into()),
        cluster: world::cluster(of).to_string(),
    };
    Some(match step {
        Step::Init { incarnation } => Event::Init(v1::WatchInit {
            incarnation: incarnation.into(),
        }),
        Step::Member { which, variant } => entry(Entry::Member(v1::Member {
            view: Some(world::view(which, variant)),
            ..Default::default()
        })),
        Step::Export { of, which, variant } => entry(Entry::Export(world::record(of, which, variant))),
        Step::Grant { of, which, to } => entry(Entry::Grant(v1::Grant {
            key: Some((&world::service(which)).into()),
            exporter: world::cluster(of).to_string(),
            importers: vec![world::cluster(to).to_string()],
        })),
        Step::Reservation { which, to } => entry(Entry::Reservation(v1::Reservation {
            namespace: world::service(which).namespace.to_string(),
            clusters: vec![world::cluster(to).to_string()],
        })),
        Step::Trust { root } => entry(Entry::Trust(world::trust(root, root.into()))),
        Step::Drill { target, from, which } => entry(Entry::Drill(world::drill(target, from, which))),
        Step::NoMember { which } => key(Key::Member(world::cluster(which).to_string())),
        Step::NoExport { of, which } => key(Key::Export(export_key(of, which))),
        Step::NoGrant { of, which } => key(Key::Grant(export_key(of, which))),
        Step::NoReservation { which } => key(Key::Reservation(world::service(which).namespace.to_string())),
        Step::NoDrill { id } => key(Key::Drill(id.into())),
        Step::Done {
            init,
            incarnation,
            revision,
            fresh,
        } => {
            let progress = v1::WatchProgress {
                incarnation: incarnation.into(),
                revision: revision.into(),
                fresh,
                unix_ms: revision.into(),
            };
            if init {
                Event::InitDone(progress)
            } else {
                Event::Progress(progress)
            }
        }
        Step::Raw(bytes) => v1::WatchEvent::decode(bytes.as_slice()).ok()?.event?,
        Step::Lost => return None,
    })
}

impl Expected {
    /// Applies an event. Returns whether it completes a batch, or None if it violates the protocol.
    fn take(&mut self, event: &Event) -> Option<bool> {
        match event {
            Event::Init(_) => {
                self.pending.clear();
                self.staging = Some(maps_of(&ClustersetState::default()));
                Some(false)
            }
            Event::Apply(apply) => {
                let change = entry_of(&apply.decoded().ok()?).map(|(key, value)| (key, Some(value)));
                self.push(change);
                Some(false)
            }
            // Raw bytes do not guess the digest.
            Event::Endpoints(_) => None,
            Event::Delete(delete) => {
                let change = key_of(delete.key.as_ref()?).map(|key| (key, None));
                self.push(change);
                Some(false)
            }
            Event::InitDone(done) => {
                let staged = self.staging.take()?;
                let at = (done.incarnation, done.revision);
                if at < self.at {
                    return None;
                }
                self.current = staged;
                self.at = at;
                Some(true)
            }
            Event::Progress(progress) => {
                if self.staging.is_some() || progress.incarnation != self.at.0 {
                    return None;
                }
                for (key, value) in std::mem::take(&mut self.pending) {
                    set(&mut self.current, key, value);
                }
                self.at.1 = self.at.1.max(progress.revision);
                Some(true)
            }
        }
    }

    /// Invalid entries are ignored.
    fn push(&mut self, change: Option<(String, Option<String>)>) {
        match (change, &mut self.staging) {
            (Some((key, value)), Some(staging)) => set(staging, key, value),
            (Some(change), None) => self.pending.push(change),
            (None, _) => {}
        }
    }
}

fn set(maps: &mut Maps, key: String, value: Option<String>) {
    match value {
        Some(value) => maps.insert(key, value),
        None => maps.remove(&key),
    };
}

/// Applies `entry` to an empty state and returns the resulting key and value.
fn entry_of(entry: &v1::Entry) -> Option<(String, String)> {
    let mut alone = ClustersetState::default();
    alone.apply(entry, &mut Default::default()).ok()?;
    let untouched = maps_of(&ClustersetState::default());
    let made = maps_of(&alone)
        .into_iter()
        .find(|(key, value)| untouched.get(key) != Some(value));
    // The entry equals the default of an empty state.
    made.or_else(|| {
        let key = match entry.entry.as_ref()? {
            v1::entry::Entry::Brokers(_) => "brokers",
            v1::entry::Entry::Kept(_) => "kept",
            _ => "trust",
        };
        Some((key.to_owned(), untouched.get(key)?.clone()))
    })
}

fn key_of(key: &v1::EntryKey) -> Option<String> {
    use v1::entry_key::Key;
    let export = |key: &v1::ExportKey| {
        let service = tombolo_wire::convert::service_key("service", key.service.as_ref()).ok()?;
        Some(format!("{service} {}", ClusterId::parse(&key.cluster).ok()?))
    };
    Some(match key.key.as_ref()? {
        Key::Member(cluster) => format!("member {}", ClusterId::parse(cluster).ok()?),
        Key::Export(key) => format!("export {}", export(key)?),
        Key::Grant(key) => format!("grant {}", export(key)?),
        Key::Reservation(namespace) => {
            format!(
                "reservation {}",
                tombolo_clusterset::Namespace::parse(namespace).ok()?
            )
        }
        Key::Confinement(namespace) => {
            format!(
                "confinement {}",
                tombolo_clusterset::Namespace::parse(namespace).ok()?
            )
        }
        Key::Drill(id) => format!("drill {id}"),
    })
}

fn maps_of(watched: &ClustersetState) -> Maps {
    let mut maps = Maps::new();
    for (id, view) in &watched.members {
        maps.insert(format!("member {id}"), format!("{view:?}"));
    }
    for (service, by_cluster) in &watched.records {
        for (cluster, record) in by_cluster {
            maps.insert(format!("export {service} {cluster}"), format!("{record:?}"));
        }
    }
    for ((service, exporter), importers) in &watched.grants.by_export {
        maps.insert(format!("grant {service} {exporter}"), format!("{importers:?}"));
    }
    for (namespace, holders) in &watched.grants.reserved {
        maps.insert(format!("reservation {namespace}"), format!("{holders:?}"));
    }
    for (namespace, label) in &watched.grants.confined {
        maps.insert(format!("confinement {namespace}"), label.clone());
    }
    for (id, drill) in &watched.drills {
        maps.insert(format!("drill {}", id.0), format!("{drill:?}"));
    }
    maps.insert("trust".to_owned(), format!("{:?}", watched.trust));
    maps.insert("brokers".to_owned(), format!("{:?}", watched.brokers));
    maps
}
