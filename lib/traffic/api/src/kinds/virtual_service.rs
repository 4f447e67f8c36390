//! `networking.istio.io` VirtualService.

mod conditions;
mod connections;
mod filters;
mod headers;
mod retry;

use std::sync::Arc;

use tombolo_traffic::external::Externals;
use tombolo_traffic::hosts::Host;
use tombolo_traffic::model::{Action, Backend, DirectResponse, HeaderChanges, Mirror, Rule, Share, Timeouts};
use tombolo_traffic::request::RequestMatch;
use tombolo_traffic::routes::{Entry, Precedence};

use self::conditions::Condition;
use self::filters::{CorsSpec, DirectSpec, FaultSpec, Percentage, RedirectSpec, RewriteSpec};
use self::headers::{Changes, HeaderOperations};
use super::export_to::exported_to;
use super::{Parent, Routes, spec};
use crate::duration::protobuf as duration;
use crate::finding::{Findings, Severity};
use crate::object::Object;
use crate::schema::{Field, Shape, applied, declare_fields, ignored, refused};

/// The word in `gateways` that means sidecars.
pub(super) const MESH: &str = "mesh";

/// The fields of `spec`.
pub(crate) const FIELDS: &[Field] = Spec::FIELDS;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    struct Spec {
        hosts: Vec<String> => not(&["host"]),
        + applied("gateways", Shape::Texts),
        http: Vec<HttpRoute>,
        tls: Vec<connections::Route> = Shape::Many(connections::TLS) => mistakes_are(Severity::Warning),
        tcp: Vec<connections::Route> = Shape::Many(connections::TCP) => mistakes_are(Severity::Warning),
        export_to: Vec<String>,
    }

    #[derive(Default)]
    #[serde(default)]
    struct HttpRoute {
        name: Option<String> = Shape::Name,
        matches as "match": Vec<Condition> => not(&["matches"]),
        route: Vec<WeightedDestination> => not(&["routes"]),
        redirect: Option<RedirectSpec>,
        direct_response: Option<DirectSpec>,
        + refused("delegate", "copy the rules of the delegate into this VirtualService"),
        rewrite: Option<RewriteSpec>,
        timeout: Option<String> = Shape::Seconds => not(&["timeouts"]),
        retries: Option<retry::Spec> => not(&["retry"]),
        fault: Option<FaultSpec>,
        mirror: Option<Destination>,
        mirrors: Vec<MirrorSpec>,
        mirror_percentage: Option<Percentage>,
        mirror_percent: Option<u32> => or("mirror_percent"),
        cors_policy: Option<CorsSpec> => not(&["cors"]),
        headers: HeaderOperations,
        + ignored("websocketUpgrade", "upgrades pass in any case"),
    }

    #[derive(Default)]
    #[serde(default)]
    struct WeightedDestination {
        destination: Destination,
        weight: u32,
        headers: HeaderOperations,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Destination {
        host: String = Shape::Name,
        subset: Option<String> = Shape::Name,
        port: Option<PortSelector>,
    }

    struct PortSelector {
        number: u16,
    }

    #[derive(Default)]
    #[serde(default)]
    struct MirrorSpec {
        destination: Destination,
        percentage: Option<Percentage>,
    }
}

/// The object that is translated, and the hosts that its destinations can mean.
#[derive(Clone, Copy)]
struct Source<'a> {
    object: &'a Object,
    externals: &'a Externals,
}

pub(crate) fn routes(object: &Object, externals: &Externals, findings: &mut Findings) -> Option<Routes> {
    let spec: Spec = spec(object, findings)?;
    let parents = parents(&spec.hosts, object, findings);
    if spec.http.is_empty() && spec.tcp.is_empty() && spec.tls.is_empty() {
        findings.warning("spec", "has no rule");
    }
    let mut entries = Vec::new();
    for (at, route) in spec.http.into_iter().enumerate() {
        entries.extend(route.entries(
            Source { object, externals },
            &format!("spec.http[{at}]"),
            findings,
        ));
    }
    let callers = exported_to(&spec.export_to, &object.name.namespace, findings);
    let source = Source { object, externals };
    let connections = connections::entries(&spec.tcp, &spec.tls, source, &parents, findings);
    let intended = object
        .is_substitute()
        .then(|| std::mem::replace(&mut entries, vec![refusal(object)]));

    Some(Routes {
        connections,
        parents,
        callers,
        entries,
        intended,
    })
}

