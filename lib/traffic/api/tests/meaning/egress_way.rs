//! The way of a call to an outside address, the entries for counted calls, and the fields without an effect.

use std::net::IpAddr;

use serde_json::{Value, json};
use tombolo_clusterset::mesh::egress::EgressProtocol::{self, Http, Tcp, Tls};
use tombolo_clusterset::mesh::egress::{EgressCall, EgressCount, EgressDecision};
use tombolo_traffic::Kind::{AccessPolicy, DestinationRule, ServiceEntry, VirtualService};
use tombolo_traffic::egress::{Answer, Call, Facts, Question, Way, way};
use tombolo_traffic_api::{Object, Policies};
use tombolo_traffic_tools::proposal::propose;
use tombolo_traffic_tools::review::review;

use crate::world::{self, object, read, with};

const POD: &str = "10.0.0.1";

/// What DNS says now: the addresses, and the canonical name.
fn dns(name: &str) -> (&'static [&'static str], &str) {
    match name.trim_end_matches('.') {
        "api.vendor.example" | "payments.shop.svc" => (&["192.0.2.1", "2001:db8::1"], "cdn.example"),
        "db.vendor.example" => (&["192.0.2.2", "2001:db8::2"], "db.vendor.example"),
        "my_bucket.files.example" | "files.shop.svc" => (&["192.0.2.3"], "my_bucket.files.example"),
        "inner.vendor.example" => (&[POD], "inner.vendor.example"),
        "silent-since.example" => (&["192.0.2.5"], "silent-since.example"),
        "plain.example" => (&["198.51.100.9"], "plain.example"),
        // A search domain has a wildcard.
        "dotted.vendor.example" if !name.ends_with('.') => (&["192.0.2.99"], "any.corp.example"),
        "dotted.vendor.example" => (&["192.0.2.4"], "dotted.vendor.example"),
        _ => (&[], ""),
    }
}

/// The entry and the evidence of a call. Each name had the address 192.0.2.200 when the sidecar last asked.
fn decide(policies: &Policies, to: &str, protocol: EgressProtocol, name: &str) -> String {
    let (name, url_port) = name
        .split_once(" in a URL with ")
        .map_or((name, None), |(name, port)| (name, port.parse().ok()));
    let call = Call {
        url_port,
        to: to.parse().unwrap(),
        protocol,
        name: Some(name).filter(|name| !name.is_empty()),
    };
    let answer = |name: &str, is_recent: bool| {
        let (addresses, canonical) = dns(name);
        let addresses = if is_recent || addresses.is_empty() {
            addresses
        } else {
            &["192.0.2.200"]
        };
        Answer {
            addresses: addresses.iter().map(|ip| ip.parse().unwrap()).collect(),
            canonical: (!canonical.is_empty()).then(|| canonical.into()),
            is_recent,
            is_uncertain: name.starts_with("silent"),
            ..Answer::default()
        }
    };

    let mut facts = Facts::default();
    for _ in 0..10 {
        let (names, is_recent) = match way(policies, &call, &facts) {
            Ok(Way::Listed(listing)) => {
                return format!("{} {:?}", listing.entry.object.name, listing.evidence);
            }
            Ok(Way::Uncertain(entry)) => return format!("{} Uncertain", entry.name),
            Ok(other) => return format!("{other:?}"),
            Err(Question::Names(names)) => (names, false),
            Err(Question::NamesAgain(names)) => (names, true),
            Err(Question::IsInside) => {
                facts.is_inside = Some(call.to.ip() == POD.parse::<IpAddr>().unwrap());
                continue;
            }
        };
        facts.answers.extend(
            names
                .into_iter()
                .map(|name| (name.clone(), answer(&name, is_recent))),
        );
    }
    panic!("the questions do not end: {call:?}");
}

fn entry(name: &str, host: &str, ports: &[(u16, &str)], more: &Value) -> Object {
    let ports: Vec<_> = ports
        .iter()
        .map(|(number, protocol)| json!({ "number": number, "protocol": protocol }))
        .collect();
    let gateway = if name.starts_with("gated") { "exit" } else { "none" };
    let metadata =
        json!({ "name": name, "namespace": "shop", "labels": { "tombolo.io/egress-gateway": gateway } });

    let spec = with(json!({ "hosts": [host], "ports": ports }), more);
    Object::read(ServiceEntry, json!({ "metadata": metadata, "spec": spec }))
        .unwrap()
        .0
}

fn mode(namespace: &str, mode: &str) -> Object {
    object(
        AccessPolicy,
        &format!("{namespace}/mode"),
        &json!({ "egress": mode }),
    )
}

