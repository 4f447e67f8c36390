//! Gateways apply NetworkPolicies to the original caller, and refuse hosts outside their cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpSocket;
use tombolo_clusterset::model::platform::Platform;
use tombolo_clusterset::model::pods::{Labels, Pod};
use tombolo_clusterset::network::{
    Age, Network, Peer, Policy, PolicyName, Requirement, Rule, Selector, Site as Place,
};
use tombolo_gateway::Transport;

use crate::backend;
use crate::client_pods::ask_from;
use crate::http::{Answer, Client, Server, VERSIONS, Version};
use crate::world::{Service, Site, World, eventually, id};

/// Clients of `aks`, by the last byte of their address.
const FRONTEND: u8 = 200;
const STRANGER: u8 = 201;
const NODE: u8 = 202;
const NEW: u8 = 203;
const OUTSIDE: u8 = 204;

/// The service with a pod in `aks`, and the one with a pod in `kind`.
const LOCAL: u8 = 0;
const REMOTE: u8 = 1;
/// The HTTP service with a pod in both.
const SHARED: u8 = 2;

fn pod(namespace: &str, app: &str) -> Arc<Pod> {
    Arc::new(Pod {
        labels: Labels::new([("app", app)]),
        ..Pod::new(format!("{namespace}/default").parse().unwrap())
    })
}

fn app(name: &str) -> Selector {
    Selector(vec![Requirement {
        name: "app".into(),
        values: vec![name.into()],
        is_inverted: false,
    }])
}

/// The pods of this application in any namespace.
fn rule(name: &str) -> Rule {
    let peer = Peer::Pods {
        namespaces: Some(Selector::default()),
        pods: app(name),
    };
    Rule {
        peers: vec![peer],
        ports: Vec::new(),
    }
}

fn only_frontend() -> Policy {
    Policy {
        pods: app("ledger"),
        ingress: Some(vec![rule("tombolo"), rule("frontend")]),
        ..Policy::default()
    }
}

fn egress(caller: &str, callee: &str) -> Policy {
    Policy {
        pods: app(caller),
        egress: Some(vec![rule("tombolo"), rule(callee)]),
        ..Policy::default()
    }
}

struct Clusters {
    world: World,
    sites: Vec<Site>,
}

impl Clusters {
    async fn start(transport: Transport) -> Self {
        let world = World::new(&[("aks", false), ("kind", false)]);
        let backends = ["aks", "kind"].map(|cluster| world.backend(cluster, 0));
        let servers = ["aks", "kind"].map(|cluster| world.backend(cluster, 1));
        let world = world
            .with(Service::tcp("a", LOCAL).at("aks", [backends[0]]))
            .with(Service::tcp("k", REMOTE).at("kind", [backends[1]]))
            .with(
                Service::http("s", SHARED)
                    .at("aks", [servers[0]])
                    .at("kind", [servers[1]]),
            );
        let sites = world.start_all(transport).await;

        for ((site, backend), server) in sites.iter().zip(backends).zip(servers) {
            backend::tcp(backend, "served").await;
            Server::start(server, site.cluster).await;
            site.agent
                .pods
                .send_replace(Some(network(&world, [backend.ip(), server.ip()])));
        }
        Self { world, sites }
    }

    /// Changes the network of both clusters.
    fn change(&self, change: impl Fn(&mut Network)) {
        for site in &self.sites {
            site.agent
                .pods
                .send_modify(|network| change(network.get_or_insert_default()));
        }
    }

    fn apply(&self, name: &str, policy: &Policy) {
        let name = PolicyName {
            namespace: "shop".parse().unwrap(),
            name: name.into(),
        };
        self.change(|network| drop(network.policies.insert(name.clone(), Arc::new(policy.clone()))));
    }

    fn set_pod(&self, host: u8, pod: &Arc<Pod>) {
        let address = self.world.address(host, 0).ip();
        self.change(|network| drop(network.pods.insert(address, Arc::clone(pod))));
    }

    async fn is_served(&self, host: u8, service: u8) -> bool {
        let answer = ask_from(self.world.address(host, 0), self.world.vip("aks", service)).await;
        answer.is_ok_and(|answer| answer == "served:")
    }

    /// One request to the shared service, on a new connection.
    async fn request(&self, host: u8, version: Version) -> Option<Answer> {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(self.world.address(host, 0)).unwrap();
        let stream = socket.connect(self.world.vip("aks", SHARED)).await.unwrap();

        Client::over(stream, version).await.get("/").await.ok()
    }

    /// Waits until `service` treats the frontend, the stranger and the node so.
    async fn await_served_by(&self, service: u8, expected: [bool; 3]) {
        eventually(&format!("service {service} serves {expected:?}"), async || {
            let served = tokio::join!(
                self.is_served(FRONTEND, service),
                self.is_served(STRANGER, service),
                self.is_served(NODE, service)
            );
            (<[bool; 3]>::from(served) == expected).then_some(())
        })
        .await;
    }

