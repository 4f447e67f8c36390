//! Runs a drill: prints progress, kills processes, samples DNS answers and waits for the report.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tombolo_clusterset::Drill;
use tombolo_clusterset::model::app_protocol::is_http;
use tombolo_clusterset::operations::drill::{DrillVerdict, Processes};
use tombolo_proxy::drill::plan::Schedule;
use tombolo_wire::v1;

use super::description::what_fails;
use super::dns_watch::{DnsObservation, DnsWatch, resolves_to_endpoints};
use super::names::Names;
use super::plan;
use super::real_calls::{self, RealCalls};
use super::standby::{self, Standby};
use crate::args::GlobalOptions;
use crate::commands::refusals::Refusals;
use crate::commands::status::group_status;
use crate::layout::Layout;
use crate::local::control::{self, Answer, ProcessInfo, Request};
use crate::operator::view::View;
use crate::operator::{BrokerConnector, status_error};
use crate::output::eprint_line;

/// How long the report may take after the drill. The agent retries until a broker accepts it, and a killed
/// leader must be replaced first.
const REPORT_GRACE: Duration = Duration::from_secs(30);
/// How long to wait at one broker before asking the next.
const REPORT_WAIT: Duration = Duration::from_secs(5);
/// Additional time for connecting and for the reply.
const REPORT_SLACK: Duration = Duration::from_secs(3);
/// Pause when no broker has answered.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The data collected during a drill.
#[derive(Debug, Clone)]
pub(super) struct Observations {
    pub(super) report: v1::DrillReport,
    /// The processes killed by a drill with `--real`.
    pub(super) killed: Option<KillRecord>,
    pub(super) dns: DnsObservation,
    /// None for `http-fault`.
    pub(super) real_calls: Option<RealCalls>,
    pub(super) standby: Vec<Standby>,
    pub(super) refusals: Refusals,
    /// What the command has read about the names of the service.
    pub(super) names: Option<Names>,
    /// The verdict with which the command has stopped the drill.
    pub(super) stopped_as: Option<DrillVerdict>,
    /// Whether the target's export has an HTTP or gRPC port.
    pub(super) is_http: bool,
}

/// The killed processes and the time of the kill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KillRecord {
    pub(super) at_unix_us: u64,
    pub(super) processes: Vec<ProcessInfo>,
}

/// Waits for the report while the drill runs. If another command stops the drill, the report arrives early
/// and nothing is killed after that.
pub(super) async fn run(
    target: &GlobalOptions,
    connector: &BrokerConnector,
    view: &View,
    drill: &Drill,
) -> Result<Observations> {
    let started = Instant::now();
    eprint_line(&format!(
        "drill {}: {}{} of {}, traffic to {} from {} at up to {} requests/s; it ends on its own after {:.0} s",
        drill.id.0,
        if drill.real { "real " } else { "" },
        drill.kind.as_str(),
        drill.target,
        drill.service,
        drill.from,
        Schedule::of(drill).rate_per_second(),
        drill.total().as_secs_f64()
    ));
    let kind = drill.kind.properties();
    let needs_dns = !kind.is_in_sidecars && !kind.stops_service;
    let watch = DnsWatch::of(view, drill).filter(|_| needs_dns);
    let mut killed = None;
    let mut answers = Vec::new();
    let mut standby = standby::expected(&view.records, drill);
    let meanwhile = async {
        let killing = async {
            killed = kill(target, connector, drill, started).await?;
            anyhow::Ok(())
        };
        let watching = async {
            if let Some(watch) = &watch {
                watch.sample_answers(drill.total(), &mut answers).await;
            }
            anyhow::Ok(())
        };
        let telling = async {
            tokio::join!(biased; progress(drill, started), standby::watch(&mut standby, connector, drill, started));
            anyhow::Ok(())
        };
        tokio::try_join!(killing, watching, telling)
    };
    let mut refusals = Refusals::default();
    let report = tokio::select! {
        never = refusals.watch(connector) => match never {},
        report = report(connector, drill, started) => report?,
        Err(error) = meanwhile => return Err(error),
    };
    let dns = match watch {
        Some(_) => DnsObservation::ProbeReport(answers),
        None if needs_dns && resolves_to_endpoints(view, drill) => DnsObservation::NotMeasured,
        None => DnsObservation::NotNeeded,
    };
    let real_calls = real_calls::gather(connector, view, drill).await;
    refusals.ask(connector).await;

    let export = view
        .records
        .exports
        .get(&(drill.service.clone(), drill.target.clone()));
    Ok(Observations {
        report,
        killed,
        dns,
        real_calls,
        standby,
        refusals,
        names: None,
        stopped_as: None,
        is_http: export.is_some_and(|record| record.export.spec.ports.iter().any(is_http)),
    })
}

