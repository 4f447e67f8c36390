//! The edge with thousands of routes in a real cluster: how soon a new route serves, changes under load, and memory.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec, debian_image};
use tombolo_conformance::GatewayApiSuite;
use tombolo_test_support::within;

use crate::edge::await_address;
use crate::{TIMEOUT, apply, get, run, start_joined};

/// The routes among which new ones are measured, and how many are measured.
const ROUTES: usize = 3_000;
const MEASURED: usize = 200;

/// The routes, each with its own Service, with which memory is measured.
const SERVICES: usize = 5_000;

/// Changes of backend and filter under load.
const CHANGES: usize = 100;

const ROUTES_PATH: &str = "/apis/gateway.networking.k8s.io/v1/namespaces/shop/httproutes";

const GATEWAY: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: one, namespace: shop}
data: {parameters: 'replicas: 1'}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public, namespace: shop}
spec:
  gatewayClassName: tombolo
  infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: one}}
  listeners: [{name: http, protocol: HTTP, port: 80}]
";

#[test]
#[ignore = "needs real clusters; `make edge-scale` runs it"]
fn thousands_of_routes() {
    let suite = GatewayApiSuite::get();
    let image = debian_image("servers:debian", &["nginx", "postgresql", "redis-server"]);
    let suite = suite.expect("the suite is built");
    let image = image.expect("the image is built");
    let (testbed, installation) = start_joined(&[ClusterSpec::numbered(1).quick_dns()], "--edge");
    let cluster = testbed.cluster("c1");
    suite.prepare(cluster).expect("the cluster accepts Gateway API");
    cluster.load_image(&image).expect("the image is loaded");
    run(cluster, &["create", "namespace", "shop"]);
    apply(
        cluster,
        &include_str!("rollout.yaml").replace("replicas: 3", "replicas: 1"),
    );
    apply(cluster, GATEWAY);
    run(
        cluster,
        &[
            "rollout",
            "status",
            "deployment/web",
            "--namespace=shop",
            "--timeout=240s",
        ],
    );
    let address = await_address(&testbed, &installation, "public");
    let proxy = Proxy::start(cluster);
    let mut api = Http::connect(&proxy.address);

    in_parallel(&proxy, 0..ROUTES, |api, number| {
        api.create(ROUTES_PATH, &route(number, "web", 80))
    });
    await_attached(cluster, ROUTES);

    // The edge would close a connection that is silent while the routes are created.
    let mut edge = Http::connect(&address);
    let measure = |number| {
        api.create(ROUTES_PATH, &route(number, "web", 80));
        let took = edge.await_route(number);
        // The next route comes when this one has its status.
        within(TIMEOUT, "the route has a status", || {
            let (_, body) = api.send("GET", "localhost", &format!("{ROUTES_PATH}/r{number}"), None);
            body.contains("Accepted").then_some(()).ok_or("it has none")
        });
        took
    };
    let mut times: Vec<Duration> = (ROUTES..ROUTES + MEASURED).map(measure).collect();
    times.sort();
    let p50 = times[MEASURED / 2];
    let p99 = times[MEASURED * 99 / 100 - 1];
    println!("a new route among {ROUTES} serves after {p50:.1?} (p50) and {p99:.1?} (p99)");

    let requests = thread::scope(|scope| {
        let changing = scope.spawn(|| {
            for change in 0..CHANGES {
                let patch = json!({ "spec": route(0, "web", 80 + change % 2)["spec"] });
                let (status, body) =
                    api.send("PATCH", "localhost", &format!("{ROUTES_PATH}/r0"), Some(&patch));
                assert_eq!(status, 200, "{body}");
            }
        });
        let requests = (0..).take_while(|_| !changing.is_finished());
        requests
            .inspect(|_| assert_eq!(edge.send("POST", "r0.example", "/", Some(&Value::Null)).0, 200))
            .count()
    });
    println!("{CHANGES} changes of backend and filter failed none of {requests} requests");

    let pods = get(cluster, &["pods", "--namespace=shop", "--selector=app=web"]);
    let backend = &pods["items"][0]["status"]["podIP"];
    in_parallel(&proxy, 0..SERVICES, |api, number| {
        let name = format!("s{number}");
        let ports = json!([{ "name": "http", "port": 8080 }]);
        // Headless, so that kube-proxy leaves the processors to the test.
        let service =
            json!({ "metadata": { "name": name }, "spec": { "clusterIP": "None", "ports": ports } });
        api.create("/api/v1/namespaces/shop/services", &service);
        let metadata = json!({ "name": name, "labels": { "kubernetes.io/service-name": name, "service.kubernetes.io/headless": "" } });
        let slice = json!({ "metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": [{ "addresses": [backend] }] });
        api.create("/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices", &slice);
    });
    let mut api = Http::connect(&proxy.address);
    assert_eq!(api.send("DELETE", "localhost", ROUTES_PATH, None).0, 200);
    await_attached(cluster, 0);
    in_parallel(&proxy, 0..SERVICES, |api, number| {
        api.create(ROUTES_PATH, &route(number, &format!("s{number}"), 8080))
    });
    await_attached(cluster, SERVICES);
    Http::connect(&address).await_route(SERVICES - 1);
    let memory = run(
        cluster,
        &[
            "exec",
            "deployment/public-tombolo",
            "--namespace=shop",
            "--",
            "grep",
            "^Rss\\|^Anon",
            "/proc/1/status",
        ],
    );
    println!("the edge with {SERVICES} routes and Services:\n{memory}");
}