fn tls_rule(host: &str) -> Object {
    object(
        DestinationRule,
        "tls",
        &json!({ "host": host, "trafficPolicy": { "tls": { "mode": "SIMPLE" } } }),
    )
}

#[test]
fn a_listed_call_has_the_same_way_in_every_mode() {
    let none = json!({});
    let web = [(80, "HTTP"), (443, "TLS")];
    let objects = [
        entry(
            "a-range",
            "a.invalid",
            &[(443, "TCP"), (5432, "TCP")],
            &json!({ "addresses": ["0.0.0.0/0"] }),
        ),
        entry("api", "api.vendor.example", &web, &none),
        entry("dotted", "dotted.vendor.example.", &web, &none),
        entry("gated-db", "db.vendor.example", &[(5432, "TCP")], &none),
        entry("gated-files", "*.files.example", &web, &none),
        entry(
            "gated-range",
            "b.invalid",
            &[(5432, "TCP")],
            &json!({ "addresses": ["198.51.100.0/24"] }),
        ),
        entry("inner", "inner.vendor.example", &[(8443, "HTTPS")], &none),
        entry(
            "site",
            "site.internal.example",
            &web,
            &json!({ "addresses": ["192.0.2.50"] }),
        ),
        entry(
            "proxy",
            "c.invalid",
            &[(80, "TCP")],
            &json!({ "addresses": ["192.0.2.60"] }),
        ),
        entry(
            "virtual",
            "db.vendor.example",
            &[(6381, "TCP")],
            &json!({ "addresses": ["198.18.0.1"] }),
        ),
        entry("plain", "plain.example", &[(80, "HTTP"), (5432, "TCP")], &none),
        entry("redis", "db.vendor.example", &[(6380, "TLS")], &none),
        tls_rule("*.vendor.example"),
    ];
    let there = r#"api NameThere("api.vendor.example")"#;
    let table = [
        ("192.0.2.1:443", Tls, "API.vendor.example.", there),
        ("[2001:db8::1]:80", Http, "api.vendor.example", there),
        (
            "192.0.2.9:443",
            Tls,
            "api.vendor.example",
            r#"api NameElsewhere("api.vendor.example")"#,
        ),
        (
            "192.0.2.99:80",
            Http,
            "dotted.vendor.example",
            r#"dotted NameElsewhere("dotted.vendor.example.")"#,
        ),
        ("192.0.2.1:80", Http, "payments", there),
        ("192.0.2.1:80", Http, "payments.shop", there),
        ("192.0.2.3:443", Tls, "files.shop", "gated-files Name"),
        (
            "192.0.2.1:80",
            Http,
            "api.vendor.example in a URL with 443",
            there,
        ),
        (
            "192.0.2.60:80",
            Http,
            "api.vendor.example in a URL with 80",
            "proxy Range",
        ),
        (
            "192.0.2.60:80",
            Http,
            "api.vendor.example",
            r#"api NameElsewhere("api.vendor.example")"#,
        ),
        ("192.0.2.60:80", Http, "plain.example", "plain Name"),
        ("198.51.100.9:5432", Tcp, "", "plain Resolution"),
        ("192.0.2.2:6381", Tcp, "", "virtual Resolution"),
        ("192.0.2.2:6380", Tcp, "", "redis Resolution"),
        ("192.0.2.3:80", Http, "files.shop.svc", "gated-files Name"),
        (
            "192.0.2.3:443",
            Tls,
            "my_bucket.files.example",
            "gated-files Name",
        ),
        ("192.0.2.3:80", Tls, "my_bucket.files.example", "gated-files Name"),
        ("192.0.2.3:443", Tls, "other.example", "a-range Range"),
        ("192.0.2.2:5432", Tcp, "", "gated-db Resolution"),
        ("[2001:db8::2]:5432", Tcp, "", "gated-db Resolution"),
        ("198.51.100.7:5432", Tcp, "", "gated-range Range"),
        ("192.0.2.50:80", Http, "site.internal.example", "site Name"),
        ("10.0.0.1:443", Tls, "api.vendor.example", "Inside"),
        (
            "10.0.0.1:8443",
            Http,
            "inner.vendor.example",
            r#"inner NameThere("inner.vendor.example")"#,
        ),
    ];

    for name in ["Any", "Audit", "Registered"] {
        let policies = world::policies(&[&objects[..], &[mode("shop", name)]].concat(), "shop");
        for (to, protocol, host, expected) in table {
            assert_eq!(
                decide(&policies, to, protocol, host),
                expected,
                "{name}: {host} at {to}"
            );
        }
    }
}

