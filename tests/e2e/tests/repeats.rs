//! Without a policy, no write is processed twice, and no read more than twice.
//!
//! Clients in `home` call a [`store`] that `west` and `north` share. A seed chooses their requests, and the failures that they
//! meet. Each request has a number, so the store can count how often it has processed it. The [`client`]s never repeat one.
//! [`order`] checks that a write which has failed undoes no later one.

mod client;
mod limit;
mod link;
mod order;
mod store;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tombolo_test_support::{Clusterset, HANG_LIMIT, eventually, within};

use self::client::{Client, Version};
use self::store::{Pod, Store};
use crate::ONE_BROKER;

/// The clusters of the store, with the second byte of their addresses in the demo.
const EXPORTERS: [(&str, u8); 2] = [("west", 12), ("north", 13)];
const HOME: (&str, u8) = ("home", 11);

/// The pods of `plain` are the store itself. Those of `meshed` are a sidecar in front of it. `db` does not declare its port as HTTP.
const SERVICES: [(&str, u8); 3] = [("plain", 1), ("meshed", 2), ("db", 1)];
const PODS: u8 = 2;
const PORT: u16 = 9000;

/// `TOMBOLO_SEED` chooses another.
const SEED: u64 = 1;

/// What happens to one cluster of the store.
#[derive(Debug, Clone, Copy)]
enum Failure {
    /// Its gateway pauses until the caller notices it.
    Gap,
    /// Its gateway pauses until the open connections are reset. Their last bytes arrive afterwards.
    Loss,
    /// The store closes the connection instead of answering some requests, however often they come.
    ClosingServers,
    ServerRestart,
    GatewayRestart,
    /// It refuses most calls at its limit.
    Refusals,
}

struct Stage {
    clients: Vec<Client>,
    pods: Vec<Pod>,
    store: Arc<Store>,
    runtime: Runtime,
    clusterset: Clusterset,
}

/// Lets a paused process go on, also if the test fails.
struct Pause(Pid);

#[test]
fn a_store_processes_no_write_twice_and_no_read_more_than_twice() {
    let seed = seed();
    let mut rng = StdRng::seed_from_u64(seed);
    let mut stage = Stage::start(&mut rng);

    let mut failures = [
        Failure::Gap,
        Failure::Gap,
        Failure::Loss,
        Failure::ClosingServers,
        Failure::ServerRestart,
        Failure::GatewayRestart,
        Failure::Refusals,
    ];
    failures.shuffle(&mut rng);

    for failure in failures {
        let serving = stage.until_all_are_served(|_| true);
        let cluster = serving.choose(&mut rng).expect("there are clients");
        stage.play(failure, cluster);

        stage.until_all_are_served(|_| true);
        let excess = stage.store.excess();
        assert!(
            excess.is_empty(),
            "seed {seed}, {failure:?} in {cluster}: {excess:?}"
        );
    }

    assert!(stage.store.has_repeated_a_read(), "no failure has met a request");
}

fn seed() -> u64 {
    std::env::var("TOMBOLO_SEED").map_or(SEED, |text| text.parse().expect("TOMBOLO_SEED is a number"))
}

impl Stage {
    fn start(rng: &mut StdRng) -> Self {
        let mut stage = Self::without_clients();
        for address in stage.addresses() {
            stage.add_clients(address, rng);
        }
        stage
    }

    fn add_clients(&mut self, address: SocketAddr, rng: &mut StdRng) {
        for version in [Version::Http1, Version::Http1, Version::Http2] {
            let client = Client::start(&self.runtime, address, version, rng.random());
            self.clients.push(client);
        }
    }

    /// The ways from `home`: through two gateways, from a sidecar to a gateway, and between two sidecars.
    fn addresses(&self) -> [SocketAddr; 3] {
        let [plain, meshed] =
            ["plain", "meshed"].map(|service| clusterset_ip(&self.clusterset, HOME.0, service));
        [plain, at_sidecar(plain), at_sidecar(meshed)].map(|address| (address, PORT).into())
    }

    fn without_clients() -> Self {
        let runtime = Runtime::new().expect("the runtime starts");
        Self::on(configured(|_| String::new()), runtime)
    }

