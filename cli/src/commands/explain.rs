//! `tombolo explain`: explains the routing of a service with the same code that routes it.

pub(super) mod request;
mod text;
mod tries;

use std::net::IpAddr;

use anyhow::{Context, Result, anyhow, bail};
use serde::Serialize;
use tombolo_clusterset::ServicePort;
use tombolo_clusterset::balance::explain::{Explanation, Question, explain};
use tombolo_clusterset::balance::places::places;
use tombolo_clusterset::balance::select::{Plan, Rank};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::policy::balances_requests;
use tombolo_clusterset::{ClusterId, ExportRecord, Label, Namespace, ServiceKey, ServiceName};

use super::get::PortItem;
use super::status::services;
use crate::args::{Clusters, GlobalOptions};
use crate::finding::{Finding, reported};
use crate::operator::BrokerRecords;
use crate::operator::listeners::FailedListener;
use crate::operator::local::ObservedCluster;
use crate::operator::view::{Source, View};
use crate::output::print;

pub(crate) async fn run(
    target: &GlobalOptions,
    name: &str,
    from: Option<ClusterId>,
    port: Option<u16>,
    clusters: &Clusters,
) -> Result<()> {
    let (key, host) = parse(name)?;
    let mut view = View::gather_in(target, clusters).await?;
    let from = from
        .or_else(|| view.first_context(clusters))
        .context("name the calling cluster with --from")?;
    view.query_listeners().await;
    // A manifest that is not used may be the reason for what follows.
    let unused: Vec<Finding> = view
        .observed
        .iter()
        .flat_map(services::unused_manifests)
        .collect();
    let observed = view.of_cluster(&from)?;
    let explained = explain_service(
        view.source.clone(),
        &view.records,
        observed,
        &key,
        port,
        host.as_ref(),
    );
    let mut explained = explained.map_err(|error| {
        let lines = unused.iter().map(|finding| format!("\n{}", finding.line()));
        anyhow!("{error:#}{}", lines.collect::<String>())
    })?;
    explained.findings.extend(unused);
    print(target.output, "explanation", &explained, text::of)
}

/// A single endpoint, as named in DNS.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Host {
    /// Host name of the pod, or the address with dashes.
    label: String,
    /// None matches any cluster.
    cluster: Option<ClusterId>,
}

impl Host {
    fn matches(&self, cluster: &ClusterId, endpoint: &tombolo_clusterset::Endpoint) -> bool {
        self.cluster.as_ref().is_none_or(|of| of == cluster) && self.label == endpoint.host_label()
    }
}

/// Parses `namespace/name` or a DNS name under `svc.clusterset.local`, optionally with host name and cluster
/// id.
fn parse(name: &str) -> Result<(ServiceKey, Option<Host>)> {
    if name.contains('/') {
        return Ok((ServiceKey::parse(name)?, None));
    }
    let lower = name.trim_end_matches('.').to_ascii_lowercase();
    let usage = || {
        format!(
            "'{name}' is not a service name; use NAMESPACE/NAME or NAME.NAMESPACE.svc.clusterset.local, for example shop/checkout"
        )
    };
    let Some(labels) = lower.strip_suffix(".svc.clusterset.local") else {
        bail!(usage())
    };
    let labels: Vec<&str> = labels.split('.').collect();
    let host = |label: &str, cluster: Option<&str>| {
        Ok::<_, anyhow::Error>(Some(Host {
            label: Label::parse(label).with_context(usage)?.to_string(),
            cluster: cluster.map(ClusterId::parse).transpose().with_context(usage)?,
        }))
    };
    let (host, service, namespace) = match labels.as_slice() {
        [service, namespace] => (None, service, namespace),
        // DNS specification 1.0.0: <host>.<cluster>.<service>.<namespace>
        [label, cluster, service, namespace] => (host(label, Some(cluster))?, service, namespace),
        [label, service, namespace] => (host(label, None)?, service, namespace),
        _ => bail!(usage()),
    };
    let key = ServiceKey::new(
        Namespace::parse(namespace).with_context(usage)?,
        ServiceName::parse(service).with_context(usage)?,
    );
    Ok((key, host))
}

