//! `mesh.tombolo.io` AccessPolicy: which callers a workload accepts.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use serde_json::Value;
use tombolo_clusterset::model::foreign::ForeignId;
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey, ServiceName};
use tombolo_traffic::access::{
    Action, Authorizer, Condition, HttpCheck, On, PathPattern, Pattern, Policy, Rule, WorkloadMatch,
};
use tombolo_traffic::mtls::{Covers, ModeRule, MtlsMode};
use tombolo_traffic::name::ROOT_NAMESPACE;
use tombolo_traffic::server::Server;

use super::access_fields::{is_trial, listed, texts};
use super::{edge_target, spec};
use crate::finding::Findings;
use crate::object::Object;
use crate::schema::{Field, Shape, applied, declare_fields};

/// Time limit for the answer of an authorizer, unless the policy has one. It includes the first connection.
const AUTHORIZER_TIMEOUT: Duration = Duration::from_secs(1);

const VALUES: Shape = Shape::Many(&[applied("name", Shape::Name), applied("values", Shape::Texts)]);

const AUTHORIZER: &[Field] = &[
    applied("address", Shape::Name),
    applied("timeout", Shape::Duration),
    applied("failureMode", Shape::Word(&["Deny", "Allow"])).not(&["failOpen"]),
    applied(
        "http",
        Shape::One(&[
            applied("path", Shape::Name),
            applied("backendHeaders", Shape::Texts).not(&["headersToUpstreamOnAllow", "headersToBackend"]),
            applied("responseHeaders", Shape::Texts).not(&["headersToDownstreamOnAllow"]),
        ]),
    ),
];

const RULE: &[Field] = &[
    applied(
        "from",
        Shape::Many(&[
            applied("cluster", Shape::Name),
            applied("namespace", Shape::Name),
            applied("serviceAccount", Shape::Name).not(&["principal"]),
            applied("spiffeId", Shape::Name),
            applied("proof", Shape::Word(&["Certificate", "Address"])),
        ]),
    ),
    applied("addresses", Shape::Texts).not(&["ipBlocks", "remoteIpBlocks"]),
    applied("notAddresses", Shape::Texts),
    applied("ports", Shape::Counts),
    applied("methods", Shape::Texts),
    applied("paths", Shape::Texts),
    applied("headers", VALUES),
    applied("claims", VALUES),
];

const TOKEN: &[Field] = &[
    applied("issuer", Shape::Name),
    applied("audiences", Shape::Texts),
    applied("jwks", Shape::Name),
    applied("jwksUri", Shape::Name),
];

/// The fields of `spec`.
pub(crate) const FIELDS: &[Field] = Spec::FIELDS;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    struct Spec {
        target_refs: Vec<TargetRef> => not(&["targetRef", "selector"]),
        mtls: Option<String> = Shape::Word(&["EndToEnd", "Strict", "Permissive", "Disabled"])
            => not(&["mode"]),
        + applied("egress", Shape::Word(&["Any", "Audit", "Registered"])),
        action: Option<String> = Shape::Word(&["Allow", "Deny", "Ask"]),
        authorizer: Option<Value> = Shape::One(AUTHORIZER) => not(&["provider"]),
        rules: Option<Vec<Value>> = Shape::Many(RULE),
        tokens: Option<Vec<Value>> = Shape::Many(TOKEN),
    }

    #[derive(Default)]
    #[serde(default)]
    struct TargetRef {
        + applied("group", Shape::Text),
        + applied("kind", Shape::Word(&["Service", "Gateway", "HTTPRoute", "GRPCRoute", "VirtualService"])),
        name: String = Shape::Name,
        section_name: Option<String> = Shape::Name,
    }
}

/// The mTLS modes that the object sets.
pub(crate) fn modes(object: &Object, findings: &mut Findings) -> Vec<ModeRule> {
    let Some(spec) = spec::<Spec>(object, findings) else {
        return Vec::new();
    };
    let mode = match spec.mtls.as_deref() {
        Some(_) if is_trial(object) => {
            findings.warning("spec.mtls", "has no effect while `istio.io/dry-run` is set");
            return Vec::new();
        }
        Some(_) if object.is_for_edge() => {
            findings.problem(
                "spec.mtls",
                "is only for pods; clients of the edge have no sidecar",
            );
            return Vec::new();
        }
        Some("EndToEnd") => MtlsMode::EndToEnd,
        Some("Strict") => MtlsMode::Strict,
        Some("Disabled") => MtlsMode::Disabled,
        Some(_) => MtlsMode::Permissive,
        None => return Vec::new(),
    };
    let covered = covered(&spec, object, findings).into_iter();
    covered
        .map(|covers| ModeRule {
            covers,
            mode: Some(mode),
        })
        .collect()
}

