//! Keeps each service port that is in use.
//!
//! A port depends on the service, on the members of the clusterset, on the links, on ejected endpoints, on
//! the policies and on the drill. The first call after a change computes it again.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;
use foldhash::HashMap;
use parking_lot::{Mutex, RwLock};
use tombolo_clusterset::balance::moves::{Move, MovedCalls};
use tombolo_clusterset::balance::places::places;
use tombolo_clusterset::balance::select::{Plan, Signals, plan_in, rtt_grains, usually_ready};
use tombolo_clusterset::model::app_protocol::is_http2;
use tombolo_clusterset::model::own_name;
use tombolo_clusterset::model::places::Target;
use tombolo_clusterset::model::policy::{is_adaptive, requires_end_to_end};
use tombolo_clusterset::model::snapshot::{LocalExport, Scope};
use tombolo_clusterset::peers::reachability::WITHDRAW_GRACE;
use tombolo_clusterset::{ClusterId, Import, LinkState, Locality, ServiceKey, Snapshot};
use tombolo_traffic::model::{Balancing, Ejection, HashOn};

use super::backends::{self, Backends, Map, Side};
use super::endpoints::Choice;
use super::health::Members;
use super::port::Port;
use super::route::{Attempt, NoRoute};
use super::{Links, Upstream};
use crate::callee::PortId;
use crate::changes::ActiveDrill;
use crate::failover::{PortFailover, Spill};
use crate::policies::PolicySet;
use crate::telemetry::{DrainedCluster, JudgedCall, JudgedService};

/// The service ports in use.
#[derive(Debug, Default)]
pub(super) struct Ports {
    clusters: ArcSwapOption<Clusters>,
    imports: RwLock<HashMap<PortId, Entry>>,
    exports: RwLock<HashMap<PortId, Entry>>,
    /// Held while a port is computed.
    computing: Mutex<()>,
}

/// What all ports depend on. A new `version` invalidates them.
#[derive(Debug)]
struct Clusters {
    snapshot: Arc<Snapshot>,
    links: Arc<Links>,
    drill: Option<Arc<ActiveDrill>>,
    version: Arc<()>,
}

/// A port and what it was computed from.
#[derive(Debug, Clone)]
struct Entry {
    /// The last snapshot that had the next three values. Calls with the same one need not look them up.
    checked: Weak<Snapshot>,
    import: Option<Arc<Import>>,
    /// For the own name of a Service that fails over: the import that it follows.
    followed: Option<Arc<Import>>,
    export: Option<Arc<LocalExport>>,
    ejected: Option<Arc<Members>>,
    clusters: Arc<()>,
    policies: Option<Arc<PolicySet>>,
    /// What this process has learnt from the earlier states of the service.
    usually_ready: Option<usize>,
    port: Arc<Port>,
}

/// The state by which one call is routed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct View<'v> {
    pub(crate) snapshot: &'v Arc<Snapshot>,
    pub(crate) side: Side,
    /// None in a gateway, which routes by no policy.
    pub(crate) policies: Option<&'v Arc<PolicySet>>,
}

impl<'v> View<'v> {
    /// The view of a call that starts in this cluster.
    pub(crate) fn of_imports(snapshot: &'v Arc<Snapshot>, policies: Option<&'v Arc<PolicySet>>) -> Self {
        Self {
            snapshot,
            side: Side::Import,
            policies,
        }
    }
}

impl Upstream {
    /// Lists the endpoints that a flow to the port `id` tries, in order. If `target` has a pod, only that
    /// one is tried. `key` is the client's address for session affinity. The second value is set if a drain
    /// or a drill concerns the flow.
    pub(crate) fn attempts(
        &self,
        view: View<'_>,
        id: &PortId,
        target: &Target,
        key: IpAddr,
    ) -> Result<(Vec<Attempt>, Option<JudgedCall>), NoRoute> {
        if let Some((cluster, _)) = &target.endpoint {
            let attempt = backends::of_pod(view.snapshot, view.side, id, target);
            let is_down = self.process.changes.down_in(&id.service).as_ref() == Some(cluster);
            return Ok((attempt.filter(|_| !is_down).into_iter().collect(), None));
        }
        let port = self.port(view, id)?;
        Ok((self.balance(&port, None, key), port.judged_call(None)))
    }

    /// What must learn where the flows to the port `id` connect.
    pub(crate) fn failover_of_flows(&self, id: &PortId) -> Option<Arc<PortFailover>> {
        self.ports.imports.read().get(id)?.port.all.failover.clone()
    }

