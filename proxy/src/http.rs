//! HTTP requests of the workload behind a sidecar. Each request is routed, balanced and tried on its own.
//!
//! ```text
//! server ─▶ exchange ─┬─▶ admission: tokens, authorizers, access rules, rate limits
//!                     ├─▶ target: decide (crate `traffic`), change the head
//!                     └─▶ attempt: choose an endpoint, connect, send, pass the response on ─▶ again?
//! ```
//! - Pure: [`h1::head`], [`h1::body`], [`load`], the choice in [`endpoints`].
//! - Computed when something changes, only read by requests: [`services`], [`fault`].
//! - Hosts outside the clusterset: [`external`].
//! - Backend connections: [`pool`] has those of an endpoint, [`downstream`] those that belong to one client.
//! - The versions of HTTP meet in [`message`], [`body`] and [`reply`].

mod answer;
pub(crate) mod authorizer;
mod body;
mod downstream;
mod endpoints;
mod exchange;
pub(crate) mod external;
pub(crate) mod fault;
mod h1;
mod h2;
pub mod inbound;
mod load;
pub(crate) mod message;
pub(crate) mod own;
mod pool;
mod rate;
pub mod record;
mod replay;
mod reply;
mod server;
pub(crate) mod services;
mod upgrade;
mod upstream;
mod workload;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use self::exchange::{Called, Context};
pub use self::h1::forwarded;
pub(crate) use self::own::get;
pub use self::server::Version;
use crate::client::Client;
use crate::identify::Caller;
use crate::plans::PortId;
use crate::proxy::Proxy;
use crate::record::{End, Record};
use crate::route::Destination;

/// How often waiting connections are checked for their age.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// Serves the requests of a client until its connection ends.
pub(crate) async fn requests(
    proxy: &Arc<Proxy>,
    client: Client,
    caller: &Caller,
    version: Version,
    record: &Record,
) -> End {
    let flow = record.flow();
    let Client::Connection { stream, address } = client else {
        return End::ResetByLocal("only connections carry requests".to_owned());
    };
    record.carries_requests();
    let called = match &flow.destination {
        Destination::Import { target, .. }
        | Destination::Export(target)
        | Destination::Relayed(_, target) => Called::Service(PortId {
            scope: flow.destination.scope(),
            service: target.service.clone(),
            protocol: flow.protocol,
            port: target.port,
        }),
        Destination::Application(application) => Called::Application(Arc::clone(application)),
        Destination::Address(address) => Called::Address(address.to),
    };
    let context = Context {
        follows_routes: true,
        downstream: Arc::default(),
        client_cert: caller.client_cert(&proxy.identity),
        proxy: Arc::clone(proxy),
        client: address,
        affinity: caller.affinity(&proxy.identity, address.ip()),
        caller: caller.clone(),
        called,
        http2: version == Version::Http2,
    };
    match server::serve(context, stream).await {
        Ok(()) => End::Completed,
        Err(error) => End::ResetByLocal(error.to_string()),
    }
}

/// Like `Box::pin(make())`. The memory is taken first, so that a large future is built in its place and not copied there.
fn boxed<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}

/// Closes connections to backends that no request uses, for as long as the process runs.
pub async fn keep(proxy: Arc<Proxy>) {
    let Some(services) = &proxy.services else {
        return std::future::pending().await;
    };
    loop {
        tokio::time::sleep(SWEEP_EVERY).await;
        services.sweep(&proxy);
    }
}
