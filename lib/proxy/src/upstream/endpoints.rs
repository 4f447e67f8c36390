//! The balancer: chooses among the endpoints of a service port, for a flow or for a request. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use rand::Rng;
use rand::seq::IteratorRandom;
use tombolo_clusterset::balance::dispatch::PENDING_MAX;
use tombolo_clusterset::balance::load::{Load, least_latency, two_random};
use tombolo_clusterset::balance::places::{cluster_of, tier_in};
use tombolo_clusterset::balance::select::{Candidate, Draw, Located, Rank, Tier, draw, first_tier};
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::{ClusterId, balance::affinity};
use tombolo_observability::workload::version;
use tombolo_traffic::model::{Balancing, Subset, Warmup};

use super::backends::Backends;
use super::health::Member;
use super::pool::Pool;
use super::route::Attempt;
use crate::failover::PortFailover;
use crate::telemetry::EndpointLabels;

/// Maximum number of endpoints of one cluster that a new connection tries. If five in a row fail, another
/// cluster is more likely to answer than the sixth.
const ATTEMPTS_PER_CLUSTER: usize = 5;

// When all of them are silent, another cluster is tried beside them.
const _: () = assert!(ATTEMPTS_PER_CLUSTER < PENDING_MAX);

/// A sidecar spreads its requests over so many endpoints of other clusters, and over two for each request
/// that runs. Each endpoint needs a flow and a handshake. Sidecars draw different endpoints, so many of them
/// still load all alike.
const APERTURE_MIN: usize = 32;

/// One endpoint, with its connections and its load. It keeps them when the endpoints around it change.
#[derive(Debug)]
pub(crate) struct Endpoint {
    pub(crate) attempt: Attempt,
    /// Its address in its own cluster.
    pub(crate) address: SocketAddr,
    pub(crate) labels: EndpointLabels,
    pub(crate) load: Load,
    pub(crate) pool: Pool,
    /// When it joined a service that was in use.
    pub(super) joined: OnceLock<Instant>,
    /// A random number. The endpoints with the lowest ones are within the aperture.
    lot: OnceLock<u64>,
}

/// Endpoints by the way to them.
pub(crate) type EndpointTable = BTreeMap<Attempt, Arc<Endpoint>>;

/// The endpoints of a service port or of a subset.
#[derive(Debug)]
pub struct Endpoints {
    cluster: ClusterId,
    /// Best first.
    pub(super) tiers: Vec<Tier<Arc<Endpoint>>>,
    /// The endpoints of each tier in the order of their lots, once that is needed.
    by_lot: Vec<OnceLock<Vec<Arc<Endpoint>>>>,
    /// See [`Backends::platform`]. It is also the last tier.
    platform: Option<Arc<Endpoint>>,
    /// For round robin.
    turn: AtomicUsize,
    pub(super) warmup: Option<Warmup>,
    /// Whether a policy has selected the endpoints. The gateway of another cluster must not choose others
    /// then.
    pub(super) is_selection: bool,
    /// Whether the service has endpoints in several clusters, also those that a policy has left out.
    pub(super) has_choice: bool,
    /// Whether a policy has divided the calls among localities.
    pub(super) is_arranged: bool,
    /// None unless the endpoints are in several clusters.
    pub(super) failover: Option<Arc<PortFailover>>,
}

/// How one flow or request is balanced.
#[derive(Debug, Clone, Copy)]
pub struct Choice<'c> {
    /// The algorithm.
    pub how: &'c Balancing,
    /// The value that selects an endpoint for session affinity or consistent hashing.
    pub key: Option<IpAddr>,
    /// The requests to the port that run. None for a flow.
    pub running: Option<usize>,
    /// The present time.
    pub now: Instant,
}

impl Endpoints {
    /// All endpoints of `backends`.
    #[must_use]
    pub fn of(backends: &Backends) -> Self {
        Self::new(backends, None, &mut EndpointTable::new())
    }

