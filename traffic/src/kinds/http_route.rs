//! `gateway.networking.k8s.io` HTTPRoute.

use std::sync::Arc;

use serde::Deserialize;

use super::gateway_api::{
    BACKEND_REFS, BackendRef, Changes, HEADER_CHANGES, HEADER_MATCHES, HOSTNAMES, HeaderCondition, MIRROR,
    MirrorFilter, PARENT_REFS, ParentRef, SESSION_PERSISTENCE, retry,
};
use super::{Entry, Routes, spec, text_match};
use crate::duration::gateway_api as duration;
use crate::finding::Findings;
use crate::model::{Action, Cors, PathChange, Redirect, Rewrite, Rule, TextMatch, Timeouts};
use crate::object::Object;
use crate::request::{PathMatch, RequestMatch};
use crate::schema::{Field, Shape, applied, refused};

const PATH_CHANGE: Field = applied(
    "path",
    Shape::One(&[
        applied("type", Shape::Word(&["ReplaceFullPath", "ReplacePrefixMatch"])),
        applied("replaceFullPath", Shape::Text),
        applied("replacePrefixMatch", Shape::Text),
    ]),
);

const METHODS: &[&str] = &[
    "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH",
];

/// The fields of `spec`.
pub(crate) const FIELDS: &[Field] = &[
    PARENT_REFS,
    HOSTNAMES,
    refused("useDefaultGateways", "Tombolo has no Gateways"),
    applied(
        "rules",
        Shape::Many(&[
            applied("name", Shape::Name),
            applied(
                "matches",
                Shape::Many(&[
                    applied(
                        "path",
                        Shape::One(&[
                            applied("type", Shape::Word(&["Exact", "PathPrefix", "RegularExpression"])),
                            applied("value", Shape::Text),
                        ]),
                    ),
                    HEADER_MATCHES,
                    applied(
                        "queryParams",
                        Shape::Many(&[
                            applied("type", Shape::Word(&["Exact", "RegularExpression"])),
                            applied("name", Shape::Name),
                            applied("value", Shape::Text),
                        ]),
                    ),
                    applied("method", Shape::Word(METHODS)),
                ]),
            )
            .not(&["match"]),
            applied(
                "filters",
                Shape::Many(&[
                    applied(
                        "type",
                        Shape::Word(&[
                            "RequestHeaderModifier",
                            "ResponseHeaderModifier",
                            "RequestMirror",
                            "RequestRedirect",
                            "URLRewrite",
                            "CORS",
                        ]),
                    ),
                    applied("requestHeaderModifier", HEADER_CHANGES),
                    applied("responseHeaderModifier", HEADER_CHANGES),
                    applied("requestMirror", MIRROR),
                    applied(
                        "requestRedirect",
                        Shape::One(&[
                            applied("scheme", Shape::Word(&["http", "https"])),
                            applied("hostname", Shape::Name),
                            PATH_CHANGE,
                            applied("port", Shape::Count),
                            applied("statusCode", Shape::Count),
                        ]),
                    ),
                    applied(
                        "urlRewrite",
                        Shape::One(&[applied("hostname", Shape::Name), PATH_CHANGE]),
                    ),
                    applied(
                        "cors",
                        Shape::One(&[
                            applied("allowOrigins", Shape::Texts),
                            applied("allowCredentials", Shape::Flag),
                            applied("allowMethods", Shape::Texts),
                            applied("allowHeaders", Shape::Texts),
                            applied("exposeHeaders", Shape::Texts),
                            applied("maxAge", Shape::Count),
                        ]),
                    ),
                    refused("extensionRef", "Tombolo has no extensions for filters"),
                    refused("externalAuth", "Tombolo does not ask external authorizers"),
                ]),
            ),
            BACKEND_REFS,
            applied(
                "timeouts",
                Shape::One(&[
                    applied("request", Shape::Duration),
                    applied("backendRequest", Shape::Duration),
                ]),
            )
            .not(&["timeout"]),
            applied(
                "retry",
                Shape::One(&[
                    applied("codes", Shape::Counts),
                    applied("attempts", Shape::Count),
                    applied("backoff", Shape::Duration),
                ]),
            )
            .not(&["retries"]),
            SESSION_PERSISTENCE,
        ]),
    ),
];

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    parent_refs: Vec<ParentRef>,
    rules: Vec<RuleSpec>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RuleSpec {
    name: Option<String>,
    matches: Vec<Condition>,
    filters: Vec<Filter>,
    backend_refs: Vec<BackendRef>,
    timeouts: TimeoutSpec,
    retry: Option<RetrySpec>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Condition {
    path: Option<PathCondition>,
    headers: Vec<HeaderCondition>,
    query_params: Vec<HeaderCondition>,
    method: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PathCondition {
    #[serde(rename = "type")]
    kind: Option<String>,
    value: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Filter {
    #[serde(rename = "type")]
    kind: String,
    request_header_modifier: Option<Changes>,
    response_header_modifier: Option<Changes>,
    request_mirror: Option<MirrorFilter>,
    request_redirect: Option<RedirectFilter>,
    url_rewrite: Option<RewriteFilter>,
    cors: Option<CorsFilter>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RedirectFilter {
    scheme: Option<String>,
    hostname: Option<String>,
    path: Option<PathChangeSpec>,
    port: Option<u16>,
    status_code: Option<u16>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RewriteFilter {
    hostname: Option<String>,
    path: Option<PathChangeSpec>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PathChangeSpec {
    replace_full_path: Option<String>,
    replace_prefix_match: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct CorsFilter {
    allow_origins: Vec<String>,
    allow_credentials: bool,
    allow_methods: Vec<String>,
    allow_headers: Vec<String>,
    expose_headers: Vec<String>,
    max_age: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct TimeoutSpec {
    request: Option<String>,
    backend_request: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RetrySpec {
    codes: Vec<u16>,
    attempts: Option<u32>,
    backoff: Option<String>,
}

pub(crate) fn routes(object: &Object, findings: &mut Findings) -> Option<Routes> {
    let spec: Spec = spec(object, findings)?;
    if spec.parent_refs.is_empty() {
        findings.problem(
            "spec.parentRefs",
            "is empty; name the Service whose calls the route concerns",
        );
    }
    let parents = spec.parent_refs.into_iter().enumerate();
    let parents =
        parents.filter_map(|(at, parent)| parent.parent(object, &format!("spec.parentRefs[{at}]"), findings));
    let parents = parents.collect();
    let mut entries = Vec::new();
    for (at, spec) in spec.rules.into_iter().enumerate() {
        rule(object, at, spec, &mut entries, findings);
    }
    Some(Routes { parents, entries })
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
                .filter_map(|(at, condition)| condition.parse(&format!("{path}.matches[{at}]"), findings))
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
    };
    if let Some(wanted) = spec.retry {
        let backoff = wanted.backoff.as_deref().and_then(|text| duration(text).ok());
        if let Some(code) = wanted.codes.iter().find(|code| !(400..=599).contains(*code)) {
            let text = format!("contains {code}; use codes from 400 to 599");
            findings.problem(&format!("{path}.retry.codes"), text);
        }
        rule.retry = Some(retry(wanted.codes, wanted.attempts.unwrap_or(1), backoff));
    }
    let mut redirect = None;
    for (at, filter) in spec.filters.into_iter().enumerate() {
        let path = format!("{path}.filters[{at}]");
        filter.apply(
            object,
            prefix.as_deref(),
            &mut rule,
            &mut redirect,
            &path,
            findings,
        );
    }
    let backends: Vec<_> = spec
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
            Action::Forward(backends)
        }
    };
    let rule = Arc::new(rule);
    entries.extend(conditions.into_iter().map(|when| Entry {
        when,
        rule: Arc::clone(&rule),
    }));
}

fn timeouts(spec: &TimeoutSpec, path: &str, findings: &mut Findings) -> Timeouts {
    let parse = |text: &Option<String>| text.as_deref().and_then(|text| duration(text).ok());
    let (request, each_try) = (parse(&spec.request), parse(&spec.backend_request));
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
                None | Some("PathPrefix") => Some(path.value.clone().unwrap_or_else(|| "/".to_owned())),
                _ => None,
            },
        }
    }

    fn parse(self, path: &str, findings: &mut Findings) -> Option<RequestMatch> {
        let mut when = RequestMatch::default();
        if let Some(PathCondition { kind, value }) = self.path {
            let value = value.unwrap_or_else(|| "/".to_owned());
            let place = format!("{path}.path.value");
            let is_pattern = kind.as_deref() == Some("RegularExpression");
            if !is_pattern && !value.starts_with('/') {
                findings.problem(&place, format!("must begin with '/'; write '/{value}'"));
            }
            when.path = match kind.as_deref() {
                Some("Exact") => Some(PathMatch::Text(TextMatch::Exact(value.into()))),
                Some("RegularExpression") => match TextMatch::pattern(&value) {
                    Ok(pattern) => Some(PathMatch::Text(pattern)),
                    Err(error) => {
                        findings.problem(&place, error);
                        return None;
                    }
                },
                _ if value == "/" => None,
                _ => Some(PathMatch::Elements(value.into())),
            };
        }
        when.method = self.method.map(|method| TextMatch::Exact(method.into()));
        for (at, header) in self.headers.into_iter().enumerate() {
            let condition = header.condition(&format!("{path}.headers[{at}]"), findings)?;
            // Of a header that is named twice, only the first condition counts.
            if !when.headers.iter().any(|known| known.name == condition.name) {
                when.headers.push(condition);
            }
        }
        for (at, parameter) in self.query_params.into_iter().enumerate() {
            let value = text_match(parameter.kind.as_deref(), &parameter.value);
            let place = format!("{path}.queryParams[{at}]");
            let value = value.map_err(|error| findings.problem(&place, error)).ok()?;
            if !when.query.iter().any(|(name, _)| **name == *parameter.name) {
                when.query.push((parameter.name.into(), value));
            }
        }
        Some(when)
    }
}

impl Filter {
    fn apply(
        self,
        object: &Object,
        prefix: Option<&str>,
        rule: &mut Rule,
        redirect: &mut Option<Redirect>,
        path: &str,
        findings: &mut Findings,
    ) {
        let content = match self.kind.as_str() {
            "RequestHeaderModifier" => self.request_header_modifier.is_some(),
            "ResponseHeaderModifier" => self.response_header_modifier.is_some(),
            "RequestMirror" => self.request_mirror.is_some(),
            "RequestRedirect" => self.request_redirect.is_some(),
            "URLRewrite" => self.url_rewrite.is_some(),
            "CORS" => self.cors.is_some(),
            _ => false,
        };
        if !content {
            let text = format!("has the type '{}', but not its content", self.kind);
            return findings.problem(path, text);
        }
        if let Some(changes) = self.request_header_modifier {
            changes.add_to(&mut rule.request, path, findings);
        }
        if let Some(changes) = self.response_header_modifier {
            changes.add_to(&mut rule.response, path, findings);
        }
        if let Some(mirror) = self.request_mirror {
            rule.mirrors.extend(mirror.mirror(object, path, findings));
        }
        if let Some(spec) = self.url_rewrite {
            rule.rewrite = Some(Rewrite {
                path: spec.path.and_then(|change| change.parse(prefix, path, findings)),
                authority: spec.hostname.map(Into::into),
            });
        }
        if let Some(spec) = self.request_redirect {
            let status = spec.status_code.unwrap_or(302);
            if !matches!(status, 301 | 302 | 303 | 307 | 308) {
                findings.problem(
                    path,
                    format!("redirects with {status}; use 301, 302, 303, 307 or 308"),
                );
            }
            *redirect = Some(Redirect {
                scheme: spec.scheme.map(Into::into),
                host: spec.hostname.map(Into::into),
                port: spec.port,
                path: spec.path.and_then(|change| change.parse(prefix, path, findings)),
                status,
            });
        }
        if let Some(spec) = self.cors {
            let texts = |texts: Vec<String>| texts.into_iter().map(Arc::from).collect();
            rule.cors = Some(Cors {
                origins: spec
                    .allow_origins
                    .iter()
                    .map(|origin| origin_match(origin))
                    .collect(),
                credentials: spec.allow_credentials,
                methods: texts(spec.allow_methods),
                headers: texts(spec.allow_headers),
                exposed: texts(spec.expose_headers),
                max_age_seconds: Some(spec.max_age.unwrap_or(5)),
            });
        }
    }
}

/// `https://*.example.com` matches all hosts below example.com.
fn origin_match(origin: &str) -> TextMatch {
    if origin == "*" {
        return TextMatch::Present;
    }
    if !origin.contains('*') {
        return TextMatch::ExactIgnoringCase(origin.into());
    }
    let parts: Vec<String> = origin.split('*').map(regex::escape).collect();
    TextMatch::pattern(&format!("(?i:{})", parts.join(".+")))
        .unwrap_or_else(|_| TextMatch::Exact(origin.into()))
}

impl PathChangeSpec {
    fn parse(self, prefix: Option<&str>, path: &str, findings: &mut Findings) -> Option<PathChange> {
        match (self.replace_full_path, self.replace_prefix_match, prefix) {
            (Some(full), None, _) => Some(PathChange::Full(full.into())),
            (None, Some(to), Some(from)) => Some(PathChange::Prefix {
                from: from.into(),
                to: to.into(),
            }),
            (None, Some(_), None) => {
                findings.problem(
                    path,
                    "replaces a prefix, so the rule needs exactly one match, of type PathPrefix",
                );
                None
            }
            _ => {
                findings.problem(path, "needs either replaceFullPath or replacePrefixMatch");
                None
            }
        }
    }
}
