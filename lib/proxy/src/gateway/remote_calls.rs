//! Applies the [cap for the calls of other clusters](crate::receivers) to the flows from tunnels. Without a cap, they pass as bytes.
//!
//! - Requests count until their response begins. A pod's sidecar counts them itself, and for other pods the gateway reads them. Each
//!   flow keeps one connection to one pod, as it would with bytes.
//! - A flow of another protocol counts as one call.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tombolo_clusterset::Snapshot;
use tombolo_clusterset::balance::limited::Unit;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::app_protocol::{AppProtocol, app_protocol};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_daemon::seam::net::Stream;
use tombolo_observability::call::{Direction, Labels};
use tombolo_tunnel::{FlowPath, Handling, IncomingFlow, Payload, when_woken};

use super::requests::IDLE_GRACE;
use super::routing::{ByteFlow, valid_requests};
use crate::callee::PortId;
use crate::codec::Version;
use crate::codec::message::RequestHead;
use crate::flow::Client;
use crate::flow::detect::{self, Protocol as Spoken};
use crate::http::{self, Downstream, Exchange, Handler, HttpTarget, NextStep, Role, Session};
use crate::receivers::RemoteCall;
use crate::telemetry::{Bytes, End, FlowError, FlowRecord, Record};
use crate::upstream::endpoints::Endpoint;
use crate::upstream::port::Port;
use crate::upstream::{BackendConnection, Route, Upstream};

/// A flow from a tunnel, once its way is known.
#[derive(Debug)]
pub(super) enum PeerFlow {
    /// Its bytes pass unread. It may count against a cap.
    Bytes(ByteFlow, Option<RemoteCall>),
    /// Its requests count against a cap.
    Requests(Box<ReadFlow>),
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

/// What counts of a flow with `payload` to the exported port `id`. None if that port has no cap.
pub(super) fn unit(snapshot: &Snapshot, id: &PortId, payload: Payload) -> Option<Unit> {
    let (export, port) = id.find_export(snapshot)?;
    if export.remote_calls.cap_per_pod().is_none() || id.protocol != Protocol::Tcp {
        return None;
    }

    // The idle connections of a pool are no load.
    let has_requests = payload != Payload::Bytes || app_protocol(port) == AppProtocol::Http;
    Some(if has_requests {
        Unit::Request
    } else {
        Unit::Connection
    })
}

/// Opens a flow to the exported port `id`, and counts it if the port has a cap.
pub(super) async fn open(
    upstream: &Arc<Upstream>,
    flow: Box<IncomingFlow>,
    id: &PortId,
    route: Box<Route>,
) -> Result<PeerFlow, FlowError> {
    let snapshot = upstream.process.snapshots.current();
    let counted = match snapshot.and_then(|snapshot| unit(&snapshot, id, route.payload)) {
        Some(Unit::Request) => return open_for_requests(upstream, flow, id, route).await,
        Some(Unit::Connection) => upstream.admit_remote_call(id, Unit::Connection),
        None => Ok(None),
    };

    let client = Client::Tunnel(flow);
    match counted {
        Ok(call) => Ok(PeerFlow::Bytes(
            ByteFlow {
                client,
                route,
                connected: None,
            },
            call,
        )),
        Err(full) => Err(client.refuse(full.into()).await),
    }
}

/// Connects a flow that should carry requests, and finds out whether the gateway must read them.
async fn open_for_requests(
    upstream: &Arc<Upstream>,
    mut flow: Box<IncomingFlow>,
    id: &PortId,
    route: Box<Route>,
) -> Result<PeerFlow, FlowError> {
    let connected = tokio::select! {
        connected = upstream.connect_flow(&route) => connected,
        () = flow.abandoned() => return Err(FlowError::abandoned()),
    };
    let mut connected = match connected {
        Ok(connected) if connected.attempt.security() == Security::Plain => connected,
        Ok(connected) => {
            let client = Client::Tunnel(flow);
            let connected = Some(Box::new(connected));
            return Ok(PeerFlow::Bytes(
                ByteFlow {
                    client,
                    route,
                    connected,
                },
                None,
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
        Spoken::Http(version) => PeerFlow::Requests(Box::new(ReadFlow {
            stream,
            version,
            path,
            connected,
        })),
        _ => {
            // TLS hides its requests, so its connection counts.
            let call = upstream.admit_remote_call(id, Unit::Connection)?;
            connected.backend = connected.backend.gated(&path);

            let client = Client::Connection(stream);
            let connected = Some(Box::new(connected));
            PeerFlow::Bytes(
                ByteFlow {
                    client,
                    route,
                    connected,
                },
                call,
            )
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

        exchange.remote_call = match upstream.admit_remote_call(&self.id, Unit::Request) {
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
