//! What a seed of the differential test chooses.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tombolo_lab::fleet::{Id, Role};
use tombolo_lab::pair::{CALLER, Gateways, SERVER, Way};
use tombolo_lab::wide_area::{Link, Node};

use crate::choice::one_of;

/// A gateway that is silent for 5 s loses its flows to a replica. Until then, no rule allows a reset.
const PAUSE_WITH_REPLICA_MAX_MS: u64 = 3_000;

/// A gap in which the pauses between retransmissions grow long. Few seeds have it, because it takes a minute.
pub(super) const LONG_GAP: Duration = Duration::from_secs(30);
const LONG_GAP_SHARE: f64 = 0.1;

/// One run of the differential test.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    /// The gateways.
    pub gateways: Gateways,
    /// The way of the TCP clients through Tombolo. UDP always takes the gateways alone.
    pub way: Way,
    /// The link.
    pub link: Link,
    /// They follow each other, each after a quiet time.
    pub disturbances: Vec<(Disturbance, Duration)>,
    /// Each kind of client, and how many of it.
    pub clients: Vec<(Client, usize)>,
    /// The gap that connections sit out while the whole link is idle.
    pub idle_gap: Duration,
    /// Whether delay and bytes are checked.
    pub has_bounds: bool,
}

/// What goes wrong for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disturbance {
    /// The link loses all packets of these senders.
    Gap(&'static [Node]),
    /// A process does not run.
    Pause(Id),
}

/// A kind of client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client {
    /// It calls at the start and at the end, like a connection in a pool.
    Idle,
    /// It makes small calls on one connection.
    Chatty,
    /// It makes each call on a new connection, and ends its direction before it reads.
    Newcomer,
    /// It downloads without a pause.
    Download,
    /// It uploads without a pause.
    Upload,
    /// It reads a large download slowly.
    Slow,
    /// It asks for a large download, and reads only at the end.
    Stopped,
    /// At the end it gets a last answer, and then a reset.
    Reset,
    /// It exchanges datagrams.
    Udp,
}

impl Plan {
    /// The plan of `seed`.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let gateways = Gateways {
            transport: one_of(rng, &["auto", "quic", "h2"]),
            has_replicas: rng.random_bool(0.4),
            is_reversed: rng.random_bool(0.2),
        };
        let link = Link::clean(one_of(rng, &[2, 10, 30, 80, 150]))
            .with_loss(one_of(rng, &[0.0, 0.0, 0.001, 0.01, 0.03]))
            .with_rate(one_of(rng, &[20, 50, 100]), one_of(rng, &[20, 100, 500]));
        let mut disturbances: Vec<_> = (0..rng.random_range(1..=2))
            .map(|_| disturbance(rng, gateways))
            .collect();

        let clients = vec![
            (Client::Idle, one_of(rng, &[1, 20])),
            (Client::Chatty, one_of(rng, &[1, 8])),
            (Client::Newcomer, one_of(rng, &[0, 2])),
            (Client::Download, one_of(rng, &[0, 1, 8])),
            (Client::Upload, one_of(rng, &[0, 1, 4])),
            (Client::Slow, one_of(rng, &[0, 4])),
            (Client::Stopped, one_of(rng, &[0, 2, 48])),
            (Client::Udp, one_of(rng, &[0, 2])),
            (Client::Reset, 1),
        ];

        let way = one_of(rng, &[Way::Gateways, Way::Sidecars]);

        if let Some((Disturbance::Gap(_), time)) = disturbances.last_mut()
            && rng.random_bool(LONG_GAP_SHARE)
        {
            *time = LONG_GAP;
        }

        Self {
            gateways,
            way,
            link,
            disturbances,
            clients,
            idle_gap: Duration::from_secs(one_of(rng, &[2, 2, 5, 9, 9, 21])),
            has_bounds: true,
        }
    }

    /// The same for a busy machine: no disturbance, no loss, no reset, no bounds, and few readers that stop.
    #[must_use]
    pub fn calm(mut self) -> Self {
        self.has_bounds = false;
        self.disturbances.clear();
        self.link = Link::clean(self.link.rtt_ms);
        self.gateways.has_replicas = false;
        self.clients.retain(|(client, _)| *client != Client::Reset);
        for (_, count) in &mut self.clients {
            *count = 1;
        }
        self
    }
}

fn disturbance(rng: &mut StdRng, gateways: Gateways) -> (Disturbance, Duration) {
    let what = one_of(
        rng,
        &[
            Disturbance::Gap(&[CALLER, SERVER]),
            Disturbance::Gap(&[CALLER, SERVER]),
            Disturbance::Gap(&[CALLER]),
            Disturbance::Gap(&[SERVER]),
            Disturbance::Pause((CALLER, Role::Gateway)),
            Disturbance::Pause((SERVER, Role::Gateway)),
            Disturbance::Pause((CALLER, Role::Sidecar)),
        ],
    );

    let mut ms = one_of(rng, &[300, 1_500, 1_500, 3_000, 7_000]);
    if gateways.has_replicas && what == Disturbance::Pause((SERVER, Role::Gateway)) {
        ms = ms.min(PAUSE_WITH_REPLICA_MAX_MS);
    }
    (what, Duration::from_millis(ms))
}
