//! Asks access rules about a call, and reports the verdict. Sidecars do so for their application, gateways
//! for endpoints without a sidecar.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tombolo_clusterset::model::pods::PodAccount;
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_observability::calls::InboundCall;
use tombolo_traffic::access::{
    self, Denial, Identity, Peer, Rules, Source, Verdict, decide, decide_after_authorizers,
};
use tombolo_traffic::token::Claims;
use tombolo_trust::{Role, SpiffeId, Subject};

use crate::callee::{PortId, UNKNOWN};
use crate::codec::message::RequestHead;
use crate::process::Process;
use crate::telemetry::{DeniedCall, ErrorKind, FlowError, Telemetry};

/// Why a call is denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason} ({rule})")]
pub(crate) struct Rejection {
    /// Why, for metrics. None: the rules are not known yet.
    pub(crate) why: Option<Denial>,
    /// Why, as a sentence without a full stop.
    pub(crate) reason: Cow<'static, str>,
    /// The object that decides, and its rule.
    pub(crate) rule: Box<str>,
}

impl Rejection {
    pub(crate) fn new(why: Denial, reason: impl Into<Cow<'static, str>>, rule: Box<str>) -> Self {
        let why = Some(why);
        let reason = reason.into();
        Self { why, reason, rule }
    }

    pub(crate) fn rules_unknown() -> Self {
        Self {
            why: None,
            reason: "the access rules are not known yet".into(),
            rule: "check whether the agent runs".into(),
        }
    }
}

impl From<Rejection> for FlowError {
    fn from(rejection: Rejection) -> Self {
        Self::new(ErrorKind::Denied, rejection)
    }
}

/// Both ends of a call.
#[derive(Debug, Clone)]
pub(crate) struct Call<'c> {
    pub(crate) telemetry: &'c Telemetry,
    /// The caller's SPIFFE id.
    pub(crate) name: Option<&'c str>,
    pub(crate) peer: &'c Peer,
    /// The claims of the request's token.
    pub(crate) token: Option<Arc<Claims>>,
    pub(crate) client: SocketAddr,
    /// Where the original caller is. `client` may be a gateway.
    pub(crate) source: Source,
    /// The endpoint.
    pub(crate) to: SocketAddr,
    /// The service port that leads to the endpoint.
    pub(crate) service: Option<&'c PortId>,
    /// Whether this process asks the authorizers that rules name. If not, such rules deny the call.
    pub(crate) asks_authorizers: bool,
}

