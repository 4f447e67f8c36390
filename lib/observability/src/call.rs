//! A call as the proxy describes it: a request, or a connection that carries something else.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::pods::PodAccount;
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_traffic::ObjectName;

/// The status of a request whose client went away before the response. nginx uses the same number.
pub const CLIENT_GONE: u16 = 499;

/// Who makes a call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Direction {
    /// The workload of this sidecar, or a client of this gateway.
    #[default]
    Outbound,
    /// A caller of this sidecar's workload.
    Inbound,
}

/// What a call carries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// An HTTP request.
    #[default]
    Http,
    /// A gRPC call.
    Grpc,
    /// Bytes.
    Tcp,
    /// Datagrams.
    Udp,
}

impl Protocol {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Grpc => "grpc",
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        }
    }

    pub(crate) fn is_request(self) -> bool {
        matches!(self, Self::Http | Self::Grpc)
    }
}

/// Why a call did not get the answer of a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Cause {
    /// No endpoint is ready.
    NoEndpoint,
    /// No endpoint accepted a connection.
    NotConnected,
    /// The connection to the backend failed.
    Lost,
    /// A time limit ended.
    TimedOut,
    /// A limit for requests or connections is reached.
    Overloaded,
    /// A rate limit is reached.
    RateLimited,
    /// No rule matches, or it has no backend.
    NoRoute,
    /// A rule or a drill injected the error.
    Injected,
    /// An external authorizer denied the call, or did not answer.
    Authorizer,
    /// The client left before the answer began, or before its declared length was complete.
    ClientGone,
}

impl Cause {
    /// Envoy's name for it, which Istio's label `response_flags` has.
    pub(crate) fn flag(cause: Option<Self>) -> &'static str {
        match cause {
            None => "-",
            Some(Self::NoEndpoint) => "UH",
            Some(Self::NotConnected) => "UF",
            Some(Self::Lost) => "UC",
            Some(Self::TimedOut) => "UT",
            Some(Self::Overloaded) => "UO",
            Some(Self::RateLimited) => "RL",
            Some(Self::NoRoute) => "NR",
            Some(Self::Injected) => "FI",
            Some(Self::Authorizer) => "UAEX",
            Some(Self::ClientGone) => "DC",
        }
    }
}

/// What calls that are counted together have in common. A clone allocates nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Labels {
    /// Who makes the call.
    pub direction: Direction,
    /// What it carries.
    pub protocol: Protocol,
    /// The called service. None for an address or a port without one.
    pub service: Option<ServiceKey>,
    /// Inbound: the SPIFFE id of the caller.
    pub caller: Option<Arc<str>>,
    /// How the sidecar at the other end names its workload. Empty if it does not.
    pub peer: Bytes,
    /// The cluster at the other end.
    pub cluster: Option<ClusterId>,
    /// Outbound: the version of the endpoint.
    pub version: Option<Arc<str>>,
    /// What protects the call.
    pub security: Security,
    /// The rule that chose the backend: its object, and its place there.
    pub rule: Option<(ObjectName, Arc<str>)>,
    /// The subset that it chose.
    pub subset: Option<Arc<str>>,
    /// The status that the client got. 0 for connections.
    pub status: u16,
    /// The status of a gRPC call.
    pub grpc_status: Option<u8>,
    /// Why no backend answered.
    pub cause: Option<Cause>,
}

impl Labels {
    /// Whether the service has failed. Mistakes of the caller do not count.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        // OpenTelemetry's conventions blame the server for these: UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED to DATA_LOSS.
        let grpc = matches!(self.grpc_status, Some(2 | 4 | 12..=15));
        let is_cut_off = matches!(self.cause, Some(Cause::Lost | Cause::TimedOut))
            || (!self.protocol.is_request() && self.cause.is_some());
        self.status >= 500 || grpc || is_cut_off
    }

    /// Whether the call has not succeeded, for any reason.
    #[must_use]
    pub fn is_error(&self) -> bool {
        self.status >= 400 || self.cause.is_some() || self.grpc_status.is_some_and(|status| status != 0)
    }

    /// `HTTPRoute/shop/canary/testers`.
    pub(crate) fn route(&self) -> String {
        self.rule
            .as_ref()
            .map(|(object, place)| route_name(object, place))
            .unwrap_or_default()
    }

    /// Inbound: namespace and service account of a caller that is a workload of a cluster.
    pub(crate) fn calling_account(&self) -> Option<(&str, &str)> {
        self.cluster.as_ref()?;
        self.caller.as_deref()?.split_once("/ns/")?.1.split_once("/sa/")
    }
}

/// The name of a rule in metrics.
pub(crate) fn route_name(object: &ObjectName, place: &str) -> String {
    [
        object.kind.as_str(),
        object.namespace.as_str(),
        &object.name,
        place,
    ]
    .join("/")
}

/// What was measured of a call.
#[derive(Debug, Clone, Copy, Default)]
pub struct Measurements {
    /// From the head of the request to the end of the response, or the lifetime of a connection.
    pub took: Duration,
    /// Bytes from the client: those of the body, or of the connection.
    pub request_bytes: u64,
    /// Bytes to the client.
    pub response_bytes: u64,
    /// Whether the endpoint is in another zone of this cluster.
    pub is_other_zone: bool,
}

/// What only logs, spans and taps show.
#[derive(Debug, Clone)]
pub struct Details {
    /// The Gateway that has received it.
    pub gateway: Option<ServiceKey>,
    /// When the call began.
    pub began: SystemTime,
    /// Where it came from.
    pub client: SocketAddr,
    /// The pod that a gateway has found at the address of its client.
    pub by_address: Option<Arc<PodAccount>>,
    /// The port that was called.
    pub port: u16,
    /// Method, authority and path of a request, as the client sent them.
    pub head: [Bytes; 3],
    /// Whether a client of the edge has used TLS.
    pub is_secure: bool,
    /// The endpoint that answered.
    pub endpoint: Option<SocketAddr>,
    /// How often the request was sent.
    pub tries: u32,
    /// The tries that failed, each with its endpoint and the reason.
    pub failed_tries: Vec<String>,
    /// Inbound: the access rule that decided.
    pub access_rule: Box<str>,
    /// Why this process answered or ended the call itself.
    pub reason: String,
}
