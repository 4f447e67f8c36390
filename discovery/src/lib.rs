//! The agent: publishes the exports of its cluster, imports the exports of all clusters, and serves the snapshot.
//!
//! Pure modules:
//! - [`platform`]: the messages between the agent and its platform.
//! - [`manifest`]: YAML → objects. [`export_identities`]: UID and creation time of each export.
//! - [`export_view`]: objects → exports. [`publish`]: exports → messages to the broker.
//! - [`watched`]: messages from the broker → state of the clusterset. [`import_view`]: that state → imports.
//! - [`addresses`] and [`vip`]: the addresses of imports.
//! - [`reconcile`]: all inputs → the next snapshot. [`cache`]: state of the clusterset ↔ bytes. [`stored_state`]: its copy for new replicas.
//! - [`drill_start`], [`description`] (locality, network and gateways of this cluster), [`renewal`] (lease renewals), [`config`].
//!
//! [`shell`] does the I/O: the manifest directory, the broker session, `agent.sock`, the identity files, `run` and `join`.
//!
//! ```text
//! directory ─▶ manifest ─▶ export_view ─▶ publish ─▶ session ═▶ broker
//!                              │                        │
//!                              ▼                        ▼
//!              agent.sock ◀─ snapshot ◀─ import_view ◀─ watched ─▶ cache
//! ```
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        reason = "tests fail by panicking, and may read the clock"
    )
)]

pub mod addresses;
pub mod cache;
mod caller_news;
pub mod cluster_services;
pub mod config;
pub mod description;
pub mod detour;
pub mod drill_start;
pub mod export_identities;
pub mod export_view;
pub mod import_view;
mod ingresses;
pub mod key_sets;
pub mod manifest;
pub mod outages;
pub mod platform;
mod port_changes;
pub mod publish;
pub mod reconcile;
pub mod renewal;
pub mod shell;
pub mod short_names;
mod stand_ins;
pub mod stored_state;
mod undone_drains;
pub mod vip;
pub mod watched;

pub use config::{Config, Section};
pub use platform::{
    AssignedAddresses, AssignmentProblem, ExportState, ImportState, OwnGateways, PlatformEvent,
    RequiredAddresses, View,
};
pub use shell::error::Error;
pub use shell::join::{JoinArgs, JoinCredential, JoinError, JoinResult, check_leave, join, leave};
pub use shell::platform::{Attachment, Leadership, Platform, Source};
pub use shell::run::run;
