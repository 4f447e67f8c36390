//! A node: its own namespaces with containerd, runc, kubelet and kube-proxy.

pub(crate) mod cgroups;
mod config;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use ipnet::IpNet;
use tombolo_test_support::try_within;

use crate::binaries::Program;
use crate::control_plane::{ControlPlane, feature_gates};
use crate::fabric::{Fabric, ip};
use crate::leftovers;
use crate::plan::{ClusterPlan, NodePlan, Route};
use crate::process::{Place, Process, run};
use crate::spec::ProxyMode;
use cgroups::Cgroup;

/// The pause image, whose process keeps the namespaces of a pod.
pub(crate) const PAUSE_IMAGE: &str = "registry.k8s.io/pause:3.6";

/// In the `/run` of the node.
const CONTAINERD_SOCKET: &str = "/run/containerd/containerd.sock";

/// Time limit for creating the namespaces and starting containerd.
const START_DEADLINE: Duration = Duration::from_secs(60);

/// A component of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum NodeComponent {
    /// `containerd`. Containers continue without it.
    Containerd,
    /// `kubelet`.
    Kubelet,
    /// `kube-proxy`. Its rules stay without it.
    KubeProxy,
    /// `kube-router`, if the cluster enforces NetworkPolicies.
    KubeRouter,
}

/// A running node. All its processes end on drop.
#[derive(Debug)]
pub struct Node {
    // Dropped in this order: ending the first process ends all others. Then the control group can be removed.
    processes: Mutex<BTreeMap<NodeComponent, Process>>,
    _init: Process,
    cgroup: Cgroup,
    plan: NodePlan,
    folder: PathBuf,
    pid: u32,
}

impl Node {
    /// Creates the namespaces of the node and connects them to the network. Does not start Kubernetes.
    ///
    /// # Errors
    /// If they cannot be created.
    pub(crate) fn new(plan: NodePlan, folder: PathBuf, fabric: &Fabric) -> Result<Self> {
        fs::create_dir_all(folder.join("logs"))?;
        let script = include_str!("node/init.sh");
        let unshare = [
            "unshare",
            "--fork",
            "--kill-child",
            "--pid",
            "--mount-proc",
            "--mount",
            "--net",
            "--uts",
        ];
        let argv = unshare
            .into_iter()
            .chain(["--propagation", "private", "bash", "-c", script, "init"]);
        let argv = argv
            .map(OsString::from)
            .chain([folder.clone().into(), plan.name.clone().into()]);
        let init = Process::start(
            &plan.name,
            Place::Host,
            argv.collect(),
            folder.join("logs/init.log"),
        )?;
        let ready = folder.join("ready");
        let (pid, _took) = try_within(
            START_DEADLINE,
            &format!("the namespaces of {} exist", plan.name),
            || match init.first_child() {
                Some(pid) if ready.exists() => Ok(pid),
                _ => Err(init.log_tail()),
            },
        )
        .map_err(anyhow::Error::msg)?;
        fabric.plug(pid, &plan.name, &plan.addresses)?;
        fabric.add_default_route(pid, &plan.addresses)?;
        let cgroup = Cgroup::new(&leftovers::name(&plan.name))?;
        Ok(Self {
            processes: Mutex::default(),
            _init: init,
            cgroup,
            plan,
            folder,
            pid,
        })
    }

    /// Adds routes to the pods of other nodes, and address translation for all other traffic.
    pub(crate) fn route(&self, routes: &[Route], cluster: &ClusterPlan) -> Result<()> {
        for Route { to, via } in routes {
            ip(
                &self.network(),
                &["route", "add", &to.to_string(), "via", &via.to_string()],
            )?;
        }
        let rules = config::masquerade(&cluster.spec.pod_cidrs, &cluster.routed);
        let file = self.write("masquerade.nft", rules.as_bytes())?;
        run(self.network().command("nft").arg("-f").arg(file)).map(drop)
    }

