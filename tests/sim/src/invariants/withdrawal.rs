//! A cluster that is lost for good loses its lease. Only services with the policy `Keep` still use it.

use tombolo_clusterset::balance::select::{Signals, plan};
use tombolo_clusterset::{Lease, Locality, LossPolicy};

use super::View;

/// Whether no other cluster uses cluster `lost` any more.
///
/// # Errors
/// Who still uses it.
pub fn check(view: View<'_>, lost: usize) -> Result<(), String> {
    let cluster = &view.agents[lost].site.cluster;
    for (number, gateway) in view
        .gateways
        .iter()
        .enumerate()
        .filter(|(number, _)| *number != lost)
    {
        if view.agents[number].joined == 0 {
            continue;
        }
        let Some(snapshot) = &gateway.snapshot else {
            return Err(format!("c{number} has no snapshot"));
        };
        if snapshot.lease(cluster) != Some(Lease::Lost) {
            return Err(format!(
                "c{number} sees the lease of {cluster} as {:?}",
                snapshot.lease(cluster)
            ));
        }
        let signals = Signals {
            links: gateway.links.links(),
            ..Signals::default()
        };
        for (key, import) in &snapshot.imports {
            let keeps = import
                .clusters
                .get(cluster)
                .is_some_and(|imported| imported.loss_policy == LossPolicy::Keep);
            for port in import.spec.ports.iter().filter(|_| !keeps) {
                let plan = plan(snapshot, import, port, None, &Locality::default(), &signals);
                if plan.candidates().any(|candidate| candidate.cluster == *cluster) {
                    return Err(format!("c{number} still uses {cluster} for {key}"));
                }
            }
        }
    }
    Ok(())
}
