//! Up to five brokers and two clusters, each in its own network. The test itself reaches all of them without a link.

use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tokio::process::Command;
use tokio::time::{Instant, interval};

use crate::binaries::Binaries;
use crate::fleet::{Fleet, Id, Role, Spec};
use crate::layout::{Layout, Profile, broker_toml, put};
use crate::network::lab::Link;
use crate::wide_area::{AKS, BROKERS, Delays, GKE, Latency, Node, WideArea};
use crate::{command, http};

/// The cluster that exports.
pub const EXPORTER: Node = AKS;
/// The cluster whose DNS server is asked.
pub const IMPORTER: Node = GKE;

/// The brokers that a group can have.
pub(super) const GROUP: [Node; 5] = [
    BROKERS[0],
    BROKERS[1],
    BROKERS[2],
    Node {
        name: "broker-4",
        number: 14,
    },
    Node {
        name: "broker-5",
        number: 15,
    },
];

pub(super) const DNS_PORT: u16 = 5353;
const DNS_ADMIN_PORT: u16 = 7432;

/// How long a process may take to start or to stop on a busy machine.
pub(super) const START_LIMIT: Duration = Duration::from_secs(60);

/// The state of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disk {
    /// It works.
    Working,
    /// No sync returns.
    Hanging,
    /// Each sync fails.
    Full,
}

/// The network and the processes.
#[derive(Debug)]
pub struct Lab {
    pub(super) network: WideArea,
    pub(super) fleet: Fleet,
    pub(super) layout: Layout,
    pub(super) binaries: Binaries,
    /// Commands ask any running broker but this one.
    pub(super) failing: Cell<Option<Node>>,
    /// The libraries that change disks and clocks.
    preload: String,
}

impl Lab {
    /// Creates the network. There can be one lab in a [`crate::sandbox`].
    ///
    /// # Errors
    /// Names the step that failed.
    pub fn new(root: &Path, binaries: &Binaries, seed: u64) -> Result<Self> {
        let network = WideArea::make(Delays::default(), seed)?;
        for node in &GROUP[BROKERS.len()..] {
            network.add_node(*node)?;
        }

        let layout = Layout {
            root: root.to_owned(),
        };
        fs::create_dir_all(layout.logs())?;
        let library = root.join("disk.so").display().to_string();
        command::with_input(
            "cc",
            &["-shared", "-fPIC", "-xc", "-", "-o", &library],
            include_str!("disk.c"),
        )?;

        Ok(Self {
            network,
            fleet: Fleet::new(binaries),
            layout,
            binaries: binaries.clone(),
            failing: Cell::new(None),
            preload: format!("{library}:{}", tombolo_test_support::faketime().display()),
        })
    }

    /// Sets the link between each of `some` and each of `others`.
    pub(super) fn set_links(&self, some: &[Node], others: &[Node], link: Link) {
        self.network.change_paths(|delays| {
            for (one, other) in some
                .iter()
                .flat_map(|one| others.iter().map(move |other| (*one, *other)))
            {
                delays.set(one, other, Latency::of_rtt_ms(link.rtt_ms, 0));
                delays.shape(one, other, link.shape);
                delays.shape(other, one, link.shape);
            }
        });
    }

    /// Starts a group of this version, and both clusters.
    pub(super) async fn start(&self, brokers: &[Node], profile: Profile) -> Result<()> {
        let program = self.binaries.current();
        self.found(profile, program).await?;
        for broker in &brokers[1..] {
            self.add_broker(*broker, program).await?;
        }

        self.until_voters(brokers.len()).await?;
        self.join(EXPORTER).await?;
        self.join(IMPORTER).await
    }

    /// Starts the first broker.
    pub(super) async fn found(&self, profile: Profile, program: &Path) -> Result<()> {
        fs::create_dir_all(self.layout.node(GROUP[0]))?;
        put(&self.layout.config(GROUP[0]), &broker_toml(GROUP[0], profile))?;
        self.start_broker(GROUP[0], program).await
    }

    /// Adds a broker, and waits until it is ready.
    pub(super) async fn add_broker(&self, node: Node, program: &Path) -> Result<()> {
        let words = format!(
            "broker add --id {} --api {} --peer {} --admin {} --kek {} --out {}",
            node.broker_id(),
            node.api(),
            node.peer(),
            node.broker_admin(),
            self.layout.data(GROUP[0]).join("kek").display(),
            self.layout.node(node).display(),
        );
        self.tombolo(self.binaries.current(), &words).await?;
        self.start_broker(node, program).await
    }

    /// Starts a broker that does not run, and waits until it is ready.
    pub(super) async fn start_broker(&self, node: Node, program: &Path) -> Result<()> {
        self.start_role((node, Role::Broker), program)?;
        until_ready(node, node.broker_admin().port()).await
    }

    pub(super) async fn stop_broker(&self, node: Node) -> Result<()> {
        let (status, _) = self.fleet.stop((node, Role::Broker), START_LIMIT).await?;
        ensure!(status.success(), "{} has ended with {status}", node.name);
        Ok(())
    }

    /// Joins a cluster, and starts its agent and its DNS server.
    pub(super) async fn join(&self, node: Node) -> Result<()> {
        fs::create_dir_all(self.layout.manifests(node))?;
        let config = self.layout.config(node);
        put(&config, &cluster_toml(node))?;

        let token = self
            .tombolo(
                self.binaries.current(),
                &format!("token create --cluster {}", node.name),
            )
            .await?;
        let words = format!(
            "join --token {} --broker {} --config {}",
            token.trim(),
            GROUP[0].api(),
            config.display()
        );
        self.tombolo(self.binaries.of(node), &words).await?;

        self.start_role((node, Role::Agent), self.binaries.of(node))?;
        self.start_role((node, Role::Dns), self.binaries.of(node))?;
        until_ready(node, DNS_ADMIN_PORT).await
    }

