//! Accepts connections and datagrams, and hands them to a direction.

mod datagrams;
mod listeners;
mod refusing;
mod report;

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tombolo_clusterset::model::places::Target;
use tombolo_daemon::seam::net::{ACCEPT_PAUSE, Listener, Stream};

pub use self::listeners::{ListenerStatus, Listeners, REBIND_AFTER, Statuses};
pub use self::report::report;
use crate::flow::Client;
use crate::process::Process;
use crate::upstream::RefusalProbe;

/// Serves the flow of a client at this address, through the listener with this port, to an import. It returns a probe if the target may refuse all clients.
pub(crate) type Serve = Arc<
    dyn Fn(Client, SocketAddr, u16, Target) -> BoxFuture<'static, Option<Box<RefusalProbe>>> + Send + Sync,
>;

/// Accepts connections until `stop` resolves, and runs what `serve` returns for each in its own task. A
/// connection is reset when it is dropped, until its flow has ended.
pub async fn connections<F: Future<Output = ()> + Send + 'static>(
    process: &Process,
    listener: Listener,
    stop: impl Future<Output = ()>,
    serve: impl Fn(Stream, SocketAddr) -> Result<F, String>,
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
                process.warn(|suppressed| {
                    tracing::warn!(%error, suppressed, "cannot accept connections; check the limit of open files");
                });
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        // A socket of both families reports IPv4 addresses as mapped ones.
        let client = SocketAddr::new(client.ip().to_canonical(), client.port());
        if let Err(error) = stream.reset_on_drop(true) {
            tracing::debug!(%client, %error, "the client closed its connection at once");
            continue;
        }

        match serve(stream, client) {
            Ok(flow) => drop(tokio::spawn(flow)),
            Err(reason) => {
                process.warn(|suppressed| tracing::warn!(%client, reason, suppressed, "connection reset"))
            }
        }
    }
}
