//! Keeps each service port that is in use.
//!
//! A port depends on the service, on the members of the clusterset, on the links, on ejected endpoints and on the policies. The first call
//! after a change computes it again.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::ArcSwapOption;
use parking_lot::{Mutex, RwLock};
use tombolo_clusterset::reachability::WITHDRAW_GRACE;
use tombolo_clusterset::select::{Signals, rtt_grains, usually_ready};
use tombolo_clusterset::snapshot::LocalExport;
use tombolo_clusterset::{ClusterId, Import, LinkState, Locality, ServiceKey, Snapshot};
use tombolo_traffic::model::{Balancing, HashOn};

use super::app_protocol::is_http2;
use super::backends::{self, Backends, Map, Side};
use super::endpoints::Choice;
use super::health::Members;
use super::port::Port;
use super::route::{Attempt, NoRoute};
use super::{Links, Upstream};
use crate::callee::PortId;
use crate::policies::PolicySet;
use crate::telemetry::{DrainedCall, DrainedService};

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
    version: Arc<()>,
}

/// A port and what it was computed from.
#[derive(Debug, Clone)]
struct Entry {
    import: Option<Arc<Import>>,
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

impl Upstream {
    /// Lists the endpoints that a flow to the port `id` tries, in order. If `endpoint` is given, only that one is tried.
    /// `key` is the client's address for session affinity. The second value is set if a running drain concerns the flow.
    pub(crate) fn attempts(
        &self,
        view: View<'_>,
        (id, endpoint): (&PortId, Option<&(ClusterId, IpAddr)>),
        key: IpAddr,
    ) -> Result<(Vec<Attempt>, Option<DrainedCall>), NoRoute> {
        if let Some(endpoint) = endpoint {
            let attempt = backends::of_endpoint(view.snapshot, view.side, id, endpoint);
            return Ok((attempt.into_iter().collect(), None));
        }
        let port = self.port(view, id)?;
        Ok((self.balance(&port, None, key), port.drained_call(None)))
    }

    /// The attempts of a flow to `port`, or to a subset of it.
    pub(crate) fn balance(&self, port: &Port, subset: Option<&str>, key: IpAddr) -> Vec<Attempt> {
        let how = &port.policy(subset).balancing;
        let choice = Choice {
            how,
            key: (port.is_sticky || *how == Balancing::Hash(HashOn::Address)).then_some(key),
            now: self.process.now(),
        };
        let endpoints = port.endpoints(subset);
        endpoints.map_or_else(Vec::new, |all| all.attempts(choice, &mut self.process.rng()))
    }

