//! Enforces access rules: a sidecar those of its application, a gateway those of endpoints without a sidecar.

mod connection;
mod endpoints;
mod revocation;
mod unauthenticated;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use tombolo_clusterset::ServiceKey;
use tombolo_traffic::access::{self, Call, Denial, Rules, Verdict, decide_after_authorizers};
use tombolo_traffic::token::{Checked, Claims, Tokens};

pub(crate) use self::connection::{Admission, admit};
pub(crate) use self::endpoints::{EndpointRules, keep_allowed};
pub use self::revocation::follow;
pub(crate) use self::revocation::revoked;
pub(crate) use self::unauthenticated::count_unauthenticated;
use crate::http::inbound::Terms;
use crate::http::message::RequestHead;
use crate::identify::Caller;
use crate::plans::PortId;
use crate::proxy::Proxy;
use crate::route::Application;

/// A call that is denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason} ({rule})")]
pub struct Denied {
    /// Why, for metrics.
    pub why: Option<Denial>,
    /// Why, as a sentence without a full stop.
    pub(crate) reason: Cow<'static, str>,
    /// The object that decides, and its rule.
    pub(crate) rule: Box<str>,
}

impl Denied {
    pub(crate) fn rules_unknown() -> Self {
        Self {
            why: None,
            reason: "the access rules are not known yet".into(),
            rule: "check whether the agent runs".into(),
        }
    }
}

/// A denied call as metrics name it.
#[derive(Debug, Clone, Copy)]
pub struct DeniedCall<'a> {
    /// The called service.
    pub service: &'a ServiceKey,
    /// Why it is denied. None: the rules are not known yet.
    pub why: Option<Denial>,
    /// False: the rule is only tried out, and the call goes on.
    pub is_enforced: bool,
}

/// A call to the application behind this process: a request, or a connection that carries something else.
#[derive(Debug, Clone)]
pub(crate) struct Incoming<'a> {
    pub(crate) proxy: &'a Arc<Proxy>,
    pub(crate) application: &'a Application,
    pub(crate) caller: &'a Caller,
    pub(crate) client: SocketAddr,
    pub(crate) request: Option<&'a RequestHead>,
    /// The claims of the request's token.
    pub(crate) token: Option<Arc<Claims>>,
}

impl<'a> Incoming<'a> {
    /// A call without a request.
    pub(crate) fn connection(
        proxy: &'a Arc<Proxy>,
        application: &'a Application,
        caller: &'a Caller,
        client: SocketAddr,
    ) -> Self {
        Self {
            proxy,
            application,
            caller,
            client,
            request: None,
            token: None,
        }
    }

    /// The call with the head of its request.
    pub(crate) fn about<'h>(&'h self, head: &'h RequestHead) -> Incoming<'h> {
        Incoming {
            request: Some(head),
            ..self.clone()
        }
    }

    pub(crate) fn terms(&self) -> Result<Arc<Terms>, Denied> {
        let terms = self.application.requests.terms(self.proxy);
        terms.ok_or_else(Denied::rules_unknown)
    }

    /// Checks the token of the request.
    pub(crate) fn check_token(&self, tokens: &Tokens) -> Result<Checked, Denied> {
        let Some(request) = self.request else {
            return Ok(Checked::default());
        };
        let checked = tokens.check(request, self.proxy.now_unix());
        checked.map_err(|(invalid, object)| Denied {
            why: Some(Denial::Token),
            reason: format!("{}: {invalid}", Denial::Token.as_str()).into(),
            rule: object.to_string().into(),
        })
    }

    /// Decides about a call that its authorizers have allowed. Returns the rule that allows it, which is empty if no rule concerns the
    /// call.
    pub(crate) fn check(&self, rules: &Rules) -> Result<Box<str>, Denied> {
        match rules.is_empty() {
            true => Ok(Box::default()),
            false => allowing_rule(decide_after_authorizers(rules, &self.facts(), self.call())),
        }
    }

    pub(crate) fn facts(&self) -> access::Caller {
        access::Caller {
            peer: self.caller.peer.clone(),
            token: self.token.clone(),
        }
    }

    pub(crate) fn call(&self) -> Call<'_> {
        Call {
            from: self.client.ip(),
            to: self.application.requests.listen(),
            request: self.request.map(|head| head as _),
        }
    }

    /// Logs an allowed call if a rule wants that, or if a rule that is only tried out would deny it.
    pub(crate) fn observe(&self, rules: &Rules) {
        if let Some(Err(denied)) = rules.trial().map(|rules| self.check(rules)) {
            self.report(&denied, false);
        }
        if let Some(rule) = rules.audited(&self.facts(), self.call()) {
            self.parties().audit(self.proxy, &rule);
        }
    }

    /// Logs and counts a call that is denied, or would be.
    pub(crate) fn report(&self, denied: &Denied, is_enforced: bool) {
        self.parties().report(self.proxy, denied, is_enforced);
    }

    fn parties(&self) -> Parties<'_> {
        Parties {
            caller: self.caller.name(),
            client: self.client,
            callee: self.application.requests.id(self.proxy),
        }
    }
}

/// The rule that allows a call. It is empty if no rule concerns the call.
fn allowing_rule(verdict: Verdict<'_>) -> Result<Box<str>, Denied> {
    match verdict {
        Verdict::Free => Ok(Box::default()),
        Verdict::Allowed(decider) => Ok(decider.name()),
        Verdict::Denied(why, decider) => Err(Denied {
            why: Some(why),
            reason: why.as_str().into(),
            rule: decider.name(),
        }),
    }
}

/// Both ends of a call, for the log. A line is left out if there were many just before.
#[derive(Debug)]
struct Parties<'a> {
    caller: Option<&'a str>,
    client: SocketAddr,
    callee: PortId,
}

impl Parties<'_> {
    fn audit(&self, proxy: &Proxy, rule: &access::Decider<'_>) {
        let (caller, client, callee, port) = self.fields();
        proxy.access_log.write(proxy.seams.clock.now(), |suppressed| {
            tracing::info!(caller, %client, %callee, port, %rule, suppressed, "call audited");
        });
    }

    fn report(&self, proxy: &Proxy, denied: &Denied, is_enforced: bool) {
        let (caller, client, callee, port) = self.fields();
        let (why, reason, rule) = (denied.why, &*denied.reason, &*denied.rule);
        proxy.telemetry.denied(DeniedCall {
            service: callee,
            why,
            is_enforced,
        });
        proxy.access_log.write(proxy.seams.clock.now(), |suppressed| match is_enforced {
            true => tracing::warn!(caller, %client, %callee, port, rule, reason, suppressed, "call denied"),
            false => tracing::info!(caller, %client, %callee, port, rule, reason, suppressed, "call would be denied"),
        });
    }

    fn fields(&self) -> (&str, std::net::IpAddr, &ServiceKey, u16) {
        let caller = self.caller.unwrap_or("without an identity");
        (caller, self.client.ip(), &self.callee.service, self.callee.port)
    }
}
