//! Flow control. The receiver of a flow gives the sender credit, and keeps all its windows within one budget.
//!
//! A window begins small. It doubles while the reader takes it within a few round trips, and shrinks when the
//! budget gets short. So a reader that stops holds only its own window. Credit cannot be taken back, so a
//! receiver whose budget is short asks the senders to return what they do not use.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

const KIB: u32 = 1024;

/// The smallest window: a little more than the first flight of TCP (RFC 6928).
pub const WINDOW_MIN: u32 = 16 * KIB;

/// The largest window: about 600 Mbit/s at a round trip of 150 ms.
pub const WINDOW_MAX: u32 = 16 * 1024 * KIB;

/// The largest window while less than so many sixteenths of the budget are in use. The rest is kept for new
/// flows.
const WINDOW_BY_USE: [(usize, u32); 5] = [
    (4, WINDOW_MAX),
    (6, 4096 * KIB),
    (8, 1024 * KIB),
    (9, 256 * KIB),
    (10, 64 * KIB),
];

/// A new flow gets this part of the largest window, so that most responses need no further credit.
const INITIAL_DIVISOR: u32 = 64;

/// One window takes at most this part of the budget.
const BUDGET_DIVISOR: usize = 16;

/// While all backlogs together have less than so many sixteenths of the budget, one can grow to this part of it. So small ones find
/// room beside large ones. The shares are low, because a reader needs up to twice the memory of its backlog.
const BACKLOG_SHARES: [(usize, usize); 2] = [(5, 1), (6, 256)];

/// No backlog grows into the last part of the budget, which is kept for new flows.
const KEPT_DIVISOR: usize = 16;

/// A window grows if the reader takes it within so many round trips. The repair of a lost packet takes two.
const GROWTH_ROUND_TRIPS: u32 = 4;

/// Shorter round trips count as this, because a busy process needs as long to get its turn.
const RTT_FLOOR: Duration = Duration::from_millis(10);

/// The bytes that the peers may send to all flows of a process before their readers take them.
#[derive(Debug)]
pub struct Budget {
    limit: usize,
    used: AtomicUsize,
    /// The part of `used` that backlogs have.
    in_backlogs: AtomicUsize,
}

impl Budget {
    /// `limit` is in bytes.
    #[must_use]
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            used: AtomicUsize::new(0),
            in_backlogs: AtomicUsize::new(0),
        })
    }

    /// The window of a new flow. None if the budget is used up.
    pub(crate) fn open(self: &Arc<Self>) -> Option<ReceiveWindow> {
        let size = self.initial_window();

        self.reserve(size).then(|| self.window(size, 0))
    }

    /// A window that never has less than `floor` bytes. Only its growth counts against the budget.
    #[must_use]
    pub fn open_above(self: &Arc<Self>, floor: u32) -> ReceiveWindow {
        self.window(floor, floor)
    }

    /// An empty backlog.
    #[must_use]
    pub fn backlog(self: &Arc<Self>) -> Backlog {
        Backlog {
            budget: Arc::clone(self),
            size: 0,
        }
    }

    fn window(self: &Arc<Self>, size: u32, floor: u32) -> ReceiveWindow {
        ReceiveWindow {
            budget: Arc::clone(self),
            size,
            floor,
            unannounced: 0,
            epoch: None,
        }
    }

    /// The sum of all windows.
    #[must_use]
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Whether windows are limited by the budget, so that unused credit should return.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.used_sixteenths() >= WINDOW_BY_USE[0].0
    }

    fn largest_window(&self) -> u32 {
        let used = self.used_sixteenths();
        let by_use = WINDOW_BY_USE.iter().find(|(sixteenths, _)| used < *sixteenths);
        let by_limit = u32::try_from(self.limit / BUDGET_DIVISOR).unwrap_or(u32::MAX);

        by_use.map_or(WINDOW_MIN, |(_, window)| by_limit.clamp(WINDOW_MIN, *window))
    }

    fn initial_window(&self) -> u32 {
        (self.largest_window() / INITIAL_DIVISOR).max(WINDOW_MIN)
    }

    fn used_sixteenths(&self) -> usize {
        self.used() * 16 / self.limit.max(1)
    }

    fn reserve(&self, bytes: u32) -> bool {
        let add = |used: usize| Some(used + bytes as usize).filter(|sum| *sum <= self.limit);
        self.used
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
            .is_ok()
    }

    fn release(&self, bytes: u32) {
        self.used.fetch_sub(bytes as usize, Ordering::Relaxed);
    }
}

/// The receiving side of one direction of a flow. Dropping it frees its part of the budget.
#[derive(Debug)]
pub struct ReceiveWindow {
    budget: Arc<Budget>,
    size: u32,
    /// The part of the size that is outside the budget.
    floor: u32,
    /// Bytes that were read since the sender last got credit.
    unannounced: u32,
    /// When the measurement of the reader's speed began, and the bytes since.
    epoch: Option<(Instant, u32)>,
}

