//! Routes connections without HTTP by the `tcp` and `tls` rules of VirtualServices.

use std::cell::Cell;

use tombolo_traffic::connection::Verdict;
use tombolo_traffic::model::Backend;

use super::routing::availability;
use super::{Destination, Outbound};
use crate::callee::{Callee, PortId};
use crate::telemetry::FlowRecord;
use crate::upstream::backends::Side;
use crate::upstream::{NoRoute, Route, View};

impl Outbound {
    /// Whether the route of a connection depends on the name in its TLS handshake.
    pub(super) fn needs_server_name(&self, destination: &Destination) -> bool {
        let process = &self.upstream.process;
        let (Destination::Service(scope, target), Some(snapshot)) =
            (destination, process.snapshots.current())
        else {
            return false;
        };

        let view = View {
            snapshot: &snapshot,
            side: Side::Import,
            policies: Some(&process.compiler.of(&snapshot)),
        };
        let id = PortId::tcp(*scope, target.service.clone(), target.port);
        target.endpoint.is_none()
            && self
                .upstream
                .port(view, &id)
                .is_ok_and(|port| port.connections.needs_server_name())
    }

    /// The route that a rule gives a connection to the port `id`. None if no rule matches.
    pub(super) fn route_by_rules(
        &self,
        view: View<'_>,
        id: &PortId,
        server_name: Option<&str>,
        record: &mut FlowRecord<'_>,
    ) -> Result<Option<Box<Route>>, NoRoute> {
        let called = self.upstream.port(view, id)?;
        let find = |backend: &Backend| self.upstream.port(view, &port_of(view, backend, id));
        let missing = Cell::new(None);
        let state = |backend: &Backend| availability(backend, find(backend), &missing);
        let verdict = called
            .connections
            .decide(server_name, state, &mut self.upstream.process.rng());
        let backend = match verdict {
            Verdict::Passed => return Ok(None),
            Verdict::NoBackend => {
                return Err(missing
                    .take()
                    .unwrap_or_else(|| NoRoute::NoBackend(id.service.to_string())));
            }
            Verdict::Forward(backend) => backend,
        };
        let port = find(backend)?;
        let client = record.info.client;
        record.judge(port.judged_call(backend.subset.as_deref()));

        let attempts = self
            .upstream
            .balance(&port, backend.subset.as_deref(), self.affinity(client));
        Ok(Some(Box::new(Route {
            subset: backend.subset.clone(),
            places: port.places(backend.subset.as_deref()),
            ..Route::new(Callee::Service(port.id.clone()), client, attempts)
        })))
    }
}

/// The port that `backend` means: the one that it names, or else the only one of its service, or else the one
/// that was called.
fn port_of(view: View<'_>, backend: &Backend, called: &PortId) -> PortId {
    let service = |scope| view.snapshot.service(scope, &backend.service);
    let scope = backend.scope(called.scope, |scope| service(scope).is_some());
    let only = service(scope).and_then(|service| match service.spec.ports.as_slice() {
        [only] => Some(only.port),
        _ => None,
    });

    PortId::tcp(
        scope,
        backend.service.clone(),
        backend.port.or(only).unwrap_or(called.port),
    )
}
