//! Requests to the application behind this sidecar.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use tombolo_clusterset::endpoint::Readiness;
use tombolo_clusterset::snapshot::{LocalExport, Scope, SharedMap};
use tombolo_clusterset::{Import, ServiceKey, Snapshot};
use tombolo_traffic::access::Rules;
use tombolo_traffic::mtls::{MtlsMode, Workload};
use tombolo_traffic::token::Tokens;

use super::answer::{self, LocalAnswer};
use super::message::RequestHead;
use super::rate::Limiter;
use super::services::{Port, unknown};
use crate::backends::unlisted;
use crate::detect::{Declared, declared};
use crate::health::Members;
use crate::identify::Caller;
use crate::plans::PortId;
use crate::policies::Compiled;
use crate::proxy::Proxy;

/// An application as requests see it.
#[derive(Debug)]
pub struct Inbound {
    /// Where callers connect. EndpointSlices contain this address.
    listen: SocketAddr,
    target: SocketAddr,
    port: OnceLock<Arc<Port>>,
    terms: ArcSwapOption<Terms>,
}

/// What the policies say about the application, and what that was made from.
#[derive(Debug)]
pub(crate) struct Terms {
    exports: SharedMap<ServiceKey, LocalExport>,
    services: SharedMap<ServiceKey, Import>,
    compiled: Arc<Compiled>,
    /// The service port that the application serves.
    service: Option<PortId>,
    limiters: Vec<Arc<Limiter>>,
    /// Whether the port is declared as HTTP, or has a rate limit that a request must not avoid by an unusual form.
    pub(crate) expects_http: bool,
    /// Whether a policy requires mTLS.
    pub(crate) is_strict: bool,
    /// Who may call.
    pub(crate) access: Rules,
    /// The tokens that requests may have.
    pub(crate) tokens: Tokens,
}

impl Terms {
    /// The service that the application belongs to.
    pub(crate) fn service(&self) -> Option<ServiceKey> {
        self.service.as_ref().map(|id| id.service.clone())
    }

    /// Whether a policy decides about single requests.
    pub(crate) fn checks_requests(&self) -> bool {
        !self.access.is_empty() || !self.limiters.is_empty()
    }

    /// Counts a request against the limits of the service.
    pub(crate) fn admit(
        &self,
        proxy: &Proxy,
        head: &RequestHead,
        caller: &Caller,
        address: IpAddr,
    ) -> Result<(), Box<LocalAnswer>> {
        if self.limiters.is_empty() {
            return Ok(());
        }
        let address = address.to_string();
        let name = caller.name().unwrap_or(&address);
        for limiter in &self.limiters {
            if let Err(wait) = limiter.admit(head, name, &address, proxy.now()) {
                let mut answer = answer::error(head, 429, "the rate limit of the service is reached");
                let seconds = wait.as_secs_f64().ceil();
                answer.head.headers.set("retry-after", format!("{seconds}"));
                return Err(answer.into());
            }
        }
        Ok(())
    }
}

impl Inbound {
    /// An application that listens at `target`. Callers connect to `listen`.
    #[must_use]
    pub fn new(listen: SocketAddr, target: SocketAddr) -> Self {
        Self {
            listen,
            target,
            port: OnceLock::new(),
            terms: ArcSwapOption::empty(),
        }
    }

    /// The application as the only endpoint of a service port.
    pub(crate) fn port(&self, proxy: &Proxy) -> Arc<Port> {
        let new = || {
            let backends = unlisted(proxy.cluster(), [(self.target, BTreeMap::new())], &Members::new());
            Arc::new(Port::without_policies(
                Arc::new(backends),
                unknown(self.listen.port()),
                proxy.now(),
            ))
        };
        Arc::clone(self.port.get_or_init(new))
    }

    /// The service port that the application serves. An application without a service has the name of its address.
    pub(crate) fn id(&self, proxy: &Proxy) -> PortId {
        let known = self.service(proxy);
        known.unwrap_or_else(|| unknown(self.listen.port()))
    }

    /// The service port that the application serves, if there is one.
    pub(crate) fn service(&self, proxy: &Proxy) -> Option<PortId> {
        self.terms(proxy)?.service.clone()
    }

    /// The address at which callers connect.
    pub(crate) fn listen(&self) -> SocketAddr {
        self.listen
    }