    /// The port `id` as clients of this cluster, or else those of others, have last used it.
    pub(super) fn last_port(&self, id: &PortId) -> Option<Arc<Port>> {
        let of = |table: &RwLock<HashMap<PortId, Entry>>| Some(Arc::clone(&table.read().get(id)?.port));
        of(&self.ports.imports).or_else(|| of(&self.ports.exports))
    }

    /// What the policies of the port `id` say about ejection. None if no client of this cluster has called it.
    pub(super) fn ejection_of(&self, id: &PortId) -> Option<Ejection> {
        Some(self.ports.imports.read().get(id)?.port.ejection(None))
    }

    /// The recent calls of all ports that have left their cluster.
    pub(super) fn recent_moves(&self) -> Vec<(Move, MovedCalls)> {
        let now = self.process.now();
        let ports = self.ports.in_use();

        let failovers = ports.iter().flat_map(|port| port.failovers());
        failovers.flat_map(|failover| failover.report(now)).collect()
    }

    /// The attempts of a flow to `port`, or to a subset of it.
    pub(crate) fn balance(&self, port: &Port, subset: Option<&str>, key: IpAddr) -> Vec<Attempt> {
        let how = &port.policy(subset).balancing;
        let choice = Choice {
            running: None,
            how,
            now: self.process.now(),
        };
        let key = (port.is_sticky || *how == Balancing::Hash(HashOn::Address)).then_some(key);

        let endpoints = port.endpoints(subset);
        endpoints.map_or_else(Vec::new, |all| all.attempts(key, choice, &mut self.process.rng()))
    }

    /// The port `id` as it is now.
    pub(crate) fn port(&self, view: View<'_>, id: &PortId) -> Result<Arc<Port>, NoRoute> {
        let snapshot = view.snapshot;
        let links = self.links.borrow().clone();
        let clusters = self
            .ports
            .clusters(snapshot, &links, self.process.changes.drill());
        let ejected = self.health.ejected_of(id);
        let table = match view.side {
            Side::Import => &self.ports.imports,
            Side::Export => &self.ports.exports,
        };

        let has_same_surroundings = |entry: &Entry| {
            same(entry.ejected.as_ref(), ejected.as_ref())
                && same(entry.policies.as_ref(), view.policies)
                && Arc::ptr_eq(&entry.clusters, &clusters)
        };
        if let Some(entry) = table.read().get(id)
            && entry.checked.as_ptr() == Arc::as_ptr(snapshot)
            && has_same_surroundings(entry)
        {
            return Ok(Arc::clone(&entry.port));
        }

        let import = snapshot.service(id.scope, &id.service);
        let followed = import
            .filter(|service| id.scope == Scope::Cluster && service.clusters.len() > 1)
            .and_then(|_| snapshot.imports.get(&id.service));
        let export = snapshot.exports.get(&id.service);

        let current = || {
            let mut table = table.write();
            let entry = table.get_mut(id).filter(|entry| {
                same(entry.import.as_ref(), import)
                    && same(entry.followed.as_ref(), followed)
                    && same(entry.export.as_ref(), export)
                    && has_same_surroundings(entry)
            })?;
            entry.checked = Arc::downgrade(snapshot);
            Some(Arc::clone(&entry.port))
        };
        if let Some(port) = current() {
            return Ok(port);
        }

        // One call computes the port. Otherwise several would, each with its own connections and limits.
        let _computing = self.ports.computing.lock();
        if let Some(port) = current() {
            return Ok(port);
        }

        let old = table.read().get(id).cloned();
        let before = old.as_ref().and_then(|old| old.usually_ready);
        let signals = self.signals(snapshot, id, &links, before);

        // Gateways may be able to read the open connections.
        let kept = old.filter(|old| is_end_to_end(old.import.as_ref()) || !is_end_to_end(import));
        let port = Arc::new(self.compute(view, id, &signals, kept.as_ref().map(|old| &*old.port))?);
        let entry = Entry {
            checked: Arc::downgrade(snapshot),
            import: import.cloned(),
            followed: followed.cloned(),
            export: export.cloned(),
            ejected,
            clusters,
            policies: view.policies.cloned(),
            usually_ready: signals.usually_ready,
            port: Arc::clone(&port),
        };

        let mut table = table.write();
        if table.insert(id.clone(), entry).is_none() {
            // Ports of services that are gone make room, so that the table never outgrows the snapshot.
            table.retain(|id, _| {
                snapshot.service(id.scope, &id.service).is_some()
                    || snapshot.exports.contains_key(&id.service)
            });
        }

        Ok(port)
    }

