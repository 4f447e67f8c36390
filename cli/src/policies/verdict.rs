//! What happens to a request: the decision of a sidecar, without the chance in it.

use std::collections::BTreeMap;

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::Serialize;
use tombolo_clusterset::balance::select::{Plan, Rank, SHARE_ALL, Signals, plan_in};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::own_name;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_clusterset::{Locality, ServiceKey, Snapshot};
use tombolo_traffic::decide::{Availability, shares};
use tombolo_traffic::locality::{Localities, Map};
use tombolo_traffic::model::{Abort, Action, Backend, Fault, Rule, Share, Subset};
use tombolo_traffic::routes::{Frontend, RouteTable};
use tombolo_traffic::{Verdict, decide};
use tombolo_traffic_api::Policies;

use super::files::Files;
use super::request::RequestDescription;

/// How the name of a NetworkPolicy begins in `decided_by`.
pub(crate) const NETWORK_POLICY: &str = "NetworkPolicy/";

/// What happens to a request. JSON kind `request`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct ExplainedRequest {
    /// `routed`, `denied`, `redirected`, `answered`, `passed`, or `depends` if too little is known.
    pub(crate) verdict: &'static str,
    /// The objects that decided, as `KIND/NAMESPACE/NAME`.
    pub(crate) decided_by: Vec<String>,
    /// The rule within the first of them.
    pub(crate) rule: Option<String>,
    /// Where the request can go.
    pub(crate) backends: Vec<ExplainedBackend>,
    /// Time limit for the whole request; null if there is none.
    pub(crate) timeout_ms: Option<u64>,
    /// Tries after the first one that a policy allows.
    pub(crate) retries: u32,
    /// The status of an answer without a backend.
    pub(crate) status: Option<u16>,
    /// The address of a redirect.
    pub(crate) location: Option<String>,
    /// Objects that have no effect on the request because of others, and backends that cannot take it.
    pub(crate) conflicts: Vec<String>,
    /// What the access rules of backends do, if they do not simply allow the request.
    pub(crate) access: Vec<String>,
    /// The delays and errors that the rule injects.
    pub(crate) faults: Vec<String>,
}

impl ExplainedRequest {
    /// A request to a host that no ServiceEntry describes for HTTP.
    fn unlisted(policies: &Policies, request: &RequestDescription) -> Self {
        let Some(egress) = policies.egress().filter(|egress| egress.is_enforced) else {
            return Self::unchanged();
        };
        let decided_by = vec![egress.object.to_string()];
        // The sidecar also sees the address and the name in a TLS handshake.
        let (verdict, status, reason) = if egress.listed.at(request.port).next().is_some() {
            (
                "depends",
                None,
                "the call is refused, unless an entry has its address, or its host for TLS",
            )
        } else {
            ("denied", Some(403), "no entry that counts has this port")
        };
        Self {
            verdict,
            status,
            conflicts: vec![format!(
                "{} allows only registered hosts: {reason}",
                egress.object
            )],
            decided_by,
            ..Self::unchanged()
        }
    }

    /// A request that no sidecar reads.
    pub(super) fn unchanged() -> Self {
        Self {
            verdict: "passed",
            decided_by: Vec::new(),
            rule: None,
            backends: Vec::new(),
            timeout_ms: None,
            retries: 0,
            status: None,
            location: None,
            conflicts: Vec::new(),
            access: Vec::new(),
            faults: Vec::new(),
        }
    }
}

/// A part of the endpoints and its share of the requests.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct ExplainedBackend {
    /// `namespace/name`.
    pub(crate) service: String,
    pub(crate) port: u16,
    pub(crate) subset: Option<String>,
    /// Null if no clusterset was asked, and for a host outside the clusterset.
    pub(crate) cluster: Option<String>,
    /// From 0 to 1.
    pub(crate) share: f64,
}

/// The endpoints that a cluster knows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EndpointView<'k> {
    pub(crate) snapshot: &'k Snapshot,
    pub(crate) signals: &'k Signals,
}

/// Explains `request`. Without `known`, every backend counts as ready.
pub(crate) fn explain(
    policies: &Policies,
    known: Option<EndpointView<'_>>,
    files: Option<&Files>,
    request: &RequestDescription,
) -> ExplainedRequest {
    let Some(service) = request.service(policies) else {
        return ExplainedRequest::unlisted(policies, request);
    };
    let called = frontend(&service, known, files, request);
    if called.port_name.is_none() && known.is_none() && policies.needs_port_name(&service) {
        let missing = format!("a route names a port of {service} by its name; add the Service to the files");
        return ExplainedRequest {
            verdict: "depends",
            conflicts: vec![missing],
            ..ExplainedRequest::unchanged()
        };
    }
    let wrong_port = known.and_then(|known| wrong_port(known.snapshot, &called));
    let scope = called.scope;
    let routes = policies.routes(called);
    let mut explained = routed(policies, known, &routes, (scope, service), request);
    explained.conflicts.extend(wrong_port);
    explained
}

