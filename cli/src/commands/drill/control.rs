//! Asks the brokers to start and to stop a drill.

use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};
use tombolo_clusterset::Drill;
use tombolo_daemon::address::HostPort;
use tombolo_wire::v1;
use tombolo_wire::v1::operator_client::OperatorClient;
use tonic::Status;
use tonic::transport::Channel;

use crate::args::{DrillRun, GlobalOptions};
use crate::layout::Layout;
use crate::local::control::{self, Request};
use crate::operator::{BrokerConnector, status_error};

/// How long killed processes may take to answer again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn start(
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

pub(super) async fn stop(target: &GlobalOptions, connector: &BrokerConnector, drill: &Drill) -> Result<()> {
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
