//! Checks that a failover helps. *Goodput* is the share of the calls that are answered before their client gives up.
//!
//! - [`plan`] derives two clusters, a load and a failure from a seed. `load` says when calls begin.
//! - [`simulated`] runs a plan with the product's decisions, and [`real`] with its processes.
//! - `bounds` judges both.

mod bounds;
mod load;
pub mod plan;
pub mod real;
pub mod simulated;
mod view;
