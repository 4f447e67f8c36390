//! Counts a flow from its arrival to its end. A flow without HTTP is also one call, and has its [`Record`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::RwLockReadGuard;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::call_result::CallClass;
use tombolo_clusterset::model::call_result::{CallEnd, CallResult};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::{ClusterId, ServiceKey, balance::moves};
use tombolo_daemon::relay::{Event, Party};
use tombolo_observability::call::{self, Cause};
use tombolo_observability::series::Connection;
use tombolo_traffic::telemetry::Telemetry as Settings;

use super::end::{End, ErrorKind, FlowError};
use super::exchanges::{Exchanges, after_interim_responses, status_of};
use super::ledger::Ticket;
use super::metrics::{Bytes, Direction, FlowInfo};
use super::record::{EndpointLabels, Record};
use super::{JudgedCall, Telemetry};
use crate::callee::Callee;
use crate::failover::PortFailover;

/// A flow. If its task is dropped, it counts as reset at the drain.
#[derive(Debug)]
pub(crate) struct FlowRecord<'t> {
    telemetry: &'t Telemetry,
    pub(crate) info: FlowInfo,
    pub(crate) began: Instant,
    bytes: Bytes,
    call: Option<Box<Call<'t>>>,
    /// Set if a running drain or drill concerns the flow.
    judged: Option<Ticket>,
    /// For a flow to the edge: the settings of its Gateway.
    pub(crate) settings: Option<Arc<Settings>>,
    /// Whether the client expects an answer to all that it sends. Set it before the flow is connected.
    pub(crate) has_exchanges: bool,
    failover: Option<Arc<PortFailover>>,
    /// Whether each request has a record of its own.
    has_requests: bool,
    /// Held until the flow has a backend. Boxed, because the record outlasts it.
    pub(crate) until_connected: Option<Box<RwLockReadGuard<'t, ()>>>,
    is_over: bool,
}

#[derive(Debug)]
struct Call<'t> {
    record: Record<'t>,
    series: Connection,
    /// From and to the client.
    bytes: [AtomicU64; 2],
    /// Whether the last bytes came from the client.
    awaits_answer: AtomicBool,
    exchanges: Mutex<Exchanges>,
    has_outcome: AtomicBool,
    is_lost: AtomicBool,
}

impl<'t> FlowRecord<'t> {
    /// Begins the record of a flow that arrives now.
    pub(crate) fn begin(
        telemetry: &'t Telemetry,
        direction: Direction,
        callee: Callee,
        client: SocketAddr,
    ) -> Self {
        let info = FlowInfo {
            direction,
            callee,
            client,
            authenticated: false,
            path: None,
        };
        telemetry.metrics.began(&info);

        Self {
            telemetry,
            info,
            began: telemetry.process.now(),
            bytes: Bytes::default(),
            call: None,
            judged: None,
            settings: None,
            has_exchanges: false,
            failover: None,
            has_requests: false,
            until_connected: None,
            is_over: false,
        }
    }

    /// Counts the flow for a running drain or drill. Its outcome is whether its client gets an answer.
    pub(crate) fn judge(&mut self, call: Option<JudgedCall>) {
        self.judged = call.and_then(|call| self.telemetry.begin_judged(call, false));
    }

    /// `failover` learns where the flow connects. Call this before the flow is connected.
    pub(crate) fn report_to(&mut self, failover: Option<Arc<PortFailover>>) {
        self.has_exchanges |= failover.as_ref().is_some_and(|failover| failover.moves_flows);
        self.failover = failover;
    }

    /// The failure of a drill ends the flow.
    pub(crate) fn ends_for_drill(&self) {
        let is_unanswered = self.call.as_ref().is_some_and(|call| {
            call.awaits_answer.load(Ordering::Relaxed) && call.bytes[1].load(Ordering::Relaxed) == 0
        });

        if let (None, true, Some((service, _))) = (self.judged, is_unanswered, self.service_port()) {
            self.telemetry.ledger.lock().note_long_wait(&service, false);
        }
    }

    /// The bytes that the flow has carried. None while its client waits for an answer.
    pub(crate) fn progress(&self) -> Option<u64> {
        let call = self
            .call
            .as_ref()
            .filter(|call| !call.awaits_answer.load(Ordering::Relaxed))?;
        Some(call.bytes.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum())
    }

