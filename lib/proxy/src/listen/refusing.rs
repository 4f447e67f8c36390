//! A TCP listener that is closed while its target refuses connections. The kernel then refuses the clients.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tombolo_clusterset::model::places::Target;
use tombolo_daemon::seam::net::Listener;

use super::Serve;
use crate::flow::Client;
use crate::process::Process;
use crate::upstream::RefusalProbe;

/// Serves the connections to `address`. It returns only if the address cannot be bound again.
pub(super) async fn serve(
    process: &Process,
    mut listener: Listener,
    address: SocketAddr,
    serve: Serve,
    target: impl Fn() -> Target,
) -> std::io::Error {
    loop {
        let failures = Arc::new(Failures::default());
        let flow = |stream, client| {
            let failures = Arc::clone(&failures);
            Ok(
                serve(Client::Connection(stream), client, address.port(), target())
                    .map(move |probe| failures.report(probe)),
            )
        };

        let mut refusal = None;
        let refused = async { refusal = Some(failures.until_refusal().await) };
        super::connections(process, listener, refused, flow).await;

        tracing::info!(%address, service = %target().service, "the target accepts no connections; refusing its clients");
        if let Some(mut probe) = refusal {
            while probe.is_about(&target()) && Box::pin(probe.still_refuses()).await {}
        }

        listener = match process.seams.network.listen(address).await {
            Ok(listener) => listener,
            Err(error) => return error,
        };
        tracing::info!(%address, service = %target().service, "listening again");
    }
}

/// The probe of the flow that has failed last.
#[derive(Debug, Default)]
struct Failures {
    last: Mutex<Option<Box<RefusalProbe>>>,
    has_new: Notify,
}

impl Failures {
    fn report(&self, probe: Option<Box<RefusalProbe>>) {
        if probe.is_some() {
            *self.last.lock() = probe;
            self.has_new.notify_one();
        }
    }

    async fn until_refusal(&self) -> Box<RefusalProbe> {
        loop {
            self.has_new.notified().await;

            let last = self.last.lock().take();
            // Probes are boxed, because a gateway has thousands of listeners.
            if let Some(mut probe) = last
                && Box::pin(probe.confirm()).await
            {
                return probe;
            }
        }
    }
}
