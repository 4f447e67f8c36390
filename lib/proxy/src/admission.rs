//! The checks that a call passes at a sidecar or at the edge: tokens, authorizers, the tokens that these have
//! set, access rules. [`rate`] has the rate limits.

mod authorizer;
pub(crate) mod forgeries;
pub(crate) mod rate;
mod removals;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tombolo_observability::call::Cause;
use tombolo_traffic::access::{Denial, Rules};
use tombolo_traffic::token::{Invalid, Tokens};
use tombolo_traffic::{Kind, ObjectName};
use tombolo_traffic_api::Policies;

use self::authorizer::{Authorizers, Refusal};
use self::forgeries::Written;
use self::removals::Removals;
use crate::access::{Call, Rejection};
use crate::codec::Version;
use crate::codec::message::RequestHead;
use crate::http::HeaderChange;
use crate::http::answer::{self, LocalResponse};
use crate::outbound::Outbound;

/// The caller may belong to others, so an answer names no rule.
const DENIED: &str =
    "the access rules of the service deny this request; the log of its sidecar names the rule";

/// The policies of what is called.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Checks<'a> {
    /// The way to authorizers.
    pub(crate) outbound: &'a Arc<Outbound>,
    pub(crate) policies: &'a Policies,
    pub(crate) access: &'a Rules,
    pub(crate) tokens: &'a Tokens,
    /// For a route of the edge, those of its Gateway. The request has passed them.
    pub(crate) passed_tokens: Option<PassedTokens<'a>>,
    /// For a route of the edge, the headers that the authorizers of its Gateway have written.
    pub(crate) written: &'a [(String, Bytes)],
}

/// The tokens of a Gateway.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PassedTokens<'a> {
    pub(crate) tokens: &'a Tokens,
    /// See [`AdmittedRequest::removed_token`].
    pub(crate) removed: Option<&'a str>,
}

/// A request that is allowed.
#[derive(Debug)]
pub(crate) struct AdmittedRequest {
    /// The rule that allows it.
    pub(crate) rule: Box<str>,
    /// The valid token that it no longer has.
    pub(crate) removed_token: Option<String>,
    pub(crate) written: Written,
}

/// An error is the answer, unless an authorizer replaces the token.
type TokenState = Result<(), Box<DeniedRequest>>;

/// A request that is denied.
#[derive(Debug)]
pub(crate) struct DeniedRequest {
    pub(crate) rejection: Rejection,
    pub(crate) answer: LocalResponse,
}

impl DeniedRequest {
    /// With the status 403.
    pub(crate) fn new(head: &RequestHead, rejection: Rejection) -> Box<Self> {
        let answer = answer::error(head, 403, DENIED);
        Box::new(Self { rejection, answer })
    }

    fn of_authorizer(head: &RequestHead, refusal: Refusal) -> Self {
        let answer = match refusal.answer {
            Some(answer) if !head.is_grpc() => answer,
            Some(answer) if answer.head.status == 401 => answer::error(head, 401, DENIED),
            _ => answer::error(head, 403, DENIED),
        };

        Self {
            rejection: refusal.rejection,
            answer: answer.because(Cause::Authorizer),
        }
    }

    fn of_token(head: &RequestHead, invalid: Invalid, object: &ObjectName) -> Self {
        let reason = format!("{}: {invalid}", Denial::Token.as_str());
        let mut answer = answer::error(head, 401, &reason);
        // RFC 6750 §3.
        answer
            .head
            .headers
            .set("www-authenticate", r#"Bearer error="invalid_token""#);

        let rejection = Rejection::new(Denial::Token, reason, object.to_string().into());
        Self { rejection, answer }
    }
}

impl Checks<'_> {
    /// Admits a connection without HTTP, and returns the rule that allows it. Only if it `is_call`, rules may
    /// log it.
    pub(crate) async fn admit_connection(
        self,
        call: &Call<'_>,
        is_call: bool,
    ) -> Result<Box<str>, Rejection> {
        let due = self.access.authorizers(&call.caller(), call.facts(None));
        let asked = self.authorizers(call, None).ask_all(due, Version::Http1).await;
        let approval = asked.map_err(|refusal| refusal.rejection)?;
        self.check_rules(call, None, approval.rule, is_call)
    }

    /// Admits a request. `response` gets what authorizers change of the response, also if a later step denies
    /// the request.
    pub(crate) async fn admit_request(
        self,
        call: &mut Call<'_>,
        head: &mut RequestHead,
        version: Version,
        response: &mut Vec<HeaderChange>,
    ) -> Result<AdmittedRequest, Box<DeniedRequest>> {
        let mut removals = Removals::default();
        let (asking, written) = self
            .authenticate(call, head, version, response, &mut removals)
            .await?;
        removals.apply(head);

        let rule = self.check_rules(call, Some(head), asking, true);
        Ok(AdmittedRequest {
            rule: rule.map_err(|rejection| DeniedRequest::new(head, rejection))?,
            removed_token: removals.token,
            written,
        })
    }