/// A sentence if the called service exists, but lacks the port.
fn wrong_port(snapshot: &Snapshot, called: &Frontend<'_>) -> Option<String> {
    let service = snapshot.service(called.scope, called.service)?;
    service.port(Protocol::Tcp, called.port).is_none().then(|| {
        format!(
            "{} has no TCP port {}; write one of its ports in the URL",
            called.service, called.port
        )
    })
}

/// What `routes` do with a request to `service`.
pub(super) fn routed(
    policies: &Policies,
    known: Option<EndpointView<'_>>,
    routes: &RouteTable,
    (scope, service): (Scope, ServiceKey),
    request: &RequestDescription,
) -> ExplainedRequest {
    let endpoints = |backend: &Backend| Endpoints::of(policies, known, backend, scope, request.port);
    let availability = |backend: &Backend| endpoints(backend).availability();
    // Chance only picks one of several backends, and all of them are listed below.
    let mut rng = StdRng::seed_from_u64(0);
    let decision = decide(routes, request, availability, &mut rng);
    let whole = Backend::of_service(service);
    let answered = decision
        .rule
        .and_then(|rule| own_answer(rule, &decision.verdict, request));
    let backends = match decision.rule.map(|rule| &rule.action) {
        _ if answered.is_some() => &[],
        Some(Action::Forward(backends)) => backends.as_slice(),
        Some(_) => &[],
        None if decision.verdict == Verdict::Passed => std::slice::from_ref(&whole),
        None => &[],
    };
    let shares = shares(backends, availability);
    let explained = backends.iter().zip(shares).flat_map(|(backend, share)| {
        let clusters = endpoints(backend).clusters().into_iter();
        clusters.map(move |(cluster, part)| ExplainedBackend {
            service: backend.service.to_string(),
            port: backend.port.unwrap_or(request.port),
            subset: backend.subset.as_deref().map(str::to_owned),
            cluster,
            share: share * part,
        })
    });
    let (verdict, status, location) = match &decision.verdict {
        _ if answered.is_some() => ("answered", answered, None),
        Verdict::Passed => ("passed", None, None),
        Verdict::Forward(_) => ("routed", None, None),
        Verdict::Redirect(redirect) => {
            let location = redirect.location(request, request.port);
            ("redirected", Some(redirect.status), Some(location))
        }
        Verdict::Respond(response) => ("answered", Some(response.status), None),
        Verdict::NoMatch => ("answered", Some(404), None),
        Verdict::NoBackend => ("answered", Some(500), None),
    };
    let target = backends.first().unwrap_or(&whole);
    let settings = policies.settings(&target.service, target.port.unwrap_or(request.port));
    let of_subset = target.subset.as_ref().and_then(|name| settings.subsets.get(name));
    let policy = of_subset.map_or(&settings.policy, |subset| &subset.policy);
    let (verdict, status) = if policy.refusal.is_some() && backends.len() == 1 && status.is_none() {
        ("answered", Some(503))
    } else {
        (verdict, status)
    };
    let timeouts = decision
        .rule
        .map(|rule| rule.timeouts)
        .unwrap_or_default()
        .or(policy.timeouts);
    let retry = decision
        .rule
        .and_then(|rule| rule.retry.as_deref())
        .or(policy.retry.as_ref());
    let objects = decision
        .rule
        .iter()
        .map(|rule| &rule.object)
        .chain(&policy.objects);
    let conflicts = routes.conflicts.iter().chain(&settings.conflicts);
    let down = backends
        .iter()
        .filter(|backend| availability(backend) == Availability::Down);
    let fault = decision.rule.and_then(|rule| rule.fault.as_ref());
    let millis = |limit: std::time::Duration| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
    ExplainedRequest {
        verdict,
        decided_by: objects.map(ToString::to_string).collect(),
        rule: decision.rule.map(|rule| rule.place.to_string()),
        backends: explained.collect(),
        timeout_ms: timeouts.request.filter(|limit| !limit.is_zero()).map(millis),
        retries: retry.map_or(0, |retry| retry.attempts),
        status,
        location,
        access: Vec::new(),
        faults: fault.map(faults).unwrap_or_default(),
        conflicts: conflicts
            .map(|conflict| format!("{} {}", conflict.loser, conflict.sentence()))
            .chain(policy.refusal.as_deref().map(str::to_owned))
            .chain(down.map(describe_outage))
            .collect(),
    }
}

