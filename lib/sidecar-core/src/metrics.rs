//! The metrics of a sidecar: rate, errors and duration per import, and the state of its parts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_daemon::metrics::AddMetric;
use tombolo_proxy::Callee;
use tombolo_proxy::telemetry::{
    self, Bytes, DeniedCall, End, ErrorKind, FlowError, FlowInfo, RefusingTargets,
};
use tombolo_traffic::access::Denial;

/// Number of services with their own label, to limit the size of the metrics. All others are counted as `other`.
pub const SERVICES_LABELLED_MAX: usize = 256;

/// Label of flows to addresses that belong to no known service.
const NO_SERVICE: &str = "none";

/// Result of opening a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelValue)]
pub enum OpenResult {
    /// A backend was connected.
    Connected,
    /// The import has no endpoint.
    NoEndpoint,
    /// All attempts failed, or the time limit was reached.
    Failed,
    /// A limit of this sidecar was reached.
    Overloaded,
}

/// How a flow reached its backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum Way {
    /// Plain, to an endpoint of this cluster.
    Endpoint,
    /// Over mTLS, to an endpoint of this cluster.
    EndpointMtls,
    /// Through a tunnel.
    Cluster,
}

/// Result of an inbound connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum Inbound {
    /// Accepted with mTLS.
    Mtls,
    /// Accepted as a plain connection.
    Plain,
    /// The TLS handshake failed, because the connection was plain or the caller is not trusted. Or an access rule denies the connection.
    Refused,
    /// The application could not be reached.
    TargetFailed,
    /// Too many connections.
    Overloaded,
    /// Closed after the caller's cluster was evicted.
    Evicted,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FlowLabels {
    service: Arc<str>,
    outcome: OpenResult,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ServiceLabels {
    service: Arc<str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AttemptLabels {
    way: Way,
    connected: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct InboundLabels {
    outcome: Inbound,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DeniedLabels {
    service: Arc<str>,
    reason: DenialReason,
    enforced: bool,
}

/// Why a call is denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum DenialReason {
    /// A rule denies it.
    Rule,
    /// A rule that denies calls cannot be evaluated for it.
    Unclear,
    /// No rule allows it.
    NotAllowed,
    /// An external authorizer cannot be asked.
    NoAuthorizer,
    /// An external authorizer denies it.
    Authorizer,
    /// The request has a token that is not valid.
    Token,
    /// The rules are not known yet.
    NoRules,
}

impl From<Option<Denial>> for DenialReason {
    fn from(why: Option<Denial>) -> Self {
        match why {
            Some(Denial::Rule) => Self::Rule,
            Some(Denial::Unclear) => Self::Unclear,
            Some(Denial::NotAllowed) => Self::NotAllowed,
            Some(Denial::NoAuthorizer) => Self::NoAuthorizer,
            Some(Denial::Authorizer) => Self::Authorizer,
            Some(Denial::Token) => Self::Token,
            None => Self::NoRules,
        }
    }
}

/// The metrics of a sidecar. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Metrics {
    flows: Family<FlowLabels, Counter>,
    connect: Family<ServiceLabels, Histogram, fn() -> Histogram>,
    attempts: Family<AttemptLabels, Counter>,
    /// Open outbound flows.
    pub flows_open: Gauge,
    /// Flows reset at the end of a drain.
    pub flows_reset_at_drain: Counter,
    /// Endpoints ejected by outlier detection.
    pub endpoints_ejected: Gauge,
    /// Open outbound listeners.
    pub listeners: Gauge,
    /// UDP datagrams dropped at a limit.
    pub datagrams_dropped: Counter,
    refusing: RefusingTargets,
    inbound: Family<InboundLabels, Counter>,
    denied_calls: Family<DeniedLabels, Counter>,
    request_retries: Family<ServiceLabels, Counter>,
    labelled: Arc<Mutex<BTreeSet<Arc<str>>>>,
}

impl Metrics {
    /// Registers the metrics in `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        // From one millisecond to the time limit for connecting a flow.
        let histogram: fn() -> Histogram = || Histogram::new(exponential_buckets(0.001, 2.0, 14));

        Self {
            labelled: Arc::default(),
            flows: registry.add("flows", "Outbound flows by import and result"),
            connect: registry.add_seconds(
                "flow_connect",
                "Time until a flow was connected to its backend",
                Family::new_with_constructor(histogram),
            ),
            attempts: registry.add(
                "attempts",
                "Connection attempts of outbound flows, by kind of backend",
            ),
            flows_open: registry.add("flows_open", "Open outbound flows"),
            flows_reset_at_drain: registry.add("flows_reset_at_drain", "Flows reset at the end of a drain"),
            endpoints_ejected: registry.add("endpoints_ejected", "Endpoints ejected because of failures"),
            listeners: registry.add("listeners", "Outbound listeners that are bound"),
            datagrams_dropped: registry.add("datagrams_dropped", "UDP datagrams dropped at a limit"),
            refusing: RefusingTargets::register(registry),
            inbound: registry.add("inbound_connections", "Inbound connections by result"),
            denied_calls: registry.add(
                "denied_calls",
                "Requests and connections that access rules deny, or would deny (enforced=false)",
            ),
            request_retries: registry.add("request_retries", "Requests that were sent again"),
        }
    }

    /// Counts a flow that was connected or failed, `after` its arrival. `service` is its label.
    fn flow(&self, service: Arc<str>, outcome: OpenResult, after: Duration) {
        if outcome == OpenResult::Connected {
            let labels = ServiceLabels {
                service: Arc::clone(&service),
            };
            self.connect
                .get_or_create_owned(&labels)
                .observe(after.as_secs_f64());
        }
        self.flows
            .get_or_create_owned(&FlowLabels { service, outcome })
            .inc();
    }

    /// Counts an inbound connection.
    pub fn inbound(&self, outcome: Inbound) {
        self.inbound.get_or_create_owned(&InboundLabels { outcome }).inc();
    }

    /// The label of an outbound flow. None: it goes to the application.
    fn outbound(&self, callee: &Callee) -> Option<Arc<str>> {
        match callee {
            Callee::Service(id) => Some(self.label(&id.service)),
            Callee::Address(_) => Some(Arc::from(NO_SERVICE)),
            Callee::Application(_) => None,
        }
    }

    /// The label of a service. The first [`SERVICES_LABELLED_MAX`] services get their own.
    fn label(&self, service: &ServiceKey) -> Arc<str> {
        let text = service.to_string();
        let mut labelled = self.labelled.lock();
        if let Some(known) = labelled.get(text.as_str()) {
            return Arc::clone(known);
        }
        if labelled.len() >= SERVICES_LABELLED_MAX {
            return Arc::from("other");
        }
        let label: Arc<str> = Arc::from(text);
        labelled.insert(Arc::clone(&label));
        label
    }
}

impl telemetry::Metrics for Metrics {
    fn began(&self, flow: &FlowInfo) {
        if !matches!(flow.callee, Callee::Application(_)) {
            self.flows_open.inc();
        }
    }

    fn attempted(&self, path: Security, connected: bool) {
        let way = match path {
            Security::Plain => Way::Endpoint,
            Security::Mtls => Way::EndpointMtls,
            Security::Tunnel => Way::Cluster,
        };
        self.attempts
            .get_or_create_owned(&AttemptLabels { way, connected })
            .inc();
    }

    fn connected(&self, flow: &FlowInfo, _: Option<Security>, _: usize, after: Duration) -> Bytes {
        match self.outbound(&flow.callee) {
            Some(service) => self.flow(service, OpenResult::Connected, after),
            None if flow.authenticated => self.inbound(Inbound::Mtls),
            None => self.inbound(Inbound::Plain),
        }
        Bytes::default()
    }

    fn ended(&self, flow: &FlowInfo, end: &Result<End, FlowError>, after: Duration) {
        use ErrorKind::*;
        let end = end.as_ref().map_err(|error| error.kind);
        match (flow.callee.protocol(), end) {
            (_, Ok(End::ResetAtDrain)) => drop(self.flows_reset_at_drain.inc()),
            (Protocol::Udp, Err(OverLimit)) => drop(self.datagrams_dropped.inc()),
            _ => {}
        }
        if let Callee::Application(_) = flow.callee {
            return self.inbound(match end {
                Ok(End::Revoked(_)) => Inbound::Evicted,
                Ok(_) | Err(Abandoned) => return,
                Err(OverLimit) => Inbound::Overloaded,
                Err(PortCheck | Unauthenticated | Denied) => Inbound::Refused,
                Err(_) => Inbound::TargetFailed,
            });
        }
        self.flows_open.dec();
        let outcome = match end {
            Ok(_) => return,
            Err(OverLimit) => OpenResult::Overloaded,
            Err(NoRoute) => OpenResult::NoEndpoint,
            Err(_) => OpenResult::Failed,
        };
        if let Some(service) = self.outbound(&flow.callee) {
            self.flow(service, outcome, after);
        }
    }

    fn denied(&self, call: DeniedCall<'_>) {
        let labels = DeniedLabels {
            service: self.label(call.service),
            reason: call.why.into(),
            enforced: call.is_enforced,
        };
        self.denied_calls.get_or_create_owned(&labels).inc();
    }

    fn retried(&self, service: &ServiceKey, retries: u32) {
        let labels = ServiceLabels {
            service: self.label(service),
        };
        self.request_retries
            .get_or_create_owned(&labels)
            .inc_by(retries.into());
    }

    fn datagram_dropped(&self) {
        self.datagrams_dropped.inc();
    }

    fn refusing(&self, service: &ServiceKey, has_begun: bool) {
        self.refusing.count(service, has_begun);
    }

    fn endpoints_ejected(&self, count: usize) {
        self.endpoints_ejected
            .set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::model::snapshot::Scope;
    use tombolo_proxy::PortId;
    use tombolo_proxy::telemetry::{Direction, Metrics as _};

    use super::*;

    #[test]
    fn the_number_of_labels_is_limited() {
        let mut registry = Registry::default();
        let metrics = Metrics::register(&mut registry);
        for number in 0..SERVICES_LABELLED_MAX + 50 {
            let service = ServiceKey::parse(&format!("shop/s{number}")).unwrap();
            metrics.flow(
                metrics.label(&service),
                OpenResult::Connected,
                Duration::from_millis(2),
            );
        }
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let flows = text
            .lines()
            .filter(|line| line.starts_with("flows_total{"))
            .count();
        assert_eq!(flows, SERVICES_LABELLED_MAX + 1);
        assert!(
            text.contains(r#"flows_total{service="other",outcome="Connected"} 50"#),
            "{text}"
        );
    }
    #[test]
    fn a_udp_flow_over_the_limit_is_a_dropped_datagram() {
        let metrics = Metrics::register(&mut Registry::default());
        let flow = FlowInfo {
            direction: Direction::Outbound,
            callee: Callee::Service(PortId {
                scope: Scope::Clusterset,
                service: ServiceKey::parse("shop/dns").unwrap(),
                protocol: Protocol::Udp,
                port: 53,
            }),
            client: ([127, 0, 0, 1], 1).into(),
            authenticated: false,
            path: None,
        };
        metrics.began(&flow);
        metrics.ended(
            &flow,
            &Err(FlowError::new(ErrorKind::OverLimit, "")),
            Duration::ZERO,
        );
        assert_eq!(
            (metrics.datagrams_dropped.get(), metrics.flows_open.get()),
            (1, 0)
        );
    }
}
