//! `tombolo drill`: rehearses a failure under measured traffic.

mod audit_report;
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
mod scheduled;
mod standby;

use std::fs::File;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tombolo_clusterset::model::share::Share;
use tombolo_clusterset::operations::drill::history::{Outcome, RecordedResult};
use tombolo_clusterset::operations::drill::{Callers, DrillVerdict, HttpFault, Processes};
use tombolo_clusterset::{ClusterId, Drill, DrillKind, ServiceKey};
use tombolo_daemon::address::HostPort;
use tombolo_wire::v1;
use tombolo_wire::v1::operator_client::OperatorClient;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::status::{self, DrillItem};
use crate::args::{self, Drill as Command, DrillRun, Target};
use crate::interrupt::interrupted;
use crate::layout::Layout;
use crate::local::control::{self, Answer, Request};
use crate::operator::drill_history::{self, Records};
use crate::operator::view::{From, Source, View};
use crate::operator::{BrokerConnector, applications, status_error};
use crate::output::{confirm, eprint_line, print, print_line, warn};
use description::effect_on_traffic;
use html_report::write_report;
use names::Names;
use observe::Observations;
use result::DrillResult;

/// How long killed processes may take to answer again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Exit code of a drill that proves nothing.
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

async fn stop(target: &Target, connector: &BrokerConnector, drill: &Drill) -> Result<()> {
    if drill.real {
        // Restart the processes first: the only broker may have been killed.
        let released = control::ask(&Layout::new(&target.data_dir).root, &Request::Release).await;
        released.context("cannot restart the killed processes now; `tombolo up` restarts them when the failure time is over")?;
    }
    // All brokers are asked at once, so that a hanging one does not prolong the failure.
    let stop_at = async |broker: &HostPort| {
        let mut client = connector.for_broker(broker.clone()).connect().await?;
        let request = v1::StopDrillRequest { drill: drill.id.0 };
        let stopped = client.stop_drill(request).await;
        stopped.map(drop).map_err(|status| status_error(&status))
    };
    let stopped = async || {
        let mut answers = FuturesUnordered::from_iter(connector.brokers.iter().map(stop_at));
        let mut last = Err(anyhow::anyhow!("no broker is known"));
        while last.is_err()
            && let Some(answer) = answers.next().await
        {
            last = answer;
        }
        last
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
    let session = Session {
        target,
        args,
        connector: &connector,
        view: &view,
    };
    for cluster in args.target.iter().chain(&args.from) {
        view.member(cluster)?;
    }

    if args.scheduled {
        session.run_scheduled(kind).await
    } else {
        session.run_by_hand(kind).await
    }
}

/// One run of the command, which has reached the brokers.
struct Session<'a> {
    target: &'a Target,
    args: &'a DrillRun,
    connector: &'a BrokerConnector,
    view: &'a View,
}

