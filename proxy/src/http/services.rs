//! What requests to each service port need: routes, settings and endpoints.
//!
//! Everything is computed when the snapshot, a link, an ejection or a policy changes. A request only reads it.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_rustls::rustls::pki_types::ServerName;
use tombolo_clusterset::endpoint::Protocol;
use tombolo_clusterset::snapshot::Scope;
use tombolo_clusterset::{Namespace, ServiceKey, Snapshot};
use tombolo_traffic::budget::Spent;
use tombolo_traffic::decide::Availability;
use tombolo_traffic::model::{Backend, ServicePolicy};
use tombolo_traffic::policies::{Frontend, RouteTable, ServiceSettings};

use super::downstream::Downstream;
use super::endpoints::{Endpoints, Known};
use super::external::{External, Unresolved};
use super::pool::IDLE_MAX;
use crate::backends::Backends;
use crate::plans::{PortId, Side};
use crate::policies::{Compiled, CurrentPolicies};
use crate::proxy::Proxy;
use crate::route::NoRoute;

/// The service ports that are in use.
#[derive(Debug)]
pub(crate) struct Services {
    policies: CurrentPolicies,
    ports: ArcSwap<HashMap<PortId, Arc<Port>>>,
    /// Held while a port is computed.
    computing: Mutex<()>,
    pub(super) external: External,
    downstream: Arc<Downstream>,
}

/// A service port.
#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) id: PortId,
    pub(crate) routes: RouteTable,
    pub(crate) settings: ServiceSettings,
    /// All endpoints.
    all: Endpoints,
    /// Those of each subset.
    subsets: BTreeMap<Arc<str>, Endpoints>,
    known: Known,
    pub(crate) counts: Arc<Counts>,
    backends: Arc<Backends>,
    /// None if no policies apply.
    compiled: Option<Arc<Compiled>>,
    /// The name that endpoints must prove over TLS. None for all services of a cluster, and for hosts that are called in plain text.
    pub(super) tls: Option<ServerName<'static>>,
    /// None if all endpoints are known.
    pub(super) unresolved: Option<Box<Unresolved>>,
}

/// Counts that last as long as the port is in use.
#[derive(Debug)]
pub(crate) struct Counts {
    pub(crate) retries: Spent,
    /// Requests that run.
    pub(crate) requests: AtomicU32,
    /// Requests that wait for a connection.
    pub(crate) pending: AtomicU32,
    /// Copies of requests that run.
    pub(crate) copies: AtomicU32,
    /// Open connections.
    connections: AtomicU32,
    /// A connection was closed or is free for another request.
    pub(crate) freed: Notify,
}

/// Counts a connection while it is open.
#[derive(Debug)]
pub(crate) struct Open(Arc<Counts>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
        self.0.freed.notify_one();
    }
}

impl Counts {
    fn new(now: Instant) -> Self {
        Self {
            retries: Spent::new(now),
            requests: AtomicU32::new(0),
            pending: AtomicU32::new(0),
            copies: AtomicU32::new(0),
            connections: AtomicU32::new(0),
            freed: Notify::new(),
        }
    }

    /// Counts a new connection. None if there are `most` already.
    pub(crate) fn open(self: &Arc<Self>, most: Option<u32>) -> Option<Open> {
        let before = self.connections.fetch_add(1, Ordering::Relaxed);
        if most.is_some_and(|most| before >= most.max(1)) {
            self.connections.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        Some(Open(Arc::clone(self)))
    }
}

impl Services {
    pub(crate) fn new(caller: Namespace, labels: BTreeMap<String, String>) -> Self {
        Self {
            policies: CurrentPolicies::new(caller, labels),
            ports: ArcSwap::default(),
            computing: Mutex::new(()),
            external: External::default(),
            downstream: Arc::default(),
        }
    }

    /// This process as a client. Its own requests and the copies for mirrors share connections.
    pub(super) fn downstream(&self) -> Arc<Downstream> {
        Arc::clone(&self.downstream)
    }

    /// The namespace of the workload behind this process.
    pub(crate) fn caller(&self) -> &Namespace {
        &self.policies.caller
    }

