//! The size of the program that `make dist` builds.

use std::fs;

use anyhow::{Context, Result};
use tombolo_test_support::binary;

use crate::bed::{Bed, Effort};
use crate::row::{Goal, Row};

pub(crate) fn run(_: &Bed, _: &Effort) -> Result<Vec<Row>> {
    let program = binary();
    let file = fs::metadata(&program)
        .with_context(|| format!("cannot read {}; run `make dist`", program.display()))?;
    let mib = file.len() as f64 / f64::from(1 << 20);

    Ok(vec![Row {
        goal: Goal::no_more_than(40.0),
        ..Row::new("the program of `make dist`", "MiB", [mib].into_iter().collect())
    }])
}
