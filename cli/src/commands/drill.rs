//! `tombolo drill`: rehearses a failure under measured traffic.

mod audit_report;
mod control;
mod description;
mod dns_watch;
mod fault_result;
mod guard;
mod history;
mod html_report;
mod names;
mod observe;
mod plan;
mod proof;
mod real_calls;
mod result;
mod runner;
mod scheduled;
mod standby;

use std::fs::File;
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use serde::Serialize;
use tombolo_clusterset::DrillKind;
use tombolo_clusterset::model::share::Share;
use tombolo_clusterset::operations::drill::HttpFault;

use super::status::{self, DrillItem};
use crate::args::{self, Drill as Command, DrillRun, GlobalOptions};
use crate::operator::BrokerConnector;
use crate::operator::view::{From, Source, View};
use crate::output::{print, print_line};
use control::stop;
use runner::Runner;

/// Default share of the requests that get a fault, in steps of 0.01 %: enough for a result within seconds.
const FAULT_SHARE: u32 = 1_000;

/// Default error budget, in steps of 0.01 %. Few services promise less than 99 %.
const ERROR_BUDGET: u32 = 100;

// Brokers reject larger reports, and the result of the drill would be lost.
const _: () =
    assert!(tombolo_proxy::drill::plan::REPORT_MAX_BYTES <= tombolo_broker::limits::DRILL_REPORT_MAX_BYTES);

/// The running drill. JSON kind `running-drill`.
#[derive(Debug, Serialize)]
struct Running {
    source: Source,
    /// Null if no drill is running.
    drill: Option<DrillItem>,
}

pub(crate) async fn run(target: &GlobalOptions, command: Command) -> Result<ExitCode> {
    match command {
        Command::Run(args) => return run_drill(target, &args).await,
        Command::History(args) => history::run(target, &args).await?,
        Command::Show => {
            let view = View::gather(target).await?;
            require_broker(&view)?;
            let running = Running {
                drill: view.records.drill.as_ref().map(DrillItem::of),
                source: view.source,
            };
            print(target.output, "running-drill", &running, show)?;
        }
        Command::Stop => {
            let view = View::gather(target).await?;
            require_broker(&view)?;
            match view.records.drill {
                Some(drill) => {
                    stop(target, &BrokerConnector::from_target(target)?, &drill).await?;
                    print_line(&format!(
                        "drill {} is stopped, and its failure is reverted",
                        drill.id.0
                    ))?;
                }
                None => print_line("no drill is running")?,
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn require_broker(view: &View) -> Result<()> {
    ensure!(
        view.source.from == From::Broker,
        "cannot read the state of drills, because no broker answers; see `tombolo status`"
    );
    Ok(())
}

fn show(running: &Running) -> String {
    let Some(drill) = &running.drill else {
        return "no drill is running".to_owned();
    };
    let seconds = |ms: u64| ms as f64 / 1000.0;
    format!(
        "drill {}: {}{} of {}, traffic to {} from {}; {} s baseline, {} s failure, {} s recovery; stop it with `tombolo drill stop`",
        drill.id,
        if drill.real { "real " } else { "" },
        drill.kind,
        drill.target,
        drill.service,
        drill.from,
        seconds(drill.baseline_ms),
        seconds(drill.duration_ms),
        seconds(drill.recovery_ms)
    )
}

/// Runs the drill and prints its result.
async fn run_drill(target: &GlobalOptions, args: &DrillRun) -> Result<ExitCode> {
    let kind = kind(args)?;
    check_args(kind, args)?;
    let (view, groups) = tokio::join!(
        View::gather_to_act(target, &args.clusters),
        status::groups(target)
    );
    let connector = status::all_brokers(target, &groups)?;
    let view = view?;
    require_broker(&view)?;
    let runner = Runner {
        target,
        args,
        connector: &connector,
        view: &view,
    };
    for cluster in args.target.iter().chain(&args.from) {
        view.member(cluster)?;
    }

    if args.scheduled {
        runner.run_scheduled(kind).await
    } else {
        runner.run_by_hand(kind).await
    }
}

fn kind(args: &DrillRun) -> Result<DrillKind> {
    let fault = &args.http_fault;
    if let Some(kind) = args::DrillKind::without_fault(args.kind) {
        ensure!(
            *fault == args::HttpFaultOptions::default(),
            "--status, --delay, --share and --error-budget are only for --kind http-fault"
        );
        return Ok(kind);
    }

    let share = |share: Option<Share>, default| share.or_else(|| Share::of_steps(default));
    Ok(DrillKind::HttpFault(HttpFault {
        status: fault.status,
        delay: fault.delay.unwrap_or_default(),
        share: share(fault.share, FAULT_SHARE).context("--share is more than 100%")?,
        error_budget: share(fault.error_budget, ERROR_BUDGET).context("--error-budget is more than 100%")?,
    }))
}

/// Checks the arguments that need no data from the clusterset.
fn check_args(kind: DrillKind, args: &DrillRun) -> Result<()> {
    let properties = kind.properties();
    let name = properties.name;

    ensure!(
        args.latency_budget.is_none() || !properties.is_in_sidecars,
        "--latency-budget is not for --kind {name}"
    );
    ensure!(
        !args.stop_on_harm || !properties.is_in_sidecars,
        "--stop-on-harm is not for --kind {name}; its --error-budget ends the faults"
    );
    if args.scheduled {
        scheduled::check_args(kind, args)?;
    }
    if args.real && properties.kills.is_none() {
        let effect = properties
            .cuts
            .map_or("", |_| ", and the gateways drop the traffic");
        bail!("{name} does not kill a process; run it without --real{effect}");
    }
    if let DrillKind::HttpFault(fault) = kind {
        ensure!(
            args.target.is_none(),
            "http-fault has no --target: the sidecars of --from inject the faults, whichever cluster serves"
        );
        ensure!(
            fault.status.is_some() || !fault.delay.is_zero(),
            "http-fault needs --status, --delay or both"
        );
    }
    if !args.real && !kind.can_be_simulated() {
        bail!("{name} always kills a process; pass --real, on the machine where `tombolo up` runs");
    }
    if let Some(report) = &args.report {
        // Check this before the drill affects traffic. An existing file keeps its contents until the new
        // report is written.
        let writable = File::options().create(true).append(true).open(report);
        writable.with_context(|| format!("cannot write --report {}", report.display()))?;
    }
    Ok(())
}
