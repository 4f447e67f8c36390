//! `tombolo drain` and `tombolo undrain`. The brokers run the steps; these commands only start and watch them.

mod ending;
mod own_names;
mod preview;
mod report;
mod routes;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use tokio::time::{sleep, timeout};
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::steering::{ALL_PERCENT, CLOSE_AFTER_MAX};
use tombolo_clusterset::operations::drain::{Drain, End, Rules, Schedule};
use tombolo_daemon::seam::Seams;
use tombolo_wire::v1;

use self::own_names::OwnNames;
use self::preview::Preview;
use self::report::{DrainResult, Progress};
use super::status;
use crate::args::{self, Format, GlobalOptions};
use crate::commands::refusals::Refusals;
use crate::operator::callers::Callers;
use crate::operator::view::{From, View};
use crate::operator::{BrokerConnector, applications, status_error, stragglers};
use crate::output::{eprint_line, print, print_line, warn};

/// How often the progress is read.
const POLL_EVERY: Duration = Duration::from_millis(300);

/// A broker that needs longer to answer has probably lost its leader. Another one is asked then.
const POLL_TIMEOUT: Duration = Duration::from_secs(4);

/// The command gives up after this time without an answer. The drain does not.
const SILENCE_MAX: Duration = Duration::from_secs(5 * 60);

pub(crate) async fn drain(target: &GlobalOptions, args: args::Drain) -> Result<ExitCode> {
    let mut watched = DrainTarget::open(target, args.cluster, Some(&args.clusters)).await?;
    if !args.steps.is_sorted_by(|a, b| a > b) || args.steps == [ALL_PERCENT] {
        bail!("the steps of a drain must fall, such as 90,50,0");
    }
    if let Some(after) = args.close_after {
        ensure!(
            args.steps.last() == Some(&0),
            "--close-after needs steps that end with 0"
        );
        ensure!(after <= CLOSE_AFTER_MAX, "--close-after is at most 24h");

        if let Some(failure) = Callers::ask(&watched.connector, None).await.failure {
            bail!("--close-after cannot count the connections: {failure}");
        }
        watched.close_after = Some(after);
    }
    // A repeated command continues where the cluster is.
    let steps = args.steps.into_iter();
    let schedule = Schedule {
        steps: steps.filter(|step| *step < watched.accepted_percent).collect(),
        step_duration: args.step_duration,
        error_budget: args.error_budget,
        latency_budget: args.latency_budget,
        rules: Rules::LostPublicCalls,
    };
    if args.dry_run {
        let preview = Preview::of(&watched, &schedule, args.force);
        print(target.output, "drain-preview", &preview, Preview::text)?;
        return Ok(exit_code(preview.is_possible));
    }
    match watched.running().map(Drain::lowers_share) {
        Some(true) => warn("a drain of this cluster is running already; watching it"),
        _ if schedule.steps.is_empty() && watched.running().is_none() => return watched.finish(None).await,
        _ => watched.start(&schedule, args.force).await?,
    }
    watched.watch().await
}

pub(crate) async fn undrain(target: &GlobalOptions, args: args::Undrain) -> Result<ExitCode> {
    let mut watched = DrainTarget::open(target, args.cluster.clone(), None).await?;
    match (watched.running().map(Drain::lowers_share), &watched.last) {
        (Some(false), _) if !args.now => warn("an undrain of this cluster is running already; watching it"),
        (None, _) if watched.accepted_percent == ALL_PERCENT => return watched.finish(None).await,
        (None, Some(last)) if !args.now => {
            let schedule = backwards(last, watched.accepted_percent, args)?;
            watched.start(&schedule, false).await?;
        }
        // The way back from a running drain is that of a roll-back.
        _ => {
            let mut client = watched.connector.connect().await?;
            let cancelled = client.cancel_drain(watched.request()).await;
            cancelled.map_err(|status| status_error(&status))?;
            watched.accepted_percent = ALL_PERCENT;
            return watched.finish(None).await;
        }
    }
    watched.watch().await
}

