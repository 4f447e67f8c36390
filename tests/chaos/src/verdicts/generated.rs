//! Runs a [`Plan`], and many drains between clusters that work.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};
use tombolo_lab::client::{self, Client, ClientKind, Load, Request};
use tombolo_lab::server::{Behaviour, Share};
use tombolo_lab::wait::until;
use tombolo_lab::{Lab, Report};

use super::clusterset;
use super::plan::{Breakage, Caller, DELAY, EAST, Operation, Plan, Restriction, WEST};
use super::truth::{Observation, judge};

/// The time for the first calls to reach west.
const START_LIMIT: Duration = Duration::from_secs(30);

/// What clients ask for, and when they give up.
const REQUEST: Request = Request::quick(Duration::from_millis(1_500));

/// How long the calls are counted before a command, and after it.
const WINDOW: Duration = Duration::from_secs(1);

const STEPS: &str = "--step-duration 1500ms";

const PHASES: &str = "--yes --service shop/web --baseline 1500ms --duration 3s --recovery 500ms";

/// The calls a second of each client and of a drill, with the whole traffic.
const CLIENT_RATE: u32 = 50;
const DRILL_RATE: u32 = 30;

/// The part of a drill after its failover time. The command announces a drill a moment after its start.
const FAILURE: Range<Duration> = Duration::from_millis(2_800)..Duration::from_millis(4_100);

/// How many drains [`healthy_drains`] runs, and the share of the requests that always fail there.
const HEALTHY_DRAINS: usize = 50;
const BACKGROUND_ERRORS: f64 = 0.02;

/// A running clusterset.
struct Stage<'a> {
    lab: &'a Lab,
    plan: &'a Plan,
}