    /// Each request is recorded on its own. A gateway calls [`Self::count_backend`] for the first one.
    pub(crate) fn carries_requests(&mut self) {
        self.has_requests = true;
        self.until_connected = None;
        if let Some(ticket) = self.judged.take() {
            self.telemetry.ledger.lock().cancel(ticket);
        }

        if !self.telemetry.process.is_gateway() {
            self.telemetry
                .metrics
                .connected(&self.info, None, 0, self.after());
        }
    }

    /// Counts the flow in the metrics as connected to `endpoint`.
    pub(crate) fn count_backend(&mut self, endpoint: &EndpointLabels, attempts: usize) {
        let path = if endpoint.cluster == self.telemetry.process.cluster {
            Some(endpoint.security)
        } else {
            Some(Security::Tunnel)
        };
        let after = self.after();
        tracing::debug!(flow = %self.info.callee, client = %self.info.client, ?endpoint, ?after, "flow connected");
        self.bytes = self
            .telemetry
            .metrics
            .connected(&self.info, path, attempts, after);
        self.info.path = path;
    }

    /// The counters of its payload, once it is connected.
    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The flow has a backend. The process of the client counts it as a call.
    pub(crate) fn connected(&mut self, endpoint: EndpointLabels, attempts: usize) {
        self.until_connected = None;
        self.count_backend(&endpoint, attempts);

        if let Some(ticket) = self.judged {
            let greets = |port| self.telemetry.ledger.lock().greeters.contains(&port);
            let outcome = if self.service_port().is_some_and(greets) {
                CallClass::Silence
            } else {
                CallClass::Success
            };

            self.telemetry.note_judged(ticket, |call| {
                call.served_by = Some(endpoint.cluster.clone());
                call.outcome = outcome;
            });
        }

        if self.info.direction == Direction::Outbound {
            let zone = endpoint.address.and_then(|address| self.zone_of(address));
            let mut record = self.outbound();
            record.served_by(&EndpointLabels {
                zone: zone.unwrap_or_default(),
                ..endpoint
            });
            self.is_call(record);

            self.report_connect(self.cluster(), CallEnd::SUCCESS);
            if self.info.callee.protocol() == Protocol::Udp {
                self.telemetry.metrics.called(&self.info, CallEnd::SUCCESS);
            }
        }
    }

    /// The flow was meant for the cluster `first`, and has connected to `reached`.
    pub(crate) fn missed(&self, first: &ClusterId, reached: &ClusterId) {
        if let Some(failover) = &self.failover {
            failover.count_move(
                first,
                reached,
                moves::Cause::Overflow,
                self.telemetry.process.now(),
            );
            self.report_connect(Some(first), CallEnd::Broken);
        }
    }

    /// The connect is the only result that the flow has in `cluster`.
    fn report_connect(&self, cluster: Option<&ClusterId>, end: CallEnd) {
        if let Some((failover, cluster)) = self.failover.as_ref().zip(cluster) {
            let wait = self.after();
            let now = self.telemetry.process.now();
            failover.begin(cluster, now);
            failover.finish(cluster, Some(CallResult { end, wait }), None, now);
        }
    }

    /// The cluster that serves the flow.
    fn cluster(&self) -> Option<&ClusterId> {
        self.call.as_ref()?.record.labels.cluster.as_ref()
    }

    /// Counts the flow as the call of `record`.
    pub(crate) fn is_call(&mut self, mut record: Record<'t>) {
        record.began = self.began;
        record.settings.clone_from(&self.settings);
        record.labels.protocol = match self.info.callee.protocol() {
            Protocol::Udp => call::Protocol::Udp,
            Protocol::Tcp | Protocol::Sctp => call::Protocol::Tcp,
        };

        let observer = &self.telemetry.observer;
        self.call = Some(Box::new(Call {
            series: observer.connection(&record.labels, record.measured.is_other_zone),
            record,
            bytes: Default::default(),
            awaits_answer: AtomicBool::new(false),
            exchanges: Mutex::default(),
            has_outcome: AtomicBool::new(false),
            is_lost: AtomicBool::new(false),
        }));
    }

