//! `gateway.networking.k8s.io` GRPCRoute.

use std::sync::Arc;

use tombolo_traffic::callers::Callers;
use tombolo_traffic::model::{Action, Rule, Timeouts};
use tombolo_traffic::request::{PathMatch, RequestMatch, TextMatch};
use tombolo_traffic::routes::{Entry, Precedence};

use super::gateway_api::{
    BackendRef, Changes, DEFAULT_GATEWAYS, EXTENSION_REF, HOSTNAMES, HeaderCondition, MirrorFilter,
    ParentRef, SESSION_PERSISTENCE, header_matches, parents,
};
use super::{Routes, spec};
use crate::finding::Findings;
use crate::object::Object;
use crate::schema::{Field, Shape, applied, declare_fields};

/// The fields of `spec`.
pub(crate) const FIELDS: &[Field] = Spec::FIELDS;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    struct Spec {
        parent_refs: Vec<ParentRef>,
        + HOSTNAMES,
        + DEFAULT_GATEWAYS,
        rules: Vec<RuleSpec>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct RuleSpec {
        name: Option<String> = Shape::Name,
        matches: Vec<Condition>,
        filters: Vec<Filter>,
        backend_refs: Vec<BackendRef>,
        + SESSION_PERSISTENCE,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Condition {
        method: Option<MethodCondition>,
        headers: Vec<HeaderCondition>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct MethodCondition {
        kind as "type": Option<String> = Shape::Word(&["Exact", "RegularExpression"]),
        service: Option<String> = Shape::Name,
        method: Option<String> = Shape::Name,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Filter {
        + applied("type", Shape::Word(&["RequestHeaderModifier", "ResponseHeaderModifier", "RequestMirror"])),
        request_header_modifier: Option<Changes>,
        response_header_modifier: Option<Changes>,
        request_mirror: Option<MirrorFilter>,
        + EXTENSION_REF,
    }
}

pub(crate) fn routes(object: &Object, findings: &mut Findings) -> Option<Routes> {
    let spec: Spec = spec(object, findings)?;
    let parents = parents(spec.parent_refs, object, findings);
    let mut entries = Vec::new();
    for (at, spec) in spec.rules.into_iter().enumerate() {
        rule(object, at, spec, &mut entries, findings);
    }
    Some(Routes {
        intended: None,
        connections: Vec::new(),
        parents,
        callers: Callers::default(),
        entries,
    })
}

fn rule(object: &Object, at: usize, spec: RuleSpec, entries: &mut Vec<Entry>, findings: &mut Findings) {
    let path = format!("spec.rules[{at}]");
    let mut rule = Rule {
        object: object.name.clone(),
        place: spec
            .name
            .as_deref()
            .unwrap_or(path.trim_start_matches("spec."))
            .into(),
        action: Action::Forward(Vec::new()),
        request: Default::default(),
        rewrite: None,
        response: Default::default(),
        cors: None,
        mirrors: Vec::new(),
        fault: None,
        timeouts: Timeouts::default(),
        retry: None,
        required_policies: Vec::new(),
    };
    for (at, filter) in spec.filters.into_iter().enumerate() {
        let path = format!("{path}.filters[{at}]");
        if let Some(changes) = filter.request_header_modifier {
            changes.add_to(&mut rule.request, &path, findings);
        }
        if let Some(changes) = filter.response_header_modifier {
            changes.add_to(&mut rule.response, &path, findings);
        }
        if let Some(mirror) = filter.request_mirror {
            rule.mirrors.extend(mirror.mirror(object, &path, findings));
        }
    }
    let backends = spec.backend_refs.into_iter().enumerate();
    let mut backends: Vec<_> = backends
        .filter_map(|(at, backend)| backend.backend(object, &format!("{path}.backendRefs[{at}]"), findings))
        .collect();
    if backends.is_empty() {
        findings.warning(
            &path,
            "has no backendRefs, so its calls fail with the status UNAVAILABLE",
        );
    }
    backends.shrink_to_fit();
    rule.action = Action::Forward(backends);
    let rule = Arc::new(rule);
    let conditions = if spec.matches.is_empty() {
        vec![Default::default()]
    } else {
        let matches = spec.matches.into_iter().enumerate();
        matches
            .filter_map(|(at, condition)| condition.parse(&format!("{path}.matches[{at}]"), findings))
            .collect()
    };
    entries.extend(
        conditions
            .into_iter()
            .map(|(when, precedence)| Entry::ranked(when, precedence, &rule)),
    );
}

impl Condition {
    /// The longest service comes first, then the longest method, then the number of headers.
    fn parse(self, path: &str, findings: &mut Findings) -> Option<(RequestMatch, Precedence)> {
        let headers = header_matches(self.headers, path, findings);
        let lengths = self
            .method
            .as_ref()
            .map(|named| [&named.service, &named.method].map(|name| name.as_ref().map_or(0, String::len)));
        let [service, method] = lengths.unwrap_or_default();
        let precedence = [service, method, headers.len(), 0, 0];
        let called = self.method.map(MethodCondition::parse).transpose();
        let called = called
            .map_err(|error| findings.problem(&format!("{path}.method"), error))
            .ok()?;
        Some((
            RequestMatch {
                path: called,
                headers,
                ..RequestMatch::default()
            },
            precedence,
        ))
    }
}

impl MethodCondition {
    /// The path of a call is `/SERVICE/METHOD`.
    fn parse(self) -> Result<PathMatch, String> {
        let Self {
            kind,
            service,
            method,
        } = self;
        let is_pattern = kind.as_deref() == Some("RegularExpression");
        let text = match (service, method, is_pattern) {
            (None, None, _) => return Err("needs `service` or `method`".to_owned()),
            (Some(service), Some(method), false) => TextMatch::Exact(format!("/{service}/{method}").into()),
            (Some(service), None, false) => TextMatch::Prefix(format!("/{service}/").into()),
            (None, Some(method), false) => TextMatch::pattern(&format!("/[^/]+/{}", regex::escape(&method)))?,
            (service, method, true) => {
                let part = |text: Option<String>| text.unwrap_or_else(|| "[^/]+".to_owned());
                TextMatch::pattern(&format!("/(?:{})/(?:{})", part(service), part(method)))?
            }
        };
        Ok(PathMatch::Text(text))
    }
}