/// The entry by which a substitute answers all requests.
fn refusal(object: &Object) -> Entry {
    let text = format!(
        "{} has a problem, and without it the request could leave in plain text or past its gateway\n",
        object.name
    );
    let rule = Rule {
        object: object.name.clone(),
        place: "spec".into(),
        action: Action::Respond(DirectResponse {
            status: 503,
            body: text.into(),
        }),
        request: HeaderChanges::default(),
        rewrite: None,
        response: HeaderChanges::default(),
        cors: None,
        mirrors: Vec::new(),
        fault: None,
        timeouts: Timeouts::default(),
        retry: None,
        required_policies: Vec::new(),
    };

    Entry::ranked(RequestMatch::default(), Precedence::default(), &Arc::new(rule))
}

fn parents(hosts: &[String], object: &Object, findings: &mut Findings) -> Vec<Parent> {
    if hosts.is_empty() {
        findings.problem(
            "spec.hosts",
            "is empty; name the services whose calls the rules concern",
        );
    }
    let parents = hosts.iter().enumerate().filter_map(|(position, text)| {
        let reason = match Host::parse(text, &object.name.namespace) {
            Host::Invalid => format!("'{text}' is neither a service nor a host"),
            Host::Any => "only gateways route the host '*'".to_owned(),
            host => {
                return Some(Parent {
                    host,
                    is_import: false,
                    port: None,
                    port_name: None,
                    position,
                });
            }
        };
        findings.warning(
            &format!("spec.hosts[{position}]"),
            format!("has no effect: {reason}"),
        );
        None
    });
    parents.collect()
}

impl HttpRoute {
    /// One entry for each condition that concerns sidecars.
    fn entries(mut self, source: Source<'_>, path: &str, findings: &mut Findings) -> Vec<Entry> {
        let mut conditions = std::mem::take(&mut self.matches);
        if conditions.is_empty() {
            conditions.push(Condition::default());
        }
        let plain = Arc::new(self.rule(source, path, findings));
        let entries = conditions.into_iter().enumerate().filter_map(|(at, condition)| {
            // A new path replaces what the condition matched, so it differs between conditions.
            let prefix = condition.prefix();
            let rule = match (&self.redirect, &self.rewrite) {
                (Some(redirect), _) => Arc::new(Rule {
                    action: Action::Redirect(redirect.parse(prefix, path, findings)),
                    ..Rule::clone(&plain)
                }),
                (None, Some(rewrite)) => Arc::new(Rule {
                    rewrite: Some(rewrite.parse(prefix, path, findings)),
                    ..Rule::clone(&plain)
                }),
                (None, None) => Arc::clone(&plain),
            };
            condition.entry(rule, &format!("{path}.match[{at}]"), findings)
        });
        entries.collect()
    }

    /// The rule without its redirect and rewrite.
    fn rule(&self, source: Source<'_>, path: &str, findings: &mut Findings) -> Rule {
        let is_forwarded = !self.route.is_empty();
        let actions = [
            is_forwarded,
            self.redirect.is_some(),
            self.direct_response.is_some(),
        ];
        if actions.iter().filter(|is_set| **is_set).count() != 1 {
            findings.problem(
                path,
                "needs exactly one of `route`, `redirect` and `directResponse`",
            );
        }
        if self.fault.is_some() && !is_forwarded {
            findings.warning(&format!("{path}.fault"), "has no effect without `route`");
        }
        let timeout = self.timeout.as_deref().and_then(|text| duration(text).ok());
        if timeout.is_some_and(|timeout| timeout.is_zero()) {
            findings.warning(&format!("{path}.timeout"), "is 0, which means no limit");
        }
        let mut changes = self.headers.parse(path, findings);
        if changes.authority.is_some() && self.rewrite.as_ref().is_some_and(RewriteSpec::has_authority) {
            findings.warning(
                &format!("{path}.headers"),
                "does not change the header Host, because `rewrite.authority` takes precedence",
            );
        }
        let action = match &self.direct_response {
            Some(direct) => Action::Respond(direct.parse(path, findings)),
            None => Action::Forward(self.backends(source, &mut changes, path, findings)),
        };
        let cors = self.cors_policy.as_ref().map(|cors| cors.parse(path, findings));
        Rule {
            required_policies: Vec::new(),
            object: source.object.name.clone(),
            place: self
                .name
                .as_deref()
                .unwrap_or(path.trim_start_matches("spec."))
                .into(),
            action,
            request: changes.request,
            rewrite: None,
            response: changes.response,
            // In Istio, a preflight request gets the redirect or the direct response too.
            cors: cors.filter(|_| is_forwarded).map(Box::new),
            mirrors: self.mirrors(source, path, findings),
            fault: self.fault.as_ref().map(|fault| fault.parse(path, findings)),
            timeouts: Timeouts {
                request: timeout,
                each_try: self.retries.as_ref().and_then(retry::Spec::each_try),
                ..Timeouts::default()
            },
            retry: self
                .retries
                .as_ref()
                .map(|retries| retries.parse(path, findings).into()),
        }
    }

