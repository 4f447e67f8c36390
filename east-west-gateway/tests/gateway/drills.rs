//! Drills: clients do not notice silent failures.

use std::time::Duration;

use tombolo_clusterset::LinkState;
use tombolo_clusterset::operations::drill::DrillKind;
use tombolo_gateway::Transport;
use tombolo_wire::v1;

use crate::agent::{UNANSWERED_DRILL, count};
use crate::backend::{self, ask};
use crate::world::{Service, Site, TIMEOUT, World};

const THREE: [(&str, bool); 3] = [("aks", false), ("gke", false), ("kind", false)];

/// The cluster that serves `aks` while all is well. Its cost decides that, because round trips on loopback
/// are noise.
const PREFERRED: &str = "kind";

pub(crate) fn drill(kind: DrillKind, target: &str, milliseconds: [u64; 3]) -> v1::DrillsUpdate {
    let [baseline_ms, duration_ms, recovery_ms] = milliseconds;
    let drill = v1::Drill {
        id: 7,
        kind: v1::DrillKind::from(kind).into(),
        target: target.to_owned(),
        from: "aks".to_owned(),
        service: Some(v1::ServiceKey {
            namespace: "shop".to_owned(),
            name: "web".to_owned(),
        }),
        rate_per_second: 100,
        baseline_ms,
        duration_ms,
        recovery_ms,
        ..Default::default()
    };
    v1::DrillsUpdate {
        drill: Some(drill),
        ..Default::default()
    }
}

async fn world_of_two_servers() -> (World, Vec<Site>) {
    let world = World::new(&THREE);
    let gke = world.backend("gke", 0);
    let kind = world.backend("kind", 0);
    let world = world.with(Service {
        cheapest: Some(PREFERRED),
        ..Service::tcp("web", 0).at("gke", [gke]).at("kind", [kind])
    });
    backend::tcp(gke, "gke").await;
    backend::tcp(kind, "kind").await;
    let sites = world.start_all(Transport::Auto).await;
    (world, sites)
}

async fn run_drill(kind: DrillKind) {
    let (world, mut sites) = world_of_two_servers().await;
    // A flow costs unoptimised gateways 5 ms of CPU, and several tests run at once.
    let mut update = drill(kind, PREFERRED, [1_000, 2_500, 1_500]);
    update.drill.as_mut().unwrap().rate_per_second = 40;
    for site in &sites {
        site.agent.drills.send_replace(update.clone());
    }
    // Clients of the VIP are served during the whole drill.
    let mut answers = Vec::new();
    for _ in 0..160 {
        let vip = world.vip("aks", 0);
        let pause = tokio::time::sleep(Duration::from_millis(25));
        answers.push(tokio::spawn(async move {
            tokio::time::timeout(TIMEOUT, ask(vip, "")).await
        }));
        pause.await;
    }
    let mut names = Vec::new();
    for answer in answers {
        // A flow that is open when the path fails waits for its return.
        names.push(answer.await.unwrap().unwrap().unwrap());
    }
    assert_eq!(
        count(names.iter().map(String::as_str)).len(),
        2,
        "both clusters have served"
    );

    let report = tokio::time::timeout(TIMEOUT, sites[0].agent.reports.recv())
        .await
        .unwrap()
        .unwrap();
    assert_eq!((report.drill, report.error.as_str()), (7, ""));
    assert_eq!(report.samples.len(), 200);
    let failures: Vec<_> = report
        .samples
        .iter()
        .filter(|sample| !sample.failure.is_empty())
        .collect();
    assert_eq!(failures, Vec::<&v1::DrillSample>::new(), "no request failed");
    let by_phase = |from_ms: u64, to_ms: u64| {
        let within = report
            .samples
            .iter()
            .filter(|sample| (from_ms * 1_000..to_ms * 1_000).contains(&sample.started_us));
        count(within.map(|sample| sample.served_by.as_str()))
    };
    assert!(by_phase(0, 1_000)[PREFERRED] >= 20, "{:?}", by_phase(0, 1_000));
    assert_eq!(
        by_phase(1_250, 3_400).get(PREFERRED),
        None,
        "{:?}",
        by_phase(1_250, 3_400)
    );
    sites[0].wait_state(PREFERRED, LinkState::Up).await;
}

#[tokio::test]
async fn a_silent_loss_of_a_cluster_fails_no_request() {
    run_drill(DrillKind::ClusterDown).await;
}

#[tokio::test]
async fn a_silently_cut_link_fails_no_request() {
    run_drill(DrillKind::LinkCut).await;
}

#[tokio::test]
async fn an_agent_that_hangs_does_not_stop_later_drills() {
    let (_world, mut sites) = world_of_two_servers().await;
    for (id, tries) in [(UNANSWERED_DRILL, 2), (67, 1)] {
        let mut update = drill(DrillKind::LinkCut, "kind", [100, 100, 100]);
        update.drill.as_mut().unwrap().id = id;
        sites[0].agent.drills.send_replace(update);
        for _ in 0..tries {
            let report = tokio::time::timeout(TIMEOUT, sites[0].agent.reports.recv()).await;
            assert_eq!(report.unwrap().unwrap().drill, id);
        }
    }
}

#[tokio::test]
async fn only_one_of_several_gateways_sends() {
    let (_world, mut sites) = world_of_two_servers().await;
    // If both gateways of a cluster sent requests, the first drill would be reported too.
    for (id, sent_elsewhere) in [(68, true), (69, false)] {
        let mut update = drill(DrillKind::LinkCut, "kind", [100, 1_000, 100]);
        update.drill.as_mut().unwrap().id = id;
        update.sent_elsewhere = sent_elsewhere;
        sites[0].agent.drills.send_replace(update);
        if sent_elsewhere {
            // The gateway still cuts the path.
            sites[0].wait_state("kind", LinkState::Suspect).await;
            sites[0].wait_state("kind", LinkState::Up).await;
        }
    }
    let report = tokio::time::timeout(TIMEOUT, sites[0].agent.reports.recv()).await;
    assert_eq!(report.unwrap().unwrap().drill, 69);
}
