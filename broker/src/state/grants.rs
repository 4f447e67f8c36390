//! Grants (which clusters may import a service) and reservations (which clusters may export from a namespace).

use std::collections::BTreeSet;

use tombolo_clusterset::{ClusterId, Namespace, ServiceKey};

use super::{Entry, EntryKey, Refusal, Verdict};
use crate::command::Reply;
use crate::limits::{GRANTS_MAX, RESERVATIONS_MAX};

impl Entry<'_> {
    pub(super) fn set_grant(
        &mut self,
        key: ServiceKey,
        exporter: ClusterId,
        importers: Option<BTreeSet<ClusterId>>,
    ) -> Verdict {
        let grant = (key, exporter);
        // A grant can still be changed after its exporter has left the clusterset.
        if !self.state.grants.by_export.contains_key(&grant) {
            self.member(&grant.1)?;
        }
        let grants = &mut self.state.grants.by_export;
        match importers {
            Some(_) if !grants.contains_key(&grant) && grants.len() >= GRANTS_MAX => {
                return Err(Refusal::TooManyGrants);
            }
            Some(importers) => drop(grants.insert(grant.clone(), importers)),
            None => drop(grants.remove(&grant)),
        }
        self.changed.insert(EntryKey::Grant(grant.0, grant.1));
        Ok(Reply::Done)
    }

    pub(super) fn reserve(&mut self, namespace: Namespace, clusters: Option<BTreeSet<ClusterId>>) -> Verdict {
        let reserved = &mut self.state.grants.reserved;
        match clusters {
            Some(clusters) if clusters.is_empty() => return Err(Refusal::EmptyReservation(namespace)),
            Some(_) if !reserved.contains_key(&namespace) && reserved.len() >= RESERVATIONS_MAX => {
                return Err(Refusal::TooManyReservations);
            }
            Some(clusters) => drop(reserved.insert(namespace.clone(), clusters)),
            None => drop(reserved.remove(&namespace)),
        }
        self.enforce_reservations();
        self.changed.insert(EntryKey::Reservation(namespace));
        Ok(Reply::Done)
    }

    /// Removes the exports that reservations forbid. All members then publish their full state again, because exports
    /// may be newly allowed or refused, and each cluster must receive its refusals.
    pub(super) fn enforce_reservations(&mut self) {
        let grants = &self.state.grants;
        let exports = self.state.all_exports().map(|stored| &stored.export);
        let forbidden: Vec<_> = exports
            .filter(|export| !grants.may_export(&export.key.namespace, &export.cluster))
            .map(|export| (export.key.clone(), export.cluster.clone()))
            .collect();
        for (key, cluster) in &forbidden {
            self.remove_export(key, cluster);
        }

        for member in self.state.members.values_mut() {
            member.resync = self.index;
        }
    }
}