/// The access rules of the object.
pub(crate) fn access(object: &Object, findings: &mut Findings) -> Option<Policy> {
    let spec = spec::<Spec>(object, findings)?;
    let Some(rules) = &spec.rules else {
        let has_egress = object.spec.get("egress").is_some();
        if spec.mtls.is_none() && spec.tokens.is_none() && spec.authorizer.is_none() && !has_egress {
            let text = "has neither `mtls` nor `rules` nor `tokens`, so the policy has no effect";
            findings.warning("spec", text);
        }
        if spec.action.is_none() && spec.authorizer.is_some() && !spec.target_refs.is_empty() {
            findings.warning(
                "spec.authorizer",
                "is not asked about the calls to `targetRefs`; add `action: Ask` and `rules`",
            );
        }
        if spec.action.is_some() {
            findings.problem("spec.action", "needs `rules`");
        }
        return None;
    };
    let action = match spec.action.as_deref() {
        Some("Deny") => Action::Deny,
        Some("Ask") => Action::Ask,
        _ => Action::Allow,
    };
    match (action == Action::Ask, spec.authorizer.is_some()) {
        (true, false) => findings.problem("spec.authorizer", "is missing; the action Ask needs it"),
        (false, true) => findings.problem(
            "spec.action",
            "must be Ask, because the policy has an `authorizer`",
        ),
        _ => {}
    }
    if action == Action::Ask && is_trial(object) {
        findings.warning("spec.authorizer", "is not asked while `istio.io/dry-run` is set");
    }
    if rules.is_empty() && action == Action::Deny {
        findings.warning(
            "spec.rules",
            "is empty, so the policy denies nothing; `[{}]` denies everything",
        );
    }
    if rules.is_empty() && action == Action::Ask {
        findings.warning(
            "spec.rules",
            "is empty, so the authorizer is never asked; `[{}]` asks about everything",
        );
    }
    let rules = rules.iter().enumerate();
    let rules = rules.map(|(at, value)| rule(value, action, &format!("spec.rules[{at}]"), findings));
    let rules: Vec<Rule> = rules.collect();
    if let Some(at) = rules.iter().position(Rule::accepts_addresses) {
        let path = format!("spec.rules[{at}].from");
        if object.is_for_edge() {
            findings.warning(
                &path,
                "has `proof: Address`, but no gateway names the clients of the edge; use `addresses`",
            );
        } else if spec.mtls.as_deref() == Some("EndToEnd") {
            findings.warning(&path, "has `proof: Address`, but `mtls: EndToEnd` refuses all callers without a sidecar; use `Strict`");
        }
    }
    Some(Policy {
        object: object.name.clone(),
        rules,
        covers: covered(&spec, object, findings),
        action,
        authorizer: None,
        reserved_headers: Vec::new(),
        is_trial: is_trial(object),
    })
}

/// The external authorizer that the object defines.
pub(crate) fn authorizer(object: &Object, findings: &mut Findings) -> Option<Authorizer> {
    let written = object.spec.get("authorizer")?;
    let text = |field: &str| written.get(field).and_then(Value::as_str);
    let server = Server::parse(text("address").unwrap_or_default(), &object.name.namespace);
    let server = server.map_err(|error| findings.problem("spec.authorizer.address", error));
    let timeout = text("timeout").and_then(|timeout| crate::duration::gateway_api(timeout).ok());
    let http = written.get("http").map(|http| http_check(http, findings));
    Some(Authorizer {
        http,
        server: server.ok()?,
        timeout: timeout
            .filter(|limit| !limit.is_zero())
            .unwrap_or(AUTHORIZER_TIMEOUT),
        allows_on_failure: text("failureMode") == Some("Allow"),
    })
}

