//! Passes each call of a process to the parts that want it.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Registry;
use tombolo_clusterset::mesh::calls::CallsAnswer;
use tombolo_clusterset::mesh::edges::{Edge, Edges, Security, Traffic};
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey};
use tombolo_traffic::server::Server;
use tombolo_traffic::telemetry::AccessLog;

use crate::call::{Details, Direction, Labels, Measurements};
use crate::calls::CallLog;
use crate::egress::EgressLog;
use crate::entry::Entry;
use crate::istio;
use crate::log::{Log, LogEntry};
use crate::reporter::Reporter;
use crate::series::{Connection, Table};
use crate::spans::{Export, Spans};
use crate::tap::Taps;
use crate::trace::Span;
use crate::workload::Workload;

/// Most series of a sidecar. Each takes 1 KiB of memory and 25 KiB in `/metrics`.
const SERIES_MAX: usize = 1_000;

/// Most series of a gateway, which serves all imports of its cluster and has no metrics of them.
const GATEWAY_SERIES_MAX: usize = 10_000;

/// What one gateway or sidecar has seen.
#[derive(Debug)]
pub struct Observer {
    pub(crate) reporter: Reporter,
    header: Bytes,
    pub(crate) series: Table,
    edges: Mutex<Edges>,
    /// Who calls the workloads behind this process.
    pub calls: CallLog,
    /// Which servers outside the clusterset the workload calls.
    pub egress: EgressLog,
    /// Lines that wait to be written.
    pub log: Log,
    /// Spans that wait to be exported.
    pub spans: Spans,
    /// Those who watch requests.
    pub taps: Taps,
}

impl Observer {
    /// The observer of the sidecar of `workload`.
    #[must_use]
    pub fn of_sidecar(cluster: ClusterId, namespace: Namespace, workload: Workload) -> Arc<Self> {
        Self::new(cluster, Some((namespace, workload)), SERIES_MAX)
    }

    /// The observer of a gateway.
    #[must_use]
    pub fn of_gateway(cluster: ClusterId) -> Arc<Self> {
        Self::new(cluster, None, GATEWAY_SERIES_MAX)
    }

    fn new(cluster: ClusterId, own: Option<(Namespace, Workload)>, max: usize) -> Arc<Self> {
        Arc::new(Self {
            header: own
                .as_ref()
                .map(|(_, workload)| workload.header())
                .unwrap_or_default(),
            reporter: Reporter {
                cluster,
                own,
                trust_domain: OnceLock::new(),
            },
            series: Table::new(max),
            edges: Mutex::new(Edges::new(max)),
            calls: CallLog::default(),
            egress: EgressLog::default(),
            log: Log::default(),
            spans: Spans::default(),
            taps: Taps::default(),
        })
    }

    /// Registers the metrics of a sidecar. `registry` has no prefix.
    pub fn register(self: &Arc<Self>, registry: &mut Registry) {
        registry.register_collector(Box::new(IstioMetrics(Arc::clone(self))));
        let own = registry.sub_registry_with_prefix("tombolo_sidecar");
        own.register_collector(Box::new(self.egress.clone()));
        let help = "Lines of the access log that could not be written in time";
        own.register("access_log_dropped", help, self.log.dropped.clone());
        own.register(
            "spans_exported",
            "Spans that the collector has accepted",
            self.spans.exported.clone(),
        );
        own.register(
            "spans_dropped",
            "Spans that did not reach the collector",
            self.spans.dropped.clone(),
        );
    }

    /// Sets the trust domain, once the process has its identity.
    pub fn set_trust_domain(&self, domain: &str) {
        self.reporter.trust_domain.get_or_init(|| domain.to_owned());
    }

    /// The answer to `/calls`.
    #[must_use]
    pub fn counted_calls(&self) -> CallsAnswer {
        let callee = self
            .reporter
            .own
            .as_ref()
            .map(|(namespace, own)| format!("ns/{namespace}/sa/{}", own.account));
        CallsAnswer {
            trust_domain: self.reporter.trust_domain.get().cloned().unwrap_or_default(),
            uncounted: self.calls.uncounted(),
            egress: self.egress.rows(callee.as_deref().unwrap_or_default()),
            egress_since_unix: 0,
            calls: self.calls.rows(&callee.unwrap_or_default()),
        }
    }

    /// How the verdict of a drain or drill names the clients of this process.
    #[must_use]
    pub fn caller_name(&self) -> String {
        let cluster = &self.reporter.cluster;

        match &self.reporter.own {
            Some((namespace, own)) => format!("{namespace}/{} in {cluster}", own.name),
            None => format!("clients without a sidecar in {cluster}"),
        }
    }

    /// How this sidecar names its workload to another one.
    #[must_use]
    pub fn header(&self) -> Bytes {
        self.header.clone()
    }

    /// Counts a request that has ended.
    pub fn request(&self, labels: &Labels, measured: &Measurements) {
        self.series.request(labels, measured);
    }

    /// Counts a connection, until the result is dropped.
    #[must_use]
    pub fn connection(&self, labels: &Labels, is_other_zone: bool) -> Connection {
        self.series.connection(labels, is_other_zone)
    }

    /// Counts the end of `connection` with other labels than its start.
    pub fn close_as(&self, connection: Connection, labels: &Labels) {
        self.series.close_as(connection, labels);
    }