impl ReceiveWindow {
    /// Its size in bytes.
    #[must_use]
    pub fn size(&self) -> u32 {
        self.size
    }

    /// The most bytes that can have arrived and not been read.
    #[must_use]
    pub fn outstanding(&self) -> u32 {
        self.size.saturating_sub(self.unannounced)
    }

    /// The reader has taken `bytes`. Returns the credit to send, which is mostly 0.
    pub fn on_read(&mut self, bytes: u32, rtt: Duration, now: Instant) -> u32 {
        self.unannounced = self.unannounced.saturating_add(bytes);
        let is_fast = self.measure(bytes, rtt, now);
        if !is_fast && self.unannounced < self.size / 4 {
            return 0;
        }

        let outstanding = self.outstanding();
        let wanted = if is_fast { 2 * self.size } else { self.size };
        let allowed = wanted
            .max(self.budget.initial_window())
            .min(self.budget.largest_window());
        self.resize(allowed.max(outstanding).max(self.floor));
        self.unannounced = 0;

        self.size - outstanding
    }

    /// The sender has returned credit.
    pub fn on_returned(&mut self, bytes: u32) {
        self.resize(self.size.saturating_sub(bytes).max(WINDOW_MIN).max(self.floor));
    }

    /// Whether the reader has just completed a whole window within a few round trips.
    fn measure(&mut self, bytes: u32, rtt: Duration, now: Instant) -> bool {
        let (began, read) = self.epoch.get_or_insert((now, 0));
        *read = read.saturating_add(bytes);
        if *read < self.size {
            return false;
        }

        let elapsed = now.saturating_duration_since(*began);
        self.epoch = None;
        elapsed <= GROWTH_ROUND_TRIPS * rtt.max(RTT_FLOOR)
    }

    fn resize(&mut self, size: u32) {
        if size < self.size {
            self.budget.release(self.size - size);
            self.size = size;
        } else if size > self.size && self.budget.reserve(size - self.size) {
            self.size = size;
        }
    }
}

impl Drop for ReceiveWindow {
    fn drop(&mut self) {
        self.budget.release(self.size - self.floor);
    }
}

/// Unread bytes that a reader has taken out of its window, so that its other streams can go on. Dropping it frees its part of the budget.
#[derive(Debug)]
pub struct Backlog {
    budget: Arc<Budget>,
    size: u32,
}

impl Backlog {
    /// The bytes that the budget covers.
    #[must_use]
    pub fn size(&self) -> u32 {
        self.size
    }

    /// Covers `bytes`, or as many as the budget allows.
    pub fn cover(&mut self, bytes: u32) {
        let budget = &self.budget;
        if bytes <= self.size {
            let freed = self.size - bytes;
            budget.release(freed);
            budget.in_backlogs.fetch_sub(freed as usize, Ordering::Relaxed);
            self.size = bytes;
            return;
        }

        let growth = u32::try_from(self.room())
            .unwrap_or(u32::MAX)
            .min(bytes - self.size);
        if budget.reserve(growth) {
            budget.in_backlogs.fetch_add(growth as usize, Ordering::Relaxed);
            self.size += growth;
        }
    }

    /// The bytes by which it may grow now.
    fn room(&self) -> usize {
        let Budget {
            limit, in_backlogs, ..
        } = &*self.budget;
        let in_share = |&(sixteenths, divisor): &(usize, usize)| {
            let of_all = (limit / 16 * sixteenths).saturating_sub(in_backlogs.load(Ordering::Relaxed));
            of_all.min((limit / divisor).saturating_sub(self.size as usize))
        };

        let free = (limit - limit / KEPT_DIVISOR).saturating_sub(self.budget.used());
        BACKLOG_SHARES
            .iter()
            .map(in_share)
            .max()
            .unwrap_or_default()
            .min(free)
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.cover(0);
    }
}

/// The sending side of one direction of a flow.
#[derive(Debug, Default)]
pub(crate) struct SendCredit {
    available: u32,
    /// Bytes that were sent since the receiver last asked for unused credit.
    sent: u32,
}

impl SendCredit {
    pub(crate) fn available(&self) -> u32 {
        self.available
    }

    pub(crate) fn add(&mut self, bytes: u32) {
        self.available = self.available.saturating_add(bytes);
    }

    /// Takes credit for up to `wanted` bytes.
    pub(crate) fn take(&mut self, wanted: u32) -> u32 {
        let taken = wanted.min(self.available);
        self.available -= taken;
        self.sent = self.sent.saturating_add(taken);
        taken
    }

