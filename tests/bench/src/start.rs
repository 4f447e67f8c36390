//! Measures the start time of each role.

use anyhow::Result;

use crate::bed::{Bed, Effort};
use crate::gateway::Clusterset;
use crate::row::{Goal, Row};

const ROLES: [&str; 5] = ["broker", "agent", "gateway", "dns", "sidecar"];

/// Runs all measurements.
pub(crate) fn run(bed: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let mut clusterset = Clusterset::start(bed)?;
    let mut rows = Vec::new();
    for role in ROLES {
        let starts = (0..effort.rounds).map(|_| clusterset.start_time(bed, role));
        let took = starts.map(|took| took.map(|took| took.as_secs_f64() * 1e3));
        rows.push(Row {
            goal: Goal::no_more_than(200.0),
            ..Row::new(
                format!("{role}: from start to ready"),
                "ms",
                took.collect::<Result<_>>()?,
            )
        });
    }
    Ok(rows)
}
