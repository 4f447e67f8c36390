//! A gateway balances the HTTP requests to a service with several exporters.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};
use tombolo_clusterset::model::policy::ADAPTIVE_ANNOTATION;
use tombolo_clusterset::model::snapshot::PolicyObject;
use tombolo_clusterset::{Import, Readiness};
use tombolo_gateway::Transport;

use crate::backend::{self, ask};
use crate::http::{Client, HELD, Server, VERSIONS, Version};
use crate::world::{Service, Site, TIMEOUT, World, eventually, id, only};

const BOTH: [(&str, bool); 2] = [("aks", false), ("kind", false)];

/// Longer than any change of clusters needs. The probes of a dead cluster pause for up to a minute.
const CHANGE_MAX: Duration = Duration::from_secs(120);

/// `shop/web` has one pod in `aks`, and three in `kind`. Clients are in `aks`.
struct Clusters {
    world: World,
    sites: Vec<Site>,
    home: Arc<Server>,
    remote: Vec<Arc<Server>>,
}

impl Clusters {
    async fn start(world: World) -> Self {
        let here = world.backend("aks", 0);
        let there = [0, 1, 2].map(|number| world.backend("kind", number));
        let world = world.with(Service::http("web", 0).at("aks", [here]).at("kind", there));

        let mut remote = Vec::new();
        for address in there {
            remote.push(Server::start(address, "kind").await);
        }
        Self {
            home: Server::start(here, "aks").await,
            remote,
            sites: world.start_all(Transport::Auto).await,
            world,
        }
    }

    fn address(&self) -> SocketAddr {
        self.world.vip("aks", 0)
    }

    fn change_import(&self, change: impl FnOnce(&mut Import)) {
        self.sites[0].change(|snapshot| change(only(&mut snapshot.imports)));
    }

    fn set_home(&self, readiness: Readiness) {
        self.change_import(|import| {
            let home = import.clusters.get_mut(&id("aks")).unwrap();
            home.slices[0].endpoints[0].readiness = readiness;
        });
    }
}

/// Calls until `server` has answered 20 calls in a row with 200.
async fn until_served_by(client: &mut Client, server: &str) {
    let deadline = Instant::now() + CHANGE_MAX;
    let mut run = 0;

    while Instant::now() < deadline {
        let answer = client.call().await;
        run = if answer.server == server && answer.status == 200 {
            run + 1
        } else {
            0
        };
        if run == 20 {
            return;
        }
    }
    panic!("{server} does not serve the calls");
}

/// Waits until the gateway has ended the connection without an error.
async fn until_closed(client: Client) {
    let Client { connection, .. } = &client;
    eventually("the connection ends", async || {
        connection.is_finished().then_some(())
    })
    .await;
    client.connection.await.unwrap().unwrap();
}

#[tokio::test]
async fn the_calls_of_one_connection_leave_a_failing_cluster_and_return() {
    let clusters = Clusters::start(World::new(&BOTH)).await;

    for version in VERSIONS {
        let mut client = Client::connect(clusters.address(), version).await;
        until_served_by(&mut client, "aks").await;

        clusters.home.answer_with(500);
        until_served_by(&mut client, "kind").await;

        clusters.home.answer_with(200);
        until_served_by(&mut client, "aks").await;
    }
}

#[tokio::test]
async fn each_client_has_backend_connections_of_its_own_that_end_with_it() {
    let clusters = Clusters::start(World::new(&BOTH)).await;
    clusters.set_home(Readiness::NotReady);
    let mut seen = BTreeSet::new();

    for version in [VERSIONS, VERSIONS].concat() {
        let mut client = Client::connect(clusters.address(), version).await;
        until_served_by(&mut client, "kind").await;

        let mut own = BTreeSet::new();
        for _ in 0..20 {
            let answer = client.call().await;
            assert_eq!(
                answer.headers.replace("host", ""),
                "",
                "the gateway adds no header"
            );
            own.insert(answer.connection);
        }
        assert!(
            own.len() <= clusters.remote.len() && own.is_disjoint(&seen),
            "{own:?} after {seen:?}"
        );
        seen.extend(own);
    }

    let ends = eventually("the servers see the ends", async || {
        let ends: Vec<_> = clusters
            .remote
            .iter()
            .flat_map(|server| server.ends.lock().clone())
            .collect();
        (ends.len() >= seen.len()).then_some(ends)
    })
    .await;
    assert!(ends.iter().all(Result::is_ok), "{ends:?}");
}

