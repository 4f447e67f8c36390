//! Keeps the backends of each service port that is in use, so that a flow only reads them.
//!
//! Backends depend on the service, on the members of the clusterset, on the links and on ejected endpoints. They are computed again
//! when one of these changes. Nothing here waits for a lock.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use tombolo_clusterset::endpoint::Protocol;
use tombolo_clusterset::reachability::WITHDRAW_GRACE;
use tombolo_clusterset::select::{Signals, rtt_grains, usually_ready};
use tombolo_clusterset::snapshot::{LocalExport, PolicyObject, Scope, SharedMap};
use tombolo_clusterset::{ClusterId, Import, LinkState, Locality, ServiceKey, Snapshot};

use crate::backends::{self, Backends};
use crate::health::Members;
use crate::proxy::{Links, Proxy};
use crate::route::NoRoute;

/// A service port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortId {
    /// Whether the endpoints of all clusters count.
    pub scope: Scope,
    /// The service.
    pub service: ServiceKey,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The port of the service, not of its endpoints.
    pub port: u16,
}

/// Which view of a service counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// The merged service, for clients of this cluster.
    Import,
    /// This cluster's own export, for callers from other clusters.
    Export,
}

type Key = (Side, PortId);

/// The backends of all ports in use.
#[derive(Debug, Default)]
pub struct Plans {
    clusters: ArcSwapOption<Clusters>,
    ports: ArcSwap<HashMap<Key, Arc<ArcSwapOption<Computed>>>>,
}

/// What all plans depend on. A new `version` invalidates them.
#[derive(Debug)]
struct Clusters {
    snapshot: Arc<Snapshot>,
    links: Arc<Links>,
    version: Arc<()>,
}

/// Backends and what they were computed from.
#[derive(Debug)]
struct Computed {
    import: Option<Arc<Import>>,
    export: Option<Arc<LocalExport>>,
    ejected: Option<Arc<Members>>,
    clusters: Arc<()>,
    policies: SharedMap<String, PolicyObject>,
    /// What this process has learnt from the earlier states of the service.
    usually_ready: Option<usize>,
    backends: Arc<Backends>,
}

impl Plans {
    /// The backends of a port. A drill can hide clusters from its own requests; such backends are not kept.
    pub(crate) fn backends(
        &self,
        proxy: &Proxy,
        snapshot: &Arc<Snapshot>,
        key: Key,
        hidden: BTreeSet<ClusterId>,
    ) -> Result<Arc<Backends>, NoRoute> {
        let links = proxy.links.borrow().clone();
        let clusters = self.clusters(snapshot, &links);
        let import = snapshot.service(key.1.scope, &key.1.service);
        let export = snapshot.exports.get(&key.1.service);
        let ejected = proxy.health.ejected_of(&key.1);
        let last = self.ports.load().get(&key).and_then(|port| port.load_full());
        if hidden.is_empty()
            && let Some(computed) = &last
            && same(computed.import.as_ref(), import)
            && same(computed.export.as_ref(), export)
            && same(computed.ejected.as_ref(), ejected.as_ref())
            && Arc::ptr_eq(&computed.clusters, &clusters)
            && computed.policies.ptr_eq(&snapshot.policies)
        {
            return Ok(Arc::clone(&computed.backends));
        }
        let before = last.and_then(|last| last.usually_ready);
        let signals = Signals {
            links: links.as_ref().clone(),
            ejected: ejected.as_deref().cloned().unwrap_or_default(),
            hidden,
            usually_ready: import.and_then(|import| {
                usually_ready(snapshot, import, import.port(key.1.protocol, key.1.port)?, before)
            }),
        };
        let backends = Arc::new(compute(proxy, snapshot, &key, &signals)?);
        if signals.hidden.is_empty() {
            let computed = Computed {
                import: import.cloned(),
                export: export.cloned(),
                ejected,
                clusters,
                policies: snapshot.policies.clone(),
                usually_ready: signals.usually_ready,
                backends: Arc::clone(&backends),
            };
            self.keep(snapshot, key, computed);
        }
        Ok(backends)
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

    fn keep(&self, snapshot: &Snapshot, key: Key, computed: Computed) {
        if let Some(port) = self.ports.load().get(&key) {
            return port.store(Some(Arc::new(computed)));
        }
        let port = Arc::new(ArcSwapOption::from_pointee(computed));
        self.ports.rcu(|ports| {
            // Ports of services that are gone make room, so that the table never outgrows the snapshot.
            let known = ports.iter().filter(|((_, id), _)| {
                snapshot.service(id.scope, &id.service).is_some()
                    || snapshot.exports.contains_key(&id.service)
            });
            let mut ports: HashMap<_, _> = known.map(|(key, port)| (key.clone(), Arc::clone(port))).collect();
            ports.insert(key.clone(), Arc::clone(&port));
            ports
        });
    }
}

fn compute(
    proxy: &Proxy,
    snapshot: &Snapshot,
    (side, port): &Key,
    signals: &Signals,
) -> Result<Backends, NoRoute> {
    let unknown = || NoRoute::Unknown(format!("{}:{}", port.service, port.port));
    // A pod knows its node even if it has the zone of its cluster.
    let from = &Locality {
        node: proxy.locality.node.clone(),
        ..proxy.locality(snapshot).clone()
    };
    match side {
        Side::Import => {
            let import = snapshot.service(port.scope, &port.service).ok_or_else(unknown)?;
            let service_port = import.port(port.protocol, port.port).ok_or_else(unknown)?;
            let backends = backends::of_import(
                snapshot,
                (port.scope, import),
                service_port,
                from,
                signals,
                proxy.via,
            );
            let candidates = backends.plan.tiers.iter().flat_map(|tier| &tier.candidates);
            let own = candidates.filter(|one| one.cluster == snapshot.cluster);
            let pods = own.map(|pod| SocketAddr::new(pod.endpoint.address, pod.port));
            let namespace = &port.service.namespace;
            let plain = pods.filter(|pod| proxy.is_mtls_disabled(snapshot, namespace, *pod));
            Ok(Backends {
                plain: plain.collect(),
                ..backends
            })
        }
        Side::Export => {
            let export = snapshot.exports.get(&port.service).ok_or_else(unknown)?;
            Ok(backends::of_export(
                snapshot,
                export,
                port,
                from,
                &signals.ejected,
            ))
        }
    }
}

fn same<T>(old: Option<&Arc<T>>, new: Option<&Arc<T>>) -> bool {
    match (old, new) {
        (Some(old), Some(new)) => Arc::ptr_eq(old, new),
        (None, None) => true,
        _ => false,
    }
}

/// The properties of links that order clusters.
fn ranks(links: &Links) -> impl Iterator<Item = (&ClusterId, LinkState, Option<u128>, bool)> {
    links.iter().map(|(cluster, link)| {
        let rtt = link.rtt.map(rtt_grains);
        let is_withdrawn = link.both_lost_for.is_some_and(|lost| lost >= WITHDRAW_GRACE);
        (cluster, link.state, rtt, is_withdrawn)
    })
}