fn describe_outage(backend: &Backend) -> String {
    let subset = backend.subset.as_ref().map(|name| format!(" subset {name}"));
    format!(
        "{}{} has no ready endpoint for this caller",
        backend.service,
        subset.unwrap_or_default()
    )
}

/// The status if the sidecar answers every such request itself: with an injected error, or to a preflight request.
fn own_answer(rule: &Rule, verdict: &Verdict<'_>, request: &RequestDescription) -> Option<u16> {
    let preflight = rule.cors.as_ref().filter(|cors| cors.answers(request));
    let is_forwarded = matches!(
        verdict,
        Verdict::Passed | Verdict::Forward(_) | Verdict::NoBackend
    );
    let abort = rule.fault.as_ref().and_then(|fault| fault.abort);
    match abort.filter(|(_, share)| *share == Share::ALL && (is_forwarded || preflight.is_some())) {
        Some((Abort::Http(status), _)) => Some(status),
        Some((Abort::Grpc(_), _)) => Some(200),
        None => preflight.map(|cors| cors.preflight_status),
    }
}

fn faults(fault: &Fault) -> Vec<String> {
    let delay = fault
        .delay
        .map(|(delay, share)| (format!("a delay of {} ms", delay.as_millis()), share));
    let abort = fault.abort.map(|(abort, share)| match abort {
        Abort::Http(status) => (format!("the status {status}"), share),
        Abort::Grpc(status) => (format!("the gRPC status {status}"), share),
    });
    let sentence = |(what, share): (String, Share)| {
        format!(
            "The rule injects {what} into {:.1} % of the requests.",
            share.part() * 100.0
        )
    };
    delay.into_iter().chain(abort).map(sentence).collect()
}

/// The service port that `request` calls. Where the cluster has no Service of that name, every name means the import.
fn frontend<'a>(
    service: &'a ServiceKey,
    known: Option<EndpointView<'a>>,
    files: Option<&'a Files>,
    request: &RequestDescription,
) -> Frontend<'a> {
    let snapshot = known.map(|known| known.snapshot);
    let is_import = request.is_of_clusterset()
        || snapshot.is_some_and(|snapshot| !snapshot.services.contains_key(service));
    let scope = if is_import {
        Scope::Clusterset
    } else {
        Scope::Cluster
    };
    let port = snapshot.and_then(|snapshot| {
        snapshot
            .service(scope, service)?
            .port(Protocol::Tcp, request.port)
    });
    let in_files = files.and_then(|files| files.port_name(service, request.port));
    Frontend {
        service,
        scope,
        port: request.port,
        port_name: in_files.or(port.map(|port| port.name.as_str())),
    }
}

/// The endpoints of a backend.
enum Endpoints {
    /// No clusterset was asked, or none knows them.
    Unknown {
        is_defined: bool,
    },
    Missing,
    Planned {
        plan: Plan,
        subset: Option<Subset>,
    },
}

impl Endpoints {
    fn of(
        policies: &Policies,
        known: Option<EndpointView<'_>>,
        backend: &Backend,
        scope: Scope,
        called: u16,
    ) -> Self {
        let port = backend.port.unwrap_or(called);
        let mut settings = policies.settings(&backend.service, port);
        let subset = backend.subset.as_ref().map(|name| settings.subsets.remove(name));
        let is_defined = subset.as_ref().is_none_or(Option::is_some);
        if let Some(host) = backend.service.name.host() {
            let is_known = policies.externals().find(host, port).is_some();
            return Self::Unknown {
                is_defined: is_defined && is_known,
            };
        }
        let Some(EndpointView { snapshot, signals }) = known else {
            return Self::Unknown { is_defined };
        };
        let (subset, policy) = match subset {
            Some(None) => return Self::Missing,
            Some(Some(found)) => (Some(found.subset), found.policy),
            None => (None, settings.policy),
        };
        let localities = policy.localities.as_ref();
        let scope = backend.scope(scope, |scope| snapshot.service(scope, &backend.service).is_some());
        match plan_of(snapshot, signals, scope, &backend.service, port, localities) {
            Some(plan) => Self::Planned { plan, subset },
            None => Self::Missing,
        }
    }

    fn availability(&self) -> Availability {
        match self {
            Self::Unknown { is_defined: true } => Availability::Ready,
            Self::Unknown { is_defined: false } | Self::Missing => Availability::Missing,
            Self::Planned { .. } => {
                if self.clusters().is_empty() {
                    Availability::Down
                } else {
                    Availability::Ready
                }
            }
        }
    }

