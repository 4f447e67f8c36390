//! Settings of the operator: grants, reserved namespaces, and the annotations of exports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::model::app_protocol::{AppProtocol, app_protocol};
use crate::model::endpoint::Protocol;
use crate::model::endpoint::{EXCLUDED_PORTS_LABEL, SIDECAR_LABEL};
use crate::model::export::{ServicePort, ServiceSpec, ServiceType, SessionAffinity};
use crate::model::extra_ports::{self, EXTRA_PORTS_ANNOTATION};
use crate::model::foreign::ForeignDomain;
use crate::model::name::{ClusterId, Namespace, ServiceKey, excerpt};
use crate::model::priority::PRIORITY_ANNOTATION;
use crate::model::remote_calls::REMOTE_CALLS_ANNOTATION;
use crate::model::steering::CLOSE_AFTER_MAX;

/// The annotation in a ServiceExport's `exportedAnnotations` that declares that every endpoint of the export has a sidecar that
/// terminates the clusterset's mTLS.
pub const MTLS_ANNOTATION: &str = "tombolo.io/mtls";

/// The value of [`MTLS_ANNOTATION`] that enables mTLS. All others are ignored.
pub const MTLS_REQUIRED: &str = "required";

/// The annotation in `exportedAnnotations` with which sidecars of other clusters call the service only with mTLS from pod to pod. Its
/// value is [`MTLS_REQUIRED`].
pub const END_TO_END_ANNOTATION: &str = "tombolo.io/end-to-end";

/// The annotation in a ServiceExport's `exportedAnnotations` that says when clients use other clusters: [`LOCAL_FIRST`], [`SPREAD`] or
/// [`CHEAPEST`].
pub const LOCALITY_ANNOTATION: &str = "tombolo.io/locality";

/// The value of [`LOCALITY_ANNOTATION`] with which clients use other clusters only if no endpoint of their own can serve them.
pub const LOCAL_FIRST: &str = "local-first";

/// The value of [`LOCALITY_ANNOTATION`] with which kube-proxy uses the endpoints of all clusters alike.
pub const SPREAD: &str = "spread";

/// The value of [`LOCALITY_ANNOTATION`] with which clients prefer the cluster with the lowest cost, even to their own.
pub const CHEAPEST: &str = "cheapest";

/// The annotation in `exportedAnnotations` with the number of ready endpoints that a cluster needs for all its calls.
pub const MIN_READY_ANNOTATION: &str = "tombolo.io/min-ready";

/// The annotation in `exportedAnnotations` that excludes a service from drains with the value `false`.
pub const DRAIN_ANNOTATION: &str = "tombolo.io/drain";

/// The annotation in `exportedAnnotations` that ends connections to other clusters when the own one has been ready for this time.
pub const FAILBACK_ANNOTATION: &str = "tombolo.io/failback";

/// The annotation in `exportedAnnotations` that turns [`is_adaptive`] on or off for all TCP ports.
pub const ADAPTIVE_ANNOTATION: &str = "tombolo.io/adaptive-failover";

/// The annotation in `exportedAnnotations` that gives the pods of a headless service names without a cluster, with the value `true`.
pub const SHORT_NAMES_ANNOTATION: &str = "tombolo.io/short-names";

/// The annotation of a Service that says whether its own name fails over: [`FAILOVER_CLUSTERSET`] or [`FAILOVER_LOCAL`].
pub const FAILOVER_ANNOTATION: &str = "tombolo.io/failover";

/// The label of a namespace whose HTTP and gRPC Services are exported, and fail over. Its value is [`FAILOVER_CLUSTERSET`].
pub const FAILOVER_LABEL: &str = FAILOVER_ANNOTATION;

/// The value with which an own name fails over to other clusters.
pub const FAILOVER_CLUSTERSET: &str = "clusterset";

/// The value with which a Service stays local, although its namespace has [`FAILOVER_LABEL`].
pub const FAILOVER_LOCAL: &str = "local";

/// Highest value of [`MIN_READY_ANNOTATION`]: all endpoints that a clusterset can have.
const MIN_READY_MAX: usize = 250_000;

fn has_annotation(spec: &ServiceSpec, name: &str, value: &str) -> bool {
    spec.annotations.get(name).is_some_and(|found| found == value)
}

/// Whether the service has [`END_TO_END_ANNOTATION`]. Every value counts, so that a mistake does not remove the protection.
#[must_use]
pub fn requires_end_to_end(spec: &ServiceSpec) -> bool {
    spec.annotations.contains_key(END_TO_END_ANNOTATION)
}

/// Whether the service itself asks for [`LOCAL_FIRST`].
#[must_use]
pub fn is_local_first(spec: &ServiceSpec) -> bool {
    has_annotation(spec, LOCALITY_ANNOTATION, LOCAL_FIRST)
}