/// The schedule of an undrain. By default each step moves as many calls as that step of the `last` drain.
fn backwards(last: &Drain, accepted_percent: u8, args: args::Undrain) -> Result<Schedule> {
    if !args.steps.is_sorted_by(|a, b| a < b) {
        bail!("the steps of an undrain must rise, such as 10,50,100");
    }
    let steps: BTreeSet<u8> = match args.steps.as_slice() {
        [] => {
            let mirrored = |step: &u8| {
                if last.lowers_share() {
                    (ALL_PERCENT - step)
                        .saturating_add(accepted_percent)
                        .min(ALL_PERCENT)
                } else {
                    *step
                }
            };
            last.schedule
                .steps
                .iter()
                .map(mirrored)
                .chain([ALL_PERCENT])
                .collect()
        }
        steps => steps.iter().copied().collect(),
    };
    let steps: Vec<u8> = steps
        .into_iter()
        .filter(|step| *step > accepted_percent)
        .collect();
    if steps.is_empty() {
        bail!("the cluster accepts {accepted_percent} % already; name a higher step");
    }
    Ok(Schedule {
        steps,
        step_duration: args.step_duration.unwrap_or(last.schedule.step_duration),
        error_budget: args.error_budget.unwrap_or(last.schedule.error_budget),
        latency_budget: args.latency_budget.or(last.schedule.latency_budget),
        rules: Rules::LostPublicCalls,
    })
}

