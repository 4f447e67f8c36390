//! Access rules for clients without a sidecar, which their gateway names by their address.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::net::TcpSocket;
use tombolo_clusterset::model::pods::Pod;
use tombolo_clusterset::model::snapshot::PolicyObject;
use tombolo_gateway::Transport;

use crate::backend::{self, ask_over};
use crate::world::{Service, Site, World, eventually};

/// Pods of `aks`, by the last byte of their address.
const REPORT: u8 = 200;
const OTHER: u8 = 201;
const NEW: u8 = 202;

/// `aks` has clients and the service 0, and `kind` has the service 1. No endpoint has a sidecar.
struct Clusters {
    world: World,
    sites: Vec<Site>,
}

impl Clusters {
    async fn start() -> Self {
        let world = World::new(&[("aks", false), ("kind", false)]);
        let here = world.backend("aks", 0);
        let there = world.backend("kind", 0);
        let world = world
            .with(Service::tcp("a", 0).at("aks", [here]))
            .with(Service::tcp("k", 1).at("kind", [there]));
        backend::tcp(here, "served").await;
        backend::tcp(there, "served").await;
        let sites = world.start_all(Transport::Auto).await;
        let clusters = Self { world, sites };
        clusters.add_pod(REPORT, "jobs/report");
        clusters.add_pod(OTHER, "jobs/other");
        clusters
    }

    fn add_pod(&self, host: u8, account: &str) {
        let address = self.world.address(host, 0).ip();
        let pod = Arc::new(Pod::new(account.parse().unwrap()));
        self.sites[0]
            .agent
            .pods
            .send_modify(|pods| drop(pods.get_or_insert_default().pods.insert(address, pod)));
    }

    fn set_rule(&self, action: &str, from: Value) {
        let document = json!({
            "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "AccessPolicy",
            "metadata": { "name": "callers", "namespace": "shop" },
            "spec": { "action": action, "rules": [{ "from": [from] }] },
        });
        let policy = Arc::new(PolicyObject {
            created_ms: 0,
            document: document.to_string(),
        });
        for site in &self.sites {
            site.change(|snapshot| {
                drop(
                    snapshot
                        .policies
                        .insert("AccessPolicy/shop/callers".to_owned(), Arc::clone(&policy)),
                )
            });
        }
    }

    async fn is_served(&self, host: u8, service: u8) -> bool {
        let answer = ask_from(self.world.address(host, 0), self.world.vip("aks", service)).await;
        answer.is_ok_and(|answer| answer == "served:")
    }

    /// Waits until both services treat `REPORT` and `OTHER` so.
    async fn await_served(&self, expected: [bool; 2]) {
        for service in [0, 1] {
            eventually(&format!("service {service} serves {expected:?}"), async || {
                let served = [
                    self.is_served(REPORT, service).await,
                    self.is_served(OTHER, service).await,
                ];
                (served == expected).then_some(())
            })
            .await;
        }
    }
}

pub(crate) async fn ask_from(client: SocketAddr, address: SocketAddr) -> std::io::Result<String> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(client)?;
    ask_over(socket.connect(address).await?, "").await
}

fn report(proof: &str) -> Value {
    json!({ "cluster": "aks", "namespace": "jobs", "serviceAccount": "report", "proof": proof })
}

#[tokio::test]
async fn only_rules_that_opt_in_believe_the_address_of_a_client() {
    let clusters = Clusters::start().await;
    for (action, proof, expected) in [
        ("Allow", "Address", [true, false]),
        ("Allow", "Certificate", [false, false]),
        ("Deny", "Address", [false, true]),
        ("Deny", "Certificate", [false, false]),
    ] {
        clusters.set_rule(action, report(proof));
        clusters.await_served(expected).await;
    }
    let calls = clusters.sites[1].http("/calls").await.unwrap();
    assert!(calls.contains(r#""by_address":"jobs/report""#), "{calls}");
}

#[tokio::test]
async fn a_reused_address_has_the_rights_of_its_new_pod() {
    let clusters = Clusters::start().await;
    clusters.set_rule("Allow", report("Address"));
    clusters.await_served([true, false]).await;
    clusters.add_pod(REPORT, "jobs/other");
    clusters.add_pod(OTHER, "jobs/report");
    clusters.await_served([false, true]).await;
}

#[tokio::test]
async fn the_first_call_of_a_new_pod_waits_for_its_name() {
    let clusters = Clusters::start().await;
    clusters.set_rule("Allow", report("Address"));
    clusters.await_served([true, false]).await;
    let refusals = async || {
        let metrics = clusters.sites[1].metrics().await;
        let line = metrics
            .lines()
            .find(|line| line.starts_with("tombolo_gateway_refused_total{refusal=\"not_granted\"}"));
        line.map(str::to_owned)
    };
    let before = refusals().await;
    let appears = async {
        eventually("the exporter asks for the pod", async || {
            (refusals().await != before).then_some(())
        })
        .await;
        clusters.add_pod(NEW, "jobs/report");
    };
    let served = tokio::join!(clusters.is_served(NEW, 0), clusters.is_served(NEW, 1), appears);
    assert_eq!(served, (true, true, ()));
}

#[tokio::test]
async fn a_client_without_a_name_does_not_avoid_a_rule_that_denies() {
    let clusters = Clusters::start().await;
    clusters.set_rule("Deny", report("Address"));
    clusters.await_served([false, true]).await;
    assert_eq!(
        tokio::join!(clusters.is_served(NEW, 0), clusters.is_served(NEW, 1)),
        (false, false)
    );
}
