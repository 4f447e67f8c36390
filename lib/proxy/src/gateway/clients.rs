//! The flows from clients of this cluster to imports.
//!
//! ```text
//! limit ─▶ detect ─┬─▶ other: route ─▶ NetworkPolicies ─▶ access rules of the endpoints ─▶ connect ─▶ copy
//!                  └─▶ HTTP to a service with several exporters: `requests`
//! ```

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tombolo_clusterset::model::app_protocol::{AppProtocol, app_protocol};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::policy::balances_requests;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_clusterset::network::Entry;
use tombolo_daemon::seam::net::Stream;

use super::Gateway;
use super::network_rules::Arrival;
use super::requests::Requests;
use super::routing::{ByteFlow, Call, Destination, valid_requests};
use crate::callee::PortId;
use crate::codec::Version;
use crate::flow::detect::{self, PATIENCE, Protocol as Spoken, SILENCE};
use crate::flow::{self, Client, Permit};
use crate::listen::Listeners;
use crate::telemetry::{End, FlowError, FlowRecord};
use crate::upstream::refusal::{RefusalProbe, Subject};
use crate::upstream::{BackendConnection, Route};

/// The flow of a client, once its protocol is known.
#[derive(Debug)]
enum ClientFlow {
    Bytes(ByteFlow),
    /// The gateway balances its requests.
    Requests(Stream, Version),
}

impl Gateway {
    /// The listeners for imports. `has_kube_proxy`: it sends the clients here, so endpoints of this cluster come last.
    #[must_use]
    pub fn listeners(self: &Arc<Self>, has_kube_proxy: bool) -> Listeners {
        let gateway = Arc::clone(self);
        let serve = move |client: Client, address, port, target| {
            let protocol = client.protocol();
            let arrival = Arrival::at_listener(address, Entry { protocol, port });
            let call = Call::new(
                &client,
                address,
                target,
                Destination::Import { has_kube_proxy },
                arrival,
            );

            Arc::clone(&gateway).serve_client(client, call).boxed()
        };

        Listeners::new(Arc::clone(&self.upstream), Arc::new(serve))
    }

    /// Serves one flow until it ends. Returns a probe if it has found no backend.
    async fn serve_client(self: Arc<Self>, client: Client, mut call: Box<Call>) -> Option<Box<RefusalProbe>> {
        let upstream = &self.upstream;
        let mut record = self.begin_record(&call);
        record.until_connected = self.connecting.try_read().ok().map(Box::new);
        record.has_exchanges = self.is_http(&call.id);

        // Subscribed before the rules are asked, so that no change is missed.
        let changes = upstream.process.changes.subscribe();

        // Short steps are boxed, so that their memory is free while the flow lasts.
        let opened = Box::pin(self.open_client(client, &mut call, &mut record)).await;
        let end = match opened {
            Ok((
                _permit,
                ClientFlow::Bytes(ByteFlow {
                    client,
                    route,
                    connected,
                }),
            )) => {
                let revoked = |attempt| self.until_revoked(&call, attempt, changes.clone());
                tokio::select! {
                    end = flow::forward(upstream, client, &self.clients, route, connected, &mut record, revoked) => end,
                    () = self.until_reset() => Ok(End::ResetAtDrain),
                }
            }
            Ok((_permit, ClientFlow::Requests(stream, version))) => {
                let end = Box::pin(self.requests(*call).serve(stream, version, &mut record)).await;
                record.end(end);
                return None;
            }
            Err(error) => Err(error),
        };

        let is_unserved = end.as_ref().is_err_and(|error| error.is_refusal);
        record.end(end);
        is_unserved.then(|| self.refusal_probe(*call))
    }

    /// Counts the flow against its limit, and detects whether the gateway balances its requests.
    async fn open_client(
        &self,
        client: Client,
        call: &mut Call,
        record: &mut FlowRecord<'_>,
    ) -> Result<(Permit, ClientFlow), FlowError> {
        let process = &self.upstream.process;
        let permit = match Permit::new(process, &self.clients, client.source(call.caller.address)) {
            Ok(permit) => permit,
            Err(full) => return Err(client.refuse(full.into()).await),
        };

        let silence = self.wait_for_requests(call);
        let opened = match client {
            Client::Connection(stream) if silence.is_some() => {
                match detect::protocol(process, stream, valid_requests(), silence).await? {
                    (stream, Spoken::Http(version)) => ClientFlow::Requests(stream, version),
                    (stream, spoken) => {
                        self.route_client(Client::Connection(stream), spoken == Spoken::Silent, call, record)
                            .await?
                    }
                }
            }
            client => self.route_client(client, false, call, record).await?,
        };
        Ok((permit, opened))
    }