fn exit_code(has_succeeded: bool) -> ExitCode {
    if has_succeeded {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// A cluster, as the brokers knew it when the command began.
struct DrainTarget {
    cluster: ClusterId,
    accepted_percent: u8,
    /// Its last drain or undrain.
    last: Option<Drain>,
    /// Members whose agent is older than 0.7.
    outdated: Vec<String>,
    view: View,
    /// None unless `--context` names the cluster.
    own_names: Option<OwnNames>,
    /// It knows all brokers, so that the command outlives each of them.
    connector: BrokerConnector,
    /// Those that were seen while this command watched the steps.
    refusals: Refusals,
    close_after: Option<Duration>,
    format: Format,
}

impl DrainTarget {
    async fn open(
        target: &GlobalOptions,
        cluster: ClusterId,
        clusters: Option<&args::Clusters>,
    ) -> Result<Self> {
        let view = async {
            match clusters {
                Some(clusters) => View::gather_to_act(target, clusters).await,
                None => View::gather(target).await,
            }
        };
        let (view, groups) = tokio::join!(view, status::groups(target));
        let view = view?;
        if view.source.from == From::Agent {
            bail!("no broker answers; see `tombolo status`");
        }
        let member = view.member(&cluster)?;
        let connector = status::all_brokers(target, &groups)?;
        let outdated = groups
            .into_iter()
            .flat_map(|group| group.members_without_priorities);
        let read = match clusters {
            Some(clusters) => applications::of_member(&view, clusters, &cluster, None).await,
            None => None,
        };
        let mut watched = Self {
            own_names: read.map(|read| OwnNames::of(&cluster, read)),
            accepted_percent: member.view.steering.accepted_percent,
            last: None,
            refusals: Refusals::default(),
            close_after: None,
            outdated: outdated.collect::<BTreeSet<_>>().into_iter().collect(),
            format: target.output,
            cluster,
            view,
            connector,
        };
        watched.last = watched.ask().await?.0;
        Ok(watched)
    }

    fn running(&self) -> Option<&Drain> {
        self.last.as_ref().filter(|drain| drain.end.is_none())
    }

    fn request(&self) -> v1::DrainRequest {
        v1::DrainRequest {
            cluster: self.cluster.to_string(),
        }
    }

    /// The last drain, and the time of the broker.
    async fn ask(&self) -> Result<(Option<Drain>, u64)> {
        let reply = self.connector.connect().await?.drain_status(self.request()).await;
        let reply = reply.map_err(|status| status_error(&status))?.into_inner();
        Ok((
            reply.drain.as_ref().map(Drain::try_from).transpose()?,
            reply.unix_ms,
        ))
    }

    async fn start(&self, schedule: &Schedule, force: bool) -> Result<()> {
        let request = v1::StartDrainRequest {
            cluster: self.cluster.to_string(),
            schedule: Some(schedule.into()),
            force,
        };
        let started = self.connector.connect().await?.start_drain(request).await;
        started.map(drop).map_err(|status| status_error(&status))
    }

    /// Prints the result. `ended` is the drain that this command has watched.
    async fn finish(&mut self, ended: Option<Drain>) -> Result<ExitCode> {
        let mut outcome = match &ended {
            Some(drain) => DrainResult::of(self, drain),
            None => DrainResult::without_steps(self),
        };
        let mut has_succeeded = ended
            .as_ref()
            .is_none_or(|drain| drain.end == Some(End::Completed));

        let lacks_evidence = ended.is_some() && !outcome.unjudged.is_empty();
        if let Some(drain) = ended {
            self.accepted_percent = drain.accepted_percent();
            self.last = Some(drain);
        }
        if has_succeeded && self.accepted_percent == 0 {
            let mut remainder = match self.close_after {
                Some(after) => self.close(after).await?,
                None => self.remainder().await,
            };
            let cut_off = stragglers::sidecars(&self.view.observed).await;
            remainder.unheard_sidecars = cut_off.into_iter().map(|sidecar| sidecar.name).collect();

            has_succeeded = self.close_after.is_none() || (remainder.is_empty() && !lacks_evidence);
            outcome.remainder = Some(remainder);
        }

        print(self.format, "drain", &outcome, DrainResult::text)?;
        Ok(exit_code(has_succeeded))
    }

    /// Prints a line of the progress. Standard output has only the result if that is JSON.
    fn tell(&self, line: &str) -> Result<()> {
        match self.format {
            Format::Table | Format::Yaml => print_line(line)?,
            Format::Json => eprint_line(line),
        }
        Ok(())
    }

    /// Shows the progress until the drain has ended.
    async fn watch(&mut self) -> Result<ExitCode> {
        let connector = self.connector.clone();
        let mut refusals = Refusals::default();
        let drain = tokio::select! {
            ended = self.show_progress() => ended?,
            never = refusals.watch(&connector) => match never {},
        };

        refusals.ask(&connector).await;
        if matches!(drain.end, Some(End::RolledBack(_))) {
            self.tell(&format!(
                "  {} accepts {} % again; waiting a few seconds for the warnings of the other clusters",
                drain.cluster,
                drain.accepted_percent()
            ))?;
            refusals.await_report(&connector).await;
        }
        self.refusals = refusals;
        self.finish(Some(drain)).await
    }

    async fn show_progress(&mut self) -> Result<Drain> {
        if let Some(note) = report::outdated_note(&self.outdated) {
            warn(&note);
        }
        let mut progress = Progress::default();
        let mut id = None;
        loop {
            let (drain, unix_ms) = self.ask_until_answered().await?;
            let drain = drain.filter(|drain| *id.get_or_insert(drain.id) == drain.id);
            let drain =
                drain.context("the cluster has left, or another drain has begun; see `tombolo status`")?;
            for line in progress.new_lines(&drain, unix_ms) {
                self.tell(&line)?;
            }
            if drain.end.is_some() {
                return Ok(drain);
            }
            sleep(POLL_EVERY).await;
        }
    }

    async fn ask_until_answered(&mut self) -> Result<(Option<Drain>, u64)> {
        let clock = Seams::host().clock;
        let began = clock.now();
        let mut has_warned = false;
        loop {
            let error = match timeout(POLL_TIMEOUT, self.ask()).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => error,
                Err(_) => anyhow!("no answer within {} s", POLL_TIMEOUT.as_secs()),
            };
            let silence = clock.now().duration_since(began);
            if silence >= SILENCE_MAX {
                return Err(error.context(
                    "the drain stays at its step until the brokers return; then run this command again",
                ));
            }
            if silence >= POLL_TIMEOUT && !std::mem::replace(&mut has_warned, true) {
                warn(&format!(
                    "the brokers do not answer; the drain waits for them: {error:#}"
                ));
            }
            self.connector.brokers.rotate_left(1);
            sleep(POLL_EVERY).await;
        }
    }
}
