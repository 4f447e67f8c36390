//! HTTP requests. Each one is balanced and tried on its own. A direction decides where it goes.
//!
//! ```text
//! server ─▶ Handler of the direction ─▶ HttpTarget ─▶ exchange ─▶ attempt: get a connection, send, pass the response on ─▶ again?
//! ```

pub(crate) mod answer;
mod busy_servers;
mod downstream;
mod exchange;
mod replay;
mod reply;
mod role;
mod server;
mod target;
mod upgrade;
mod uploads;

use std::pin::Pin;

pub(crate) use self::downstream::{Downstream, Session};
pub(crate) use self::exchange::{Exchange, NextStep, connect_ahead};
pub(crate) use self::reply::{KeptResponse, Reply};
pub(crate) use self::role::{Dialler, GatewayClient, Public, Role};
pub(crate) use self::server::{HEAD_TIMEOUT, Handler, serve};
pub(crate) use self::target::{HeaderChange, HttpTarget};

/// Like `Box::pin(make())`. The memory is taken first, so that a large future is built in its place and not
/// copied there.
fn boxed<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}
