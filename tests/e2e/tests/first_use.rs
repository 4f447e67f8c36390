//! The first steps of a new user: `up`, a DNS query, an HTTP call, a datagram.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use tombolo_test_support::{
    Clusterset, HANG_LIMIT, Running, binary, dig, eventually, http_get, isolated, lookup, tcp_bytes,
    time_limit, udp_exchange, within,
};

use crate::{AKS, EKS, GKE};

const CHECKOUT: &str = "checkout.shop.svc.clusterset.local";

#[test]
fn a_new_clusterset_works() {
    let clusterset = Clusterset::start_relocated();
    assert!(
        clusterset.ready_after() < time_limit(Duration::from_secs(30)),
        "ready after {:?}",
        clusterset.ready_after()
    );
    up_prints_one_screen(&clusterset);
    await_listeners(&clusterset);
    names_resolve_in_every_cluster(&clusterset);
    headless_names_resolve_to_each_pod(&clusterset);
    other_names_do_not_resolve(&clusterset);
    traffic_stays_local(&clusterset);
    remote_backends_are_reached(&clusterset);
    operator_commands_show_the_clusterset(&clusterset);
    random_bytes_do_not_disturb_any_process(&clusterset);
}

#[test]
#[ignore = "takes the demo's addresses; `make e2e` runs it"]
fn the_demo_works_while_other_programs_have_its_ports() {
    let _others =
        [8080, 8081, 8082].map(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).expect("it is free"));
    let folder = Clusterset::prepared();
    let log = folder.path("up.log");

    let mut up = isolated(binary());
    up.arg("up").current_dir(folder.path(""));
    let _up = Running::start(up.stdout(File::create(&log).expect("a file")));
    let (printed, _) = within(4 * HANG_LIMIT, "up is ready", || {
        let printed = fs::read_to_string(&log).expect("it is readable");
        if printed.contains("Ctrl-C stops everything") {
            Ok(printed)
        } else {
            Err(printed)
        }
    });

    assert!(
        printed.contains("at port 8081, so the demo uses 28081"),
        "{printed}"
    );
    let dns = "127.11.0.10:5353".parse().expect("an address");
    within(HANG_LIMIT, "a service of another cluster answers", || {
        let answer = lookup(dns, "invoices.shop.svc.clusterset.local", "A");
        let ip = answer.addresses().pop().ok_or(answer.rcode)?;
        http_get(SocketAddr::new(ip, 28081)).map_err(|error| error.to_string())
    });
}

#[test]
#[ignore = "needs dig; `make e2e` runs it"]
fn dig_gets_the_same_answers_and_completes_truncated_ones_over_tcp() {
    let clusterset = Clusterset::start();
    await_listeners(&clusterset);
    let server = clusterset.dns(EKS);
    let name = "ledger.shop.svc.clusterset.local";
    for (name, record_type) in [
        (CHECKOUT, "A"),
        (CHECKOUT, "AAAA"),
        (CHECKOUT, "SRV"),
        (name, "A"),
        ("dns-version.clusterset.local", "TXT"),
        ("nothing.shop.svc.clusterset.local", "A"),
        ("example.com", "A"),
    ] {
        assert_eq!(
            dig(server, name, record_type, &[]),
            lookup(server, name, record_type)
        );
    }

    let small = dig(server, name, "SRV", &["+noedns", "+ignore"]);
    let whole = dig(server, name, "SRV", &["+tcp"]);
    let followed = dig(server, name, "SRV", &["+noedns"]);
    assert_eq!(whole.records.len(), 4, "{whole:?}");
    assert_eq!(
        followed.records, whole.records,
        "truncated over UDP ({small:?}), whole after the retry"
    );
}

