//! Decides where a request goes, and changes its head as the rule wants.

use std::cell::Cell;
use std::net::SocketAddr;
use std::ptr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tombolo_clusterset::Snapshot;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_traffic::decide::Availability;
use tombolo_traffic::egress::{Evidence, Listing, Way};
use tombolo_traffic::model::{Action, Backend, BackendKind, HeaderChanges, Rewrite, Rule};
use tombolo_traffic::path::normalized;
use tombolo_traffic::request::EdgeRequest;
use tombolo_traffic::routes::RouteTable;
use tombolo_traffic::template::Sender;
use tombolo_traffic::token::Claims;
use tombolo_traffic::{Kind, Request, Verdict, decide};

use super::egress::{Outside, call_of, count_routed};
use crate::callee::{Callee, PortId};
use crate::codec::Version;
use crate::codec::message::RequestHead;
use crate::http::answer::{self, LocalResponse};
use crate::http::{HttpTarget, Session};
use crate::policies::PolicySet;
use crate::telemetry::Record;
use crate::upstream::backends::Side;
use crate::upstream::port::Port;
use crate::upstream::{NoRoute, View};

/// The target of a request, or a response of this process.
pub(crate) type Routing = Result<HttpTarget, Box<LocalResponse>>;

/// Routes one request by one state of the clusterset.
#[derive(Debug)]
pub(crate) struct Router<'r> {
    session: &'r Session,
    callee: &'r Callee,
    pub(super) snapshot: Arc<Snapshot>,
    pub(crate) policies: Arc<PolicySet>,
    /// The address behind all trusted proxies.
    client: SocketAddr,
    /// The claims by which routes may choose.
    claims: Option<Arc<Claims>>,
}

impl<'r> Router<'r> {
    pub(crate) fn new(session: &'r Session, callee: &'r Callee) -> Result<Self, NoRoute> {
        let process = &session.upstream.process;
        let snapshot = process.snapshots.current().ok_or(NoRoute::NoSnapshot)?;

        Ok(Self {
            session,
            callee,
            policies: process.compiler.of(&snapshot),
            snapshot,
            client: session.client,
            claims: None,
        })
    }

    /// The same for a client of the edge.
    pub(crate) fn for_client(self, client: SocketAddr, claims: Option<Arc<Claims>>) -> Self {
        Self {
            client,
            claims,
            ..self
        }
    }

    /// Where a request of the workload goes. Its client has connected at `opened`.
    pub(super) async fn route(
        &self,
        head: &mut RequestHead,
        opened: Instant,
        record: &mut Record<'_>,
    ) -> Routing {
        let upstream = &self.session.upstream;
        let target = match self.callee {
            Callee::Service(id) => {
                let target = self.route_to_port(head, id, None, record)?;
                let PortId { service, port, .. } = &target.port.id;
                if let Some(egress) = self
                    .policies
                    .policies
                    .egress()
                    .filter(|_| service.name.host().is_some())
                {
                    count_routed(upstream, egress, &service.name, *port);
                }

                target
            }
            Callee::Address(to) | Callee::Application(to) => {
                let outside = Outside {
                    upstream,
                    to: *to,
                    opened,
                };
                Box::pin(self.route_outside(outside, head, record)).await?
            }
        };

        self.complete_target(target, head).await
    }

    /// Where a request of this process goes. No route applies.
    pub(super) async fn route_own(&self, head: &RequestHead) -> Routing {
        let port = match self.callee {
            Callee::Service(id) => self.port(id, None).map_err(|error| unavailable(head, &error))?,
            Callee::Address(to) | Callee::Application(to) => self.session.upstream.unlisted_port(*to),
        };
        self.complete_target(HttpTarget::new(self.session, head, None, port, None), head)
            .await
    }

    /// The target of a request to an address. The host of each request tells which policies apply.
    async fn route_outside(
        &self,
        outside: Outside<'_>,
        head: &mut RequestHead,
        record: &mut Record<'_>,
    ) -> Routing {
        let policies = &self.policies.policies;
        let call = call_of(head, outside.to);
        let way = outside.way(policies, &call).await;
        outside.count(policies, &call, &way);

        if let Some(reason) = outside.refusal(policies, &call, &way) {
            let status = if matches!(way, Way::Refused) { 403 } else { 503 };
            return Err(answer::error(head, status, &reason).into());
        }

        match way {
            Way::Listed(listing) if listing.is_for_requests(&call) || listing.entry.has_effect() => {
                let follows_routes = listing.is_for_requests(&call);
                self.route_listed(&listing, outside.to, follows_routes, head, record)
            }
            _ => {
                let port = outside.upstream.unlisted_port(outside.to);
                let mut target = HttpTarget::new(self.session, head, None, port, None);
                target.ends_client_at_failure = true;
                Ok(target)
            }
        }
    }

