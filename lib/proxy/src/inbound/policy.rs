//! What the policies say about the application.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tombolo_clusterset::model::app_protocol::{AppProtocol, app_protocol};
use tombolo_clusterset::model::endpoint::{Protocol, Readiness};
use tombolo_clusterset::model::snapshot::{LocalExport, Scope, SharedMap};
use tombolo_clusterset::{Import, ServiceKey, Snapshot};
use tombolo_traffic::access::Rules;
use tombolo_traffic::mtls::{MtlsMode, Workload};
use tombolo_traffic::token::Tokens;

use super::Application;
use super::grant::Grant;
use crate::admission::forgeries;
use crate::admission::rate::{self, Limiter, Sender};
use crate::callee::PortId;
use crate::codec::message::RequestHead;
use crate::http::answer::LocalResponse;
use crate::policies::PolicySet;
use crate::process::Process;

/// The policy of the newest snapshot.
#[derive(Debug, Default)]
pub(super) struct PolicyCache(ArcSwapOption<InboundPolicy>);

/// What the policies say about the application, and what that was made from.
#[derive(Debug)]
pub(super) struct InboundPolicy {
    exports: SharedMap<ServiceKey, LocalExport>,
    services: SharedMap<ServiceKey, Import>,
    pub(super) compiled: Arc<PolicySet>,
    /// The service port that the application serves.
    pub(super) service: Option<PortId>,
    /// The exported port whose cap holds for the calls of other clusters.
    pub(super) capped: Option<CappedPort>,
    limiters: Vec<Arc<Limiter>>,
    /// Whether the port is declared as HTTP, or has a rate limit that a request must not avoid by an unusual
    /// form.
    pub(super) expects_http: bool,
    /// Whether callers need mTLS.
    pub(super) is_strict: bool,
    /// Whether callers of other clusters need mTLS from pod to pod.
    pub(super) is_end_to_end: bool,
    /// The other clusters that may call.
    pub(super) grant: Grant,
    /// Whether clients of other trust domains may call, so that all TLS at this port is for the sidecar.
    pub(super) ends_all_tls: bool,
    /// Who may call.
    pub(super) access: Rules,
    /// The tokens that requests may have.
    pub(super) tokens: Tokens,
}

/// An exported port with a cap.
#[derive(Debug)]
pub(super) struct CappedPort {
    pub(super) id: PortId,
    /// Whether the port is declared as HTTP. The gateways count the connections to all other ports.
    pub(super) is_http: bool,
}

impl InboundPolicy {
    /// Whether tokens, authorizers or rules are checked, or tried out.
    pub(super) fn restricts_callers(&self) -> bool {
        self.compiled.policies.has_access_rules() || !self.tokens.is_empty()
    }

    /// Whether a policy decides about single requests.
    pub(super) fn checks_requests(&self) -> bool {
        !self.access.is_empty() || self.has_rate_limits()
    }

    pub(super) fn has_rate_limits(&self) -> bool {
        !self.limiters.is_empty()
    }

    /// Removes the headers of authorizers from a request about which none is asked.
    pub(super) fn remove_forgeries(&self, head: &mut RequestHead) {
        forgeries::remove_all(&self.access, head);
    }

    /// Counts a request against the limits of the service.
    pub(super) fn limit_rate(
        &self,
        head: &RequestHead,
        name: Option<&str>,
        address: IpAddr,
        process: &Process,
    ) -> Result<(), Box<LocalResponse>> {
        if self.limiters.is_empty() {
            return Ok(());
        }

        rate::count(&self.limiters, head, sender(name, address), process.now())
    }

    /// Counts a connection as one request. Returns whether the limits of the service allow it.
    pub(super) fn allows_connection(&self, sender: Sender<'_>, process: &Process) -> bool {
        rate::admit(&self.limiters, None, sender, process.now()).is_ok()
    }
}

/// The pods of a node share an IPv6 network, so each address counts alone.
pub(super) fn sender(name: Option<&str>, address: IpAddr) -> Sender<'_> {
    Sender {
        name,
        address,
        source: address,
    }
}

