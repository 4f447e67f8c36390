//! The order of the steps of a request at the edge.
//!
//! ```text
//! client's address ─▶ first route ─▶ limits for each client ─▶ CORS preflight
//!   ─▶ Gateway: tokens, authorizers, the tokens that these have set, rules
//!   ─▶ final route
//!   ─▶ route: tokens, authorizers, the tokens that these have set, rules
//!   ─▶ other limits ─▶ backend
//! ```
//!
//! The rules of the Gateway come before all that the owner of a route controls, so that no route lets in whom
//! the Gateway keeps out. Each step can answer the request. That answer gets the headers of its rule, of CORS
//! and of authorizers, as the response of a backend does.

use std::net::SocketAddr;
use std::sync::Arc;

use tombolo_edge_rules::Routing;
use tombolo_observability::call::Cause;
use tombolo_traffic::model::{Action, Redirect, RedirectPort, Rule};
use tombolo_traffic::request::EdgeRequest;
use tombolo_traffic::token::Claims;
use tombolo_traffic::{Kind, ObjectName};

use super::admission::{Admitter, Limits};
use super::policy::Policy;
use super::{Connection, Edge, GatewayState, forwarding};
use crate::codec::message::RequestHead;
use crate::http::answer::{self, LocalResponse};
use crate::http::{HttpTarget, Session};
use crate::outbound::routing::{self, Router};
use crate::telemetry::Record;

/// An error is the edge's own answer.
type Step<T> = Result<T, Box<LocalResponse>>;

/// One request on its way through a Gateway.
#[derive(Debug)]
pub(super) struct Steps<'s> {
    served: &'s GatewayState,
    connection: &'s Connection,
    session: &'s Session,
    admitter: Admitter<'s>,
    /// The address behind all trusted proxies.
    client: SocketAddr,
    /// The port that the client has called, at the edge or at a proxy before it.
    called: u16,
    /// The claims of the Gateway's token. Routes choose by no others.
    claims: Option<Arc<Claims>>,
    /// The rule that gets the request, as far as it is known.
    rule: Option<&'s Arc<Rule>>,
}

impl<'s> Steps<'s> {
    /// Finds out who the client is.
    pub(super) fn begin(
        edge: &'s Edge,
        served: &'s GatewayState,
        connection: &'s Connection,
        session: &'s Session,
        head: &mut RequestHead,
    ) -> Self {
        let has_tls = connection.server_name.is_some();
        let forwarded = forwarding::prepare(
            head,
            connection.client.ip(),
            has_tls,
            &edge.settings.trusted_proxies,
        );
        let client = SocketAddr::new(forwarded.client, connection.client.port());
        forwarding::identify(head, &mut session.upstream.process.rng());

        Self {
            served,
            connection,
            session,
            admitter: Admitter::new(edge, served, connection, client),
            client,
            called: forwarded.port.unwrap_or(connection.local.port()),
            claims: None,
            rule: None,
        }
    }

    /// Takes the request through all further steps.
    pub(super) async fn run(
        mut self,
        router: Router<'_>,
        head: &mut RequestHead,
        record: &mut Record<'_>,
    ) -> Step<HttpTarget> {
        record.client = self.client;
        record.is_secure = head.is_secure;

        if let Err(mut answer) = self.admit(head).await {
            self.rule
                .iter()
                .for_each(|rule| answer.head.headers.apply(&rule.response));
            return Err(self.complete(answer, head));
        }

        match self.choose_backend(router, head, record).await {
            Ok(target) => Ok(target),
            Err(answer) => {
                self.rule.take_if(|rule| is_without_cors(rule, &answer));
                Err(self.complete(answer, head))
            }
        }
    }

    /// The steps that policies add. Nothing changes the head after them, so the request has passed the
    /// policies of its final route.
    async fn admit(&mut self, head: &mut RequestHead) -> Step<()> {
        let gateway = self.admitter.policy_of_gateway(head)?;
        if gateway.is_open() && !self.served.requires_policies {
            return Ok(());
        }

        let first = self.find_rule(head);
        let route = self.policy_of(first, &gateway);
        let both = [&*gateway].into_iter().chain(route.as_deref());
        self.admitter.count(both, head, Limits::OfClient)?;

        // A browser sends no credentials with a preflight. The rule answers it, and no backend gets it.
        if first.is_some_and(|rule| rule.cors.as_ref().is_some_and(|cors| cors.answers(&*head))) {
            return Ok(());
        }

        self.admitter
            .pass(&gateway, None, head, self.session.version)
            .await?;
        self.claims = self.admitter.claims();

        let last = self.final_rule(head, &gateway)?;
        let route = self.policy_of(last, &gateway);
        if let Some(route) = &route {
            if route_of(last) != route_of(first) {
                self.admitter.count([&**route], head, Limits::OfClient)?;
            }
            self.pass_route(route, &gateway, head).await?;
        }

        let both = [&*gateway].into_iter().chain(route.as_deref());
        self.admitter.count(both, head, Limits::Shared)
    }

    /// The policies of a route must not give the request to another route, whose policies it has not passed.
    async fn pass_route(&mut self, route: &Policy, gateway: &Policy, head: &mut RequestHead) -> Step<()> {
        if route.rules.is_empty() {
            return Ok(());
        }

        let before = route_of(self.rule);
        self.admitter
            .pass(route, Some(gateway), head, self.session.version)
            .await?;

        match (before, route_of(self.final_rule(head, gateway)?)) {
            (Some(before), Some(after)) if before != after => {
                let reason =
                    format!("the policies of {before} have changed the request into one for {after}");
                Err(answer::error(head, 403, &reason).into())
            }
            _ => Ok(()),
        }
    }

