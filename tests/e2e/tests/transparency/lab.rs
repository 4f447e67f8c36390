//! Two clusters, and services that a client in the first one reaches in several ways.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tombolo_test_support::{Clusterset, eventually, within};

/// The clusters, with the second byte of their addresses.
const CLUSTERS: [(&str, u8); 2] = [("near", 11), ("far", 12)];

/// The port of a Gateway for HTTP/2 is so much above the one for HTTP/1.
const HTTP2_OFFSET: u16 = 1_000;

const TIMEOUT: Duration = Duration::from_secs(30);

/// What is between client and server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Direct,
    /// The client's sidecar.
    One,
    /// Two sidecars with mTLS.
    Pair,
    /// Two sidecars in two clusters.
    Far,
    /// Two gateways. The client's cluster exports the service too, but has no pods.
    Gateways,
    /// The edge.
    Edge,
}

#[derive(Debug, Clone)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) way: Way,
    /// Where its servers must listen.
    pub(super) servers: Vec<SocketAddr>,
    /// Where callers connect: the servers, or their sidecar.
    pub(super) endpoints: Vec<SocketAddr>,
}

/// The configuration before the start.
#[derive(Debug)]
pub(super) struct Lab {
    services: Vec<Service>,
    /// For each cluster.
    objects: [Vec<Value>; 2],
}

#[derive(Debug)]
pub(super) struct Running {
    clusterset: Clusterset,
    addresses: BTreeMap<String, SocketAddr>,
}

pub(super) fn object(api: &str, kind: &str, name: &str, spec: &Value) -> Value {
    json!({ "apiVersion": api, "kind": kind, "metadata": { "name": name, "namespace": "shop" }, "spec": spec })
}

impl Lab {
    pub(super) fn new() -> Self {
        // A cluster imports only into namespaces that it has.
        let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "shop" } });
        Self {
            services: Vec::new(),
            objects: [vec![namespace.clone()], vec![namespace]],
        }
    }

    /// Adds a service with `count` endpoints, each in its own zone, and a port with the name `port_name`.
    pub(super) fn service(&mut self, way: Way, port_name: &str, count: u8) -> Service {
        let port = 9000 + u16::try_from(self.services.len()).expect("there are few services");
        let at = |cluster, group| {
            (1..=count)
                .map(|last| SocketAddr::from(([127, cluster, group, last], port)))
                .collect()
        };
        let service = Service {
            name: format!("s{port}"),
            way,
            servers: at(11, 1),
            endpoints: match way {
                Way::Direct | Way::One | Way::Gateways | Way::Edge => at(11, 1),
                Way::Pair => at(11, 2),
                Way::Far => at(12, 2),
            },
        };
        let name = &service.name;
        let ports = json!([{ "name": port_name, "port": port }]);
        let endpoints: Vec<Value> = service
            .endpoints
            .iter()
            .enumerate()
            .map(|(at, one)| json!({ "addresses": [one.ip()], "zone": format!("zone-{at}") }))
            .collect();
        let export = match way {
            Way::Direct | Way::One | Way::Gateways | Way::Edge => json!({}),
            Way::Pair | Way::Far => json!({ "exportedAnnotations": { "tombolo.io/mtls": "required" } }),
        };
        let exported = [
            object("v1", "Service", name, &json!({ "ports": ports })),
            object("multicluster.x-k8s.io/v1beta1", "ServiceExport", name, &export),
        ];
        if way == Way::Gateways {
            self.objects[0].extend(exported.clone());
        }

        let serving = &mut self.objects[usize::from(matches!(way, Way::Far | Way::Gateways))];
        serving.extend(exported);
        serving.extend([
            json!({
                "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
                "metadata": { "name": name, "namespace": "shop", "labels": { "kubernetes.io/service-name": name } },
                "addressType": "IPv4", "ports": ports, "endpoints": endpoints,
            }),
        ]);
        if way == Way::Edge {
            self.objects[0].extend(gateway(name, port));
        }
        self.services.push(service.clone());
        service
    }

    /// Gives the exports of `service` a cap that no case reaches. The gateway of its pods then reads its requests.
    pub(super) fn cap(&mut self, service: &Service) {
        for object in self.objects.iter_mut().flatten() {
            if object["kind"] == "ServiceExport" && object["metadata"]["name"] == service.name {
                object["metadata"]["annotations"] = json!({ "tombolo.io/remote-calls-per-pod": "100000" });
            }
        }
    }

    /// Adds a policy to both clusters.
    pub(super) fn policy(&mut self, policy: &Value) {
        self.objects
            .iter_mut()
            .for_each(|objects| objects.push(policy.clone()));
    }

    pub(super) fn start(self) -> Running {
        let mut clusterset = Clusterset::prepared();
        fs::remove_dir_all(clusterset.clusters()).expect("the demo is removed");
        for (name, net) in CLUSTERS {
            let folder = clusterset.clusters().join(name);
            fs::create_dir_all(folder.join("manifests")).expect("the folder is created");
            fs::write(folder.join("cluster.toml"), self.configuration(name, net)).expect("written");
        }
        clusterset.up();
        // Only now, because `up` starts sample backends for the endpoints that it finds.
        for ((name, _), objects) in CLUSTERS.into_iter().zip(&self.objects) {
            let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects });
            write(&clusterset, name, "all", &list);
        }
        let (addresses, _) = within(TIMEOUT, "all services are imported", || {
            let imports = clusterset.json(&["get", "imports"]);
            let has_edge = self.services.iter().any(|service| service.way == Way::Edge);
            let gateways = if has_edge {
                clusterset.json(&["get", "gateways"])
            } else {
                Value::Null
            };
            let address =
                |service: &Service| Some((service.name.clone(), address(&imports, &gateways, service)?));
            let found: Option<BTreeMap<_, _>> = self.services.iter().map(address).collect();
            found.ok_or_else(|| imports.to_string())
        });
        let running = Running {
            clusterset,
            addresses,
        };
        for service in self.services.iter().filter(|service| service.way != Way::Direct) {
            eventually(TIMEOUT, "the proxy listens", || {
                is_listening(running.address(service))
            });
        }
        running
    }

    /// A cluster with a sidecar for clients, and one for all servers.
    fn configuration(&self, name: &str, net: u8) -> String {
        let mut text = format!(
            r#"cluster = "{name}"
            region = "{name}"
            agent = {{ manifests = "manifests", vip_range = "127.{net}.64.0/20", admin = "127.{net}.0.1:7412" }}
            gateway = {{ listen = "127.{net}.0.2:7443", admin = "127.{net}.0.2:7422" }}
            dns = {{ listen = "127.{net}.0.10:5353", admin = "127.{net}.0.10:7432" }}
            "#
        );
        if self.services.iter().any(|service| service.way == Way::Edge) {
            text += &format!("edge = {{ range = '127.{net}.48.0/24', admin = '127.{net}.0.9:7462' }}\n");
        }
        for (account, range, admin) in [("client", 80, 3), ("server", 96, 4)] {
            text += &format!(
                "[[sidecar]]\nnamespace = 'shop'\nservice_account = '{account}'\n\
                 range = '127.{net}.{range}.0/20'\nadmin = '127.{net}.0.{admin}:7442'\n"
            );
        }
        let way = if name == "far" { Way::Far } else { Way::Pair };
        for service in self.services.iter().filter(|service| service.way == way) {
            for (listen, target) in service.endpoints.iter().zip(&service.servers) {
                text += &format!("[[sidecar.inbound]]\nlisten = '{listen}'\ntarget = '{target}'\n");
            }
        }
        text
    }
}

