//! Finds the pod behind the address of a gateway's client.
//!
//! A new pod can call before Kubernetes has reported its address. So an unknown address is *pending*, and a
//! flow can wait for its pod. An address that has got none is a *stranger*, and is not waited for again.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use tombolo_clusterset::network::{Age, Caller, Network, Origin};
use tombolo_tunnel::ClientPod;
use tombolo_wire::convert::network::fit_caller;

use crate::process::Process;

/// How long a flow waits for a new pod. The kubelet reports an address about a second after the containers
/// have started.
const POD_WAIT: Duration = Duration::from_secs(4);

/// How long a stranger is remembered.
const STRANGER_TIME: Duration = Duration::from_secs(600);

/// Maximum number of strangers: one for each node of the largest cluster. Beyond that, no address is pending.
const STRANGERS_MAX: usize = 5_000;

#[derive(Debug)]
pub(crate) struct ClientPods {
    network: watch::Receiver<Option<Arc<Network>>>,
    strangers: Mutex<HashMap<IpAddr, Stranger>>,
}

/// An address that has got no pod.
#[derive(Debug)]
struct Stranger {
    forgotten_at: Instant,
    /// The pods that were starting at its first call, and may have the address.
    suspects: Vec<String>,
    /// Whether the cluster has shown that none of its pods has the address.
    is_outside: bool,
}

impl ClientPods {
    /// Without a network, all clients are unnamed.
    pub(super) fn new(network: Option<watch::Receiver<Option<Arc<Network>>>>) -> Self {
        Self {
            network: network.unwrap_or_else(|| watch::channel(Some(Arc::default())).1),
            strangers: Mutex::default(),
        }
    }

    /// None in a new gateway, until its agent has listed everything.
    pub(crate) fn network(&self) -> Option<Arc<Network>> {
        self.network.borrow().clone()
    }

    /// Waits a while until the network `is_enough`, and returns the newest one.
    pub(crate) async fn network_when(&self, is_enough: impl Fn(&Network) -> bool) -> Option<Arc<Network>> {
        let mut networks = self.network.clone();
        let waiting = networks.wait_for(|network| network.as_deref().is_some_and(&is_enough));

        drop(timeout(POD_WAIT, waiting).await);
        self.network()
    }

    /// The account that the address of `client` proves now.
    pub(crate) fn name(&self, client: IpAddr) -> ClientPod {
        let network = self.network.borrow();
        let network = network.as_ref().filter(|network| network.age < Age::Expired);
        let pod = network.and_then(|network| network.pods.get(&client.to_canonical()));

        match pod.filter(|pod| !pod.is_disputed) {
            Some(pod) => ClientPod::Named(Arc::clone(&pod.account)),
            None => ClientPod::Unnamed,
        }
    }

    /// Whether `client` may be a pod that the agent is about to report.
    pub(crate) fn is_pending(&self, network: &Network, client: IpAddr) -> bool {
        let is_possible = !network.pods.is_empty() && network.age < Age::Expired;
        let is_new = || {
            let strangers = self.strangers.lock();
            strangers.len() < STRANGERS_MAX && !strangers.contains_key(&client)
        };

        is_possible && !network.pods.contains_key(&client) && !network.is_node(client) && is_new()
    }

    /// Waits for the pod of `client`. The address is not pending afterwards.
    pub(crate) async fn wait_for(&self, client: IpAddr, process: &Process) -> Option<Arc<Network>> {
        self.wait_at(client, process.now(), process.now_unix()).await
    }

    async fn wait_at(&self, client: IpAddr, now: Instant, now_unix: u64) -> Option<Arc<Network>> {
        let network = self
            .network_when(|network| network.pods.contains_key(&client))
            .await?;

        let mut strangers = self.strangers.lock();
        if !network.pods.contains_key(&client) && strangers.len() < STRANGERS_MAX {
            strangers.entry(client).or_insert_with(|| Stranger {
                forgotten_at: now + STRANGER_TIME,
                suspects: network
                    .may_have(client, now_unix)
                    .map(|(id, _)| id.clone())
                    .collect(),
                is_outside: false,
            });
        }
        drop(strangers);
        Some(network)
    }

    /// Waits for the pod of the pending `caller`, and adds its namespace and labels.
    pub(crate) async fn complete(&self, caller: &Caller, process: &Process) -> Arc<Caller> {
        let network = self.wait_for(caller.address, process).await;
        let pod = network
            .as_ref()
            .and_then(|network| network.pods.get(&caller.address));
        let mut caller = Caller {
            is_pending: false,
            ..caller.clone()
        };

        // A sidecar has proven its namespace already.
        if let Some((network, pod)) = network.as_ref().zip(pod)
            && caller.namespace.get_or_insert_with(|| pod.namespace().clone()) == pod.namespace()
        {
            caller.origin = Origin::Pod;
            caller.labels = Some(pod.labels.clone());
            caller.namespace_labels = network.labels_of(pod.namespace()).cloned();
        }
        Arc::new(fit_caller(caller))
    }

    /// Whether `client`, which `network` does not admit, is a host outside the cluster. The answer is no while it
    /// can be a pod, because refusing one would be an outage.
    pub(crate) async fn is_outside(&self, network: &Network, client: IpAddr, process: &Process) -> bool {
        self.is_outside_at(network, client, process.now(), process.now_unix())
            .await
    }

