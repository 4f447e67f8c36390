//! The complete state of the agent. Pure: it receives events and returns what to publish ([`Publication`]), what to serve
//! ([`Step`]) and what the platform must know ([`View`](crate::platform::View)).

mod conditions;
mod output;
mod policies;
mod refusals;
mod scaling;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use rand::Rng;
use tombolo_clusterset::balance::moves::Move;
use tombolo_clusterset::model::platform::Platform;
use tombolo_clusterset::model::snapshot::{GATEWAYS_MAX, PolicyObject, SharedMap};
use tombolo_clusterset::operations::scaling::{Request, RequestError};
use tombolo_clusterset::{
    ClusterId, LinkState, Locality, Namespace, ServiceKey, VerdictTracker, Verdicts, shortened_list,
};
use tombolo_traffic::token::fetched::KeySets;
use tombolo_wire::convert::InvalidField;
use tombolo_wire::local::ClusterSite;
use tombolo_wire::v1;

use crate::addresses::Addresses;
use crate::cluster_services::ClusterServices;
use crate::export_identities::ExportIdentities;
use crate::export_view::{ExportInputs, ExportView};
use crate::import_view::ImportView;
use crate::ingresses::Ingresses;
use crate::manifest::{Change, Manifests};
use crate::outages::Outages;
use crate::platform::{AssignedAddresses, ClusterProblem, ExportState, OwnGateways};
use crate::undone_drains::UndoneDrains;
use crate::watched::{BatchStatus, Changes, ClustersetState, Trust, WatchError, WatchState};

pub use self::output::{Publication, Step};
use self::refusals::Refusal;

/// How often the snapshot reports that a broker has confirmed an unchanged state, milliseconds. Brokers confirm several times a
/// second, but readers need the age of the snapshot only to the second.
const CONFIRMATION_INTERVAL_MS: u64 = 5_000;

/// Most kept restrictions that a warning names. Brokers cut long messages.
const KEPT_NAMED_MAX: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Dirty {
    Nothing,
    /// Only the parts of the snapshot other than imports.
    Metadata,
    Services(BTreeSet<ServiceKey>),
    All,
}

/// The state of the agent.
#[derive(Debug)]
pub struct Reconciler {
    site: ClusterSite,
    platform: Platform,
    /// Locality from the configuration. The platform fills in its empty parts.
    configured_locality: Locality,
    gateways: OwnGateways,
    /// Whether the configuration names the addresses for other networks. The platform's are then ignored.
    is_advertised: bool,
    ingresses: Ingresses,
    denied: BTreeSet<Namespace>,
    local_first: bool,
    /// The trust bundle in use.
    own_trust: Trust,
    undone_drains: Option<UndoneDrains>,
    manifests: Option<Manifests>,
    identities: ExportIdentities,
    identities_changed: bool,
    /// Exports whose new identity is not on disk yet.
    unstored: BTreeSet<ServiceKey>,
    exports: ExportView,
    export_states: BTreeMap<ServiceKey, Arc<ExportState>>,
    refused: BTreeMap<ServiceKey, Refusal>,
    scale_requests: BTreeMap<ServiceKey, Result<Request, RequestError>>,
    /// Whether a publication was made, even an empty one.
    has_published: bool,
    unpublished: BTreeSet<ServiceKey>,
    watch: WatchState,
    imports: ImportView,
    addresses: Addresses,
    services: ClusterServices,
    policies: SharedMap<String, PolicyObject>,
    /// The fetched keys of token issuers.
    key_sets: KeySets,
    links: BTreeMap<ClusterId, LinkState>,
    /// Clusters of the same network to which a tunnel has been up.
    proven: BTreeSet<ClusterId>,
    moves: BTreeSet<Move>,
    tracker: VerdictTracker,
    verdicts: Arc<Verdicts>,
    local: u64,
    /// The confirmation time in the last snapshot.
    served_confirmed_ms: u64,
    dirty: Dirty,
}