#[test]
fn the_mode_decides_about_all_other_calls() {
    let objects = [
        entry("api", "api.vendor.example", &[(443, "TLS")], &json!({})),
        entry(
            "db",
            "db.vendor.example",
            &[(5432, "TCP"), (53, "UDP")],
            &json!({}),
        ),
        entry("files", "*.files.example", &[(443, "TLS")], &json!({})),
    ];
    let unlisted = ["Unlisted", "Refused"];
    let table = [
        ("192.0.2.1:443", Tls, "other.example", unlisted),
        ("192.0.2.1:443", Tls, "", unlisted),
        ("192.0.2.1:443", Http, "api.vendor.example", unlisted),
        ("192.0.2.1:444", Tls, "api.vendor.example", unlisted),
        ("192.0.2.3:443", Tls, "files.example", unlisted),
        ("192.0.2.3:443", Tls, "myfiles.example", unlisted),
        ("192.0.2.3:443", Tls, "*.files.example", unlisted),
        ("192.0.2.2:53", Tcp, "", unlisted),
        ("192.0.2.1:5432", Tcp, "", unlisted),
        ("192.0.2.2:5432", Tcp, "", ["db Resolution"; 2]),
        ("10.0.0.1:5432", Tcp, "", ["Inside"; 2]),
        (
            "192.0.2.3:443",
            Tls,
            "gone.files.example",
            ["files NameNowhere { is_allowed: false }", "Unresolved"],
        ),
    ];

    for (to, protocol, host, expected) in table {
        let found = ["Audit", "Registered"].map(|name| {
            let policies = world::policies(&[&objects[..], &[mode("shop", name)]].concat(), "shop");
            decide(&policies, to, protocol, host)
        });
        assert_eq!(found, expected, "{host} at {to}");
    }
}

#[test]
fn an_entry_with_a_problem_stops_only_plain_text() {
    let spec = json!({ "hosts": ["db.vendor.example"], "ports": [{ "number": 6379, "protocol": "TCP" }], "resolutoin": "DNS" });
    let (broken, findings) = read(ServiceEntry, "broken", &spec);
    let objects = [
        broken.with_problems(findings.all()).unwrap(),
        tls_rule("db.vendor.example"),
    ];
    let policies = world::policies(&objects, "shop");

    assert_eq!(decide(&policies, "192.0.2.2:6379", Tcp, ""), "broken Resolution");
    assert_eq!(
        decide(&policies, "192.0.2.2:6379", Tls, "db.vendor.example"),
        "Unlisted"
    );
}

#[test]
fn printed_entries_count_for_their_policy_and_take_no_listed_call() {
    for (namespace, has_cluster_policy) in [("shop", false), ("tombolo-system", true)] {
        let rows = [
            ("my_bucket.files.example", 80, Http, EgressDecision::Unlisted),
            ("my_bucket.files.example", 443, Tls, EgressDecision::Unlisted),
            ("my_bucket.files.example", 443, Tls, EgressDecision::Listed),
            ("2001:db8::", 5432, Tcp, EgressDecision::Refused),
            ("*", 0, Tls, EgressDecision::Refused),
        ]
        .map(|(host, port, protocol, outcome)| EgressCount {
            call: EgressCall {
                caller: "ns/shop/sa/web".to_owned(),
                host: host.to_owned(),
                port,
                protocol,
                outcome,
            },
            calls: 1,
            last_unix: u64::from(outcome == EgressDecision::Listed),
            has_cluster_policy,
            misplaced_entry: String::new(),
        });

        let mut objects = vec![mode(namespace, "Registered")];
        let mut misplaced = rows[0].clone();
        misplaced.misplaced_entry = "ServiceEntry/egress/files".to_owned();
        let proposal = propose([&misplaced]);
        assert!(proposal.entries.is_empty());
        assert_eq!(
            proposal.moves,
            [(misplaced.misplaced_entry, namespace.to_owned())].into()
        );

        for document in propose(&rows).entries {
            let (entry, findings) = Object::read(ServiceEntry, document).unwrap();
            assert_eq!(findings.all(), []);
            objects.push(entry);
        }

        let is_listed = |caller, to, protocol| {
            decide(
                &world::policies(&objects, caller),
                to,
                protocol,
                "my_bucket.files.example",
            ) != "Refused"
        };
        assert!(is_listed("shop", "192.0.2.3:80", Http) && is_listed("shop", "[2001:db8::]:5432", Tcp));
        assert!(!is_listed("shop", "192.0.2.3:443", Tls));
        assert_eq!(is_listed("pay", "192.0.2.3:80", Http), !has_cluster_policy);
    }
}

