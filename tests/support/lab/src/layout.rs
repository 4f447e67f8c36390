//! The files of a clusterset: configuration, manifests, data and logs.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::clusterset::Service;
use crate::fleet::{Id, Role};
use crate::wide_area::Node;

/// The paths of all files.
#[derive(Debug, Clone)]
pub struct Layout {
    pub root: PathBuf,
}

impl Layout {
    /// The folder of a node, with its configuration and `data`.
    pub fn node(&self, node: Node) -> PathBuf {
        self.root.join(node.name)
    }

    /// A node's data directory.
    pub fn data(&self, node: Node) -> PathBuf {
        self.node(node).join("data")
    }

    /// The logs of all processes.
    pub fn logs(&self) -> PathBuf {
        self.root.join("logs")
    }

    /// The log of one process.
    pub fn log(&self, (node, role): Id) -> PathBuf {
        self.logs().join(format!("{}-{role}.log", node.name))
    }

    pub(crate) fn config(&self, (node, role): Id) -> PathBuf {
        self.node(node).join(match role {
            Role::Broker => "broker.toml",
            Role::Replica => "replica/cluster.toml",
            _ => "cluster.toml",
        })
    }

    /// Adds an export to a cluster, or changes it.
    pub fn export(&self, cluster: Node, service: &Service) -> Result<()> {
        self.apply(cluster, &service.name, &service.objects())
    }

    /// Writes the manifest `name` of a cluster.
    pub fn apply(&self, cluster: Node, name: &str, objects: &[Value]) -> Result<()> {
        let documents = Vec::from_iter(objects.iter().map(Value::to_string));
        put(&self.manifest(cluster, name), &documents.join("\n---\n"))
    }

    /// Removes the manifest `name` of a cluster.
    pub fn withdraw(&self, cluster: Node, name: &str) -> Result<()> {
        let file = self.manifest(cluster, name);
        fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))
    }

    fn manifest(&self, cluster: Node, name: &str) -> PathBuf {
        self.node(cluster).join(format!("manifests/{name}.yaml"))
    }
}

/// Writes a file atomically, and creates its folder.
pub fn put(path: &Path, text: &str) -> Result<()> {
    let unfinished = path.with_extension("new");

    fs::create_dir_all(path.with_file_name(""))
        .and_then(|()| fs::write(&unfinished, text))
        .and_then(|()| fs::rename(&unfinished, path))
        .with_context(|| format!("cannot write {}", path.display()))
}