    /// The cluster in which a drill has taken the endpoints of `id` down. The own name of a Service is
    /// affected only if it fails over.
    pub(super) fn down_in(&self, snapshot: &Snapshot, id: &PortId) -> Option<ClusterId> {
        let cluster = self.process.changes.down_in(&id.service)?;
        spans_clusters(id.scope, snapshot.service(id.scope, &id.service)?).then_some(cluster)
    }

    /// For each service port in use: its service, the requests that run, and those of them that wait for a
    /// connection.
    #[must_use]
    pub fn load(&self) -> Vec<(ServiceKey, u32, u32)> {
        let load = |port: Arc<Port>| {
            let counts = [&port.counts.requests, &port.counts.pending];
            let [running, waiting] = counts.map(|count| count.load(Ordering::Relaxed));
            (port.id.service.clone(), running, waiting)
        };
        self.ports.in_use().into_iter().map(load).collect()
    }

    fn signals(&self, snapshot: &Snapshot, id: &PortId, links: &Links, before: Option<usize>) -> Signals {
        let usual = |(import, port)| usually_ready(&snapshot.cluster, import, port, before);

        Signals {
            links: links.clone(),
            ejected: self.health.ejected_of(id).as_deref().cloned().unwrap_or_default(),
            ejections_spill: self.health.is_explicit(id),
            hidden: self.down_in(snapshot, id).into_iter().collect(),
            usually_ready: id.find(snapshot).and_then(usual),
        }
    }

    fn compute(
        &self,
        view: View<'_>,
        id: &PortId,
        signals: &Signals,
        old: Option<&Port>,
    ) -> Result<Port, NoRoute> {
        let snapshot = view.snapshot;
        let now = self.process.now();
        let unknown = || NoRoute::Unknown(format!("{}:{}", id.service, id.port));

        // A pod knows its node even if it has the zone of its cluster.
        let from = &Locality {
            node: self.process.locality.node.clone(),
            ..self.process.locality(snapshot).clone()
        };

        if view.side == Side::Export {
            let export = snapshot.exports.get(&id.service).ok_or_else(unknown)?;
            let mut backends = backends::of_export(snapshot, export, id, from, &signals.ejected);
            if self.process.changes.down_in(&id.service).as_ref() == Some(&snapshot.cluster) {
                backends.plan = Plan::default();
            }
            return Ok(Port::new(id, &backends, None, old, now));
        }

        let (import, port) = id.find(snapshot).ok_or_else(unknown)?;
        let import = &*own_name::for_port(snapshot, id.scope, import, port);
        let backends = backends::of_import(snapshot, id.scope, import, port, from, signals);
        let backends = Backends {
            plain: pods_without_mtls(view, id, &backends),
            map: view.policies.map(|_| Map::new(snapshot, import, from)),
            ..backends
        };
        let policies = (view.policies).map(|compiled| (&compiled.policies, Some(port.name.as_str())));
        let mut new = Port::new(id, &backends, policies, old, now);
        new.is_http2 = is_http2(port);

        let policy = Arc::clone(&new.settings.policy);
        let without_ejections = || {
            let all_healthy = Signals {
                ejected: Members::new(),
                ..signals.clone()
            };
            let usual = Backends {
                plan: plan_in(snapshot, id.scope, import, port, None, from, &all_healthy),
                ..backends.clone()
            };
            let arranged = policy.localities.as_ref().and_then(|rules| usual.arranged(rules));

            arranged.unwrap_or(usual).plan
        };
        new.judged = self.judged(id.scope, import, |cluster| without_ejections().share_of(cluster));

        // Default ejections move the calls of a subset that has lost its last local pod.
        let may_spill = !signals.ejected.is_empty();
        let spill = may_spill
            .then(|| spill_of(&without_ejections(), &signals.ejected))
            .flatten();
        new.add_failover(old, |endpoints, before| {
            let failover = PortFailover {
                service: id.service.clone(),
                moves_requests: !endpoints.is_arranged,
                moves_flows: !endpoints.is_arranged && is_adaptive(&import.spec, port),
                spill: spill
                    .clone()
                    .filter(|spill| endpoints.has_ejected_in(&spill.from)),
                moves: Arc::clone(&self.moves),
                memory: before
                    .map(|before| Arc::clone(&before.memory))
                    .unwrap_or_default(),
            };
            failover.set_places(places(snapshot, import, &endpoints.tiers, from, signals));
            failover
        });

        if let Some(compiled) = view.policies {
            new.connections = compiled.policies.connection_routes(&id.service, port);
        }

        Ok(new)
    }

