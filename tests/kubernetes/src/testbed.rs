//! Several clusters on one machine.

use std::fs;
use std::net::IpAddr;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::cluster::{Cluster, Shared};
use crate::fabric::Fabric;
use crate::images;
use crate::kubeconfig;
use crate::leftovers;
use crate::node::cgroups;
use crate::plan::plan;
use crate::spec::ClusterSpec;

/// The kubelets, proxies and CoreDNS servers of three clusters need more inotify instances than the default limit per user.
const INOTIFY_INSTANCES: u32 = 1024;

/// Running clusters and their network. Everything is removed on drop. The processes also end if the program dies.
///
/// If a thread panics, the logs are kept: see [`Testbed::collect_logs`].
#[derive(Debug)]
pub struct Testbed {
    // Dropped in this order: nodes before their network, and files last.
    clusters: Vec<Cluster>,
    fabric: Fabric,
    kubeconfig: PathBuf,
    folder: TempDir,
}

impl Testbed {
    /// Starts clusters and waits until their nodes are ready and their DNS servers answer.
    ///
    /// # Errors
    /// If the user is not root, a program is missing, or a component does not start. The message contains the end of its
    /// log.
    pub fn start(specs: &[ClusterSpec]) -> Result<Self> {
        ensure!(
            nix::unistd::geteuid().is_root(),
            "a testbed creates namespaces and mounts: run it as root"
        );
        raise_limits()?;
        remove_leftovers()?;
        let archives = images::base_archives()?;
        let folder = leftovers::folder("files")?;
        let fabric = Fabric::new(folder.path())?;
        let plans = plan(specs, fabric.subnets())?;
        let shared = Shared {
            fabric: &fabric,
            folder: folder.path(),
            archives: &archives,
        };
        let clusters = at_once(0..plans.len(), |index| Cluster::start(&plans, index, &shared))?;
        let kubeconfig = folder.path().join("kubeconfig");
        let contexts: Vec<_> = clusters.iter().map(|cluster| cluster.plane().admin()).collect();
        kubeconfig::write(&kubeconfig, &contexts)?;
        Ok(Self {
            clusters,
            fabric,
            kubeconfig,
            folder,
        })
    }

    /// The clusters, in the order of their specs.
    #[must_use]
    pub fn clusters(&self) -> &[Cluster] {
        &self.clusters
    }

    /// The cluster with this name.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    #[track_caller]
    pub fn cluster(&self, name: &str) -> &Cluster {
        let named = self.clusters.iter().find(|cluster| cluster.name() == name);
        named.unwrap_or_else(|| panic!("the testbed has no cluster {name}"))
    }

    /// Runs `work` for all clusters at once. Returns the results in the order of the clusters.
    ///
    /// # Errors
    /// The first error of `work`.
    pub fn in_each<T: Send>(&self, work: impl Fn(&Cluster) -> Result<T> + Sync) -> Result<Vec<T>> {
        at_once(&self.clusters, work)
    }

    /// A kubeconfig with one context per cluster. The context has the cluster's name.
    #[must_use]
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// The host's addresses in the network of the nodes, IPv4 and IPv6. Pods can reach servers of a test there.
    ///
    /// # Errors
    /// Never for a running testbed.
    pub fn host_addresses(&self) -> Result<[IpAddr; 2]> {
        self.fabric.host_addresses()
    }

    /// Blocks all traffic between two clusters. The host can still reach both.
    ///
    /// # Errors
    /// If the rules cannot be loaded.
    pub fn cut_link(&self, one: &str, other: &str) -> Result<()> {
        self.fabric.set_cut(&self.ports(one), &self.ports(other), true)
    }

    /// Allows traffic between two clusters again.
    ///
    /// # Errors
    /// If the rules cannot be loaded.
    pub fn restore_link(&self, one: &str, other: &str) -> Result<()> {
        self.fabric.set_cut(&self.ports(one), &self.ports(other), false)
    }

    fn ports(&self, cluster: &str) -> Vec<String> {
        self.cluster(cluster)
            .nodes()
            .iter()
            .map(|node| node.name().to_owned())
            .collect()
    }

    /// Copies all logs and the objects of the API servers into `folder`. A panic does this automatically; the folder is then
    /// `$TOMBOLO_BED_LOGS` or a temporary one, which is printed.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn collect_logs(&self, folder: &Path) -> Result<()> {
        for cluster in &self.clusters {
            let folder = folder.join(cluster.name());
            fs::create_dir_all(&folder)?;
            cluster.collect_logs(&folder)?;
        }
        Ok(())
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        let name = self
            .folder
            .path()
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let folder = std::env::var_os("TOMBOLO_BED_LOGS")
            .map_or_else(std::env::temp_dir, PathBuf::from)
            .join(format!("logs-of-{name}"));
        match self.collect_logs(&folder) {
            Ok(()) => eprintln!("the logs of the testbed are in {}", folder.display()),
            Err(error) => eprintln!(
                "the logs of the testbed could not be copied to {}: {error:#}",
                folder.display()
            ),
        }
    }
}

/// Runs `work` for each item in a thread of its own.
fn at_once<Item: Send, T: Send>(
    items: impl IntoIterator<Item = Item>,
    work: impl Fn(Item) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        let results = threads.into_iter().map(thread::ScopedJoinHandle::join);
        results
            .map(|result| result.unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

/// Removes files and control groups of testbeds whose program was killed.
fn remove_leftovers() -> Result<()> {
    let temporary = std::env::temp_dir();
    // Testbeds that start at the same time would remove the same files.
    let lock = fs::File::open(&temporary).and_then(|folder| folder.lock().map(|()| folder));
    let _lock = lock.with_context(|| format!("locking {}", temporary.display()))?;
    cgroups::remove_leftovers()?;
    for folder in leftovers::in_folder(&temporary)? {
        fs::remove_dir_all(&folder).with_context(|| format!("removing {}", folder.display()))?;
    }
    Ok(())
}

/// Raises the kernel's limits per user, if they are lower. They are not reset, because other programs may need them.
fn raise_limits() -> Result<()> {
    let path = "/proc/sys/fs/inotify/max_user_instances";
    let current: u32 = fs::read_to_string(path)?
        .trim()
        .parse()
        .context("the limit of inotify instances is not a number")?;
    if current < INOTIFY_INSTANCES {
        fs::write(path, INOTIFY_INSTANCES.to_string()).with_context(|| format!("writing {path}"))?;
    }
    Ok(())
}
