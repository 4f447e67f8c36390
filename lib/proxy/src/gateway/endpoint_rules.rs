//! The access rules of endpoints without a sidecar. The gateway of their cluster checks them for the flows
//! that it carries.
//!
//! A gateway checks no requests. So a rule about requests allows nothing here, and denies everything if it
//! denies.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::snapshot::{LocalExport, SharedMap};
use tombolo_clusterset::network;
use tombolo_clusterset::operations::open_call::Closure;
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_traffic::access::{Peer as Caller, Rules};
use tombolo_traffic::mtls::Workload;
use tombolo_trust::SpiffeId;
use tombolo_tunnel::{ClientPod, Refusal};

use super::network_rules::{Arrival, NetworkRules};
use crate::access::{self, Call, Rejection, peer};
use crate::callee::PortId;
use crate::changes::Subscription;
use crate::flow::Client;
use crate::policies::PolicySet;
use crate::process::Process;
use crate::telemetry::{End, ErrorKind, FlowError, JudgedCall, Telemetry};
use crate::upstream::{Attempt, Peer, Upstream};

/// The client of a flow.
#[derive(Debug)]
pub(super) struct FlowCaller {
    pub(super) address: SocketAddr,
    /// The identity in the header of its flow. None for a client of this gateway.
    pub(super) source: Option<Arc<SpiffeId>>,
    pub(super) pod: ClientPod,
    /// Whom NetworkPolicies must allow. It is known after [`EndpointRules::admit`].
    pub(super) original: Option<Arc<network::Caller>>,
}

impl FlowCaller {
    /// A client of this gateway, whose pod is not known yet.
    pub(super) fn at(address: SocketAddr) -> Self {
        Self {
            address,
            source: None,
            pod: ClientPod::Unnamed,
            original: None,
        }
    }

    /// The same, or the caller that the header of a flow names.
    pub(super) fn of(client: &Client, address: SocketAddr) -> Self {
        match client {
            Client::Tunnel(flow) => Self {
                source: Some(Arc::new(flow.header().source.clone())),
                pod: flow.header().pod.clone(),
                ..Self::at(address)
            },
            Client::Connection(_) | Client::Datagrams(_) => Self::at(address),
        }
    }
}

/// The client, and the port that it calls.
#[derive(Debug, Clone, Copy)]
pub(super) struct Parties<'p> {
    pub(super) caller: &'p FlowCaller,
    pub(super) port: &'p PortId,
}

/// The rules of the endpoints that were called.
#[derive(Debug, Default)]
pub(super) struct EndpointRules {
    cache: Mutex<Option<Cache>>,
    network: NetworkRules,
}

/// Rules, and what they were made from.
#[derive(Debug)]
struct Cache {
    compiled: Arc<PolicySet>,
    exports: SharedMap<ServiceKey, LocalExport>,
    rules: HashMap<(Namespace, SocketAddr), Arc<Rules>>,
}

impl EndpointRules {
    /// Removes the attempts that NetworkPolicies or the rules deny. If these need the name of a new pod, the gateway of that pod
    /// waits for it.
    pub(super) async fn admit(
        &self,
        upstream: &Upstream,
        arrival: &Arrival,
        caller: &mut FlowCaller,
        id: &PortId,
        attempts: &mut Vec<Attempt>,
    ) -> Result<(), FlowError> {
        let process = &upstream.process;
        caller.original = self.network.admit(upstream, arrival, id, attempts).await?;

        // No handshake shows that the sender of a datagram has its address.
        if caller.source.is_none() && id.protocol == Protocol::Tcp {
            caller.pod = match &caller.original {
                Some(original) if original.is_pending => ClientPod::Pending,
                _ => upstream.pods.name(caller.address.ip()),
            };
        }

        if caller.pod == ClientPod::Pending {
            match (self.need_pod(process, id, attempts), &caller.source) {
                (false, None) => {}
                (false, Some(_)) => caller.pod = ClientPod::Unnamed,
                (true, None) => {
                    if let Some(original) = &mut caller.original {
                        *original = upstream.pods.complete(original, process).await;
                    }
                    caller.pod = upstream.pods.name(caller.address.ip());
                }
                (true, Some(_)) => {
                    let detail = "the access rules need the pod of the client; its gateway tries again when it knows the pod";
                    return Err(FlowError::new(ErrorKind::Refused(Refusal::NotGranted), detail));
                }
            }
        }

        Ok(self.keep_allowed(&upstream.telemetry, Parties { caller, port: id }, attempts)?)
    }

    /// `call`, unless its client is denied also without the drain or drill. The network plugin hides such calls at other times.
    pub(super) fn judged(
        &self,
        upstream: &Upstream,
        arrival: &Arrival,
        id: &PortId,
        call: Option<JudgedCall>,
    ) -> Option<JudgedCall> {
        call.filter(|_| !self.denies_at_home(upstream, arrival, id))
    }

    /// See [`NetworkRules::denies_at_home`].
    pub(super) fn denies_at_home(&self, upstream: &Upstream, arrival: &Arrival, id: &PortId) -> bool {
        self.network.denies_at_home(upstream, arrival, id)
    }

    /// Whether the rules of an endpoint among `attempts` ask for the pod at the address of the client. Its
    /// sidecar may apply them.
    fn need_pod(&self, process: &Process, id: &PortId, attempts: &[Attempt]) -> bool {
        let mut rules = attempts
            .iter()
            .filter_map(|attempt| self.find_rules(process, &id.service.namespace, attempt.address()?));
        rules.any(|rules| rules.accept_addresses())
    }

