//! Gateway ports, to which Kubernetes routes the clients of a cluster.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::{Import, ServiceKey, Snapshot};
use tombolo_gateway::Transport;

use crate::backend::{self, ask};
use crate::world::{PORT, Service, Site, TIMEOUT, World, eventually, id};

const BOTH: [(&str, bool); 2] = [("aks", false), ("kind", false)];

fn change_import(site: &Site, name: &str, change: impl FnOnce(&mut Import)) {
    let key = ServiceKey::parse(&format!("shop/{name}")).unwrap();
    site.change(|snapshot: &mut Snapshot| {
        change(Arc::make_mut(snapshot.imports.get_mut(&key).unwrap()));
    });
}

#[tokio::test]
async fn a_gateway_port_uses_local_endpoints_only_as_the_last_resort() {
    let world = World::new(&BOTH);
    let here = world.backend("aks", 0);
    let there = world.backend("kind", 0);
    let world = world
        .with(Service::tcp("both", 0).at("aks", [here]).at("kind", [there]))
        .with(Service::tcp("remote", 1).at("kind", [there]))
        .with_ports("aks");
    backend::tcp(here, "aks").await;
    let in_kind = backend::tcp(there, "kind").await;
    let mut sites = world.start_all(Transport::Auto).await;
    let both = world.port("aks", 0);
    let remote = world.port("aks", 1);
    for port in [both, remote] {
        sites[0].wait_bound(port, Some(true)).await;
        for _ in 0..5 {
            assert_eq!(ask(port, "q").await.unwrap(), "kind:q");
        }
    }
    assert_eq!(
        ask(world.vip("aks", 1), "q").await.unwrap_err().kind(),
        ErrorKind::ConnectionRefused,
        "the gateway does not listen on the import's address"
    );

    // The last remote backend has stopped: the flow is reset, or a local backend serves it.
    in_kind.abort();
    eventually("the backend has stopped", async || {
        TcpStream::connect(there).await.is_err().then_some(())
    })
    .await;
    assert_eq!(ask(both, "q").await.unwrap(), "aks:q");
    assert_eq!(
        ask(remote, "q").await.unwrap_err().kind(),
        ErrorKind::ConnectionReset
    );
    change_import(&sites[0], "remote", |import| {
        let kind = import.clusters.get_mut(&id("kind")).unwrap();
        kind.slices.clear();
    });
    sites[0].wait_bound(remote, Some(false)).await;
    sites[0].wait_bound(both, Some(true)).await;

    // The other gateway stops: services that need it are unserved.
    sites.pop().unwrap().end().await;
    sites[0].wait_bound(both, Some(false)).await;
}

#[tokio::test]
async fn each_remote_headless_endpoint_has_a_port() {
    let world = World::new(&BOTH);
    let backends = [world.backend("kind", 0), world.backend("kind", 1)];
    let headless = Service {
        headless: true,
        ..Service::tcp("db", 0)
    };
    let world = world.with(headless.at("kind", backends)).with_ports("aks");
    backend::tcp(backends[0], "db-0").await;
    backend::tcp(backends[1], "db-1").await;
    let sites = world.start_all(Transport::Auto).await;
    for (number, name) in [(0, "db-0"), (1, "db-1")] {
        let port = world.port_of_endpoint("aks", number);
        sites[0].wait_bound(port, Some(true)).await;
        for _ in 0..5 {
            assert_eq!(ask(port, "q").await.unwrap(), format!("{name}:q"));
        }
    }
}