    pub(super) fn start_role(&self, id: Id, program: &Path) -> Result<()> {
        let (node, _) = id;
        self.set_disk(node, Disk::Working)?;
        self.set_clock(node, "+0")?;

        let text = |path: PathBuf| path.display().to_string();
        let environment = [
            ("LD_PRELOAD", self.preload.clone()),
            ("DISK_STATE", text(self.control_file(node, "disk"))),
            ("FAKETIME_TIMESTAMP_FILE", text(self.control_file(node, "clock"))),
            ("FAKETIME_CACHE_DURATION", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("NO_FAKE_STAT", "1".to_owned()),
        ];
        let spec = Spec {
            program: Some(program.to_owned()),
            config: self.layout.config(node),
            log: self.log(id),
            environment: environment.map(|(name, value)| (name.to_owned(), value)).into(),
        };
        self.fleet.start(id, Some(spec))
    }

    pub(super) fn set_disk(&self, node: Node, disk: Disk) -> Result<()> {
        self.control(node, "disk", &format!("{disk:?}").to_lowercase())
    }

    /// Sets the offset of the wall clock, such as `+10m`. It applies within a second.
    pub(super) fn set_clock(&self, node: Node, offset: &str) -> Result<()> {
        self.control(node, "clock", offset)
    }

    fn control(&self, node: Node, what: &str, text: &str) -> Result<()> {
        let next = self.control_file(node, "next");
        put(&next, text)?;
        Ok(fs::rename(next, self.control_file(node, what))?)
    }

    fn control_file(&self, node: Node, what: &str) -> PathBuf {
        self.layout.root.join(format!("{}.{what}", node.name))
    }

    fn log(&self, (node, role): Id) -> PathBuf {
        self.layout
            .logs()
            .join(format!("{}-{}.log", node.name, role.as_str()))
    }

    /// Fails if one of `brokers` has ended a lease.
    pub(super) fn check_leases(&self, brokers: &[Node]) -> Result<()> {
        for broker in brokers {
            let log = fs::read_to_string(self.log((*broker, Role::Broker)))?;
            if let Some(line) = log.lines().find(|line| line.contains("lease lost")) {
                bail!("{}: {line}", broker.name);
            }
        }
        Ok(())
    }

    /// The JSON of `tombolo status`.
    pub(super) async fn status(&self) -> Result<Value> {
        let mut command = self.command(self.binaries.current(), "status --output json");
        // A problem is a result too.
        let output = command.output().await?;
        serde_json::from_slice(&output.stdout)
            .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// The leader that has a quorum.
    pub(super) async fn leader(&self) -> Result<Node> {
        let mut leader = None;
        let is_elected = async || {
            let group = &self.status().await?["group"];
            leader = GROUP
                .into_iter()
                .find(|node| group["leader"] == node.broker_id() && group["quorum"] == true);
            Ok(leader.is_some())
        };

        until("there is a leader", START_LIMIT, is_elected).await?;
        leader.context("there is no leader")
    }

    pub(super) async fn until_voters(&self, count: usize) -> Result<()> {
        let is_complete = async || {
            let status = self.status().await?;
            let brokers = status["brokers"].as_array().into_iter().flatten();
            Ok(brokers.filter(|broker| broker["voter"] == true).count() == count)
        };
        until(&format!("the group has {count} voters"), START_LIMIT, is_complete).await
    }

    /// Runs a command of `program` as the operator, and returns its output.
    pub(super) async fn tombolo(&self, program: &Path, words: &str) -> Result<String> {
        let output = self.command(program, words).output().await?;
        ensure!(
            output.status.success(),
            "{words}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    fn command(&self, program: &Path, words: &str) -> Command {
        let running = self.fleet.pids();
        let is_usable =
            |node: &Node| running.contains_key(&(*node, Role::Broker)) && self.failing.get() != Some(*node);
        let broker = GROUP.into_iter().find(is_usable).unwrap_or(GROUP[0]);

        let mut command = Command::new(program);
        command
            .args(words.split(' '))
            .env("TOMBOLO_BROKER", broker.api().to_string())
            .env("TOMBOLO_IDENTITY", self.layout.operator())
            .env("TOMBOLO_DATA_DIR", self.layout.root.join("none"))
            .kill_on_drop(true);
        command
    }
}

/// Both clusters have the same network, so that DNS answers have the addresses of the pods.
fn cluster_toml(node: Node) -> String {
    let name = node.name;
    let address = node.address(1);
    format!(
        r#"cluster = "{name}"
network = "flat"
agent = {{ manifests = "manifests", vip_range = "127.1.64.0/20", admin = "{address}:7412" }}
gateway = {{ listen = "{address}:7443", admin = "{address}:7422" }}
dns = {{ listen = "{address}:{DNS_PORT}", admin = "{address}:{DNS_ADMIN_PORT}" }}
"#
    )
}

pub(super) async fn until_ready(node: Node, admin_port: u16) -> Result<()> {
    let is_ready = async || {
        Ok(http::get(node.at(admin_port), "/readyz")
            .await
            .is_ok_and(|answer| answer.status == 200))
    };
    until(&format!("{} is ready", node.name), START_LIMIT, is_ready).await
}

/// Waits until `holds`. Its errors end the wait.
pub(super) async fn until(
    what: &str,
    limit: Duration,
    mut holds: impl AsyncFnMut() -> Result<bool>,
) -> Result<()> {
    let deadline = Instant::now() + limit;
    let mut ticks = interval(Duration::from_millis(50));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        if holds().await? {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "not within {limit:.1?}: {what}");
    }
}
