//! Sends the running drill to the other processes of this cluster.

use tombolo_wire::local::RunningDrill;
use tombolo_wire::v1;

use super::Agent;
use crate::drill_start::DrillStart;

impl Agent {
    /// Starts or ends the drill according to the watched state. A drill that is already running keeps its start time.
    pub(super) fn update_drill(&self, broker_unix_ms: u64, start: DrillStart) {
        let newest = self
            .reconciler
            .watch()
            .current()
            .drills
            .values()
            .next_back()
            .cloned();
        let now = self.seams.clock.now();
        let is_leading = self.leading.borrow().is_some();
        let has_changed = self.drill.send_if_modified(|running| {
            let next = newest.map(|announced| match running.as_ref() {
                Some(old) if old.drill.id == announced.drill.id => old.clone(),
                _ => RunningDrill {
                    began: now.checked_sub(start.age(&announced, broker_unix_ms)).unwrap_or(now),
                    // The sidecars of pods are spread over all agents of the cluster. The first report counts.
                    sends_traffic: is_leading || announced.drill.kind.properties().is_in_sidecars,
                    drill: announced.drill,
                },
            });
            let next = next.filter(|next| !next.is_over(now));
            let changed = *running != next;
            if changed {
                match &next {
                    Some(next) => tracing::warn!(drill = next.drill.id.0, kind = next.drill.kind.as_str(), target = %next.drill.target, "a drill started"),
                    None => tracing::warn!("the drill ended"),
                }
                *running = next;
            }
            changed
        });
        // After a restart of this agent, its sidecars may not be connected yet.
        if has_changed && start == DrillStart::Now {
            self.refuse_without_sidecar();
        }
    }

    /// Ends a drill whose requests must pass a sidecar of this cluster if there is none.
    fn refuse_without_sidecar(&self) {
        let running = self.drill.borrow().clone();
        let Some(RunningDrill { drill, .. }) = running.filter(|running| running.sends_traffic) else {
            return;
        };
        let needs_sidecar = drill.kind.properties().is_in_sidecars && drill.from == self.site.cluster;
        if !needs_sidecar || self.sidecars.can_call(&drill.service) {
            return;
        }
        let error = format!(
            "no sidecar that may call {} is connected to the agent of {}",
            drill.service, drill.from
        );
        tracing::warn!(drill = drill.id.0, error, "drill refused");
        let report = v1::DrillReport {
            drill: drill.id.0,
            error,
            ..v1::DrillReport::default()
        };
        if self.reports.try_send(report).is_err() {
            tracing::warn!(
                drill = drill.id.0,
                "cannot report that the drill is refused: too many reports wait for a broker"
            );
        }
    }
}