fn up_prints_one_screen(clusterset: &Clusterset) {
    let printed = clusterset.printed();
    for part in [AKS, EKS, GKE, "Dashboard: http://"] {
        assert!(printed.contains(part), "{part}: {printed}");
    }

    let after_try = printed.lines().skip_while(|line| *line != "Try:").skip(1);
    let suggestions = after_try.take_while(|line| !line.is_empty());
    assert_eq!(suggestions.count(), 3, "{printed}");

    assert!(
        !printed.contains("warning:") && printed.lines().count() <= 24,
        "{printed}"
    );
}

/// `up` waits until the agents have all exports. DNS servers and gateways get them a moment later.
fn await_listeners(clusterset: &Clusterset) {
    let mut names = vec![
        (CHECKOUT.to_owned(), clusterset.port(8080)),
        (
            "invoices.shop.svc.clusterset.local".to_owned(),
            clusterset.port(8081),
        ),
    ];
    names.extend([AKS, GKE].map(|exporter| {
        (
            format!("ledger-1.{exporter}.ledger.shop.svc.clusterset.local"),
            clusterset.port(8082),
        )
    }));

    for cluster in [AKS, EKS, GKE] {
        let addresses = |name: &str| lookup(clusterset.dns(cluster), name, "A").addresses();
        let answers = |(name, port): &(String, u16)| {
            let address = addresses(name).pop();
            address.is_some_and(|address| http_get(SocketAddr::new(address, *port)).is_ok())
        };

        eventually(
            time_limit(Duration::from_secs(1)),
            "all imports are served",
            || !addresses("telemetry.shop.svc.clusterset.local").is_empty() && names.iter().all(answers),
        );
    }
}

/// The address of a ClusterSetIP service in the DNS of `cluster`.
fn clusterset_ip(clusterset: &Clusterset, cluster: &str, name: &str) -> IpAddr {
    let answer = lookup(clusterset.dns(cluster), name, "A");
    let [address] = answer.addresses()[..] else {
        panic!("{name} in {cluster}: {answer:?}")
    };
    address
}

fn names_resolve_in_every_cluster(clusterset: &Clusterset) {
    for cluster in [AKS, EKS, GKE] {
        let server = clusterset.dns(cluster);
        for name in ["checkout", "invoices", "telemetry"] {
            clusterset_ip(clusterset, cluster, &format!("{name}.shop.svc.clusterset.local"));
        }
        let srv = lookup(server, CHECKOUT, "SRV");
        assert_eq!(
            srv.records,
            [format!("0 100 {} {CHECKOUT}.", clusterset.port(8080))],
            "{cluster}: one record, port and own name"
        );
        let named = lookup(server, &format!("_http._tcp.{CHECKOUT}"), "SRV");
        assert_eq!(named.records, srv.records, "{cluster}");
        let version = lookup(server, "dns-version.clusterset.local", "TXT");
        assert_eq!(version.records, ["1.0.0"], "{cluster}");
        let upper = lookup(server, "CheckOut.Shop.svc.CLUSTERSET.local", "A");
        assert_eq!(
            upper.addresses(),
            lookup(server, CHECKOUT, "A").addresses(),
            "{cluster}: case does not matter"
        );
    }
}

fn headless_names_resolve_to_each_pod(clusterset: &Clusterset) {
    for cluster in [AKS, EKS, GKE] {
        let server = clusterset.dns(cluster);
        // DNS leaves out a cluster while its link is suspect, which a starved machine can cause.
        let (all, _) = within(
            time_limit(Duration::from_secs(1)),
            &format!("{cluster} sees two pods of each of two clusters"),
            || {
                let all =
                    BTreeSet::from_iter(lookup(server, "ledger.shop.svc.clusterset.local", "A").addresses());
                if all.len() == 4 { Ok(all) } else { Err(all) }
            },
        );
        for exporter in [AKS, GKE] {
            for pod in ["ledger-0", "ledger-1"] {
                let name = format!("{pod}.{exporter}.ledger.shop.svc.clusterset.local");
                let answer = lookup(server, &name, "A");
                let [address] = answer.addresses()[..] else {
                    panic!("{name} in {cluster}: {answer:?}")
                };
                assert!(all.contains(&address), "{name} is one of all");
                let body = http_get(SocketAddr::new(address, clusterset.port(8082)))
                    .unwrap_or_else(|error| panic!("{name} from {cluster}: {error}"));
                assert!(
                    body.starts_with(&format!("ledger from {exporter} at ")),
                    "{name} from {cluster}: {body}"
                );
            }
        }
    }
}

