//! The record of one call: a request, or a flow without HTTP.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::call_result::CallClass;
use tombolo_clusterset::model::call_result::CallEnd;
use tombolo_clusterset::model::pods::PodAccount;
use tombolo_clusterset::operations::drill::FaultedRequest;
use tombolo_observability::call::{CLIENT_GONE, Cause, Details, Direction, Labels, Measurements, Protocol};
use tombolo_observability::calls::InboundCall;
use tombolo_observability::trace::{self, Span};
use tombolo_observability::workload::PEER_HEADER;
use tombolo_traffic::server::Server;
use tombolo_traffic::telemetry::{AccessLog, Telemetry as Settings};

use super::ledger::Ticket;
use super::{JudgedCall, Telemetry};
use crate::callee::{Callee, UNKNOWN};
use crate::codec::body::CopyError;
use crate::codec::h1::body::MalformedBody;
use crate::codec::message::{Frame, Headers, Length, REASON_HEADER, RequestHead, ResponseHead};
use crate::faults::DrillFault;

/// The methods that reports name. Clients can send any text.
const METHODS: [&str; 9] = [
    "GET", "POST", "PUT", "HEAD", "DELETE", "PATCH", "OPTIONS", "CONNECT", "TRACE",
];

/// A longer body may take its time, also from a healthy server.
const SHORT_BODY_MAX: u64 = 1 << 20;

/// One call. The record of a request is complete when it is abandoned or dropped.
#[derive(Debug)]
pub(crate) struct Record<'t> {
    telemetry: &'t Telemetry,
    pub(crate) client: SocketAddr,
    /// The pod that a gateway has found at the address of its client.
    pub(crate) by_address: Option<Arc<PodAccount>>,
    /// The port that the client called. At the edge, that of the backend once there is one.
    pub(crate) port: u16,
    pub(super) began: Instant,
    /// When the response ended, if the request went on after it.
    finished: Option<Instant>,
    pub(crate) labels: Labels,
    pub(crate) measured: Measurements,
    endpoint: Option<SocketAddr>,
    pub(crate) tries: u32,
    /// Why this process has answered or ended the call itself.
    pub(crate) reason: String,
    is_counted: bool,
    /// The ingress gateway, if the client is outside the clusterset. Only the record gets the reason for an error then.
    pub(crate) ingress: Option<&'t ServiceKey>,
    /// Whether such a client has used TLS.
    pub(crate) is_secure: bool,
    /// For a call to the edge without a readable request: the settings of its Gateway.
    pub(crate) settings: Option<Arc<Settings>>,
    /// None unless the log, a trace or a tap may show the call.
    sample: Option<Box<Sample>>,
    /// The fault of a drill, if one concerned the service when the request began.
    pub(crate) fault: Option<Arc<DrillFault>>,
    /// What the fault has done to the request.
    pub(crate) faulted: FaultedRequest,
    /// Set if a running drain or drill concerns the request.
    judged: Option<Ticket>,
    judged_at_gateway: Option<Ticket>,
    /// The bytes of the body without which the response is no answer.
    answer_bytes: u64,
    /// What was decided about a call to the application. None for probes of the kubelet.
    pub(crate) admission: Option<Admission>,
}

/// What metrics and logs say about an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndpointLabels {
    pub(crate) cluster: ClusterId,
    /// Its address in its own cluster. None if the gateway there chooses it.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) security: Security,
    pub(crate) version: Option<Arc<str>>,
    /// Empty if it is not known, or in another cluster.
    pub(crate) zone: String,
}

/// What a sidecar has decided about a call to its application.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    method: &'static str,
    /// The access rule that decided. Empty if there is none.
    pub(crate) rule: Box<str>,
    pub(crate) is_admitted: bool,
}

#[derive(Debug)]
struct Sample {
    head: [Bytes; 3],
    failed_tries: Vec<String>,
    log: Option<AccessLog>,
    /// The span, and its collector.
    span: Option<(Span, Server)>,
}

impl Admission {
    /// A request that is refused unless all checks pass.
    pub(crate) fn of_request(method: &[u8]) -> Self {
        let method = METHODS.into_iter().find(|known| known.as_bytes() == method);
        Self {
            method: method.unwrap_or("other"),
            ..Self::default()
        }
    }
}

impl<'t> Record<'t> {
    /// Begins the record of a call from `client` to `callee`.
    pub(crate) fn outbound(telemetry: &'t Telemetry, callee: &Callee, client: SocketAddr) -> Self {
        let labels = Labels {
            service: callee.service().map(|id| id.service.clone()),
            ..Labels::default()
        };
        Self::begin(telemetry, labels, client, callee.port())
    }

    /// The record is that of a request, which has no response yet.
    pub(crate) fn note_request(&mut self, head: &RequestHead) {
        self.labels.status = CLIENT_GONE;
        if head.is_grpc() {
            self.labels.protocol = Protocol::Grpc;
        }
    }

