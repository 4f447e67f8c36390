//! The size of the program that `make dist` builds.

use std::{env, fs};

use anyhow::{Context, Result};
use tombolo_test_support::repository;

use crate::bed::{Bed, Effort};
use crate::row::{Goal, Row};

/// Where the program is, unless `TOMBOLO_DIST_BIN` names another place.
const PROGRAM: &str = "target/dist-build/dist/tombolo";

pub(crate) fn run(_: &Bed, _: &Effort) -> Result<Vec<Row>> {
    let program = repository().join(env::var_os("TOMBOLO_DIST_BIN").unwrap_or_else(|| PROGRAM.into()));
    let file = fs::metadata(&program)
        .with_context(|| format!("cannot read {}; run `make dist`", program.display()))?;
    let mib = file.len() as f64 / f64::from(1 << 20);

    Ok(vec![Row {
        goal: Goal::no_more_than(40.0),
        ..Row::new("the program of `make dist`", "MiB", [mib].into_iter().collect())
    }])
}
