//! The name of a pod keeps its stand-in, and never reaches another pod. Pods reuse each other's addresses, and the snapshots of
//! importer and exporter can differ in age.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tombolo_clusterset::model::places::places_of;
use tombolo_clusterset::{Endpoint, Import};

use super::{Invariant, View};
use crate::environment::Fact;
use crate::gateway::Gateway;

/// Calls each name in each cluster, whenever a gateway has a new snapshot.
#[derive(Debug, Default)]
pub struct Pods {
    has_news: bool,
    /// The name that each stand-in of each cluster had first.
    names: BTreeMap<(usize, IpAddr), String>,
}

impl Invariant for Pods {
    fn name(&self) -> &'static str {
        "no name reaches another pod"
    }

    fn check_fact(&mut self, fact: &Fact, _view: View<'_>) -> Result<(), String> {
        self.has_news |= matches!(fact, Fact::SnapshotUsed { .. });
        Ok(())
    }

    fn check_state(&mut self, view: View<'_>) -> Result<(), String> {
        if !std::mem::take(&mut self.has_news) {
            return Ok(());
        }

        for (number, gateway) in view.gateways.iter().enumerate() {
            for import in gateway
                .snapshot
                .iter()
                .flat_map(|snapshot| snapshot.imports.values())
            {
                self.check_import(number, import, view)?;
            }
        }
        Ok(())
    }
}

impl Pods {
    fn check_import(&mut self, number: usize, import: &Import, view: View<'_>) -> Result<(), String> {
        for (cluster, imported) in &import.clusters {
            for pod in imported.slices.iter().flat_map(|slice| &slice.endpoints) {
                let Some(stand_in) = imported.stand_ins.get(&pod.address) else {
                    continue;
                };
                let name = format!("{}.{cluster} of {}", pod.host_label(), import.key);

                let first = self
                    .names
                    .entry((number, *stand_in))
                    .or_insert_with(|| name.clone());
                if *first != name {
                    return Err(format!(
                        "c{number} gave {stand_in} to {first}, and then to {name}"
                    ));
                }

                let reached = call(&view.gateways[number], import, *stand_in, view);
                if let Some(other) = reached.filter(|reached| reached.hostname != pod.hostname) {
                    return Err(format!("in c{number}, {name} reaches {other:?}"));
                }
            }
        }
        Ok(())
    }
}

/// The pod that answers a call to `stand_in`, by the exporter's own list.
fn call<'v>(importer: &Gateway, import: &Import, stand_in: IpAddr, view: View<'v>) -> Option<&'v Endpoint> {
    let (_, target) = places_of(import)
        .into_iter()
        .find(|(place, _)| place.address.ip() == stand_in)?;
    let sent = importer.ask_for_pod(target)?;

    view.gateways.iter().find_map(|exporter| {
        let address = exporter.find_pod(&sent)?;
        let slices = &exporter.snapshot.as_ref()?.exports.get(&import.key)?.slices;
        slices
            .iter()
            .flat_map(|slice| &slice.endpoints)
            .find(|pod| pod.address == address)
    })
}
