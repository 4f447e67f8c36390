//! Takes over from a gateway that still drains on the same machine.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tombolo_daemon::Seams;
use tombolo_wire::local::connect_uds;
use tombolo_wire::v1::HandOverRequest;
use tombolo_wire::v1::gateway_client::GatewayClient;
use tracing::{debug, info};

/// How long the old process may take to answer, and then to close an address.
const PATIENCE: Duration = Duration::from_secs(3);

/// Nothing tells when an address becomes free.
const RETRY_EVERY: Duration = Duration::from_millis(20);

/// Whether an old process has agreed to close its addresses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Takeover {
    pub(super) has_predecessor: bool,
}

impl Takeover {
    /// Asks the gateway at `socket`, if there is one.
    pub(super) async fn ask(socket: &Path, seams: &Seams) -> Self {
        let mut client = GatewayClient::new(connect_uds(socket, Arc::clone(&seams.network)));
        let answer = timeout(PATIENCE, client.hand_over(HandOverRequest {})).await;

        let has_predecessor = matches!(answer, Ok(Ok(_)));
        match has_predecessor {
            true => info!("taking over from a gateway that drains"),
            false => debug!(?answer, "no gateway hands over"),
        }
        Self { has_predecessor }
    }

    /// Runs `listen`, and again while the old process may still have the address.
    pub(super) async fn listen<T, E, F>(self, seams: &Seams, listen: impl Fn() -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        let gives_up_at = seams.clock.now() + PATIENCE;

        loop {
            let result = listen().await;
            if result.is_ok() || !self.has_predecessor || seams.clock.now() >= gives_up_at {
                return result;
            }
            sleep(RETRY_EVERY).await;
        }
    }
}
