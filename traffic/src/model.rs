//! Traffic rules in one form, whatever kind of object they come from.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tombolo_clusterset::health::OutlierPolicy;
use tombolo_clusterset::{ClusterId, Endpoint, ServiceKey};

use crate::object::ObjectName;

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
    pub cors: Option<Cors>,
    /// Copies of the request.
    pub mirrors: Vec<Mirror>,
    /// Delays and errors for a share of the requests.
    pub fault: Option<Fault>,
    /// Time limits. Those of the service count where they are not set.
    pub timeouts: Timeouts,
    /// Retries. Those of the service count if not set.
    pub retry: Option<Retry>,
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

/// A service, or a part of its endpoints.
#[derive(Debug, Clone, PartialEq)]
pub struct Backend {
    /// The service.
    pub service: ServiceKey,
    /// Its port. None: the port that the client called.
    pub port: Option<u16>,
    /// Only the endpoints of this subset.
    pub subset: Option<Arc<str>>,
    /// The share of the requests, relative to the sum of all weights.
    pub weight: u32,
    /// Changes of requests to this backend.
    pub request: HeaderChanges,
    /// Changes of its responses.
    pub response: HeaderChanges,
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
}

impl HeaderChanges {
    /// Whether nothing changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.add.is_empty() && self.remove.is_empty()
    }
}

/// A new path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathChange {
    /// The whole path.
    Full(Arc<str>),
    /// The part that the route matched.
    Prefix {
        /// The matched prefix.
        from: Arc<str>,
        /// What replaces it.
        to: Arc<str>,
    },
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
    /// The host.
    pub host: Option<Arc<str>>,
    /// The port. The scheme's default port is left out of the address.
    pub port: Option<u16>,
    /// The path.
    pub path: Option<PathChange>,
    /// The status code.
    pub status: u16,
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
#[derive(Debug, Clone, Default, PartialEq)]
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
}

/// Copies of requests. Their responses are dropped.
#[derive(Debug, Clone, PartialEq)]
pub struct Mirror {
    /// Where copies go.
    pub backend: Backend,
    /// The share of the requests.
    pub share: Share,
    /// Text after the host name. Istio marks copies with `-shadow`.
    pub host_suffix: Option<&'static str>,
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

/// Delays and errors for a share of the requests. Timeouts and retries stay in force.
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
}

/// How a text is compared.
#[derive(Debug, Clone)]
pub enum TextMatch {
    /// It is equal.
    Exact(Arc<str>),
    /// It is equal, without regard to case.
    ExactIgnoringCase(Arc<str>),
    /// It begins with this.
    Prefix(Arc<str>),
    /// It begins with this, without regard to case.
    PrefixIgnoringCase(Arc<str>),
    /// The whole text matches. Patterns run in linear time.
    Pattern(regex::Regex),
    /// Anything.
    Present,
}

impl PartialEq for TextMatch {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exact(a), Self::Exact(b))
            | (Self::ExactIgnoringCase(a), Self::ExactIgnoringCase(b))
            | (Self::PrefixIgnoringCase(a), Self::PrefixIgnoringCase(b))
            | (Self::Prefix(a), Self::Prefix(b)) => a == b,
            (Self::Pattern(a), Self::Pattern(b)) => a.as_str() == b.as_str(),
            (Self::Present, Self::Present) => true,
            _ => false,
        }
    }
}

/// The settings of a service, for all requests to it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ServicePolicy {
    /// The objects that the settings come from.
    pub objects: Vec<ObjectName>,
    /// How endpoints are chosen.
    pub balancing: Balancing,
    /// Time limits.
    pub timeouts: Timeouts,
    /// Retries. None: only requests that provably were not processed are sent again.
    pub retry: Option<Retry>,
    /// How many requests may be tries after the first.
    pub budget: Budget,
    /// Limits of this sidecar for the service.
    pub limits: Limits,
    /// When an endpoint is left alone for a while. None: never.
    pub ejection: Ejection,
    /// Limits for the number of requests.
    pub rate_limits: Vec<RateLimit>,
    /// TLS to a host outside the clusterset. None: requests are sent in plain text.
    pub tls: Option<Tls>,
}

