//! A sidecar and an egress gateway, in the network of the tests for egress modes. Needs root.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use tombolo_clusterset::Snapshot;
use tombolo_clusterset::model::snapshot::PolicyObject;
use tombolo_daemon::Seams;
use tombolo_edge::placement::Placement;
use tombolo_edge_rules::{Document, Settings, gateways};
use tombolo_proxy::edge::Edge;
use tombolo_test_support::fixtures::key;
use tombolo_traffic::Kind;
use tombolo_traffic_api::Object;

use super::egress::{BINARY, IN_RANGE, LISTED, SMTP, UNLISTED, call, get, hello, in_network, snapshot};
use super::external::{Pod, Process, insert_as_agent};

const PORT: u16 = 15008;

/// The entries of `shop`, which all name the gateway `exit` of `infra`.
fn entries() -> Vec<Value> {
    let port = |number: u16, protocol: &str| json!({ "number": number, "protocol": protocol });
    let http = port(80, "HTTP");
    let tls = port(443, "TLS");
    let specs = [
        json!({ "hosts": ["listed.example"], "ports": [http, tls, port(5432, "TCP"), port(SMTP, "")] }),
        json!({ "hosts": ["*.wild.example"], "ports": [http, tls] }),
        json!({ "hosts": ["range.example"], "addresses": ["192.0.2.128/25"], "ports": [port(5432, "TCP"), tls] }),
    ];
    let entry = |(number, spec)| {
        let labels = json!({ "tombolo.io/egress-gateway": "exit.infra" });
        json!({ "metadata": { "name": format!("entry-{number}"), "namespace": "shop", "labels": labels }, "spec": spec })
    };
    specs.iter().enumerate().map(entry).collect()
}

fn snapshot_of(mode: &str, others: &[(Kind, Value)]) -> Snapshot {
    snapshot_with_entries(mode, &entries(), others)
}

/// The snapshot with `entries`, the egress `mode` and `others`. The pod of the gateway is at 127.0.0.1.
pub(super) fn snapshot_with_entries(mode: &str, entries: &[Value], others: &[(Kind, Value)]) -> Snapshot {
    let mut snapshot = snapshot(mode);
    snapshot.policies.clear();
    let mode = json!({ "metadata": { "name": "mode", "namespace": "shop" }, "spec": { "egress": mode } });
    let all = entries.iter().cloned().map(|entry| (Kind::ServiceEntry, entry));
    for (kind, document) in all
        .chain([(Kind::AccessPolicy, mode)])
        .chain(others.iter().cloned())
    {
        let (object, findings) = Object::read(kind, document).unwrap();
        assert!(!findings.has_problems(), "{findings:?}");
        let policy = PolicyObject {
            created_ms: 0,
            ..object.to_snapshot()
        };
        snapshot
            .policies
            .insert(object.name.to_string(), Arc::new(policy));
    }
    let mut service = snapshot.services[&key("shop/checkout")].as_ref().clone();
    service.key = key("infra/exit-tombolo-egress");
    service.ips = Vec::new();
    let slices = &mut service.clusters.values_mut().next().unwrap().slices;
    slices.truncate(1);
    slices[0].endpoints.truncate(1);
    slices[0].endpoints[0].address = [127, 0, 0, 1].into();
    slices[0].ports.iter_mut().for_each(|port| port.port = PORT);
    snapshot.services.insert(service.key.clone(), Arc::new(service));
    snapshot.fresh = true;
    snapshot
}

async fn gateway(snapshot: Snapshot, namespace: &str, from: &str) -> impl Sized + use<> {
    gateway_of(snapshot, &entries(), namespace, from, Seams::host()).await
}

/// Starts the gateway in `namespace`. Its listener takes the `entries` of the namespaces `from`.
pub(super) async fn gateway_of(
    snapshot: Snapshot,
    entries: &[Value],
    namespace: &str,
    from: &str,
    seams: Seams,
) -> impl Sized + use<> {
    let listener = json!({ "name": "mesh", "protocol": "TCP", "port": PORT, "allowedRoutes": { "namespaces": { "from": from } } });
    let spec = json!({ "gatewayClassName": "tombolo-egress", "listeners": [listener] });
    let own = json!({ "metadata": { "name": "exit", "namespace": "infra" }, "spec": spec });
    let own = Document::read("gateway.networking.k8s.io/v1", "Gateway", || Some(own));
    let entries = entries.iter().cloned();
    let entries =
        entries.filter_map(|entry| Document::read("networking.istio.io/v1", "ServiceEntry", || Some(entry)));
    let mut served = gateways(&entries.chain(own).collect::<Vec<_>>());
    let Process { core, feeds, .. } = Process::start(snapshot, namespace, "exit-tombolo-egress", seams).await;
    let edge = Edge::new(Arc::clone(&core.proxy), Settings::default());
    edge.set(&served, None);
    let mut listeners = edge.listeners();
    assert!(
        listeners
            .set(&Placement::Pod([127, 0, 0, 1].into()).sockets(&mut served))
            .await
    );
    tokio::spawn(core.run());
    (listeners, feeds)
}

