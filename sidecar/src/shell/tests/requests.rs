//! HTTP requests: routes, retries, limits, and both versions of HTTP.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::policy::{MTLS_ANNOTATION, MTLS_REQUIRED};
use tombolo_daemon::seam::clock::{Clock, HostClock};
use tombolo_test_support::fixtures::key;
use tombolo_traffic::Kind;

use super::site::{PORT, Remote, Site, World, backend, in_time, name_of, retry};
use crate::config::Mode;

/// An HTTP server that answers with its name, the request line and some headers. Its first `failures` answers are 503.
pub(super) async fn server(name: &'static str, failures: u32) -> (SocketAddr, Arc<AtomicU32>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let seen = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&seen);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let count = Arc::clone(&count);
            let answer = service_fn(move |request: Request<Incoming>| {
                let status = if count.fetch_add(1, Ordering::SeqCst) < failures {
                    503
                } else {
                    200
                };
                async move {
                    let (head, body) = request.into_parts();
                    let body = body.collect().await.unwrap();
                    let trailers = body.trailers().cloned().unwrap_or_default();
                    let added = head
                        .headers
                        .get("x-added")
                        .map(|value| value.to_str().unwrap().to_owned());
                    let text = format!(
                        "{name} {} {} {} {}",
                        head.method,
                        head.uri.path_and_query().unwrap(),
                        body.to_bytes().len(),
                        added.unwrap_or_default()
                    );
                    let body = Full::new(Bytes::from(text)).with_trailers(async move { Some(Ok(trailers)) });
                    Ok::<_, Infallible>(Response::builder().status(status).body(body).unwrap())
                }
            });
            let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            tokio::spawn(async move { drop(builder.serve_connection(TokioIo::new(stream), answer).await) });
        }
    });
    (address, seen)
}

/// Sends a request over a new connection. Returns status and body.
pub(super) async fn ask(address: SocketAddr, head: &str, body: &str) -> (u16, String) {
    ask_host(address, "checkout.shop", head, body).await
}

/// Like [`ask`], for another host.
pub(super) async fn ask_host(address: SocketAddr, host: &str, head: &str, body: &str) -> (u16, String) {
    let mut stream = in_time(TcpStream::connect(address)).await.unwrap();
    let length = match body.len() {
        0 => String::new(),
        length => format!("Content-Length: {length}\r\n"),
    };
    let request = format!("{head}\r\nHost: {host}\r\nConnection: close\r\n{length}\r\n{body}");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    in_time(stream.read_to_string(&mut answer)).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    // Servers with unknown lengths send chunks; the tests compare the text within.
    (
        status,
        body.lines()
            .find(|line| line.contains(' '))
            .unwrap_or(body)
            .to_owned(),
    )
}

pub(super) fn route(rules: Value) -> Value {
    json!({ "parentRefs": [{ "group": "", "kind": "Service", "name": "checkout" }], "rules": rules })
}

#[tokio::test]
async fn routes_choose_the_service_and_change_the_request() {
    let mut site = Site::start(&World::new());
    let (stable, _) = server("stable", 0).await;
    let (canary, _) = server("canary", 0).await;
    site.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[stable])]);
    site.import("shop/canary", 2, Protocol::Tcp, &[("home", &[canary])]);
    let rules = json!([
        {
            "matches": [{ "headers": [{ "name": "X-Canary", "value": "true" }] }],
            "filters": [
                { "type": "RequestHeaderModifier", "requestHeaderModifier": { "set": [{ "name": "x-added", "value": "yes" }] } },
                { "type": "URLRewrite", "urlRewrite": { "path": { "type": "ReplacePrefixMatch", "replacePrefixMatch": "/new" } } },
            ],
            "backendRefs": [{ "name": "canary", "port": PORT }],
        },
        { "matches": [{ "path": { "value": "/old" } }],
          "filters": [{ "type": "RequestRedirect", "requestRedirect": { "statusCode": 301, "path": { "type": "ReplaceFullPath", "replaceFullPath": "/x" } } }] },
        { "matches": [{ "path": { "value": "/cart" } }], "backendRefs": [{ "name": "checkout", "port": PORT }] },
    ]);
    site.policy(Kind::HttpRoute, "a", route(rules));
    site.publish().await;
    let listener = site.listener(1);
    assert_eq!(
        ask(listener, "GET /cart?a=b HTTP/1.1", "").await,
        (200, "stable GET /cart?a=b 0 ".to_owned())
    );
    let canary = "POST /a/b HTTP/1.1\r\nx-canary: true";
    assert_eq!(
        ask(listener, canary, "12345").await,
        (200, "canary POST /new/a/b 5 yes".to_owned())
    );
    assert_eq!(ask(listener, "GET /old HTTP/1.1", "").await.0, 301);
    assert_eq!(ask(listener, "GET /other HTTP/1.1", "").await.0, 404);
    site.wait_for_admin("/metrics", r#"destination_service_name="canary""#)
        .await;
}