/// TLS to a host outside the clusterset. The server must have a certificate from a public authority.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    /// The name that the certificate must have. None: that of the host.
    pub name: Option<Arc<str>>,
}

/// When an endpoint is left alone for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ejection {
    /// False: endpoints are never ejected.
    pub enabled: bool,
    /// How many gateway errors eject, and how long any ejection lasts. Gateway errors are 502 to 504, lost connections and timeouts.
    pub policy: OutlierPolicy,
    /// So many 5xx responses and gateway errors in a row eject as well. None: a 5xx other than 502 to 504 does not count.
    pub consecutive_5xx: Option<u32>,
}

impl Default for Ejection {
    fn default() -> Self {
        Self {
            enabled: true,
            policy: OutlierPolicy::default(),
            consecutive_5xx: None,
        }
    }
}

/// How endpoints of one tier are chosen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Balancing {
    /// Of two random endpoints, the one with the lower product of latency and pending requests.
    #[default]
    LeastLatency,
    /// Of two random endpoints, the one with fewer pending requests.
    LeastRequests,
    /// One after the other.
    RoundRobin,
    /// Any.
    Random,
    /// Always the same endpoint for the same value.
    Hash(HashOn),
}

/// The value that selects an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HashOn {
    /// A request header.
    Header(Arc<str>),
    /// A cookie.
    Cookie {
        /// Its name.
        name: Arc<str>,
        /// If the client has none, the sidecar sets one that lives so long. `Some(0)`: until the browser is closed.
        lifetime: Option<Duration>,
        /// Its path.
        path: Option<Arc<str>>,
    },
    /// A query parameter.
    Query(Arc<str>),
    /// The client's address.
    Address,
}

/// How many requests may be tries after the first.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Budget {
    /// The share of all requests.
    pub share: Share,
    /// So many tries per second are always allowed.
    pub per_second_min: u32,
}

impl Default for Budget {
    /// Gateway API's default (GEP-3388).
    fn default() -> Self {
        Self {
            share: Share(0.2),
            per_second_min: 10,
        }
    }
}

/// Limits of one sidecar for one service. None: the sidecar's own limits count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    /// Open connections.
    pub connections: Option<u32>,
    /// Requests that wait for a connection.
    pub pending: Option<u32>,
    /// Requests at the same time.
    pub requests: Option<u32>,
}

/// A limit for the number of requests in a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateLimit {
    /// So many requests …
    pub requests: u32,
    /// … in this time.
    pub per: Duration,
    /// So many requests may come at once.
    pub burst: u32,
    /// Requests with the same values share the limit. Empty: all requests share it.
    pub by: Vec<RateKey>,
    /// Whether the limit is for all endpoints of the service together. Each then enforces its part.
    pub whole_service: bool,
}

/// A property of a request that rate limits distinguish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RateKey {
    /// The caller's identity, or its address if it has none.
    Caller,
    /// The client's address.
    Address,
    /// The path.
    Path,
    /// A request header.
    Header(Arc<str>),
}

/// A part of a service's endpoints.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Subset {
    /// Labels that an endpoint must have.
    pub labels: BTreeMap<String, String>,
    /// Clusters in which it may run. Empty: any.
    pub clusters: BTreeSet<ClusterId>,
}

impl Subset {
    /// Whether an endpoint of `cluster` belongs to the subset.
    #[must_use]
    pub fn contains(&self, cluster: &ClusterId, endpoint: &Endpoint) -> bool {
        let has = |(name, value): (&String, &String)| endpoint.labels.get(name) == Some(value);
        (self.clusters.is_empty() || self.clusters.contains(cluster)) && self.labels.iter().all(has)
    }
}

impl Backend {
    /// All endpoints of a service.
    #[must_use]
    pub fn of_service(service: ServiceKey) -> Self {
        Self {
            service,
            port: None,
            subset: None,
            weight: 1,
            request: HeaderChanges::default(),
            response: HeaderChanges::default(),
        }
    }
}