    /// Removes the attempts at endpoints whose rules deny the flow. Fails if none remains because of the
    /// rules.
    fn keep_allowed(
        &self,
        telemetry: &Telemetry,
        parties: Parties<'_>,
        attempts: &mut Vec<Attempt>,
    ) -> Result<(), Rejection> {
        let Some(first) = attempts.first().cloned() else {
            return Ok(());
        };

        let check = |call: &Call<'_>, rules: Option<&Rules>| {
            rules.map_or(Ok(Box::default()), |rules| call.check(rules, None))
        };
        attempts.retain(|attempt| {
            self.ask(telemetry, parties, attempt, |call, rules| {
                check(call, rules).map(drop)
            })
            .is_ok()
        });

        // The first attempt usually connects, so its verdict is recorded for the flow.
        self.ask(
            telemetry,
            parties,
            attempts.first().unwrap_or(&first),
            |call, rules| {
                let verdict = check(call, rules);
                call.count_connection(
                    verdict.as_ref().unwrap_or_else(|rejection| &rejection.rule),
                    verdict.is_err(),
                );
                verdict.inspect_err(|rejection| call.report(rejection, true))?;
                rules.into_iter().for_each(|rules| call.audit(rules, None));
                Ok(())
            },
        )
    }

    /// Resolves when changed policies, grants or drills forbid the flow, which is connected by `attempt`.
    pub(super) async fn until_revoked(
        &self,
        telemetry: &Telemetry,
        parties: Parties<'_>,
        attempt: Attempt,
        mut changes: Subscription,
    ) -> End {
        loop {
            if let Some(reason) = withdrawal(&telemetry.process, parties, &attempt) {
                return End::ResetByLocal(reason);
            }

            changes.next().await;
            let verdict = self.ask(telemetry, parties, &attempt, |call, rules| {
                let verdict = rules.map_or(Ok(()), |rules| call.check(rules, None).map(drop));
                verdict.inspect_err(|rejection| call.report(rejection, true))
            });
            if let Err(rejection) = verdict {
                return End::ResetByLocal(rejection.to_string());
            }
        }
    }

    /// The verdict of `judge` if `attempt` leads to an endpoint without a sidecar. It gets no rules if the
    /// cluster has none.
    fn ask(
        &self,
        telemetry: &Telemetry,
        parties: Parties<'_>,
        attempt: &Attempt,
        judge: impl FnOnce(&Call<'_>, Option<&Rules>) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        let Parties { caller, port: id } = parties;
        let Attempt::Endpoint {
            address,
            peer: Peer::Anyone,
        } = *attempt
        else {
            return Ok(());
        };

        let pod = caller.pod.account();
        // This gateway speaks for a client that it has named itself.
        let source = caller.source.as_deref().cloned();
        let source = source.or_else(|| pod.map(|_| telemetry.process.identity.id()));
        let name = source.as_ref().map(ToString::to_string);
        let cluster = caller.source.as_ref().and_then(|source| source.cluster());
        let from = caller
            .original
            .as_ref()
            .map_or(caller.address.ip(), |original| original.address);
        let call = Call {
            telemetry,
            name: name.as_deref(),
            peer: &source.map_or(Caller::Nobody, |source| peer(&source, true, pod)),
            token: None,
            client: caller.address,
            source: access::source(&telemetry.process, cluster, Some(from)),
            to: address,
            service: Some(id),
            asks_authorizers: false,
        };

        judge(
            &call,
            self.find_rules(&telemetry.process, &id.service.namespace, address)
                .as_deref(),
        )
    }

    fn find_rules(
        &self,
        process: &Process,
        namespace: &Namespace,
        endpoint: SocketAddr,
    ) -> Option<Arc<Rules>> {
        let snapshot = process.snapshots.current()?;
        let compiled =
            Some(process.compiler.of(&snapshot)).filter(|compiled| compiled.policies.has_access_rules())?;
        let mut cache = self.cache.lock();
        cache.take_if(|old| !Arc::ptr_eq(&old.compiled, &compiled) || !old.exports.ptr_eq(&snapshot.exports));

        let cache = cache.get_or_insert_with(|| Cache {
            compiled: Arc::clone(&compiled),
            exports: snapshot.exports.clone(),
            rules: HashMap::new(),
        });

        let new = || {
            Arc::new(
                compiled
                    .policies
                    .access(&Workload::at(&snapshot, namespace, endpoint)),
            )
        };

        Some(Arc::clone(
            cache
                .rules
                .entry((namespace.clone(), endpoint))
                .or_insert_with(new),
        ))
    }
}

/// Why this cluster no longer offers its export to the caller of a flow from a tunnel.
fn withdrawal(process: &Process, parties: Parties<'_>, attempt: &Attempt) -> Option<String> {
    let Parties { caller, port: id } = parties;
    let cluster = caller
        .source
        .as_ref()?
        .cluster()
        .filter(|_| attempt.cluster().is_none())?;

    if process.changes.down_in(&id.service).as_ref() == Some(&process.cluster) {
        return Some(Closure::Drill.to_string());
    }

    let snapshot = process.snapshots.current()?;
    let granted = snapshot.exports.get(&id.service)?.granted.as_ref()?;
    (*cluster != process.cluster && !granted.contains(cluster))
        .then(|| format!("{} is no longer granted to {cluster}", id.service))
}