    /// Notes what one end of a TCP flow has done.
    pub(crate) fn observe(&self, party: Party, mut event: Event<'_>) {
        if let Some(call) = self.call.as_ref().filter(|_| self.has_exchanges) {
            // `100 Continue` is no answer.
            if let (Party::Server, Event::Data(data)) = (party, event)
                && call.exchanges.lock().awaits_head()
            {
                let rest = after_interim_responses(data);
                self.add_bytes(0, (data.len() - rest.len()) as u64);
                if rest.is_empty() {
                    return;
                }
                event = Event::Data(rest);
            }
            self.observe_exchange(call, party, event);
        }

        if !self.has_exchanges && self.info.direction == Direction::Outbound {
            self.observe_opaque(party, event);
        }

        match (party, event) {
            (Party::Client, Event::Data(data)) => self.count(data.len() as u64, 0),
            (Party::Server, Event::Data(data)) => self.count(0, data.len() as u64),
            (_, Event::End | Event::Reset) => {}
        }
    }

    fn observe_exchange(&self, call: &Call<'_>, party: Party, event: Event<'_>) {
        let mut exchanges = call.exchanges.lock();
        if exchanges.opens_frames(party, event) {
            self.telemetry.metrics.called(&self.info, CallEnd::SUCCESS);
        }
        if let Some(result) = exchanges.on_event(party, event, || self.telemetry.process.now()) {
            self.exchange_ended(result);
        }

        if let (Some(ticket), Party::Server, Event::Data(data)) = (self.judged, party, event)
            && let Some(status) = status_of(data)
        {
            self.telemetry
                .end_judged(ticket, |call| call.outcome = CallClass::of_response(status, None));
        }
    }

    /// A flow of another protocol has failed if the first sign of its server is a reset.
    fn observe_opaque(&self, party: Party, event: Event<'_>) {
        let Some(call) = self
            .call
            .as_ref()
            .filter(|call| !call.has_outcome.load(Ordering::Relaxed))
        else {
            return;
        };
        let end = match (party, event) {
            (Party::Client, Event::Data(_)) => return,
            (Party::Server, Event::Reset) => CallEnd::Broken,
            _ => CallEnd::SUCCESS,
        };

        call.has_outcome.store(true, Ordering::Relaxed);
        call.is_lost.store(end == CallEnd::Broken, Ordering::Relaxed);
        self.telemetry.metrics.called(&self.info, end);
    }

    fn exchange_ended(&self, result: CallResult) {
        tracing::trace!(flow = %self.info.callee, cluster = ?self.cluster(), ?result, "exchange ended");
        self.telemetry.metrics.called(&self.info, result.end);

        if let (Some(ticket), CallEnd::Abandoned) = (self.judged, result.end) {
            self.telemetry
                .end_judged(ticket, |call| call.outcome = result.end.class());
        }
    }

    /// Counts payload, which a drain or a drill takes for a question or an answer.
    pub(crate) fn count(&self, from_client: u64, to_client: u64) {
        let Some([sent, received]) = self.add_bytes(from_client, to_client) else {
            return;
        };
        if let Some(call) = self.call.as_ref().filter(|_| from_client + to_client > 0) {
            call.awaits_answer.store(to_client == 0, Ordering::Relaxed);
        }

        match self.judged.filter(|_| received == 0) {
            Some(ticket) if to_client > 0 => {
                if sent + from_client == 0 {
                    self.telemetry.ledger.lock().greeters.extend(self.service_port());
                }
                self.telemetry
                    .end_judged(ticket, |call| call.outcome = CallClass::Success);
            }
            Some(ticket) if sent == 0 && from_client > 0 => {
                self.telemetry
                    .note_judged(ticket, |call| call.outcome = CallClass::Silence);
            }
            _ => {}
        }
    }

    /// Returns the earlier bytes from and to the client, if the flow is a call.
    fn add_bytes(&self, from_client: u64, to_client: u64) -> Option<[u64; 2]> {
        let counters = [&self.bytes.from_client, &self.bytes.to_client];
        for (counter, bytes) in counters.into_iter().zip([from_client, to_client]) {
            if bytes > 0 {
                counter.inc_by(bytes);
            }
        }

        let call = self.call.as_ref()?;
        call.series.carried(from_client, to_client);
        Some([
            call.bytes[0].fetch_add(from_client, Ordering::Relaxed),
            call.bytes[1].fetch_add(to_client, Ordering::Relaxed),
        ])
    }

