//! Hosts outside the clusterset, which ServiceEntries describe, as HTTP requests see them.
//!
//! Requests go to the address that was called, to the addresses of the host, or to the endpoints of its
//! ServiceEntry. If the entry names an egress gateway, the pods of that gateway are the endpoints.

mod fallback;
mod first_calls;
mod names;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::rustls::pki_types::ServerName;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_clusterset::{ClusterId, ServiceKey, ServiceName};
use tombolo_daemon::seam::clock::Clock;
use tombolo_traffic::egress::Address;
use tombolo_traffic::external::ExternalPort;
use tombolo_traffic::model::HostTrust;
use tombolo_traffic_api::Policies;

use self::first_calls::FirstCalls;
use self::names::Names;
use super::backends::{Backends, unlisted};
use super::health::{Health, Members};
use super::port::{Lookup, Port};
use super::route::{Fallback, NoRoute, Peer};
use super::{Upstream, egress_gateway};
use crate::callee::PortId;
use crate::policies::PolicySet;

/// Maximum number of ports that are kept. When an application calls more addresses, the ones that were not
/// used for the longest time lose their connections.
const PORTS_MAX: usize = 1024;

/// How long a port is kept without requests.
const UNUSED_MAX: Duration = Duration::from_secs(300);

/// Maximum number of calls whose count waits for the resolver.
const AUDITS_MAX: usize = 1024;

/// The hosts that are in use.
#[derive(Debug)]
pub(crate) struct External {
    ports: Mutex<BTreeMap<Key, Entry>>,
    names: Arc<Names>,
    /// The names of unlisted calls. They have limits of their own, so that counting delays no call.
    audited_names: Arc<Names>,
    audits: Arc<Semaphore>,
    first_calls: Mutex<FirstCalls>,
}

/// A port of a host. If requests go to the address that the client called, each address has an entry of its
/// own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    host: ServiceName,
    port: u16,
    called: Option<IpAddr>,
}

#[derive(Debug)]
struct Entry {
    port: Arc<Port>,
    /// What the port was made from. None for an address without a ServiceEntry.
    from: Option<(Sources, Arc<PolicySet>)>,
    last: Instant,
}

/// Where the requests to a host go.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Sources {
    /// Each address with the number of its endpoint in the ServiceEntry.
    addresses: Vec<(SocketAddr, Option<usize>)>,
    ejected: Option<Arc<Members>>,
    /// Names whose addresses are not known yet.
    unresolved: Vec<Arc<str>>,
    /// The servers whose other addresses are tried if these fail.
    fallback: Vec<(Address, u16)>,
}

impl Upstream {
    /// The port `id` of a host. `called` is the address that the client called for it.
    pub(crate) fn external_port(
        &self,
        compiled: &Arc<PolicySet>,
        id: &PortId,
        called: Option<SocketAddr>,
    ) -> Result<Arc<Port>, NoRoute> {
        let found = compiled
            .policies
            .externals()
            .find_any(id.service.name.as_str(), id.port);
        let (entry, service) = found.ok_or_else(|| NoRoute::UnknownHost(id.service.name.to_string()))?;

        // A gateway connects only to addresses that the entry lists.
        let is_listed = |to: &SocketAddr| entry.addresses.iter().any(|network| network.contains(&to.ip()));
        let called = called.filter(|to| entry.gateway.is_none() || is_listed(to));
        let now = self.process.now();
        let follows_client = entry.endpoints.is_empty() && called.is_some();
        let key = Key {
            host: service.name.clone(),
            port: id.port,
            called: called.map(|called| called.ip()).filter(|_| follows_client),
        };

        let own_id = PortId::tcp(Scope::Cluster, entry.service.clone(), id.port);
        let mut from = match &entry.gateway {
            Some(gateway) => Sources::of_gateway(self.gateway_pods(gateway)),
            None => self.external.sources(entry, &service.name, called),
        };
        from.ejected = self.health.ejected_of(&own_id);

        let mut ports = self.external.ports.lock();
        if let Some(entry) = ports.get_mut(&key) {
            entry.last = now;
            if (entry.from.as_ref())
                .is_some_and(|(old, policies)| *old == from && Arc::ptr_eq(policies, compiled))
            {
                return Ok(Arc::clone(&entry.port));
            }
        }

        let policies_of = PortId::tcp(Scope::Cluster, service, id.port);
        let server = server_peer(&compiled.policies, &policies_of.service, id.port)?;
        let peer = first_peer(entry, &key, server)?;
        let fallback = Fallback::new(&from.fallback, peer.clone());
        let backends = from.backends(self.process.cluster.clone(), entry, peer);
        let old = ports.get(&key).map(|entry| entry.port.as_ref());
        let mut port = Port::new(
            &policies_of,
            &backends,
            Some((&compiled.policies, None)),
            old,
            now,
        );

        if !follows_client {
            self.health
                .follow(&own_id, port.all.iter().map(|one| one.member()).collect());
        }

        // Limits hold for the host, not for each of its addresses.
        let mut others = ports.values().map(|entry| &entry.port);
        if let Some(other) = others.find(|other| other.id == own_id) {
            port.counts = Arc::clone(&other.counts);
        }

        port.lookup = from.lookup(entry, id, called);
        port.id = own_id;
        port.fallback = (!fallback.names.is_empty()).then(|| Box::new(fallback));

        let from = Some((from, Arc::clone(compiled)));
        Ok(keep(&mut ports, key, port, from, now))
    }

