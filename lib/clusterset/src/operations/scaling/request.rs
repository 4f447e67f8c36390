//! The annotations with which a ServiceExport lets Tombolo scale its workload.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::capacity::REPLICAS_MAX;
use crate::model::name::excerpt;

const SCALE: &str = "tombolo.io/scale";
const REPLICAS: &str = "tombolo.io/replicas";

/// Most scaled exports of one cluster. Their records share a ConfigMap.
pub const SERVICES_MAX: usize = 1_000;

/// The longest name of an object.
const NAME_MAX: usize = 253;

/// What an export allows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// What to scale.
    pub target: ScaleTarget,
    /// The bounds of the floor.
    pub range: Range,
}

/// An object in the namespace of the export.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScaleTarget {
    /// A HorizontalPodAutoscaler.
    Hpa(String),
    /// A Deployment without one.
    Deployment(String),
}

/// Replicas, both included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// The floor at all times. It replaces the field that Git must omit.
    pub min: u32,
    /// The highest floor.
    pub max: u32,
}

/// Why the annotations have no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message is its documentation")]
pub enum RequestError {
    #[error("{SCALE} is '{0}'; use hpa/NAME or deployment/NAME")]
    Target(String),
    #[error("{REPLICAS} is '{0}'; use a range such as 2-30, which ends at 1 to {REPLICAS_MAX}")]
    Range(String),
    #[error("{0} is missing; set both {SCALE} and {REPLICAS}")]
    Missing(&'static str),
    #[error(
        "{SCALE} and {REPLICAS} differ between clusters; move them from spec.exportedAnnotations to metadata.annotations"
    )]
    Exported,
    #[error("the ServiceExport {0} names the same workload; annotate only one of them")]
    Shared(String),
    #[error("a cluster can scale {SERVICES_MAX} exports; remove {SCALE} from others")]
    TooMany,
}

impl Request {
    /// Reads the `own` annotations of a ServiceExport. None if neither they nor the `exported` ones are about scaling.
    #[must_use]
    pub fn read(
        own: &BTreeMap<String, String>,
        exported: &BTreeMap<String, String>,
    ) -> Option<Result<Self, RequestError>> {
        if exported.contains_key(SCALE) || exported.contains_key(REPLICAS) {
            return Some(Err(RequestError::Exported));
        }

        match (own.get(SCALE), own.get(REPLICAS)) {
            (None, None) => None,
            (None, Some(_)) => Some(Err(RequestError::Missing(SCALE))),
            (Some(_), None) => Some(Err(RequestError::Missing(REPLICAS))),
            (Some(target), Some(range)) => Some(Self::parse(target, range)),
        }
    }

    fn parse(target: &str, range: &str) -> Result<Self, RequestError> {
        let quoted = |text: &str| excerpt(text).escape_debug().to_string();
        Ok(Self {
            target: ScaleTarget::parse(target).ok_or_else(|| RequestError::Target(quoted(target)))?,
            range: Range::parse(range).ok_or_else(|| RequestError::Range(quoted(range)))?,
        })
    }
}

impl ScaleTarget {
    /// The name becomes part of a URL, so it must be one that Kubernetes allows.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (kind, name) = text.trim().split_once('/')?;
        let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        if name.len() > NAME_MAX
            || !name.starts_with(is_plain)
            || !name.chars().all(|c| is_plain(c) || "-.".contains(c))
        {
            return None;
        }

        match kind.to_ascii_lowercase().as_str() {
            "hpa" | "horizontalpodautoscaler" => Some(Self::Hpa(name.to_owned())),
            "deployment" | "deploy" => Some(Self::Deployment(name.to_owned())),
            _ => None,
        }
    }
}

impl fmt::Display for ScaleTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hpa(name) => write!(f, "hpa/{name}"),
            Self::Deployment(name) => write!(f, "deployment/{name}"),
        }
    }
}

impl Range {
    fn parse(text: &str) -> Option<Self> {
        let (min, max) = text.split_once('-')?;
        let min: u32 = min.trim().parse().ok()?;
        let max = max.trim().parse().ok()?;
        (min.max(1)..=REPLICAS_MAX)
            .contains(&max)
            .then_some(Self { min, max })
    }
}
