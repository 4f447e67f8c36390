//! The traffic of drills: steady requests from this process, and the report about them. Gateways send flows.
//! Sidecars send HTTP requests, into which they may inject faults.

pub mod plan;

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_clusterset::{ClusterId, Drill, DrillId};
use tombolo_daemon::backoff::Backoff;
use tombolo_daemon::supervise::TaskResult;
use tombolo_wire::local::{AgentConnection, DrillFeed, Need, RunningDrill};
use tombolo_wire::v1;
use tracing::{info, warn};

use self::plan::{REQUEST_TIMEOUT, Response, Schedule};
use crate::callee::{Callee, PortId};
use crate::gateway::Gateway;
use crate::outbound::Outbound;
use crate::outbound::own::{self, OWN_CLIENT};
use crate::process::Process;
use crate::stream::send;
use crate::upstream::{Attempt, Route, Upstream, View};

/// Attempts to send the report to the agent. With [`Backoff::default`] they take two minutes, and an agent
/// restarts in seconds.
const REPORT_ATTEMPTS: u32 = 20;

/// Timeout of one attempt. The agent is on the same machine, and a report has a few megabytes at most.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Older requests are not sent when this process joins a running drill. A broker's message takes less time
/// than this.
const LATE_MAX: Duration = Duration::from_secs(1);

/// Bytes of a response that are read. A drill tests reachability, so a larger response counts as a success.
const ANSWER_MAX: usize = 1024 * 1024;

/// The process that sends the requests.
#[derive(Debug, Clone)]
pub enum Sender {
    /// It opens a flow for each.
    Gateway(Arc<Gateway>),
    /// It routes each like a request of its workload.
    Sidecar(Arc<Outbound>),
}

impl Sender {
    fn upstream(&self) -> &Arc<Upstream> {
        match self {
            Self::Gateway(gateway) => &gateway.upstream,
            Self::Sidecar(outbound) => &outbound.upstream,
        }
    }
}

/// Sends the requests of each drill with this cluster as its `from`, and reports them to `agent`. A report
/// has at most `report_max` bytes.
///
/// # Errors
/// If the feed has ended.
pub async fn send_traffic(
    sender: Sender,
    drills: DrillFeed,
    agent: AgentConnection,
    report_max: usize,
) -> TaskResult {
    let process = &sender.upstream().process;
    let mut running = drills.receiver();
    let mut done: Option<DrillId> = None;

    loop {
        let mine = running
            .borrow_and_update()
            .clone()
            .filter(|running| running.sends_traffic && is_sender_of(&sender, &running.drill))
            .filter(|running| done != Some(running.drill.id));

        if let Some(drill) = mine {
            done = Some(drill.drill.id);
            let report = tokio::select! {
                report = run_drill(&sender, &drill, &drills, report_max) => report,
                () = process.shutdown.stop() => return Ok(()),
            };

            let id = drill.drill.id.0;
            // A drill begins after the previous one has ended, so an older report is no longer needed.
            let is_next = |now: &Option<RunningDrill>| {
                now.as_ref()
                    .is_some_and(|now| is_sender_of(&sender, &now.drill) && done != Some(now.drill.id))
            };

            tokio::select! {
                () = send_report(process, report, &agent) => {}
                Ok(_) = running.wait_for(is_next) => {
                    warn!(drill = id, "drill report dropped: the next drill begins");
                }
                () = process.shutdown.stop() => return Ok(()),
            }
            continue;
        }

        tokio::select! {
            () = process.shutdown.stop() => return Ok(()),
            changed = running.changed() => changed?,
        }
    }
}

/// Whether the requests of `drill` come from a process like this one.
fn is_sender_of(sender: &Sender, drill: &Drill) -> bool {
    let needs_sidecar = drill.kind.properties().is_in_sidecars;
    drill.from == sender.upstream().process.cluster && needs_sidecar == matches!(sender, Sender::Sidecar(_))
}