    /// Counts a request of a drill that no proxy has routed. `to` is None if it failed.
    pub fn drilled(&self, service: &ServiceKey, to: Option<ClusterId>, took: Duration, now_unix: u64) {
        let mut traffic = Traffic {
            requests: 1,
            errors: u64::from(to.is_none()),
            ..Traffic::default()
        };
        traffic.durations.count(took);
        let edge = Edge {
            service: service.clone(),
            from: self.reporter.cluster.clone(),
            caller: "drill".to_owned(),
            to,
            version: String::new(),
            route: String::new(),
            subset: String::new(),
            security: Security::Tunnel,
        };
        self.edges.lock().add(edge, &traffic, now_unix);
    }

    /// Shows a call that has ended in the log, the taps and its trace.
    pub fn show(
        &self,
        labels: &Labels,
        measured: &Measurements,
        details: Details,
        log: Option<AccessLog>,
        traced: Option<(Span, Server)>,
    ) {
        let span = traced.as_ref().map(|(span, _)| *span);
        if span.is_some() || self.taps.are_open() {
            let entry = Entry::new(&self.reporter, labels, measured, &details, span);
            self.taps.offer(&entry, details.gateway.as_ref());
            if let Some((span, collector)) = traced {
                self.spans
                    .add(span, collector, &details, labels.is_failure(), entry.into_owned());
            }
        }
        if let Some(AccessLog { is_text, .. }) = log.filter(|log| !log.only_errors || labels.is_error()) {
            let call = (labels.clone(), *measured, details);
            self.log.add(&self.reporter, LogEntry { call, span, is_text });
        }
    }

    /// Removes and returns all lines of the access log.
    pub fn take_lines(&self) -> Vec<u8> {
        self.log.take_lines(&self.reporter)
    }

    /// Removes the oldest spans of one collector. None if no span waits.
    #[must_use]
    pub fn take_spans(&self) -> Option<Export> {
        self.spans.take_export(&self.reporter)
    }

    /// Passes the edges to `read`, after adding the newest traffic. Call it now and then, because it also drops idle series.
    pub fn with_edges<T>(&self, now_unix: u64, read: impl FnOnce(&mut Edges) -> T) -> T {
        let drained = self.series.drain(now_unix);
        let mut edges = self.edges.lock();
        edges.uncounted += self
            .series
            .above_limit
            .swap(0, std::sync::atomic::Ordering::Relaxed);
        for (labels, traffic) in drained {
            match (labels.direction, self.edge(&labels)) {
                (Direction::Outbound, Some(edge)) => edges.add(edge, &traffic, now_unix),
                // The gateway of the caller has counted the bytes.
                (Direction::Inbound, Some(edge)) => {
                    edges.add(edge, &Traffic { bytes: 0, ..traffic }, now_unix)
                }
                (_, None) => {}
            }
        }
        read(&mut edges)
    }

    /// The edge of calls with `labels`. None if they concern no service, or if the sidecar of the caller counts them.
    fn edge(&self, labels: &Labels) -> Option<Edge> {
        let here = || self.reporter.cluster.clone();
        let (from, caller, to, version) = match labels.direction {
            Direction::Inbound if labels.calling_account().is_some() => return None,
            Direction::Inbound => {
                let version = self.reporter.own.as_ref().map(|(_, own)| own.version.clone());
                (
                    labels.cluster.clone().unwrap_or_else(here),
                    None,
                    Some(here()),
                    version,
                )
            }
            Direction::Outbound => {
                let caller = self
                    .reporter
                    .own
                    .as_ref()
                    .map(|(namespace, own)| format!("{namespace}/{}", own.name));
                (
                    here(),
                    caller,
                    labels.cluster.clone(),
                    labels.version.as_deref().map(str::to_owned),
                )
            }
        };
        Some(Edge {
            service: labels.service.clone()?,
            from,
            caller: caller.unwrap_or_default(),
            to,
            version: version.unwrap_or_default(),
            route: labels.route(),
            subset: labels.subset.as_deref().unwrap_or_default().to_owned(),
            security: labels.security,
        })
    }
}

#[derive(Debug)]
struct IstioMetrics(Arc<Observer>);

impl Collector for IstioMetrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        istio::encode(&self.0.reporter, &self.0.series, encoder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{MEASURED, inbound, observer, outbound};

    #[test]
    fn each_call_is_on_the_edges_of_one_sidecar() {
        let observer = observer();
        let plain = Labels {
            caller: None,
            cluster: None,
            ..inbound()
        };
        for labels in [
            outbound(),
            Labels {
                status: 500,
                ..outbound()
            },
            inbound(),
            plain,
        ] {
            observer.request(&labels, &MEASURED);
        }
        let rows = observer.with_edges(1, |edges| edges.rows());
        let row = |(edge, traffic): &(Edge, Traffic)| {
            let Traffic {
                requests,
                errors,
                bytes,
                ..
            } = traffic;
            format!(
                "{} '{}' {} '{}' {requests} {errors} {bytes}",
                edge.from, edge.caller, edge.service, edge.route
            )
        };
        let expected = [
            "east 'shop/web' shop/cart 'HTTPRoute/shop/canary/rules[0]' 2 1 4020",
            "east '' shop/web '' 1 1 0",
        ];
        assert_eq!(rows.iter().map(row).collect::<Vec<_>>(), expected);
        assert_eq!(
            observer.with_edges(2, |edges| edges.rows()),
            rows,
            "nothing is counted twice"
        );
    }
}