    /// What the policies say now. None: they are not known yet.
    pub(crate) fn terms(&self, proxy: &Proxy) -> Option<Arc<Terms>> {
        let (services, snapshot) = (proxy.services.as_ref()?, proxy.snapshots.current()?);
        let compiled = services.compiled(&snapshot);
        let old = self.terms.load_full();
        if let Some(old) = &old
            && old.exports.ptr_eq(&snapshot.exports)
            && old.services.ptr_eq(&snapshot.services)
            && Arc::ptr_eq(&old.compiled, &compiled)
        {
            return Some(Arc::clone(old));
        }
        let found = service_at(&snapshot, self.listen);
        let limiters = found.iter().flat_map(|(id, _, endpoints)| {
            let policy = compiled.policies.settings(&id.service, id.port).policy;
            let limits = policy.rate_limits.clone().into_iter();
            limits
                .map(|limit| Limiter::new(limit, *endpoints))
                .collect::<Vec<_>>()
        });
        let keep = |new: Limiter| {
            let old = old.iter().flat_map(|old| &old.limiters);
            old.into_iter()
                .find(|old| old.is(&new))
                .cloned()
                .unwrap_or_else(|| Arc::new(new))
        };
        let workload = Workload::at(&snapshot, services.caller(), self.listen);
        let limiters: Vec<_> = limiters.map(keep).collect();
        let terms = Arc::new(Terms {
            expects_http: found.as_ref().is_some_and(|(_, declared, _)| match declared {
                Declared::Http => true,
                Declared::Unknown => !limiters.is_empty(),
                Declared::Other => false,
            }),
            is_strict: compiled.policies.mtls(&workload).0 == MtlsMode::Strict,
            access: compiled.policies.access(&workload),
            tokens: compiled.policies.tokens(&workload),
            limiters,
            service: found.map(|(id, ..)| id),
            exports: snapshot.exports.clone(),
            services: snapshot.services.clone(),
            compiled,
        });
        // If another request was faster, its limiters have begun to count and must stay.
        let found = self.terms.compare_and_swap(&old, Some(Arc::clone(&terms)));
        match found.as_ref().map(Arc::as_ptr) == old.as_ref().map(Arc::as_ptr) {
            true => Some(terms),
            false => self.terms(proxy),
        }
    }
}

/// The service port with an endpoint at `address`, its protocol, and how many ready endpoints it has. The endpoint need not be ready.
/// Exported services come first, because callers from all clusters know them.
fn service_at(snapshot: &Snapshot, address: SocketAddr) -> Option<(PortId, Declared, usize)> {
    let exports = snapshot.exports.values();
    let exports = exports.map(|export| (Scope::Clusterset, &export.key, &export.spec.ports, &export.slices));
    let services = snapshot.services.values().filter_map(|service| {
        let own = service.clusters.get(&snapshot.cluster)?;
        Some((Scope::Cluster, &service.key, &own.ports, &own.slices))
    });
    exports
        .chain(services)
        .find_map(|(scope, service, ports, slices)| {
            ports.iter().find_map(|port| {
                let serving = slices
                    .iter()
                    .filter_map(|slice| Some((slice, slice.port(&port.name, port.protocol)?)));
                let endpoints = serving.flat_map(|(slice, number)| {
                    let endpoints = slice.endpoints.iter();
                    endpoints
                        .map(move |endpoint| (SocketAddr::new(endpoint.address, number), endpoint.readiness))
                });
                let ready = endpoints
                    .clone()
                    .filter(|(_, readiness)| *readiness == Readiness::Ready);
                let id = PortId {
                    scope,
                    service: service.clone(),
                    protocol: port.protocol,
                    port: port.port,
                };
                let serves = endpoints.clone().any(|(endpoint, _)| endpoint == address);
                serves.then(|| (id, declared(port), ready.count()))
            })
        })
}

#[cfg(test)]
mod tests {
    use tombolo_test_support::fixtures::{key, snapshot};

    use super::*;

    #[test]
    fn a_pod_belongs_to_its_service_before_it_is_ready() {
        let (mut snapshot, name) = (snapshot(), key("shop/checkout"));
        let mut export = LocalExport::clone(&snapshot.exports[&name]);
        let slice = &mut export.slices[0];
        slice.endpoints[0].readiness = Readiness::NotReady;
        let address = SocketAddr::new(slice.endpoints[0].address, slice.ports[0].port);
        let others = slice.endpoints.len() - 1;
        snapshot.exports.insert(name.clone(), export.into());
        let (id, _, ready) = service_at(&snapshot, address).unwrap();
        assert_eq!((id.service, ready), (name, others));
    }
}
