//! Faults that a drill injects into the requests of this process. Without a drill, a request only reads that
//! there is none.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use rand::{Rng, RngExt};
use tokio::time::Instant;
use tombolo_clusterset::operations::drill::{FaultTally, FaultedRequest, HttpFault};
use tombolo_clusterset::{DrillId, ServiceKey};
use tombolo_wire::local::RunningDrill;
use tombolo_wire::v1;

/// The fault of the running drill, and the numbers for its report.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// None outside the failure of a drill, and once the error budget is used up.
    active: ArcSwapOption<DrillFault>,
    /// Stays after the end of the fault, for the report.
    newest: Mutex<Option<Arc<DrillFault>>>,
}

/// The fault of one drill.
#[derive(Debug)]
pub(crate) struct DrillFault {
    drill: DrillId,
    began: Instant,
    service: ServiceKey,
    fault: HttpFault,
    result: Mutex<Result>,
}

#[derive(Debug, Default)]
struct Result {
    tally: FaultTally,
    /// When the error budget ended the fault, after the start of the drill.
    ended: Option<Duration>,
}

impl Faults {
    /// Injects `fault` from now on. None ends the present one. A drill begins its fault once.
    pub(crate) fn set(&self, fault: Option<(&RunningDrill, HttpFault)>) {
        let Some((running, fault)) = fault else {
            if self.active.swap(None).is_some() {
                tracing::info!("drill: no more faults in requests");
            }
            return;
        };

        let mut newest = self.newest.lock();
        let drill = &running.drill;
        if newest.as_ref().is_some_and(|newest| newest.drill == drill.id) {
            return;
        }
        tracing::info!(drill = drill.id.0, service = %drill.service, ?fault, "drill: faults in requests begin");

        let begins = Arc::new(DrillFault {
            drill: drill.id,
            began: running.began,
            service: drill.service.clone(),
            fault,
            result: Mutex::default(),
        });
        self.active.store(Some(Arc::clone(&begins)));
        *newest = Some(begins);
    }

    /// The fault for requests to `service`.
    pub(crate) fn of(&self, service: &ServiceKey) -> Option<Arc<DrillFault>> {
        let active = self.active.load();
        active.as_ref().filter(|fault| fault.service == *service).cloned()
    }

    /// Whether `fault` is still injected.
    pub(crate) fn is_active(&self, fault: &Arc<DrillFault>) -> bool {
        let active = self.active.load();
        active.as_ref().is_some_and(|active| Arc::ptr_eq(active, fault))
    }

    /// Counts a request that began during `fault`, and ends the fault if its error budget is used up.
    pub(crate) fn count(&self, fault: &Arc<DrillFault>, request: FaultedRequest, now: Instant) {
        let mut result = fault.result.lock();
        result.tally.add(request);
        if !result.tally.exceeds(fault.fault.error_budget) {
            return;
        }

        let before = self.active.compare_and_swap(&Some(Arc::clone(fault)), None);
        if before.as_ref().is_some_and(|before| Arc::ptr_eq(before, fault)) {
            result.ended = Some(now.saturating_duration_since(fault.began));
            tracing::warn!(drill = fault.drill.0, tally = ?result.tally, "drill: the error budget is used up; no more faults");
        }
    }

    /// What was counted during the fault of `drill`. None if this process has injected none.
    pub(crate) fn tally(&self, drill: DrillId) -> Option<v1::HttpFaultTally> {
        let newest = self.newest.lock().clone();
        let fault = newest.filter(|newest| newest.drill == drill)?;
        let Result { tally, ended } = &*fault.result.lock();

        Some(v1::HttpFaultTally {
            requests: tally.requests,
            delayed: tally.delayed,
            with_error: tally.with_error,
            hidden: tally.hidden,
            failed: tally.failed,
            ended_us: ended.map(|ended| u64::try_from(ended.as_micros()).unwrap_or(u64::MAX)),
        })
    }
}

impl DrillFault {
    pub(crate) fn fault(&self) -> &HttpFault {
        &self.fault
    }

    /// Whether the next try gets the fault.
    pub(crate) fn draw(&self, rng: &mut impl Rng) -> bool {
        rng.random::<f64>() < self.fault.share.part()
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::model::share::Share;
    use tombolo_clusterset::{Drill, DrillKind};
    use tombolo_test_support::fixtures::{cluster, key};

    use super::*;

    fn running(id: u64, fault: HttpFault) -> RunningDrill {
        let second = Duration::from_secs(1);
        RunningDrill {
            drill: Drill {
                id: DrillId(id),
                kind: DrillKind::HttpFault(fault),
                target: cluster("home"),
                from: cluster("home"),
                service: key("shop/checkout"),
                port: None,
                http_get: None,
                rate_per_second: 10,
                baseline: second,
                duration: second,
                recovery: second,
                real: false,
            },
            began: Instant::now(),
            sends_traffic: true,
        }
    }

    #[test]
    fn the_error_budget_ends_the_fault_of_a_drill_for_good() {
        let fault = HttpFault {
            status: Some(503),
            delay: Duration::ZERO,
            share: Share::of_steps(10_000).unwrap(),
            error_budget: Share::of_steps(100).unwrap(),
        };
        let faults = Faults::default();
        assert!(faults.of(&key("shop/checkout")).is_none());
        let first = running(1, fault);
        faults.set(Some((&first, fault)));
        assert!(faults.of(&key("shop/local")).is_none(), "another service");
        let injected = faults.of(&key("shop/checkout")).unwrap();
        let failed = FaultedRequest {
            had_error: true,
            has_failed: true,
            was_delayed: false,
        };
        let later = first.began + Duration::from_millis(1_500);
        for (is_active, ended_us) in [(true, None), (false, Some(1_500_000)), (false, Some(1_500_000))] {
            faults.count(&injected, failed, later);
            assert_eq!(faults.is_active(&injected), is_active);
            assert_eq!(faults.tally(DrillId(1)).unwrap().ended_us, ended_us);
        }
        faults.set(Some((&first, fault)));
        assert!(faults.of(&key("shop/checkout")).is_none());
        assert_eq!(faults.tally(DrillId(1)).unwrap().failed, 3);

        faults.set(Some((&running(2, fault), fault)));
        assert!(faults.of(&key("shop/checkout")).is_some());
        faults.set(None);
        assert!(faults.of(&key("shop/checkout")).is_none());
        assert_eq!(faults.tally(DrillId(1)), None);
        assert_eq!(faults.tally(DrillId(2)), Some(v1::HttpFaultTally::default()));
    }
}
