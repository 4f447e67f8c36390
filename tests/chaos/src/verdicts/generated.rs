//! Runs a [`Plan`], and many drains between clusters that work.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use futures_util::future::try_join_all;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::clients::{Client, Outcome, call_once};
use super::distance;
use super::lab::{Lab, Report, gateway_addresses, server_address, until};
use super::plan::{Breakage, Caller, Operation, Place, Plan, Restriction};
use super::servers::{SILENT, SLOW, SOME_MISSING, Server};
use super::truth::{Observation, judge};

/// How long the calls are counted before a command, and after it.
const WINDOW: Duration = Duration::from_secs(1);

const STEPS: &str = "--step-duration 1500ms";

const PHASES: &str = "--service shop/web --baseline 1500ms --duration 3s --recovery 500ms";

/// The calls a second of each client and of a drill, with the whole traffic.
const CLIENT_RATE: u32 = 50;
const DRILL_RATE: u32 = 30;

/// The part of a drill after its failover time. The command announces a drill a moment after its start.
const FAILURE: Range<Duration> = Duration::from_millis(2_800)..Duration::from_millis(4_100);

/// How many drains [`healthy_drains`] runs, and the share of the requests that always fail there.
const HEALTHY_DRAINS: usize = 50;
const BACKGROUND_ERRORS: f64 = 0.02;

/// A running clusterset with its servers.
struct Stage<'a> {
    lab: &'a Lab,
    plan: &'a Plan,
    traffic_percent: u8,
    /// Those of west and east.
    servers: [Server; 2],
    _relays: JoinSet<std::io::Result<()>>,
}

/// Runs `plan` in `lab`, which is not started yet. Returns a summary.
///
/// # Errors
/// Says how the report differs from the counts.
pub async fn run(lab: &Lab, plan: &Plan, traffic_percent: u8) -> Result<String> {
    let stage = Stage::start(lab, plan, traffic_percent, 0.0).await?;
    if plan.restriction == Some(Restriction::Canary) {
        let preview = lab.must("drain west --dry-run").await?;
        ensure!(
            preview.contains("(subset west)") && !preview.contains("(subset any)"),
            "the preview misses the route:\n{preview}"
        );
    }
    if plan.operation == Operation::Undrain {
        lab.must("drain west --steps 0 --step-duration 1s").await?;
    }
    if let Some(breakage) = plan.breakage {
        stage.break_receiver(breakage)?;
    }
    if plan.is_rescue {
        stage.server(Place::West).answer_with(500);
        stage.server(Place::East).answer_with(SOME_MISSING);
    }

    let clients = stage.start_clients().await?;
    let started = Instant::now();
    sleep(WINDOW).await;

    let (report, after, in_west) = stage.operate().await?;
    let seen = Observation {
        calls: try_join_all(clients.into_iter().map(Client::stop))
            .await?
            .concat(),
        before: started..started + WINDOW,
        after,
        in_west,
    };

    judge(plan, &report, &seen).map_err(|error| anyhow!("{error}\n{}", report.text))?;
    Ok(format!(
        "{:?} with {:?}{}: exit code {}",
        plan.operation,
        plan.breakage,
        if plan.is_rescue {
            ", from a broken cluster"
        } else {
            ""
        },
        report.code
    ))
}

/// Chance and distance must hardly ever roll a drain back.
///
/// # Errors
/// If more than one drain does.
pub async fn healthy_drains(lab: &Lab, traffic_percent: u8) -> Result<String> {
    let plan = Plan::healthy();
    let stage = Stage::start(lab, &plan, traffic_percent, BACKGROUND_ERRORS).await?;
    let _clients = stage.start_clients().await?;
    let mut rolled_back = Vec::new();

    for _ in 0..HEALTHY_DRAINS {
        let report = lab.run(&format!("drain west --steps 50,0 {STEPS}")).await?;
        rolled_back.extend((report.code != 0).then_some(report.text));
        lab.must("undrain west --now").await?;
    }

    ensure!(rolled_back.len() <= 1, "{}", rolled_back.join("\n"));
    Ok(format!(
        "{} of {HEALTHY_DRAINS} drains rolled back",
        rolled_back.len()
    ))
}

