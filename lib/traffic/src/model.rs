//! Traffic rules in one form, whatever kind of object they come from.

mod settings;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::snapshot::Scope;

pub use self::settings::{
    Balancing, Budget, Credential, Ejection, HashOn, HostKeys, HostTrust, Limits, RateKey, RateLimit,
    ServicePolicy, Subset, Tls, Warmup,
};
use crate::name::{Kind, ObjectName};
use crate::path::PathChange;
use crate::request::{Request, TextMatch};
use crate::template::HeaderTemplate;

/// What to do with the requests that a route selects.
#[derive(Debug, Clone, PartialEq)]
pub struct Rule {
    /// The object that contains the rule.
    pub object: ObjectName,
    /// The rule within the object: its name, or a path such as `rules[0]`.
    pub place: Arc<str>,
    /// Where requests go.
    pub action: Action,
    /// Changes of requests.
    pub request: HeaderChanges,
    /// The new path and authority.
    pub rewrite: Option<Rewrite>,
    /// Changes of responses.
    pub response: HeaderChanges,
    /// Answers to preflight requests, and headers of other responses.
    pub cors: Option<Box<Cors>>,
    /// Where the request is mirrored to.
    pub mirrors: Vec<Mirror>,
    /// Delays and errors for a share of the requests.
    pub fault: Option<Fault>,
    /// Time limits. Those of the service count where they are not set.
    pub timeouts: Timeouts,
    /// Retries. Those of the service count if not set.
    pub retry: Option<Box<Retry>>,
    /// The AccessPolicies of its namespace without which an ingress gateway does not serve it.
    pub required_policies: Vec<String>,
}

impl Rule {
    /// The changes of a request to `backend`, in their order. Those of the rule come last in Istio, and first in Gateway API.
    #[must_use]
    pub fn request_changes<'r>(&'r self, backend: &'r Backend) -> [&'r HeaderChanges; 2] {
        match self.object.kind {
            Kind::VirtualService => [&backend.request, &self.request],
            _ => [&self.request, &backend.request],
        }
    }
}

/// Where requests go.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// To one of these backends, by weight. Empty: there is none, and the answer is 500.
    Forward(Vec<Backend>),
    /// To another address, by the client.
    Redirect(Redirect),
    /// Nowhere. The sidecar answers.
    Respond(DirectResponse),
}

impl Action {
    /// The backends that get requests.
    #[must_use]
    pub fn backends(&self) -> &[Backend] {
        match self {
            Self::Forward(backends) => backends,
            Self::Redirect(_) | Self::Respond(_) => &[],
        }
    }
}

/// A service, or a part of its endpoints.
#[derive(Debug, Clone, PartialEq)]
pub struct Backend {
    /// The service.
    pub service: ServiceKey,
    /// How the route names it.
    pub kind: BackendKind,
    /// Its port. None: the port that the client called.
    pub port: Option<u16>,
    /// Only the endpoints of this subset.
    pub subset: Option<Arc<str>>,
    /// The share of the requests, relative to the sum of all weights.
    pub weight: u32,
    /// Changes of requests to this backend.
    pub request: HeaderChanges,
    /// The authority of these requests, unless the rule rewrites it.
    pub authority: Option<Arc<str>>,
    /// Changes of its responses.
    pub response: HeaderChanges,
}

/// How a route names a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackendKind {
    /// As a Service, a subset, or the destination of a VirtualService.
    Service,
    /// As a ServiceImport.
    Import,
    /// As an object that cannot serve requests. Its share of them fails.
    Unknown,
}

/// Changes of headers. Removals come first, then `set`, then `add`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeaderChanges {
    /// Replaces all values.
    pub set: Vec<(Arc<str>, Arc<str>)>,
    /// Adds a value.
    pub add: Vec<(Arc<str>, Arc<str>)>,
    /// Removes all values.
    pub remove: Vec<Arc<str>>,
    /// Takes the place of `set` and `add` if a value depends on the request. All values are computed after the removals.
    pub templates: Vec<HeaderTemplate>,
}

impl HeaderChanges {
    /// Whether nothing changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.add.is_empty() && self.remove.is_empty() && self.templates.is_empty()
    }
}

/// A new path and authority of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rewrite {
    /// The new path.
    pub path: Option<PathChange>,
    /// The new authority.
    pub authority: Option<Arc<str>>,
}

/// An answer that sends the client elsewhere. Parts that are not set stay as in the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Redirect {
    /// `http` or `https`.
    pub scheme: Option<Arc<str>>,
    /// The host. It may have a port.
    pub host: Option<Arc<str>>,
    /// The port.
    pub port: RedirectPort,
    /// The path.
    pub path: Option<PathChange>,
    /// The status code.
    pub status: u16,
}

/// The port in the address of a redirect. The scheme's default port is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedirectPort {
    /// This port.
    Number(u16),
    /// The port that the client called.
    Called,
    /// The default port of the scheme.
    OfScheme,
    /// The port that is written after the host, if there is one.
    OfHost,
}

/// An answer of the sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectResponse {
    /// The status code.
    pub status: u16,
    /// The body.
    pub body: Arc<str>,
}

/// Cross-origin resource sharing, as browsers ask for it.
#[derive(Debug, Clone, PartialEq)]
pub struct Cors {
    /// Accepted origins.
    pub origins: Vec<TextMatch>,
    /// Whether requests may have credentials.
    pub credentials: bool,
    /// Accepted methods. `*` alone: any.
    pub methods: Vec<Arc<str>>,
    /// Accepted request headers. `*` alone: any.
    pub headers: Vec<Arc<str>>,
    /// Response headers that scripts may read.
    pub exposed: Vec<Arc<str>>,
    /// How long browsers may keep the answer to a preflight request, seconds.
    pub max_age_seconds: Option<u64>,
    /// The status of that answer.
    pub preflight_status: u16,
    /// Whether the preflight requests of other origins get that answer too, without any permission. Otherwise the application gets them.
    pub answers_other_origins: bool,
}

