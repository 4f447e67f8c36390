//! Tombolo in the clusters of a testbed, installed like by a user: a broker, and `tombolo join --context` for each cluster.

use std::ffi::OsStr;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;
use tombolo_test_support::isolated;
use tombolo_test_support::try_within;

use crate::cluster::Cluster;
use crate::images::{TOMBOLO_IMAGE, tombolo_image};
use crate::leftovers;
use crate::process::{Place, Process, run};
use crate::testbed::Testbed;

/// Port of the broker's API on the host. Pods of all clusters can reach it.
const API_PORT: u16 = 7400;
const PEER_PORT: u16 = 7401;
const ADMIN_PORT: u16 = 7402;

/// Time limit for a single broker to create its clusterset.
const BROKER_DEADLINE: Duration = Duration::from_secs(60);

/// A running installation. The broker stops on drop. The installations in the clusters are removed with the clusters.
#[derive(Debug)]
pub struct Installation {
    broker: Process,
    binary: PathBuf,
    api: SocketAddr,
    folder: TempDir,
}

impl Installation {
    /// Creates a clusterset with one broker on the host, and joins all clusters of the testbed. Each uses the network of its
    /// spec.
    ///
    /// # Errors
    /// If a command fails. The message contains its output.
    pub fn new(testbed: &Testbed, binary: &Path) -> Result<Self> {
        let archive = tombolo_image(binary)?;
        testbed
            .clusters()
            .iter()
            .try_for_each(|cluster| cluster.load_image(&archive))?;
        let installation = Self::without_members(testbed, binary)?;
        for cluster in testbed.clusters() {
            installation.join(cluster, testbed.kubeconfig().as_os_str(), &[])?;
        }
        Ok(installation)
    }

    /// Creates a clusterset with one broker on the host, without members.
    ///
    /// # Errors
    /// If the broker does not become ready. The message contains the end of its log.
    pub fn without_members(testbed: &Testbed, binary: &Path) -> Result<Self> {
        let [host, _] = testbed.host_addresses()?;
        let folder = leftovers::folder("broker")?;
        let [api, peer, admin] = [API_PORT, PEER_PORT, ADMIN_PORT].map(|port| SocketAddr::new(host, port));
        let config = folder.path().join("broker.toml");
        let text = format!(
            "id = 1\nclusterset = \"bed\"\nbootstrap = true\napi = \"{api}\"\npeer = \"{peer}\"\nadmin = \"{admin}\"\n\
             data_dir = \"data\"\n"
        );
        fs::write(&config, text)?;
        let argv = vec![binary.into(), "broker".into(), "--config".into(), config.into()];
        let broker = Process::start("the broker", Place::Host, argv, folder.path().join("broker.log"))?;
        let ready = format!("http://{admin}/readyz");
        try_within(BROKER_DEADLINE, "the broker is ready", || {
            run(Command::new("curl").args(["--silent", "--fail", &ready]))
        })
        .map_err(|late| anyhow::anyhow!("{late}\n{}", broker.log_tail()))?;
        Ok(Self {
            broker,
            binary: binary.to_owned(),
            api,
            folder,
        })
    }

    /// Joins one cluster and returns the output. `kubeconfig` is a list of files, as in KUBECONFIG. `further` contains
    /// additional arguments. The image must be loaded.
    ///
    /// # Errors
    /// If the command fails. The message contains its output.
    pub fn join(&self, cluster: &Cluster, kubeconfig: &OsStr, further: &[&str]) -> Result<String> {
        let name = cluster.name();
        let token = run(self.tombolo().args(["token", "create", "--cluster", name]))?;
        let join = [
            "join",
            "--context",
            name,
            "--token",
            token.trim(),
            "--image",
            TOMBOLO_IMAGE,
        ];
        let network = ["--network", &cluster.spec().network];
        run(self
            .tombolo()
            .args(join)
            .args(network)
            .env("KUBECONFIG", kubeconfig)
            .args(further))
        .with_context(|| format!("joining {name}"))
    }

    /// Kills the broker. Its data remains.
    ///
    /// # Errors
    /// If it does not end.
    pub fn stop_broker(&mut self) -> Result<()> {
        self.broker.kill()
    }

    /// Starts the broker again, without waiting until it is ready.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start_broker(&mut self) -> Result<()> {
        self.broker.restart()
    }

    /// The address of the broker's API.
    #[must_use]
    pub fn api(&self) -> SocketAddr {
        self.api
    }

    /// A `tombolo` command for the operator of this clusterset.
    #[must_use]
    pub fn tombolo(&self) -> Command {
        let mut command = isolated(&self.binary);
        command
            .env("TOMBOLO_BROKER", self.api.to_string())
            .env("TOMBOLO_IDENTITY", self.folder.path().join("data/operator"));
        command
    }

    /// Runs [`Self::tombolo`] and returns its output.
    ///
    /// # Errors
    /// If the command fails. The message contains its output.
    pub fn run(&self, words: &[&str]) -> Result<String> {
        run(self.tombolo().args(words))
    }
}
