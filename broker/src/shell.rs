//! All access to network, disk and clock. The pure modules make the decisions.

pub mod authority;
pub mod boot;
mod bundles;
pub mod config;
pub mod connect;
mod drill_metrics;
pub mod grpc;
pub mod leader_tasks;
pub mod metrics;
mod own_identity;
pub mod raft;
pub mod renewals;
pub mod restore;
pub mod run;
pub mod sealed;
