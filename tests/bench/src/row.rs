//! A row of the report: one figure of Tombolo and of comparable programs, and its goal.

use serde::Serialize;

use crate::curve::Curve;
use crate::samples::Samples;

/// One figure of a benchmark.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Row {
    /// What was measured: `CPU per query, 10,000 names`.
    pub(crate) figure: String,
    /// µs, MiB, queries/s, …; empty for a plain number.
    pub(crate) unit: &'static str,
    /// Tombolo's samples.
    pub(crate) ours: Samples,
    /// The samples of the other programs.
    pub(crate) peers: Vec<Peer>,
    /// The goal for Tombolo's figure.
    pub(crate) goal: Option<Goal>,
    /// The curve whose exponent is the figure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) curve: Option<Curve>,
}

/// Another program with the same work.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Peer {
    /// Name of the program.
    pub(crate) name: &'static str,
    /// Samples from the same rounds as Tombolo's.
    pub(crate) samples: Samples,
}

/// The goal for a figure.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Goal {
    /// The program whose figure is the divisor. None: Tombolo's figure itself is compared.
    pub(crate) over: Option<&'static str>,
    /// The limit.
    pub(crate) bound: Bound,
}

/// An upper or lower limit.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Bound {
    /// Less is better.
    AtMost(f64),
    /// More is better.
    AtLeast(f64),
}

/// Whether a row meets its goal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    /// The goal is met.
    Met,
    /// The goal is missed.
    Missed,
    /// A figure without a goal.
    NoGoal,
}

impl Goal {
    /// Tombolo's figure is at most `factor` times that of `peer`.
    pub(crate) const fn at_most(factor: f64, peer: &'static str) -> Option<Goal> {
        Some(Goal {
            over: Some(peer),
            bound: Bound::AtMost(factor),
        })
    }

    /// Tombolo's figure is at least `factor` times that of `peer`.
    pub(crate) const fn at_least(factor: f64, peer: &'static str) -> Option<Goal> {
        Some(Goal {
            over: Some(peer),
            bound: Bound::AtLeast(factor),
        })
    }

    /// Tombolo's figure is at most `most`.
    pub(crate) const fn no_more_than(most: f64) -> Option<Goal> {
        Some(Goal {
            over: None,
            bound: Bound::AtMost(most),
        })
    }

    /// Tombolo's figure is at least `least`.
    pub(crate) const fn no_less_than(least: f64) -> Option<Goal> {
        Some(Goal {
            over: None,
            bound: Bound::AtLeast(least),
        })
    }
}

impl Bound {
    pub(crate) fn holds(self, figure: f64) -> bool {
        match self {
            Bound::AtMost(most) => figure <= most,
            Bound::AtLeast(least) => figure >= least,
        }
    }
}

impl Row {
    /// A figure without a goal.
    pub(crate) fn new(figure: impl Into<String>, unit: &'static str, ours: Samples) -> Row {
        Row {
            figure: figure.into(),
            unit,
            ours,
            peers: Vec::new(),
            goal: None,
            curve: None,
        }
    }

    /// The figure is the exponent of `curve`.
    pub(crate) fn along(self, curve: Curve) -> Row {
        Row {
            curve: Some(curve),
            ..self
        }
    }

    /// The ratio to the figure of `peer`, as the median over all rounds. None if it was not measured.
    pub(crate) fn ratio(&self, peer: &str) -> Option<f64> {
        Some(self.ratios(peer)?.median())
    }

    /// The same for each round.
    pub(crate) fn ratios(&self, peer: &str) -> Option<Samples> {
        let peer = self.peers.iter().find(|measured| measured.name == peer)?;
        Some(self.ours.over(&peer.samples))
    }

    /// The value that is compared with the goal: a ratio, or Tombolo's figure.
    pub(crate) fn judged(&self) -> Option<f64> {
        match self.goal?.over {
            Some(peer) => self.ratio(peer),
            None => Some(self.ours.median()),
        }
    }

    /// Whether the goal is met. Without figures of the peer it is missed.
    pub(crate) fn verdict(&self) -> Verdict {
        let Some(goal) = self.goal else {
            return Verdict::NoGoal;
        };
        match self.judged().is_some_and(|figure| goal.bound.holds(figure)) {
            true => Verdict::Met,
            false => Verdict::Missed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(goal: Option<Goal>) -> Row {
        let samples = |figures: [f64; 3]| figures.into_iter().collect();
        Row {
            peers: vec![Peer {
                name: "Knot",
                samples: samples([4.0, 8.0, 2.0]),
            }],
            goal,
            ..Row::new("CPU", "µs", samples([2.0, 4.0, 8.0]))
        }
    }

    #[test]
    fn a_goal_is_a_ratio_to_a_peer_or_a_figure() {
        let table = [
            (Goal::at_most(0.5, "Knot"), Verdict::Met),
            (Goal::at_most(0.49, "Knot"), Verdict::Missed),
            (Goal::at_least(0.5, "Knot"), Verdict::Met),
            (Goal::at_least(0.51, "Knot"), Verdict::Missed),
            (Goal::at_least(0.0, "BIND"), Verdict::Missed),
            (Goal::no_more_than(4.0), Verdict::Met),
            (Goal::no_more_than(3.9), Verdict::Missed),
            (Goal::no_less_than(4.0), Verdict::Met),
            (Goal::no_less_than(4.1), Verdict::Missed),
            (None, Verdict::NoGoal),
        ];
        for (goal, expected) in table {
            assert_eq!(row(goal).verdict(), expected, "{goal:?}");
        }
    }
}