#[tokio::test]
async fn an_exporter_chooses_another_pod_if_the_caller_knows_only_old_ones() {
    let clusters = Clusters::start(World::new(&BOTH)).await;
    let gone = clusters.world.backend("kind", 5).ip();
    clusters.change_import(|import| {
        import.clusters.get_mut(&id("aks")).unwrap().slices.clear();
        let slices = &mut import.clusters.get_mut(&id("kind")).unwrap().slices;
        slices.truncate(1);
        slices[0].endpoints[0].address = gone;
    });

    let mut client = Client::connect(clusters.address(), Version::Http1).await;
    until_served_by(&mut client, "kind").await;
}

#[tokio::test]
async fn a_channel_ends_with_its_last_backend_connection() {
    let clusters = Clusters::start(World::new(&BOTH)).await;
    let mut client = Client::connect(clusters.address(), Version::Http2).await;
    until_served_by(&mut client, "aks").await;

    clusters.home.crash.notify_waiters();
    until_closed(client).await;
}

#[tokio::test]
async fn a_channel_completes_no_handshake_without_a_server() {
    let world = World::new(&BOTH);
    let pods = BOTH.map(|(cluster, _)| world.backend(cluster, 0));
    let world = world.with(Service::http("web", 0).at("aks", [pods[0]]).at("kind", [pods[1]]));
    let sites = world.start_all(Transport::Auto).await;

    let mut channel = TcpStream::connect(world.vip("aks", 0)).await.unwrap();
    channel
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        .await
        .unwrap();
    assert!(channel.read_u8().await.is_err());

    let failed = r#"destination_service_name="web",outcome="failed"} 1"#;
    eventually("the call counts as failed", async || {
        sites[0].metrics().await.contains(failed).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_client_returns_to_kube_proxy_after_its_running_request() {
    let clusters = Clusters::start(World::new(&BOTH).with_ports("aks")).await;
    let address = clusters.world.port("aks", 0);
    clusters.change_import(|import| import.clusters.get_mut(&id("kind")).unwrap().slices.truncate(1));

    for version in VERSIONS {
        clusters.change_import(|import| import.has_detour = true);
        let mut busy = eventually("the detour leads to the own pod", async || {
            let mut client = Client::connect(address, version).await;
            (client.call().await.server == "aks").then_some(client)
        })
        .await;
        let mut idle = Client::connect(address, version).await;
        idle.call().await;

        let (held, ()) = tokio::join!(busy.get(HELD), async {
            clusters.home.holds.notified().await;
            clusters.change_import(|import| import.has_detour = false);

            // A connection that a slow node still sends here is served in another cluster, and ends later.
            let mut late = Client::connect(address, version).await;
            until_served_by(&mut late, "kind").await;
            until_closed(idle).await;
            until_closed(late).await;
            clusters.home.release.notify_one();
        });

        assert_eq!(held.unwrap().status, 200);
        until_closed(busy).await;
    }
}

#[tokio::test]
async fn a_stopping_gateway_ends_connections_between_requests() {
    for version in VERSIONS {
        let mut clusters = Clusters::start(World::new(&BOTH)).await;
        let site = clusters.sites.remove(0);
        let mut busy = Client::connect(clusters.address(), version).await;
        let mut idle = Client::connect(clusters.address(), version).await;
        idle.call().await;

        let (held, ()) = tokio::join!(busy.get(HELD), async {
            clusters.home.holds.notified().await;
            site.shutdown.begin(Instant::now());
            until_closed(idle).await;
            clusters.home.release.notify_one();
        });

        let held = held.unwrap();
        assert_eq!((held.status, held.says_close), (200, version == Version::Http1));
        until_closed(busy).await;
        site.gateway.await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn a_new_access_rule_stops_the_calls_of_an_open_connection() {
    let clusters = Clusters::start(World::new(&BOTH)).await;
    clusters.change_import(|import| import.clusters.get_mut(&id("kind")).unwrap().slices.clear());
    let mut clients = Vec::new();
    for version in VERSIONS {
        let mut client = Client::connect(clusters.address(), version).await;
        until_served_by(&mut client, "aks").await;
        clients.push(client);
    }

    let document = json!({
        "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "AccessPolicy",
        "metadata": { "name": "callers", "namespace": "shop" },
        "spec": { "action": "Allow", "rules": [{ "from": [{ "namespace": "others" }] }] },
    });
    let policy = PolicyObject {
        created_ms: 0,
        document: document.to_string(),
    };
    clusters.sites[0].change(|snapshot| {
        drop(
            snapshot
                .policies
                .insert("AccessPolicy/shop/callers".to_owned(), Arc::new(policy)),
        )
    });

    for mut client in clients {
        let is_denied = async || {
            client
                .get("/")
                .await
                .map_or(Some(()), |answer| (answer.status == 403).then_some(()))
        };
        eventually("the calls are denied", is_denied).await;
    }
}

#[tokio::test]
async fn all_but_valid_requests_to_several_exporters_pass_as_bytes() {
    const REQUEST: &str = "GET / HTTP/1.1\r\nHost: web\r\nConnection: x\r\n\r\n";
    let world = World::new(&BOTH);
    let here = world.backend("aks", 0);
    let there = world.backend("kind", 0);
    let world = world.with(Service::http("web", 0).at("aks", [here]).at("kind", [there]));
    backend::tcp(here, "aks").await;
    let sites = world.start_all(Transport::Auto).await;
    let is_echoed = async |text: &str| {
        ask(world.vip("aks", 0), text)
            .await
            .is_ok_and(|answer| answer == format!("aks:{text}"))
    };

    for text in [
        "GET / HTTP/1.1\r\n\r\n",
        "GET /a b HTTP/1.1\r\nHost: web\r\n\r\n",
        "GET / HTTP/1.1\r\nHo",
        "PING\r\n",
        "\x16\x03\x01",
        "",
    ] {
        assert!(is_echoed(text).await, "{text:?}");
    }

    let before = sites[0].change(|_| {});
    let opt_out = |import: &mut Import| {
        drop(
            import
                .spec
                .annotations
                .insert(ADAPTIVE_ANNOTATION.to_owned(), "false".to_owned()),
        )
    };
    let one_exporter = |import: &mut Import| drop(import.clusters.remove(&id("kind")));
    for change in [opt_out, one_exporter] {
        sites[0].change(|snapshot| snapshot.imports = before.imports.clone());
        eventually("the request is read", async || {
            (!is_echoed(REQUEST).await).then_some(())
        })
        .await;

        sites[0].change(|snapshot| change(only(&mut snapshot.imports)));
        eventually("the request passes as bytes", async || {
            is_echoed(REQUEST).await.then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_silent_client_gets_a_greeting_or_has_its_later_requests_balanced() {
    let world = World::new(&BOTH);
    let here = world.backend("aks", 0);
    let there = world.backend("kind", 0);
    let world = world.with(Service::http("web", 0).at("aks", [here]).at("kind", [there]));
    let home = TcpListener::bind(here).await.unwrap();
    Server::start(there, "kind").await;
    let _sites = world.start_all(Transport::Auto).await;

    let mut greeted = TcpStream::connect(world.vip("aks", 0)).await.unwrap();
    let (mut first, _) = timeout(TIMEOUT, home.accept()).await.unwrap().unwrap();
    first.write_u8(7).await.unwrap();
    assert_eq!(greeted.read_u8().await.unwrap(), 7);

    let pooled = TcpStream::connect(world.vip("aks", 0)).await.unwrap();
    let _second = timeout(TIMEOUT, home.accept()).await.unwrap().unwrap();
    drop(home);
    assert_eq!(
        Client::over(pooled, Version::Http1).await.call().await.server,
        "kind"
    );
}