/// A server that reads each request, and closes its connection without an answer. Returns its address and its count of requests.
async fn closing_server() -> (SocketAddr, Arc<AtomicU32>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let seen = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&seen);

    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let count = Arc::clone(&count);
            tokio::spawn(async move {
                if stream.read(&mut [0; 4_096]).await.is_ok_and(|bytes| bytes > 0) {
                    count.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
    });
    (address, seen)
}

#[tokio::test]
async fn after_a_reset_a_policy_repeats_only_reads_and_its_listed_methods() {
    for has_sidecar in [false, true] {
        let world = World::new();
        let (application, seen) = closing_server().await;
        let server = Site::start_with(&world, Some((application, Mode::Permissive)));
        in_time(retry(|| TcpStream::connect(server.inbound()))).await;

        let mut caller = Site::start(&world);
        let endpoint = if has_sidecar {
            server.inbound()
        } else {
            application
        };
        caller.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[endpoint])]);
        if has_sidecar {
            let export = caller.snapshot.exports.get_mut(&key("shop/checkout")).unwrap();
            let annotations = &mut Arc::make_mut(export).spec.annotations;
            annotations.insert(MTLS_ANNOTATION.into(), MTLS_REQUIRED.into());
        }

        let retries =
            json!({ "attempts": 2, "codes": [502], "on": ["Reset"], "methods": ["put"], "backoff": "1ms" });
        let spec = json!({ "targetRefs": [{ "name": "checkout" }], "retries": retries, "ejection": { "enabled": false } });
        caller.policy(Kind::TrafficPolicy, "a", spec);
        caller.publish().await;

        for (method, runs) in [("POST", 1), ("DELETE", 1), ("PUT", 3), ("GET", 3)] {
            let (status, _) = ask(caller.listener(1), &format!("{method} / HTTP/1.1"), "").await;

            let seen = seen.swap(0, Ordering::SeqCst);
            assert_eq!(
                (status, seen),
                (502, runs),
                "{method}, with a sidecar: {has_sidecar}"
            );
        }
    }
}

#[tokio::test]
async fn only_a_policy_sends_an_answered_request_again() {
    let mut site = Site::start(&World::new());
    let (plain, seen) = server("plain", 1).await;
    let (retried, seen_again) = server("retried", 2).await;
    site.import("shop/plain", 1, Protocol::Tcp, &[("home", &[plain])]);
    site.import("shop/checkout", 2, Protocol::Tcp, &[("home", &[retried])]);
    let spec = json!({ "targetRefs": [{ "kind": "Service", "name": "checkout" }],
        "retries": { "attempts": 2, "codes": [503], "backoff": "1ms" } });
    site.policy(Kind::TrafficPolicy, "a", spec);
    site.publish().await;
    assert_eq!(ask(site.listener(1), "GET / HTTP/1.1", "").await.0, 503);
    assert_eq!(seen.load(Ordering::SeqCst), 1);
    let (status, body) = ask(site.listener(2), "POST / HTTP/1.1", "abc").await;
    assert_eq!((status, body.as_str()), (200, "retried POST / 3 "));
    assert_eq!(seen_again.load(Ordering::SeqCst), 3);
    site.wait_for_admin("/metrics", r#"request_retries_total{service="shop/checkout"} 2"#)
        .await;
}

#[tokio::test]
async fn http_2_keeps_its_trailers() {
    let mut site = Site::start(&World::new());
    let (address, _) = server("grpc", 0).await;
    site.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[address])]);
    site.publish().await;
    let stream = in_time(TcpStream::connect(site.listener(1))).await.unwrap();
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = in_time(handshake).await.unwrap();
    tokio::spawn(connection);
    for round in 0..20 {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", round.into());
        let sent = trailers.clone();
        let sent = Box::pin(async move { Some(Ok::<_, Infallible>(sent)) });
        let body = Full::new(Bytes::from(vec![7; 100_000])).with_trailers(sent);
        let request = Request::post("http://checkout.shop/a.B/C").body(body).unwrap();
        let response = in_time(sender.send_request(request)).await.unwrap();
        let body = in_time(response.into_body().collect()).await.unwrap();
        assert_eq!(body.trailers(), Some(&trailers));
        assert_eq!(body.to_bytes(), "grpc POST /a.B/C 100000 ");
    }
}

