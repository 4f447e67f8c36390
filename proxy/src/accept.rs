//! Accepts flows: listens where the role asks for it, and enforces the limits.

mod datagrams;
mod listeners;
mod report;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tombolo_clusterset::endpoint::Protocol;
use tombolo_daemon::crowd::{self, source_of};
use tombolo_daemon::seam::net::{ACCEPT_PAUSE, Listener, Stream};
use tombolo_daemon::shutdown::DrainGuard;

pub use self::listeners::{ListenerStatus, Listeners, REBIND_AFTER, Statuses};
pub use self::report::report;
use crate::client::Client;
use crate::flow;
use crate::proxy::Proxy;
use crate::route::Destination;

/// A limit is reached.
pub type OverLimit = crowd::Full;

/// The place of a flow within the limits. A drain waits until it is dropped.
#[derive(Debug)]
pub(crate) struct Place {
    _of_flow: crowd::Place<IpAddr>,
    unidentified: Option<crowd::Place<IpAddr>>,
    _guard: DrainGuard,
}

impl Place {
    /// Counts the caller as one that has to identify itself.
    pub(crate) fn handshake(&mut self, client: &Client, destination: &Destination) -> Result<(), OverLimit> {
        if let (None, Destination::Application(application)) = (&self.unidentified, destination) {
            self.unidentified = Some(application.unidentified.admit(source_of(client.source()))?);
        }
        Ok(())
    }

    /// The caller has identified itself.
    pub(crate) fn identified(&mut self) {
        self.unidentified = None;
    }
}

/// Takes a place for a flow.
pub(crate) fn place(proxy: &Proxy, client: &Client, destination: &Destination) -> Result<Place, OverLimit> {
    let limits = &proxy.limits;
    let limit = match (destination, client.protocol()) {
        (Destination::Import { .. } | Destination::Address(_), Protocol::Udp) => &limits.datagrams,
        (Destination::Import { .. } | Destination::Address(_), _) => &limits.connections,
        (Destination::Export(_) | Destination::Relayed(..), _) => &limits.inbound,
        (Destination::Application(application), _) => &application.connections,
    };
    let mut place = Place {
        _of_flow: limit.admit(client.source())?,
        unidentified: None,
        _guard: proxy.shutdown.guard("flow"),
    };
    // Where plain connections are allowed, only those count that begin a handshake.
    if matches!(destination, Destination::Application(application) if !application.accepts_plain_text()) {
        place.handshake(client, destination)?;
    }
    Ok(place)
}

/// Where a connection goes.
pub enum Meant {
    /// To this destination.
    Known(Destination),
    /// The role has to ask the agent first.
    Asked(BoxFuture<'static, Destination>),
}

impl From<Destination> for Meant {
    fn from(destination: Destination) -> Self {
        Self::Known(destination)
    }
}

impl fmt::Debug for Meant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Known(destination) => destination.fmt(f),
            Self::Asked(_) => f.write_str("asked"),
        }
    }
}

/// Accepts connections until `stop` resolves, and serves each in its own task. `destination` decides where a connection goes. An error
/// resets the connection.
pub async fn connections<To: Into<Meant>>(
    proxy: Arc<Proxy>,
    listener: Listener,
    destination: impl Fn(&Stream, SocketAddr) -> Result<To, String>,
    stop: impl Future<Output = ()>,
) {
    tokio::pin!(stop);
    loop {
        let accepted = tokio::select! {
            () = &mut stop => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, client) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                proxy.warn(|suppressed| {
                    tracing::warn!(%error, suppressed, "cannot accept connections; check the limit of open files");
                });
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        // A socket of both families reports IPv4 addresses as mapped ones.
        let address = SocketAddr::new(client.ip().to_canonical(), client.port());
        match destination(&stream, address) {
            Ok(destination) => begin(&proxy, stream, address, destination.into()),
            Err(reason) => {
                proxy.warn(|suppressed| {
                    tracing::warn!(client = %address, reason, suppressed, "connection reset");
                });
                stream.abort();
            }
        }
    }
}

fn begin(proxy: &Arc<Proxy>, stream: Stream, address: SocketAddr, destination: Meant) {
    let client = match Client::connection(stream, address) {
        Ok(client) => client,
        Err(error) => {
            return tracing::debug!(client = %address, %error, "the client closed its connection at once");
        }
    };
    let proxy = Arc::clone(proxy);
    match destination {
        Meant::Known(destination) => drop(tokio::spawn(flow::serve(proxy, client, destination))),
        Meant::Asked(destination) => drop(tokio::spawn(async move {
            // The answer takes memory only until it is there.
            let destination = destination.await;
            tokio::spawn(flow::serve(proxy, client, destination));
        })),
    }
}
