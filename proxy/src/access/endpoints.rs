//! The access rules of endpoints without a sidecar. The gateway of their cluster checks them for the flows that it carries.
//!
//! A gateway reads no requests. So a rule about requests allows nothing here, and denies everything if it denies.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tombolo_clusterset::snapshot::{LocalExport, SharedMap};
use tombolo_clusterset::{Namespace, ServiceKey, Snapshot};
use tombolo_observability::calls::InboundCall;
use tombolo_traffic::access::{Call, Caller, Peer, Rules, decide};
use tombolo_traffic::mtls::Workload;

use super::{Denied, Parties, allowing_rule};
use crate::balance::Attempt;
use crate::identify::peer;
use crate::policies::{Compiled, CurrentPolicies};
use crate::proxy::Proxy;
use crate::record::FlowInfo;

/// The rules of the endpoints that were called.
#[derive(Debug)]
pub(crate) struct EndpointRules {
    policies: CurrentPolicies,
    known: Mutex<Option<Known>>,
}

/// Rules, and what they were made from.
#[derive(Debug)]
struct Known {
    compiled: Arc<Compiled>,
    exports: SharedMap<ServiceKey, LocalExport>,
    rules: HashMap<(Namespace, SocketAddr), Arc<Rules>>,
}

impl Default for EndpointRules {
    fn default() -> Self {
        // Access rules are the same for the callers of all namespaces.
        #[expect(clippy::expect_used, reason = "the text is a valid name")]
        let any = Namespace::parse("default").expect("a valid name");
        Self {
            policies: CurrentPolicies::new(any, Default::default()),
            known: Mutex::default(),
        }
    }
}

impl EndpointRules {
    /// None if the cluster has no access rules.
    fn of(&self, snapshot: &Snapshot, namespace: &Namespace, endpoint: SocketAddr) -> Option<Arc<Rules>> {
        let compiled =
            Some(self.policies.of(snapshot)).filter(|compiled| compiled.policies.has_access_rules())?;
        let mut known = self.known.lock();
        known.take_if(|known| {
            !Arc::ptr_eq(&known.compiled, &compiled) || !known.exports.ptr_eq(&snapshot.exports)
        });
        let known = known.get_or_insert_with(|| Known {
            compiled: Arc::clone(&compiled),
            exports: snapshot.exports.clone(),
            rules: HashMap::new(),
        });
        let new = || {
            Arc::new(
                compiled
                    .policies
                    .access(&Workload::at(snapshot, namespace, endpoint)),
            )
        };
        Some(Arc::clone(
            known
                .rules
                .entry((namespace.clone(), endpoint))
                .or_insert_with(new),
        ))
    }
}

/// In a gateway, removes the attempts at endpoints without a sidecar whose rules deny the flow.
///
/// # Errors
/// [`Denied`] if no attempt remains because of the rules.
pub(crate) fn keep_allowed(
    proxy: &Proxy,
    flow: &FlowInfo,
    attempts: &mut Vec<Attempt>,
) -> Result<(), Denied> {
    let (None, Some(callee), Some(snapshot)) = (&proxy.services, flow.port(), proxy.snapshots.current())
    else {
        return Ok(());
    };
    // The verdict about each such endpoint, and that of rules that are only tried out.
    let mut verdicts = Vec::new();
    attempts.retain(|attempt| {
        let Attempt::Endpoint { address, mtls: false } = *attempt else {
            return true;
        };
        let rules = proxy
            .endpoint_rules
            .of(&snapshot, &callee.service.namespace, address);
        let judge = |rules: &Rules| judge(rules, flow, address);
        let verdict = rules.as_deref().map_or(Ok(Box::default()), judge);
        let is_allowed = verdict.is_ok();
        verdicts.push((
            address,
            verdict,
            rules.as_deref().and_then(Rules::trial).map(judge),
        ));
        is_allowed
    });
    // The first attempt usually connects, so its verdict is recorded for the flow.
    let first = attempts.first().map(Attempt::endpoint);
    let mut verdicts = verdicts.into_iter();
    let Some((address, verdict, trial)) =
        verdicts.find(|(address, ..)| first.is_none_or(|first| first == Some(*address)))
    else {
        return Ok(());
    };
    let caller = flow.source.as_ref().map(ToString::to_string);
    proxy.observer.calls.count(&InboundCall {
        caller: caller.as_deref(),
        is_authenticated: caller.is_some(),
        client: flow.client.ip().to_canonical(),
        service: Some(&callee.service),
        port: address.port(),
        request: None,
        rule: verdict.as_ref().unwrap_or_else(|denied| &denied.rule),
        is_refused: verdict.is_err(),
        took: Duration::ZERO,
        at_unix: proxy.now_unix(),
    });
    let parties = Parties {
        caller: caller.as_deref(),
        client: flow.client,
        callee,
    };
    match (&verdict, &trial) {
        (Err(denied), _) => parties.report(proxy, denied, true),
        (Ok(_), Some(Err(denied))) => parties.report(proxy, denied, false),
        _ => {}
    }
    verdict.map(drop)
}

/// In a gateway, asks the rules about a flow that is connected by `attempt`.
pub(super) fn judge_again(proxy: &Proxy, flow: &FlowInfo, attempt: &Attempt) -> Result<(), Denied> {
    let (None, Some(callee), Some(snapshot), &Attempt::Endpoint { address, mtls: false }) =
        (&proxy.services, flow.port(), proxy.snapshots.current(), attempt)
    else {
        return Ok(());
    };
    let rules = proxy
        .endpoint_rules
        .of(&snapshot, &callee.service.namespace, address);
    let verdict = rules.map_or(Ok(()), |rules| judge(&rules, flow, address).map(drop));
    verdict.inspect_err(|denied| {
        let caller = flow.source.as_ref().map(ToString::to_string);
        let parties = Parties {
            caller: caller.as_deref(),
            client: flow.client,
            callee,
        };
        parties.report(proxy, denied, true);
    })
}

fn judge(rules: &Rules, flow: &FlowInfo, endpoint: SocketAddr) -> Result<Box<str>, Denied> {
    let source = flow.source.as_deref();
    let peer = source.map_or(Peer::Nobody, |source| peer(source, true));
    let call = Call {
        from: flow.client.ip(),
        to: endpoint,
        request: None,
    };
    allowing_rule(decide(rules, &Caller { peer, token: None }, call))
}
