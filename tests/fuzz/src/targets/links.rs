//! The links to all other clusters under any sequence of members, dials, tunnels, answers, losses and waits.
//!
//! Actions refer only to existing tunnels. Only addresses of members are dialled. New flows use only open tunnels. The
//! deadline after a poll is in the future; otherwise the gateway would run in a busy loop.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use arbitrary::{Arbitrary, Unstructured};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tombolo_clusterset::{ClusterId, ClusterView, LinkState, Snapshot};
use tombolo_pool::links::{
    self, Action, Dial, LinkSettings, Links, TunnelId, TunnelInfo, TunnelStatus, Usage,
};
use tombolo_tunnel::Transport;
use tombolo_tunnel::control::Demand;
use tombolo_tunnel::health::{Condition, Health};
use tombolo_wire::v1;

use super::{instant, steps};
use crate::{Target, world};

/// A few links to three clusters.
pub const TARGET: Target = Target {
    name: "links",
    run,
    input_max: 4 * 1024,
    memory_max: 4 << 20,
};

/// Maximum number of tunnels. The endpoint limits them in the product.
const TUNNELS_MAX: usize = 64;

#[derive(Debug, Arbitrary)]
enum Step {
    Wait {
        ms: u16,
    },
    /// Two bits for each other cluster: the number of its gateway addresses, or 3 if it is not a member.
    Members {
        bits: u8,
        variant: u8,
    },
    /// A running dial ends.
    Dialled {
        which: u8,
    },
    DialFailed {
        which: u8,
    },
    Inbound {
        cluster: u8,
        port: u8,
    },
    Status {
        which: u8,
        bits: u8,
        rtt_ms: u8,
    },
    GoingAway {
        which: u8,
    },
    Closed {
        which: u8,
    },
    Flows {
        cluster: u8,
        flows: u16,
    },
    Demand {
        which: u8,
        tunnels: u8,
    },
}

fn run(input: &[u8]) {
    let mut input = Unstructured::new(input);
    let (Ok(here), Ok(outbound_only)) = (u8::arbitrary(&mut input), bool::arbitrary(&mut input)) else {
        return;
    };
    let settings = if here < 0x80 {
        LinkSettings::default()
    } else {
        LinkSettings::of_sidecar(0)
    };
    let here = world::cluster(here);
    let mut site = Site {
        links: Links::new(LinkSettings {
            outbound_only,
            ..settings
        }),
        here,
        now: instant(),
        rng: StdRng::seed_from_u64(1),
        gateways: BTreeMap::new(),
        dials: Vec::new(),
        open: BTreeMap::new(),
        retired: BTreeSet::new(),
        next: 1,
    };
    for step in steps::<Step>(&mut input) {
        let actions = site.take(step);
        site.act(actions);
        let now = site.now;
        let actions = site.links.poll(now);
        site.act(actions);
        if let Some(due) = site.links.deadline(now) {
            assert!(
                due > now,
                "the next poll was due {:?} ago",
                now.duration_since(due)
            );
        }
        for cluster in world::CLUSTERS
            .iter()
            .map(|name| ClusterId::parse(name).expect("a label"))
        {
            for tunnel in site
                .links
                .offer(&cluster)
                .into_iter()
                .flat_map(|offer| offer.tunnels)
            {
                assert_eq!(
                    site.open.get(&tunnel),
                    Some(&cluster),
                    "tunnel {tunnel} is offered but not open"
                );
                assert!(
                    !site.retired.contains(&tunnel),
                    "tunnel {tunnel} is offered but retired"
                );
            }
        }
    }
}

fn status(bits: u8, rtt_ms: u8) -> TunnelStatus {
    let has = |bit: u8| bits >> bit & 1 != 0;
    let (state, condition) = match (bits & 3, has(4), has(5)) {
        (_, _, true) => (LinkState::Down, Condition::Lost),
        (0, _, _) => (LinkState::Up, Condition::Good),
        (1, true, _) if has(3) => (LinkState::Up, Condition::Unconfirmed),
        (1, _, _) => (LinkState::Up, Condition::Stalled),
        (2, _, _) => (LinkState::Suspect, Condition::Slow),
        (_, true, _) => (LinkState::Down, Condition::Stalled),
        (_, false, _) => (LinkState::Down, Condition::Waiting),
    };

    TunnelStatus {
        health: Health {
            state,
            rtt: Some(Duration::from_millis(rtt_ms.into())),
            is_damped: has(2),
            condition,
            has_probes: has(3),
        },
        flows: has(6).into(),
        is_outdated: has(7),
    }
}

/// Simulates the I/O code around the links.
struct Site {
    links: Links,
    here: ClusterId,
    now: Instant,
    rng: StdRng,
    /// Gateway addresses of the members.
    gateways: BTreeMap<ClusterId, Vec<SocketAddr>>,
    /// Running dials.
    dials: Vec<Dial>,
    open: BTreeMap<TunnelId, ClusterId>,
    /// Retired tunnels that are not closed yet.
    retired: BTreeSet<TunnelId>,
    next: TunnelId,
}