    /// Counts the record as that of a request, notes the head as the client sent it, and continues its trace.
    pub(crate) fn count_request(&mut self, head: &mut RequestHead, settings: Option<&Settings>) {
        self.is_counted = true;
        self.note_request(head);

        let span = settings.and_then(|settings| {
            let tracing = settings.tracing.as_ref()?;
            let (span, headers) = trace::begin(&*head, tracing.share, &mut self.telemetry.process.rng());
            for (name, value) in headers {
                head.headers.set_owned(name, value.into());
            }
            Some((span?, tracing.collector.clone()))
        });
        self.sample(settings, span, || {
            [&head.method, &head.authority, &head.path].map(Clone::clone)
        });
    }

    /// Counts the record as that of a request whose head is refused with `status`.
    pub(crate) fn count_unreadable(&mut self, status: u16, reason: &str) {
        self.is_counted = true;
        self.labels.status = status;
        reason.clone_into(&mut self.reason);

        self.sample_without_head();
    }

    /// A call of `client` to `port`. Mirrored requests, and calls to authorizers and collectors, are never counted.
    pub(crate) fn begin(telemetry: &'t Telemetry, labels: Labels, client: SocketAddr, port: u16) -> Self {
        Self {
            telemetry,
            client,
            by_address: None,
            port,
            began: telemetry.process.now(),
            finished: None,
            labels,
            measured: Measurements::default(),
            endpoint: None,
            tries: 0,
            reason: String::new(),
            is_counted: false,
            ingress: None,
            is_secure: false,
            settings: None,
            sample: None,
            fault: None,
            faulted: FaultedRequest::default(),
            judged: None,
            judged_at_gateway: None,
            answer_bytes: 0,
            admission: None,
        }
    }

    /// Counts the request for a running drain or drill.
    pub(crate) fn judge(&mut self, call: Option<JudgedCall>) {
        self.judged = call.and_then(|call| self.telemetry.begin_judged(call, true));
        if let (Some(_), Some(ticket)) = (self.judged, self.judged_at_gateway) {
            self.telemetry
                .note_judged(ticket, |call| call.is_duplicate = true);
        }
    }

    /// Counts the request for the Gateway at which it enters, up to the head of its response.
    pub(crate) fn judge_at_gateway(&mut self, call: JudgedCall) {
        self.judged_at_gateway = self.telemetry.begin_judged(call, true);
        if let Some(ticket) = self.judged_at_gateway {
            let here = self.telemetry.process.cluster.clone();
            self.telemetry
                .note_judged(ticket, |call| call.served_by = Some(here));
        }
    }

    fn end_at_gateway(&mut self) {
        if let Some(ticket) = self.judged_at_gateway.take() {
            self.telemetry
                .end_judged(ticket, |call| call.outcome = self.outcome());
        }
    }

    /// The failure of a drill ends a try that has no response yet.
    pub(crate) fn ends_for_drill(&self) {
        if let (None, Some(service)) = (self.judged, &self.labels.service) {
            self.telemetry.ledger.lock().note_long_wait(service, true);
        }
    }

    /// The client has given up. The request counts now, because its server may never answer.
    pub(crate) fn abandon(&mut self) {
        self.labels.cause = Some(Cause::ClientGone);
        "the client gave up".clone_into(&mut self.reason);
        self.complete();
    }

    fn outcome(&self) -> CallClass {
        self.end().class()
    }

    fn end(&self) -> CallEnd {
        let labels = &self.labels;
        match labels.status {
            _ if labels.is_failure() => CallEnd::Broken,
            status if status == CLIENT_GONE || labels.cause == Some(Cause::ClientGone) => CallEnd::Abandoned,
            status => CallEnd::Answered {
                status,
                grpc: labels.grpc_status,
            },
        }
    }

    /// Whether the response needs more of its body to be an answer.
    pub(crate) fn lacks_answer(&self) -> bool {
        self.measured.response_bytes < self.answer_bytes
    }

    /// Notes what the request counts as if its time ends now.
    fn note_outcome(&self, ticket: Ticket) {
        let outcome = match self.outcome() {
            CallClass::Success if self.lacks_answer() && self.answer_bytes <= SHORT_BODY_MAX => {
                CallClass::Silence
            }
            outcome => outcome,
        };

        self.telemetry.note_judged(ticket, |call| call.outcome = outcome);
    }

    fn sample_without_head(&mut self) {
        let of_gateway = self.settings.take();
        let policies = self.telemetry.process.policies();
        let of_process = policies.as_ref().map(|compiled| &compiled.telemetry);

        self.sample(of_gateway.as_deref().or(of_process), None, Default::default);
    }

