//! What operators say about the calls that a cluster should get: its accepted share, its weight and its cost.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use crate::model::name::{LABEL_MAX, excerpt};

/// The accepted share of a cluster that is not drained.
pub const ALL_PERCENT: u8 = 100;

/// The weight of a cluster for which none was set.
pub const DEFAULT_WEIGHT: u16 = 100;

/// The possible weights. A cluster can get a hundredth of the default, or a hundred times as much.
pub const WEIGHTS: RangeInclusive<u16> = 1..=10_000;

/// Most labels of one cluster. Every sidecar gets those of all clusters.
pub const LABELS_MAX: usize = 32;

/// The longest time that connections may stay before a drain or a failback ends them.
pub const CLOSE_AFTER_MAX: Duration = Duration::from_secs(24 * 3600);

/// Parts of a unit of cost. Clouds name prices with up to six decimal places.
const COST_PARTS: u64 = 1_000_000;

/// The labels that operators have given a cluster.
pub type ClusterLabels = BTreeMap<String, String>;

/// The settings of one cluster that callers follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Steering {
    /// The part of its usual calls that the cluster accepts. At 0, it is a last resort.
    pub accepted_percent: u8,
    /// Equally near clusters share calls by their weight times their ready endpoints.
    pub weight: u16,
    /// None: dearer than any cluster with a cost.
    pub cost: Option<Cost>,
    /// Set while the brokers change the accepted share step by step.
    pub step: Option<DrainStep>,
    /// Set if an operator wants the connections to the drained cluster to end.
    pub closing: Option<Closing>,
}

/// One request to end the connections to a drained cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Closing {
    /// The log index of the request.
    pub id: u64,
    /// How long connections may stay. Each process counts from the moment at which it learns of the request.
    pub after: Duration,
}

/// The time over which connections end that could stay for `after`. Their clients then do not reconnect all at once.
#[must_use]
pub fn spread(after: Duration) -> Duration {
    (after / 2).clamp(Duration::from_secs(1), Duration::from_secs(30))
}

/// One step of a drain. Callers count their calls for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DrainStep {
    /// Log index at which the drain began.
    pub drain: u64,
    /// 0 is the baseline.
    pub number: u8,
    /// How often callers report their counts.
    pub report_every: Duration,
}

impl DrainStep {
    /// A call is overdue after this time: a sixth of a step, from 0.5 to 10 s.
    #[must_use]
    pub fn patience(&self) -> Duration {
        2 * self.report_every
    }
}

/// The price of running in a cluster, in millionths of any unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cost(pub u64);

impl Default for Steering {
    fn default() -> Self {
        Self {
            accepted_percent: ALL_PERCENT,
            weight: DEFAULT_WEIGHT,
            cost: None,
            step: None,
            closing: None,
        }
    }
}

impl Steering {
    /// Whether the cluster gets calls only if no other one can take them.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.accepted_percent == 0
    }

    /// The same without the effects of a drain.
    #[must_use]
    pub fn undrained(self) -> Self {
        Self {
            accepted_percent: ALL_PERCENT,
            step: None,
            closing: None,
            ..self
        }
    }

    /// `drained`, or `accepts 50 %`. None if the cluster accepts all calls, and no drain runs.
    #[must_use]
    pub fn drain_text(&self) -> Option<String> {
        match self.accepted_percent {
            0 => Some("drained".to_owned()),
            ALL_PERCENT if self.step.is_none() => None,
            percent => Some(format!("accepts {percent} %")),
        }
    }
}

impl Cost {
    /// The cost in whole units.
    #[must_use]
    pub fn units(self) -> f64 {
        self.0 as f64 / COST_PARTS as f64
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.units().fmt(f)
    }
}

impl FromStr for Cost {
    type Err = String;

    /// Rounds to six decimal places.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim().parse::<f64>() {
            Ok(units) if units > 0.0 && units * (COST_PARTS as f64) < 1.0 => Err(format!(
                "'{}' is too small, because a cost has six decimal places; use a smaller unit",
                excerpt(text)
            )),
            Ok(units) if (0.0..=1e9).contains(&units) => Ok(Self((units * COST_PARTS as f64).round() as u64)),
            _ => Err(format!(
                "'{}' is not a cost; use a number from 0 to 1000000000, for example 1 or 0.0416",
                excerpt(text)
            )),
        }
    }
}

/// Checks the name or the value of a label of a cluster.
///
/// # Errors
/// The message for the operator.
pub fn check_label_text(text: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
    if (1..=LABEL_MAX).contains(&text.len()) && text.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "'{}' cannot be the name or value of a label; use 1 to {LABEL_MAX} letters, digits, '-', '_', '.' and '/'",
        excerpt(text).escape_debug()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costs_are_read_as_price_feeds_write_them() {
        for (text, shown) in [
            ("1", "1"),
            ("0.0416", "0.0416"),
            ("0.0960000000\n", "0.096"),
            ("4.2e-2", "0.042"),
        ] {
            assert_eq!(text.parse::<Cost>().unwrap().to_string(), shown);
        }
        for text in ["", "-1", "1,5", "NaN", "inf", "$1", "null"] {
            assert!(text.parse::<Cost>().is_err(), "{text}");
        }
    }
}