    /// Finds the route of a client that has sent no request. One that `is_silent` may still send one.
    async fn route_client(
        &self,
        client: Client,
        is_silent: bool,
        call: &mut Call,
        record: &mut FlowRecord<'_>,
    ) -> Result<ClientFlow, FlowError> {
        let (route, judged) = match self.allowed_route(call).await {
            Ok(allowed) => allowed,
            Err(error) => return Err(client.refuse(error).await),
        };
        if call.target.endpoint.is_none() {
            record.report_to(self.upstream.failover_of_flows(&call.id));
        }

        let opened = match client {
            Client::Connection(stream) if is_silent => self.open_silent(stream, route, record).await,
            client => Ok(ClientFlow::Bytes(ByteFlow {
                client,
                route,
                connected: None,
            })),
        };
        if !matches!(opened, Ok(ClientFlow::Requests(..))) {
            record.judge(judged);
        }
        opened
    }

    /// Connects a client that has sent nothing. Its server may speak first, or a pool may use it later.
    async fn open_silent(
        &self,
        stream: Stream,
        route: Box<Route>,
        record: &mut FlowRecord<'_>,
    ) -> Result<ClientFlow, FlowError> {
        let connected = self.upstream.connect_flow(&route).await?;
        record.until_connected = None;

        let (stream, backend, spoken) = tokio::select! {
            first = detect::first_speaker(stream, connected.backend, valid_requests()) => first?,
            () = self.upstream.process.shutdown.deadline_passed() => return Err(FlowError::abandoned()),
        };
        if let Spoken::Http(version) = spoken {
            return Ok(ClientFlow::Requests(stream, version));
        }

        let connected = Box::new(BackendConnection { backend, ..connected });
        Ok(ClientFlow::Bytes(ByteFlow {
            client: Client::Connection(stream),
            route,
            connected: Some(connected),
        }))
    }

    /// How long the client of `call` may take to send its first bytes, before it gets a backend. None: the
    /// gateway reads none of its requests.
    fn wait_for_requests(&self, call: &Call) -> Option<Duration> {
        if call.target.endpoint.is_some() {
            return None;
        }

        let snapshot = self.upstream.process.snapshots.current()?;
        let (import, port) = call.id.find(&snapshot)?;

        let wait = if app_protocol(port) == AppProtocol::Http {
            PATIENCE
        } else {
            SILENCE
        };
        balances_requests(&import.spec, port, import.clusters.len()).then_some(wait)
    }

    fn is_http(&self, id: &PortId) -> bool {
        let snapshot = self.upstream.process.snapshots.current();
        let found = snapshot.as_ref().and_then(|snapshot| id.find(snapshot));

        id.protocol == Protocol::Tcp && found.is_some_and(|(_, port)| app_protocol(port) == AppProtocol::Http)
    }

    fn requests(&self, call: Call) -> Requests {
        Requests {
            upstream: Arc::clone(&self.upstream),
            rules: Arc::clone(&self.rules),
            connecting: Arc::clone(&self.connecting),
            port: call.id,
            client: call.caller.address,
            arrival: call.arrival,
            has_kube_proxy: call.destination == Destination::Import { has_kube_proxy: true },
        }
    }

    fn refusal_probe(&self, call: Call) -> Box<RefusalProbe> {
        let Call { target, caller, .. } = call;
        let subject = Subject::Service(Scope::Clusterset, target);

        RefusalProbe::new(&self.upstream, subject, caller.address).for_client(caller.pod, caller.original)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_takes_little_memory() {
        fn size_of_task<A, B, C, F: Future>(_: fn(A, B, C) -> F) -> usize {
            size_of::<F>()
        }
        let size = size_of_task(Gateway::serve_client);
        assert!(size <= 1900, "{size} bytes");
    }
}
