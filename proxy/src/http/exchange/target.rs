//! Decides where a request goes, and changes its head as the rule wants.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use rand::Rng;
use tombolo_traffic::decide::Availability;
use tombolo_traffic::model::{
    Backend, Balancing, Cors, HashOn, Retry, Rewrite, Rule, ServicePolicy, Timeouts,
};
use tombolo_traffic::path::normalized;
use tombolo_traffic::request::parameter;
use tombolo_traffic::{Request, Verdict, decide};

use super::admission::admit;
use super::{Called, Context};
use crate::http::answer::{self, LocalAnswer};
use crate::http::authorizer::Changes;
use crate::http::message::{Headers, RequestHead};
use crate::http::record::RequestRecord;
use crate::http::services::{Port, Services, port_of};
use crate::plans::PortId;

/// Where a request goes.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) rule: Option<Arc<Rule>>,
    pub(crate) port: Arc<Port>,
    pub(crate) subset: Option<Arc<str>>,
    /// The backend of the rule, for changes of its responses.
    backend: Option<Backend>,
    /// What authorizers change of the response.
    of_authorizers: Vec<Changes>,
    /// The cookie that binds the client to its endpoint from now on.
    pub(crate) new_cookie: Option<NewCookie>,
}

/// A cookie for a client that has none yet.
#[derive(Debug)]
pub(crate) struct NewCookie {
    value: String,
    /// The header `Set-Cookie`.
    pub(crate) line: String,
}

impl Target {
    /// `backend`: None for the service that was called.
    pub(super) fn new(
        context: &Context,
        head: &RequestHead,
        rule: Option<Arc<Rule>>,
        port: Arc<Port>,
        backend: Option<Backend>,
    ) -> Self {
        let subset = backend.as_ref().and_then(|backend| backend.subset.clone());
        let new_cookie = new_cookie(context, head, &port.policy(subset.as_deref()).balancing);
        Self {
            rule,
            port,
            subset,
            backend,
            of_authorizers: Vec::new(),
            new_cookie,
        }
    }

    /// The target after its addresses were resolved. `head` is that of the request.
    pub(super) async fn resolved(
        self,
        context: &Context,
        head: &RequestHead,
    ) -> Result<Self, Box<LocalAnswer>> {
        let Some(services) = &context.proxy.services else {
            return Ok(self);
        };
        let port = services.resolved(&context.proxy, self.port).await;
        let port = port.map_err(|error| answer::error(head, 503, &error.to_string()))?;
        Self { port, ..self }.unless_refused(head)
    }

    /// The target, unless its rule asks for TLS that cannot be given. Such requests must not go out in another way.
    fn unless_refused(self, head: &RequestHead) -> Result<Self, Box<LocalAnswer>> {
        match &self.policy().refusal {
            Some(reason) => Err(answer::error(head, 503, reason).into()),
            None => Ok(self),
        }
    }

    pub(crate) fn policy(&self) -> &Arc<ServicePolicy> {
        self.port.policy(self.subset.as_deref())
    }

    pub(crate) fn timeouts(&self) -> Timeouts {
        let of_rule = self.rule.as_ref().map(|rule| rule.timeouts);
        of_rule.unwrap_or_default().or(self.policy().timeouts)
    }

    pub(crate) fn retry(&self) -> Option<&Retry> {
        let of_rule = self.rule.as_ref().and_then(|rule| rule.retry.as_ref());
        of_rule.or(self.policy().retry.as_ref())
    }

    pub(crate) fn cors(&self) -> Option<&Cors> {
        self.rule.as_ref()?.cors.as_ref()
    }

    /// Changes the headers of a response as rule, backend and authorizers want.
    pub(crate) fn change(&self, headers: &mut Headers) {
        if let Some(backend) = &self.backend {
            headers.apply(&backend.response);
        }
        if let Some(rule) = &self.rule {
            headers.apply(&rule.response);
        }
        for changes in &self.of_authorizers {
            changes.apply_to_response(headers);
        }
    }

    /// The value that selects an endpoint, as an address. None: the load decides.
    pub(crate) fn selector(&self, context: &Context, head: &RequestHead) -> Option<IpAddr> {
        let Balancing::Hash(on) = &self.policy().balancing else {
            return self.port.is_sticky().then_some(context.affinity);
        };
        let of = |text: &[u8]| {
            let text = String::from_utf8_lossy(text);
            tombolo_clusterset::affinity::client(IpAddr::from([127, 0, 0, 1]), &text)
        };
        match on {
            HashOn::Address => Some(context.affinity),
            HashOn::Header(name) => head.header(name).map(of),
            HashOn::Query(name) => {
                let value = parameter(head.query().unwrap_or_default(), name)?;
                Some(of(value.as_bytes()))
            }
            HashOn::Cookie { name, .. } => match &self.new_cookie {
                Some(new) => Some(of(new.value.as_bytes())),
                None => cookie(&head.headers, name).map(of),
            },
        }
    }
}

fn new_cookie(context: &Context, head: &RequestHead, balancing: &Balancing) -> Option<NewCookie> {
    let Balancing::Hash(HashOn::Cookie {
        name,
        lifetime: Some(lifetime),
        path,
    }) = balancing
    else {
        return None;
    };
    if cookie(&head.headers, name).is_some() {
        return None;
    }
    let value = context
        .proxy
        .with_rng(|rng| format!("{:016x}", rng.random::<u64>()));
    let path = path.as_deref().unwrap_or("/");
    let age = match lifetime.as_secs() {
        0 => String::new(),
        seconds => format!("; Max-Age={seconds}"),
    };
    let line = format!("{name}={value}; Path={path}{age}; HttpOnly");
    Some(NewCookie { value, line })
}

