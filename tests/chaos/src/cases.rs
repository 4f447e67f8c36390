//! The commands for the generated tests.
//! Each case has its own sandbox.

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use tombolo_chaos::discovery::{self, generated, operations};
use tombolo_chaos::network::{self, capacity, crowd, differential, liveness, requests};
use tombolo_chaos::{combined, goodput, report, verdicts};
use tombolo_goodput::scenario::Scenario;
use tombolo_lab::pair::Way;
use tombolo_lab::{Lab, sandbox};
use tombolo_test_support::repository;

/// Time limit of one case. Its parts have shorter limits, with better messages.
const CASE_LIMIT: Duration = Duration::from_secs(400);

/// What the cases test.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Subject {
    /// Compare the way between two clusters with plain TCP; further cases are `crowd`, `full-sidecar`, `full-edge`, `vanishing`, `vanishing-kept`, `short-gap`, `lost-requests`, `slow-connects`, `busy-channel`, `sick-replica` and `lossy`
    Network {
        /// Leave out disturbances, loss and time limits, for a busy machine
        #[arg(long)]
        calm: bool,
        #[command(flatten)]
        args: Args,
    },
    /// Run brokers and agents on slow links, with failures; further cases are `restart`, `new-broker` and `upgrade`
    Discovery(Args),
    /// Compare the reports of drains and drills with what clients count; the case `healthy` runs 50 drains with background errors
    Verdicts(Args),
    /// Compare the goodput of real processes with that of the simulation; the case `combined` has several faults at once
    Goodput(Args),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Seeds, or names of cases
    #[arg(required = true)]
    cases: Vec<String>,
    /// Folder for the logs of cases that failed; default: target/ and the name of the command
    #[arg(long)]
    out: Option<PathBuf>,
    /// This process is in the namespaces of this case, and runs only that
    #[arg(long, hide = true)]
    in_sandbox: Option<String>,
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(subject: &Subject) -> Result<ExitCode> {
    let (command, args) = match subject {
        Subject::Network { args, .. } => ("network", args),
        Subject::Discovery(args) => ("discovery", args),
        Subject::Verdicts(args) => ("verdicts", args),
        Subject::Goodput(args) => ("goodput", args),
    };

    let has_passed = match &args.in_sandbox {
        Some(case) => {
            let out = args.out.clone().unwrap_or(Path::new("target").join(command));
            run_in_lab(subject, command, case, &repository().join(out)).await?
        }
        None => run_in_sandboxes(&args.cases).await?,
    };
    Ok(ExitCode::from(u8::from(!has_passed)))
}

/// Repeats this command line in a new sandbox for each case.
async fn run_in_sandboxes(cases: &[String]) -> Result<bool> {
    let own = Vec::from_iter(std::env::args().skip(1));
    let mut failed = 0;

    for case in cases {
        let words = Vec::from_iter(own.iter().map(String::as_str).chain(["--in-sandbox", case]));
        if let Some(why) = sandbox::run(&words, CASE_LIMIT).await? {
            println!("case {case} {why}");
            failed += 1;
        }
    }

    println!("{} passed, {failed} failed", cases.len() - failed);
    Ok(failed == 0)
}

async fn run_in_lab(subject: &Subject, command: &str, case: &str, out: &Path) -> Result<bool> {
    sandbox::prepare()?;
    let folder = tempfile::Builder::new().prefix("tombolo-case-").tempdir()?;
    let mut lab = Lab::new(folder.path(), case.parse().unwrap_or_default())?;
    let began = Instant::now();

    let result = run_case(subject, case, &mut lab).await;
    match &result {
        Ok(summary) => println!(
            "{command} {case}: passed in {} s: {summary}",
            began.elapsed().as_secs()
        ),
        Err(error) => {
            let logs = out.join(case);
            println!("{command} {case}: FAILED: {error:#}\n  logs: {}", logs.display());
            std::fs::create_dir_all(&logs)?;
            report::keep_logs(&lab.layout.logs(), &logs)?;
        }
    }
    Ok(result.is_ok())
}

/// Returns a summary.
async fn run_case(subject: &Subject, case: &str, lab: &mut Lab) -> Result<String> {
    match (subject, case) {
        (Subject::Network { .. }, "crowd") => crowd::run(lab).await,
        (Subject::Network { .. }, "full-sidecar") => capacity::run(lab, Way::CallerSidecar).await,
        (Subject::Network { .. }, "full-edge") => capacity::run(lab, Way::Edge).await,
        (Subject::Network { .. }, "vanishing") => liveness::vanishing_cluster(lab).await,
        (Subject::Network { .. }, "vanishing-kept") => liveness::vanishing_under_kept_connections(lab).await,
        (Subject::Network { .. }, "short-gap") => requests::short_gap(lab).await,
        (Subject::Network { .. }, "lost-requests") => requests::lost_cluster(lab).await,
        (Subject::Network { .. }, "slow-connects") => requests::slow_connects(lab).await,
        (Subject::Network { .. }, "busy-channel") => liveness::busy_channel(lab).await,
        (Subject::Network { .. }, "sick-replica") => liveness::sick_replica(lab).await,
        (Subject::Network { .. }, "lossy") => liveness::lossy_link(lab).await,
        (Subject::Network { calm, .. }, _) => {
            let plan = network::plan::Plan::of(seed(case)?);
            let plan = if *calm { plan.calm() } else { plan };
            with_plan(differential::run(lab, &plan).await, &plan)
        }

        (Subject::Discovery(_), "restart") => operations::rolling_restart(lab).await,
        (Subject::Discovery(_), "new-broker") => operations::new_broker(lab).await,
        (Subject::Discovery(_), "upgrade") => operations::upgrade(lab).await,
        (Subject::Discovery(_), _) => {
            let plan = discovery::plan::Plan::of(seed(case)?);
            with_plan(generated::run(lab, &plan).await, &plan)
        }

        (Subject::Verdicts(_), "healthy") => verdicts::generated::healthy_drains(lab).await,
        (Subject::Verdicts(_), _) => {
            let plan = verdicts::plan::Plan::of(seed(case)?);
            with_plan(verdicts::generated::run(lab, &plan).await, &plan)
        }

        (Subject::Goodput(_), "combined") => combined::run(lab).await,
        (Subject::Goodput(_), _) => {
            let scenario = Scenario::for_processes(seed(case)?);
            with_plan(goodput::run(lab, &scenario).await, &scenario)
        }
    }
}

/// Adds the plan of a seed to its result.
fn with_plan(result: Result<String>, plan: &impl Debug) -> Result<String> {
    let summary = result.map_err(|error| anyhow!("{error:#}\n  {plan:?}"))?;
    Ok(format!("{summary}\n  {plan:?}"))
}

fn seed(case: &str) -> Result<u64> {
    case.parse()
        .with_context(|| format!("`{case}` is no seed and no case; see --help"))
}
