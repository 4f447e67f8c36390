//! What happens to a request of a client outside, which calls a Gateway.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result};
use tombolo_clusterset::model::endpoint::Protocol as Transport;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_clusterset::{ClusterId, ServiceKey, shortened_list};
use tombolo_edge_rules::{Gateway, Protocol, Routing, requested_host};
use tombolo_traffic::Request;
use tombolo_traffic::access::{self, Call, Preview, Unknown, Verdict};
use tombolo_traffic_api::Policies;
use tombolo_traffic_api::policies::EdgeRules;

use super::admission::{AccessQuery, add_access};
use super::files::Files;
use super::request::{Caller, RequestDescription};
use super::verdict::{ExplainedRequest, routed};

/// The identity by which backends know the edge, unless `[edge]` has another.
const IDENTITY: &str = "tombolo-system/edge";

/// Most names that an error lists.
const NAMED_MAX: usize = 5;

/// A request to a Gateway, and what is known around it.
#[derive(Debug)]
pub(crate) struct EdgeQuery<'a> {
    pub(crate) files: &'a Files,
    pub(crate) gateway: &'a ServiceKey,
    pub(crate) request: &'a RequestDescription,
    /// None: rules that compare the address cannot be decided.
    pub(crate) client: Option<IpAddr>,
    /// The cluster of the edge.
    pub(crate) from: &'a ClusterId,
    /// The identity of the edge.
    pub(crate) identity: Option<Caller>,
    pub(crate) now_unix: u64,
}

/// The access rules of the edge that a request has passed so far.
#[derive(Debug, Default)]
struct Passage {
    caller: access::Caller,
    notes: Vec<String>,
    depends: bool,
}

