//! The endpoints of a service port, and the choice among them for one request.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use rand::Rng;
use tombolo_clusterset::affinity;
use tombolo_clusterset::edges::Security;
use tombolo_clusterset::select::{Candidate, Rank, SHARE_ALL};
use tombolo_observability::workload::version;
use tombolo_traffic::model::{Balancing, Subset};

use super::load::Load;
use super::pool::Pool;
use crate::backends::Backends;
use crate::balance::Attempt;
use crate::health;

/// Most endpoints that one request offers to the connect step. If five in a row are silent, another cluster is more likely to answer.
const ATTEMPTS_MAX: usize = 6;

/// One endpoint, with its connections and its load. It keeps them when the endpoints around it change.
#[derive(Debug)]
pub(crate) struct Endpoint {
    pub(crate) attempt: Attempt,
    /// How the health step names it. None for the gateway of this cluster, which has many endpoints behind it.
    pub(crate) member: Option<health::Member>,
    pub(crate) about: About,
    pub(crate) load: Load,
    pub(crate) pool: Pool,
}

/// What metrics and logs say about an endpoint.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct About {
    pub(crate) version: Option<Arc<str>>,
    /// Empty if it is not known, or in another cluster.
    pub(crate) zone: String,
    pub(crate) security: Security,
}

impl About {
    fn of(backends: &Backends, candidate: &Candidate, attempt: &Attempt) -> Self {
        let endpoint = &candidate.endpoint;
        let has_sidecar = backends.has_sidecars || endpoint.needs_mtls(candidate.port);
        match attempt {
            Attempt::OwnGateway(_) => Self::of_way(attempt),
            Attempt::Cluster { .. } => Self {
                version: version(&endpoint.labels).map(Into::into),
                zone: String::new(),
                security: if has_sidecar {
                    Security::Mtls
                } else {
                    Security::Tunnel
                },
            },
            Attempt::Endpoint { .. } => Self {
                version: version(&endpoint.labels).map(Into::into),
                zone: endpoint.zone.clone(),
                security: attempt.security(),
            },
        }
    }

    /// A way with many endpoints behind it.
    fn of_way(attempt: &Attempt) -> Self {
        Self {
            security: attempt.security(),
            ..Self::default()
        }
    }
}

/// Endpoints of the same rank.
#[derive(Debug)]
struct Tier {
    share: u32,
    is_unhealthy: bool,
    endpoints: Vec<Arc<Endpoint>>,
}

/// The endpoints of a service port or of a subset, best tier first.
#[derive(Debug)]
pub(crate) struct Endpoints {
    tiers: Vec<Tier>,
    /// For round robin.
    turn: AtomicUsize,
}

/// Endpoints by the way to them.
pub(crate) type Known = BTreeMap<Attempt, Arc<Endpoint>>;

