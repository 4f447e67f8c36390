//! Runs the sidecar of each pod in node mode as a child process, its *proxy*.
//!
//! - Pure: `plan` (the next step for one pod), `sockets` (which connections do not pass the proxy).
//! - `feed` gets the pods from `mesh` and reports them. `sandbox` finds their namespaces. `removal` notices that node
//!   mode is gone.
//! - `enrolment` is the task of one pod. It uses `store` (its files), `listeners` (its ports, and their handover), `proxy` (its
//!   process), `reset` and `unsent`.
//! - `succession` decides which agent of the node is in charge during an upgrade.
//! - [`isolation`] runs in the child, and [`keeper`] in the parent.

mod enrolment;
mod feed;
pub mod isolation;
pub mod keeper;
mod listeners;
mod metrics;
mod plan;
mod proxy;
mod removal;
mod reset;
mod sandbox;
mod sockets;
mod store;
mod succession;
mod unsent;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tombolo_capture::KernelSupport;
use tombolo_clusterset::mesh::node_mode::NodePods;
use tombolo_daemon::log_limit::LogLimit;
use tombolo_daemon::ready::Blocker;
use tombolo_daemon::{Seams, Shutdown};

use self::enrolment::Enrolment;
pub use self::metrics::Metrics;
use self::plan::PodState;
use self::store::{PodFolder, Record};
use self::succession::Succession;
use crate::watch::{Error, Namespaces, Servers, open_namespace, unreadable};

/// How soon an agent notices another agent on its node.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The processes of the node are searched after each new list of pods, and otherwise at this interval.
const SEARCH_EVERY: Duration = Duration::from_secs(2);

/// Where the DaemonSet mounts the node's `/proc`.
const PROCESSES: &str = "/host/proc";

/// Where it mounts a directory of the node that outlives the agent, but no reboot.
const STATE: &str = "/var/lib/tombolo-node";

/// Where it mounts the agent's token and the settings of the cluster.
const TOKEN: &str = "/var/run/secrets/tombolo.io/token";
const SETTINGS: &str = "/etc/tombolo/settings.json";

/// What the tasks of an agent share.
#[derive(Debug)]
struct Node {
    name: String,
    support: KernelSupport,
    /// Whether this agent is in charge of the node.
    leads: watch::Sender<bool>,
    /// None until `mesh` has answered, and while another agent is in charge.
    pods: watch::Sender<Option<Arc<NodePods>>>,
    /// Whether the cluster has no node mode any more, so that all pods must leave.
    is_mode_removed: AtomicBool,
    metrics: Metrics,
    /// By the inode of the pod's namespace, like `cleared`.
    outcomes: watch::Sender<BTreeMap<u64, PodState>>,
    cleared: watch::Sender<BTreeSet<u64>>,
}

/// Serves the pods of the node `name`, whose namespaces are mounted in `directory`. After `shutdown` has begun, it continues while
/// it has proxies. It is `ready` once it knows the pods and has taken over their proxies.
///
/// # Errors
/// [`Error`] says what the node lacks.
pub async fn run(
    directory: &Path,
    name: String,
    ready: Blocker,
    metrics: Metrics,
    seams: Seams,
    shutdown: Shutdown,
) -> Result<(), Error> {
    let _guard = shutdown.guard("proxies");
    let namespaces = Namespaces::open(directory).await?;
    store::prepare().map_err(unreadable(STATE))?;
    let mut succession = Succession::enter(Path::new(STATE)).map_err(unreadable(STATE))?;

    let node = Arc::new(Node {
        name,
        support: namespaces.support,
        leads: watch::Sender::default(),
        pods: watch::Sender::default(),
        is_mode_removed: AtomicBool::new(false),
        metrics,
        outcomes: watch::Sender::default(),
        cleared: watch::Sender::default(),
    });
    let mut lists = node.pods.subscribe();
    let mut agent = Agent {
        node: Arc::clone(&node),
        seams,
        shutdown: shutdown.clone(),
        enrolments: BTreeMap::new(),
        servers: Servers::default(),
        feed: None,
        next_search: Instant::now(),
        warnings: LogLimit::default(),
    };

    loop {
        let mounted = namespaces.list()?;
        agent.end_removed(&mounted).await;
        // A failure here must not end the process, because the proxies would end with it.
        let followed = match succession.leads(shutdown.is_draining()) {
            Ok(leads) => agent.follow(leads, &mounted).await,
            Err(error) => Err(error),
        };
        if let Err(error) = followed {
            agent.warn(&error);
        }

        node.metrics.count_pods(
            node.outcomes
                .borrow()
                .values()
                .filter_map(|one| one.report.status.as_ref()),
        );
        let any = |holds: fn(&PodState) -> bool| node.outcomes.borrow().values().any(holds);
        if !any(|outcome| outcome.lacks_proxy) && node.pods.borrow().is_some() {
            ready.mark_ready();
        }
        if shutdown.is_draining() && !any(|outcome| outcome.needs_agent) {
            return Ok(());
        }

        tokio::select! {
            changed = namespaces.wait_for_change(LOOK_EVERY) => changed?,
            _ = lists.changed() => agent.next_search = Instant::now(),
        }
    }
}

