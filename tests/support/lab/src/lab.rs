//! Starts and stops a clusterset.

mod admin;
mod machine;
mod operator;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tokio::runtime::Handle;

pub use self::machine::Disk;
pub use self::operator::Report;
use crate::binaries::Binaries;
use crate::clusterset::{Cluster, Clusterset, Service};
use crate::fleet::{Fleet, Id, Role, Spec};
use crate::layout::{Layout, put};
use crate::manifests::object;
use crate::server::Server;
use crate::wait::SETTLE_LIMIT;
use crate::wide_area::{CLUSTERS, GROUP, Node, WideArea, server_runtime};
use crate::{command, config};

/// The network, the processes and the servers of a test. Dropping it ends nothing; the sandbox does.
#[derive(Debug)]
pub struct Lab {
    pub network: WideArea,
    pub fleet: Fleet,
    pub layout: Layout,
    pub binaries: Binaries,
    /// Commands ask the first running broker, unless it is this one.
    pub avoided_broker: Cell<Option<Node>>,
    clusterset: Clusterset,
    /// The servers of each cluster run here.
    runtimes: BTreeMap<Node, Handle>,
    servers: BTreeMap<(Node, String), Server>,
}

impl Lab {
    /// Creates the network. There can be one lab in a [`crate::sandbox`]. `seed` decides about jitter and loss.
    pub fn new(root: &Path, seed: u64) -> Result<Self> {
        let network = WideArea::make(seed)?;
        let mut runtimes = BTreeMap::new();
        for node in CLUSTERS {
            runtimes.insert(node, server_runtime(node)?);
        }

        let lab = Self {
            network,
            fleet: Fleet::new(),
            layout: Layout {
                root: root.to_owned(),
            },
            binaries: Binaries::from_environment()?,
            avoided_broker: Cell::new(None),
            clusterset: Clusterset::of([]),
            runtimes,
            servers: BTreeMap::new(),
        };
        fs::create_dir_all(lab.layout.logs())?;
        lab.build_preload()?;
        Ok(lab)
    }

    /// Starts `clusterset`, and waits until all processes are ready and all links are up.
    pub async fn start(&mut self, clusterset: Clusterset) -> Result<()> {
        self.prepare(clusterset).await?;

        let program = self.binaries.current();
        self.start_broker(GROUP[0], program).await?;
        for &broker in &GROUP[1..self.clusterset.brokers] {
            self.add_broker(broker, broker.broker_id(), program).await?;
        }
        if self.clusterset.brokers > 1 {
            self.until_voters(self.clusterset.brokers).await?;
        }

        for cluster in &self.clusterset.clusters {
            self.join(cluster.node, program).await?;
        }
        self.until_all_ready().await?;
        self.check_preload()?;
        self.until_linked().await
    }

    /// The first step of [`Self::start`]: it writes the files, sets the links and starts the servers.
    pub async fn prepare(&mut self, clusterset: Clusterset) -> Result<()> {
        for &(one, other, link) in &clusterset.links {
            self.network.set_link(&[one], &[other], link);
        }

        let founder = config::broker(GROUP[0], clusterset.profile);
        put(&self.layout.config((GROUP[0], Role::Broker)), &founder)?;

        for cluster in &clusterset.clusters {
            self.configure(cluster)?;

            // A cluster imports only into the namespaces that it has.
            let client = object("v1", "Service", "client", json!({ "ports": [{ "port": 1 }] }));
            self.layout.apply(cluster.node, "client", &[client])?;

            for service in &cluster.services {
                self.serve(cluster.node, service).await?;
                self.layout.export(cluster.node, service)?;
            }
        }

        self.clusterset = clusterset;
        self.prepare_machines()
    }

    /// Ends all processes of Tombolo, and removes their files. The network and the servers stay.
    pub async fn stop(&self) -> Result<()> {
        self.fleet.remove_all().await?;

        let folders = CLUSTERS.iter().chain(&GROUP).map(|node| self.layout.node(*node));
        for folder in folders.filter(|folder| folder.exists()) {
            fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
        }
        Ok(())
    }

    /// The description of a cluster at the start.
    pub fn cluster(&self, node: Node) -> Result<&Cluster> {
        let found = self
            .clusterset
            .clusters
            .iter()
            .find(|cluster| cluster.node == node);
        found.with_context(|| format!("{} is not in the clusterset", node.name))
    }

