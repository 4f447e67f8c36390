//! `v1` Namespace. Only its label for failover is read.

use std::collections::BTreeMap;

use serde::Deserialize;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::model::name::excerpt;
use tombolo_clusterset::model::policy::{FAILOVER_CLUSTERSET, FAILOVER_LABEL};

use super::documents::Document;
use super::scalar::with_first_line;
use super::tree::Problem;

#[derive(Deserialize)]
struct Raw {
    metadata: Metadata,
}

#[derive(Deserialize)]
struct Metadata {
    name: Namespace,
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

/// The name, and whether it has the label.
pub(super) fn read(document: &Document<'_>) -> Result<(Namespace, bool), Problem> {
    let Metadata { name, labels } = document.parse::<Raw>()?.metadata;

    match labels.get(FAILOVER_LABEL).map(String::as_str) {
        None => Ok((name, false)),
        Some(FAILOVER_CLUSTERSET) => Ok((name, true)),
        Some(other) => {
            let reason = format!(
                "Namespace {name}: the label {FAILOVER_LABEL} is '{}'; write {FAILOVER_CLUSTERSET}, or remove it",
                excerpt(other)
            );
            with_first_line(document, Err(reason))
        }
    }
}
