//! Copies an operator's identity and the key-encryption key from the pod of a broker to the installer. Scheduled drills
//! get their identity in the same way.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use tombolo_daemon::Seams;
use tombolo_install::shell::brokers::{drill_operator, publish_drill_identity};
use tombolo_install::shell::cluster::Cluster;
use tombolo_trust::shell::files::IdentityDir;

use super::progress::ProgressLines;
use crate::args::Kube;
use crate::commands::status::group_status;
use crate::operator::{BrokerConnector, known_brokers};
use crate::output::warn;

/// Largest file to read, bytes.
const FILE_MAX: u64 = 64 * 1024;

/// The files of a broker that the installer needs.
#[derive(Debug, Serialize, Deserialize)]
struct Credential {
    /// The first operator's identity. Only the broker that has created or restored the group has it.
    operator: BTreeMap<String, String>,
    /// The identity of the broker's own operator. It is empty until the broker has written it.
    own_operator: BTreeMap<String, String>,
    /// The group's key-encryption key. Needed for new brokers and to restore a backup.
    kek: String,
}

/// Who runs the installer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Runner {
    /// Keeps the folder, so it needs an identity that outlasts a broker.
    Person,
    /// The Job of the chart. It must still work after the first operator was revoked.
    Chart,
}

impl Credential {
    fn identity_for(&self, runner: Runner) -> &BTreeMap<String, String> {
        if self.own_operator.is_empty() || (runner == Runner::Person && !self.operator.is_empty()) {
            return &self.operator;
        }

        if runner == Runner::Person {
            warn(
                "this identity is that of one broker, and ends when you remove that broker; create a lasting one with `tombolo operator create`",
            );
        }
        &self.own_operator
    }
}

/// Stores the credential printed by a broker. Existing files are kept, because the operator may have
/// renewed the certificate, unless that certificate has expired.
pub(super) fn store_credential(text: &str, runner: Runner, out: &Path) -> Result<PathBuf> {
    let credential: Credential = serde_json::from_str(text).context(
        "the broker returned an invalid credential; check that --image has the same version as this command",
    )?;

    let kek = out.join("kek");
    ensure!(
        !kek.exists() || read_text(&kek)?.trim() == credential.kek.trim(),
        "{} is the key of another clusterset, and cannot restore backups of this one; choose another folder with --out",
        kek.display()
    );

    let identity = out.join("operator");
    let is_new = !out.exists();
    std::fs::create_dir_all(&identity).with_context(|| format!("cannot create {}", identity.display()))?;
    if is_new {
        // Prevents commits of the keys if the folder is in a Git repository.
        create_file(&out.join(".gitignore"), b"*\n")?;
    }
    let known = IdentityDir::new(&identity).load();
    let is_expired = known.is_ok_and(|known| known.validity().is_expired(Seams::host().clock.wall()));
    for (name, content) in credential.identity_for(runner) {
        if is_expired {
            let path = identity.join(checked_file_name(name)?);
            if path.exists() {
                std::fs::remove_file(&path).with_context(|| format!("cannot replace {}", path.display()))?;
            }
        }
        create_file(&identity.join(checked_file_name(name)?), content.as_bytes())?;
    }
    create_file(&kek, credential.kek.as_bytes())?;
    Ok(identity)
}

/// `tombolo broker credential`: prints the input for [`store_credential`]. Runs in the pod of a broker.
pub(crate) fn print_credential(config: &Path) -> Result<()> {
    let config = crate::roles::broker_config(config)?;
    let credential = Credential {
        operator: read_folder(&config.operator_path())?,
        own_operator: read_folder(&config.own_operator_path())?,
        kek: read_text(&config.kek_path())?,
    };

    ensure!(
        !credential.operator.is_empty() || !credential.own_operator.is_empty(),
        "this broker has no operator's identity, because it has not joined its group yet"
    );
    crate::output::print_line(&serde_json::to_string(&credential)?)
}

/// `tombolo broker credential --drills`: prints the input for [`store_drill_identity`].
pub(crate) fn print_drill_identity(config: &Path) -> Result<()> {
    let config = crate::roles::broker_config(config)?;
    let mut files = read_folder(&config.drill_operator_path())?;
    ensure!(
        !files.is_empty(),
        "this broker has no operator's identity, because it has not joined its group yet"
    );

    files.extend([known_brokers::file_of(config.api)?]);
    crate::output::print_line(&serde_json::to_string(&files)?)
}

/// `tombolo broker store-drill-identity`: copies a broker's operator for drills into the Secret that scheduled drills mount.
///
/// The broker keeps that identity current. So a run also repairs a Secret that has expired, or has missed a rotation of the root.
pub(crate) async fn store_drill_identity(kube: &Kube, out: &Path) -> Result<()> {
    let cluster = Cluster::connect(&kube.context, kube.location.kubeconfig.as_deref()).await?;
    let namespace = kube.location.namespace.as_str();
    let text = drill_operator(&cluster, namespace).await?;
    let files: BTreeMap<String, String> =
        serde_json::from_str(&text).context("the broker returned an invalid identity")?;

    std::fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    for (name, content) in &files {
        create_file(&out.join(checked_file_name(name)?), content.as_bytes())?;
    }

    // This proves that the identity works, and stores all addresses. So a drill also begins while that broker is down.
    let connector = BrokerConnector {
        brokers: known_brokers::brokers(out)?,
        identity: out.to_owned(),
    };
    group_status(&connector).await?;

    let mut progress = ProgressLines { dry_run: false };
    Ok(publish_drill_identity(&cluster, namespace, read_folder(out)?, &mut progress).await?)
}

