//! The rules of a clusterset, as plain functions over plain data.
//!
//! Nothing in this crate reads a clock, draws entropy, opens a socket or spawns: `now` and `rng` are arguments. So the roles,
//! `explain` and the simulations all run the same code.
//!
//! Each module uses only those below it:
//!
//! | module | question |
//! |---|---|
//! | [`operations`] | May a drain go on? Has a drill passed? How many pods does a standby need? |
//! | [`balance`] | Which cluster and which pod get a call? |
//! | [`peers`] | Can another cluster be used? |
//! | [`mesh`] | What do sidecars, agents and the installer tell each other? |
//! | [`network`] | Do NetworkPolicies allow a call through a gateway? Is its client of this cluster? |
//! | [`model`] | What are exports, imports and snapshots? |
#![warn(missing_docs)]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "a test's time must start somewhere")
)]

pub mod balance;
#[cfg(test)]
mod fixtures;
pub mod fnv;
pub mod listed;
pub mod mesh;
pub mod model;
pub mod network;
pub mod operations;
pub mod peers;
pub mod turns;

pub use listed::shortened_list;
pub use model::endpoint::{Endpoint, EndpointSlice, Readiness, SlicePort};
pub use model::export::{Export, ExportRecord, ServicePort, ServiceSpec, ServiceType};
pub use model::lease::Lease;
pub use model::locality::Locality;
pub use model::loss_policy::LossPolicy;
pub use model::name::{ClusterId, Label, NameError, Namespace, ServiceKey, ServiceName};
pub use model::priority::Priority;
pub use model::snapshot::{ClusterView, Import, ImportedCluster, Snapshot, Version};
pub use model::steering::Steering;
pub use operations::drill::{Drill, DrillId, DrillKind};
pub use peers::link::{LinkProfile, LinkTracker};
pub use peers::reachability::{Link, LinkState, Verdict};
pub use peers::verdicts::{VerdictTracker, Verdicts};
