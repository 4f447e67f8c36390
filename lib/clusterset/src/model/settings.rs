//! The settings of a clusterset, as `tombolo apply` reads them from a file.
//!
//! A *setting* is one field of a cluster, a namespace or a service, such as the weight of `east`. A file changes only the settings
//! that it has. So an empty file or a bad merge lifts no restriction.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

use super::name::{ClusterId, Namespace, ServiceKey};
use super::steering::{ClusterLabels, Cost, DEFAULT_WEIGHT};

/// Words that Helm or another reader of YAML takes for something else than text.
const YAML_KEYWORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

/// The SHA-256 of the secret with which a cluster joins. It is public.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct JoinHash(pub [u8; 32]);

/// A text is not a [`JoinHash`]. The message leaves it out, because it may be the secret itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not a SHA-256 hash; write the 64 hexadecimal digits that the cluster's agent shows")]
pub struct InvalidJoinHash;

/// One setting with its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Setting {
    /// The cluster exists, or will join. Its other settings then outlast its membership.
    Cluster(ClusterId),
    /// All labels of a cluster.
    Labels(ClusterId, ClusterLabels),
    /// The weight of a cluster.
    Weight(ClusterId, u16),
    /// The cost of a cluster.
    Cost(ClusterId, Option<Cost>),
    /// The hash with which a cluster may join once.
    JoinHash(ClusterId, Option<JoinHash>),
    /// The clusters that may export from a namespace. None: all.
    Exporters(Namespace, Option<BTreeSet<ClusterId>>),
    /// The label by which a namespace is confined.
    ConfineBy(Namespace, Option<String>),
    /// The clusters that may import a service from any exporter. None: all.
    Importers(ServiceKey, Option<BTreeSet<ClusterId>>),
}

/// The place of a setting in the file, such as `clusters.east.weight`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path {
    /// `clusters`, `namespaces` or `services`.
    pub section: &'static str,
    /// The name of the cluster, namespace or service.
    pub name: String,
    /// Empty for [`Setting::Cluster`].
    pub field: &'static str,
}

/// A setting that gets another value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Its value before.
    pub old: Setting,
    /// Its value afterwards.
    pub new: Setting,
}

impl Change {
    /// The value before, as YAML. It is `null` for a new cluster.
    #[must_use]
    pub fn old_value(&self) -> String {
        match &self.old {
            Setting::Cluster(_) => "null".to_owned(),
            old => old.value(),
        }
    }
}

/// Settings in the order of the file. Each path has at most one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings(BTreeMap<Path, Setting>);

impl Settings {
    /// All settings.
    pub fn iter(&self) -> impl Iterator<Item = &Setting> {
        self.0.values()
    }

    /// Whether there is no setting.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether these settings have the cluster `id`.
    #[must_use]
    pub fn has_cluster(&self, id: &ClusterId) -> bool {
        self.0.contains_key(&Setting::Cluster(id.clone()).path())
    }

    /// What these settings change in `current`. A setting that `current` lacks has its default.
    #[must_use]
    pub fn changes(&self, current: &Self) -> Vec<Change> {
        // A command may have listed a cluster before its join.
        let listed = BTreeSet::from_iter(current.iter().flat_map(Setting::listed_clusters));

        let change = |(path, new): (&Path, &Setting)| {
            let known = current.0.get(path);
            let old = known.cloned().unwrap_or_else(|| new.with_default());
            let is_new_cluster =
                known.is_none() && matches!(new, Setting::Cluster(id) if !listed.contains(id));

            (old != *new || is_new_cluster).then(|| Change {
                old,
                new: new.clone(),
            })
        };
        self.0.iter().filter_map(change).collect()
    }

    /// The settings that `file` does not have.
    #[must_use]
    pub fn omitted_by(&self, file: &Self) -> Self {
        let omitted = self.0.iter().filter(|(path, _)| !file.0.contains_key(path));
        omitted.map(|(_, setting)| setting.clone()).collect()
    }

    /// The settings as the YAML of a file, with one line for each cluster, namespace and service.
    #[must_use]
    pub fn to_yaml(&self) -> String {
        let all = Vec::from_iter(&self.0);
        let mut lines = Vec::new();

        for section in all.chunk_by(|a, b| a.0.section == b.0.section) {
            lines.push(format!("{}:", section[0].0.section));

            for entry in section.chunk_by(|a, b| a.0.name == b.0.name) {
                let fields = entry.iter().filter(|(path, _)| !path.field.is_empty());
                let fields = fields.map(|(path, setting)| format!("{}: {}", path.field, setting.value()));
                lines.push(format!("  {}: {{{}}}", scalar(&entry[0].0.name), joined(fields)));
            }
        }
        lines.join("\n")
    }
}

impl FromIterator<Setting> for Settings {
    /// A later setting replaces an earlier one of the same path.
    fn from_iter<I: IntoIterator<Item = Setting>>(settings: I) -> Self {
        let mut all = BTreeMap::new();
        all.extend(settings.into_iter().map(|setting| (setting.path(), setting)));
        Self(all)
    }
}

