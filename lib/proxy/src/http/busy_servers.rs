//! The HTTP/2 servers at which a client has running requests. Its keepalive ping is answered when one of them has answered.
//!
//! If all are silent, the client's own timeout ends its connection. If only some are, that would end the healthy calls too. So this
//! process ends the connections to the silent ones, as a client with a connection to each server would.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::upstream::connection::Prober;

/// A ping does not say how long its client waits. This is the default of gRPC's libraries.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The servers of one client.
#[derive(Debug, Default)]
pub(super) struct BusyServers {
    /// Each server, with the number of its requests.
    servers: Mutex<Vec<(Arc<Prober>, u32)>>,
    left: Notify,
}

/// Counts one request at its server, until it is dropped.
#[derive(Debug)]
pub(super) struct BusyServer<'s> {
    all: &'s BusyServers,
    server: Arc<Prober>,
}

impl BusyServers {
    pub(super) fn add(&self, server: &Arc<Prober>) -> BusyServer<'_> {
        let mut servers = self.servers.lock();
        match servers.iter_mut().find(|(one, _)| Arc::ptr_eq(one, server)) {
            Some((_, requests)) => *requests += 1,
            None => servers.push((Arc::clone(server), 1)),
        }

        BusyServer {
            all: self,
            server: Arc::clone(server),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.servers.lock().is_empty()
    }

    /// Probes each present server. Cancels `answered` at the first answer, or when none has a request of the client any more.
    /// Silent servers lose their connections only if the ping surely `is_keepalive`.
    pub(super) async fn probe(&self, answered: &CancellationToken, is_keepalive: bool) {
        let servers = self.servers.lock().clone();
        let overdue = async || {
            answered.cancelled().await;
            if is_keepalive {
                sleep(KEEPALIVE_TIMEOUT).await;
            }
            is_keepalive
        };

        join_all(servers.iter().map(async |(server, _)| {
            tokio::select! {
                () = server.answered() => answered.cancel(),
                () = self.until_idle(server) => {}
                must_end = overdue() => if must_end { server.end() },
            }
        }))
        .await;
        answered.cancel();
    }

    async fn until_idle(&self, server: &Arc<Prober>) {
        loop {
            // Subscribed first, so that the end of the last request is not missed.
            let left = self.left.notified();
            if !self
                .servers
                .lock()
                .iter()
                .any(|(one, _)| Arc::ptr_eq(one, server))
            {
                return;
            }
            left.await;
        }
    }
}

impl Drop for BusyServer<'_> {
    fn drop(&mut self) {
        let mut servers = self.all.servers.lock();
        let Some(at) = servers.iter().position(|(one, _)| Arc::ptr_eq(one, &self.server)) else {
            return;
        };

        servers[at].1 -= 1;
        if servers[at].1 == 0 {
            servers.swap_remove(at);
            self.all.left.notify_waiters();
        }
    }
}