    /// The endpoints of `backends` that belong to `subset`. `known` keeps them across changes.
    pub(crate) fn new(backends: &Backends, subset: Option<&Subset>, known: &mut EndpointTable) -> Self {
        let mut keep = |new: Endpoint| match known.get(&new.attempt) {
            // With other labels, another pod has got the address.
            Some(old) if old.labels == new.labels => Arc::clone(old),
            _ => {
                let new = Arc::new(new);
                known.insert(new.attempt.clone(), Arc::clone(&new));
                new
            }
        };
        let mut tiers = Vec::new();

        for tier in &backends.plan.tiers {
            let candidates = tier.candidates.iter();
            let selected = candidates
                .filter(|one| subset.is_none_or(|subset| subset.contains(&one.cluster, &one.endpoint)));
            let candidates: Vec<_> = selected
                .filter_map(|one| Endpoint::of(backends, one).map(&mut keep))
                .collect();
            tiers.extend((!candidates.is_empty()).then_some(Tier {
                rank: tier.rank,
                share: tier.share,
                candidates,
            }));
        }

        let platform = backends.platform.clone().filter(|_| subset.is_none());
        let platform = platform
            .and_then(|attempt| Some(keep(Endpoint::at(attempt.address()?, attempt, &backends.cluster))));
        tiers.extend(platform.clone().map(|endpoint| Tier {
            rank: Rank::Unhealthy,
            share: 0,
            candidates: vec![endpoint],
        }));

        Self {
            cluster: backends.cluster.clone(),
            by_lot: vec![OnceLock::new(); tiers.len()],
            tiers,
            platform,
            turn: AtomicUsize::new(0),
            warmup: None,
            is_selection: subset.is_some(),
            has_choice: false,
            is_arranged: false,
            failover: None,
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Endpoint>> {
        self.tiers.iter().flat_map(|tier| &tier.candidates)
    }

    /// What must learn the results of calls to these endpoints.
    pub(crate) fn failover(&self) -> Option<&PortFailover> {
        self.failover.as_deref()
    }

    /// Whether an endpoint can take a request, as far as is known.
    pub(crate) fn is_ready(&self) -> bool {
        self.tiers.iter().any(|tier| tier.rank != Rank::Unhealthy)
    }

    /// The endpoints that are healthy, and in use.
    fn usable(&self) -> impl Iterator<Item = &Arc<Endpoint>> {
        let usable = self.tiers.iter().filter(|tier| tier.rank < Rank::Drained(0));
        usable.flat_map(|tier| &tier.candidates)
    }

    /// Whether `endpoint` is healthy, and in use.
    pub(crate) fn is_usable(&self, endpoint: &Endpoint) -> bool {
        self.usable().any(|one| std::ptr::eq(&**one, endpoint))
    }

    /// Whether an endpoint outside `cluster` is healthy, and in use.
    pub(super) fn serve_without(&self, cluster: &ClusterId) -> bool {
        self.usable().any(|endpoint| endpoint.labels.cluster != *cluster)
    }

    /// Whether a policy has selected only endpoints of `cluster`, although another cluster has some.
    pub(super) fn are_held_in(&self, cluster: &ClusterId) -> bool {
        self.is_selection
            && self.has_choice
            && self.iter().all(|endpoint| endpoint.labels.cluster == *cluster)
    }

    /// Whether all new calls go to healthy endpoints of this cluster.
    pub(super) fn stay_home(&self) -> bool {
        let is_own = |tier: &Tier<_>| tier.rank <= Rank::Cluster;
        self.tiers.iter().any(is_own) && self.tiers.iter().all(|tier| is_own(tier) || tier.share == 0)
    }

    /// Whether `cluster` is another one, has a healthy endpoint, and is in use.
    pub(crate) fn can_use(&self, cluster: &ClusterId) -> bool {
        let remote = self
            .tiers
            .iter()
            .filter(|tier| matches!(tier.rank, Rank::Remote(_)));
        remote
            .flat_map(|tier| &tier.candidates)
            .any(|endpoint| endpoint.labels.cluster == *cluster)
    }

    /// The attempts of a flow, in order. The gateway of another cluster chooses the endpoint there.
    pub fn attempts(&self, choice: Choice<'_>, rng: &mut impl Rng) -> Vec<Attempt> {
        let Some(first) = self.choose(choice, &[], rng) else {
            return Vec::new();
        };

        let attempt = |endpoint: &Arc<Endpoint>| match endpoint.attempt.clone() {
            Attempt::Cluster { cluster, .. } if !self.is_selection => Attempt::Cluster {
                cluster,
                endpoint: None,
            },
            attempt => attempt,
        };

        let remote_max = if self.is_selection {
            ATTEMPTS_PER_CLUSTER
        } else {
            1
        };

        self.order(&first, choice.key, remote_max, rng)
            .into_iter()
            .map(attempt)
            .collect()
    }

    /// The best endpoint. Endpoints in `tried` come only after all others.
    pub(crate) fn choose(
        &self,
        choice: Choice<'_>,
        tried: &[Arc<Endpoint>],
        rng: &mut impl Rng,
    ) -> Option<Arc<Endpoint>> {
        let planned = first_tier(&self.tiers, choice.key, rng);
        let moved = self.tier_after_failover(planned, choice, rng);
        let first = moved.unwrap_or(planned);

        let chosen = if tried.is_empty() {
            self.choose_in_tier(self.aperture(first, choice, rng), choice, rng)
                .cloned()
        } else {
            let is_new = |endpoint: &Arc<Endpoint>| !tried.iter().any(|tried| Arc::ptr_eq(tried, endpoint));
            let others = self.tiers.iter().enumerate().filter(|(at, _)| *at != first);
            let tiers = self
                .tiers
                .get(first)
                .into_iter()
                .chain(others.map(|(_, tier)| tier));

            self.choose_among(tiers, is_new, choice, rng)
                .or_else(|| tried.first().cloned())
        }?;

        if let Some(failover) = self.failover().filter(|_| moved.is_none()) {
            failover.on_planned(&chosen.labels.cluster, choice.now);
        }
        Some(chosen)
    }

    /// An endpoint for a last retry, in another cluster than all earlier tries. None if the call cannot leave its cluster, or has
    /// already done so.
    pub(crate) fn choose_elsewhere(
        &self,
        choice: Choice<'_>,
        tried: &[Arc<Endpoint>],
        rng: &mut impl Rng,
    ) -> Option<Arc<Endpoint>> {
        let failed = &tried.first()?.labels.cluster;
        if choice.key.is_some() || tried.iter().any(|one| one.labels.cluster != *failed) {
            return None;
        }

        let other = self.failover()?.choose_for_retry(failed, choice.now)?;
        self.choose_among(self.tiers.iter(), |one| one.labels.cluster == other, choice, rng)
    }

    /// The best endpoint that is healthy, in use, and `is_reachable`.
    pub(crate) fn choose_reachable(
        &self,
        is_reachable: impl Fn(&Endpoint) -> bool,
        choice: Choice<'_>,
        rng: &mut impl Rng,
    ) -> Option<Arc<Endpoint>> {
        let usable = self.tiers.iter().filter(|tier| tier.rank < Rank::Drained(0));
        self.choose_among(usable, |one| is_reachable(one), choice, rng)
    }

    /// A healthy endpoint of the nearest other cluster.
    pub(crate) fn choose_remote(&self, choice: Choice<'_>, rng: &mut impl Rng) -> Option<Arc<Endpoint>> {
        let mut tiers = self.tiers.iter();
        let at = tiers.position(|tier| matches!(tier.rank, Rank::Remote(_)))?;
        self.choose_in_tier(self.aperture(at, choice, rng), choice, rng)
            .cloned()
    }

    /// Whether the plan treats both endpoints alike.
    pub(super) fn are_in_one_tier(&self, one: &Arc<Endpoint>, other: &Arc<Endpoint>) -> bool {
        let has =
            |tier: &Tier<Arc<Endpoint>>, wanted| tier.candidates.iter().any(|own| Arc::ptr_eq(own, wanted));
        one.labels.cluster == other.labels.cluster
            && self.tiers.iter().any(|tier| has(tier, one) && has(tier, other))
    }

    /// The tier of a call that [`PortFailover`] moves out of the cluster of the tier `planned`.
    fn tier_after_failover(&self, planned: usize, choice: Choice<'_>, rng: &mut impl Rng) -> Option<usize> {
        let failover = self.failover()?;
        let is_request = choice.running.is_some();
        let may_move = if is_request {
            failover.moves_requests
        } else {
            failover.moves_flows
        };
        if !may_move || choice.key.is_some() {
            return None;
        }

        let other = failover.choose(cluster_of(self.tiers.get(planned)?)?, choice.now, rng)?;
        tier_in(&self.tiers, &other, rng)
    }

    /// The best endpoint of the first of `tiers` that has one which `may_use` accepts.
    fn choose_among<'t>(
        &self,
        mut tiers: impl Iterator<Item = &'t Tier<Arc<Endpoint>>>,
        may_use: impl Fn(&Arc<Endpoint>) -> bool,
        choice: Choice<'_>,
        rng: &mut impl Rng,
    ) -> Option<Arc<Endpoint>> {
        tiers.find_map(|tier| {
            let usable: Vec<Arc<Endpoint>> = tier
                .candidates
                .iter()
                .filter(|one| may_use(one))
                .cloned()
                .collect();
            self.choose_in_tier(&usable, choice, rng).cloned()
        })
    }

    /// Whether only results can have sent a call to `cluster`.
    pub(super) fn is_standby(&self, cluster: &ClusterId) -> bool {
        let mut planned = self.tiers.iter().filter(|tier| tier.share > 0).peekable();
        !self.is_arranged && planned.peek().is_some() && planned.all(|tier| cluster_of(tier) != Some(cluster))
    }

    pub(super) fn has_ejected_in(&self, cluster: &ClusterId) -> bool {
        let ejected = self.tiers.iter().filter(|tier| tier.rank == Rank::Unhealthy);
        ejected
            .flat_map(|tier| &tier.candidates)
            .any(|one| one.labels.cluster == *cluster)
    }

    pub(super) fn span_clusters(&self) -> bool {
        let clusters = || self.iter().map(|one| &one.labels.cluster);
        clusters().min() != clusters().max()
    }

    /// The endpoints of the tier `at` among which a first try is balanced. A policy that names all of them
    /// gets all.
    fn aperture(&self, at: usize, choice: Choice<'_>, rng: &mut impl Rng) -> &[Arc<Endpoint>] {
        let Some((tier, by_lot)) = self.tiers.get(at).zip(self.by_lot.get(at)) else {
            return &[];
        };
        let all = &tier.candidates[..];

        let size = choice
            .running
            .map_or(usize::MAX, |running| APERTURE_MIN.max(2 * running));
        let needs_all =
            choice.key.is_some() || matches!(choice.how, Balancing::RoundRobin | Balancing::Random);
        if size >= all.len() || needs_all || all[0].labels.cluster == self.cluster {
            return all;
        }

        let by_lot = by_lot.get_or_init(|| {
            let mut all = all.to_vec();
            all.sort_by_cached_key(|endpoint| *endpoint.lot.get_or_init(|| rng.random()));
            all
        });
        &by_lot[..size]
    }

    /// `first`, and the endpoints that a request connects to if it does not answer.
    pub(crate) fn beginning_with<'e>(
        &'e self,
        first: &'e Arc<Endpoint>,
        key: Option<IpAddr>,
        rng: &mut impl Rng,
    ) -> Vec<&'e Arc<Endpoint>> {
        self.order(first, key, ATTEMPTS_PER_CLUSTER, rng)
    }

    /// `remote_max`: most endpoints of each other cluster.
    fn order<'e>(
        &'e self,
        first: &'e Arc<Endpoint>,
        client: Option<IpAddr>,
        remote_max: usize,
        rng: &mut impl Rng,
    ) -> Vec<&'e Arc<Endpoint>> {
        let flow = Draw {
            cluster: &self.cluster,
            own_max: ATTEMPTS_PER_CLUSTER,
            remote_max,
            client,
        };
        let mut all = draw(&self.tiers, flow, rng);
        // `first` takes its own place, or that of the last endpoint of its cluster.
        let own = all.iter().position(|one| Arc::ptr_eq(one, first));
        if let Some(at) = own.or_else(|| {
            all.iter()
                .rposition(|one| one.labels.cluster == first.labels.cluster)
        }) {
            all.remove(at);
        }

        all.insert(0, first);
        let is_missing = |last: &&Arc<Endpoint>| !all.iter().any(|one| Arc::ptr_eq(one, last));
        let platform = self.platform.as_ref().filter(is_missing);
        all.extend(platform);
        all
    }

    /// An endpoint that warms up passes a part of its turns to older ones.
    fn choose_in_tier<'e>(
        &self,
        endpoints: &'e [Arc<Endpoint>],
        choice: Choice<'_>,
        rng: &mut impl Rng,
    ) -> Option<&'e Arc<Endpoint>> {
        let chosen = self.choose_by_algorithm(endpoints, choice, rng)?;
        let Some(warmup) = self.warmup.filter(|_| choice.key.is_none()) else {
            return Some(chosen);
        };

        let weight = |endpoint: &Endpoint| {
            let age = endpoint
                .joined
                .get()
                .map(|joined| choice.now.saturating_duration_since(*joined));
            age.map_or(1.0, |age| warmup.weight(age))
        };
        let own = weight(chosen);
        if own >= 1.0 {
            return Some(chosen);
        }

        let older = endpoints.iter().filter(|other| weight(other) > own).choose(rng);
        Some(
            older
                .filter(|older| rng.random::<f64>() * weight(older) >= own)
                .unwrap_or(chosen),
        )
    }

    fn choose_by_algorithm<'e>(
        &self,
        endpoints: &'e [Arc<Endpoint>],
        choice: Choice<'_>,
        rng: &mut impl Rng,
    ) -> Option<&'e Arc<Endpoint>> {
        if let Some(key) = choice.key {
            return endpoints.iter().max_by_key(|endpoint| endpoint.score(key));
        }

        match (choice.how, endpoints) {
            (_, []) => None,
            (_, [only]) => Some(only),
            (Balancing::RoundRobin, _) => {
                endpoints.get(self.turn.fetch_add(1, Ordering::Relaxed) % endpoints.len())
            }
            (Balancing::Random, _) => endpoints.get(rng.random_range(0..endpoints.len())),
            (Balancing::LeastRequests, _) => two_random(endpoints, rng)?
                .into_iter()
                .min_by_key(|one| one.load.pending()),
            _ => least_latency(endpoints, |one| &one.load, choice.now, rng),
        }
    }
}

