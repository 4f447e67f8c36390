//! When a client calls, and what it asks for.

use std::fmt;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tombolo_goodput::calls::{Call, exponential, normal};

/// A call that is due.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Request {
    /// The time since the start of the load.
    pub at: Duration,
    /// The time that a healthy pod needs for it. None: it is a long poll, which gets no answer.
    pub work: Option<Duration>,
    /// The client leaves after this time. None: it waits.
    pub deadline: Option<Duration>,
    /// Whether it gets 500 from any server.
    pub is_faulty: bool,
    /// Whether HTTP/1 sends it as a POST, and not as a GET. Neither has a body.
    pub is_post: bool,
}

/// The calls of one client. By default the loop is open: a call begins however many are waiting.
pub struct Load {
    pub(super) requests: Box<dyn Iterator<Item = Request> + Send>,
    pub(super) clients: Option<usize>,
}

/// The kinds of calls that a service gets. Shares are between 0 and 1.
#[derive(Debug, Clone, Copy)]
pub struct Mix {
    /// The median work of an ordinary call.
    pub work: Duration,
    /// The standard deviation of its logarithm. With 0.7, one call in 100 takes five times as long.
    pub tail: f64,
    /// The share of cache hits, which need no work.
    pub cache_hits: f64,
    /// The share of calls to a slow route, and their work.
    pub slow_calls: f64,
    pub slow_work: Duration,
    /// The share of calls that their users cancel before the work is done.
    pub cancellations: f64,
    /// The deadline of all other calls.
    pub deadline: Option<Duration>,
}

impl Request {
    /// A call without work.
    pub const fn quick(deadline: Duration) -> Self {
        Self {
            at: Duration::ZERO,
            work: Some(Duration::ZERO),
            deadline: Some(deadline),
            is_faulty: false,
            is_post: false,
        }
    }
}

impl From<&Call> for Request {
    fn from(call: &Call) -> Self {
        Self {
            at: Duration::from_secs_f64(call.at),
            work: call.work.map(Duration::from_secs_f64),
            deadline: Duration::try_from_secs_f64(call.patience).ok(),
            is_faulty: call.is_faulty,
            is_post: false,
        }
    }
}

impl Load {
    /// These calls, in the order of their times.
    pub fn of(requests: impl IntoIterator<Item = Request, IntoIter: Send + 'static>) -> Self {
        Self {
            requests: Box::new(requests.into_iter()),
            clients: None,
        }
    }

    /// `rate` equal calls a second, at equal intervals and without an end.
    pub fn steady(rate: f64, request: Request) -> Self {
        Self::of((0..u32::MAX).map(move |number| Request {
            at: Duration::from_secs_f64(f64::from(number) / rate),
            ..request
        }))
    }

    /// On average `rate` calls of `mix` a second, at random times and without an end.
    pub fn random(rate: f64, mix: Mix, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut at = Duration::ZERO;

        Self::of(std::iter::repeat_with(move || {
            at += Duration::from_secs_f64(exponential(&mut rng) / rate);
            mix.draw(at, &mut rng)
        }))
    }

    /// Only the first `count` calls.
    pub fn take(self, count: usize) -> Self {
        Self {
            requests: Box::new(self.requests.take(count)),
            ..self
        }
    }

    /// Closes the loop: a call is skipped while all `clients` wait for an answer.
    pub fn closed(mut self, clients: usize) -> Self {
        self.clients = Some(clients);
        self
    }
}

impl Mix {
    /// A web application.
    pub const USERS: Self = Self {
        work: Duration::from_millis(50),
        tail: 0.7,
        cache_hits: 0.3,
        slow_calls: 0.05,
        slow_work: Duration::from_secs(1),
        cancellations: 0.05,
        deadline: Some(Duration::from_secs(3)),
    };

    /// A call that is due `at`.
    pub fn draw(&self, at: Duration, rng: &mut impl Rng) -> Request {
        let normal = normal(rng);
        let work = match rng.random::<f64>() {
            lot if lot < self.cache_hits => Duration::ZERO,
            lot if lot < self.cache_hits + self.slow_calls => self.slow_work,
            _ => self.work.mul_f64((self.tail * normal).exp()),
        };

        let cancelled_after = rng
            .random_bool(self.cancellations)
            .then(|| work.mul_f64(rng.random()));
        Request {
            at,
            work: Some(work),
            deadline: cancelled_after.or(self.deadline),
            is_faulty: false,
            is_post: false,
        }
    }
}

impl fmt::Debug for Load {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Load").finish_non_exhaustive()
    }
}