/// Calls that the entries list, each with the server that must answer.
fn listed_calls() -> Vec<(&'static str, u16, Vec<u8>, &'static str)> {
    vec![
        (LISTED, 80, get("listed.example"), LISTED),
        (LISTED, 443, hello("listed.example"), LISTED),
        (LISTED, 5432, BINARY.to_vec(), LISTED),
        (LISTED, SMTP, Vec::new(), LISTED),
        (IN_RANGE, 5432, BINARY.to_vec(), IN_RANGE),
        (IN_RANGE, 443, hello("other.example"), IN_RANGE),
        (IN_RANGE, 443, get("other.example"), IN_RANGE),
        // The gateway resolves the name itself.
        (UNLISTED, 80, get("a.wild.example"), LISTED),
        (UNLISTED, 443, hello("a.wild.example"), LISTED),
    ]
}

/// No listed call gets an answer of a server, and requests get `reason`.
fn all_calls_fail(status: &str, reason: &str) {
    for (address, port, bytes, _) in listed_calls() {
        let answer = call(address, port, &bytes);
        let is_expected = match port {
            80 => answer[9..].starts_with(status) && answer.contains(reason),
            _ => answer.is_empty(),
        };
        assert!(is_expected, "{address}:{port} {}: {answer}", bytes.escape_ascii());
    }
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn calls_pass_the_gateway_in_every_mode() {
    for mode in ["Any", "Audit", "Registered"] {
        in_network(async move |reached| {
            let _pod = Pod::capturing(snapshot_of(mode, &[])).await;
            all_calls_fail("503", "127.0.0.1:15008");
            assert_eq!(
                *reached.lock(),
                [].into(),
                "{mode}: no call avoids a gateway that is down"
            );

            let _gateway = gateway(snapshot_of(mode, &[]), "infra", "All").await;
            for (address, port, bytes, server) in listed_calls() {
                let answer = call(address, port, &bytes);
                assert!(
                    answer.ends_with(&format!("from {server}.")),
                    "{mode} {address}:{port}: {answer}"
                );
            }
            for (address, port, host, reason) in [
                (
                    LISTED,
                    80,
                    "own.wild.example",
                    "leads to 127.0.0.1, which is local",
                ),
                (
                    LISTED,
                    80,
                    "inner.wild.example",
                    "leads to 10.1.0.7, which is local or belongs to the cluster",
                ),
            ] {
                let answer = call(address, port, &get(host));
                assert!(
                    answer.contains(" 403 ") && answer.contains(reason),
                    "{mode}: {answer}"
                );
            }
            assert_eq!(*reached.lock(), [LISTED, IN_RANGE].into());
            for (port, bytes) in [
                (80, get("unlisted.example")),
                (443, hello("unlisted.example")),
                (SMTP, Vec::new()),
            ] {
                let passes = call(UNLISTED, port, &bytes).ends_with(&format!("from {UNLISTED}."));
                assert_eq!(passes, mode != "Registered", "{mode} {port}");
            }
        });
    }
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn no_call_passes_a_gateway_that_is_missing_false_or_unwilling() {
    in_network(async |reached| {
        let mut snapshot = snapshot_of("Any", &[]);
        snapshot.services.remove(&key("infra/exit-tombolo-egress"));
        let _pod = Pod::capturing(snapshot).await;
        all_calls_fail("503", "the egress gateway infra/exit has no ready pod");
        assert_eq!(*reached.lock(), [].into());
    });
    let only = |namespace: &str| {
        let target = json!({ "group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "exit" });
        let spec = json!({ "targetRefs": [target], "rules": [{ "from": [{ "source": { "namespaces": [namespace] } }] }] });
        vec![(
            Kind::AuthorizationPolicy,
            json!({ "metadata": { "name": "only", "namespace": "infra" }, "spec": spec }),
        )]
    };
    let table = [
        ("bank", "All", Vec::new(), Some(("503", "in namespace infra"))),
        (
            "infra",
            "Same",
            Vec::new(),
            Some(("403", "no ServiceEntry of this gateway")),
        ),
        (
            "infra",
            "All",
            only("bank"),
            Some(("403", "the access rules of the Gateway")),
        ),
        ("infra", "All", only("shop"), None),
    ];
    for (namespace, from, policies, refusal) in table {
        in_network(async move |reached| {
            let _pod = Pod::capturing(snapshot_of("Any", &[])).await;
            let _gateway = gateway(snapshot_of("Any", &policies), namespace, from).await;
            match refusal {
                Some((status, reason)) => all_calls_fail(status, reason),
                None => assert!(call(LISTED, 80, &get("listed.example")).contains(" 200 ")),
            }
            assert_eq!(reached.lock().is_empty(), refusal.is_some());
        });
    }
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn no_call_avoids_its_gateway_because_of_a_mistake() {
    in_network(async |reached| {
        let mut snapshot = snapshot_of("Any", &[]);
        for mut entry in entries() {
            entry["spec"]["hosts"]
                .as_array_mut()
                .unwrap()
                .push("reports.example:443".into());
            insert_as_agent(&mut snapshot, Kind::ServiceEntry, entry);
        }

        let _pod = Pod::capturing(snapshot).await;
        all_calls_fail("503", "has a problem");
        assert_eq!(*reached.lock(), [].into());
    });
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn an_access_rule_can_protect_one_entry() {
    let table = [
        (
            "DENY",
            json!({ "from": [{ "source": { "namespaces": ["shop"] } }] }),
            false,
        ),
        (
            "DENY",
            json!({ "to": [{ "operation": { "ports": ["443"] } }] }),
            true,
        ),
        // The gateway sees no path, so it must assume this one.
        (
            "DENY",
            json!({ "to": [{ "operation": { "paths": ["/admin"] } }] }),
            false,
        ),
        (
            "ALLOW",
            json!({ "from": [{ "source": { "namespaces": ["bank"] } }] }),
            false,
        ),
        (
            "ALLOW",
            json!({ "to": [{ "operation": { "ports": ["80"] } }] }),
            true,
        ),
    ];
    for (action, rule, passes) in table {
        let target = json!({ "group": "networking.istio.io", "kind": "ServiceEntry", "name": "entry-0" });
        let spec = json!({ "targetRefs": [target], "action": action, "rules": [rule] });
        let policy = json!({ "metadata": { "name": "one", "namespace": "shop" }, "spec": spec });
        in_network(async move |_| {
            let _pod = Pod::capturing(snapshot_of("Any", &[])).await;
            let _gateway = gateway(
                snapshot_of("Any", &[(Kind::AuthorizationPolicy, policy)]),
                "infra",
                "All",
            )
            .await;
            let answer = call(LISTED, 80, &get("listed.example"));
            let expected = if passes {
                " 200 "
            } else {
                "the access rules of ServiceEntry/shop/entry-0 deny it"
            };
            assert!(answer.contains(expected), "{spec}: {answer}");
            assert!(call(LISTED, 80, &get("a.wild.example")).contains(" 200 "));
        });
    }
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn the_rate_limit_of_the_gateway_answers_429() {
    let target = json!({ "kind": "Gateway", "name": "exit" });
    let spec = json!({ "targetRefs": [target], "rateLimits": [{ "requests": 1, "per": "1h" }] });
    let policy = json!({ "metadata": { "name": "one", "namespace": "infra" }, "spec": spec });
    in_network(async move |_| {
        let _pod = Pod::capturing(snapshot_of("Any", &[])).await;
        let _gateway = gateway(
            snapshot_of("Any", &[(Kind::TrafficPolicy, policy)]),
            "infra",
            "All",
        )
        .await;
        for status in [" 200 ", " 429 "] {
            let answer = call(LISTED, 80, &get("listed.example"));
            assert!(answer.contains(status), "{answer}");
        }
    });
}

#[test]
#[ignore = "needs root; `make system` runs it"]
fn a_client_without_an_identity_gets_no_connection() {
    in_network(async |reached| {
        let _gateway = gateway(snapshot_of("Any", &[]), "infra", "All").await;
        let to = SocketAddr::from(([127, 0, 0, 1], PORT));
        let connect = b"CONNECT listed.example:80 HTTP/1.1\r\nHost: listed.example:80\r\n\r\n";
        let answer = call(&to.ip().to_string(), to.port(), connect);
        assert!(!answer.contains("HTTP/"), "{answer}");
        assert_eq!(*reached.lock(), [].into());
    });
}
