//! Makes the plan: the share of the flows that each cluster gets, and the order in which endpoints are tried.
//!
//! [`plan`] sorts the endpoints of a service port into tiers. It runs when the snapshot, a link or an ejection changes.
//! [`draw`] picks from the finished plan for each flow.
//!
//! Order of the tiers:
//! 1. the client's node, its zone, its region, the rest of its cluster. The service decides which of these count (`locality`)
//! 2. other clusters by measured round trip time; each is one tier, because its own gateway chooses inside it
//!    ([`crate::balance::local`])
//! 3. drained clusters
//! 4. clusters under [`Verdict::LastResort`]
//! 5. endpoints that terminate but still serve
//! 6. endpoints that outlier detection has ejected
//!
//! Among other clusters, the [priority](crate::model::priority) counts before the round trip. Those with a lower number than the own
//! cluster also come before its tiers.
//!
//! A cluster takes as many flows as it can, and passes the rest on (`clusters`). It can take fewer if most of its endpoints are
//! not ready (`readiness`), if a policy has ejected many (`spill`), or during a failback or drain. The share of the own cluster is then
//! divided among its tiers. Tiers 3 to 6 take no spill: they serve only when no better endpoint is left.

mod clusters;
mod draw;
mod locality;
mod order;
mod pools;
mod readiness;
mod spill;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::model::endpoint::{Endpoint, IpFamily, Readiness};
use crate::model::export::ServicePort;
use crate::model::locality::Locality;
use crate::model::name::ClusterId;
use crate::model::policy::{fails_back_gradually, is_local_first, min_ready};
use crate::model::snapshot::{Import, ImportedCluster, Scope, Snapshot};
use crate::peers::reachability::{Link, Verdict};

pub(crate) use draw::first_tier;
pub use draw::{Draw, Located, draw};
pub(crate) use locality::Preference;
pub use order::rtt_grains;
pub(crate) use order::{nearest_first, verdict_over};
use pools::Exporter;
pub(crate) use pools::Pools;
use readiness::Counts;
pub use readiness::{ENDPOINTS_MIN, is_short_of_endpoints, usually_ready};

/// The shares of a plan add up to this.
pub const SHARE_ALL: u32 = 10_000;

/// Why an endpoint or a cluster is not in the plan. `explain` prints it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeftOut {
    /// The endpoint is not ready.
    NotReady,
    /// The cluster does not expose this port.
    PortNotExposed,
    /// Lease and link are both lost beyond the grace period, one of them is lost under the policy `withdraw`, or the cluster has
    /// left the clusterset.
    Withdrawn,
    /// Outlier detection has ejected the endpoint, and another one serves this UDP port.
    Unhealthy,
    /// A drill has taken the service down in this cluster.
    HiddenByDrill,
    /// The service has `internalTrafficPolicy: Local`, and the endpoint is not on the client's node.
    OtherNode,
}

impl LeftOut {
    /// The text that `explain` prints.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::NotReady => "not ready",
            Self::PortNotExposed => "port not exposed",
            Self::Withdrawn => "withdrawn",
            Self::Unhealthy => "unhealthy",
            Self::HiddenByDrill => "hidden by drill",
            Self::OtherNode => "on another node",
        }
    }
}

/// Rank of a tier, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Rank {
    /// Own cluster, same node.
    Node,
    /// Own cluster, same zone.
    Zone,
    /// Own cluster, same region.
    Region,
    /// Own cluster, anywhere.
    Cluster,
    /// Another cluster, by measured round trip time: 0 is the nearest. The number of a cluster without a healthy endpoint is
    /// missing.
    Remote(u16),
    /// A cluster that accepts no flows because of a drain. It may be the own one.
    Drained(u16),
    /// Another cluster under [`crate::Verdict::LastResort`].
    LastResort(u16),
    /// Endpoints that terminate but still serve.
    Terminating,
    /// Endpoints that outlier detection has ejected.
    Unhealthy,
}

impl Rank {
    /// Whether this is a rank of ready endpoints in the own cluster.
    fn is_own(self) -> bool {
        self <= Self::Cluster
    }
}

/// An endpoint that may take the flow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The cluster of the endpoint.
    pub cluster: ClusterId,
    /// The endpoint.
    pub endpoint: Endpoint,
    /// Its port.
    pub port: u16,
}

