//! Refuses a drill that would leave callers without a place, as a drain is refused.
//!
//! A broker asks this before it proposes the drill. So the rule can change without a new format of the log.

use tombolo_clusterset::operations::drain::outlook_without;
use tombolo_clusterset::{ClusterId, ClusterView, Drill, Export, ServiceKey, ServiceType};

use super::{Refusal, State};

impl State {
    /// Whether the failure of `drill` can be simulated, and leaves a place for all callers. `force` skips the second question.
    ///
    /// # Errors
    /// The services that would fail, and why.
    pub fn check_drill(&self, drill: &Drill, force: bool) -> Result<(), Refusal> {
        let export = self.export(&drill.service, &drill.target);
        let is_headless =
            export.is_some_and(|stored| stored.export.spec.service_type == ServiceType::Headless);
        if drill.kind.properties().stops_service && is_headless {
            return Err(Refusal::DrillOfHeadless(drill.service.clone()));
        }
        // The state machine has the better message for a drill that is wrong in another way.
        if force || export.is_none() || self.drills.running.is_some() || self.running_drain().is_some() {
            return Ok(());
        }

        let members: Vec<&ClusterView> = self.members.values().map(|member| &member.view).collect();
        let affected = self.exports.iter().filter(|(key, _)| drill.takes_away(key));
        let stranded = affected.filter_map(|(key, by_cluster)| {
            let exports: Vec<&Export> = by_cluster.values().map(|stored| &stored.export).collect();
            let may_import =
                |by: &ClusterId, to: &ClusterId| drill.cuts_off(to) && self.may_import(key, by, to);
            let outlook = outlook_without(&drill.target, &members, &exports, may_import)?;
            Some((key.clone(), outlook.obstacle?))
        });

        let (services, obstacles): (Vec<ServiceKey>, Vec<_>) = stranded.unzip();
        match obstacles.first() {
            None => Ok(()),
            Some(first) => Err(Refusal::DrillStrandsCallers {
                target: drill.target.clone(),
                services,
                obstacle: first.to_string(),
            }),
        }
    }
}
