//! Takes one drill from its start to its record.

use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use tokio::time::Instant;
use tombolo_clusterset::operations::drill::history::{Outcome, RecordedResult};
use tombolo_clusterset::operations::drill::{Callers, DrillVerdict, Processes};
use tombolo_clusterset::{ClusterId, Drill, DrillKind, ServiceKey};
use tombolo_wire::v1;
use tonic::Code;

use super::control::{start, stop};
use super::description::effect_on_traffic;
use super::html_report::{self, write_report};
use super::names::{self, Names};
use super::observe::{self, Observations};
use super::result::DrillResult;
use super::{guard, plan, scheduled};
use crate::args::{DrillRun, GlobalOptions};
use crate::interrupt::interrupted;
use crate::layout::Layout;
use crate::local::control::{self, Answer, Request};
use crate::operator::drill_history::{self, Records};
use crate::operator::view::View;
use crate::operator::{BrokerConnector, applications, status_error};
use crate::output::{confirm, eprint_line, print, warn};

/// Exit code of a drill that proves nothing.
const INCONCLUSIVE: u8 = 2;

/// One run of the command, which has reached the brokers.
pub(super) struct Runner<'a> {
    pub(super) target: &'a GlobalOptions,
    pub(super) args: &'a DrillRun,
    pub(super) connector: &'a BrokerConnector,
    pub(super) view: &'a View,
}

impl Runner<'_> {
    pub(super) async fn run_by_hand(&self, kind: DrillKind) -> Result<ExitCode> {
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

    pub(super) async fn run_scheduled(&self, kind: DrillKind) -> Result<ExitCode> {
        let Self { args, view, .. } = *self;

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
        let skipped = scheduled::SkippedDrill::of(drill, why.clone());
        self.record(drill, &RecordedResult::new(Outcome::Skipped, why))
            .await?;

        print(
            self.target.output,
            "skipped-drill",
            &skipped,
            scheduled::SkippedDrill::text,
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

/// Checks that `up` runs the processes to kill.
async fn check_processes(target: &GlobalOptions, kind: DrillKind, drilled: &ClusterId) -> Result<()> {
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
