//! The way to the agent of this cluster.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tombolo_daemon::seam::net::Network;
use tonic::transport::{Channel, Endpoint, Uri};

use super::uds::with_pings;
use super::{MeshAddresses, connect_uds};
use crate::v1::agent_client::AgentClient;
use crate::v1::drain_reports_client::DrainReportsClient;
use crate::v1::mesh_client::MeshClient;
use crate::v1::nodes_client::NodesClient;
use crate::v1::pod_addresses_client::PodAddressesClient;
use crate::v1::token_keys_client::TokenKeysClient;

/// Time limit for a connection within the cluster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to the agent, which opens itself again after a failure. Processes beside the agent use its socket. Sidecars in pods
/// reach it through the process `mesh`.
#[derive(Clone)]
pub struct AgentConnection {
    channel: Channel,
    address: Arc<str>,
}

impl AgentConnection {
    /// The agent at its Unix socket.
    #[must_use]
    pub fn local(socket: &Path, network: Arc<dyn Network>) -> Self {
        Self::over(connect_uds(socket, network), &socket.display().to_string())
    }

    /// The agent behind `channel`. `address` names it in messages.
    #[must_use]
    pub fn over(channel: Channel, address: &str) -> Self {
        Self {
            channel,
            address: Arc::from(address),
        }
    }

    /// The process `mesh` at one of `addresses`. `tls` is asked for each new connection.
    #[must_use]
    pub fn secured(
        addresses: Arc<MeshAddresses>,
        network: Arc<dyn Network>,
        tls: impl Fn() -> BoxFuture<'static, Arc<ClientConfig>> + Send + Sync + 'static,
    ) -> Self {
        let tls = Arc::new(tls);
        let name = addresses
            .current()
            .first()
            .map(ToString::to_string)
            .unwrap_or_default();
        let connector = tower::service_fn(move |_: Uri| {
            let all = Arc::clone(&addresses);
            let tls = Arc::clone(&tls);
            let network = Arc::clone(&network);
            async move {
                let tls = TlsConnector::from(tls().await);
                let mut last = io::Error::other("the mesh has no address");
                for address in all.current() {
                    let connected = async {
                        let stream = network.dial(address).await?;
                        tls.connect(address.ip().into(), stream).await
                    };
                    let connected = timeout(CONNECT_TIMEOUT, connected).await;
                    match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                        Ok(stream) => return Ok(TokioIo::new(stream)),
                        Err(error) => last = error,
                    }
                }
                all.resolve().await;
                Err(last)
            }
        });
        let channel =
            with_pings(Endpoint::from_static("http://mesh.tombolo")).connect_with_connector_lazy(connector);
        Self::over(channel, &name)
    }

    /// A client for calls.
    #[must_use]
    pub fn client(&self) -> AgentClient<Channel> {
        AgentClient::new(self.channel.clone())
    }

    /// A client for the counts of a drain.
    #[must_use]
    pub fn drain_client(&self) -> DrainReportsClient<Channel> {
        DrainReportsClient::new(self.channel.clone())
    }

    /// A client that asks for newer keys of token issuers.
    #[must_use]
    pub fn keys_client(&self) -> TokenKeysClient<Channel> {
        TokenKeysClient::new(self.channel.clone())
    }

    /// A client for the calls of node agents.
    #[must_use]
    pub fn nodes_client(&self) -> NodesClient<Channel> {
        NodesClient::new(self.channel.clone())
    }

    /// A client for the addresses of pods.
    pub(super) fn pods_client(&self) -> PodAddressesClient<Channel> {
        PodAddressesClient::new(self.channel.clone())
    }

    /// A client for calls that only the process `mesh` answers.
    #[must_use]
    pub fn mesh_client(&self) -> MeshClient<Channel> {
        MeshClient::new(self.channel.clone())
    }
}

impl fmt::Display for AgentConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

impl fmt::Debug for AgentConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AgentConnection").field(&self.address).finish()
    }
}
