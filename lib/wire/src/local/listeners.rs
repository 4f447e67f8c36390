//! The feed of the gateway's listeners.

use std::path::Path;
use std::sync::Arc;

use tokio::sync::watch;
use tombolo_clusterset::model::places::BoundPlaces;
use tombolo_daemon::seam::Seams;
use tracing::warn;

use super::connect_uds;
use super::subscription::{Event, TaskGuard, follow};
use crate::convert::apply_listeners_update;
use crate::v1;
use crate::v1::gateway_client::GatewayClient;

/// Follows the listeners of the gateway. The table is empty while the gateway is not connected, because its sockets close when it
/// ends.
#[derive(Debug, Clone)]
pub struct ListenersFeed {
    newest: watch::Receiver<Arc<BoundPlaces>>,
    _task: Arc<TaskGuard>,
}

impl ListenersFeed {
    /// Subscribes to the gateway at `socket`. Must be called inside a tokio runtime.
    #[must_use]
    pub fn start(socket: &Path, seams: Seams) -> Self {
        let (sender, newest) = watch::channel(Arc::default());
        let client = GatewayClient::new(connect_uds(socket, Arc::clone(&seams.network)));
        let task = tokio::spawn(async move {
            let open = || {
                let mut client = client.clone();
                async move { client.watch_listeners(v1::WatchListenersRequest {}).await }
            };
            follow("listeners", seams, open, |event| {
                match event {
                    Event::Opened => {}
                    Event::Message(update) => {
                        let mut places = BoundPlaces::clone(&sender.borrow());
                        apply_listeners_update(
                            &mut places,
                            &update,
                            |invalid| warn!(%invalid, "ignored an invalid listener in the gateway's report"),
                        );
                        sender.send_replace(Arc::new(places));
                    }
                    Event::Lost => _ = sender.send_replace(Arc::default()),
                }
                true
            })
            .await;
        });
        Self {
            newest,
            _task: Arc::new(TaskGuard::new(&task)),
        }
    }

    /// A receiver for all later tables. It may skip intermediate ones.
    #[must_use]
    pub fn receiver(&self) -> watch::Receiver<Arc<BoundPlaces>> {
        self.newest.clone()
    }
}