    fn on(mut clusterset: Clusterset, runtime: Runtime) -> Self {
        start(&mut clusterset);
        let store = Arc::new(Store::default());

        let mut pods = Vec::new();
        for (cluster, net) in EXPORTERS {
            for number in 1..=PODS {
                let address = clusterset.address(&format!("127.{net}.1.{number}:{PORT}"));
                pods.push(runtime.block_on(Pod::start(cluster, address, Arc::clone(&store))));
            }
        }

        Self {
            clients: Vec::new(),
            pods,
            store,
            runtime,
            clusterset,
        }
    }

    fn play(&mut self, failure: Failure, cluster: &str) {
        match failure {
            Failure::Gap => {
                let _pause = self.pause(cluster, "gateway");
                eventually(HANG_LIMIT, "the link is not up", || !self.is_up(cluster));
            }
            Failure::Loss => {
                let _pause = self.pause(cluster, "gateway");
                self.until_all_are_served(|server| server != cluster);
            }
            Failure::ClosingServers => {
                self.store.set_closing(true);
                eventually(HANG_LIMIT, "requests of all methods have met it", || {
                    self.store.has_closed_all_methods()
                });
                self.store.set_closing(false);
            }
            Failure::ServerRestart => {
                for pod in self.pods.iter_mut().filter(|pod| pod.cluster == cluster) {
                    self.runtime.block_on(pod.restart());
                }
            }
            Failure::GatewayRestart => drop(self.clusterset.kill(cluster, Some("gateway"), Duration::ZERO)),
            Failure::Refusals => {
                let before = self.refusals(cluster);
                export_all(
                    &self.clusterset,
                    cluster,
                    &json!({ "tombolo.io/remote-calls-per-pod": "0.1" }),
                );
                eventually(HANG_LIMIT, "the cluster refuses calls", || {
                    self.refusals(cluster) >= before + 100
                });
                export_all(&self.clusterset, cluster, &json!({}));
            }
        }

        eventually(HANG_LIMIT, "the link is up", || self.is_up(cluster));
    }

    fn pause(&self, cluster: &str, role: &str) -> Pause {
        let (pid, _) = within(HANG_LIMIT, "the process runs", || {
            self.clusterset.pid(cluster, role).ok_or(cluster)
        });
        kill(pid, Signal::SIGSTOP).expect("the process pauses");
        Pause(pid)
    }

    fn is_up(&self, cluster: &str) -> bool {
        let up = format!("tombolo_gateway_link_state{{cluster=\"{cluster}\",member=\"{cluster}\"}} 1\n");
        self.metrics(&format!("127.{}.0.2:7422", HOME.1)).contains(&up)
    }

    /// The calls that the gateway and the sidecar of `cluster` have refused.
    fn refusals(&self, cluster: &str) -> u64 {
        let net = net_of(cluster);
        let pages = [format!("127.{net}.0.2:7422"), format!("127.{net}.0.3:7442")];
        let metrics = pages.map(|page| self.metrics(&page)).concat();

        let lines = metrics
            .lines()
            .filter(|line| line.starts_with("tombolo_remote_calls_refused_total"));
        lines
            .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
            .sum()
    }

    fn metrics(&self, page: &str) -> String {
        let page = self.clusterset.address(page);
        let request = b"GET /metrics HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n";
        let metrics =
            tombolo_test_support::tcp_bytes(page, request, HANG_LIMIT).expect("the process answers");

        String::from_utf8_lossy(&metrics).into_owned()
    }

    /// Waits until each client has sent a new request, and a cluster that `is_wanted` has answered it. Returns these clusters.
    fn until_all_are_served(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
        let first_new = client::next_number();
        let server = |client: &Client| {
            let (number, cluster) = client.last_answer().ok_or_else(|| format!("{client:?}"))?;
            (number > first_new && is_wanted(&cluster))
                .then_some(cluster)
                .ok_or_else(|| format!("{client:?}"))
        };

        within(HANG_LIMIT, "all clients are served", || {
            self.clients.iter().map(server).collect()
        })
        .0
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        if let Err(error) = kill(self.0, Signal::SIGCONT) {
            eprintln!("the process cannot go on: {error}");
        }
    }
}

