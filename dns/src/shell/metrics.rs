//! Metrics of the DNS server.

use std::time::Duration;

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tombolo_daemon::metrics::AddMetric;

use super::latency::Latency;
use crate::answer::{Rcode, rtype};
use crate::edns::Transport;
use crate::respond::Summary;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
enum TransportLabel {
    Udp,
    Tcp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
#[expect(
    clippy::upper_case_acronyms,
    reason = "the names of the record types, as they are printed"
)]
enum TypeLabel {
    A,
    AAAA,
    SRV,
    TXT,
    PTR,
    SOA,
    NS,
    ANY,
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
enum RcodeLabel {
    NoError,
    FormErr,
    ServFail,
    NxDomain,
    NotImp,
    Refused,
    BadVers,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct QueryLabels {
    transport: TransportLabel,
    r#type: TypeLabel,
    rcode: RcodeLabel,
}

/// How a query to an upstream ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum ForwardOutcome {
    /// An upstream answered.
    Answered,
    /// None answered in time.
    Failed,
    /// Too many queries were already waiting.
    Overloaded,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ForwardLabels {
    outcome: ForwardOutcome,
}

const TRANSPORTS: [TransportLabel; 2] = [TransportLabel::Udp, TransportLabel::Tcp];
const TYPES: [TypeLabel; 9] = [
    TypeLabel::A,
    TypeLabel::AAAA,
    TypeLabel::SRV,
    TypeLabel::TXT,
    TypeLabel::PTR,
    TypeLabel::SOA,
    TypeLabel::NS,
    TypeLabel::ANY,
    TypeLabel::Other,
];
const RCODES: [RcodeLabel; 7] = [
    RcodeLabel::NoError,
    RcodeLabel::FormErr,
    RcodeLabel::ServFail,
    RcodeLabel::NxDomain,
    RcodeLabel::NotImp,
    RcodeLabel::Refused,
    RcodeLabel::BadVers,
];

/// Handles to all metrics. The counters are looked up once, not for each query. Each thread has a clone.
#[derive(Debug, Clone)]
pub(crate) struct Metrics {
    queries: Vec<Counter>,
    forwards: Family<ForwardLabels, Counter>,
    latency: Latency,
    pub(crate) truncated: Counter,
    pub(crate) slipped: Counter,
    pub(crate) dropped: Counter,
    pub(crate) unsent: Counter,
    pub(crate) connections: Gauge,
    pub(crate) connections_refused: Counter,
    pub(crate) zone_records: Gauge,
    pub(crate) zone_age: Gauge,
    pub(crate) zone_builds: Counter,
}

impl Metrics {
    pub(crate) fn new(registry: &mut Registry) -> Metrics {
        let registry = registry.sub_registry_with_prefix("tombolo_dns");
        let queries: Family<QueryLabels, Counter> = registry.add("queries", "Queries answered");
        let mut handles = Vec::with_capacity(TRANSPORTS.len() * TYPES.len() * RCODES.len());
        for transport in TRANSPORTS {
            for r#type in TYPES {
                for rcode in RCODES {
                    handles.push(queries.get_or_create_owned(&QueryLabels {
                        transport,
                        r#type,
                        rcode,
                    }));
                }
            }
        }

        Self {
            queries: handles,
            forwards: registry.add("forwards", "Queries forwarded to an upstream"),
            latency: registry.add_seconds(
                "latency",
                "Time from receiving a query to sending its answer, without forwarded queries",
                Latency::default(),
            ),
            truncated: registry.add("truncated", "Answers truncated to the client's size limit (TC)"),
            slipped: registry.add(
                "rate_limit_slipped",
                "Empty answers with TC set that the rate limit sent in place of the full answer",
            ),
            dropped: registry.add("rate_limit_dropped", "Answers that the rate limit dropped"),
            unsent: registry.add("unsent", "Answers that the host could not send"),
            connections: registry.add("tcp_connections", "Open TCP connections"),
            connections_refused: registry.add(
                "tcp_connections_refused",
                "TCP connections closed because of the connection limit",
            ),
            zone_records: registry.add("zone_records", "A, AAAA and SRV records in the zone"),
            zone_age: registry.add_seconds(
                "zone_age",
                "Time since the broker last confirmed the snapshot of the zone",
                Gauge::default(),
            ),
            zone_builds: registry.add("zone_builds", "Zones built"),
        }
    }

    pub(crate) fn count_answer(&self, transport: Transport, summary: Summary) {
        let transport = match transport {
            Transport::Udp => 0,
            Transport::Tcp => 1,
        };
        let r#type = match summary.rtype {
            rtype::A => 0,
            rtype::AAAA => 1,
            rtype::SRV => 2,
            rtype::TXT => 3,
            rtype::PTR => 4,
            rtype::SOA => 5,
            rtype::NS => 6,
            rtype::ANY => 7,
            _ => 8,
        };
        let rcode = match summary.rcode {
            Rcode::NoError => 0,
            Rcode::FormErr => 1,
            Rcode::ServFail => 2,
            Rcode::NxDomain => 3,
            Rcode::NotImp => 4,
            Rcode::Refused => 5,
            Rcode::BadVers => 6,
        };
        self.queries[(transport * TYPES.len() + r#type) * RCODES.len() + rcode].inc();
        if summary.truncated {
            self.truncated.inc();
        }
    }

    /// Counts `answers` answers that were sent together after `latency`.
    pub(crate) fn observe_latency(&self, latency: Duration, answers: usize) {
        self.latency.observe(latency, answers as u64);
    }

    pub(crate) fn count_forward(&self, outcome: ForwardOutcome) {
        self.forwards
            .get_or_create_owned(&ForwardLabels { outcome })
            .inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_counted_by_their_labels() {
        let mut registry = Registry::default();
        let metrics = Metrics::new(&mut registry);
        let summary = Summary {
            rtype: rtype::SRV,
            rcode: Rcode::NxDomain,
            truncated: true,
        };
        metrics.count_answer(Transport::Tcp, summary);
        metrics.count_forward(ForwardOutcome::Failed);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        for line in [
            "tombolo_dns_queries_total{transport=\"Tcp\",type=\"SRV\",rcode=\"NxDomain\"} 1",
            "tombolo_dns_truncated_total 1",
            "tombolo_dns_forwards_total{outcome=\"Failed\"} 1",
        ] {
            assert!(
                text.lines().any(|found| found == line),
                "{line} is not in\n{text}"
            );
        }
    }
}
