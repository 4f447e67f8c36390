//! Runs the same clients through Tombolo and over plain TCP, at the same time on the same link. A client that succeeds
//! without Tombolo must succeed with it.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::clients::{self, Running};
use super::lab::{CALLER, Lab, Way, as_client};
use super::plan::{Client, Disturbance, Plan};
use crate::command;

/// The time before, between and after the disturbances.
const QUIET: Duration = Duration::from_secs(2);

/// The longest life of a client. It leaves time for the backoff of TCP after a gap.
const CLIENT_LIMIT: Duration = Duration::from_secs(120);

/// The addresses of one kind of client: without Tombolo, and with it.
type Twins = [SocketAddr; 2];

/// Runs `plan` in `lab`, which is not started yet.
///
/// # Errors
/// Names the clients that failed only with Tombolo, and the resets that the gateways have counted.
pub async fn run(lab: &Lab, plan: &Plan) -> Result<()> {
    // With the packets of a pod's network, the kernel holds little for a reader that stops. With those of loopback, it holds megabytes.
    command::ip(Some(CALLER), "link set lo mtu 1500\n")?;
    lab.set_link(plan.link, &[]);
    lab.start(plan.gateways).await?;

    let plain = lab.address(Way::Plain).await?;
    let tcp = [plain, lab.address(plan.way).await?];
    let udp = [plain, lab.address(Way::Gateways).await?];
    let (goes_on, running) = watch::channel(true);
    let kinds = plan.clients.clone();

    let clients = as_client(move || async move { Ok(run_clients(&kinds, tcp, udp, &running).await) });
    let disturbed = async {
        let disturbed = disturb(lab, plan).await;
        goes_on.send_replace(false);
        disturbed
    };
    let (outcomes, disturbed) = tokio::join!(clients, disturbed);
    disturbed?;
    lab.check_processes()?;

    let outcomes = outcomes?;
    let compared: Vec<&Outcome> = outcomes.iter().filter(|outcome| outcome.plain.is_ok()).collect();
    ensure!(
        2 * compared.len() > outcomes.len(),
        "most clients have failed without Tombolo: {outcomes:?}"
    );

    let failure = |outcome: &&Outcome| {
        Some(format!(
            "{:?}: {}",
            outcome.client,
            outcome.tombolo.as_ref().err()?
        ))
    };
    let failures: Vec<String> = compared.iter().filter_map(failure).collect();
    let resets = lab.resets().await?;
    ensure!(
        failures.is_empty(),
        "{} of {} clients have failed only with Tombolo; the first ones: {:?}; resets: {resets:?}",
        failures.len(),
        compared.len(),
        &failures[..failures.len().min(5)],
    );
    Ok(())
}

async fn disturb(lab: &Lab, plan: &Plan) -> Result<()> {
    for (disturbance, time) in &plan.disturbances {
        sleep(QUIET).await;
        match disturbance {
            Disturbance::Pause(process) => lab.pause(*process, *time).await?,
            Disturbance::Gap(senders) => {
                lab.set_link(plan.link, senders);
                sleep(*time).await;
                lab.set_link(plan.link, &[]);
            }
        }
    }
    sleep(2 * QUIET).await;
    Ok(())
}

#[derive(Debug)]
struct Outcome {
    client: Client,
    plain: Result<(), String>,
    tombolo: Result<(), String>,
}

async fn run_clients(kinds: &[(Client, usize)], tcp: Twins, udp: Twins, running: &Running) -> Vec<Outcome> {
    let clients = kinds
        .iter()
        .flat_map(|(client, count)| std::iter::repeat_n(*client, *count));

    let twins = clients.zip(0..).map(async |(client, key)| {
        let run =
            async |address| match timeout(CLIENT_LIMIT, clients::run(client, address, key, running.clone()))
                .await
            {
                Ok(result) => result.map_err(|error| error.to_string()),
                Err(_) => Err(format!("not done after {CLIENT_LIMIT:?}")),
            };
        let [plain, tombolo] = if client == Client::Udp { udp } else { tcp };
        let (plain, tombolo) = tokio::join!(run(plain), run(tombolo));
        Outcome {
            client,
            plain,
            tombolo,
        }
    });
    join_all(twins).await
}
