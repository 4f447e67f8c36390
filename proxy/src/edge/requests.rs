//! The requests of one client of the edge: each is recorded, admitted and routed.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tombolo_traffic::edge::Routing;
use tombolo_traffic::model::{Redirect, RedirectPort};

use super::admission::Admitter;
use super::{Connection, Edge, forwarding};
use crate::callee::Callee;
use crate::codec::Version;
use crate::codec::message::RequestHead;
use crate::http::answer;
use crate::http::{Downstream, Exchange, Handler, NextStep, Session};
use crate::outbound::requests::Requests as Forwarder;
use crate::outbound::routing::{self, Router};
use crate::telemetry::Record;

/// The connection of a client.
#[derive(Debug)]
pub(super) struct Requests {
    edge: Arc<Edge>,
    connection: Connection,
    callee: Callee,
    forwarder: Forwarder,
}

impl Requests {
    pub(super) fn new(edge: &Arc<Edge>, connection: Connection, version: Version) -> Self {
        let (callee, downstream) = (
            Callee::Address(connection.local),
            Arc::new(Downstream::public(edge.public.clone())),
        );
        Self {
            forwarder: Forwarder::new(
                &edge.outbound,
                callee.clone(),
                (connection.client, version),
                downstream,
            ),
            edge: Arc::clone(edge),
            connection,
            callee,
        }
    }

    async fn target(&self, head: &mut RequestHead, record: &mut Record<'_>) -> routing::Routing {
        let (connection, session) = (&self.connection, self.session());
        let router = Router::new(session, &self.callee);
        record.count_request(
            head,
            router.as_ref().ok().map(|router| &router.policies.telemetry),
        );
        let router = router.map_err(|error| answer::error(head, 503, &error.to_string()))?;
        if head.is("CONNECT") {
            return Err(answer::error(head, 405, "the edge is not a forward proxy").into());
        }
        if !head.has_valid_host() {
            return Err(answer::error(head, 400, "the host of the request is not valid").into());
        }
        let not_found = |head: &_| answer::error(head, 404, "no route of the Gateway matches this request");
        let served = self
            .edge
            .served(&connection.gateway.service)
            .ok_or_else(|| not_found(head))?;
        let server_name = connection.server_name.as_deref();
        let client = forwarding::prepare(
            head,
            connection.client.ip(),
            server_name.is_some(),
            &self.edge.settings.trusted_proxies,
        );
        let client = SocketAddr::new(client, connection.client.port());
        record.client = client;
        let admitter = Admitter::new(&self.edge, &served, connection, client);
        let changes = admitter.request(head, session.version).await?;
        let ports = (connection.gateway.port, connection.local.port());
        let routes = match served.gateway.routing(ports.0, server_name, &*head) {
            Routing::Routes(routes) => routes,
            Routing::NotFound => return Err(not_found(head).into()),
            Routing::Misdirected => {
                return Err(answer::error(
                    head,
                    421,
                    "the host belongs to another listener than the connection",
                )
                .into());
            }
            Routing::ToHttps => return Err(answer::redirect(&to_https(), head, ports.1).into()),
        };
        let mut target = router.at_edge(head, routes, ports, record).await?;
        target.version = routing::edge_version(&target, head, session.version);
        let tls = served
            .backends
            .of(&served.gateway, &session.upstream, &target.port.id);
        target.tls = tls.map_err(|reason| answer::error(head, 500, &reason))?;
        head.is_https = target.tls.is_some();
        target.changes = changes;
        record.port = target.port.id.port;
        record.fault = session.upstream.telemetry.faults.of(&target.port.id.service);
        Ok(target)
    }
}

impl Handler for Requests {
    fn session(&self) -> &Session {
        self.forwarder.session()
    }

    async fn serve(&self, exchange: &mut Exchange<'_>) -> io::Result<NextStep> {
        let mut record = self.forwarder.record();
        record.is_public = true;
        // Requests that get no backend count for the Gateway.
        record.labels.service = Some(self.connection.gateway.service.clone());
        match self.target(&mut exchange.head, &mut record).await {
            Ok(target) => self.forwarder.forward(exchange, &target, &mut record).await,
            Err(answer) => exchange.answer(*answer, &mut record).await,
        }
    }
}

fn to_https() -> Redirect {
    Redirect {
        scheme: Some("https".into()),
        host: None,
        port: RedirectPort::OfScheme,
        path: None,
        status: 301,
    }
}
