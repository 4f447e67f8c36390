//! Egress modes with connections that nftables redirect. Each test has a network and a file `/etc/hosts` of its own. Needs root.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use nix::unistd::{Uid, setfsuid};
use parking_lot::Mutex;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use serde_json::json;
use tombolo_capture::Exclusions;
use tombolo_clusterset::mesh::SIDECAR_UID;
use tombolo_clusterset::mesh::calls::CallsAnswer;
use tombolo_clusterset::mesh::egress::EgressCount;
use tombolo_clusterset::model::snapshot::known_addresses;
use tombolo_test_support::fixtures::{self, key};
use tombolo_traffic::Kind;

use super::external::{Pod, snapshot_with};
use super::site::{ask_admin, in_time};

pub(super) const APPLICATION_UID: u32 = 1000;

pub(super) const LISTED: &str = "192.0.2.1";
pub(super) const UNLISTED: &str = "192.0.2.2";
pub(super) const IN_RANGE: &str = "192.0.2.130";
const ENDPOINT: &str = "10.1.0.7";
const CLUSTER_IP: &str = "10.96.0.1";

/// At this port, servers speak first.
pub(super) const SMTP: u16 = 25;

/// The servers that have accepted a connection.
pub(super) type Reached = Arc<Mutex<BTreeSet<&'static str>>>;

/// Runs `test` with a sidecar whose namespace has this egress mode.
fn in_pod(mode: &'static str, test: impl AsyncFnOnce(Pod, Reached) + Send + 'static) {
    in_network(async move |reached| test(Pod::capturing(snapshot(mode)).await, reached).await);
}

/// Runs `test` as the sidecar's user, in a network with the servers and with the rules of a pod.
pub(super) fn in_network(test: impl AsyncFnOnce(Reached) + Send + 'static) {
    let hosts = format!(
        "{LISTED} listed.example a.wild.example\n{UNLISTED} unlisted.example foreign.example\n{ENDPOINT} inner.wild.example\n127.0.0.1 own.wild.example\n"
    );
    let start_servers = || {
        let reached = Reached::default();
        for address in [LISTED, UNLISTED, IN_RANGE, ENDPOINT, CLUSTER_IP] {
            execute(&format!("ip address add {address}/32 dev lo"));
            for port in [SMTP, 80, 443, 5432] {
                serve(address, port, Arc::clone(&reached));
            }
        }
        reached
    };
    in_namespaces("/etc/hosts", hosts, start_servers, test);
}

/// Runs `prepare` in a new network in which the file `path` has `content`. Then runs `test` as the sidecar's user, with the rules of a pod.
pub(super) fn in_namespaces<T>(
    path: &'static str,
    content: String,
    prepare: impl FnOnce() -> T + Send + 'static,
    test: impl AsyncFnOnce(T) + Send + 'static,
) {
    let run = move || {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();

        // It concerns this thread and those that it starts.
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("namespaces need root");
        execute("mount --make-rprivate /");
        execute(&format!("mount --bind {} {path}", file.path().display()));
        execute("ip link set lo up");
        let prepared = prepare();

        tombolo_capture::load(&Exclusions::default()).unwrap();
        let own = setfsuid(Uid::from_raw(SIDECAR_UID));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build();
        runtime.unwrap().block_on(test(prepared));
        setfsuid(own);
    };
    thread::spawn(run).join().unwrap();
}

pub(super) fn execute(line: &str) {
    let mut words = line.split(' ');
    assert!(
        Command::new(words.next().unwrap())
            .args(words)
            .status()
            .unwrap()
            .success(),
        "{line}"
    );
}

