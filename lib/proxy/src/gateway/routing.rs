//! Finds the backends that a new flow may reach. Both directions of a gateway use this.

use std::net::SocketAddr;

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::places::Target;
use tombolo_clusterset::model::snapshot::{Scope, Snapshot};
use tombolo_tunnel::when_woken;

use super::Gateway;
use super::endpoint_rules::{FlowCaller, Parties};
use super::network_rules::Arrival;
use crate::callee::{Callee, PortId};
use crate::changes::Subscription;
use crate::flow::Client;
use crate::flow::detect::Expectation;
use crate::telemetry::{Direction, End, FlowError, FlowRecord, JudgedCall};
use crate::upstream::backends::Side;
use crate::upstream::endpoints::affinity_key;
use crate::upstream::{Attempt, BackendConnection, NoRoute, Route, View};

/// What a flow asks for, and who has opened it.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) id: PortId,
    pub(super) target: Target,
    pub(super) destination: Destination,
    pub(super) arrival: Arrival,
    pub(super) caller: FlowCaller,
}

/// Where a flow goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Destination {
    /// An import. If kube-proxy has sent the flow here, it is meant for another cluster, unless the import has a detour.
    Import { has_kube_proxy: bool },
    /// An export of this cluster.
    Export,
    /// The gateway of this other cluster.
    Relay(ClusterId),
}

/// A flow whose bytes pass unread.
#[derive(Debug)]
pub(super) struct ByteFlow {
    pub(super) client: Client,
    pub(super) route: Box<Route>,
    /// The flow has a backend already if the gateway had to wait for its first bytes.
    pub(super) connected: Option<Box<BackendConnection>>,
}

impl Call {
    /// The call of `client`, which is at `address`. The box keeps it out of the task of the flow.
    pub(super) fn new(
        client: &Client,
        address: SocketAddr,
        target: Target,
        destination: Destination,
        arrival: Arrival,
    ) -> Box<Self> {
        Box::new(Self {
            id: PortId::of_target(Scope::Clusterset, &target, client.protocol()),
            target,
            destination,
            arrival,
            caller: FlowCaller::of(client, address),
        })
    }
}

impl Gateway {
    pub(super) fn begin_record(&self, call: &Call) -> FlowRecord<'_> {
        let direction = match call.destination {
            Destination::Import { .. } => Direction::Outbound,
            Destination::Export => Direction::Inbound,
            Destination::Relay(_) => Direction::Relayed,
        };

        FlowRecord::begin(
            &self.upstream.telemetry,
            direction,
            Callee::Service(call.id.clone()),
            call.caller.address,
        )
    }

    /// The route to the backends that the rules allow, and the call as a running drain or drill counts it.
    pub(super) async fn allowed_route(
        &self,
        call: &mut Call,
    ) -> Result<(Box<Route>, Option<JudgedCall>), FlowError> {
        let (mut attempts, judged) = self.attempts(call)?;
        let Call {
            id, arrival, caller, ..
        } = call;

        self.rules
            .admit(&self.upstream, arrival, caller, id, &mut attempts)
            .await?;
        let judged = self.rules.judged(&self.upstream, arrival, id, judged);

        let route = Route {
            source: caller.source.clone(),
            pod: caller.pod.clone(),
            caller: caller.original.clone(),
            hostname: call.target.hostname().cloned(),
            ..Route::new(Callee::Service(id.clone()), caller.address, attempts)
        };
        Ok((Box::new(route), judged))
    }

    /// Resolves when the access rules of the endpoint behind `attempt` deny `call`.
    pub(super) fn until_revoked(
        &self,
        call: &Call,
        attempt: Attempt,
        changes: Subscription,
    ) -> impl Future<Output = End> {
        let parties = Parties {
            caller: &call.caller,
            port: &call.id,
        };
        self.rules
            .until_revoked(&self.upstream.telemetry, parties, attempt, changes)
    }

    /// Resolves at the deadline of the gateway's drain, which resets all flows.
    pub(super) fn until_reset(&self) -> impl Future<Output = ()> {
        when_woken(self.upstream.process.shutdown.deadline_passed())
    }

    fn attempts(&self, call: &Call) -> Result<(Vec<Attempt>, Option<JudgedCall>), FlowError> {
        let Call {
            id,
            target,
            destination,
            caller,
            ..
        } = call;
        let side = match destination {
            Destination::Import { .. } => Side::Import,
            Destination::Export => Side::Export,
            Destination::Relay(cluster) => {
                let cluster = cluster.clone();
                let endpoint = target.endpoint.as_ref().map(|(_, address)| *address);
                return Ok((vec![Attempt::Cluster { cluster, endpoint }], None));
            }
        };

        let process = &self.upstream.process;
        let snapshot = &process.snapshots.current().ok_or(NoRoute::NoSnapshot)?;
        let view = View {
            snapshot,
            side,
            policies: None,
        };

        let identity = || {
            caller
                .source
                .as_ref()
                .map_or_else(|| process.identity.id().to_string(), ToString::to_string)
        };
        let (mut attempts, judged) =
            self.upstream
                .attempts(view, id, target, affinity_key(caller.address.ip(), identity))?;

        let has_kube_proxy = *destination == Destination::Import { has_kube_proxy: true };
        if has_kube_proxy && !has_detour(snapshot, id) {
            attempts.sort_by_key(|attempt| attempt.cluster().is_none());
        }

        Ok((attempts, judged))
    }
}

/// Only a valid first request counts as HTTP. A connection with an invalid one passes as bytes, so that the server decides about it.
pub(super) fn valid_requests() -> Expectation {
    Expectation {
        needs_valid_head: true,
        ..Expectation::default()
    }
}

pub(super) fn has_detour(snapshot: &Snapshot, id: &PortId) -> bool {
    let import = snapshot.imports.get(&id.service);
    import.is_some_and(|import| import.has_detour)
}
