//! I/O: files, sockets, timers and tasks.

mod advertised;
pub mod agent;
pub mod background;
pub mod broker_channel;
mod caller_reports;
pub mod directory;
mod drain_reports;
pub mod error;
pub mod identity;
pub mod join;
mod key_sets;
pub mod known_brokers;
pub mod local_server;
pub mod metrics;
mod moves;
mod node_server;
pub mod platform;
mod restore;
pub mod role_server;
pub mod run;
mod state_store;
mod stored_file;
pub mod sync;
