//! Requests of a pod to hosts outside the clusterset, which ServiceEntries describe.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http_body_util::{BodyExt, Empty};
use hyper::Request;
use hyper::body::Bytes;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tombolo_clusterset::mesh::OUTBOUND_PORT;
use tombolo_clusterset::model::snapshot::PolicyObject;
use tombolo_clusterset::{LinkProfile, Locality, Snapshot};
use tombolo_daemon::{Seams, Shutdown};
use tombolo_proxy::outbound::Destination;
use tombolo_proxy::upstream::OwnConnections;
use tombolo_sidecar_core::shell::core::{Core, Feeds, Setup};
use tombolo_sidecar_core::topology::Topology;
use tombolo_test_seams::{TestAddresses, count_only_idle_time};
use tombolo_test_support::fixtures::{self, cluster};
use tombolo_traffic::Kind;
use tombolo_traffic_api::Object;
use tombolo_wire::local::{ClusterSite, DrillFeed, LinksFeed, SnapshotFeed};

use super::requests::{ask_host, server};
use super::site::{World, ask_admin, backend, in_time, name_of, pause, unused_address};
use crate::shell::pod::outbound::Destinations;

pub(super) const HOST: &str = "api.payments.example";

/// The sidecar of a pod whose application calls `called`.
pub(super) struct Pod {
    /// Where the application's connections arrive.
    listen: SocketAddr,
    pub(super) admin: SocketAddr,
    pub(super) snapshots: watch::Sender<Option<Arc<Snapshot>>>,
    _feeds: Box<dyn std::any::Any>,
}

/// A snapshot with policies in these namespaces.
pub(super) fn snapshot_with(policies: &[(&str, Kind, Value)]) -> Snapshot {
    let mut snapshot = Snapshot::empty(cluster("home"));
    snapshot
        .clusters
        .insert(cluster("home"), fixtures::view("home", &[]));
    for (number, (namespace, kind, spec)) in policies.iter().enumerate() {
        let metadata = json!({ "name": format!("policy-{number}"), "namespace": namespace });
        let document = json!({ "metadata": metadata, "spec": spec });
        let (object, findings) = Object::read(*kind, document).unwrap();
        assert!(!findings.has_problems(), "{findings:?}");
        let policy = PolicyObject {
            created_ms: 0,
            ..object.to_snapshot()
        };
        snapshot
            .policies
            .insert(object.name.to_string(), Arc::new(policy));
    }
    snapshot
}

/// A process with an identity and a snapshot. It does not run yet.
pub(super) struct Process {
    pub(super) core: Core,
    snapshots: SnapshotFeed,
    agent: watch::Sender<Option<Arc<Snapshot>>>,
    admin: SocketAddr,
    pub(super) feeds: Box<dyn std::any::Any>,
}

impl Process {
    pub(super) async fn start(snapshot: Snapshot, namespace: &str, account: &str, seams: Seams) -> Self {
        static WORLD: LazyLock<World> = LazyLock::new(World::new);

        let (snapshots, newest) = watch::channel(Some(Arc::new(snapshot)));
        let (links, links_feed) = watch::channel(Arc::default());
        let (drills, drills_feed) = watch::channel(None);
        let feeds = Feeds {
            snapshots: SnapshotFeed::from_receiver(newest),
            links: LinksFeed::from_receiver(links_feed),
            drills: DrillFeed::from_receiver(drills_feed),
        };
        let subject = format!("ns/{namespace}/sa/{account}");
        let feed = feeds.snapshots.clone();
        let identity = WORLD.identity("home", &subject);
        let admin = SocketAddr::from((TestAddresses::claim().ip(1), 7442));
        let setup = Setup {
            workload: tombolo_observability::workload::Workload::of_account(account),
            labels: [("app".to_owned(), account.to_owned())].into(),
            way: Topology::Local,
            site: ClusterSite {
                cluster: cluster("home"),
                locality: Locality::default(),
                network: "home".parse().unwrap(),
                data_dir: "unused".into(),
            },
            subject,
            namespace: namespace.parse().unwrap(),
            admin,
            profile: LinkProfile::LAN,
            own: None,
            pod: Vec::new(),
            probed: [].into(),
            gateways: None,
        };
        let shutdown = Shutdown::new(Duration::from_millis(500));
        let core = Core::start(setup, feeds, Box::pin(async { Ok(identity) }), seams, shutdown);
        let (core, has_snapshot) = core.await.unwrap().unwrap();
        has_snapshot.mark_ready();
        Self {
            core,
            snapshots: feed,
            agent: snapshots.clone(),
            admin,
            feeds: Box::new((snapshots, links, drills)),
        }
    }
}

