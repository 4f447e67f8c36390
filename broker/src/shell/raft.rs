//! Raft: its types, storage and network, and [`group::Group`], through which the other modules propose and read.

pub mod batcher;
pub mod early_election;
pub mod entry_time;
pub mod group;
pub mod handover;
pub mod log_size;
pub mod log_store;
pub mod message;
pub mod network;
pub mod reads;
pub mod state_machine;
pub mod types;
