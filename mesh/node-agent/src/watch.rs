//! Follows the network namespaces that the container runtime mounts in a directory.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tombolo_capture::{Exclusions, KernelSupport, load};

use crate::namespace::within_new;
use crate::server::{Cleared, Server};

/// The directory is also read after this time without a new mount. So a namespace that has failed gets another attempt.
const RESCAN: Duration = Duration::from_secs(5);

const OWN_NAMESPACE: &str = "/proc/self/ns/net";
pub(crate) const MOUNTS: &str = "/proc/self/mountinfo";

/// Why the agent cannot work on this node.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The process may not enter namespaces.
    #[error("cannot enter a network namespace ({0}); the container needs the capability SYS_ADMIN")]
    NotPermitted(io::Error),
    /// The kernel refuses the rules.
    #[error(transparent)]
    Rules(#[from] tombolo_capture::Error),
    /// The runtime uses another directory.
    #[error(
        "the container runtime does not mount the network namespaces of pods in {0}; run `findmnt -t nsfs` on the node, and set \
         mesh.networkNamespaces to the directory that it shows"
    )]
    WrongDirectory(PathBuf),
    /// A file of the kernel or the directory cannot be read.
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, io::Error),
}

/// Serves the pods whose namespaces are mounted in `directory`. The namespace of this process must be among them, which shows that the
/// directory is the right one.
///
/// # Errors
/// [`Error`] says what the node lacks.
pub async fn run(directory: &Path) -> Result<Infallible, Error> {
    let namespaces = Namespaces::open(directory).await?;
    let mut servers = Servers::default();

    loop {
        servers.follow(&namespaces.list()?, &None).await;
        namespaces.wait_for_change(RESCAN).await?;
    }
}

/// The network namespaces of a node that can have rules.
#[derive(Debug)]
pub(crate) struct Namespaces {
    pub(crate) support: KernelSupport,
    directory: PathBuf,
    device: u64,
    changes: AsyncFd<File>,
}

impl Namespaces {
    pub(crate) async fn open(directory: &Path) -> Result<Self, Error> {
        let trial = within_new(|| load(&Exclusions::default())).await;
        let support = trial.map_err(Error::NotPermitted)??;
        for warning in support.warnings() {
            tracing::warn!("{warning}");
        }

        let own = fs::metadata(OWN_NAMESPACE).map_err(unreadable(OWN_NAMESPACE))?;
        // The runtime creates a file before it mounts the namespace on it. So the mount is the event that matters.
        #[expect(
            deprecated,
            reason = "a `File` owns its descriptor, and the replacement is unsafe"
        )]
        let changes = File::open(MOUNTS).and_then(|file| AsyncFd::with_interest(file, Interest::PRIORITY));
        let namespaces = Self {
            support,
            directory: directory.to_owned(),
            device: own.dev(),
            changes: changes.map_err(unreadable(MOUNTS))?,
        };

        if !namespaces.list()?.contains_key(&own.ino()) {
            return Err(Error::WrongDirectory(directory.to_owned()));
        }
        tracing::info!(directory = %directory.display(), "the node agent serves the pods of this node");
        Ok(namespaces)
    }

    /// Their files by their inode.
    pub(crate) fn list(&self) -> Result<BTreeMap<u64, PathBuf>, Error> {
        mounted(&self.directory, self.device).map_err(unreadable(&self.directory))
    }

    pub(crate) async fn wait_for_change(&self, at_most: Duration) -> Result<(), Error> {
        if let Ok(change) = timeout(at_most, self.changes.ready(Interest::PRIORITY)).await {
            change.map_err(unreadable(MOUNTS))?.clear_ready();
        }
        Ok(())
    }
}

pub(crate) fn unreadable(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::Read(path.into(), error)
}

/// The namespaces in `directory` by their inode. `device` is that of all namespaces.
fn mounted(directory: &Path, device: u64) -> io::Result<BTreeMap<u64, PathBuf>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        // The runtime may remove a file at any time.
        let metadata = fs::metadata(&path).ok();
        let namespace = metadata.filter(|metadata| metadata.dev() == device);
        found.extend(namespace.map(|metadata| (metadata.ino(), path)));
    }
    Ok(found)
}

/// The server of each namespace, by its inode.
#[derive(Debug, Default)]
pub(crate) struct Servers {
    running: BTreeMap<u64, Task>,
    /// Namespaces whose failure is in the log.
    failed: BTreeSet<u64>,
}

impl Servers {
    /// Stops the servers of removed namespaces, because their sockets would keep these alive. Starts those of new ones.
    pub(crate) async fn follow(&mut self, namespaces: &BTreeMap<u64, PathBuf>, cleared: &Cleared) {
        self.running.retain(|inode, _| namespaces.contains_key(inode));
        self.failed.retain(|inode| namespaces.contains_key(inode));
        for (inode, path) in namespaces {
            if self.running.contains_key(inode) {
                continue;
            }
            match start(*inode, path, cleared.clone()).await {
                Ok(task) => drop(self.running.insert(*inode, task)),
                // The pod has just ended.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                // The previous agent of this node is about to close its socket.
                Err(error) if error.kind() == ErrorKind::AddrInUse && cleared.is_some() => {}
                Err(error) => {
                    if self.failed.insert(*inode) {
                        tracing::warn!(%error, namespace = %path.display(), "cannot listen in a network namespace");
                    }
                }
            }
        }
    }
}

/// Opens the namespace, unless the runtime has removed it.
pub(crate) fn open_namespace(inode: u64, path: &Path) -> io::Result<File> {
    let namespace = File::open(path)?;
    if namespace.metadata()?.ino() != inode {
        return Err(ErrorKind::NotFound.into());
    }
    Ok(namespace)
}

async fn start(inode: u64, path: &Path, cleared: Cleared) -> io::Result<Task> {
    let server = Server::bind(path.display().to_string(), open_namespace(inode, path)?, cleared).await?;
    Ok(Task(tokio::spawn(server.serve())))
}

/// A task that ends when this is dropped.
#[derive(Debug)]
struct Task(JoinHandle<Infallible>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}