    /// None unless a drain of one of the exporters runs or ends connections, or a drill concerns the service.
    /// `due` gives the share of a cluster whose endpoints all work.
    fn judged(
        &self,
        scope: Scope,
        import: &Import,
        due: impl Fn(&ClusterId) -> u32,
    ) -> Option<Arc<JudgedService>> {
        let drain = import.clusters.iter().find_map(|(cluster, imported)| {
            Some(DrainedCluster {
                step: imported.steering.step?,
                cluster: cluster.clone(),
                accepted_percent: imported.steering.accepted_percent,
                due: due(cluster),
            })
        });

        let is_closing = import.clusters.values().any(|one| one.steering.closing.is_some());
        let is_drilled = self.process.changes.drill().is_some_and(|active| {
            let is_at_target = import.clusters.contains_key(&active.drill.target);
            spans_clusters(scope, import) && active.drill.concerns(&import.key, is_at_target)
        });

        (drain.is_some() || is_closing || is_drilled).then(|| {
            Arc::new(JudgedService {
                service: import.key.clone(),
                drain,
                is_drilled,
            })
        })
    }
}

impl Ports {
    /// The ports that clients of this cluster call.
    pub(super) fn in_use(&self) -> Vec<Arc<Port>> {
        self.imports
            .read()
            .values()
            .map(|entry| Arc::clone(&entry.port))
            .collect()
    }

    /// The version of members, links and drill. It stays the same when the difference cannot change a plan.
    fn clusters(
        &self,
        snapshot: &Arc<Snapshot>,
        links: &Arc<Links>,
        drill: Option<Arc<ActiveDrill>>,
    ) -> Arc<()> {
        let loaded = self.clusters.load();
        let old = loaded
            .as_deref()
            .filter(|old| same(old.drill.as_ref(), drill.as_ref()));
        if let Some(old) = old
            && Arc::ptr_eq(&old.snapshot, snapshot)
            && Arc::ptr_eq(&old.links, links)
        {
            return Arc::clone(&old.version);
        }

        let unchanged = old.filter(|old| {
            old.snapshot.fresh == snapshot.fresh
                && old.snapshot.clusters == snapshot.clusters
                && ranks(&old.links).eq(ranks(links))
        });
        let version = unchanged.map(|old| Arc::clone(&old.version)).unwrap_or_default();
        self.clusters.store(Some(Arc::new(Clusters {
            snapshot: Arc::clone(snapshot),
            links: Arc::clone(links),
            drill,
            version: Arc::clone(&version),
        })));

        version
    }
}

/// None if none of the `ejected` endpoints is in a cluster that gets calls by the `usual` plan.
fn spill_of(usual: &Plan, ejected: &Members) -> Option<Spill> {
    let usual = usual.clusters_with_calls();
    let (from, ..) = ejected.iter().find(|(cluster, ..)| usual.contains(cluster))?;

    Some(Spill {
        from: from.clone(),
        usual,
    })
}

/// The pods of this cluster for which a policy disables mTLS.
fn pods_without_mtls(view: View<'_>, id: &PortId, backends: &Backends) -> BTreeSet<SocketAddr> {
    let snapshot = view.snapshot;
    let candidates = backends.plan.candidates();
    let own = candidates.filter(|one| one.cluster == snapshot.cluster);
    let pods = own.map(|pod| SocketAddr::new(pod.endpoint.address, pod.port));
    let is_plain = |pod: &SocketAddr| {
        (view.policies).is_some_and(|compiled| compiled.disables_mtls(snapshot, &id.service.namespace, *pod))
    };
    pods.filter(is_plain).collect()
}

/// Whether calls to `service` can reach other clusters.
fn spans_clusters(scope: Scope, service: &Import) -> bool {
    scope == Scope::Clusterset || service.clusters.len() > 1
}

fn is_end_to_end(import: Option<&Arc<Import>>) -> bool {
    import.is_some_and(|import| requires_end_to_end(&import.spec))
}

fn same<T>(old: Option<&Arc<T>>, new: Option<&Arc<T>>) -> bool {
    old.map(Arc::as_ptr) == new.map(Arc::as_ptr)
}

/// The properties of links that order clusters.
fn ranks(links: &Links) -> impl Iterator<Item = (&ClusterId, LinkState, Option<u128>, bool)> {
    links.iter().map(|(cluster, link)| {
        let rtt = link.rtt.map(rtt_grains);
        let is_withdrawn = link.both_lost_for.is_some_and(|lost| lost >= WITHDRAW_GRACE);
        (cluster, link.state, rtt, is_withdrawn)
    })
}
