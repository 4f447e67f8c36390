//! Probes the other pods of Tombolo, and writes the marks of [`crate::peers`].

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tombolo_daemon::seam::Seams;
use tombolo_daemon::supervise::TaskError;

use crate::cache::entries::pod_condition;
use crate::peers::{PROBE_EVERY, Peer, Probes, SILENT_REASON};

/// The admin port of the gateway. The NetworkPolicy of the chart opens it.
const PROBED_PORT: u16 = 7422;

/// Time limit of a change of a mark. The evidence for a later one would be too old.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// The probes of one agent.
pub(super) struct Prober {
    pub(super) pods: Api<Pod>,
    pub(super) own_name: String,
    pub(super) peers: watch::Receiver<Vec<Peer>>,
    pub(super) seams: Seams,
}

impl Prober {
    /// Runs until the task is aborted.
    pub(super) async fn run(self) {
        let mut probes = Probes::default();
        let mut has_warned = false;

        loop {
            let (round, ()) = tokio::join!(self.round(&mut probes), sleep(PROBE_EVERY));

            if let Some(error) = round.as_ref().err().filter(|_| !has_warned) {
                tracing::warn!(%error, "cannot change the readiness of a silent pod of Tombolo; retrying");
            }
            has_warned = round.is_err();
        }
    }

    async fn round(&self, probes: &mut Probes) -> Result<(), TaskError> {
        let peers = self.peers.borrow().clone();
        let Some(own) = peers.iter().find(|peer| peer.name == self.own_name) else {
            return Ok(());
        };
        if own.is_silent {
            timeout(WRITE_TIMEOUT, self.remove_own_mark()).await??;
        }

        let others = peers.iter().filter(|peer| peer.name != own.name);
        let answers = join_all(others.map(|peer| self.probe(peer))).await;

        for peer in probes.record(own, &answers) {
            if timeout(WRITE_TIMEOUT, self.mark(peer)).await?? {
                tracing::warn!(
                    pod = peer.name,
                    "a pod of Tombolo does not answer; marked it as not ready"
                );
                probes.marked(&peer.name);
            }
        }
        Ok(())
    }

    /// A refusal is an answer too.
    async fn probe<'p>(&self, peer: &'p Peer) -> (&'p Peer, bool) {
        let dialled = self.seams.network.dial(SocketAddr::new(peer.ip, PROBED_PORT));
        let has_answered = match timeout(PROBE_EVERY, dialled).await {
            Ok(Ok(_)) => true,
            Ok(Err(error)) => !matches!(
                error.kind(),
                ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable
            ),
            Err(_) => false,
        };

        (peer, has_answered)
    }

    /// False if this pod is not ready itself. The watch may not have shown that yet.
    async fn mark(&self, peer: &Peer) -> Result<bool, kube::Error> {
        let own = self.pods.get(&self.own_name).await?;
        if pod_condition(&own, "Ready").is_none_or(|ready| ready.status != "True") {
            return Ok(false);
        }

        let message = format!("{} cannot connect to this pod", self.own_name);
        let ready = json!({"status": "False", "reason": SILENT_REASON, "message": message});
        self.set_ready(&peer.name, ready).await.map(|()| true)
    }

    /// The kubelet would do the same, but only within 10 s.
    async fn remove_own_mark(&self) -> Result<(), kube::Error> {
        let own = self.pods.get(&self.own_name).await?;
        let status = pod_condition(&own, "ContainersReady").map_or("False", |containers| &containers.status);

        let ready = json!({"status": status, "reason": null, "message": null});
        self.set_ready(&self.own_name, ready).await
    }

    async fn set_ready(&self, pod: &str, mut condition: Value) -> Result<(), kube::Error> {
        let now = jiff::Timestamp::try_from(self.seams.clock.wall()).unwrap_or_default();
        condition["type"] = "Ready".into();
        condition["lastTransitionTime"] = format!("{now:.0}").into();

        let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
        self.pods
            .patch_status(pod, &PatchParams::default(), &patch)
            .await
            .map(drop)
    }
}