/// The target of a request, or an answer of this process.
pub(super) async fn find(
    context: &Context,
    head: &mut RequestHead,
    record: &mut RequestRecord<'_>,
) -> Result<Target, Box<LocalAnswer>> {
    let proxy = &context.proxy;
    match (&context.called, &proxy.services) {
        (Called::Application(application), _) => {
            let of_authorizers = admit(context, head, application, record).await?;
            let port = application.requests.port(proxy);
            Ok(Target {
                of_authorizers,
                ..Target::new(context, head, None, port, None)
            })
        }
        (_, None) => Err(answer::error(head, 500, "this process does not route requests").into()),
        (Called::Service(id), Some(services)) => routed(context, services, head, (id, None), record),
        (Called::Address(to), Some(services)) => match services
            .host(proxy, head.authority(), *to)
            .filter(|_| context.follows_routes)
        {
            Some((known_as, id)) => {
                record.routed(&known_as);
                routed(context, services, head, (&id, Some(*to)), record)
            }
            None => {
                let port = services.stranger(proxy, *to);
                Ok(Target::new(context, head, None, port, None))
            }
        },
    }
}

/// The target that the policies choose for a call to the port `id`. `address` is the one that the client called, if it belongs to no
/// service.
fn routed(
    context: &Context,
    services: &Services,
    head: &mut RequestHead,
    (id, address): (&PortId, Option<SocketAddr>),
    record: &mut RequestRecord<'_>,
) -> Result<Target, Box<LocalAnswer>> {
    let proxy = &context.proxy;
    let called = services.port(proxy, id, address);
    let called = called.map_err(|error| answer::error(head, 503, &error.to_string()))?;
    if !context.follows_routes {
        return Target::new(context, head, None, called, None).unless_refused(head);
    }
    // Most backends are the service that was called.
    let find = |backend: &Backend| match *id == port_of(proxy, backend, id) {
        true => Ok(Arc::clone(&called)),
        false => services.backend(proxy, backend, (id, address)),
    };
    let state =
        |backend: &Backend| find(backend).map_or(Availability::Missing, |port| port.availability(backend));
    let decision = proxy.with_rng(|rng| decide(&called.routes, &*head, state, rng));
    let rule = decision.rule.cloned();
    record.labels.rule = rule
        .as_ref()
        .map(|rule| (rule.object.clone(), Arc::clone(&rule.place)));
    if let Some(answer) = rule.as_ref().and_then(|rule| preflight(context, rule, head)) {
        return Err(answer.into());
    }
    let of_rule = |mut answer: LocalAnswer| {
        if let Some(rule) = &rule {
            answer.head.headers.apply(&rule.response);
        }
        Box::new(answer)
    };
    let backend = match decision.verdict {
        Verdict::Passed => return Target::new(context, head, rule, called, None).unless_refused(head),
        Verdict::Forward(backend) => backend.clone(),
        Verdict::Redirect(redirect) => return Err(of_rule(answer::redirect(redirect, head, id.port))),
        Verdict::Respond(response) => return Err(of_rule(answer::direct(response))),
        Verdict::NoMatch => {
            let text = format!("no rule for {} matches this request", id.service);
            return Err(answer::error(head, 404, &text).into());
        }
        Verdict::NoBackend => {
            let text = "the rule for this request has no backend that exists";
            return Err(answer::error(head, 500, text).into());
        }
    };
    let port = find(&backend).map_err(|error| answer::error(head, 503, &error.to_string()))?;
    if let Some(rule) = &rule {
        change_request(rule, &backend, context.client, head);
    }
    Target::new(context, head, rule, port, Some(backend)).unless_refused(head)
}

/// The answer to a preflight request that the rule covers. As in Istio, an injected error comes first.
fn preflight(context: &Context, rule: &Rule, head: &RequestHead) -> Option<LocalAnswer> {
    let answer = answer::preflight(rule.cors.as_ref()?, head)?;
    let abort = rule.fault.as_ref().and_then(|fault| fault.abort);
    let abort = abort.filter(|(_, share)| context.proxy.with_rng(|rng| share.draw(rng)));
    Some(abort.map_or(answer, |(abort, _)| answer::aborted(abort, head)))
}

/// Changes a request of `client` as the rule and its backend want.
fn change_request(rule: &Rule, backend: &Backend, client: SocketAddr, head: &mut RequestHead) {
    let templates = backend.templates.iter();
    let values: Vec<_> = templates
        .filter_map(|template| Some((template, template.value(head, client)?)))
        .collect();
    head.headers.apply(&rule.request);
    head.headers.apply(&backend.request);
    for (template, value) in values {
        if template.replaces {
            head.headers.remove(&template.name);
        }
        head.headers
            .push(Bytes::copy_from_slice(template.name.as_bytes()), value.into());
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

/// The value of a cookie.
fn cookie<'h>(headers: &'h Headers, name: &str) -> Option<&'h [u8]> {
    let cookies = headers
        .iter()
        .filter(|(own, _)| own.eq_ignore_ascii_case(b"cookie"));
    let mut pairs = cookies.flat_map(|(_, value)| value.split(|byte| *byte == b';'));
    pairs.find_map(|pair| {
        pair.trim_ascii()
            .strip_prefix(name.as_bytes())?
            .strip_prefix(b"=")
    })
}
