//! The [limits for the calls of other clusters](tombolo_clusterset::balance::receiver) of one process, and their metrics.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tombolo_clusterset::balance::limited::{is_limited, pods_of_gateway};
use tombolo_clusterset::balance::moves::{Cause, Move, MovedCalls};
use tombolo_clusterset::balance::receiver::{Receiver, Ticket};
use tombolo_clusterset::balance::served::ServedCalls;
use tombolo_clusterset::model::call_result::{CallEnd, CallResult};
use tombolo_clusterset::{ClusterId, ServiceKey, Snapshot};

use crate::callee::PortId;
use crate::process::Process;

/// The exported ports that other clusters have called. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Receivers(Arc<Mutex<BTreeMap<PortId, Arc<Mutex<Port>>>>>);

#[derive(Debug)]
struct Port {
    /// This cluster.
    cluster: ClusterId,
    /// What `rule` was configured from.
    snapshot: Weak<Snapshot>,
    is_limited: bool,
    rule: Receiver,
    recent: ServedCalls,
    refused: u64,
}

/// An open call of another cluster. If it is dropped without a result, it ends without teaching the limit anything.
#[derive(Debug)]
pub(crate) struct RemoteCall {
    port: Arc<Mutex<Port>>,
    admitted: Option<Ticket>,
    began: Instant,
}

/// A port has as many open calls of other clusters as it takes.
#[derive(Debug, thiserror::Error)]
#[error("{cluster} takes no further calls of other clusters now; see `tombolo status`")]
pub(crate) struct Full {
    pub(crate) cluster: ClusterId,
}

impl Receivers {
    /// Adds the metrics to `registry`, which has no prefix.
    pub fn register(registry: &mut Registry) -> Self {
        let receivers = Self::default();
        registry.register_collector(Box::new(receivers.clone()));
        receivers
    }

    /// Opens a call of another cluster to the exported port `id`. None if that port has no limit.
    pub(crate) fn admit(&self, process: &Process, id: &PortId) -> Result<Option<RemoteCall>, Full> {
        let Some(snapshot) = process.snapshots.current() else {
            return Ok(None);
        };
        let shared = self.port(&snapshot, id);
        let mut port = shared.lock();

        port.follow(&snapshot, id, process.is_gateway());
        if !port.is_limited {
            return Ok(None);
        }

        let now = process.now();
        let Some(admitted) = port.rule.admit(now) else {
            let cluster = port.cluster.clone();
            port.refused += 1;
            port.recent
                .on_move((cluster.clone(), cluster.clone(), Cause::Refusal), now);
            return Err(Full { cluster });
        };
        drop(port);

        Ok(Some(RemoteCall {
            port: shared,
            admitted: Some(admitted),
            began: now,
        }))
    }

    /// The recent refusals of all ports.
    pub(crate) fn report(&self, now: Instant) -> Vec<(Move, MovedCalls)> {
        let ports = self.0.lock();
        let of_port = |(id, port): (&PortId, &Arc<Mutex<Port>>)| port.lock().recent.report(&id.service, now);

        ports.iter().flat_map(of_port).collect()
    }

    fn port(&self, snapshot: &Snapshot, id: &PortId) -> Arc<Mutex<Port>> {
        let mut ports = self.0.lock();
        if let Some(port) = ports.get(id) {
            return Arc::clone(port);
        }

        // Ports of exports that are gone make room, so that the table never outgrows the snapshot.
        ports.retain(|id, _| snapshot.exports.contains_key(&id.service));
        let new = Port {
            cluster: snapshot.cluster.clone(),
            snapshot: Weak::new(),
            is_limited: false,
            rule: Receiver::default(),
            recent: ServedCalls::default(),
            refused: 0,
        };
        Arc::clone(ports.entry(id.clone()).or_insert(Arc::new(Mutex::new(new))))
    }
}

impl Port {
    fn follow(&mut self, snapshot: &Arc<Snapshot>, id: &PortId, is_gateway: bool) {
        if self.snapshot.as_ptr() == Arc::as_ptr(snapshot) {
            return;
        }
        self.snapshot = Arc::downgrade(snapshot);

        let limited = id
            .find_export(snapshot)
            .filter(|(export, port)| is_limited(export, port));
        self.is_limited = limited.is_some();

        if let Some((export, port)) = limited {
            let pods = if is_gateway {
                pods_of_gateway(snapshot, export, port)
            } else {
                1.0
            };
            self.rule.configure(export.remote_calls.cap_per_pod(), pods);
        }
    }
}

impl RemoteCall {
    /// The response has begun, or the call has ended without one.
    pub(crate) fn finish(mut self, end: CallEnd, now: Instant) {
        self.close(end, now);
    }

    fn close(&mut self, end: CallEnd, now: Instant) {
        let Some(admitted) = self.admitted.take() else {
            return;
        };
        let wait = now.saturating_duration_since(self.began);

        let port = &mut *self.port.lock();
        port.rule.finish(admitted, CallResult { end, wait }, now);
        port.recent.on_result(&port.cluster, end.is_success(), now);
    }
}

impl Drop for RemoteCall {
    fn drop(&mut self) {
        self.close(CallEnd::Broken, tokio::time::Instant::now().into_std());
    }
}

impl Collector for Receivers {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut refused: BTreeMap<ServiceKey, u64> = BTreeMap::new();
        let mut limits: BTreeMap<ServiceKey, f64> = BTreeMap::new();

        for (id, port) in &*self.0.lock() {
            let port = port.lock();
            *refused.entry(id.service.clone()).or_default() += port.refused;
            if let Some(limit) = port.rule.limit().filter(|_| port.is_limited) {
                *limits.entry(id.service.clone()).or_default() += limit;
            }
        }
        if refused.is_empty() {
            return Ok(());
        }

        let help = "Calls of other clusters that were refused at the limit.";
        let mut family =
            encoder.encode_descriptor("tombolo_remote_calls_refused", help, None, MetricType::Counter)?;
        for (service, calls) in &refused {
            ConstCounter::new(*calls).encode(family.encode_family(&labels_of(service))?)?;
        }

        let help = "The calls of other clusters that may be open in this process. Absent without a limit.";
        let mut family =
            encoder.encode_descriptor("tombolo_remote_calls_limit", help, None, MetricType::Gauge)?;
        for (service, limit) in &limits {
            ConstGauge::new(*limit).encode(family.encode_family(&labels_of(service))?)?;
        }
        Ok(())
    }
}

fn labels_of(service: &ServiceKey) -> [(&'static str, &str); 2] {
    [
        ("destination_service_namespace", service.namespace.as_str()),
        ("destination_service_name", service.name.as_str()),
    ]
}
