//! `gateway.networking.k8s.io` HTTPRoute.

mod filters;

use std::collections::BTreeSet;
use std::sync::Arc;

use tombolo_traffic::callers::Callers;
use tombolo_traffic::model::{Action, Rule, Timeouts};
use tombolo_traffic::path::normalized;
use tombolo_traffic::request::{PathMatch, QueryMatch, RequestMatch, TextMatch};
use tombolo_traffic::routes::{Entry, Precedence};

use self::filters::Filter;
use super::gateway_api::{
    BackendRef, DEFAULT_GATEWAYS, HOSTNAMES, HeaderCondition, ParentRef, SESSION_PERSISTENCE, header_matches,
    parents, retry,
};
use super::{Routes, spec, text_match};
use crate::duration::gateway_api as duration;
use crate::finding::Findings;
use crate::object::Object;
use crate::schema::{Field, Shape, declare_fields};

const METHODS: &[&str] = &[
    "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH",
];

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
        matches: Vec<Condition> => not(&["match"]),
        filters: Vec<Filter>,
        backend_refs: Vec<BackendRef>,
        timeouts: TimeoutSpec => not(&["timeout"]),
        retry: Option<RetrySpec> => not(&["retries"]),
        + SESSION_PERSISTENCE,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Condition {
        path: Option<PathCondition>,
        headers: Vec<HeaderCondition>,
        query_params: Vec<HeaderCondition>,
        method: Option<String> = Shape::Word(METHODS),
    }

    #[derive(Default)]
    #[serde(default)]
    struct PathCondition {
        kind as "type": Option<String> = Shape::Word(&["Exact", "PathPrefix", "RegularExpression"]),
        value: Option<String>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct TimeoutSpec {
        request: Option<String> = Shape::Duration,
        backend_request: Option<String> = Shape::Duration,
    }

    #[derive(Default)]
    #[serde(default)]
    struct RetrySpec {
        codes: Vec<u16>,
        attempts: Option<u32>,
        backoff: Option<String> = Shape::Duration,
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

fn rule(object: &Object, at: usize, mut spec: RuleSpec, entries: &mut Vec<Entry>, findings: &mut Findings) {
    let path = format!("spec.rules[{at}]");
    let prefix = match spec.matches.as_slice() {
        [] => Some("/".to_owned()),
        [only] => only.prefix(),
        _ => None,
    };
    let conditions: Vec<RequestMatch> = match std::mem::take(&mut spec.matches) {
        matches if matches.is_empty() => vec![RequestMatch::default()],
        matches => {
            let matches = matches.into_iter().enumerate();
            matches
                .map(|(at, condition)| condition.parse(&format!("{path}.matches[{at}]"), findings))
                .collect()
        }
    };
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
        timeouts: timeouts(&spec.timeouts, &path, findings),
        retry: None,
        required_policies: Vec::new(),
    };
    if let Some(wanted) = spec.retry {
        let backoff = wanted.backoff.as_deref().and_then(|text| duration(text).ok());
        if let Some(code) = wanted.codes.iter().find(|code| !(400..=599).contains(*code)) {
            let text = format!("contains {code}; use codes from 400 to 599");
            findings.problem(&format!("{path}.retry.codes"), text);
        }
        rule.retry = Some(retry(wanted.codes, wanted.attempts.unwrap_or(1), backoff).into());
    }
    let mut redirect = None;
    let mut kinds = BTreeSet::new();
    for (at, filter) in spec.filters.into_iter().enumerate() {
        let path = format!("{path}.filters[{at}]");
        if !kinds.insert(filter.kind.clone()) && filter.kind != "RequestMirror" {
            findings.warning(
                &path,
                format!("repeats the type {}, which Gateway API allows once", filter.kind),
            );
        }
        filter.apply(
            object,
            prefix.as_deref(),
            &mut rule,
            &mut redirect,
            &path,
            findings,
        );
    }
    let mut backends: Vec<_> = spec
        .backend_refs
        .into_iter()
        .enumerate()
        .filter_map(|(at, backend)| backend.backend(object, &format!("{path}.backendRefs[{at}]"), findings))
        .collect();
    rule.action = match redirect {
        Some(_) if !backends.is_empty() || rule.rewrite.is_some() => {
            findings.problem(
                &path,
                "has a RequestRedirect together with backendRefs or a URLRewrite; use one of them",
            );
            return;
        }
        Some(redirect) => Action::Redirect(redirect),
        None => {
            if backends.is_empty() {
                findings.warning(&path, "has no backendRefs, so its requests are answered with 500");
            }
            backends.shrink_to_fit();
            Action::Forward(backends)
        }
    };
    let rule = Arc::new(rule);
    entries.extend(conditions.into_iter().map(|when| {
        let precedence = precedence(&when);
        Entry::ranked(when, precedence, &rule)
    }));
}

/// Exact path, pattern, longest prefix, method, number of headers, number of query parameters. Gateway API leaves the place of patterns
/// open.
fn precedence(when: &RequestMatch) -> Precedence {
    let (kind, length) = match &when.path {
        None => (0, 0),
        Some(PathMatch::Elements(prefix)) => (1, prefix.trim_end_matches('/').len()),
        Some(PathMatch::Text(TextMatch::Pattern(pattern))) => (2, pattern.length),
        Some(PathMatch::Text(_)) => (3, 0),
    };
    [
        kind,
        length,
        when.method.is_some().into(),
        when.headers.len(),
        when.query.len(),
    ]
}

fn timeouts(spec: &TimeoutSpec, path: &str, findings: &mut Findings) -> Timeouts {
    let parse = |text: &Option<String>| text.as_deref().and_then(|text| duration(text).ok());
    let request = parse(&spec.request);
    let each_try = parse(&spec.backend_request);
    if let (Some(request), Some(each_try)) = (request, each_try)
        && !request.is_zero()
        && each_try > request
    {
        let text = "is longer than `request`, which includes all tries";
        findings.problem(&format!("{path}.timeouts.backendRequest"), text);
    }
    Timeouts {
        request,
        each_try,
        each_try_covers_body: each_try.is_some(),
        ..Timeouts::default()
    }
}

impl Condition {
    /// The path prefix that `ReplacePrefixMatch` replaces.
    fn prefix(&self) -> Option<String> {
        match &self.path {
            None => Some("/".to_owned()),
            Some(path) => match path.kind.as_deref() {
                None | Some("PathPrefix") => {
                    Some(normalized(path.value.as_deref().unwrap_or("/")).into_owned())
                }
                _ => None,
            },
        }
    }

    fn parse(self, path: &str, findings: &mut Findings) -> RequestMatch {
        let mut when = RequestMatch::default();
        if let Some(PathCondition { kind, value }) = self.path {
            let value = value.unwrap_or_else(|| "/".to_owned());
            let place = format!("{path}.path.value");
            let is_pattern = kind.as_deref() == Some("RegularExpression");
            if !is_pattern && !value.starts_with('/') {
                findings.problem(&place, format!("must begin with '/'; write '/{value}'"));
            }
            let is_encoded =
                |byte: u8| byte.is_ascii_alphanumeric() || b"-/._~!$&'()*+,;=:@%".contains(&byte);
            if !is_pattern && !value.bytes().all(is_encoded) {
                findings.warning(&place, "has characters that clients usually percent-encode");
            }
            when.path = match kind.as_deref() {
                Some("Exact") => Some(PathMatch::Text(TextMatch::Exact(normalized(&value).into()))),
                Some("RegularExpression") => match TextMatch::pattern(&value) {
                    Ok(pattern) => Some(PathMatch::Text(pattern)),
                    Err(error) => {
                        findings.problem(&place, error);
                        None
                    }
                },
                _ if value == "/" => None,
                _ => Some(PathMatch::Elements(normalized(&value).into())),
            };
        }
        when.method = self.method.map(|method| TextMatch::Exact(method.into()));
        when.headers = header_matches(self.headers, path, findings);
        for (at, parameter) in self.query_params.into_iter().enumerate() {
            match text_match(parameter.kind.as_deref(), &parameter.value) {
                Err(error) => findings.problem(&format!("{path}.queryParams[{at}]"), error),
                Ok(_) if when.query.iter().any(|known| *known.name == parameter.name) => {}
                Ok(value) => when.query.push(QueryMatch {
                    name: parameter.name.into(),
                    value,
                    is_decoded: true,
                }),
            }
        }
        when
    }
}