#[test]
fn fields_without_an_effect_on_a_host_are_reported() {
    let host = "db.vendor.example";
    let rule = |spec: Value| object(DestinationRule, "a", &with(json!({ "host": host }), &spec));
    let pool = json!({ "connectionPool": { "tcp": { "connectTimeout": "1s" } } });
    let at_port = |port: u16| json!({ "portLevelSettings": [with(pool.clone(), &json!({ "port": { "number": port } }))] });
    let zones = json!({ "loadBalancer": { "localityLbSetting": { "enabled": true } } });
    let route = json!({ "hosts": [host], "http": [{ "route": [{ "destination": { "host": host } }] }] });

    let tcp = [(5432, "TCP")].as_slice();
    let web = [(80, "HTTP"), (443, "TLS")].as_slice();
    let table = [
        (
            tcp,
            rule(json!({ "trafficPolicy": pool })),
            Some("spec.trafficPolicy.connectionPool"),
        ),
        (web, rule(json!({ "trafficPolicy": pool })), None),
        (web, rule(json!({ "trafficPolicy": at_port(80) })), None),
        (
            web,
            rule(json!({ "trafficPolicy": at_port(443) })),
            Some("spec.trafficPolicy.portLevelSettings[0].connectionPool"),
        ),
        (
            web,
            rule(json!({ "trafficPolicy": at_port(81) })),
            Some("spec.trafficPolicy.portLevelSettings[0]"),
        ),
        (
            web,
            rule(json!({ "trafficPolicy": zones })),
            Some("spec.trafficPolicy.loadBalancer.localityLbSetting"),
        ),
        (
            tcp,
            rule(json!({ "subsets": [{ "name": "a" }] })),
            Some("spec.subsets"),
        ),
        (tcp, tls_rule(host), None),
        (tcp, object(VirtualService, "a", &route), Some("spec.http")),
        (
            web,
            entry(
                "named",
                "a.example",
                web,
                &json!({ "subjectAltNames": ["b.example"] }),
            ),
            Some("spec.subjectAltNames"),
        ),
    ];

    for (ports, other, expected) in table {
        let found = review(&[entry("db", host, ports, &json!({})), other]);
        let paths: Vec<&str> = found.iter().map(|(_, finding)| finding.path.as_str()).collect();
        assert_eq!(paths, Vec::from_iter(expected), "{found:?}");
    }

    let range = json!({ "addresses": ["192.0.2.0/24"] });
    let found = review(&[
        entry("db", "*.vendor.example", tcp, &range),
        tls_rule("*.vendor.example"),
    ]);
    assert!(
        found
            .iter()
            .any(|(_, finding)| finding.text.contains("set `sni`")),
        "{found:?}"
    );

    let spec =
        json!({ "hosts": [host, "*.vendor.example"], "ports": [{ "number": 5432, "protocol": "TCP" }] });
    assert_eq!(read(ServiceEntry, "a", &spec).1.all()[0].path, "spec.hosts[1]");
}

#[test]
fn no_call_avoids_its_gateway_while_dns_is_silent() {
    let none = json!({});
    let objects = [
        entry(
            "gated-new",
            "silent.example",
            &[(5432, "TCP"), (80, "HTTP")],
            &none,
        ),
        entry(
            "gated-old",
            "silent-since.example",
            &[(6379, "TCP"), (8080, "HTTP")],
            &none,
        ),
        entry("direct", "silent-too.example", &[(3306, "TCP")], &none),
        entry("plain", "plain.example", &[(5432, "TCP"), (6379, "TCP")], &none),
    ];
    let policies = world::policies(&objects, "shop");

    for (to, protocol, name, expected) in [
        ("192.0.2.77:5432", Tcp, "", "gated-new Uncertain"),
        ("198.51.100.9:5432", Tcp, "", "gated-new Uncertain"),
        ("10.0.0.1:5432", Tcp, "", "Unlisted"),
        ("192.0.2.5:6379", Tcp, "", "gated-old Resolution"),
        ("192.0.2.77:6379", Tcp, "", "gated-old Uncertain"),
        ("192.0.2.200:6379", Tcp, "", "gated-old Resolution"),
        ("192.0.2.77:3306", Tcp, "", "Unlisted"),
        ("192.0.2.5:8080", Http, "192.0.2.5", "gated-old Resolution"),
        ("192.0.2.5:8080", Http, "www.other.example", "Unlisted"),
        ("192.0.2.77:80", Http, "silent.example", "gated-new Name"),
        ("192.0.2.77:80", Http, "silent-alias", "gated-new Uncertain"),
        ("192.0.2.77:80", Http, "www.other.example", "Unlisted"),
    ] {
        assert_eq!(decide(&policies, to, protocol, name), expected, "{to} {name}");
    }
}