    fn route_listed(
        &self,
        listing: &Listing<'_>,
        to: SocketAddr,
        follows_routes: bool,
        head: &mut RequestHead,
        record: &mut Record<'_>,
    ) -> Routing {
        let externals = self.policies.policies.externals();
        let found = listing
            .host
            .as_ref()
            .and_then(|host| externals.find_any(host.as_str(), to.port()));
        let Some((entry, host)) =
            found.filter(|(entry, _)| listing.entry.gateway.is_none() || entry.gateway.is_some())
        else {
            let text = format!(
                "{} sends this call through an egress gateway, but has no host of its own for it",
                listing.entry.object
            );
            return Err(answer::error(head, 403, &text).into());
        };

        record.labels.service = Some(entry.service.clone());

        let id = PortId::tcp(Scope::Cluster, host, to.port());
        let called = (!matches!(listing.evidence, Evidence::NameElsewhere(_))).then_some(to);
        if follows_routes && listing.entry.has_requests() {
            return self.route_to_port(head, &id, called, record);
        }

        let port = self
            .port(&id, called)
            .map_err(|error| unavailable(head, &error))?;
        Ok(HttpTarget::new(self.session, head, None, port, None))
    }

    /// The target with all its addresses. If its rule asks for TLS that cannot be given, the request must not
    /// go out in another way.
    pub(super) async fn complete_target(&self, mut target: HttpTarget, head: &RequestHead) -> Routing {
        if let (Some(lookup), None) = (&target.port.lookup, &target.policy().refusal) {
            let port = Box::pin(self.session.upstream.resolve(lookup)).await;
            target.port = port.map_err(|error| unavailable(head, &error))?;
        }
        match &target.policy().refusal {
            Some(reason) => Err(answer::error(head, 503, reason).into()),
            None => Ok(target),
        }
    }

    /// The target that the policies choose for a call to the port `id`. `address` is the one that the client
    /// called, if it belongs to no service.
    fn route_to_port(
        &self,
        head: &mut RequestHead,
        id: &PortId,
        address: Option<SocketAddr>,
        record: &mut Record<'_>,
    ) -> Routing {
        let called = self
            .port(id, address)
            .map_err(|error| unavailable(head, &error))?;
        let find = |backend: &Backend| match self.port_of(backend, id) {
            // Most backends are the service that was called.
            wanted if wanted == *id => Ok(Arc::clone(&called)),
            wanted => self.port(
                &wanted,
                address.filter(|_| wanted.service.name == id.service.name),
            ),
        };

        let passed = |head: &RequestHead| {
            Ok(HttpTarget::new(
                self.session,
                head,
                None,
                Arc::clone(&called),
                None,
            ))
        };
        self.apply_routes(head, &called.routes, id, find, passed, record)
    }

    /// The target of a request to the edge. `port` is the port in the Gateway, and `called` the one that the
    /// client has called.
    pub(crate) async fn route_at_edge(
        &self,
        head: &mut RequestHead,
        routes: &RouteTable,
        port: u16,
        called: u16,
        record: &mut Record<'_>,
    ) -> Routing {
        let find = |backend: &Backend| {
            self.port(
                &edge_port(&self.snapshot, backend, routes.is_of_istio(), port),
                None,
            )
        };
        let passed = |head: &RequestHead| Err(answer::error(head, 404, "the host has no route").into());
        let target = self.apply_routes(head, routes, &PortId::unknown(called), find, passed, record)?;

        let rule = target.rule.clone();
        self.complete_target(target, head).await.map_err(|mut answer| {
            rule.iter()
                .for_each(|rule| answer.head.headers.apply(&rule.response));
            answer
        })
    }