    async fn is_outside_at(&self, network: &Network, client: IpAddr, now: Instant, now_unix: u64) -> bool {
        // A new pod can get the address of a host that is gone. So even a known host waits.
        let known = self
            .strangers
            .lock()
            .get(&client)
            .map(|stranger| stranger.is_outside);
        let must_wait = known.unwrap_or(network.age < Age::Expired);
        let newest = if must_wait {
            self.wait_at(client, now, now_unix).await
        } else {
            None
        };

        let network = newest.as_deref().unwrap_or(network);
        if network.pods.contains_key(&client) || network.is_node(client) {
            return false;
        }

        let is_current = network.age == Age::Current;
        let mut suspects = network.may_have(client, now_unix);
        let mut strangers = self.strangers.lock();
        let Some(stranger) = strangers.get_mut(&client) else {
            return is_current && suspects.next().is_none();
        };

        stranger.is_outside |=
            is_current && !suspects.any(|(id, _)| stranger.suspects.binary_search(id).is_ok());
        if stranger.is_outside {
            stranger.forgotten_at = now + STRANGER_TIME;
        }
        stranger.is_outside
    }

    /// Forgets the strangers whose time is over, and those that have got a pod after all.
    pub(super) fn sweep(&self, now: Instant) {
        if let Some(network) = self.network() {
            let mut strangers = self.strangers.lock();
            strangers.retain(|address, stranger| {
                stranger.forgotten_at > now && !network.pods.contains_key(address)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::model::pods::Pod;

    use super::*;

    const KNOWN: IpAddr = host(1);
    const NEW: IpAddr = host(2);
    const STRANGER: IpAddr = host(3);

    const fn host(number: u8) -> IpAddr {
        IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, number))
    }

    fn pod() -> Arc<Pod> {
        Arc::new(Pod::new("jobs/report".parse().unwrap()))
    }

    fn now() -> Instant {
        tokio::time::Instant::now().into_std()
    }

    struct Cluster {
        agent: watch::Sender<Option<Arc<Network>>>,
        pods: ClientPods,
    }

    impl Cluster {
        fn new() -> Self {
            let network = Network::of_pods([(KNOWN, pod())].into_iter().collect());
            let (agent, networks) = watch::channel(Some(Arc::new(network)));
            let pods = ClientPods::new(Some(networks));
            Self { agent, pods }
        }

        fn change(&self, change: impl FnOnce(&mut Network)) {
            self.agent
                .send_modify(|network| change(Arc::make_mut(network.as_mut().unwrap())));
        }

        fn is_pending(&self, client: IpAddr) -> bool {
            self.pods.is_pending(&self.pods.network().unwrap(), client)
        }

        async fn is_outside(&self, client: IpAddr) -> bool {
            self.pods
                .is_outside_at(&self.pods.network().unwrap(), client, now(), 0)
                .await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_pod_is_waited_for_and_a_stranger_only_once() {
        let cluster = Cluster::new();
        let named = ClientPod::Named(Arc::clone(&pod().account));
        let began = now();
        assert_eq!(cluster.pods.name("::ffff:10.0.0.1".parse().unwrap()), named);

        assert!(cluster.is_pending(NEW));
        let appears = async { cluster.change(|network| drop(network.pods.insert(NEW, pod()))) };
        tokio::join!(biased; cluster.pods.wait_at(NEW, began, 0), appears);
        assert_eq!((cluster.pods.name(NEW), now()), (named, began));

        cluster.pods.wait_at(STRANGER, began, 0).await;
        cluster.pods.sweep(began + POD_WAIT);
        assert!(!cluster.is_pending(STRANGER));
        cluster.pods.sweep(began + STRANGER_TIME);
        assert!(cluster.is_pending(STRANGER));
    }

    #[test]
    fn an_expired_network_proves_no_account() {
        let cluster = Cluster::new();

        cluster.change(|network| network.age = Age::Interrupted);
        assert_ne!(cluster.pods.name(KNOWN), ClientPod::Unnamed);
        cluster.change(|network| network.age = Age::Expired);
        assert_eq!(cluster.pods.name(KNOWN), ClientPod::Unnamed);
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_is_outside_once_no_pod_of_its_first_call_can_have_it() {
        let cluster = Cluster::new();
        let start = |id: &str| cluster.change(|network| drop(network.starting.insert(id.to_owned(), pod())));

        start("jobs/slow");
        assert!(!cluster.is_outside(STRANGER).await);

        start("jobs/later");
        cluster.change(|network| drop(network.starting.remove("jobs/slow")));
        assert!(cluster.is_outside(STRANGER).await);
    }

    #[tokio::test(start_paused = true)]
    async fn without_an_agent_only_known_hosts_are_outside() {
        let cluster = Cluster::new();
        assert!(cluster.is_outside(STRANGER).await);

        for age in [Age::Expired, Age::Interrupted] {
            cluster.change(|network| network.age = age);
            assert!(cluster.is_outside(STRANGER).await);
            assert!(!cluster.is_outside(NEW).await);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_pod_may_take_the_address_of_an_outside_host() {
        let cluster = Cluster::new();
        assert!(cluster.is_outside(STRANGER).await);

        let appears = async { cluster.change(|network| drop(network.pods.insert(STRANGER, pod()))) };
        assert_eq!(
            tokio::join!(biased; cluster.is_outside(STRANGER), appears),
            (false, ())
        );
    }
}