    async fn await_served(&self, expected: [bool; 3]) {
        self.await_served_by(LOCAL, expected).await;
        self.await_served_by(REMOTE, expected).await;
    }

    /// The line of the metric `name` of `kind` that has `part`.
    async fn metric_of_exporter(&self, name: &str, part: &str) -> Option<String> {
        let metrics = self.sites[1].metrics().await;
        let mut lines = metrics.lines().filter(|line| line.starts_with(name));
        lines.find(|line| line.contains(part)).map(str::to_owned)
    }
}

fn network(world: &World, ledgers: [IpAddr; 2]) -> Network {
    let address = |host| world.address(host, 0).ip();
    let place = Place {
        gateway: Pod::clone(&pod("tombolo-system", "tombolo")),
        gateway_addresses: Vec::new(),
        nodes: BTreeSet::from([address(NODE)]),
        internal_ips: BTreeSet::from([address(NODE)]),
        bridges: BTreeMap::new(),
        pod_ranges: Vec::new(),
        client_ranges: Vec::new(),
        public_services: BTreeSet::new(),
    };
    let pods = [
        (ledgers[0], "ledger"),
        (ledgers[1], "ledger"),
        (address(FRONTEND), "frontend"),
        (address(STRANGER), "stranger"),
    ];

    Network {
        pods: pods
            .into_iter()
            .map(|(address, app)| (address, pod("shop", app)))
            .collect(),
        site: Some(Arc::new(place)),
        ..Network::default()
    }
}

#[tokio::test]
async fn ingress_policies_apply_to_the_original_caller_unless_they_admit_any() {
    let clusters = Clusters::start(Transport::Auto).await;
    clusters.apply("ledger", &only_frontend());
    clusters.await_served([true, false, false]).await;

    let labels = r#"service="shop/k",reason="ingress",policy="shop/ledger""#;
    let counted = clusters
        .metric_of_exporter("tombolo_gateway_network_denials_total", labels)
        .await;
    assert!(counted.is_some(), "{}", clusters.sites[1].metrics().await);

    let any = Policy {
        admits_any_caller: true,
        ..only_frontend()
    };
    clusters.apply("ledger", &any);
    clusters.await_served([true; 3]).await;
}

#[tokio::test]
async fn a_denied_client_gets_no_response_like_one_that_the_network_plugin_denies() {
    let clusters = Clusters::start(Transport::Auto).await;
    clusters.apply("ledger", &only_frontend());
    clusters.await_served([true, false, false]).await;

    for version in VERSIONS {
        assert_eq!(clusters.request(STRANGER, version).await, None, "{version:?}");
    }
}

#[tokio::test]
async fn a_client_that_one_cluster_denies_does_not_move_the_calls_of_others() {
    let clusters = Clusters::start(Transport::Auto).await;
    clusters.apply("ledger", &only_frontend());
    clusters.await_served([true, false, false]).await;
    clusters.sites[1]
        .agent
        .pods
        .send_modify(|network| network.as_mut().unwrap().policies.clear());
    clusters.await_served_by(REMOTE, [true; 3]).await;

    for round in 0..200 {
        for (client, expected) in [(STRANGER, "kind"), (FRONTEND, "aks")] {
            let answer = clusters.request(client, Version::Http1).await.unwrap();
            assert_eq!(answer.server, expected, "round {round}");
        }
    }
}

#[tokio::test]
async fn egress_policies_apply_to_the_pod_that_is_dialled() {
    let clusters = Clusters::start(Transport::Auto).await;
    clusters.apply("frontend", &egress("frontend", "ledger"));
    clusters.apply("stranger", &egress("stranger", "web"));

    clusters.await_served([true, false, true]).await;
}

#[tokio::test]
async fn a_caller_with_many_labels_and_rules_is_served() {
    let labels = (0..60).map(|number| (format!("example.org/label-{number}"), "v".repeat(63)));
    let frontend = Pod {
        labels: Labels::new(labels.chain([("app".to_owned(), "frontend".to_owned())])),
        ..Pod::clone(&pod("shop", "frontend"))
    };
    let mut policy = egress("frontend", "web");
    let others = (0..300).map(|number| rule(&format!("service-{number}")));
    policy
        .egress
        .get_or_insert_default()
        .extend(others.chain([rule("ledger")]));

    for transport in [Transport::Quic, Transport::H2] {
        let clusters = Clusters::start(transport).await;
        clusters.set_pod(FRONTEND, &Arc::new(frontend.clone()));
        clusters.apply("frontend", &policy);
        clusters.apply("ledger", &only_frontend());
        clusters.await_served([true, false, false]).await;
    }
}

