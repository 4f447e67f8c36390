//! `networking.istio.io` DestinationRule.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use tombolo_clusterset::ClusterId;

use super::spec;
use crate::duration::protobuf as duration;
use crate::finding::Findings;
use crate::hosts::{Host, external_name};
use crate::model::{
    Balancing, Budget, Ejection, HashOn, Limits, ServicePolicy, Share, Subset, Timeouts, Tls as Origination,
};
use crate::object::Object;
use crate::policies::Settings;
use crate::schema::{Field, Shape, applied, ignored, refused};

/// The label that selects a cluster.
const CLUSTER_LABEL: &str = "topology.istio.io/cluster";

const LOAD_BALANCER: Field = applied(
    "loadBalancer",
    Shape::One(&[
        applied(
            "simple",
            Shape::Word(&[
                "UNSPECIFIED",
                "LEAST_REQUEST",
                "LEAST_CONN",
                "ROUND_ROBIN",
                "RANDOM",
                "PASSTHROUGH",
            ]),
        ),
        applied(
            "consistentHash",
            Shape::One(&[
                applied("httpHeaderName", Shape::Name),
                applied(
                    "httpCookie",
                    Shape::One(&[
                        applied("name", Shape::Name),
                        applied("path", Shape::Text),
                        applied("ttl", Shape::Seconds),
                        refused("attributes", "use `path` and `ttl`"),
                    ]),
                ),
                applied("useSourceIp", Shape::Flag),
                applied("httpQueryParameterName", Shape::Name),
                ignored("ringHash", "the hash needs no ring"),
                ignored("maglev", "the hash needs no table"),
                ignored("minimumRingSize", "the hash needs no ring"),
            ]),
        ),
        ignored(
            "localityLbSetting",
            "near endpoints come first and failover is always on",
        ),
        ignored("warmup", "endpoints get requests by their measured latency"),
        ignored(
            "warmupDurationSecs",
            "endpoints get requests by their measured latency",
        ),
    ]),
);

const CONNECTION_POOL: Field = applied(
    "connectionPool",
    Shape::One(&[
        applied(
            "tcp",
            Shape::One(&[
                applied("maxConnections", Shape::Count),
                applied("connectTimeout", Shape::Seconds),
                applied("idleTimeout", Shape::Seconds),
                ignored("tcpKeepalive", "connections are checked in any case"),
                ignored("maxConnectionDuration", "connections have no age limit"),
            ]),
        ),
        applied(
            "http",
            Shape::One(&[
                applied("http1MaxPendingRequests", Shape::Count),
                applied("http2MaxRequests", Shape::Count),
                applied("idleTimeout", Shape::Seconds),
                ignored(
                    "maxRequestsPerConnection",
                    "connections have no limit of requests",
                ),
                ignored("maxRetries", "the retry budget limits retries"),
                ignored("h2UpgradePolicy", "requests keep the protocol of the client"),
                ignored(
                    "useClientProtocol",
                    "requests keep the protocol of the client in any case",
                ),
                ignored("maxConcurrentStreams", "the server sets this limit"),
            ]),
        ),
    ]),
);

const OUTLIER_DETECTION: Field = applied(
    "outlierDetection",
    Shape::One(&[
        applied("consecutive5xxErrors", Shape::Count).not(&["consecutiveErrors"]),
        applied("consecutiveGatewayErrors", Shape::Count).not(&["consecutiveGatewayFailure"]),
        applied("baseEjectionTime", Shape::Seconds),
        applied("maxEjectionPercent", Shape::Count),
        ignored("interval", "an endpoint is ejected at its last failure"),
        ignored(
            "minHealthPercent",
            "at most `maxEjectionPercent` of the endpoints are ejected",
        ),
        ignored(
            "splitExternalLocalOriginErrors",
            "failed connections always count",
        ),
        ignored(
            "consecutiveLocalOriginFailures",
            "failed connections count like other failures",
        ),
    ]),
);

const TLS: Field = applied(
    "tls",
    Shape::One(&[
        applied(
            "mode",
            Shape::Word(&["DISABLE", "SIMPLE", "MUTUAL", "ISTIO_MUTUAL"]),
        ),
        ignored("clientCertificate", "sidecars have their own certificates"),
        ignored("privateKey", "sidecars have their own certificates"),
        ignored("caCertificates", "sidecars trust the authorities of their image"),
        ignored("credentialName", "sidecars have their own certificates"),
        ignored(
            "subjectAltNames",
            "sidecars check the identity of the workload, or the name of the host",
        ),
        applied("sni", Shape::Name),
        ignored("insecureSkipVerify", "sidecars always check the certificate"),
        ignored("caCrl", "sidecars trust the authorities of their image"),
    ]),
);

