//! How many calls a cluster may have at once.
//!
//! A window doubles with prompt answers, and shrinks with late ones and with losses. Each answer makes room for the next call, so
//! a cluster gets calls only as fast as it serves them. A window below one is the share of the calls that may try. So hundreds
//! of callers can share one pod, as in Swift (Kumar et al., SIGCOMM 2020).

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use rand::Rng;

use super::usual::Usual;
use super::{Ending, Sample};

/// The share of the calls that still try a cluster which serves none of its own.
const SOURCE_MIN: f32 = 1.0 / 64.0;

/// The longest pause after such a try was lost.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The same share for a cluster that serves none of the moved calls.
const RECEIVER_MIN: f32 = 1.0 / 512.0;

/// Even a quiet caller learns soon whether a small cluster can help.
const FIRST_SHARE_MIN: f32 = 1.0 / 16.0;

/// The most calls that are counted: more than a process can have.
const SIZE_MAX: u16 = u16::MAX;

/// A window keeps its size while calls queue for this part of the time that their clients can spare.
const QUEUE_TARGET: f32 = 0.2;

/// A queue explains losses for so long.
const QUEUE_MEMORY: Duration = Duration::from_secs(60);

/// A loss takes back so many prompt answers, unless losses are usual.
const LOSS_WEIGHT: f32 = 4.0;

/// Why a cluster has a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It has lost its own calls.
    Source,
    /// It may not be able to serve its share.
    Trial,
    /// It gets calls of others. Its own always fit.
    Receiver,
}

#[derive(Debug)]
pub(super) struct Window {
    pub(super) role: Role,
    /// When answers were last very late.
    queued_at: Option<Instant>,
    /// The times of the latest answers. A queue delays them all, and a slow request only one.
    latest: [f32; 3],
    size: f32,
    shrunk_at: Instant,
    /// When an answer last came too late for [`QUEUE_TARGET`].
    late_at: Option<Instant>,
    /// When the latest round of cuts began, and the size before it.
    round: (Instant, f32),
    since: Instant,
    /// When the running calls began.
    running: VecDeque<Instant>,
    /// Adds up the fraction of `size`. Its start is random, so that callers do not try at the same time.
    credit: Option<f32>,
    /// The time of an answer without a queue, in seconds. Infinite before the first one.
    fastest: f32,
}

impl Window {
    /// It limits nothing until a call is late or lost.
    pub(super) fn open(role: Role, now: Instant) -> Self {
        Self::new(role, SIZE_MAX.into(), now)
    }

    /// It begins with half of its share of the pods.
    pub(super) fn of_receiver(ready: usize, ready_in_source: usize, now: Instant) -> Self {
        let share = ready as f32 / (ready + ready_in_source).max(1) as f32;
        Self::new(Role::Receiver, FIRST_SHARE_MIN.max(share / 2.0), now)
    }

    fn new(role: Role, size: f32, now: Instant) -> Self {
        Self {
            role,
            queued_at: None,
            latest: [f32::INFINITY; 3],
            size,
            shrunk_at: now,
            late_at: None,
            round: (now, 0.0),
            since: now,
            running: VecDeque::new(),
            credit: None,
            fastest: f32::INFINITY,
        }
    }

    /// Whether no queue explains the losses of a cluster that has calls of its own.
    pub(super) fn is_in_doubt(&self, now: Instant) -> bool {
        let is_tested = self.role == Role::Source || (self.role == Role::Trial && self.fastest.is_finite());
        is_tested && self.queued_at.is_none_or(|at| now >= at + QUEUE_MEMORY)
    }

    pub(super) fn reopen(&mut self) {
        self.size = SIZE_MAX.into();
    }

    /// Whether a new call fits. Ask once for each call.
    pub(super) fn has_room(&mut self, usual: &Usual, now: Instant, rng: &mut impl Rng) -> bool {
        // A connection may never carry a call, or may have ended up elsewhere.
        let expiry = Duration::from_secs_f32(2.0 * usual.patience());
        let expired = self.running.partition_point(|began| now >= *began + expiry);
        self.running.drain(..expired);

        // A try blocks its client. One that calls in a loop would otherwise wait most of the time.
        let pause = (2 * expiry).min(PAUSE_MAX);
        if self.role == Role::Source && self.size <= SOURCE_MIN && now < self.shrunk_at + pause {
            return false;
        }

        let credit = self.credit.get_or_insert_with(|| rng.random());
        *credit += (self.size - self.running.len() as f32).clamp(0.0, 1.0);

        let has_room = *credit >= 1.0;
        *credit = credit.fract();
        has_room
    }

