//! The broker: one of 1, 3 or 5 Raft-replicated servers that hold membership, trust, exports, policy and drills.
//!
//! - Pure modules: [`command`] (the contents of the Raft log), [`state`] (the state machine), [`stored`] (stored
//!   formats), [`lease`] (the leader's lease table), [`watch_log`] (recent changes, so that a watcher can resume),
//!   [`watch_events`] (the events for watchers), [`send_rate`] (how often a watcher gets events), [`publishing`] (turns
//!   publish requests into commands), [`failed_joins`] (rate limit of failed joins), [`problems`]
//!   (what members report to operators), [`silent_brokers`] (which
//!   followers do not answer the leader), [`follower`] (what a follower knows about its leader), [`group_clock`] (the time of
//!   entries), [`succession`] (when a leader hands over), [`raft_membership`] (how brokers enter and leave Raft),
//!   [`attempts`] (when a proposal is repeated), [`settings_plan`] (what `apply` would change),
//!   [`samples`] (recent durations), [`limits`] (all limits).
//! - `shell`: Raft and its storage, the gRPC services, the broker's own identity, and [`run`], which connects them.
//!
//! Any broker accepts a write and forwards it to the leader. The write is acknowledged after it is committed and
//! applied. Every broker serves watchers from its own applied state, and reports whether that state is fresh.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod attempts;
pub mod caller_reports;
pub mod command;
pub mod copies;
pub mod endpoint_history;
pub mod failed_joins;
pub mod follower;
pub mod group_clock;
pub mod lease;
pub mod limits;
pub mod problems;
pub mod publishing;
pub mod raft_membership;
pub mod samples;
pub mod send_rate;
pub mod settings_plan;
pub mod shell;
pub mod silent_brokers;
pub mod state;
pub mod stored;
pub mod succession;
pub mod watch_events;
pub mod watch_log;

pub use shell::config::{Config, Profile};
pub use shell::restore::{BackupContents, RestoreError, RestoreSummary, inspect_backup, restore};
pub use shell::run::{Error, run};