fn route(number: usize, backend: &str, port: usize) -> Value {
    let filter = json!({ "type": "RequestHeaderModifier", "requestHeaderModifier": { "set": [{ "name": "x-port", "value": port.to_string() }] } });
    json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": { "name": format!("r{number}") },
        "spec": {
            "parentRefs": [{ "name": "public" }], "hostnames": [format!("r{number}.example")],
            "rules": [{ "filters": [filter], "backendRefs": [{ "name": backend, "port": port }] }],
        },
    })
}

/// Waits until the Gateway has `count` routes, and all of them have their status.
fn await_attached(cluster: &Cluster, count: usize) {
    within(TIMEOUT * 3, &format!("{count} routes are attached"), || {
        let gateway = get(
            cluster,
            &["gateways.gateway.networking.k8s.io/public", "--namespace=shop"],
        );
        let attached = &gateway["status"]["listeners"][0]["attachedRoutes"];
        (*attached == count)
            .then_some(())
            .ok_or_else(|| attached.to_string())?;
        let names = run(
            cluster,
            &[
                "get",
                "httproutes",
                "--namespace=shop",
                "-o=jsonpath={.items[*].status.parents[0].controllerName}",
            ],
        );
        let written = names.split_whitespace().count();
        (written == count)
            .then_some(())
            .ok_or_else(|| format!("{written} have a status"))
    });
}

fn in_parallel(proxy: &Proxy, numbers: std::ops::Range<usize>, work: impl Fn(&mut Http, usize) + Sync) {
    const THREADS: usize = 4;
    thread::scope(|scope| {
        for first in 0..THREADS {
            let own = numbers.clone().skip(first).step_by(THREADS);
            let work = &work;
            scope.spawn(move || {
                own.fold(Http::connect(&proxy.address), |mut api, number| {
                    work(&mut api, number);
                    api
                })
            });
        }
    });
}

/// `kubectl proxy`, so that a request needs no new process.
struct Proxy {
    process: Child,
    address: String,
}

impl Proxy {
    fn start(cluster: &Cluster) -> Self {
        let started = cluster
            .plane()
            .kubectl()
            .args(["proxy", "--port=0"])
            .stdout(Stdio::piped())
            .spawn();
        let mut proxy = Self {
            process: started.expect("kubectl starts"),
            address: String::new(),
        };
        let mut line = String::new();
        let output = proxy.process.stdout.as_mut().expect("its output");
        BufReader::new(output)
            .read_line(&mut line)
            .expect("it names its address");
        proxy.address = line.split_whitespace().last().expect("an address").to_owned();
        proxy
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if let Err(error) = self.process.kill().and_then(|()| self.process.wait()) {
            eprintln!("cannot end kubectl proxy: {error}");
        }
    }
}

/// One connection. A request fails if the server has closed it.
struct Http(BufReader<TcpStream>);

impl Http {
    fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("the server accepts");
        stream
            .set_nodelay(true)
            .and_then(|()| stream.set_read_timeout(Some(TIMEOUT)))
            .expect("the options are set");
        Self(BufReader::new(stream))
    }

    fn create(&mut self, path: &str, object: &Value) {
        let (status, body) = self.send("POST", "localhost", path, Some(object));
        assert_eq!(status, 201, "{body}");
    }

    /// The time until a route serves. Before that, its host has no route.
    fn await_route(&mut self, number: usize) -> Duration {
        let began = Instant::now();
        let host = format!("r{number}.example");
        loop {
            match self.send("GET", &host, "/", None).0 {
                200 => return began.elapsed(),
                status => assert!(status == 404 && began.elapsed() < TIMEOUT, "{host}: {status}"),
            }
            // Without a pause, the requests would take a processor from what is measured.
            thread::park_timeout(Duration::from_millis(1));
        }
    }

    fn send(&mut self, method: &str, host: &str, path: &str, body: Option<&Value>) -> (u16, String) {
        let body = body.map(Value::to_string).unwrap_or_default();
        let kind = if method == "PATCH" {
            "merge-patch+json"
        } else {
            "json"
        };
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: {host}\r\nContent-Type: application/{kind}\r\nContent-Length: {}",
            body.len()
        );
        self.0
            .get_mut()
            .write_all(format!("{head}\r\n\r\n{body}").as_bytes())
            .expect("the request is sent");
        let lines: Vec<String> = std::iter::repeat_with(|| self.line().to_ascii_lowercase())
            .take_while(|line| !line.is_empty())
            .collect();
        let status = lines
            .first()
            .and_then(|line| line.split(' ').nth(1)?.parse().ok());
        let length = lines
            .iter()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = String::new();
        loop {
            let size =
                length.unwrap_or_else(|| u64::from_str_radix(&self.line(), 16).expect("the size of a chunk"));
            (&mut self.0)
                .take(size)
                .read_to_string(&mut body)
                .expect("the body arrives");
            if length.is_some() || self.line().is_empty() && size == 0 {
                return (status.expect("a status"), body);
            }
        }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(
            self.0.read_line(&mut line).expect("a line arrives"),
            0,
            "the connection has ended"
        );
        line.trim_end().to_owned()
    }
}