impl Pod {
    pub(super) async fn start(called: SocketAddr, policies: &[(Kind, Value)]) -> Self {
        count_only_idle_time();

        let policies: Vec<_> = policies
            .iter()
            .map(|(kind, spec)| ("shop", *kind, spec.clone()))
            .collect();
        Self::serving(snapshot_with(&policies), Some(called)).await
    }

    /// A sidecar for the connections that nftables redirect.
    pub(super) async fn capturing(snapshot: Snapshot) -> Self {
        Self::serving(snapshot, None).await
    }

    async fn serving(snapshot: Snapshot, called: Option<SocketAddr>) -> Self {
        let process = Process::start(snapshot, "shop", "client", Seams::host()).await;
        let Process {
            mut core,
            snapshots,
            agent,
            admin,
            feeds,
        } = process;
        let destinations = Destinations::new(snapshots, OwnConnections::default());

        let addresses = match called {
            Some(_) => vec![(Ipv4Addr::LOCALHOST, 0).into()],
            None => vec![
                (Ipv6Addr::LOCALHOST, OUTBOUND_PORT).into(),
                (Ipv4Addr::LOCALHOST, OUTBOUND_PORT).into(),
            ],
        };
        let mut listen = admin;
        for address in addresses {
            let listener = Seams::host().network.listen(address).await.unwrap();
            listen = listener.local_addr().unwrap();

            let proxy = Arc::clone(&core.proxy);
            let destinations = destinations.clone();
            core.accept("outbound", listener, async {}, move |stream, client| {
                let destination = match called {
                    Some(called) => Box::pin(std::future::ready(Destination::Address(called, None))),
                    None => destinations.find(&stream, client)?.1,
                };
                let proxy = Arc::clone(&proxy);
                Ok(async move { proxy.serve(stream, client, destination.await).await })
            });
        }

        tokio::spawn(core.run());
        Self {
            listen,
            admin,
            snapshots: agent,
            _feeds: feeds,
        }
    }

    async fn wait_for_metric(&self, text: &str) {
        let wait = async {
            while !ask_admin(self.admin, "/metrics").await.contains(text) {
                pause().await;
            }
        };
        in_time(wait).await;
    }
}

/// A ServiceEntry for [`HOST`] at `port`.
pub(super) fn entry(port: u16, more: Value) -> (Kind, Value) {
    let mut spec =
        json!({ "hosts": [HOST], "ports": [{ "number": port, "name": "http", "protocol": "HTTP" }] });
    spec.as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    (Kind::ServiceEntry, spec)
}