    pub(super) fn on_call(&mut self, now: Instant) {
        if self.running.len() < SIZE_MAX.into() {
            self.running.push_back(now);
        }
    }

    pub(super) fn on_sample(&mut self, sample: Sample, usual: &Usual, now: Instant) {
        let used = self.running.len().max(1) as f32;
        if sample.was_placed && now >= self.since + sample.waited {
            self.running.pop_front();
        }

        let step = match sample.ending {
            Ending::Answer => self.step_of_answer(sample.waited.as_secs_f32(), usual),
            Ending::Loss | Ending::Failure if self.role != Role::Source && self.fastest.is_infinite() => {
                -2.0 * LOSS_WEIGHT
            }
            Ending::Loss | Ending::Failure | Ending::Error => {
                -LOSS_WEIGHT.min(0.5 * (1.0 - usual.loss()) / usual.loss())
            }
            Ending::Rejection | Ending::Unknown => return,
        };

        if sample.ending == Ending::Answer && step < 0.0 {
            self.late_at = Some(now);
        }
        if sample.ending == Ending::Answer && step < -1.0 {
            self.queued_at = Some(now);
        }

        // Below one call, the calls from before the last cut are no news.
        let is_news = self.size >= 1.0 || now >= self.shrunk_at + sample.waited;
        if step >= 0.0 {
            if self.role == Role::Source && self.is_in_doubt(now) {
                self.size = self.size.max(1.0);
            }
            // Room that is not used has not been tested.
            self.size = moved_by(self.size, step).min(self.size.max(2.0 * used + 4.0));
        } else if is_news {
            self.shrink(self.size.min(used + 1.0), step, sample.waited, now);
        }
    }

    /// One queue delays and loses many calls. Together they only halve the window, or the cluster would be idle afterwards.
    fn shrink(&mut self, from: f32, step: f32, waited: Duration, now: Instant) {
        if now >= self.round.0 + waited {
            self.round = (now, from);
        }

        let half = self.round.1 / 2.0;
        let has_queue = self.late_at.is_some_and(|at| now < at + waited / 2);
        let floor = if has_queue && half >= 1.0 {
            half.min(from)
        } else {
            self.size_min()
        };

        self.size = moved_by(from, step).max(floor);
        self.shrunk_at = now;
    }

    /// 1 without a queue, and 0 at [`QUEUE_TARGET`].
    fn step_of_answer(&mut self, waited: f32, usual: &Usual) -> f32 {
        let patience = usual.patience();
        self.fastest = self.fastest.min(waited);

        // A cluster that has failed must be fast again. For the others, any answer is better than none.
        let base = match self.role {
            Role::Source => self.fastest.min(usual.latency().max(patience / 4.0)),
            Role::Trial | Role::Receiver => self.fastest.min(patience / 2.0),
        };
        let step = |waited: f32| (1.0 - (waited - base) / (patience - base) / QUEUE_TARGET).max(-2.0);

        self.latest = [waited, self.latest[0], self.latest[1]];
        let of_queue = step(self.latest.into_iter().fold(waited, f32::min));
        step(waited).max(of_queue.min(0.0))
    }

    fn size_min(&self) -> f32 {
        match self.role {
            Role::Source => SOURCE_MIN,
            Role::Trial | Role::Receiver => RECEIVER_MIN,
        }
    }
}

/// A step adds one call. Below one call, it doubles the size.
fn moved_by(size: f32, steps: f32) -> f32 {
    let level = steps + if size < 1.0 { size.log2() } else { size - 1.0 };
    if level < 0.0 { level.exp2() } else { level + 1.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_halve_a_window_if_a_queue_explains_them() {
        // (milliseconds of the answers before the losses, the size after them)
        for (answer_ms, expected) in [(1_900, 16.0..21.0), (50, 0.0..1.0)] {
            let start = Instant::now();
            let mut window = Window::new(Role::Receiver, 40.0, start);
            (0..40).for_each(|_| window.on_call(start));

            let answers = [50, answer_ms, answer_ms, answer_ms].map(|ms| (Ending::Answer, ms));
            for (ending, ms) in answers.into_iter().chain([(Ending::Loss, 2_000); 12]) {
                let waited = Duration::from_millis(ms);
                let sample = Sample {
                    ending,
                    waited,
                    was_placed: true,
                };
                window.on_sample(sample, &Usual::default(), start + waited);
            }

            assert!(expected.contains(&window.size), "{answer_ms}: {}", window.size);
        }
    }
}