impl Setting {
    /// Its place in the file.
    #[must_use]
    pub fn path(&self) -> Path {
        let (section, name, field) = match self {
            Self::Cluster(id) => ("clusters", id.to_string(), ""),
            Self::Labels(id, _) => ("clusters", id.to_string(), "labels"),
            Self::Weight(id, _) => ("clusters", id.to_string(), "weight"),
            Self::Cost(id, _) => ("clusters", id.to_string(), "cost"),
            Self::JoinHash(id, _) => ("clusters", id.to_string(), "joinHash"),
            Self::Exporters(namespace, _) => ("namespaces", namespace.to_string(), "exporters"),
            Self::ConfineBy(namespace, _) => ("namespaces", namespace.to_string(), "confineBy"),
            Self::Importers(service, _) => ("services", service.to_string(), "importers"),
        };
        Path { section, name, field }
    }

    /// Its value as YAML on one line.
    #[must_use]
    pub fn value(&self) -> String {
        match self {
            Self::Cluster(_) => "{}".to_owned(),
            Self::Labels(_, labels) => {
                let pair = |(name, value): (&String, &String)| format!("{}: {}", scalar(name), scalar(value));
                format!("{{{}}}", joined(labels.iter().map(pair)))
            }
            Self::Weight(_, weight) => weight.to_string(),
            Self::Cost(_, Some(cost)) => cost.to_string(),
            Self::JoinHash(_, Some(hash)) => format!("\"{hash}\""),
            Self::ConfineBy(_, Some(label)) => scalar(label),
            Self::Cost(_, None) | Self::JoinHash(_, None) | Self::ConfineBy(_, None) => scalar(""),
            Self::Exporters(_, Some(clusters)) | Self::Importers(_, Some(clusters)) => {
                format!("[{}]", joined(clusters.iter().map(|id| scalar(id.as_str()))))
            }
            Self::Exporters(_, None) | Self::Importers(_, None) => "all".to_owned(),
        }
    }

    /// The same setting with the value that it has if nobody has set it.
    #[must_use]
    pub fn with_default(&self) -> Self {
        match self {
            Self::Cluster(id) => Self::Cluster(id.clone()),
            Self::Labels(id, _) => Self::Labels(id.clone(), ClusterLabels::new()),
            Self::Weight(id, _) => Self::Weight(id.clone(), DEFAULT_WEIGHT),
            Self::Cost(id, _) => Self::Cost(id.clone(), None),
            Self::JoinHash(id, _) => Self::JoinHash(id.clone(), None),
            Self::Exporters(namespace, _) => Self::Exporters(namespace.clone(), None),
            Self::ConfineBy(namespace, _) => Self::ConfineBy(namespace.clone(), None),
            Self::Importers(service, _) => Self::Importers(service.clone(), None),
        }
    }

    /// The clusters that its value lists.
    pub fn listed_clusters(&self) -> impl Iterator<Item = &ClusterId> {
        let list = match self {
            Self::Exporters(_, clusters) | Self::Importers(_, clusters) => clusters.as_ref(),
            _ => None,
        };
        list.into_iter().flatten()
    }
}

/// Names and labels have no character that needs an escape. Quotes keep YAML from reading them as numbers or keywords.
fn scalar(text: &str) -> String {
    let is_keyword = YAML_KEYWORDS.iter().any(|word| word.eq_ignore_ascii_case(text));

    if text.starts_with(|first: char| first.is_ascii_alphabetic()) && !is_keyword {
        text.to_owned()
    } else {
        format!("\"{text}\"")
    }
}

fn joined(items: impl Iterator<Item = String>) -> String {
    Vec::from_iter(items).join(", ")
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.section, self.name)?;
        if !self.field.is_empty() {
            write!(f, ".{}", self.field)?;
        }
        Ok(())
    }
}

impl fmt::Display for JoinHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

impl FromStr for JoinHash {
    type Err = InvalidJoinHash;

    fn from_str(text: &str) -> Result<Self, InvalidJoinHash> {
        let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok();
        let bytes = bytes.and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or(InvalidJoinHash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{id, key};

    fn current() -> Settings {
        Settings::from_iter([
            Setting::Cluster(id("east")),
            Setting::Labels(id("east"), [("country".into(), "no".into())].into()),
            Setting::Weight(id("east"), 200),
            Setting::Cluster(id("007")),
            Setting::Importers(key("pay/ledger"), Some([id("east"), id("007")].into())),
        ])
    }

    #[test]
    fn a_file_changes_only_the_settings_that_it_has() {
        let file = Settings::from_iter([
            Setting::Cluster(id("west")),
            Setting::Weight(id("west"), DEFAULT_WEIGHT),
            Setting::Weight(id("east"), 200),
            Setting::Importers(key("pay/ledger"), None),
        ]);
        let text = |change: Change| {
            format!(
                "{}: {} to {}",
                change.new.path(),
                change.old_value(),
                change.new.value()
            )
        };

        let changes = Vec::from_iter(file.changes(&current()).into_iter().map(text));
        assert_eq!(
            changes,
            [
                "clusters.west: null to {}",
                "services.pay/ledger.importers: [\"007\", east] to all"
            ]
        );
        assert_eq!(Settings::default().changes(&current()), []);
        assert_eq!(current().omitted_by(&Settings::default()), current());
    }

    #[test]
    fn names_that_look_like_numbers_or_keywords_are_quoted() {
        let expected = "clusters:\n  \"007\": {}\n  east: {labels: {country: \"no\"}, weight: 200}\n\
            services:\n  pay/ledger: {importers: [\"007\", east]}";

        assert_eq!(current().to_yaml(), expected);
    }
}