impl Call<'_> {
    /// The rule that allows the call. It is empty if no rule concerns the call.
    pub(crate) fn check(&self, rules: &Rules, request: Option<&RequestHead>) -> Result<Box<str>, Rejection> {
        let verdict = match self.asks_authorizers {
            _ if rules.is_empty() && !self.is_foreign() => Verdict::Free,
            true => decide_after_authorizers(rules, &self.caller(), self.facts(request)),
            false => decide(rules, &self.caller(), self.facts(request)),
        };
        match verdict {
            Verdict::Free => Ok(Box::default()),
            Verdict::Allowed(decider) => Ok(decider.name()),
            Verdict::Denied(why, decider) => Err(Rejection::new(why, why.as_str(), decider.name())),
        }
    }

    /// Whether the caller is of another trust domain. It needs a rule even where others do not.
    pub(crate) fn is_foreign(&self) -> bool {
        matches!(self.peer, Peer::Foreign(_))
    }

    pub(crate) fn caller(&self) -> access::Caller {
        access::Caller {
            peer: self.peer.clone(),
            token: self.token.clone(),
        }
    }

    pub(crate) fn facts<'r>(&self, request: Option<&'r RequestHead>) -> access::Call<'r> {
        access::Call {
            from: self.source,
            to: self.to,
            request: request.map(|head| head as _),
        }
    }

    /// Logs an allowed call if a rule wants that, or if a rule that is only tried out would deny it.
    pub(crate) fn audit(&self, rules: &Rules, request: Option<&RequestHead>) {
        if let Some(Err(rejection)) = rules.trial().map(|rules| self.check(rules, request)) {
            self.report(&rejection, false);
        }
        if let Some(rule) = rules.audited(&self.caller(), self.facts(request)) {
            let (caller, client, callee, port) = self.fields();
            let by_address = self.peer.by_address().map(tracing::field::display);
            self.log(|suppressed| tracing::info!(caller, by_address, %client, %callee, port, %rule, suppressed, "call audited"));
        }
    }

    /// Logs and counts a call that is denied, or would be.
    pub(crate) fn report(&self, rejection: &Rejection, is_enforced: bool) {
        let (caller, client, callee, port) = self.fields();
        let by_address = self.peer.by_address().map(tracing::field::display);
        let why = rejection.why;
        let reason = &*rejection.reason;
        let rule = &*rejection.rule;
        self.telemetry.metrics.denied(DeniedCall {
            service: callee,
            why,
            is_enforced,
        });

        self.log(|suppressed| match is_enforced {
            true => tracing::warn!(caller, by_address, %client, %callee, port, rule, reason, suppressed, "call denied"),
            false => tracing::info!(caller, by_address, %client, %callee, port, rule, reason, suppressed, "call would be denied"),
        });
    }

    /// Counts a connection that carries no requests, with the rule that has decided about it.
    pub(crate) fn count_connection(&self, rule: &str, is_refused: bool) {
        self.telemetry.observer.calls.count(&InboundCall {
            caller: self.name,
            by_address: self.peer.by_address().map(|account| &**account),
            is_foreign: self.is_foreign(),
            is_authenticated: self.name.is_some(),
            client: self.client.ip().to_canonical(),
            service: self.service.map(|id| &id.service),
            port: self.to.port(),
            request: None,
            rule,
            is_refused,
            took: Duration::ZERO,
            at_unix: self.telemetry.process.now_unix(),
        });
    }

    /// A line is left out if there were many just before.
    fn log(&self, line: impl FnOnce(u64)) {
        let now = self.telemetry.process.seams.clock.now();
        self.telemetry.access_lines.write(now, line);
    }

    fn fields(&self) -> (&str, IpAddr, &ServiceKey, u16) {
        let (callee, port) = (self.service).map_or((&*UNKNOWN, self.to.port()), |id| (&id.service, id.port));
        (
            self.name.unwrap_or("without an identity"),
            self.client.ip(),
            callee,
            port,
        )
    }
}

/// The holder of a SPIFFE id as access rules know it. `is_forwarded`: a gateway has named it, and has found
/// `pod` at the address of its client.
pub(crate) fn peer(id: &SpiffeId, is_forwarded: bool, pod: Option<&Arc<PodAccount>>) -> Peer {
    match id.subject() {
        Subject::Workload {
            cluster,
            namespace,
            service_account,
        } => {
            let domain = id.trust_domain().as_str();
            let account = service_account.as_str();
            let identity = Identity::new(domain, cluster.clone(), namespace.clone(), account);
            Peer::Workload(identity.into())
        }
        // The clients of a gateway may have no identity.
        Subject::Role {
            role: Role::Gateway,
            cluster,
        } if is_forwarded => pod.map_or(Peer::Nobody, |pod| {
            Peer::Address(cluster.clone(), Arc::clone(pod))
        }),
        _ => Peer::Hidden,
    }
}

/// Where a caller of `cluster` is that has `address` there.
pub(crate) fn source(process: &Process, cluster: Option<&ClusterId>, address: Option<IpAddr>) -> Source {
    let mut source = Source {
        address,
        ..Source::default()
    };

    if let Some(cluster) = cluster.filter(|cluster| **cluster != process.cluster) {
        let snapshot = process.snapshots.current();
        let snapshot = snapshot.as_deref();
        source.is_of_other_network = snapshot.is_none_or(|snapshot| !snapshot.shares_network(cluster));
        source.is_machine = snapshot.is_some_and(|snapshot| snapshot.is_machine_for_kubernetes(cluster));
    }
    source
}