impl Endpoints {
    /// The endpoints of `backends` that belong to `subset`. `known` keeps them across changes.
    pub(crate) fn new(backends: &Backends, subset: Option<&Subset>, known: &mut Known) -> Self {
        let mut tiers: Vec<Tier> = Vec::new();
        for tier in &backends.plan.tiers {
            let candidates = tier.candidates.iter();
            let selected = candidates
                .filter(|one| subset.is_none_or(|subset| subset.contains(&one.cluster, &one.endpoint)));
            let mut endpoints: Vec<Arc<Endpoint>> = Vec::new();
            for candidate in selected {
                let Some(attempt) = attempt(backends, candidate, subset.is_some()) else {
                    continue;
                };
                let about = About::of(backends, candidate, &attempt);
                // Another pod has got the address.
                if known.get(&attempt).is_some_and(|old| old.about != about) {
                    known.remove(&attempt);
                }
                let endpoint = known.entry(attempt).or_insert_with_key(|attempt| {
                    let new = Endpoint::new(attempt.clone(), member(attempt, candidate));
                    Arc::new(Endpoint { about, ..new })
                });
                if !endpoints.iter().any(|other| Arc::ptr_eq(other, endpoint)) {
                    endpoints.push(Arc::clone(endpoint));
                }
            }
            if !endpoints.is_empty() {
                tiers.push(Tier {
                    share: tier.share,
                    is_unhealthy: tier.rank == Rank::Unhealthy,
                    endpoints,
                });
            }
        }
        // The gateway of this cluster may reach other clusters when this process cannot.
        let is_remote = |tier: &Tier| tier.endpoints.iter().any(|one| one.attempt.cluster().is_some());
        if let (Some(gateway), None) = (backends.reach.own_gateway, subset)
            && tiers.iter().any(is_remote)
        {
            let attempt = Attempt::OwnGateway(gateway);
            let endpoint = known
                .entry(attempt.clone())
                .or_insert_with(|| Arc::new(Endpoint::new(attempt, None)));
            tiers.push(Tier {
                share: 0,
                is_unhealthy: true,
                endpoints: vec![Arc::clone(endpoint)],
            });
        }
        if let (Some(attempt), None) = (&backends.platform, subset) {
            let endpoint = known
                .entry(attempt.clone())
                .or_insert_with_key(|attempt| Arc::new(Endpoint::new(attempt.clone(), None)));
            tiers.push(Tier {
                share: 0,
                is_unhealthy: true,
                endpoints: vec![Arc::clone(endpoint)],
            });
        }
        Self {
            tiers,
            turn: AtomicUsize::new(0),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Endpoint>> {
        self.tiers.iter().flat_map(|tier| &tier.endpoints)
    }

    /// Whether an endpoint can take a request, as far as is known.
    pub(crate) fn is_ready(&self) -> bool {
        self.tiers.iter().any(|tier| !tier.is_unhealthy)
    }

    /// The best endpoint for a request. `client` is the value that selects an endpoint for consistent hashing. Endpoints in `tried`
    /// come only after all others.
    pub(crate) fn choose(
        &self,
        how: &Balancing,
        client: Option<IpAddr>,
        tried: &[Arc<Endpoint>],
        now: Instant,
        rng: &mut impl Rng,
    ) -> Option<Arc<Endpoint>> {
        let first = self.first_tier(client, rng);
        let others = self.tiers.iter().enumerate().filter(|(at, _)| *at != first);
        let tiers = self
            .tiers
            .get(first)
            .into_iter()
            .chain(others.map(|(_, tier)| tier));
        for tier in tiers {
            if tried.is_empty() {
                return self.in_tier(&tier.endpoints, how, client, now, rng).cloned();
            }
            let is_new = |endpoint: &&Arc<Endpoint>| !tried.iter().any(|tried| Arc::ptr_eq(tried, endpoint));
            let left: Vec<Arc<Endpoint>> = tier.endpoints.iter().filter(is_new).cloned().collect();
            if let Some(chosen) = self.in_tier(&left, how, client, now, rng) {
                return Some(Arc::clone(chosen));
            }
        }
        tried.first().cloned()
    }

    /// Further endpoints to connect to if `first` does not answer: some of each tier, best first.
    pub(crate) fn after(&self, first: &Arc<Endpoint>, rng: &mut impl Rng) -> Vec<Arc<Endpoint>> {
        let mut all = vec![Arc::clone(first)];
        for tier in &self.tiers {
            let count = tier.endpoints.len().min(ATTEMPTS_MAX - 1);
            for at in rand::seq::index::sample(rng, tier.endpoints.len(), count) {
                let next = tier.endpoints.get(at);
                all.extend(next.filter(|next| !Arc::ptr_eq(next, first)).cloned());
            }
        }
        // The last places belong to the other tiers: a cluster that is silent as a whole must not use up all attempts.
        let own = self.tiers.first().map_or(0, |tier| tier.endpoints.len());
        if all.len() > ATTEMPTS_MAX && own >= ATTEMPTS_MAX {
            let rest = all.split_off(ATTEMPTS_MAX - 1);
            all.extend(rest.into_iter().rev().take(1));
        }
        all
    }

    fn first_tier(&self, client: Option<IpAddr>, rng: &mut impl Rng) -> usize {
        if self.tiers.len() < 2 {
            return 0;
        }
        let sum = self.tiers.iter().map(|tier| tier.share).sum::<u32>();
        let point = match client {
            _ if sum == 0 => return 0,
            Some(client) => affinity::position(client, SHARE_ALL) % sum,
            None => rng.random_range(0..sum),
        };
        let mut covered = 0;
        let covers = |tier: &Tier| {
            covered += tier.share;
            point < covered
        };
        self.tiers.iter().position(covers).unwrap_or(0)
    }

    fn in_tier<'e>(
        &self,
        endpoints: &'e [Arc<Endpoint>],
        how: &Balancing,
        client: Option<IpAddr>,
        now: Instant,
        rng: &mut impl Rng,
    ) -> Option<&'e Arc<Endpoint>> {
        if let Some(client) = client {
            return endpoints.iter().max_by_key(|endpoint| endpoint.score(client));
        }
        match (how, endpoints) {
            (_, []) => None,
            (_, [only]) => Some(only),
            (Balancing::RoundRobin, _) => {
                endpoints.get(self.turn.fetch_add(1, Ordering::Relaxed) % endpoints.len())
            }
            (Balancing::Random, _) => endpoints.get(rng.random_range(0..endpoints.len())),
            _ => {
                let first = rng.random_range(0..endpoints.len());
                let second = (first + rng.random_range(1..endpoints.len())) % endpoints.len();
                let (first, second) = (endpoints.get(first)?, endpoints.get(second)?);
                let is_better = match how {
                    Balancing::LeastRequests => second.load.pending() < first.load.pending(),
                    _ => rng.random::<f32>() < second.load.share_against(&first.load, now),
                };
                Some(if is_better { second } else { first })
            }
        }
    }
}

impl Endpoint {
    pub(crate) fn new(attempt: Attempt, member: Option<health::Member>) -> Self {
        Self {
            about: About::of_way(&attempt),
            attempt,
            member,
            load: Load::default(),
            pool: Pool::default(),
        }
    }

    /// Its address in its own cluster.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        let exact = self
            .member
            .as_ref()
            .map(|(_, address, port)| SocketAddr::new(*address, *port));
        exact.or(self.attempt.endpoint())
    }

    /// The endpoint with the highest score gets the client.
    fn score(&self, client: IpAddr) -> u64 {
        match &self.member {
            Some((cluster, address, port)) => affinity::score(client, cluster.as_str(), *address, *port),
            None => 0,
        }
    }
}

/// The way to an endpoint. None if this process cannot reach exactly this one.
fn attempt(backends: &Backends, candidate: &Candidate, exact: bool) -> Option<Attempt> {
    if candidate.cluster == backends.cluster {
        return backends.own(candidate);
    }
    if !backends.reach.undialable.contains(&candidate.cluster) {
        return Some(Attempt::Cluster {
            cluster: candidate.cluster.clone(),
            endpoint: Some(candidate.endpoint.address),
        });
    }
    backends
        .reach
        .own_gateway
        .filter(|_| !exact)
        .map(Attempt::OwnGateway)
}

fn member(attempt: &Attempt, candidate: &Candidate) -> Option<health::Member> {
    let is_exact = !matches!(attempt, Attempt::OwnGateway(_));
    is_exact.then(|| {
        (
            candidate.cluster.clone(),
            candidate.endpoint.address,
            candidate.port,
        )
    })
}

#[cfg(test)]
mod tests;
