//! Encoding and decoding of the parts of the state that only settings write: declared clusters, and grants for all exporters.

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::model::settings::Setting;
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_wire::convert::{setting_messages, settings};
use tombolo_wire::v1;

use super::Corrupt;
use crate::state::{DeclaredCluster, State};

pub(super) fn store_settings(
    declared: &BTreeMap<ClusterId, DeclaredCluster>,
    service_grants: &BTreeMap<ServiceKey, BTreeSet<ClusterId>>,
) -> Vec<v1::Setting> {
    let clusters = declared.iter().flat_map(|(id, cluster)| {
        [
            Setting::Labels(id.clone(), cluster.labels.clone()),
            Setting::Weight(id.clone(), cluster.weight),
            Setting::Cost(id.clone(), cluster.cost),
            Setting::JoinHash(id.clone(), cluster.join_hash),
        ]
    });
    let grants = service_grants
        .iter()
        .map(|(service, importers)| Setting::Importers(service.clone(), Some(importers.clone())));

    setting_messages(&clusters.chain(grants).collect())
}

pub(super) fn load_settings(stored: &[v1::Setting], state: &mut State) -> Result<(), Corrupt> {
    let declared = &mut state.declared;

    for setting in settings(stored)?.iter().cloned() {
        match setting {
            Setting::Labels(id, labels) => declared.entry(id).or_default().labels = labels,
            Setting::Weight(id, weight) => declared.entry(id).or_default().weight = weight,
            Setting::Cost(id, cost) => declared.entry(id).or_default().cost = cost,
            Setting::JoinHash(id, hash) => declared.entry(id).or_default().join_hash = hash,
            Setting::Importers(service, Some(importers)) => {
                state.service_grants.insert(service, importers);
            }
            other => return Err(Corrupt::new("a state", format!("{} is unexpected", other.path()))),
        }
    }
    Ok(())
}
