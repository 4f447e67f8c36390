//! One flow through a chain of two to four proxies, with the product's [promises](tombolo_tunnel::promise) and [`Liveness`].
//!
//! A seed chooses the delays, the clocks, and what fails: one direction of a hop, a proxy, or the server. The run checks three things:
//!
//! - The server gets no write after its client has seen a reset.
//! - No promise delays a reset.
//! - The server gets all writes of a flow that is not reset.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;
use tombolo_tunnel::liveness::{Liveness, Signs, Timing};
use tombolo_tunnel::promise::{
    Outlook, PeerClock, Permission, Promise, Promisee, Promiser, Question, Renewal,
};

const STEP: Duration = Duration::from_millis(10);
const PING_EVERY: Duration = Duration::from_millis(250);

/// The client writes, and failures begin, until this time.
const ACTIVE: Duration = Duration::from_secs(40);

/// The last failure is over long before this time.
const END: Duration = Duration::from_secs(110);

/// What has happened in a run that holds.
#[derive(Debug, Clone, Copy, Default)]
pub struct Summary {
    /// Whether the client has seen a reset.
    pub is_reset: bool,
    /// The writes that had reached the last proxy, and never reached the server.
    pub withheld: u32,
}

#[derive(Debug, Clone, Copy)]
enum Message {
    Write,
    Promise(Promise),
    Question(Question),
    Ping,
    Pong,
    Reset,
}

/// Messages in their order. A failure delays them, because the transport sends them again.
#[derive(Debug)]
struct Lane {
    delay: Duration,
    outages: Vec<Range<Duration>>,
    messages: VecDeque<(Duration, Message)>,
}

/// The tunnel between a proxy and the next one. Writes have their own lane, so they can overtake their promise or fall behind it.
#[derive(Debug)]
struct Hop {
    writes: Lane,
    forward: Lane,
    backward: Lane,
    liveness: Liveness,
    outlook: Outlook,
    next_tick: Duration,
    has_pong: bool,
    /// When the silence had become long enough for a reset.
    overdue_since: Option<Duration>,
    /// Whether the opener has been asked for a longer promise than usual.
    is_stretched: bool,
    promiser: Promiser,
    promisee: Promisee,
}

#[derive(Debug)]
struct Proxy {
    epoch: Instant,
    /// The speed of its clock.
    rate: f64,
    pauses: Vec<Range<Duration>>,
    has_reset: bool,
}

struct Chain {
    proxies: Vec<Proxy>,
    hops: Vec<Hop>,
    server_stalls: Vec<Range<Duration>>,
    checks_promises: bool,
    now: Duration,
    written: u32,
    /// The writes that wait in the last proxy.
    waiting: u32,
    served: u32,
}

/// Runs `seed`. If `checks_promises` is false, the last proxy ignores promises. A test uses that as an intentional bug.
///
/// # Errors
/// The check that has failed.
pub fn run(seed: u64, checks_promises: bool) -> Result<Summary, String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut chain = Chain::new(&mut rng, checks_promises);
    let writes_per_step = [0.001, 0.01, 0.5][rng.random_range(0..3)];

    while chain.now < END {
        chain.now += STEP;
        if chain.now < ACTIVE && rng.random_bool(writes_per_step) {
            chain.write();
        }
        chain.step()?;
    }

    let is_reset = chain.proxies[0].has_reset;
    if !is_reset && chain.served != chain.written {
        return Err(format!(
            "the server has {} of {} writes",
            chain.served, chain.written
        ));
    }
    Ok(Summary {
        is_reset,
        withheld: chain.waiting,
    })
}

/// None in most cases, and otherwise up to two times of 0.1 to 30 s. Half of them are near `reset_after`, where the races are.
fn failures(rng: &mut StdRng, reset_after: Duration) -> Vec<Range<Duration>> {
    let count = [0, 0, 0, 0, 1, 2][rng.random_range(0..6)];
    let failure = |_| {
        let start = ACTIVE.mul_f64(rng.random());
        let length = match rng.random() {
            true => reset_after.mul_f64(rng.random_range(0.5..1.5)),
            false => Duration::from_millis(rng.random_range(100..30_000)),
        };
        start..start + length
    };
    (0..count).map(failure).collect()
}

fn covers(times: &[Range<Duration>], now: Duration) -> bool {
    times.iter().any(|time| time.contains(&now))
}