#[tokio::test]
async fn requests_reach_another_cluster_through_a_tunnel() {
    let world = World::new();
    let mut site = Site::start(&world);
    let gke = Remote::start(&world, "gke", None).await;
    site.member("gke", &[gke.address]);
    site.import(
        "shop/checkout",
        1,
        Protocol::Tcp,
        &[("gke", &["10.0.0.7:80".parse().unwrap()])],
    );
    site.publish().await;
    // The backend there speaks first, which no HTTP server does. Its greeting is not valid HTTP.
    let refused = async {
        loop {
            let mut stream = TcpStream::connect(site.listener(1)).await.unwrap();
            stream
                .write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
                .await
                .unwrap();
            match name_of(&mut stream).await.as_deref() {
                // A pause of this machine made the client look like one that waits for the server.
                Some("gke") => {}
                other => break other.map(str::to_owned),
            }
        }
    };
    assert_eq!(
        in_time(refused).await.as_deref(),
        Some("HTTP/1.1 502 Bad Gateway\r")
    );
}

#[tokio::test]
async fn the_limit_of_each_service_of_a_port_holds_and_counts_a_request_once() {
    for limited in [&["checkout"][..], &["checkout-v2"], &["checkout", "checkout-v2"]] {
        let (application, _) = server("application", 0).await;
        let mut site = Site::start_with(&World::new(), Some((application, Mode::Permissive)));
        let endpoint = site.inbound();
        site.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[endpoint])]);
        site.import("shop/checkout-v2", 2, Protocol::Tcp, &[("home", &[endpoint])]);
        let targets = limited
            .iter()
            .map(|name| json!({ "kind": "Service", "name": name }));
        let spec =
            json!({ "targetRefs": Vec::from_iter(targets), "rateLimits": [{ "requests": 2, "per": "1h" }] });
        site.policy(Kind::TrafficPolicy, "a", spec);
        site.publish().await;

        for expected in [200, 200, 429] {
            assert_eq!(
                ask(endpoint, "GET / HTTP/1.1", "").await.0,
                expected,
                "{limited:?}"
            );
        }
    }
}

#[tokio::test]
async fn the_limit_of_a_service_holds_at_its_application() {
    let (application, _) = server("application", 0).await;
    let mut site = Site::start_with(&World::new(), Some((application, Mode::Permissive)));
    let endpoint = site.inbound();
    site.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[endpoint])]);
    let spec = json!({ "targetRefs": [{ "kind": "Service", "name": "checkout" }],
        "rateLimits": [{ "requests": 2, "per": "1h", "by": [{ "type": "Header", "header": "x-user" }] }] });
    site.policy(Kind::TrafficPolicy, "a", spec);
    site.publish().await;
    let get = |user: &str| format!("GET / HTTP/1.1\r\nX-User: {user}");
    for expected in [200, 200, 429] {
        assert_eq!(ask(endpoint, &get("a"), "").await.0, expected);
    }
    assert_eq!(ask(endpoint, &get("b"), "").await.0, 200);
    site.wait_for_admin(
        "/metrics",
        r#"response_flags="RL",connection_security_policy="none",response_code="429"} 1"#,
    )
    .await;
}