/// Whether kube-proxy prefers local endpoints of the service. `default` is the setting of the cluster.
#[must_use]
pub fn kube_proxy_prefers_local(spec: &ServiceSpec, default: bool) -> bool {
    is_local_first(spec) || (default && !has_annotation(spec, LOCALITY_ANNOTATION, SPREAD))
}

/// Whether the service asks for [`CHEAPEST`].
#[must_use]
pub fn prefers_cheapest(spec: &ServiceSpec) -> bool {
    has_annotation(spec, LOCALITY_ANNOTATION, CHEAPEST)
}

/// Whether the service asks for [`SHORT_NAMES_ANNOTATION`].
#[must_use]
pub fn has_short_names(spec: &ServiceSpec) -> bool {
    spec.annotations
        .get(SHORT_NAMES_ANNOTATION)
        .is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Whether a drain of the exporting cluster moves the calls to this export.
#[must_use]
pub fn follows_drains(spec: &ServiceSpec) -> bool {
    let value = spec.annotations.get(DRAIN_ANNOTATION);
    value.is_none_or(|value| !value.eq_ignore_ascii_case("false"))
}

/// The value of [`ADAPTIVE_ANNOTATION`]. A wrong value counts as false.
#[must_use]
pub fn adaptive_annotation(spec: &ServiceSpec) -> Option<bool> {
    Some(
        spec.annotations
            .get(ADAPTIVE_ANNOTATION)?
            .eq_ignore_ascii_case("true"),
    )
}

/// Whether the service lets results and a gradual failback move calls. None: only where they are HTTP.
#[must_use]
pub fn adaptive_choice(spec: &ServiceSpec) -> Option<bool> {
    if spec.session_affinity == SessionAffinity::ClientIp {
        return Some(false);
    }
    adaptive_annotation(spec)
}

/// Whether a connection to `port` may try another cluster while its own is only slow to accept it. `is_request` says that a sidecar
/// has detected HTTP.
#[must_use]
pub fn races_clusters(spec: &ServiceSpec, port: &ServicePort, is_request: bool) -> bool {
    adaptive_annotation(spec).unwrap_or_else(|| is_request || app_protocol(port) == AppProtocol::Http)
}

/// Whether the connections to `port` may be split among clusters that all have ready pods. That could harm a database.
#[must_use]
pub fn is_adaptive(spec: &ServiceSpec, port: &ServicePort) -> bool {
    port.protocol == Protocol::Tcp
        && adaptive_choice(spec).unwrap_or_else(|| app_protocol(port) == AppProtocol::Http)
}

/// Whether the gateway of a client without a sidecar reads the requests to `port`, and chooses a cluster for each.
#[must_use]
pub fn balances_requests(spec: &ServiceSpec, port: &ServicePort, exporters: usize) -> bool {
    exporters > 1
        && spec.service_type == ServiceType::ClusterSetIp
        && app_protocol(port) != AppProtocol::Other
        && is_adaptive(spec, port)
}

/// Whether calls to `port` return gradually to a cluster that is smaller than before.
#[must_use]
pub fn fails_back_gradually(spec: &ServiceSpec, port: &ServicePort) -> bool {
    is_adaptive(spec, port) && !is_local_first(spec) && min_ready(spec).is_none()
}

/// The value of [`FAILBACK_ANNOTATION`], if it is valid and has an effect.
#[must_use]
pub fn close_remote_after(spec: &ServiceSpec) -> Option<Duration> {
    let after = parse_failback(spec.annotations.get(FAILBACK_ANNOTATION)?);
    after.filter(|_| !has_annotation(spec, LOCALITY_ANNOTATION, SPREAD))
}

fn parse_failback(text: &str) -> Option<Duration> {
    let mut units = [("s", 1), ("m", 60), ("h", 3_600)].into_iter();
    let (number, unit) = units.find_map(|(suffix, unit)| Some((text.strip_suffix(suffix)?, unit)))?;

    let seconds = number.parse::<u64>().ok()?.checked_mul(unit)?;
    Some(Duration::from_secs(seconds)).filter(|after| *after <= CLOSE_AFTER_MAX)
}

/// The value of [`MIN_READY_ANNOTATION`], if it is valid.
pub(crate) fn min_ready(spec: &ServiceSpec) -> Option<usize> {
    parse_min_ready(spec.annotations.get(MIN_READY_ANNOTATION)?)
}

fn parse_min_ready(text: &str) -> Option<usize> {
    text.parse()
        .ok()
        .filter(|count| (1..=MIN_READY_MAX).contains(count))
}

/// Why one of the exported annotations that move calls has no effect, and what to do.
#[must_use]
pub fn ineffective_annotation(exported: &BTreeMap<String, String>) -> Option<(String, &'static str)> {
    exported.iter().find_map(|(name, value)| {
        let expected = match name.as_str() {
            LOCALITY_ANNOTATION if ![LOCAL_FIRST, SPREAD, CHEAPEST].contains(&value.as_str()) => {
                "use local-first, spread or cheapest"
            }
            MIN_READY_ANNOTATION if parse_min_ready(value).is_none() => {
                "use a number of endpoints, such as \"10\""
            }
            DRAIN_ANNOTATION | ADAPTIVE_ANNOTATION | SHORT_NAMES_ANNOTATION
                if !["true", "false"].contains(&value.to_ascii_lowercase().as_str()) =>
            {
                "use \"true\" or \"false\""
            }
            FAILBACK_ANNOTATION if parse_failback(value).is_none() => {
                "use a time of at most 24h, such as \"30s\" or \"5m\""
            }
            FAILBACK_ANNOTATION if exported.get(LOCALITY_ANNOTATION).is_some_and(|one| one == SPREAD) => {
                "remove it, or `tombolo.io/locality: spread`"
            }
            EXTRA_PORTS_ANNOTATION if extra_ports::parse(value).is_none() => {
                "use at most 100 ports, such as \"4567,4568/UDP\""
            }
            FAILOVER_ANNOTATION => "put it into the annotations of the Service",
            PRIORITY_ANNOTATION | REMOTE_CALLS_ANNOTATION => {
                "put it into metadata.annotations of the ServiceExport"
            }
            _ => return None,
        };
        Some((
            format!(
                "the exported annotation {name}: '{}' has no effect",
                excerpt(value)
            ),
            expected,
        ))
    })
}

/// The annotation of a ServiceExport that names further labels of its endpoints, separated by commas. Other clusters receive them, so
/// that traffic policies can select subsets by them.
pub const SUBSET_LABELS_ANNOTATION: &str = "tombolo.io/subset-labels";

/// Labels of endpoints that all clusters receive.
const SUBSET_LABELS: [&str; 4] = [
    "version",
    "app.kubernetes.io/version",
    SIDECAR_LABEL,
    EXCLUDED_PORTS_LABEL,
];

/// The labels of endpoints that other clusters receive. `annotation` is the value of [`SUBSET_LABELS_ANNOTATION`].
#[must_use]
pub fn subset_labels(annotation: Option<&str>) -> BTreeSet<String> {
    let named = annotation.unwrap_or_default().split(',').map(str::trim);
    let named = named.filter(|name| !name.is_empty());
    named.chain(SUBSET_LABELS).map(str::to_owned).collect()
}

/// Names a restriction that operators set and clear.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Restriction {
    /// The grant of a service for one exporter.
    Grant(ServiceKey, ClusterId),
    /// The grant of a service for all exporters.
    ServiceGrant(ServiceKey),
    /// The reservation of a namespace.
    Reservation(Namespace),
    /// The confinement of a namespace.
    Confinement(Namespace),
    /// The removal of a member.
    MemberRemoval(ClusterId),
    /// The removal of another trust domain.
    DomainRemoval(ForeignDomain),
}

