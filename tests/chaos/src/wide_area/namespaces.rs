//! Creates the network in the namespaces from [`crate::sandbox`], which the kernel removes with this process.

use std::fs::{self, File};
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::thread::JoinHandle;

use anyhow::{Context, Result, bail};
use nix::sched::{CloneFlags, setns};

use super::delay::{Delays, Latency};
use super::fault::Faults;
use super::node::{BROKERS, CLUSTERS, Node, OBSERVER};
use super::relay::{DEVICE, Relay};
use crate::command;

/// Routing table for packets from the bridge. All of them go to the relay.
const RELAY_TABLE: u32 = 100;

/// Length of the queue in front of the relay. It is long enough unless the machine is overloaded.
const DEVICE_QUEUE: u32 = 10_000;

/// Kernel settings of the bridge's namespace. Packets arrive from the relay's device and not from the route to their
/// source, so reverse path filters must be off.
const SETTINGS: [(&str, &str); 4] = [
    ("net/ipv4/ip_forward", "1"),
    ("net/ipv4/conf/all/rp_filter", "0"),
    ("net/ipv4/conf/default/rp_filter", "0"),
    ("net/ipv4/conf/all/send_redirects", "0"),
];

/// The network of one story.
#[derive(Debug)]
pub struct WideArea {
    relay: Relay,
}

impl WideArea {
    /// Creates all nodes, the bridge and the relay. `seed` determines the jitter.
    ///
    /// # Errors
    /// Names the failed command.
    pub fn make(delays: Delays, seed: u64) -> Result<Self> {
        for (setting, value) in SETTINGS {
            let path = format!("/proc/sys/{setting}");
            fs::write(&path, value).with_context(|| format!("cannot set {path}"))?;
        }
        command::ip(
            None,
            &format!(
                "link set lo up\nlink add wan0 type bridge\naddress add {OBSERVER}/32 dev wan0\nlink set wan0 up\n"
            ),
        )?;
        let relay = Relay::start(delays, seed).context(
            "cannot make a tun device for the relay; does /dev/net/tun exist, and may this user open it?",
        )?;
        command::ip(
            None,
            &format!(
                "link set {DEVICE} txqueuelen {DEVICE_QUEUE}\nroute add default dev {DEVICE} table {RELAY_TABLE}\n\
                 rule add iif wan0 lookup {RELAY_TABLE}\n"
            ),
        )?;
        for node in CLUSTERS.iter().chain(&BROKERS) {
            add_node(*node)?;
        }
        let network = Self { relay };
        network.impose(&Faults::none())?;
        Ok(network)
    }

    /// Applies `faults` instead of the previous ones.
    ///
    /// # Errors
    /// The error of `nft`.
    pub fn impose(&self, faults: &Faults) -> Result<()> {
        command::with_input("nft", &["-f", "-"], &faults.ruleset()).map(drop)
    }

    /// Sets the latency of every path.
    pub fn slow_down(&self, latency: Latency) {
        let nodes: Vec<Node> = CLUSTERS.iter().chain(&BROKERS).copied().collect();
        self.relay.delay(|delays| {
            for (at, a) in nodes.iter().enumerate() {
                for b in nodes.iter().skip(at + 1) {
                    delays.set(*a, *b, latency);
                }
            }
        });
    }

    /// Changes the paths for new packets.
    pub fn change_paths(&self, change: impl FnOnce(&mut Delays)) {
        self.relay.delay(change);
    }

    /// Packets that the relay dropped because of an overload, which makes a story unreliable.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.relay.dropped()
    }

    /// Adds a node beside the usual ones.
    ///
    /// # Errors
    /// The error of `ip`.
    pub fn add_node(&self, node: Node) -> Result<()> {
        add_node(node)
    }

    /// Adds the `host`-th address to `node`.
    ///
    /// # Errors
    /// The error of `ip`.
    pub fn add_address(&self, node: Node, host: u8) -> Result<()> {
        command::ip(
            Some(node),
            &format!("address add {}/32 dev eth0\n", node.address(host)),
        )
    }
}

fn add_node(node: Node) -> Result<()> {
    let Node { name, number } = node;
    // Interface names have at most 15 bytes, and node names can be longer.
    let outer = format!("veth{number}");
    command::ip(
        None,
        &format!(
            "netns add {name}\nlink add {outer} type veth peer name eth0 netns {name}\nlink set {outer} master wan0 up\n\
             route add {} dev wan0\n",
            node.subnet()
        ),
    )?;
    command::ip(
        Some(node),
        &format!(
            "link set lo up\naddress add {}/32 dev eth0\nlink set eth0 up\nroute add {OBSERVER}/32 dev eth0\n\
             route add default via {OBSERVER} dev eth0\n",
            node.address(1)
        ),
    )
}

/// The path of the network namespace of `node`.
pub(crate) fn path(node: Node) -> PathBuf {
    PathBuf::from("/run/netns").join(node.name)
}

/// Runs `work` on a new thread in the network of `node`, with its own tokio runtime.
///
/// # Errors
/// The thread cannot be started.
pub fn thread_within<Work, Running, T>(
    node: Node,
    name: &str,
    work: Work,
) -> io::Result<JoinHandle<Result<T>>>
where
    Work: FnOnce() -> Running + Send + 'static,
    Running: Future<Output = Result<T>>,
    T: Send + 'static,
{
    let name = format!("{name}@{number}", number = node.number);
    std::thread::Builder::new().name(name).spawn(move || {
        let path = path(node);
        let namespace = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
        setns(&namespace, CloneFlags::CLONE_NEWNET)
            .with_context(|| format!("cannot enter {}", path.display()))?;
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(work())
    })
}

/// Waits for a thread of [`thread_within`].
///
/// # Errors
/// The error of its work, or that it panicked.
pub async fn join_thread<T: Send + 'static>(thread: JoinHandle<Result<T>>) -> Result<T> {
    let joined = tokio::task::spawn_blocking(move || thread.join()).await?;
    joined.unwrap_or_else(|_| bail!("a thread of the harness panicked"))
}
