//! Without a policy, no write is processed twice, and no read more than twice.
//!
//! Clients in `home` call a [`store`] that `west` and `north` share. A seed chooses their requests, and the failures that they
//! meet. Each request has a number, so the store can count how often it has processed it. The [`client`]s never repeat one.

mod client;
mod store;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tombolo_test_support::{Clusterset, HANG_LIMIT, eventually, within};

use self::client::{Client, Version};
use self::store::{Pod, Store};
use crate::ONE_BROKER;

/// The clusters of the store, with the second byte of their addresses in the demo.
const EXPORTERS: [(&str, u8); 2] = [("west", 12), ("north", 13)];
const HOME: (&str, u8) = ("home", 11);

/// The pods of `plain` are the store itself. Those of `meshed` are a sidecar in front of it.
const SERVICES: [(&str, u8); 2] = [("plain", 1), ("meshed", 2)];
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
    let seed =
        std::env::var("TOMBOLO_SEED").map_or(SEED, |text| text.parse().expect("TOMBOLO_SEED is a number"));
    let mut rng = StdRng::seed_from_u64(seed);
    let mut stage = Stage::start(&mut rng);

    let mut failures = [
        Failure::Gap,
        Failure::Gap,
        Failure::Loss,
        Failure::ClosingServers,
        Failure::ServerRestart,
        Failure::GatewayRestart,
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

impl Stage {
    fn start(rng: &mut StdRng) -> Self {
        let clusterset = start_clusterset();
        let runtime = Runtime::new().expect("the runtime starts");
        let store = Arc::new(Store::default());

        let mut pods = Vec::new();
        for (cluster, net) in EXPORTERS {
            for number in 1..=PODS {
                let address = clusterset.address(&format!("127.{net}.1.{number}:{PORT}"));
                pods.push(runtime.block_on(Pod::start(cluster, address, Arc::clone(&store))));
            }
        }

        let [plain, meshed] = SERVICES.map(|(service, _)| clusterset_ip(&clusterset, service));
        let mut clients = Vec::new();
        for address in [plain, at_sidecar(plain), at_sidecar(meshed)] {
            for version in [Version::Http1, Version::Http1, Version::Http2] {
                let address = SocketAddr::from((address, PORT));
                clients.push(Client::start(&runtime, address, version, rng.random()));
            }
        }

        Self {
            clients,
            pods,
            store,
            runtime,
            clusterset,
        }
    }

    fn play(&mut self, failure: Failure, cluster: &str) {
        match failure {
            Failure::Gap => {
                let _pause = self.pause_gateway(cluster);
                eventually(HANG_LIMIT, "the link is not up", || !self.is_up(cluster));
            }
            Failure::Loss => {
                let _pause = self.pause_gateway(cluster);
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
        }

        eventually(HANG_LIMIT, "the link is up", || self.is_up(cluster));
    }

    fn pause_gateway(&self, cluster: &str) -> Pause {
        let (pid, _) = within(HANG_LIMIT, "the gateway runs", || {
            self.clusterset.pid(cluster, "gateway").ok_or(cluster)
        });
        kill(pid, Signal::SIGSTOP).expect("the gateway pauses");
        Pause(pid)
    }

    fn is_up(&self, cluster: &str) -> bool {
        let page = self.clusterset.address(&format!("127.{}.0.2:7422", HOME.1));
        let request = b"GET /metrics HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n";
        let metrics =
            tombolo_test_support::tcp_bytes(page, request, HANG_LIMIT).expect("the gateway answers");

        let up = format!("tombolo_gateway_link_state{{cluster=\"{cluster}\",member=\"{cluster}\"}} 1\n");
        String::from_utf8_lossy(&metrics).contains(&up)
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
            eprintln!("the gateway cannot go on: {error}");
        }
    }
}

fn start_clusterset() -> Clusterset {
    let mut clusterset = Clusterset::relocated();
    fs::remove_dir_all(clusterset.clusters()).expect("the demo is removed");

    for (cluster, net) in EXPORTERS.into_iter().chain([HOME]) {
        let folder = clusterset.clusters().join(cluster);
        fs::create_dir_all(folder.join("manifests")).expect("the folder is created");
        fs::write(
            folder.join("cluster.toml"),
            clusterset.relocate(&configuration(cluster, net)),
        )
        .expect("written");
    }
    clusterset.up_with(&[ONE_BROKER]);

    // Only now, because `up` starts sample backends for the endpoints that it finds.
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "shop" } });
    clusterset.apply(HOME.0, "shop", &namespace.to_string());
    for (cluster, net) in EXPORTERS {
        let items = SERVICES
            .into_iter()
            .flat_map(|(service, group)| export(service, net, group));
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": Vec::from_iter(items) });
        clusterset.apply(cluster, "store", &list.to_string());
    }
    clusterset
}

fn configuration(cluster: &str, net: u8) -> String {
    let mut text = format!(
        r#"cluster = "{cluster}"
        agent = {{ manifests = "manifests", vip_range = "127.{net}.64.0/20", admin = "127.{net}.0.1:7412" }}
        gateway = {{ listen = "127.{net}.0.2:7443", admin = "127.{net}.0.2:7422", reset_after_seconds = 3 }}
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
fn export(service: &str, net: u8, group: u8) -> [Value; 3] {
    let metadata =
        json!({ "name": service, "namespace": "shop", "labels": { "kubernetes.io/service-name": service } });
    let ports = json!([{ "name": "http", "port": PORT }]);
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

/// The address of `service` in `home`, once it has both exporters. Only then does the gateway read its requests.
fn clusterset_ip(clusterset: &Clusterset, service: &str) -> Ipv4Addr {
    let address = |imports: &Value| {
        let is_it =
            |item: &&Value| item["seen_from"] == HOME.0 && item["service"] == format!("shop/{service}");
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