    /// The port `id` as it is now.
    pub(crate) fn port(&self, view: View<'_>, id: &PortId) -> Result<Arc<Port>, NoRoute> {
        let (snapshot, links) = (view.snapshot, self.links.borrow().clone());
        let clusters = self.ports.clusters(snapshot, &links);
        let import = snapshot.service(id.scope, &id.service);
        let export = snapshot.exports.get(&id.service);
        let ejected = self.health.ejected_of(id);
        let table = match view.side {
            Side::Import => &self.ports.imports,
            Side::Export => &self.ports.exports,
        };
        let current = || {
            let is_current = |entry: &&Entry| {
                same(entry.import.as_ref(), import)
                    && same(entry.export.as_ref(), export)
                    && same(entry.ejected.as_ref(), ejected.as_ref())
                    && same(entry.policies.as_ref(), view.policies)
                    && Arc::ptr_eq(&entry.clusters, &clusters)
            };
            Some(Arc::clone(&table.read().get(id).filter(is_current)?.port))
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
        let port = Arc::new(self.compute(view, id, &signals, old.as_ref().map(|old| &*old.port))?);
        let entry = Entry {
            import: import.cloned(),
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

    /// The port `id` without the endpoints of this cluster, for the requests of a drill.
    pub(crate) fn remote_port(&self, view: View<'_>, id: &PortId) -> Result<Port, NoRoute> {
        let links = self.links.borrow().clone();
        let signals = Signals {
            hidden: BTreeSet::from([self.process.cluster.clone()]),
            ..self.signals(view.snapshot, id, &links, None)
        };
        self.compute(view, id, &signals, None)
    }

    /// For each service port in use: its service, the requests that run, and those of them that wait for a connection.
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
        let import = snapshot.service(id.scope, &id.service);
        let usual = |import: &Arc<Import>| {
            usually_ready(
                &snapshot.cluster,
                import,
                import.port(id.protocol, id.port)?,
                before,
            )
        };
        Signals {
            links: links.clone(),
            ejected: self.health.ejected_of(id).as_deref().cloned().unwrap_or_default(),
            hidden: BTreeSet::new(),
            usually_ready: import.and_then(usual),
        }
    }

    fn compute(
        &self,
        view: View<'_>,
        id: &PortId,
        signals: &Signals,
        old: Option<&Port>,
    ) -> Result<Port, NoRoute> {
        let (snapshot, now) = (view.snapshot, self.process.now());
        let unknown = || NoRoute::Unknown(format!("{}:{}", id.service, id.port));
        // A pod knows its node even if it has the zone of its cluster.
        let from = &Locality {
            node: self.process.locality.node.clone(),
            ..self.process.locality(snapshot).clone()
        };
        if view.side == Side::Export {
            let export = snapshot.exports.get(&id.service).ok_or_else(unknown)?;
            let backends = backends::of_export(snapshot, export, id, from, &signals.ejected);
            return Ok(Port::new(id, &backends, None, old, now));
        }
        let import = snapshot.service(id.scope, &id.service).ok_or_else(unknown)?;
        let port = import.port(id.protocol, id.port).ok_or_else(unknown)?;
        let backends = backends::of_import(snapshot, (id.scope, import), port, from, signals);
        let candidates = backends.plan.tiers.iter().flat_map(|tier| &tier.candidates);
        let own = candidates.filter(|one| one.cluster == snapshot.cluster);
        let pods = own.map(|pod| SocketAddr::new(pod.endpoint.address, pod.port));
        let is_plain = |pod: &SocketAddr| {
            (view.policies)
                .is_some_and(|compiled| compiled.disables_mtls(snapshot, &id.service.namespace, *pod))
        };
        let backends = Backends {
            plain: pods.filter(is_plain).collect(),
            map: view.policies.map(|_| Map::new(snapshot, import, from)),
            ..backends
        };
        let policies = (view.policies).map(|compiled| (&compiled.policies, Some(port.name.as_str())));
        let mut new = Port::new(id, &backends, policies, old, now);
        new.is_http2 = is_http2(port);
        new.drained = DrainedService::of(import);
        if let Some(compiled) = view.policies {
            new.connections = compiled.policies.connection_routes(&id.service, port);
        }
        Ok(new)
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

    /// The version of members and links. It stays the same when the difference cannot change a plan.
    fn clusters(&self, snapshot: &Arc<Snapshot>, links: &Arc<Links>) -> Arc<()> {
        let old = self.clusters.load();
        if let Some(old) = old.as_deref()
            && Arc::ptr_eq(&old.snapshot, snapshot)
            && Arc::ptr_eq(&old.links, links)
        {
            return Arc::clone(&old.version);
        }
        let unchanged = old.as_deref().filter(|old| {
            old.snapshot.fresh == snapshot.fresh
                && old.snapshot.clusters == snapshot.clusters
                && ranks(&old.links).eq(ranks(links))
        });
        let version = unchanged.map(|old| Arc::clone(&old.version)).unwrap_or_default();
        self.clusters.store(Some(Arc::new(Clusters {
            snapshot: Arc::clone(snapshot),
            links: Arc::clone(links),
            version: Arc::clone(&version),
        })));
        version
    }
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