    /// Ends the record.
    pub(crate) fn end(mut self, end: Result<End, FlowError>) {
        use ErrorKind::{Abandoned, Denied, PortCheck};
        self.finish(&end);
        let destination = &self.info.callee;
        let client = self.info.client;
        let after = self.after();

        match end {
            Ok(End::Revoked(error)) => {
                tracing::warn!(%destination, %client, %error, "connection closed: the caller's certificate was revoked");
            }
            Ok(end) => tracing::debug!(%destination, %client, ?end, "flow ended"),
            // Denied calls have a line of their own.
            Err(error)
                if matches!(error.kind, Abandoned | Denied | PortCheck) || error.is_of_network_policy() =>
            {
                tracing::debug!(%destination, %client, %error, "flow ended");
            }
            Err(error) => self.telemetry.process.warn(|suppressed| {
                tracing::warn!(%destination, %client, %error, ?after, suppressed, "flow not connected");
            }),
        }
    }

    fn finish(&mut self, end: &Result<End, FlowError>) {
        self.is_over = true;
        self.end_judged(end);
        self.telemetry.metrics.ended(&self.info, end, self.after());

        if let (None, Direction::Outbound, Err(error)) = (&self.call, self.info.direction, end)
            && !self.has_requests
        {
            let mut record = self.outbound();
            record.labels.cause = Some(match error.kind {
                ErrorKind::Abandoned => return,
                ErrorKind::OverLimit => Cause::Overloaded,
                ErrorKind::NoRoute => Cause::NoEndpoint,
                _ => Cause::NotConnected,
            });
            self.telemetry.metrics.called(&self.info, CallEnd::Broken);
            self.is_call(record);
        }

        if let Some(mut call) = self.call.take() {
            if call.is_lost.into_inner() {
                call.record.labels.cause = Some(Cause::Lost);
                self.telemetry.observer.close_as(call.series, &call.record.labels);
            }

            let reason = match end {
                Ok(End::Completed) => String::new(),
                Ok(End::ResetByLocal(reason) | End::ResetByTunnel(reason)) => reason.clone(),
                Ok(End::ResetAtDrain) => "the sidecar was stopped".to_owned(),
                Ok(End::Revoked(error)) => error.to_string(),
                Err(error) => error.to_string(),
            };
            call.record
                .end_flow(call.bytes.map(AtomicU64::into_inner), reason);
        }
    }

    fn end_judged(&mut self, end: &Result<End, FlowError>) {
        let telemetry = self.telemetry;
        let is_reset = matches!(end, Ok(End::ResetByLocal(_) | End::ResetByTunnel(_)));

        if let Some(cluster) = self
            .cluster()
            .filter(|_| is_reset && self.info.direction == Direction::Outbound)
        {
            telemetry.note_reset(cluster);
        }

        match (self.judged.take(), end) {
            (None, _) => {}
            (Some(ticket), Err(error)) if error.kind == ErrorKind::Abandoned => {
                telemetry.ledger.lock().cancel(ticket)
            }
            (Some(ticket), _) => telemetry.end_judged(ticket, |call| {
                if is_reset || end.is_err() {
                    call.outcome = CallClass::Failure;
                }
            }),
        }
    }

    fn service_port(&self) -> Option<(ServiceKey, u16)> {
        let id = self.info.callee.service()?;
        Some((id.service.clone(), id.port))
    }

    fn outbound(&self) -> Record<'t> {
        Record::outbound(self.telemetry, &self.info.callee, self.info.client)
    }

    fn zone_of(&self, endpoint: SocketAddr) -> Option<String> {
        let snapshot = self.telemetry.process.snapshots.current()?;
        let id = self.info.callee.service()?;
        let own = snapshot
            .service(id.scope, &id.service)?
            .clusters
            .get(&snapshot.cluster)?;
        let mut endpoints = own.slices.iter().flat_map(|slice| &slice.endpoints);
        Some(endpoints.find(|one| one.address == endpoint.ip())?.zone.clone())
    }

    fn after(&self) -> Duration {
        self.telemetry.process.now().saturating_duration_since(self.began)
    }
}

impl Drop for FlowRecord<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.finish(&Ok(End::ResetAtDrain));
        }
    }
}
