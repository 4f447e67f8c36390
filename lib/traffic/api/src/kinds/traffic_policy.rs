//! `mesh.tombolo.io` TrafficPolicy: what Gateway API has no words for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey, ServiceName};
use tombolo_traffic::callers::Callers;
use tombolo_traffic::hosts::Host;
use tombolo_traffic::model::{
    Balancing, Budget, HashOn, Limits, RateKey, RateLimit, RetriedMethods, Retry, RetryOn, ServicePolicy,
    Share, Subset, Timeouts,
};

use super::gateway_api::{BACKOFF, BACKOFF_GROWTH};
use super::{access_policy, edge_target, spec};
use crate::duration::gateway_api as duration;
use crate::finding::Findings;
use crate::object::Object;
use crate::schema::{self, Field, Shape, applied, declare_fields, instead};
use crate::settings::{Settings, SubsetRule};

const ALGORITHMS: &[&str] = &[
    "LeastLatency",
    "LeastRequests",
    "RoundRobin",
    "Random",
    "ConsistentHash",
];

/// Failures that `retries.on` names besides status codes.
const FAILURES: &[&str] = &["Reset", "Timeout"];

const GRPC_CODES: [(&str, u16); 5] = [
    ("Cancelled", 1),
    ("DeadlineExceeded", 4),
    ("ResourceExhausted", 8),
    ("Internal", 13),
    ("Unavailable", 14),
];

pub(super) const TARGET_KINDS: &[&str] = &[
    "Service",
    "ServiceImport",
    "Gateway",
    "HTTPRoute",
    "GRPCRoute",
    "VirtualService",
];