/// Settings that do not change while the agent runs.
#[derive(Debug)]
pub struct Setup {
    /// Identity, network and data directory of this cluster.
    pub site: ClusterSite,
    /// What it runs on.
    pub platform: Platform,
    /// Gateway addresses from the configuration.
    pub gateways: Vec<SocketAddr>,
    /// Namespaces whose services are never exported.
    pub denied: BTreeSet<Namespace>,
    /// Whether kube-proxy prefers local endpoints, unless a service says otherwise.
    pub local_first: bool,
    /// Whether the configuration gives all ingress gateways a health path.
    pub has_health_path: bool,
    /// Trust bundle of this cluster's identity. Used until the cache or a broker supplies one.
    pub own_trust: Trust,
    /// Where the addresses of imports come from.
    pub addresses: Addresses,
}

/// State that was loaded from disk at startup.
#[derive(Debug, Default)]
pub struct SavedState {
    /// `exports.json`.
    pub identities: ExportIdentities,
    /// The cached state of the clusterset.
    pub watch: WatchState,
    /// Local part of the last snapshot version.
    pub local: u64,
    /// Clusters of the same network to which a tunnel has been up.
    pub proven: BTreeSet<ClusterId>,
    /// The services that have outages.
    pub outages: BTreeMap<ServiceKey, Outages>,
}

impl Reconciler {
    /// Starts from the stored state. `now_unix_ms` ensures that snapshot versions increase across restarts.
    #[must_use]
    pub fn new(setup: Setup, restored: SavedState, now_unix_ms: u64) -> Self {
        let Setup {
            site,
            platform,
            mut gateways,
            denied,
            local_first,
            has_health_path,
            own_trust,
            addresses,
        } = setup;
        gateways.truncate(GATEWAYS_MAX);

        Self {
            configured_locality: site.locality.clone(),
            site,
            platform,
            is_advertised: !gateways.is_empty(),
            ingresses: Ingresses::new(has_health_path),
            gateways: OwnGateways {
                external: gateways,
                ..OwnGateways::default()
            },
            denied,
            local_first,
            own_trust,
            undone_drains: None,
            manifests: None,
            identities: restored.identities,
            identities_changed: false,
            unstored: BTreeSet::new(),
            exports: ExportView::default(),
            export_states: BTreeMap::new(),
            refused: BTreeMap::new(),
            scale_requests: BTreeMap::new(),
            has_published: false,
            unpublished: BTreeSet::new(),
            watch: restored.watch,
            imports: ImportView::after(restored.outages),
            addresses,
            services: ClusterServices::default(),
            policies: SharedMap::new(),
            key_sets: KeySets::new(),
            links: BTreeMap::new(),
            proven: restored.proven,
            moves: BTreeSet::new(),
            tracker: VerdictTracker::default(),
            verdicts: Arc::default(),
            local: restored.local.max(now_unix_ms),
            served_confirmed_ms: 0,
            dirty: Dirty::All,
        }
    }

    /// Replaces all objects.
    pub fn set_manifests(&mut self, manifests: Manifests, now_unix_ms: u64, rng: &mut impl Rng) {
        let known = self.exports.validity.keys().chain(self.identities.exports.keys());
        let keys = known.chain(manifests.exports.keys()).cloned().collect();
        if self.services.replace(&manifests, &self.site.cluster) {
            self.mark_metadata_dirty();
        }
        self.set_policies(&manifests);
        self.ingresses.replace(&manifests);
        if self.manifests.replace(manifests).is_none() {
            self.dirty = Dirty::All;
        }
        self.refresh_exports(&keys, now_unix_ms, rng);
    }

    /// Applies changes of single objects. Ignored before the first call of [`Reconciler::set_manifests`].
    pub fn apply_changes(&mut self, changes: Vec<Change>, now_unix_ms: u64, rng: &mut impl Rng) {
        if self.manifests.is_none() {
            return;
        }
        for change in &changes {
            if let Change::Policy(name, policy) = change {
                self.set_policy(name, policy.as_ref().map(|policy| &policy.object));
            }
        }
        let Some(manifests) = &mut self.manifests else {
            return;
        };
        let mut keys: BTreeSet<ServiceKey> = changes.iter().filter_map(Change::service).cloned().collect();
        for change in changes {
            manifests.apply(change);
        }
        self.ingresses.refresh(manifests, &keys);
        if self.services.refresh(manifests, &self.site.cluster, &keys) {
            self.mark_metadata_dirty();
            self.refresh_waypoints(&keys);
        }
        let Some(manifests) = &self.manifests else {
            return;
        };
        // Most Services of a cluster are not exported. Their changes have no effect on exports.
        keys.retain(|key| manifests.exports.contains_key(key) || self.exports.validity.contains_key(key));
        self.refresh_exports(&keys, now_unix_ms, rng);
    }