    /// The target that `routes` choose for a call to the port `id`. `find` gives the port of a backend, and
    /// `passed` the target without any route.
    fn apply_routes(
        &self,
        head: &mut RequestHead,
        routes: &RouteTable,
        id: &PortId,
        find: impl Fn(&Backend) -> Result<Arc<Port>, NoRoute>,
        passed: impl FnOnce(&RequestHead) -> Routing,
        record: &mut Record<'_>,
    ) -> Routing {
        let session = self.session;
        let rng = &mut self.session.upstream.process.rng();

        // Most rules have one backend. Its port is looked up only once.
        let last = Cell::new(None);
        let state = |backend: &Backend| {
            let Ok(port) = find(backend) else {
                return Availability::Missing;
            };
            let availability = port.availability(backend);
            last.set(Some((ptr::from_ref(backend), port)));
            availability
        };

        let decision = decide(
            routes,
            &EdgeRequest::new(&*head, self.claims.as_deref()),
            state,
            rng,
        );
        let rule = decision.rule.cloned();
        record.labels.rule = (rule.as_ref()).map(|rule| (rule.object.clone(), Arc::clone(&rule.place)));

        // As in Istio, the rule and its backend also change the responses of this process, except those to
        // preflights.
        let of_rule = |mut answer: LocalResponse| {
            if let Some(rule) = &rule {
                if let Some(backend) = meant_backend(rule, &decision.verdict, state) {
                    answer.head.headers.apply(&backend.response);
                }
                answer.head.headers.apply(&rule.response);
            }
            Box::new(answer)
        };

        if let Some(rule) = &rule
            && let Some(answer) = rule.cors.as_ref().and_then(|cors| answer::preflight(cors, head))
        {
            // As in Istio, an injected error comes first.
            return Err(draw_abort(rule, head, rng).map_or_else(|| answer.into(), of_rule));
        }

        let backend = match decision.verdict {
            Verdict::Passed => return passed(head),
            Verdict::Forward(backend) => backend,
            Verdict::Redirect(redirect) => return Err(of_rule(answer::redirect(redirect, head, id.port))),
            Verdict::Respond(response) => return Err(of_rule(answer::fixed(response))),
            Verdict::NoMatch => {
                let text = format!("no rule for {} matches this request", id.service);
                return Err(answer::error(head, 404, &text).into());
            }
            Verdict::NoBackend => {
                let meant = rule
                    .as_deref()
                    .and_then(|rule| meant_backend(rule, &decision.verdict, state));
                let text = why_no_backend(meant, &find);
                return Err(answer_without_backend(rule.as_deref(), head, &text, rng, of_rule));
            }
        };

        let port = match last.take() {
            Some((known, port)) if ptr::eq(known, backend) => port,
            _ => find(backend).map_err(|error| unavailable(head, &error))?,
        };

        if let Some(rule) = &rule {
            let sender = Sender {
                client: self.client,
                peer: session.client,
            };
            change_request(rule, backend, sender, head);
        }

        Ok(HttpTarget::new(session, head, rule, port, Some(backend)))
    }

    /// The port `id`. For a host outside the clusterset, `called` is the address that the client called.
    pub(super) fn port(&self, id: &PortId, called: Option<SocketAddr>) -> Result<Arc<Port>, NoRoute> {
        let view = View {
            snapshot: &self.snapshot,
            side: Side::Import,
            policies: Some(&self.policies),
        };
        match id.service.name.host() {
            Some(_) => self.session.upstream.external_port(&self.policies, id, called),
            None => self.session.upstream.port(view, id),
        }
    }

    /// The port that a backend of a rule means. `called` is the port that the client called.
    pub(super) fn port_of(&self, backend: &Backend, called: &PortId) -> PortId {
        let port = backend.port.unwrap_or(called.port);
        // `*.payments.example` means the host that was called.
        let domain = backend.service.name.as_str().strip_prefix('*');
        if domain.is_some_and(|domain| called.service.name.as_str().ends_with(domain)) {
            return PortId {
                port,
                ..called.clone()
            };
        }

        let exists = |scope| self.snapshot.service(scope, &backend.service).is_some();
        PortId::tcp(backend.scope(called.scope, exists), backend.service.clone(), port)
    }
}

/// The port that a backend of the edge means. In Gateway API, a Service stays in the cluster. In Istio, and
/// for a subset, the import counts if there is one. A backend without a port means the only one of its
/// service, or else `called`.
pub(crate) fn edge_port(snapshot: &Snapshot, backend: &Backend, is_of_istio: bool, called: u16) -> PortId {
    let service = |scope| snapshot.service(scope, &backend.service);
    let fails_over = (is_of_istio || backend.subset.is_some()) && service(Scope::Clusterset).is_some();
    let scope = if fails_over || backend.kind == BackendKind::Import {
        Scope::Clusterset
    } else {
        Scope::Cluster
    };
    let only = service(scope).and_then(|service| match service.spec.ports.as_slice() {
        [only] => Some(only.port),
        _ => None,
    });

    PortId::tcp(
        scope,
        backend.service.clone(),
        backend.port.or(only).unwrap_or(called),
    )
}

/// Whether `backend` can take a connection. `port` is the result of its lookup. `missing` gets the error, which names the port.
pub(crate) fn availability(
    backend: &Backend,
    port: Result<Arc<Port>, NoRoute>,
    missing: &Cell<Option<NoRoute>>,
) -> Availability {
    match port {
        Ok(port) => port.availability(backend),
        Err(error) => {
            missing.set(Some(error));
            Availability::Missing
        }
    }
}

