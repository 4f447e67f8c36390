//! The limits of one simulated cluster for the calls of the others. They are the product's.

use std::time::Instant;

use tombolo_clusterset::balance::receiver::{Receiver, Ticket};
use tombolo_clusterset::model::call_result::CallResult;

use crate::scenario::Receivers;

/// One limit for each sidecar or gateway.
pub(super) struct Limits {
    receivers: Receivers,
    all: Vec<Receiver>,
}

/// A call that a limit has admitted.
#[derive(Debug, Clone, Copy)]
pub(super) struct RemoteCall {
    limit: usize,
    admitted: Ticket,
}

impl Limits {
    pub(super) fn new(receivers: Receivers, pods: usize) -> Self {
        let count = match receivers {
            Receivers::Sidecars => pods,
            Receivers::Gateways(count) => count,
        };

        Self {
            receivers,
            all: vec![Receiver::default(); count],
        }
    }

    pub(super) fn set_ready_pods(&mut self, ready: usize) {
        if let Receivers::Gateways(count) = self.receivers {
            let share = ready.max(1) as f64 / count as f64;
            self.all.iter_mut().for_each(|one| one.configure(None, share));
        }
    }

    /// Opens a call to the pod with this number. The `flow` of the call selects its gateway. None: it is refused.
    pub(super) fn admit(&mut self, pod: usize, flow: usize, now: Instant) -> Option<RemoteCall> {
        let limit = match self.receivers {
            Receivers::Sidecars => pod,
            Receivers::Gateways(count) => flow % count,
        };
        let admitted = self.all[limit].admit(now)?;

        Some(RemoteCall { limit, admitted })
    }

    pub(super) fn finish(&mut self, call: RemoteCall, result: CallResult, now: Instant) {
        self.all[call.limit].finish(call.admitted, result, now);
    }
}
