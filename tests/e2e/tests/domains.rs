//! Workloads of other trust domains, made with go-spiffe, call sidecars and are called by them.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use serde_json::json;
use tombolo_test_support::go::Source;
use tombolo_test_support::openssl::{AUTHORITY, Authority, P384, RSA};
use tombolo_test_support::{Running, eventually, repository, within};

use crate::ca::{findings, output, refused, save};
use crate::client::{LIMIT, assert_answer, curl, listener, wait_for};
use crate::shop::Shop;
use crate::{AKS, EKS};

/// The sidecar of `front` in EKS.
const FRONT: &str = "127.12.1.30:8095";
/// Its application, which speaks both versions of HTTP at one port, unlike nginx.
const APPLICATION: &str = "127.12.1.30:18096";
const SERVER: &str = "127.14.1.1:8443";
const ENDPOINT: &str = "127.14.1.2:8443";

const BILLING: &str = "spiffe://example.org/billing";
const LEDGER: &str = "spiffe://example.org/ledger";
const PUBLISHER: &str = "spiffe://example.org/spire/server";

/// The shop, and the root of `example.org`.
struct World {
    shop: Shop,
    root: Authority,
    /// The trust domain of the clusterset.
    own: String,
    _application: Running,
}

fn program() -> Command {
    let source = Source {
        name: "spiffe",
        folder: repository().join("tests/e2e/spiffe"),
        package: ".".to_owned(),
        linker_flags: "-s -w".to_owned(),
        is_test: false,
    };
    Command::new(source.binary().expect("Go builds the program"))
}

/// A certificate with these names.
fn workload(names: &str, issuer: &Authority) -> Authority {
    let extensions = format!("keyUsage = critical, digitalSignature\nsubjectAltName = URI:{names}");
    Authority::new("workload", P384, &extensions, Some(issuer))
}

impl World {
    /// The brokers count `root` among the public authorities.
    fn start() -> Self {
        let root = Authority::new("example", RSA, AUTHORITY, None);
        let _application = Running::start(program().args(["app", APPLICATION]));
        let shop = Shop::start_with(|clusterset| {
            let config = clusterset.clusters().join(EKS).join("cluster.toml");
            let text = fs::read_to_string(&config).expect("readable");
            fs::write(config, text.replace("127.12.1.30:18095", APPLICATION)).expect("written");
            let file = save(clusterset, "example.pem", &root.certificate);
            clusterset.set_variable("SSL_CERT_FILE", file);
        });
        save(
            &shop.clusterset,
            "own.pem",
            &output(&shop.clusterset, &["ca", "bundle", "--own-roots"]),
        );
        let status = shop.clusterset.tombolo(&["status", "-o", "json"]).json();
        let own = status["group"]["trust_domain"]
            .as_str()
            .expect("a trust domain")
            .to_owned();
        Self {
            shop,
            root,
            own,
            _application,
        }
    }

    fn file(&self, name: &str) -> String {
        self.shop.clusterset.path(name).display().to_string()
    }

    fn run(&self, args: &[&str]) -> String {
        output(&self.shop.clusterset, args)
    }

    fn id(&self, cluster: &str, account: &str) -> String {
        format!("spiffe://{}/cluster/{cluster}/ns/shop/sa/{account}", self.own)
    }

    fn program(&self, command: &str, address: &str, identity: &Authority, id: &str, bundle: &str) -> Command {
        let mut program = program();
        program
            .args([command, address])
            .arg(identity.folder())
            .args([id, &self.file(bundle)]);
        program
    }

    /// Starts a program whose output is in the file `command`.
    fn spawn(&self, command: &str, address: &str, identity: &Authority, id: &str, bundle: &str) -> Running {
        let log = File::create(self.file(command)).expect("created");
        Running::start(self.program(command, address, identity, id, bundle).stdout(log))
    }

    fn printed(&self, command: &str) -> String {
        fs::read_to_string(self.file(command)).expect("readable")
    }

    /// Calls `front` until the output contains `expected`, and returns it.
    fn wait_for_call(&self, caller: &Authority, expected: &str) -> String {
        let call = || {
            let finished = self
                .program("call", FRONT, caller, &self.id(EKS, "front"), "own.pem")
                .output();
            let finished = finished.expect("the program starts");
            let text = String::from_utf8_lossy(&[finished.stdout, finished.stderr].concat()).into_owned();
            if text.contains(expected) {
                Ok(text)
            } else {
                Err(text)
            }
        };
        within(3 * LIMIT, expected, call).0
    }

