//! Asks external authorizers about a call, in Envoy's protocol `ext_authz`.

mod messages;

use std::sync::Arc;

use prost::Message;
use tombolo_traffic::Request;
use tombolo_traffic::access::{Authorizer, Denial};
use tombolo_traffic::server::Server;
use tombolo_wire::authorizer::CheckResponse;

use self::messages::{Changes, Decision};
use super::policy::InboundPolicy;
use crate::access::{Call, Rejection};
use crate::codec::Version;
use crate::codec::message::RequestHead;
use crate::http::answer::LocalResponse;
use crate::outbound::{Outbound, own};

const CHECK_METHOD: &str = "/envoy.service.auth.v3.Authorization/Check";

/// A call that all its authorizers allow.
#[derive(Debug, Default)]
pub(super) struct Approval {
    /// The last rule that asked one. Empty if there is none.
    pub(super) rule: Box<str>,
    pub(super) changes: Vec<Changes>,
}

/// A call that an authorizer has not allowed.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) rejection: Rejection,
    /// The response that the authorizer wants for the client.
    pub(super) answer: Option<LocalResponse>,
}

/// The authorizers that the rules name for one call.
#[derive(Debug)]
pub(super) struct Authorizers<'a> {
    pub(super) outbound: &'a Arc<Outbound>,
    pub(super) policy: &'a InboundPolicy,
    pub(super) call: &'a Call<'a>,
    pub(super) request: Option<&'a RequestHead>,
}

impl Authorizers<'_> {
    /// Asks them one after the other.
    pub(super) async fn ask_all(self, version: Version) -> Result<Approval, Box<Refusal>> {
        let mut approval = Approval::default();
        for (decider, authorizer) in
            (self.policy.access).authorizers(&self.call.caller(), self.call.facts(self.request))
        {
            let (rule, server) = (decider.name(), &authorizer.server);
            let refusal = |why: Denial, detail: &str, answer| {
                let rejection = Rejection::new(why, format!("{}{detail}", why.as_str()), rule.clone());
                Box::new(Refusal { rejection, answer })
            };
            // A question to an authorizer must not cause another question, or they would never end.
            if self.request.is_some_and(|head| head.path() == CHECK_METHOD) {
                match self.is_application(server) {
                    true => continue,
                    false => {
                        return Err(refusal(
                            Denial::NoAuthorizer,
                            " about a call to an authorizer",
                            None,
                        ));
                    }
                }
            }
            match Box::pin(self.ask(authorizer, version)).await {
                Ok(Decision::Allowed(changes)) => approval.changes.push(changes),
                Ok(Decision::Denied(answer)) => return Err(refusal(Denial::Authorizer, "", answer)),
                Err(error) if authorizer.allows_on_failure => self.call.telemetry.process.warn(|suppressed| {
                    tracing::warn!(%server, %error, %rule, suppressed, "an authorizer cannot be asked; its failure mode allows the call");
                }),
                Err(error) => return Err(refusal(Denial::NoAuthorizer, &format!(" at {server}: {error}"), None)),
            }
            approval.rule = rule;
        }
        Ok(approval)
    }

    /// Whether `server` is the application that is called.
    fn is_application(&self, server: &Server) -> bool {
        match server {
            Server::Address(address) => *address == self.call.to,
            Server::Named(named) => {
                let service = named.service(&self.policy.compiled.policies);
                self.call
                    .service
                    .is_some_and(|own| service.as_ref() == Some(&own.service))
            }
        }
    }

    async fn ask(&self, authorizer: &Authorizer, version: Version) -> Result<Decision, String> {
        let question = messages::question(self.call, self.request, version == Version::Http2);
        let (server, question) = (&authorizer.server, question.encode_to_vec().into());
        let answer = own::call(self.outbound, server, CHECK_METHOD, question, authorizer.timeout).await?;
        messages::decision(CheckResponse::decode(answer).map_err(|error| error.to_string())?)
    }
}
