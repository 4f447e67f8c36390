//! The files of each pod on the node. With them, the next agent starts the proxies without `mesh`.
//!
//! A proxy sees only the folder `files` of its pod, and can write only to `files/state`. The agent reads only the sizes there.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tombolo_clusterset::mesh::node_mode::{NodePod, PlainConnection};

use super::STATE;
use super::plan::Rules;

/// What a proxy may store, bytes. A sidecar gets the same. All pods of the node share the memory of `/run`.
pub(super) const STATE_MAX: u64 = 32 << 20;

/// Each file and folder counts at least so much, bytes. So a proxy can have 128 of them.
const ENTRY_SIZE_MIN: u64 = 256 << 10;

/// What is known about the pod in one network namespace. Agents of other releases read it too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) pod: NodePod,
    pub(super) resolv_conf: String,
    /// Why its processes allow no proxy.
    pub(super) refusal: Option<String>,
    pub(super) rules: Rules,
    /// The annotations that the rules follow.
    pub(super) exclusions: BTreeMap<String, String>,
    /// The connections from before the rules. None until they have been listed.
    pub(super) plain: Option<BTreeSet<PlainConnection>>,
}

/// It has the name of the namespace's file. Unlike an inode, that is never used again.
#[derive(Debug)]
pub(super) struct PodFolder(PathBuf);

impl PodFolder {
    pub(super) fn of(namespace: &Path) -> Self {
        Self(pods().join(namespace.file_name().unwrap_or_default()))
    }

    pub(super) fn files(&self) -> PathBuf {
        self.0.join("files")
    }

    /// Where the agent with the pod's listeners offers them.
    pub(super) fn socket(&self) -> PathBuf {
        self.0.join("handover.sock")
    }

    pub(super) fn load(&self) -> io::Result<Option<Record>> {
        match fs::read(self.0.join("record.json")) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => Ok(Some(serde_json::from_slice(&read?)?)),
        }
    }

    /// Retired proxies read the same files, so they get new tickets too.
    pub(super) fn save(&self, record: &Record) -> io::Result<()> {
        let pod = &record.pod;
        let files = self.files();
        create_folder(&files, 0o755)?;
        create_folder(&files.join("state"), 0o777)?;

        let labels: String = pod
            .labels
            .iter()
            .map(|(name, value)| format!("{name}=\"{value}\"\n"))
            .collect();
        write(&files.join("labels"), &labels)?;
        write(&files.join("token"), &pod.ticket)?;
        write(&files.join("resolv.conf"), &record.resolv_conf)?;
        write(
            &files.join("hosts"),
            &format!("127.0.0.1 localhost\n::1 localhost\n{}", pod.host_aliases),
        )?;
        write(&self.0.join("record.json"), &serde_json::to_string(record)?)
    }

    /// Empties the folder of the proxies if it is too large.
    pub(super) fn check_size(&self) -> io::Result<()> {
        let state = self.files().join("state");
        let mut folders = vec![state.clone()];
        let mut size = 0;

        // A proxy renames and removes files at any time.
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                let Ok(metadata) = entry.metadata() else { continue };
                folders.extend(metadata.is_dir().then(|| entry.path()));
                size += metadata.len().max(ENTRY_SIZE_MIN);

                if size > STATE_MAX {
                    self.remove_key()?;
                    create_folder(&state, 0o777)?;
                    return Err(io::Error::other(format!(
                        "the proxy has stored more than {} MiB",
                        STATE_MAX >> 20
                    )));
                }
            }
        }
        Ok(())
    }

    /// Removes what the proxies have stored.
    pub(super) fn remove_key(&self) -> io::Result<()> {
        fs::remove_dir_all(self.files().join("state"))
    }
}

/// Only root can enter the folder of all pods.
pub(super) fn prepare() -> io::Result<()> {
    create_folder(&pods(), 0o700)
}

/// Removes the folders of all but these namespaces.
pub(super) fn remove_others<'a>(namespaces: impl Iterator<Item = &'a PathBuf>) -> io::Result<()> {
    let kept: BTreeSet<PathBuf> = namespaces.map(|path| PodFolder::of(path).0).collect();

    for entry in fs::read_dir(pods())? {
        let path = entry?.path();
        if !kept.contains(&path) {
            fs::remove_dir_all(path)?;
        }
    }
    Ok(())
}

fn pods() -> PathBuf {
    Path::new(STATE).join("pods")
}

fn create_folder(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir_all(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    if fs::read(path).is_ok_and(|old| old == text.as_bytes()) {
        return Ok(());
    }

    // Two agents can write for a moment, and both have the process id 1.
    let unfinished = path.with_extension(super::succession::uptime_ns().to_string());
    fs::write(&unfinished, text)?;
    fs::set_permissions(&unfinished, Permissions::from_mode(0o644))?;
    fs::rename(unfinished, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_is_too_large_is_emptied() {
        let folder = tempfile::tempdir().expect("a folder");
        let folder = PodFolder(folder.path().to_owned());
        folder.save(&Record::default()).expect("saved");
        let file = folder.files().join("state/large");

        for (size, stays) in [(STATE_MAX, true), (STATE_MAX + 1, false)] {
            fs::File::create(&file)
                .and_then(|file| file.set_len(size))
                .expect("written");
            assert_eq!((folder.check_size().is_ok(), file.exists()), (stays, stays));
        }
    }

    #[test]
    fn the_records_of_earlier_releases_can_be_read() {
        check_record(include_str!("../../../../tests/e2e/stored/ac700b3a-record.json"));
        check_record(include_str!("../../../../tests/e2e/stored/6a2995ec-record.json"));
    }

    fn check_record(stored: &str) {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join("record.json"), stored).expect("written");

        let record = PodFolder(folder.path().to_owned())
            .load()
            .expect("a valid record");

        // A renamed field would silently get its default, and the pod would lose its proxy.
        let stored: serde_json::Value = stored.parse().expect("JSON");
        assert_eq!(serde_json::json!(record), stored);
    }
}