    /// Starts containerd and loads the image archives.
    ///
    /// # Errors
    /// If containerd does not answer, or an archive is invalid.
    pub(crate) fn start_runtime(&self, archives: &[PathBuf]) -> Result<()> {
        self.write(
            "cni/10-pods.conflist",
            &json(&config::pod_network(&self.folder, &self.plan.pod_subnets)),
        )?;
        let file = self.write("containerd.toml", config::containerd(&self.folder).as_bytes())?;
        self.start(
            NodeComponent::Containerd,
            vec!["containerd".into(), "--config".into(), file.into()],
        )?;
        self.await_runtime()?;
        for archive in archives {
            self.load_image(archive)?;
        }
        Ok(())
    }

    fn await_runtime(&self) -> Result<()> {
        try_within(START_DEADLINE, "containerd answers", || {
            run(self.ctr().arg("version")).map_err(|error| {
                match self.processes().get(&NodeComponent::Containerd) {
                    Some(process) => format!("{error:#}\n{}", process.log_tail()),
                    None => format!("{error:#}"),
                }
            })
        })
        .map_err(anyhow::Error::msg)
        .map(drop)
    }

    /// Starts kubelet and kube-proxy. The node then joins the cluster.
    ///
    /// # Errors
    /// If they cannot be started.
    pub(crate) fn join(&self, plane: &ControlPlane, cluster: &ClusterPlan) -> Result<()> {
        let NodePlan { name, addresses, .. } = &self.plan;
        let gates = feature_gates(&cluster.spec.feature_gates).map(OsString::from);
        let serving = plane
            .authority()
            .server(&format!("kubelet-serving-{name}"), &[name], addresses)?;
        let config = config::Kubelet {
            authority: &plane.authority().own.certificate.path,
            certificate: &serving.certificate.path,
            key: &serving.key.path,
            cluster_dns: &cluster.dns,
            cgroup: self.cgroup.name(),
        };
        let config = self.write("kubelet.json", &json(&config.render()))?;
        let user = format!("system:node:{name}");
        let kubeconfig = plane.client_of(&format!("kubelet-{name}"), &user, Some("system:nodes"))?;
        let node_ips: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let labels: Vec<String> = self
            .plan
            .labels
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        let kubelet = [
            Program::Kubelet.path()?.into_os_string(),
            flag("--config", &config),
            flag("--kubeconfig", &kubeconfig),
            format!("--hostname-override={name}").into(),
            format!("--node-ip={}", node_ips.join(",")).into(),
            format!("--node-labels={}", labels.join(",")).into(),
        ];
        self.start(
            NodeComponent::Kubelet,
            kubelet.into_iter().chain(gates.clone()).collect(),
        )?;

        let kubeconfig = plane.client_of(&format!("kube-proxy-{name}"), "system:kube-proxy", None)?;
        let proxy = config::kube_proxy(
            &kubeconfig,
            name,
            cluster.spec.proxy_mode,
            &cluster.spec.pod_cidrs,
        );
        let config = self.write("kube-proxy.json", &json(&proxy))?;
        let kube_proxy = [
            Program::KubeProxy.path()?.into_os_string(),
            flag("--config", &config),
        ];
        self.start(
            NodeComponent::KubeProxy,
            kube_proxy.into_iter().chain(gates).collect(),
        )
    }

    /// Starts kube-router with only its firewall. The Node object must exist.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(crate) fn enforce_policies(&self, plane: &ControlPlane, cluster: &ClusterPlan) -> Result<()> {
        let mut argv = vec![
            Program::KubeRouter.path()?.into_os_string(),
            flag("--kubeconfig", plane.kubeconfig()),
            format!("--hostname-override={}", self.plan.name).into(),
            "--run-router=false".into(),
            "--run-service-proxy=false".into(),
            "--enable-cni=false".into(),
        ];
        let ranges = cluster.spec.service_cidrs.iter();
        if ranges.clone().any(|range| range.addr().is_ipv6()) {
            argv.push("--enable-ipv6".into());
        }
        argv.extend(ranges.map(|range| format!("--service-cluster-ip-range={range}").into()));