impl<'a> Stage<'a> {
    /// Returns when the calls of all clusters go to west.
    async fn start(lab: &'a Lab, plan: &'a Plan, traffic_percent: u8, error_share: f64) -> Result<Self> {
        let start = |place| Server::start(server_address(place), error_share);
        let servers = [start(Place::West).await?, start(Place::East).await?];

        let mut relays = JoinSet::new();
        for place in plan.places().into_iter().filter(|_| plan.is_distant) {
            let [gateway, relay] = gateway_addresses(place);
            relays.spawn(distance::relay(TcpListener::bind(relay).await?, gateway));
        }
        lab.start(plan).await?;

        let stage = Self {
            lab,
            plan,
            traffic_percent,
            servers,
            _relays: relays,
        };
        for caller in &plan.callers {
            let address = lab.address(*caller).await?;
            until("the calls go to west", async || {
                let in_east = stage.server(Place::East).requests();
                for _ in 0..5 {
                    ensure!(
                        call_once(address).await == Outcome::Status(200),
                        "a call has failed"
                    );
                }
                ensure!(
                    stage.server(Place::East).requests() == in_east,
                    "east has got a call"
                );
                Ok(())
            })
            .await?;
        }
        Ok(stage)
    }

    fn server(&self, place: Place) -> &Server {
        &self.servers[place as usize]
    }

    fn rate(&self, whole: u32) -> u32 {
        whole * u32::from(self.traffic_percent) / 100
    }

    async fn start_clients(&self) -> Result<Vec<Client>> {
        let rate = self.rate(CLIENT_RATE);
        let start =
            async |caller: &Caller| Ok(Client::start(*caller, self.lab.address(*caller).await?, rate));
        try_join_all(self.plan.callers.iter().map(start)).await
    }

    fn break_receiver(&self, breakage: Breakage) -> Result<()> {
        let receiver = self.plan.receiver();

        match breakage {
            Breakage::Status(status) => self.server(receiver).answer_with(status),
            Breakage::Silence => self.server(receiver).answer_with(SILENT),
            Breakage::Slowness => self.server(receiver).answer_with(SLOW),
            Breakage::Stop => self.server(receiver).stop(),
            Breakage::Denial | Breakage::Limit => self.lab.apply_policy(receiver, breakage)?,
        }
        Ok(())
    }

    /// The report, the time in which its promise must hold, and the requests that west got then.
    async fn operate(&self) -> Result<(Report, Range<Instant>, u64)> {
        let words = match self.plan.operation {
            Operation::Drain => format!("drain west --steps 50,0 {STEPS}"),
            Operation::DrainAndClose => format!("drain west --steps 50,0 {STEPS} --close-after 1s"),
            Operation::Undrain => format!("undrain west --steps 50,100 {STEPS}"),
            Operation::Drill(kind) => return self.drill(kind).await,
        };
        let report = self.lab.run(&words).await?;

        let ended = Instant::now();
        let before = self.server(Place::West).requests();
        sleep(WINDOW).await;
        Ok((
            report,
            ended..ended + WINDOW,
            self.server(Place::West).requests() - before,
        ))
    }

    async fn drill(&self, kind: &str) -> Result<(Report, Range<Instant>, u64)> {
        let mut samples = Vec::new();
        let sampling = async {
            loop {
                samples.push((Instant::now(), self.server(Place::West).requests()));
                sleep(WINDOW / 50).await;
            }
        };
        let rate = self.rate(DRILL_RATE);
        let words = format!("drill run --kind {kind} --target west {PHASES} --rate {rate}");
        let report = tokio::select! {
            report = self.lab.run(&words) => report?,
            never = sampling => never,
        };

        let began = report.announced.context("the drill has printed no progress")?;
        let failure = began + FAILURE.start..began + FAILURE.end;
        samples.retain(|(at, _)| failure.contains(at));
        let in_west = samples
            .last()
            .zip(samples.first())
            .map_or(0, |(last, first)| last.1 - first.1);
        Ok((report, failure, in_west))
    }
}
