//! A gateway sends no flow to a cluster without a grant, and accepts none without a grant. The grants are those of the
//! gateway's own revision.

use tombolo_clusterset::ClusterId;

use super::{Invariant, View};
use crate::environment::Fact;

/// Checks the grants of each flow.
#[derive(Debug)]
pub struct Grants;

impl Invariant for Grants {
    fn name(&self) -> &'static str {
        "no flow without a grant"
    }

    fn check_fact(&mut self, fact: &Fact, view: View<'_>) -> Result<(), String> {
        let id = |number: usize| view.agents[number].site.cluster.clone();
        let (exporters, importer, key, snapshot): (Vec<ClusterId>, _, _, _) = match fact {
            Fact::Routed {
                from,
                key,
                hops,
                snapshot,
                ..
            } => (hops.clone(), id(*from), key, snapshot),
            Fact::Admitted {
                at,
                from,
                key,
                snapshot,
            } => (vec![id(*at)], from.clone(), key, snapshot),
            _ => return Ok(()),
        };
        // Without data from a broker, a gateway knows no other clusters.
        let state = view.history.at(snapshot.version.revision);
        for exporter in exporters {
            let granted = state.as_ref().is_some_and(|state| {
                state.members.contains_key(&exporter)
                    && state.members.contains_key(&importer)
                    && state.grants.may_import(key, &exporter, &importer)
            });
            // An evicted cluster keeps its old state. The other clusters refuse its flows.
            let is_admission = matches!(fact, Fact::Admitted { .. });
            let evicted = state
                .as_ref()
                .is_some_and(|state| !state.members.contains_key(&snapshot.cluster));
            if !granted && (is_admission || !evicted) {
                let revision = snapshot.version.revision;
                return Err(format!(
                    "{importer} reaches {key} of {exporter} without a grant at revision {revision}: {fact:?}"
                ));
            }
        }
        Ok(())
    }
}
