//! Hosts outside the clusterset, which ServiceEntries describe, as HTTP requests see them.
//!
//! Applications resolve such a host themselves. Requests go to the address that was called, unless the ServiceEntry has endpoints.

pub(crate) mod hosts;
mod names;
mod tls;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::ServerName;
use tombolo_clusterset::endpoint::Protocol;
use tombolo_clusterset::snapshot::Scope;
use tombolo_clusterset::{ClusterId, ServiceKey, ServiceName};
use tombolo_traffic::external::{Address, ExternalPort};
use tombolo_traffic::model::Tls;

use self::names::Names;
use self::tls::Authorities;
use super::services::{Port, Services, unknown};
use crate::backends::{Backends, unlisted};
use crate::connect::Backend;
use crate::health::Members;
use crate::plans::PortId;
use crate::policies::Compiled;
use crate::proxy::Proxy;
use crate::route::NoRoute;

/// Most ways that are kept. When an application calls more addresses, the ones that were not used for the longest time lose their
/// connections.
const WAYS_MAX: usize = 1024;

/// How long a way is kept without requests.
const UNUSED_MAX: Duration = Duration::from_secs(300);

/// The hosts that are in use.
#[derive(Debug, Default)]
pub(crate) struct External {
    ways: Mutex<BTreeMap<Way, Used>>,
    names: Arc<Names>,
    authorities: Authorities,
}

/// A port of a host. If requests go to the address that the client called, each address has a way of its own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Way {
    host: ServiceName,
    port: u16,
    called: Option<IpAddr>,
}

#[derive(Debug)]
struct Used {
    port: Arc<Port>,
    /// What the port was made from, besides the policies.
    from: Sources,
    last: Instant,
}

/// Where the requests to a host go.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Sources {
    /// Each address with the number of its endpoint in the ServiceEntry.
    addresses: Vec<(SocketAddr, usize)>,
    ejected: Option<Arc<Members>>,
    /// Names whose addresses are not known yet.
    unresolved: Vec<Arc<str>>,
}

/// A host whose addresses must be resolved before a request can be sent.
#[derive(Debug)]
pub(crate) struct Unresolved {
    id: PortId,
    called: Option<SocketAddr>,
    names: Vec<Arc<str>>,
}

impl Services {
    /// The port `id` of a host. `called` is the address that the client called for it.
    pub(super) fn external_port(
        &self,
        proxy: &Proxy,
        id: &PortId,
        called: Option<SocketAddr>,
    ) -> Result<Arc<Port>, NoRoute> {
        let snapshot = proxy.snapshots.current().ok_or(NoRoute::NoSnapshot)?;
        let compiled = self.compiled(&snapshot);
        let found = compiled
            .policies
            .externals()
            .find(id.service.name.as_str(), id.port);
        let (entry, service) = found.ok_or_else(|| NoRoute::UnknownHost(id.service.name.to_string()))?;
        let (now, follows_client) = (proxy.now(), entry.endpoints.is_empty() && called.is_some());
        let way = Way {
            host: service.name.clone(),
            port: id.port,
            called: called.map(|called| called.ip()).filter(|_| follows_client),
        };
        let own_id = id_of(entry.service.clone(), id.port);
        let mut from = self.external.sources(proxy, entry, &service.name, called);
        from.ejected = proxy.health.ejected_of(&own_id);
        let mut ways = self.external.ways.lock();
        if let Some(used) = ways.get_mut(&way) {
            used.last = now;
            if used.from == from && used.port.is_from(&compiled) {
                return Ok(Arc::clone(&used.port));
            }
        }
        let backends = from.backends(proxy.cluster(), entry);
        if !follows_client {
            let members = backends.plan.tiers.iter().flat_map(|tier| &tier.candidates);
            let members = members.map(|one| (one.cluster.clone(), one.endpoint.address, one.port));
            proxy.health.follow(&own_id, members.collect());
        }
        let old = ways.get(&way).map(|used| used.port.as_ref());
        let policies_of = id_of(service, id.port);
        let mut port = with_policies(&policies_of, &Arc::new(backends), &compiled, old, now)?;
        // Limits hold for the host, not for each of its addresses.
        let mut others = ways.values().map(|used| &used.port);
        if let Some(other) = others.find(|other| other.id == own_id) {
            port.counts = Arc::clone(&other.counts);
        }
        port.unresolved = (!from.unresolved.is_empty()).then(|| {
            Box::new(Unresolved {
                id: id.clone(),
                called,
                names: from.unresolved.clone(),
            })
        });
        port.id = own_id;
        let port = Arc::new(port);
        keep(
            &mut ways,
            way,
            Used {
                port: Arc::clone(&port),
                from,
                last: now,
            },
        );
        Ok(port)
    }

    /// The host of a request to `authority` at the address `to`, as metrics name it, and its port. None if no ServiceEntry describes it.
    pub(super) fn host(
        &self,
        proxy: &Proxy,
        authority: &str,
        to: SocketAddr,
    ) -> Option<(ServiceKey, PortId)> {
        let snapshot = proxy.snapshots.current()?;
        let compiled = self.compiled(&snapshot);
        let (entry, service) = compiled.policies.externals().called(authority, to)?;
        Some((entry.service.clone(), id_of(service, to.port())))
    }

