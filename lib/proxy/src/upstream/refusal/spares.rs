//! The connection of a successful probe waits for the next try of its client. Some servers accept only one connection.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::upstream::{BackendConnection, Route};

/// Most clients try again each second. Some servers close a connection that is silent for longer.
const WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Spares(Mutex<Vec<(Arc<Route>, BackendConnection)>>);

impl Spares {
    pub(super) fn offer(self: Arc<Self>, probed: Route, connection: BackendConnection) {
        let probed = Arc::new(probed);
        self.0.lock().push((Arc::clone(&probed), connection));

        tokio::spawn(async move {
            sleep(WAIT_MAX).await;
            self.0.lock().retain(|(route, _)| !Arc::ptr_eq(route, &probed));
        });
    }

    /// Access rules and NetworkPolicies have judged the client of the probe, so no other client gets its connection.
    pub(super) fn take(&self, route: &Route) -> Option<BackendConnection> {
        let fits = |(probed, connection): &(Arc<Route>, BackendConnection)| {
            let is_same_client = route.source.is_none()
                && route.client.ip() == probed.client.ip()
                && route.pod == probed.pod
                && route.caller == probed.caller;
            let is_same_target =
                route.callee.service() == probed.callee.service() && route.hostname == probed.hostname;
            is_same_client && is_same_target && route.attempts.contains(&connection.attempt)
        };

        let mut all = self.0.lock();
        let at = all.iter().position(fits)?;
        Some(all.swap_remove(at).1)
    }
}