    fn sample(
        &mut self,
        settings: Option<&Settings>,
        span: Option<(Span, Server)>,
        head: impl FnOnce() -> [Bytes; 3],
    ) {
        let log = settings.and_then(|settings| settings.access_log);
        let is_shown = span.is_some() || log.is_some() || self.telemetry.observer.taps.are_open();
        self.sample = is_shown.then(|| {
            Box::new(Sample {
                head: head(),
                failed_tries: Vec::new(),
                log,
                span,
            })
        });
    }

    /// Whether the request to the application comes from a sidecar that reads the response.
    pub(crate) fn is_from_sidecar(&self) -> bool {
        self.is_inbound() && !self.labels.peer.is_empty()
    }

    /// Notes that the response is complete, although the request is not.
    pub(crate) fn finish(&mut self) {
        self.finished = Some(self.telemetry.process.now());
    }

    /// Notes the endpoint of a flow or of a try.
    pub(crate) fn served_by(&mut self, endpoint: &EndpointLabels) {
        self.endpoint = endpoint.address;
        if !self.is_inbound() {
            self.labels.cluster = Some(endpoint.cluster.clone());
            self.labels.version.clone_from(&endpoint.version);
            let is_tunnelled =
                self.telemetry.process.is_gateway() && endpoint.cluster != self.telemetry.process.cluster;
            self.labels.security = if is_tunnelled {
                Security::Tunnel
            } else {
                endpoint.security
            };
            self.measured.is_other_zone = self.telemetry.is_other_zone(&endpoint.zone);
        }
    }

    /// Notes the endpoint of a try. If it has a sidecar, the request names this workload to it.
    pub(crate) fn sends(&mut self, endpoint: &EndpointLabels, head: &mut RequestHead) {
        self.served_by(endpoint);
        if let Some(ticket) = self.judged {
            self.telemetry
                .note_judged(ticket, |call| call.served_by = Some(endpoint.cluster.clone()));
        }

        if !self.telemetry.process.is_gateway() {
            head.headers.remove(PEER_HEADER);
            if endpoint.security == Security::Mtls {
                head.headers
                    .push(PEER_HEADER.into(), self.telemetry.observer.header());
            }
        }
    }

    /// Notes a try after which another one follows.
    pub(crate) fn try_failed(&mut self, reason: &str) {
        if let (Some(sample), endpoint) = (&mut self.sample, self.endpoint.take()) {
            let failed =
                endpoint.map_or_else(|| reason.to_owned(), |endpoint| format!("{endpoint}: {reason}"));
            sample.failed_tries.push(failed);
        }
    }

    /// Notes the response of a backend.
    pub(crate) fn answered(&mut self, response: &mut ResponseHead) {
        if !self.is_inbound() && self.labels.security == Security::Mtls {
            self.labels.peer = response.headers.take(PEER_HEADER).unwrap_or_default();
        }
        self.responds(response);
    }

    /// Notes a response of this process.
    pub(crate) fn answered_here(&mut self, head: &mut ResponseHead, cause: Option<Cause>, body: &[u8]) {
        let reason = head.headers.get(REASON_HEADER).unwrap_or_default();
        self.reason = String::from_utf8_lossy(reason).into_owned();
        self.labels.cause = cause;
        self.measured.response_bytes = body.len() as u64;
        self.responds(head);

        if head.status == 431 && cause.is_none() {
            self.warn("request refused");
        }
    }

    fn warn(&self, message: &str) {
        let Self { client, reason, .. } = self;
        let service = self.labels.service.as_ref().map(tracing::field::display);
        let line = |suppressed| tracing::warn!(service, %client, %reason, suppressed, "{message}");
        self.telemetry.process.warn(line);
    }

    /// A sidecar that has named its workload gets the name of this one.
    fn responds(&mut self, head: &mut ResponseHead) {
        self.labels.status = head.status;
        self.note_grpc_status(&head.headers);
        self.end_at_gateway();

        self.answer_bytes = match head.length {
            Length::Known(bytes) => bytes,
            // Servers of gRPC often send their head before they begin to work.
            Length::Unknown => u64::from(self.labels.protocol == Protocol::Grpc),
            Length::Empty => 0,
        };
        if let Some(ticket) = self.judged {
            self.note_outcome(ticket);
        }

        if self.is_from_sidecar() {
            head.headers
                .push(PEER_HEADER.into(), self.telemetry.observer.header());
        }
    }

    /// Notes a part of the response's body.
    pub(crate) fn passes(&mut self, frame: &Frame) {
        let judged = self.judged.filter(|_| self.lacks_answer());
        match frame {
            Frame::Data(data) => self.measured.response_bytes += data.len() as u64,
            Frame::Trailers(trailers) => self.note_grpc_status(trailers),
        }

        if let Some(ticket) = judged {
            self.note_outcome(ticket);
        }
    }