    /// The port `id` as it is now. For a host outside the clusterset, `called` is the address that the client called.
    pub(crate) fn port(
        &self,
        proxy: &Proxy,
        id: &PortId,
        called: Option<SocketAddr>,
    ) -> Result<Arc<Port>, NoRoute> {
        if id.service.name.host().is_some() {
            return self.external_port(proxy, id, called);
        }
        let snapshot = proxy.snapshots.current().ok_or(NoRoute::NoSnapshot)?;
        let key = (Side::Import, id.clone());
        let backends = proxy.plans.backends(proxy, &snapshot, key, Default::default())?;
        let compiled = self.compiled(&snapshot);
        let current = |ports: &HashMap<PortId, Arc<Port>>| {
            let port = ports.get(id)?;
            let is_current = Arc::ptr_eq(&port.backends, &backends) && port.is_from(&compiled);
            is_current.then(|| Arc::clone(port))
        };
        if let Some(port) = current(&self.ports.load()) {
            return Ok(port);
        }
        // One request computes the port. Otherwise several would, each with its own connections and limits.
        let _computing = self.computing.lock();
        let ports = self.ports.load_full();
        if let Some(port) = current(&ports) {
            return Ok(port);
        }
        let old = ports.get(id).map(AsRef::as_ref);
        let service = snapshot.service(id.scope, &id.service);
        let named = service.and_then(|service| service.port(id.protocol, id.port));
        let port = Arc::new(Port::new(
            id,
            named.map(|port| port.name.as_str()),
            Arc::clone(&backends),
            Arc::clone(&compiled),
            old,
            proxy.now(),
        ));
        // Ports of services that are gone make room.
        let known = ports
            .iter()
            .filter(|(id, _)| snapshot.service(id.scope, &id.service).is_some());
        let mut ports: HashMap<_, _> = known.map(|(id, port)| (id.clone(), Arc::clone(port))).collect();
        ports.insert(id.clone(), Arc::clone(&port));
        self.ports.store(Arc::new(ports));
        Ok(port)
    }

    pub(crate) fn compiled(&self, snapshot: &Snapshot) -> Arc<Compiled> {
        self.policies.of(snapshot)
    }

    /// For each service port in use: its service, the requests that run, and those of them that wait for a connection.
    pub(crate) fn load(&self) -> Vec<(ServiceKey, u32, u32)> {
        let load = |port: &Arc<Port>| {
            let [running, waiting] =
                [&port.counts.requests, &port.counts.pending].map(|count| count.load(Ordering::Relaxed));
            (port.id.service.clone(), running, waiting)
        };
        self.ports.load().values().map(load).collect()
    }

    /// The port of a rule's backend. `id` and `called` are what the client called.
    pub(crate) fn backend(
        &self,
        proxy: &Proxy,
        backend: &Backend,
        (id, called): (&PortId, Option<SocketAddr>),
    ) -> Result<Arc<Port>, NoRoute> {
        let wanted = port_of(proxy, backend, id);
        let called = called.filter(|_| wanted.service.name == id.service.name);
        self.port(proxy, &wanted, called)
    }

    /// Closes connections that have waited too long.
    pub(crate) fn sweep(&self, proxy: &Proxy) {
        for port in self.ports.load().values() {
            port.sweep(proxy.now());
        }
        self.external.sweep(proxy);
    }
}

impl Port {
    /// Whether `backend`, which means this port, can take requests.
    pub(crate) fn availability(&self, backend: &Backend) -> Availability {
        match self.endpoints(backend.subset.as_deref()) {
            None => Availability::Missing,
            Some(endpoints) if self.unresolved.is_some() || endpoints.is_ready() => Availability::Ready,
            Some(_) => Availability::Down,
        }
    }

