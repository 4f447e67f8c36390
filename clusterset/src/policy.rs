//! Settings of the operator: grants, reserved namespaces, the loss policy and mTLS of endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use crate::export::ServiceSpec;
use crate::mesh::{EXCLUDE_INBOUND_PORTS, SIDECAR_LABEL};
use crate::name::{ClusterId, Namespace, ServiceKey};
use crate::snapshot::Snapshot;

/// The annotation in a ServiceExport's `exportedAnnotations` that declares that every endpoint of the export has a sidecar that
/// terminates the clusterset's mTLS.
pub const MTLS_ANNOTATION: &str = "tombolo.io/mtls";

/// The value of [`MTLS_ANNOTATION`] that enables mTLS. All others are ignored.
pub const MTLS_REQUIRED: &str = "required";

/// The annotation in a ServiceExport's `exportedAnnotations` that says when clients use other clusters: [`LOCAL_FIRST`] or `spread`.
pub const LOCALITY_ANNOTATION: &str = "tombolo.io/locality";

/// The value of [`LOCALITY_ANNOTATION`] with which clients use other clusters only if no endpoint of their own can serve them.
pub const LOCAL_FIRST: &str = "local-first";

/// Whether the service itself asks for [`LOCAL_FIRST`].
pub(crate) fn is_local_first(spec: &ServiceSpec) -> bool {
    let locality = spec.annotations.get(LOCALITY_ANNOTATION);
    locality.is_some_and(|value| value == LOCAL_FIRST)
}

/// The annotation of a ServiceExport that sets its [`LossPolicy`].
pub const ON_LOSS_ANNOTATION: &str = "tombolo.io/on-loss";

/// The annotation of a ServiceExport that names further labels of its endpoints, separated by commas. Other clusters receive them, so
/// that traffic policies can select subsets by them.
pub const SUBSET_LABELS_ANNOTATION: &str = "tombolo.io/subset-labels";

/// Labels of endpoints that all clusters receive.
const SUBSET_LABELS: [&str; 4] = [
    "version",
    "app.kubernetes.io/version",
    SIDECAR_LABEL,
    EXCLUDE_INBOUND_PORTS.annotation,
];

/// The labels of endpoints that other clusters receive. `annotation` is the value of [`SUBSET_LABELS_ANNOTATION`].
#[must_use]
pub fn subset_labels(annotation: Option<&str>) -> BTreeSet<String> {
    let named = annotation.unwrap_or_default().split(',').map(str::trim);
    let named = named.filter(|name| !name.is_empty());
    named.chain(SUBSET_LABELS).map(str::to_owned).collect()
}

/// When to stop using a cluster's endpoints after its lease, the link to it, or both are lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LossPolicy {
    /// Never withdraw the endpoints: they remain the last resort.
    Keep,
    /// Use the endpoints as last resort while the link is lost. Withdraw them after both lease and link were lost for a grace
    /// period.
    #[default]
    Degrade,
    /// Withdraw the endpoints as soon as the lease or the link is lost.
    Withdraw,
}

impl LossPolicy {
    /// The value in the annotation and the configuration.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Degrade => "degrade",
            Self::Withdraw => "withdraw",
        }
    }
}

/// [`ON_LOSS_ANNOTATION`] has an unknown value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{ON_LOSS_ANNOTATION} is '{0}'; use keep, degrade or withdraw")]
pub struct UnknownLossPolicy(String);

impl FromStr for LossPolicy {
    type Err = UnknownLossPolicy;

    fn from_str(text: &str) -> Result<Self, UnknownLossPolicy> {
        let known = [Self::Keep, Self::Degrade, Self::Withdraw];
        let named = known.into_iter().find(|policy| policy.as_str() == text);
        named.ok_or_else(|| UnknownLossPolicy(text.to_owned()))
    }
}

/// Whether to connect to this cluster's endpoints over mTLS. Only [`MTLS_ANNOTATION`] of this cluster's own export decides.
/// Probing the endpoints would be unsafe: an attacker who drops packets could cause a fallback to plain text. Other clusters
/// cannot know whether these pods have sidecars. None: this cluster does not export the service, so the answer is unknown and its
/// endpoints must not be called.
#[must_use]
pub fn endpoints_use_mtls(snapshot: &Snapshot, service: &ServiceKey) -> Option<bool> {
    let export = snapshot.exports.get(service)?;
    let value = export.spec.annotations.get(MTLS_ANNOTATION);
    Some(value.is_some_and(|value| value == MTLS_REQUIRED))
}

/// The grants of a clusterset and the namespaces reserved for named clusters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grants {
    /// Clusters that may import, by service and exporting cluster. Without an entry, all may.
    pub by_export: BTreeMap<(ServiceKey, ClusterId), BTreeSet<ClusterId>>,
    /// Clusters that may export, by namespace. Without an entry, all may.
    pub reserved: BTreeMap<Namespace, BTreeSet<ClusterId>>,
}

impl Grants {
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
