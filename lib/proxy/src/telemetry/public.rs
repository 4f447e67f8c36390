//! Calls from outside count as arrivals at the cluster of their Gateway, whichever cluster serves them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::operations::drain::{Arrival, Arrivals, Reason, Volume};

use super::Telemetry;

pub(super) type Gateways = BTreeMap<ServiceKey, Weak<PublicCalls>>;

/// The calls of one Gateway. Open ones are always counted, because they can be older than a drain.
#[derive(Debug)]
pub(crate) struct PublicCalls {
    arrival: Arrival,
    open: AtomicU64,
}

/// Counts as an open call until it is dropped.
#[derive(Debug)]
pub(crate) struct PublicCall<'a>(&'a PublicCalls);

impl PublicCalls {
    pub(crate) fn begin(&self, telemetry: &Telemetry) -> PublicCall<'_> {
        if telemetry.is_drained() {
            telemetry
                .arrivals
                .lock()
                .add_call(self.arrival.clone(), telemetry.process.now());
        }

        self.open.fetch_add(1, Ordering::Relaxed);
        PublicCall(self)
    }
}

impl Drop for PublicCall<'_> {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Telemetry {
    pub(crate) fn public_calls(&self, gateway: &ServiceKey) -> Arc<PublicCalls> {
        let mut gateways = self.public.lock();
        if let Some(known) = gateways.get(gateway).and_then(Weak::upgrade) {
            return known;
        }

        let calls = Arc::new(PublicCalls {
            arrival: Arrival {
                reason: Reason::Public,
                cluster: self.process.cluster.clone(),
                service: gateway.clone(),
            },
            open: AtomicU64::new(0),
        });
        gateways.retain(|_, calls| calls.strong_count() > 0);
        gateways.insert(gateway.clone(), Arc::downgrade(&calls));
        calls
    }

    pub(super) fn add_open_public_calls(&self, arrivals: &mut Arrivals) {
        for calls in self.public.lock().values().filter_map(Weak::upgrade) {
            let open = calls.open.load(Ordering::Relaxed);
            if open > 0 && self.is_drained() {
                arrivals.add(calls.arrival.clone(), Volume { calls: 0, open });
            }
        }
    }

    fn is_drained(&self) -> bool {
        self.process.snapshots.current().is_some_and(|snapshot| {
            let own = snapshot.clusters.get(&snapshot.cluster);
            own.is_some_and(|view| view.steering.is_drained())
        })
    }
}
