//! What applying some settings would write, and which exports and imports it would end. It tries them on a copy of the state.

use std::collections::BTreeSet;

use prost::Message;
use tombolo_clusterset::model::settings::{Change, Setting, Settings};
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_wire::convert::setting_messages;
use tombolo_wire::v1;

use crate::command::{Batch, Command};
use crate::limits::SETTINGS_MAX_BYTES;
use crate::state::{Refusal, State, apply};
use crate::watch_events::export_key;

/// Most exports in each list of the reply. The others are only counted.
const EXPORTS_LISTED: usize = 1_000;

/// Most clusters that the reply names for one export, and most services in a warning.
const NAMES_LISTED: usize = 10;

/// The plan for one request.
#[derive(Debug)]
pub struct SettingsPlan {
    /// The settings that get another value.
    pub changes: Vec<Change>,
    /// What goes into the log: all wanted settings, or none if the state already has them.
    ///
    /// The changes alone would not do. Another request can reach the log first, and the result would then mix both.
    pub to_write: Settings,
    /// The effects, for the operator.
    pub reply: v1::ApplyReply,
}

impl SettingsPlan {
    /// Plans `wanted` for the state `before`. `unix_ms` is the wall clock.
    ///
    /// # Errors
    /// The reason for which the state machine would refuse them.
    pub fn new(before: &State, wanted: &Settings, unix_ms: u64) -> Result<Self, Refusal> {
        let current = before.settings();
        let changes = wanted.changes(&current);
        let is_undeclared =
            |setting: &Setting| matches!(setting, Setting::Cluster(id) if !before.declared.contains_key(id));
        let to_write = if changes.is_empty() && !wanted.iter().any(is_undeclared) {
            Settings::default()
        } else {
            wanted.clone()
        };

        let mut after = before.clone();
        let commands = vec![Command::Apply(to_write.clone())];
        for verdict in apply(&mut after, before.applied + 1, Batch { unix_ms, commands }).verdicts {
            verdict?;
        }
        check_size(&current, &after.settings())?;

        let mut reply = v1::ApplyReply {
            warnings: hash_warnings(before, &after, wanted),
            ..v1::ApplyReply::default()
        };
        if !changes.is_empty() {
            reply.warnings.extend(unexported_services(before, &changes));
            list_endings(before, &after, &mut reply);
        }
        Ok(Self {
            changes,
            to_write,
            reply,
        })
    }
}

/// Refuses settings that grow beyond their limit. Stored settings may be above it, and can then still shrink.
fn check_size(before: &Settings, after: &Settings) -> Result<(), Refusal> {
    let bytes = |settings| {
        let messages = setting_messages(settings);
        messages.iter().map(Message::encoded_len).sum::<usize>()
    };

    let after = bytes(after);
    if after > SETTINGS_MAX_BYTES && after > bytes(before) {
        return Err(Refusal::SettingsTooLarge { bytes: after });
    }
    Ok(())
}

/// Warns of each join hash that no longer works, and of each new hash that lets another cluster replace a member.
fn hash_warnings(before: &State, after: &State, wanted: &Settings) -> Vec<String> {
    let warning = |setting: &Setting| {
        let Setting::JoinHash(cluster, Some(hash)) = setting else {
            return None;
        };
        let is_member = after.members.contains_key(cluster);
        let is_open = after.is_join_hash_open(cluster, hash, after.clock_ms);
        let is_new = before.declared.get(cluster).and_then(|known| known.join_hash) != Some(*hash);

        if is_member && is_open && is_new {
            Some(format!(
                "{cluster} is a member, and a cluster with the secret of its new joinHash can replace it for seven days"
            ))
        } else if !is_open && (is_new || !is_member) {
            Some(format!(
                "the joinHash of {cluster} admits no cluster, because it is used up, expired or revoked; a join needs a new secret"
            ))
        } else {
            None
        }
    };
    wanted.iter().filter_map(warning).collect()
}

/// Warns if a newly restricted service has no export. Its name may be misspelt, which leaves the real service open.
fn unexported_services(state: &State, changes: &[Change]) -> Option<String> {
    let unexported = changes
        .iter()
        .filter_map(|change| match (&change.old, &change.new) {
            (Setting::Importers(_, None), Setting::Importers(service, _)) => {
                Some(service).filter(|service| !state.exports.contains_key(service))
            }
            _ => None,
        });
    let all = Vec::from_iter(unexported);
    let named = Vec::from_iter(all.iter().take(NAMES_LISTED).map(ToString::to_string)).join(", ");

    match all.len() {
        0 => None,
        1..=NAMES_LISTED => Some(format!("no cluster exports {named} yet; check the spelling")),
        count => Some(format!(
            "no cluster exports {count} of these services yet, such as {named}; check the spelling"
        )),
    }
}

fn list_endings(before: &State, after: &State, reply: &mut v1::ApplyReply) {
    for stored in before.all_exports() {
        let service = &stored.export.key;
        let exporter = &stored.export.cluster;

        if after.export(service, exporter).is_none() {
            reply.ended_exports_count += 1;
            if reply.ended_exports.len() < EXPORTS_LISTED {
                reply.ended_exports.push(export_key(service, exporter));
            }
        } else if let Some(ended) = ended_import(before, after, service, exporter) {
            reply.ended_imports_count += 1;
            if reply.ended_imports.len() < EXPORTS_LISTED {
                reply.ended_imports.push(ended);
            }
        }
    }
}

/// The members that may import an export before, but not afterwards. Its time depends on the grants, and not on the members.
fn ended_import(
    before: &State,
    after: &State,
    service: &ServiceKey,
    exporter: &ClusterId,
) -> Option<v1::EndedImport> {
    let remaining = after.importers(service, exporter)?;
    let is_other_member = |id: &&ClusterId| *id != exporter && before.members.contains_key(*id);

    let (count, named): (usize, BTreeSet<ClusterId>) = match before.importers(service, exporter) {
        Some(granted) => {
            let ended = || granted.difference(&remaining).filter(is_other_member);
            (ended().count(), ended().take(NAMES_LISTED).cloned().collect())
        }
        None => {
            let others = before.members.len().saturating_sub(1);
            let ended = before
                .members
                .keys()
                .filter(|id| *id != exporter && !remaining.contains(*id));
            (
                others.saturating_sub(remaining.iter().filter(is_other_member).count()),
                ended.take(NAMES_LISTED).cloned().collect(),
            )
        }
    };

    (count > 0).then(|| v1::EndedImport {
        export: Some(export_key(service, exporter)),
        importers: named.iter().map(ToString::to_string).collect(),
        importers_count: count as u64,
    })
}
