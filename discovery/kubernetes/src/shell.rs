//! I/O: requests to the API server, watches, timers, files and tasks.

mod confirmations;
mod controller;
pub mod election;
mod events;
pub mod identity;
mod jobs;
mod limiter;
mod metrics;
pub mod name_check;
mod network;
mod node_mode;
mod own_problems;
mod peers;
pub mod platform;
mod port_records;
pub mod scaling;
pub mod state_store;
pub mod token_reviews;
pub mod watches;
mod writes;