    pub(super) fn new(
        id: &PortId,
        port_name: Option<&str>,
        backends: Arc<Backends>,
        compiled: Arc<Compiled>,
        old: Option<&Self>,
        now: Instant,
    ) -> Self {
        let routes = compiled.policies.routes(Frontend {
            service: &id.service,
            scope: id.scope,
            port: id.port,
            port_name,
        });
        let settings = compiled.policies.settings(&id.service, id.port);
        let mut known = old.map(|old| old.known.clone()).unwrap_or_default();
        let all = Endpoints::new(&backends, None, &mut known);
        let subsets = settings.subsets.iter().map(|(name, subset)| {
            let endpoints = Endpoints::new(&backends, Some(&subset.subset), &mut known);
            (Arc::clone(name), endpoints)
        });
        let subsets = subsets.collect();
        // Endpoints that are gone lose their connections.
        let known = all
            .iter()
            .map(|one| (one.attempt.clone(), Arc::clone(one)))
            .collect();
        let counts = old.map(|old| Arc::clone(&old.counts));
        let counts = counts.unwrap_or_else(|| Arc::new(Counts::new(now)));
        Self {
            id: id.clone(),
            routes,
            settings,
            all,
            subsets,
            known,
            counts,
            backends,
            compiled: Some(compiled),
            tls: None,
            unresolved: None,
        }
    }

    /// A port to which no policies apply, such as that of the application behind this process: its callers have applied them.
    pub(crate) fn without_policies(backends: Arc<Backends>, id: PortId, now: Instant) -> Self {
        let mut known = Known::new();
        Self {
            id,
            routes: RouteTable::default(),
            settings: ServiceSettings::default(),
            all: Endpoints::new(&backends, None, &mut known),
            subsets: BTreeMap::new(),
            known,
            counts: Arc::new(Counts::new(now)),
            backends,
            compiled: None,
            tls: None,
            unresolved: None,
        }
    }

    /// Whether the port was computed from these policies.
    pub(super) fn is_from(&self, compiled: &Arc<Compiled>) -> bool {
        let own = self.compiled.as_ref();
        own.is_some_and(|own| Arc::ptr_eq(own, compiled))
    }

    /// Closes connections that have waited too long.
    pub(super) fn sweep(&self, now: Instant) {
        let idle = self.settings.policy.timeouts.idle.filter(|idle| !idle.is_zero());
        for endpoint in self.known.values() {
            endpoint.pool.sweep(idle.unwrap_or(IDLE_MAX), now);
        }
    }

    /// The endpoints of a subset. None if there is no such subset.
    pub(crate) fn endpoints(&self, subset: Option<&str>) -> Option<&Endpoints> {
        match subset {
            None => Some(&self.all),
            Some(name) => self.subsets.get(name),
        }
    }

    pub(crate) fn policy(&self, subset: Option<&str>) -> &Arc<ServicePolicy> {
        let of_subset = subset.and_then(|name| self.settings.subsets.get(name));
        of_subset.map_or(&self.settings.policy, |subset| &subset.policy)
    }

    /// Whether the service has `sessionAffinity: ClientIP`.
    pub(crate) fn is_sticky(&self) -> bool {
        self.backends.sticky
    }
}

/// Stands for the service of a destination without one.
#[expect(clippy::expect_used, reason = "the text is a valid name")]
pub(super) static UNKNOWN: LazyLock<ServiceKey> =
    LazyLock::new(|| ServiceKey::parse("default/unknown").expect("a valid name"));

/// The port of a destination without a known service.
pub(super) fn unknown(port: u16) -> PortId {
    PortId {
        scope: Scope::Cluster,
        service: UNKNOWN.clone(),
        protocol: Protocol::Tcp,
        port,
    }
}

/// The port that a backend of a rule means. `called` is the port that the client called.
pub(crate) fn port_of(proxy: &Proxy, backend: &Backend, called: &PortId) -> PortId {
    // `*.payments.example` means the host that was called.
    let domain = backend.service.name.as_str().strip_prefix('*');
    if domain.is_some_and(|domain| called.service.name.as_str().ends_with(domain)) {
        return PortId {
            port: backend.port.unwrap_or(called.port),
            ..called.clone()
        };
    }
    let snapshot = proxy.snapshots.current();
    let exists = |scope| {
        snapshot
            .as_ref()
            .is_some_and(|snapshot| snapshot.service(scope, &backend.service).is_some())
    };
    PortId {
        scope: backend.scope(called.scope, exists),
        service: backend.service.clone(),
        protocol: called.protocol,
        port: backend.port.unwrap_or(called.port),
    }
}