    /// `of_rule` are the changes of the rule. They take those of a single destination.
    fn backends(
        &self,
        source: Source<'_>,
        of_rule: &mut Changes,
        path: &str,
        findings: &mut Findings,
    ) -> Vec<Backend> {
        let is_single = self.route.len() == 1;
        if self.route.len() > 1 && self.route.iter().all(|route| route.weight == 0) {
            findings.warning(
                &format!("{path}.route"),
                "has several destinations without a weight, so its requests are answered with 500",
            );
        }
        let backends = self.route.iter().enumerate().filter_map(|(at, route)| {
            let path = format!("{path}.route[{at}]");
            let mut own = route.headers.parse(&path, findings);
            let is_rewritten = self.rewrite.as_ref().is_some_and(RewriteSpec::has_authority);
            if own.authority.is_some() && (is_rewritten || of_rule.authority.is_some()) {
                findings.warning(
                    &format!("{path}.headers"),
                    "does not change the header Host, because that of the rule takes precedence",
                );
            }
            // As in Istio, the authority of the rule counts.
            own.authority = of_rule.authority.clone().or(own.authority.take());
            if is_single {
                own.merge_into(of_rule);
            }
            Some(Backend {
                weight: route.weight.max(is_single.into()),
                request: own.request,
                authority: own.authority,
                response: own.response,
                ..route.destination.backend(source, &path, findings)?
            })
        });
        backends.collect()
    }

    fn mirrors(&self, source: Source<'_>, path: &str, findings: &mut Findings) -> Vec<Mirror> {
        let path = format!("{path}.mirrors");
        let value = |percentage: Option<Percentage>| percentage.map(|percentage| percentage.value);
        let percent = value(self.mirror_percentage).or(self.mirror_percent.map(f64::from));
        let first = self.mirror.iter().map(|destination| (destination, percent));
        let others = self
            .mirrors
            .iter()
            .map(|mirror| (&mirror.destination, value(mirror.percentage)));
        let mirrors = first.chain(others).filter_map(|(destination, percent)| {
            let share = percent.map_or(Ok(Share::ALL), Share::of_percent);
            let share = share.map_err(|error| findings.problem(&path, error));
            Some(Mirror {
                backend: destination.backend(source, &path, findings)?,
                share: share.ok()?,
            })
        });
        mirrors.collect()
    }
}

impl Destination {
    /// The backend, with the weight 1.
    fn backend(&self, source: Source<'_>, path: &str, findings: &mut Findings) -> Option<Backend> {
        let Some(service) = source
            .externals
            .destination(&self.host, &source.object.name.namespace)
        else {
            findings.problem(
                &format!("{path}.destination.host"),
                format!(
                    "is '{}', which is neither a service nor a host; use NAME.NAMESPACE.svc.cluster.local",
                    self.host
                ),
            );
            return None;
        };
        let port = self.port.as_ref().map(|port| port.number);
        if port == Some(0) {
            findings.warning(
                &format!("{path}.destination.port.number"),
                "is 0, which no service has",
            );
        }
        Some(Backend {
            port,
            subset: self.subset.as_deref().map(Into::into),
            ..Backend::of_service(service)
        })
    }
}
