//! The caps of one simulated cluster for the calls of the others. The product's rule enforces them.

use std::time::Instant;

use tombolo_clusterset::balance::receiver::Receiver;

use crate::scenario::{Receivers, Scenario};

/// The part of a pod's workers that the manual advises as its cap.
const ADVISED_PART: f64 = 2.0 / 3.0;

/// One cap for each sidecar or gateway.
pub(super) struct Limits {
    receivers: Receivers,
    cap_per_pod: f64,
    all: Vec<Receiver>,
}

/// A call that the cap with this index has admitted.
#[derive(Debug, Clone, Copy)]
pub(super) struct RemoteCall(usize);

impl Limits {
    pub(super) fn new(scenario: &Scenario, pods: usize) -> Self {
        let count = match scenario.receivers {
            Receivers::Sidecars => pods,
            Receivers::Gateways(count) => count,
        };

        Self {
            receivers: scenario.receivers,
            cap_per_pod: ADVISED_PART * scenario.workers_per_pod as f64,
            all: vec![Receiver::default(); count],
        }
    }

    pub(super) fn set_ready_pods(&mut self, ready: usize) {
        let pods = match self.receivers {
            Receivers::Sidecars => 1.0,
            Receivers::Gateways(count) => ready.max(1) as f64 / count as f64,
        };
        for one in &mut self.all {
            one.cap = self.cap_per_pod * pods;
        }
    }

    /// Opens a call to the pod with this number. The `flow` of the call selects its gateway. None: it is refused.
    pub(super) fn admit(&mut self, pod: usize, flow: usize, now: Instant) -> Option<RemoteCall> {
        let index = match self.receivers {
            Receivers::Sidecars => pod,
            Receivers::Gateways(count) => flow % count,
        };

        self.all[index].admit(now).then_some(RemoteCall(index))
    }

    pub(super) fn finish(&mut self, call: RemoteCall, now: Instant) {
        self.all[call.0].finish(now);
    }
}
