//! Why an attempt failed. Retries depend on it.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tombolo_clusterset::ClusterId;
use tombolo_daemon::seam::net::HostNetwork;
use tombolo_pool::NoTunnel;
use tombolo_tunnel::{OpenError, Refusal};

use crate::callee::Callee;
use crate::telemetry::{ErrorKind, FlowError};
use crate::upstream::egress_gateway::GatewayError;

/// An endpoint counts as silent if it has not accepted a connection within this time. A lost SYN packet is sent
/// again after 1 s (RFC 6298 §2.1). Meanwhile other endpoints are tried.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Why one attempt failed. No byte of the flow has reached a backend.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    /// The endpoint refused or reset the connection, or its host cannot be reached. The error has the
    /// address.
    #[error(transparent)]
    Endpoint(io::Error),
    /// The endpoint did not answer in time.
    #[error("{address} did not answer in time")]
    Silent {
        /// The endpoint.
        address: SocketAddr,
    },
    /// This host has no sockets, ports or memory left. That is not the endpoint's fault.
    #[error(
        "this host cannot open a connection to {address}: {source}; check the limits of open files and local ports"
    )]
    LocalResources {
        /// The endpoint.
        address: SocketAddr,
        /// What the host ran out of.
        source: io::Error,
    },
    /// The service requires mTLS, and endpoints speak mTLS only over TCP.
    #[error("the service requires mTLS, which is not available over UDP")]
    NoMtlsOverUdp,
    /// The service requires mTLS from pod to pod, and the gateways do not offer it.
    #[error(
        "the service requires mTLS from pod to pod, and the path to {0} does not offer it; it needs TCP and a sidecar in the called pod"
    )]
    NotEndToEnd(ClusterId),
    /// The handshake with the sidecar in another cluster failed.
    #[error("mTLS to the sidecar in {cluster} failed: {source}")]
    Nested {
        /// That cluster.
        cluster: ClusterId,
        /// Why.
        source: io::Error,
    },
    /// An egress gateway gave no connection to the server.
    #[error(transparent)]
    Egress(#[from] GatewayError),
    /// There is no tunnel to the cluster.
    #[error(transparent)]
    NoTunnel(#[from] NoTunnel),
    /// A tunnel did not take the flow, or the other cluster refused it.
    #[error(transparent)]
    Tunnel(#[from] OpenError),
    /// The task that connected has failed.
    #[error("connecting failed: {0}; this is a bug, please report it with the log")]
    Task(#[from] tokio::task::JoinError),
}

impl ConnectError {
    /// Classifies what the host said about a connection to `address`.
    pub(super) fn of(address: SocketAddr, source: io::Error) -> Self {
        if HostNetwork::is_peer_fault(&source) {
            Self::Endpoint(source)
        } else {
            Self::LocalResources { address, source }
        }
    }

    /// Whether the endpoint is to blame, so that its health suffers.
    pub(super) fn blames_endpoint(&self) -> bool {
        matches!(self, Self::Endpoint { .. } | Self::Silent { .. })
    }

    /// Whether the endpoint accepts no connection from any caller. A silent one may only have a full accept queue.
    pub(super) fn is_refusal(&self) -> bool {
        match self {
            Self::Endpoint(error) => matches!(
                error.kind(),
                io::ErrorKind::ConnectionRefused | io::ErrorKind::HostUnreachable
            ),
            Self::Tunnel(OpenError::Refused { refusal, .. }) => {
                matches!(refusal, Refusal::BackendRefused | Refusal::NoEndpoint)
            }
            _ => false,
        }
    }

    /// Whether the service has as many connections of other clusters as its export allows.
    pub(super) fn is_full(&self) -> bool {
        matches!(self, Self::Tunnel(OpenError::Refused { refusal, .. }) if *refusal == Refusal::Full)
    }

    /// Whether a NetworkPolicy denies the caller.
    pub(super) fn is_of_network_policy(&self) -> bool {
        matches!(self, Self::Tunnel(OpenError::Refused { refusal, .. }) if refusal.is_of_network_policy())
    }

    /// Whether NetworkPolicies deny the pod of this sidecar in its own cluster.
    pub(super) fn is_denied_at_home(&self) -> bool {
        matches!(self, Self::Tunnel(OpenError::Refused { refusal, .. }) if *refusal == Refusal::DeniedAtHome)
    }

    /// Whether another attempt may succeed. A refusal can concern the caller and hold everywhere.
    pub(super) fn may_try_elsewhere(&self) -> bool {
        match self {
            Self::Tunnel(OpenError::Refused { refusal, .. }) => refusal.may_move(),
            Self::Tunnel(error) => error.is_of_tunnel(),
            Self::Egress(error) => matches!(error, GatewayError::Failure(_)),
            Self::Endpoint { .. }
            | Self::Silent { .. }
            | Self::LocalResources { .. }
            | Self::NoMtlsOverUdp
            | Self::NotEndToEnd(_)
            | Self::Nested { .. }
            | Self::NoTunnel(_)
            | Self::Task(_) => true,
        }
    }
}

/// The error of a flow to `callee` whose first attempts failed for these `reasons`.
pub(super) fn not_connected(callee: &Callee, reasons: &[ConnectError]) -> FlowError {
    let denies = |reason: &ConnectError| match reason {
        ConnectError::Tunnel(OpenError::Refused { refusal, .. }) => *refusal == Refusal::NotGranted,
        _ => matches!(reason, ConnectError::Egress(GatewayError::Refusal(_))),
    };
    let mut texts: Vec<String> = reasons.iter().map(ToString::to_string).collect();
    texts.dedup();

    let (kind, text) = match reasons {
        [] => (ErrorKind::NotConnected, "no backend answered in time".to_owned()),
        _ if reasons.iter().all(denies) => (ErrorKind::Forbidden, texts.join("; ")),
        _ if reasons.iter().all(ConnectError::is_of_network_policy) => {
            (ErrorKind::Refused(Refusal::NetworkPolicy), texts.join("; "))
        }
        _ if reasons.iter().all(ConnectError::is_full) => {
            (ErrorKind::Refused(Refusal::Full), texts.join("; "))
        }
        [ConnectError::Egress(GatewayError::Limit(_))] => (ErrorKind::OverLimit, texts.join("; ")),
        _ => (ErrorKind::NotConnected, texts.join("; ")),
    };
    FlowError {
        is_refusal: !reasons.is_empty() && reasons.iter().all(ConnectError::is_refusal),
        ..FlowError::new(kind, format_args!("{callee} was not reached: {text}"))
    }
}
