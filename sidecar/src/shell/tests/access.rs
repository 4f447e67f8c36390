//! Access rules in front of an application.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tombolo_traffic::Kind;
use tombolo_tunnel::LocalIdentity;
use tombolo_wire::v1;

use super::inbound::{mtls, open};
use super::log;
use super::requests::{ask, server};
use super::site::{Site, World, backend, exchange, in_time, name_of, retry};
use crate::config::Mode;

/// Sends a request over an open connection. Returns the head of the response.
async fn request(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), head: &str) -> String {
    let text = format!("{head}\r\nHost: web\r\n\r\n");
    in_time(stream.write_all(text.as_bytes())).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        answer.push(in_time(stream.read_u8()).await.unwrap());
    }
    let answer = String::from_utf8(answer).unwrap();
    let length = answer.lines().find_map(|line| {
        let (name, value) = line.split_once(": ")?;
        name.eq_ignore_ascii_case("content-length")
            .then(|| value.parse().unwrap())
    });
    in_time(stream.read_exact(&mut vec![0; length.unwrap_or(0)]))
        .await
        .unwrap();
    answer
}

pub(super) async fn with_rules(site: &mut Site, action: &str, rules: Value) {
    site.policy(
        Kind::AccessPolicy,
        "callers",
        json!({ "action": action, "rules": rules }),
    );
    site.publish().await;
    listening(site).await;
}

/// Waits until the sidecar accepts callers.
pub(super) async fn listening(site: &Site) {
    drop(in_time(retry(|| TcpStream::connect(site.inbound()))).await);
}

#[tokio::test]
async fn each_request_is_checked_against_the_newest_rules() {
    let world = World::new();
    let (application, _) = server("application", 0).await;
    let mut site = Site::start_with(&world, Some((application, Mode::Permissive)));
    let rules = json!([{ "from": [{ "namespace": "shop", "serviceAccount": "web" }], "methods": ["GET"] }]);
    with_rules(&mut site, "Allow", rules).await;
    let mut web = mtls(&site, &world.identity("home", "ns/shop/sa/web"))
        .await
        .unwrap();
    let mut job = mtls(&site, &world.identity("home", "ns/shop/sa/job"))
        .await
        .unwrap();
    for (is_web, head, expected) in [
        (true, "GET /a HTTP/1.1", "HTTP/1.1 200"),
        (true, "DELETE /a HTTP/1.1", "HTTP/1.1 403"),
        (false, "GET /a HTTP/1.1", "HTTP/1.1 403"),
        (true, "GET /a HTTP/1.1", "HTTP/1.1 200"),
    ] {
        let stream = if is_web { &mut web } else { &mut job };
        let answer = request(stream, head).await;
        assert!(answer.starts_with(expected), "{head}: {answer}");
    }
    let call = "POST /shop.Cart/Add HTTP/1.1\r\ncontent-type: application/grpc";
    let answer = request(&mut web, call).await;
    assert!(
        answer.starts_with("HTTP/1.1 200") && answer.contains("grpc-status: 7\r\n"),
        "{answer}"
    );
    assert!(
        !answer.contains("AccessPolicy"),
        "the caller learns no names: {answer}"
    );
    assert_eq!(ask(site.inbound(), "GET /a HTTP/1.1", "").await.0, 403);
    log::wait_for(&[
        "call denied",
        "/ns/shop/sa/job",
        "AccessPolicy/shop/callers",
        "no rule allows the call",
    ])
    .await;
    let denied = r#"denied_calls_total{service="default/unknown",reason="NotAllowed",enforced="true"} 4"#;
    site.wait_for_admin("/metrics", denied).await;

    // Open connections follow new rules.
    with_rules(&mut site, "Deny", json!([{ "paths": ["/admin*"] }])).await;
    let allowed = async {
        while !request(&mut job, "GET /a HTTP/1.1")
            .await
            .starts_with("HTTP/1.1 200")
        {
            tokio::task::yield_now().await;
        }
    };
    in_time(allowed).await;
    for path in ["/admin", "/%61dmin", "//admin", "/a/../admin"] {
        let answer = request(&mut job, &format!("GET {path} HTTP/1.1")).await;
        assert!(answer.starts_with("HTTP/1.1 403"), "{path}: {answer}");
    }
}

