//! Counts what has become of the calls of one run, simulated or real.

use std::fmt::Write;
use std::ops::Range;

use crate::scenario::{HOME, Scenario};

/// The shares of so many equal parts of the counted time are compared.
const PARTS: u8 = 6;

/// Shares oscillate if they turn twice by so many points.
const SWING_MAX: f64 = 25.0;

/// A call that was made. Long polls are left out, because no cluster could serve them.
#[derive(Debug, Clone, Copy)]
pub struct EndedCall {
    /// When it began, in seconds.
    pub at: f64,
    /// The cluster of its client.
    pub origin: usize,
    /// The cluster of its last try.
    pub cluster: usize,
    pub is_served: bool,
}

/// The figures of one run, in percent.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Score {
    /// The served calls of all clusters, from the end of the settling on.
    pub goodput: f64,
    /// The same for the own callers of the standbys.
    pub standby_goodput: f64,
    /// The calls of home that have left it in that time.
    pub remote: f64,
    /// The same after the time that calls have for their return.
    pub remote_at_end: f64,
    pub oscillates: bool,
}

impl Score {
    pub fn of(scenario: &Scenario, calls: &[EndedCall]) -> Self {
        let scored = scenario.times.settled_at..scenario.scored_until();
        let counted = || during(calls, scored.clone());
        let part = (scored.end - scored.start) / f64::from(PARTS);
        let parts = (0..PARTS).map(|number| scored.start + part * f64::from(number));

        Self {
            goodput: percent(counted(), |call| call.is_served),
            standby_goodput: percent(counted().filter(|call| call.origin != HOME), |call| {
                call.is_served
            }),
            remote: remote(calls, scored.clone()),
            remote_at_end: remote(calls, scenario.times.returned_at..f64::INFINITY),
            oscillates: oscillates(
                &parts
                    .map(|start| remote(calls, start..start + part))
                    .collect::<Vec<_>>(),
            ),
        }
    }
}

/// One line for each fortieth of the run, with the served and the sent calls of home in each cluster.
pub fn timeline(scenario: &Scenario, calls: &[EndedCall]) -> String {
    let step = scenario.times.ends_at / 40.0;
    let mut text = String::new();

    for start in (0..40).map(|number| step * f64::from(number)) {
        let _ = write!(text, "{start:6.0} s");
        for cluster in 0..scenario.pods.len() {
            let sent = || {
                during(calls, start..start + step)
                    .filter(|call| call.origin == HOME && call.cluster == cluster)
            };
            let _ = write!(
                text,
                " {:6}/{:<6}",
                sent().filter(|call| call.is_served).count(),
                sent().count()
            );
        }
        text.push('\n');
    }
    text
}

/// `calls` are in the order of their times.
fn during(calls: &[EndedCall], time: Range<f64>) -> impl Iterator<Item = &EndedCall> {
    let [start, end] = [time.start, time.end].map(|time| calls.partition_point(|call| call.at < time));
    calls[start..end].iter()
}

fn remote(calls: &[EndedCall], time: Range<f64>) -> f64 {
    percent(during(calls, time).filter(|call| call.origin == HOME), |call| {
        call.cluster != HOME
    })
}

fn percent<'c>(calls: impl Iterator<Item = &'c EndedCall>, counts: impl Fn(&EndedCall) -> bool) -> f64 {
    let (some, all) = calls.fold((0_u32, 0_u32), |(some, all), call| {
        (some + u32::from(counts(call)), all + 1)
    });
    100.0 * f64::from(some) / f64::from(all.max(1))
}

fn oscillates(shares: &[f64]) -> bool {
    let swings = shares.windows(2).map(|pair| pair[1] - pair[0]);
    let mut rises: Vec<bool> = swings
        .filter(|swing| swing.abs() > SWING_MAX)
        .map(|swing| swing > 0.0)
        .collect();

    rises.dedup();
    rises.len() > 2
}