    /// The address `to` for requests to a host that no ServiceEntry describes. No policy applies.
    pub(super) fn stranger(&self, proxy: &Proxy, to: SocketAddr) -> Arc<Port> {
        let id = unknown(to.port());
        let way = Way {
            host: id.service.name.clone(),
            port: to.port(),
            called: Some(to.ip()),
        };
        let now = proxy.now();
        let mut ways = self.external.ways.lock();
        if let Some(used) = ways.get_mut(&way) {
            used.last = now;
            return Arc::clone(&used.port);
        }
        let from = Sources {
            addresses: vec![(to, 0)],
            ejected: None,
            unresolved: Vec::new(),
        };
        let backends = unlisted(proxy.cluster(), [(to, BTreeMap::new())], &Members::new());
        let port = Arc::new(Port::without_policies(Arc::new(backends), id, now));
        keep(
            &mut ways,
            way,
            Used {
                port: Arc::clone(&port),
                from,
                last: now,
            },
        );
        port
    }

    /// The port after its addresses were resolved.
    pub(super) async fn resolved(&self, proxy: &Proxy, port: Arc<Port>) -> Result<Arc<Port>, NoRoute> {
        let Some(unresolved) = &port.unresolved else {
            return Ok(port);
        };
        for name in &unresolved.names {
            self.external.names.learn(name, &proxy.seams.clock).await;
        }
        self.external_port(proxy, &unresolved.id, unresolved.called)
    }
}

impl External {
    fn sources(
        &self,
        proxy: &Proxy,
        entry: &ExternalPort,
        host: &ServiceName,
        called: Option<SocketAddr>,
    ) -> Sources {
        let own = match called {
            _ if !entry.endpoints.is_empty() => None,
            Some(called) => Some(Address::Ip(called.ip())),
            // The rule of another host sends the request here, so the client has not resolved this one.
            None => (!host.as_str().starts_with("*.")).then(|| Address::Name(host.as_str().into())),
        };
        let own = own.iter().map(|address| (address, entry.target_port));
        let endpoints = entry
            .endpoints
            .iter()
            .map(|endpoint| (&endpoint.address, endpoint.port));
        let (mut addresses, mut unresolved) = (Vec::new(), Vec::new());
        for (at, (address, port)) in own.chain(endpoints).enumerate() {
            match address {
                Address::Ip(ip) => addresses.push((SocketAddr::new(*ip, port), at)),
                Address::Name(name) => match self.names.get(name, &proxy.seams.clock) {
                    Some(found) => addresses.extend(found.iter().map(|ip| (SocketAddr::new(*ip, port), at))),
                    None => unresolved.push(Arc::clone(name)),
                },
            }
        }
        Sources {
            addresses,
            ejected: None,
            unresolved,
        }
    }

    /// Encrypts a new connection to a server that must prove `name`.
    pub(super) async fn encrypt(
        &self,
        backend: Backend,
        name: &ServerName<'static>,
        http2: bool,
    ) -> std::io::Result<Backend> {
        let Backend::Connection { stream, own } = backend else {
            return Err(std::io::ErrorKind::Unsupported.into());
        };
        let stream = self.authorities.connect(stream, name.clone(), http2).await?;
        Ok(Backend::Connection { stream, own })
    }

    /// Closes connections that have waited too long, and forgets what is not used any more.
    pub(super) fn sweep(&self, proxy: &Proxy) {
        let now = proxy.now();
        let is_old = |last: Instant| now.saturating_duration_since(last) > UNUSED_MAX;
        let mut ways = self.ways.lock();
        let old: Vec<_> = ways.extract_if(.., |_, used| is_old(used.last)).collect();
        let left: Vec<Arc<Port>> = ways.values().map(|used| Arc::clone(&used.port)).collect();
        drop(ways);
        for (_, Used { port, .. }) in old {
            if !left.iter().any(|other| other.id == port.id) {
                proxy.health.follow(&port.id, Members::new());
            }
        }
        for port in left {
            port.sweep(now);
        }
        self.names.sweep(is_old);
    }
}

impl Sources {
    fn backends(&self, cluster: ClusterId, entry: &ExternalPort) -> Backends {
        let endpoints = self.addresses.iter().map(|(address, at)| {
            let labels = entry.endpoints.get(*at).map(|endpoint| endpoint.labels.clone());
            (*address, labels.unwrap_or_default())
        });
        let nobody = Members::new();
        unlisted(cluster, endpoints, self.ejected.as_deref().unwrap_or(&nobody))
    }
}

/// A port of a host with the policies for it. `old` is what it replaces.
fn with_policies(
    id: &PortId,
    backends: &Arc<Backends>,
    compiled: &Arc<Compiled>,
    old: Option<&Port>,
    now: Instant,
) -> Result<Port, NoRoute> {
    let new = |old| Port::new(id, None, Arc::clone(backends), Arc::clone(compiled), old, now);
    let mut port = new(old);
    let tls = port.settings.policy.tls.as_ref();
    let tls = tls.map(|tls| server_name(tls, &id.service)).transpose()?;
    if old.is_some_and(|old| old.tls != tls) {
        // Connections without TLS, or for another name, must not be used any more.
        port = new(None);
    }
    port.tls = tls;
    Ok(port)
}

fn keep(ways: &mut BTreeMap<Way, Used>, way: Way, used: Used) {
    if ways.len() >= WAYS_MAX && !ways.contains_key(&way) {
        let oldest = ways.iter().min_by_key(|(_, used)| used.last);
        if let Some(oldest) = oldest.map(|(way, _)| way.clone()) {
            ways.remove(&oldest);
        }
    }
    ways.insert(way, used);
}

/// The id of a host's port.
fn id_of(service: ServiceKey, port: u16) -> PortId {
    PortId {
        scope: Scope::Cluster,
        service,
        protocol: Protocol::Tcp,
        port,
    }
}

fn server_name(tls: &Tls, host: &ServiceKey) -> Result<ServerName<'static>, NoRoute> {
    let name = tls.name.as_deref().unwrap_or(host.name.as_str());
    ServerName::try_from(name.to_owned()).map_err(|_| NoRoute::NoServerName(name.to_owned()))
}
