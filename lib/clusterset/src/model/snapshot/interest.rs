//! What a client of the local stream wants to receive. A sidecar only needs the services that its pod may call.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::Import;
use crate::model::endpoint::EndpointSlice;
use crate::model::name::{Namespace, ServiceKey};

/// A selection of imports and other data. Members, the cluster's own exports and trust settings are always sent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Interest {
    /// All services of these namespaces. If `services` is empty as well, all imports.
    pub namespaces: BTreeSet<Namespace>,
    /// These single services.
    pub services: BTreeSet<ServiceKey>,
    /// Whether traffic policies are sent.
    pub policies: bool,
    /// Whether all Services of the cluster are sent, exported or not.
    pub cluster_services: bool,
    /// Without that, the Services with an endpoint at these addresses are sent. Their policies apply to the sidecar that listens there.
    pub listeners: BTreeSet<SocketAddr>,
}

impl Interest {
    /// Whether the Service `service` of this cluster is selected.
    #[must_use]
    pub fn covers_own(&self, service: &Import) -> bool {
        let mut slices = service.clusters.values().flat_map(|cluster| &cluster.slices);
        let has_listener = |slice: &EndpointSlice| {
            self.listeners.iter().any(|listener| {
                slice.ports.iter().any(|port| port.port == listener.port())
                    && slice
                        .endpoints
                        .iter()
                        .any(|endpoint| endpoint.address == listener.ip())
            })
        };

        self.cluster_services || slices.any(has_listener)
    }

    /// Whether the import of `key` is selected.
    #[must_use]
    pub fn covers(&self, key: &ServiceKey) -> bool {
        let all = self.namespaces.is_empty() && self.services.is_empty();
        all || self.namespaces.contains(&key.namespace) || self.services.contains(key)
    }
}
