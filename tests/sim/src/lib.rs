//! Deterministic simulation of a clusterset. The product's decision code runs on simulated time and a simulated network.
//! Each run is determined by its seed.
//!
//! - [`world`]: one run. [`faults`], [`operator`], [`fixture`]: what happens during a run.
//! - [`environment`], [`net`], [`disk`], [`raft`]: simulated time, network, disks and replicated log.
//! - [`broker`] (with [`publishing`], [`watching`]), [`agent`], [`gateway`] (with [`tunnels`]): the processes, around the
//!   product's code.
//! - [`requests`]: HTTP requests under random policies, in runs of their own.
//! - [`late_writes`]: one flow through proxies that pause and links that fail, in runs of its own.
//! - [`history`], [`invariants`]: the committed states, and the checks. [`mutant`]: intentional bugs. [`trace`]: the
//!   recorded decisions.
//!
//! `docs/decisions/0005-the-simulation-schedules-itself.md` explains why it does not use turmoil.

pub mod agent;
pub mod broker;
pub mod disk;
pub mod environment;
pub mod faults;
pub mod fixture;
pub mod gateway;
pub mod history;
pub mod invariants;
pub mod late_writes;
pub mod mutant;
pub mod net;
pub mod operator;
pub mod publishing;
pub mod raft;
pub mod requests;

pub mod trace;
pub mod tunnels;
pub mod watching;
pub mod world;

pub use mutant::Mutant;
pub use world::{Report, Violation};

/// Runs `seed`, optionally with an intentional bug.
#[must_use]
pub fn run(seed: u64, mutant: Option<Mutant>) -> Report {
    world::World::new(seed, mutant).run()
}
