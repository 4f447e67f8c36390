//! `tombolo capture`: redirects the connections of a pod to its sidecar.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use tombolo_capture::{Exclusions, load};
use tombolo_clusterset::mesh::{INBOUND_PORT, OUTBOUND_PORT};
use tombolo_node_agent::protocol::Answer;
use tombolo_node_agent::{request_rules, wait_for_proxy};

use crate::args::Capture;
use crate::interrupt::interrupted;
use crate::output::{eprint_line, print_line, warn};

/// How long a pod waits for the node agent. A Job may fail for good after that.
const NODE_AGENT_TIMEOUT: Duration = Duration::from_secs(3600);

const FIND_AGENTS: &str = "check `kubectl get pods -A -o wide -l app.kubernetes.io/component=node-agent`";

pub(crate) async fn run(args: Capture) -> Result<()> {
    let exclusions = Exclusions {
        outbound_ports: args.exclude_outbound_ports,
        outbound_ranges: args.exclude_outbound_ranges,
        inbound_ports: args.exclude_inbound_ports,
    };
    let warnings = match args.node_agent {
        _ if args.node_mode => {
            return by_node_agent(wait_for_proxy(NODE_AGENT_TIMEOUT, waiting))
                .await
                .map(drop);
        }
        true => by_node_agent(request_rules(&exclusions, NODE_AGENT_TIMEOUT, waiting)).await,
        false => load(&exclusions)
            .map(|support| support.warnings())
            .map_err(Into::into),
    };
    for warning in warnings.context("cannot redirect the connections of this pod")? {
        warn(&warning);
    }
    print_line(&format!(
        "outgoing TCP connections go to port {OUTBOUND_PORT}, incoming ones to port {INBOUND_PORT}"
    ))
}

fn waiting() {
    eprint_line(&format!(
        "the pod waits for the node agent of its node; see the events of the pod, or {FIND_AGENTS}"
    ));
}

async fn by_node_agent(asking: impl Future<Output = std::io::Result<Answer>>) -> Result<Vec<String>> {
    let answer = tokio::select! {
        answer = asking => answer,
        () = interrupted() => bail!("the container was stopped before the node agent answered"),
    };
    match answer.with_context(|| format!("the node agent does not answer; {FIND_AGENTS}"))? {
        Answer::Redirected { warnings } => Ok(warnings),
        Answer::Refused(reason) => bail!("the node agent refuses: {reason}"),
    }
}