fn http_check(written: &Value, findings: &mut Findings) -> HttpCheck {
    const PATH: &str = "spec.authorizer.http";
    let path = written["path"].as_str();
    if path.is_some_and(|path| !path.starts_with('/') || !path.bytes().all(|byte| byte.is_ascii_graphic())) {
        findings.problem(
            &format!("{PATH}.path"),
            "must begin with `/`, and be percent-encoded",
        );
    }
    let [backend_headers, response_headers] = ["backendHeaders", "responseHeaders"].map(|field| {
        let names = texts(written, field, PATH, findings).unwrap_or_default();
        let is_name = |name: &&str| {
            name.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        if !names.iter().all(is_name) {
            let text = "must have whole names of headers, with letters, digits, `-` and `_`";
            findings.problem(&format!("{PATH}.{field}"), text);
        }
        names.into_iter().map(str::to_ascii_lowercase).collect()
    });
    HttpCheck {
        path: path.map(Into::into),
        backend_headers,
        response_headers,
    }
}

/// The workloads that the object means.
pub(super) fn covers(object: &Object, findings: &mut Findings) -> Vec<Covers> {
    let spec = spec::<Spec>(object, findings).unwrap_or_default();
    covered(&spec, object, findings)
}

/// The workloads of a policy that names none. `istio-system` counts only for Istio's kinds, which are an option.
pub(super) fn everything(namespace: &Namespace) -> Covers {
    match namespace.as_str() == ROOT_NAMESPACE {
        true => Covers::Mesh,
        false => Covers::Namespace(namespace.clone()),
    }
}

fn covered(spec: &Spec, object: &Object, findings: &mut Findings) -> Vec<Covers> {
    let namespace = &object.name.namespace;
    let at_edge = edge_target::targets(object, findings);
    if object.is_for_edge() {
        return at_edge.into_iter().map(Covers::Edge).collect();
    }
    if spec.target_refs.is_empty() {
        return vec![everything(namespace)];
    }
    let targets = spec.target_refs.iter().enumerate();
    let targets = targets.filter_map(|(at, target)| match ServiceName::parse(&target.name) {
        Ok(name) => {
            let service = ServiceKey::new(namespace.clone(), name);
            Some(Covers::Service(service, target.section_name.clone()))
        }
        Err(error) => {
            findings.problem(
                &format!("spec.targetRefs[{at}].name"),
                format!("is invalid: {error}"),
            );
            None
        }
    });
    targets.collect()
}

/// A rule at `path`. All that it names must be true.
fn rule(value: &Value, action: Action, path: &str, findings: &mut Findings) -> Rule {
    let mut when = Vec::new();
    let mut add = |on: On| {
        when.push(Condition {
            on,
            is_inverted: false,
        })
    };
    let from = listed(value, "from", path, findings).iter().enumerate();
    let from: Vec<WorkloadMatch> = from
        .filter_map(|(at, value)| {
            let path = format!("{path}.from[{at}]");
            workload(value)
                .map_err(|error| findings.problem(&path, error))
                .ok()
        })
        .collect();
    if action == Action::Allow && from.iter().any(|one| one.foreign.is_some()) && value.get("ports").is_none()
    {
        let text =
            "is missing; a rule that allows a `spiffeId` names the ports at which the sidecar terminates TLS";
        findings.problem(&format!("{path}.ports"), text);
    }
    if !from.is_empty() {
        add(On::Workload(from));
    }
    let ports = listed(value, "ports", path, findings).iter();
    let ports: Vec<u16> = ports
        .filter_map(|port| {
            let port = port.as_u64().and_then(|port| u16::try_from(port).ok());
            if port.is_none_or(|port| port == 0) {
                findings.problem(&format!("{path}.ports"), "must have numbers from 1 to 65535");
            }
            port
        })
        .collect();
    if !ports.is_empty() {
        add(On::Port(ports));
    }
    let patterns = |texts: Vec<&str>| texts.into_iter().map(Pattern::new).collect();
    if let Some(methods) = texts(value, "methods", path, findings) {
        let capitals = methods.into_iter().map(str::to_ascii_uppercase);
        add(On::Method(capitals.map(|method| Pattern::new(&method)).collect()));
    }
    if let Some(paths) = texts(value, "paths", path, findings) {
        match self::paths(&paths) {
            Ok(paths) => add(On::Path(paths)),
            Err(error) => findings.problem(&format!("{path}.paths"), error),
        }
    }
    for field in ["headers", "claims"] {
        for (at, value) in listed(value, field, path, findings).iter().enumerate() {
            let path = format!("{path}.{field}[{at}]");
            let name = value.get("name").and_then(Value::as_str);
            let values = texts(value, "values", &path, findings);
            let (Some(name), Some(values)) = (name, values) else {
                findings.problem(&path, "needs `name` and `values`");
                continue;
            };
            let values = patterns(values);
            add(match field {
                "headers" => On::Header(name.to_ascii_lowercase().into(), values),
                _ => On::ClaimAsText(name.into(), values),
            });
        }
    }
    for (field, is_inverted) in [("addresses", false), ("notAddresses", true)] {
        match texts(value, field, path, findings).map(|all| all.into_iter().map(network).collect()) {
            Some(Ok(ranges)) => when.push(Condition {
                on: On::From(ranges),
                is_inverted,
            }),
            Some(Err(error)) => findings.problem(&format!("{path}.{field}"), error),
            None => {}
        }
    }
    Rule {
        when,
        ..Rule::default()
    }
}

fn workload(value: &Value) -> Result<WorkloadMatch, String> {
    let text = |field: &str| value.get(field).and_then(Value::as_str);
    let invalid = |field: &str, error: &dyn std::fmt::Display| format!("has an invalid `{field}`: {error}");
    let cluster = text("cluster").map(ClusterId::parse).transpose();
    let namespace = text("namespace").map(Namespace::parse).transpose();
    let found = WorkloadMatch {
        cluster: cluster.map_err(|error| invalid("cluster", &error))?,
        namespace: namespace.map_err(|error| invalid("namespace", &error))?,
        service_account: text("serviceAccount").map(Into::into),
        foreign: text("spiffeId")
            .map(foreign_ids)
            .transpose()
            .map_err(|error| invalid("spiffeId", &error))?,
        accepts_address: text("proof") == Some("Address"),
    };
    match found {
        WorkloadMatch { foreign: Some(_), accepts_address: true, .. } => {
            Err("has `proof: Address`, but only a certificate proves a `spiffeId`; remove `proof`".to_owned())
        }
        WorkloadMatch { foreign: Some(_), .. } if ["cluster", "namespace", "serviceAccount"].into_iter().any(|field| text(field).is_some()) => {
            Err("has a `spiffeId` of another trust domain beside a workload of the clusterset; give each its own entry".to_owned())
        }
        WorkloadMatch { cluster: None, namespace: None, service_account: None, accepts_address: true, .. } => {
            Err("has only `proof`; add the `cluster` or the `namespace` of the callers".to_owned())
        }
        WorkloadMatch {
            cluster: None,
            namespace: None,
            service_account: None,
            foreign: None,
            ..
        } => Err("is empty; leave `from` out if any caller is meant".to_owned()),
        WorkloadMatch {
            namespace: None,
            service_account: Some(_),
            ..
        } => Err("has a `serviceAccount` without its `namespace`".to_owned()),
        found => Ok(found),
    }
}

/// One id, or with `/*` at its end all ids below a path of one domain.
fn foreign_ids(text: &str) -> Result<Pattern, String> {
    let example = text
        .strip_suffix("/*")
        .map_or_else(|| text.to_owned(), |above| format!("{above}/any"));
    match example.parse::<ForeignId>() {
        Ok(_) => Ok(Pattern::new(text)),
        Err(_) => Err(format!(
            "'{text:.80}' is neither spiffe://DOMAIN/PATH nor its beginning with `/*`"
        )),
    }
}

/// An address or a range of them.
pub(super) fn network(value: &str) -> Result<IpNet, String> {
    let address = value.parse::<IpAddr>().map(IpNet::from);
    address
        .or_else(|_| value.parse())
        .map_err(|_| format!("'{value:.80}' is not an IP address or range, such as 10.1.0.0/16"))
}

/// Paths of a rule.
///
/// # Errors
/// What is wrong with the first wrong one.
pub(super) fn paths(texts: &[&str]) -> Result<Vec<PathPattern>, String> {
    let paths = texts.iter().map(|text| {
        if !text.starts_with(['/', '*']) {
            return Err(format!("'{text}' is not a path; it must begin with `/` or `*`"));
        }
        PathPattern::new(text).map_err(|error| format!("'{text}' {error}"))
    });
    paths.collect()
}
