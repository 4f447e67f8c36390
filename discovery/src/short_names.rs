//! Which pods of a headless service have a name without a cluster.
//!
//! A cluster keeps its claim to a host name while it exports the service, also without the pod. So an outage never gives the
//! name to the pod of another cluster.

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::model::policy::has_short_names;
use tombolo_clusterset::{ClusterId, Export, Label, ServiceSpec, ServiceType};

use crate::watched::ClustersetState;

/// Most host names of one service. Further ones get no short name. Only pods with ever new names need so many.
const SHORT_NAMES_MAX: usize = 1_000;

/// The clusters that have had a pod with each host name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Claims(BTreeMap<Label, BTreeSet<ClusterId>>);

impl Claims {
    /// Reads the result of [`Self::to_text`]. Invalid words are left out, because an operator may have edited it.
    #[must_use]
    pub fn from_text(text: &str) -> Self {
        let claim = |word: &str| {
            let (name, clusters) = word.split_once('=')?;
            let clusters = clusters.split(',').map(|id| ClusterId::parse(id).ok());
            Some((Label::parse(name).ok()?, clusters.collect::<Option<_>>()?))
        };
        Self(text.split(' ').filter_map(claim).take(SHORT_NAMES_MAX).collect())
    }

    /// Like `a-0=east db-0=east,west`. Two clusters show that a name is ambiguous, and so the text fits into an annotation.
    #[must_use]
    pub fn to_text(&self) -> String {
        let words = self.0.iter().map(|(name, clusters)| {
            let clusters: Vec<&str> = clusters.iter().take(2).map(ClusterId::as_str).collect();
            format!("{name}={}", clusters.join(","))
        });
        words.collect::<Vec<_>>().join(" ")
    }

    /// Whether nothing is claimed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The claims with those of `exports`, which merge into `spec`.
    pub(crate) fn next(mut self, spec: &ServiceSpec, exports: &[&Export]) -> Self {
        if spec.service_type != ServiceType::Headless || !has_short_names(spec) {
            return Self::default();
        }

        self.0.retain(|_, clusters| {
            clusters.retain(|cluster| exports.iter().any(|export| export.cluster == *cluster));
            !clusters.is_empty()
        });

        for export in exports {
            let pods = export.slices.iter().flat_map(|slice| &slice.endpoints);
            for name in pods.filter_map(|pod| pod.hostname.as_ref()) {
                if self.0.len() < SHORT_NAMES_MAX || self.0.contains_key(name) {
                    self.0
                        .entry(name.clone())
                        .or_default()
                        .insert(export.cluster.clone());
                }
            }
        }
        self
    }

    /// The names that one cluster claims, and that are no cluster id.
    pub(crate) fn short_names(&self, watched: &ClustersetState) -> BTreeMap<Label, ClusterId> {
        let unique = self
            .0
            .iter()
            .filter(|(name, clusters)| clusters.len() == 1 && !watched.members.contains_key(name.as_str()));
        unique
            .filter_map(|(name, clusters)| Some((name.clone(), clusters.first()?.clone())))
            .collect()
    }
}
