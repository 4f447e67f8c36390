//! What a seed chooses. Times are seconds from the start of the load.

mod failure;
mod generator;

pub use self::failure::Failure;

/// The cluster of the callers that are judged. It fails. The others are its standbys, nearest first.
pub const HOME: usize = 0;

/// The two kinds of scenarios. Each seed has one of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// Sidecars without policies, open loops and one queue for each cluster. 2,772 seeds cover all pairs of calls, servers, failures,
    /// callers and sizes.
    Basic,
    /// Queues in each pod, and all that else decides about a call: ejection, spillover, failback, drains, retries, gateways, closed
    /// loops and calls without a deadline.
    Features,
}

/// One run.
#[derive(Debug, Clone, PartialEq)]
pub struct Scenario {
    pub family: Family,
    pub seed: u64,
    pub calls: Calls,
    pub servers: Servers,
    pub failure: Failure,
    pub clients: Clients,
    pub receivers: Receivers,
    /// The pods of each cluster before the failure.
    pub pods: Vec<usize>,
    /// From [`HOME`] to each cluster.
    pub round_trips: Vec<f64>,
    pub workers_per_pod: usize,
    /// The calls a second of all callers at home.
    pub rate: f64,
    /// The part of its capacity that home needs for its own callers.
    pub load: f64,
    /// The same for each standby.
    pub standby_load: f64,
    /// Stretches the work of every call.
    pub scale: f64,
    /// When clients give up, unless they leave early or have no deadline.
    pub deadline: f64,
    /// Multiplies the share of the calls that a partial failure hits.
    pub severity: f64,
    /// Slow clusters need so many times as long.
    pub slowdown: f64,
    /// Whether a dead cluster hangs. Otherwise it answers 503.
    pub dead_hangs: bool,
    pub times: Times,
}

/// The calls that a service gets.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Calls {
    /// All take 50 ms.
    Equal,
    /// The median is 200 ms, and one in 100 takes five times as long.
    Tail,
    /// 30 % take 5 ms, and the others 300 to 500 ms.
    Cache,
    /// Half take 20 ms. The others take 1 to 3 s, and one in twenty of their users leaves.
    SlowRoute,
    /// The next key cancels 65 % of the calls, often before their answer.
    TypeAhead,
    /// They take 20 to 60 s, and one in twenty users leaves.
    Long,
    /// Like [`Self::Equal`], but a quarter gets 500 in every cluster.
    BadRoute,
    /// Like [`Self::Equal`], but this share are long polls that their clients give up.
    LongPolls(f64),
}

/// What pods do with more calls than they have workers for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Servers {
    Unlimited,
    /// They queue them, and skip those whose client has left.
    DroppingQueue,
    /// They queue them, and work on abandoned ones too.
    WorkingQueue,
    /// They answer 503 to a call that would wait longer than a mean call takes.
    Shedding,
}

/// The clients at home, and their proxies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Clients {
    /// The proxies. Each decides alone.
    pub callers: usize,
    /// Whether the proxies restart when the failure begins.
    pub restart: bool,
    pub way: Way,
    /// Whether a fixed number of clients waits for each answer before the next call.
    pub is_closed_loop: bool,
    pub have_deadline: bool,
    pub policy: Policy,
}

/// How clients reach the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    Sidecar,
    /// Through a gateway, with a connection for each call.
    NewConnections,
    /// Through a gateway, with a pool.
    KeptConnections,
    /// Through a gateway, with one gRPC channel for all calls. It keeps its connection when it cancels a call.
    Channel,
    /// A pool on a port that is not declared as HTTP. Slow calls imitate queries, and long polls imitate one-way messages.
    Database,
}

impl Way {
    /// Whether clients keep their connections to a gateway.
    pub fn keeps_connections(self) -> bool {
        matches!(self, Self::KeptConnections | Self::Channel | Self::Database)
    }
}

/// What limits the calls of other clusters in each cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receivers {
    /// So many gateways do.
    Gateways(usize),
    /// The sidecar of each pod does.
    Sidecars,
}

/// The TrafficPolicy of the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    None,
    /// It repeats 500 and 503 [`RETRIES`] times.
    Retries,
    /// It sets `ejection`.
    Ejection,
}

/// See [`Policy::Retries`].
pub const RETRIES: u32 = 2;

/// The phases of a run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Times {
    pub fails_at: f64,
    /// Calls count from here on.
    pub settled_at: f64,
    pub recovers_at: f64,
    /// Calls should be at home again from here on.
    pub returned_at: f64,
    pub ends_at: f64,
}

impl Calls {
    /// The mean work of a call, its deadline, and the usual rate.
    fn sizes(self) -> (f64, f64, f64) {
        match self {
            Self::Equal | Self::BadRoute | Self::LongPolls(_) => (0.05, 1.0, 150.0),
            Self::Tail => (0.255, 2.0, 150.0),
            Self::Cache => (0.28, 1.2, 150.0),
            Self::SlowRoute => (1.01, 6.0, 80.0),
            Self::TypeAhead => (0.2, 1.5, 150.0),
            Self::Long => (40.0, 120.0, 4.0),
        }
    }

    /// When their clients usually give up.
    pub fn deadline(self) -> f64 {
        self.sizes().1
    }

    /// Whether many of them fail in a healthy cluster too.
    pub fn fail_anyway(self) -> bool {
        matches!(self, Self::TypeAhead | Self::BadRoute | Self::LongPolls(_))
    }
}

impl Scenario {
    /// The time that a healthy worker needs for a call on average.
    pub fn mean_work(&self) -> f64 {
        self.calls.sizes().0 * self.scale
    }

    /// The calls a second that begin in `cluster`.
    pub fn rate_in(&self, cluster: usize) -> f64 {
        match cluster {
            HOME => self.rate,
            _ => self.standby_load * (self.pods[cluster] * self.workers_per_pod) as f64 / self.mean_work(),
        }
    }

    /// When calls cease to count for goodput. A pause is judged together with its aftermath.
    pub fn scored_until(&self) -> f64 {
        match self.failure {
            Failure::Pause => self.times.returned_at,
            _ => self.times.recovers_at,
        }
    }

    /// Whether the load is below 80 % of the capacity that remains.
    pub fn load_fits(&self) -> bool {
        (0..self.pods.len())
            .map(|cluster| self.room(cluster))
            .sum::<f64>()
            > 1.25
    }
}