/// Endpoints of one rank.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tier<C = Candidate> {
    /// Their rank.
    pub rank: Rank,
    /// Each endpoint appears once in the whole plan.
    pub candidates: Vec<C>,
    /// Share of new flows after spill, in parts per 10,000. The shares of a plan that is not empty add up to 10,000.
    pub share: u32,
    /// Other clusters are *equal* if their tiers have the same group. They are equally near, and no drain divides their calls.
    pub group: Option<u16>,
}

impl<C> Tier<C> {
    /// The same tier with other `candidates`.
    #[must_use]
    pub fn with<D>(&self, candidates: Vec<D>) -> Tier<D> {
        Tier {
            rank: self.rank,
            candidates,
            share: self.share,
            group: self.group,
        }
    }
}

/// All eligible endpoints of a service port in tiers, and the ones that were left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Best first. Empty when no endpoint may take a flow.
    pub tiers: Vec<Tier>,
    /// Cluster, endpoint (None: the whole cluster) and reason.
    pub left_out: Vec<(ClusterId, Option<Endpoint>, LeftOut)>,
}

impl Plan {
    /// True when no endpoint may take a flow.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tiers.is_empty()
    }

    /// The share of new flows that `cluster` gets, in parts per 10,000.
    #[must_use]
    pub fn share_of(&self, cluster: &ClusterId) -> u32 {
        let of_tier = |tier: &Tier| {
            let own = tier.candidates.iter().filter(|one| one.cluster == *cluster);
            spill::part(own.count(), tier.candidates.len(), tier.share.into())
        };
        self.tiers.iter().map(of_tier).sum()
    }

    /// The clusters that get new flows. If no tier has a share, the first one gets all.
    #[must_use]
    pub fn clusters_with_calls(&self) -> Vec<ClusterId> {
        let has_shares = self.tiers.iter().any(|tier| tier.share > 0);
        let tiers = self
            .tiers
            .iter()
            .enumerate()
            .filter(|(at, tier)| tier.share > 0 || (*at == 0 && !has_shares));

        let clusters: BTreeSet<&ClusterId> = tiers
            .flat_map(|(_, tier)| &tier.candidates)
            .map(|one| &one.cluster)
            .collect();
        clusters.into_iter().cloned().collect()
    }

    /// Every candidate, best tier first.
    pub fn candidates(&self) -> impl Iterator<Item = &Candidate> {
        self.tiers.iter().flat_map(|tier| &tier.candidates)
    }
}

/// Inputs of the selection besides the snapshot.
#[derive(Debug, Clone, Default)]
pub struct Signals {
    /// Link to each other cluster. A missing entry means unknown.
    pub links: BTreeMap<ClusterId, Link>,
    /// Endpoints that outlier detection has ejected, as (cluster, address, port).
    pub ejected: BTreeSet<(ClusterId, IpAddr, u16)>,
    /// Whether ejected endpoints lower the capacity of their cluster. See [`crate::balance::ejection::OutlierPolicy::is_explicit`].
    pub ejections_spill: bool,
    /// Clusters in which a drill has taken the service down.
    pub hidden: BTreeSet<ClusterId>,
    /// How many endpoints of the own cluster are usually ready: the last result of [`usually_ready`]. None: unknown.
    pub usually_ready: Option<usize>,
}

impl Signals {
    /// The link to `cluster`, or the unknown link when no gateway reports one.
    #[must_use]
    pub fn link(&self, cluster: &ClusterId) -> Link {
        self.links.get(cluster).copied().unwrap_or_default()
    }
}

/// The plan for flows to `port` of `import`, from clients at `from` in the cluster of the snapshot.
#[must_use]
pub fn plan(
    snapshot: &Snapshot,
    import: &Import,
    port: &ServicePort,
    family: Option<IpFamily>,
    from: &Locality,
    signals: &Signals,
) -> Plan {
    plan_in(snapshot, Scope::Clusterset, import, port, family, from, signals)
}