    /// The address `to` for requests to a host that no ServiceEntry describes. No policy applies.
    pub(crate) fn unlisted_port(&self, to: SocketAddr) -> Arc<Port> {
        let id = PortId::unknown(to.port());
        let now = self.process.now();
        let key = Key {
            host: id.service.name.clone(),
            port: to.port(),
            called: Some(to.ip()),
        };

        let mut ports = self.external.ports.lock();
        if let Some(entry) = ports.get_mut(&key) {
            entry.last = now;
            return Arc::clone(&entry.port);
        }

        let cluster = self.process.cluster.clone();
        let backends = unlisted(cluster, [(to, BTreeMap::new())], &Members::new(), Peer::Anyone);

        keep(
            &mut ports,
            key,
            Port::new(&id, &backends, None, None, now),
            None,
            now,
        )
    }

    /// Notes a call to `ip`. Answers of DNS since the returned time are recent enough for it.
    pub(crate) fn first_recent_call(&self, ip: IpAddr) -> Instant {
        self.external.first_calls.lock().note(ip, self.process.now())
    }

    /// The resolver for listed hosts.
    pub(crate) fn names(&self) -> &Arc<Names> {
        &self.external.names
    }

    /// The resolver for the count of an unlisted call, which holds the permit. None if too many counts wait
    /// for it.
    pub(crate) fn audited_names(&self) -> Option<(Arc<Names>, OwnedSemaphorePermit)> {
        let permit = Arc::clone(&self.external.audits).try_acquire_owned().ok()?;
        Some((Arc::clone(&self.external.audited_names), permit))
    }

    /// The addresses of `servers`. A name gives those of one family, if possible that of `called`.
    pub(crate) async fn addresses_of_servers(
        &self,
        servers: &[(Address, u16)],
        called: Option<IpAddr>,
    ) -> Vec<SocketAddr> {
        let now = self.process.now();
        let of_server = async |(address, port): &(Address, u16)| match address {
            Address::Ip(ip) => vec![SocketAddr::new(*ip, *port)],
            Address::Name(name) => {
                let mut answer = self.names().valid(name, now).await;
                if answer.addresses.is_empty() {
                    answer = self.names().recent(name, now).await;
                }

                answer
                    .of_family(called)
                    .map(|ip| SocketAddr::new(ip, *port))
                    .collect()
            }
        };

        let mut addresses = Vec::new();
        for server in servers {
            addresses.extend(of_server(server).await);
        }
        addresses
    }

    /// The port after its addresses were resolved.
    pub(crate) async fn resolve(&self, lookup: &Lookup) -> Result<Arc<Port>, NoRoute> {
        if let Some(gateway) = &lookup.gateway {
            self.await_gateway(gateway).await?;
        }
        let now = self.process.now();
        join_all(lookup.names.iter().map(|name| self.names().valid(name, now))).await;

        let compiled = self.process.policies().ok_or(NoRoute::NoSnapshot)?;
        self.external_port(&compiled, &lookup.id, lookup.called)
    }
}

impl External {
    pub(super) fn new(clock: &Arc<dyn Clock>) -> Self {
        Self {
            ports: Mutex::default(),
            names: Names::new(clock),
            audited_names: Names::new(clock),
            first_calls: Mutex::default(),
            audits: Arc::new(Semaphore::new(AUDITS_MAX)),
        }
    }

    fn sources(&self, entry: &ExternalPort, host: &ServiceName, called: Option<SocketAddr>) -> Sources {
        let endpoints = entry.endpoints.iter();
        let mut servers: Vec<_> = endpoints.map(|one| (one.address.clone(), one.port)).collect();
        let mut fallback = servers.clone();

        if servers.is_empty() {
            let name = (!host.as_str().starts_with("*.")).then(|| entry.spelling(host));
            let called = called.map(|called| called.ip().to_canonical());
            let leads_there = |name: &Arc<str>| {
                called.is_none_or(|ip| {
                    self.names
                        .cached(name)
                        .is_some_and(|answer| answer.has_led_to(ip))
                })
            };

            let first = called.map(Address::Ip).or(name.clone().map(Address::Name));
            servers.extend(first.map(|address| (address, entry.target_port)));
            fallback.extend(
                name.filter(leads_there)
                    .map(|name| (Address::Name(name), entry.target_port)),
            );
        }

        let mut sources = Sources {
            fallback,
            ..Sources::of_gateway(Vec::new())
        };

        for (at, (address, port)) in servers.into_iter().enumerate() {
            let numbered = |ip| (SocketAddr::new(ip, port), Some(at));
            match address {
                Address::Ip(ip) => sources.addresses.push(numbered(ip)),
                Address::Name(name) => match self.names.cached(&name) {
                    Some(answer) => sources.addresses.extend(answer.of_family(None).map(numbered)),
                    None => sources.unresolved.push(name),
                },
            }
        }
        sources
    }