#[derive(Debug)]
struct Agent {
    node: Arc<Node>,
    seams: Seams,
    shutdown: Shutdown,
    /// By the inode of the namespace. A pod whose sandbox is replaced gets another one.
    enrolments: BTreeMap<u64, AbortOnDropHandle<()>>,
    servers: Servers,
    feed: Option<AbortOnDropHandle<()>>,
    next_search: Instant,
    warnings: LogLimit,
}

impl Agent {
    /// Ends the proxies in removed namespaces. A task that has panicked is removed too, and starts again from its record.
    async fn end_removed(&mut self, mounted: &BTreeMap<u64, PathBuf>) {
        let has_ended = |inode: &u64, task: &mut AbortOnDropHandle<()>| {
            !mounted.contains_key(inode) || task.is_finished()
        };
        let ended: Vec<_> = self.enrolments.extract_if(.., has_ended).collect();

        for (inode, task) in ended {
            task.abort();
            // It must publish nothing more, because the next namespace may get the same inode. A panic is already in the log.
            drop(task.await);
            self.node.outcomes.send_modify(|all| drop(all.remove(&inode)));
            self.node.cleared.send_if_modified(|all| all.remove(&inode));
        }
    }

    async fn follow(&mut self, leads: bool, mounted: &BTreeMap<u64, PathBuf>) -> io::Result<()> {
        if self
            .node
            .leads
            .send_if_modified(|old| std::mem::replace(old, leads) != leads)
        {
            tracing::info!(leads, "the agent in charge of this node has changed");
            self.next_search = Instant::now();
        }
        if !leads {
            self.servers = Servers::default();
            self.feed = None;
            self.node.pods.send_if_modified(|pods| pods.take().is_some());
            return Ok(());
        }

        self.servers
            .follow(mounted, &Some(self.node.cleared.subscribe()))
            .await;
        if Instant::now() < self.next_search {
            return Ok(());
        }
        self.next_search = Instant::now() + SEARCH_EVERY;

        // The records come first. Otherwise the feed would report that their pods have no proxy.
        for (inode, path) in self.unclaimed(mounted) {
            match PodFolder::of(&path).load() {
                Ok(Some(record)) => self.begin(inode, &path, record),
                Ok(None) => {}
                Err(error) => self.warn(&error),
            }
        }
        if self.feed.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
            let following = feed::follow(Arc::clone(&self.node), self.seams.clone(), self.shutdown.clone());
            self.feed = Some(AbortOnDropHandle::new(tokio::spawn(following)));
        }

        let pods = self.node.pods.borrow().clone().unwrap_or_default();
        for (inode, record) in sandbox::find(pods, self.unclaimed(mounted)).await? {
            self.begin(inode, &mounted[&inode], record);
        }
        store::remove_others(mounted.values())
    }

    fn unclaimed(&self, mounted: &BTreeMap<u64, PathBuf>) -> BTreeMap<u64, PathBuf> {
        let mut unclaimed = mounted.clone();
        unclaimed.retain(|inode, _| !self.enrolments.contains_key(inode));
        unclaimed
    }

    fn begin(&mut self, inode: u64, path: &Path, record: Record) {
        let namespace = match open_namespace(inode, path) {
            Ok(namespace) => namespace,
            Err(error) => return self.warn(&error),
        };

        let enrolment = Enrolment::new(
            Arc::clone(&self.node),
            inode,
            namespace,
            PodFolder::of(path),
            record,
        );
        self.enrolments
            .insert(inode, AbortOnDropHandle::new(tokio::spawn(enrolment.run())));
    }

    fn warn(&self, error: &io::Error) {
        self.warnings.write(Instant::now(), |suppressed| {
            tracing::warn!(%error, suppressed, "cannot follow all pods of this node; retrying");
        });
    }
}
