//! The flows from tunnels, to an export or on to another cluster.
//!
//! ```text
//! limit ─▶ route ─▶ NetworkPolicies ─▶ access rules of the endpoints ─┬─▶ connect ─▶ copy
//!                                                                     └─▶ HTTP to an export with a cap: `remote_calls`
//! ```

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::balance::limited::Unit;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::places::Target;
use tombolo_clusterset::model::pod_name::PodName;
use tombolo_tunnel::{FlowPath, IncomingFlow, Payload, when_woken};

use super::Gateway;
use super::network_rules::Arrival;
use super::remote_calls::{self, PeerFlow};
use super::routing::{ByteFlow, Call, Destination};
use crate::callee::PortId;
use crate::changes::Subscription;
use crate::codec::Version;
use crate::flow::{self, Client, Permit};
use crate::telemetry::{End, ErrorKind, FlowError, FlowRecord};
use crate::upstream::Route;
use crate::upstream::backends::{self, Side};

/// How often a kept flow checks that a new one would be treated alike.
const OFFER_CHECK_EVERY: Duration = Duration::from_secs(5);

impl Gateway {
    /// Serves a flow from a tunnel. It goes on to the cluster `relay`, or else to an export. `admission` says
    /// whether its peer may open it.
    pub fn serve_peer(
        self: Arc<Self>,
        flow: IncomingFlow,
        relay: Option<ClusterId>,
        admission: Result<(), FlowError>,
    ) -> impl Future<Output = ()> {
        let header = flow.header();
        let target = Target {
            service: header.service.clone(),
            port: header.port,
            endpoint: (header.endpoint).map(|address| (self.upstream.process.cluster.clone(), address)),
            pod: header.hostname.clone().map(PodName::Host),
        };
        let address = header.client;
        let destination = relay.map_or(Destination::Export, Destination::Relay);
        let arrival = Arrival::in_tunnel(&flow, &self.upstream.process);

        let client = Client::Tunnel(Box::new(flow));
        let call = Call::new(&client, address, target, destination, arrival);

        self.serve_call(client, call, admission.map_err(Box::new))
    }

    /// Serves one flow until it ends.
    async fn serve_call(
        self: Arc<Self>,
        client: Client,
        mut call: Box<Call>,
        admission: Result<(), Box<FlowError>>,
    ) {
        let mut record = self.begin_record(&call);

        // Subscribed before the rules are asked, so that no change is missed.
        let changes = self.upstream.process.changes.subscribe();
        let retirement = self.retirement(&client, &call);

        // Short steps are boxed, so that their memory is free while the flow lasts.
        let opened = Box::pin(self.open_peer(client, &mut call, admission, &mut record)).await;
        let end = match opened {
            Ok((_permit, opened)) => {
                let end = tokio::select! {
                    end = self.carry(opened, &call, changes, &mut record) => end,
                    () = self.until_reset() => Ok(End::ResetAtDrain),
                    Some(()) = OptionFuture::from(retirement.map(when_woken)) => Ok(End::Completed),
                };
                self.note_failure(&call, &end);
                end
            }
            Err(error) => Err(error),
        };
        record.end(end);
    }

    /// Counts the flow against the limits, and finds its route.
    async fn open_peer(
        &self,
        client: Client,
        call: &mut Call,
        admission: Result<(), Box<FlowError>>,
        record: &mut FlowRecord<'_>,
    ) -> Result<(Permit, PeerFlow), FlowError> {
        let upstream = &self.upstream;
        let permit = match Permit::new(&upstream.process, &self.peers, client.source(call.caller.address)) {
            Ok(permit) => permit,
            Err(full) => return Err(client.refuse(full.into()).await),
        };

        // A sidecar judges its calls itself, and does not know the NetworkPolicies.
        let is_denied_at_home = self.rules.denies_at_home(upstream, &call.arrival, &call.id);
        let allowed = match admission {
            Ok(()) => self.allowed_route(call).await,
            Err(error) => Err(*error),
        };
        let (mut route, judged) = match allowed {
            Ok(allowed) => allowed,
            Err(error) => return Err(client.refuse(error.or_denied_at_home(is_denied_at_home)).await),
        };
        route.is_denied_at_home = is_denied_at_home;
        pass_header_on(&client, &mut route);

        let opened = match client {
            Client::Tunnel(flow) if call.destination == Destination::Export => {
                remote_calls::open(upstream, flow, &call.id, route).await
            }
            client => Ok(PeerFlow::Bytes(
                ByteFlow {
                    client,
                    route,
                    connected: None,
                },
                None,
            )),
        };
        record.judge(judged);
        Ok((permit, opened?))
    }