    /// Opens a connection to `front`, and keeps it until the sidecar closes it.
    fn hold(&self, caller: &Authority) -> Running {
        let running = self.spawn("hold", FRONT, caller, &self.id(EKS, "front"), "own.pem");
        eventually(LIMIT, "the connection is open", || {
            self.printed("hold") == "open 200\n"
        });
        running
    }

    fn wait_until_closed(&self) {
        eventually(2 * LIMIT, "the connection is closed", || {
            self.printed("hold").contains("closed")
        });
    }

    /// The first rule allows all callers of the clusterset.
    fn allow(&self, mtls: &str, id: &str) {
        let rules = json!([{}, { "from": [{ "spiffeId": id }], "ports": [8095], "methods": ["GET"] }]);
        self.shop.policy(
            EKS,
            "AccessPolicy",
            &json!({ "mtls": mtls, "rules": rules }).to_string(),
        );
    }

    /// Routes the calls of AKS for `bare` to the server, which must prove `id`. Returns the address to call.
    fn route_to_server(&self, id: &str) -> SocketAddr {
        const HOST: &str = "ledger.example.org";
        let (address, port) = SERVER.split_once(':').expect("an address");
        let ports =
            json!([{ "number": port.parse::<u16>().expect("a port"), "name": "http", "protocol": "HTTP" }]);
        let route = json!([{ "route": [{ "destination": { "host": HOST, "port": { "number": ports[0]["number"] } } }] }]);
        let objects = [
            (
                "ServiceEntry",
                json!({ "hosts": [HOST], "ports": ports, "resolution": "STATIC", "endpoints": [{ "address": address }] }),
            ),
            (
                "DestinationRule",
                json!({ "host": HOST, "trafficPolicy": { "tls": { "mode": "ISTIO_MUTUAL", "subjectAltNames": [id] } } }),
            ),
            ("VirtualService", json!({ "hosts": ["bare"], "http": route })),
        ];
        let documents = objects.map(|(kind, spec)| {
            let metadata = json!({ "name": "ledger", "namespace": "shop" });
            json!({ "apiVersion": "networking.istio.io/v1", "kind": kind, "metadata": metadata, "spec": spec }).to_string()
        });
        self.shop
            .clusterset
            .apply(AKS, "ledger", &documents.join("\n---\n"));
        listener(&self.shop.clusterset, AKS, "bare")
    }
}

