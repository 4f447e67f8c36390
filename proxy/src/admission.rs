//! The checks that a call passes at a sidecar or at the edge: tokens, authorizers, the tokens that these have set, access rules.
//! [`rate`] has the rate limits.

mod authorizer;
pub(crate) mod rate;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tombolo_observability::call::Cause;
use tombolo_traffic::access::{Denial, Rules};
use tombolo_traffic::token::{Invalid, Tokens};
use tombolo_traffic::{Kind, ObjectName, Policies};

use self::authorizer::{Authorizers, Refusal};
use crate::access::{Call, Rejection};
use crate::codec::Version;
use crate::codec::message::RequestHead;
use crate::http::HeaderChange;
use crate::http::answer::{self, LocalResponse};
use crate::outbound::Outbound;

const AUTHORIZATION: &str = "authorization";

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
    pub(crate) passed_tokens: Option<&'a Tokens>,
}

/// The state of the tokens of a request.
#[derive(Debug)]
enum TokenState {
    /// All are valid.
    Valid,
    /// The same, but the header `Authorization` is only left for the authorizers.
    ValidForAuthorizers,
    /// This is the answer, unless an authorizer replaces the token.
    Invalid(Box<DeniedRequest>),
}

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
    /// Admits a connection without HTTP, and returns the rule that allows it. Only if it `is_call`, rules may log it.
    pub(crate) async fn connection(self, call: &Call<'_>, is_call: bool) -> Result<Box<str>, Rejection> {
        let due = self.access.authorizers(&call.caller(), call.facts(None));
        let asked = self.authorizers(call, None).ask_all(due, Version::Http1).await;
        let approval = asked.map_err(|refusal| refusal.rejection)?;
        self.rules(call, None, approval.rule, is_call)
    }

    /// Admits a request. Returns the rule that allows it. `response` gets what authorizers change of the response, also if a later step
    /// denies the request.
    pub(crate) async fn request(
        self,
        call: &mut Call<'_>,
        head: &mut RequestHead,
        version: Version,
        response: &mut Vec<HeaderChange>,
    ) -> Result<Box<str>, Box<DeniedRequest>> {
        let asking = self.authenticate(call, head, version, response).await?;

        let rule = self.rules(call, Some(head), asking, true);
        rule.map_err(|rejection| DeniedRequest::new(head, rejection))
    }

    /// Checks the tokens, asks the authorizers, and checks the tokens that these have set. New claims can make further authorizers due, but
    /// none is asked twice. Returns the last rule that named one.
    ///
    /// As in Istio, the authorizer of a `CUSTOM` policy is asked before a token is refused, so that it can renew that token.
    async fn authenticate(
        self,
        call: &mut Call<'_>,
        head: &mut RequestHead,
        version: Version,
        response: &mut Vec<HeaderChange>,
    ) -> Result<Box<str>, Box<DeniedRequest>> {
        let mut tokens = self.check_tokens(call, head);
        let mut asked: Vec<&ObjectName> = Vec::new();
        let mut asking = Box::default();

        loop {
            let is_invalid = matches!(tokens, TokenState::Invalid(_));
            let mut due = self.access.authorizers(&call.caller(), call.facts(Some(head)));
            due.retain(|(decider, _)| {
                !asked.contains(&decider.object)
                    && (!is_invalid || decider.object.kind == Kind::AuthorizationPolicy)
            });
            if due.is_empty() {
                break;
            }

            asked.extend(due.iter().map(|(decider, _)| decider.object));
            let approval = self.authorizers(call, Some(head)).ask_all(due, version).await;
            let approval = approval.map_err(|refusal| DeniedRequest::of_authorizer(head, *refusal))?;
            asking = approval.rule;

            if let TokenState::ValidForAuthorizers = tokens {
                head.headers.remove(AUTHORIZATION);
                tokens = TokenState::Valid;
            }

            let before = self.found_tokens(head);
            for changes in approval.changes {
                changes.apply(head);
                response.extend(changes.response);
            }

            if is_invalid || !self.found_tokens(head).is_subset(&before) {
                tokens = self.check_new_tokens(call, head);
            }
        }

        match tokens {
            TokenState::Valid => {}
            TokenState::ValidForAuthorizers => head.headers.remove(AUTHORIZATION),
            TokenState::Invalid(denied) => return Err(denied),
        }
        Ok(asking)
    }

    /// Gives `call` the claims of the token. Without any issuer, it keeps those that it has.
    fn check_tokens(self, call: &mut Call<'_>, head: &mut RequestHead) -> TokenState {
        if self.tokens.is_empty() {
            return TokenState::Valid;
        }

        let checked = match self.tokens.check(&*head, call.telemetry.process.now_unix()) {
            Ok(checked) => checked,
            Err((invalid, object)) => {
                call.token = None;
                self.tokens
                    .own_headers()
                    .for_each(|name| head.headers.remove(&name));
                return TokenState::Invalid(DeniedRequest::of_token(head, invalid, object).into());
            }
        };

        call.token = checked.claims;
        let token =
            (call.token.as_ref()).and_then(|_| head.headers.get(AUTHORIZATION).map(Bytes::copy_from_slice));
        head.headers.apply(&checked.changes);
        if let Some(name) = checked.removed_parameter {
            head.remove_parameter(&name);
        }

        match token.filter(|_| head.headers.get(AUTHORIZATION).is_none()) {
            Some(removed) => {
                head.headers.push(AUTHORIZATION.into(), removed);
                TokenState::ValidForAuthorizers
            }
            None => TokenState::Valid,
        }
    }

    /// Checks the tokens after an authorizer has set one. A route without issuers may give its backend any token; a valid one of its
    /// Gateway supplies the claims.
    fn check_new_tokens(self, call: &mut Call<'_>, head: &mut RequestHead) -> TokenState {
        if let Some(of_gateway) = self.passed_tokens.filter(|_| self.tokens.is_empty())
            && let Ok(checked) = of_gateway.check(&*head, call.telemetry.process.now_unix())
        {
            call.token = checked.claims.or(call.token.take());
        }

        self.check_tokens(call, head)
    }

    fn found_tokens(self, head: &RequestHead) -> BTreeSet<String> {
        let tokens = self.passed_tokens.filter(|_| self.tokens.is_empty());
        tokens.unwrap_or(self.tokens).found_in(head)
    }

    fn authorizers<'c>(&'c self, call: &'c Call<'c>, request: Option<&'c RequestHead>) -> Authorizers<'c> {
        Authorizers {
            outbound: self.outbound,
            policies: self.policies,
            call,
            request,
        }
    }

    /// The rule that allows a call whose authorizers have allowed it. `asking` is the last rule that named one.
    fn rules(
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
