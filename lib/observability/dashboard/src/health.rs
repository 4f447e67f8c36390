//! How well the calls of a service or a link go.

use serde::Serialize;

use crate::state::{EdgeTraffic, State};

/// The share of failed calls from which something counts as failing.
const FAILING: f64 = 0.05;

/// The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Health {
    Failing,
    Degraded,
    Healthy,
    /// No call was seen, but it is too early to say that there is none.
    Measuring,
    Idle,
}

impl Health {
    pub(crate) fn of(seen: &EdgeTraffic, state: &State) -> Self {
        match seen.error_share() {
            None if state.is_measuring => Self::Measuring,
            None => Self::Idle,
            Some(share) if share >= FAILING => Self::Failing,
            Some(share) if share > 0.0 => Self::Degraded,
            Some(_) => Self::Healthy,
        }
    }
}
