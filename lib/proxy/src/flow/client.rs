//! The client's side of a flow.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::{Flow, Handling, IncomingFlow};

use super::datagrams::Datagrams;
use crate::telemetry::{ErrorKind, FlowError};

/// A client that waits for its backend.
#[derive(Debug)]
pub(crate) enum Client {
    /// A TCP connection. Dropping it resets it until both directions have ended.
    Connection(Stream),
    Datagrams(Datagrams),
    /// A flow that another gateway or a sidecar opens through a tunnel.
    Tunnel(Box<IncomingFlow>),
}

/// A client that can send.
#[derive(Debug)]
pub(super) enum Channel {
    Connection(Stream),
    Datagrams(Datagrams),
    Flow(Box<Flow>),
}

impl Client {
    pub(crate) fn protocol(&self) -> Protocol {
        match self {
            Self::Connection(_) => Protocol::Tcp,
            Self::Datagrams(_) => Protocol::Udp,
            Self::Tunnel(flow) => flow.header().protocol,
        }
    }

    /// The ClientHello with which the caller's sidecar offers mTLS to the sidecar of the endpoint.
    pub(crate) fn client_hello(&self) -> Option<Bytes> {
        match self {
            Self::Tunnel(flow) => flow.header().client_hello.clone(),
            Self::Connection(_) | Self::Datagrams(_) => None,
        }
    }

    /// The address that limits count the client at `address` by: that of the peer for flows through a tunnel.
    pub(crate) fn source(&self, address: SocketAddr) -> IpAddr {
        match self {
            Self::Tunnel(flow) => flow.tunnel().remote_addr().ip(),
            Self::Connection(_) | Self::Datagrams(_) => address.ip(),
        }
    }

    /// Resolves when the client goes away before it has an answer. Only tunnels report that.
    pub(super) async fn abandoned(&mut self) {
        match self {
            Self::Tunnel(flow) => flow.abandoned().await,
            Self::Connection(_) | Self::Datagrams(_) => std::future::pending().await,
        }
    }

    /// Reports that a backend is connected, and what it does with the payload.
    pub(super) async fn accept(self, handling: Handling) -> Result<Channel, FlowError> {
        let accepted = match self {
            Self::Connection(stream) => Ok(Channel::Connection(stream)),
            Self::Datagrams(datagrams) => Ok(Channel::Datagrams(datagrams)),
            Self::Tunnel(flow) if flow.header().protocol == Protocol::Udp => {
                let accepted = flow.accept_udp().await;
                accepted.map(|flow| Channel::Datagrams(Datagrams::Tunnel(Box::new(flow))))
            }
            Self::Tunnel(flow) => flow
                .accept_with(handling)
                .await
                .map(|flow| Channel::Flow(Box::new(flow))),
        };

        accepted.map_err(|_| FlowError::abandoned())
    }

    /// Ends a flow that has no backend and returns the reason. TCP clients see a reset, tunnels get the
    /// reason.
    pub(crate) async fn refuse(self, error: FlowError) -> FlowError {
        if let Self::Tunnel(flow) = self {
            let detail = match error.kind {
                // The caller may belong to others, and learns no names of rules.
                ErrorKind::Denied => {
                    "the access rules of the service deny the call; the log of its gateway names the rule"
                }
                _ if error.is_of_network_policy() => {
                    "a NetworkPolicy denies the call; the log of the gateway names it"
                }
                _ => &error.detail,
            };
            flow.refuse(error.refusal(), detail).await;
        }
        error
    }
}
