//! The TLS that a Gateway speaks to its backends.

use std::collections::HashMap;
use std::sync::Arc;

use tombolo_edge_rules::Gateway;
use tombolo_traffic::keys::BackendTls;

use crate::callee::PortId;
use crate::upstream::Upstream;
use crate::upstream::backend_tls::BackendClient;

/// The client for each BackendTLSPolicy of one Gateway.
#[derive(Debug, Default)]
pub(super) struct BackendClients(HashMap<Arc<BackendTls>, Result<Arc<BackendClient>, String>>);

impl BackendClients {
    /// The clients in `old` keep their connections.
    pub(super) fn load(gateway: &Gateway, old: Option<&Self>) -> Self {
        let client = |policy: &Arc<BackendTls>| {
            let new = || {
                BackendClient::new(policy)
                    .map(Arc::new)
                    .map_err(|error| error.to_string())
            };
            let known = old.and_then(|old| old.0.get(policy)).cloned();
            (Arc::clone(policy), known.unwrap_or_else(new))
        };
        Self(gateway.backend_policies().map(client).collect())
    }

    /// The client for calls to the port `id`. None without a policy. After an error, the call must not be
    /// made.
    pub(super) fn of(
        &self,
        gateway: &Gateway,
        upstream: &Upstream,
        id: &PortId,
    ) -> Result<Option<Arc<BackendClient>>, String> {
        let port_name = || {
            let snapshot = upstream.process.snapshots.current()?;
            let (_, port) = id.find(&snapshot)?;
            Some(port.name.clone())
        };
        let Some(policy) = gateway.backend_tls(&id.service, || port_name().unwrap_or_default()) else {
            return Ok(None);
        };

        let client = self
            .0
            .get(policy.as_ref()?)
            .ok_or("the BackendTLSPolicy is not loaded")?;

        client.clone().map(Some)
    }
}
