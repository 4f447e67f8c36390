//! Where this gateway listens for clients of its own cluster, and whether a listener can serve flows.
//!
//! Outside Kubernetes, the gateway listens on the VIP and port of each import, and on the stand-in addresses
//! of headless endpoints. In Kubernetes it listens on its own address, with one port for each of these.
//! Clients may use an old port for a while, so a port is not given to another service before [`QUARANTINE`]
//! has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tombolo_clusterset::model::endpoint::Readiness;
use tombolo_clusterset::model::places::{ListenAddress, Target, gateway_places, places_of};
use tombolo_clusterset::peers::reachability::verdict;
use tombolo_clusterset::{ClusterId, Import, Lease, Link, LinkState, ServiceKey, Snapshot, Verdict};

/// Listeners of one gateway, each with a file descriptor. 10,000 services with one or two ports and a few
/// hundred headless endpoints fit. Further ones are not bound, and the gateway logs a warning.
pub const LISTENERS_MAX: usize = 32_768;

/// How long a released gateway port is not used for another service. Whoever assigns the ports waits as long;
/// this is a second check.
pub const QUARANTINE: Duration = Duration::from_secs(10 * 60);

/// How long a link is down before its services count as unserved. Kubernetes then updates every node, which
/// is not worth it for a gateway restart.
pub const DOWN_DELAY: Duration = Duration::from_secs(2);

/// Where a gateway listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenOn {
    /// The addresses of the imports.
    Imports,
    /// The gateway's own address, at the ports that the agent assigned.
    Own(IpAddr),
}

/// The listeners of one import.
#[derive(Debug)]
struct Service {
    import: Arc<Import>,
    places: Vec<(ListenAddress, Target)>,
}

/// The wanted listeners for all imports, updated per service.
#[derive(Debug)]
pub struct Listeners {
    on: ListenOn,
    services: BTreeMap<ServiceKey, Service>,
    wanted: BTreeMap<ListenAddress, Target>,
    skipped: usize,
    /// The last known lease of each cluster.
    leases: BTreeMap<ClusterId, Lease>,
    /// Released gateway ports, with their old target and the time of the release.
    quarantined: BTreeMap<ListenAddress, (Target, Instant)>,
}

impl Listeners {
    /// No imports yet.
    #[must_use]
    pub fn new(on: ListenOn) -> Self {
        Self {
            on,
            services: BTreeMap::new(),
            wanted: BTreeMap::new(),
            skipped: 0,
            leases: BTreeMap::new(),
            quarantined: BTreeMap::new(),
        }
    }

    /// Applies `snapshot`. Returns the services for which [`Listeners::serves`] may have changed: changed
    /// imports, and imports from clusters whose lease changed.
    pub fn update(&mut self, snapshot: &Snapshot, now: Instant) -> BTreeSet<ServiceKey> {
        let mut changed = self.update_leases(snapshot);
        let mut moved = false;

        for (key, import) in &snapshot.imports {
            let known = self.services.get(key);
            if known.is_some_and(|known| Arc::ptr_eq(&known.import, import)) {
                continue;
            }

            let places = match self.on {
                ListenOn::Imports => places_of(import),
                ListenOn::Own(address) => gateway_places(import, address),
            };
            moved |= known.is_none_or(|known| known.places != places);
            changed.insert(key.clone());

            let import = Arc::clone(import);
            self.services.insert(key.clone(), Service { import, places });
        }

        if self.services.len() > snapshot.imports.len() {
            self.services.retain(|key, _| {
                let stays = snapshot.imports.contains_key(key);
                if !stays {
                    changed.insert(key.clone());
                }
                stays
            });
            moved = true;
        }

        let is_over = |since: Instant| now.saturating_duration_since(since) >= QUARANTINE;
        let quarantined_before = self.quarantined.len();
        self.quarantined.retain(|_, (_, since)| !is_over(*since));
        if moved || self.quarantined.len() != quarantined_before {
            self.update_wanted(now);
        }

        changed
    }

    fn update_leases(&mut self, snapshot: &Snapshot) -> BTreeSet<ServiceKey> {
        let clusters = snapshot.clusters.keys();
        let leases = clusters.filter_map(|cluster| Some((cluster.clone(), snapshot.lease(cluster)?)));
        let before = std::mem::replace(&mut self.leases, leases.collect());
        if before == self.leases {
            return BTreeSet::new();
        }

        let differs = |cluster: &ClusterId| before.get(cluster) != self.leases.get(cluster);
        let concerned = snapshot
            .imports
            .iter()
            .filter(|(_, import)| import.clusters.keys().any(differs));
        concerned.map(|(key, _)| key.clone()).collect()
    }

