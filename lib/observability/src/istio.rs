//! The series of a sidecar as Istio's standard metrics, so that Flagger, Argo Rollouts and dashboards for Istio work.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use tombolo_clusterset::mesh::edges::{DURATION_BOUNDS_MS, Security};

use crate::call::{CLIENT_GONE, Cause, Direction, Labels, Protocol};
use crate::reporter::Reporter;
use crate::series::Table;
use crate::series::{SIZE_BOUNDS, Totals};
use crate::workload::Workload;

const UNKNOWN: &str = "unknown";

/// The labels of one end of a call, in the order of [`End::values`].
const SOURCE: [&str; 8] = [
    "source_workload",
    "source_workload_namespace",
    "source_principal",
    "source_app",
    "source_version",
    "source_canonical_service",
    "source_canonical_revision",
    "source_cluster",
];
const DESTINATION: [&str; 8] = [
    "destination_workload",
    "destination_workload_namespace",
    "destination_principal",
    "destination_app",
    "destination_version",
    "destination_canonical_service",
    "destination_canonical_revision",
    "destination_cluster",
];

type Rows = BTreeMap<Vec<(&'static str, String)>, Totals>;

/// Writes all metrics of `series`.
pub(crate) fn encode(reporter: &Reporter, series: &Table, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
    let mut requests = Rows::new();
    let mut connections = Rows::new();
    for (labels, totals) in series.totals() {
        let rows = match labels.protocol {
            Protocol::Http | Protocol::Grpc => &mut requests,
            Protocol::Tcp => &mut connections,
            Protocol::Udp => continue,
        };
        rows.entry(label_set(reporter, &labels)).or_default().add(&totals);
    }
    let out = &mut encoder;
    counter(
        out,
        "istio_requests",
        "HTTP and gRPC requests",
        &requests,
        |all| all.calls,
    )?;
    let name = "istio_request_duration_milliseconds";
    let help = "Time from the head of a request to the end of its response";
    histogram(out, name, help, &DURATION_BOUNDS_MS, &requests, |all| {
        (&all.durations.0, all.took_ms)
    })?;
    let name = "istio_request_bytes";
    let help = "Sizes of the bodies of requests";
    histogram(out, name, help, &SIZE_BOUNDS, &requests, |all| {
        (&all.requests.buckets, all.requests.bytes as f64)
    })?;
    let name = "istio_response_bytes";
    let help = "Sizes of the bodies of responses";
    histogram(out, name, help, &SIZE_BOUNDS, &requests, |all| {
        (&all.responses.buckets, all.responses.bytes as f64)
    })?;
    counter(
        out,
        "istio_tcp_connections_opened",
        "Connections without HTTP",
        &connections,
        |all| all.calls,
    )?;
    counter(
        out,
        "istio_tcp_connections_closed",
        "Those that have ended",
        &connections,
        |all| all.closed,
    )?;
    counter(
        out,
        "istio_tcp_received_bytes",
        "Bytes from their clients",
        &connections,
        |all| all.requests.bytes,
    )?;
    counter(
        out,
        "istio_tcp_sent_bytes",
        "Bytes to their clients",
        &connections,
        |all| all.responses.bytes,
    )
}

fn counter(
    out: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    rows: &Rows,
    of: fn(&Totals) -> u64,
) -> fmt::Result {
    let mut metric = out.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (labels, totals) in rows {
        metric
            .encode_family(labels)?
            .encode_counter::<NoLabelSet, _, u64>(&of(totals), None)?;
    }
    Ok(())
}

/// `of` returns the buckets and the sum.
fn histogram(
    out: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    bounds: &[f64],
    rows: &Rows,
    of: fn(&Totals) -> (&[u64], f64),
) -> fmt::Result {
    let mut metric = out.encode_descriptor(name, help, None, MetricType::Histogram)?;
    for (labels, totals) in rows {
        let (counts, sum) = of(totals);
        let bounds = bounds.iter().copied().chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(counts.iter().copied()).collect();
        metric
            .encode_family(labels)?
            .encode_histogram::<NoLabelSet>(sum, totals.calls, &buckets, None)?;
    }
    Ok(())
}

/// One end of a call. Empty texts are not known.
#[derive(Debug, Default)]
struct End {
    workload: Workload,
    namespace: String,
    cluster: String,
}

impl End {
    fn values(self, trust_domain: &str) -> [String; 8] {
        let Self {
            workload,
            namespace,
            cluster,
        } = self;
        let Workload {
            name,
            app,
            version,
            account,
        } = workload;
        let principal = match account.is_empty() {
            true => String::new(),
            false => format!("spiffe://{trust_domain}/cluster/{cluster}/ns/{namespace}/sa/{account}"),
        };
        let service = if app.is_empty() { name.clone() } else { app.clone() };
        let revision = if version.is_empty() {
            "latest".to_owned()
        } else {
            version.clone()
        };
        let values = [
            name, namespace, principal, app, version, service, revision, cluster,
        ];
        values.map(|value| {
            if value.is_empty() {
                UNKNOWN.to_owned()
            } else {
                value
            }
        })
    }
}

/// The end that is not this sidecar.
fn other_end(labels: &Labels) -> End {
    let named = Workload::of_header(&labels.peer);
    let cluster = labels
        .cluster
        .as_ref()
        .map(ToString::to_string)
        .unwrap_or_default();
    let (workload, namespace) = match (labels.direction, labels.calling_account()) {
        // The certificate decides about the account.
        (Direction::Inbound, Some((namespace, account))) => {
            let workload = named.unwrap_or_else(|| Workload::of_account(account));
            (
                Workload {
                    account: account.to_owned(),
                    ..workload
                },
                namespace.to_owned(),
            )
        }
        (Direction::Inbound, None) => Default::default(),
        (Direction::Outbound, _) => {
            let version = labels.version.as_deref().unwrap_or_default().to_owned();
            let namespace = labels
                .service
                .as_ref()
                .map(|service| service.namespace.to_string());
            (
                named.unwrap_or(Workload {
                    version,
                    ..Workload::default()
                }),
                namespace.unwrap_or_default(),
            )
        }
    };
    End {
        workload,
        namespace,
        cluster,
    }
}

fn label_set(reporter: &Reporter, labels: &Labels) -> Vec<(&'static str, String)> {
    let own = reporter.own.clone().map(|(namespace, workload)| End {
        workload,
        namespace: namespace.to_string(),
        cluster: reporter.cluster.to_string(),
    });
    let (side, source, destination) = match labels.direction {
        Direction::Outbound => ("source", own.unwrap_or_default(), other_end(labels)),
        Direction::Inbound => ("destination", other_end(labels), own.unwrap_or_default()),
    };
    let trust_domain = reporter.trust_domain.get().map_or(UNKNOWN, String::as_str);
    let [host, name, namespace] = match &labels.service {
        None => [UNKNOWN; 3].map(str::to_owned),
        Some(service) => {
            let name = service.name.to_string();
            let namespace = service.namespace.to_string();
            let host = service.name.host().map(str::to_owned);
            [
                host.unwrap_or_else(|| format!("{name}.{namespace}.svc.cluster.local")),
                name,
                namespace,
            ]
        }
    };
    let security = if labels.security == Security::Mtls {
        "mutual_tls"
    } else {
        "none"
    };
    let mut set = vec![("reporter", side.to_owned())];
    set.extend(SOURCE.into_iter().zip(source.values(trust_domain)));
    set.extend(DESTINATION.into_iter().zip(destination.values(trust_domain)));
    set.extend([
        ("destination_service", host),
        ("destination_service_name", name),
        ("destination_service_namespace", namespace),
        ("request_protocol", labels.protocol.as_str().to_owned()),
        ("response_flags", Cause::flag(labels.cause).to_owned()),
        ("connection_security_policy", security.to_owned()),
    ]);
    let status = if labels.status == CLIENT_GONE {
        0
    } else {
        labels.status
    };
    set.extend(
        labels
            .protocol
            .is_request()
            .then(|| ("response_code", status.to_string())),
    );
    set.extend(
        labels
            .grpc_status
            .map(|status| ("grpc_response_status", status.to_string())),
    );
    set.extend(labels.rule.is_some().then(|| ("tombolo_route", labels.route())));
    set.extend(
        labels
            .subset
            .as_deref()
            .map(|subset| ("tombolo_subset", subset.to_owned())),
    );
    set
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;

    use super::*;
    use crate::fixtures::{MEASURED, inbound, observer, outbound};

    #[test]
    fn both_ends_have_the_labels_of_istio() {
        let observer = observer();
        let mut registry = Registry::default();
        observer.register(&mut registry);
        let quoted = Labels {
            subset: Some("a\"\nb".into()),
            ..outbound()
        };
        for labels in [outbound(), outbound(), inbound(), quoted] {
            observer.request(&labels, &MEASURED);
        }
        observer
            .connection(
                &Labels {
                    protocol: Protocol::Tcp,
                    ..inbound()
                },
                false,
            )
            .carried(3, 4);
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        for (start, parts, value) in [
            (
                r#"istio_requests_total{reporter="source",source_workload="web",source_workload_namespace="shop","#,
                &[
                    r#"source_principal="spiffe://demo/cluster/east/ns/shop/sa/front",source_app="store",source_version="v1""#,
                    r#"destination_workload="cart-v2""#,
                    r#"destination_cluster="west",destination_service="cart.shop.svc.cluster.local""#,
                    r#"connection_security_policy="mutual_tls",response_code="200""#,
                    r#"tombolo_subset="v2""#,
                ][..],
                "2",
            ),
            (
                r#"istio_requests_total{reporter="destination",source_workload="api",source_workload_namespace="pay","#,
                &[
                    r#"destination_workload="web",destination_workload_namespace="shop""#,
                    r#"response_code="503""#,
                ],
                "1",
            ),
            ("istio_requests_total", &[r#"tombolo_subset="a\"\nb""#], "1"),
            (
                "istio_request_duration_milliseconds_bucket",
                &[r#"le="1.0""#, r#"subset="v2""#],
                "0",
            ),
            (
                "istio_request_duration_milliseconds_bucket",
                &[r#"le="5.0""#, r#"subset="v2""#],
                "2",
            ),
            (
                "istio_request_duration_milliseconds_bucket",
                &[r#"le="+Inf""#, r#"subset="v2""#],
                "2",
            ),
            ("istio_response_bytes_sum", &[r#"subset="v2""#], "4000.0"),
            ("istio_tcp_sent_bytes_total", &[], "4"),
            ("istio_tcp_connections_closed_total", &[], "1"),
        ] {
            let line = text
                .lines()
                .find(|line| line.starts_with(start) && parts.iter().all(|part| line.contains(part)));
            assert_eq!(
                line.and_then(|line| line.rsplit(' ').next()),
                Some(value),
                "{start} {parts:?}\n{text}"
            );
        }
    }
}
