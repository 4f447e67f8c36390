//! Ends a tunnel without harm to its flows.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Tunnel, TunnelEvent};
use crate::control::GRACE_MAX;
use crate::flow_table::PathChange;
use crate::tunnel_state::Command;

impl Tunnel {
    /// Stops new flows on both sides, and closes the tunnel when the running ones have ended. Only the first
    /// call has an effect.
    pub fn retire(&self, reason: &str) {
        self.go_away(reason, GRACE_MAX);
    }

    /// Like [`Tunnel::retire`], and tells the peer that the flows have only `grace`. The caller closes the
    /// tunnel then.
    pub(crate) fn go_away(&self, reason: &str, grace: Duration) {
        // A lost tunnel must not look like a drained one.
        if self.close_reason().is_some() || self.0.is_going_away.swap(true, Ordering::AcqRel) {
            return;
        }

        // Zero would mean that there are no flows.
        let grace = grace.max(Duration::from_millis(1));
        let command = Command::GoAway {
            reason: reason.to_owned(),
            grace,
        };
        if self.0.control.try_send(command).is_err() {
            return self.close(reason);
        }

        self.0.table.report(PathChange::Leaving);
        self.0.send_event(TunnelEvent::GoingAway {
            reason: Arc::from(reason),
        });

        let tunnel = self.clone();
        let reason = reason.to_owned();
        self.0.context.tasks.spawn(async move {
            tokio::select! {
                () = tunnel.both_idle() => tunnel.close(&reason),
                _ = tunnel.closed() => {}
            }
        });
    }

    /// Waits until neither side has flows. The last bytes of ended flows may be in flight, so the peer must
    /// confirm this. If it is silent instead, the tunnel closes like any other.
    async fn both_idle(&self) {
        // `self` holds the sender, so this cannot fail.
        drop(self.0.peer_idle.subscribe().wait_for(|is_idle| *is_idle).await);
        self.no_flows().await;
    }

    /// Resolves when there are no flows.
    pub(crate) async fn no_flows(&self) {
        loop {
            // Subscribe before the check, or the last flow could end in between.
            let ended = self.0.no_flows.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if self.open_flows() == 0 {
                return;
            }
            ended.await;
        }
    }
}