/// The whole explanation. JSON kind `explanation`.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct ServiceExplanation {
    source: Source,
    /// `namespace/name`.
    service: String,
    /// The calling cluster.
    from: String,
    /// Whether the agent of `from` is connected to a broker with a quorum.
    fresh: bool,
    /// `ClusterSetIP` or `Headless`; null if `from` does not import the service.
    #[serde(rename = "type")]
    service_type: Option<&'static str>,
    /// Clusterset IPs in `from`.
    ips: Vec<IpAddr>,
    /// Null if the export records are not available.
    merge: Option<Merge>,
    /// Exporting clusters that `from` imports from, in the order of preference.
    clusters: Vec<Exporter>,
    /// Exporting clusters that `from` does not import from, with the reason.
    not_imported: Vec<NotImported>,
    ports: Vec<Port>,
    /// Why calls can fail: ports without a listener in `from` or without an endpoint, manifests that are not used, and problems of `from`
    /// that affect all services.
    findings: Vec<Finding>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Merge {
    winner: String,
    /// Why the winner comes first; null if there is only one export.
    decided_by: Option<&'static str>,
    /// Exporting clusters by precedence, starting with the winner.
    precedence: Vec<PrecedenceItem>,
    conflicts: Vec<Conflict>,
    /// `keep`, `degrade` or `withdraw`.
    loss_policy: &'static str,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct PrecedenceItem {
    cluster: String,
    created_unix_ms: u64,
    /// Log position at which the export was first accepted.
    admitted: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Conflict {
    reason: &'static str,
    message: String,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Exporter {
    cluster: String,
    own: bool,
    /// Null if the cluster has left the clusterset.
    lease: Option<&'static str>,
    link: &'static str,
    rtt_ms: Option<f64>,
    loss_policy: &'static str,
    /// Callers prefer the lowest number.
    priority: u8,
    /// `use`, `last resort` or `withdrawn`.
    verdict: &'static str,
    /// The verdict and the signals behind it.
    why: String,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct NotImported {
    cluster: String,
    reason: String,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Port {
    #[serde(flatten)]
    port: PortItem,
    /// Endpoints in the order in which they are tried.
    order: Vec<Tier>,
    /// The tries of an example call. Empty unless results can move the calls of this port between clusters.
    tries: Vec<tries::Try>,
    left_out: Vec<Exclusion>,
    /// Why the gateway of `from` does not listen on this port; null if it does.
    listener_failure: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Tier {
    /// `zone`, `region`, `cluster`, `remote`, `drained`, `last resort` or `terminating`.
    rank: &'static str,
    /// Share of new flows, 0 to 1.
    share: f64,
    endpoints: Vec<Endpoint>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Endpoint {
    cluster: String,
    address: IpAddr,
    port: u16,
    zone: String,
    hostname: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Exclusion {
    cluster: String,
    /// Null for all endpoints of the cluster.
    address: Option<IpAddr>,
    /// `not ready`, `port not exposed`, `withdrawn`, `unhealthy` or `hidden by drill`.
    reason: &'static str,
}

/// Collects the explanation from the `clusterset` crate.
fn explain_service(
    source: Source,
    records: &BrokerRecords,
    observed: &ObservedCluster,
    key: &ServiceKey,
    port: Option<u16>,
    host: Option<&Host>,
) -> Result<ServiceExplanation> {
    let snapshot = &observed.snapshot;
    let exports: Vec<&ExportRecord> = records.exports_of(key);
    let import = snapshot.imports.get(key);
    let port = port.map(|number| {
        let tcp = import.is_none_or(|import| import.port(Protocol::Tcp, number).is_some());
        let udp = import.is_some_and(|import| import.port(Protocol::Udp, number).is_some());
        (if udp && !tcp { Protocol::Udp } else { Protocol::Tcp }, number)
    });
    let locality = snapshot
        .clusters
        .get(&observed.cluster)
        .map(|view| view.locality.clone())
        .unwrap_or_default();
    let question = Question {
        key,
        port,
        family: None,
        from: &locality,
    };
    let signals = observed.signals();
    let explanation = explain(snapshot, &exports, &question, &signals)?;
    let Explanation {
        key,
        merge,
        clusters,
        ports,
        not_imported,
    } = explanation;
    let reason = |cluster: &ClusterId| {
        let why = if records.grants.may_import(&key, cluster, &observed.cluster) {
            services::import_obstacle(observed, &key)
                .unwrap_or("not granted, or not synchronised yet; see `tombolo grant list`")
        } else if records.grants.confined.contains_key(&key.namespace) {
            "the namespace is confined, or this cluster has no grant; see `tombolo grant list`"
        } else {
            "this cluster has no grant for it; see `tombolo grant list`"
        };
        NotImported {
            cluster: cluster.to_string(),
            reason: why.to_owned(),
        }
    };
    let tries = |port: &ServicePort, plan: &Plan| {
        let import = import.filter(|import| {
            balances_requests(&import.spec, port, import.clusters.len()) && host.is_none()
        })?;
        Some(tries::of(
            plan,
            places(snapshot, import, &plan.tiers, &locality, &signals),
        ))
    };
    let of_service = |listener: &&FailedListener| listener.service == key;
    let failed: Vec<FailedListener> = observed
        .failed_listeners
        .iter()
        .filter(of_service)
        .cloned()
        .collect();
    let mut findings = services::unserved_exports(records, Some(&key));
    findings.extend(services::ineffective_annotations(records, Some(&key)));
    findings.extend(services::conditions(observed, Some(&key)));
    findings.extend(services::failed_listeners(observed.cluster.as_str(), &failed));
    findings.extend(reported(observed.cluster.as_str(), &observed.inspect.problems));
    Ok(ServiceExplanation {
        source,
        service: key.to_string(),
        from: observed.cluster.to_string(),
        fresh: snapshot.fresh,
        service_type: import.map(|import| import.spec.service_type.as_str()),
        ips: import.map(|import| import.ips.clone()).unwrap_or_default(),
        merge: merge.map(|merge| Merge {
            winner: merge.merged.winner.to_string(),
            decided_by: merge.decided_by.map(|decided| decided.as_str()),
            precedence: merge
                .precedence
                .iter()
                .map(|claim| PrecedenceItem {
                    cluster: claim.cluster.to_string(),
                    created_unix_ms: claim.created_ms,
                    admitted: claim.admitted,
                })
                .collect(),
            conflicts: merge
                .merged
                .conflicts
                .iter()
                .map(|(kind, message)| Conflict {
                    reason: kind.reason(),
                    message: message.clone(),
                })
                .collect(),
            loss_policy: merge.merged.loss_policy.as_str(),
        }),
        clusters: clusters
            .iter()
            .map(|exporter| Exporter {
                cluster: exporter.cluster.to_string(),
                own: exporter.own,
                lease: exporter.lease.map(|lease| lease.as_str()),
                link: exporter.link.state.as_str(),
                rtt_ms: exporter.link.rtt.map(|rtt| rtt.as_secs_f64() * 1000.0),
                loss_policy: exporter.loss_policy.as_str(),
                priority: exporter.priority.unwrap_or_default().number(),
                verdict: exporter.verdict.as_str(),
                why: exporter.why(),
            })
            .collect(),
        not_imported: not_imported.iter().map(reason).collect(),
        ports: ports
            .iter()
            .map(|(port, plan)| {
                explain_port(port, plan, host, &failed, tries(port, plan).unwrap_or_default())
            })
            .collect(),
        findings,
    })
}

fn explain_port(
    port: &ServicePort,
    plan: &Plan,
    host: Option<&Host>,
    failed: &[FailedListener],
    tries: Vec<tries::Try>,
) -> Port {
    let matches_host = |cluster: &ClusterId, endpoint: &tombolo_clusterset::Endpoint| {
        host.is_none_or(|host| host.matches(cluster, endpoint))
    };
    let tiers = plan.tiers.iter().map(|tier| Tier {
        rank: rank_word(tier.rank),
        share: f64::from(tier.share) / f64::from(tombolo_clusterset::balance::select::SHARE_ALL),
        endpoints: tier
            .candidates
            .iter()
            .filter(|candidate| matches_host(&candidate.cluster, &candidate.endpoint))
            .map(|candidate| Endpoint {
                cluster: candidate.cluster.to_string(),
                address: candidate.endpoint.address,
                port: candidate.port,
                zone: candidate.endpoint.zone.clone(),
                hostname: candidate.endpoint.hostname.as_ref().map(ToString::to_string),
            })
            .collect(),
    });
    let left = plan.left_out.iter().filter(|(cluster, endpoint, _)| {
        endpoint
            .as_ref()
            .is_none_or(|endpoint| matches_host(cluster, endpoint))
    });
    Port {
        port: PortItem {
            name: port.name.clone(),
            protocol: port.protocol.as_str(),
            port: port.port,
        },
        order: tiers.filter(|tier| !tier.endpoints.is_empty()).collect(),
        tries,
        left_out: left
            .map(|(cluster, endpoint, reason)| Exclusion {
                cluster: cluster.to_string(),
                address: endpoint.as_ref().map(|endpoint| endpoint.address),
                reason: reason.as_str(),
            })
            .collect(),
        listener_failure: failed
            .iter()
            .find(|listener| {
                listener.role == "gateway"
                    && (listener.port, listener.protocol.as_str()) == (port.port, port.protocol.as_str())
            })
            .map(|listener| listener.failure.clone()),
    }
}

fn rank_word(rank: Rank) -> &'static str {
    match rank {
        Rank::Node => "node",
        Rank::Zone => "zone",
        Rank::Region => "region",
        Rank::Cluster => "cluster",
        Rank::Remote(_) => "remote",
        Rank::Drained(_) => "drained",
        Rank::LastResort(_) => "last resort",
        Rank::Terminating => "terminating",
        Rank::Unhealthy => "unhealthy",
    }
}

#[cfg(test)]
mod tests {
    use super::super::get::fixtures;
    use super::*;
    use crate::operator::view::From;

    pub(super) fn explained() -> ServiceExplanation {
        explained_by(&fixtures::west())
    }

    fn explained_by(observed: &ObservedCluster) -> ServiceExplanation {
        let records = BrokerRecords::from_agent(&observed.snapshot, &observed.inspect.records);
        let source = Source {
            from: From::Broker,
            by: "127.10.0.1:7400".into(),
            age_ms: Some(0),
            fresh: true,
        };
        explain_service(source, &records, observed, &fixtures::key(), None, None).expect("an explanation")
    }

    #[test]
    fn cluster_whose_dns_does_not_forward_is_a_problem() {
        assert!(!explained().findings.iter().any(Finding::is_problem));
        let mut observed = fixtures::west();
        observed.inspect.problems.push(tombolo_wire::v1::ClusterProblem {
            message: "its pods cannot resolve clusterset.local: NXDOMAIN".into(),
            advice: "run `tombolo join`".into(),
            is_warning: false,
        });
        let explained = explained_by(&observed);
        assert!(explained.findings.iter().any(Finding::is_problem));
        let text = text::of(&explained);
        assert!(
            text.contains("cannot resolve clusterset.local: NXDOMAIN; run `tombolo join`"),
            "{text}"
        );
    }

    #[test]
    fn endpoints_that_cannot_give_mtls_from_pod_to_pod_are_named() {
        let observed = fixtures::west();
        let mut records = BrokerRecords::from_agent(&observed.snapshot, &observed.inspect.records);
        let mut findings_with = |name: &str| {
            for record in records.exports.values_mut() {
                record
                    .export
                    .spec
                    .annotations
                    .insert(name.to_owned(), "required".to_owned());
            }
            services::ineffective_annotations(&records, None)
        };
        assert!(
            findings_with("tombolo.io/end-to-end")[0]
                .line()
                .contains("without a sidecar")
        );
        assert!(findings_with("tombolo.io/mtls").is_empty());
    }

    #[test]
    fn dns_names_and_keys_are_parsed() {
        let table = [
            ("shop/checkout", Some(("shop/checkout", None))),
            (
                "checkout.shop.svc.clusterset.local",
                Some(("shop/checkout", None)),
            ),
            (
                "Checkout.Shop.svc.clusterset.local.",
                Some(("shop/checkout", None)),
            ),
            (
                "ledger-0.west.ledger.shop.svc.clusterset.local",
                Some(("shop/ledger", Some("ledger-0"))),
            ),
            ("checkout.shop", None),
            ("checkout.shop.svc.cluster.local", None),
            ("shop/", None),
        ];
        for (text, expected) in table {
            let parsed = parse(text).ok();
            let parsed = parsed
                .as_ref()
                .map(|(key, host)| (key.to_string(), host.as_ref().map(|host| host.label.as_str())));
            let expected = expected.map(|(key, host)| (key.to_owned(), host));
            assert_eq!(parsed, expected, "{text}");
        }
    }

    #[test]
    fn host_matches_one_endpoint_of_one_cluster() {
        let endpoint = |hostname: Option<&str>| tombolo_clusterset::Endpoint {
            address: [10, 1, 2, 3].into(),
            readiness: tombolo_clusterset::Readiness::Ready,
            hostname: hostname.map(|name| Label::parse(name).expect("a label")),
            zone: String::new(),
            node: String::new(),
            labels: Default::default(),
        };
        let host = |name: &str| parse(name).expect("a name").1.expect("a host");
        let west = ClusterId::parse("west").expect("an id");
        let east = ClusterId::parse("east").expect("an id");
        let named = host("ledger-0.west.ledger.shop.svc.clusterset.local");
        assert!(named.matches(&west, &endpoint(Some("ledger-0"))));
        assert!(!named.matches(&east, &endpoint(Some("ledger-0"))));
        let nameless = host("10-1-2-3.east.db.shop.svc.clusterset.local");
        assert!(nameless.matches(&east, &endpoint(None)));
        assert!(!nameless.matches(&east, &endpoint(Some("db-0"))));
    }

    #[test]
    fn port_without_a_listener_gets_no_flows() {
        let mut observed = fixtures::west();
        observed.failed_listeners = vec![FailedListener {
            role: "gateway",
            service: fixtures::key(),
            port: 8080,
            protocol: "TCP".into(),
            failure: "permission denied; use another port".into(),
        }];
        let explained = explained_by(&observed);
        assert!(
            explained.findings.iter().any(Finding::is_problem),
            "{explained:?}"
        );
        let text = text::of(&explained);
        assert!(
            text.contains("new flows fail: permission denied; use another port"),
            "{text}"
        );
        assert!(!text.contains("100% of new flows"), "{text}");
    }

    #[test]
    fn explanation_has_order_and_reasons() {
        let explained = explained();
        let merge = explained.merge.as_ref().expect("records");
        assert_eq!(
            (merge.winner.as_str(), merge.decided_by),
            ("west", Some("its export is the oldest"))
        );
        assert_eq!(merge.conflicts.len(), 1);
        let order: Vec<(&str, f64)> = explained.ports[0]
            .order
            .iter()
            .map(|tier| (tier.rank, tier.share))
            .collect();
        assert_eq!(order, [("zone", 1.0), ("remote", 0.0)]);
        assert_eq!(explained.ports[0].left_out[0].reason, "not ready");
    }
}