impl Session<'_> {
    async fn run_by_hand(&self, kind: DrillKind) -> Result<ExitCode> {
        let Self {
            target, args, view, ..
        } = *self;
        let service = args.service.as_ref().context("a drill needs --service")?;
        let requested = plan::requested(args, kind, service, clusters(view, kind, service, args)?);

        if args.real {
            check_processes(target, kind, &requested.target).await?;
        }
        // A clusterset of `up` is for testing, so no confirmation is needed.
        if target.is_remote() && !args.yes {
            confirm(requested.target.as_str(), &effect_on_traffic(&requested))?;
        }

        let names = names(view, args, &requested).await;
        let started = start(&mut self.connector.connect().await?, &requested, args).await;
        self.follow(started.map_err(|status| status_error(&status))?, names)
            .await
    }

    async fn run_scheduled(&self, kind: DrillKind) -> Result<ExitCode> {
        let Self { args, view, .. } = *self;

        // An older broker would ignore the schedule. It has no history, so both calls go to one broker.
        let mut client = self.connector.connect().await?;
        let records = drill_history::read(&mut client, Records::Decisive).await?;
        let (requested, skip) = scheduled::choose(view, args, kind, &records)?;
        if let Some(why) = skip {
            return self.skip(&requested, why).await;
        }

        let names = names(view, args, &requested).await;
        match start(&mut client, &requested, args).await {
            Ok(reply) => self.follow(reply, names).await,
            Err(status) if status.code() == Code::FailedPrecondition => {
                self.skip(&requested, scheduled::without_advice(status.message()))
                    .await
            }
            Err(status) => Err(status_error(&status)),
        }
    }

    async fn skip(&self, drill: &Drill, why: String) -> Result<ExitCode> {
        let skipped = scheduled::Skipped::of(drill, why.clone());
        self.record(drill, &RecordedResult::new(Outcome::Skipped, why))
            .await?;

        print(
            self.target.output,
            "skipped-drill",
            &skipped,
            scheduled::Skipped::text,
        )?;
        Ok(ExitCode::from(INCONCLUSIVE))
    }

    /// Observes the drill that has started. Then prints its result, and records it.
    async fn follow(&self, started: v1::StartDrillReply, names: Names) -> Result<ExitCode> {
        let Self { target, args, .. } = *self;
        let drill = started
            .drill
            .context("the broker's reply contains no drill; see `tombolo drill show`")?;
        let drill = Drill::try_from(&drill)
            .context("the broker's reply is invalid; use a tombolo of the same version as the brokers")?;

        let mut observations = self.observe(&drill).await?;
        if drill.kind.properties().is_in_sidecars && !observations.report.error.is_empty() {
            bail!("{} refuses the drill: {}", drill.from, observations.report.error);
        }
        if let Some(real) = &mut observations.real_calls {
            real.latency_budget = args.latency_budget;
        }

        observations.names = Some(names);
        let result = DrillResult::of(&drill, &observations);
        let recorded = result.recorded(&observations);
        // A closed output must not lose the record, and lost brokers must not lose the output.
        let written = self.record(&drill, &recorded).await;

        print(target.output, "drill", &result, DrillResult::text)?;
        if let Some(report) = &args.report {
            write_report(report, &html_report::html(&result))?;
        }
        written?;

        Ok(match recorded.outcome {
            Outcome::Passed => ExitCode::SUCCESS,
            Outcome::Unproven if !args.scheduled => ExitCode::SUCCESS,
            Outcome::Failed => ExitCode::FAILURE,
            Outcome::Unproven | Outcome::Inconclusive | Outcome::Skipped => ExitCode::from(INCONCLUSIVE),
        })
    }

    /// After an error, the drill is stopped.
    async fn observe(&self, drill: &Drill) -> Result<Observations> {
        let Self {
            target,
            connector,
            view,
            ..
        } = *self;
        let mut stopped_as = None;
        let observed = tokio::select! {
            observations = observe::run(target, connector, view, drill) => observations,
            Err(error) = self.guard(drill, &mut stopped_as) => Err(error),
            () = interrupted() => Err(anyhow::anyhow!("interrupted")),
        };
        let error = match observed {
            Ok(observations) => {
                return Ok(Observations {
                    stopped_as,
                    ..observations
                });
            }
            Err(error) => error,
        };

        // The drill would end on its own, but the failure should not last longer than necessary.
        let (stopped, ()) = tokio::join!(
            stop(target, connector, drill),
            self.record_harm(drill, stopped_as.as_ref())
        );
        Err(match stopped {
            Ok(()) => error.context(format!("drill {} is stopped", drill.id.0)),
            Err(other) => error.context(format!(
                "drill {} could not be stopped, but ends on its own: {other:#}",
                drill.id.0
            )),
        })
    }

    /// Ends the failure when real calls get worse, if the options ask for that. `stopped_as` then gets the verdict.
    async fn guard(&self, drill: &Drill, stopped_as: &mut Option<DrillVerdict>) -> Result<()> {
        if !self.args.scheduled && !self.args.stop_on_harm {
            return Ok(());
        }
        let began = Instant::now();
        let Some(mut verdict) =
            guard::await_reason_to_stop(self.connector, self.view, drill, self.args).await
        else {
            return Ok(());
        };

        let elapsed = began.elapsed();
        if let DrillVerdict::Failed { why } | DrillVerdict::Inconclusive { why } = &mut verdict {
            eprint_line(&format!(
                "{:6.1}s  the drill ends now: {why}",
                elapsed.as_secs_f64()
            ));
            let seconds = elapsed.saturating_sub(drill.baseline).as_secs_f64();
            *why = format!("{why}; the failure was stopped after {seconds:.1} s");
        }

        let verdict = stopped_as.insert(verdict);
        let (stopped, ()) = tokio::join!(
            stop(self.target, self.connector, drill),
            self.record_harm(drill, Some(verdict))
        );
        stopped
    }

    /// Records a failure before its figures are known, so that no other run repeats it.
    async fn record_harm(&self, drill: &Drill, verdict: Option<&DrillVerdict>) {
        let Some(DrillVerdict::Failed { why }) = verdict else {
            return;
        };

        let result = RecordedResult::new(Outcome::Failed, why.clone());
        if let Err(error) = self.record(drill, &result).await {
            warn(&format!("{error:#}"));
        }
    }

    /// Only a schedule depends on its records, so a drill by hand gets a warning instead of the error.
    async fn record(&self, drill: &Drill, result: &RecordedResult) -> Result<()> {
        let written = drill_history::write(self.connector, drill, result).await;

        match written.context("the result is not recorded") {
            Err(error) if !self.args.scheduled => {
                warn(&format!("{error:#}"));
                Ok(())
            }
            written => written,
        }
    }
}

async fn names(view: &View, args: &DrillRun, drill: &Drill) -> Names {
    let cluster = names::calling_cluster(drill);
    let read = applications::of_member(view, &args.clusters, cluster, Some(&drill.service.namespace)).await;

    let is_unknown = view.of_cluster(cluster).is_err();
    let unknown = is_unknown.then(|| Err(anyhow::anyhow!("name {cluster} with --context")));
    Names::of(drill, read.or(unknown))
}

/// The cluster that fails, and the calling one.
fn clusters(
    view: &View,
    kind: DrillKind,
    service: &ServiceKey,
    args: &DrillRun,
) -> Result<(ClusterId, ClusterId)> {
    match (&args.target, &args.from) {
        (Some(target), Some(from)) => Ok((target.clone(), from.clone())),
        (Some(target), None) if kind.properties().losing_callers == Callers::All => {
            Ok((target.clone(), target.clone()))
        }
        (Some(target), None) => {
            let from = plan::default_from(view, target, service).with_context(|| {
                format!("{target} is the only member; a drill needs another one to send traffic from")
            })?;
            Ok((target.clone(), from))
        }
        // The sidecars of the calling cluster inject faults.
        (None, Some(from)) => Ok((from.clone(), from.clone())),
        (None, None) => bail!("a drill needs --target, or --from for http-fault"),
    }
}

async fn start(
    client: &mut OperatorClient<Channel>,
    requested: &Drill,
    args: &DrillRun,
) -> Result<v1::StartDrillReply, Status> {
    let request = v1::StartDrillRequest {
        drill: Some(requested.into()),
        force: args.force,
        is_scheduled: args.scheduled,
    };
    Ok(client.start_drill(request).await?.into_inner())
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
