//! Primary and standby clusters under `tombolo up`. All three clusters export two services, with opposite priorities.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::Value;
use tombolo_test_support::{Clusterset, HANG_LIMIT, eventually, http_get_within, within};

use crate::client::{LIMIT, imported, listener};
use crate::drains::stage::Server;
use crate::requests::manifests::exported;
use crate::{AKS, EKS, GKE, ONE_BROKER};

/// The clusters, each with the address of its servers.
const CLUSTERS: [(&str, &str); 3] = [(AKS, "127.11.1.40"), (EKS, "127.12.1.40"), (GKE, "127.13.1.40")];

/// A request that was sent before a simulated loss waits until the drill ends. Its caller must give up earlier.
const PATIENCE: Duration = Duration::from_secs(1);

/// A service of `shop`.
#[derive(Clone, Copy)]
struct Service {
    name: &'static str,
    port: u16,
    /// The clusters with the numbers 0, 1 and 2.
    order: [&'static str; 3],
}

const BASKET: Service = Service {
    name: "basket",
    port: 8096,
    order: [AKS, EKS, GKE],
};

const SEARCH: Service = Service {
    name: "search",
    port: 8097,
    order: [GKE, EKS, AKS],
};

struct Stage {
    _servers: Vec<Server>,
    /// It is dropped last, because it holds the addresses of the servers.
    clusterset: Clusterset,
}

impl Stage {
    /// Returns when all calls reach the primaries.
    fn start() -> Self {
        let mut clusterset = Clusterset::relocated();
        let mut servers = Vec::new();
        for service in [BASKET, SEARCH] {
            for (cluster, ip) in CLUSTERS {
                let number = service
                    .order
                    .iter()
                    .position(|one| *one == cluster)
                    .expect("listed");
                // The primary needs no annotation.
                let priority = (number > 0).then(|| number.to_string());
                export(&clusterset, service, cluster, priority.as_deref());

                let address = clusterset.address(&format!("{ip}:{}", service.port));
                servers.push(Server::start(address, cluster));
            }
        }
        clusterset.up_with(&[ONE_BROKER]);

        let stage = Self {
            _servers: servers,
            clusterset,
        };
        stage.await_answers(BASKET, AKS);
        stage.await_answers(SEARCH, GKE);
        stage
    }

    /// Where `cluster` calls `service`: without a sidecar, and with one.
    fn addresses(&self, service: Service, cluster: &str) -> [SocketAddr; 2] {
        [imported, listener].map(|address| address(&self.clusterset, cluster, service.name))
    }

    /// Waits until `server` answers all calls of all clusters.
    fn await_answers(&self, service: Service, server: &str) {
        for (cluster, _) in CLUSTERS {
            self.await_answers_in(cluster, service, server);
        }
    }

    fn await_answers_in(&self, cluster: &str, service: Service, server: &str) {
        for address in self.addresses(service, cluster) {
            within(
                HANG_LIMIT,
                &format!("{server} answers {} in {cluster} at {address}", service.name),
                || {
                    let mut answers = (0..30).map(|_| http_get_within(address, LIMIT));
                    let other = answers.find(|answer| answer.as_deref().ok() != Some(server));
                    other.map_or(Ok(()), Err)
                },
            );
        }
    }

