//! The endpoints of a service port, and the algorithms that pick one within a tier. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use rand::seq::IteratorRandom;
use rand::{Rng, RngExt};
use tombolo_clusterset::balance::choice::{self, Call, Reason};
use tombolo_clusterset::balance::dispatch::PENDING_MAX;
use tombolo_clusterset::balance::load::{Load, least_latency, two_random};
use tombolo_clusterset::balance::places::cluster_of;
use tombolo_clusterset::balance::select::{Candidate, Draw, LeftOut, Located, Rank, Tier, draw};
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::{ClusterId, balance::affinity};
use tombolo_observability::workload::version;
use tombolo_traffic::model::{Balancing, Subset, Warmup};

use super::backends::Backends;
use super::health::Member;
use super::pool::Pool;
use super::route::{Attempt, Places};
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
    /// When it last got ready in a service that was in use.
    pub(super) joined: Mutex<Option<Instant>>,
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
    /// Those that are not ready any more. They keep their connections.
    pub(crate) unready: Vec<Arc<Endpoint>>,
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
    pub(crate) places: Places,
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
        let unready = unready(backends, subset, known);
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
            tiers.extend((!candidates.is_empty()).then(|| tier.with(candidates)));
        }

        let platform = backends.platform.clone().filter(|_| subset.is_none());
        let platform = platform
            .and_then(|attempt| Some(keep(Endpoint::at(attempt.address()?, attempt, &backends.cluster))));
        tiers.extend(platform.clone().map(|endpoint| Tier {
            rank: Rank::Unhealthy,
            share: 0,
            group: None,
            candidates: vec![endpoint],
        }));

        Self {
            cluster: backends.cluster.clone(),
            by_lot: vec![OnceLock::new(); tiers.len()],
            tiers,
            unready,
            platform,
            turn: AtomicUsize::new(0),
            warmup: None,
            is_selection: subset.is_some(),
            places: None,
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
    pub(crate) fn usable(&self) -> impl Iterator<Item = &Arc<Endpoint>> {
        let usable = self.tiers.iter().filter(|tier| tier.rank < Rank::Drained(0));
        usable.flat_map(|tier| &tier.candidates)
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

    /// The attempts of a flow, in order. The gateway of another cluster chooses the endpoint there. For `key`, see [`Call::key`].
    pub fn attempts(&self, key: Option<IpAddr>, choice: Choice<'_>, rng: &mut impl Rng) -> Vec<Attempt> {
        let call = Call {
            key,
            ..Call::default()
        };
        let Some((first, _)) = self.choose(&call, choice, rng) else {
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

        self.order(&first, key, remote_max, rng)
            .into_iter()
            .map(attempt)
            .collect()
    }

    /// The endpoint for the next try of `call`, and the reason. It counts a call that leaves its cluster.
    pub(crate) fn choose<'e, R: Rng>(
        &'e self,
        call: &Call<'e, Endpoint>,
        choice: Choice<'_>,
        rng: &mut R,
    ) -> Option<(Arc<Endpoint>, Reason<'e>)> {
        let pick = |at, some: &[Arc<Endpoint>], rng: &mut R| match call.key {
            Some(key) => some.iter().max_by_key(|endpoint| endpoint.score(key)).cloned(),
            None if call.tried.is_empty() => self.pick(self.aperture(at, choice, rng), choice, rng).cloned(),
            None => self.pick(some, choice, rng).cloned(),
        };
        let Some(failover) = self.failover() else {
            return choice::choose(&self.tiers, None, call, pick, rng);
        };

        let is_request = choice.running.is_some();
        let (chosen, reason) = failover.with_rule(is_request, |rule| {
            choice::choose(&self.tiers, rule.zip(Some(choice.now)), call, pick, rng)
        })?;
        failover.on_chosen(&chosen.labels.cluster, reason, choice.now);
        Some((chosen, reason))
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
        let all = &self.tiers[at].candidates[..];

        let size = choice
            .running
            .map_or(usize::MAX, |running| APERTURE_MIN.max(2 * running));
        let needs_all = matches!(choice.how, Balancing::RoundRobin | Balancing::Random);
        if size >= all.len() || needs_all || all[0].labels.cluster == self.cluster {
            return all;
        }

        let by_lot = self.by_lot[at].get_or_init(|| {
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
    fn pick<'e>(
        &self,
        endpoints: &'e [Arc<Endpoint>],
        choice: Choice<'_>,
        rng: &mut impl Rng,
    ) -> Option<&'e Arc<Endpoint>> {
        let chosen = self.pick_by_algorithm(endpoints, choice, rng)?;
        let Some(warmup) = self.warmup else {
            return Some(chosen);
        };

        let weight = |endpoint: &Endpoint| {
            let joined = *endpoint.joined.lock();
            joined.map_or(1.0, |joined| {
                warmup.weight(choice.now.saturating_duration_since(joined))
            })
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

    fn pick_by_algorithm<'e>(
        &self,
        endpoints: &'e [Arc<Endpoint>],
        choice: Choice<'_>,
        rng: &mut impl Rng,
    ) -> Option<&'e Arc<Endpoint>> {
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
            joined: Mutex::default(),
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

impl AsRef<Load> for Endpoint {
    fn as_ref(&self) -> &Load {
        &self.load
    }
}

impl Located for Endpoint {
    fn location(&self) -> (&ClusterId, IpAddr, u16) {
        (&self.labels.cluster, self.address.ip(), self.address.port())
    }
}

/// The `known` endpoints of `subset` that are not ready.
fn unready(backends: &Backends, subset: Option<&Subset>, known: &EndpointTable) -> Vec<Arc<Endpoint>> {
    let left_out = backends.plan.left_out.iter();
    let unready: BTreeSet<(&ClusterId, IpAddr)> = left_out
        .filter_map(|(cluster, endpoint, why)| {
            Some((cluster, endpoint.as_ref().filter(|_| *why == LeftOut::NotReady)?))
        })
        .filter(|(cluster, endpoint)| subset.is_none_or(|subset| subset.contains(cluster, endpoint)))
        .map(|(cluster, endpoint)| (cluster, endpoint.address))
        .collect();

    let is_unready = |one: &&Arc<Endpoint>| unready.contains(&(&one.labels.cluster, one.address.ip()));
    known.values().filter(is_unready).cloned().collect()
}

/// The key of the client at `address` for session affinity. The clients of many sidecars have the same
/// loopback address, so their identity counts too.
pub(crate) fn affinity_key(address: IpAddr, identity: impl FnOnce() -> String) -> IpAddr {
    if address.to_canonical().is_loopback() {
        affinity::client(address, &identity())
    } else {
        address
    }
}

#[cfg(test)]
mod tests;
