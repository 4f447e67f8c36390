//! Connects to the other addresses of a host if the known ones fail: to those of the other family, and to
//! those of a new answer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::telemetry::FlowError;
use crate::upstream::{BackendConnection, Fallback, Route, Upstream};

/// After this time without a connection, the other addresses are tried too. A lost SYN is sent again then
/// (RFC 6298 §2.1).
const FALLBACK_AFTER: Duration = Duration::from_secs(1);

impl Upstream {
    /// Like [`Self::connect`], but also tries the other addresses of `fallback` that `allows` accepts. The
    /// error is that of `route`.
    pub(crate) async fn connect_to_host(
        self: &Arc<Self>,
        route: &Route,
        fallback: &Fallback,
        allows: impl Fn(&SocketAddr) -> bool,
    ) -> Result<BackendConnection, FlowError> {
        if fallback.names.is_empty() {
            return self.connect(route).await;
        }

        let failure = Notify::new();
        let began = self.process.now();
        let second = Box::pin(async {
            // The fallback begins when the first route fails or takes too long.
            drop(timeout(FALLBACK_AFTER, failure.notified()).await);

            let names = &self.external.names;
            let answers = join_all(fallback.names.iter().map(|(name, _)| names.recent(name, began))).await;
            let found = answers
                .iter()
                .zip(&fallback.names)
                .flat_map(|(answer, (_, port))| {
                    answer.addresses.iter().map(|ip| SocketAddr::new(*ip, *port))
                });

            let is_new =
                |address: &SocketAddr| route.attempts.iter().all(|one| one.address() != Some(*address));
            let attempt = |address| fallback.peer.at(address);

            let other = Route {
                attempts: found.filter(is_new).filter(&allows).map(attempt).collect(),
                ..route.clone()
            };
            self.connect(&other).await
        });

        let first = Box::pin(async {
            let connected = self.connect(route).await;
            failure.notify_one();
            connected
        });

        match select(first, second).await {
            Either::Left((Ok(connected), _)) | Either::Right((Ok(connected), _)) => Ok(connected),
            Either::Left((Err(error), second)) => second.await.map_err(|_| error),
            Either::Right((Err(_), first)) => first.await,
        }
    }
}
