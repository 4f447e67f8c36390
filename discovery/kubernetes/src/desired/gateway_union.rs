//! Lists each port of a gateway only once for a Service.
//!
//! All clusters on other networks are reached at the same address and port of a gateway. Cilium removes an address from a Service
//! when one slice loses it, even if another slice still has it. So only one slice of a gateway may belong to the Service.

use std::collections::BTreeMap;

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::endpoint::IpFamily;

use crate::api::well_known::{derived_service, pod_slice};
use crate::objects::{Consumer, OwnPort, OwnSlice};

/// Unites the gateway slices of `pod`, of which each cluster has one for each family.
///
/// One slice of each family gets the ports of all, and a name without a cluster. So it stays when its cluster is lost, and only its
/// label changes. It is the slice of the detour if there is one, whose source is `own`. The others become informational.
#[must_use]
pub fn unite(slices: Vec<OwnSlice>, pod: &str, own: &ClusterId) -> Vec<OwnSlice> {
    let (detours, remote): (Vec<_>, Vec<_>) = slices
        .into_iter()
        .partition(|slice| slice.source.as_ref() == Some(own));

    let mut unions: BTreeMap<IpFamily, OwnSlice> = BTreeMap::new();
    let mut informational = Vec::new();
    for slice in detours.into_iter().chain(remote) {
        let Some(union) = unions.get_mut(&slice.family) else {
            let name = pod_slice(&derived_service(&slice.import), slice.family, pod);
            unions.insert(slice.family, OwnSlice { name, ..slice });
            continue;
        };

        add_ports(&mut union.ports, &slice.ports);
        informational.push(OwnSlice {
            consumer: Consumer::Informational,
            ..slice
        });
    }

    unions.into_values().chain(informational).collect()
}

/// Whether [`unite`] gave `slice` the ports of all clusters.
#[must_use]
pub fn is_union(slice: &OwnSlice) -> bool {
    let name = |pod: &str| pod_slice(&derived_service(&slice.import), slice.family, pod);
    slice.pod.as_deref().is_some_and(|pod| slice.name == name(pod))
}

/// The API server refuses a slice in which two ports have the same name.
fn add_ports(ports: &mut Vec<OwnPort>, more: &[OwnPort]) {
    for new in more {
        if ports.iter().all(|listed| listed.port.name != new.port.name) {
            ports.push(new.clone());
        }
    }
}