impl EdgeQuery<'_> {
    /// Follows the request through listener, policies and route to the access rules of its backends, which all count as ready.
    pub(crate) fn explain(&self) -> Result<ExplainedRequest> {
        let gateways = &self.files.gateways;
        let gateway = gateways
            .iter()
            .find(|one| one.name == *self.gateway)
            .with_context(|| {
                let names: Vec<_> = gateways.iter().map(|one| &one.name).collect();
                let advice = if names.is_empty() {
                    "add it with -f".to_owned()
                } else {
                    format!("they have {}", shortened_list(&names, NAMED_MAX))
                };
                format!(
                    "the files have no Gateway {} that the ingress gateway serves; {advice}",
                    self.gateway
                )
            })?;
        let caller = match &self.identity {
            Some(caller) => caller.clone(),
            None => IDENTITY.parse().map_err(anyhow::Error::msg)?,
        };
        self.check_listener(gateway)?;
        let request = &self.request.normalized();
        let mut passage = Passage::default();
        let policies = Policies::new(&self.files.objects, caller.namespace.clone());
        let mut explained = match self.decide(gateway, &policies, request, &mut passage) {
            Ok(explained) => explained,
            Err(denied) => return Ok(*denied),
        };
        explained.access = passage.notes;
        explained.conflicts.extend(gateway.problems.iter().cloned());
        let at_backends = AccessQuery {
            members: &[],
            request,
            from: self.from,
            caller: &caller,
            files: Some(self.files),
            snapshots: Vec::new(),
            now_unix: self.now_unix,
        };
        add_access(&mut explained, &at_backends);
        if passage.depends && explained.verdict != "denied" {
            explained.verdict = "depends";
        }
        Ok(explained)
    }

    /// Fails if the client could not send the request at all.
    fn check_listener(&self, gateway: &Gateway) -> Result<()> {
        let port = self.request.port;
        let host = requested_host(self.request.authority());
        let (protocol, found) = match self.request.scheme() {
            "https" => (Protocol::Https, gateway.listener(port, &host)),
            _ => (Protocol::Http, gateway.at(Transport::Tcp, port).next()),
        };
        found
            .filter(|listener| listener.protocol == protocol)
            .map(drop)
            .with_context(|| {
                let mut at_port = gateway.listeners.iter().filter(|one| one.port == port);
                let problem = at_port.find_map(|one| {
                    Some(format!(
                        "the listener {} does not work: {}",
                        one.name,
                        one.problem.as_ref()?
                    ))
                });
                format!(
                    "the Gateway {} has no {} listener for this host at the port {port}; {}",
                    gateway.name,
                    protocol.as_str(),
                    problem
                        .as_deref()
                        .unwrap_or("the URL needs the port that the Gateway names")
                )
            })
    }

    /// An error is a request that the edge denies.
    fn decide(
        &self,
        gateway: &Gateway,
        policies: &Policies,
        request: &RequestDescription,
        passage: &mut Passage,
    ) -> Result<ExplainedRequest, Box<ExplainedRequest>> {
        let port = request.port;
        let host = requested_host(request.authority());
        let server_name = (request.scheme() == "https").then_some(&*host);
        let request = &self.admit(gateway, policies, server_name, request, passage)?;

        let answered = |verdict, status| ExplainedRequest {
            verdict,
            status: Some(status),
            ..ExplainedRequest::unchanged()
        };
        Ok(match gateway.routing(port, server_name, request) {
            Routing::Routes(routes) => {
                let mut explained = routed(
                    policies,
                    None,
                    routes,
                    (Scope::Cluster, gateway.name.clone()),
                    request,
                );
                // A destination of Istio without a port means the only one of its Service.
                for backend in explained
                    .backends
                    .iter_mut()
                    .filter(|one| gateway.is_of_istio() && one.port == port)
                {
                    let service = ServiceKey::parse(&backend.service).ok();
                    backend.port = service
                        .and_then(|service| self.files.only_port(&service))
                        .unwrap_or(port);
                }
                explained
            }
            Routing::ToHttps => {
                let query = request
                    .query()
                    .map(|query| format!("?{query}"))
                    .unwrap_or_default();
                ExplainedRequest {
                    location: Some(format!("https://{host}{}{query}", request.path())),
                    ..answered("redirected", 301)
                }
            }
            Routing::Misdirected => answered("answered", 421),
            Routing::NotFound => answered("answered", 404),
        })
    }

    /// Passes the policies in the order of the edge. Returns the request as routes see it then.
    fn admit(
        &self,
        gateway: &Gateway,
        policies: &Policies,
        server_name: Option<&str>,
        request: &RequestDescription,
        passage: &mut Passage,
    ) -> Result<RequestDescription, Box<ExplainedRequest>> {
        let port = request.port;
        let cors = gateway
            .rule(port, server_name, request)
            .and_then(|rule| rule.cors.as_ref());
        if cors.is_some_and(|cors| cors.answers(request)) {
            return Ok(request.clone());
        }

        self.pass(&gateway.access_rules(policies, request.port), request, passage)?;
        let request = request.with_claims(passage.caller.token.clone());

        let rule = gateway.rule_to_admit(port, server_name, &request, |route| {
            !policies.of_route(route).is_empty()
        });
        let rule = rule.map_err(|ambiguous| {
            denied(
                ambiguous.status(),
                ambiguous.route().to_string(),
                &ambiguous.to_string(),
            )
        })?;
        if let Some(rule) = rule {
            if let Some(reason) = gateway.missing_policy(rule, policies) {
                return Err(denied(500, rule.object.to_string(), &reason));
            }
            self.pass(&policies.of_route(&rule.object), &request, passage)?;
        }
        Ok(request)
    }

    fn pass(
        &self,
        rules: &EdgeRules,
        request: &RequestDescription,
        passage: &mut Passage,
    ) -> Result<(), Box<ExplainedRequest>> {
        if !rules.tokens.is_empty() {
            let checked = rules.tokens.check(request, self.now_unix);
            let invalid = |(invalid, object): (_, &tombolo_traffic::ObjectName)| {
                denied(
                    401,
                    object.to_string(),
                    &format!("the JWT is not valid: {invalid} ({object})"),
                )
            };
            passage.caller.token = checked.map_err(invalid)?.claims;
        }
        let call = Call {
            from: self.client.unwrap_or(Ipv4Addr::UNSPECIFIED.into()).into(),
            to: (Ipv4Addr::UNSPECIFIED, request.port).into(),
            request: Some(request),
        };
        let rules = &rules.access;
        let caller = &passage.caller;
        let verdict = match self
            .client
            .map(|_| access::decide_after_authorizers(rules, caller, call))
        {
            None => access::preview_after_authorizers(rules, caller, call, Unknown::Addresses),
            Some(Verdict::Denied(denial, decider)) => Preview::Denied(denial, decider),
            Some(Verdict::Free | Verdict::Allowed(_)) => Preview::Allowed,
        };
        let asked = rules.authorizers(caller, call).into_iter();
        let asked =
            asked.map(|(decider, _)| format!("the ingress gateway asks an external authorizer ({decider})"));
        passage.notes.extend(asked);
        match verdict {
            Preview::Allowed => {}
            Preview::Denied(denial, decider) => {
                let reason = format!("{} ({decider})", denial.as_str());
                return Err(denied(403, decider.object.to_string(), &reason));
            }
            Preview::Depends(decider, _) => {
                passage.depends = true;
                passage.notes.push(format!(
                    "{} decides by the address; name the client",
                    decider.object
                ));
            }
        }
        Ok(())
    }
}

fn denied(status: u16, object: String, reason: &str) -> Box<ExplainedRequest> {
    Box::new(ExplainedRequest {
        verdict: "denied",
        status: Some(status),
        decided_by: vec![object],
        access: vec![format!("the ingress gateway answers {status}: {reason}")],
        ..ExplainedRequest::unchanged()
    })
}
