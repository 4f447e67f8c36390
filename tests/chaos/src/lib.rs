//! Chaos tests: failures that an operator may see, reproduced with real processes. Each of them is a *story*.
//!
//! `tests/` has end-to-end tests on loopback addresses, as a new user would run `tombolo up`. The stories here each
//! have their own network: a namespace for each cluster and broker, latency from a relay, packet loss and partitions
//! from nftables, steady traffic, and an error budget.
//!
//! - Pure modules: [`figures`], [`budget`], [`outcome`], [`report`], [`trend`], and the decisions of [`wide_area`].
//! - Modules with I/O: [`sandbox`], [`wide_area`], [`fleet`], [`testbed`], [`load`], [`propagation`],
//!   [`cluster_observer`], [`resources`].
//! - [`stories`] has the steps of each story. [`harness`] runs them.
//! - [`network`] compares Tombolo with plain TCP on generated links. [`discovery`] runs brokers and agents on such links.
//! - [`verdicts`] compares the reports of drains and drills with what clients count. [`goodput`] checks that a failover helps.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod backends;
pub mod binaries;
pub mod budget;
pub mod clock;
pub mod cluster_observer;
mod command;
pub mod discovery;
pub mod figures;
pub mod fleet;
pub mod goodput;
pub mod harness;
pub mod http;
pub mod layout;
pub mod load;
pub mod network;
pub mod others;
pub mod outcome;
pub mod propagation;
pub mod report;
pub mod resources;
pub mod sandbox;
pub mod services;
pub mod source;
pub mod stories;
pub mod story;
pub mod testbed;
pub mod trend;
pub mod verdicts;
pub mod wide_area;
