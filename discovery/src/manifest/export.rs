//! `multicluster.x-k8s.io` ServiceExport, `v1alpha1` and `v1beta1`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;

use serde::Deserialize;
use tombolo_clusterset::model::loss_policy::ON_LOSS_ANNOTATION;
use tombolo_clusterset::model::policy::{SUBSET_LABELS_ANNOTATION, subset_labels};
use tombolo_clusterset::model::priority::PRIORITY_ANNOTATION;
use tombolo_clusterset::model::remote_calls::{REMOTE_CALLS_ANNOTATION, RemoteCalls};
use tombolo_clusterset::operations::scaling::{Request, RequestError};
use tombolo_clusterset::{LossPolicy, Priority, ServiceKey, ServiceName};

use super::documents::Document;
use super::scalar::{Meta, with_first_line};
use super::tree::Problem;

/// Most bytes of exported labels and annotations in total: the API's limit for the annotations of one object.
const MAX_EXPORTED_BYTES: usize = 256 << 10;

/// Longest UID, bytes: a UUID has 36.
const UID_MAX: usize = 128;

/// A ServiceExport.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportManifest {
    /// First line of the document.
    pub line: u32,
    /// The exported service.
    pub key: ServiceKey,
    /// `metadata.uid`, if set.
    pub uid: Option<String>,
    /// `metadata.creationTimestamp`, milliseconds since the Unix epoch, if set.
    pub created_ms: Option<u64>,
    /// `spec.exportedLabels`.
    pub labels: BTreeMap<String, String>,
    /// `spec.exportedAnnotations`.
    pub annotations: BTreeMap<String, String>,
    /// The value of [`ON_LOSS_ANNOTATION`].
    pub loss_policy: LossPolicy,
    /// The value of [`PRIORITY_ANNOTATION`].
    pub priority: Priority,
    /// The value of [`REMOTE_CALLS_ANNOTATION`].
    pub remote_calls: RemoteCalls,
    /// What is wrong with each annotation whose invalid value counts as the default.
    pub invalid_annotations: Vec<String>,
    /// The labels of endpoints that other clusters receive.
    pub subset_labels: BTreeSet<String>,
    /// Set if it asks Tombolo to scale its workload.
    pub scale: Option<Result<Request, RequestError>>,
}

/// The used fields of a ServiceExport.
#[derive(Deserialize)]
pub(super) struct Raw {
    metadata: Meta<ServiceName>,
    #[serde(default)]
    spec: Spec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    #[serde(default)]
    exported_labels: BTreeMap<String, String>,
    #[serde(default)]
    exported_annotations: BTreeMap<String, String>,
}

impl ExportManifest {
    /// An export without settings.
    pub(super) fn plain(key: ServiceKey, line: u32) -> Self {
        Self {
            line,
            key,
            uid: None,
            created_ms: None,
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            loss_policy: LossPolicy::default(),
            priority: Priority::FIRST,
            remote_calls: RemoteCalls::default(),
            invalid_annotations: Vec::new(),
            subset_labels: subset_labels(None),
            scale: None,
        }
    }
}

pub(super) fn read(document: &Document<'_>) -> Result<ExportManifest, Problem> {
    let raw: Raw = document.parse()?;
    let key = raw.metadata.key();
    let exported = raw
        .spec
        .exported_labels
        .iter()
        .chain(&raw.spec.exported_annotations);
    let bytes: usize = exported.map(|(name, value)| name.len() + value.len()).sum();
    if bytes > MAX_EXPORTED_BYTES {
        let reason = format!(
            "ServiceExport {key} exports {bytes} bytes of labels and annotations; at most {MAX_EXPORTED_BYTES} are allowed"
        );
        return with_first_line(document, Err(reason));
    }
    match with_first_line(document, raw.into_manifest(document.first_line()))? {
        (manifest, None) => Ok(manifest),
        (_, Some(problem)) => with_first_line(document, Err(format!("ServiceExport {key}: {problem}"))),
    }
}

impl Raw {
    /// If the loss policy is invalid, the default is used and the second value explains the error.
    pub(super) fn into_manifest(self, line: u32) -> Result<(ExportManifest, Option<String>), String> {
        let Self { metadata, spec } = self;
        let key = metadata.key();
        let is_invalid = |uid: &String| uid.len() > UID_MAX || uid.chars().any(char::is_control);
        if metadata.uid.as_ref().is_some_and(is_invalid) {
            return Err(format!(
                "ServiceExport {key}: metadata.uid must have at most {UID_MAX} bytes and no control characters"
            ));
        }
        let annotation = |name: &str| metadata.annotations.get(name).map(String::as_str);
        let (loss_policy, problem) = match annotation(ON_LOSS_ANNOTATION).map(str::parse) {
            None => (LossPolicy::default(), None),
            Some(Ok(policy)) => (policy, None),
            Some(Err(error)) => (LossPolicy::default(), Some(error.to_string())),
        };

        let mut invalid_annotations = Vec::new();
        let priority = parse_or_default(annotation(PRIORITY_ANNOTATION), &mut invalid_annotations);
        let remote_calls = parse_or_default(annotation(REMOTE_CALLS_ANNOTATION), &mut invalid_annotations);

        let manifest = ExportManifest {
            line,
            key,
            uid: metadata.uid,
            created_ms: metadata.creation_timestamp.map(|time| time.0),
            scale: Request::read(&metadata.annotations, &spec.exported_annotations),
            labels: spec.exported_labels,
            annotations: spec.exported_annotations,
            loss_policy,
            priority,
            remote_calls,
            invalid_annotations,
            subset_labels: subset_labels(annotation(SUBSET_LABELS_ANNOTATION)),
        };
        Ok((manifest, problem))
    }
}

/// The value of an annotation. An invalid one counts as the default, and its error is added to `errors`.
fn parse_or_default<T: Default + FromStr<Err: Display>>(text: Option<&str>, errors: &mut Vec<String>) -> T {
    match text.map(str::parse::<T>) {
        None => T::default(),
        Some(Ok(value)) => value,
        Some(Err(error)) => {
            errors.push(error.to_string());
            T::default()
        }
    }
}