impl Lane {
    /// A lane returns up to a second after its gap, at its next retransmission.
    fn new(rng: &mut StdRng, delay: Duration, gaps: &[Range<Duration>]) -> Self {
        let outage =
            |gap: &Range<Duration>| gap.start..gap.end + Duration::from_millis(rng.random_range(0..1_000));

        Self {
            delay,
            outages: gaps.iter().map(outage).collect(),
            messages: VecDeque::new(),
        }
    }

    fn send(&mut self, message: Message, now: Duration) {
        self.messages.push_back((now + self.delay, message));
    }

    fn receive(&mut self, now: Duration) -> Option<Message> {
        let has_arrived = |(due, _): &mut (Duration, Message)| *due <= now && !covers(&self.outages, now);
        self.messages
            .pop_front_if(has_arrived)
            .map(|(_, message)| message)
    }
}

impl Proxy {
    fn clock(&self, now: Duration) -> Instant {
        self.epoch + now.mul_f64(self.rate)
    }
}

impl Hop {
    fn new(rng: &mut StdRng, reset_after: Duration, epoch: Instant) -> Self {
        let delay = Duration::from_millis(rng.random_range(1..100));
        let of_both = failures(rng, reset_after);
        let forward_gaps = [failures(rng, reset_after), of_both.clone()].concat();
        let backward_gaps = [failures(rng, reset_after), of_both].concat();
        let queue = Duration::from_millis([0, 0, 300, 8_000][rng.random_range(0..4)]);
        let timing = Timing {
            ping_every: PING_EVERY,
            reset_after,
            reports_breaks: false,
        };

        Self {
            writes: Lane::new(rng, delay + queue, &forward_gaps),
            forward: Lane::new(rng, delay, &forward_gaps),
            backward: Lane::new(rng, delay, &backward_gaps),
            liveness: Liveness::new(timing, epoch),
            outlook: Outlook {
                clock: PeerClock::new(epoch),
                reset_after,
                earliest_reset: Some(epoch + reset_after),
                stops_at: None,
            },
            next_tick: Duration::ZERO,
            has_pong: false,
            overdue_since: None,
            is_stretched: false,
            promiser: Promiser::new(None, epoch),
            promisee: Promisee::new(epoch),
        }
    }
}

impl Chain {
    fn new(rng: &mut StdRng, checks_promises: bool) -> Self {
        let epoch = Instant::now();
        let reset_after = Duration::from_secs([1, 2, 5][rng.random_range(0..3)]);
        let length = rng.random_range(2..=4);

        let proxy = |_| Proxy {
            epoch,
            rate: rng.random_range(0.999_8..1.000_2),
            pauses: failures(rng, reset_after),
            has_reset: false,
        };
        let proxies = (0..length).map(proxy).collect();
        let mut hops = Vec::from_iter((1..length).map(|_| Hop::new(rng, reset_after, epoch)));
        for hop in &mut hops[1..] {
            hop.promiser.on_limit(hop.promisee.term());
        }

        Self {
            proxies,
            hops,
            server_stalls: failures(rng, reset_after),
            checks_promises,
            now: Duration::ZERO,
            written: 0,
            waiting: 0,
            served: 0,
        }
    }

    fn runs(&self, proxy: usize) -> bool {
        !covers(&self.proxies[proxy].pauses, self.now)
    }

    fn clock(&self, proxy: usize) -> Instant {
        self.proxies[proxy].clock(self.now)
    }

    fn write(&mut self) {
        if self.runs(0) && !self.proxies[0].has_reset {
            self.written += 1;
            self.pass_write(0);
        }
    }

    fn step(&mut self) -> Result<(), String> {
        for hop in 0..self.hops.len() {
            if self.runs(hop) {
                self.receive_as_opener(hop);
                self.tick(hop)?;
            }
            if self.runs(hop + 1) {
                self.receive_as_receiver(hop);
            }
        }
        self.serve()
    }

    fn pass_write(&mut self, proxy: usize) {
        let Some(hop) = self.hops.get_mut(proxy) else {
            self.waiting += 1;
            return;
        };

        if !self.proxies[proxy].has_reset {
            hop.writes.send(Message::Write, self.now);
            self.renew(proxy);
        }
    }

