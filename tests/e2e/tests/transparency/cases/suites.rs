//! The test suites of HTTP/2 and gRPC. A case that passes directly must pass through every proxy.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::thread;

use tombolo_test_support::{Running, eventually};

use super::limits::reads_requests;
use super::peer::{Server, TIMEOUT};
use crate::requests::peers::{Programs, program};
use crate::transparency::lab::{Lab, Way};

/// The first way is the reference.
const WAYS: [Way; 4] = [Way::Direct, Way::Gateways, Way::Pair, Way::Far];

/// Where the server of a suite listens. gRPC's takes this port on all addresses, so no service can have it.
const SERVER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 8999);

/// All cases of gRPC's interop client that need no credentials.
const GRPC_CASES: [&str; 19] = [
    "empty_unary",
    "large_unary",
    "client_streaming",
    "server_streaming",
    "ping_pong",
    "empty_stream",
    "timeout_on_sleeping_server",
    "cancel_after_begin",
    "cancel_after_first_response",
    "status_code_and_message",
    "special_status_message",
    "custom_metadata",
    "unimplemented_method",
    "unimplemented_service",
    "pick_first_unary",
    "rpc_soak",
    "channel_soak",
    "orca_per_rpc",
    "orca_oob",
];

/// The cases about load reports need this balancer.
const ORCA_OPTION: &str =
    r#"--service_config_json={"loadBalancingConfig":[{"test_backend_metrics_load_balancer":{}}]}"#;

/// The result of one case.
#[derive(Debug)]
struct Case {
    name: String,
    has_passed: bool,
    output: String,
}

#[test]
#[ignore = "needs Go and a network namespace; `make protocol-suites` runs it"]
fn h2spec_passes_through_proxies_as_it_does_directly() {
    let programs = Programs::get();
    let mut server = Command::new(&programs.peers);
    let _server = Running::start(
        server
            .args(["http2-server", &SERVER.to_string()])
            .stderr(Stdio::null()),
    );

    compare_ways("http2", 135, |address| h2spec(&programs, address));
}

#[test]
#[ignore = "needs Go and a network namespace; `make protocol-suites` runs it"]
fn grpc_interop_passes_through_proxies_as_it_does_directly() {
    let programs = Programs::get();
    let server = program("grpc-server", "google.golang.org/grpc/interop/server");
    let _server = Running::start(Command::new(server).args(["--port", &SERVER.port().to_string()]));

    compare_ways("grpc", 17, |address| {
        GRPC_CASES.map(|name| grpc_case(&programs, address, name)).into()
    });
}

/// Runs `suite` on all ways. With fewer than `passed_min` direct passes, the comparison would prove little.
fn compare_ways(port_name: &str, passed_min: usize, suite: impl Fn(SocketAddr) -> Vec<Case>) {
    let mut lab = Lab::new();
    let services = WAYS.map(|way| lab.service(way, port_name, 1));
    let lab = lab.start();
    eventually(TIMEOUT, "the server listens", || {
        TcpStream::connect(SERVER).is_ok()
    });

    let results = services.map(|service| {
        let way = service.way;
        let address = lab.address(&service);
        let _relay = Server::start(service.servers[0], relay);
        let is_as_intended = || reads_requests(address) == (way != Way::Direct);

        eventually(
            TIMEOUT,
            &format!("{way:?}: a proxy reads the requests"),
            is_as_intended,
        );
        let cases = suite(address);
        assert!(is_as_intended(), "{way:?}: no proxy reads the requests any more");

        for case in cases.iter().filter(|case| !case.has_passed) {
            println!("{port_name}, {way:?}: {} fails", case.name);
        }
        println!(
            "{port_name}, {way:?}: {} of {} cases pass",
            passed(&cases),
            cases.len()
        );
        cases
    });

    let [direct, proxied @ ..] = &results;
    assert!(passed(direct) >= passed_min, "{direct:#?}");

    let mut failures = Vec::new();
    for (way, cases) in WAYS[1..].iter().zip(proxied) {
        assert_eq!(cases.len(), direct.len(), "{way:?}");
        for (case, reference) in cases.iter().zip(direct) {
            if reference.has_passed && !case.has_passed {
                failures.push(format!("{way:?}, {}: {}", case.name, case.output));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

fn passed(cases: &[Case]) -> usize {
    cases.iter().filter(|case| case.has_passed).count()
}

/// Passes the bytes of a connection to [`SERVER`] and back.
fn relay(client: &mut TcpStream) -> io::Result<()> {
    let server = TcpStream::connect(SERVER)?;
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        to.set_nodelay(true)?;
        let copied = io::copy(&mut from, &mut to);
        to.shutdown(Shutdown::Write).and(copied).map(drop)
    };

    thread::scope(|scope| {
        scope.spawn(|| copy(client, &server));
        copy(&server, client)
    })
}

fn h2spec(programs: &Programs, address: SocketAddr) -> Vec<Case> {
    let path = std::env::temp_dir().join(format!("h2spec-{}.xml", std::process::id()));
    let output = Command::new(&programs.h2spec)
        .args([
            "--host",
            &address.ip().to_string(),
            "--port",
            &address.port().to_string(),
        ])
        .args(["--timeout", "5", "--junit-report"])
        .arg(&path)
        .output()
        .expect("h2spec starts");

    let report = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    fs::remove_file(path).expect("the report is removed");

    // The element of a case that has passed is empty.
    let case = |text: &str| {
        let (attributes, content) = text.split_once("</testcase>")?.0.split_once('>')?;
        Some(Case {
            name: attributes.to_owned(),
            has_passed: content.is_empty(),
            output: content.to_owned(),
        })
    };
    report.split("<testcase ").filter_map(case).collect()
}

fn grpc_case(programs: &Programs, address: SocketAddr, name: &str) -> Case {
    // The client has no time limit of its own, and the limits of its soak cases suit only a fast machine.
    let output = Command::new("timeout")
        .arg("120")
        .arg(&programs.grpc_client)
        .args([
            "--server_host",
            &address.ip().to_string(),
            "--server_port",
            &address.port().to_string(),
        ])
        .args([
            "--soak_overall_timeout_seconds=100",
            "--soak_per_iteration_max_acceptable_latency_ms=30000",
        ])
        .args(["--test_case", name])
        .args(name.starts_with("orca").then_some(ORCA_OPTION))
        .output()
        .expect("the client starts");

    Case {
        name: name.to_owned(),
        has_passed: output.status.success(),
        output: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}
