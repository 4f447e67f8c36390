//! A short gap of a link costs no call. The first tries stay open, and copies go only where they may.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;
use tombolo_lab::client::{Call, Caller, ClientKind, Load, Request};
use tombolo_lab::fleet::Role;
use tombolo_lab::manifests::object;
use tombolo_lab::pair::{self, CALLER, SERVER};
use tombolo_lab::server::{Behaviour, Share};
use tombolo_lab::wait::{SETTLE_LIMIT, until};
use tombolo_lab::wide_area::{EKS, Fault, Link, Node};
use tombolo_lab::{Cluster, Clusterset, Lab, Port, Protocol, Service};

/// A more distant cluster with the same service. It answers all calls with an error.
const STANDBY: Node = EKS;

/// Long enough for an idle link to notice it, and too short for a reset.
const GAP: Duration = Duration::from_millis(2_500);

const CALLS: usize = 20;
const CALL_LIMIT: Duration = Duration::from_secs(20);

/// What the caller has, or what differs from the usual run with a sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setup {
    Gateway,
    Sidecar,
    RateLimitedStandby,
    DrainedStandby,
    NoRetries,
    Affinity,
    Posts,
}

impl Setup {
    /// The caller's TrafficPolicy, without its target.
    fn policy(self) -> Option<Value> {
        match self {
            Self::NoRetries => Some(json!({ "retries": { "attempts": 0 } })),
            Self::Affinity => Some(
                json!({ "loadBalancing": { "algorithm": "ConsistentHash", "hashOn": { "address": true } } }),
            ),
            _ => None,
        }
    }

    fn standby_status(self) -> u16 {
        if self == Self::RateLimitedStandby {
            429
        } else {
            503
        }
    }
}

/// Interrupts the link under slow calls. Returns a line with figures for each run.
///
/// # Errors
/// A call has lost its first try, or the standby got the wrong number of copies.
pub async fn short_gap(lab: &mut Lab) -> Result<String> {
    let mut lines = Vec::new();

    for (setup, expected) in [
        (Setup::Gateway, 1..=CALLS),
        (Setup::Sidecar, 1..=CALLS),
        (Setup::RateLimitedStandby, 1..=CALLS),
        (Setup::DrainedStandby, 0..=0),
        (Setup::NoRetries, 0..=0),
        (Setup::Affinity, 0..=0),
        (Setup::Posts, 0..=0),
    ] {
        let calls = calls_in_gap(lab, setup)
            .await
            .with_context(|| format!("{setup:?}"))?;
        lab.check_processes(&[])?;
        lab.stop().await?;

        let lost = calls.iter().find(|call| !call.is_served_by(SERVER));
        ensure!(
            lost.is_none(),
            "{setup:?}: a call has lost its first try: {lost:?}"
        );

        let visits = lab.server(STANDBY, "web").visits();
        let copies = visits
            .iter()
            .filter(|visit| calls.iter().any(|call| call.id == visit.call))
            .count();
        let line = format!("{setup:?}: {CALLS} calls were served, and the standby got {copies} copies");
        ensure!(expected.contains(&copies), "{line}");
        lines.push(line);
    }
    Ok(lines.join("\n"))
}

async fn calls_in_gap(lab: &mut Lab, setup: Setup) -> Result<Vec<Call>> {
    let caller = start(lab, setup).await?;
    let slow = Request {
        work: Some(GAP),
        is_post: setup == Setup::Posts,
        ..Request::quick(CALL_LIMIT)
    };

    let visits = || lab.server(SERVER, "web").visits().len();
    let earlier_visits = visits();
    let gap = async {
        until("the server has all calls", SETTLE_LIMIT, async || {
            let arrived = visits() - earlier_visits;
            ensure!(arrived >= CALLS, "it has {arrived}");
            Ok(())
        })
        .await?;

        lab.network.impose(&[Fault::Isolated(SERVER)])?;
        sleep(GAP).await;
        lab.network.impose(&[])
    };

    let ((), calls) = tokio::try_join!(gap, caller.call(Load::of([slow; CALLS])))?;
    Ok(calls)
}

/// Returns a client with a pool, once its calls go to [`SERVER`].
async fn start(lab: &mut Lab, setup: Setup) -> Result<Caller> {
    if let Some(mut spec) = setup.policy() {
        spec["targetRefs"] = json!([{ "kind": "Service", "name": "web" }]);
        let policy = object("mesh.tombolo.io/v1alpha1", "TrafficPolicy", "web", spec);
        lab.layout.apply(CALLER, "policy", &[policy])?;
    }

    let web = Service::new("web", Port::new("http", pair::PORT, Protocol::Http), 2);
    let exporters = [SERVER, STANDBY].map(|node| Cluster::new(node).exporting([web.clone()]));
    let home = Cluster::new(CALLER).with(Role::Sidecar);
    lab.start(Clusterset {
        links: vec![
            (CALLER, SERVER, Link::clean(20)),
            (CALLER, STANDBY, Link::clean(120)),
        ],
        ..Clusterset::of([home].into_iter().chain(exporters))
    })
    .await?;

    lab.server(STANDBY, "web").behave(Behaviour {
        errors: Share::All,
        error_status: setup.standby_status(),
        ..Behaviour::HEALTHY
    });

    let caller = Caller {
        node: CALLER,
        address: lab.address(CALLER, "web", setup != Setup::Gateway).await?,
        kind: ClientKind::Pool,
    };
    let probes = || Load::of([Request::quick(CALL_LIMIT); CALLS]);
    let is_preferred = async || caller.check_served_by(SERVER, probes()).await;
    until("the nearer cluster gets all calls", SETTLE_LIMIT, is_preferred).await?;

    if setup == Setup::DrainedStandby {
        let drain = format!("drain {} --steps 0 --step-duration 1s", STANDBY.name);
        lab.must(&drain).await?;
    }
    Ok(caller)
}
