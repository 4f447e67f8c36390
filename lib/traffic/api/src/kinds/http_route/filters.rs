//! The filters of an HTTPRoute.

use std::sync::Arc;

use tombolo_traffic::model::{Cors, Redirect, RedirectPort, Rewrite, Rule};
use tombolo_traffic::path::PathChange;
use tombolo_traffic::request::TextMatch;

use crate::finding::Findings;
use crate::kinds::gateway_api::{Changes, EXTENSION_REF, EXTERNAL_AUTH, MirrorFilter};
use crate::object::Object;
use crate::schema::{Shape, applied, declare_fields};

const FILTER_TYPES: &[&str] = &[
    "RequestHeaderModifier",
    "ResponseHeaderModifier",
    "RequestMirror",
    "RequestRedirect",
    "URLRewrite",
    "CORS",
];

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    pub(super) struct Filter {
        pub(super) kind as "type": String = Shape::Word(FILTER_TYPES),
        request_header_modifier: Option<Changes>,
        response_header_modifier: Option<Changes>,
        request_mirror: Option<MirrorFilter>,
        request_redirect: Option<RedirectFilter>,
        url_rewrite: Option<RewriteFilter>,
        cors: Option<CorsFilter>,
        + EXTENSION_REF,
        + EXTERNAL_AUTH,
    }

    #[derive(Default)]
    #[serde(default)]
    struct RedirectFilter {
        scheme: Option<String> = Shape::Word(&["http", "https"]),
        hostname: Option<String> = Shape::Name,
        path: Option<PathChangeSpec>,
        port: Option<u16>,
        status_code: Option<u16>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct RewriteFilter {
        hostname: Option<String> = Shape::Name,
        path: Option<PathChangeSpec>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct PathChangeSpec {
        + applied("type", Shape::Word(&["ReplaceFullPath", "ReplacePrefixMatch"])),
        replace_full_path: Option<String>,
        replace_prefix_match: Option<String>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct CorsFilter {
        allow_origins: Vec<String>,
        allow_credentials: bool,
        allow_methods: Vec<String>,
        allow_headers: Vec<String>,
        expose_headers: Vec<String>,
        max_age: Option<u64>,
    }
}

impl Filter {
    pub(super) fn apply(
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
            // A new scheme has its own default port. Otherwise the client stays at the port that it called.
            let port = match (spec.port, &spec.scheme) {
                (Some(port), _) => RedirectPort::Number(port),
                (None, Some(_)) => RedirectPort::OfScheme,
                (None, None) => RedirectPort::Called,
            };
            *redirect = Some(Redirect {
                scheme: spec.scheme.map(Into::into),
                host: spec.hostname.map(Into::into),
                port,
                path: spec.path.and_then(|change| change.parse(prefix, path, findings)),
                status,
            });
        }
        if let Some(spec) = self.cors {
            let texts = |texts: Vec<String>| texts.into_iter().map(Arc::from).collect();
            rule.cors = Some(Box::new(Cors {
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
                preflight_status: 204,
                answers_other_origins: true,
            }));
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
