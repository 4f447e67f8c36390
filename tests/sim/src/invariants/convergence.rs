//! After all faults have ended, all clusters have merged the newest state, and all leases are alive.

use std::collections::BTreeMap;

use tombolo_clusterset::model::merge::merge;
use tombolo_clusterset::{ExportRecord, Lease, LinkState};

use super::View;

/// Whether all clusters have converged.
///
/// # Errors
/// A description of what is missing.
pub fn check(view: View<'_>) -> Result<(), String> {
    let state = view.history.newest();
    for agent in view.agents.iter().filter(|agent| agent.joined != 0) {
        let id = &agent.site.cluster;
        let Some(member) = state.members.get(id) else {
            return Err(format!("{id} is not a member"));
        };
        if member.view.lease != Lease::Alive {
            return Err(format!("the lease of {id} is {}", member.view.lease.as_str()));
        }
        if agent.is_superseded() || !agent.is_settled() {
            return Err(format!(
                "{id} has not published everything, superseded: {}",
                agent.is_superseded()
            ));
        }
        let Some(snapshot) = &agent.snapshot else {
            return Err(format!("{id} has no snapshot"));
        };
        let gateway = &view.gateways[agent.number];
        if gateway.snapshot.as_ref().map(|taken| taken.version) != Some(snapshot.version) {
            return Err(format!("the gateway of {id} has an old snapshot"));
        }
        if let Some((drill, _)) = &agent.drill {
            return Err(format!("{id} is in a drill of {}", drill.target));
        }
        // The snapshot has the revision of its last change. The agent must have received all entries.
        let received = agent
            .watch()
            .map(|watch| (watch.current().revision, watch.resume_from().1));
        if !snapshot.fresh || received != Some((snapshot.version.revision, state.applied)) {
            return Err(format!(
                "{id} is at {:?}, the brokers are at {}",
                snapshot.version, state.applied
            ));
        }
        let others = gateway
            .link_states()
            .into_iter()
            .filter(|(other, _)| state.members.contains_key(other));
        if let Some((other, link)) = others.into_iter().find(|(_, link)| *link != LinkState::Up) {
            return Err(format!("the link from {id} to {other} is {}", link.as_str()));
        }
        for (key, records) in &state.exports {
            let records: Vec<&ExportRecord> = records.values().map(|stored| &stored.record).collect();
            let Some(merged) = merge(&records) else { continue };
            let granted = |exporter: &&_| state.may_import(key, exporter, id);
            let serves: BTreeMap<_, Vec<_>> = merged
                .serves
                .iter()
                .filter(|(exporter, _)| granted(exporter))
                .map(|(exporter, ports)| {
                    (
                        exporter.clone(),
                        ports.iter().map(|(port, _)| port.clone()).collect(),
                    )
                })
                .collect();
            let import = snapshot.imports.get(key);
            let seen: BTreeMap<_, Vec<_>> = import
                .iter()
                .flat_map(|import| &import.clusters)
                .map(|(exporter, imported)| (exporter.clone(), imported.ports.clone()))
                .collect();
            let same_spec = import.is_none_or(|import| import.spec == merged.spec);
            if seen != serves || !same_spec {
                return Err(format!(
                    "{id} merged {key} incorrectly: {seen:?} instead of {serves:?}"
                ));
            }
        }
    }
    Ok(())
}
