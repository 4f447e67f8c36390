//! Traffic policies from files, and what they mean for a request.

pub(crate) mod admission;
pub(crate) mod edge;
pub(crate) mod files;
pub(crate) mod network;
pub(crate) mod preview;
pub(crate) mod request;
mod standard_input;
pub(crate) mod verdict;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use serde_json::Value;
use tombolo_clusterset::Snapshot;
use tombolo_discovery::manifest::{self, ManifestError, ManifestFile, Manifests, read};
use tombolo_discovery::shell::directory::{read_files, read_once};
use tombolo_edge_rules::{Gateway, gateways};
use tombolo_traffic_api::Object;

/// The content of a file or folder.
#[derive(Debug)]
pub(crate) struct Read {
    /// The folder that the names of files refer to.
    pub(crate) folder: PathBuf,
    pub(crate) manifests: Manifests,
}

/// Reads files and folders as the manifests of one cluster. If two of them define the same object, they belong to different
/// clusters, and each is read alone.
pub(crate) fn read_together(paths: &[PathBuf]) -> Result<Vec<Read>> {
    let each = read_all(paths)?;
    if each.len() < 2 {
        return Ok(each);
    }
    let mut all = Vec::new();
    let mut skipped = Vec::new();
    for (path, Read { folder, manifests }) in paths.iter().zip(&each) {
        let full = |name: &str| folder.join(name).display().to_string();
        all.extend(files(path)?.into_iter().map(|file| ManifestFile {
            name: full(&file.name),
            ..file
        }));
        skipped.extend(manifests.skipped.iter().map(|one| ManifestError {
            file: full(&one.file),
            ..one.clone()
        }));
    }
    let manifests = Manifests {
        skipped,
        ..read(&all).with_label_exports()
    };
    // The second definition of an object is an error.
    let errors: usize = each.iter().map(|one| one.manifests.errors.len()).sum();
    let folder = PathBuf::new();
    Ok(if manifests.errors.len() > errors {
        each
    } else {
        vec![Read { folder, manifests }]
    })
}

/// Reads each file and folder as the agent does.
fn read_all(paths: &[PathBuf]) -> Result<Vec<Read>> {
    paths.iter().map(|path| read_one(path)).collect()
}

fn read_one(path: &Path) -> Result<Read> {
    let unreadable = || format!("cannot read {}", path.display());
    if path.is_dir() {
        return Ok(Read {
            folder: path.to_owned(),
            manifests: read_once(path).with_context(unreadable)?,
        });
    }
    Ok(Read {
        folder: path.parent().unwrap_or(Path::new("")).to_owned(),
        manifests: read(&[file(path)?]),
    })
}

/// The file, or the manifest files of the folder.
fn files(path: &Path) -> Result<Vec<ManifestFile>> {
    if !path.is_dir() {
        return Ok(vec![file(path)?]);
    }
    let (files, _) = read_files(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(files)
}

fn file(path: &Path) -> Result<ManifestFile> {
    if path == Path::new("-") {
        return standard_input::file();
    }

    let content = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    Ok(ManifestFile {
        name: name.into_owned(),
        content: Ok(content),
    })
}

/// All documents in files and folders, of any kind.
pub(crate) fn documents(paths: &[PathBuf]) -> Result<Vec<Value>> {
    let mut all = Vec::new();
    for path in paths {
        let folder = if path.is_dir() {
            path
        } else {
            path.parent().unwrap_or(path)
        };
        for file in &files(path)? {
            let documents = manifest::documents(file);
            all.extend(documents.map_err(|error| anyhow!("{}", folder.join(error.to_string()).display()))?);
        }
    }
    Ok(all)
}

/// The policies in files and folders. Fails if one cannot be used.
pub(crate) fn objects(paths: &[PathBuf]) -> Result<Vec<Object>> {
    let mut objects = Vec::new();
    for Read { folder, manifests } in read_all(paths)? {
        if let Some(error) = manifests.errors.first() {
            bail!("{}", folder.join(error.to_string()).display());
        }
        objects.extend(manifests.policies.into_values().map(|policy| policy.object));
    }
    Ok(objects)
}

/// The Gateways in files and folders.
pub(crate) fn served_gateways(paths: &[PathBuf]) -> Result<Vec<Gateway>> {
    let all = read_all(paths)?.into_iter();
    let documents: Vec<_> = all.flat_map(|read| read.manifests.edge.into_values()).collect();
    Ok(gateways(&documents))
}

/// The policies that the sidecars of a cluster have.
pub(crate) fn in_snapshot(snapshot: &Snapshot) -> Vec<Object> {
    let objects = snapshot.policies.values();
    objects
        .filter_map(|object| Object::from_snapshot(object))
        .collect()
}
