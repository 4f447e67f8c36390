//! A view equals the committed state at its revision: members, exports, grants and leases.

use tombolo_broker::state::State;
use tombolo_clusterset::Lease;
use tombolo_clusterset::model::policy::Grants;

use super::{Invariant, View};
use crate::environment::Fact;

/// Checks each served view.
#[derive(Debug)]
pub struct Leases;

impl Invariant for Leases {
    fn name(&self) -> &'static str {
        "views equal committed states"
    }

    fn check_fact(&mut self, fact: &Fact, view: View<'_>) -> Result<(), String> {
        let Fact::SnapshotServed {
            cluster,
            snapshot,
            watched,
        } = fact
        else {
            return Ok(());
        };
        let revision = watched.revision;
        let Some(state) = view.history.at(revision) else {
            return Ok(());
        };
        for (id, seen) in &snapshot.clusters {
            let committed = state.members.get(id).map(|member| member.view.lease);
            if seen.lease == Lease::Lost && (committed != Some(Lease::Lost) || !snapshot.fresh) {
                return Err(format!(
                    "c{cluster} sees the lease of {id} lost at revision {revision}; committed: {committed:?}"
                ));
            }
        }
        if !watched.members.keys().eq(state.members.keys()) {
            return Err(format!(
                "c{cluster} has other members at revision {revision} than were committed"
            ));
        }
        let seen = watched
            .records
            .values()
            .flat_map(|records| records.values())
            .map(|record| &record.export);
        let committed = state.all_exports().map(|record| &record.export);
        if !seen.eq(committed) {
            return Err(format!(
                "c{cluster} has other exports at revision {revision} than were committed"
            ));
        }
        if watched.grants != announced_grants(&state) {
            return Err(format!(
                "c{cluster} has other grants at revision {revision} than were committed"
            ));
        }
        Ok(())
    }
}

/// The explicit grants, and those that follow from confinements.
fn announced_grants(state: &State) -> Grants {
    let exported = state
        .all_exports()
        .map(|record| (&record.export.key, &record.export.cluster));
    let explicit = state.grants.by_export.keys().map(|(key, by)| (key, by));
    let grants = exported
        .chain(explicit)
        .filter_map(|(key, by)| Some(((key.clone(), by.clone()), state.importers(key, by)?)));
    Grants {
        by_export: grants.collect(),
        reserved: state.grants.reserved.clone(),
        confined: state.confined.clone(),
    }
}