/// A connection would make the sidecar refuse further ones, because no server runs yet.
fn is_listening(address: SocketAddr) -> bool {
    let listed = Command::new("ss")
        .args(["-Hltn", "src", &address.to_string()])
        .output();
    !listed.expect("ss runs").stdout.is_empty()
}

/// A Gateway for a service. Its first listener keeps HTTP/1, and the next one HTTP/2, so that the server sees the version of the client.
fn gateway(name: &str, port: u16) -> [Value; 3] {
    const API: &str = "gateway.networking.k8s.io/v1";
    let listener = |name: &str, port: u16| json!({ "name": name, "protocol": "HTTP", "port": port });
    let listeners = [listener("one", port), listener("two", port + HTTP2_OFFSET)];
    let route = |kind: &str, section: &str| {
        let rules = json!([{ "backendRefs": [{ "name": name, "port": port }] }]);
        object(
            API,
            kind,
            name,
            &json!({ "parentRefs": [{ "name": name, "sectionName": section }], "rules": rules }),
        )
    };
    [
        object(
            API,
            "Gateway",
            name,
            &json!({ "gatewayClassName": "tombolo", "listeners": listeners }),
        ),
        route("HTTPRoute", "one"),
        route("GRPCRoute", "two"),
    ]
}

/// Where a client calls `service`. Its sidecar has the place of the clusterset IP in its own range.
fn address(imports: &Value, gateways: &Value, service: &Service) -> Option<SocketAddr> {
    if service.way == Way::Direct {
        return Some(service.servers[0]);
    }
    if service.way == Way::Edge {
        let gateway = gateways["items"]
            .as_array()?
            .iter()
            .find(|one| one["name"] == service.name)?;
        let is_ready = gateway["problems"].as_array()?.is_empty();
        return gateway["listeners"][0]["address"]
            .as_str()
            .filter(|_| is_ready)?
            .parse()
            .ok();
    }
    let is_it =
        |item: &&Value| item["seen_from"] == "near" && item["service"] == format!("shop/{}", service.name);
    let import = imports["items"].as_array()?.iter().find(is_it)?;
    let [a, b, c, d] = import["ips"][0].as_str()?.parse::<Ipv4Addr>().ok()?.octets();
    if service.way == Way::Gateways {
        let has_both = import["clusters"].as_array()?.len() == CLUSTERS.len();
        return has_both.then(|| SocketAddr::from(([a, b, c, d], service.servers[0].port())));
    }
    Some(SocketAddr::from(([a, b, c + 16, d], service.servers[0].port())))
}