    /// Gives up the credit that the flow has not needed since the last call. Returns how much.
    pub(crate) fn return_unused(&mut self) -> u32 {
        let kept = std::mem::take(&mut self.sent).max(WINDOW_MIN);
        let unused = self.available.saturating_sub(kept);
        self.available -= unused;
        unused
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const MIB: usize = 1 << 20;
    const RTT: Duration = Duration::from_millis(100);

    /// The size of a window after ten seconds, if its reader takes up to `rate` bytes in each round trip.
    fn size_after_reading(budget: &Arc<Budget>, rate: u32) -> u32 {
        let mut window = budget.open().unwrap();
        let start = Instant::now();

        for trip in 0..100 {
            let arrived = window.outstanding().min(rate);
            for piece in (0..arrived).step_by(4096) {
                window.on_read((arrived - piece).min(4096), RTT, start + trip * RTT);
            }
        }
        window.size
    }

    #[test]
    fn a_window_grows_with_the_speed_of_its_reader() {
        let budget = Budget::new(512 * MIB);

        assert_eq!(size_after_reading(&budget, 10 * KIB), 256 * KIB);
        assert_eq!(size_after_reading(&budget, 300 * KIB), 2048 * KIB);
        assert_eq!(size_after_reading(&budget, u32::MAX), WINDOW_MAX);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn stopped_readers_leave_room_for_new_flows() {
        let budget = Budget::new(512 * MIB);
        let now = Instant::now();
        let stop_after_a_fast_start = |_| {
            let mut window = budget.open().unwrap();
            for _ in 0..20 {
                window.on_read(window.outstanding(), RTT, now);
            }
            window
        };

        let stopped: Vec<_> = (0..1_000).map(stop_after_a_fast_start).collect();
        let idle: Vec<_> = (0..10_000).map_while(|_| budget.open()).collect();

        assert_eq!((stopped.len(), idle.len()), (1_000, 10_000));
        assert!(budget.open().is_some());
    }

    #[test]
    fn a_new_flow_is_refused_at_the_budget() {
        let budget = Budget::new(MIB);
        let mut open: Vec<_> = std::iter::from_fn(|| budget.open()).collect();
        assert_eq!(open.len(), MIB / WINDOW_MIN as usize);

        open.pop();
        assert!(budget.open().is_some());
    }

    #[test]
    fn large_backlogs_leave_room_for_small_ones_and_for_flows() {
        let budget = Budget::new(512 * MIB);
        let mut backlogs: Vec<_> = (0..100).map(|_| budget.backlog()).collect();
        backlogs.iter_mut().for_each(|one| one.cover(u32::MAX));

        let mebibytes = [0, 1, 16, 17].map(|number| backlogs[number].size() >> 20);
        assert_eq!(mebibytes, [160, 2, 2, 0]);

        // Many idle flows leave a backlog its room, but it leaves them theirs.
        backlogs.iter_mut().for_each(|one| one.cover(0));
        let flows: Vec<_> = (0..15_000).map_while(|_| budget.open()).collect();
        backlogs[0].cover(u32::MAX);
        assert!(backlogs[0].size() as usize > 64 * MIB);
        assert_eq!(budget.used(), 480 * MIB);

        drop(flows);
        drop(backlogs);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn only_unused_credit_returns() {
        let mut credit = SendCredit::default();
        credit.add(1024 * KIB);
        credit.take(600 * KIB);

        assert_eq!(credit.return_unused(), 0, "the flow is busy");
        assert_eq!(credit.return_unused(), 424 * KIB - WINDOW_MIN);
        assert_eq!(credit.available(), WINDOW_MIN);
    }

    #[test]
    fn sender_and_receiver_agree_and_never_wait_for_each_other() {
        for seed in 0..50 {
            let mut rng = StdRng::seed_from_u64(seed);
            let budget = Budget::new(64 * MIB);
            let mut others = Vec::new();
            let mut window = budget.open().unwrap();
            let mut credit = SendCredit::default();
            credit.add(window.outstanding());
            let mut unread = 0;
            let mut now = Instant::now();

            for _ in 0..2_000 {
                now += Duration::from_millis(rng.random_range(0..20));
                match rng.random_range(0..20) {
                    0 => window.on_returned(credit.return_unused()),
                    1 => others.extend((0..rng.random_range(0..3_000)).map_while(|_| budget.open())),
                    2 => others.clear(),
                    3..10 => unread += credit.take(rng.random_range(1..1 << 20)),
                    _ => {
                        let read = unread.min(rng.random_range(1..1 << 20));
                        unread -= read;
                        credit.add(window.on_read(read, RTT, now));
                    }
                }

                assert_eq!(unread + credit.available(), window.outstanding(), "seed {seed}");
                assert!(window.outstanding() > 0, "seed {seed}");
                assert!(budget.used() <= 64 * MIB, "seed {seed}");
            }
        }
    }
}
