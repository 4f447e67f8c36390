//! Calls that are not served show in the metrics, and raise an alert that names their service.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

use tombolo_test_support::{Clusterset, within};

use super::prometheus::{self, DEADLINE, expect};
use crate::client::{curl, imported, listener, wait_for, with_traffic};
use crate::requests::manifests::exported;
use crate::{AKS, EKS};

const PORT: u16 = 8097;
const SICK_POD: &str = "127.11.1.44";

const GIVES_UP: [&str; 2] = ["--max-time", "1"];
const GRPC: [&str; 2] = ["-H", "Content-Type: application/grpc"];

/// A service, the path of its calls, the options of curl, and the alert. Those without a path lose their pod.
const OUTAGES: [(&str, &str, &[&str], &str); 7] = [
    ("status", "/fail", &[], "TomboloServiceFailing"),
    ("grpc-errors", "/grpc", &GRPC, "TomboloServiceFailing"),
    ("truncated", "/cut", &[], "TomboloServiceFailing"),
    ("hanging", "/hang", &GIVES_UP, "TomboloNewServiceHangs"),
    ("grpc-empty", "", &GRPC, "TomboloServiceFailing"),
    ("tcp-empty", "", &[], "TomboloServiceFailing"),
    ("plain-empty", "", &[], "TomboloServiceFailing"),
];

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_call_counts_when_its_client_gives_up() {
    let mut clusterset = Clusterset::start();
    let pod = start_pod("127.11.1.41");
    export(&clusterset, AKS, "stuck", Some(pod));

    let through_sidecar = listener(&clusterset, AKS, "stuck");
    let through_gateway = imported(&clusterset, AKS, "stuck");
    for (address, path, admin, labels) in [
        (
            through_sidecar,
            "/hang",
            "127.11.0.3:7442",
            [r#"flags="DC""#, r#"code="0""#],
        ),
        (
            through_sidecar,
            "/stall",
            "127.11.0.3:7442",
            [r#"flags="DC""#, r#"code="200""#],
        ),
        (
            through_gateway,
            "/hang",
            "127.11.0.2:7422",
            ["calls_total", "abandoned"],
        ),
    ] {
        wait_for(200, address, "/", &[]);
        let is_counted = |line: &str| {
            line.contains("stuck") && labels.iter().all(|label| line.contains(label)) && !line.ends_with(" 0")
        };

        within(DEADLINE, &format!("{path} has {labels:?}"), || {
            curl(address, path, &GIVES_UP);
            let metrics = curl(admin.parse().expect("an address"), "/metrics", &[]);
            metrics
                .text
                .lines()
                .any(is_counted)
                .then_some(())
                .ok_or("not counted")
        });
    }
    assert_eq!(clusterset.stop(), 0);
}

#[test]
#[ignore = "needs Prometheus; `make integrations` runs it"]
fn each_outage_raises_an_alert() {
    let mut clusterset = Clusterset::start();
    let _prometheus = prometheus::start(&clusterset);
    let pod = start_pod("127.12.1.41");

    for (service, path, options, alert) in OUTAGES {
        export(&clusterset, EKS, service, Some(pod));
        let address = match service.starts_with("plain") {
            true => imported(&clusterset, AKS, service),
            false => listener(&clusterset, AKS, service),
        };
        wait_for(200, address, "/", &[]);

        if path.is_empty() {
            await_result(&format!(
                r#"tombolo:usable_endpoints:max{{service="shop/{service}"}} > 0"#
            ));
            export(&clusterset, EKS, service, None);
            await_result(&format!(
                r#"ALERTS{{severity="critical", service="shop/{service}"}}"#
            ));
        }

        let query = format!(r#"ALERTS{{alertname="{alert}", destination_service_name="{service}"}}"#);
        within(DEADLINE, &query, || {
            curl(address, path, options);
            expect(&query, |_| true)
        });
    }
    assert_eq!(clusterset.stop(), 0);
}

#[test]
#[ignore = "needs Prometheus; `make integrations` runs it"]
fn an_overflow_raises_an_alert() {
    let mut clusterset = Clusterset::start();
    let _prometheus = prometheus::start(&clusterset);
    export(&clusterset, AKS, "spills", Some(start_pod(SICK_POD)));
    export(&clusterset, EKS, "spills", Some(start_pod("127.12.1.44")));

    let address = listener(&clusterset, AKS, "spills");
    wait_for(200, address, "/", &[]);
    with_traffic(&[(address, "/")], || {
        await_result(r#"tombolo:calls:rate5m{destination_service_name="spills"} > 0"#);
    });

    let query = format!(
        r#"ALERTS{{alertname="TomboloServiceOverflows", destination_service_name="spills", from="{AKS}"}}"#
    );
    within(DEADLINE, &query, || {
        curl(address, "/hang-if-sick", &GIVES_UP);
        expect(&query, |_| true)
    });
    assert_eq!(clusterset.stop(), 0);
}

#[test]
#[ignore = "needs Prometheus; `make integrations` runs it"]
fn a_rollout_and_a_drain_page_nobody() {
    let mut clusterset = Clusterset::start();
    export(&clusterset, AKS, "calm", Some(start_pod("127.11.1.43")));
    export(&clusterset, EKS, "calm", Some(start_pod("127.12.1.43")));

    let calls = [imported, listener].map(|address| (address(&clusterset, AKS, "calm"), "/"));
    for (address, path) in calls {
        wait_for(200, address, path, &[]);
    }
    let _prometheus = prometheus::start(&clusterset);

    with_traffic(&calls, || {
        await_result(r#"tombolo:calls:rate5m{destination_service_name="calm"} > 0"#);
        export(&clusterset, AKS, "calm", Some(start_pod("127.11.1.42")));

        let drained = clusterset.tombolo(&["drain", AKS, "--steps=0", "--step-duration=4s"]);
        assert_eq!(drained.code, 0, "{drained:?}");
    });

    clusterset.kill(AKS, None, 10 * DEADLINE);
    await_result(&format!(
        r#"min(min_over_time(tombolo_gateway_link_state{{cluster="{AKS}"}}[5s])) == 3"#
    ));

    let critical = r#"count_over_time(ALERTS{severity="critical"}[1h]) or on () vector(0)"#;
    expect(critical, |samples| samples < 1.0).expect("no critical alert was pending");
    assert_eq!(clusterset.stop(), 0);
}

fn await_result(query: &str) {
    within(DEADLINE, query, || expect(query, |_| true));
}

/// The port is named `tcp` if the service begins so.
fn export(clusterset: &Clusterset, cluster: &str, service: &str, pod: Option<&str>) {
    let endpoints = Vec::from_iter(pod.map(|ip| (ip, "v1")));

    let port_name = if service.starts_with("tcp") { "tcp" } else { "http" };
    let manifests = exported(service, PORT, &endpoints).replace("main", port_name);
    clusterset.apply(cluster, service, &manifests);
}

/// It serves until the process ends, so each test has its own addresses.
fn start_pod(ip: &str) -> &str {
    let listener = TcpListener::bind((ip, PORT)).expect("the address is free");

    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || answer(&stream));
        }
    });
    ip
}

fn answer(mut stream: &TcpStream) -> io::Result<()> {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: String = lines.take_while(|line| !line.is_empty()).collect();
    let path = match head.split(' ').nth(1).unwrap_or_default() {
        "/hang-if-sick" if stream.local_addr()?.ip().to_string() == SICK_POD => "/hang",
        path => path,
    };

    let response = match path {
        "/hang" => None,
        "/fail" => Some("500 X\r\nContent-Length: 0"),
        "/grpc" => Some("200 X\r\nContent-Length: 0\r\ngrpc-status: 13"),
        "/cut" | "/stall" => Some("200 X\r\nContent-Length: 9"),
        _ => Some("200 X\r\nContent-Length: 0"),
    };
    if let Some(response) = response {
        write!(stream, "HTTP/1.1 {response}\r\nConnection: close\r\n\r\n")?;
    }

    if matches!(path, "/hang" | "/stall") {
        loop {
            thread::park();
        }
    }
    Ok(())
}
