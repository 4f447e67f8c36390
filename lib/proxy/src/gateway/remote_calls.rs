//! Applies the [limit for the calls of other clusters](crate::receivers) to the flows from tunnels.
//!
//! - A pod with a sidecar limits its requests itself.
//! - For other pods, the gateway reads the requests, if their caller reads them too or the export states a cap. Each flow keeps one
//!   connection to one pod, as it would with bytes.
//! - Flows of other protocols count as calls, and only against a stated cap.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tombolo_clusterset::Snapshot;
use tombolo_clusterset::balance::limited::is_limited;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::app_protocol::{AppProtocol, app_protocol};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_daemon::seam::net::Stream;
use tombolo_observability::call::{Direction, Labels};
use tombolo_tunnel::{FlowPath, Handling, IncomingFlow, Payload, when_woken};

use super::requests::IDLE_GRACE;
use super::{Opened, valid_requests};
use crate::callee::PortId;
use crate::codec::Version;
use crate::codec::message::RequestHead;
use crate::flow::Client;
use crate::flow::detect::{self, Protocol as Spoken};
use crate::http::{self, Downstream, Exchange, Handler, HttpTarget, NextStep, Role, Session};
use crate::telemetry::{Bytes, End, FlowError, FlowRecord, Record};
use crate::upstream::endpoints::Endpoint;
use crate::upstream::port::Port;
use crate::upstream::{BackendConnection, Route, Upstream};

/// What counts against the limit of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CountingUnit {
    Nothing,
    Connections,
    Requests,
}

/// A flow whose requests the gateway reads, with the connection to its pod.
#[derive(Debug)]
pub(super) struct ReadFlow {
    stream: Stream,
    version: Version,
    path: FlowPath,
    pub(super) connected: BackendConnection,
}

#[derive(Debug)]
struct RequestHandler {
    session: Session,
    id: PortId,
    port: Arc<Port>,
    bytes: Bytes,
}

/// What counts of a flow with `payload` to the exported port `id`.
pub(super) fn counted(snapshot: &Snapshot, id: &PortId, payload: Payload) -> CountingUnit {
    let limited = id
        .find_export(snapshot)
        .filter(|(export, port)| is_limited(export, port));
    let Some((export, port)) = limited.filter(|_| id.protocol == Protocol::Tcp) else {
        return CountingUnit::Nothing;
    };

    match payload {
        Payload::Http1 | Payload::Http2 => CountingUnit::Requests,
        Payload::Bytes if export.remote_calls.cap_per_pod().is_none() => CountingUnit::Nothing,
        // The idle connections of a pool are no load.
        Payload::Bytes if app_protocol(port) == AppProtocol::Http => CountingUnit::Requests,
        Payload::Bytes => CountingUnit::Connections,
    }
}

/// Connects a flow whose requests count, and finds out whether the gateway must read them.
pub(super) async fn open(
    upstream: &Arc<Upstream>,
    mut flow: Box<IncomingFlow>,
    route: Box<Route>,
) -> Result<Opened, FlowError> {
    let connected = tokio::select! {
        connected = upstream.connect_flow(&route) => connected,
        () = flow.abandoned() => return Err(FlowError::abandoned()),
    };
    let mut connected = match connected {
        Ok(connected) if connected.attempt.security() == Security::Plain => connected,
        Ok(connected) => {
            return Ok(Opened::Bytes(
                Client::Tunnel(flow),
                route,
                Some(Box::new(connected)),
            ));
        }
        Err(error) => return Err(Client::Tunnel(flow).refuse(error).await),
    };

    let handling = Handling {
        is_nested: false,
        reads_requests: true,
    };
    let path = flow.path();
    let accepted = flow.accept_with(handling).await;
    let mut stream = Stream::from(Box::new(accepted.map_err(|_| FlowError::abandoned())?));

    let spoken = match route.payload {
        Payload::Http1 => Spoken::Http(Version::Http1),
        Payload::Http2 => Spoken::Http(Version::Http2),
        Payload::Bytes => {
            let spoken;
            (stream, connected.backend, spoken) = tokio::select! {
                first = detect::first_speaker(stream, connected.backend, valid_requests()) => first?,
                () = upstream.process.shutdown.deadline_passed() => return Err(FlowError::abandoned()),
            };
            spoken
        }
    };

    Ok(match spoken {
        Spoken::Http(version) => Opened::ReadFlow(Box::new(ReadFlow {
            stream,
            version,
            path,
            connected,
        })),
        _ => {
            connected.backend = connected.backend.gated(&path);
            Opened::Bytes(Client::Connection(stream), route, Some(Box::new(connected)))
        }
    })
}

impl ReadFlow {
    /// Serves the requests of `client` to the port `id`, until the flow ends or `revoked` resolves.
    pub(super) async fn serve(
        self,
        upstream: &Arc<Upstream>,
        id: &PortId,
        client: SocketAddr,
        record: &mut FlowRecord<'_>,
        revoked: impl Future<Output = End>,
    ) -> Result<End, FlowError> {
        let process = &upstream.process;
        let BackendConnection {
            attempt,
            backend,
            attempts,
            ..
        } = self.connected;
        record.connected(attempt.labels(&process.cluster), attempts);

        let address = attempt.address().unwrap_or(client);
        let pod = Endpoint::at(address, attempt, &process.cluster);
        let downstream = Downstream::new(Role::Receiver(Arc::new(pod), self.path));
        downstream.offer(backend, process.now());

        let handler = RequestHandler {
            session: Session {
                upstream: Arc::clone(upstream),
                client,
                affinity: client.ip(),
                version: self.version,
                downstream,
            },
            id: id.clone(),
            port: Arc::new(Port::without_policies(id, process)),
            bytes: record.bytes().clone(),
        };

        let head = RequestHead::placeholder();
        if let Err(reason) = Box::pin(http::connect_ahead(
            &handler.session,
            &handler.target(&head),
            &head,
        ))
        .await
        {
            return Ok(End::ResetByLocal(reason));
        }

        Ok(tokio::select! {
            biased;
            end = http::serve(handler, self.stream) => end,
            end = when_woken(revoked) => end,
        })
    }
}

impl RequestHandler {
    fn target(&self, head: &RequestHead) -> HttpTarget {
        HttpTarget::new(&self.session, head, None, Arc::clone(&self.port), None)
    }
}

impl Handler for RequestHandler {
    fn session(&self) -> &Session {
        &self.session
    }

    /// The caller's proxy counts the request as a call, so only its bytes count here.
    async fn serve(&self, exchange: &mut Exchange<'_>) -> io::Result<NextStep> {
        let Session { upstream, client, .. } = &self.session;
        let labels = Labels {
            direction: Direction::Inbound,
            ..Labels::default()
        };
        let mut record = Record::begin(&upstream.telemetry, labels, *client, self.id.port);
        record.note_request(&exchange.head);

        record.remote_call = match upstream.admit_remote_call(&self.id) {
            Ok(call) => call,
            Err(full) => return exchange.refuse_at_limit(&full, &mut record).await,
        };
        let target = self.target(&exchange.head);
        let served = exchange
            .forward(&self.session, &target, &mut record, &|_, _| {})
            .await;

        self.bytes.from_client.inc_by(record.measured.request_bytes);
        self.bytes.to_client.inc_by(record.measured.response_bytes);
        served
    }

    fn drain_grace(&self) -> Duration {
        IDLE_GRACE
    }
}