#[tokio::test]
async fn a_server_that_speaks_first_waits_for_a_moment_only() {
    let site = Site::start_with(
        &World::new(),
        Some((backend("application").await, Mode::Permissive)),
    );
    // Wait until the sidecar listens.
    drop(in_time(retry(|| TcpStream::connect(site.inbound()))).await);
    let mut fastest = Duration::MAX;
    for _ in 0..10 {
        let began = HostClock.now();
        let mut stream = in_time(TcpStream::connect(site.inbound())).await.unwrap();
        assert_eq!(name_of(&mut stream).await.as_deref(), Some("application"));
        fastest = fastest.min(HostClock.now() - began);
    }
    assert!(fastest < Duration::from_millis(100), "{fastest:?}");
}

/// An HTTP server whose answers take a moment. Returns its address and the highest number of connections with requests.
async fn busy_server() -> (SocketAddr, Arc<AtomicU32>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let used = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let most = Arc::new(AtomicU32::new(0));
    let highest = Arc::clone(&most);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let used = Arc::clone(&used);
            let highest = Arc::clone(&highest);
            let stream = stream.into_std().unwrap();
            let copy = parking_lot::Mutex::new(Some(stream.try_clone().unwrap()));
            let stream = tokio::net::TcpStream::from_std(stream).unwrap();
            tokio::spawn(async move {
                let answer = service_fn(|_: Request<Incoming>| async {
                    used.lock().extend(copy.lock().take());
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    let mut used = used.lock();
                    // The kernel knows of a closed connection before its task does.
                    used.retain(|stream: &std::net::TcpStream| match stream.peek(&mut [0]) {
                        Ok(bytes) => bytes > 0,
                        Err(error) => error.kind() == std::io::ErrorKind::WouldBlock,
                    });
                    highest.fetch_max(u32::try_from(used.len()).unwrap(), Ordering::SeqCst);
                    Ok::<_, Infallible>(Response::new(Full::new(Bytes::from_static(b"served"))))
                });
                let builder = hyper::server::conn::http1::Builder::new();
                drop(builder.serve_connection(TokioIo::new(stream), answer).await);
            });
        }
    });
    (address, most)
}

#[tokio::test]
async fn requests_share_a_limited_number_of_connections() {
    let mut site = Site::start(&World::new());
    let (address, most) = busy_server().await;
    site.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[address])]);
    let spec =
        json!({ "targetRefs": [{ "kind": "Service", "name": "checkout" }], "limits": { "connections": 2 } });
    site.policy(Kind::TrafficPolicy, "a", spec);
    site.publish().await;
    let listener = site.listener(1);
    let requests = (0..40).map(|number| {
        let head = match number % 2 {
            0 => "GET / HTTP/1.1",
            _ => "POST / HTTP/1.1",
        };
        tokio::spawn(async move { ask(listener, head, "").await })
    });
    for request in requests.collect::<Vec<_>>() {
        assert_eq!(request.await.unwrap(), (200, "served".to_owned()));
    }
    assert_eq!(most.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn a_route_for_a_named_port_of_an_import_reaches_a_service_that_is_not_exported() {
    let mut site = Site::start(&World::new());
    let (stable, _) = server("stable", 0).await;
    let (primary, _) = server("primary", 0).await;
    site.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[stable])]);
    site.import("shop/primary", 2, Protocol::Tcp, &[("home", &[primary])]);
    let key = tombolo_clusterset::ServiceKey::parse("shop/primary").unwrap();
    let local = Arc::clone(site.snapshot.imports.get(&key).unwrap());
    let port = local.spec.ports[0].name.clone();
    site.snapshot.imports.remove(&key);
    site.snapshot.exports.remove(&key);
    site.snapshot.services.insert(key, local);
    let mut spec = route(json!([{ "backendRefs": [{ "name": "primary", "port": PORT }] }]));
    spec["parentRefs"][0]["sectionName"] = port.into();
    site.policy(Kind::HttpRoute, "a", spec);
    site.publish().await;
    assert_eq!(
        ask(site.listener(1), "GET / HTTP/1.1", "").await,
        (200, "primary GET / 0 ".to_owned())
    );
}