    fn renew(&mut self, opener: usize) {
        let clock = self.clock(opener);
        let hop = &mut self.hops[opener];

        match hop.promiser.renew(&hop.outlook, clock) {
            Some(Renewal::Send(promise)) => hop.forward.send(Message::Promise(promise), self.now),
            Some(Renewal::Ask(question)) => self.ask(opener - 1, question),
            None => {}
        }
    }

    fn ask(&mut self, hop: usize, next: Question) {
        let hop = &mut self.hops[hop];
        if let Some(question) = hop.promisee.ask(next) {
            hop.backward.send(Message::Question(question), self.now);
        }
    }

    fn receive_as_opener(&mut self, opener: usize) {
        while let Some(message) = self.hops[opener].backward.receive(self.now) {
            let hop = &mut self.hops[opener];
            match message {
                Message::Pong => hop.has_pong = true,
                Message::Reset => self.reset(opener),
                Message::Question(question) => {
                    hop.is_stretched |= question.misses > 1;
                    hop.promiser.on_question(question);
                    self.renew(opener);
                }
                Message::Write | Message::Promise(_) | Message::Ping => {
                    unreachable!("{message:?} goes forward")
                }
            }
        }
    }

    fn receive_as_receiver(&mut self, hop: usize) {
        let receiver = hop + 1;
        let clock = self.clock(receiver);

        while let Some(message) = self.hops[hop].forward.receive(self.now) {
            match message {
                Message::Ping => self.hops[hop].backward.send(Message::Pong, self.now),
                Message::Promise(promise) => {
                    self.hops[hop].promisee.on_promise(promise, clock);
                    let term = self.hops[hop].promisee.term();
                    if let Some(next) = self.hops.get_mut(receiver) {
                        next.promiser.on_limit(term);
                        self.renew(receiver);
                    }
                }
                _ => unreachable!("{message:?} has another lane"),
            }
        }
        while self.hops[hop].writes.receive(self.now).is_some() {
            self.pass_write(receiver);
        }
    }

    /// Judges the silence of a hop. The flow always has another place.
    fn tick(&mut self, opener: usize) -> Result<(), String> {
        let clock = self.clock(opener);
        let hop = &mut self.hops[opener];
        if self.now < hop.next_tick || self.proxies[opener].has_reset {
            return Ok(());
        }

        let signs = Signs {
            tunnel: std::mem::take(&mut hop.has_pong),
            ..Signs::default()
        };
        hop.liveness.tick(signs, clock);
        hop.next_tick = self.now + PING_EVERY;
        hop.forward.send(Message::Ping, self.now);

        let left = hop.liveness.earliest_reset(Duration::ZERO);
        hop.outlook.earliest_reset = Some(clock + left);
        hop.overdue_since = left.is_zero().then(|| hop.overdue_since.unwrap_or(self.now));

        match hop.overdue_since {
            Some(_) if clock >= hop.promiser.kept_until() => self.reset(opener),
            Some(since) if since < self.now && !hop.is_stretched => {
                return Err(format!(
                    "at {:?}, a promise delays the reset of hop {opener}",
                    self.now
                ));
            }
            _ if hop.promiser.is_asked() => self.renew(opener),
            _ => {}
        }
        Ok(())
    }

    /// The server's side never hears of the reset. That is the worst case.
    fn reset(&mut self, opener: usize) {
        self.proxies[opener].has_reset = true;

        let hop = &mut self.hops[opener];
        if let Some(last) = hop.promiser.end() {
            hop.forward.send(Message::Promise(last), self.now);
        }
        if let Some(previous) = opener.checked_sub(1) {
            self.hops[previous].backward.send(Message::Reset, self.now);
        }
    }

    fn serve(&mut self) -> Result<(), String> {
        let last = self.hops.len();
        if self.waiting == 0 || !self.runs(last) || covers(&self.server_stalls, self.now) {
            return Ok(());
        }

        match self.hops[last - 1].promisee.permission(self.clock(last)) {
            Permission::Lapsed if self.checks_promises => self.ask(last - 1, Question::default()),
            Permission::Ended if self.checks_promises => {}
            _ if self.proxies[0].has_reset => {
                return Err(format!(
                    "at {:?}, the server gets a write after the reset",
                    self.now
                ));
            }
            _ => self.served += std::mem::take(&mut self.waiting),
        }
        Ok(())
    }
}
