//! The dashboard. It asks the processes of a clusterset for their reports, and more often while a browser shows it.
//!
//! ```text
//! processes ── reports ──▶ history ──▶ state, charts ──▶ picture, map, departures ── JSON ──▶ page (assets/)
//!                                                        drill ◀── POST ─────────────────────┘
//! ```
//! Only `server` and `drill` do I/O.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod charts;
mod departures;
mod drill;
mod guard;
mod health;
mod history;
mod map;
mod picture;
mod proofs;
mod reasons;
mod risks;
mod server;
mod state;

use std::ffi::OsString;
use std::fmt::Debug;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tombolo_observability::report::Report;

pub use proofs::{ProofItem, ProofState};
pub use risks::RiskItem;
pub use server::Page;

/// The answer of one process, or why there is none.
#[derive(Debug, Clone)]
pub struct Answer {
    /// Names the process, such as `the gateway of east`.
    pub source: String,
    /// Its report.
    pub report: Result<Report, String>,
}

/// What only the brokers know. Each error is a sentence for the user.
#[derive(Debug, Clone)]
pub struct Readiness {
    /// What the loss of each cluster would mean, by cluster.
    pub risks: Result<Vec<RiskItem>, String>,
    /// The last proof of each export.
    pub proofs: Result<Vec<ProofItem>, String>,
}

/// The clusterset that the page shows.
pub trait Clusterset: Send + Sync + Debug {
    /// Asks all processes.
    fn reports(&self) -> BoxFuture<'_, Vec<Answer>>;

    /// Asks the brokers.
    fn readiness(&self) -> BoxFuture<'_, Readiness>;

    /// The warnings about clusters that refuse calls at their limit. None are known without the brokers.
    fn refusals(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Rates are averages over this time. It must be longer than the interval at which sidecars report.
    fn window(&self) -> Duration;

    /// The program `tombolo` with the options that select the clusterset.
    ///
    /// # Errors
    /// Why drills cannot be run, as a sentence for the user.
    fn command(&self) -> Result<Vec<OsString>, String>;
}
