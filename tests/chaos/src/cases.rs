//! The commands for the generated tests.
//! Each case has its own sandbox.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use tombolo_chaos::discovery::{self, generated, operations};
use tombolo_chaos::network::{self, capacity, crowd, differential, liveness};
use tombolo_chaos::{combined, goodput, report, verdicts};
use tombolo_lab::pair::Way;
use tombolo_lab::{Lab, sandbox};
use tombolo_test_support::repository;

/// Time limit of one case. Its parts have shorter limits, with better messages.
const CASE_LIMIT: Duration = Duration::from_secs(400);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Seeds, or names of cases
    #[arg(required = true)]
    cases: Vec<String>,
    /// Folder for the logs of cases that failed; default: target/ and the name of the command
    #[arg(long)]
    out: Option<PathBuf>,
    /// This process is in the namespaces of its only case
    #[arg(long, hide = true)]
    in_sandbox: bool,
}

/// What the cases test.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Subject {
    Network { is_calm: bool },
    Discovery,
    Verdicts { traffic_percent: u8 },
    Goodput,
}

impl Subject {
    fn command(self) -> &'static str {
        match self {
            Self::Network { .. } => "network",
            Self::Discovery => "discovery",
            Self::Verdicts { .. } => "verdicts",
            Self::Goodput => "goodput",
        }
    }

    /// Its option, as the command in the sandbox gets it.
    fn option(self) -> Option<String> {
        match self {
            Self::Network { is_calm } => is_calm.then(|| "--calm".to_owned()),
            Self::Verdicts { traffic_percent } => Some(format!("--traffic-percent={traffic_percent}")),
            Self::Discovery | Self::Goodput => None,
        }
    }
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(subject: Subject, args: Args) -> Result<ExitCode> {
    let out = repository().join(
        args.out
            .unwrap_or_else(|| Path::new("target").join(subject.command())),
    );
    let mut failed = 0;

    for case in &args.cases {
        let passed = match args.in_sandbox {
            true => run_case(subject, case, &out).await?,
            false => {
                let out = out.to_string_lossy();
                let option = subject.option();
                let mut words = vec![subject.command(), "--in-sandbox", "--out", &out, case];
                words.extend(option.as_deref());
                let failure = sandbox::run(&words, CASE_LIMIT).await?;
                failure.inspect(|why| println!("{why}")).is_none()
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

async fn run_case(subject: Subject, case: &str, out: &Path) -> Result<bool> {
    sandbox::prepare()?;
    let folder = tempfile::Builder::new().prefix("tombolo-case-").tempdir()?;
    let lab = &mut Lab::new(folder.path(), case.parse().unwrap_or_default())?;
    let began = Instant::now();

    let result = match subject {
        Subject::Network { is_calm } => network_case(case, is_calm, lab).await,
        Subject::Discovery => discovery_case(case, lab).await,
        Subject::Goodput => goodput_case(case, lab).await,
        Subject::Verdicts { traffic_percent } => verdicts_case(case, traffic_percent, lab).await,
    };

    let command = subject.command();
    match &result {
        Ok(()) => println!("{command} {case}: passed in {} s", began.elapsed().as_secs()),
        Err(error) => {
            let logs = out.join(case);
            println!("{command} {case}: FAILED: {error:#}\n  logs: {}", logs.display());
            std::fs::create_dir_all(&logs)?;
            report::keep_logs(&lab.layout.logs(), &logs)?;
        }
    }
    Ok(result.is_ok())
}

async fn network_case(case: &str, is_calm: bool, lab: &mut Lab) -> Result<()> {
    match case {
        "crowd" => {
            for transport in ["quic", "h2"] {
                println!("{}", crowd::run(lab, transport).await?);
                lab.stop().await?;
            }
        }
        "full-sidecar" => println!("{}", capacity::run(lab, Way::CallerSidecar).await?),
        "full-edge" => println!("{}", capacity::run(lab, Way::Edge).await?),
        "vanishing" => println!("{}", liveness::vanishing_cluster(lab).await?),
        "sick-replica" => println!("{}", liveness::sick_replica(lab).await?),
        "lossy" => println!("{}", liveness::lossy_link(lab).await?),
        _ => {
            let plan = network::plan::Plan::of(seed(case)?);
            let plan = if is_calm { plan.calm() } else { plan };

            let result = differential::run(lab, &plan).await;
            for line in result.map_err(|error| anyhow!("{error:#}\n  {plan:?}"))? {
                println!("  {line}");
            }
        }
    }
    Ok(())
}

async fn discovery_case(case: &str, lab: &mut Lab) -> Result<()> {
    let measured = match case {
        "restart" => operations::rolling_restart(lab).await?,
        "new-broker" => operations::new_broker(lab).await?,
        "upgrade" => operations::upgrade(lab).await?,
        _ => {
            let plan = discovery::plan::Plan::of(seed(case)?);
            let result = generated::run(lab, &plan).await;
            return result.map_err(|error| anyhow!("{error:#}\n  {plan:?}"));
        }
    };
    println!("{case}: {measured}");
    Ok(())
}

async fn verdicts_case(case: &str, traffic_percent: u8, lab: &mut Lab) -> Result<()> {
    let summary = match case {
        "healthy" => verdicts::generated::healthy_drains(lab, traffic_percent).await?,
        _ => {
            let plan = verdicts::plan::Plan::of(seed(case)?);
            let result = verdicts::generated::run(lab, &plan, traffic_percent).await;
            result.map_err(|error| anyhow!("{error:#}\n  {plan:?}"))?
        }
    };
    println!("{case}: {summary}");
    Ok(())
}

async fn goodput_case(case: &str, lab: &mut Lab) -> Result<()> {
    if case == "combined" {
        println!("{case}: {}", combined::run(lab).await?);
        return Ok(());
    }
    if let Some(count) = case.strip_prefix("simulated-") {
        return goodput::simulated::run_seeds(seed(count)?);
    }

    let plan = goodput::plan::Plan::of(seed(case)?);
    let result = goodput::real::run(lab, &plan).await;
    println!(
        "{case}: {}\n  {plan:?}",
        result.map_err(|error| anyhow!("{error:#}\n  {plan:?}"))?
    );
    Ok(())
}

fn seed(case: &str) -> Result<u64> {
    case.parse()
        .with_context(|| format!("`{case}` is no seed and no case; see --help"))
}