    /// The share of each cluster, from 0 to 1. Best clusters first.
    fn clusters(&self) -> Vec<(Option<String>, f64)> {
        let Self::Planned { plan, subset } = self else {
            return vec![(None, 1.0)];
        };
        let mut found: Vec<(String, f64)> = Vec::new();
        for tier in plan.tiers.iter().filter(|tier| tier.rank != Rank::Unhealthy) {
            let in_subset = tier.candidates.iter().filter(|one| {
                let subset = subset.as_ref();
                subset.is_none_or(|subset| subset.contains(&one.cluster, &one.endpoint))
            });
            let mut by_cluster: BTreeMap<String, u32> = BTreeMap::new();
            for candidate in in_subset {
                *by_cluster.entry(candidate.cluster.to_string()).or_default() += 1;
            }
            let all = by_cluster.values().sum::<u32>();
            for (cluster, count) in by_cluster {
                let share = f64::from(tier.share) / f64::from(SHARE_ALL) * f64::from(count) / f64::from(all);
                match found.iter_mut().find(|(known, _)| *known == cluster) {
                    Some((_, sum)) => *sum += share,
                    None => found.push((cluster, share)),
                }
            }
        }
        let sum: f64 = found.iter().map(|(_, share)| share).sum();
        let is_first = |at: usize| if at == 0 { 1.0 } else { 0.0 };
        let shares = found.into_iter().enumerate().map(|(at, (cluster, share))| {
            let share = if sum > 0.0 { share / sum } else { is_first(at) };
            (Some(cluster), share)
        });
        shares.filter(|(_, share)| *share > 0.0).collect()
    }
}

fn plan_of(
    snapshot: &Snapshot,
    signals: &Signals,
    scope: Scope,
    service: &ServiceKey,
    port: u16,
    localities: Option<&Localities>,
) -> Option<Plan> {
    let import = snapshot.service(scope, service)?;
    let service_port = import.port(Protocol::Tcp, port)?;
    let import = &*own_name::for_port(snapshot, scope, import, service_port);
    let own = snapshot.clusters.get(&snapshot.cluster);
    let from = own.map_or_else(Locality::default, |view| view.locality.clone());
    let usual = plan_in(snapshot, scope, import, service_port, None, &from, signals);
    let arranged = localities.and_then(|rules| Map::new(snapshot, import, &from).arranged(&usual, rules));
    Some(arranged.unwrap_or(usual))
}

/// The explanation as text.
pub(crate) fn text(explained: &ExplainedRequest) -> String {
    text_of("sidecar", explained)
}

/// `proxy` names the process that decides.
pub(crate) fn text_of(proxy: &str, explained: &ExplainedRequest) -> String {
    let mut lines = vec![match (explained.verdict, explained.status) {
        ("depends", _) => "Too little is known to decide.".to_owned(),
        ("routed", _) => "The request is sent to a backend of this rule.".to_owned(),
        ("passed", _) if explained.backends.is_empty() && explained.conflicts.is_empty() => {
            "No ServiceEntry has this host and port. The request passes unchanged.".to_owned()
        }
        ("passed", _) => {
            "No rule concerns this port. The request is sent to the service that was called.".to_owned()
        }
        ("denied", _)
            if explained
                .decided_by
                .first()
                .is_some_and(|object| object.starts_with(NETWORK_POLICY)) =>
        {
            "A NetworkPolicy denies the request. The client gets a reset, or 503 from its sidecar.".to_owned()
        }
        ("denied", Some(status)) => format!("Access rules deny the request. The client gets {status}."),
        ("redirected", Some(status)) => {
            let location = explained.location.as_deref().unwrap_or_default();
            format!("The client is sent to {location} ({status}).")
        }
        (_, status) => format!("The {proxy} answers with {}.", status.unwrap_or(500)),
    }];
    if let Some(rule) = &explained.rule {
        let object = explained.decided_by.first().map_or("", String::as_str);
        lines.push(format!("rule: {rule} of {object}"));
    }
    for backend in &explained.backends {
        let subset = backend
            .subset
            .as_ref()
            .map(|subset| format!(" subset {subset}"))
            .unwrap_or_default();
        let cluster = backend
            .cluster
            .as_ref()
            .map(|cluster| format!(" in {cluster}"))
            .unwrap_or_default();
        lines.push(format!(
            "{:>6.1} %  {}{subset}{cluster}",
            backend.share * 100.0,
            backend.service
        ));
    }
    lines.push(match explained.timeout_ms {
        Some(limit) => format!("time limit: {limit} ms"),
        None => "time limit: none".to_owned(),
    });
    lines.push(format!("retries: {}", explained.retries));
    if explained.decided_by.len() > 1 {
        lines.push(format!("decided by: {}", explained.decided_by.join(", ")));
    }
    lines.extend(explained.faults.iter().cloned());
    lines.extend(explained.access.iter().cloned());
    lines.extend(explained.conflicts.iter().cloned());
    lines.join("\n")
}
