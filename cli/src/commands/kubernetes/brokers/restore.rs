//! `tombolo install broker --from-backup`: starts the first broker of a group from a back-up.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tombolo_broker::BackupContents;
use tombolo_clusterset::Label;
use tombolo_daemon::Seams;
use tombolo_install::brokers::{Addresses, BrokerOptions, Installed, Seed};
use tombolo_install::shell::brokers::{prepare, seed_broker};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::progress::Progress;

use crate::commands::kubernetes::credential::read_text;

/// Members refuse the id of a removed broker. The back-up lacks later removals, so a group in another cluster skips to the next
/// multiple of this number.
const ID_GAP: u64 = 100;

/// A back-up that fits the key-encryption key in the operator's folder.
#[derive(Debug)]
pub(super) struct Backup {
    file: PathBuf,
    contents: BackupContents,
}

impl Backup {
    /// Checks `file` with the key in the folder `out`.
    pub(super) async fn open(file: PathBuf, out: &Path) -> Result<Self> {
        let kek = out.join("kek");
        ensure!(
            kek.exists(),
            "{} does not exist; pass the folder with the brokers' `kek` file as --out",
            kek.display()
        );

        let contents = tombolo_broker::inspect_backup(&file, &kek, &Seams::host()).await?;
        Ok(Self { file, contents })
    }

    /// The name of the clusterset. `given` is that of `--clusterset`.
    pub(super) fn clusterset(&self, given: Option<Label>) -> Result<Option<Label>> {
        let stored = self.contents.clusterset.clone();

        if let (Some(given), Some(stored)) = (&given, &stored) {
            ensure!(
                given == stored,
                "the back-up is of the clusterset {stored}, not of {given}; leave out --clusterset"
            );
        }
        Ok(stored.or(given))
    }

    /// Whether broker `id` was in the group.
    pub(super) fn has_broker(&self, id: u64) -> bool {
        self.contents.brokers.contains(&id)
    }

    /// Starts one broker from the back-up. The operator's identity in `out` is put aside, because the restore issues a new one.
    pub(super) async fn restore(
        &self,
        cluster: &Cluster,
        options: &BrokerOptions,
        existing: &Installed,
        out: &Path,
        progress: &mut dyn Progress,
    ) -> Result<(u64, Addresses)> {
        let id = restored_id(&existing.installed_ids(), &self.contents);
        let all = prepare(cluster, options, &[id], progress).await?;
        let (id, addresses) = *all.first().context("the broker has no address")?;

        let seed = Seed {
            kek: read_text(&out.join("kek"))?,
            identity: BTreeMap::new(),
            backup: std::fs::read(&self.file)
                .with_context(|| format!("cannot read {}", self.file.display()))?,
        };
        let restored = seed_broker(cluster, options, id, addresses, &seed, progress).await;
        restored.with_context(|| {
            let delete = delete_command(cluster, &options.namespace);
            format!("the restore has not finished. Before you repeat it, remove this attempt with `{delete}`")
        })?;

        let operator = out.join("operator");
        if operator.exists() {
            let now = tombolo_daemon::seam::clock::unix_ms(Seams::host().clock.wall());
            let aside = out.join(format!("operator-before-restore-{}", now / 1_000));

            std::fs::rename(&operator, &aside)
                .with_context(|| format!("cannot rename {}", operator.display()))?;
            progress.done(&format!("moved the former identity to {}", aside.display()));
        }
        Ok((id, addresses))
    }
}

/// Refuses a restore beside brokers or their disks. They may be the only copy of newer data.
pub(super) fn check_no_brokers(cluster: &Cluster, namespace: &Label, existing: &Installed) -> Result<()> {
    ensure!(
        existing.started_ids().is_empty(),
        "the namespace {namespace} still has brokers or their disks. If most of them are lost for good, or they are those of a \
         failed restore, delete all with `{}`, and run this command again. That keeps their addresses",
        delete_command(cluster, namespace)
    );
    Ok(())
}

fn delete_command(cluster: &Cluster, namespace: &Label) -> String {
    let context = cluster.context();
    format!("kubectl --context {context} -n {namespace} delete statefulsets,persistentvolumeclaims --all")
}

/// A broker whose load balancer still exists keeps its id, so that members find it.
fn restored_id(installed: &BTreeSet<u64>, backup: &BackupContents) -> u64 {
    let kept = installed.difference(&backup.removed).next().copied();
    let highest = backup.brokers.iter().chain(&backup.removed).max().copied();

    kept.unwrap_or_else(|| (highest.unwrap_or_default() / ID_GAP + 1) * ID_GAP + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_restored_broker_has_an_id_that_no_member_refuses() {
        let backup = |brokers: [u64; 3]| BackupContents {
            clusterset: None,
            brokers: brokers.into(),
            removed: [1].into(),
        };

        assert_eq!(restored_id(&[1, 3, 4].into(), &backup([2, 3, 4])), 3);
        assert_eq!(restored_id(&[1].into(), &backup([2, 3, 4])), 101);
        assert_eq!(restored_id(&[].into(), &backup([2, 3, 4])), 101);
        assert_eq!(restored_id(&[].into(), &backup([101, 102, 103])), 201);
    }
}