#[tokio::test]
async fn the_first_call_of_a_new_pod_waits_for_its_labels() {
    let clusters = Clusters::start(Transport::Auto).await;
    clusters.apply("ledger", &only_frontend());
    clusters.change(|network| {
        let place = Arc::make_mut(network.site.as_mut().unwrap());
        place.pod_ranges = vec![clusters.world.address(NEW, 0).ip().into()];
    });
    clusters.await_served([true, false, false]).await;

    let refusals = async || {
        clusters
            .metric_of_exporter("tombolo_gateway_refused_total", "not_granted")
            .await
    };
    let before = refusals().await;
    let appears = async {
        eventually("the exporter asks for the pod", async || {
            (refusals().await != before).then_some(())
        })
        .await;
        clusters.set_pod(NEW, &pod("shop", "frontend"));
    };

    let served = tokio::join!(
        clusters.is_served(NEW, LOCAL),
        clusters.is_served(NEW, REMOTE),
        appears
    );
    assert_eq!(served, (true, true, ()));
}

#[tokio::test]
async fn a_pod_without_a_reported_address_does_not_avoid_its_egress_policy() {
    let clusters = Clusters::start(Transport::Auto).await;
    clusters.change(|network| {
        drop(
            network
                .starting
                .insert("shop/new".to_owned(), pod("shop", "stranger")),
        )
    });
    clusters.apply("stranger", &egress("stranger", "web"));
    clusters.await_served([true, false, true]).await;

    assert!(!clusters.is_served(NEW, REMOTE).await);

    clusters.apply("stranger", &egress("stranger", "ledger"));
    clusters.await_served([true; 3]).await;
    assert!(
        clusters.is_served(NEW, REMOTE).await,
        "its policy allows the call"
    );
}

#[tokio::test]
async fn the_last_pods_and_policies_stay_in_force_without_new_ones() {
    let clusters = Clusters::start(Transport::Auto).await;
    clusters.change(|network| network.age = Age::Expired);
    clusters.apply("stranger", &egress("stranger", "web"));
    clusters.await_served([true, false, true]).await;
    assert!(!clusters.is_served(NEW, REMOTE).await, "it may be a new stranger");

    clusters.apply("ledger", &only_frontend());
    clusters.await_served([true, false, false]).await;
}

#[tokio::test]
async fn the_labels_of_a_machine_match_no_selector() {
    let clusters = Clusters::start(Transport::Auto).await;
    clusters.apply("ledger", &only_frontend());
    clusters.await_served([true, false, false]).await;

    clusters.sites[1].change(|snapshot| {
        snapshot.clusters.get_mut(&id("aks")).unwrap().platform = Some(Platform::Machine);
    });
    clusters.await_served_by(REMOTE, [false; 3]).await;
}

#[tokio::test]
async fn a_host_outside_the_cluster_calls_only_from_the_client_ranges() {
    let clusters = Clusters::start(Transport::Auto).await;
    let await_outside = async |expected| {
        let is_so = async || (clusters.is_served(OUTSIDE, REMOTE).await == expected).then_some(());
        eventually(&format!("the host is served: {expected}"), is_so).await;
    };

    await_outside(false).await;
    clusters.await_served([true; 3]).await;

    clusters.change(|network| {
        let place = Arc::make_mut(network.site.as_mut().unwrap());
        place.client_ranges = vec![clusters.world.address(OUTSIDE, 0).ip().into()];
    });
    await_outside(true).await;
}

/// The CPU time of this thread. It runs the gateways, their agents, the client and the server.
fn cpu_time() -> Duration {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(statistics.split(' ').next().unwrap().parse().unwrap())
}

/// All policies are in the namespace of both pods, and restrict both directions. That is the worst case.
#[tokio::test]
#[ignore = "needs an idle machine; `make timing` runs it"]
async fn a_thousand_policies_add_at_most_a_tenth_to_the_cpu_of_a_connection() {
    let open = Clusters::start(Transport::Auto).await;
    open.await_served([true; 3]).await;

    let restricted = Clusters::start(Transport::Auto).await;
    for number in 0..998 {
        let name = format!("service-{number}");
        let policy = Policy {
            ingress: only_frontend().ingress,
            ..egress(&name, "ledger")
        };
        restricted.apply(&name, &policy);
    }
    restricted.apply("frontend", &egress("frontend", "ledger"));
    restricted.apply("ledger", &only_frontend());
    restricted.await_served([true, false, false]).await;

    // Short turns give both sides the same speed of the processor.
    let mut times = [Duration::ZERO; 2];
    for _ in 0..100 {
        for (clusters, time) in [&open, &restricted].into_iter().zip(&mut times) {
            let began = cpu_time();
            for _ in 0..30 {
                assert!(clusters.is_served(FRONTEND, REMOTE).await);
            }
            *time += cpu_time() - began;
        }
    }

    let ratio = times[1].div_duration_f64(times[0]);
    println!("with policies, a connection takes {ratio:.3} times the CPU: {times:?}");
    assert!(ratio <= 1.1);
}
