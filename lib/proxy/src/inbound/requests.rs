//! The requests of one caller: each is recorded, and forwarded to the application if it is admitted.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tombolo_clusterset::balance::limited::Unit;
use tombolo_observability::workload::PEER_HEADER;
use tombolo_traffic::access::Peer;

use super::Inbound;
use super::admission::Access;
use super::caller::Caller;
use super::probe::{self, Scheme};
use crate::codec::Version;
use crate::codec::body::Body;
use crate::codec::message::RequestHead;
use crate::http::{Downstream, Exchange, Handler, HttpTarget, KeptResponse, NextStep, Reply, Role, Session};
use crate::telemetry::Record;
use crate::transport::opening::Content;
use crate::upstream::endpoints::Endpoint;

/// Applications trust this header to name the caller, so only the sidecar may write it.
const CLIENT_CERT: &str = "x-forwarded-client-cert";

/// CGI and its relatives read this name as the same one.
const CLIENT_CERT_OF_CGI: &str = "x_forwarded_client_cert";

/// How long a busy caller may need to send a request, besides two round trips.
const DRAIN_GRACE: Duration = Duration::from_secs(1);

/// The connection of a caller.
#[derive(Debug)]
pub(super) struct Requests {
    inbound: Arc<Inbound>,
    caller: Caller,
    /// The caller's identity as the application gets it.
    client_cert: Option<Bytes>,
    session: Session,
}

impl Requests {
    pub(super) fn new(inbound: &Arc<Inbound>, caller: Caller, client: SocketAddr, version: Version) -> Self {
        let process = &inbound.upstream().process;
        let endpoint = Endpoint::at(
            inbound.application.address,
            inbound.attempt(client),
            &process.cluster,
        );

        Self {
            inbound: Arc::clone(inbound),
            client_cert: caller.client_cert(&process.identity),
            caller,
            session: Session {
                upstream: Arc::clone(inbound.upstream()),
                client,
                affinity: client.ip(),
                version,
                downstream: Downstream::new(Role::Inbound(Arc::new(endpoint))),
            },
        }
    }

    fn target(&self, head: &RequestHead) -> HttpTarget {
        HttpTarget::new(&self.session, head, None, Arc::clone(&self.inbound.port), None)
    }

    /// Answers with the application's status. The kubelet has the time limit, and closes its connection then.
    async fn answer_probe(
        &self,
        exchange: &mut Exchange<'_>,
        record: &mut Record<'_>,
    ) -> io::Result<NextStep> {
        let status = tokio::select! {
            status = self.probe_status(exchange.head.clone(), record) => status,
            ended = exchange.body.peer_ended() => return ended.map(|()| NextStep::Close),
            error = exchange.reply.cancelled() => return Err(error),
        };

        exchange.answer(probe::status_only(status), record).await
    }

    /// Sends a probe to the application. It follows redirects, because the kubelet does not see where they lead.
    async fn probe_status(&self, mut head: RequestHead, record: &mut Record<'_>) -> u16 {
        let target = self.target(&head);

        for _ in 0..probe::REQUESTS_MAX {
            let mut response = KeptResponse::default();
            let mut exchange = Exchange {
                head: head.clone(),
                body: Body::Kept(VecDeque::new()),
                reply: Reply::Kept(&mut response),
                remote_call: None,
            };
            if let Err(error) = exchange.forward(&self.session, &target, record, &|_, _| {}).await {
                tracing::debug!(%error, "the response to a probe was not read to its end");
            }

            let Some(response) = response.head.filter(|response| response.status >= 200) else {
                return http::StatusCode::BAD_GATEWAY.as_u16();
            };
            match probe::redirect(Scheme::Http, &head, &response) {
                Some(path) => head.path = path,
                None => return response.status,
            }
        }

        http::StatusCode::LOOP_DETECTED.as_u16()
    }
}

impl Handler for Requests {
    fn session(&self) -> &Session {
        &self.session
    }

    async fn serve(&self, exchange: &mut Exchange<'_>) -> io::Result<NextStep> {
        let inbound = &self.inbound;
        let session = &self.session;
        let head = &mut exchange.head;
        let policy = inbound.policy();
        let mut record = inbound.record(&self.caller, session.client, policy.as_deref());
        let named = head.headers.take(PEER_HEADER);
        record.labels.peer =
            (named.filter(|_| matches!(self.caller.peer, Peer::Workload(_)))).unwrap_or_default();
        record.count_request(head, policy.as_ref().map(|policy| &policy.compiled.telemetry));
        head.headers.remove(CLIENT_CERT);
        head.headers.remove(CLIENT_CERT_OF_CGI);
        if let Some(caller) = &self.client_cert {
            head.headers.push(CLIENT_CERT.into(), caller.clone());
        }

        let admitter = inbound.admitter(&self.caller, session.client, policy.as_deref());
        let changes = match admitter
            .admit_request(head, session.version, &mut record.admission)
            .await
        {
            Ok(Access::Response(changes)) => changes,
            Ok(Access::Status) => return Box::pin(self.answer_probe(exchange, &mut record)).await,
            Err(answer) => return exchange.answer(*answer, &mut record).await,
        };

        let mut target = self.target(head);
        target.changes = changes;

        exchange.remote_call = match inbound.admit_remote_call(&self.caller, policy.as_deref(), Unit::Request)
        {
            Ok(call) => call,
            Err(full) => return Box::pin(exchange.refuse_at_limit(&full, &mut record)).await,
        };
        exchange.forward(session, &target, &mut record, &|_, _| {}).await
    }

    /// The caller of a stream begins no request after it has learnt of the drain. An earlier one may be on
    /// its way.
    fn drain_grace(&self) -> Duration {
        match self.caller.content {
            Content::Streams => DRAIN_GRACE + 2 * self.caller.rtt.unwrap_or_default(),
            Content::Connection | Content::ConfirmedConnection => Duration::ZERO,
        }
    }

    fn checks_requests(&self) -> bool {
        self.inbound
            .policy()
            .is_none_or(|policy| policy.checks_requests())
    }
}
