//! Conversions of the settings of a clusterset.

use std::collections::BTreeSet;

use bytes::Bytes;
use tombolo_clusterset::model::settings::{JoinHash, Setting, Settings};
use tombolo_clusterset::model::steering::Cost;
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey};

use super::steering::{cluster_labels, label_messages, label_text, weight};
use super::{InvalidField, check_count, cluster_id, required};
use crate::v1;
use crate::v1::setting::{self, Value};

/// Most clusters in one list. Agents accept no longer ones.
const LISTED_MAX: usize = 1_000;

/// The messages for `settings`.
#[must_use]
pub fn setting_messages(settings: &Settings) -> Vec<v1::Setting> {
    settings.iter().map(message).collect()
}

fn message(setting: &Setting) -> v1::Setting {
    let list = |clusters: &Option<BTreeSet<ClusterId>>| setting::Clusters {
        all: clusters.is_none(),
        clusters: clusters.iter().flatten().map(ToString::to_string).collect(),
    };
    let value = match setting {
        Setting::Cluster(_) => Value::Cluster(true),
        Setting::Labels(_, labels) => Value::Labels(setting::Labels {
            labels: label_messages(labels),
        }),
        Setting::Weight(_, weight) => Value::Weight((*weight).into()),
        Setting::Cost(_, cost) => Value::Cost(setting::Cost {
            millionths: cost.map(|cost| cost.0),
        }),
        Setting::JoinHash(_, hash) => {
            Value::JoinHash(hash.map_or_else(Bytes::new, |hash| hash.0.to_vec().into()))
        }
        Setting::Exporters(_, clusters) => Value::Exporters(list(clusters)),
        Setting::ConfineBy(_, label) => Value::ConfineBy(label.clone().unwrap_or_default()),
        Setting::Importers(_, clusters) => Value::Importers(list(clusters)),
    };

    v1::Setting {
        name: setting.path().name,
        value: Some(value),
    }
}

/// Parses settings.
///
/// # Errors
/// [`InvalidField`] names the first invalid one.
pub fn settings(sent: &[v1::Setting]) -> Result<Settings, InvalidField> {
    let parsed = sent.iter().map(parse).collect::<Result<_, _>>();
    parsed.map_err(|invalid| invalid.within("settings"))
}

fn parse(sent: &v1::Setting) -> Result<Setting, InvalidField> {
    let cluster = || cluster_id("name", &sent.name);
    let namespace = || Namespace::parse(&sent.name).map_err(InvalidField::name("name"));

    Ok(match required("value", sent.value.as_ref())? {
        Value::Cluster(_) => Setting::Cluster(cluster()?),
        Value::Labels(sent) => Setting::Labels(cluster()?, cluster_labels(&sent.labels)?),
        Value::Weight(sent) => Setting::Weight(cluster()?, weight(*sent)?),
        Value::Cost(sent) => Setting::Cost(cluster()?, sent.millionths.map(Cost)),
        Value::JoinHash(bytes) if bytes.is_empty() => Setting::JoinHash(cluster()?, None),
        Value::JoinHash(bytes) => {
            let hash = bytes.as_ref().try_into().ok();
            let hash = hash.ok_or_else(|| InvalidField::new("join_hash", "does not have 32 bytes"))?;
            Setting::JoinHash(cluster()?, Some(JoinHash(hash)))
        }
        Value::Exporters(sent) => Setting::Exporters(namespace()?, clusters("exporters", sent)?),
        Value::ConfineBy(label) if label.is_empty() => Setting::ConfineBy(namespace()?, None),
        Value::ConfineBy(label) => Setting::ConfineBy(namespace()?, Some(label_text(label)?)),
        Value::Importers(importers) => {
            let service = ServiceKey::parse(&sent.name).map_err(InvalidField::name("name"))?;
            Setting::Importers(service, clusters("importers", importers)?)
        }
    })
}

fn clusters(field: &str, sent: &setting::Clusters) -> Result<Option<BTreeSet<ClusterId>>, InvalidField> {
    if sent.all {
        return Ok(None);
    }

    check_count(field, sent.clusters.len(), LISTED_MAX)?;
    let ids = sent.clusters.iter().map(|id| cluster_id(field, id));
    ids.collect::<Result<_, _>>().map(Some)
}
