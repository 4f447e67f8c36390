//! A connection on which another sidecar opens streams. Each stream is served like a connection of its own.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tombolo_daemon::connection_limit::LimitError;
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::when_woken;

use super::Inbound;
use super::caller::Caller;
use super::requests::Requests;
use crate::callee::Callee;
use crate::codec::Version;
use crate::flow::Permit;
use crate::http;
use crate::telemetry::{Direction, End, FlowRecord};
use crate::transport::mux::{Growth, IncomingStream, Multiplexer, Side};

/// After this time, the caller must prove its identity again for further streams. Sidecars do so earlier by
/// themselves.
const AGE_MAX: Duration = Duration::from_secs(3600);

struct AdmittedStream {
    stream: Stream,
    _permit: Option<Permit>,
}

/// Serves the streams of `connection` until it ends.
pub(super) async fn serve(
    inbound: &Arc<Inbound>,
    connection: Stream,
    caller: &Caller,
    client: SocketAddr,
) -> End {
    let process = &inbound.upstream().process;
    let growth = caller.rtt.map_or_else(Growth::none, |rtt| Growth {
        budget: Arc::clone(&process.budget),
        rtt,
    });
    let multiplexer = Multiplexer::new(Side::Callee, growth);

    let mut is_first = true;
    let accept = |stream: IncomingStream| {
        // The first stream uses the permit of its connection, because its request is already on its way.
        let permit = (!std::mem::take(&mut is_first))
            .then(|| Permit::new(process, &inbound.connections, client.ip()))
            .transpose();

        let admitted = permit.map(|permit| AdmittedStream {
            stream: stream.accept(),
            _permit: permit,
        });
        tokio::spawn(serve_stream(
            Arc::clone(inbound),
            admitted,
            caller.clone(),
            client,
        ));
    };

    let aging = async {
        tokio::select! {
            () = process.shutdown.drain() => {}
            () = tokio::time::sleep(AGE_MAX) => {}
        }
        multiplexer.go_away();
        std::future::pending().await
    };

    tokio::select! {
        biased;
        ended = multiplexer.drive(connection, accept) => ended.map_or_else(|error| End::ResetByLocal(error.to_string()), |()| End::Completed),
        never = when_woken(aging) => never,
        end = when_woken(inbound.until_grant_ends(caller.peer_cluster())) => end,
        reason = when_woken(caller.until_revoked(&process.identity)) => End::Revoked(reason),
    }
}

async fn serve_stream(
    inbound: Arc<Inbound>,
    admitted: Result<AdmittedStream, LimitError>,
    caller: Caller,
    client: SocketAddr,
) {
    let upstream = inbound.upstream();
    let callee = Callee::Application(inbound.application.address);
    let mut record = FlowRecord::begin(&upstream.telemetry, Direction::Inbound, callee, client);
    record.info.authenticated = true;

    let AdmittedStream { stream, _permit } = match admitted {
        Ok(admitted) => admitted,
        Err(full) => return record.end(Err(full.into())),
    };

    record.carries_requests();
    let end = tokio::select! {
        biased;
        end = http::serve(Requests::new(&inbound, caller, client, Version::Http1), stream) => end,
        () = when_woken(upstream.process.shutdown.deadline_passed()) => End::ResetAtDrain,
    };
    record.end(Ok(end));
}
