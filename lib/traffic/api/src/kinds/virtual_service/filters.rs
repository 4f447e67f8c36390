//! What a VirtualService does with requests besides sending them to a service.

use std::sync::Arc;

use tombolo_traffic::model::{Abort, Cors, DirectResponse, Fault, Redirect, RedirectPort, Rewrite, Share};
use tombolo_traffic::path::{PathChange, Substitution};
use tombolo_traffic::re2;
use tombolo_traffic::redirect::default_port;
use tombolo_traffic::request::TextMatch;

use super::conditions::StringMatch;
use super::retry;
use crate::duration::protobuf as duration;
use crate::finding::Findings;
use crate::kinds::is_status;
use crate::schema::{Shape, declare_fields, ignored, refused};

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    pub(super) struct RedirectSpec {
        uri: String,
        authority: Option<String> = Shape::Name,
        port: Option<u16>,
        derive_port: Option<String> = Shape::Word(&["FROM_PROTOCOL_DEFAULT", "FROM_REQUEST_PORT"]),
        prefix_rewrite: Option<String> = Shape::Name => or("prefix_rewrite"),
        scheme: Option<String> = Shape::Word(&["http", "https"]),
        redirect_code: u16,
    }

    #[derive(Default)]
    #[serde(default)]
    pub(super) struct DirectSpec {
        status: u16,
        body: BodySpec,
    }

    #[derive(Default)]
    #[serde(default)]
    struct BodySpec {
        string: String,
        + refused("bytes", "use `string`").replaced_by(&["string"]),
    }

    #[derive(Default)]
    #[serde(default)]
    pub(super) struct RewriteSpec {
        uri: String,
        authority: Option<String> = Shape::Name,
        uri_regex_rewrite: Option<RegexRewrite>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct RegexRewrite {
        pattern as "match": String = Shape::Name,
        rewrite: String,
    }

    #[derive(Default)]
    #[serde(default)]
    pub(super) struct FaultSpec {
        delay: Option<DelaySpec>,
        abort: Option<AbortSpec>,
    }

    #[derive(Default)]
    #[serde(default)]
    pub(super) struct DelaySpec {
        fixed_delay: String = Shape::Seconds,
        percentage: Option<Percentage>,
        percent: Option<u32>,
        + refused("exponentialDelay", "use `fixedDelay`").replaced_by(&["fixedDelay"]),
    }

    #[derive(Default)]
    #[serde(default)]
    pub(super) struct AbortSpec {
        http_status: Option<u16>,
        grpc_status: Option<String> = Shape::Name,
        + refused("http2Error", "use `httpStatus` or `grpcStatus`")
            .replaced_by(&["httpStatus", "grpcStatus"]),
        percentage: Option<Percentage>,
    }

    #[derive(Default, Clone, Copy)]
    #[serde(default)]
    pub(super) struct Percentage {
        pub(super) value: f64,
    }

    #[derive(Default)]
    #[serde(default)]
    pub(super) struct CorsSpec {
        allow_origin: Vec<String>,
        allow_origins: Vec<StringMatch>,
        allow_methods: Vec<String>,
        allow_headers: Vec<String>,
        expose_headers: Vec<String>,
        max_age: Option<String> = Shape::Seconds,
        allow_credentials: bool,
        + ignored("unmatchedPreflights", "preflight requests that match nothing are forwarded"),
    }
}

impl RedirectSpec {
    /// The redirect for requests of a condition that matches `prefix`.
    pub(super) fn parse(&self, prefix: Option<&str>, path: &str, findings: &mut Findings) -> Redirect {
        let path = format!("{path}.redirect");
        let status = if self.redirect_code == 0 {
            301
        } else {
            self.redirect_code
        };
        if !matches!(status, 301 | 302 | 303 | 307 | 308) {
            findings.problem(
                &format!("{path}.redirectCode"),
                format!("is {status}; use 301, 302, 303, 307 or 308"),
            );
        }
        let change = match (self.uri.as_str(), &self.prefix_rewrite) {
            ("", None) => None,
            ("", Some(to)) => Some(replacing(prefix, to)),
            (uri, None) => Some(PathChange::Full(uri.into())),
            (_, Some(_)) => {
                findings.problem(&path, "has `uri` and `prefixRewrite`; use one of them");
                None
            }
        };
        let default = default_port(self.scheme.as_deref().unwrap_or("http"));
        // Istio treats the default port of the scheme like none.
        let port = match (
            self.port.filter(|port| ![0, default].contains(port)),
            self.derive_port.as_deref(),
        ) {
            (Some(port), _) => RedirectPort::Number(port),
            (None, Some("FROM_REQUEST_PORT")) => RedirectPort::Called,
            (None, _) => RedirectPort::OfHost,
        };
        if change.is_none()
            && self.authority.is_none()
            && self.scheme.is_none()
            && port == RedirectPort::OfHost
        {
            findings.warning(&path, "sends the client to the address that it called");
        }
        Redirect {
            scheme: self.scheme.as_deref().map(Into::into),
            host: self.authority.as_deref().map(Into::into),
            port,
            path: change,
            status,
        }
    }
}

impl DirectSpec {
    pub(super) fn parse(&self, path: &str, findings: &mut Findings) -> DirectResponse {
        if !is_status(self.status) {
            findings.problem(
                &format!("{path}.directResponse.status"),
                "must be from 200 to 599",
            );
        }
        DirectResponse {
            status: self.status,
            body: self.body.string.as_str().into(),
        }
    }
}

impl RewriteSpec {
    pub(super) fn has_authority(&self) -> bool {
        self.authority.is_some()
    }