impl Endpoint {
    /// The endpoint at `address`. `own` is the cluster of this process.
    pub(crate) fn at(address: SocketAddr, attempt: Attempt, own: &ClusterId) -> Self {
        let mut labels = attempt.labels(own);
        labels.address = Some(address);

        Self {
            attempt,
            address,
            labels,
            load: Load::default(),
            pool: Pool::default(),
            joined: OnceLock::new(),
            lot: OnceLock::new(),
        }
    }

    /// None if it must not be called.
    fn of(backends: &Backends, candidate: &Candidate) -> Option<Self> {
        let Candidate { endpoint, port, .. } = candidate;
        let address = SocketAddr::new(endpoint.address, *port);
        let mut new = Self::at(address, backends.attempt(candidate)?, &backends.cluster);
        new.labels.version = version(&endpoint.labels).map(Into::into);
        if candidate.cluster == backends.cluster {
            new.labels.zone.clone_from(&endpoint.zone);
        } else if backends.has_sidecars || endpoint.needs_mtls(*port) {
            new.labels.security = Security::Mtls;
        }

        Some(new)
    }

    /// Its key in the health table.
    pub(crate) fn member(&self) -> Member {
        (
            self.labels.cluster.clone(),
            self.address.ip(),
            self.address.port(),
        )
    }
}

impl Located for Endpoint {
    fn location(&self) -> (&ClusterId, IpAddr, u16) {
        (&self.labels.cluster, self.address.ip(), self.address.port())
    }
}

/// The key of the client at `address` for session affinity. The clients of many sidecars have the same
/// loopback address, so their identity counts too.
pub(crate) fn affinity_key(address: IpAddr, identity: impl FnOnce() -> String) -> IpAddr {
    match address.to_canonical().is_loopback() {
        true => affinity::client(address, &identity()),
        false => address,
    }
}

#[cfg(test)]
mod tests;
