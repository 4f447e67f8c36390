//! Measures what each link carries.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use tombolo_clusterset::ClusterId;
use tombolo_pool::links::TunnelId;
use tombolo_tunnel::{Traffic, Tunnel};
use tombolo_wire::convert::LinkLoad;

use super::metrics::Metrics;

/// Rates and loss are averages over this time.
const PERIOD: Duration = Duration::from_secs(10);

const MILLION: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct LoadMeter {
    /// What was counted of each open tunnel.
    counted: BTreeMap<TunnelId, Traffic>,
    links: BTreeMap<ClusterId, History>,
}

#[derive(Debug, Default)]
struct History {
    total: Traffic,
    /// Earlier totals, oldest first.
    earlier: VecDeque<(Instant, Traffic)>,
    load: LinkLoad,
    lacks_bbr: bool,
}

impl LoadMeter {
    /// As of the last measurement.
    pub(super) fn load(&self, cluster: &ClusterId) -> LinkLoad {
        self.links
            .get(cluster)
            .map(|history| history.load)
            .unwrap_or_default()
    }

    /// Whether a tunnel to `cluster` would be faster with BBR, as of the last measurement.
    pub(super) fn lacks_bbr(&self, cluster: &ClusterId) -> bool {
        self.links.get(cluster).is_some_and(|history| history.lacks_bbr)
    }

    /// Counts the rest of a tunnel that has closed.
    pub(super) fn on_closed(&mut self, tunnel: &Tunnel, metrics: &Metrics) {
        if self.links.contains_key(tunnel.cluster()) {
            self.count(tunnel, metrics);
        }
        self.counted.remove(&tunnel.id());
    }

    pub(super) fn forget(&mut self, cluster: &ClusterId) {
        self.links.remove(cluster);
    }

    pub(super) fn measure<'t>(
        &mut self,
        tunnels: impl Iterator<Item = &'t Tunnel>,
        metrics: &Metrics,
        now: Instant,
    ) {
        for history in self.links.values_mut() {
            history.load = LinkLoad::default();
            history.lacks_bbr = false;
        }

        for tunnel in tunnels {
            let history = self.count(tunnel, metrics);
            history.load.tunnels += u64::from(!tunnel.is_silent());
            history.load.flows += tunnel.open_flows() as u64;
            history.lacks_bbr |= tunnel.lacks_bbr();
        }

        for (cluster, history) in &mut self.links {
            history.update_rates(now);
            metrics.link_load(cluster, history.load);
        }
    }

    fn count(&mut self, tunnel: &Tunnel, metrics: &Metrics) -> &mut History {
        let traffic = tunnel.traffic();
        let before = self.counted.insert(tunnel.id(), traffic).unwrap_or_default();
        let added = combine(traffic, before, u64::saturating_sub);
        metrics.link_traffic(tunnel.cluster(), added);

        let history = self.links.entry(tunnel.cluster().clone()).or_default();
        history.total = combine(history.total, added, u64::saturating_add);
        history
    }
}

impl History {
    fn update_rates(&mut self, now: Instant) {
        self.earlier.retain(|(at, _)| now <= *at + PERIOD);
        let (since, before) = self.earlier.front().copied().unwrap_or((now, self.total));
        self.earlier.push_back((now, self.total));

        let recent = combine(self.total, before, u64::saturating_sub);
        let millis = u64::try_from((now - since).as_millis())
            .unwrap_or(u64::MAX)
            .max(1);
        self.load.sent_bytes_per_second = recent.bytes_sent * 1000 / millis;
        self.load.received_bytes_per_second = recent.bytes_received * 1000 / millis;

        let loss = (recent.packets_lost * MILLION).checked_div(recent.packets_sent);
        self.load.loss_per_million = loss.map(|loss| loss.min(MILLION));
    }
}

fn combine(a: Traffic, b: Traffic, operation: fn(u64, u64) -> u64) -> Traffic {
    Traffic {
        bytes_sent: operation(a.bytes_sent, b.bytes_sent),
        bytes_received: operation(a.bytes_received, b.bytes_received),
        packets_sent: operation(a.packets_sent, b.packets_sent),
        packets_lost: operation(a.packets_lost, b.packets_lost),
    }
}
