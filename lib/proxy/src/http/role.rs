//! What this process is for a client, and all that follows from it.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tombolo_tunnel::FlowPath;

use crate::codec::gzip::Compressor;
use crate::codec::h2::settings::{GATEWAY_WINDOW_OF_STREAM, WINDOW_OF_STREAM};
use crate::codec::h2::windows::WindowBudget;
use crate::telemetry::FlowError;
use crate::upstream::endpoints::Endpoint;
use crate::upstream::private_pools::PrivatePools;
use crate::upstream::{BackendConnection, Route};

/// What this process is for the client.
#[derive(Debug)]
pub(crate) enum Role {
    /// The client's own sidecar.
    Outbound,
    /// The sidecar of the server. The connections to this application belong to the client alone, and end with its own.
    Inbound(Arc<Endpoint>),
    /// The gateway of a server without a sidecar. It treats this pod as [`Self::Inbound`] treats its application. The pod gets
    /// bytes only under the promises of the client's flow.
    Receiver(Arc<Endpoint>, FlowPath),
    /// The gateway of a client without a sidecar.
    Gateway(Box<GatewayClient>),
    /// The edge. The client can be anyone, so it gets less time and memory.
    Edge(Public),
}

/// How a client of the edge is treated.
#[derive(Debug, Clone)]
pub(crate) struct Public {
    /// For so long, the client may accept no data.
    pub(crate) stall_max: Duration,
    pub(crate) compressor: Option<Compressor>,
    pub(crate) windows: WindowBudget,
    /// Whether the peer is a trusted proxy, such as a cloud's load balancer.
    pub(crate) is_proxy: bool,
}

/// How a client of a gateway is treated. It shares no backend connection.
#[derive(Debug)]
pub(crate) struct GatewayClient {
    pub(crate) dialler: Arc<dyn Dialler>,
    pub(crate) pools: PrivatePools,
    /// Each HTTP/2 connection refers to it. When the last one loses its server, the client gets GOAWAY. A gRPC
    /// channel then waits for a server, as it does without a gateway.
    pub(super) connections: Arc<()>,
}

/// Opens the backend connections of one client.
pub(crate) trait Dialler: Send + Sync + Debug {
    /// The attempt of the result may leave the choice of the endpoint to its cluster.
    fn connect(self: Arc<Self>, route: Route) -> BoxFuture<'static, Result<BackendConnection, FlowError>>;
}

impl GatewayClient {
    pub(crate) fn new(dialler: Arc<dyn Dialler>) -> Box<Self> {
        Box::new(Self {
            dialler,
            pools: PrivatePools::default(),
            connections: Arc::default(),
        })
    }
}

impl Role {
    /// The server behind an inbound sidecar or a receiving gateway. Such a proxy chooses no endpoint, and repeats no request.
    pub(super) fn application(&self) -> Option<&Arc<Endpoint>> {
        match self {
            Self::Inbound(application) | Self::Receiver(application, _) => Some(application),
            Self::Outbound | Self::Gateway(_) | Self::Edge(_) => None,
        }
    }

    /// The flow on which the client has arrived at the gateway of its server.
    pub(super) fn flow(&self) -> Option<&FlowPath> {
        match self {
            Self::Receiver(_, flow) => Some(flow),
            _ => None,
        }
    }

    /// Set for a client of its own cluster's gateway.
    pub(super) fn gateway(&self) -> Option<&GatewayClient> {
        match self {
            Self::Gateway(gateway) => Some(gateway),
            _ => None,
        }
    }

    /// Set for a client of the edge.
    pub(super) fn public(&self) -> Option<&Public> {
        match self {
            Self::Edge(public) => Some(public),
            _ => None,
        }
    }

    /// Whether the client gets GOAWAY when its server takes no further requests.
    pub(super) fn follows_server(&self) -> bool {
        !matches!(self, Self::Outbound | Self::Edge(_))
    }

    /// The first flow control window of each HTTP/2 response.
    pub(super) fn response_window(&self) -> u32 {
        match self {
            Self::Gateway(_) | Self::Receiver(..) => GATEWAY_WINDOW_OF_STREAM,
            Self::Outbound | Self::Inbound(_) | Self::Edge(_) => WINDOW_OF_STREAM,
        }
    }
}
