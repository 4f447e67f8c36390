//! New flows, from this cluster and from other clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tombolo_clusterset::balance::dispatch::{Dispatch, Step};
use tombolo_clusterset::balance::select::{Rank, Signals};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_clusterset::{ClusterId, Import, ImportedCluster, ServiceKey, Steering};
use tombolo_gateway::admission::admit;
use tombolo_proxy::PortId;
use tombolo_proxy::upstream::Attempt;
use tombolo_proxy::upstream::backends::{of_export, of_import};
use tombolo_proxy::upstream::endpoints::{Choice, Endpoints};

use super::{FLOWS_MAX, Flow, FlowState, Gateway, Request, TUNNEL_TIMEOUT};
use crate::environment::{Environment, Fact};
use crate::mutant::Mutant;
use crate::tunnels::Packet;

impl Gateway {
    /// Decides on a flow from `peer`. Returns whether it is connected, and whether another cluster may be tried.
    pub(super) fn admit(
        &self,
        peer: &ClusterId,
        service: &ServiceKey,
        port: u16,
        endpoint: Option<IpAddr>,
        env: &mut Environment,
    ) -> (bool, bool) {
        let Some(snapshot) = self.snapshot.clone() else {
            return (false, true);
        };
        let mut port = PortId {
            scope: Scope::Clusterset,
            service: service.clone(),
            protocol: Protocol::Tcp,
            port,
        };
        if let Err(refused) = admit(peer, &port, endpoint, &snapshot) {
            let export = snapshot.exports.get(service);
            let open = export.filter(|_| env.has(Mutant::NoAdmissionCheck));
            match open.and_then(|export| export.spec.ports.first()) {
                Some(opened) => port.port = opened.port,
                None => return (false, refused.refusal().may_move()),
            }
        }
        let at = self.number;
        let from = peer.clone();
        let key = service.clone();
        env.note(format_args!("gateway {at} admits {from} to {key}"));
        env.facts.push(Fact::Admitted {
            at,
            from,
            key,
            snapshot: Arc::clone(&snapshot),
        });
        // For a headless service, admission has already checked the endpoint.
        let picked = endpoint.is_some()
            || snapshot.exports.get(service).is_some_and(|export| {
                let backends = of_export(&snapshot, export, &port, &self.from, &BTreeSet::new());
                !backends.plan.is_empty()
            });
        (picked, true)
    }

    /// Starts a flow to `service`. Returns None if the service is not imported, or if too many flows are being opened.
    pub fn open(&mut self, service: &ServiceKey, env: &mut Environment) -> Option<u64> {
        let snapshot = self
            .snapshot
            .clone()
            .filter(|_| self.is_up && self.flows.len() < FLOWS_MAX)?;
        let import = snapshot.imports.get(service)?;
        let signals = Signals {
            links: self.links.links(),
            ..Signals::default()
        };
        let port = import.spec.ports.first()?;
        let backends_of =
            |import: &Import| of_import(&snapshot, Scope::Clusterset, import, port, &self.from, &signals);
        let mut backends = backends_of(import);
        if env.has(Mutant::DrainedIsRemoved) {
            backends
                .plan
                .tiers
                .retain(|tier| !matches!(tier.rank, Rank::Drained(_)));
        }
        let mut unsteered = Import::clone(import);
        for imported in unsteered.clusters.values_mut() {
            imported.steering = Steering::default();
        }
        let endpoints = (
            backends.plan.candidates().count(),
            backends_of(&unsteered).plan.candidates().count(),
        );
        let choice = Choice {
            running: None,
            how: &Default::default(),
            now: env.instant(),
        };
        let hops = Endpoints::of(&backends).attempts(None, choice, &mut env.rng);
        if hops.is_empty() {
            let ends = |id: &ClusterId, imported: &ImportedCluster| {
                (
                    id.clone(),
                    imported
                        .slices
                        .iter()
                        .map(|slice| slice.endpoints.len())
                        .sum::<usize>(),
                )
            };
            let clusters: Vec<(ClusterId, usize)> =
                import.clusters.iter().map(|(id, one)| ends(id, one)).collect();
            let left_out = &backends.plan.left_out;
            env.note(format_args!(
                "no backend for {service} on port {}: {clusters:?}, {left_out:?}",
                port.port
            ));
        }
        let through = hops.iter().filter_map(Attempt::cluster).cloned();
        let from = self.number;
        let key = service.clone();
        let through = through.collect();
        env.note(format_args!(
            "gateway {from} routes {key} over {through:?}, {} hops",
            hops.len()
        ));
        env.facts.push(Fact::Routed {
            from,
            key,
            hops: through,
            endpoints,
            snapshot: Arc::clone(&snapshot),
        });
        self.counter += 1;
        let dispatch = Dispatch::new(hops.len(), env.instant());
        let flow = Flow {
            service: service.clone(),
            port: port.port,
            hops,
            dispatch,
            requests: BTreeMap::new(),
            outcome: FlowState::Pending,
        };
        self.flows.insert(self.counter, flow);
        Some(self.counter)
    }