#[tokio::test]
async fn policies_apply_to_the_host_and_to_no_other_one() {
    let (api, seen) = server("api", 1).await;
    let to_host = json!([{ "destination": { "host": HOST } }]);
    let routes = json!({ "hosts": [HOST], "http": [
        { "match": [{ "uri": { "prefix": "/fail" } }], "fault": { "abort": { "httpStatus": 418, "percentage": { "value": 100 } } }, "route": to_host },
        { "match": [{ "uri": { "prefix": "/v1/" } }], "rewrite": { "uri": "/v2/" }, "retries": { "attempts": 1, "retryOn": "5xx" },
          "headers": { "request": { "set": { "x-added": "yes" } } }, "route": to_host },
    ] });
    let pod = Pod::start(
        api,
        &[entry(api.port(), json!({})), (Kind::VirtualService, routes)],
    )
    .await;
    let get = |path: &str| format!("GET {path} HTTP/1.1");
    let answer = ask_host(pod.listen, HOST, &get("/v1/cards"), "").await;
    assert_eq!(answer, (200, "api GET /v2/cards 0 yes".to_owned()));
    assert_eq!(seen.load(Ordering::SeqCst), 2, "the first answer was 503");
    assert_eq!(ask_host(pod.listen, HOST, &get("/fail"), "").await.0, 418);
    assert_eq!(ask_host(pod.listen, HOST, &get("/other"), "").await.0, 404);
    assert_eq!(seen.load(Ordering::SeqCst), 2);
    let other = ask_host(pod.listen, "other.example", &get("/v1/cards"), "").await;
    assert_eq!(other, (200, "api GET /v1/cards 0 ".to_owned()));
    pod.wait_for_metric(r#"destination_service="api.payments.example""#)
        .await;
}

#[tokio::test]
async fn each_request_of_an_http_2_connection_is_for_its_own_host() {
    let (api, _) = server("api", 0).await;
    let routes = json!({ "hosts": [HOST], "http": [
        { "headers": { "request": { "set": { "x-added": "yes" } } }, "route": [{ "destination": { "host": HOST } }] },
    ] });
    let pod = Pod::start(
        api,
        &[entry(api.port(), json!({})), (Kind::VirtualService, routes)],
    )
    .await;
    let stream = in_time(TcpStream::connect(pod.listen)).await.unwrap();
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = in_time(handshake).await.unwrap();
    tokio::spawn(connection);
    for (host, expected) in [
        (HOST, "api GET / 0 yes"),
        ("other.example", "api GET / 0 "),
        (HOST, "api GET / 0 yes"),
    ] {
        let request = Request::get(format!("http://{host}/"))
            .body(Empty::<Bytes>::new())
            .unwrap();
        let response = in_time(sender.send_request(request)).await.unwrap();
        let body = in_time(response.into_body().collect()).await.unwrap();
        assert_eq!(body.to_bytes(), expected, "{host}");
    }
}

#[tokio::test]
async fn a_rule_can_send_requests_to_another_host() {
    let (server, _) = server("other", 0).await;
    let called = unused_address();
    let port =
        json!([{ "number": called.port(), "name": "http", "protocol": "HTTP", "targetPort": server.port() }]);
    let other = json!({ "hosts": ["other.example"], "ports": port, "resolution": "DNS", "endpoints": [{ "address": "localhost" }] });
    let route = |to: &str| json!([{ "route": [{ "destination": { "host": to } }] }]);
    for (to, expected) in [("other.example", 200), ("unknown.example", 500)] {
        let routes = json!({ "hosts": [HOST], "http": route(to) });
        let policies = [
            entry(called.port(), json!({})),
            (Kind::ServiceEntry, other.clone()),
            (Kind::VirtualService, routes),
        ];
        let pod = Pod::start(called, &policies).await;
        assert_eq!(
            ask_host(pod.listen, HOST, "GET / HTTP/1.1", "").await.0,
            expected,
            "{to}"
        );
    }
}

#[tokio::test]
async fn connections_to_other_hosts_pass_unchanged() {
    // The server speaks first, and then returns what it gets.
    let echo = backend("echo").await;
    let pod = Pod::start(echo, &[entry(echo.port(), json!({}))]).await;
    let hello = [22, 3, 1, 0, 4, 1, 0, 0, 0];
    let requests: [&[u8]; 4] = [
        b"GET / HTTP/1.1\r\nhOsT:  other.example\r\nA:1\r\n\r\nGET /  HTTP/1.0\n\n",
        b"CONNECT api.payments.example:443 HTTP/1.1\r\nHost: api.payments.example\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n",
        &hello,
    ];
    for request in requests {
        let mut stream = in_time(TcpStream::connect(pod.listen)).await.unwrap();
        stream.write_all(request).await.unwrap();
        assert_eq!(name_of(&mut stream).await.as_deref(), Some("echo"));
        let mut echoed = vec![0; request.len()];
        in_time(stream.read_exact(&mut echoed)).await.unwrap();
        assert_eq!(echoed, request);
    }
}

#[tokio::test]
async fn endpoints_of_the_entry_get_the_requests() {
    let (server, _) = server("endpoint", 0).await;
    // Nobody listens at the address that the application calls.
    let called = unused_address();
    for (resolution, address) in [("STATIC", "127.0.0.1"), ("DNS", "localhost")] {
        let endpoint = json!({ "address": address, "ports": { "http": server.port() } });
        let entry = entry(
            called.port(),
            json!({ "resolution": resolution, "endpoints": [endpoint] }),
        );
        let pod = Pod::start(called, &[entry]).await;
        for _ in 0..3 {
            let answer = ask_host(pod.listen, HOST, "GET / HTTP/1.1", "").await;
            assert_eq!(answer, (200, "endpoint GET / 0 ".to_owned()), "{resolution}");
        }
    }
}

#[tokio::test]
async fn an_endpoint_that_fails_is_ejected() {
    let (server, _) = server("good", 0).await;
    let bad = unused_address();
    let endpoint = |port: u16| json!({ "address": "127.0.0.1", "ports": { "http": port } });
    let endpoints =
        json!({ "resolution": "STATIC", "endpoints": [endpoint(bad.port()), endpoint(server.port())] });
    let rule = json!({ "host": HOST, "trafficPolicy": { "loadBalancer": { "simple": "ROUND_ROBIN" } } });
    let pod = Pod::start(
        bad,
        &[entry(bad.port(), endpoints), (Kind::DestinationRule, rule)],
    )
    .await;
    let ejected = async {
        while !ask_admin(pod.admin, "/metrics")
            .await
            .contains("endpoints_ejected 1")
        {
            assert_eq!(ask_host(pod.listen, HOST, "POST / HTTP/1.1", "a").await.0, 200);
        }
    };
    in_time(ejected).await;
}

#[tokio::test]
async fn a_rule_can_begin_tls_and_never_falls_back_to_plain_text() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = listener.local_addr().unwrap();
    let rule = json!({ "host": HOST, "trafficPolicy": { "tls": { "mode": "SIMPLE" } } });
    let pod = Pod::start(
        server,
        &[entry(server.port(), json!({})), (Kind::DestinationRule, rule)],
    )
    .await;
    let asked = tokio::spawn(async move { ask_host(pod.listen, HOST, "GET /secret HTTP/1.1", "").await });
    let (mut stream, _) = in_time(listener.accept()).await.unwrap();
    let mut hello = vec![0; 4096];
    let length = in_time(stream.read(&mut hello)).await.unwrap();
    assert_eq!(hello[0], 22, "a TLS handshake");
    let contains = |text: &str| {
        hello[..length]
            .windows(text.len())
            .any(|part| part == text.as_bytes())
    };
    assert!(contains(HOST) && !contains("/secret"));
    drop(stream);
    let (status, reason) = in_time(asked).await.unwrap();
    assert_eq!(status, 503);
    assert!(reason.contains("TLS to api.payments.example failed"), "{reason}");
}

