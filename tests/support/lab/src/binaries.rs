//! Which program each process runs.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};

use crate::wide_area::{CLUSTERS, Node};

/// Names the `tombolo` of the previous release.
const EARLIER_BINARY: &str = "TOMBOLO_EARLIER_BIN";

/// Names the cluster that runs it.
const EARLIER_CLUSTER: &str = "TOMBOLO_EARLIER_CLUSTER";

/// The `tombolo` under test, and that of the previous release if one cluster runs it.
#[derive(Debug, Clone)]
pub struct Binaries {
    current: PathBuf,
    earlier: Option<(Node, PathBuf)>,
}

impl Binaries {
    /// Reads them from the environment: `TOMBOLO_BIN`, `TOMBOLO_EARLIER_BIN` and `TOMBOLO_EARLIER_CLUSTER`.
    ///
    /// # Errors
    /// Names the variable that is wrong or missing.
    pub fn from_environment() -> Result<Self> {
        let current = tombolo_test_support::binary();
        let earlier = match (std::env::var_os(EARLIER_BINARY), std::env::var(EARLIER_CLUSTER)) {
            (None, Err(_)) => None,
            (Some(path), Ok(name)) => {
                let path = tombolo_test_support::repository().join(path);
                ensure!(path.is_file(), "{EARLIER_BINARY}: {} is no file", path.display());
                let Some(cluster) = CLUSTERS.into_iter().find(|cluster| cluster.name == name) else {
                    bail!("{EARLIER_CLUSTER}: there is no cluster {name}");
                };
                Some((cluster, path))
            }
            _ => bail!("set both {EARLIER_BINARY} and {EARLIER_CLUSTER}, or neither"),
        };
        Ok(Self { current, earlier })
    }

    /// The program of this source.
    #[must_use]
    pub fn current(&self) -> &Path {
        &self.current
    }

    /// The program of the previous release.
    #[must_use]
    pub fn earlier(&self) -> Option<&Path> {
        self.earlier.as_ref().map(|(_, path)| path.as_path())
    }

    /// The program of `node`.
    #[must_use]
    pub fn of(&self, node: Node) -> &Path {
        match &self.earlier {
            Some((cluster, path)) if *cluster == node => path,
            _ => &self.current,
        }
    }

    /// Which programs run where, for the first line of a run.
    #[must_use]
    pub fn describe(&self) -> String {
        let current = self.current.display();
        match &self.earlier {
            Some((cluster, path)) => format!("{current}, and {} in {}", path.display(), cluster.name),
            None => current.to_string(),
        }
    }
}
