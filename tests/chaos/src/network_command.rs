//! The commands for the tests of [`tombolo_chaos::network`].

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use tombolo_chaos::binaries::Binaries;
use tombolo_chaos::network::lab::Lab;
use tombolo_chaos::network::plan::Plan;
use tombolo_chaos::network::{crowd, differential};
use tombolo_chaos::{report, sandbox};
use tombolo_test_support::repository;

/// Time limit of one case. Its parts have shorter limits, with better messages.
const CASE_LIMIT: Duration = Duration::from_secs(400);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Seeds of the differential test, or `crowd` for many idle connections and stopped readers
    #[arg(required = true)]
    cases: Vec<String>,
    /// Leave out what earlier releases do not survive
    #[arg(long)]
    calm: bool,
    /// Folder for the logs of cases that failed
    #[arg(long, default_value = "target/network")]
    out: PathBuf,
    /// This process is in the namespaces of its only case
    #[arg(long, hide = true)]
    in_sandbox: bool,
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(args: Args) -> Result<ExitCode> {
    let out = repository().join(&args.out);
    let mut failed = 0;

    for case in &args.cases {
        let passed = match args.in_sandbox {
            true => run_case(case, args.calm, &out).await?,
            false => {
                let out = out.to_string_lossy();
                let mut words = vec!["network", "--in-sandbox", "--out", &out, case];
                words.extend(args.calm.then_some("--calm"));
                sandbox::run(&words, CASE_LIMIT)
                    .await?
                    .inspect(|why| println!("{why}"))
                    .is_none()
            }
        };
        failed += usize::from(!passed);
    }

    if !args.in_sandbox {
        println!("{} passed, {failed} failed", args.cases.len() - failed);
    }
    Ok(if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

async fn run_case(case: &str, is_calm: bool, out: &Path) -> Result<bool> {
    sandbox::prepare()?;
    let folder = tempfile::Builder::new().prefix("tombolo-network-").tempdir()?;
    let seed = (case != "crowd").then(|| case.parse()).transpose()?;
    let lab = Lab::new(
        folder.path(),
        &Binaries::from_environment()?,
        seed.unwrap_or_default(),
    )?;
    let began = Instant::now();

    let result = match seed.map(Plan::of) {
        Some(plan) => {
            let plan = if is_calm { plan.calm() } else { plan };
            (differential::run(&lab, &plan).await).map_err(|error| anyhow::anyhow!("{error:#}\n  {plan:?}"))
        }
        None => crowds(&lab).await,
    };

    match &result {
        Ok(()) => println!("network {case}: passed in {} s", began.elapsed().as_secs()),
        Err(error) => {
            let logs = out.join(case);
            println!("network {case}: FAILED: {error:#}\n  logs: {}", logs.display());
            std::fs::create_dir_all(&logs)?;
            report::keep_logs(&folder.path().join("logs"), &logs)?;
        }
    }
    Ok(result.is_ok())
}

async fn crowds(lab: &Lab) -> Result<()> {
    for transport in ["quic", "h2"] {
        println!("{}", crowd::run(lab, transport).await?);
        lab.stop().await?;
    }
    Ok(())
}