/// The version that a backend of the edge gets. Browsers speak HTTP/2 to the edge, but most applications do
/// not.
pub(crate) fn edge_version(target: &HttpTarget, head: &RequestHead, client: Version) -> Version {
    let kind = head.headers.get("content-type").unwrap_or_default();
    let is_grpc = client == Version::Http2 && head.is_grpc() && !kind.starts_with(b"application/grpc-web");
    let is_grpc_route = target
        .rule
        .as_ref()
        .is_some_and(|rule| rule.object.kind == Kind::GrpcRoute);
    let wants_http2 =
        is_grpc || is_grpc_route || target.port.is_http2 || target.policy().wants_http2 == Some(true);
    if wants_http2 && head.upgrade.is_none() {
        Version::Http2
    } else {
        Version::Http1
    }
}

fn unavailable(head: &RequestHead, error: &NoRoute) -> Box<LocalResponse> {
    answer::error(head, 503, &error.to_string()).into()
}

/// Says why a request has no backend. `meant` is the backend that is missing.
fn why_no_backend(meant: Option<&Backend>, find: impl Fn(&Backend) -> Result<Arc<Port>, NoRoute>) -> String {
    let usable = meant.filter(|backend| backend.kind != BackendKind::Unknown);

    match usable.map(find) {
        Some(Err(NoRoute::Unknown(port))) => {
            format!("the rule for this request names the service port {port}, which does not exist")
        }
        _ => "the rule for this request has no backend that exists".to_owned(),
    }
}

/// The answer if no backend of `rule` exists. `of_rule` adds the headers of the rule.
fn answer_without_backend(
    rule: Option<&Rule>,
    head: &RequestHead,
    text: &str,
    rng: &mut impl rand::Rng,
    of_rule: impl FnOnce(LocalResponse) -> Box<LocalResponse>,
) -> Box<LocalResponse> {
    if let Some(answer) = rule.and_then(|rule| draw_abort(rule, head, rng)) {
        return of_rule(answer);
    }

    let mut answer = of_rule(answer::error(head, 500, text));
    if let Some(cors) = rule.and_then(|rule| rule.cors.as_ref())
        && let Some(origin) = cors.allowed_origin(head)
    {
        answer::expose(cors, origin, &mut answer.head.headers);
    }

    answer
}

/// The error that the rule injects into this request.
fn draw_abort(rule: &Rule, head: &RequestHead, rng: &mut impl rand::Rng) -> Option<LocalResponse> {
    let (abort, share) = rule.fault.as_ref()?.abort?;
    share.draw(rng).then(|| answer::aborted(abort, head))
}

/// The backend that a request was meant for, even if it does not exist.
fn meant_backend<'r>(
    rule: &'r Rule,
    verdict: &Verdict<'r>,
    state: impl Fn(&Backend) -> Availability,
) -> Option<&'r Backend> {
    match (verdict, &rule.action) {
        (Verdict::Forward(backend), _) => Some(backend),
        (_, Action::Forward(backends)) => backends
            .iter()
            .find(|backend| backend.weight > 0 && state(backend) == Availability::Missing),
        _ => None,
    }
}

/// Changes a request as the rule and its backend want.
fn change_request(rule: &Rule, backend: &Backend, sender: Sender, head: &mut RequestHead) {
    for changes in rule.request_changes(backend) {
        change_headers(changes, sender, head);
    }
    if let Some(rewrite) = &rule.rewrite {
        rewrite_path(rewrite, head);
    }

    let of_rule = rule
        .rewrite
        .as_ref()
        .and_then(|rewrite| rewrite.authority.as_ref());
    if let Some(authority) = of_rule.or(backend.authority.as_ref()) {
        head.authority = Bytes::copy_from_slice(authority.as_bytes());
        head.prefix = Bytes::new();
        if head.headers.get("host").is_some() {
            head.headers.set("host", &**authority);
        }
    }
}

fn change_headers(changes: &HeaderChanges, sender: Sender, head: &mut RequestHead) {
    head.headers.apply(changes);
    let templates = changes.templates.iter();
    let values: Vec<_> = templates
        .filter_map(|template| Some((template, template.value(head, sender)?)))
        .collect();

    for (template, value) in values {
        if template.replaces {
            head.headers.remove(&template.name);
        }
        head.headers
            .push(Bytes::copy_from_slice(template.name.as_bytes()), value.into());
    }
}

/// Every rewrite forwards the path that the route has matched. The query stays as it is.
fn rewrite_path(rewrite: &Rewrite, head: &mut RequestHead) {
    let matched = normalized(head.path());
    let path = match &rewrite.path {
        Some(change) => change.applied(&matched),
        None if matched == head.path() => return,
        None => matched.into_owned(),
    };

    let query = head.path.iter().position(|byte| *byte == b'?');
    let query = query.map_or(&[][..], |at| &head.path[at..]);
    head.path = [path.as_bytes(), query].concat().into();
}