const RETRY_BUDGET: Field = applied(
    "retryBudget",
    Shape::One(&[
        applied("percent", Shape::One(&[applied("value", Shape::Number)])),
        applied("minRetryConcurrency", Shape::Count),
    ]),
);

const POLICY: &[Field] = &[
    LOAD_BALANCER,
    CONNECTION_POOL,
    OUTLIER_DETECTION,
    TLS,
    RETRY_BUDGET,
    applied(
        "portLevelSettings",
        Shape::Many(&[
            applied("port", Shape::One(&[applied("number", Shape::Count)])),
            LOAD_BALANCER,
            CONNECTION_POOL,
            OUTLIER_DETECTION,
            TLS,
        ]),
    ),
    refused("tunnel", "only Istio's gateways have tunnels"),
    refused("proxyProtocol", "applications get no PROXY header"),
];

/// The fields of `spec`.
pub(crate) const FIELDS: &[Field] = &[
    applied("host", Shape::Name).not(&["hosts"]),
    applied("trafficPolicy", Shape::One(POLICY)),
    applied(
        "subsets",
        Shape::Many(&[
            applied("name", Shape::Name),
            applied("labels", Shape::Map),
            applied("trafficPolicy", Shape::One(POLICY)),
        ]),
    ),
    ignored(
        "exportTo",
        "a rule of the caller's namespace comes first, then one of the service's",
    ),
    refused(
        "workloadSelector",
        "the rule applies to all callers of a namespace",
    ),
];

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    host: String,
    traffic_policy: Option<Policy>,
    subsets: Vec<SubsetSpec>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct SubsetSpec {
    name: String,
    labels: BTreeMap<String, String>,
    traffic_policy: Option<Policy>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Policy {
    port: Option<PortSelector>,
    load_balancer: LoadBalancer,
    connection_pool: ConnectionPool,
    outlier_detection: Option<OutlierDetection>,
    tls: Option<Tls>,
    retry_budget: Option<RetryBudget>,
    port_level_settings: Vec<Policy>,
}

#[derive(Debug, Deserialize)]
struct PortSelector {
    number: u16,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct LoadBalancer {
    simple: Option<String>,
    consistent_hash: Option<ConsistentHash>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ConsistentHash {
    http_header_name: Option<String>,
    http_cookie: Option<Cookie>,
    use_source_ip: bool,
    http_query_parameter_name: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Cookie {
    name: String,
    path: Option<String>,
    ttl: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ConnectionPool {
    tcp: TcpPool,
    http: HttpPool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct TcpPool {
    max_connections: Option<u32>,
    connect_timeout: Option<String>,
    idle_timeout: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct HttpPool {
    http1_max_pending_requests: Option<u32>,
    http2_max_requests: Option<u32>,
    idle_timeout: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct OutlierDetection {
    #[serde(rename = "consecutive5xxErrors")]
    consecutive_5xx_errors: Option<u32>,
    consecutive_gateway_errors: Option<u32>,
    base_ejection_time: Option<String>,
    max_ejection_percent: Option<u8>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Tls {
    mode: Option<String>,
    sni: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RetryBudget {
    percent: Option<Percent>,
    min_retry_concurrency: Option<u32>,
}

#[derive(Debug, Deserialize)]
struct Percent {
    value: f64,
}

/// The settings of the object. None if it cannot be read.
pub(crate) fn settings(object: &Object, findings: &mut Findings) -> Option<Settings> {
    let spec: Spec = spec(object, findings)?;
    let host = Host::parse(&spec.host, &object.name.namespace);
    if spec.host.is_empty() {
        findings.problem("spec.host", "is empty; name the service that the rule is for");
    } else if host == Host::Invalid {
        let text = format!("has no effect: '{}' is neither a service nor a host", spec.host);
        findings.warning("spec.host", text);
    }
    let scope = match (&host, external_name(&spec.host)) {
        (Host::External(_), _) => Scope::External,
        (_, Some(_)) => Scope::Either,
        (_, None) => Scope::Service,
    };
    let policy = spec.traffic_policy.unwrap_or_default();
    let ports = policy.port_level_settings.iter().enumerate();
    let ports = ports.filter_map(|(at, settings)| {
        let path = format!("spec.trafficPolicy.portLevelSettings[{at}]");
        let Some(port) = &settings.port else {
            findings.problem(&path, "has no `port.number`");
            return None;
        };
        Some((port.number, settings.parse(object, &path, scope, findings)))
    });
    let ports = ports.collect();
    let subsets = spec.subsets.iter().enumerate().filter_map(|(at, subset)| {
        let path = format!("spec.subsets[{at}]");
        let own = subset.traffic_policy.as_ref();
        let own = own.map(|own| own.parse(object, &format!("{path}.trafficPolicy"), Scope::Subset, findings));
        let selected = subset.select(&path, findings)?;
        Some((Arc::from(subset.name.as_str()), selected, own))
    });
    let subsets = subsets.collect();
    Some(Settings {
        hosts: vec![host],
        policy: policy.parse(object, "spec.trafficPolicy", scope, findings),
        ports,
        subsets,
    })
}

impl SubsetSpec {
    fn select(&self, path: &str, findings: &mut Findings) -> Option<Subset> {
        let mut labels = self.labels.clone();
        let cluster = labels.remove(CLUSTER_LABEL);
        let clusters = cluster.map(|cluster| ClusterId::parse(&cluster)).transpose();
        let clusters: BTreeSet<ClusterId> = match clusters {
            Ok(cluster) => cluster.into_iter().collect(),
            Err(error) => {
                findings.problem(&format!("{path}.labels.{CLUSTER_LABEL}"), error.to_string());
                return None;
            }
        };
        Some(Subset { labels, clusters })
    }
}

impl Policy {
    fn parse(&self, object: &Object, path: &str, scope: Scope, findings: &mut Findings) -> ServicePolicy {
        let time = |text: &Option<String>| text.as_deref().and_then(|text| duration(text).ok());
        let ConnectionPool { tcp, http } = &self.connection_pool;
        let mut budget = Budget::default();
        if let Some(spec) = &self.retry_budget {
            budget.per_second_min = spec.min_retry_concurrency.unwrap_or(3);
            match spec
                .percent
                .as_ref()
                .map(|percent| Share::of_percent(percent.value))
            {
                Some(Ok(share)) => budget.share = share,
                Some(Err(error)) => findings.problem(&format!("{path}.retryBudget.percent"), error),
                None => {}
            }
        }
        ServicePolicy {
            objects: vec![object.name.clone()],
            balancing: self.load_balancer.parse(path, findings),
            timeouts: Timeouts {
                idle: time(&http.idle_timeout).or(time(&tcp.idle_timeout)),
                connect: time(&tcp.connect_timeout),
                ..Timeouts::default()
            },
            retry: None,
            budget,
            limits: Limits {
                connections: tcp.max_connections,
                pending: http.http1_max_pending_requests,
                requests: http.http2_max_requests,
            },
            ejection: self
                .outlier_detection
                .as_ref()
                .map(OutlierDetection::parse)
                .unwrap_or_default(),
            rate_limits: Vec::new(),
            tls: self
                .tls
                .as_ref()
                .and_then(|tls| tls.parse(&format!("{path}.tls"), scope, findings)),
        }
    }
}

/// What a policy is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// Services of a cluster.
    Service,
    /// A host outside the clusterset.
    External,
    /// `NAME.NAMESPACE`, which is one or the other.
    Either,
    Subset,
}

impl Tls {
    /// TLS to a host outside the clusterset.
    fn parse(&self, path: &str, scope: Scope, findings: &mut Findings) -> Option<Origination> {
        let mode = self.mode.as_deref().unwrap_or("DISABLE");
        let at_mode = format!("{path}.mode");
        if mode != "SIMPLE" && self.sni.is_some() {
            findings.warning(&format!("{path}.sni"), "has no effect without `mode: SIMPLE`");
        }
        match (mode, scope) {
            ("SIMPLE", Scope::External | Scope::Either) => {
                let name = self.sni.as_deref();
                if name.is_some_and(|name| external_name(name).is_none()) {
                    findings.problem(&format!("{path}.sni"), "is not the name of a host");
                }
                return Some(Origination {
                    name: name.map(Into::into),
                });
            }
            ("SIMPLE" | "MUTUAL", Scope::Service) => findings.problem(
                &at_mode,
                "is not supported for services of a cluster; use ISTIO_MUTUAL, or remove `tls`",
            ),
            ("SIMPLE", Scope::Subset) => findings.problem(
                &at_mode,
                "is not supported for a subset; set it in `spec.trafficPolicy`",
            ),
            ("ISTIO_MUTUAL", Scope::External) => findings.problem(
                &at_mode,
                "is not supported for hosts outside the clusterset, which have no sidecar; use SIMPLE",
            ),
            ("MUTUAL", _) => findings.problem(
                &at_mode,
                "is not supported, because sidecars have no certificate for other hosts; use SIMPLE",
            ),
            ("DISABLE", Scope::Service | Scope::Either | Scope::Subset) if self.mode.is_some() => findings
                .warning(
                    &at_mode,
                    "has no effect: endpoints with a sidecar are always called over mTLS",
                ),
            _ => {}
        }
        None
    }
}

impl LoadBalancer {
    fn parse(&self, path: &str, findings: &mut Findings) -> Balancing {
        let Some(hash) = &self.consistent_hash else {
            return match self.simple.as_deref() {
                Some("ROUND_ROBIN") => Balancing::RoundRobin,
                Some("RANDOM") => Balancing::Random,
                Some("LEAST_REQUEST" | "LEAST_CONN") => Balancing::LeastRequests,
                Some("PASSTHROUGH") => {
                    let text = "is PASSTHROUGH, which has no effect on services of a cluster";
                    findings.warning(&format!("{path}.loadBalancer.simple"), text);
                    Balancing::default()
                }
                _ => Balancing::default(),
            };
        };
        let header = hash.http_header_name.as_deref();
        let cookie = hash.http_cookie.as_ref().map(|cookie| HashOn::Cookie {
            name: cookie.name.as_str().into(),
            lifetime: cookie.ttl.as_deref().and_then(|text| duration(text).ok()),
            path: cookie.path.as_deref().map(Into::into),
        });
        let on = header
            .map(|header| HashOn::Header(header.to_ascii_lowercase().into()))
            .or(cookie)
            .or(hash
                .http_query_parameter_name
                .as_deref()
                .map(|name| HashOn::Query(name.into())))
            .or(hash.use_source_ip.then_some(HashOn::Address));
        match on {
            Some(on) => Balancing::Hash(on),
            None => {
                let text = "is empty; use httpHeaderName, httpCookie, httpQueryParameterName or useSourceIp";
                findings.problem(&format!("{path}.loadBalancer.consistentHash"), text);
                Balancing::default()
            }
        }
    }
}

impl OutlierDetection {
    /// Istio's defaults count where the object sets ejection but not a value: five 5xx, no limit of gateway errors, 30 s, 10 %.
    fn parse(&self) -> Ejection {
        let is_on = |count: &u32| *count > 0;
        let consecutive_5xx = self.consecutive_5xx_errors.or(Some(5)).filter(is_on);
        // A gateway error is a 5xx as well, so it counts for both limits.
        let gateway_errors = self.consecutive_gateway_errors.filter(is_on);
        let gateway_errors = gateway_errors.into_iter().chain(consecutive_5xx).min();
        let mut ejection = Ejection {
            enabled: gateway_errors.is_some(),
            consecutive_5xx,
            ..Ejection::default()
        };
        let policy = &mut ejection.policy;
        policy.consecutive_failures = gateway_errors.unwrap_or(u32::MAX);
        // Istio does not eject by the success rate.
        policy.success_percent_min = 0;
        policy.ejection = self
            .base_ejection_time
            .as_deref()
            .and_then(|text| duration(text).ok())
            .unwrap_or(std::time::Duration::from_secs(30));
        policy.ejection_max = policy.ejection_max.max(policy.ejection * 10);
        policy.ejected_percent_max = self.max_ejection_percent.unwrap_or(10).min(100);
        ejection
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn gateway_errors_and_5xx_have_their_own_limits() {
        let table = [
            (json!({}), Some((5, Some(5)))),
            (json!({ "consecutive5xxErrors": 3 }), Some((3, Some(3)))),
            (json!({ "consecutiveGatewayErrors": 2 }), Some((2, Some(5)))),
            (json!({ "consecutiveGatewayErrors": 9 }), Some((5, Some(5)))),
            (json!({ "consecutiveGatewayErrors": 0 }), Some((5, Some(5)))),
            (
                json!({ "consecutiveGatewayErrors": 9, "consecutive5xxErrors": 0 }),
                Some((9, None)),
            ),
            (json!({ "consecutive5xxErrors": 0 }), None),
        ];
        for (spec, expected) in table {
            let found = OutlierDetection::deserialize(&spec).unwrap().parse();
            let limits = (found.policy.consecutive_failures, found.consecutive_5xx);
            assert_eq!(found.enabled.then_some(limits), expected, "{spec}");
        }
        assert_eq!(Ejection::default().consecutive_5xx, None);
    }
}
