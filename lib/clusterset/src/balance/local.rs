//! Selects an endpoint for a flow that arrives from another cluster.
//!
//! The exporting gateway uses only its own export, never the merged import. Otherwise two gateways could send a flow back and
//! forth.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::balance::select::{Candidate, Plan, Pools, Preference, Rank, each_once};
use crate::model::endpoint::{IpFamily, Protocol, Readiness};
use crate::model::locality::Locality;
use crate::model::name::ClusterId;
use crate::model::snapshot::{LocalExport, Scope, Snapshot};

/// The port that a flow asks for, and the place of the gateway.
#[derive(Debug, Clone, Copy)]
pub struct LocalRequest<'a> {
    /// Protocol of the Service port.
    pub protocol: Protocol,
    /// Number of the Service port.
    pub port: u16,
    /// Only endpoints of this family. None: any.
    pub family: Option<IpFamily>,
    /// Where the gateway runs.
    pub from: &'a Locality,
}

/// The plan for flows from other clusters to a port of `export`. Its tiers are those of [`crate::balance::select`], for this cluster alone.
/// `ejected` is [`crate::balance::select::Signals::ejected`].
/// None if the port is not exported or has no endpoint.
pub fn plan(
    snapshot: &Snapshot,
    export: &LocalExport,
    request: LocalRequest<'_>,
    ejected: &BTreeSet<(ClusterId, IpAddr, u16)>,
) -> Option<Plan> {
    let LocalRequest {
        protocol,
        port,
        family,
        from,
    } = request;
    let exported = export.spec.port(protocol, port)?;
    let slices = export
        .slices
        .iter()
        .filter(|slice| family.is_none_or(|family| family == slice.family));
    let endpoints = slices.flat_map(|slice| exported.endpoints_in(slice));
    let preference = Preference::of(Scope::Clusterset, &export.spec);
    let mut pools = Pools::new(preference, true);
    for ((address, number), endpoint) in each_once(endpoints) {
        let rank = match endpoint.readiness {
            Readiness::Ready => preference.rank(snapshot, endpoint, from),
            Readiness::Terminating => Rank::Terminating,
            Readiness::NotReady => continue,
        };
        let candidate = Candidate {
            cluster: snapshot.cluster.clone(),
            endpoint: endpoint.clone(),
            port: number,
        };
        let is_ejected = ejected.contains(&(snapshot.cluster.clone(), address, number));
        pools.add(rank, candidate, is_ejected);
    }
    let plan = pools.into_plan(protocol, Vec::new());
    (!plan.is_empty()).then_some(plan)
}

#[cfg(test)]
mod tests;