    /// Runs a command that must succeed, and returns its output.
    fn run(&self, command: &str) -> String {
        let finished = self.clusterset.tombolo(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(finished.code, 0, "{command}: {finished:?}");
        finished.stdout
    }

    /// Runs a command that takes the primary of `basket` away. Meanwhile, GKE calls it, and must reach number 1 instead of its own pod.
    fn move_calls(&self, command: &str) -> Value {
        let has_ended = AtomicBool::new(false);
        let servers_at = |address| {
            let mut servers = BTreeSet::new();
            eventually(2 * HANG_LIMIT, "the command ends", || {
                servers.extend(http_get_within(address, PATIENCE).ok());
                has_ended.load(Ordering::SeqCst)
            });
            Vec::from_iter(servers)
        };

        let (finished, servers) = thread::scope(|scope| {
            let callers = self
                .addresses(BASKET, GKE)
                .map(|address| scope.spawn(move || servers_at(address)));
            let words: Vec<&str> = command.split(' ').chain(["-o", "json"]).collect();
            let finished = self.clusterset.tombolo(&words);

            has_ended.store(true, Ordering::SeqCst);
            (
                finished,
                callers.map(|caller| caller.join().expect("the caller ends")),
            )
        });

        assert_eq!(finished.code, 0, "{command}: {finished:?}");
        assert_eq!(servers, [[AKS, EKS], [AKS, EKS]], "{command}");
        finished.json()
    }
}

fn export(clusterset: &Clusterset, service: Service, cluster: &str, priority: Option<&str>) {
    let (_, ip) = CLUSTERS
        .into_iter()
        .find(|(one, _)| *one == cluster)
        .expect("a member");
    let annotation = priority.map(|value| format!("tombolo.io/priority: '{value}'"));
    let head = format!(
        "ServiceExport\nmetadata: {{annotations: {{{}}}, ",
        annotation.unwrap_or_default()
    );

    let manifests = exported(service.name, service.port, &[(ip, "v1")]);
    clusterset.apply(
        cluster,
        service.name,
        &manifests.replace("ServiceExport\nmetadata: {", &head),
    );
}

#[test]
#[ignore = "needs an idle machine; `make e2e` runs it"]
fn all_callers_reach_only_the_primary_of_each_service() {
    let stage = Stage::start();

    let table = stage.run("get exports");
    let rows = table
        .lines()
        .filter(|row| row.starts_with("SERVICE") || row.starts_with("shop/search"));
    let last_column: Vec<_> = rows.filter_map(|row| row.split(' ').next_back()).collect();
    assert_eq!(last_column, ["PRIORITY", "2", "1", "0"], "{table}");

    let explained = stage.clusterset.json(&["explain", "shop/basket", "--from", GKE]);
    for (number, cluster) in BASKET.order.into_iter().enumerate() {
        let exporter = &explained["clusters"][number];
        let why = exporter["why"].as_str().expect("a reason");

        assert_eq!(exporter["priority"], number, "{explained}");
        assert!(why.ends_with(&format!("; priority {number}")), "{why}");
        assert_eq!(
            explained["ports"][0]["order"][number]["endpoints"][0]["cluster"],
            cluster
        );
    }
    assert!(!stage.run("status").contains("tombolo.io/priority"));

    println!("an invalid value counts as 0");
    export(&stage.clusterset, BASKET, GKE, Some("last"));
    stage.await_answers_in(GKE, BASKET, GKE);
    for command in ["status", "check", "get exports"] {
        let output = stage.run(command);
        assert!(
            output.contains("tombolo.io/priority is 'last'"),
            "{command}: {output}"
        );
    }

    println!("the primary gives its calls away");
    export(&stage.clusterset, SEARCH, GKE, Some("9"));
    stage.await_answers(SEARCH, EKS);
}

#[test]
#[ignore = "needs an idle machine; `make e2e` runs it"]
fn drills_and_a_drain_move_the_calls_to_number_1_and_back() {
    let stage = Stage::start();

    for kind in ["service-down", "cluster-down"] {
        let result = stage.move_calls(&format!(
            "drill run --kind={kind} --target={AKS} --from={GKE} --service=shop/basket --http-get=/ --rate=20 \
             --baseline=2s --duration=5s --recovery=10s --latency-budget=1m"
        ));
        assert_eq!(result["verdict"], "passed", "{result}");
        assert!(result["failback_ms"].is_number(), "{result}");
        stage.await_answers(BASKET, AKS);
    }

    let result = stage.move_calls(&format!("drain {AKS} --step-duration=3s"));
    assert_eq!(result["result"], "completed", "{result}");
    stage.await_answers(BASKET, EKS);
    stage.await_answers(SEARCH, GKE);

    stage.run(&format!("undrain {AKS} --step-duration=3s --steps=100"));
    stage.await_answers(BASKET, AKS);
}
