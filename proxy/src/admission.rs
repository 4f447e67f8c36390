//! The checks that a call passes at a sidecar or at the edge: token, authorizers, access rules. [`rate`] has the rate limits.

mod authorizer;
pub(crate) mod rate;

use std::sync::Arc;

use bytes::Bytes;
use tombolo_observability::call::Cause;
use tombolo_traffic::Policies;
use tombolo_traffic::access::{Denial, Rules};
use tombolo_traffic::token::Tokens;

use self::authorizer::{Approval, Authorizers};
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
}

impl Checks<'_> {
    /// Admits a connection without HTTP, and returns the rule that allows it. Only if it `is_call`, rules may log it.
    pub(crate) async fn connection(self, call: &Call<'_>, is_call: bool) -> Result<Box<str>, Rejection> {
        let asked = self.authorizers(call, None).ask_all(Version::Http1).await;
        let approval = asked.map_err(|refusal| refusal.rejection)?;
        self.rules(call, None, approval.rule, is_call)
    }

    /// Checks the token, then asks authorizers and rules. Each step sees what the one before has changed. Returns the rule that allows
    /// the request, and what authorizers change of its response.
    pub(crate) async fn request(
        self,
        call: &mut Call<'_>,
        head: &mut RequestHead,
        version: Version,
    ) -> Result<(Box<str>, Vec<HeaderChange>), Box<DeniedRequest>> {
        let is_token_removed = self.token(call, head)?;
        let asked = self.authorizers(call, Some(head)).ask_all(version).await;
        let Approval { rule, changes } = asked.map_err(|refusal| {
            let answer = match refusal.answer {
                Some(answer) if !head.is_grpc() => answer,
                Some(answer) if answer.head.status == 401 => answer::error(head, 401, DENIED),
                _ => answer::error(head, 403, DENIED),
            };
            DeniedRequest {
                rejection: refusal.rejection,
                answer: answer.because(Cause::Authorizer),
            }
        })?;
        if is_token_removed {
            head.headers.remove(AUTHORIZATION);
        }
        changes.iter().for_each(|changes| changes.apply(head));
        let rule = self.rules(call, Some(head), rule, true);
        Ok((
            rule.map_err(|rejection| DeniedRequest::new(head, rejection))?,
            changes.into_iter().flat_map(|changes| changes.response).collect(),
        ))
    }

    /// Gives `call` the claims of the token; without any issuer, it keeps those that it has. True if the header `Authorization` is only
    /// left for the authorizers.
    fn token(self, call: &mut Call<'_>, head: &mut RequestHead) -> Result<bool, Box<DeniedRequest>> {
        if self.tokens.is_empty() {
            return Ok(false);
        }
        let checked = self.tokens.check(&*head, call.telemetry.process.now_unix());
        let checked = checked.map_err(|(invalid, object)| {
            let reason = format!("{}: {invalid}", Denial::Token.as_str());
            let mut answer = answer::error(head, 401, &reason);
            // RFC 6750 §3.
            (answer.head.headers).set("www-authenticate", r#"Bearer error="invalid_token""#);
            let rejection = Rejection::new(Denial::Token, reason, object.to_string().into());
            DeniedRequest { rejection, answer }
        })?;
        call.token = checked.claims;
        let token =
            (call.token.as_ref()).and_then(|_| head.headers.get(AUTHORIZATION).map(Bytes::copy_from_slice));
        head.headers.apply(&checked.changes);
        let removed = token.filter(|_| head.headers.get(AUTHORIZATION).is_none());
        if let Some(token) = &removed {
            head.headers.push(AUTHORIZATION.into(), token.clone());
        }
        if let Some(name) = checked.removed_parameter {
            head.remove_parameter(&name);
        }
        Ok(removed.is_some())
    }

    fn authorizers<'c>(&'c self, call: &'c Call<'c>, request: Option<&'c RequestHead>) -> Authorizers<'c> {
        Authorizers {
            outbound: self.outbound,
            policies: self.policies,
            access: self.access,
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
