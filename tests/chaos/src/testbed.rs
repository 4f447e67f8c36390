//! A complete clusterset in its own network: three brokers and three clusters, with normal configuration files.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use crate::binaries::Binaries;
use crate::fleet::{Fleet, Id, Role, Spec};
use crate::http;
use crate::layout::{Layout, Profile, put};
use crate::propagation::Pace;
use crate::wide_area::{AKS, BROKERS, CLUSTERS, Delays, EKS, GKE, Latency, Node, WideArea};
use crate::{backends, command};

/// Timeout until processes are ready and links are up, on a busy machine.
const READY_DEADLINE: Duration = Duration::from_secs(60);

/// Timeout of an operator's command.
const OPERATOR_DEADLINE: Duration = Duration::from_secs(60);

/// Interval of readiness checks.
const POLL: Duration = Duration::from_millis(50);

/// Jitter of every path.
const JITTER_MS: u64 = 1;

/// The requirements of a story.
#[derive(Debug, Clone, Copy)]
pub struct Needs {
    /// Timing of brokers and gateways.
    pub profile: Profile,
    /// Whether the story changes clocks. All processes then run under libfaketime.
    pub clocks: bool,
    /// A broker with a small data disk, and its size in MiB.
    pub small_disk: Option<(Node, u32)>,
    /// Rate of temporary exports.
    pub pace: Pace,
    /// Seed of the jitter.
    pub seed: u64,
}

impl Needs {
    /// The requirements of most stories.
    pub const USUAL: Self = Self {
        profile: Profile::Lan,
        clocks: false,
        small_disk: None,
        pace: Pace::STEADY,
        seed: 1,
    };
}

/// The clusterset of a story.
#[derive(Debug)]
pub struct Testbed {
    /// The network.
    pub network: WideArea,
    /// The processes.
    pub fleet: Fleet,
    /// The files.
    pub layout: Layout,
    needs: Needs,
    binaries: Binaries,
}

impl Testbed {
    /// Creates the clusterset in `root`, and waits until all processes are ready and all links are up.
    ///
    /// # Errors
    /// Names what did not start.
    pub async fn start(root: &Path, binaries: &Binaries, needs: Needs) -> Result<Self> {
        let layout = Layout {
            root: root.to_owned(),
        };
        layout.write(needs.profile)?;
        let testbed = Self {
            network: WideArea::make(paths(), needs.seed)?,
            fleet: Fleet::new(binaries),
            layout,
            needs,
            binaries: binaries.clone(),
        };
        if needs.clocks {
            let library = tombolo_test_support::faketime();
            ensure!(
                library.is_file(),
                "{} is missing; `make tools` installs it",
                library.display()
            );
            for node in CLUSTERS.iter().chain(&BROKERS) {
                testbed.set_clock(*node, "+0")?;
            }
        }
        testbed.found().await?;
        for cluster in CLUSTERS {
            testbed.join(cluster).await?;
        }
        testbed.ready().await?;
        testbed.wait_for_links().await?;
        Ok(testbed)
    }

