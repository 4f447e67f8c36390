//! What the metrics of a role are made from.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::call_result::CallEnd;
use tombolo_clusterset::network;
use tombolo_traffic::access::Denial;

use super::end::{End, FlowError};
use crate::callee::Callee;

/// Turns what happens to flows into the metrics of a role. [`Metrics::began`] and [`Metrics::ended`] are
/// called once for each flow.
pub trait Metrics: Send + Sync + Debug {
    /// A flow has arrived.
    fn began(&self, flow: &FlowInfo);

    /// An attempt to reach an endpoint or a cluster has ended.
    fn attempted(&self, _path: Security, _connected: bool) {}

    /// The flow has a backend after `attempts`, or carries requests and has no `path`. Returns the counters
    /// for its payload.
    fn connected(&self, flow: &FlowInfo, path: Option<Security>, attempts: usize, after: Duration) -> Bytes;

    /// The flow is over, `after` its arrival.
    fn ended(&self, flow: &FlowInfo, end: &Result<End, FlowError>, after: Duration);

    /// A call in an outbound flow has ended. It is an exchange on a port known as HTTP, or else the
    /// flow itself.
    fn called(&self, _flow: &FlowInfo, _end: CallEnd) {}

    /// A request of a gateway's client has ended. `path` led to its backend. `bytes` are the lengths of the
    /// bodies from and to the client.
    fn requested(&self, _service: &ServiceKey, _end: CallEnd, _path: Security, _bytes: [u64; 2]) {}

    /// A datagram was dropped: a queue or a table was full, or the datagram was too long for the path.
    fn datagram_dropped(&self);

    /// A rule denies a call, or would deny it.
    fn denied(&self, _call: DeniedCall<'_>) {}

    /// A gateway refuses a call that the network of its cluster would refuse.
    fn denied_by_network(&self, _service: &ServiceKey, _why: NetworkDenial<'_>) {}

    /// An HTTP request has ended that was sent again `retries` times.
    fn retried(&self, _service: &ServiceKey, _retries: u32) {}

    /// The kernel has begun to refuse the clients of `service`, or has ceased to. Several of its ports or pods can be refused.
    fn refusing(&self, _service: &ServiceKey, _has_begun: bool) {}

    /// The number of ejected endpoints has changed.
    fn endpoints_ejected(&self, _count: usize) {}
}

/// Where a flow comes from, and where it goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From a client of this process.
    Outbound,
    /// To the application of a sidecar, or from a tunnel to an endpoint of this cluster.
    Inbound,
    /// From a sidecar of this cluster to another cluster.
    Relayed,
}

/// A flow as metrics and logs name it.
#[derive(Debug, Clone)]
pub struct FlowInfo {
    /// Its direction.
    pub direction: Direction,
    /// What is called.
    pub callee: Callee,
    /// The client.
    pub client: SocketAddr,
    /// Whether the caller has proven its identity to this process over mTLS.
    pub authenticated: bool,
    /// What protects the way to the backend. None until there is one.
    pub path: Option<Security>,
}

/// Payload bytes of a flow.
#[derive(Debug, Clone, Default)]
pub struct Bytes {
    /// Sent by the client.
    pub from_client: Counter,
    /// Sent to the client.
    pub to_client: Counter,
}

/// A denied call as metrics name it.
#[derive(Debug, Clone, Copy)]
pub struct DeniedCall<'a> {
    /// The called service.
    pub service: &'a ServiceKey,
    /// Why it is denied. None: the rules are not known yet.
    pub why: Option<Denial>,
    /// False: the rule is only tried out, and the call goes on.
    pub is_enforced: bool,
}

/// Why a gateway refuses a call that no access rule denies.
#[derive(Debug, Clone, Copy)]
pub enum NetworkDenial<'a> {
    /// A NetworkPolicy denies it.
    Policy(&'a network::Denial),
    /// The client is no pod or node of this cluster.
    OutsideHost,
}
