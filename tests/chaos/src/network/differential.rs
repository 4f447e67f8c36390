//! Runs the same clients through Tombolo and over plain TCP, at the same time on the same link. A client that succeeds
//! without Tombolo must succeed with it, and delay and bytes must stay within their [bounds](super::bounds).

use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tombolo_lab::pair::{self, CALLER, Way, as_client};
use tombolo_lab::{Lab, command};

use super::bounds::{Bound, TimedCall, Twins};
use super::clients::{self, Running};
use super::gateways::resets;
use super::overhead;
use super::plan::{Client, Disturbance, LONG_GAP, Plan};

/// The time before, between and after the disturbances.
const QUIET: Duration = Duration::from_secs(2);

/// The longest life of a client. TCP's backoff can last twice as long as a gap. Linux then keeps its long pause until it has measured a
/// round trip, so one more lost packet doubles that time. Plain connections wait as long as tunnels.
const CLIENT_LIMIT: Duration = LONG_GAP.saturating_mul(5);

/// With fewer calls of plain TCP, the link has had too little quiet time for a median.
const CALLS_MIN: usize = 20;

/// Runs `plan` in `lab`, which is not started yet. Returns a line for each bound.
///
/// # Errors
/// Names the clients that failed only with Tombolo and the resets that the gateways have counted, or the exceeded bounds.
pub async fn run(lab: &mut Lab, plan: &Plan) -> Result<String> {
    // With the packets of a pod's network, the kernel holds little for a reader that stops. With those of loopback, it holds megabytes.
    command::ip(Some(CALLER), "link set lo mtu 1500\n")?;

    if !plan.has_bounds {
        run_load(lab, plan).await?;
        return Ok("no client has failed".to_owned());
    }

    let mut bounds = overhead::measure(lab, plan).await?;

    // The load meets new gateways, which have not dialled further tunnels yet.
    lab.stop().await?;
    let (calls, disturbances) = run_load(lab, plan).await?;
    let times = calls.comparable(&disturbances);
    if calls.plain.len() >= CALLS_MIN && !times.plain.is_empty() {
        bounds.push(Bound::call_under_load(times.percentile(50)));
    }

    let exceeded: Vec<String> = bounds
        .iter()
        .filter(|bound| !bound.holds())
        .map(Bound::to_string)
        .collect();
    ensure!(exceeded.is_empty(), "{}", exceeded.join("; "));
    Ok(bounds.iter().map(|bound| format!("\n  {bound}")).collect())
}

/// Runs the clients and disturbances. Returns the chatty clients' calls, and the time of each disturbance.
async fn run_load(lab: &mut Lab, plan: &Plan) -> Result<(Twins<Vec<TimedCall>>, Vec<Range<Instant>>)> {
    pair::start(lab, plan.gateways.clusterset(), plan.link).await?;

    let plain = Way::Plain.address(lab).await?;
    let tcp = Twins {
        plain,
        tombolo: plan.way.address(lab).await?,
    };
    let udp = Twins {
        plain,
        tombolo: Way::Gateways.address(lab).await?,
    };
    let (goes_on, running) = watch::channel(true);
    let kinds = plan.clients.clone();

    let clients = as_client(move || async move { Ok(run_clients(&kinds, tcp, udp, &running).await) });
    let disturbed = async {
        let disturbed = disturb(lab, plan).await;
        goes_on.send_replace(false);
        disturbed
    };
    let (outcomes, disturbed) = tokio::join!(clients, disturbed);
    let disturbances = disturbed?;
    lab.check_processes(&[])?;

    let outcomes = outcomes?;
    let compared: Vec<&ClientTimes> = outcomes.iter().filter(|outcome| outcome.plain.is_ok()).collect();
    ensure!(
        2 * compared.len() > outcomes.len(),
        "most clients have failed without Tombolo: {outcomes:?}"
    );

    let failure = |outcome: &&ClientTimes| {
        Some(format!(
            "{:?}: {}",
            outcome.client,
            outcome.tombolo.as_ref().err()?
        ))
    };
    let failures: Vec<String> = compared.iter().filter_map(failure).collect();
    let resets = resets(lab).await?;
    ensure!(
        failures.is_empty(),
        "{} of {} clients have failed only with Tombolo; the first ones: {:?}; resets: {resets:?}",
        failures.len(),
        compared.len(),
        &failures[..failures.len().min(5)],
    );

    let calls = Twins {
        plain: compared
            .iter()
            .flat_map(|outcome| &outcome.plain)
            .flatten()
            .copied()
            .collect(),
        tombolo: compared
            .iter()
            .flat_map(|outcome| &outcome.tombolo)
            .flatten()
            .copied()
            .collect(),
    };
    Ok((calls, disturbances))
}

async fn disturb(lab: &Lab, plan: &Plan) -> Result<Vec<Range<Instant>>> {
    let mut times = Vec::new();

    for (disturbance, time) in &plan.disturbances {
        sleep(QUIET).await;
        let began = Instant::now();
        match disturbance {
            Disturbance::Pause(process) => {
                lab.fleet.pause(*process)?;
                sleep(*time).await;
                lab.fleet.resume(*process)?;
            }
            Disturbance::Gap(senders) => {
                pair::set_link(lab, plan.link, senders);
                sleep(*time).await;
                pair::set_link(lab, plan.link, &[]);
            }
        }
        times.push(began..Instant::now());
    }
    sleep(2 * QUIET).await;
    Ok(times)
}

/// For each way, the times of a client's calls, or its error.
#[derive(Debug)]
struct ClientTimes {
    client: Client,
    plain: Result<Vec<TimedCall>, String>,
    tombolo: Result<Vec<TimedCall>, String>,
}

async fn run_clients(
    kinds: &[(Client, usize)],
    tcp: Twins<SocketAddr>,
    udp: Twins<SocketAddr>,
    running: &Running,
) -> Vec<ClientTimes> {
    let clients = kinds
        .iter()
        .flat_map(|(client, count)| std::iter::repeat_n(*client, *count));

    let twins = clients.zip(0..).map(async |(client, key)| {
        let run = async |address| {
            let mut times = Vec::new();
            let work = clients::run(client, address, key, running.clone(), &mut times);

            match timeout(CLIENT_LIMIT, work).await {
                Ok(result) => result.map(|()| times).map_err(|error| error.to_string()),
                Err(_) => Err(format!("not done after {CLIENT_LIMIT:?}")),
            }
        };

        let Twins { plain, tombolo } = if client == Client::Udp { udp } else { tcp };
        let (plain, tombolo) = tokio::join!(run(plain), run(tombolo));
        ClientTimes {
            client,
            plain,
            tombolo,
        }
    });
    join_all(twins).await
}
