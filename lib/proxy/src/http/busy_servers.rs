//! The HTTP/2 servers at which a client has running requests. They must answer before the client's keepalive ping is answered.

use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::upstream::connection::Prober;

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

    /// Resolves when each present server has answered a probe, or has no request of the client any more.
    pub(super) async fn answered(&self) {
        let servers = self.servers.lock().clone();

        join_all(servers.iter().map(async |(server, _)| {
            tokio::select! {
                () = server.answered() => {}
                () = self.until_idle(server) => {}
            }
        }))
        .await;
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
