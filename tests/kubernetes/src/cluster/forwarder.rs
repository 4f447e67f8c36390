//! The packet path of a cloud's load balancers, for IPv4. A network namespace has their addresses, and translates them to targets.

mod targets;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::{Read, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::Shared;
use crate::binaries::Program;
use crate::control_plane::ControlPlane;
use crate::fabric::{ip, network_namespace};
use crate::plan::ClusterPlan;
use crate::process::{Place, Process, run};
use crate::spec::BalancerKind;
use targets::{Listener, Targets};

/// How often the Services are read.
const INTERVAL: Duration = Duration::from_secs(1);

/// Time limit of a health check.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// It stops on drop.
#[derive(Debug)]
pub(super) struct Forwarder {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
    _namespace: Process,
}

impl Forwarder {
    /// Connects the namespace to the nodes, and follows the Services of `plane`.
    pub(super) fn start(plane: &ControlPlane, plan: &ClusterPlan, shared: &Shared<'_>) -> Result<Self> {
        let name = format!("{}-lb", plan.spec.name);
        let addresses: Vec<IpAddr> = plan.balancers.iter().flatten().copied().collect();
        ensure!(addresses.iter().all(IpAddr::is_ipv4), "{name} forwards only IPv4");

        let (namespace, pid) = network_namespace(&name, shared.folder)?;
        let place = Place::Network(pid);
        shared.fabric.plug(pid, &name, &addresses)?;

        let forwarding = "cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 | tee conf/*/send_redirects";
        run(place.command("sh").args(["-ec", forwarding]))?;
        for node in &plan.nodes {
            for (pods, via) in node.pod_subnets.iter().zip(&node.addresses) {
                ip(
                    &place,
                    &["route", "add", &pods.to_string(), "via", &via.to_string()],
                )?;
            }
        }

        let nodes = plan.nodes.iter().flat_map(|node| node.addresses.clone());
        let controller = Controller {
            kubectl: Program::Kubectl.path()?,
            kubeconfig: plane.kubeconfig().to_owned(),
            rules_file: shared.folder.join(format!("{name}.nft")),
            place,
            targets: Targets::new(plan.spec.balancer, nodes.collect()),
            kind: plan.spec.balancer,
            listeners: Vec::new(),
        };
        let (stop, stopped) = channel();

        Ok(Self {
            stop: Some(stop),
            thread: Some(thread::spawn(move || controller.serve(&stopped))),
            _namespace: namespace,
        })
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        drop(self.stop.take());

        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            eprintln!("the load balancers' forwarder panicked");
        }
    }
}

struct Controller {
    kubectl: PathBuf,
    kubeconfig: PathBuf,
    rules_file: PathBuf,
    place: Place,
    targets: Targets,
    kind: BalancerKind,
    listeners: Vec<Listener>,
}

impl Controller {
    fn serve(mut self, stopped: &Receiver<()>) {
        while matches!(stopped.recv_timeout(INTERVAL), Err(RecvTimeoutError::Timeout)) {
            if let Err(error) = self.update() {
                eprintln!("load balancers: {error:#}");
            }
        }
    }

    fn update(&mut self) -> Result<()> {
        let mut get = Command::new(&self.kubectl);
        get.arg("--kubeconfig").arg(&self.kubeconfig);
        get.args(["get", "services,endpointslices", "--all-namespaces", "-o=json"]);

        let list: Value = serde_json::from_str(&run(&mut get)?)?;
        let objects = list["items"].as_array().context("a list without items")?;
        let listeners = self.targets.update(objects, Instant::now(), is_healthy);
        if listeners == self.listeners {
            return Ok(());
        }

        std::fs::write(&self.rules_file, rules(&listeners))?;
        run(self.place.command("nft").arg("-f").arg(&self.rules_file))?;

        let protocol = match self.kind {
            BalancerKind::Nodes => Some("udp"),
            BalancerKind::ResettingNodes => Some("tcp"),
            BalancerKind::FirstNode | BalancerKind::Pods { .. } => None,
        };
        if let Some(protocol) = protocol {
            let removed = &targets_of(&self.listeners, protocol) - &targets_of(&listeners, protocol);
            self.forget_flows(protocol, removed)?;
        }

        self.listeners = listeners;
        Ok(())
    }

    /// The next packet of a UDP flow then gets another target, and that of a TCP connection a reset.
    fn forget_flows(&self, protocol: &str, removed: BTreeSet<SocketAddr>) -> Result<()> {
        let only_new_connections = "echo 0 >/proc/sys/net/netfilter/nf_conntrack_tcp_loose";
        run(self.place.command("sh").args(["-ec", only_new_connections]))?;

        for target in removed {
            let filter = format!(
                "-D -p {protocol} --reply-src {} --reply-port-src {}",
                target.ip(),
                target.port()
            );
            // The exit code is 1 if the target has no flow.
            self.place.command("conntrack").args(filter.split(' ')).output()?;
        }
        Ok(())
    }
}

/// Asks kube-proxy whether its node has a ready pod of the Service.
fn is_healthy(address: SocketAddr) -> bool {
    let ask = || {
        let mut stream = TcpStream::connect_timeout(&address, PROBE_TIMEOUT)?;
        stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
        stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n")?;

        let mut status_line = [0; 12];
        stream.read_exact(&mut status_line).map(|()| status_line)
    };
    ask().is_ok_and(|status_line| status_line.ends_with(b" 200"))
}

fn targets_of(listeners: &[Listener], protocol: &str) -> BTreeSet<SocketAddr> {
    let fitting = listeners.iter().filter(|listener| listener.protocol == protocol);
    fitting.flat_map(|listener| listener.targets.clone()).collect()
}

/// The complete table, which is replaced atomically. Each target gets the same share of new flows.
fn rules(listeners: &[Listener]) -> String {
    let mut text = String::new();

    for Listener {
        address,
        protocol,
        targets,
    } in listeners
    {
        for (before, target) in targets.iter().enumerate() {
            // Writing to a string cannot fail.
            let _infallible = writeln!(
                text,
                "  ip daddr {} {protocol} dport {} numgen random mod {} 0 dnat to {target}",
                address.ip(),
                address.port(),
                targets.len() - before
            );
        }
    }

    format!(
        "table ip balancer\ndelete table ip balancer\ntable ip balancer {{\n\
         chain arriving {{\n  type nat hook prerouting priority dstnat;\n{text} }}\n\
         chain leaving {{\n  type nat hook postrouting priority srcnat;\n  ct status dnat masquerade\n }}\n}}\n"
    )
}