    fn refresh_exports(&mut self, keys: &BTreeSet<ServiceKey>, now_unix_ms: u64, rng: &mut impl Rng) {
        self.keep_published_capacities(keys);
        let Some(manifests) = &self.manifests else {
            return;
        };
        for key in self.identities.update(manifests, keys, now_unix_ms, rng) {
            self.identities_changed = true;
            if self.identities.exports.contains_key(&key) {
                self.unstored.insert(key);
            } else {
                self.unstored.remove(&key);
            }
        }
        let inputs = ExportInputs {
            manifests,
            cluster: &self.site.cluster,
            identities: &self.identities,
            denied: &self.denied,
        };
        let changed = self.exports.refresh(inputs, keys);
        self.refresh_scale_requests(keys);
        self.forget_refusals(&changed);
        self.unpublished.extend(changed.iter().cloned());
        if !changed.is_empty() {
            self.mark_dirty(changed);
        }
    }

    /// Adds clusters of the same network to which an earlier process had a tunnel.
    pub fn add_proven_clusters(&mut self, clusters: BTreeSet<ClusterId>) {
        self.proven.extend(clusters);
        if !self.watch.current().members.is_empty() {
            self.forget_unproven();
        }
        self.dirty = Dirty::All;
    }

    /// Updates the addresses that the platform has assigned.
    pub fn update_assigned_addresses(&mut self, assigned: BTreeMap<ServiceKey, AssignedAddresses>) {
        let was_known = self.addresses.is_known();
        let changed = self.addresses.update(assigned);
        if !was_known {
            self.dirty = Dirty::All;
        } else if !changed.is_empty() {
            self.mark_dirty(changed);
        }
    }

    /// Sets the addresses of this cluster's gateways.
    pub fn set_gateways(&mut self, mut gateways: OwnGateways) {
        if self.is_advertised {
            gateways.external.clone_from(&self.gateways.external);
            gateways.awaits_dns = self.gateways.awaits_dns;
        }
        self.replace_gateways(gateways);
    }

    /// Sets the addresses that the configuration names, after its DNS names were resolved.
    pub fn set_advertised(&mut self, mut external: Vec<SocketAddr>) {
        // Brokers refuse more, and a name can have any number.
        external.truncate(GATEWAYS_MAX);
        self.is_advertised = true;
        self.replace_gateways(OwnGateways {
            awaits_dns: external.is_empty(),
            external,
            network: self.gateways.network.clone(),
        });
    }

    fn replace_gateways(&mut self, gateways: OwnGateways) {
        if self.gateways != gateways {
            self.gateways = gateways;
            self.mark_metadata_dirty();
        }
    }

    /// Sets the locality for the parts that the configuration leaves empty.
    pub fn set_locality(&mut self, detected: Locality) {
        let or = |configured: &str, detected: String| match configured {
            "" => detected,
            configured => configured.to_owned(),
        };
        let locality = Locality {
            region: or(&self.configured_locality.region, detected.region),
            zone: or(&self.configured_locality.zone, detected.zone),
            node: String::new(),
        };
        if self.site.locality != locality {
            self.site.locality = locality;
            self.mark_metadata_dirty();
        }
    }

    /// Sets the state of the link to every other cluster. The first tunnel to a cluster of the same network proves that it is
    /// on this network. After that, links and leases decide whether its endpoints are used.
    pub fn set_links(&mut self, links: BTreeMap<ClusterId, LinkState>) {
        let members = &self.watch.current().members;
        let shares = |cluster: &&ClusterId| {
            members
                .get(*cluster)
                .is_some_and(|view| view.network == self.site.network)
        };
        let up = links.iter().filter(|(_, state)| **state == LinkState::Up);
        let proven = up.map(|(cluster, _)| cluster).filter(shares).cloned();
        let before = self.proven.len();
        self.proven.extend(proven.collect::<Vec<_>>());
        if self.proven.len() != before && self.addresses.is_from_platform() {
            self.dirty = Dirty::All;
        }
        self.links = links;
    }

    /// Drops clusters that left the network or the clusterset. They must prove again that they are on the network.
    fn forget_unproven(&mut self) {
        let members = &self.watch.current().members;
        let network = &self.site.network;
        self.proven
            .retain(|cluster| members.get(cluster).is_some_and(|view| view.network == *network));
    }