/// Sends all requests of a drill, until it ends or is stopped.
async fn run_drill(
    sender: &Sender,
    running: &RunningDrill,
    drills: &DrillFeed,
    report_max: usize,
) -> v1::DrillReport {
    let process = &sender.upstream().process;
    let drill = &running.drill;
    // A sidecar may not have called the service yet.
    process
        .snapshots
        .know(&Need::Service(drill.service.clone()))
        .await;

    let mut report = empty_report(process, running);
    let port = match find_port(process, drill) {
        Ok(port) => port,
        Err(error) => {
            warn!(drill = drill.id.0, error, "drill cannot send");
            report.error = error;
            return report;
        }
    };

    let schedule = Schedule::within(drill, report_max);
    send_requests(sender, running, drills, &port, &schedule, &mut report).await;

    report.samples.sort_by_key(|sample| sample.started_us);
    report.http_fault = sender.upstream().telemetry.faults.tally(drill.id);

    let failed = report
        .samples
        .iter()
        .filter(|sample| !sample.failure.is_empty())
        .count();
    info!(
        drill = drill.id.0,
        requests = report.samples.len(),
        failed,
        "drill: sent"
    );

    report
}

/// A report that has only the time at which this process learnt of the drill.
fn empty_report(process: &Process, running: &RunningDrill) -> v1::DrillReport {
    let received = process
        .seams
        .clock
        .wall()
        .checked_sub(running.age(process.seams.clock.now()));
    let since_epoch = received
        .and_then(|at| at.duration_since(UNIX_EPOCH).ok())
        .unwrap_or_default();

    v1::DrillReport {
        drill: running.drill.id.0,
        received_unix_us: micros(since_epoch),
        ..v1::DrillReport::default()
    }
}

/// Sends each request at its time, and adds its sample to `report`.
async fn send_requests(
    sender: &Sender,
    running: &RunningDrill,
    drills: &DrillFeed,
    port: &PortId,
    schedule: &Schedule,
    report: &mut v1::DrillReport,
) {
    let process = &sender.upstream().process;
    let RunningDrill { drill, began, .. } = running;

    // If this process learns of the drill late, it skips requests that are long past instead of sending them
    // in a burst.
    let joined = running.age(process.seams.clock.now()).saturating_sub(LATE_MAX);
    let first =
        (0..schedule.requests()).find(|number| schedule.due(*number).is_some_and(|due| due >= joined));
    info!(drill = drill.id.0, service = %drill.service, requests = schedule.requests(), "drill: sending");

    let mut requests = JoinSet::new();
    let mut feed = drills.receiver();
    let is_over = |now: &Option<RunningDrill>| now.as_ref().is_none_or(|now| now.drill.id != drill.id);

    for number in first.unwrap_or_default()..schedule.requests() {
        let Some(due) = schedule.due(number) else { break };
        tokio::select! {
            // A request that is due is sent, even if the drill has just ended.
            biased;
            () = tokio::time::sleep_until(*began + due) => {}
            // The drill was stopped, or has ended.
            _ = feed.wait_for(is_over) => break,
        }

        let sender = sender.clone();
        let drill = drill.clone();
        let port = port.clone();
        let began = *began;
        requests.spawn(async move { measure_request(&sender, &drill, port, began).await });

        while let Some(ended) = requests.try_join_next() {
            add_sample(report, schedule, ended);
        }
    }

    while let Some(ended) = requests.join_next().await {
        add_sample(report, schedule, ended);
    }
}

fn add_sample(
    report: &mut v1::DrillReport,
    schedule: &Schedule,
    ended: Result<v1::DrillSample, tokio::task::JoinError>,
) {
    match ended {
        Ok(sample) => report.samples.push(v1::DrillSample {
            failure: schedule.shorten(sample.failure),
            ..sample
        }),
        Err(error) => {
            report.error = format!("a drill request panicked: {error}; please report it with the log")
        }
    }
}

/// The service port that the requests call.
fn find_port(process: &Process, drill: &Drill) -> Result<PortId, String> {
    let snapshot = process.snapshots.current().ok_or("there is no snapshot yet")?;
    let import = snapshot
        .imports
        .get(&drill.service)
        .ok_or_else(|| format!("{} is not imported in {}", drill.service, process.cluster))?;

    Ok(PortId::tcp(
        Scope::Clusterset,
        drill.service.clone(),
        plan::port(drill, import)?.port,
    ))
}