    /// Closes connections that have waited too long, and forgets what is not used any more.
    pub(super) fn sweep(&self, health: &Health, now: Instant) {
        let is_old = |last: Instant| now.saturating_duration_since(last) > UNUSED_MAX;
        let mut ports = self.ports.lock();
        let old: Vec<_> = ports.extract_if(.., |_, entry| is_old(entry.last)).collect();
        let left: Vec<Arc<Port>> = ports.values().map(|entry| Arc::clone(&entry.port)).collect();
        drop(ports);

        for (_, Entry { port, .. }) in old {
            if !left.iter().any(|other| other.id == port.id) {
                health.follow(&port.id, Members::new());
            }
        }

        for port in left {
            port.sweep(false, now);
        }
        self.first_calls.lock().sweep(now);
        self.names.sweep(is_old);
        self.audited_names.sweep(is_old);
    }
}

impl Sources {
    fn of_gateway(pods: Vec<SocketAddr>) -> Self {
        Self {
            addresses: pods.into_iter().map(|pod| (pod, None)).collect(),
            ejected: None,
            unresolved: Vec::new(),
            fallback: Vec::new(),
        }
    }

    /// What must be asked before the port `id` can take a request. None if all addresses are known.
    fn lookup(&self, entry: &ExternalPort, id: &PortId, called: Option<SocketAddr>) -> Option<Box<Lookup>> {
        let id = id.clone();
        let names = self.unresolved.clone();
        let gateway = entry.gateway.clone().filter(|_| self.addresses.is_empty());
        let is_incomplete = !names.is_empty() || gateway.is_some();

        is_incomplete.then(|| {
            Box::new(Lookup {
                id,
                called,
                names,
                gateway,
            })
        })
    }

    fn backends(&self, cluster: ClusterId, entry: &ExternalPort, peer: Peer) -> Backends {
        let endpoints = self.addresses.iter().map(|(address, at)| {
            let labels = at
                .and_then(|at| entry.endpoints.get(at))
                .map(|endpoint| endpoint.labels.clone());
            (*address, labels.unwrap_or_default())
        });
        let nobody = Members::new();

        unlisted(
            cluster,
            endpoints,
            self.ejected.as_deref().unwrap_or(&nobody),
            peer,
        )
    }
}

/// Who must answer at `port` of `host`. None if an egress gateway checks that.
pub(crate) fn server_peer(
    policies: &Policies,
    host: &ServiceKey,
    port: u16,
) -> Result<Option<Peer>, NoRoute> {
    let settings = policies.settings(host, port);
    let Some(tls) = &settings.policy.tls else {
        return Ok(Some(Peer::Anyone));
    };

    let name = tls.name.as_deref().unwrap_or(host.name.as_str());
    ServerName::try_from(name).map_err(|_| NoRoute::NoServerName(name.to_owned()))?;
    Ok(tls.credential.is_none().then(|| match tls.spiffe_ids.is_empty() {
        true if *tls.trust == HostTrust::default() => Peer::Host(name.into()),
        true => Peer::PrivateHost(name.into(), Arc::clone(&tls.trust)),
        false => Peer::Foreign(name.into(), Arc::clone(&tls.spiffe_ids)),
    }))
}

/// Who must answer the connections to the host of `key`: the egress gateway of `entry`, or else `server`.
fn first_peer(entry: &ExternalPort, key: &Key, server: Option<Peer>) -> Result<Peer, NoRoute> {
    let Some(gateway) = &entry.gateway else {
        // The settings refuse the requests of a Secret without a gateway. TLS stays required nevertheless.
        return Ok(server.unwrap_or_else(|| Peer::Host(key.host.as_str().into())));
    };

    let authority = match key.called.filter(|_| server.is_some()) {
        Some(ip) => SocketAddr::new(ip, key.port).to_string(),
        None => format!("{}:{}", key.host, key.port),
    };
    egress_gateway::peer(gateway, authority, None, server, false)
}

fn keep(
    ports: &mut BTreeMap<Key, Entry>,
    key: Key,
    port: Port,
    from: Option<(Sources, Arc<PolicySet>)>,
    last: Instant,
) -> Arc<Port> {
    if ports.len() >= PORTS_MAX && !ports.contains_key(&key) {
        let oldest = ports.iter().min_by_key(|(_, entry)| entry.last);
        if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
            ports.remove(&oldest);
        }
    }

    let port = Arc::new(port);
    ports.insert(
        key,
        Entry {
            port: Arc::clone(&port),
            from,
            last,
        },
    );

    port
}