        self.start(NodeComponent::KubeRouter, argv)
    }

    /// Name of the node.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.plan.name
    }

    /// Its addresses in the node network. The default family comes first.
    #[must_use]
    pub fn addresses(&self) -> &[std::net::IpAddr] {
        &self.plan.addresses
    }

    /// The address ranges of its pods.
    #[must_use]
    pub fn pod_subnets(&self) -> &[IpNet] {
        &self.plan.pod_subnets
    }

    /// The folder of its logs, such as `kubelet.log`.
    #[must_use]
    pub fn logs(&self) -> PathBuf {
        self.folder.join("logs")
    }

    /// The folder with the logs of its pods.
    pub(crate) fn pod_logs(&self) -> PathBuf {
        self.folder.join("var/log/pods")
    }

    /// Loads an image archive (OCI layout or `docker save`).
    ///
    /// # Errors
    /// If containerd refuses it.
    pub fn load_image(&self, archive: &Path) -> Result<()> {
        run(self
            .ctr()
            .args(["--namespace", "k8s.io", "images", "import"])
            .arg(archive))
        .with_context(|| format!("loading {} into {}", archive.display(), self.plan.name))
        .map(drop)
    }

    /// Runs a command in the namespaces of the node, as root. Returns its output.
    ///
    /// # Errors
    /// If the command fails.
    pub fn run(&self, words: &[&str]) -> Result<String> {
        let (program, arguments) = words.split_first().context("no command")?;
        run(Place::Node(self.pid).command(program).args(arguments))
    }

    /// The ID of its first process.
    #[must_use]
    pub fn process_id(&self) -> u32 {
        self.pid
    }

    /// Kills a component with SIGKILL and waits for its end.
    ///
    /// # Errors
    /// If it does not end.
    pub fn kill(&self, component: NodeComponent) -> Result<()> {
        match self.processes().get_mut(&component) {
            Some(process) => process.kill(),
            None => Ok(()),
        }
    }

    /// Restarts a component.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn restart(&self, component: NodeComponent) -> Result<()> {
        if let Some(process) = self.processes().get_mut(&component) {
            process.restart()?;
        }
        if component == NodeComponent::Containerd {
            self.await_runtime()?;
        }
        Ok(())
    }

    /// Stops the node without a warning, and starts it again. Its pods end, and kubelet starts them again.
    ///
    /// # Errors
    /// If a process does not end, or a component cannot be started.
    pub fn reboot(&self) -> Result<()> {
        self.kill_all()?;
        for component in [
            NodeComponent::Containerd,
            NodeComponent::KubeProxy,
            NodeComponent::Kubelet,
        ] {
            self.restart(component)?;
        }
        Ok(())
    }

    /// Stops the node for good. Its peers get no reset, and no other answer.
    ///
    /// # Errors
    /// If a process does not end.
    pub fn power_off(&self) -> Result<()> {
        self.run(&["ip", "link", "set", "group", "default", "down"])?;
        self.kill_all()
    }

    fn kill_all(&self) -> Result<()> {
        for component in [
            NodeComponent::Kubelet,
            NodeComponent::KubeProxy,
            NodeComponent::Containerd,
        ] {
            self.kill(component)?;
        }
        self.run(&["bash", "-c", include_str!("node/reboot.sh")])
            .map(drop)
    }

    /// A place that shares only the network of the node.
    pub(crate) fn network(&self) -> Place {
        Place::Network(self.pid)
    }

    fn ctr(&self) -> Command {
        Place::Node(self.pid).command("ctr")
    }

    fn start(&self, component: NodeComponent, argv: Vec<OsString>) -> Result<()> {
        let name = format!("{component:?}").to_lowercase();
        let log = self.logs().join(format!("{name}.log"));
        let process = Process::start(
            &format!("{name} of {}", self.plan.name),
            Place::Node(self.pid),
            argv,
            log,
        )?;
        self.processes().insert(component, process);
        Ok(())
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<PathBuf> {
        let path = self.folder.join(name);
        fs::create_dir_all(path.parent().context("a file in a folder")?)?;
        fs::File::create(&path)?.write_all(content)?;
        Ok(path)
    }

    fn processes(&self) -> MutexGuard<'_, BTreeMap<NodeComponent, Process>> {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A command in the namespaces of the node whose first process has this ID. For other processes than the one that started
/// the node.
#[must_use]
pub fn command_in(node: u32, program: &str) -> Command {
    Place::Node(node).command(program)
}

fn flag(name: &str, path: &Path) -> OsString {
    let mut flag = OsString::from(format!("{name}="));
    flag.push(path);
    flag
}

fn json(value: &serde_json::Value) -> Vec<u8> {
    format!("{value:#}\n").into_bytes()
}
