//! The requests of one client of the edge: each is recorded, takes its [steps](super::steps), and is
//! forwarded or answered.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tombolo_edge_rules::{Gateway, Listener};

use super::steps::{Steps, not_found};
use super::{Connection, Edge};
use crate::callee::Callee;
use crate::codec::Version;
use crate::codec::h1::head::Malformed;
use crate::codec::message::RequestHead;
use crate::http::answer;
use crate::http::{Downstream, Exchange, Handler, NextStep, Public, Role, Session};
use crate::outbound::requests::Requests as Forwarder;
use crate::outbound::routing::{self, Router};
use crate::telemetry::{PublicCalls, Record};

/// The connection of a client.
#[derive(Debug)]
pub(super) struct Requests {
    edge: Arc<Edge>,
    connection: Connection,
    callee: Callee,
    forwarder: Forwarder,
    calls: Arc<PublicCalls>,
    downstream: Arc<Downstream>,
    /// When a request next looks at the health path. None without one.
    next_look: Option<Mutex<Instant>>,
}

/// While the health path fails, a connection ends after so long. A client with keep-alive would otherwise never ask DNS again.
const HEALTH_LOOK_EVERY: Duration = Duration::from_secs(10);

impl Requests {
    pub(super) fn new(
        edge: &Arc<Edge>,
        connection: Connection,
        version: Version,
        calls: Arc<PublicCalls>,
    ) -> Self {
        let callee = Callee::Address(connection.local);
        let downstream = Downstream::new(Role::Edge(Public {
            is_proxy: edge.is_proxy(connection.client),
            ..edge.public.clone()
        }));

        let first_look = || Mutex::new(edge.outbound.upstream.process.now() + HEALTH_LOOK_EVERY);

        Self {
            next_look: edge.settings.health_path.is_some().then(first_look),
            downstream: Arc::clone(&downstream),
            forwarder: Forwarder::new(
                &edge.outbound,
                callee.clone(),
                connection.client,
                version,
                downstream,
            ),
            edge: Arc::clone(edge),
            connection,
            callee,
            calls,
        }
    }

    fn follow_health_path(&self) {
        let Some(next_look) = &self.next_look else {
            return;
        };
        let now = self.edge.outbound.upstream.process.now();
        let mut next_look = next_look.lock();
        if now < *next_look {
            return;
        }

        *next_look = now + HEALTH_LOOK_EVERY;
        if self.edge.wants_traffic(&self.connection.gateway.service) == Some(false) {
            self.downstream.retire();
        }
    }

    fn record(&self) -> Record<'_> {
        let mut record = self.forwarder.record();
        record.ingress = Some(&self.connection.gateway.service);
        // Requests that get no backend count for the Gateway.
        record.labels.service = Some(self.connection.gateway.service.clone());
        record
    }

    /// Whether the connection is from a time when its listener let in clients without a certificate.
    fn lacks_certificate(&self, gateway: &Gateway) -> bool {
        let connection = &self.connection;
        let name = connection
            .server_name
            .as_deref()
            .filter(|_| !connection.has_certificate);

        name.and_then(|name| gateway.listener_of_handshake(connection.gateway.port, name))
            .is_some_and(Listener::requires_certificate)
    }

    async fn find_target(&self, head: &mut RequestHead, record: &mut Record<'_>) -> routing::Routing {
        let connection = &self.connection;
        // A probe is not counted, so its status 503 raises no alert.
        if let Some(answer) = self.edge.answer_probe(&connection.gateway.service, head) {
            return Err(answer.into());
        }

        let session = self.session();
        let router = Router::new(session, &self.callee);
        let served = self.edge.find_gateway(&connection.gateway.service);
        let both = served.as_ref().zip(router.as_ref().ok());
        let settings =
            both.map(|(served, router)| served.policies.telemetry(&served.gateway, &router.policies));
        record.count_request(head, settings.as_deref());
        if let Some(call) = self.edge.judged_call(&connection.gateway.service) {
            record.judge_at_gateway(call);
        }

        let router = router.map_err(|error| answer::error(head, 503, &error.to_string()))?;
        if head.is("CONNECT") {
            return Err(answer::error(head, 405, "the edge is not a forward proxy").into());
        }
        if !head.has_valid_host() {
            return Err(answer::error(head, 400, "the host of the request is not valid").into());
        }

        let served = served.ok_or_else(|| not_found(head))?;
        if self.lacks_certificate(&served.gateway) {
            return Err(answer::error(
                head,
                421,
                "the listener has begun to require a client certificate",
            )
            .into());
        }

        Steps::begin(&self.edge, &served, connection, session, head)
            .run(router, head, record)
            .await
    }
}

impl Handler for Requests {
    fn session(&self) -> &Session {
        self.forwarder.session()
    }

    async fn serve(&self, exchange: &mut Exchange<'_>) -> io::Result<NextStep> {
        self.follow_health_path();
        let mut record = self.record();
        match self.find_target(&mut exchange.head, &mut record).await {
            Ok(target) => {
                let _open = self.calls.begin(&self.edge.outbound.upstream.telemetry);
                let session = self.forwarder.session_of(record.client);
                self.forwarder
                    .forward(&session, exchange, &target, &mut record)
                    .await
            }
            Err(answer) => {
                if self.downstream.is_retired() {
                    exchange.reply.close();
                }
                exchange.answer(*answer, &mut record).await
            }
        }
    }

    fn note_unreadable(&self, malformed: &Malformed) {
        let served = self.edge.find_gateway(&self.connection.gateway.service);
        let mut record = self.record();

        record.settings = served.and_then(|served| self.edge.telemetry(&served));
        record.count_unreadable(malformed.status, malformed.reason);
    }
}
