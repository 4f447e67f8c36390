//! One watch stream at a broker. Replaces `broker::shell::grpc::watch`, which needs tonic. The product's code creates the
//! events.

use prost::Message as _;
use tombolo_broker::state::{EntryKey, State};
use tombolo_broker::watch_events::{self, EntryValue, all_keys, member_entry};
use tombolo_broker::watch_log::{CatchUp, WatchLog};
use tombolo_clusterset::{ClusterId, Lease};
use tombolo_wire::v1;
use tombolo_wire::v1::watch_event::Event;

use crate::net::Frame;

/// The position of a watcher.
#[derive(Debug, Clone, Copy)]
pub struct Watcher {
    /// Incarnation and revision that it has received.
    pub at: (u64, u64),
    /// Whether the stream is new.
    pub is_new: bool,
    /// Log index of the agent's join.
    pub joined: u64,
}

/// Returns the events that `watcher` has next_events, and its new position. `uncommitted` is a member whose lease is reported as
/// lost too early (mutant).
pub fn next_events(
    state: &State,
    changes: &WatchLog,
    watcher: Watcher,
    fresh: bool,
    unix_ms: u64,
    uncommitted: Option<&ClusterId>,
) -> (Vec<Frame>, (u64, u64)) {
    let (incarnation, revision) = watcher.at;
    let at = (state.incarnation, state.applied);
    let progress = v1::WatchProgress {
        incarnation: at.0,
        revision: at.1,
        fresh,
        unix_ms,
    };
    let missed = if incarnation == state.incarnation {
        watch_events::missed_changes(state, changes, revision, watcher.is_new)
    } else {
        CatchUp::Compacted
    };
    let events = match missed {
        CatchUp::Changes(mut keys) => {
            keys.extend(uncommitted.cloned().map(EntryKey::Member));
            let base = (!watcher.is_new).then_some(revision);
            let changed = keys
                .iter()
                .filter_map(|key| render(state, key, base, uncommitted));
            changed.chain([Event::Progress(progress)]).collect::<Vec<_>>()
        }
        CatchUp::Compacted => {
            let init = Event::Init(v1::WatchInit { incarnation: at.0 });
            let all = all_keys(state);
            let entries = all.iter().filter_map(|key| render(state, key, None, uncommitted));
            std::iter::once(init)
                .chain(entries)
                .chain([Event::InitDone(progress)])
                .collect()
        }
    };
    let frame = |event| Frame::WatchEvent(v1::WatchEvent { event: Some(event) }.encode_to_vec());
    (events.into_iter().map(frame).collect(), at)
}

/// Creates the event for an entry.
fn render(
    state: &State,
    key: &EntryKey,
    base: Option<u64>,
    uncommitted: Option<&ClusterId>,
) -> Option<Event> {
    match key {
        EntryKey::Member(cluster) if uncommitted == Some(cluster) && state.members.contains_key(cluster) => {
            let mut member = state.members[cluster].clone();
            member.view.lease = Lease::Lost;
            Some(Event::Apply(v1::WatchApply::new(
                member_entry(&member),
                state.applied,
            )))
        }
        _ => EntryValue::of(state, key, None).map(|value| value.event_since(base, state.applied)),
    }
}