    fn update_wanted(&mut self, now: Instant) {
        let before = std::mem::take(&mut self.wanted);
        self.skipped = 0;

        for (place, target) in self.services.values().flat_map(|service| &service.places) {
            let old_target = before
                .get(place)
                .or_else(|| self.quarantined.get(place).map(|(old_target, _)| old_target));
            let is_reassigned =
                self.on != ListenOn::Imports && old_target.is_some_and(|old| !has_same_owner(old, target));
            if self.wanted.len() >= LISTENERS_MAX || is_reassigned {
                self.skipped += 1;
                continue;
            }

            // Two imports should never share an address. If they do, the first service by name gets it at
            // every gateway.
            self.wanted.entry(*place).or_insert_with(|| target.clone());
        }

        if self.on == ListenOn::Imports {
            return;
        }
        self.quarantined
            .retain(|place, _| !self.wanted.contains_key(place));

        for (place, target) in before {
            if !self.wanted.contains_key(&place) {
                self.quarantined.entry(place).or_insert((target, now));
            }
        }
    }

    /// All wanted listeners, at most [`LISTENERS_MAX`].
    #[must_use]
    pub fn wanted(&self) -> &BTreeMap<ListenAddress, Target> {
        &self.wanted
    }

    /// Number of listeners that are not wanted: over the limit, or in quarantine.
    #[must_use]
    pub fn skipped(&self) -> usize {
        self.skipped
    }

    /// Whether a new flow to `place` can be served now.
    #[must_use]
    pub fn serves(
        &self,
        place: &ListenAddress,
        snapshot: &Snapshot,
        links: &BTreeMap<ClusterId, Link>,
    ) -> bool {
        let target = self.wanted.get(place);
        let service = target.and_then(|target| self.services.get(&target.service));
        let (Some(target), Some(service)) = (target, service) else {
            return false;
        };

        let import = &service.import;
        let Some(port) = import.port(place.protocol, target.port) else {
            return false;
        };

        import.clusters.iter().any(|(cluster, imported)| {
            let pinned = target.endpoint.as_ref();
            let address = target.current_address(&imported.slices);
            pinned.is_none_or(|(only, _)| only == cluster)
                && ((import.has_detour && *cluster == snapshot.cluster)
                    || self.is_reached(cluster, imported.loss_policy, snapshot, links))
                && imported.endpoints(port, None).any(|(endpoint, _)| {
                    endpoint.readiness != Readiness::NotReady
                        && (pinned.is_none() || address == Some(endpoint.address))
                })
        })
    }

    /// Whether this gateway forwards flows to `cluster` without a detour. With gateway ports it forwards to
    /// other clusters only, because Kubernetes itself routes to local endpoints.
    fn is_reached(
        &self,
        cluster: &ClusterId,
        policy: tombolo_clusterset::LossPolicy,
        snapshot: &Snapshot,
        links: &BTreeMap<ClusterId, Link>,
    ) -> bool {
        if *cluster == snapshot.cluster {
            return self.on == ListenOn::Imports;
        }

        let link = links.get(cluster).copied().unwrap_or_default();
        let lease = snapshot.lease(cluster).unwrap_or(Lease::Unknown);
        matches!(link.state, LinkState::Up | LinkState::Suspect)
            && snapshot.clusters.contains_key(cluster)
            && verdict(lease, link, policy) != Verdict::Withdraw
    }
}

/// Whether a gateway port still belongs to the same import or stand-in. A stand-in can learn the name of its pod later.
fn has_same_owner(old: &Target, new: &Target) -> bool {
    old.service == new.service && old.port == new.port && old.endpoint == new.endpoint
}

/// The links, but a link that goes down counts as suspect for [`DOWN_DELAY`].
#[derive(Debug, Default)]
pub struct DelayedLinks {
    down_since: BTreeMap<ClusterId, Instant>,
    links: BTreeMap<ClusterId, Link>,
}

impl DelayedLinks {
    /// Applies the current links. Returns whether the result changed. Call it again at [`Self::deadline`].
    pub fn update(&mut self, links: &BTreeMap<ClusterId, Link>, now: Instant) -> bool {
        let mut next = BTreeMap::new();

        for (cluster, link) in links {
            let mut link = Link { rtt: None, ..*link };
            if link.state == LinkState::Down {
                let was_up = self
                    .links
                    .get(cluster)
                    .is_some_and(|old| old.state != LinkState::Down);
                let known = self.down_since.contains_key(cluster);
                if was_up && !known {
                    self.down_since.insert(cluster.clone(), now);
                }

                let since = self.down_since.get(cluster);
                if since.is_some_and(|since| now.saturating_duration_since(*since) < DOWN_DELAY) {
                    link.state = LinkState::Suspect;
                }
            } else {
                self.down_since.remove(cluster);
            }

            // This time does not matter here: a link that is down serves nothing.
            link.both_lost_for = None;
            next.insert(cluster.clone(), link);
        }

        self.down_since.retain(|cluster, _| next.contains_key(cluster));
        let changed = self.links != next;
        self.links = next;
        changed
    }

    /// When the next link counts as down.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        let delayed = self.down_since.iter().filter(|(cluster, _)| {
            self.links
                .get(*cluster)
                .is_some_and(|link| link.state == LinkState::Suspect)
        });
        delayed.map(|(_, since)| *since + DOWN_DELAY).min()
    }

    /// The links with the delay applied.
    #[must_use]
    pub fn links(&self) -> &BTreeMap<ClusterId, Link> {
        &self.links
    }
}

#[cfg(test)]
mod tests;
