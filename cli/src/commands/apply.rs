//! `tombolo apply`: makes the brokers follow a file of settings.

use std::path::Path;

use anyhow::Result;
use serde::Serialize;
use tombolo_clusterset::model::settings::{Change, Setting, Settings};
use tombolo_wire::v1;

use crate::args::GlobalOptions;
use crate::input::Input;
use crate::operator::settings::{CurrentSettings, apply_settings, current_settings};
use crate::operator::{BrokerConnector, status_error};
use crate::output::{print, warn};
use crate::settings::{FILE_MAX_BYTES, SettingsFile};

/// The result. JSON kind `apply`.
#[derive(Debug, Serialize)]
struct Outcome {
    clusterset: String,
    dry_run: bool,
    /// Of the brokers' log entry. None if nothing was written.
    log_index: Option<u64>,
    changes: Vec<ChangedSetting>,
    /// The first ones. The count includes the others.
    ended_exports: Vec<Export>,
    ended_exports_count: u64,
    ended_imports: Vec<EndedImport>,
    ended_imports_count: u64,
    /// The clusters of the file that have not joined.
    awaited: Vec<String>,
    /// The settings that the file lacks, as YAML.
    omitted: String,
    warnings: Vec<String>,
}

/// The values are YAML.
#[derive(Debug, Serialize)]
struct ChangedSetting {
    setting: String,
    old: String,
    new: String,
}

#[derive(Debug, Serialize)]
struct Export {
    service: String,
    exporter: String,
}

#[derive(Debug, Serialize)]
struct EndedImport {
    #[serde(flatten)]
    export: Export,
    /// The first of the members that lose it.
    importers: Vec<String>,
    importers_count: u64,
}

pub(crate) async fn run(target: &GlobalOptions, path: &Path, dry_run: bool) -> Result<()> {
    let Input { name, bytes } = Input::read(path, FILE_MAX_BYTES)?;
    let file = SettingsFile::parse(&bytes).map_err(|fault| fault.in_file(&name))?;

    let mut client = BrokerConnector::from_target(target)?.connect().await?;
    let current = current_settings(&mut client)
        .await
        .map_err(|status| status_error(&status))?;
    file.check(&current.clusterset, &current.settings)
        .map_err(|fault| fault.in_file(&name))?;

    let reply = apply_settings(&mut client, &file.settings, dry_run).await?;
    let outcome = Outcome::new(&file.settings, current, reply, dry_run);

    outcome.warnings.iter().for_each(|warning| warn(warning));
    print(target.output, "apply", &outcome, Outcome::text)
}

impl Outcome {
    fn new(file: &Settings, current: CurrentSettings, reply: v1::ApplyReply, dry_run: bool) -> Self {
        let omitted = current.settings.omitted_by(file);
        let is_member = |id: &String| current.members.contains(id);

        let missing = clusters_of(&omitted).filter(is_member);
        let mut warnings =
            Vec::from_iter(missing.map(|id| format!("the member {id} is not in the file, and stays")));
        warnings.extend(reply.warnings);

        let changed = |change: Change| ChangedSetting {
            setting: change.new.path().to_string(),
            old: change.old_value(),
            new: change.new.value(),
        };
        let ended_import = |ended: v1::EndedImport| EndedImport {
            export: ended.export.unwrap_or_default().into(),
            importers: ended.importers,
            importers_count: ended.importers_count,
        };

        Self {
            dry_run,
            log_index: Some(reply.log_index).filter(|index| *index != 0),
            changes: file.changes(&current.settings).into_iter().map(changed).collect(),
            ended_exports: reply.ended_exports.into_iter().map(Export::from).collect(),
            ended_exports_count: reply.ended_exports_count,
            ended_imports: reply.ended_imports.into_iter().map(ended_import).collect(),
            ended_imports_count: reply.ended_imports_count,
            awaited: clusters_of(file).filter(|id| !is_member(id)).collect(),
            omitted: omitted.to_yaml(),
            warnings,
            clusterset: current.clusterset,
        }
    }

    fn text(&self) -> String {
        let mut lines = Vec::new();

        for ChangedSetting { setting, old, new } in &self.changes {
            lines.push(format!("{setting}: {old} → {new}"));
        }

        for Export { service, exporter } in &self.ended_exports {
            lines.push(format!("ends the export of {service} by {exporter}"));
        }
        lines.extend(
            further(self.ended_exports_count, self.ended_exports.len())
                .map(|count| format!("ends {count} further exports")),
        );

        for ended in &self.ended_imports {
            let Export { service, exporter } = &ended.export;
            let mut importers = ended.importers.join(", ");
            importers.extend(
                further(ended.importers_count, ended.importers.len())
                    .map(|count| format!(" and {count} more")),
            );
            lines.push(format!(
                "ends the import of {service} from {exporter} in {importers}"
            ));
        }
        lines.extend(
            further(self.ended_imports_count, self.ended_imports.len())
                .map(|count| format!("ends imports of {count} further exports")),
        );

        if !self.awaited.is_empty() {
            lines.push(format!("not joined yet: {}", self.awaited.join(", ")));
        }
        if !self.omitted.is_empty() {
            lines.push(format!(
                "these settings are not in the file, and stay:\n\n{}\n",
                self.omitted
            ));
        }

        let clusterset = &self.clusterset;
        lines.push(match self.changes.len() {
            0 => format!("no change in {clusterset}"),
            count if self.dry_run => {
                format!("nothing changed; settings of {clusterset} that would change: {count}")
            }
            count => format!("settings of {clusterset} changed: {count}"),
        });
        lines.join("\n")
    }
}

impl From<v1::ExportKey> for Export {
    fn from(key: v1::ExportKey) -> Self {
        let service = key.service.unwrap_or_default();

        Self {
            service: format!("{}/{}", service.namespace, service.name),
            exporter: key.cluster,
        }
    }
}

fn clusters_of(settings: &Settings) -> impl Iterator<Item = String> {
    settings.iter().filter_map(|setting| match setting {
        Setting::Cluster(id) => Some(id.to_string()),
        _ => None,
    })
}

/// How many of `count` items a list leaves out. None if it is complete.
fn further(count: u64, listed: usize) -> Option<u64> {
    count.checked_sub(listed as u64).filter(|further| *further > 0)
}
