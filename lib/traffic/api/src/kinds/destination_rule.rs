//! `networking.istio.io` DestinationRule.

mod balancer;
mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use tombolo_clusterset::ClusterId;
use tombolo_traffic::callers::Callers;
use tombolo_traffic::hosts::Host;
use tombolo_traffic::model::{
    Balancing, Budget, Ejection, HashOn, Limits, ServicePolicy, Share, Subset, Timeouts, Warmup,
};

use self::balancer::{LocalitySpec, WarmupSpec};
use self::tls::{Scope, Tls};
use super::export_to::exported_to;
use super::spec;
use crate::duration::protobuf as duration;
use crate::finding::{Findings, Severity};
use crate::object::Object;
use crate::schema::{Field, HasShape, Shape, applied, declare_fields, ignored, refused};
use crate::settings::{Overrides, Settings, SubsetRule};

/// The label that selects a cluster.
const CLUSTER_LABEL: &str = "topology.istio.io/cluster";

const ALGORITHMS: &[&str] = &[
    "UNSPECIFIED",
    "LEAST_REQUEST",
    "LEAST_CONN",
    "ROUND_ROBIN",
    "RANDOM",
    "PASSTHROUGH",
];

/// The fields of a [`Policy`] for one port.
const PORT_SETTINGS: &[Field] = &[
    applied("port", PortSelector::SHAPE),
    applied("loadBalancer", LoadBalancer::SHAPE),
    applied("connectionPool", ConnectionPool::SHAPE),
    applied("outlierDetection", OutlierDetection::SHAPE),
    applied("tls", Tls::SHAPE),
];

