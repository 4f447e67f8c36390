//! What the agent's state comes to: what to publish, to serve, to store and to tell.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use tombolo_clusterset::{Export, ExportRecord, Lease, ServiceKey, Snapshot};
use tombolo_wire::v1;

use super::{Dirty, Reconciler};
use crate::description::Description;
use crate::export_identities::ExportIdentities;
use crate::import_view::{Inputs, records};
use crate::manifest::Manifests;
use crate::platform::View;
use crate::vip::{VipBook, VipRecord};
use crate::watched::WatchState;

/// The changed exports of this cluster. None withdraws the export.
pub type Publication = BTreeMap<ServiceKey, Option<Arc<Export>>>;

/// What to serve, and what to store before that.
#[derive(Debug)]
pub struct Step {
    /// Must be stored as `vips.json` first.
    pub store_vips: Option<VipRecord>,
    /// The snapshot to serve.
    pub snapshot: Snapshot,
    /// When an address becomes free for an import that has none, milliseconds since the Unix epoch. Then call
    /// [`Reconciler::retry_allocation`].
    pub free_at: Option<u64>,
}

impl Reconciler {
    /// Whether no agent publishes for this cluster: a broker with a quorum reports that the cluster has no lease.
    #[must_use]
    pub fn has_no_publisher(&self) -> bool {
        let watched = self.watch.current();
        let own = watched.members.get(&self.site.cluster);
        self.watch.is_fresh() && own.is_some_and(|view| view.lease != Lease::Alive)
    }

    /// The state that the brokers sent.
    #[must_use]
    pub fn watch(&self) -> &WatchState {
        &self.watch
    }

    /// The objects of this cluster. None before they were first read.
    #[must_use]
    pub fn manifests(&self) -> Option<&Manifests> {
        self.manifests.as_ref()
    }

    /// Number of published exports.
    #[must_use]
    pub fn exports(&self) -> usize {
        self.exports.exports.len()
    }

    /// Locality, network and gateways of this cluster.
    #[must_use]
    pub fn description(&self) -> Description {
        let mut gateways = self.gateways.clone();
        // A failure of DNS must not withdraw the addresses that an earlier agent has published.
        if gateways.awaits_dns
            && let Some(own) = self.watch.current().members.get(&self.site.cluster)
        {
            gateways.external.clone_from(&own.gateways);
            gateways.awaits_dns = false;
        }

        // Nor may a starting agent withdraw the ingress gateways.
        let ingresses = match self.watch.current().members.get(&self.site.cluster) {
            Some(own) if self.manifests.is_none() => own.ingresses.clone(),
            _ => self.ingresses.names(),
        };

        Description {
            platform: self.platform,
            locality: self.site.locality.clone(),
            network: self.site.network.clone(),
            gateways,
            ingresses,
        }
    }

    /// Whether a state of the clusterset is known, from a broker or the cache.
    #[must_use]
    pub fn has_clusterset_state(&self) -> bool {
        self.watch.current().incarnation != 0
    }

    /// Whether the next step would serve a change.
    #[must_use]
    pub fn is_dirty(&self) -> bool {
        self.dirty != Dirty::Nothing && self.manifests.is_some() && self.addresses.is_known()
    }

    /// The next step. None if nothing changed, or if the objects or the assigned addresses are not known yet: without them, all
    /// services would seem to be withdrawn.
    pub fn step(&mut self, now_unix_ms: u64) -> Option<Step> {
        if !self.is_dirty() {
            return None;
        }
        // Brokers cause a step every few seconds. Without them, a detour or a failback ends later.
        let ended = self.imports.ended_stages(now_unix_ms);
        if !ended.is_empty() {
            self.mark_dirty(ended);
        }
        let inputs = Inputs {
            local_first: self.local_first,
            moves: &self.moves,
            site: &self.site,
            watched: self.watch.current(),
            exports: &self.exports.exports,
            local_exports: &self.exports.local,
            remote_calls: &self.exports.remote_calls,
            proven: self.addresses.is_from_platform().then_some(&self.proven),
            now_unix_ms,
        };
        match std::mem::replace(&mut self.dirty, Dirty::Nothing) {
            Dirty::All => {
                self.imports.refresh(inputs, &mut self.addresses, None);
                self.refresh_export_states(None);
            }
            Dirty::Services(keys) => {
                self.imports.refresh(inputs, &mut self.addresses, Some(&keys));
                self.refresh_export_states(Some(&keys));
            }
            Dirty::Nothing | Dirty::Metadata => {}
        }
        self.local += 1;
        self.served_confirmed_ms = self.watch.confirmed_unix_ms();
        let mut snapshot = self
            .imports
            .snapshot(&self.watch, &self.site, &self.gateways, self.local);
        snapshot.services = self.services.with_failover(&snapshot.imports);
        snapshot.policies = self.policies.clone();
        if let Some(own) = snapshot.clusters.get_mut(&self.site.cluster) {
            own.platform.get_or_insert(self.platform);
        }
        if snapshot.roots.is_empty() {
            snapshot.roots.clone_from(&self.own_trust.roots);
            snapshot.trust_domain.clone_from(&self.own_trust.trust_domain);
        }
        let book = self.addresses.book_mut();
        let store_vips = book.and_then(|book| book.take_changed().then(|| book.to_record()));
        let free_at = self.addresses.book().and_then(VipBook::free_at);
        Some(Step {
            store_vips,
            snapshot,
            free_at,
        })
    }