    async fn choose_backend(
        &mut self,
        router: Router<'_>,
        head: &mut RequestHead,
        record: &mut Record<'_>,
    ) -> Step<HttpTarget> {
        let gateway = &self.served.gateway;
        let (port, server_name) = self.place();
        let called = self.called;

        let routes = match gateway.routing(port, server_name, &self.request(head)) {
            Routing::Routes(routes) => routes,
            Routing::NotFound => return Err(not_found(head)),
            Routing::Misdirected => {
                return Err(answer::error(
                    head,
                    421,
                    "the host belongs to another listener than the connection",
                )
                .into());
            }
            Routing::ToHttps => return Err(answer::redirect(&to_https(), head, called).into()),
        };

        // The rule may rewrite the head, after which it cannot be found again.
        if head.headers.get("origin").is_some() {
            self.find_rule(head);
        }

        let router = router.for_client(self.client, self.claims.clone());
        let mut target = router.route_at_edge(head, routes, port, called, record).await?;
        target.version = routing::edge_version(&target, head, self.session.version);

        target.tls = match self
            .served
            .backends
            .of(gateway, &self.session.upstream, &target.port.id)
        {
            Ok(tls) => tls,
            Err(reason) => {
                let mut answer = answer::error(head, 500, &reason);
                target.change(&mut answer.head.headers);
                return Err(answer.into());
            }
        };
        target.changes = std::mem::take(&mut self.admitter.response);

        head.is_https = target.tls.is_some();
        record.port = target.port.id.port;
        record.fault = self.session.upstream.telemetry.faults.of(&target.port.id.service);
        Ok(target)
    }

    /// Gives the edge's own answer the headers of authorizers and of CORS.
    fn complete(&self, mut answer: Box<LocalResponse>, head: &RequestHead) -> Box<LocalResponse> {
        let headers = &mut answer.head.headers;
        self.admitter
            .response
            .iter()
            .for_each(|change| change.apply(headers));

        if let Some(cors) = self.rule.and_then(|rule| rule.cors.as_ref())
            && let Some(origin) = cors.allowed_origin(head)
            && headers.get("access-control-allow-origin").is_none()
        {
            answer::expose(cors, origin, headers);
        }
        answer
    }

    fn find_rule(&mut self, head: &RequestHead) -> Option<&'s Arc<Rule>> {
        let (port, server_name) = self.place();
        self.rule = self.served.gateway.rule(port, server_name, &self.request(head));
        self.rule
    }

    /// Like [`Self::unambiguous_rule`], but refuses a request whose route waits for its policy.
    fn final_rule(&mut self, head: &RequestHead, gateway: &Policy) -> Step<Option<&'s Arc<Rule>>> {
        let rule = self.unambiguous_rule(head, gateway)?;
        match rule.and_then(|rule| {
            self.served
                .gateway
                .missing_policy(rule, &gateway.compiled.policies)
        }) {
            Some(reason) => Err(answer::error(head, 500, &reason).into()),
            None => Ok(rule),
        }
    }

    /// Like [`Self::find_rule`], but refuses a request that may be meant for a route with policies.
    fn unambiguous_rule(&mut self, head: &RequestHead, gateway: &Policy) -> Step<Option<&'s Arc<Rule>>> {
        if !gateway.concerns_routes && !self.served.requires_policies {
            return Ok(self.find_rule(head));
        }

        let is_protected = |route: &ObjectName| {
            let policy = self.admitter.policy_of_route(route, gateway);
            !policy.rules.is_empty() || !policy.limiters.is_empty()
        };
        let (port, server_name) = self.place();
        let found = self
            .served
            .gateway
            .rule_to_admit(port, server_name, &self.request(head), is_protected);
        self.rule =
            found.map_err(|ambiguous| answer::error(head, ambiguous.status(), &ambiguous.to_string()))?;
        Ok(self.rule)
    }

    /// The policy of the route of `rule`. None if it certainly has none.
    fn policy_of(&self, rule: Option<&Arc<Rule>>, gateway: &Policy) -> Option<Arc<Policy>> {
        let route = route_of(rule).filter(|_| gateway.concerns_routes)?;
        Some(self.admitter.policy_of_route(route, gateway))
    }

    fn request<'r>(&'r self, head: &'r RequestHead) -> EdgeRequest<'r, RequestHead> {
        EdgeRequest::new(head, self.claims.as_deref())
    }

    /// The port in the Gateway, and the name in the TLS handshake.
    fn place(&self) -> (u16, Option<&'s str>) {
        (
            self.connection.gateway.port,
            self.connection.server_name.as_deref(),
        )
    }
}

pub(super) fn not_found(head: &RequestHead) -> Box<LocalResponse> {
    answer::error(head, 404, "no route of the Gateway matches this request").into()
}

/// In Istio, CORS concerns only rules with destinations, and comes after an injected error.
fn is_without_cors(rule: &Rule, answer: &LocalResponse) -> bool {
    let is_forwarded = matches!(rule.action, Action::Forward(_)) && answer.cause != Some(Cause::Injected);
    rule.object.kind == Kind::VirtualService && !is_forwarded
}

fn route_of(rule: Option<&Arc<Rule>>) -> Option<&ObjectName> {
    rule.map(|rule| &rule.object)
}

fn to_https() -> Redirect {
    Redirect {
        scheme: Some("https".into()),
        host: None,
        port: RedirectPort::OfScheme,
        path: None,
        status: 301,
    }
}