/// Sends a request for [`HOST`], and returns the whole response in lower case.
pub(super) async fn whole_response(pod: &Pod, head: &str) -> String {
    let mut stream = in_time(TcpStream::connect(pod.listen)).await.unwrap();
    let request = format!("{head}\r\nHost: {HOST}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    in_time(stream.read_to_string(&mut response)).await.unwrap();
    response.to_lowercase()
}

#[tokio::test]
async fn a_virtual_service_changes_requests_and_its_own_answers() {
    let (api, _) = server("api", 0).await;
    let route = json!([{ "destination": { "host": HOST } }]);
    let at = |prefix: &str| json!([{ "uri": { "prefix": prefix } }]);
    let marked = json!({ "response": { "set": { "x-marked": "yes" } } });
    let cors = json!({ "allowOrigins": [{ "exact": "https://a.example" }], "exposeHeaders": ["x-total"] });
    let routes = json!({ "hosts": [HOST], "http": [
        { "match": [{ "sourceLabels": { "app": "other" } }], "directResponse": { "status": 500 } },
        { "match": [{ "uri": { "prefix": "/direct" }, "sourceLabels": { "app": "client" } }], "directResponse": { "status": 418 }, "headers": marked },
        { "match": at("/moved"), "redirect": { "authority": "to.example" }, "headers": marked },
        { "match": at("/shared"), "corsPolicy": cors, "route": route },
        { "match": at("/broken"), "corsPolicy": cors, "fault": { "abort": { "httpStatus": 555, "percentage": { "value": 100 } } }, "route": route },
        { "match": at("/host"), "rewrite": { "authority": HOST }, "route": route },
        { "match": at("/copy"), "headers": { "request": { "set": { "x-added": "%REQ(x-user)%" } } }, "route": route },
    ] });
    let pod = Pod::start(
        api,
        &[entry(api.port(), json!({})), (Kind::VirtualService, routes)],
    )
    .await;
    let preflight = "HTTP/1.1\r\nOrigin: https://a.example\r\nAccess-Control-Request-Method: PUT";
    let table = [
        ("GET /direct HTTP/1.1", 418, "x-marked: yes"),
        ("GET /moved HTTP/1.1", 301, "x-marked: yes"),
        (
            &format!("OPTIONS /shared {preflight}"),
            200,
            "access-control-expose-headers: x-total",
        ),
        (&format!("OPTIONS /broken {preflight}"), 555, ""),
        // Only a rewrite forwards the path that the route has matched.
        ("GET /a/../%68ost?q=%31 HTTP/1.1", 200, "api get /host?q=%31 "),
        (
            "GET /%63opy HTTP/1.1\r\nx-user: ann\r\nx-added: old",
            200,
            "api get /%63opy 0 ann",
        ),
    ];
    for (request, status, part) in table {
        let response = whole_response(&pod, request).await;
        assert!(
            response.starts_with(&format!("http/1.1 {status}")) && response.contains(part),
            "{request}: {response}"
        );
    }
}

#[tokio::test]
async fn nothing_is_sent_if_a_rule_asks_for_tls_that_cannot_be_given() {
    let (api, seen) = server("api", 0).await;
    let rule = json!({ "host": HOST, "trafficPolicy": { "tls": { "mode": "MUTUAL" } } });
    let pod = Pod::start(
        api,
        &[entry(api.port(), json!({})), (Kind::DestinationRule, rule)],
    )
    .await;
    let (status, reason) = ask_host(pod.listen, HOST, "GET /secret HTTP/1.1", "").await;
    assert!(status == 503 && reason.contains("tls.mode"), "{status} {reason}");
    assert_eq!(seen.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn nothing_is_sent_in_plain_text_because_of_a_mistake() {
    let (api, seen) = server("api", 0).await;
    let rule = |pool: Value| {
        let policy = json!({ "tls": { "mode": "SIMPLE" }, "connectionPool": { "tcp": pool } });
        (
            Kind::DestinationRule,
            json!({ "host": HOST, "trafficPolicy": policy }),
        )
    };
    let table = [
        (
            entry(api.port(), json!({})),
            rule(json!({ "maxConnection": 10 })),
            "DestinationRule",
        ),
        (
            entry(api.port(), json!({ "resolutoin": "DNS" })),
            rule(json!({})),
            "ServiceEntry",
        ),
    ];

    for (entry, rule, invalid) in table {
        let mut snapshot = snapshot_with(&[]);
        for (kind, spec) in [entry, rule] {
            insert_as_agent(
                &mut snapshot,
                kind,
                json!({ "metadata": { "name": "a", "namespace": "shop" }, "spec": spec }),
            );
        }

        let pod = Pod::serving(snapshot, Some(api)).await;
        let (status, reason) = ask_host(pod.listen, HOST, "GET /secret HTTP/1.1", "").await;
        assert!(
            status == 503 && reason.starts_with(invalid) && reason.contains("has a problem"),
            "{status} {reason}"
        );
    }
    assert_eq!(seen.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn nothing_is_sent_in_plain_text_because_of_a_mistake_in_the_route_to_tls() {
    let (api, seen) = server("api", 0).await;
    let ports = json!([
        { "number": api.port(), "name": "http", "protocol": "HTTP" }, { "number": 443, "name": "tls", "protocol": "HTTPS" },
    ]);
    let tls = json!({ "portLevelSettings": [{ "port": { "number": 443 }, "tls": { "mode": "SIMPLE" } }] });
    let mut snapshot = snapshot_with(&[
        (
            "shop",
            Kind::ServiceEntry,
            json!({ "hosts": [HOST], "ports": ports }),
        ),
        (
            "shop",
            Kind::DestinationRule,
            json!({ "host": HOST, "trafficPolicy": tls }),
        ),
    ]);

    let route = json!([{ "destination": { "host": HOST, "port": { "number": 443 } } }]);
    let spec = json!({ "hosts": [HOST], "http": [{ "route": route, "timeuot": "1s" }] });
    let document = json!({ "metadata": { "name": "a", "namespace": "shop" }, "spec": spec });
    insert_as_agent(&mut snapshot, Kind::VirtualService, document);

    let pod = Pod::serving(snapshot, Some(api)).await;
    let (status, reason) = ask_host(pod.listen, HOST, "GET /secret HTTP/1.1", "").await;
    assert!(
        status == 503 && reason.starts_with("VirtualService/shop/a has a problem"),
        "{status} {reason}"
    );
    assert_eq!(seen.load(Ordering::SeqCst), 0);
}

/// Adds what an agent sends of `document`, which may have problems.
pub(super) fn insert_as_agent(snapshot: &mut Snapshot, kind: Kind, document: Value) {
    let (mut object, findings) = Object::read(kind, document).unwrap();
    if findings.has_problems() {
        object = object.with_problems(findings.all()).unwrap();
    }

    let policy = PolicyObject {
        created_ms: 0,
        ..object.to_snapshot()
    };
    snapshot
        .policies
        .insert(object.name.to_string(), Arc::new(policy));
}