    /// The view for the platform. `snapshot` is the one from the last step.
    pub fn view(&mut self, snapshot: Arc<Snapshot>, now: Instant) -> View {
        let verdicts = self.tracker.observe(now, &snapshot, &self.links);
        if *self.verdicts != verdicts {
            self.verdicts = Arc::new(verdicts);
        }
        let imports = self.imports.imports();
        View {
            snapshot,
            imports: imports
                .map(|(key, state)| (key.clone(), Arc::clone(state)))
                .collect(),
            exports: self.export_states.clone(),
            verdicts: Arc::clone(&self.verdicts),
            links: self.links.clone(),
            scaled: self.scaled_services(),
            scaled_without_service: self.scaled_without_service(),
        }
    }

    /// What to publish. None if nothing changed, or if the objects are not read yet. It does not depend on a broker: the agent
    /// connects to a broker only after it has a publication.
    pub fn publication(&mut self) -> Option<Publication> {
        self.manifests.as_ref()?;
        let is_stored = |key: &ServiceKey| !self.unstored.contains(key);
        let changed = Vec::from_iter(self.unpublished.extract_if(.., is_stored));
        if std::mem::replace(&mut self.has_published, true) && changed.is_empty() {
            return None;
        }

        let with_export = |key| {
            let export = self.exports.exports.get(&key).cloned();
            (key, export)
        };
        Some(changed.into_iter().map(with_export).collect())
    }

    /// The new contents of `exports.json`. An export with a new identity is published after [`Reconciler::identities_stored`].
    #[must_use]
    pub fn identities_to_store(&self) -> Option<&ExportIdentities> {
        self.identities_changed.then_some(&self.identities)
    }

    /// The result of [`Reconciler::identities_to_store`] is on disk.
    pub fn identities_stored(&mut self) {
        self.identities_changed = false;
        self.unstored.clear();
    }

    /// `vips.json` of the last step is on disk.
    pub fn vips_stored(&mut self) {
        if let Some(book) = self.addresses.book_mut() {
            book.stored();
        }
    }

    /// `vips.json` of the last step could not be stored. The next step assigns no new addresses. Imports without an address are
    /// left out, with `reason` in their condition. Returns the number of addresses that were revoked.
    pub fn revoke_unstored_vips(&mut self, reason: &str, now_unix_ms: u64) -> usize {
        self.dirty = Dirty::All;
        let book = self.addresses.book_mut();
        book.map_or(0, |book| book.revoke_unstored(reason, now_unix_ms))
    }

    /// Lets the next step assign new addresses and store them again.
    pub fn retry_store(&mut self) {
        if self
            .addresses
            .book_mut()
            .is_some_and(|book| book.allow_new_addresses())
        {
            self.dirty = Dirty::All;
        }
    }

    /// An address is free again. The next step assigns it to an import without one.
    pub fn retry_allocation(&mut self) {
        if self.addresses.book_mut().is_some_and(VipBook::take_waiting) {
            self.dirty = Dirty::All;
        }
    }

    /// The encoded cache file.
    #[must_use]
    pub fn cache(&self) -> Vec<u8> {
        crate::cache::encode(
            &crate::cache::CacheHeader {
                cluster: &self.site.cluster,
                confirmed_unix_ms: self.watch.confirmed_unix_ms(),
                local: self.local,
                proven: &self.proven,
                outages: &self.imports.outages().collect::<Vec<_>>(),
            },
            self.watch.current(),
        )
    }

    /// The brokers' record of this cluster's export of `key`.
    pub(super) fn admitted(&self, key: &ServiceKey) -> Option<&ExportRecord> {
        let of_key = self.watch.current().records.get(key)?;
        of_key.get(&self.site.cluster).map(AsRef::as_ref)
    }

    /// Every export record that the merge uses.
    #[must_use]
    pub fn records(&self) -> Vec<v1::ExportRecord> {
        let watched = self.watch.current();
        let keys: BTreeSet<&ServiceKey> = watched
            .records
            .keys()
            .chain(self.exports.exports.keys())
            .collect();
        let all = keys
            .into_iter()
            .flat_map(|key| records(watched, &self.site.cluster, &self.exports.exports, key));
        all.map(|record| record.as_ref().into()).collect()
    }
}
