//! How much more time and how many more bytes than plain TCP Tombolo may need.
//!
//! Any single call can lose packets or wait for a processor. A needless round trip or timer also delays the fast calls,
//! so the tight bounds apply to the lower quartile.

use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use tombolo_lab::pair::WireBytes;
use tombolo_lab::pair::idle::POOLED_LINK_GB;

use crate::clock::percentile;

/// What four proxies without optimisation add to a call on a busy machine.
const PROCESSING: Duration = Duration::from_millis(50);

/// The time in which a link notices the end of a gap. It does not grow with the gap, as the backoff of TCP does.
const RECOVERY: Duration = Duration::from_secs(2);

/// A call may wait so long behind the bytes of other flows in its tunnel, even if the link has no queue.
const TUNNEL_QUEUE: Duration = Duration::from_millis(500);

/// While answers are awaited, both sides send ten probes of 250 bytes a second, for each of two replicas.
const PROBE_BYTES_PER_SECOND: f64 = 2.0 * 10.0 * 250.0 * 2.0;

/// The same thing without Tombolo, and with it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Twins<T> {
    pub plain: T,
    pub tombolo: T,
}

/// One call of a client.
#[derive(Debug, Clone, Copy)]
pub(super) struct TimedCall {
    pub began: Instant,
    pub took: Duration,
}

/// A figure of both ways, and the limit for Tombolo.
#[derive(Debug)]
pub(super) struct Bound {
    name: &'static str,
    unit: &'static str,
    figures: Twins<f64>,
    limit: f64,
}

impl Bound {
    /// Idle connections of plain TCP send nothing, so this is a fixed budget for each of the `pools` of tunnels.
    pub(super) fn idle_bytes(monthly_gb: f64, pools: u8) -> Self {
        Self {
            name: "idle connections",
            unit: "GB a month",
            figures: Twins {
                plain: 0.0,
                tombolo: monthly_gb,
            },
            limit: f64::from(pools) * POOLED_LINK_GB,
        }
    }

    /// A call for 1 kB has frames and TLS records of two layers, and may cause two more acknowledgements.
    pub(super) fn small_call_bytes(bytes: WireBytes, took: Duration) -> Self {
        Self::of_bytes("small calls", bytes, 1.5, took)
    }

    /// Smaller packets, their acknowledgements and needless retransmissions each add some percent.
    pub(super) fn download_bytes(bytes: WireBytes, took: Duration) -> Self {
        Self::of_bytes("downloads", bytes, 1.25, took)
    }

    /// A call on an open connection takes no further round trip.
    pub(super) fn small_call(quartiles: Twins<Duration>) -> Self {
        Self::of_time(
            "a small call",
            quartiles,
            quartiles.plain.mul_f64(1.25) + PROCESSING,
        )
    }

    /// Plain TCP takes two round trips. Sidecars may take a third one for their handshake, but no fourth.
    pub(super) fn new_connection(quartiles: Twins<Duration>) -> Self {
        Self::of_time(
            "a new connection",
            quartiles,
            quartiles.plain.mul_f64(1.5) + 2 * PROCESSING,
        )
    }

    /// In a shared tunnel, a call also waits for the lost packets of other flows, in each direction.
    pub(super) fn call_under_load(medians: Twins<Duration>) -> Self {
        Self::of_time("a call under load", medians, 3 * medians.plain + TUNNEL_QUEUE)
    }

    /// Connections that were idle during a gap have no backoff to wait for.
    pub(super) fn answer_after_gap(slowest: Twins<Duration>) -> Self {
        Self::of_time("the first answer after a gap", slowest, slowest.plain + RECOVERY)
    }

    pub(super) fn holds(&self) -> bool {
        self.figures.tombolo <= self.limit
    }

    fn of_time(name: &'static str, times: Twins<Duration>, limit: Duration) -> Self {
        let ms = |time: Duration| time.as_secs_f64() * 1e3;

        Self {
            name,
            unit: "ms",
            figures: Twins {
                plain: ms(times.plain),
                tombolo: ms(times.tombolo),
            },
            limit: ms(limit),
        }
    }

    fn of_bytes(name: &'static str, bytes: WireBytes, factor: f64, took: Duration) -> Self {
        let plain = bytes.plain as f64 / 1e3;
        let tombolo = bytes.tombolo as f64 / 1e3;
        let probes = PROBE_BYTES_PER_SECOND * took.as_secs_f64() / 1e3;

        Self {
            name,
            unit: "kB",
            figures: Twins { plain, tombolo },
            limit: factor * plain + probes,
        }
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            unit,
            figures,
            limit,
        } = self;
        let Twins { plain, tombolo } = figures;

        write!(
            formatter,
            "{name}: {tombolo:.1} {unit} (plain TCP {plain:.1}, limit {limit:.1})"
        )
    }
}

impl Twins<Vec<Duration>> {
    pub(super) fn percentile(&self, percent: usize) -> Twins<Duration> {
        Twins {
            plain: percentile(&self.plain, percent),
            tombolo: percentile(&self.tombolo, percent),
        }
    }
}

impl Twins<Vec<TimedCall>> {
    /// The time of each call through Tombolo, and of the plain call that began closest to it. Both have met the same load. Other plain
    /// calls are no control: after a gap, the link is empty until the backoff of the downloads ends.
    ///
    /// Calls that have met one of the `disturbances` count on neither side, because TCP's backoff decides their time.
    pub(super) fn comparable(&self, disturbances: &[Range<Instant>]) -> Twins<Vec<Duration>> {
        let is_undisturbed = |call: &&TimedCall| {
            (disturbances.iter()).all(|time| call.began + call.took <= time.start || call.began >= time.end)
        };
        let with_control = |call: &TimedCall| {
            let distance = |plain: &&TimedCall| plain.began.max(call.began) - plain.began.min(call.began);
            let control = self.plain.iter().filter(is_undisturbed).min_by_key(distance)?;
            Some((control.took, call.took))
        };

        let (plain, tombolo) = self
            .tombolo
            .iter()
            .filter(is_undisturbed)
            .filter_map(with_control)
            .unzip();
        Twins { plain, tombolo }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_under_load_is_compared_with_undisturbed_plain_calls_of_the_same_moment() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let call = |&(began_ms, took_ms): &(u64, u64)| TimedCall {
            began: at(began_ms),
            took: Duration::from_millis(took_ms),
        };
        let holds = |plain: &[(u64, u64)], tombolo: &[(u64, u64)]| {
            let calls = Twins {
                plain: plain.iter().map(call).collect::<Vec<_>>(),
                tombolo: tombolo.iter().map(call).collect(),
            };
            Bound::call_under_load(calls.comparable(&[at(2_100)..at(9_000)]).percentile(50)).holds()
        };

        // The link is full before the gap, and empty after it.
        let plain = [(800, 320), (1_300, 350), (9_100, 30), (9_300, 30), (9_500, 30)];
        assert!(holds(&plain, &[(700, 580), (1_400, 650)]));
        assert!(!holds(&plain, &[(9_000, 650), (9_700, 650)]));

        // A call that waits for the backoff neither breaks the bound nor excuses other calls.
        assert!(holds(&plain, &[(700, 580), (1_900, 10_000), (2_000, 10_000)]));
        assert!(!holds(&[(1_300, 30), (2_000, 50_000)], &[(9_000, 650)]));
    }
}
