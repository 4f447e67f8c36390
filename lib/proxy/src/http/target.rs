//! Where a request goes, and what is changed of its response.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tombolo_clusterset::mesh::edges::Security;
use tombolo_traffic::Request;
use tombolo_traffic::model::{
    Backend, Balancing, HashOn, HeaderChanges, Retry, Rule, ServicePolicy, Timeouts,
};
use tombolo_traffic::request::parameter;
use tombolo_wire::authorizer::AppendAction;

use super::answer;
use super::downstream::Session;
use crate::codec::message::{Headers, RequestHead, ResponseHead};
use crate::codec::{Version, translate};
use crate::upstream::backend_tls::BackendClient;
use crate::upstream::port::Port;

/// Where a request goes.
#[derive(Debug)]
pub(crate) struct HttpTarget {
    pub(crate) rule: Option<Arc<Rule>>,
    pub(crate) port: Arc<Port>,
    /// The subset that the backend of the rule names.
    subset: Option<Arc<str>>,
    /// What that backend changes of a response. None if it changes nothing.
    changes_of_backend: Option<Box<HeaderChanges>>,
    /// Whether the client's connection ends if the backend cannot be reached. The client then resolves its
    /// name again.
    pub(crate) ends_client_at_failure: bool,
    /// Whether the request goes to another cluster even if the plan prefers this one. kube-proxy has chosen so.
    pub(crate) leaves_cluster: bool,
    /// The version of HTTP that the backend gets.
    pub(crate) version: Version,
    /// The TLS that the application of the backend expects.
    pub(crate) tls: Option<Arc<BackendClient>>,
    /// Changes of the response besides those of rule and backend.
    pub(crate) changes: Vec<HeaderChange>,
    /// The cookie that binds the client to its endpoint from now on.
    new_cookie: Option<Box<NewCookie>>,
}

/// A cookie for a client that has none yet.
#[derive(Debug)]
struct NewCookie {
    value: String,
    /// The header `Set-Cookie`.
    line: String,
}

/// A value for a header.
#[derive(Debug)]
pub(crate) struct HeaderChange {
    pub(crate) name: String,
    pub(crate) value: Bytes,
    pub(crate) action: AppendAction,
}

impl HeaderChange {
    pub(crate) fn apply(&self, headers: &mut Headers) {
        match (self.action, headers.get(&self.name).is_some()) {
            (AppendAction::AddIfAbsent, true) | (AppendAction::OverwriteIfExists, false) => {}
            (AppendAction::AppendIfExistsOrAdd, _) => {
                headers.push(self.name.clone().into(), self.value.clone())
            }
            _ => headers.set(&self.name, &self.value),
        }
    }
}

impl HttpTarget {
    pub(crate) fn new(
        session: &Session,
        head: &RequestHead,
        rule: Option<Arc<Rule>>,
        port: Arc<Port>,
        backend: Option<&Backend>,
    ) -> Self {
        let subset = backend.and_then(|backend| backend.subset.clone());
        let changes = backend.map(|backend| &backend.response);
        let policy = port.policy(subset.as_deref());

        // A sidecar would pass HTTP/2 on to its application, and sidecars multiplex their connections in any
        // case.
        let has_sidecars = || port.all.iter().any(|one| one.labels.security == Security::Mtls);
        let wanted = match policy.wants_http2 {
            Some(true) if !has_sidecars() => Version::Http2,
            Some(false) if !port.is_http2 => Version::Http1,
            _ => session.version,
        };

        Self {
            new_cookie: new_cookie(session, head, &policy.balancing).map(Box::new),
            version: translate::possible(head, session.version, wanted),
            rule,
            port,
            subset,
            changes_of_backend: changes
                .filter(|changes| !changes.is_empty())
                .cloned()
                .map(Box::new),
            ends_client_at_failure: false,
            leaves_cluster: false,
            tls: None,
            changes: Vec::new(),
        }
    }

    pub(crate) fn subset(&self) -> Option<&Arc<str>> {
        self.subset.as_ref()
    }

    pub(crate) fn subset_name(&self) -> Option<&str> {
        self.subset.as_deref()
    }

    pub(crate) fn policy(&self) -> &Arc<ServicePolicy> {
        self.port.policy(self.subset_name())
    }

    pub(crate) fn timeouts(&self) -> Timeouts {
        let of_rule = self.rule.as_ref().map(|rule| rule.timeouts);
        of_rule.unwrap_or_default().or(self.policy().timeouts)
    }

    pub(crate) fn retry(&self) -> Option<&Retry> {
        let of_rule = self.rule.as_ref().and_then(|rule| rule.retry.as_deref());
        of_rule.or(self.policy().retry.as_ref())
    }

    /// Changes the headers of a response as backend, rule and authorizers want.
    pub(crate) fn change(&self, headers: &mut Headers) {
        if let Some(changes) = &self.changes_of_backend {
            headers.apply(changes);
        }
        if let Some(rule) = &self.rule {
            headers.apply(&rule.response);
        }
        self.changes.iter().for_each(|change| change.apply(headers));
    }

    /// Changes the head of the response to `request` before the client gets it.
    pub(crate) fn prepare(&self, request: &RequestHead, response: &mut ResponseHead) {
        let headers = &mut response.headers;
        self.change(headers);
        if let Some(cors) = self.rule.as_ref().and_then(|rule| rule.cors.as_ref())
            && let Some(origin) = cors.allowed_origin(request).map(<[u8]>::to_vec)
        {
            answer::expose(cors, &origin, headers);
        }

        if let Some(cookie) = &self.new_cookie {
            headers.push(Bytes::from_static(b"set-cookie"), cookie.line.clone().into());
        }
    }

    /// The value that selects an endpoint, as an address. None: the load decides.
    pub(crate) fn selector(&self, session: &Session, head: &RequestHead) -> Option<IpAddr> {
        let Balancing::Hash(on) = &self.policy().balancing else {
            return self.port.is_sticky.then_some(session.affinity);
        };
        let of = |text: &[u8]| {
            let text = String::from_utf8_lossy(text);
            tombolo_clusterset::balance::affinity::client(IpAddr::from([127, 0, 0, 1]), &text)
        };

        match on {
            HashOn::Address => Some(session.affinity),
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

/// A time limit. Zero switches it off.
pub(super) fn limit(limit: Option<Duration>) -> Option<Duration> {
    limit.filter(|limit| !limit.is_zero())
}

fn new_cookie(session: &Session, head: &RequestHead, balancing: &Balancing) -> Option<NewCookie> {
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

    let value = format!("{:016x}", session.upstream.process.rng().random::<u64>());
    let path = path.as_deref().unwrap_or("/");
    let age = match lifetime.as_secs() {
        0 => String::new(),
        seconds => format!("; Max-Age={seconds}"),
    };
    let line = format!("{name}={value}; Path={path}{age}; HttpOnly");
    Some(NewCookie { value, line })
}

/// The value of a cookie.
fn cookie<'h>(headers: &'h Headers, name: &str) -> Option<&'h [u8]> {
    let cookies = headers.values("cookie");
    let mut pairs = cookies.flat_map(|value| value.split(|byte| *byte == b';'));
    pairs.find_map(|pair| {
        pair.trim_ascii()
            .strip_prefix(name.as_bytes())?
            .strip_prefix(b"=")
    })
}