/// The grants of a clusterset and the namespaces reserved for named clusters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grants {
    /// Clusters that may import, by service and exporting cluster. Without an entry, all may.
    pub by_export: BTreeMap<(ServiceKey, ClusterId), BTreeSet<ClusterId>>,
    /// Clusters that may export, by namespace. Without an entry, all may.
    pub reserved: BTreeMap<Namespace, BTreeSet<ClusterId>>,
    /// The label by which each namespace is confined. Brokers derive a grant for every export from it.
    pub confined: BTreeMap<Namespace, String>,
}

impl Grants {
    /// The clusters that may use the export of `key` by `exporter`. None: all. In a confined namespace, none may before the
    /// brokers have admitted the export and derived its grant.
    #[must_use]
    pub fn importers(&self, key: &ServiceKey, exporter: &ClusterId) -> Option<BTreeSet<ClusterId>> {
        let granted = self.by_export.get(&(key.clone(), exporter.clone())).cloned();
        granted.or_else(|| self.confined.contains_key(&key.namespace).then(BTreeSet::new))
    }

    /// Whether `importer` may use the export of `key` by `exporter`.
    #[must_use]
    pub fn may_import(&self, key: &ServiceKey, exporter: &ClusterId, importer: &ClusterId) -> bool {
        exporter == importer
            || self
                .by_export
                .get(&(key.clone(), exporter.clone()))
                .is_none_or(|importers| importers.contains(importer))
    }

    /// Whether `cluster` may export from `namespace`.
    #[must_use]
    pub fn may_export(&self, namespace: &Namespace, cluster: &ClusterId) -> bool {
        self.reserved
            .get(namespace)
            .is_none_or(|clusters| clusters.contains(cluster))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_annotation_of_one_cluster_has_no_effect_among_the_exported_ones() {
        for name in [PRIORITY_ANNOTATION, REMOTE_CALLS_ANNOTATION] {
            let exported = BTreeMap::from([(name.to_owned(), "1".to_owned())]);
            let (message, advice) = ineffective_annotation(&exported).unwrap();

            assert_eq!(
                message,
                format!("the exported annotation {name}: '1' has no effect")
            );
            assert_eq!(advice, "put it into metadata.annotations of the ServiceExport");
        }
    }
}