/// Answers everything with a response that names the server.
fn serve(address: &'static str, port: u16, reached: Reached) {
    let listener = TcpListener::bind((address, port)).unwrap();
    let answer = move |mut stream: TcpStream| {
        if port == SMTP || stream.read(&mut [0; 8192]).is_ok_and(|read| read > 0) {
            let body = format!("from {address}.");
            let response = format!(
                "HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(response.as_bytes()).unwrap();
        }
    };
    thread::spawn(move || {
        for stream in listener.incoming() {
            reached.lock().insert(address);
            thread::spawn(move || answer(stream.unwrap()));
        }
    });
}

pub(super) fn snapshot(mode: &str) -> tombolo_clusterset::Snapshot {
    let port = |number: u16, protocol: &str| json!({ "number": number, "protocol": protocol });
    let web = [port(80, "HTTP"), port(443, "TLS")];
    let detour = json!([{ "match": [{ "uri": { "prefix": "/detour" } }], "route": [{ "destination": { "host": "foreign.example" } }] },
                        { "route": [{ "destination": { "host": "listed.example" } }] }]);
    // In other modes, the entry would decide about all calls to this address.
    let claimed = Vec::from_iter((mode == "Registered").then_some(UNLISTED));
    let mut snapshot = snapshot_with(&[
        // Another team tries to open its server, also under the name of a listed one.
        (
            "bank",
            Kind::ServiceEntry,
            json!({ "hosts": ["foreign.example", "a.wild.example"], "ports": web, "addresses": claimed,
                                            "resolution": "STATIC", "endpoints": [{ "address": UNLISTED }] }),
        ),
        (
            "bank",
            Kind::VirtualService,
            json!({ "hosts": ["listed.example"], "http": detour }),
        ),
        ("shop", Kind::AccessPolicy, json!({ "egress": mode })),
        (
            "shop",
            Kind::ServiceEntry,
            json!({ "hosts": ["listed.example"], "ports": [web[0], web[1], port(5432, "TCP"), port(SMTP, "TCP")] }),
        ),
        (
            "tombolo-system",
            Kind::ServiceEntry,
            json!({ "hosts": ["*.wild.example"], "ports": web }),
        ),
        (
            "shop",
            Kind::ServiceEntry,
            json!({ "hosts": ["range.example"], "addresses": ["192.0.2.128/25"], "ports": [port(5432, "TCP")] }),
        ),
    ]);
    let mut service = fixtures::snapshot().imports[&key("shop/checkout")]
        .as_ref()
        .clone();
    service.ips = vec![CLUSTER_IP.parse().unwrap()];
    service.clusters.retain(|cluster, _| *cluster == snapshot.cluster);
    let slices = &mut service.clusters.values_mut().next().unwrap().slices;
    slices[0].endpoints[0].address = ENDPOINT.parse().unwrap();
    snapshot.services.insert(service.key.clone(), Arc::new(service));
    snapshot.addresses = known_addresses(&snapshot, &snapshot.addresses);
    snapshot
}

/// Sends `bytes` as the application. Returns what arrives before the connection ends in any way.
pub(super) fn call(address: &str, port: u16, bytes: &[u8]) -> String {
    let to = SocketAddr::new(address.parse::<IpAddr>().unwrap(), port);
    let exchange = || {
        setfsuid(Uid::from_raw(APPLICATION_UID));
        let mut stream = TcpStream::connect(to).unwrap();
        let mut answer = Vec::new();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        if let Err(error) = stream
            .write_all(bytes)
            .and_then(|()| stream.read_to_end(&mut answer))
        {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{to}");
        }
        String::from_utf8_lossy(&answer).into_owned()
    };
    thread::scope(|scope| scope.spawn(exchange).join().unwrap())
}

fn request(line: &str, host: &str) -> Vec<u8> {
    format!("{line} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").into_bytes()
}

pub(super) fn get(host: &str) -> Vec<u8> {
    request("GET /", host)
}

/// A ClientHello. For an address it has no SNI.
pub(super) fn hello(name: &'static str) -> Vec<u8> {
    let config = ClientConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap();
    let config = config
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    let mut bytes = Vec::new();
    ClientConnection::new(config.into(), name.try_into().unwrap())
        .unwrap()
        .write_tls(&mut bytes)
        .unwrap();
    bytes
}

pub(super) const BINARY: &[u8] = &[0, 0, 0, 8, 4, 210, 22, 47];

/// The rows of `tombolo get egress`, when they have this number of `calls`. A count can wait for the resolver.
pub(super) async fn counts(pod: &Pod, calls: u64) -> Vec<EgressCount> {
    let complete = async {
        loop {
            let answer = ask_admin(pod.admin, "/calls").await;
            let answer: CallsAnswer = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
            let sum: u64 = answer.egress.iter().map(|row| row.calls).sum();
            assert!(sum <= calls, "{calls} calls were made: {:#?}", answer.egress);
            if sum == calls {
                return answer.egress;
            }
        }
    };
    in_time(complete).await
}

async fn counted(pod: &Pod, calls: u64) -> Vec<String> {
    let row = |EgressCount { call, calls, .. }| {
        format!(
            "{} {} {} {} {calls}",
            call.host,
            call.port,
            call.protocol.as_str(),
            call.outcome.as_str()
        )
    };
    counts(pod, calls).await.into_iter().map(row).collect()
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn no_connection_reaches_an_unlisted_server() {
    in_pod("Registered", async |pod, reached| {
        let keep_alive = b"GET / HTTP/1.1\r\nHost: listed.example\r\n\r\n";
        let table = [
            (LISTED, 80, get("listed.example"), LISTED),
            (LISTED, 443, hello("listed.example"), LISTED),
            (LISTED, 5432, BINARY.to_vec(), LISTED),
            (LISTED, SMTP, Vec::new(), LISTED),
            (IN_RANGE, 5432, BINARY.to_vec(), IN_RANGE),
            (ENDPOINT, 443, hello("unlisted.example"), ENDPOINT),
            (ENDPOINT, SMTP, Vec::new(), ENDPOINT),
            (CLUSTER_IP, 5432, BINARY.to_vec(), CLUSTER_IP),
            // The name of a listed server leads to that server.
            (UNLISTED, 80, get("listed.example"), LISTED),
            (
                UNLISTED,
                80,
                request("GET http://listed.example/", "listed.example"),
                LISTED,
            ),
            (UNLISTED, 80, get("a.wild.example"), LISTED),
            (UNLISTED, 443, hello("listed.example"), LISTED),
            (UNLISTED, 443, hello("a.wild.example"), LISTED),
            (UNLISTED, 5432, hello("listed.example"), LISTED),
        ];
        for (address, port, bytes, server) in table {
            let answer = call(address, port, &bytes);
            assert!(
                answer.ends_with(&format!("from {server}.")),
                "{address}:{port} {}: {answer}",
                bytes.escape_ascii()
            );
        }
        let table = [
            (UNLISTED, 80, get("unlisted.example"), "403 "),
            (UNLISTED, 80, get(UNLISTED), "403 "),
            (UNLISTED, 80, get("foreign.example"), "403 "),
            (UNLISTED, 80, get("*.wild.example"), "403 "),
            (UNLISTED, 80, get("unknown.wild.example"), "503 "),
            (UNLISTED, 443, get("listed.example"), "403 "),
            (
                UNLISTED,
                80,
                request("CONNECT listed.example:80", "listed.example"),
                "403 ",
            ),
            (LISTED, 80, request("GET /detour", "listed.example"), "500 "),
            (
                UNLISTED,
                80,
                [keep_alive.as_slice(), &get("unlisted.example")].concat(),
                "200 ",
            ),
            (UNLISTED, 443, hello("unlisted.example"), ""),
            (UNLISTED, 443, hello("foreign.example"), ""),
            (UNLISTED, 443, hello("unknown.wild.example"), ""),
            (UNLISTED, 443, hello(UNLISTED), ""),
            // Another site can have the address of a listed one.
            (LISTED, 443, hello("unlisted.example"), ""),
            (UNLISTED, 5432, BINARY.to_vec(), ""),
            (UNLISTED, 80, BINARY.to_vec(), ""),
            (UNLISTED, SMTP, Vec::new(), ""),
            (IN_RANGE, 443, BINARY.to_vec(), ""),
        ];
        for (address, port, bytes, status) in table {
            let answer = call(address, port, &bytes);
            assert_eq!(
                answer.get(9..13).unwrap_or(&answer),
                status,
                "{address}:{port} {}: {answer}",
                bytes.escape_ascii()
            );
        }
        assert_eq!(*reached.lock(), [LISTED, IN_RANGE, ENDPOINT, CLUSTER_IP].into());
        let rows = counted(&pod, 30).await;
        for row in [
            "unlisted.example 443 TLS refused 1",
            "192.0.2.1 443 TLS refused 1",
            "listed.example 443 TLS listed 2",
            "192.0.2.2 25 TCP refused 1",
        ] {
            assert!(rows.iter().any(|found| found == row), "{row}: {rows:#?}");
        }
    });
}

/// Calls the address of the unlisted server in every way. The name of the listed one leads to that.
fn every_call_passes() {
    for (port, bytes, server) in [
        (80, get("unlisted.example"), UNLISTED),
        (80, get("listed.example"), LISTED),
        (80, get("not.in.dns.example"), UNLISTED),
        (80, request("GET /a b", "unlisted.example"), UNLISTED),
        (443, hello("unlisted.example"), UNLISTED),
        (443, hello("listed.example"), LISTED),
        (
            5432,
            request("GET http://listed.example/", "listed.example"),
            UNLISTED,
        ),
        (5432, BINARY.to_vec(), UNLISTED),
        (SMTP, Vec::new(), UNLISTED),
    ] {
        let answer = call(UNLISTED, port, &bytes);
        assert!(
            answer.ends_with(&format!("from {server}.")),
            "{port} {}: {answer}",
            bytes.escape_ascii()
        );
    }
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn audit_counts_by_host_if_that_leads_to_the_called_address() {
    in_pod("Audit", async |pod, _| {
        every_call_passes();
        assert!(call(ENDPOINT, 80, &get("checkout")).ends_with(&format!("from {ENDPOINT}.")));
        let expected = [
            "192.0.2.2 25 TCP unlisted 1",
            "192.0.2.2 80 HTTP unlisted 1",
            "192.0.2.2 80 TCP unlisted 1",
            "192.0.2.2 5432 TCP unlisted 2",
            "listed.example 80 HTTP listed 1",
            "listed.example 443 TLS listed 1",
            "unlisted.example 80 HTTP unlisted 1",
            "unlisted.example 443 TLS unlisted 1",
        ];
        assert_eq!(counted(&pod, 9).await, expected);
        let series = r#"tombolo_sidecar_egress_calls_total{host="unlisted.example",port="443",protocol="TLS",outcome="unlisted"} 1"#;
        let metrics = ask_admin(pod.admin, "/metrics").await;
        assert!(metrics.contains(series), "{metrics}");
    });
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn any_neither_counts_nor_refuses() {
    in_pod("Any", async |pod, _| {
        every_call_passes();
        assert_eq!(counted(&pod, 0).await, [""; 0]);
    });
}