    /// Sends a request for a service without checking the grants first.
    pub fn request_without_grant(
        &mut self,
        peer: usize,
        service: &ServiceKey,
        port: u16,
        env: &mut Environment,
    ) {
        let to_peer = self.tunnels.iter().find(|(_, tunnel)| tunnel.peer == peer);
        if let Some((tunnel, cluster)) = to_peer.map(|(id, tunnel)| (*id, tunnel.cluster.clone())) {
            let open = Packet::Open {
                tunnel,
                flow: 0,
                hop: 0,
                service: service.clone(),
                port,
                endpoint: None,
            };
            self.send(peer, &cluster, open, env);
        }
    }

    /// The state of a flow. A finished flow is removed.
    pub fn outcome(&mut self, flow: u64) -> FlowState {
        let outcome = self
            .flows
            .get(&flow)
            .map_or(FlowState::Failed, |flow| flow.outcome);
        if outcome != FlowState::Pending {
            self.flows.remove(&flow);
        }
        outcome
    }

    pub(super) fn poll_flows(&mut self, env: &mut Environment) {
        let ids: Vec<u64> = self.flows.keys().copied().collect();
        for id in ids {
            self.retry_requests(id, env);
            while let Some(flow) = self
                .flows
                .get_mut(&id)
                .filter(|flow| flow.outcome == FlowState::Pending)
            {
                match flow.dispatch.poll(env.instant()) {
                    Step::Wait(_) => break,
                    Step::GiveUp => flow.outcome = FlowState::Failed,
                    Step::Try(hop) => {
                        let rtt = match flow.hops.get(hop) {
                            Some(Attempt::Cluster { cluster, .. }) => {
                                self.links.links().get(cluster).and_then(|link| link.rtt)
                            }
                            _ => None,
                        };
                        flow.dispatch.on_begun(hop, rtt, env.instant());
                        self.request(id, hop, env.now + TUNNEL_TIMEOUT, env);
                    }
                }
            }
        }
    }

    /// Retries the requests that wait for a tunnel.
    fn retry_requests(&mut self, id: u64, env: &mut Environment) {
        let waiting = |(hop, request): (&usize, &Request)| match request {
            Request::Waiting(until) => Some((*hop, *until)),
            Request::Sent(_) => None,
        };
        let waiting: Vec<_> = self
            .flows
            .get(&id)
            .filter(|flow| flow.outcome == FlowState::Pending)
            .into_iter()
            .flat_map(|flow| flow.requests.iter().filter_map(waiting))
            .collect();
        for (hop, until) in waiting {
            self.request(id, hop, until, env);
        }
    }

    /// Sends the request of a hop through the best tunnel. Without a tunnel, the request waits until `until`.
    pub(super) fn request(&mut self, id: u64, hop: usize, until: Duration, env: &mut Environment) {
        let Some(flow) = self.flows.get_mut(&id) else {
            return;
        };
        let Some(Attempt::Cluster { cluster, endpoint }) = flow.hops.get(hop).cloned() else {
            flow.outcome = FlowState::Connected;
            return;
        };
        let tunnel = self
            .links
            .offer(&cluster)
            .and_then(|offer| offer.tunnels.first().copied());
        let found = tunnel.and_then(|id| Some((id, self.tunnels.get(&id)?.peer)));
        match found {
            Some((tunnel, peer)) => {
                let service = flow.service.clone();
                let port = flow.port;
                flow.requests.insert(hop, Request::Sent(tunnel));
                self.await_answer(tunnel, env);
                self.send(
                    peer,
                    &cluster,
                    Packet::Open {
                        tunnel,
                        flow: id,
                        hop,
                        service,
                        port,
                        endpoint,
                    },
                    env,
                );
            }
            None if env.now < until => {
                flow.requests.insert(hop, Request::Waiting(until));
            }
            None => {
                flow.requests.remove(&hop);
                flow.dispatch.on_failed(hop, true);
            }
        }
    }
}