impl Running {
    /// Where a client calls `service`.
    pub(super) fn address(&self, service: &Service) -> SocketAddr {
        self.addresses[&service.name]
    }

    /// Where clients of HTTP/1 and of HTTP/2 call `service`.
    pub(super) fn addresses(&self, service: &Service) -> [SocketAddr; 2] {
        let first = self.address(service);
        let offset = if service.way == Way::Edge { HTTP2_OFFSET } else { 0 };
        [first, SocketAddr::new(first.ip(), first.port() + offset)]
    }

    /// A figure of the memory of each cluster's gateway, such as `VmRSS:`, in MiB.
    pub(super) fn gateway_memory(&self, field: &str) -> [usize; 2] {
        CLUSTERS.map(|(cluster, _)| {
            let pid = self.clusterset.pid(cluster, "gateway").expect("the gateway runs");
            let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process has a status");
            let line = status
                .lines()
                .find_map(|line| line.strip_prefix(field))
                .expect("the field exists");

            line.trim()
                .trim_end_matches(" kB")
                .parse::<usize>()
                .expect("a number")
                / 1024
        })
    }

    /// The logs of all processes with this role.
    pub(super) fn log(&self, role: &str) -> String {
        let files = fs::read_dir(self.clusterset.data_dir().join("logs")).expect("there are logs");
        let of_role = files
            .flatten()
            .filter(|file| file.file_name().to_string_lossy().contains(role));
        of_role.flat_map(|file| fs::read_to_string(file.path())).collect()
    }

    /// What `explain request` says about a call to `service`.
    pub(super) fn explained(&self, service: &Service) -> Value {
        let url = format!(
            "http://{}.shop.svc.clusterset.local:{}/",
            service.name,
            service.servers[0].port()
        );
        self.clusterset
            .json(&["explain", "request", "GET", &url, "--from", "near"])
    }

    /// Runs the process `role` of `cluster` from the last release, until the result is dropped.
    pub(super) fn replace(&self, cluster: &str, role: &str) -> tombolo_test_support::Running {
        let command = match role {
            "sidecar" => "sidecar --workload shop/client",
            "sidecar-server" => "sidecar --workload shop/server",
            role => role,
        };
        self.clusterset.run_last_release(cluster, role, command)
    }

    /// Adds a policy to both clusters.
    pub(super) fn apply(&self, policy: &Value) {
        for (cluster, _) in CLUSTERS {
            self.apply_to(cluster, policy);
        }
    }

    /// Takes all endpoints out of `services`.
    pub(super) fn remove_endpoints(&self, services: &[&Service]) {
        self.change_endpoints(services, Vec::clear);
    }

    /// Lets all endpoints of `services` fail their readiness probe.
    pub(super) fn make_unready(&self, services: &[&Service]) {
        self.change_endpoints(services, |endpoints| {
            for endpoint in endpoints {
                endpoint["conditions"] = json!({ "ready": false, "serving": false });
            }
        });
    }

    fn change_endpoints(&self, services: &[&Service], change: impl Fn(&mut Vec<Value>)) {
        for (cluster, _) in CLUSTERS {
            let path = self
                .clusterset
                .clusters()
                .join(format!("{cluster}/manifests/all.json"));
            let mut list: Value = serde_json::from_slice(&fs::read(path).expect("read")).expect("JSON");

            for object in list["items"].as_array_mut().expect("a list") {
                let is_named = services
                    .iter()
                    .any(|service| object["metadata"]["name"] == service.name);
                if is_named && object["kind"] == "EndpointSlice" {
                    change(object["endpoints"].as_array_mut().expect("a list"));
                }
            }
            write(&self.clusterset, cluster, "all", &list);
        }
    }

    /// Adds an object to one cluster.
    pub(super) fn apply_to(&self, cluster: &str, object: &Value) {
        let name = object["metadata"]["name"].as_str().expect("a name");
        write(&self.clusterset, cluster, name, object);
    }
}

/// Adds a manifest in one step, so that the agent never reads a part of it.
fn write(clusterset: &Clusterset, cluster: &str, name: &str, content: &Value) {
    let path = clusterset
        .clusters()
        .join(format!("{cluster}/manifests/{name}.json"));
    fs::write(clusterset.path("new"), content.to_string()).expect("written");
    fs::rename(clusterset.path("new"), path).expect("moved");
}