async fn progress(drill: &Drill, started: Instant) {
    let injected = drill.baseline;
    let restored = injected + drill.duration;
    let steps = [
        (Duration::ZERO, "baseline".to_owned()),
        (injected, format!("failure: {}", what_fails(drill))),
        (restored, "failure ends; recovery".to_owned()),
        (
            drill.total(),
            format!("drill ends; waiting for the report of {}", drill.from),
        ),
    ];
    for (after, what) in steps {
        sleep_until(started + after).await;
        eprint_line(&format!("{:6.1}s  {what}", after.as_secs_f64()));
    }
}

/// Kills the processes at the planned time if the drill uses `--real`.
async fn kill(
    target: &GlobalOptions,
    connector: &BrokerConnector,
    drill: &Drill,
    started: Instant,
) -> Result<Option<KillRecord>> {
    if !drill.real {
        return Ok(None);
    }
    // Ask for the leader in advance, so that the kill itself is on time.
    let ahead = Duration::from_millis(500).min(drill.baseline);
    sleep_until(started + drill.baseline - ahead).await;
    let leader = match drill.kind.properties().kills {
        Some(Processes::BrokerLeader) => leader(connector).await,
        _ => None,
    };
    let request: Request = plan::kill(drill, leader)?;
    sleep_until(started + drill.baseline).await;
    match control::ask(&Layout::new(&target.data_dir).root, &request)
        .await
        .context("`tombolo up` did not kill the processes")?
    {
        Answer::Killed {
            at_unix_us,
            processes,
        } => Ok(Some(KillRecord {
            at_unix_us,
            processes,
        })),
        _ => bail!("`tombolo up` did not kill the processes, because it is starting or stopping"),
    }
}

async fn leader(connector: &BrokerConnector) -> Option<u64> {
    for broker in &connector.brokers {
        if let Ok(Ok(status)) =
            timeout(REPORT_SLACK, group_status(&connector.for_broker(broker.clone()))).await
            && status.leader != 0
        {
            return Some(status.leader);
        }
    }
    None
}

/// Polls the brokers for the report from the start of the drill, because a stopped drill reports early.
async fn report(connector: &BrokerConnector, drill: &Drill, started: Instant) -> Result<v1::DrillReport> {
    let deadline = started + drill.total() + REPORT_GRACE;
    let mut last = None;
    while Instant::now() < deadline {
        for broker in &connector.brokers {
            match timeout(
                REPORT_WAIT + REPORT_SLACK,
                report_at(&connector.for_broker(broker.clone()), drill),
            )
            .await
            {
                Ok(Ok(Some(report))) => return Ok(report),
                Ok(Ok(None)) => last = None,
                Ok(Err(error)) => last = Some(error),
                Err(_) => last = Some(anyhow::anyhow!("the broker at {broker} does not answer")),
            }
        }
        sleep(RETRY_PAUSE).await;
    }
    let check = if drill.kind.properties().is_in_sidecars {
        "check that it has sidecars (`tombolo get meshed` lists those in pods), and the logs of its agent"
    } else {
        "check the logs of its gateway and its agent"
    };
    let what = format!(
        "{} sent no report within {} s after the drill; {check}",
        drill.from,
        REPORT_GRACE.as_secs()
    );
    Err(last
        .unwrap_or_else(|| anyhow::anyhow!("no broker has received a report"))
        .context(what))
}

async fn report_at(connector: &BrokerConnector, drill: &Drill) -> Result<Option<v1::DrillReport>> {
    let wait_ms = u64::try_from(REPORT_WAIT.as_millis()).unwrap_or(u64::MAX);
    let mut client = connector.connect().await?;
    let request = v1::DrillReportRequest {
        drill: drill.id.0,
        wait_ms,
    };
    let reply = client
        .drill_report(request)
        .await
        .map_err(|status| status_error(&status))?;
    Ok(reply.into_inner().report)
}
