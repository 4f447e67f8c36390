//! What the rate limits of an application count.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tombolo_clusterset::Import;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_test_support::fixtures::key;
use tombolo_traffic::Kind;

use super::access::listening;
use super::probes::{https, https_server};
use super::requests::{ask, server};
use super::site::{Site, World, backend, exchange, in_time, name_of};
use crate::config::Mode;

fn start(application: SocketAddr, probes: &[&str]) -> Site {
    let mut site = Site::start_with_probes(&World::new(), Some((application, Mode::Permissive)), probes);
    let endpoint = site.inbound();
    site.import("shop/web", 1, Protocol::Tcp, &[("home", &[endpoint])]);

    site
}

/// Gives `service` a limit for one hour.
fn limit(site: &mut Site, service: &str, mut limit: Value) {
    limit["per"] = "1h".into();
    let spec = json!({ "targetRefs": [{ "kind": "Service", "name": service }], "rateLimits": [limit] });

    site.policy(Kind::TrafficPolicy, service, spec);
}

/// Its connections are like TCP probes.
async fn publish(site: &Site) {
    site.publish().await;
    listening(site).await;
}

/// How many of ten requests of `user` pass.
async fn passed(site: &Site, user: &str) -> usize {
    let head = format!("GET / HTTP/1.1\r\nX-User: {user}");
    let mut passed = 0;
    for _ in 0..10 {
        passed += usize::from(ask(site.inbound(), &head, "").await.0 == 200);
    }

    passed
}

#[tokio::test]
async fn a_shared_port_refuses_only_what_a_limit_forbids() {
    type Change = fn(&mut Site);
    let table: [(&str, Change); 6] = [
        ("exported and local", |site| {
            let local = Import::clone(&site.snapshot.imports[&key("shop/web")]);
            site.snapshot.services.insert(key("shop/web"), Arc::new(local));
        }),
        ("two ports", |site| {
            let mut export = Arc::unwrap_or_clone(Arc::clone(&site.snapshot.exports[&key("shop/web")]));
            let mut second = export.spec.ports[0].clone();
            second.port += 1;
            export.spec.ports.push(second);
            site.snapshot.exports.insert(key("shop/web"), Arc::new(export));
        }),
        ("a Service without a limit", |site| {
            let endpoint = site.inbound();
            site.import("shop/canary", 2, Protocol::Tcp, &[("home", &[endpoint])]);
        }),
        ("a limited Service with the same port of UDP", |site| {
            let endpoint = site.inbound();
            site.import("shop/stream", 2, Protocol::Udp, &[("home", &[endpoint])]);
            limit(site, "stream", json!({ "requests": 1 }));
        }),
        ("an address of each family", |site| {
            let endpoints = [site.inbound(), "[fd00::1]:7445".parse().unwrap()];
            site.import("shop/web", 1, Protocol::Tcp, &[("home", &endpoints)]);
        }),
        ("the pod in two slices", |site| {
            let endpoint = site.inbound();
            site.import("shop/web", 1, Protocol::Tcp, &[("home", &[endpoint, endpoint])]);
        }),
    ];

    let mut counts = Vec::new();
    for (name, change) in table {
        let mut site = start(server("application", 0).await.0, &[]);
        limit(&mut site, "web", json!({ "requests": 4, "scope": "Service" }));
        change(&mut site);
        publish(&site).await;

        counts.push((name, passed(&site, "ann").await));
    }
    assert_eq!(counts, table.map(|(name, _)| (name, 4)));
}

#[tokio::test]
async fn a_request_that_one_service_refuses_uses_up_no_limit_of_another() {
    for [of_all, of_user] in [["web", "canary"], ["canary", "web"]] {
        let mut site = start(server("application", 0).await.0, &[]);
        let endpoint = site.inbound();
        site.import("shop/canary", 2, Protocol::Tcp, &[("home", &[endpoint])]);
        limit(&mut site, of_all, json!({ "requests": 5 }));
        limit(
            &mut site,
            of_user,
            json!({ "requests": 3, "by": [{ "type": "Header", "header": "x-user" }] }),
        );
        publish(&site).await;

        assert_eq!([passed(&site, "ann").await, passed(&site, "bob").await], [3, 2]);
    }
}

#[tokio::test]
async fn an_unread_connection_counts_as_one_request_and_a_tcp_probe_as_none() {
    for client_speaks_first in [true, false] {
        let mut site = start(backend("application").await, &[]);
        limit(&mut site, "web", json!({ "requests": 2 }));
        publish(&site).await;

        let mut served = Vec::new();
        for _ in 0..4 {
            let probe = in_time(TcpStream::connect(site.inbound())).await.unwrap();
            assert_eq!(exchange(probe, b"").await.unwrap(), b"application\n");

            let mut stream = in_time(TcpStream::connect(site.inbound())).await.unwrap();
            if client_speaks_first {
                stream.write_all(&[0, 0, 0, 8, 4, 210, 22, 47]).await.unwrap();
            }
            served.push(name_of(&mut stream).await.is_some());
        }
        assert_eq!(served, [true, true, false, false], "{client_speaks_first}");
    }
}

#[tokio::test]
#[ignore = "needs curl; `make system` runs it"]
async fn an_https_probe_neither_uses_up_a_limit_nor_fails_at_it() {
    let mut site = start(https_server().await, &["80/https /secure"]);
    limit(&mut site, "web", json!({ "requests": 1 }));
    publish(&site).await;

    for _ in 0..3 {
        assert!(https(&site, "/secure").await.starts_with("HTTP/1.1 302"));
    }
    assert!(
        https(&site, "/secret").await.ends_with("secret"),
        "the probes have not counted"
    );

    let mut refused = 0;
    for _ in 0..10 {
        refused += usize::from(https(&site, "/secret").await.is_empty());
        let probe = https(&site, "/secure").await;
        assert!(
            probe.starts_with("HTTP/1.1 201") || probe.starts_with("HTTP/1.1 302"),
            "{probe}"
        );
    }
    assert!(refused > 0);
}
