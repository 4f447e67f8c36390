//! Starting without peers, draining, and restarts of peers.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tombolo_clusterset::LinkState;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_gateway::{Error, Transport};

use crate::backend::{self, ask};
use crate::world::{Service, TIMEOUT, World, eventually, only};

const BOTH: [(&str, bool); 2] = [("aks", false), ("kind", false)];

#[tokio::test]
async fn a_gateway_is_ready_without_any_peer() {
    let world = World::new(&BOTH);
    let site = world.start("aks", Transport::Auto).await;
    site.wait_ready().await;
    assert_ne!(site.state_of("kind"), LinkState::Up);
}

#[tokio::test]
async fn a_drain_lets_flows_end_and_resets_the_rest_at_its_deadline() {
    let world = World::new(&BOTH);
    let backend = world.backend("kind", 0);
    let world = world.with(Service::tcp("k", 0).at("kind", [backend]));
    backend::tcp(backend, "kind").await;
    let aks = world
        .start_with("aks", Transport::Auto, Duration::from_secs(3))
        .await;
    let kind = world.start("kind", Transport::Auto).await;
    aks.wait_up(["kind"]).await;
    kind.wait_up(["aks"]).await;
    let vip = world.vip("aks", 0);
    let mut ends = TcpStream::connect(vip).await.unwrap();
    let mut stays = TcpStream::connect(vip).await.unwrap();
    for stream in [&mut ends, &mut stays] {
        stream.write_all(b"half").await.unwrap();
    }
    eventually("both flows run", async || {
        let state = aks.http("/state").await?;
        state.contains(r#""tcp":2"#).then_some(())
    })
    .await;

    let mesh_knows = async |state| (aks.current_links.current().get("kind")?.state == state).then_some(());
    eventually("mesh knows the link", async || mesh_knows(LinkState::Up).await).await;
    let relies_on_link = async || {
        let answer = aks.http("/traffic").await.unwrap();
        let traffic: serde_json::Value =
            serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
        !traffic["links"]["kind"].is_null()
    };
    assert!(relies_on_link().await);

    let began = Instant::now();
    aks.shutdown.begin(began);
    eventually("mesh has no report", async || {
        mesh_knows(LinkState::Unknown).await
    })
    .await;
    assert_eq!(
        aks.state_of("kind"),
        LinkState::Up,
        "the other roles keep the last one"
    );
    eventually("the gateway itself relies on no link any more", async || {
        (!relies_on_link().await).then_some(())
    })
    .await;
    eventually("no new connection is accepted", async || {
        TcpStream::connect(vip).await.is_err().then_some(())
    })
    .await;
    ends.write_all(b"+half").await.unwrap();
    ends.shutdown().await.unwrap();
    let mut answer = String::new();
    ends.read_to_string(&mut answer).await.unwrap();
    assert_eq!(
        answer, "kind:half+half",
        "a flow that ends before the deadline ends normally"
    );
    let error = tokio::time::timeout(TIMEOUT, stays.read(&mut [0; 8]))
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    assert!(
        began.elapsed() >= Duration::from_secs(2),
        "reset at the deadline, not before: {:?}",
        began.elapsed()
    );
    aks.gateway.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_restarted_peer_is_found_again() {
    let world = World::new(&BOTH);
    let backend = world.backend("kind", 0);
    let world = world.with(Service::tcp("k", 0).at("kind", [backend]));
    backend::tcp(backend, "kind").await;
    let mut sites = world.start_all(Transport::Quic).await;
    assert_eq!(ask(world.vip("aks", 0), "1").await.unwrap(), "kind:1");
    sites.pop().unwrap().end().await;
    sites[0].wait_state("kind", LinkState::Down).await;
    let _kind = world.start("kind", Transport::Quic).await;
    sites[0].wait_state("kind", LinkState::Up).await;
    assert_eq!(ask(world.vip("aks", 0), "2").await.unwrap(), "kind:2");
}

#[tokio::test]
async fn a_new_snapshot_changes_listeners_grants_and_links() {
    let world = World::new(&BOTH);
    let backend = world.backend("kind", 0);
    let world = world.with(Service::tcp("k", 0).at("kind", [backend]));
    backend::tcp(backend, "kind").await;
    let sites = world.start_all(Transport::Auto).await;
    let old = world.vip("aks", 0);
    let new = world.vip("aks", 1);
    assert_eq!(ask(old, "1").await.unwrap(), "kind:1");

    // The VIP changes: the old address refuses, the new one serves.
    let moved = sites[0].change(|snapshot| {
        only(&mut snapshot.imports).ips = vec![new.ip()];
    });
    eventually("the new VIP serves", async || {
        (ask(new, "2").await.ok()? == "kind:2").then_some(())
    })
    .await;
    eventually("the old VIP is closed", async || {
        TcpStream::connect(old).await.is_err().then_some(())
    })
    .await;
    assert_eq!(moved.version.local, 1);

    // The grant is removed: the exporter refuses new flows.
    sites[1].change(|snapshot| {
        only(&mut snapshot.exports).granted = Some(BTreeSet::new());
    });
    eventually("the grant is gone", async || {
        ask(new, "3").await.is_err().then_some(())
    })
    .await;

    // Eviction: no link is left. Both snapshots change, because trust stays the same in this test.
    sites[1].change(|snapshot| {
        snapshot.clusters.remove("aks");
    });
    sites[0].change(|snapshot| {
        snapshot.clusters.remove("kind");
    });
    eventually("no link", async || {
        sites[0].links.current().is_empty().then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_address_in_use_is_bound_when_it_becomes_free() {
    let world = World::new(&BOTH);
    let backend = world.backend("aks", 0);
    let world = world.with(Service::tcp("a", 0).at("aks", [backend]));
    backend::tcp(backend, "aks").await;
    let vip = world.vip("aks", 0);
    let taken = tokio::net::TcpListener::bind(vip).await.unwrap();
    let site = world.start("aks", Transport::Auto).await;
    site.wait_ready().await;
    let state = site.http("/state").await.unwrap();
    assert!(state.contains("address already in use"), "{state}");
    drop(taken);
    eventually("the VIP serves", async || {
        (ask(vip, "q").await.ok()? == "aks:q").then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_next_gateway_serves_while_the_old_one_drains() {
    let world = World::new(&BOTH);
    let backend = world.backend("kind", 0);
    let world = world.with(Service::tcp("k", 0).at("kind", [backend]));
    backend::tcp(backend, "kind").await;
    let aks = world.start("aks", Transport::Quic).await;
    let mut kind = world.start_with("kind", Transport::Quic, 3 * TIMEOUT).await;
    aks.wait_up(["kind"]).await;
    kind.wait_up(["aks"]).await;

    let vip = world.vip("aks", 0);
    let mut long = TcpStream::connect(vip).await.unwrap();
    long.write_all(b"half").await.unwrap();
    eventually("the flow runs", async || {
        kind.http("/state").await?.contains(r#""tcp":1"#).then_some(())
    })
    .await;

    let config = kind.config.clone();
    let next = || tombolo_gateway::run(config.clone(), Seams::host(), Shutdown::new(TIMEOUT));
    assert!(
        matches!(next().await, Err(Error::Admin { .. })),
        "a running gateway keeps its place"
    );

    kind.shutdown.begin(Instant::now());
    let _next = tokio::spawn(next());
    kind.wait_ready().await;
    kind.wait_state("aks", LinkState::Up).await;
    eventually("a new call works", async || ask(vip, "new").await.ok()).await;

    long.write_all(b"+half").await.unwrap();
    long.shutdown().await.unwrap();
    let mut answer = String::new();
    long.read_to_string(&mut answer).await.unwrap();
    assert_eq!(answer, "kind:half+half");

    (&mut kind.gateway).await.unwrap().unwrap();
    eventually("the next gateway accepts QUIC", async || {
        let link = aks.links.current().get("kind")?.clone();
        (link.state == LinkState::Up && !link.reversed).then_some(())
    })
    .await;
}
