//! The rules of a clusterset, as plain functions over plain data.
//!
//! Nothing in this crate reads a clock, draws entropy, opens a socket or spawns: `now` and `rng` are arguments. What every
//! cluster must agree on ([`merge`]) and what each decides for itself ([`reachability`], [`select`], [`balance`]) stand side
//! by side here, so that the agent, the gateway, the DNS server, the sidecar, `explain` and the simulation all run the same
//! code.
//!
//! The way of a new flow: [`link`] turns pings into a state; [`reachability`] joins
//! link and lease into a verdict, [`verdicts`] does so for every member; [`select`] orders what [`snapshot`] holds, and [`balance`] corrects that by
//! the results of calls; at the other end [`local`] picks the endpoint.
//! [`explain`] tells all of it, and [`drill`] proves it. Operators move flows with [`steering`] and [`drain`]. [`evidence`] judges both by real calls.
//! [`scaling`] lets pods follow the flows.
#![warn(missing_docs)]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "a test's time must start somewhere")
)]

pub mod affinity;
pub mod app_protocol;
pub mod balance;
pub mod call_result;
pub mod caller_reports;
pub mod calls;
pub mod capacity;
pub mod conditions;
pub mod confirmation;
pub mod dispatch;
pub mod drain;
pub mod drill;
pub mod edges;
pub mod egress;
pub mod endpoint;
pub mod evidence;
pub mod explain;
pub mod export;
pub mod extra_ports;
pub mod failback;
#[cfg(test)]
mod fixtures;
pub mod fnv;
pub mod foreign;
pub mod gateway_health;
pub mod link;
pub mod listed;
pub mod local;
pub mod locality;
pub mod loss_policy;
pub mod merge;
pub mod mesh;
pub mod moves;
pub mod name;
pub mod node_mode;
pub mod open_call;
pub mod places;
pub mod pod_name;
pub mod pods;
pub mod policy;
pub mod reachability;
pub mod scaling;
pub mod select;
pub mod share;
pub mod sidecar_settings;
pub mod snapshot;
pub mod steering;
pub mod turns;
pub mod unserved;
pub mod verdicts;

pub use drill::{Drill, DrillId, DrillKind};
pub use endpoint::{Endpoint, EndpointSlice, Readiness, SlicePort};
pub use export::{Export, ExportRecord, ServicePort, ServiceSpec, ServiceType};
pub use link::{LinkProfile, LinkTracker};
pub use listed::shortened_list;
pub use locality::Locality;
pub use loss_policy::LossPolicy;
pub use name::{ClusterId, Label, NameError, Namespace, ServiceKey, ServiceName};
pub use reachability::{Lease, Link, LinkState, Verdict};
pub use snapshot::{ClusterView, Import, ImportedCluster, Snapshot, Version};
pub use steering::Steering;
pub use verdicts::{VerdictTracker, Verdicts};
