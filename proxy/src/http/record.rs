//! Records what happens to a request.

use std::sync::Arc;
use std::time::Instant;

use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::drill::FaultedRequest;
use tombolo_clusterset::edges::Security;
use tombolo_observability::call::{CLIENT_GONE, Cause, Details, Labels, Measured, Protocol};
use tombolo_observability::trace::{self, Span};
use tombolo_observability::workload::PEER_HEADER;
use tombolo_traffic::access::Peer;
use tombolo_traffic::telemetry::AccessLog;

use super::answer::{LocalAnswer, REASON_HEADER};
use super::body::CopyError;
use super::endpoints::Endpoint;
use super::exchange::{Called, Context};
use super::fault::DrilledFault;
use super::message::{Frame, Headers, RequestHead, ResponseHead};
use super::services::UNKNOWN;
use crate::calls::Decided;
use crate::record::inbound;

/// The record of one request. It is complete when it is dropped.
#[derive(Debug)]
pub(crate) struct RequestRecord<'r> {
    context: &'r Context,
    began: Instant,
    /// When the response ended, if the request went on after it.
    finished: Option<Instant>,
    pub(crate) labels: Labels,
    pub(crate) measured: Measured,
    tries: u32,
    /// Why this process has answered or ended the request itself.
    reason: String,
    is_recorded: bool,
    /// None unless the log, a trace or a tap may show the request.
    shown: Option<Shown>,
    /// The fault of a drill, if one concerned the service when the request began.
    fault: Option<Arc<DrilledFault>>,
    /// What the fault has done to the request.
    pub(crate) faulted: FaultedRequest,
    /// What was decided about a call to the application. None for probes of the kubelet.
    pub(crate) decided: Option<Decided>,
}

#[derive(Debug)]
struct Shown {
    details: Details,
    log: Option<AccessLog>,
    span: Option<Span>,
}

impl<'r> RequestRecord<'r> {
    pub(crate) fn begin(context: &'r Context) -> Self {
        let labels = match context.called {
            Called::Application(_) => inbound(&context.caller),
            _ => Labels::default(),
        };
        Self {
            context,
            began: context.proxy.now(),
            finished: None,
            labels: Labels {
                status: CLIENT_GONE,
                ..labels
            },
            measured: Measured::default(),
            tries: 0,
            reason: String::new(),
            is_recorded: true,
            shown: None,
            fault: context.proxy.faults.of(&context.called),
            faulted: FaultedRequest::default(),
            decided: None,
        }
    }

    /// For requests that do not count: copies, and calls to authorizers and collectors.
    pub(crate) fn unrecorded(context: &'r Context) -> Self {
        let mut record = Self::begin(context);
        record.is_recorded = false;
        record.fault = None;
        record
    }

    /// Notes the head as the client sent it. Removes what another sidecar has added, and continues the trace.
    pub(crate) fn read(&mut self, head: &mut RequestHead) {
        let Context {
            proxy,
            caller,
            client,
            ..
        } = self.context;
        if head.is_grpc() {
            self.labels.protocol = Protocol::Grpc;
        }
        if self.is_inbound() {
            let named = head
                .headers
                .take(PEER_HEADER)
                .filter(|_| matches!(caller.peer, Peer::Workload(_)));
            self.labels.peer = named.unwrap_or_default();
        }
        let Some(compiled) = proxy.policies().filter(|_| self.is_recorded) else {
            return;
        };
        let span = compiled.telemetry.tracing.as_ref().and_then(|tracing| {
            let (span, headers) = proxy.with_rng(|rng| trace::begin(&*head, tracing.share, rng));
            headers
                .into_iter()
                .for_each(|(name, value)| head.headers.set_owned(name, value.into()));
            span
        });
        let log = compiled.telemetry.access_log;
        if span.is_some() || log.is_some() || proxy.observer.taps.are_open() {
            let details = Details {
                began: proxy.seams.clock.wall(),
                client: *client,
                port: self.context.port(),
                head: [&head.method, &head.authority, &head.path].map(Clone::clone),
                endpoint: None,
                tries: 0,
                failed_tries: Vec::new(),
                access_rule: Box::default(),
                reason: String::new(),
            };
            self.shown = Some(Shown { details, log, span });
        }
    }

    pub(crate) fn fault(&self) -> Option<&Arc<DrilledFault>> {
        self.fault.as_ref()
    }

    pub(crate) fn reason(&self) -> &str {
        &self.reason
    }

    pub(crate) fn routed(&mut self, service: &ServiceKey) {
        // The service of the application is looked up at the end, because it can change.
        if !self.is_inbound() {
            self.labels.service = Some(service.clone());
        }
    }

    /// Whether the request to the application comes from a sidecar that reads the response.
    pub(crate) fn is_from_sidecar(&self) -> bool {
        self.is_inbound() && !self.labels.peer.is_empty()
    }

    /// Notes that the response is complete, although the request is not.
    pub(crate) fn finish(&mut self) {
        self.finished = Some(self.context.proxy.now());
    }

    pub(crate) fn tried(&mut self) {
        self.tries += 1;
    }