fn other_names_do_not_resolve(clusterset: &Clusterset) {
    let server = clusterset.dns(AKS);
    for (name, record_type, rcode) in [
        ("internal.shop.svc.clusterset.local", "A", "NXDOMAIN"),
        ("nothing.shop.svc.clusterset.local", "A", "NXDOMAIN"),
        (
            "aks-westeurope.checkout.shop.svc.clusterset.local",
            "A",
            "NXDOMAIN",
        ),
        ("aks-westeurope.ledger.shop.svc.clusterset.local", "A", "NOERROR"),
        (CHECKOUT, "AAAA", "NOERROR"),
        ("example.com", "A", "REFUSED"),
    ] {
        let answer = lookup(server, name, record_type);
        assert_eq!(
            (answer.rcode.as_str(), answer.records.len()),
            (rcode, 0),
            "{name} {record_type}"
        );
    }
}

fn traffic_stays_local(clusterset: &Clusterset) {
    for cluster in [AKS, EKS, GKE] {
        let address = SocketAddr::new(
            clusterset_ip(clusterset, cluster, CHECKOUT),
            clusterset.port(8080),
        );
        for _ in 0..20 {
            let body = http_get(address).unwrap_or_else(|error| panic!("checkout in {cluster}: {error}"));
            assert!(
                body.contains(&format!(" from {cluster} ")),
                "{cluster} calls {body}"
            );
        }
    }
}

fn remote_backends_are_reached(clusterset: &Clusterset) {
    for cluster in [AKS, GKE] {
        let invoices = clusterset_ip(clusterset, cluster, "invoices.shop.svc.clusterset.local");
        let body = http_get(SocketAddr::new(invoices, clusterset.port(8081)))
            .unwrap_or_else(|error| panic!("invoices from {cluster}: {error}"));
        assert!(body.contains(&format!("invoices from {EKS} ")), "{body}");
    }
    let telemetry = clusterset_ip(clusterset, AKS, "telemetry.shop.svc.clusterset.local");
    for len in [1, 1_400, 8_000, 60_000] {
        let payload = vec![b'x'; len];
        let answer = udp_exchange(SocketAddr::new(telemetry, 8125), &payload)
            .unwrap_or_else(|error| panic!("{len} bytes to telemetry: {error}"));
        let words = String::from_utf8_lossy(&answer[..answer.len() - len]);
        assert!(words.contains(&format!("telemetry from {GKE} ")), "{words}");
        assert_eq!(
            answer[answer.len() - len..],
            payload,
            "{len} bytes come back whole"
        );
    }
}

/// The address of one broker is enough to get the state of all brokers.
fn status_by_one_broker(clusterset: &Clusterset) {
    let operator = clusterset.data_dir().join("brokers/1/data/operator");
    let operator = operator.to_str().expect("a path in UTF-8");
    let broker = clusterset.relocate("127.10.0.2:7400");
    let status = clusterset.json(&["status", "--broker", &broker, "--identity", operator]);
    let brokers = status["brokers"].as_array().expect("brokers");
    assert!(
        brokers.len() == 3 && brokers.iter().all(|broker| broker["reachable"] == true),
        "{brokers:?}"
    );
}