/// The fields of `spec`.
pub(crate) const FIELDS: &[Field] = Spec::FIELDS;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    struct Spec {
        host: String = Shape::Name => not(&["hosts"]),
        traffic_policy: Option<Policy>,
        subsets: Vec<SubsetSpec>,
        export_to: Vec<String>,
        workload_selector: Option<Selector>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Selector {
        match_labels: BTreeMap<String, String>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct SubsetSpec {
        name: String = Shape::Name,
        labels: BTreeMap<String, String>,
        traffic_policy: Option<Policy>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Policy {
        - port: Option<PortSelector>,
        load_balancer: Option<LoadBalancer>,
        connection_pool: Option<ConnectionPool>,
        outlier_detection: Option<OutlierDetection>,
        tls: Option<Tls>,
        retry_budget: Option<RetryBudget>,
        port_level_settings: Vec<Policy> = Shape::Many(PORT_SETTINGS),
        + refused("tunnel", "only Istio's gateways have tunnels"),
        + refused("proxyProtocol", "applications get no PROXY header"),
    }

    struct PortSelector {
        number: u16,
    }

    #[derive(Default)]
    #[serde(default)]
    struct LoadBalancer {
        simple: Option<String> = Shape::Word(ALGORITHMS),
        consistent_hash: Option<ConsistentHash>,
        locality_lb_setting: LocalitySpec,
        + ignored("zoneAwareLbSetting", "`trafficDistribution` of the Service decides about zones"),
        + ignored("backendUtilization", "endpoints get requests by their measured latency"),
        warmup: Option<WarmupSpec> => mistakes_are(Severity::Warning),
        warmup_duration_secs: Option<String> = Shape::Seconds => mistakes_are(Severity::Warning),
    }

    #[derive(Default)]
    #[serde(default)]
    struct ConsistentHash {
        http_header_name: Option<String> = Shape::Name,
        http_cookie: Option<Cookie>,
        use_source_ip: bool,
        http_query_parameter_name: Option<String> = Shape::Name,
        + ignored("ringHash", "the hash needs no ring"),
        + ignored("maglev", "the hash needs no table"),
        + ignored("minimumRingSize", "the hash needs no ring"),
    }

    #[derive(Default)]
    #[serde(default)]
    struct Cookie {
        name: String = Shape::Name,
        path: Option<String>,
        ttl: Option<String> = Shape::Seconds,
        + refused("attributes", "use `path` and `ttl`").replaced_by(&["path", "ttl"]),
    }

    #[derive(Default)]
    #[serde(default)]
    struct ConnectionPool {
        tcp: Option<TcpPool>,
        http: Option<HttpPool>,
    }

    #[derive(Default, Clone)]
    #[serde(default)]
    struct TcpPool {
        max_connections: Option<u32>,
        connect_timeout: Option<String> = Shape::Seconds,
        idle_timeout: Option<String> = Shape::Seconds,
        + ignored("tcpKeepalive", "connections are checked in any case"),
        + ignored("maxConnectionDuration", "sidecars have fixed age limits"),
    }

    #[derive(Default, Clone)]
    #[serde(default)]
    struct HttpPool {
        http1_max_pending_requests: Option<u32>,
        http2_max_requests: Option<u32>,
        idle_timeout: Option<String> = Shape::Seconds,
        max_requests_per_connection: Option<u64> => mistakes_are(Severity::Warning),
        + ignored("maxRetries", "the retry budget limits retries"),
        h2_upgrade_policy: Option<String> = Shape::Word(&["DEFAULT", "DO_NOT_UPGRADE", "UPGRADE"])
            => mistakes_are(Severity::Warning),
        + ignored("useClientProtocol", "sidecars keep the protocol of the client by default"),
        + ignored("maxConcurrentStreams", "the server sets this limit"),
        + ignored("http2KeepAlive", "frequent pings make gRPC servers close the connection"),
    }

    #[derive(Default)]
    #[serde(default)]
    struct OutlierDetection {
        consecutive_5xx_errors: Option<u32>,
        consecutive_gateway_errors: Option<u32> => not(&["consecutiveGatewayFailure"]),
        base_ejection_time: Option<String> = Shape::Seconds,
        max_ejection_percent: Option<u8>,
        + ignored("consecutiveErrors", "Istio ignores it too; use `consecutive5xxErrors`"),
        + ignored("outlierDetectionHttpErrorCodes", "every 5xx counts, and no other status"),
        + ignored("failurePercentageThreshold", "outlier detection counts only consecutive failures"),
        + ignored("interval", "an endpoint is ejected at its last failure"),
        + ignored("minHealthPercent", "at most `maxEjectionPercent` of the endpoints are ejected"),
        + ignored("splitExternalLocalOriginErrors", "failed connections always count"),
        + ignored("consecutiveLocalOriginFailures", "failed connections count like other failures"),
    }

    #[derive(Default)]
    #[serde(default)]
    struct RetryBudget {
        percent: Option<Percent> = Shape::WrappedNumber,
        min_retry_concurrency: Option<u32>,
        + ignored("budgetInterval", "the budget counts the requests of 10 s"),
    }
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(untagged)]
enum Percent {
    Plain(f64),
    Wrapped { value: f64 },
}

/// The settings of the object. None if it cannot be read.
pub fn settings(object: &Object, findings: &mut Findings) -> Option<Settings> {
    let spec: Spec = spec(object, findings)?;
    let host = Host::parse(&spec.host, &object.name.namespace);
    if spec.host.is_empty() {
        findings.problem("spec.host", "is empty; name the service that the rule is for");
    } else if host == Host::Invalid {
        let text = format!("has no effect: '{}' is neither a service nor a host", spec.host);
        findings.warning("spec.host", text);
    }
    let scope = Scope::of(&host, &spec.host);
    let namespace = &object.name.namespace;
    let exported = exported_to(&spec.export_to, namespace, findings);
    let is_elsewhere = |to: &String| to != "." && to != namespace.as_str();
    if spec.workload_selector.is_some()
        && (spec.export_to.len() > 1 || spec.export_to.iter().any(is_elsewhere))
    {
        findings.warning(
            "spec.exportTo",
            "has no effect, because `workloadSelector` selects pods of the own namespace",
        );
    }
    if object.spec["trafficPolicy"]
        .as_object()
        .is_some_and(|policy| policy.is_empty())
    {
        findings.warning("spec.trafficPolicy", "is empty");
    }
    let exports = match spec.workload_selector {
        Some(_) => BTreeSet::from([".".to_owned()]),
        None => spec.export_to.into_iter().collect(),
    };
    let has_selector = (spec.workload_selector.as_ref())
        .is_some_and(|selector| !selector.match_labels.is_empty() || object.is_substitute());
    let callers = match spec.workload_selector {
        // A selector never reaches into other namespaces.
        Some(selector) => Callers {
            namespaces: Some([namespace.clone()].into()),
            labels: selector.match_labels,
        },
        None => exported,
    };
    let policy = spec.traffic_policy.unwrap_or_default();
    let mut subsets: Vec<SubsetRule> = Vec::new();
    for (at, subset) in spec.subsets.iter().enumerate() {
        let path = format!("spec.subsets[{at}]");
        if subsets.iter().any(|known| *known.name == subset.name) {
            findings.warning(
                &path,
                format!(
                    "has no effect, because an earlier subset has the name {}",
                    subset.name
                ),
            );
        }
        subsets.extend(subset.parse(object, &path, findings));
    }

    let mut general = policy.parse(object, "spec.trafficPolicy", scope, findings);
    if object.is_substitute() {
        let reason = format!(
            "{} asks for TLS, but has a problem; see `tombolo check`",
            object.name
        );
        general.refusal = Some(reason.into());
    }

    Some(Settings {
        hosts: vec![host],
        callers,
        exports,
        has_selector,
        is_substitute: object.is_substitute(),
        policy: general,
        ports: policy.ports(object, "spec.trafficPolicy", scope, findings),
        subsets,
    })
}

impl SubsetSpec {
    fn parse(&self, object: &Object, path: &str, findings: &mut Findings) -> Option<SubsetRule> {
        let mut rule = SubsetRule::new(Arc::from(self.name.as_str()), self.select(path, findings)?);
        if let Some(own) = &self.traffic_policy {
            let path = format!("{path}.trafficPolicy");
            rule.policy = own.parse(object, &path, Scope::Subset, findings);
            rule.ports = own.ports(object, &path, Scope::Subset, findings);
            rule.overrides = Overrides {
                balancing: own.load_balancer.is_some(),
                pool: own.connection_pool.is_some(),
                ejection: own.outlier_detection.is_some(),
                budget: own.retry_budget.is_some(),
            };
        }
        Some(rule)
    }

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
    /// The settings of single ports. They inherit nothing.
    fn ports(
        &self,
        object: &Object,
        path: &str,
        scope: Scope,
        findings: &mut Findings,
    ) -> BTreeMap<u16, ServicePolicy> {
        let mut ports = BTreeMap::new();
        for (at, settings) in self.port_level_settings.iter().enumerate() {
            let path = format!("{path}.portLevelSettings[{at}]");
            let policy = settings.parse(object, &path, scope, findings);
            match settings.port.as_ref().map(|port| port.number) {
                None => findings.problem(&path, "has no `port.number`"),
                Some(0) => findings.warning(&path, "has no effect, because no service has the port 0"),
                Some(port) if ports.contains_key(&port) => {
                    findings.warning(
                        &path,
                        format!("has no effect, because earlier settings name the port {port}"),
                    );
                }
                Some(port) => drop(ports.insert(port, policy)),
            }
        }
        ports
    }

    fn parse(&self, object: &Object, path: &str, scope: Scope, findings: &mut Findings) -> ServicePolicy {
        let mut policy = ServicePolicy {
            objects: vec![object.name.clone()],
            ..ServicePolicy::default()
        };
        if let Some(balancer) = &self.load_balancer {
            policy.balancing = balancer.parse(path, findings);
            policy.warmup = balancer.warmup(&policy.balancing, path, findings);
            let path = format!("{path}.loadBalancer.localityLbSetting");
            policy.localities = balancer.locality_lb_setting.parse(&path, findings);
        }
        if let Some(pool) = &self.connection_pool {
            if pool.tcp.is_none() && pool.http.is_none() {
                findings.warning(&format!("{path}.connectionPool"), "is empty, so it sets no limit");
            }
            let upgrade = pool
                .http
                .as_ref()
                .and_then(|http| http.h2_upgrade_policy.as_deref());
            policy.wants_http2 = upgrade
                .filter(|word| *word != "DEFAULT")
                .map(|word| word == "UPGRADE");
            (policy.timeouts, policy.limits) = pool.parse();
        }
        if let Some(detection) = &self.outlier_detection {
            policy.ejection = detection.parse();
        }
        if let Some(budget) = &self.retry_budget {
            policy.budget = budget.parse(path, findings);
        }
        match self
            .tls
            .as_ref()
            .map(|tls| tls.parse(&format!("{path}.tls"), scope, findings))
        {
            None => {}
            Some(Ok(tls)) => policy.tls = tls,
            Some(Err(field)) => {
                policy.refusal = Some(
                    format!(
                        "{} asks for TLS that sidecars cannot give, in {field}",
                        object.name
                    )
                    .into(),
                );
            }
        }
        policy
    }
}

impl ConnectionPool {
    /// In Istio, the limit 0 is none.
    fn parse(&self) -> (Timeouts, Limits) {
        let tcp = self.tcp.clone().unwrap_or_default();
        let http = self.http.clone().unwrap_or_default();
        let time = |text: &Option<String>| text.as_deref().and_then(|text| duration(text).ok());
        let limit = |count: Option<u32>| count.filter(|count| *count > 0);
        let timeouts = Timeouts {
            idle: time(&http.idle_timeout).or(time(&tcp.idle_timeout)),
            connect: time(&tcp.connect_timeout),
            ..Timeouts::default()
        };
        let limits = Limits {
            connections: limit(tcp.max_connections),
            pending: limit(http.http1_max_pending_requests),
            requests: limit(http.http2_max_requests),
            spares_waiting: limit(http.http2_max_requests).is_some(),
            requests_per_connection: limit(
                http.max_requests_per_connection
                    .and_then(|count| count.try_into().ok()),
            ),
        };
        (timeouts, limits)
    }
}

impl RetryBudget {
    fn parse(&self, path: &str, findings: &mut Findings) -> Budget {
        let mut budget = Budget {
            per_second_min: self.min_retry_concurrency.filter(|count| *count > 0).unwrap_or(3),
            ..Budget::default()
        };
        if let Some(Percent::Plain(value) | Percent::Wrapped { value }) = self.percent {
            match Share::of_percent(value) {
                Ok(share) => budget.share = share,
                Err(error) => findings.problem(&format!("{path}.retryBudget.percent"), error),
            }
        }
        budget
    }
}

impl LoadBalancer {
    fn warmup(&self, balancing: &Balancing, path: &str, findings: &mut Findings) -> Option<Warmup> {
        let older = self.warmup_duration_secs.as_deref().map(WarmupSpec::lasting);
        let spec = self.warmup.as_ref().or(older.as_ref())?;
        let field = if self.warmup.is_some() {
            "warmup"
        } else {
            "warmupDurationSecs"
        };
        let path = format!("{path}.loadBalancer.{field}");
        if matches!(balancing, Balancing::Random | Balancing::Hash(_)) {
            findings.warning(&path, "has no effect with RANDOM or `consistentHash`");
            return None;
        }
        spec.parse(&path, findings)
    }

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
        policy.is_explicit = true;
        policy.consecutive_failures = gateway_errors.unwrap_or(u32::MAX);
        // Istio does not eject by the success rate.
        policy.success_percent_min = 0;
        policy.ejection = self
            .base_ejection_time
            .as_deref()
            .and_then(|text| duration(text).ok())
            .unwrap_or(std::time::Duration::from_secs(30));
        policy.ejection_max = policy.ejection_max.max(policy.ejection * 10);
        policy.ejected_percent_max = self
            .max_ejection_percent
            .filter(|percent| *percent > 0)
            .unwrap_or(10)
            .min(100);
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
