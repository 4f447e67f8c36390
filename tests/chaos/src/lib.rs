//! Chaos tests: failures that an operator may see, reproduced with real processes in the lab of [`tombolo_lab`].
//!
//! - [`stories`] has failures under steady traffic, each with an error budget. [`harness`] runs them in the
//!   [`clusterset`], and [`load`], [`propagation`], [`cluster_observer`] and [`resources`] record what happens.
//!   [`figures`], [`budget`], [`trend`] and [`outcome`] judge that without I/O.
//! - [`network`] compares Tombolo with plain TCP on generated links. [`discovery`] runs brokers and agents on such links.
//! - [`verdicts`] compares the reports of drains and drills with what clients count. [`goodput`] compares a failover with its
//!   simulation.
//! - [`combined`] has faults of a link, a process and the servers at once.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod budget;
mod choice;
pub mod clock;
pub mod cluster_observer;
pub mod clusterset;
pub mod combined;
pub mod discovery;
pub mod figures;
pub mod goodput;
pub mod harness;
pub mod load;
pub mod network;
pub mod outcome;
pub mod propagation;
pub mod report;
pub mod resources;
pub mod source;
pub mod stories;
pub mod story;
pub mod trend;
pub mod verdicts;
