//! Checks that failover serves calls. *Goodput* is the share of the calls that succeed before their client gives up.
//!
//! - [`scenario`] derives clusters, calls and a failure from a seed. [`calls`] draws the calls, and [`pods`] answers them.
//! - [`simulation`] runs a scenario on simulated time, with the product's whole choice of an endpoint.
//! - [`references`] runs the same calls at home, with the best fixed split, and with a cap at each receiver.
//! - [`limits`] judges many seeds together.
//!
//! The crate does no I/O, so an optimised build of it is quick. `tombolo-chaos goodput` runs scenarios with real processes.

pub mod calls;
pub mod limits;
pub mod pods;
pub mod references;
pub mod scenario;
pub mod score;
pub mod simulation;