/// Sends one request and measures it.
async fn measure_request(sender: &Sender, drill: &Drill, port: PortId, began: Instant) -> v1::DrillSample {
    let upstream = sender.upstream();
    let process = &sender.upstream().process;
    let since = || micros(process.seams.clock.now().saturating_duration_since(began));
    let started_us = since();
    let host = format!(
        "{}.{}.svc.clusterset.local",
        drill.service.name, drill.service.namespace
    );

    let path = drill.http_get.as_deref();
    let exchanged = tokio::time::timeout(REQUEST_TIMEOUT, async {
        match sender {
            Sender::Sidecar(outbound) => {
                own::get(outbound, port, &plan::http_request(path.unwrap_or("/"), &host)).await
            }
            Sender::Gateway(_) => send_over_new_connection(upstream, port, &drill.target, path, &host).await,
        }
    })
    .await;

    let late = || Err(format!("no answer within {} s", REQUEST_TIMEOUT.as_secs()));
    let served = exchanged.unwrap_or_else(|_| late());
    if !drill.kind.properties().is_in_sidecars {
        let took = Duration::from_micros(since() - started_us);
        upstream
            .telemetry
            .observer
            .drilled(&drill.service, served.clone().ok(), took, process.now_unix());
    }

    let (served_by, failure) = match served {
        Ok(cluster) => (cluster.to_string(), String::new()),
        Err(error) => (String::new(), error),
    };

    v1::DrillSample {
        started_us,
        ended_us: since(),
        served_by,
        failure,
    }
}

/// Sends one request over a new connection, without a retry. It goes to `target` while that is usable, and
/// else where real calls go. Returns the cluster that served it.
async fn send_over_new_connection(
    upstream: &Arc<Upstream>,
    port: PortId,
    target: &ClusterId,
    path: Option<&str>,
    host: &str,
) -> Result<ClusterId, String> {
    let snapshot = upstream.process.snapshots.current();
    let snapshot = snapshot.ok_or("there is no snapshot yet")?;
    let view = View::of_imports(&snapshot, None);
    let current = upstream.port(view, &port).map_err(|error| error.to_string())?;
    let mut attempts = upstream.balance(&current, None, OWN_CLIENT.ip());

    if current.all.can_use(target) {
        attempts.retain(|attempt| attempt.cluster() != Some(target));
        let cluster = target.clone();
        attempts.insert(
            0,
            Attempt::Cluster {
                cluster,
                endpoint: None,
            },
        );
    }

    let route = Route::new(Callee::Service(port), OWN_CLIENT, attempts);
    let connected = upstream
        .connect(&route)
        .await
        .map_err(|error| error.to_string())?;
    let (stream, _own) = connected
        .backend
        .into_stream()
        .map_err(|error| error.to_string())?;
    exchange(stream, path, host).await?;
    Ok(connected.attempt.labels(&upstream.process.cluster).cluster)
}

/// Sends one HTTP GET if there is a `path`; otherwise the connection itself is the test.
async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    path: Option<&str>,
    host: &str,
) -> Result<(), String> {
    let io = |error: std::io::Error| error.to_string();
    let Some(path) = path else {
        return stream.shutdown().await.map_err(io);
    };

    let request = plan::http_request(path, host);
    send(&mut stream, request.as_bytes()).await.map_err(io)?;

    let mut received = Vec::new();

    loop {
        let read = stream.read_buf(&mut received).await.map_err(io)?;
        match plan::check_response(&received, read == 0) {
            Response::Success => return Ok(()),
            Response::Failure(reason) => return Err(reason),
            Response::Incomplete if received.len() > ANSWER_MAX => return Ok(()),
            Response::Incomplete => {}
        }
    }
}

/// Sends the report to the agent, which forwards it to the broker.
async fn send_report(process: &Process, report: v1::DrillReport, agent: &AgentConnection) {
    let mut client = agent.client();
    let mut backoff = Backoff::default();
    let mut rng = process.seams.entropy.rng();

    for _ in 0..REPORT_ATTEMPTS {
        let reason = match tokio::time::timeout(REPORT_TIMEOUT, client.report_drill(report.clone())).await {
            Ok(Ok(_)) => return,
            Ok(Err(status)) => status.to_string(),
            Err(_) => format!("the agent does not answer within {} s", REPORT_TIMEOUT.as_secs()),
        };

        let pause = backoff.next(&mut rng);
        warn!(
            drill = report.drill,
            reason,
            retry_in_ms = pause.as_millis(),
            "cannot send the drill report to the agent"
        );
        tokio::time::sleep(pause).await;
    }

    warn!(
        drill = report.drill,
        "drill report dropped; the drill ends without it"
    );
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
