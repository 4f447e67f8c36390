//! The conditions of a VirtualService.

use std::collections::BTreeMap;
use std::sync::Arc;

use tombolo_clusterset::Namespace;
use tombolo_traffic::callers::Callers;
use tombolo_traffic::model::Rule;
use tombolo_traffic::request::{ClaimMatch, HeaderMatch, PathMatch, QueryMatch, RequestMatch, TextMatch};
use tombolo_traffic::routes::Entry;

use super::MESH;
use crate::finding::Findings;
use crate::schema::{Shape, declare_fields, ignored};

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    pub(super) struct Condition {
        + ignored("name", "it is only a name"),
        uri: Option<StringMatch>,
        scheme: Option<StringMatch>,
        method: Option<StringMatch>,
        authority: Option<StringMatch>,
        headers: BTreeMap<String, StringMatch>,
        without_headers: BTreeMap<String, StringMatch>,
        query_params: BTreeMap<String, StringMatch>,
        port: u16,
        ignore_uri_case: bool,
        gateways: Vec<String>,
        source_namespace: Option<String> = Shape::Name,
        source_labels: BTreeMap<String, String>,
        + ignored("statPrefix", "metrics have the name of the service"),
    }

    #[derive(Default)]
    #[serde(default)]
    pub(super) struct StringMatch {
        pub(super) exact: Option<String>,
        prefix: Option<String>,
        regex: Option<String>,
    }
}

impl Condition {
    /// The beginning of the path that the condition matches. None if it matches the whole path.
    pub(super) fn prefix(&self) -> Option<&str> {
        match &self.uri {
            None
            | Some(StringMatch {
                exact: None,
                prefix: None,
                regex: None,
            }) => Some("/"),
            Some(uri) => uri.prefix.as_deref(),
        }
    }

    /// None if the condition is only for gateways. A part with a problem is left out, because the object does not apply then.
    pub(super) fn entry(&self, rule: Arc<Rule>, path: &str, findings: &mut Findings) -> Option<Entry> {
        if !self.gateways.is_empty() && !self.gateways.iter().any(|gateway| gateway == MESH) {
            findings.warning(
                path,
                "has no effect on sidecars, because `gateways` does not contain `mesh`",
            );
            return None;
        }
        let when = self.request(path, findings);
        let callers = self.callers(path, findings);
        Some(Entry {
            when,
            rule,
            callers,
            port: (self.port != 0).then_some(self.port),
            precedence: Default::default(),
        })
    }

    fn request(&self, path: &str, findings: &mut Findings) -> RequestMatch {
        let mut text = |name: &str, value: Option<&StringMatch>| {
            let value = value?;
            // Istio accepts it only for the path.
            if name != "uri" && value.prefix.as_deref() == Some("") {
                findings.warning(
                    &format!("{path}.{name}.prefix"),
                    "is empty, so every value matches",
                );
            }
            if !name.starts_with("withoutHeaders") && value.regex.as_deref() == Some("*") {
                findings.warning(
                    &format!("{path}.{name}.regex"),
                    "is `*`, which matches every value",
                );
            }
            let parsed = value.parse(name == "uri" && self.ignore_uri_case);
            parsed
                .map_err(|error| findings.problem(&format!("{path}.{name}"), error))
                .ok()
        };
        let mut when = RequestMatch {
            path: text("uri", self.uri.as_ref()).map(PathMatch::Text),
            method: text("method", self.method.as_ref()),
            scheme: text("scheme", self.scheme.as_ref()),
            authority: text("authority", self.authority.as_ref()),
            ..RequestMatch::default()
        };
        for (field, named, inverted) in [
            ("headers", &self.headers, false),
            ("withoutHeaders", &self.without_headers, true),
        ] {
            for (name, value) in named {
                let Some(value) = text(&format!("{field}.{name}"), Some(value)) else {
                    continue;
                };

                match claim_names(name) {
                    Some(names) => when.claims.push(ClaimMatch {
                        names,
                        value,
                        inverted,
                    }),
                    None => when.headers.push(HeaderMatch {
                        name: name.to_ascii_lowercase().into(),
                        value,
                        inverted,
                        is_each_line: true,
                    }),
                }
            }
        }
        when.query
            .extend(self.query_params.iter().filter_map(|(name, value)| {
                let value = text(&format!("queryParams.{name}"), Some(value))?;
                Some(QueryMatch {
                    name: name.as_str().into(),
                    value,
                    is_decoded: false,
                })
            }));

        if !when.claims.is_empty() {
            findings.warning(
                path,
                "compares a claim, which only the edge does; for sidecars, no request has it",
            );
        }
        when
    }

    fn callers(&self, path: &str, findings: &mut Findings) -> Callers {
        let namespace = self.source_namespace.as_deref().and_then(|text| {
            let parsed = Namespace::parse(text);
            parsed
                .map_err(|error| findings.problem(&format!("{path}.sourceNamespace"), error.to_string()))
                .ok()
        });
        let callers = Callers {
            namespaces: namespace.map(|namespace| [namespace].into()),
            labels: self.source_labels.clone(),
        };
        if self.gateways.is_empty() || callers == Callers::default() {
            return callers;
        }
        findings.warning(
            path,
            "concerns all callers: with `gateways`, Istio ignores `sourceNamespace` and `sourceLabels`",
        );
        Callers::default()
    }
}

/// The names in `@request.auth.claims.a.b` or `@request.auth.claims[a][b]`. None for the name of a header.
fn claim_names(name: &str) -> Option<Vec<Box<str>>> {
    const PREFIX: &str = "@request.auth.claims";
    let (_, rest) = name
        .split_at_checked(PREFIX.len())
        .filter(|(prefix, _)| prefix.eq_ignore_ascii_case(PREFIX))?;

    Some(match rest.strip_prefix('.') {
        Some(dotted) => dotted.split('.').map(Into::into).collect(),
        None => rest
            .strip_prefix('[')?
            .strip_suffix(']')?
            .split("][")
            .map(Into::into)
            .collect(),
    })
}

impl StringMatch {
    pub(super) fn parse(&self, ignores_case: bool) -> Result<TextMatch, String> {
        match (
            self.exact.as_deref(),
            self.prefix.as_deref(),
            self.regex.as_deref(),
        ) {
            // In Istio, the pattern `*` asks whether there is a value.
            (None, None, None | Some("*")) => Ok(TextMatch::Present),
            (Some(exact), None, None) if ignores_case => Ok(TextMatch::ExactIgnoringCase(exact.into())),
            (Some(exact), None, None) => Ok(TextMatch::Exact(exact.into())),
            (None, Some(prefix), None) if ignores_case => Ok(TextMatch::PrefixIgnoringCase(prefix.into())),
            (None, Some(prefix), None) => Ok(TextMatch::Prefix(prefix.into())),
            (None, None, Some(regex)) => TextMatch::pattern(regex),
            _ => Err("has several values; use one of exact, prefix and regex".to_owned()),
        }
    }
}
