//! The unmodified conformance suites of the Multi-Cluster Services API and of Gateway API, and the evaluation of their results.

mod gateway_api;
mod report;
mod suite;
mod verdict;

use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use tombolo_bed::{Cluster, Testbed};

pub use gateway_api::{GatewayApiSuite, Part};
pub use suite::Suite;
pub use verdict::{ExpectedFailure, Verdict};

use report::{POD_TIMEOUT_MESSAGE, Report};

/// Maximum number of runs. The suite is repeated only if its own pods started too late.
const RUNS_MAX: usize = 2;

/// Runs the whole suite of the MCS API in the clusters of `testbed`, in which Tombolo `version` is installed. The report is written to
/// `folder`. The specs in `expected` may fail.
///
/// # Errors
/// If the suite cannot be started, or writes no report.
pub fn run(
    testbed: &Testbed,
    suite: &Suite,
    version: &str,
    folder: &Path,
    expected: &[ExpectedFailure],
) -> Result<Verdict> {
    let contexts: Vec<&str> = testbed.clusters().iter().map(Cluster::name).collect();
    let run_once = || -> Result<Verdict> {
        let began = Instant::now();
        suite.run(testbed.kubeconfig(), &contexts, version.trim(), folder)?;
        println!("the suite finished after {:.0} s", began.elapsed().as_secs_f32());
        Ok(Report::read(&folder.join("report.yaml"))?.evaluate(expected))
    };
    for _ in 1..RUNS_MAX {
        let verdict = run_once()?;
        // Then the machine was too busy, and the result says nothing about Tombolo.
        if !verdict.failed_only_with(POD_TIMEOUT_MESSAGE) {
            return Ok(verdict);
        }
        print!("{verdict}");
        println!("the suite's own pods started too late; repeating the run");
    }
    run_once()
}
