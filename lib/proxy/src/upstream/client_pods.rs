//! Finds the pod behind the address of a gateway's client.
//!
//! A new pod can call before Kubernetes has reported its address. So an unknown address is *pending*, and a
//! flow can wait for its name. An address that has got none is not waited for again, because masqueraded
//! clients never get one.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use tombolo_clusterset::model::pods::PodTable;
use tombolo_tunnel::ClientPod;

/// How long a flow waits for the name of a new pod. The kubelet reports an address about a second after the
/// containers have started.
const POD_WAIT: Duration = Duration::from_secs(4);

/// How long no flow waits for an address that has got no name.
const STRANGER_TIME: Duration = Duration::from_secs(600);

/// Maximum number of such addresses: one for each node of the largest cluster. Beyond that, no flow waits.
const STRANGERS_MAX: usize = 5_000;

#[derive(Debug)]
pub(crate) struct ClientPods {
    table: watch::Receiver<PodTable>,
    /// The addresses that have got no name, and when each is forgotten.
    strangers: Mutex<HashMap<IpAddr, Instant>>,
}

impl ClientPods {
    /// Without a table, all clients are unnamed.
    pub(super) fn new(table: Option<watch::Receiver<PodTable>>) -> Self {
        Self {
            table: table.unwrap_or_else(|| watch::channel(PodTable::new()).1),
            strangers: Mutex::default(),
        }
    }

    /// What is known about `client` now.
    pub(crate) fn find(&self, client: IpAddr) -> ClientPod {
        let client = client.to_canonical();
        let table = self.table.borrow();
        let may_be_new = || {
            let strangers = self.strangers.lock();
            strangers.len() < STRANGERS_MAX && !strangers.contains_key(&client)
        };

        match table.get(&client) {
            Some(account) => ClientPod::Named(Arc::clone(account)),
            None if !table.is_empty() && may_be_new() => ClientPod::Pending,
            None => ClientPod::Unnamed,
        }
    }

    /// Waits for the name of `client`. The result is not pending.
    pub(crate) async fn wait_for(&self, client: IpAddr, now: Instant) -> ClientPod {
        let client = client.to_canonical();
        let mut table = self.table.clone();
        let named = timeout(POD_WAIT, table.wait_for(|table| table.contains_key(&client))).await;
        let account = named.ok().and_then(|table| table.ok()?.get(&client).cloned());
        let mut strangers = self.strangers.lock();
        if account.is_none() && strangers.len() < STRANGERS_MAX {
            strangers.insert(client, now + STRANGER_TIME);
        }

        account.map_or(ClientPod::Unnamed, ClientPod::Named)
    }

    /// Forgets the addresses whose time is over, and those that have got a name after all.
    pub(super) fn sweep(&self, now: Instant) {
        let table = self.table.borrow();
        self.strangers
            .lock()
            .retain(|address, until| *until > now && !table.contains_key(address));
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::model::pods::PodAccount;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_new_pod_is_waited_for_and_a_stranger_only_once() {
        let [known, new, stranger] = [1, 2, 3].map(|host| IpAddr::from([10, 0, 0, host]));
        let account: Arc<PodAccount> = Arc::new("jobs/report".parse().unwrap());
        let named = ClientPod::Named(Arc::clone(&account));
        let (sender, table) = watch::channel(PodTable::new());
        let add = |address| sender.send_modify(|table| drop(table.insert(address, Arc::clone(&account))));
        let pods = ClientPods::new(Some(table));
        let now = tokio::time::Instant::now().into_std();
        assert_eq!(
            pods.find(known),
            ClientPod::Unnamed,
            "the cluster reports no pods"
        );
        add(known);
        assert_eq!(pods.find("::ffff:10.0.0.1".parse().unwrap()), named);

        assert_eq!(pods.find(new), ClientPod::Pending);
        let (waited, ()) = tokio::join!(biased; pods.wait_for(new, now), async { add(new) });
        assert_eq!(waited, named);

        assert_eq!(pods.wait_for(stranger, now).await, ClientPod::Unnamed);
        pods.sweep(now + POD_WAIT);
        assert_eq!(pods.find(stranger), ClientPod::Unnamed);
        pods.sweep(now + STRANGER_TIME);
        assert_eq!(pods.find(stranger), ClientPod::Pending);
    }
}
