//! A lab for tests with real processes: a clusterset in network namespaces, scripted servers and recording clients.
//!
//! A test runs in a [`sandbox`]. It describes a [`Clusterset`], starts it in a [`Lab`], and calls its services with a
//! [`client::Client`]. All faults can be combined, and changed while the test runs:
//!
//! | what fails | how |
//! |---|---|
//! | a link is slow, thin or lossy | [`wide_area::WideArea::set_link`] |
//! | a firewall drops packets | [`wide_area::WideArea::impose`] |
//! | a process ends or pauses | [`fleet::Fleet`] |
//! | a disk or a clock | [`Lab::set_disk`], [`Lab::set_clock`] |
//! | servers fail, hang, queue or stop | [`server::Server`] |
//! | pods become unready | [`layout::Layout::export`] |
//!
//! The processes get the conditions that most users have: CUBIC, the default number of threads, and [`Kernel::COMMON`].
//! [`pair`] describes the clusterset for tests and benchmarks of one link.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod binaries;
pub mod client;
mod clusterset;
pub mod command;
mod config;
pub mod dns;
pub mod exchange;
pub mod fleet;
mod kernel;
mod lab;
pub mod layout;
pub mod manifests;
pub mod pair;
pub mod sandbox;
pub mod server;
pub mod signer;
pub mod simulated_agent;
pub mod wait;
pub mod wide_area;

pub use clusterset::{Cluster, Clusterset, Gateway, Port, Profile, Protocol, Service};
pub use kernel::Kernel;
pub use lab::{Disk, Lab, Report};
