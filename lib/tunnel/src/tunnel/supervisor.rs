//! Runs one [`Monitor`] for each peer, in a task that ends with the peer's last tunnel.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tombolo_trust::SpiffeId;

use super::Tunnel;
use super::supervision::Supervision;
use crate::control::Kind;
use crate::monitor::{Cadence, Monitor};
use crate::signals::PeerSignals;

/// The supervisors of an endpoint.
#[derive(Debug, Default)]
pub(crate) struct Supervisors(Mutex<HashMap<PeerKey, Arc<Mutex<Supervisor>>>>);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct PeerKey {
    identity: SpiffeId,
    /// None for gateways, which can replace each other. The sidecars of one identity cannot.
    process: Option<u64>,
}

#[derive(Debug)]
struct Supervisor {
    monitor: Monitor,
    tunnels: BTreeMap<u64, Supervision>,
    signals: Arc<PeerSignals>,
}

impl Supervisors {
    /// Supervises `tunnel` until it closes. It has its first health when this returns.
    pub(crate) fn add(self: &Arc<Self>, tunnel: &Tunnel) {
        let is_sidecar = tunnel.peer_kind() == Kind::Sidecar;
        let key = PeerKey {
            identity: tunnel.peer().clone(),
            process: is_sidecar.then(|| tunnel.replica()),
        };

        let mut all = self.0.lock();
        let supervisor = all.entry(key).or_insert_with_key(|key| {
            let supervisor = Arc::new(Mutex::new(Supervisor::new(tunnel)));
            let task = Arc::clone(self).run(key.clone(), Arc::clone(&supervisor));
            tunnel.0.tasks().spawn(task);
            supervisor
        });
        supervisor.lock().add(tunnel);
    }

    async fn run(self: Arc<Self>, key: PeerKey, supervisor: Arc<Mutex<Supervisor>>) {
        let signals = Arc::clone(&supervisor.lock().signals);

        while !self.remove_if_empty(&key, &supervisor) {
            let deadline = supervisor.lock().monitor.deadline();

            tokio::select! {
                () = sleep_until(deadline) => supervisor.lock().tick(),
                () = signals.news.notified() => supervisor.lock().tick(),
                () = signals.question.notified() => supervisor.lock().monitor.on_question(Instant::now()),
            }
        }
    }

    fn remove_if_empty(&self, key: &PeerKey, supervisor: &Mutex<Supervisor>) -> bool {
        let mut all = self.0.lock();
        let is_empty = supervisor.lock().tunnels.is_empty();

        if is_empty {
            all.remove(key);
        }
        is_empty
    }
}

impl Supervisor {
    fn new(first: &Tunnel) -> Self {
        let cadence = match first.peer_kind() {
            Kind::Gateway => Cadence::Usual,
            Kind::Sidecar => Cadence::Passive,
        };

        Self {
            monitor: Monitor::new(first.0.context.profile, Instant::now()),
            tunnels: BTreeMap::new(),
            signals: Arc::new(PeerSignals {
                cadence: Mutex::new(cadence),
                ..PeerSignals::default()
            }),
        }
    }

    fn add(&mut self, tunnel: &Tunnel) {
        let supervision = Supervision::new(tunnel.clone(), Instant::now());
        tunnel.0.signals.peer.get_or_init(|| Arc::clone(&self.signals));
        self.monitor.add(tunnel.id(), supervision.traits());
        self.tunnels.insert(tunnel.id(), supervision);

        self.tick();
        // The task may be waiting for a later deadline.
        self.signals.question.notify_one();
    }

    fn tick(&mut self) {
        let now = Instant::now();
        for (closed, _) in self.tunnels.extract_if(.., |_, tunnel| tunnel.is_closed()) {
            self.monitor.remove(closed);
        }
        self.monitor.set_cadence(*self.signals.cadence.lock());

        // Set before the samples, so that no question is missed.
        self.signals.is_idle.store(true, Ordering::SeqCst);
        let sample = |id| self.tunnels.get(&id).map(Supervision::sample).unwrap_or_default();
        let verdicts = self.monitor.tick(sample, now);
        self.signals
            .is_idle
            .store(self.monitor.is_idle(), Ordering::SeqCst);

        for verdict in verdicts {
            if let Some(tunnel) = self.tunnels.get_mut(&verdict.tunnel) {
                tunnel.apply(verdict, now);
            }
        }
    }
}
