//! Which routes count for the connections without HTTP to a service port.

use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::{ServiceKey, ServicePort};
use tombolo_traffic::connection::{ConnectionRoutes, carries_tls};

use super::Policies;

impl Policies {
    /// The routes of a service port. As in Istio, the rules of all VirtualServices count, the oldest object first. Those of the
    /// caller's namespace come before the others.
    #[must_use]
    pub fn connection_routes(&self, service: &ServiceKey, port: &ServicePort) -> ConnectionRoutes {
        let concerned = self.routes.of(service).filter(|(_, routes)| {
            port.protocol == Protocol::Tcp
                && !routes.connections.is_empty()
                && routes.callers.are_in(&self.caller)
                && routes
                    .parents
                    .iter()
                    .any(|parent| parent.host.covers(service).is_some())
        });
        let mut concerned: Vec<_> = concerned.collect();
        concerned.sort_by_key(|(origin, routes)| {
            (
                origin.name.namespace != self.caller,
                routes.callers.namespaces.is_none(),
            )
        });
        let entries = concerned.into_iter().flat_map(|(_, routes)| &routes.connections);
        let entries = entries.filter(|entry| {
            entry.server_name.is_some() == carries_tls(port)
                && entry.port.is_none_or(|number| number == port.port)
                && entry.callers.contain(&self.caller, &self.labels)
        });
        ConnectionRoutes {
            entries: entries.cloned().collect(),
        }
    }
}