/// The fields of `spec`.
pub(crate) const FIELDS: &[Field] = Spec::FIELDS;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    struct Spec {
        target_refs: Vec<TargetRef> => not(&["targetRef"]),
        subsets: Vec<SubsetSpec>,
        load_balancing: BalancingSpec,
        timeouts: TimeoutSpec,
        retries: Option<RetrySpec> => not(&["retry"]),
        ejection: EjectionSpec => not(&["outlierDetection", "circuitBreaker"]),
        limits: LimitSpec,
        rate_limits: Vec<RateSpec> => not(&["rateLimit"]),
    }

    struct TargetRef {
        + applied("group", Shape::Text),
        + applied("kind", Shape::Word(TARGET_KINDS)),
        name: String = Shape::Name,
    }

    #[derive(Default)]
    #[serde(default)]
    struct SubsetSpec {
        name: String = Shape::Name,
        labels: BTreeMap<String, String>,
        clusters: Vec<String>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct BalancingSpec {
        algorithm: Option<String> = Shape::Word(ALGORITHMS),
        hash_on: Option<HashSpec>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct HashSpec {
        header: Option<String> = Shape::Name,
        cookie: Option<CookieSpec>,
        query: Option<String> = Shape::Name,
        address: bool,
    }

    struct CookieSpec {
        name: String = Shape::Name,
        lifetime: Option<String> = Shape::Duration,
    }

    #[derive(Default)]
    #[serde(default)]
    struct TimeoutSpec {
        request: Option<String> = Shape::Duration,
        backend_request: Option<String> = Shape::Duration,
        idle: Option<String> = Shape::Duration,
        connect: Option<String> = Shape::Duration,
    }

    #[derive(Default)]
    #[serde(default)]
    struct RetrySpec {
        attempts: Option<u32>,
        codes: Vec<u16>,
        on: Vec<String>,
        methods: Vec<String>,
        backoff: Option<String> = Shape::Duration,
        budget: Option<BudgetSpec>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct BudgetSpec {
        percent: Option<f64>,
        min_per_second: Option<u32>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct EjectionSpec {
        enabled: Option<bool>,
        consecutive_failures: Option<u32>,
        time: Option<String> = Shape::Duration,
        max_time: Option<String> = Shape::Duration,
        max_percent: Option<u8>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct LimitSpec {
        connections: Option<u32>,
        pending_requests: Option<u32>,
        requests: Option<u32>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct RateSpec {
        requests: Option<u32>,
        per: Option<String> = Shape::Duration,
        burst: Option<u32>,
        scope: Option<String> = Shape::Word(&["Sidecar", "Service"]),
        by: Vec<KeySpec>,
        except_addresses: Vec<String>,
    }

    struct KeySpec {
        kind as "type": String = Shape::Word(&["Caller", "Address", "Path", "Header"]),
        header: Option<String> = Shape::Name,
    }
}

/// The settings of the object. None if it cannot be read.
pub(crate) fn settings(object: &Object, findings: &mut Findings) -> Option<Settings> {
    let spec: Spec = spec(object, findings)?;
    if spec.target_refs.is_empty() {
        findings.problem(
            "spec.targetRefs",
            "is empty; name the Services that the policy is for",
        );
    }
    let hosts = targets(object, &spec.target_refs, findings);
    check_for_edge(object, &spec, findings);
    let balancing = balancing(spec.load_balancing, findings);
    let (retry, budget) = spec
        .retries
        .map(|retries| retries.parse(findings))
        .unwrap_or_default();
    let parse = |text: &Option<String>| text.as_deref().and_then(|text| duration(text).ok());
    let policy = ServicePolicy {
        objects: vec![object.name.clone()],
        balancing,
        timeouts: Timeouts {
            request: parse(&spec.timeouts.request),
            each_try: parse(&spec.timeouts.backend_request),
            each_try_covers_body: false,
            idle: parse(&spec.timeouts.idle),
            connect: parse(&spec.timeouts.connect),
        },
        retry,
        budget,
        limits: Limits {
            connections: spec.limits.connections,
            pending: spec.limits.pending_requests,
            requests: spec.limits.requests,
            ..Limits::default()
        },
        ejection: spec.ejection.parse(findings),
        rate_limits: rate_limits(spec.rate_limits, findings),
        warmup: None,
        localities: None,
        wants_http2: None,
        tls: None,
        refusal: None,
    };
    let subsets = spec.subsets.into_iter().enumerate();
    let subsets = subsets.filter_map(|(at, subset)| {
        let path = format!("spec.subsets[{at}]");
        if subset.name.is_empty() {
            findings.problem(&path, "has no `name`");
            return None;
        }
        let clusters = subset.clusters.iter().map(|cluster| ClusterId::parse(cluster));
        let clusters = clusters.collect::<Result<_, _>>();
        let clusters = clusters
            .map_err(|error| {
                findings.problem(
                    &format!("{path}.clusters"),
                    format!("contains an invalid name: {error}"),
                )
            })
            .ok()?;
        let labels = subset.labels;
        Some(SubsetRule::new(
            Arc::from(subset.name),
            Subset { labels, clusters },
        ))
    });
    let subsets = subsets.collect();
    Some(Settings {
        hosts,
        callers: Callers::default(),
        has_selector: false,
        is_substitute: object.is_reduced_to_rate_limits(),
        exports: BTreeSet::new(),
        policy,
        ports: BTreeMap::new(),
        subsets,
    })
}

fn targets(object: &Object, refs: &[TargetRef], findings: &mut Findings) -> Vec<Host> {
    let refs = refs
        .iter()
        .enumerate()
        .filter(|(at, _)| !edge_target::is_of_edge(&object.spec["targetRefs"][at]));
    refs.filter_map(|(at, target)| match ServiceName::parse(&target.name) {
        Ok(name) => {
            let namespace: Namespace = object.name.namespace.clone();
            Some(Host::Service(ServiceKey::new(namespace, name)))
        }
        Err(error) => {
            findings.problem(
                &format!("spec.targetRefs[{at}].name"),
                format!("is invalid: {error}"),
            );
            None
        }
    })
    .collect()
}

/// A Gateway or a route has only rate limits. All other settings belong to a backend.
fn check_for_edge(object: &Object, spec: &Spec, findings: &mut Findings) {
    if edge_target::targets(object, findings).is_empty() {
        return;
    }
    let fields = object.spec.as_object().into_iter().flatten();
    for (field, _) in fields.filter(|(field, _)| !matches!(field.as_str(), "targetRefs" | "rateLimits")) {
        let text = "has no effect on a Gateway or a route; put it into a policy for the Service";
        findings.warning(&format!("spec.{field}"), text);
    }
    if spec
        .rate_limits
        .iter()
        .any(|limit| limit.scope.as_deref() == Some("Service"))
    {
        findings.warning(
            "spec.rateLimits",
            "has the scope Service, but each process of the edge counts alone",
        );
    }
}

fn balancing(spec: BalancingSpec, findings: &mut Findings) -> Balancing {
    const PATH: &str = "spec.loadBalancing.hashOn";
    let hash = spec.hash_on.and_then(|hash| {
        let cookie = hash.cookie.map(|cookie| HashOn::Cookie {
            name: cookie.name.into(),
            lifetime: cookie.lifetime.and_then(|text| duration(&text).ok()),
            path: Some("/".into()),
        });
        let all = [
            hash.header
                .map(|header| HashOn::Header(header.to_ascii_lowercase().into())),
            cookie,
            hash.query.map(|query| HashOn::Query(query.into())),
            hash.address.then_some(HashOn::Address),
        ];
        let mut set = all.into_iter().flatten();
        let first = set.next();
        if set.next().is_some() {
            findings.problem(
                PATH,
                "has several values; use one of header, cookie, query and address",
            );
        }
        first
    });
    match (spec.algorithm.as_deref(), hash) {
        (Some("ConsistentHash") | None, Some(hash)) => Balancing::Hash(hash),
        (Some("ConsistentHash"), None) => {
            findings.problem(
                PATH,
                "is empty; ConsistentHash needs a header, cookie, query or address",
            );
            Balancing::default()
        }
        (Some(_), Some(_)) => {
            findings.problem(PATH, "needs the algorithm ConsistentHash");
            Balancing::default()
        }
        (Some("LeastRequests"), None) => Balancing::LeastRequests,
        (Some("RoundRobin"), None) => Balancing::RoundRobin,
        (Some("Random"), None) => Balancing::Random,
        (_, None) => Balancing::LeastLatency,
    }
}

impl RetrySpec {
    fn parse(self, findings: &mut Findings) -> (Option<Retry>, Budget) {
        let mut on = RetryOn {
            // A sidecar answers a timeout with this status.
            timeout: self.codes.contains(&504),
            codes: self.codes.into_iter().map(|code| code..=code).collect(),
            methods: RetriedMethods::ReadsAnd(further_methods(&self.methods, findings)),
            ..RetryOn::default()
        };
        for word in &self.on {
            match (word.as_str(), GRPC_CODES.iter().find(|(name, _)| name == word)) {
                ("Reset", _) => on.reset = true,
                ("Timeout", _) => on.timeout = true,
                (_, Some((_, code))) => drop(on.grpc.insert(*code)),
                (word, None) => {
                    let known: Vec<&str> = FAILURES
                        .iter()
                        .copied()
                        .chain(GRPC_CODES.iter().map(|(name, _)| *name))
                        .collect();
                    findings.problem(
                        "spec.retries.on",
                        format!("contains '{word}'; {}", instead(word, &known)),
                    );
                }
            }
        }
        let backoff = self
            .backoff
            .and_then(|text| duration(&text).ok())
            .unwrap_or(BACKOFF);
        let retry = Retry {
            attempts: self.attempts.unwrap_or(1),
            on,
            backoff,
            backoff_min: Duration::ZERO,
            backoff_max: backoff * BACKOFF_GROWTH,
        };
        let mut budget = Budget::default();
        if let Some(spec) = self.budget {
            budget.per_second_min = spec.min_per_second.unwrap_or(budget.per_second_min);
            match spec.percent.map(Share::of_percent) {
                Some(Ok(share)) => budget.share = share,
                Some(Err(error)) => findings.problem("spec.retries.budget.percent", error),
                None => {}
            }
        }
        (Some(retry), budget)
    }
}

/// The methods of `spec.retries.methods`, in capitals.
fn further_methods(written: &[String], findings: &mut Findings) -> Vec<String> {
    let is_method = |text: &&String| {
        !text.is_empty()
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphabetic() || byte == b'-')
    };

    let (methods, others): (Vec<_>, Vec<_>) = written.iter().partition(is_method);
    for other in others {
        findings.problem(
            "spec.retries.methods",
            format!("contains '{other}'; list each method, such as POST for gRPC calls"),
        );
    }
    methods.iter().map(|method| method.to_ascii_uppercase()).collect()
}

impl EjectionSpec {
    fn parse(self, findings: &mut Findings) -> tombolo_traffic::model::Ejection {
        let mut ejection = tombolo_traffic::model::Ejection {
            enabled: self.enabled.unwrap_or(true),
            ..Default::default()
        };
        let policy = &mut ejection.policy;
        policy.is_explicit = self.enabled == Some(true)
            || self.consecutive_failures.is_some()
            || self.time.is_some()
            || self.max_time.is_some()
            || self.max_percent.is_some();
        if let Some(failures) = self.consecutive_failures {
            if failures == 0 {
                findings.problem(
                    "spec.ejection.consecutiveFailures",
                    "is 0; to switch outlier detection off, set `enabled: false`",
                );
            }
            policy.consecutive_failures = failures;
        }
        let parse = |text: Option<String>| text.and_then(|text| duration(&text).ok());
        policy.ejection = parse(self.time).unwrap_or(policy.ejection);
        policy.ejection_max = parse(self.max_time).unwrap_or(policy.ejection_max.max(policy.ejection));
        if let Some(percent) = self.max_percent {
            if percent > 100 {
                findings.problem("spec.ejection.maxPercent", "is more than 100");
            }
            policy.ejected_percent_max = percent;
        }
        ejection
    }
}

/// Whether `written` is an entry of `rateLimits` without a problem.
pub(super) fn is_valid_rate_limit(written: &Value) -> bool {
    let mut findings = Findings::default();
    schema::check(written, RateSpec::FIELDS, "", &mut findings);
    let read = RateSpec::deserialize(written).map(|spec| rate_limits(vec![spec], &mut findings));

    read.is_ok_and(|limits| !limits.is_empty()) && !findings.has_problems()
}

fn rate_limits(specs: Vec<RateSpec>, findings: &mut Findings) -> Vec<RateLimit> {
    let specs = specs.into_iter().enumerate();
    specs
        .filter_map(|(at, spec)| {
            let path = format!("spec.rateLimits[{at}]");
            let per = spec
                .per
                .map_or(Some(Duration::from_secs(1)), |text| duration(&text).ok())?;
            let Some(requests) = spec.requests.filter(|requests| *requests > 0) else {
                findings.problem(&path, "needs `requests`, a number of at least 1");
                return None;
            };
            if per.is_zero() {
                findings.problem(&format!("{path}.per"), "must be longer than 0s");
                return None;
            }
            let by = spec
                .by
                .into_iter()
                .filter_map(|key| match (key.kind.as_str(), key.header) {
                    ("Caller", _) => Some(RateKey::Caller),
                    ("Address", _) => Some(RateKey::Address),
                    ("Path", _) => Some(RateKey::Path),
                    (_, Some(header)) => Some(RateKey::Header(header.to_ascii_lowercase().into())),
                    (_, None) => {
                        findings.problem(&format!("{path}.by"), "has the type Header without `header`");
                        None
                    }
                });
            let by = by.collect();
            let exempt = spec
                .except_addresses
                .iter()
                .map(|range| access_policy::network(range));
            let exempt = exempt.collect::<Result<_, _>>();
            let exempt = exempt.map_err(|error| findings.problem(&format!("{path}.exceptAddresses"), error));
            Some(RateLimit {
                exempt: exempt.ok()?,
                requests,
                per,
                burst: spec.burst.unwrap_or(requests).max(1),
                by,
                whole_service: spec.scope.as_deref() == Some("Service"),
            })
        })
        .collect()
}
