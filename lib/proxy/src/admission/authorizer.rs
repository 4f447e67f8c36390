//! Asks external authorizers about a call.

mod decision;
mod grpc;
mod plain;

use std::sync::Arc;

use futures_util::FutureExt;
use prost::Message;
use tombolo_traffic::Request;
use tombolo_traffic::access::{Authorizer, Decider, Denial};
use tombolo_traffic::server::Server;
use tombolo_traffic_api::Policies;
use tombolo_wire::authorizer::CheckResponse;

use self::decision::Decision;
pub(super) use self::decision::{Changes, is_framing, is_spelling_of};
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

/// The way to the authorizers of one call.
#[derive(Debug)]
pub(super) struct Authorizers<'a> {
    pub(super) outbound: &'a Arc<Outbound>,
    pub(super) policies: &'a Policies,
    pub(super) call: &'a Call<'a>,
    pub(super) request: Option<&'a RequestHead>,
}

impl Authorizers<'_> {
    /// Asks those that are `due`, one after the other.
    pub(super) async fn ask_all(
        self,
        due: Vec<(Decider<'_>, &Authorizer)>,
        version: Version,
    ) -> Result<Approval, Box<Refusal>> {
        let mut approval = Approval::default();

        for (decider, authorizer) in due {
            let rule = decider.name();
            let server = &authorizer.server;
            let refusal = |why: Denial, detail: &str, answer| {
                let rejection = Rejection::new(why, format!("{}{detail}", why.as_str()), rule.clone());
                Box::new(Refusal { rejection, answer })
            };

            // A question to an authorizer must not cause another question, or they would never end.
            let is_check = self.request.is_some_and(|head| head.path() == CHECK_METHOD);
            let obstacle = match (&authorizer.http, self.request) {
                (None, _) if is_check && self.is_application(server) => continue,
                (_, Some(_)) if is_check => Some(" about a call to an authorizer"),
                (Some(_), Some(head)) => head
                    .header(plain::QUESTION_HEADER)
                    .map(|_| " about a call to an authorizer"),
                (Some(_), None) => Some(" about a connection without HTTP"),
                (None, _) => None,
            };
            if let Some(obstacle) = obstacle {
                return Err(refusal(Denial::NoAuthorizer, obstacle, None));
            }

            // The box erases the type of the future, so the compiler does not expand the request path again.
            match self.ask(authorizer, version).boxed().await {
                Ok(Decision::Allowed(changes)) => approval.changes.push(changes),
                Ok(Decision::Denied(answer)) => return Err(refusal(Denial::Authorizer, "", answer)),
                Err(error) if authorizer.allows_on_failure => {
                    approval
                        .changes
                        .extend(authorizer.http.as_ref().map(plain::without_answer));
                    self.call.telemetry.process.warn(|suppressed| {
                        tracing::warn!(%server, %error, %rule, suppressed, "an authorizer cannot be asked; its failure mode allows the call");
                    });
                }
                Err(error) => {
                    return Err(refusal(
                        Denial::NoAuthorizer,
                        &format!(" at {server}: {error}"),
                        None,
                    ));
                }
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
                let service = named.service(self.policies.externals());
                self.call
                    .service
                    .is_some_and(|own| service.as_ref() == Some(&own.service))
            }
        }
    }

    async fn ask(&self, authorizer: &Authorizer, version: Version) -> Result<Decision, String> {
        if let Some((check, request)) = authorizer.http.as_ref().zip(self.request) {
            let question = plain::question(check, request, self.call.client.ip());
            let (head, body) =
                own::fetch(self.outbound, &authorizer.server, question, authorizer.timeout).await?;
            return plain::decision(check, &head, body);
        }

        let question = grpc::question(self.call, self.request, version == Version::Http2);
        let server = &authorizer.server;
        let question = question.encode_to_vec().into();
        let answer = own::call(self.outbound, server, CHECK_METHOD, question, authorizer.timeout).await?;
        grpc::decision(CheckResponse::decode(answer).map_err(|error| error.to_string())?)
    }
}
