//! The members of a database restart and fail.

use std::io::ErrorKind;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::{EndpointSlice, Label};
use tombolo_gateway::Transport;

use crate::backend::{self, ask};
use crate::world::{Service, TIMEOUT, World, eventually, id, only, within};

const BOTH: [(&str, bool); 2] = [("aks", false), ("kind", false)];

fn name_pods(slices: &mut [EndpointSlice], names: [&str; 2]) {
    for (slice, name) in slices.iter_mut().zip(names) {
        slice.endpoints[0].hostname = Label::parse(name).ok();
    }
}

#[tokio::test]
async fn the_exporter_finds_a_pod_whose_new_address_the_importer_does_not_know() {
    let world = World::new(&BOTH);
    let pods = [0, 1].map(|number| world.backend("kind", number));
    let world = world.with(Service {
        headless: true,
        ..Service::tcp("db", 0).at("kind", pods)
    });
    backend::tcp(pods[0], "stranger").await;
    backend::tcp(pods[1], "a").await;
    let sites = world.start_all(Transport::Auto).await;

    sites[0].change(|snapshot| {
        let imported = only(&mut snapshot.imports).clusters.get_mut(&id("kind")).unwrap();
        name_pods(&mut imported.slices, ["a", "b"]);
    });
    sites[1].change(|snapshot| name_pods(&mut only(&mut snapshot.exports).slices, ["stranger", "a"]));

    let [a, b] = [0, 1].map(|number| SocketAddr::new(world.stand_in("aks", number), pods[0].port()));
    eventually("the name reaches its pod", async || {
        (ask(a, "q").await.ok()? == "a:q").then_some(())
    })
    .await;
    assert!(ask(b, "q").await.is_err(), "a has the address that b had");
}

#[tokio::test]
async fn datagrams_follow_a_pod_whose_address_goes_to_another() {
    let world = World::new(&BOTH);
    let pods = [0, 1].map(|number| world.backend("kind", number));
    let world = world.with(
        Service {
            headless: true,
            protocol: Protocol::Udp,
            ..Service::tcp("db", 0)
        }
        .at("kind", pods),
    );
    backend::udp(pods[0], "first").await;
    backend::udp(pods[1], "second").await;
    let sites = world.start_all(Transport::Auto).await;
    sites[0].change(|snapshot| {
        let imported = only(&mut snapshot.imports).clusters.get_mut(&id("kind")).unwrap();
        name_pods(&mut imported.slices, ["a", "b"]);
    });

    sites[1].change(|snapshot| name_pods(&mut only(&mut snapshot.exports).slices, ["b", "a"]));
    let answers = async |client: &UdpSocket, expected: &[u8]| {
        let mut answer = [0; 16];
        client
            .send_to(b"q", (world.stand_in("aks", 0), pods[0].port()))
            .await
            .unwrap();
        let received = tokio::time::timeout(TIMEOUT / 60, client.recv(&mut answer)).await;
        received.is_ok() && answer.starts_with(expected)
    };
    let client = eventually("a new flow reaches the pod", async || {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        answers(&client, b"second").await.then_some(client)
    })
    .await;

    sites[1].change(|snapshot| name_pods(&mut only(&mut snapshot.exports).slices, ["a", "b"]));
    eventually("the same client follows it", async || {
        answers(&client, b"first").await.then_some(())
    })
    .await;
}

#[tokio::test]
async fn clients_are_refused_while_their_target_refuses_and_the_outage_is_counted() {
    let world = World::new(&BOTH);
    let pod = world.backend("kind", 0);
    let world = world
        .with(Service {
            headless: true,
            ..Service::tcp("db", 0).at("kind", [pod])
        })
        .with(Service::tcp("primary", 1).at("kind", [pod]))
        .with(Service::tcp("empty", 2).at("kind", []));
    let sites = world.start_all(Transport::Auto).await;
    let addresses = [
        SocketAddr::new(world.stand_in("aks", 0), pod.port()),
        world.vip("aks", 1),
        world.vip("aks", 2),
    ];

    for address in addresses {
        eventually("clients are refused", async || {
            let error = TcpStream::connect(address).await.err()?;
            (error.kind() == ErrorKind::ConnectionRefused).then_some(())
        })
        .await;
    }

    let has_gauge = async || {
        let metrics = sites[0].metrics().await;
        let mut lines = metrics.lines();
        lines
            .any(|line| line.starts_with("tombolo_gateway_refusing_targets{") && line.contains("\"primary\""))
    };
    assert!(has_gauge().await);

    // The probes of a whole refusal count as no call. The next client counts as one.
    let failed = async || {
        let metrics = sites[0].metrics().await;
        let line = metrics
            .lines()
            .find(|line| line.contains("\"db\"") && line.contains("outcome=\"failed\""));
        line.unwrap().rsplit(' ').next().unwrap().parse::<u64>().unwrap()
    };
    let before = failed().await;
    let client = within(3 * TIMEOUT, "the first refusal ends", async || {
        TcpStream::connect(addresses[0]).await.ok()
    })
    .await;
    client.readable().await.unwrap();
    let after = eventually("that client is counted", async || {
        Some(failed().await).filter(|now| *now > before)
    })
    .await;
    assert_eq!(after, before + 1);

    backend::tcp(pod, "db").await;
    for address in &addresses[..2] {
        eventually("clients are served again", async || ask(*address, "q").await.ok()).await;
    }
    assert!(!has_gauge().await);
}

#[tokio::test]
async fn a_refused_client_gets_the_only_connection_of_its_server() {
    let world = World::new(&BOTH);
    let pod = world.backend("kind", 0);
    let world = world.with(Service::tcp("transfer", 0).at("kind", [pod]));
    let _sites = world.start_all(Transport::Auto).await;
    let address = world.vip("aks", 0);
    eventually("the client is refused", async || {
        (TcpStream::connect(address).await.err()?.kind() == ErrorKind::ConnectionRefused).then_some(())
    })
    .await;

    let (mut server, _) = TcpListener::bind(pod).await.unwrap().accept().await.unwrap();
    let mut client = eventually("it connects", async || TcpStream::connect(address).await.ok()).await;
    client.write_u8(7).await.unwrap();
    assert_eq!(server.read_u8().await.unwrap(), 7);
}
