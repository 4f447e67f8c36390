//! The guard of drills for the replay of logs from before 0.4. A broker now asks [`State::check_drill`], and proposes with `force`.

use tombolo_clusterset::{ClusterId, Drill, DrillKind, Lease, Readiness, ServiceKey};

use super::{Refusal, State};

impl State {
    /// Checks that every affected service keeps a healthy endpoint. The drill's own flows do not use the endpoints of
    /// `from`; other flows may. A cut link leaves all endpoints reachable for some clusters, so only the drilled
    /// service is checked.
    pub(super) fn check_drill_leaves_endpoints(&self, drill: &Drill) -> Result<(), Refusal> {
        let cuts_off_all = drill.kind != DrillKind::LinkCut && drill.kind != DrillKind::DnsKill;
        let offered = self.exports.iter();
        let others = offered
            .filter(|(service, by_cluster)| {
                cuts_off_all && **service != drill.service && by_cluster.contains_key(&drill.target)
            })
            .filter(|(service, _)| !self.is_healthy_without(service, &[&drill.target]))
            .map(|(service, _)| service);
        let own = Some(&drill.service)
            .filter(|service| !self.is_healthy_without(service, &[&drill.target, &drill.from]));
        let services: Vec<ServiceKey> = own.into_iter().chain(others).cloned().collect();
        if services.is_empty() {
            return Ok(());
        }
        Err(Refusal::DrillLeavesNoEndpoint {
            target: drill.target.clone(),
            from: drill.from.clone(),
            services,
        })
    }

    /// Whether a cluster that is not in `hidden` has a ready endpoint of `service`, and its lease is not lost. Ports
    /// and grants are ignored.
    fn is_healthy_without(&self, service: &ServiceKey, hidden: &[&ClusterId]) -> bool {
        let alive = |cluster: &ClusterId| {
            self.members
                .get(cluster)
                .is_some_and(|m| m.view.lease != Lease::Lost)
        };
        self.exports
            .get(service)
            .into_iter()
            .flatten()
            .any(|(cluster, record)| {
                let mut endpoints = record.export.slices.iter().flat_map(|slice| &slice.endpoints);
                !hidden.contains(&cluster)
                    && alive(cluster)
                    && endpoints.any(|end| end.readiness == Readiness::Ready)
            })
    }
}
