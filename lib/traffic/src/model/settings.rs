//! The settings of a service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tombolo_clusterset::balance::ejection::OutlierPolicy;
use tombolo_clusterset::{ClusterId, Endpoint};

use super::{Retry, Share, Timeouts};
use crate::keys::{Authorities, KeyPair};
use crate::locality::Localities;
use crate::name::ObjectName;

/// The settings of a service, for all requests to it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ServicePolicy {
    /// The objects that the settings come from.
    pub objects: Vec<ObjectName>,
    /// How endpoints are chosen.
    pub balancing: Balancing,
    /// How new endpoints get their share. None: at once.
    pub warmup: Option<Warmup>,
    /// Which regions and zones get requests. None: the service decides.
    pub localities: Option<Localities>,
    /// Time limits.
    pub timeouts: Timeouts,
    /// Retries. None: only requests that provably were not processed are sent again.
    pub retry: Option<Retry>,
    /// How many requests may be tries after the first.
    pub budget: Budget,
    /// Limits of this sidecar for the service.
    pub limits: Limits,
    /// Whether requests go on as HTTP/2 or as HTTP/1. None: they keep the protocol of the client.
    pub wants_http2: Option<bool>,
    /// When an endpoint is left alone for a while. None: never.
    pub ejection: Ejection,
    /// Limits for the number of requests.
    pub rate_limits: Vec<RateLimit>,
    /// TLS to a host outside the clusterset. None: requests are sent in plain text.
    pub tls: Option<Tls>,
    /// Why all requests fail: a rule asks for TLS that sidecars cannot give.
    pub refusal: Option<Arc<str>>,
}

/// TLS to a host outside the clusterset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    /// The name of the server. None: that of the host.
    pub name: Option<Arc<str>>,
    /// The ids of other trust domains of which the server must prove one; the sidecar proves its own. Empty: `trust` counts.
    pub spiffe_ids: Arc<[tombolo_clusterset::model::foreign::ForeignId]>,
    /// Whom the sidecar trusts, and how it proves itself.
    pub trust: Arc<HostTrust>,
    /// With it, the egress gateway begins TLS instead of the sidecar.
    pub credential: Option<Credential>,
}

/// A Secret in the namespace of a DestinationRule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Credential {
    /// Its name.
    pub secret: Arc<str>,
    /// Whether it must have a client certificate.
    pub is_mutual: bool,
}

/// The content of a [`Credential`]. Only an egress gateway has it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostKeys {
    /// The authorities that replace the public ones.
    pub authorities: Option<Authorities>,
    /// The certificate of the client.
    pub client: Option<KeyPair>,
}

/// The certificates of a TLS connection to a host. By default, the server needs one for its name from a public authority.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostTrust {
    /// The file with the authorities that replace the public ones.
    pub authorities: Option<Arc<str>>,
    /// The files with the certificate chain and the private key of the client.
    pub client: Option<(Arc<str>, Arc<str>)>,
    /// The certificate of the server must be valid for one of these, instead of its name.
    pub names: Arc<[String]>,
    /// They replace the files.
    pub keys: HostKeys,
}

impl HostTrust {
    pub fn has_files(&self) -> bool {
        self.authorities.is_some() || self.client.is_some()
    }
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
    /// Whether `requests` leaves out those that wait for a connection, as in Istio.
    pub spares_waiting: bool,
    /// Requests after which a connection is closed.
    pub requests_per_connection: Option<u32>,
}

impl Limits {
    /// The limit for running and waiting requests together. `is_multiplexed`: a connection carries many requests at once.
    #[must_use]
    pub fn requests_at_once(&self, is_multiplexed: bool) -> Option<u32> {
        // With one request for each connection, the lower limit of connections makes all further requests wait.
        let makes_wait = |limit: &u32| !is_multiplexed && self.connections.is_some_and(|most| most <= *limit);
        self.requests
            .filter(|limit| !(self.spares_waiting && makes_wait(limit)))
    }
}

/// A new endpoint begins with few requests.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Warmup {
    /// After this time, it gets as many as the others.
    pub duration: Duration,
    /// Its least weight.
    pub minimum: Share,
    /// 1: the weight grows evenly. With more, it grows faster at first.
    pub aggression: f64,
}

impl Warmup {
    /// The weight of an endpoint of this age, from 0 to 1. This is Envoy's formula.
    #[must_use]
    pub fn weight(&self, age: Duration) -> f64 {
        if age >= self.duration {
            return 1.0;
        }
        age.div_duration_f64(self.duration)
            .powf(self.aggression.recip())
            .max(self.minimum.part())
    }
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
    /// Clients whose requests do not count.
    pub exempt: Vec<IpNet>,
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