impl Cors {
    /// The origin of a request, if its scripts may read the response.
    pub fn allowed_origin<'r>(&self, request: &'r impl Request) -> Option<&'r [u8]> {
        let origin = request.header("origin")?;
        let text = std::str::from_utf8(origin).ok()?;
        self.origins
            .iter()
            .any(|allowed| allowed.holds(text))
            .then_some(origin)
    }

    /// Whether this is a preflight request that the application does not get.
    pub fn answers(&self, request: &impl Request) -> bool {
        request.method() == "OPTIONS"
            && ["origin", "access-control-request-method"]
                .iter()
                .all(|name| request.header(name).is_some())
            && (self.answers_other_origins || self.allowed_origin(request).is_some())
    }
}

/// A backend that gets mirrored requests. Their responses are dropped.
#[derive(Debug, Clone, PartialEq)]
pub struct Mirror {
    /// Where copies go.
    pub backend: Backend,
    /// The share of the requests.
    pub share: Share,
}

/// A part of all requests, from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub struct Share(f64);

impl Share {
    /// Every request.
    pub const ALL: Self = Self(1.0);

    /// `percent` of the requests.
    ///
    /// # Errors
    /// What to write instead.
    pub fn of_percent(percent: f64) -> Result<Self, String> {
        if (0.0..=100.0).contains(&percent) {
            return Ok(Self(percent / 100.0));
        }
        Err(format!("{percent} is not a percentage; use 0 to 100"))
    }

    /// The part, from 0 to 1.
    #[must_use]
    pub fn part(self) -> f64 {
        self.0
    }

    /// Whether one request belongs to the share.
    pub fn draw(self, rng: &mut impl rand::Rng) -> bool {
        self.0 >= 1.0 || (self.0 > 0.0 && rng.random::<f64>() < self.0)
    }
}

/// Delays and errors for a share of the requests.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Fault {
    /// Delays requests.
    pub delay: Option<(Duration, Share)>,
    /// Answers requests with an error.
    pub abort: Option<(Abort, Share)>,
}

/// An injected error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Abort {
    /// An HTTP status.
    Http(u16),
    /// A gRPC status.
    Grpc(u16),
}

/// Time limits of a request. `Some(0)` switches a limit off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Timeouts {
    /// For the whole request with all its tries.
    pub request: Option<Duration>,
    /// For each try.
    pub each_try: Option<Duration>,
    /// Whether `each_try` lasts until the whole response has arrived. Otherwise it ends with the head of the response.
    pub each_try_covers_body: bool,
    /// For a connection to a backend without requests.
    pub idle: Option<Duration>,
    /// For connecting.
    pub connect: Option<Duration>,
}

impl Timeouts {
    /// These limits, and those of `others` where they are not set.
    #[must_use]
    pub fn or(self, others: Self) -> Self {
        Self {
            request: self.request.or(others.request),
            each_try: self.each_try.or(others.each_try),
            each_try_covers_body: match self.each_try {
                Some(_) => self.each_try_covers_body,
                None => others.each_try_covers_body,
            },
            idle: self.idle.or(others.idle),
            connect: self.connect.or(others.connect),
        }
    }
}

/// When and how often a request is sent again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retry {
    /// Tries after the first one.
    pub attempts: u32,
    /// Responses and failures after which the request is sent again.
    pub on: RetryOn,
    /// Pause before the second try. Each further pause is twice as long, with jitter.
    pub backoff: Duration,
    /// Shortest pause.
    pub backoff_min: Duration,
    /// Longest pause.
    pub backoff_max: Duration,
}

/// Responses and failures after which a request is sent again. A request that provably was not processed is always sent again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetryOn {
    /// HTTP status codes.
    pub codes: Vec<RangeInclusive<u16>>,
    /// gRPC status codes.
    pub grpc: BTreeSet<u16>,
    /// The connection failed before a response.
    pub reset: bool,
    /// A try exceeded its time limit.
    pub timeout: bool,
    /// The requests to which `reset` and `timeout` apply.
    pub methods: RetriedMethods,
}

/// The requests that a policy sends again after a reset or a timeout. Their first try may have run, or may still arrive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum RetriedMethods {
    /// Every request, as in Istio.
    #[default]
    All,
    /// The idempotent methods of RFC 9110 §9.2.2, as in Gateway API.
    Idempotent,
    /// Reads, and the requests with these methods.
    ReadsAnd(Vec<String>),
}

impl Backend {
    /// All endpoints of a service.
    #[must_use]
    pub fn of_service(service: ServiceKey) -> Self {
        Self {
            service,
            kind: BackendKind::Service,
            port: None,
            subset: None,
            weight: 1,
            request: HeaderChanges::default(),
            authority: None,
            response: HeaderChanges::default(),
        }
    }

    /// Whether the backend means the Service of this cluster or the import. `called` is what the client called, and `exists` tells
    /// which of the two the backend has.
    #[must_use]
    pub fn scope(&self, called: Scope, exists: impl Fn(Scope) -> bool) -> Scope {
        let is_import = self.kind == BackendKind::Import
            || called == Scope::Clusterset && exists(Scope::Clusterset)
            || !exists(Scope::Cluster);
        if is_import {
            Scope::Clusterset
        } else {
            Scope::Cluster
        }
    }
}