impl Site {
    fn take(&mut self, step: Step) -> Vec<Action> {
        let now = self.now;
        match step {
            Step::Wait { ms } => {
                self.now += Duration::from_millis(ms.into());
                Vec::new()
            }
            Step::Members { bits, variant } => {
                let snapshot = self.members(bits, variant);
                self.links
                    .set_targets(&links::PeerCluster::members(&snapshot), now)
            }
            Step::Dialled { which } => match self.end_dial(which) {
                Some(dial) => {
                    let facts = self.tunnel(&dial.cluster, dial.address);
                    self.links.on_dialled(&dial, facts, now)
                }
                None => Vec::new(),
            },
            Step::DialFailed { which } => {
                if let Some(dial) = self.end_dial(which) {
                    let reason = "refused".to_owned();
                    self.links.on_dial_failed(&dial, reason, now, &mut self.rng);
                }
                Vec::new()
            }
            Step::Inbound { cluster, port } => {
                let cluster = world::cluster(cluster);
                if cluster == self.here || self.open.len() >= TUNNELS_MAX {
                    return Vec::new();
                }
                let facts = self.tunnel(&cluster, ([192, 0, 2, 1], 1024 + u16::from(port)).into());
                self.links.on_inbound(&cluster, facts, now);
                Vec::new()
            }
            Step::Status { which, bits, rtt_ms } => {
                if let Some((tunnel, cluster)) = self.selected(which) {
                    self.links.on_status(&cluster, tunnel, status(bits, rtt_ms));
                }
                Vec::new()
            }
            Step::GoingAway { which } => {
                if let Some((tunnel, cluster)) = self.selected(which) {
                    self.links.on_going_away(&cluster, tunnel);
                    self.retired.insert(tunnel);
                }
                Vec::new()
            }
            Step::Flows { cluster, flows } => {
                let usage = Usage {
                    flows: flows.into(),
                    has_new_flows: flows & 4 != 0,
                    has_datagrams: flows & 1 != 0,
                    is_refused: flows & 2 != 0,
                };
                self.links.on_usage(&world::cluster(cluster), usage, now);
                Vec::new()
            }
            Step::Demand { which, tunnels } => {
                if let Some((tunnel, cluster)) = self.selected(which) {
                    self.links.on_demand(
                        &cluster,
                        tunnel,
                        Demand {
                            tunnels: tunnels.into(),
                            datagrams: tunnels & 1 != 0,
                        },
                    );
                }
                Vec::new()
            }
            Step::Closed { which } => {
                if let Some((tunnel, cluster)) = self.selected(which) {
                    self.open.remove(&tunnel);
                    self.retired.remove(&tunnel);
                    self.links.on_closed(&cluster, tunnel, "lost", now, &mut self.rng);
                }
                Vec::new()
            }
        }
    }

    fn members(&mut self, bits: u8, variant: u8) -> Snapshot {
        let mut snapshot = Snapshot::empty(self.here.clone());
        snapshot.fresh = variant.is_multiple_of(2);
        for at in 0..4_u8 {
            let count = (bits >> (2 * at)) & 3;
            if count == 3 && world::cluster(at) != self.here {
                continue;
            }
            let message = v1::ClusterView {
                gateways: (0..count)
                    .map(|gateway| format!("192.0.2.{}:7443", 10 * at + gateway))
                    .collect(),
                network_gateways: vec![format!("198.51.100.{at}:7443"); usize::from(variant >= 0x80)],
                ..world::view(at, variant)
            };
            let view = ClusterView::try_from(&message).expect("a view");
            snapshot.clusters.insert(view.id.clone(), view);
        }
        let network = snapshot.clusters[&self.here].network.clone();
        let dialled = snapshot
            .clusters
            .iter()
            .map(|(id, view)| (id.clone(), view.gateways_for(&network).to_vec()));
        self.gateways = dialled.collect();
        snapshot
    }

    fn end_dial(&mut self, which: u8) -> Option<Dial> {
        let at = usize::from(which).checked_rem(self.dials.len())?;
        Some(self.dials.swap_remove(at))
    }

    fn tunnel(&mut self, cluster: &ClusterId, remote: SocketAddr) -> TunnelInfo {
        let id = self.next;
        self.next += 1;
        self.open.insert(id, cluster.clone());
        TunnelInfo {
            id,
            transport: if id.is_multiple_of(4) {
                Transport::Quic
            } else {
                Transport::H2
            },
            health: Health::default(),
            remote,
            replica: id % 3,
        }
    }

    fn selected(&self, which: u8) -> Option<(TunnelId, ClusterId)> {
        let at = usize::from(which).checked_rem(self.open.len())?;
        self.open
            .iter()
            .nth(at)
            .map(|(tunnel, cluster)| (*tunnel, cluster.clone()))
    }

    fn act(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Dial(dial) => {
                    let Dial { cluster, address, .. } = dial.clone();
                    let known = self
                        .gateways
                        .get(&cluster)
                        .is_some_and(|known| known.contains(&address));
                    assert!(
                        known && cluster != self.here,
                        "{address} of {cluster} must not be dialled"
                    );
                    self.dials.push(dial);
                }
                Action::Retire { tunnel, reason } => {
                    assert!(
                        self.open.contains_key(&tunnel),
                        "an unknown tunnel {tunnel} is retired: {reason}"
                    );
                    self.retired.insert(tunnel);
                }
                Action::Demand { tunnel, .. } => assert!(self.open.contains_key(&tunnel)),
                // The end of such a tunnel is reported like any other.
                Action::Close { tunnel, reason } => {
                    let cluster = self.open.remove(&tunnel);
                    self.retired.remove(&tunnel);
                    let cluster =
                        cluster.unwrap_or_else(|| panic!("an unknown tunnel {tunnel} is closed: {reason}"));
                    self.links
                        .on_closed(&cluster, tunnel, reason, self.now, &mut self.rng);
                }
            }
        }
    }
}
