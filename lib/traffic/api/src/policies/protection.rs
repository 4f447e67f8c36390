//! Whether the rules of a VirtualService give requests TLS or a gateway that they would not have without it.

use tombolo_clusterset::ServiceKey;
use tombolo_traffic::model::Backend;
use tombolo_traffic::routes::{Entry, Frontend};

use super::Policies;
use crate::kinds::substitute::{UNREADABLE_HOST, UNREADABLE_PORT};

impl Policies {
    /// Whether one of `entries` may do so for the requests to `called`.
    pub(super) fn would_protect(&self, entries: &[Entry], called: Frontend<'_>) -> bool {
        entries
            .iter()
            .filter(|entry| entry.port.is_none_or(|port| port == called.port))
            .flat_map(|entry| entry.rule.action.backends())
            .any(|backend| self.protects(backend, called))
    }

    fn protects(&self, backend: &Backend, called: Frontend<'_>) -> bool {
        let name = backend.service.name.as_str();
        // A Service that takes the requests to an outside host is a gateway for them.
        if name == UNREADABLE_HOST || backend.service.name.host().is_none() {
            return called.service.name.host().is_some();
        }

        // `*.payments.example` means the host that was called.
        let service = match name.strip_prefix('*') {
            Some(domain) if called.service.name.as_str().ends_with(domain) => called.service,
            _ => &backend.service,
        };

        match backend.port.unwrap_or(called.port) {
            UNREADABLE_PORT => self
                .externals
                .ports_of(&service.name)
                .any(|port| self.has_tls_or_gateway(service, port)),
            port if port == called.port
                && service.name == called.service.name
                && backend.subset.is_none() =>
            {
                false
            }
            port => self.has_tls_or_gateway(service, port),
        }
    }

    fn has_tls_or_gateway(&self, host: &ServiceKey, port: u16) -> bool {
        let Some((entry, host)) = self.externals.find_any(host.name.as_str(), port) else {
            return false;
        };

        let settings = self.settings(&host, port);
        let of_subsets = settings.subsets.values().map(|subset| &subset.policy);
        let mut policies = of_subsets.chain([&settings.policy]);
        entry.gateway.is_some() || policies.any(|policy| policy.tls.is_some() || policy.refusal.is_some())
    }
}