    /// Writes the configuration of a cluster, and gives its gateways their addresses. Processes read it at their start.
    pub fn configure(&self, cluster: &Cluster) -> Result<()> {
        let node = cluster.node;
        self.network.add_address(node, cluster.gateway.host)?;
        put(
            &self.layout.config((node, Role::Gateway)),
            &config::cluster(cluster, Role::Gateway),
        )?;

        if cluster.has(Role::Replica) {
            self.configure_replica(cluster)?;
        }
        Ok(())
    }

    /// Starts the server of `service` in a cluster, unless it has one.
    pub async fn serve(&mut self, node: Node, service: &Service) -> Result<()> {
        let key = (node, service.name.clone());
        if !self.servers.contains_key(&key) {
            let starting = self.runtimes[&node].spawn(Server::start(node, service.clone()));
            self.servers.insert(key, starting.await??);
        }
        Ok(())
    }

    /// The server of a service in a cluster.
    ///
    /// # Panics
    /// The cluster does not serve it.
    pub fn server(&self, node: Node, service: &str) -> &Server {
        &self.servers[&(node, service.to_owned())]
    }

    /// Adds a broker that runs `program` to the group, and waits until it is ready.
    pub async fn add_broker(&self, node: Node, id: u64, program: &Path) -> Result<()> {
        let words = format!(
            "broker add --id {id} --api {} --peer {} --admin {} --kek {}/data/kek --out {}",
            node.api(),
            node.peer(),
            Role::Broker.admin(node),
            GROUP[0].name,
            node.name,
        );
        self.must(&words).await?;
        self.start_broker(node, program).await
    }

    /// Starts a broker that does not run, and waits until it is ready.
    pub async fn start_broker(&self, node: Node, program: &Path) -> Result<()> {
        let id = (node, Role::Broker);
        self.fleet.add(id, self.spec(id, program))?;
        self.until_ready(id).await
    }

    /// Stops a broker, which must end in order.
    pub async fn stop_broker(&self, node: Node) -> Result<()> {
        let (status, _) = self.fleet.stop((node, Role::Broker), SETTLE_LIMIT).await?;
        ensure!(status.success(), "{} has ended with {status}", node.name);
        Ok(())
    }

    /// Joins a cluster with the command of `program`, and starts its processes.
    pub async fn join(&self, node: Node, program: &Path) -> Result<()> {
        let cluster = self.cluster(node)?;
        let name = node.name;
        let token = self.must(&format!("token create --cluster {name}")).await?;

        let mut words = format!(
            "join --token {} --broker {} --config {name}/cluster.toml",
            token.trim(),
            GROUP[0].api()
        );
        for broker in GROUP[1..self.clusterset.brokers]
            .iter()
            .filter(|_| cluster.knows_all_brokers)
        {
            words += &format!(" --also-broker {}", broker.api());
        }
        self.must_with(program, &words).await?;

        for &role in &cluster.roles {
            self.fleet
                .add((node, role), self.spec((node, role), self.binaries.of(node)))?;
        }
        Ok(())
    }

    /// How the lab starts a process.
    pub fn spec(&self, id: Id, program: &Path) -> Spec {
        let (node, role) = id;
        let mut words = vec![
            program.into(),
            role.command().into(),
            "--config".into(),
            self.layout.config(id).into(),
        ];

        let cluster = self.cluster(node).ok();
        if let Some(account) = cluster.and_then(|cluster| config::workload(cluster, role)) {
            words.push(format!("--workload=shop/{account}").into());
        }

        Spec {
            words,
            log: self.layout.log(id),
            environment: self.environment(node),
        }
    }

    /// The second gateway shares the agent of the first.
    fn configure_replica(&self, cluster: &Cluster) -> Result<()> {
        let node = cluster.node;
        let file = self.layout.config((node, Role::Replica));
        put(&file, &config::cluster(cluster, Role::Replica))?;

        let data = file.with_file_name("data");
        fs::DirBuilder::new().mode(0o700).create(&data)?;
        fs::create_dir(file.with_file_name("manifests"))?;
        symlink(self.layout.data(node).join("agent.sock"), data.join("agent.sock"))?;

        for host in [config::REPLICA_HOST, config::BALANCER_HOST] {
            self.network.add_address(node, host)?;
        }
        command::set_table(Some(node), "balancer", &config::balancer(cluster))
    }
}