/// Runs `plan` in `lab`, which is not started yet. Returns a summary.
///
/// # Errors
/// Says how the report differs from the counts.
pub async fn run(lab: &mut Lab, plan: &Plan) -> Result<String> {
    let stage = Stage::start(lab, plan).await?;
    let lab = stage.lab;
    let west = WEST.name;

    if plan.restriction == Some(Restriction::Canary) {
        let preview = lab.must(&format!("drain {west} --dry-run")).await?;
        ensure!(
            preview.contains("(subset west)") && !preview.contains("(subset any)"),
            "the preview misses the route:\n{preview}"
        );
    }
    if plan.operation == Operation::Undrain {
        lab.must(&format!("drain {west} --steps 0 --step-duration 1s"))
            .await?;
    }
    if let Some(breakage) = plan.breakage {
        stage.break_receiver(breakage)?;
    }
    if plan.is_rescue {
        lab.server(WEST, "web")
            .behave(Behaviour::failing(Share::All, 500));
        lab.server(EAST, "web")
            .behave(Behaviour::failing(Share::Every(10), 404));
    }

    let clients = stage.start_clients().await?;
    let started = Instant::now();
    sleep(WINDOW).await;

    let (report, after) = stage.operate().await?;
    let stopped = try_join_all(clients.into_iter().map(Client::stop)).await?;
    let calls = plan
        .callers
        .iter()
        .zip(stopped)
        .flat_map(|(caller, calls)| calls.into_iter().map(|call| (*caller, call)));

    let visits = lab.server(WEST, "web").visits();
    let seen = Observation {
        calls: calls.collect(),
        in_west: visits.iter().filter(|visit| after.contains(&visit.at)).count(),
        before: started..started + WINDOW,
        after,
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
pub async fn healthy_drains(lab: &mut Lab) -> Result<String> {
    let plan = Plan::healthy();
    let stage = Stage::start(lab, &plan).await?;
    let lab = stage.lab;
    let west = WEST.name;
    for node in [WEST, EAST] {
        lab.server(node, "web")
            .behave(Behaviour::failing(Share::Random(BACKGROUND_ERRORS), 500));
    }

    let _clients = stage.start_clients().await?;
    let mut rolled_back = Vec::new();

    for _ in 0..HEALTHY_DRAINS {
        let report = lab.run(&format!("drain {west} --steps 50,0 {STEPS}")).await?;
        rolled_back.extend((report.code != 0).then_some(report.text));
        lab.must(&format!("undrain {west} --now")).await?;
    }

    ensure!(rolled_back.len() <= 1, "{}", rolled_back.join("\n"));
    Ok(format!(
        "{} of {HEALTHY_DRAINS} drains rolled back",
        rolled_back.len()
    ))
}

impl<'a> Stage<'a> {
    /// Returns when the calls of all clusters go to west.
    async fn start(lab: &'a mut Lab, plan: &'a Plan) -> Result<Self> {
        clusterset::start(lab, plan).await?;
        let stage = Self { lab, plan };

        for caller in &plan.callers {
            let caller = stage
                .caller(Caller {
                    has_pool: false,
                    ..*caller
                })
                .await?;
            let load = || Load::steady(CLIENT_RATE.into(), REQUEST).take(5);
            until("the calls go to west", START_LIMIT, async || {
                caller.check_served_by(WEST, load()).await
            })
            .await?;
        }
        Ok(stage)
    }

    async fn caller(&self, caller: Caller) -> Result<client::Caller> {
        Ok(client::Caller {
            node: caller.place,
            address: self.lab.address(caller.place, "web", caller.has_sidecar).await?,
            kind: if caller.has_pool {
                ClientKind::Pool
            } else {
                ClientKind::NewConnections
            },
        })
    }

    async fn start_clients(&self) -> Result<Vec<Client>> {
        let load = || Load::steady(CLIENT_RATE.into(), REQUEST);
        let start = async |caller: &Caller| Client::start(self.caller(*caller).await?, load());
        try_join_all(self.plan.callers.iter().map(start)).await
    }

    fn break_receiver(&self, breakage: Breakage) -> Result<()> {
        let receiver = self.plan.receiver();
        let server = self.lab.server(receiver, "web");

        match breakage {
            Breakage::Status(status) => server.behave(Behaviour::failing(Share::All, status)),
            Breakage::Silence => server.behave(Behaviour::HANGING),
            Breakage::Slowness => server.behave(Behaviour {
                delay: DELAY,
                ..Behaviour::HEALTHY
            }),
            Breakage::Stop => server.stop(),
            Breakage::Denial => self
                .lab
                .layout
                .apply(receiver, "breakage", &[clusterset::denial()])?,
            Breakage::Limit => self
                .lab
                .layout
                .apply(receiver, "breakage", &[clusterset::limit()])?,
        }
        Ok(())
    }

    /// The report, and the time in which its promise must hold.
    async fn operate(&self) -> Result<(Report, Range<Instant>)> {
        let west = WEST.name;
        let words = match self.plan.operation {
            Operation::Drain => format!("drain {west} --steps 50,0 {STEPS}"),
            Operation::DrainAndClose => format!("drain {west} --steps 50,0 {STEPS} --close-after 1s"),
            Operation::Undrain => format!("undrain {west} --steps 50,100 {STEPS}"),
            Operation::Drill(kind) => return self.drill(kind).await,
        };
        let report = self.lab.run(&words).await?;

        let ended = Instant::now();
        sleep(WINDOW).await;
        Ok((report, ended..ended + WINDOW))
    }

    async fn drill(&self, kind: &str) -> Result<(Report, Range<Instant>)> {
        // A healthy drill must pass although it is judged all the time. Any other one must last until the counts are complete.
        let is_healthy =
            self.plan.breakage.is_none() && self.plan.restriction.is_none() && !self.plan.is_rescue;
        let option = if is_healthy { " --stop-on-harm" } else { "" };
        let words = format!(
            "drill run --kind {kind} --target {} {PHASES} --rate {DRILL_RATE}{option}",
            WEST.name
        );
        let report = self.lab.run(&words).await?;

        let began = report.announced.context("the drill has printed no progress")?;
        Ok((report, began + FAILURE.start..began + FAILURE.end))
    }
}