/// A client that only accepts answers from `server`.
async fn client_of(server: SocketAddr) -> UdpSocket {
    let client = UdpSocket::bind((std::net::Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    client.connect(server).await.unwrap();
    client
}

async fn ask_udp(client: &UdpSocket, length: usize) -> String {
    let question = "q".repeat(length);
    client.send(question.as_bytes()).await.unwrap();
    let mut buffer = vec![0; 65_536];
    let length = tokio::time::timeout(TIMEOUT, client.recv(&mut buffer))
        .await
        .expect("an answer")
        .unwrap();
    let answer = String::from_utf8(buffer[..length].to_vec()).unwrap();
    let (name, echoed) = answer.split_once(':').unwrap();
    assert_eq!(echoed, question);
    name.to_owned()
}

#[tokio::test]
async fn udp_works_and_a_port_that_returns_is_used_again() {
    let world = World::new(&BOTH);
    let backend = world.backend("kind", 0);
    let udp = Service {
        protocol: Protocol::Udp,
        ..Service::tcp("dns", 0)
    };
    let world = world.with(udp.at("kind", [backend])).with_ports("aks");
    backend::udp(backend, "kind").await;
    let sites = world.start_all(Transport::Auto).await;
    let port = world.port("aks", 0);
    sites[0].wait_bound(port, Some(true)).await;
    let running = client_of(port).await;
    for length in [1, 1_400, 8_000, 60_000] {
        assert_eq!(ask_udp(&running, length).await, "kind");
    }
    let before = sites[0].agent.snapshots.borrow().clone();
    change_import(&sites[0], "dns", |import| import.gateway_ports.clear());
    sites[0].wait_bound(port, None).await;
    assert_eq!(ask_udp(&running, 1).await, "kind", "a running flow continues");
    sites[0].change(|snapshot| snapshot.imports.clone_from(&before.imports));
    sites[0].wait_bound(port, Some(true)).await;
    assert_eq!(
        ask_udp(&client_of(port).await, 1).await,
        "kind",
        "new flows are served again"
    );
    assert_eq!(ask_udp(&running, 1).await, "kind");
}

#[tokio::test]
async fn a_port_is_not_reused_for_another_service_at_once() {
    let world = World::new(&BOTH);
    let backends = [world.backend("kind", 0), world.backend("kind", 1)];
    let world = world
        .with(Service::tcp("payments", 0).at("kind", [backends[0]]))
        .with(Service::tcp("checkout", 1).at("kind", [backends[1]]))
        .with_ports("aks");
    backend::tcp(backends[0], "payments").await;
    backend::tcp(backends[1], "checkout").await;
    let sites = world.start_all(Transport::Auto).await;
    let payments = world.port("aks", 0);
    let checkout = world.port("aks", 1);
    sites[0].wait_bound(payments, Some(true)).await;
    let mut running = TcpStream::connect(payments).await.unwrap();
    running.write_all(b"be").await.unwrap();
    eventually("the flow runs", async || {
        sites[0].metrics().await.contains("flows_open 1\n").then_some(())
    })
    .await;

    // The agent assigns the port to another service at once: the gateway does not listen.
    change_import(&sites[0], "payments", |import| import.gateway_ports.clear());
    change_import(&sites[0], "checkout", |import| {
        import
            .gateway_ports
            .values_mut()
            .for_each(|port| *port = payments.port());
    });
    sites[0].wait_bound(payments, None).await;
    sites[0].wait_bound(checkout, None).await;
    eventually("the port is closed", async || {
        let error = ask(payments, "q").await.err()?;
        (error.kind() == ErrorKind::ConnectionRefused).then_some(())
    })
    .await;
    running.write_all(b"gun").await.unwrap();
    running.shutdown().await.unwrap();
    let mut answer = String::new();
    running.read_to_string(&mut answer).await.unwrap();
    assert_eq!(
        answer, "payments:begun",
        "a running flow ends normally after the port was removed"
    );
    let back = payments.port();
    change_import(&sites[0], "checkout", |import| import.gateway_ports.clear());
    change_import(&sites[0], "payments", |import| {
        let port = tombolo_clusterset::model::snapshot::GatewayPort {
            protocol: Protocol::Tcp,
            port: PORT,
            endpoint: None,
        };
        import.gateway_ports.insert(port, back);
    });
    sites[0].wait_bound(payments, Some(true)).await;
    assert_eq!(
        ask(payments, "q").await.unwrap(),
        "payments:q",
        "the old service has the port again"
    );
}

#[tokio::test]
async fn a_gateway_in_kubernetes_stays_ready_while_it_drains() {
    let world = World::new(&BOTH);
    let backend = world.backend("kind", 0);
    let world = world
        .with(Service::tcp("k", 0).at("kind", [backend]))
        .with_ports("aks");
    backend::tcp(backend, "kind").await;
    let mut sites = world.start_all(Transport::Auto).await;
    let port = world.port("aks", 0);
    let site = sites.remove(0);
    let mut open = TcpStream::connect(port).await.unwrap();
    open.write_all(b"q").await.unwrap();
    eventually("the flow runs", async || {
        site.http("/state").await?.contains(r#""tcp":1"#).then_some(())
    })
    .await;
    site.shutdown.begin(tokio::time::Instant::now());
    eventually("no new connection is accepted", async || {
        TcpStream::connect(port).await.is_err().then_some(())
    })
    .await;
    let readiness = site.http("/readyz").await.unwrap();
    assert!(readiness.starts_with("HTTP/1.1 200"), "{readiness}");

    open.shutdown().await.unwrap();
    let mut answer = String::new();
    open.read_to_string(&mut answer).await.unwrap();
    assert_eq!(answer, "kind:q");
    let stopped = tokio::time::timeout(TIMEOUT, site.gateway).await;
    stopped.expect("the gateway stops").unwrap().unwrap();
}