    /// Processes the next event of the watch stream.
    ///
    /// # Errors
    /// [`WatchError`]: the caller must close the stream.
    pub fn handle_watch_event(
        &mut self,
        event: v1::WatchEvent,
        reject: impl FnMut(InvalidField),
    ) -> Result<BatchStatus, WatchError> {
        let was_fresh = self.watch.is_fresh();
        if let Some(v1::watch_event::Event::InitDone(done)) = &event.event
            && (1..done.incarnation).contains(&self.watch.current().incarnation)
        {
            self.undone_drains = Some(UndoneDrains::before(self.watch.current()));
        }

        let taken = self.watch.handle_event(event, reject)?;
        if let BatchStatus::Batch { changes, fresh, .. } = &taken {
            if changes.trust && !self.watch.current().trust.roots.is_empty() {
                self.watch.skip_dropped_roots(&self.own_trust.roots);
                self.own_trust = self.watch.current().trust.clone();
            }

            let served = self.served_confirmed_ms;
            let confirmed = self.watch.confirmed_unix_ms();
            if changes.any {
                self.mark_changes_dirty(changes);
            } else if *fresh != was_fresh || confirmed.saturating_sub(served) >= CONFIRMATION_INTERVAL_MS {
                self.mark_metadata_dirty();
            }
        }
        Ok(taken)
    }

    /// Takes the state that earlier replicas have stored. The first state of the brokers then keeps its restrictions.
    pub fn remember_restrictions(&mut self, earlier: ClustersetState, incarnation: u64) {
        if earlier.incarnation < incarnation {
            self.undone_drains = Some(UndoneDrains::before(&earlier));
        }
        self.watch.continue_after(earlier);
    }

    /// The warnings about what a restore of the brokers has lost.
    pub fn restore_problems(&mut self, now_unix_ms: u64) -> Vec<ClusterProblem> {
        let state = self.watch.current();
        let drains = self
            .undone_drains
            .as_mut()
            .and_then(|drains| drains.warning(state, now_unix_ms));
        self.undone_drains.take_if(|_| drains.is_none());

        let kept = state.kept.missing_in(state);
        let kept = (!kept.is_empty()).then(|| ClusterProblem {
            message: format!(
                "the restore of the brokers has lost {}, which this member keeps",
                shortened_list(&kept, KEPT_NAMED_MAX)
            ),
            advice: "repeat each one, or end it with `tombolo grant clear`, `release` or `unconfine`; a removal ends when you repeat it".to_owned(),
            is_warning: true,
        });
        kept.into_iter().chain(drains).collect()
    }

    /// Uses a state that another replica has stored, until a broker sends the current one.
    pub fn use_stored_state(&mut self, state: ClustersetState, confirmed_unix_ms: u64) {
        self.watch.use_stored(state, confirmed_unix_ms);
        self.forget_unproven();
        self.dirty = Dirty::All;
    }

    /// The watch stream ended. The state of leases is unknown until the next one.
    pub fn watch_lost(&mut self) {
        if self.watch.lost() {
            self.mark_metadata_dirty();
        }
    }

    fn mark_changes_dirty(&mut self, changes: &Changes) {
        if changes.all || changes.members || changes.steering {
            self.forget_unproven();
            self.dirty = Dirty::All;
        } else if changes.services.is_empty() {
            self.mark_metadata_dirty();
        } else {
            self.mark_dirty(changes.services.clone());
        }
    }

    /// These calls of this cluster go elsewhere now.
    pub fn set_moves(&mut self, moves: BTreeSet<Move>) {
        let changed = self
            .moves
            .symmetric_difference(&moves)
            .map(|one| one.service.clone());
        self.mark_dirty(changed.collect());
        self.moves = moves;
    }

    fn mark_dirty(&mut self, services: BTreeSet<ServiceKey>) {
        match &mut self.dirty {
            Dirty::All => {}
            Dirty::Services(dirty) => dirty.extend(services),
            Dirty::Nothing | Dirty::Metadata => self.dirty = Dirty::Services(services),
        }
    }

    fn mark_metadata_dirty(&mut self) {
        if self.dirty == Dirty::Nothing {
            self.dirty = Dirty::Metadata;
        }
    }
}

#[cfg(test)]
mod tests;