impl PolicyCache {
    /// None: the policies are not known yet.
    pub(super) fn current(&self, process: &Process, application: &Application) -> Option<Arc<InboundPolicy>> {
        let snapshot = process.snapshots.current()?;
        let compiled = process.compiler.of(&snapshot);
        let old = self.0.load_full();
        if let Some(old) = &old
            && old.exports.ptr_eq(&snapshot.exports)
            && old.services.ptr_eq(&snapshot.services)
            && Arc::ptr_eq(&old.compiled, &compiled)
        {
            return Some(Arc::clone(old));
        }

        // A request does not say which service it has called, so the limits of all of them apply.
        let served = services_at(&snapshot, application.listen);
        let limiters = served.iter().flat_map(|port| {
            let policy = compiled.policies.settings(&port.id.service, port.id.port).policy;
            let limits = policy.rate_limits.clone().into_iter();
            limits.map(|limit| Limiter::new(limit, port.ready))
        });

        let workload = Workload::at(&snapshot, compiled.policies.caller(), application.listen);
        let workload = compiled.policies.with_own_labels(workload);
        let limiters = rate::continued(limiters, old.as_ref().map_or(&[], |old| &old.limiters));
        let access = compiled.policies.access(&workload);
        let (mode, _) = compiled.policies.mtls(&workload);
        let policy = Arc::new(InboundPolicy {
            expects_http: served.first().is_some_and(|port| match port.protocol {
                AppProtocol::Http => true,
                AppProtocol::Unknown => !limiters.is_empty(),
                AppProtocol::Other => false,
            }),
            is_strict: application.is_strict || mode.requires_mtls(),
            is_end_to_end: mode == MtlsMode::EndToEnd,
            grant: Grant::at(&snapshot, application.listen),
            ends_all_tls: access.invite_foreign_ids(workload.port),
            access,
            tokens: compiled.policies.tokens(&workload),
            limiters,
            capped: capped_at(&snapshot, application.listen),
            service: served.first().map(|port| port.id.clone()),
            exports: snapshot.exports.clone(),
            services: snapshot.services.clone(),
            compiled,
        });

        // If another request was faster, its limiters have begun to count and must stay.
        let found = self.0.compare_and_swap(&old, Some(Arc::clone(&policy)));
        if found.as_ref().map(Arc::as_ptr) == old.as_ref().map(Arc::as_ptr) {
            Some(policy)
        } else {
            self.current(process, application)
        }
    }
}

/// A service port that the application serves.
struct ServedPort {
    id: PortId,
    protocol: AppProtocol,
    /// The number of its ready pods.
    ready: usize,
}

/// The TCP service ports with an endpoint at `address`. The endpoint need not be ready. Exported services come
/// first, because callers from all clusters know them.
fn services_at(snapshot: &Snapshot, address: SocketAddr) -> Vec<ServedPort> {
    let exports = snapshot.exports.values();
    let exports = exports.map(|export| (Scope::Clusterset, &export.key, &export.spec.ports, &export.slices));
    let services = snapshot.services.values().filter_map(|service| {
        let own = service.clusters.get(&snapshot.cluster)?;
        Some((Scope::Cluster, &service.key, &own.ports, &own.slices))
    });

    let mut served = Vec::new();
    for (scope, service, ports, slices) in exports.chain(services) {
        for port in ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
            let endpoints = || slices.iter().flat_map(|slice| port.endpoints_in(slice));
            if !endpoints().any(|(one, number)| SocketAddr::new(one.address, number) == address) {
                continue;
            }

            let id = PortId {
                scope,
                service: service.clone(),
                protocol: port.protocol,
                port: port.port,
            };
            // A pod can have an address of each family, and be in two slices for a moment.
            let ready: BTreeSet<SocketAddr> = endpoints()
                .filter(|(one, _)| {
                    one.readiness == Readiness::Ready && one.address.is_ipv4() == address.is_ipv4()
                })
                .map(|(one, number)| SocketAddr::new(one.address, number))
                .collect();

            served.push(ServedPort {
                id,
                protocol: app_protocol(port),
                ready: ready.len(),
            });
        }
    }

    served
}

/// The exported port with an endpoint at `address` and a cap. Of several, it is the one with the lowest cap.
fn capped_at(snapshot: &Snapshot, address: SocketAddr) -> Option<CappedPort> {
    let exports = snapshot.exports.values();
    let capped = exports.filter_map(|export| Some((export, export.remote_calls.cap_per_pod()?)));
    let served = capped.filter_map(|(export, cap)| {
        let port = export.spec.ports.iter().find(|port| {
            let mut endpoints = export.slices.iter().flat_map(|slice| port.endpoints_in(slice));
            port.protocol == Protocol::Tcp
                && endpoints.any(|(one, number)| SocketAddr::new(one.address, number) == address)
        })?;
        Some((export, port, cap))
    });

    let (export, port, _) = served.min_by(|(.., one), (.., other)| one.total_cmp(other))?;
    Some(CappedPort {
        id: PortId::tcp(Scope::Clusterset, export.key.clone(), port.port),
        is_http: app_protocol(port) == AppProtocol::Http,
    })
}

#[cfg(test)]
mod tests {
    use tombolo_test_support::fixtures::{key, snapshot};

    use super::*;

    #[test]
    fn a_pod_belongs_to_its_service_before_it_is_ready() {
        let mut snapshot = snapshot();
        let name = key("shop/checkout");
        let mut export = LocalExport::clone(&snapshot.exports[&name]);
        let slice = &mut export.slices[0];
        slice.endpoints[0].readiness = Readiness::NotReady;
        let address = SocketAddr::new(slice.endpoints[0].address, slice.ports[0].port);
        let others = slice.endpoints.len() - 1;
        snapshot.exports.insert(name.clone(), export.into());
        let port = services_at(&snapshot, address).remove(0);
        assert_eq!((port.id.service, port.ready), (name, others));
    }
}