#[tokio::test]
async fn other_connections_need_a_rule_for_their_caller() {
    let world = World::new();
    let mut site = Site::start_with(&world, Some((backend("application").await, Mode::Permissive)));
    with_rules(&mut site, "Allow", json!([{ "from": [{ "namespace": "shop" }] }])).await;
    let mut stream = mtls(&site, &world.identity("home", "ns/shop/sa/web"))
        .await
        .unwrap();
    assert_eq!(name_of(&mut stream).await.as_deref(), Some("application"));
    assert_eq!(exchange(stream, b"hello").await.unwrap(), b"hello");
    for hello in [&b"hello"[..], b""] {
        let mut stream = mtls(&site, &world.identity("home", "ns/pay/sa/web"))
            .await
            .unwrap();
        stream.write_all(hello).await.unwrap();
        assert_eq!(name_of(&mut stream).await, None, "{hello:?}");
        let mut stream = in_time(TcpStream::connect(site.inbound())).await.unwrap();
        stream.write_all(hello).await.unwrap();
        assert_eq!(name_of(&mut stream).await, None, "{hello:?}");
    }
    site.wait_for_admin("/metrics", r#"inbound_connections_total{outcome="Refused"} 4"#)
        .await;
    // The kubelet checks a port by connecting. That is no call.
    drop(in_time(TcpStream::connect(site.inbound())).await.unwrap());
    let denied = r#"denied_calls_total{service="default/unknown",reason="NotAllowed",enforced="true"} 4"#;
    site.wait_for_admin("/metrics", denied).await;
}

#[tokio::test]
async fn a_client_that_closes_its_side_needs_the_authorizer_and_mtls_too() {
    let unreachable = json!({ "action": "Ask", "authorizer": { "address": "127.0.0.1:1" }, "rules": [{}] });
    for (spec, expected) in [
        (json!({ "rules": [{}] }), Some("application")),
        (unreachable, None),
        (json!({ "mtls": "Strict" }), None),
    ] {
        let world = World::new();
        let mut site = Site::start_with(&world, Some((backend("application").await, Mode::Permissive)));
        site.policy(Kind::AccessPolicy, "callers", spec);
        site.publish().await;
        listening(&site).await;
        let mut stream = in_time(TcpStream::connect(site.inbound())).await.unwrap();
        stream.shutdown().await.unwrap();
        assert_eq!(name_of(&mut stream).await.as_deref(), expected);
    }
}

#[tokio::test]
async fn a_client_that_hesitates_may_send_the_requests_that_rules_allow() {
    let world = World::new();
    let (application, _) = server("application", 0).await;
    let mut site = Site::start_with(&world, Some((application, Mode::Permissive)));
    with_rules(&mut site, "Allow", json!([{ "paths": ["/open"] }])).await;
    let mut stream = in_time(TcpStream::connect(site.inbound())).await.unwrap();
    // Longer than the time after which a silent client gets its backend.
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(
        request(&mut stream, "GET /open HTTP/1.1")
            .await
            .starts_with("HTTP/1.1 200")
    );
    assert!(
        request(&mut stream, "GET /a HTTP/1.1")
            .await
            .starts_with("HTTP/1.1 403")
    );
}

#[tokio::test]
async fn a_dry_run_logs_what_it_would_deny() {
    let world = World::new();
    let (application, _) = server("application", 0).await;
    let mut site = Site::start_with(&world, Some((application, Mode::Permissive)));
    let annotations = json!({ "istio.io/dry-run": "true" });
    site.annotated(Kind::AccessPolicy, "trial", json!({ "rules": [] }), annotations);
    let audit = json!({ "action": "AUDIT", "rules": [{ "to": [{ "operation": { "methods": ["GET"] } }] }] });
    site.policy(Kind::AuthorizationPolicy, "audit", audit);
    site.publish().await;
    listening(&site).await;
    assert_eq!(ask(site.inbound(), "GET /a HTTP/1.1", "").await.0, 200);
    log::wait_for(&["call would be denied", "AccessPolicy/shop/trial"]).await;
    log::wait_for(&["call audited", "AuthorizationPolicy/shop/audit, spec.rules[0]"]).await;
    let denied = r#"denied_calls_total{service="default/unknown",reason="NotAllowed",enforced="false"} 1"#;
    site.wait_for_admin("/metrics", denied).await;
}

/// Connects as a gateway does: on behalf of `caller`. The pod of a client can follow after a space.
async fn for_other(
    site: &Site,
    identity: &LocalIdentity,
    caller: &str,
) -> std::io::Result<TlsStream<TcpStream>> {
    let domain = identity.id().trust_domain().clone();
    let (caller, pod) = caller.split_once(' ').unwrap_or((caller, ""));
    let opening = v1::Opening {
        source: format!("spiffe://{domain}/cluster/gke/{caller}"),
        pod: pod.to_owned(),
        ..v1::Opening::default()
    };

    open(site, identity, &opening).await
}

#[tokio::test]
async fn rules_are_about_the_caller_for_whom_a_gateway_connects() {
    let world = World::new();
    let (application, _) = server("application", 0).await;
    let mut site = Site::start_with(&world, Some((application, Mode::Strict)));
    let rules = json!([{ "from": [{ "namespace": "shop", "serviceAccount": "web" }] }]);
    with_rules(&mut site, "Allow", rules).await;
    let gateway = world.identity("home", "role/gateway");
    for (caller, expected) in [
        ("ns/shop/sa/web", "HTTP/1.1 200"),
        ("ns/shop/sa/job", "HTTP/1.1 403"),
        ("role/gateway", "HTTP/1.1 403"),
    ] {
        let mut stream = for_other(&site, &gateway, caller).await.unwrap();
        let answer = request(&mut stream, "GET /a HTTP/1.1").await;
        assert!(answer.starts_with(expected), "{caller}: {answer}");
    }
    // A gateway that names no caller is the caller itself.
    let mut stream = mtls(&site, &gateway).await.unwrap();
    let answer = request(&mut stream, "GET /a HTTP/1.1").await;
    assert!(answer.starts_with("HTTP/1.1 403"), "{answer}");
    // A workload cannot take the name of another one.
    let job = world.identity("home", "ns/shop/sa/job");
    let answer = async {
        let mut stream = for_other(&site, &job, "ns/shop/sa/web").await.ok()?;
        stream
            .write_all(b"GET /a HTTP/1.1\r\nHost: web\r\n\r\n")
            .await
            .ok()?;
        stream.read_u8().await.ok()
    };
    assert_eq!(in_time(answer).await, None);
}

#[tokio::test]
async fn a_rule_can_accept_the_pod_that_a_gateway_has_found_by_its_address() {
    let world = World::new();
    let (application, _) = server("application", 0).await;
    let mut site = Site::start_with(&world, Some((application, Mode::Permissive)));
    let from =
        json!([{ "cluster": "gke", "namespace": "jobs", "proof": "Address" }, { "namespace": "shop" }]);
    with_rules(&mut site, "Allow", json!([{ "from": from, "methods": ["GET"] }])).await;
    let gateway = world.identity("home", "role/gateway");
    for (caller, method, expected) in [
        ("role/gateway jobs/report", "GET", "HTTP/1.1 200"),
        ("role/gateway jobs/report", "DELETE", "HTTP/1.1 403"),
        ("role/gateway shop/unproven", "GET", "HTTP/1.1 403"),
        ("role/gateway", "GET", "HTTP/1.1 403"),
        ("ns/jobs/sa/report", "GET", "HTTP/1.1 200"),
    ] {
        let mut stream = for_other(&site, &gateway, caller).await.unwrap();
        let answer = request(&mut stream, &format!("{method} /a HTTP/1.1")).await;
        assert!(answer.starts_with(expected), "{caller} {method}: {answer}");
    }
    log::wait_for(&["call denied", "by_address", "shop/unproven"]).await;
    site.wait_for_admin("/calls", r#""by_address":"jobs/report""#)
        .await;
}

#[tokio::test]
async fn strict_refuses_a_client_without_mtls_behind_a_gateway_unless_a_rule_names_its_pod() {
    let world = World::new();
    let (application, _) = server("application", 0).await;
    let mut site = Site::start_with(&world, Some((application, Mode::Strict)));
    let from = json!([{ "namespace": "jobs", "proof": "Address" }]);
    with_rules(
        &mut site,
        "Allow",
        json!([{ "from": from, "methods": ["GET"] }, { "paths": ["/open"] }]),
    )
    .await;
    let gateway = world.identity("home", "role/gateway");
    for (caller, method, expected) in [
        ("ns/shop/sa/web", "DELETE", "HTTP/1.1 200"),
        ("role/gateway jobs/report", "GET", "HTTP/1.1 200"),
        ("role/gateway jobs/report", "DELETE", "HTTP/1.1 403"),
        ("role/gateway shop/unproven", "GET", "HTTP/1.1 403"),
        ("role/gateway", "GET", "HTTP/1.1 403"),
    ] {
        let mut stream = for_other(&site, &gateway, caller).await.unwrap();
        let answer = request(&mut stream, &format!("{method} /open HTTP/1.1")).await;
        assert!(answer.starts_with(expected), "{caller} {method}: {answer}");
    }
}

#[tokio::test]
async fn tokens_are_checked_and_rules_may_need_them() {
    let world = World::new();
    let (application, _) = server("application", 0).await;
    let mut site = Site::start_with(&world, Some((application, Mode::Permissive)));
    let secret = [7; 32];
    let key = json!({ "kty": "oct", "alg": "HS256", "k": data_encoding::BASE64URL_NOPAD.encode(&secret) });
    let tokens = json!([{ "issuer": "id", "jwks": json!({ "keys": [key] }).to_string() }]);
    let rules = json!([{ "paths": ["/open"] }, { "claims": [{ "name": "groups", "values": ["admins"] }] }]);
    site.policy(
        Kind::AccessPolicy,
        "tokens",
        json!({ "tokens": tokens, "rules": rules }),
    );
    site.publish().await;
    listening(&site).await;
    let token = |groups: Value| {
        let header = jsonwebtoken::Header::new(jsonwebtoken::Algorithm::HS256);
        let key = jsonwebtoken::EncodingKey::from_secret(&secret).unwrap();
        let claims = json!({ "iss": "id", "sub": "ann", "groups": groups });
        format!(
            "\r\nAuthorization: Bearer {}",
            jsonwebtoken::encode(&header, &claims, &key).unwrap()
        )
    };
    for (path, token, expected) in [
        ("/open", String::new(), 200),
        ("/a", String::new(), 403),
        ("/a", token(json!(["admins"])), 200),
        ("/a", token(json!(["guests"])), 403),
        ("/open", "\r\nAuthorization: Bearer x".to_owned(), 401),
        ("/a", "\r\nAuthorization: Basic YTpi".to_owned(), 403),
    ] {
        let (status, _) = ask(site.inbound(), &format!("GET {path} HTTP/1.1{token}"), "").await;
        assert_eq!(status, expected, "{path} {token}");
    }
}
