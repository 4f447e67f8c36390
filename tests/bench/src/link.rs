//! The bytes and CPU of an idle link. There is no peer, because an idle HAProxy sends nothing.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tombolo_lab::Lab;
use tombolo_lab::fleet::Role;
use tombolo_lab::pair::idle::{self, EMPTY_LINK_GB, KEEPALIVE_PERIOD, POOL_SIZE, POOLED_LINK_GB};
use tombolo_lab::pair::{self, CALLER, Gateways, SERVER, Way};
use tombolo_lab::wide_area::Link;

use crate::bed::{Bed, Effort};
use crate::lab;
use crate::process::{ThreadTimes, spent, thread_times};
use crate::row::{Goal, Row};

/// The link is so long that each connection may get its own tunnel.
const LINK: Link = Link::clean(40);

struct Case {
    connections: usize,
    goal_gb: f64,
}

const CASES: [Case; 2] = [
    Case {
        connections: 0,
        goal_gb: EMPTY_LINK_GB,
    },
    Case {
        connections: POOL_SIZE,
        goal_gb: POOLED_LINK_GB,
    },
];

/// The figures of one round.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Cost {
    monthly_gb: f64,
    millicores: f64,
}

pub(crate) fn run(bed: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let costs: Vec<Vec<Cost>> = lab::run_child("link-lab", bed, effort, KEEPALIVE_PERIOD)?;

    let rows = CASES.iter().zip(costs).flat_map(|(case, rounds)| {
        let name = format!("{} idle connections", case.connections);
        let bytes = rounds.iter().map(|cost| cost.monthly_gb).collect();
        let cpu = rounds.iter().map(|cost| cost.millicores).collect();

        [
            Row {
                goal: Goal::no_more_than(case.goal_gb),
                ..Row::new(format!("{name}: bytes in both directions"), "GB a month", bytes)
            },
            Row::new(format!("{name}: CPU of both gateways"), "millicores", cpu),
        ]
    });
    Ok(rows.collect())
}

/// The work of the child process. Returns the rounds of each case.
pub(crate) async fn measure(mut lab: Lab, rounds: usize, time: Duration) -> Result<Vec<Vec<Cost>>> {
    pair::start(&mut lab, Gateways::DEFAULT.clusterset(), LINK).await?;

    // The sidecars keep a flow between them.
    lab.fleet.remove((CALLER, Role::Sidecar)).await?;
    lab.fleet.remove((SERVER, Role::ServerSidecar)).await?;

    let mut costs = Vec::new();
    for case in &CASES {
        let _pool = pair::open_pool(Way::Gateways.address(&lab).await?, case.connections).await?;
        // The handshakes of new tunnels do not count.
        tokio::time::sleep(time).await;

        let mut taken = Vec::new();
        for _ in 0..rounds {
            taken.push(cost(&lab, time).await?);
        }
        costs.push(taken);
    }

    lab.check_processes(&[])?;
    Ok(costs)
}

async fn cost(lab: &Lab, time: Duration) -> Result<Cost> {
    let before = gateway_times(lab)?;
    let began = Instant::now();

    let monthly_gb = idle::monthly_gb(time).await?;

    let cpu = spent(&before, &gateway_times(lab)?);
    Ok(Cost {
        monthly_gb,
        millicores: 1e3 * cpu.div_duration_f64(began.elapsed()),
    })
}

fn gateway_times(lab: &Lab) -> Result<ThreadTimes> {
    let mut times = ThreadTimes::new();
    for node in [CALLER, SERVER] {
        let pid = lab.fleet.pid((node, Role::Gateway))?;
        times.extend(thread_times(pid)?);
    }
    Ok(times)
}