/// `options` returns further keys for the gateway of a cluster, each after a comma.
fn configured(options: impl Fn((&str, u8)) -> String) -> Clusterset {
    let clusterset = Clusterset::relocated();
    fs::remove_dir_all(clusterset.clusters()).expect("the demo is removed");

    for (cluster, net) in EXPORTERS.into_iter().chain([HOME]) {
        let folder = clusterset.clusters().join(cluster);
        fs::create_dir_all(folder.join("manifests")).expect("the folder is created");
        fs::write(
            folder.join("cluster.toml"),
            clusterset.relocate(&configuration(cluster, net, &options((cluster, net)))),
        )
        .expect("written");
    }
    clusterset
}

fn start(clusterset: &mut Clusterset) {
    clusterset.up_with(&[ONE_BROKER]);

    // Only now, because `up` starts sample backends for the endpoints that it finds.
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "shop" } });
    clusterset.apply(HOME.0, "shop", &namespace.to_string());
    for (cluster, _) in EXPORTERS {
        export_all(clusterset, cluster, &json!({}));
    }
}

/// Exports all services of `cluster` with these `annotations`.
fn export_all(clusterset: &Clusterset, cluster: &str, annotations: &Value) {
    let items = SERVICES
        .into_iter()
        .flat_map(|(service, group)| export(service, net_of(cluster), group, annotations));
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": Vec::from_iter(items) });

    clusterset.apply(cluster, "store", &list.to_string());
}

fn net_of(cluster: &str) -> u8 {
    let exporter = EXPORTERS.into_iter().find(|(name, _)| *name == cluster);
    exporter.expect("the cluster exports the store").1
}

fn configuration(cluster: &str, net: u8, options: &str) -> String {
    let mut text = format!(
        r#"cluster = "{cluster}"
        agent = {{ manifests = "manifests", vip_range = "127.{net}.64.0/20", admin = "127.{net}.0.1:7412" }}
        gateway = {{ listen = "127.{net}.0.2:7443", admin = "127.{net}.0.2:7422", reset_after_seconds = 3{options} }}
        dns = {{ listen = "127.{net}.0.10:5353", admin = "127.{net}.0.10:7432" }}
        [sidecar]
        namespace = "shop"
        service_account = "store"
        range = "127.{net}.80.0/20"
        admin = "127.{net}.0.3:7442"
        "#
    );

    for number in (1..=PODS).filter(|_| cluster != HOME.0) {
        text += &format!(
            "[[sidecar.inbound]]\nlisten = '127.{net}.2.{number}:{PORT}'\ntarget = '127.{net}.1.{number}:{PORT}'\n"
        );
    }
    text
}

/// The objects of `service`, whose pods are at 127.`net`.`group`.x.
fn export(service: &str, net: u8, group: u8, annotations: &Value) -> [Value; 3] {
    let labels = json!({ "kubernetes.io/service-name": service });
    let metadata =
        json!({ "name": service, "namespace": "shop", "labels": labels, "annotations": annotations });
    let ports = json!([{ "name": if service == "db" { "tcp" } else { "http" }, "port": PORT }]);
    let endpoints = (1..=PODS).map(|number| json!({ "addresses": [format!("127.{net}.{group}.{number}")] }));
    let spec = match service {
        "meshed" => json!({ "exportedAnnotations": { "tombolo.io/mtls": "required" } }),
        _ => json!({}),
    };

    [
        json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": { "ports": ports } }),
        json!({ "apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport", "metadata": metadata, "spec": spec }),
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata,
            "addressType": "IPv4", "ports": ports, "endpoints": Vec::from_iter(endpoints),
        }),
    ]
}

/// The address of `service` in `cluster`, once it has both exporters. Only then does the gateway read its requests.
fn clusterset_ip(clusterset: &Clusterset, cluster: &str, service: &str) -> Ipv4Addr {
    let address = |imports: &Value| {
        let is_it =
            |item: &&Value| item["seen_from"] == cluster && item["service"] == format!("shop/{service}");
        let import = imports["items"].as_array()?.iter().find(is_it)?;
        let has_both = import["clusters"].as_array()?.len() == EXPORTERS.len();

        import["ips"][0].as_str().filter(|_| has_both)?.parse().ok()
    };

    let imported = || {
        let imports = clusterset.json(&["get", "imports"]);
        address(&imports).ok_or(imports)
    };
    within(HANG_LIMIT, "the store is imported", imported).0
}

/// The sidecar has the place of a clusterset IP in its own range.
fn at_sidecar(address: Ipv4Addr) -> Ipv4Addr {
    let [a, b, c, d] = address.octets();
    Ipv4Addr::new(a, b, c + 16, d)
}
