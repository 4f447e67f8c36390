//! The file of `tombolo apply`. Pure.

mod document;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;

use tombolo_clusterset::model::name::excerpt;
use tombolo_clusterset::model::settings::{JoinHash, Path, Setting, Settings};
use tombolo_clusterset::model::steering::{ClusterLabels, LABELS_MAX, WEIGHTS, check_label_text};
use tombolo_clusterset::{ClusterId, Label, Namespace};
use tombolo_trust::JoinSecret;

use self::document::{ClusterEntry, Clusters, Entries, NamespaceEntry, Text};
pub(crate) use self::document::{Fault, parse_yaml};

/// The largest file, bytes. 250 clusters and 10,000 services with ten importers each need half of it.
pub(crate) const FILE_MAX_BYTES: usize = 4 * 1024 * 1024;

/// A valid file, with the lines that later errors name.
#[derive(Debug, Default)]
pub(crate) struct SettingsFile {
    pub(crate) settings: Settings,
    clusterset: Option<(Label, u64)>,
    lines: BTreeMap<Path, u64>,
    /// The first line on which a list has each cluster.
    listed: BTreeMap<ClusterId, u64>,
}

impl SettingsFile {
    /// Reads the bytes of a file.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, Fault> {
        let document = document::parse(bytes)?;
        let mut reader = Reader::default();

        for (name, entry) in document.clusters.unwrap_or_default().0 {
            reader.cluster(&name, entry.unwrap_or_default())?;
        }
        for (name, entry) in document.namespaces.unwrap_or_default().0 {
            reader.namespace(&name, entry.unwrap_or_default())?;
        }
        for (name, entry) in document.services.unwrap_or_default().0 {
            let missing = || {
                fault(
                    &name,
                    "this service has no `importers`; list them, or remove the service",
                )
            };
            let importers = entry.and_then(|entry| entry.importers).ok_or_else(missing)?;

            let setting = Setting::Importers(parse(&name)?, reader.clusters(&name, importers)?);
            reader.add(&name, setting);
        }

        let clusterset = match &document.clusterset {
            Some(name) => Some((parse(name)?, line(name))),
            None if reader.settings.is_empty() => None,
            None => {
                let message = "the file names no clusterset; add `clusterset: NAME`, so that it cannot reach another one";
                return Err(Fault::new(1, message));
            }
        };
        Ok(Self {
            settings: reader.settings.into_iter().collect(),
            clusterset,
            lines: reader.lines,
            listed: reader.listed,
        })
    }

    /// Finds misspelt names. `current` are the settings of the `clusterset` that the command talks to.
    pub(crate) fn check(&self, clusterset: &str, current: &Settings) -> Result<(), Fault> {
        if let Some((name, line)) = self
            .clusterset
            .as_ref()
            .filter(|(name, _)| name.as_str() != clusterset)
        {
            let message = format!(
                "the file is for the clusterset {name}, but these brokers are those of {clusterset}; check --identity"
            );
            return Err(Fault::new(*line, message));
        }

        let is_known = |id: &ClusterId| self.settings.has_cluster(id) || current.has_cluster(id);
        let unknown = self.listed.iter().filter(|(id, _)| !is_known(id));
        if let Some((id, line)) = unknown.min_by_key(|(_, line)| **line) {
            let message =
                format!("there is no cluster {id}; correct the name, or add `{id}: {{}}` to `clusters`");
            return Err(Fault::new(*line, message));
        }

        self.check_confinements(current)
    }

    /// Finds a confinement whose label no cluster would have, because the file changes either.
    fn check_confinements(&self, current: &Settings) -> Result<(), Fault> {
        let after: Settings = current.iter().chain(self.settings.iter()).cloned().collect();
        let unmet_before = BTreeSet::from_iter(unmet_confinements(current));

        let Some((path, label)) = unmet_confinements(&after).find(|unmet| !unmet_before.contains(unmet))
        else {
            return Ok(());
        };
        let message = format!(
            "no cluster has the label {label}, which {path} names, so no call could cross clusters; add it to their `labels`"
        );
        Err(Fault::new(self.lines.get(&path).copied().unwrap_or(1), message))
    }
}

/// The confinements whose label no cluster has.
fn unmet_confinements(settings: &Settings) -> impl Iterator<Item = (Path, &String)> {
    let used: BTreeSet<&String> = settings.iter().flat_map(label_names).collect();

    settings.iter().filter_map(move |setting| match setting {
        Setting::ConfineBy(_, Some(label)) if !used.contains(label) => Some((setting.path(), label)),
        _ => None,
    })
}

fn label_names(setting: &Setting) -> impl Iterator<Item = &String> {
    let labels = match setting {
        Setting::Labels(_, labels) => Some(labels),
        _ => None,
    };
    labels.into_iter().flat_map(ClusterLabels::keys)
}

