//! Caps the open calls that a cluster takes from other clusters. Only the receiver sees all of them.
//!
//! A call is *open* until its response begins. The export states the *cap*, which leaves room for the cluster's own callers.

use std::time::{Duration, Instant};

/// The longest rest of a cap's fraction. Otherwise one long poll would close a small cap for hours.
const REST_MAX: Duration = Duration::from_secs(60);

/// The calls of other clusters to one port, as one sidecar or gateway sees them.
///
/// Call [`Self::admit`] for each call, and [`Self::finish`] once for each admitted call.
#[derive(Debug, Clone, Default)]
pub struct Receiver {
    /// This process's part of the stated cap. It changes with the ready pods.
    pub cap: f64,
    open: u32,
    /// The fraction of a cap is a place that is in use for that part of the time. This is its use beyond that part, in seconds. At
    /// 0.25, the place rests three times as long as a call was open in it.
    overuse: f64,
    /// When `overuse` was computed.
    settled_at: Option<Instant>,
}

impl Receiver {
    /// Opens a call. Returns false if it must be refused.
    pub fn admit(&mut self, now: Instant) -> bool {
        self.settle(now);

        let places = if self.overuse > 0.0 {
            self.cap
        } else {
            self.cap.ceil()
        };
        let has_room = f64::from(self.open + 1) <= places;
        self.open += u32::from(has_room);
        has_room
    }

    /// The response to a call has begun, or the call has ended without one.
    pub fn finish(&mut self, now: Instant) {
        self.settle(now);
        self.open -= 1;
    }

    fn settle(&mut self, now: Instant) {
        let Some(last) = self.settled_at.replace(now) else {
            return;
        };

        let excess = f64::from(f64::from(self.open) > self.cap) - self.cap.fract();
        let overuse = self.overuse + excess * now.saturating_duration_since(last).as_secs_f64();
        self.overuse = overuse.clamp(0.0, self.cap.fract() * REST_MAX.as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cap_is_the_mean_of_the_open_calls_under_any_load() {
        for cap in [0.0, 0.25, 1.0, 1.5, 8.0] {
            let mut receiver = Receiver {
                cap,
                ..Receiver::default()
            };

            // A call arrives each millisecond for 100 s, and is open for 100 ms.
            let start = Instant::now();
            let mut ends: Vec<Instant> = Vec::new();
            let mut sum = 0;

            for now in (0..100_000).map(|ms| start + Duration::from_millis(ms)) {
                for _ in ends.extract_if(.., |end| *end <= now) {
                    receiver.finish(now);
                }
                if receiver.admit(now) {
                    ends.push(now + Duration::from_millis(100));
                }
                sum += ends.len();
            }

            let mean = sum as f64 / 100_000.0;
            assert!((mean - cap).abs() < 0.02, "{mean} instead of {cap}");
        }
    }
}
