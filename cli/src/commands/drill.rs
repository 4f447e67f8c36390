//! `tombolo drill`: rehearses a failure under measured traffic.

mod description;
mod dns_watch;
mod fault_result;
mod html_report;
mod names;
mod observe;
mod plan;
mod real_calls;
mod result;
mod standby;

use std::fs::File;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tombolo_clusterset::model::share::Share;
use tombolo_clusterset::operations::drill::{Callers, HttpFault, Processes};
use tombolo_clusterset::{ClusterId, Drill, DrillId, DrillKind};
use tombolo_wire::v1;

use super::status::{self, DrillItem};
use crate::args::{self, Drill as Command, DrillRun, Target};
use crate::interrupt::interrupted;
use crate::layout::Layout;
use crate::local::control::{self, Answer, Request};
use crate::operator::view::{From, Source, View};
use crate::operator::{BrokerConnector, applications, status_error};
use crate::output::{confirm, eprint_line, print, print_line};
use description::effect_on_traffic;
use names::Names;
use result::DrillResult;

/// How long killed processes may take to answer again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Exit code of an inconclusive drill.
const INCONCLUSIVE: u8 = 2;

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

pub(crate) async fn run(target: &Target, command: Command) -> Result<ExitCode> {
    match command {
        Command::Run(args) => return run_drill(target, &args).await,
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

async fn stop(target: &Target, connector: &BrokerConnector, drill: &Drill) -> Result<()> {
    if drill.real {
        // Restart the processes first: the only broker may have been killed.
        let released = control::ask(&Layout::new(&target.data_dir).root, &Request::Release).await;
        released.context("cannot restart the killed processes now; `tombolo up` restarts them when the failure time is over")?;
    }
    let stopped = async || {
        let mut client = connector.connect().await?;
        let request = v1::StopDrillRequest { drill: drill.id.0 };
        let stopped = client.stop_drill(request).await;
        stopped.map(drop).map_err(|status| status_error(&status))
    };
    let until = Instant::now() + RESTART_TIMEOUT;
    loop {
        match stopped().await {
            Err(_) if drill.real && Instant::now() < until => sleep(RETRY_PAUSE).await,
            stopped => return stopped,
        }
    }
}

/// Runs the drill and prints its result.
async fn run_drill(target: &Target, args: &DrillRun) -> Result<ExitCode> {
    let kind = kind(args)?;
    check_args(kind, args)?;
    let (view, groups) = tokio::join!(
        View::gather_to_act(target, &args.clusters),
        status::groups(target)
    );
    let connector = status::all_brokers(target, &groups)?;
    let view = view?;
    require_broker(&view)?;
    let (drilled, from) = clusters(&view, kind, args)?;
    if args.real {
        check_processes(target, kind, &drilled).await?;
    }
    let default_path = kind.properties().is_in_sidecars.then(|| "/".to_owned());
    let requested = Drill {
        id: DrillId(0),
        kind,
        target: drilled,
        from,
        service: args.service.clone(),
        port: args.port,
        http_get: args.http_get.clone().or(default_path),
        rate_per_second: args.rate,
        baseline: args.baseline,
        duration: args.duration,
        recovery: args.recovery,
        real: args.real,
    };
    // A clusterset of `up` is for testing, so no confirmation is needed.
    if target.is_remote() && !args.yes {
        confirm(requested.target.as_str(), &effect_on_traffic(&requested))?;
    }
    let names = names(&view, args, &requested).await;
    let drill = start(&connector, &requested, args.force).await?;
    let observations = tokio::select! {
        observations = observe::run(target, &connector, &view, &drill) => observations,
        () = interrupted() => Err(anyhow::anyhow!("interrupted")),
    };
    let mut observations = match observations {
        Ok(observations) => observations,
        Err(error) => {
            // The drill would end on its own, but the failure should not last longer than necessary.
            return Err(match stop(target, &connector, &drill).await {
                Ok(()) => error.context(format!("drill {} is stopped", drill.id.0)),
                Err(other) => error.context(format!(
                    "drill {} could not be stopped, but ends on its own: {other:#}",
                    drill.id.0
                )),
            });
        }
    };
    if drill.kind.properties().is_in_sidecars && !observations.report.error.is_empty() {
        bail!("{} refuses the drill: {}", drill.from, observations.report.error);
    }
    if let Some(real) = &mut observations.real_calls {
        real.latency_budget = args.latency_budget;
    }

    observations.names = Some(names);
    let result = DrillResult::of(&drill, &observations);
    print(target.output, "drill", &result, DrillResult::text)?;
    if let Some(report) = &args.report {
        std::fs::write(report, html_report::html(&result))
            .with_context(|| format!("cannot write {}", report.display()))?;
        eprint_line(&format!("report: {}", report.display()));
    }
    Ok(match result.verdict {
        "passed" => ExitCode::SUCCESS,
        "failed" => ExitCode::FAILURE,
        _ => ExitCode::from(INCONCLUSIVE),
    })
}

async fn names(view: &View, args: &DrillRun, drill: &Drill) -> Names {
    let cluster = names::calling_cluster(drill);
    let read = applications::of_member(view, &args.clusters, cluster, Some(&drill.service.namespace)).await;

    let is_unknown = view.of_cluster(cluster).is_err();
    let unknown = is_unknown.then(|| Err(anyhow::anyhow!("name {cluster} with --context")));
    Names::of(drill, read.or(unknown))
}

/// The cluster that fails, and the calling one.
fn clusters(view: &View, kind: DrillKind, args: &DrillRun) -> Result<(ClusterId, ClusterId)> {
    for cluster in args.target.iter().chain(&args.from) {
        view.member(cluster)?;
    }

    match (&args.target, &args.from) {
        (Some(target), Some(from)) => Ok((target.clone(), from.clone())),
        (Some(target), None) if kind.properties().losing_callers == Callers::All => {
            Ok((target.clone(), target.clone()))
        }
        (Some(target), None) => {
            let from = plan::default_from(view, target, &args.service).with_context(|| {
                format!("{target} is the only member; a drill needs another one to send traffic from")
            })?;
            Ok((target.clone(), from))
        }
        // The sidecars of the calling cluster inject faults.
        (None, Some(from)) => Ok((from.clone(), from.clone())),
        (None, None) => bail!("a drill needs --target, or --from for http-fault"),
    }
}

async fn start(connector: &BrokerConnector, requested: &Drill, force: bool) -> Result<Drill> {
    let mut client = connector.connect().await?;
    let request = v1::StartDrillRequest {
        drill: Some(requested.into()),
        force,
    };
    let reply = client
        .start_drill(request)
        .await
        .map_err(|status| status_error(&status))?
        .into_inner();
    let drill = reply
        .drill
        .context("the broker's reply contains no drill; see `tombolo drill show`")?;
    Drill::try_from(&drill)
        .context("the broker's reply is invalid; use a tombolo of the same version as the brokers")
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

/// Checks that `up` runs the processes to kill.
async fn check_processes(target: &Target, kind: DrillKind, drilled: &ClusterId) -> Result<()> {
    let layout = Layout::new(&target.data_dir);
    let Answer::Status { processes, .. } = control::ask(&layout.root, &Request::Status).await? else {
        bail!("`tombolo up` does not report its processes; it may be stopping");
    };
    let met = match kind.properties().kills {
        Some(Processes::BrokerLeader) => processes.iter().any(|process| process.role == "broker"),
        _ => processes
            .iter()
            .any(|process| process.cluster == drilled.as_str()),
    };
    ensure!(
        met,
        "--real can only kill processes of `tombolo up`, and no process of {drilled} runs here"
    );
    Ok(())
}