fn operator_commands_show_the_clusterset(clusterset: &Clusterset) {
    let clusters = clusterset.json(&["get", "clusters"]);
    let items = clusters["items"].as_array().expect("a list");
    assert_eq!(items.len(), 3, "{clusters}");
    for item in items {
        for field in ["id", "region", "zone", "network", "dns", "gateway", "lease"] {
            assert!(
                item.get(field).is_some_and(|value| !value.is_null()),
                "{field} in {item}"
            );
        }
        assert_eq!(item["lease"], "alive", "{item}");
    }
    let status = clusterset.json(&["status"]);
    let processes = status["processes"].as_array().expect("processes");
    for role in ["broker", "agent", "gateway", "dns", "sidecar"] {
        let count = processes
            .iter()
            .filter(|process| process["role"] == role && process["pid"].as_u64() > Some(0))
            .count();
        assert_eq!(count, 3, "{role}: {processes:?}");
    }
    status_by_one_broker(clusterset);
    let resolved = clusterset.tombolo(&["resolve", CHECKOUT, "--cluster", AKS]);
    assert_eq!(resolved.code, 0, "{resolved:?}");
    let explained = clusterset.tombolo(&["explain", "shop/checkout", "--from", AKS]);
    assert_eq!(explained.code, 0, "{explained:?}");
    for word in [AKS, EKS, GKE, &clusterset.relocate("127.11.1.1")] {
        assert!(explained.stdout.contains(word), "{word}: {}", explained.stdout);
    }
    let check = clusterset.tombolo(&["check"]);
    assert_eq!(check.code, 0, "{check:?}");
}

fn random_bytes_do_not_disturb_any_process(clusterset: &Clusterset) {
    let before = clusterset.json(&["status"])["processes"].clone();
    let noise: Vec<u8> = (0..4096_u32)
        .map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8)
        .collect();
    let listeners = [
        "127.10.0.1:7400",
        "127.10.0.1:7401",
        "127.10.0.1:7402",
        "127.11.0.1:7412",
        "127.11.0.2:7443",
        "127.11.0.2:7422",
        "127.11.0.10:5353",
        "127.11.0.10:7432",
        "127.11.0.3:7442",
    ];
    let listeners = listeners.into_iter().map(|listener| clusterset.address(listener));
    for address in listeners.chain(import_addresses(clusterset)) {
        for len in [1, 17, 512, noise.len()] {
            // The reaction does not matter here. The processes are checked below.
            let _ = tcp_bytes(address, &noise[..len], Duration::from_millis(300));
            let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("a socket");
            let _ = socket.send_to(&noise[..len.min(1400)], address);
        }
    }
    for path in [
        "up.sock",
        "clusters/aks-westeurope/agent.sock",
        "clusters/aks-westeurope/gateway.sock",
    ] {
        for len in [1, 17, 512, noise.len()] {
            let mut socket = UnixStream::connect(clusterset.data_dir().join(path))
                .expect("the socket accepts connections");
            // The process may close the connection early.
            let _ = socket.write_all(&noise[..len]);
        }
    }
    assert_eq!(
        clusterset.json(&["status"])["processes"],
        before,
        "no process ended"
    );
    names_resolve_in_every_cluster(clusterset);
    traffic_stays_local(clusterset);
}

/// Addresses of the imports in the first cluster: at the gateway, and at the same offset in the sidecar's range.
fn import_addresses(clusterset: &Clusterset) -> Vec<SocketAddr> {
    let imports = clusterset.json(&["get", "imports"]);
    let mut addresses = Vec::new();
    for import in imports["items"].as_array().expect("a list") {
        if import["seen_from"] != AKS {
            continue;
        }
        for ip in import["ips"].as_array().expect("addresses") {
            let vip: Ipv4Addr = ip.as_str().expect("text").parse().expect("an address");
            // 127.11.64.0/20 is vip_range, 127.11.80.0/20 the sidecar's range.
            let [a, b, c, d] = vip.octets();
            for port in import["ports"].as_array().expect("ports") {
                let port = port["port"].as_u64().expect("a number");
                let port = u16::try_from(port).expect("a port");
                addresses.push(SocketAddr::from((vip, port)));
                addresses.push(SocketAddr::from(([a, b, c + 16, d], port)));
            }
        }
    }
    assert!(
        addresses.len() >= 6,
        "three services with an address: {addresses:?}"
    );
    addresses
}