    /// The rewrite for requests of a condition that matches `prefix`.
    pub(super) fn parse(&self, prefix: Option<&str>, path: &str, findings: &mut Findings) -> Rewrite {
        let path = format!("{path}.rewrite");
        let change = match (self.uri.as_str(), &self.uri_regex_rewrite) {
            ("", None) => None,
            ("", Some(spec)) => spec.parse(&format!("{path}.uriRegexRewrite"), findings),
            (to, None) => Some(replacing(prefix, to)),
            (_, Some(_)) => {
                findings.problem(&path, "has `uri` and `uriRegexRewrite`; use one of them");
                None
            }
        };
        if self.uri.is_empty() && self.uri_regex_rewrite.is_none() && self.authority.is_none() {
            findings.warning(&path, "names neither a new path nor a new authority");
        }
        Rewrite {
            path: change,
            authority: self.authority.as_deref().map(Into::into),
        }
    }
}

impl RegexRewrite {
    fn parse(&self, path: &str, findings: &mut Findings) -> Option<PathChange> {
        let pattern = match self.pattern.is_empty() {
            true => Err("must not be empty".to_owned()),
            false => re2::search(&self.pattern),
        };
        let pattern = pattern
            .map_err(|error| findings.problem(&format!("{path}.match"), error))
            .ok()?;
        let change = Substitution::new(pattern, &self.rewrite).map(PathChange::Substitution);
        change
            .map_err(|error| findings.problem(&format!("{path}.rewrite"), error))
            .ok()
    }
}

/// Replaces what a condition matched: `prefix`, or else the whole path.
fn replacing(prefix: Option<&str>, to: &str) -> PathChange {
    match prefix {
        Some(prefix) => PathChange::Beginning {
            length: prefix.len(),
            to: to.into(),
        },
        None => PathChange::Full(to.into()),
    }
}

impl FaultSpec {
    pub(super) fn parse(&self, path: &str, findings: &mut Findings) -> Fault {
        let path = format!("{path}.fault");
        Fault {
            delay: self.delay.as_ref().and_then(|delay| delay.parse(&path, findings)),
            abort: self.abort.as_ref().and_then(|abort| abort.parse(&path, findings)),
        }
    }
}

impl DelaySpec {
    fn parse(&self, path: &str, findings: &mut Findings) -> Option<(std::time::Duration, Share)> {
        let percent = self.percent.map(|percent| Percentage {
            value: percent.into(),
        });
        let share = share(self.percentage.or(percent), &format!("{path}.delay"), findings)?;
        Some((duration(&self.fixed_delay).ok()?, share))
    }
}

impl AbortSpec {
    fn parse(&self, path: &str, findings: &mut Findings) -> Option<(Abort, Share)> {
        let path = format!("{path}.abort");
        let share = share(self.percentage, &path, findings)?;
        let status = match (self.http_status, self.grpc_status.as_deref()) {
            (Some(status), None) if is_status(status) => Ok(Abort::Http(status)),
            (None, Some(status)) => retry::grpc_code(status).map(Abort::Grpc).ok_or_else(|| {
                format!("has the grpcStatus '{status}', which does not exist; use, for example, UNAVAILABLE")
            }),
            _ => Err("needs either `httpStatus` from 200 to 599 or `grpcStatus`".to_owned()),
        };
        let status = status.map_err(|error| findings.problem(&path, error)).ok()?;
        Some((status, share))
    }
}

/// The share of the requests that a fault affects. Istio affects none if it is not set.
fn share(percentage: Option<Percentage>, path: &str, findings: &mut Findings) -> Option<Share> {
    let path = format!("{path}.percentage");
    let Some(Percentage { value }) = percentage else {
        findings.warning(&path, "is not set, so no request is affected; add `value`");
        return None;
    };
    Share::of_percent(value)
        .map_err(|error| findings.problem(&path, error))
        .ok()
}

impl CorsSpec {
    pub(super) fn parse(&self, path: &str, findings: &mut Findings) -> Cors {
        let texts = |texts: &[String]| texts.iter().map(|text| Arc::from(text.as_str())).collect();
        if !self.allow_origin.is_empty() && !self.allow_origins.is_empty() {
            findings.warning(
                &format!("{path}.corsPolicy.allowOrigin"),
                "has no effect beside `allowOrigins`",
            );
        }
        let old = self.allow_origin.iter().filter(|_| self.allow_origins.is_empty());
        let old = old.map(|origin| match origin.as_str() {
            "*" => Ok(TextMatch::Present),
            origin => Ok(TextMatch::Exact(origin.into())),
        });
        let new = self.allow_origins.iter().map(|origin| match &origin.exact {
            Some(any) if any == "*" => Ok(TextMatch::Present),
            _ => origin.parse(false),
        });
        let mut origins = Vec::new();
        for origin in old.chain(new) {
            match origin {
                Ok(origin) => origins.push(origin),
                Err(error) => findings.problem(&format!("{path}.corsPolicy.allowOrigins"), error),
            }
        }
        let max_age = self.max_age.as_deref().and_then(|text| duration(text).ok());
        if max_age.is_some_and(|age| age.subsec_nanos() > 0) {
            findings.warning(
                &format!("{path}.corsPolicy.maxAge"),
                "is rounded down to whole seconds",
            );
        }
        Cors {
            origins,
            credentials: self.allow_credentials,
            methods: texts(&self.allow_methods),
            headers: texts(&self.allow_headers),
            exposed: texts(&self.expose_headers),
            max_age_seconds: max_age.map(|age| age.as_secs()),
            preflight_status: 200,
            answers_other_origins: false,
        }
    }
}
