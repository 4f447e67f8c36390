//! Creates the network in the namespaces from [`crate::sandbox`], which the kernel removes with this process.

use std::fs::{self, File};
use std::io;
use std::sync::mpsc;
use std::thread::JoinHandle;

use anyhow::{Context, Result, bail};
use nix::sched::{CloneFlags, setns, unshare};
use tokio::runtime::Handle;

use super::delay::Link;
use super::fault::{self, Fault};
use super::node::{CLUSTERS, GROUP, Node, OBSERVER};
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

/// The network of one test.
#[derive(Debug)]
pub struct WideArea {
    relay: Relay,
}

impl WideArea {
    /// Creates all nodes, the bridge and the relay. `seed` decides about jitter and loss.
    pub(crate) fn make(seed: u64) -> Result<Self> {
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
        let relay = Relay::start(seed).context(
            "cannot make a tun device for the relay; does /dev/net/tun exist, and may this user open it?",
        )?;
        command::ip(
            None,
            &format!(
                "link set {DEVICE} txqueuelen {DEVICE_QUEUE}\nroute add default dev {DEVICE} table {RELAY_TABLE}\n\
                 rule add iif wan0 lookup {RELAY_TABLE}\n"
            ),
        )?;
        for node in CLUSTERS.iter().chain(&GROUP) {
            add_node(*node)?;
        }
        Ok(Self { relay })
    }

    /// Applies `faults` instead of the previous ones.
    pub fn impose(&self, faults: &[Fault]) -> Result<()> {
        command::set_table(None, "faults", &fault::chain(faults))
    }

    /// Changes the link between each of `some` and each of `others`, for new packets.
    pub fn set_link(&self, some: &[Node], others: &[Node], link: Link) {
        for &one in some {
            for &other in others {
                self.set_direction(one, other, link);
                self.set_direction(other, one, link);
            }
        }
    }

    /// Changes one direction of a link, for new packets.
    pub fn set_direction(&self, from: Node, to: Node, link: Link) {
        self.relay.delay(|delays| delays.set(from, to, link));
    }

    /// Packets that the relay dropped because of an overload, which makes a test unreliable.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.relay.dropped()
    }

    /// Adds the `host`-th address to `node`.
    pub(crate) fn add_address(&self, node: Node, host: u8) -> Result<()> {
        command::ip(
            Some(node),
            &format!("address replace {}/32 dev eth0\n", node.address(host)),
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

    // Most nodes of Kubernetes use CUBIC. A namespace may not be allowed to make it the default, but its routes can choose it.
    let address = node.address(1);
    let setup = format!(
        "link set lo up
         address add {address}/32 dev eth0
         link set eth0 up
         route add {OBSERVER}/32 dev eth0
         route add default via {OBSERVER} dev eth0 congctl cubic
         route replace local 127.0.0.0/8 dev lo src 127.0.0.1 congctl cubic
         route replace local 127.0.0.1 dev lo src 127.0.0.1 congctl cubic
         route replace local {address} dev eth0 src {address} congctl cubic\n"
    );
    command::ip(Some(node), &setup).context("cannot set up a node; does the kernel have CUBIC?")
}

/// Starts the runtime for the servers of `node`. It runs until the process ends.
///
/// Its thread has its own table of descriptors, so that servers can have as many connections as clients. The table
/// begins as a copy, so no connection or pipe may be open now: it would never close.
pub(crate) fn server_runtime(node: Node) -> Result<Handle> {
    let (started, runtime) = mpsc::channel();

    thread_within(node, "servers", async move || {
        started.send(unshare(CloneFlags::CLONE_FILES).map(|()| Handle::current()))?;
        std::future::pending::<Result<()>>().await
    })?;
    Ok(runtime
        .recv()
        .context("the thread of the servers has not started")??)
}

/// Runs `work` on a new thread in the network of `node`, with its own tokio runtime.
pub(crate) fn thread_within<Work, Running, T>(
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
        let path = format!("/run/netns/{}", node.name);
        let namespace = File::open(&path).with_context(|| format!("cannot open {path}"))?;
        setns(&namespace, CloneFlags::CLONE_NEWNET).with_context(|| format!("cannot enter {path}"))?;

        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(work())
    })
}

/// Waits for a thread of [`thread_within`].
pub(crate) async fn join_thread<T: Send + 'static>(thread: JoinHandle<Result<T>>) -> Result<T> {
    let joined = tokio::task::spawn_blocking(move || thread.join()).await?;
    joined.unwrap_or_else(|_| bail!("a thread of the test panicked"))
}
