//! The common base of all roles. It knows nothing about clusters and services.
//!
//! - Pure modules: [`address`], [`backoff`], [`log_limit`], [`metrics`].
//! - State that tasks share: [`connection_limit`] (limits concurrent connections), [`pending_connections`] (limits unauthenticated
//!   connections), [`ready`] (readiness), [`shutdown`] (draining).
//! - [`relay`]: forwards bytes between two connections.
//! - `sock_diag`: inspects and resets TCP connections, on Linux.
//! - [`seam`]: network, disk, clock and entropy as traits, so that tests can replace them. [`uds`] has its Unix sockets.
//! - `shell`: modules with I/O: [`admin`], [`config`], [`download`], [`lookup`], [`pktinfo`], [`signals`], [`startup`], [`supervise`],
//!   [`telemetry`].

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests read the clock directly")
)]

pub mod address;
pub mod backoff;
pub mod connection_limit;
pub mod log_limit;
pub mod metrics;
pub mod pending_connections;
pub mod ready;
pub mod relay;
pub mod seam;
pub mod shell;
pub mod shutdown;
#[cfg(target_os = "linux")]
pub mod sock_diag;
pub mod token_bucket;
pub mod uds;

pub use ready::Readiness;
pub use seam::Seams;
pub use shutdown::Shutdown;

/// The result of a role's `run`. The future is boxed, so that it is compiled once in its own crate. The code of an
/// `async fn` would be generated again in each program and test that awaits it.
pub type Role<E> = futures_util::future::BoxFuture<'static, Result<(), E>>;

pub use shell::{admin, config, download, lookup, pktinfo, signals, startup, supervise, telemetry};
