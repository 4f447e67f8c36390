//! The requests of one client: each is recorded, routed, and forwarded or answered.

use std::borrow::Cow;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tombolo_traffic::model::Fault;

use super::routing::Router;
use super::{Outbound, mirror};
use crate::callee::Callee;
use crate::codec::Version;
use crate::codec::message::RequestHead;
use crate::http::answer::{self, LocalResponse};
use crate::http::{Downstream, Exchange, Handler, HttpTarget, NextStep, Session};
use crate::telemetry::Record;

/// A client and what it has called.
#[derive(Debug)]
pub(crate) struct Requests {
    outbound: Arc<Outbound>,
    callee: Callee,
    session: Session,
    /// When the client has connected.
    pub(super) opened: Instant,
    /// False for calls to authorizers and collectors. The author of a route must not be able to redirect
    /// them, and they are not counted.
    pub(super) follows_routes: bool,
}

impl Handler for Requests {
    fn session(&self) -> &Session {
        &self.session
    }

    async fn serve(&self, exchange: &mut Exchange<'_>) -> io::Result<NextStep> {
        self.serve_recorded(exchange, &mut self.record()).await
    }
}

impl Requests {
    pub(crate) fn new(
        outbound: &Arc<Outbound>,
        callee: Callee,
        client: SocketAddr,
        version: Version,
        downstream: Arc<Downstream>,
    ) -> Self {
        Self {
            session: Session {
                upstream: Arc::clone(&outbound.upstream),
                client,
                affinity: outbound.affinity(client),
                version,
                downstream,
            },
            outbound: Arc::clone(outbound),
            callee,
            opened: outbound.upstream.process.now(),
            follows_routes: true,
        }
    }

    pub(crate) fn record(&self) -> Record<'_> {
        let session = &self.session;
        Record::outbound(&session.upstream.telemetry, &self.callee, session.client)
    }

    pub(super) async fn serve_recorded(
        &self,
        exchange: &mut Exchange<'_>,
        record: &mut Record<'_>,
    ) -> io::Result<NextStep> {
        let session = &self.session;
        let upstream = &self.session.upstream;
        let router = Router::new(session, &self.callee);
        if self.follows_routes {
            let settings = router.as_ref().ok().map(|router| &router.policies.telemetry);
            record.count_request(&mut exchange.head, settings);
            record.fault = self
                .callee
                .service()
                .and_then(|id| upstream.telemetry.faults.of(&id.service));
        }

        let head = &mut exchange.head;
        let target = match &router {
            Ok(router) if self.follows_routes => router.route(head, self.opened, record).await,
            Ok(router) => router.route_own(head).await,
            Err(error) => Err(answer::error(head, 503, &error.to_string()).into()),
        };
        drop(router);

        match target {
            Ok(target) => self.forward(session, exchange, &target, record).await,
            Err(answer) => exchange.answer(*answer, record).await,
        }
    }

    /// The session for a request of `client`, which may be behind a trusted proxy.
    pub(crate) fn session_of(&self, client: SocketAddr) -> Cow<'_, Session> {
        let mut session = Cow::Borrowed(&self.session);

        if client != self.session.client {
            session.to_mut().affinity = self.outbound.affinity(client);
        }
        session
    }

    /// Sends a request to its target, with the faults and the mirrors that its rule wants.
    pub(crate) async fn forward(
        &self,
        session: &Session,
        exchange: &mut Exchange<'_>,
        target: &HttpTarget,
        record: &mut Record<'_>,
    ) -> io::Result<NextStep> {
        if record.labels.service.as_ref() != Some(&target.port.id.service) {
            record.labels.service = Some(target.port.id.service.clone());
        }
        record.labels.subset = target.subset().cloned();
        record.judge(target.port.judged_call(target.subset().map(AsRef::as_ref)));

        if let Some(fault) = target.rule.as_ref().and_then(|rule| rule.fault.as_ref()) {
            let (delay, abort) = self.draw(fault, &exchange.head);
            if let Some(delay) = delay {
                tokio::select! {
                    () = Box::pin(tokio::time::sleep(delay)) => {}
                    error = exchange.gone() => return Err(error),
                }
            }

            if let Some(mut answer) = abort {
                target.change(&mut answer.head.headers);
                return exchange.answer(*answer, record).await;
            }
        }

        let mirror =
            |head: &_, body: &_| mirror::send(&self.outbound, session, &self.callee, target, head, body);
        exchange.forward(session, target, record, &mirror).await
    }

    /// The delay and the error that a rule injects. As in Istio, timeouts and retries apply to neither.
    fn draw(&self, fault: &Fault, head: &RequestHead) -> (Option<Duration>, Option<Box<LocalResponse>>) {
        let rng = &mut self.session.upstream.process.rng();
        let delay = fault.delay.filter(|(_, share)| share.draw(rng));
        let abort = fault.abort.filter(|(_, share)| share.draw(rng));
        (
            delay.map(|(delay, _)| delay),
            abort.map(|(abort, _)| answer::aborted(abort, head).into()),
        )
    }
}