const REFUSED: &str = "remote error: tls";

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn foreign_workloads_call_and_are_called_until_their_domain_is_removed() {
    let world = World::start();
    let clusterset = &world.shop.clusterset;
    let billing = workload(BILLING, &world.root);
    let ledger = workload(LEDGER, &world.root);
    let other = Authority::new("other", P384, AUTHORITY, None);
    let other_file = save(clusterset, "other.pem", &other.certificate);
    refused(
        clusterset,
        &["trust", "add", &world.own, "--bundle", &other_file],
        "is the trust domain of this clusterset",
    );
    refused(clusterset, &["trust", "remove", "example.org"], "is not trusted");
    world.run(&["trust", "add", "other.example", "--bundle", &other_file]);

    world.allow("Permissive", BILLING);
    world.wait_for_call(&billing, REFUSED);
    world.run(&[
        "trust",
        "add",
        "example.org",
        "--bundle",
        &world.file("example.pem"),
    ]);
    let caller = format!("200 By={};URI={BILLING}", world.id(EKS, "front"));
    let answers = world.wait_for_call(&billing, &format!("HTTP/1.1 {caller}"));
    assert!(answers.contains(&format!("HTTP/2.0 {caller}")), "{answers}");
    world.wait_for_call(&ledger, "HTTP/2.0 403");
    // Neither a path nor another trusted domain gives a foreign workload another name.
    let disguised = format!("spiffe://example.org/cluster/{EKS}/role/gateway");
    world.wait_for_call(&workload(&disguised, &world.root), "HTTP/2.0 403");
    world.wait_for_call(&workload(BILLING, &other), REFUSED);
    world.wait_for_call(&workload(&world.id(EKS, "client"), &world.root), REFUSED);
    let access = world.run(&["get", "access", "-o", "json"]);
    assert!(
        access.contains(BILLING) && access.contains(&disguised),
        "{access}"
    );
    world.allow("Strict", "spiffe://example.org/*");
    world.wait_for_call(&ledger, "HTTP/2.0 200");
    wait_for(200, listener(clusterset, AKS, "front"), "/", &[]);

    let client = world.id(AKS, "client");
    let _server = world.spawn("serve", SERVER, &ledger, &client, "own.pem");
    eventually(LIMIT, "the server listens", || TcpStream::connect(SERVER).is_ok());
    let address = world.route_to_server(BILLING);
    assert_answer(&wait_for(503, address, "/", &[]), 503, "not the expected id");
    world.route_to_server(LEDGER);
    assert_answer(
        &wait_for(200, address, "/", &[]),
        200,
        &format!("HTTP/1.1 {client}"),
    );
    assert_answer(
        &curl(address, "/", &["--http2-prior-knowledge"]),
        200,
        &format!("HTTP/2.0 {client}"),
    );

    // A client that stays keeps the connection of its sidecar to the server.
    let mut staying = TcpStream::connect(address).expect("connected");
    std::io::Write::write_all(&mut staying, b"GET / HTTP/1.1\r\nHost: bare\r\n\r\n").expect("sent");
    staying.peek(&mut [0]).expect("answered");
    let open_at_server =
        || world.printed("serve").matches("new").count() - world.printed("serve").matches("closed").count();
    let _held = world.hold(&billing);
    assert!(open_at_server() > 0);
    world.run(&["trust", "remove", "example.org"]);
    world.wait_until_closed();
    eventually(LIMIT, "the server has no connection", || open_at_server() == 0);
    world.wait_for_call(&billing, REFUSED);
    wait_for(503, address, "/", &[]);
    assert_eq!(
        clusterset.json(&["trust", "list"])["items"][0]["domain"],
        "other.example"
    );
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn the_brokers_follow_a_bundle_endpoint() {
    let mut world = World::start();
    let clusterset = &world.shop.clusterset;
    let publish = |roots: &[&Authority]| {
        let pem: String = roots.iter().map(|root| &*root.certificate).collect();
        fs::rename(save(clusterset, "next.pem", &pem), world.file("published.pem")).expect("moved");
    };
    let url = format!("https://{ENDPOINT}/");
    let first = world.file("example.pem");
    let add = ["trust", "add", "example.org", "--url", &url];
    refused(clusterset, &add, "the broker cannot fetch the bundle");
    refused(
        clusterset,
        &["trust", "add", "example.org", "--url", "http://127.14.1.2/"],
        "must begin with https://",
    );
    let publisher = workload(&format!("{PUBLISHER}, IP:127.14.1.2"), &world.root);
    let next = Authority::new("next", P384, AUTHORITY, None);
    publish(&[&world.root]);
    let endpoint = world.spawn("endpoint", ENDPOINT, &publisher, PUBLISHER, "published.pem");
    eventually(LIMIT, "the endpoint listens", || {
        TcpStream::connect(ENDPOINT).is_ok()
    });

    let with_id = |id| [&add[..], &["--bundle", &first, "--endpoint-id", id]].concat();
    refused(clusterset, &with_id(LEDGER), "which is not the expected id");
    world.run(&with_id(PUBLISHER));
    world.allow("Strict", BILLING);
    let old = workload(BILLING, &world.root);
    let new = workload(BILLING, &next);
    world.wait_for_call(&old, "HTTP/2.0 200");
    world.wait_for_call(&new, REFUSED);
    let _held = world.hold(&old);
    publish(&[&world.root, &next]);
    world.wait_for_call(&new, "HTTP/2.0 200");

    // The same server with its certificate from a public authority.
    world.run(&add);
    assert_eq!(
        world.printed("hold"),
        "open 200\n",
        "a connection outlives a change that keeps its root"
    );
    publish(&[&next]);
    world.wait_until_closed();
    world.wait_for_call(&old, REFUSED);

    drop(endpoint);
    eventually(3 * LIMIT, "the status has the failure", || {
        findings(clusterset, "example.org").contains("cannot be fetched")
    });
    assert_eq!(world.shop.clusterset.stop(), 0);
    world.shop.clusterset.up();
    world.wait_for_call(&new, "HTTP/2.0 200");
}
