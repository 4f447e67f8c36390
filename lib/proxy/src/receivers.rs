//! The [caps for the calls of other clusters](tombolo_clusterset::balance::receiver) of one process, and their metrics.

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
use tombolo_clusterset::balance::limited::{Unit, pods_of_gateway};
use tombolo_clusterset::balance::moves::{Cause, Move, MovedCalls};
use tombolo_clusterset::balance::receiver::Receiver;
use tombolo_clusterset::balance::served::ServedCalls;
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
    /// The snapshot that `caps` were computed from.
    snapshot: Weak<Snapshot>,
    /// None if the export states no cap.
    caps: Option<Caps>,
    rule: Receiver,
    recent: ServedCalls,
    refused: u64,
}

/// This process's part of a stated cap, for each [`Unit`].
#[derive(Debug, Clone, Copy)]
struct Caps {
    requests: f64,
    connections: f64,
}

/// An open call of another cluster. It counts against the cap of its port until it is dropped.
#[derive(Debug)]
pub(crate) struct RemoteCall(Arc<Mutex<Port>>);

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

    /// Opens a call of another cluster to the exported port `id`. None if that port has no cap.
    pub(crate) fn admit(
        &self,
        process: &Process,
        id: &PortId,
        unit: Unit,
    ) -> Result<Option<RemoteCall>, Full> {
        let Some(snapshot) = process.snapshots.current() else {
            return Ok(None);
        };
        let shared = self.port(&snapshot, id);
        let mut port = shared.lock();

        port.follow(&snapshot, id, process.is_gateway());
        port.rule.cap = match (port.caps, unit) {
            (None, _) => return Ok(None),
            (Some(caps), Unit::Request) => caps.requests,
            (Some(caps), Unit::Connection) => caps.connections,
        };

        let now = process.now();
        if !port.rule.admit(now) {
            let cluster = port.cluster.clone();
            port.refused += 1;
            port.recent
                .on_move((cluster.clone(), cluster.clone(), Cause::Refusal), now);
            return Err(Full { cluster });
        }
        drop(port);

        Ok(Some(RemoteCall(shared)))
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
            caps: None,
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

        self.caps = id.find_export(snapshot).and_then(|(export, port)| {
            let cap_per_pod = export.remote_calls.cap_per_pod()?;
            let cap = |unit| {
                let pods = if is_gateway {
                    pods_of_gateway(snapshot, export, port, unit)
                } else {
                    1.0
                };
                cap_per_pod * pods
            };

            Some(Caps {
                requests: cap(Unit::Request),
                connections: cap(Unit::Connection),
            })
        });
    }
}

impl Drop for RemoteCall {
    fn drop(&mut self) {
        let now = tokio::time::Instant::now().into_std();
        let port = &mut *self.0.lock();

        port.rule.finish(now);
        // The report of refusals needs only the number of the admitted calls, so each counts as a success.
        port.recent.on_result(&port.cluster, true, now);
    }
}

impl Collector for Receivers {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut refused: BTreeMap<ServiceKey, u64> = BTreeMap::new();
        let mut limits: BTreeMap<ServiceKey, f64> = BTreeMap::new();

        for (id, port) in &*self.0.lock() {
            let port = port.lock();
            *refused.entry(id.service.clone()).or_default() += port.refused;
            if port.caps.is_some() {
                *limits.entry(id.service.clone()).or_default() += port.rule.cap;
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