/// The files in `folder`, by name. A missing folder has none.
pub(super) fn read_folder(folder: &Path) -> Result<BTreeMap<String, String>> {
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeMap::new()),
        entries => entries.with_context(|| format!("cannot read {}", folder.display()))?,
    };

    let mut files = BTreeMap::new();
    for entry in entries {
        let entry = entry?;
        files.insert(
            entry.file_name().to_string_lossy().into_owned(),
            read_text(&entry.path())?,
        );
    }
    Ok(files)
}

/// Creates a file with mode 0600 unless it exists. Writes to a temporary file first, so that the file is
/// complete even if the process is killed.
pub(super) fn create_file(path: &Path, bytes: &[u8]) -> Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = path.with_file_name(format!(".{name}.{}", std::process::id()));
    let write = || {
        // Overwrite a leftover of a killed process with the same id.
        let mut options = std::fs::File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        match std::fs::hard_link(&temporary, path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            linked => linked,
        }
    };
    let written = write();
    // After a success, this removes only the temporary name of the file.
    let removed = std::fs::remove_file(&temporary);
    written
        .and(removed)
        .with_context(|| format!("cannot write {}", path.display()))
}

pub(super) fn read_text(path: &Path) -> Result<String> {
    use std::io::Read;
    let mut text = String::new();
    let file = std::fs::File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    file.take(FILE_MAX)
        .read_to_string(&mut text)
        .with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text)
}

/// Accepts only a plain file name, so that the pod's output cannot choose another path.
pub(super) fn checked_file_name(name: &str) -> Result<&str> {
    let is_valid = name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'));
    if !is_valid || name.starts_with('.') || name.is_empty() {
        bail!(
            "the credential contains the invalid file name '{name}'; check that --image has the same version as this command"
        );
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_is_written_once_and_only_to_its_folder() {
        let folder = tempfile::tempdir().expect("a folder");
        let text =
            r#"{"operator": {"key.pem": "KEY", "brokers.json": "{}"}, "own_operator": {}, "kek": "00"}"#;
        let identity = store_credential(text, Runner::Person, folder.path()).expect("written");
        assert_eq!(
            std::fs::read_to_string(identity.join("key.pem")).expect("read"),
            "KEY"
        );
        assert!(
            !folder.path().join(".gitignore").exists(),
            "the folder existed before"
        );
        store_credential(text, Runner::Person, &folder.path().join("new")).expect("written");
        assert!(folder.path().join("new/.gitignore").exists());
        // A renewed key must not be overwritten.
        std::fs::write(identity.join("key.pem"), "NEW").expect("written");
        store_credential(text, Runner::Person, folder.path()).expect("kept");
        assert_eq!(
            std::fs::read_to_string(identity.join("key.pem")).expect("read"),
            "NEW"
        );
        for name in ["../x", "/etc/x", ".hidden", ""] {
            let text =
                serde_json::json!({"operator": {name: "x"}, "own_operator": {}, "kek": "00"}).to_string();
            store_credential(&text, Runner::Person, folder.path()).expect_err(name);
        }
    }

    #[test]
    fn a_folder_with_the_key_of_another_clusterset_is_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let kek = folder.path().join("kek");
        let text = r#"{"operator": {"key.pem": "KEY"}, "own_operator": {}, "kek": "00"}"#;

        std::fs::write(&kek, "ff").expect("written");
        let error = store_credential(text, Runner::Person, folder.path()).expect_err("refused");
        assert!(error.to_string().contains("another clusterset"), "{error}");
        assert!(!folder.path().join("operator").exists());

        std::fs::write(&kek, "00\r\n").expect("written");
        store_credential(text, Runner::Person, folder.path()).expect("the same key");
    }

    #[test]
    fn a_person_prefers_the_first_operator_and_the_chart_that_of_the_broker() {
        let both = r#"{"operator": {"key.pem": "FIRST"}, "own_operator": {"key.pem": "OWN"}, "kek": "00"}"#;
        let starting = r#"{"operator": {"key.pem": "FIRST"}, "own_operator": {}, "kek": "00"}"#;
        let added = r#"{"operator": {}, "own_operator": {"key.pem": "OWN"}, "kek": "00"}"#;

        for (text, expected) in [
            (both, ["FIRST", "OWN"]),
            (starting, ["FIRST"; 2]),
            (added, ["OWN"; 2]),
        ] {
            let credential: Credential = serde_json::from_str(text).expect("valid");
            let keys =
                [Runner::Person, Runner::Chart].map(|runner| &credential.identity_for(runner)["key.pem"]);
            assert_eq!(keys, expected, "{text}");
        }
    }
}
