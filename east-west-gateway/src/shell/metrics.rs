//! The metrics of the gateway. Labels are closed enums, or the names of clusters and services.

mod calls;
mod denials;

use std::time::Duration;

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::call_result::CallEnd;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::{ClusterId, LinkState, ServiceKey};
use tombolo_daemon::metrics::AddMetric;
use tombolo_proxy::telemetry::{self, Bytes, End, ErrorKind, FlowError, FlowInfo, RefusingTargets};
use tombolo_tunnel::Traffic;
use tombolo_wire::convert::LinkLoad;

use self::calls::Calls;
use self::denials::NetworkDenials;

/// From a connection within the cluster to a flow that needed three attempts, in seconds.
const OPEN_BUCKETS: [f64; 12] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0,
];

/// The direction of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(super) enum Direction {
    /// From a client of this cluster to a backend of this cluster.
    Local,
    /// From a client of this cluster into a tunnel.
    Outbound,
    /// Out of a tunnel to a backend of this cluster.
    Inbound,
}

/// How a flow ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(super) enum FlowEnd {
    /// Both directions ended.
    Ended,
    /// The connection of the client or the backend failed.
    ResetByLocal,
    /// The tunnel failed.
    ResetByTunnel,
    /// The time for draining was over.
    ResetAtDrain,
    /// No backend was connected.
    NotConnected,
    /// A limit of this gateway was reached.
    OverLimit,
    /// A peer was refused.
    Refused,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
