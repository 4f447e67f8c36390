//! Where the `tcp` and `tls` routes of VirtualServices send a connection.

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use tombolo_clusterset::ServicePort;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_traffic::Kind::VirtualService;
use tombolo_traffic::connection::Verdict;
use tombolo_traffic::decide::Availability;
use tombolo_traffic_api::{Object, Severity};

use crate::world::{PORT, object, outcome, policies, read, web};

fn to(host: &str, conditions: &Value) -> Value {
    json!({ "match": conditions, "route": [{ "destination": { "host": host } }] })
}

/// The backend of a connection of `caller` to the port with this name. The backend `gone` does not exist.
fn backend(objects: &[Object], caller: &str, port_name: &str, server_name: Option<&str>) -> String {
    let port = ServicePort {
        name: port_name.to_owned(),
        protocol: Protocol::Tcp,
        port: PORT,
        app_protocol: String::new(),
    };
    let routes = policies(objects, caller).connection_routes(&web(), &port);
    let verdict = routes.decide(
        server_name,
        |backend| match backend.service.name.as_str() {
            "gone" => Availability::Missing,
            _ => Availability::Ready,
        },
        &mut StdRng::seed_from_u64(1),
    );
    match verdict {
        Verdict::Passed => "passed".to_owned(),
        Verdict::Forward(backend) => backend.service.name.to_string(),
        Verdict::NoBackend => "refused".to_owned(),
    }
}

#[test]
fn the_first_tcp_rule_for_the_port_and_the_caller_counts() {
    let rules = [
        to("port", &json!([{ "port": 1 }])),
        to("door", &json!([{ "gateways": ["door"] }])),
        to("subnet", &json!([{ "destinationSubnets": ["0.0.0.0/0"] }])),
        to("labels", &json!([{ "sourceLabels": { "app": "cart" } }])),
        to("gone", &json!([{ "sourceNamespace": "bank" }])),
        to("all", &json!([{ "port": PORT }])),
    ];
    let objects = [object(
        VirtualService,
        "a",
        &json!({ "hosts": ["web"], "tcp": rules }),
    )];
    let table = [
        ("pay/cart", "tcp", "labels"),
        ("pay/other", "", "all"),
        ("bank", "tcp-db", "refused"),
        ("pay/cart", "tls", "passed"),
    ];
    for (caller, port_name, expected) in table {
        assert_eq!(
            backend(&objects, caller, port_name, None),
            expected,
            "{caller} {port_name}"
        );
    }
    assert_eq!(policies(&objects, "pay").backends(&web()).len(), 4);
}

#[test]
fn the_most_exact_server_name_counts() {
    let names = [
        ("wide", "*.example"),
        ("near", "*.a.example"),
        ("exact", "B.a.example"),
    ];
    let rules = names.map(|(host, name)| to(host, &json!([{ "sniHosts": [name] }])));
    let objects = [object(
        VirtualService,
        "a",
        &json!({ "hosts": ["web"], "tls": rules }),
    )];
    let table = [
        (Some("b.A.example"), "exact"),
        (Some("c.a.example"), "near"),
        (Some("a.example"), "wide"),
        (Some("example"), "passed"),
        (None, "passed"),
    ];
    for (name, expected) in table {
        assert_eq!(backend(&objects, "pay", "https", name), expected, "{name:?}");
    }
    assert_eq!(backend(&objects, "pay", "tcp", Some("a.example")), "passed");
}

#[test]
fn a_mistake_in_a_route_for_connections_does_not_refuse_the_object() {
    let table = [
        json!({ "tcp": "all" }),
        json!({ "tcp": [to("a", &json!([{ "prot": 1 }]))] }),
        json!({ "tcp": [to("a", &json!([{ "port": 100_000 }]))] }),
        json!({ "tcp": [to("a.b.example", &json!([]))] }),
        json!({ "tcp": [{}] }),
        json!({ "tls": [to("a", &json!([]))] }),
    ];
    for mut spec in table {
        spec["hosts"] = json!(["web"]);
        spec["http"] = json!([{ "directResponse": { "status": 418 } }]);
        let (object, findings) = read(VirtualService, "a", &spec);
        let last = findings.all().last().unwrap();
        assert_eq!(
            (last.severity, last.text.as_str()),
            (Severity::Warning, "has no effect, because it is invalid")
        );
        let objects = [object];
        assert_eq!(outcome(&objects, "/"), "418", "{spec}");
        for port_name in ["tcp", "tls"] {
            assert_eq!(backend(&objects, "pay", port_name, None), "passed", "{spec}");
        }
    }
}