    /// Notes that the client has got only a part of the response.
    pub(crate) fn cut_off(&mut self, error: &CopyError) {
        self.reason = error.to_string();
        let (CopyError::From(source) | CopyError::To(source)) = error;
        if source
            .get_ref()
            .is_some_and(|source| source.is::<MalformedBody>())
        {
            self.warn("response cut off");
        }

        self.labels.cause = Some(match error {
            CopyError::From(error) if error.kind() == std::io::ErrorKind::TimedOut => Cause::TimedOut,
            CopyError::From(_) => Cause::Lost,
            CopyError::To(_) if self.lacks_answer() => Cause::ClientGone,
            // So ends a stream that its client no longer needs.
            CopyError::To(_) => return,
        });
    }

    /// Ends the record of a flow with the bytes from and to the client.
    pub(super) fn end_flow(mut self, bytes: [u64; 2], reason: String) {
        [self.measured.request_bytes, self.measured.response_bytes] = bytes;
        let process = &self.telemetry.process;
        self.measured.took = process.now().saturating_duration_since(self.began);
        self.tries = 1;
        self.reason = reason;
        self.sample_without_head();
        self.show();
    }

    fn note_grpc_status(&mut self, headers: &Headers) {
        if self.labels.protocol == Protocol::Grpc {
            self.labels.grpc_status = headers.grpc_status();
        }
    }

    fn is_inbound(&self) -> bool {
        self.labels.direction == Direction::Inbound
    }

    /// Passes the call to the log, the trace and the taps.
    fn show(&mut self) {
        let Some(sample) = self.sample.take() else {
            return;
        };

        let process = &self.telemetry.process;
        let details = Details {
            gateway: self.ingress.cloned(),
            began: process.seams.clock.wall() - process.now().saturating_duration_since(self.began),
            client: self.client,
            by_address: self.by_address.take(),
            port: self.port,
            head: sample.head,
            is_secure: self.is_secure,
            endpoint: self.endpoint,
            tries: self.tries,
            failed_tries: sample.failed_tries,
            access_rule: self.admission.take().unwrap_or_default().rule,
            reason: std::mem::take(&mut self.reason),
        };
        self.telemetry
            .observer
            .show(&self.labels, &self.measured, details, sample.log, sample.span);
    }

    /// Counts the request, unless it is counted already.
    fn complete(&mut self) {
        self.end_at_gateway();
        if let Some(ticket) = self.judged.take() {
            self.telemetry
                .end_judged(ticket, |call| call.outcome = self.outcome());
        }

        // Probes of the kubelet would make a failing service look better.
        if !std::mem::take(&mut self.is_counted) || (self.is_inbound() && self.admission.is_none()) {
            return;
        }

        let telemetry = self.telemetry;
        if telemetry.process.is_gateway()
            && let Some(service) = &self.labels.service
        {
            let bytes = [self.measured.request_bytes, self.measured.response_bytes];
            // A denied request has reached no server, and has failed as a denied flow has.
            let is_unserved = self.labels.cluster.is_none() && self.labels.status != CLIENT_GONE;
            let end = if is_unserved { CallEnd::Broken } else { self.end() };
            telemetry
                .metrics
                .requested(service, end, self.labels.security, bytes);
        }

        let labels = &mut self.labels;
        let process = &telemetry.process;
        if let Some(fault) = &self.fault {
            self.faulted.has_failed |= labels.status >= 500 || labels.status == CLIENT_GONE;
            telemetry
                .faults
                .count(fault, self.faulted, process.seams.clock.now());
        }

        let finished = self.finished.unwrap_or_else(|| process.now());
        self.measured.took = finished.saturating_duration_since(self.began);
        labels.service.take_if(|service| *service == *UNKNOWN);

        if let Some(admission) = &self.admission {
            telemetry.observer.calls.count(&InboundCall {
                caller: labels.caller.as_deref(),
                by_address: self.by_address.as_deref(),
                is_foreign: labels.cluster.is_none(),
                is_authenticated: labels.security == Security::Mtls,
                client: self.client.ip().to_canonical(),
                service: labels.service.as_ref(),
                port: self.port,
                request: Some((admission.method, labels.status)),
                rule: &admission.rule,
                is_refused: !admission.is_admitted,
                took: self.measured.took,
                at_unix: process.now_unix(),
            });
        }

        if self.tries > 1 {
            let service = labels.service.as_ref().unwrap_or(&UNKNOWN);
            telemetry.metrics.retried(service, self.tries - 1);
        }
        if labels.status == CLIENT_GONE {
            labels.cause = Some(Cause::ClientGone);
        }

        telemetry.observer.request(labels, &self.measured);
        self.show();
    }
}

impl Drop for Record<'_> {
    fn drop(&mut self) {
        self.complete();
    }
}