    /// Checks the tokens, asks the authorizers, and checks the tokens that these have set. Each authorizer
    /// gets the request as the earlier ones have changed it. That can make further ones due, but none is
    /// asked twice. Returns the last rule that named one, and the headers that they have written.
    ///
    /// As in Istio, the authorizer of a `CUSTOM` policy is asked before a token is refused, so that it can
    /// renew that token.
    async fn authenticate(
        self,
        call: &mut Call<'_>,
        head: &mut RequestHead,
        version: Version,
        response: &mut Vec<HeaderChange>,
        removals: &mut Removals,
    ) -> Result<(Box<str>, Written), Box<DeniedRequest>> {
        let mut tokens = self.check_tokens(call, head, removals);
        self.remove_forgeries(call, head);

        let mut written = Written::new();
        let mut known: Vec<&ObjectName> = Vec::new();
        let mut waiting = Vec::new();
        let mut asking = Box::default();

        loop {
            let is_invalid = tokens.is_err();
            let may_ask = |object: &ObjectName| !is_invalid || object.kind == Kind::AuthorizationPolicy;

            let mut due = self.access.authorizers(&call.caller(), call.facts(Some(head)));
            due.retain(|(decider, _)| !known.contains(&decider.object) && may_ask(decider.object));
            known.extend(due.iter().map(|(decider, _)| decider.object));
            waiting.extend(due);

            let Some(at) = waiting.iter().position(|(decider, _)| may_ask(decider.object)) else {
                break;
            };

            let next = vec![waiting.remove(at)];
            let approval = self.authorizers(call, Some(head)).ask_all(next, version).await;
            let approval = approval.map_err(|refusal| DeniedRequest::of_authorizer(head, *refusal))?;
            if !approval.rule.is_empty() {
                asking = approval.rule;
            }

            for changes in approval.changes {
                removals.make_room_for(&changes, head);
                let before = self.found_tokens(head);
                changes.apply(head);
                written.extend(changes.written());
                response.extend(changes.response);

                if is_invalid || !self.found_tokens(head).is_subset(&before) {
                    tokens = self.check_new_tokens(call, head, removals);
                }
            }
        }

        tokens.map(|()| (asking, written))
    }

    /// Gives `call` the claims of the token. Without any issuer, it keeps those that it has.
    fn check_tokens(
        self,
        call: &mut Call<'_>,
        head: &mut RequestHead,
        removals: &mut Removals,
    ) -> TokenState {
        if self.tokens.is_empty() {
            return Ok(());
        }

        let process = &call.telemetry.process;
        let mut checked = match self.tokens.check(&*head, process.now_unix()) {
            Ok(checked) => checked,
            Err((invalid, object)) => {
                for source in self.tokens.outdated_sources(&*head) {
                    process.outdated_keys.add(source);
                }

                call.token = None;
                self.tokens
                    .own_headers()
                    .for_each(|name| head.headers.remove(&name));
                return Err(DeniedRequest::of_token(head, invalid, object).into());
            }
        };

        removals.postpone(&mut checked, self.tokens);
        head.headers.apply(&checked.changes);

        // Otherwise a rule of the route would take the client for one without a token.
        let of_gateway = || {
            self.tokens
                .claims_of(self.passed_tokens?.removed?, process.now_unix())
        };
        call.token = checked.claims.or_else(of_gateway);
        Ok(())
    }

    /// Checks the tokens after an authorizer has set one. A route without issuers may give its backend any
    /// token; a valid one of its Gateway supplies the claims.
    fn check_new_tokens(
        self,
        call: &mut Call<'_>,
        head: &mut RequestHead,
        removals: &mut Removals,
    ) -> TokenState {
        if let Some(of_gateway) = self.passed_tokens.filter(|_| self.tokens.is_empty())
            && let Ok(checked) = of_gateway.tokens.check(&*head, call.telemetry.process.now_unix())
        {
            call.token = checked.claims.or(call.token.take());
        }

        self.check_tokens(call, head, removals)
    }

    fn found_tokens(self, head: &RequestHead) -> BTreeSet<(usize, String)> {
        let of_gateway = self.passed_tokens.filter(|_| self.tokens.is_empty());
        of_gateway
            .map_or(self.tokens, |passed| passed.tokens)
            .found_in(head)
    }

    fn authorizers<'c>(&'c self, call: &'c Call<'c>, request: Option<&'c RequestHead>) -> Authorizers<'c> {
        Authorizers {
            outbound: self.outbound,
            policies: self.policies,
            call,
            request,
        }
    }

    /// The rule that allows a call whose authorizers have allowed it. `asking` is the last rule that named
    /// one.
    fn check_rules(
        self,
        call: &Call<'_>,
        request: Option<&RequestHead>,
        asking: Box<str>,
        is_call: bool,
    ) -> Result<Box<str>, Rejection> {
        let rule = call.check(self.access, request)?;
        if is_call {
            call.audit(self.access, request);
        }
        Ok(if rule.is_empty() { asking } else { rule })
    }
}