/// Like [`plan`], for an import or for a Service of this cluster.
#[must_use]
pub fn plan_in(
    snapshot: &Snapshot,
    scope: Scope,
    import: &Import,
    port: &ServicePort,
    family: Option<IpFamily>,
    from: &Locality,
    signals: &Signals,
) -> Plan {
    let preference = Preference::of(scope, &import.spec);
    let only_node = locality::only_node(&import.spec, from);
    let mut left_out = Vec::new();
    let mut pools = Pools::new(preference, is_local_first(&import.spec));
    pools.ejections_spill = signals.ejections_spill;
    let min_ready = min_ready(&import.spec);
    for order::RankedExporter {
        id,
        imported,
        rank,
        group,
        verdict,
    } in order::clusters(snapshot, import, from, signals)
    {
        let own = id == &snapshot.cluster;
        let endpoints = each_once(imported.endpoints(port, family));
        let counts = Counts::of(endpoints.values().copied());
        let usually_ready = if own {
            import.history.usually_ready.or(signals.usually_ready)
        } else {
            None
        };
        if group == 0 && !signals.hidden.contains(id) {
            pools.needed_endpoints = counts.needed(usually_ready, min_ready);
        }
        let elsewhere = (only_node.is_some() && !own).then_some(LeftOut::OtherNode);
        if let Some(reason) = whole_cluster(id, imported, port, verdict, signals).or(elsewhere) {
            left_out.push((id.clone(), None, reason));
            continue;
        }
        let exporter = Exporter {
            group,
            limit: match verdict {
                Verdict::Use => counts.capacity(usually_ready, min_ready),
                Verdict::LastResort | Verdict::Withdraw => SHARE_ALL,
            },
            steering: imported.steering,
            ramp: import.history.ramps.get(id).copied(),
            returned_percent: if fails_back_gradually(&import.spec, port) {
                import.history.returning.get(id).copied()
            } else {
                None
            },
        };
        pools.describe(rank, exporter);
        for ((address, number), endpoint) in endpoints {
            let rank = match endpoint.readiness {
                Readiness::NotReady => Err(LeftOut::NotReady),
                _ if only_node.is_some_and(|node| node != endpoint.node) => Err(LeftOut::OtherNode),
                Readiness::Terminating => Ok(Rank::Terminating),
                Readiness::Ready if rank.is_own() => Ok(preference.rank(snapshot, endpoint, from)),
                Readiness::Ready => Ok(rank),
            };
            let rank = match rank {
                Ok(rank) => rank,
                Err(reason) => {
                    left_out.push((id.clone(), Some(endpoint.clone()), reason));
                    continue;
                }
            };
            let candidate = Candidate {
                cluster: id.clone(),
                endpoint: endpoint.clone(),
                port: number,
            };
            let is_ejected = signals.ejected.contains(&(id.clone(), address, number));
            pools.add(rank, candidate, is_ejected);
        }
    }

    let mut plan = pools.into_plan(port.protocol, left_out);
    move_preferred_clusters_ahead(&mut plan.tiers, snapshot, import);
    plan
}

/// Puts the clusters with a lower priority number before the own one. Otherwise a failed try would go on to the own cluster.
fn move_preferred_clusters_ahead(tiers: &mut [Tier], snapshot: &Snapshot, import: &Import) {
    let own = order::priority(snapshot, import, &snapshot.cluster);
    let is_preferred = |tier: &Tier| match (tier.rank, tier.candidates.first()) {
        (Rank::Remote(_), Some(one)) => order::priority(snapshot, import, &one.cluster) < own,
        _ => false,
    };

    tiers.sort_by_key(|tier| !is_preferred(tier));
}

fn whole_cluster(
    id: &ClusterId,
    imported: &ImportedCluster,
    port: &ServicePort,
    verdict: Verdict,
    signals: &Signals,
) -> Option<LeftOut> {
    if signals.hidden.contains(id) {
        Some(LeftOut::HiddenByDrill)
    } else if verdict == Verdict::Withdraw {
        Some(LeftOut::Withdrawn)
    } else if !imported.exposes(port) {
        Some(LeftOut::PortNotExposed)
    } else {
        None
    }
}

/// Endpoints by address and port. Kubernetes may list an endpoint in two slices while it rewrites them. Such an endpoint counts
/// once, with the better readiness.
pub(crate) fn each_once<'a>(
    endpoints: impl Iterator<Item = (&'a Endpoint, u16)>,
) -> BTreeMap<(IpAddr, u16), &'a Endpoint> {
    let mut once: BTreeMap<(IpAddr, u16), &Endpoint> = BTreeMap::new();
    for (endpoint, number) in endpoints {
        let kept = once.entry((endpoint.address, number)).or_insert(endpoint);
        if endpoint.readiness < kept.readiness {
            *kept = endpoint;
        }
    }
    once
}