    /// Sets the offset of the wall clock for all processes of `node`, in the format of libfaketime: `+10m`, `-1h`.
    /// Processes apply it within a second. Monotonic clocks do not change.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_clock(&self, node: Node, offset: &str) -> Result<()> {
        let file = self.clock_file(node);
        let temporary = file.with_extension("new");
        put(&temporary, &format!("{offset}\n"))?;
        std::fs::rename(&temporary, &file).with_context(|| format!("cannot rename to {}", file.display()))
    }

    fn clock_file(&self, node: Node) -> PathBuf {
        self.layout.root.join(format!("{}.clock", node.name))
    }

    fn spec(&self, (node, role): Id) -> Spec {
        let variable = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let mut environment = Vec::new();
        if self.needs.clocks {
            environment = vec![
                variable("LD_PRELOAD", &tombolo_test_support::faketime().to_string_lossy()),
                variable(
                    "FAKETIME_TIMESTAMP_FILE",
                    &self.clock_file(node).to_string_lossy(),
                ),
                variable("FAKETIME_CACHE_DURATION", "1"),
                variable("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
                variable("NO_FAKE_STAT", "1"),
            ];
        }
        Spec {
            program: None,
            config: self.layout.config(node),
            log: self
                .layout
                .logs()
                .join(format!("{}-{}.log", node.name, role.as_str())),
            environment,
        }
    }

    /// Starts a new process.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start_role(&self, id: Id) -> Result<()> {
        self.fleet.start(id, Some(self.spec(id)))
    }

    async fn found(&self) -> Result<()> {
        let [founder, others @ ..] = BROKERS;
        if let Some((broker, mib)) = self.needs.small_disk {
            self.mount_small(broker, mib)?;
        }
        self.start_role((founder, Role::Broker))?;
        self.wait_ready((founder, Role::Broker)).await?;
        for broker in others {
            self.add_broker(broker).await?;
            self.start_role((broker, Role::Broker))?;
        }
        for broker in others {
            self.wait_ready((broker, Role::Broker)).await?;
        }
        Ok(())
    }

    fn mount_small(&self, broker: Node, mib: u32) -> Result<()> {
        let data = self.layout.data(broker);
        std::fs::create_dir_all(&data).with_context(|| format!("cannot create {}", data.display()))?;
        let size = format!("size={mib}m");
        let folder = data.to_string_lossy().into_owned();
        command::run("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &folder]).map(drop)
    }

    /// Runs `tombolo broker add`.
    ///
    /// # Errors
    /// The error of the command.
    pub async fn add_broker(&self, broker: Node) -> Result<()> {
        let kek = self.layout.data(BROKERS[0]).join("kek");
        self.add_broker_as(broker, broker.broker_id(), &kek).await
    }

    /// Like [`Self::add_broker`] with the given id, for a broker that lost its disk.
    ///
    /// # Errors
    /// The error of the command.
    pub async fn add_broker_as(&self, broker: Node, id: u64, kek: &Path) -> Result<()> {
        let id = id.to_string();
        let out = self.layout.node(broker);
        let [api, peer, admin] =
            [broker.api(), broker.peer(), broker.broker_admin()].map(|address| address.to_string());
        self.operator(&[
            "broker",
            "add",
            "--id",
            &id,
            "--api",
            &api,
            "--peer",
            &peer,
            "--admin",
            &admin,
            "--kek",
            &kek.to_string_lossy(),
            "--out",
            &out.to_string_lossy(),
        ])
        .await?;
        let config = self.layout.config(broker);
        let text =
            std::fs::read_to_string(&config).with_context(|| format!("cannot read {}", config.display()))?;
        let profile = format!("profile = \"{}\"", self.needs.profile.as_str());
        put(&config, &text.replace("profile = \"lan\"", &profile))
    }

    async fn join(&self, cluster: Node) -> Result<()> {
        let token = self
            .operator(&["token", "create", "--cluster", cluster.name])
            .await?;
        let config = self.layout.config(cluster);
        let [_, second, third] = BROKERS.map(|broker| broker.api().to_string());
        self.operator(&[
            "join",
            "--token",
            token.trim(),
            "--also-broker",
            &second,
            "--also-broker",
            &third,
            "--config",
            &config.to_string_lossy(),
        ])
        .await?;
        backends::serve(cluster).await?;
        for role in roles(cluster) {
            self.start_role((cluster, *role))?;
        }
        Ok(())
    }

    /// Waits until all processes are ready.
    ///
    /// # Errors
    /// The blockers of the first process that is not ready.
    pub async fn ready(&self) -> Result<()> {
        for id in self.fleet.pids().into_keys() {
            self.wait_ready(id).await?;
        }
        Ok(())
    }

    /// Waits until one process is ready.
    ///
    /// # Errors
    /// The blockers of the process and the end of its log.
    pub async fn wait_ready(&self, id: Id) -> Result<()> {
        let address = self.admin(id)?;
        let until = Instant::now() + READY_DEADLINE;
        loop {
            let reason = match timeout(READY_DEADLINE, http::get(address, "/readyz")).await {
                Ok(Ok(answer)) if answer.status == 200 => return Ok(()),
                Ok(Ok(answer)) => answer.body,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no answer".to_owned(),
            };
            if Instant::now() >= until {
                let (node, role) = id;
                bail!(
                    "the {} of {} is not ready after {} s: {reason}\n{}",
                    role.as_str(),
                    node.name,
                    READY_DEADLINE.as_secs(),
                    self.log_tail(id)
                );
            }
            sleep(POLL).await;
        }
    }

    /// Waits until all gateways have links to all other clusters. Returns how long that took.
    ///
    /// # Errors
    /// Names the missing links.
    pub async fn wait_for_links(&self) -> Result<Duration> {
        let began = Instant::now();
        loop {
            let missing = self.missing_links().await;
            if missing.is_empty() {
                return Ok(began.elapsed());
            }
            if began.elapsed() >= READY_DEADLINE {
                bail!(
                    "links are not up after {} s: {}",
                    READY_DEADLINE.as_secs(),
                    missing.join(", ")
                );
            }
            sleep(POLL).await;
        }
    }

    async fn missing_links(&self) -> Vec<String> {
        let mut missing = Vec::new();
        for cluster in CLUSTERS {
            let state = self.state((cluster, Role::Gateway)).await.unwrap_or_default();
            let links = state["links"].as_array().cloned().unwrap_or_default();
            for other in CLUSTERS.iter().filter(|other| **other != cluster) {
                let up = links
                    .iter()
                    .any(|link| link["cluster"] == other.name && link["state"] == "up");
                if !up {
                    missing.push(format!("{} → {}", cluster.name, other.name));
                }
            }
        }
        missing
    }

    /// The `/state` page of a process.
    ///
    /// # Errors
    /// The process does not answer.
    pub async fn state(&self, id: Id) -> Result<Value> {
        let answer = timeout(OPERATOR_DEADLINE, http::get(self.admin(id)?, "/state")).await??;
        Ok(serde_json::from_str(&answer.body)?)
    }

    /// One value of `/metrics`, by its name with labels. None if it is missing.
    ///
    /// # Errors
    /// The process does not answer.
    pub async fn metric(&self, id: Id, name: &str) -> Result<Option<f64>> {
        let answer = timeout(OPERATOR_DEADLINE, http::get(self.admin(id)?, "/metrics")).await??;
        let value = answer
            .body
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        Ok(value)
    }

    fn admin(&self, (node, role): Id) -> Result<std::net::SocketAddr> {
        let port = match role {
            Role::Broker => return Ok(node.broker_admin()),
            Role::Agent => 7412,
            Role::Gateway => 7422,
            Role::Dns => 7432,
            Role::Sidecar => 7442,
        };
        Ok(node.at(port))
    }

    /// The leading broker. None if there is none.
    pub async fn leader(&self) -> Option<Node> {
        for broker in BROKERS {
            let id = (broker, Role::Broker);
            if !self.fleet.pids().contains_key(&id) {
                continue;
            }
            let Ok(state) = self.state(id).await else { continue };
            // Only the leader itself is a reliable source.
            if state["leader"].is_u64() && state["leader"] == state["id"] {
                return Some(broker);
            }
        }
        None
    }

    /// Runs an operator's command at the first broker that answers. Returns its output.
    ///
    /// # Errors
    /// The output of the command.
    pub async fn operator(&self, args: &[&str]) -> Result<String> {
        let mut refusals = Vec::new();
        for broker in self.running_brokers() {
            match self.operator_at(broker, args).await {
                Ok(printed) => return Ok(printed),
                Err(refusal) => refusals.push(format!("{refusal:#}")),
            }
        }
        bail!("{}", refusals.join("\n"))
    }

    fn running_brokers(&self) -> Vec<Node> {
        let pids = self.fleet.pids();
        let running = BROKERS
            .iter()
            .filter(|broker| pids.contains_key(&(**broker, Role::Broker)));
        running.copied().collect()
    }

    /// Runs an operator's command at one broker.
    ///
    /// # Errors
    /// The output of the command.
    pub async fn operator_at(&self, broker: Node, args: &[&str]) -> Result<String> {
        let command = Command::new(self.binaries.current())
            .args(["--broker", &broker.api().to_string()])
            .arg("--identity")
            .arg(self.layout.operator())
            .arg("--data-dir")
            .arg(self.layout.root.join("no-up-here"))
            .args(args)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = timeout(OPERATOR_DEADLINE, command)
            .await
            .with_context(|| {
                format!(
                    "`tombolo {}` takes longer than {} s",
                    args.join(" "),
                    OPERATOR_DEADLINE.as_secs()
                )
            })?
            .context("cannot start `tombolo`")?;
        if !output.status.success() {
            bail!(
                "`tombolo {}` failed ({}): {}{}",
                args.join(" "),
                output.status,
                String::from_utf8_lossy(&output.stdout),
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Whether a process answers.
    pub async fn answers(&self, id: Id) -> bool {
        matches!(self.state(id).await, Ok(state) if state.is_object())
    }

    /// The last lines of a process's log.
    #[must_use]
    pub fn log_tail(&self, id: Id) -> String {
        const LINES: usize = 12;
        let text = std::fs::read_to_string(self.spec(id).log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LINES)..].join("\n")
    }

    /// The timing profile.
    #[must_use]
    pub fn profile(&self) -> Profile {
        self.needs.profile
    }
}

/// The roles of a cluster. Only the clients' cluster has a sidecar.
fn roles(cluster: Node) -> &'static [Role] {
    if cluster == GKE {
        &[Role::Agent, Role::Gateway, Role::Dns, Role::Sidecar]
    } else {
        &[Role::Agent, Role::Gateway, Role::Dns]
    }
}

/// The default latencies: clusters are 20 to 40 ms apart, and AKS is nearest to the clients. Brokers are 10 ms from all
/// other nodes.
fn paths() -> Delays {
    let mut delays = Delays::default();
    for (a, b, rtt_ms) in [(AKS, GKE, 20), (EKS, GKE, 40), (AKS, EKS, 30)] {
        delays.set(a, b, Latency::of_rtt_ms(rtt_ms, JITTER_MS));
    }
    for broker in BROKERS {
        for other in CLUSTERS.iter().chain(&BROKERS).filter(|other| **other != broker) {
            delays.set(broker, *other, Latency::of_rtt_ms(10, JITTER_MS));
        }
    }
    delays
}
