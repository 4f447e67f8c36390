//! Ends open connections without HTTP when the policies stop allowing them. Requests are checked one by one anyway.

use std::sync::Arc;

use tokio::sync::watch;
use tombolo_clusterset::Snapshot;

use super::{Denied, Incoming, connection, endpoints};
use crate::balance::Attempt;
use crate::identify::Caller;
use crate::proxy::Proxy;
use crate::record::FlowInfo;
use crate::route::Destination;

/// Signals changed policies to the open connections, for as long as the process runs. Other changes of the snapshot do not wake them.
pub async fn follow(proxy: Arc<Proxy>) {
    let mut snapshots = proxy.snapshots.receiver();
    let mut before: Option<Arc<Snapshot>> = None;
    loop {
        let current = snapshots.borrow_and_update().clone();
        let is_same = |(old, new): (&Arc<Snapshot>, &Arc<Snapshot>)| old.policies.ptr_eq(&new.policies);
        if !before.as_ref().zip(current.as_ref()).is_some_and(is_same) {
            proxy.policy_changes.send_replace(());
        }
        before = current;
        if snapshots.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Resolves when changed policies deny the flow, which is connected by `attempt`. Authorizers are not asked again.
pub(crate) async fn revoked(
    proxy: &Arc<Proxy>,
    caller: &Caller,
    flow: &FlowInfo,
    attempt: &Attempt,
    changes: &mut watch::Receiver<()>,
) -> Denied {
    while changes.changed().await.is_ok() {
        let verdict = match &flow.destination {
            Destination::Application(application) => {
                let call = Incoming::connection(proxy, application, caller, flow.client);
                connection::judge_again(&call).inspect_err(|denied| call.report(denied, true))
            }
            _ => endpoints::judge_again(proxy, flow, attempt),
        };
        if let Err(denied) = verdict {
            return denied;
        }
    }
    std::future::pending().await
}