    /// Passes the bytes or the requests of a flow on.
    async fn carry(
        &self,
        opened: PeerFlow,
        call: &Call,
        changes: Subscription,
        record: &mut FlowRecord<'_>,
    ) -> Result<End, FlowError> {
        let upstream = &self.upstream;
        let on_connected = |attempt| {
            if call.destination == Destination::Export {
                self.refusing.lock().on_success(&call.id);
            }
            self.until_revoked(call, attempt, changes.clone())
        };

        match opened {
            PeerFlow::Bytes(
                ByteFlow {
                    client,
                    route,
                    connected,
                },
                _remote_call,
            ) => {
                flow::forward(
                    upstream,
                    client,
                    &self.peers,
                    route,
                    connected,
                    record,
                    on_connected,
                )
                .await
            }
            PeerFlow::Requests(flow) => {
                let revoked = on_connected(flow.connected.attempt.clone());
                Box::pin(flow.serve(upstream, &call.id, call.caller.address, record, revoked)).await
            }
        }
    }

    /// Remembers that the pods of an export have refused a flow.
    fn note_failure(&self, call: &Call, end: &Result<End, FlowError>) {
        if let (Destination::Export, Err(error)) = (&call.destination, end)
            && error.kind == ErrorKind::NotConnected
        {
            self.refusing
                .lock()
                .on_failure(&call.id, &error.detail, self.upstream.process.now());
        }
    }

    /// Watches a flow to an export, if it names its endpoint or its opener keeps it for further requests.
    fn retirement(
        &self,
        client: &Client,
        call: &Call,
    ) -> Option<Pin<Box<impl Future<Output = ()> + use<'_>>>> {
        let Client::Tunnel(flow) = client else {
            return None;
        };
        let payload = flow.header().payload;
        let can_be_outdated = call.target.endpoint.is_some() || payload != Payload::Bytes;

        (call.destination == Destination::Export && can_be_outdated).then(|| {
            Box::pin(self.retire_when_outdated(flow.path(), payload, call.id.clone(), call.target.clone()))
        })
    }

    /// Tells the opener of a flow when a new one to `target` would be refused, go to another port, or count otherwise against
    /// a cap. The opener's snapshot may be older, and it keeps its flows for further requests.
    ///
    /// It returns only for UDP. Such a flow must end, or it would reach the next pod at that address.
    async fn retire_when_outdated(&self, path: FlowPath, payload: Payload, id: PortId, target: Target) {
        let snapshots = &self.upstream.process.snapshots;
        let treatment = || {
            let snapshot = snapshots.current()?;
            let counts_requests = remote_calls::unit(&snapshot, &id, payload) == Some(Unit::Request);
            if target.endpoint.is_none() {
                return Some((None, counts_requests));
            }

            let attempt = backends::of_pod(&snapshot, Side::Export, &id, &target)?;
            let is_read = counts_requests && attempt.security() == Security::Plain;
            Some((Some(attempt), is_read))
        };
        let first = treatment();

        if id.protocol == Protocol::Udp {
            let mut snapshots = snapshots.receiver();
            while treatment() == first && snapshots.changed().await.is_ok() {}
            return;
        }

        loop {
            tokio::time::sleep(OFFER_CHECK_EVERY).await;
            if first.is_none() || treatment() != first {
                path.retire();
                return std::future::pending().await;
            }
        }
    }
}

/// Copies what the opener of a flow has said about its content into `route`.
fn pass_header_on(client: &Client, route: &mut Route) {
    route.client_hello = client.client_hello();

    if let Client::Tunnel(flow) = client {
        let header = flow.header();
        route.version = header.is_http1.then_some(Version::Http1);
        route.payload = header.payload;
        route.places.clone_from(&header.places);
        route.opener = Some(flow.path());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_takes_little_memory() {
        fn size_of_task<A, B, C, D, F: Future>(_: fn(A, B, C, D) -> F) -> usize {
            size_of::<F>()
        }
        let size = size_of_task(Gateway::serve_call);
        assert!(size <= 2200, "{size} bytes");
    }
}