/// Turns the texts of a document into settings.
#[derive(Default)]
struct Reader {
    settings: Vec<Setting>,
    lines: BTreeMap<Path, u64>,
    listed: BTreeMap<ClusterId, u64>,
    hashes: BTreeMap<JoinHash, ClusterId>,
}

impl Reader {
    fn add(&mut self, at: &Text, setting: Setting) {
        self.lines.insert(setting.path(), line(at));
        self.settings.push(setting);
    }

    fn cluster(&mut self, name: &Text, entry: ClusterEntry) -> Result<(), Fault> {
        let id: ClusterId = parse(name)?;
        self.add(name, Setting::Cluster(id.clone()));

        if let Some(entries) = entry.labels {
            self.add(name, Setting::Labels(id.clone(), labels(name, entries)?));
        }
        if let Some(text) = &entry.weight {
            self.add(text, Setting::Weight(id.clone(), weight(text)?));
        }
        if let Some(text) = &entry.cost {
            self.add(text, Setting::Cost(id.clone(), parse_unless_empty(text)?));
        }

        if let Some(text) = &entry.join_hash {
            let hash = parse_unless_empty(text)?;
            if hash.is_some_and(|hash| JoinSecret::is_hash_of_nothing(&hash)) {
                return Err(fault(
                    text,
                    "this is the hash of an empty text; check the command that has made it",
                ));
            }
            if let Some(other) = hash.and_then(|hash| self.hashes.insert(hash, id.clone())) {
                return Err(fault(
                    text,
                    format!("{other} has the same joinHash; give each cluster a secret of its own"),
                ));
            }
            self.add(text, Setting::JoinHash(id, hash));
        }
        Ok(())
    }

    fn namespace(&mut self, name: &Text, entry: NamespaceEntry) -> Result<(), Fault> {
        let namespace: Namespace = parse(name)?;

        if let Some(exporters) = entry.exporters {
            let exporters = self.clusters(name, exporters)?;
            if exporters.as_ref().is_some_and(BTreeSet::is_empty) {
                return Err(fault(
                    name,
                    "`exporters` is empty; list at least one cluster, or write `all`",
                ));
            }
            self.add(name, Setting::Exporters(namespace.clone(), exporters));
        }
        if let Some(text) = &entry.confine_by {
            let label = (!text.value.is_empty()).then(|| label_text(text)).transpose()?;
            self.add(text, Setting::ConfineBy(namespace, label));
        }
        Ok(())
    }

    /// The clusters of a list in the entry `name`. None: all.
    fn clusters(&mut self, name: &Text, clusters: Clusters) -> Result<Option<BTreeSet<ClusterId>>, Fault> {
        let items = match clusters {
            Clusters::List(items) => items,
            Clusters::Word(word) if word == "all" => return Ok(None),
            Clusters::Word(word) => {
                let word = excerpt(&word);
                return Err(fault(
                    name,
                    format!("'{word}' is not a list; write `[{word}]`, or `all`"),
                ));
            }
            Clusters::Missing => {
                return Err(fault(
                    name,
                    "a list of clusters has no value; write `[]` for none, or `all`",
                ));
            }
        };

        let mut ids = BTreeSet::new();
        for item in &items {
            let id: ClusterId = parse(item)?;
            self.listed.entry(id.clone()).or_insert(line(item));
            ids.insert(id);
        }
        Ok(Some(ids))
    }
}

fn labels(cluster: &Text, entries: Entries<Text>) -> Result<ClusterLabels, Fault> {
    if entries.0.len() > LABELS_MAX {
        return Err(fault(
            cluster,
            format!("a cluster has at most {LABELS_MAX} labels"),
        ));
    }

    let label = |(name, value): &(Text, Text)| Ok((label_text(name)?, label_text(value)?));
    entries.0.iter().map(label).collect()
}

fn label_text(text: &Text) -> Result<String, Fault> {
    check_label_text(&text.value).map_err(|message| fault(text, message))?;
    Ok(text.value.clone())
}

fn weight(text: &Text) -> Result<u16, Fault> {
    let weight = text.value.parse().ok().filter(|weight| WEIGHTS.contains(weight));
    let (least, most) = WEIGHTS.into_inner();

    weight.ok_or_else(|| {
        let found = excerpt(&text.value);
        fault(
            text,
            format!("'{found}' is not a weight; use a whole number from {least} to {most}"),
        )
    })
}

fn parse<T: FromStr<Err: Display>>(text: &Text) -> Result<T, Fault> {
    text.value.parse().map_err(|error| fault(text, error))
}

fn parse_unless_empty<T: FromStr<Err: Display>>(text: &Text) -> Result<Option<T>, Fault> {
    (!text.value.is_empty()).then(|| parse(text)).transpose()
}

fn fault(at: &Text, message: impl Display) -> Fault {
    Fault::new(line(at), message)
}

fn line(text: &Text) -> u64 {
    text.referenced.line()
}