    /// Notes the endpoint of a try. If it has a sidecar, the request names this workload to it.
    pub(crate) fn sends(&mut self, endpoint: &Endpoint, head: &mut RequestHead) {
        if let Some(shown) = &mut self.shown {
            shown.details.endpoint = endpoint.address();
        }
        if self.is_inbound() {
            return;
        }
        let proxy = &self.context.proxy;
        self.labels.cluster = endpoint.attempt.serving(&proxy.cluster());
        self.labels.version.clone_from(&endpoint.about.version);
        self.labels.security = endpoint.about.security;
        self.measured.is_other_zone = proxy.is_other_zone(&endpoint.about.zone);
        head.headers.remove(PEER_HEADER);
        if endpoint.about.security == Security::Mtls {
            head.headers.push(PEER_HEADER.into(), proxy.observer.header());
        }
    }

    /// Notes a try after which another one follows.
    pub(crate) fn try_failed(&mut self, reason: &str) {
        if let Some(Shown { details, .. }) = &mut self.shown {
            let failed = details
                .endpoint
                .take()
                .map_or_else(|| reason.to_owned(), |endpoint| format!("{endpoint}: {reason}"));
            details.failed_tries.push(failed);
        }
    }

    /// Notes the response of a backend.
    pub(crate) fn answered(&mut self, response: &mut ResponseHead) {
        if !self.is_inbound() && self.labels.security == Security::Mtls {
            self.labels.peer = response.headers.take(PEER_HEADER).unwrap_or_default();
        }
        self.responds(response);
    }

    /// Notes an answer of this process.
    pub(crate) fn answered_here(&mut self, answer: &mut LocalAnswer) {
        let reason = answer.head.headers.get(REASON_HEADER).unwrap_or_default();
        self.reason = String::from_utf8_lossy(reason).into_owned();
        self.labels.cause = answer.cause;
        self.measured.response_bytes = answer.body.len() as u64;
        self.responds(&mut answer.head);
    }

    /// A sidecar that has named its workload gets the name of this one.
    fn responds(&mut self, head: &mut ResponseHead) {
        self.labels.status = head.status;
        self.note_grpc_status(&head.headers);
        if self.is_from_sidecar() {
            head.headers
                .push(PEER_HEADER.into(), self.context.proxy.observer.header());
        }
    }

    /// Notes a part of the response's body.
    pub(crate) fn passes(&mut self, frame: &Frame) {
        match frame {
            Frame::Data(data) => self.measured.response_bytes += data.len() as u64,
            Frame::Trailers(trailers) => self.note_grpc_status(trailers),
        }
    }

    /// Notes that the client has got only a part of the response.
    pub(crate) fn cut_off(&mut self, error: &CopyError) {
        self.reason = error.to_string();
        self.labels.cause = Some(match error {
            CopyError::From(error) if error.kind() == std::io::ErrorKind::TimedOut => Cause::TimedOut,
            CopyError::From(_) => Cause::Lost,
            CopyError::To(_) => Cause::ClientGone,
        });
    }

    fn note_grpc_status(&mut self, headers: &Headers) {
        if self.labels.protocol == Protocol::Grpc {
            self.labels.grpc_status = headers.grpc_status();
        }
    }

    fn is_inbound(&self) -> bool {
        matches!(self.context.called, Called::Application(_))
    }

    /// Passes the request to the observer.
    fn observe(&mut self) {
        let observer = &self.context.proxy.observer;
        if self.labels.status == CLIENT_GONE {
            self.labels.cause = Some(Cause::ClientGone);
        }
        observer.request(&self.labels, &self.measured);
        if let Some(Shown {
            mut details,
            log,
            span,
        }) = self.shown.take()
        {
            details.tries = self.tries;
            details.reason = std::mem::take(&mut self.reason);
            details.access_rule = self
                .decided
                .take()
                .map(|decided| decided.rule)
                .unwrap_or_default();
            observer.show((&self.labels, &self.measured, details), log, span);
        }
    }
}

impl Drop for RequestRecord<'_> {
    fn drop(&mut self) {
        if !self.is_recorded {
            return;
        }
        let (context, status) = (self.context, self.labels.status);
        let proxy = &context.proxy;
        if let Some(fault) = &self.fault {
            let has_failed = self.faulted.has_failed || status >= 500 || status == CLIENT_GONE;
            let request = FaultedRequest {
                has_failed,
                ..self.faulted
            };
            proxy.faults.count(fault, request, proxy.seams.clock.now());
        }
        let took = (self.finished.unwrap_or_else(|| proxy.now())).saturating_duration_since(self.began);
        self.measured.took = took;
        if let (Called::Application(application), Some(decided)) = (&context.called, &self.decided) {
            decided.report(
                proxy,
                (&context.caller, context.client.ip()),
                application,
                (status, took),
            );
        }
        let service = self.labels.service.take().unwrap_or_else(|| context.id().service);
        if self.tries > 1 {
            proxy.telemetry.retried(&service, self.tries - 1);
        }
        self.labels.service = (service != *UNKNOWN).then_some(service);
        // Probes of the kubelet would make a failing service look better.
        if !self.is_inbound() || self.decided.is_some() {
            self.observe();
        }
    }
}