enum Towards {
    Peer,
    Client,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FlowLabels {
    direction: Direction,
    outcome: FlowEnd,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct BytesLabels {
    direction: Direction,
    towards: Towards,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DirectionLabels {
    direction: Direction,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RefusalLabels {
    refusal: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ClusterLabels {
    cluster: String,
    /// The same. Many collectors replace the label `cluster` with their own.
    member: String,
}

impl ClusterLabels {
    fn of(cluster: &ClusterId) -> Self {
        Self {
            cluster: cluster.to_string(),
            member: cluster.to_string(),
        }
    }
}

type OpenSeconds = Family<DirectionLabels, Histogram, fn() -> Histogram>;

/// Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Metrics {
    calls: Calls,
    refusing: RefusingTargets,
    network_denials: NetworkDenials,
    flows: Family<FlowLabels, Counter>,
    flows_open: Family<DirectionLabels, Gauge>,
    udp_flows: Family<FlowLabels, Counter>,
    udp_flows_open: Gauge,
    bytes: Family<BytesLabels, Counter>,
    open_seconds: OpenSeconds,
    redispatched: Counter,
    refused: Family<RefusalLabels, Counter>,
    dial_failures: Family<ClusterLabels, Counter>,
    link_state: Family<ClusterLabels, Gauge>,
    link_rtt_seconds: Family<ClusterLabels, Gauge<f64, std::sync::atomic::AtomicU64>>,
    link_tunnels: Family<ClusterLabels, Gauge>,
    link_flows_open: Family<ClusterLabels, Gauge>,
    link_sent_bytes: Family<ClusterLabels, Counter>,
    link_received_bytes: Family<ClusterLabels, Counter>,
    link_sent_packets: Family<ClusterLabels, Counter>,
    link_lost_packets: Family<ClusterLabels, Counter>,
    listeners: Gauge,
    listeners_failed: Gauge,
    datagrams_dropped: Counter,
}

/// Each worker can use one core, so an alert compares their number with the CPU time.
pub(super) fn register_workers(registry: &mut Registry) {
    let workers = tokio::runtime::Handle::current().metrics().num_workers();
    let gauge: Gauge = registry.add("workers", "Worker threads");
    gauge.set(i64::try_from(workers).unwrap_or(i64::MAX));
}

fn open_histogram() -> Histogram {
    Histogram::new(OPEN_BUCKETS)
}

impl Metrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let calls = Calls::default();
        registry.register_collector(Box::new(calls.clone()));

        let open_seconds: OpenSeconds = Family::new_with_constructor(open_histogram);
        let help = "Time from a client's connection to a connected backend";
        registry.register("flow_open_seconds", help, open_seconds.clone());

        Self {
            calls,
            refusing: RefusingTargets::register(registry),
            network_denials: NetworkDenials::register(registry),
            open_seconds,
            flows: registry.add("flows", "TCP flows that ended, by outcome"),
            flows_open: registry.add("flows_open", "Open TCP flows"),
            udp_flows: registry.add("udp_flows", "UDP flows that ended, by outcome"),
            udp_flows_open: registry.add("udp_flows_open", "Open UDP flows"),
            bytes: registry.add("bytes", "Payload bytes carried"),
            redispatched: registry.add(
                "flows_redispatched",
                "Flows that needed more than one attempt to connect",
            ),
            refused: registry.add("refused", "Refused flows of peers, by reason"),
            dial_failures: registry.add("dial_failures", "Failed dials of peer gateways"),
            link_state: registry.add("link_state", "0 unknown, 1 up, 2 suspect, 3 down"),
            link_rtt_seconds: registry
                .add("link_rtt_seconds", "Smoothed round trip time to the best gateway"),
            link_tunnels: registry.add("link_tunnels", "Open tunnels to the cluster that are not silent"),
            link_flows_open: registry.add("link_flows_open", "Open flows in these tunnels"),
            link_sent_bytes: registry.add("link_sent_bytes", "Payload to the cluster"),
            link_received_bytes: registry.add("link_received_bytes", "Payload from the cluster"),
            link_sent_packets: registry.add("link_sent_packets", "QUIC packets to the cluster"),
            link_lost_packets: registry
                .add("link_lost_packets", "QUIC packets to the cluster that were lost"),
            listeners: registry.add("listeners", "Bound listeners for clients"),
            listeners_failed: registry.add(
                "listeners_failed",
                "Listeners that could not be bound; the gateway tries again",
            ),
            datagrams_dropped: registry.add(
                "datagrams_dropped",
                "Dropped datagrams: a queue or the flow table was full, \
                 or the datagram was too long to send",
            ),
        }
    }

    fn open(&self, protocol: Protocol, direction: Direction) -> Gauge {
        match protocol {
            Protocol::Udp => self.udp_flows_open.clone(),
            _ => self
                .flows_open
                .get_or_create_owned(&DirectionLabels { direction }),
        }
    }

    pub(super) fn dial_failed(&self, cluster: &ClusterId) {
        self.dial_failures
            .get_or_create_owned(&ClusterLabels::of(cluster))
            .inc();
    }

    pub(super) fn link(&self, cluster: &ClusterId, state: LinkState, rtt: Option<Duration>) {
        let labels = ClusterLabels::of(cluster);
        let number = match state {
            LinkState::Unknown => 0,
            LinkState::Up => 1,
            LinkState::Suspect => 2,
            LinkState::Down => 3,
        };
        self.link_state.get_or_create_owned(&labels).set(number);

        if let Some(rtt) = rtt {
            self.link_rtt_seconds
                .get_or_create_owned(&labels)
                .set(rtt.as_secs_f64());
        }
    }

    pub(super) fn link_load(&self, cluster: &ClusterId, load: LinkLoad) {
        let labels = ClusterLabels::of(cluster);
        for (gauges, value) in [
            (&self.link_tunnels, load.tunnels),
            (&self.link_flows_open, load.flows),
        ] {
            gauges
                .get_or_create_owned(&labels)
                .set(i64::try_from(value).unwrap_or(i64::MAX));
        }
    }

    pub(super) fn link_traffic(&self, cluster: &ClusterId, added: Traffic) {
        let labels = ClusterLabels::of(cluster);
        let all = [
            (&self.link_sent_bytes, added.bytes_sent),
            (&self.link_received_bytes, added.bytes_received),
            (&self.link_sent_packets, added.packets_sent),
            (&self.link_lost_packets, added.packets_lost),
        ];

        for (counters, value) in all {
            counters.get_or_create_owned(&labels).inc_by(value);
        }
    }

    /// Removes the metrics of a cluster that has left the clusterset.
    pub(super) fn forget_link(&self, cluster: &ClusterId) {
        let labels = ClusterLabels::of(cluster);
        self.link_state.remove(&labels);
        self.link_rtt_seconds.remove(&labels);
        self.dial_failures.remove(&labels);
        self.link_tunnels.remove(&labels);
        self.link_flows_open.remove(&labels);
        self.link_sent_bytes.remove(&labels);
        self.link_received_bytes.remove(&labels);
        self.link_sent_packets.remove(&labels);
        self.link_lost_packets.remove(&labels);
    }

    pub(super) fn listeners(&self, bound: usize, failed: usize) {
        self.listeners.set(i64::try_from(bound).unwrap_or(i64::MAX));
        self.listeners_failed
            .set(i64::try_from(failed).unwrap_or(i64::MAX));
    }

    /// The number of open TCP flows and of open UDP flows.
    pub(super) fn open_flows(&self) -> (i64, i64) {
        let directions = [Direction::Local, Direction::Outbound, Direction::Inbound];
        let tcp = directions.map(|direction| {
            self.flows_open
                .get_or_create_owned(&DirectionLabels { direction })
                .get()
        });
        (tcp.into_iter().sum(), self.udp_flows_open.get())
    }
}

impl telemetry::Metrics for Metrics {
    fn began(&self, flow: &FlowInfo) {
        self.open(flow.callee.protocol(), direction(flow, None)).inc();
    }

    fn connected(&self, flow: &FlowInfo, path: Option<Security>, attempts: usize, after: Duration) -> Bytes {
        let before = direction(flow, flow.path);
        let direction = direction(flow, path);
        self.open(flow.callee.protocol(), before).dec();
        self.open(flow.callee.protocol(), direction).inc();
        self.open_seconds
            .get_or_create_owned(&DirectionLabels { direction })
            .observe(after.as_secs_f64());

        // Only the gateway of the clients tries other clusters.
        if attempts > 1 && direction != Direction::Inbound {
            self.redispatched.inc();
        }
        let bytes = |towards| {
            self.bytes
                .get_or_create_owned(&BytesLabels { direction, towards })
        };

        Bytes {
            from_client: bytes(Towards::Peer),
            to_client: bytes(Towards::Client),
        }
    }

    fn ended(&self, flow: &FlowInfo, end: &Result<End, FlowError>, _after: Duration) {
        let direction = direction(flow, flow.path);
        self.open(flow.callee.protocol(), direction).dec();
        let outcome = outcome(direction, end);
        if let (FlowEnd::Refused, Err(error)) = (outcome, end) {
            let refusal = error.refusal().as_str();
            self.refused.get_or_create_owned(&RefusalLabels { refusal }).inc();
        }

        let flows = match flow.callee.protocol() {
            Protocol::Udp => &self.udp_flows,
            _ => &self.flows,
        };
        flows
            .get_or_create_owned(&FlowLabels { direction, outcome })
            .inc();
    }

    fn refusing(&self, service: &ServiceKey, has_begun: bool) {
        self.refusing.count(service, has_begun);
    }

    fn called(&self, flow: &FlowInfo, end: CallEnd) {
        if let Some(port) = flow.callee.service() {
            self.calls.count(&port.service, end);
        }
    }

    fn requested(&self, service: &ServiceKey, end: CallEnd, path: Security, bytes: [u64; 2]) {
        self.calls.count(service, end);

        let direction = match path {
            Security::Tunnel => Direction::Outbound,
            Security::Plain | Security::Mtls => Direction::Local,
        };
        for (towards, bytes) in [Towards::Peer, Towards::Client].into_iter().zip(bytes) {
            if bytes > 0 {
                self.bytes
                    .get_or_create(&BytesLabels { direction, towards })
                    .inc_by(bytes);
            }
        }
    }

    fn denied_by_network(&self, service: &ServiceKey, why: telemetry::NetworkDenial<'_>) {
        self.network_denials.count(service, why);
    }

    fn datagram_dropped(&self) {
        self.datagrams_dropped.inc();
    }
}

/// The direction of a flow. Flows of clients count as outbound until they are connected.
fn direction(flow: &FlowInfo, path: Option<Security>) -> Direction {
    match (flow.direction, path) {
        (telemetry::Direction::Inbound, _) => Direction::Inbound,
        (telemetry::Direction::Outbound, Some(Security::Plain | Security::Mtls)) => Direction::Local,
        (telemetry::Direction::Outbound | telemetry::Direction::Relayed, _) => Direction::Outbound,
    }
}

fn outcome(direction: Direction, end: &Result<End, FlowError>) -> FlowEnd {
    match end {
        Ok(End::Completed) => FlowEnd::Ended,
        Ok(End::ResetByLocal(_)) => FlowEnd::ResetByLocal,
        Ok(End::ResetByTunnel(_) | End::Revoked(_)) => FlowEnd::ResetByTunnel,
        Ok(End::ResetAtDrain) => FlowEnd::ResetAtDrain,
        Err(error) if error.kind == ErrorKind::Abandoned => FlowEnd::NotConnected,
        Err(_) if direction == Direction::Inbound => FlowEnd::Refused,
        Err(error) if error.kind == ErrorKind::OverLimit => FlowEnd::OverLimit,
        Err(_) => FlowEnd::NotConnected,
    }
}
