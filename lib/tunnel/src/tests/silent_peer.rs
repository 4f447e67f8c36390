//! What the silence of a peer does to open flows.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout};
use tombolo_test_seams::TestAddresses;

use super::on_both_transports;
use super::site::{Pair, Site, choice, connected, run};
use crate::{Flow, ResetReason, Transport, forward};

const RESET_AFTER: Duration = Duration::from_secs(1);

on_both_transports!(
    only_a_flow_with_another_place_is_reset,
    a_silent_replica_is_given_up_if_another_answers,
    an_old_tunnel_keeps_its_flows,
);

async fn pair(transport: Transport) -> Pair {
    Pair::adjusted(transport, |config| config.reset_after = RESET_AFTER).await
}

async fn echo(pair: &Pair) -> Flow {
    pair.tunnel.open(&pair.west.header("echo", 1)).await.unwrap()
}

async fn assert_echoes(flow: &mut Flow) {
    flow.write_all(b"ping").await.unwrap();
    flow.read_exact(&mut [0; 4]).await.unwrap();
}

async fn only_a_flow_with_another_place_is_reset(transport: Transport) {
    let pair = pair(transport).await;
    let mut stays = echo(&pair).await;
    stays.path().set_alternative(|| false);
    let moves = echo(&pair).await;
    moves.path().set_alternative(|| true);
    let (mut client, entry) = connected().await;
    tokio::spawn(forward(entry.into(), moves));

    let began = Instant::now();
    pair.east.endpoint.set_cut(BTreeSet::new(), true);
    let error = client.read(&mut [0]).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    assert!(began.elapsed() >= RESET_AFTER * 9 / 10, "{:?}", began.elapsed());
    assert!(stays.path().is_silent());
    assert!(timeout(RESET_AFTER, stays.read(&mut [0])).await.is_err());

    pair.east.endpoint.set_cut(BTreeSet::new(), false);
    assert_echoes(&mut stays).await;
    assert_eq!(pair.west.metrics.resets(ResetReason::Failover), 1);
}

async fn a_silent_replica_is_given_up_if_another_answers(transport: Transport) {
    let pair = pair(transport).await;
    let replica = Site::start(&pair.world, "east", |_| ()).await;
    let dialled = (pair.west.endpoint).dial(replica.addr(), &replica.member.cluster, choice(transport));
    let other = dialled.await.unwrap();
    assert_ne!(other.replica(), pair.tunnel.replica());
    let mut flow = echo(&pair).await;

    pair.east.endpoint.set_cut(BTreeSet::new(), true);

    assert!(flow.read(&mut [0]).await.is_err());
    assert_eq!(pair.west.metrics.resets(ResetReason::PathLost), 1);
    assert!(other.is_usable());
}

async fn an_old_tunnel_keeps_its_flows(transport: Transport) {
    let pair = Pair::adjusted(transport, |config| {
        config.limits.tunnel_age = Duration::from_secs(2)
    })
    .await;
    let mut flow = echo(&pair).await;

    while pair.tunnel.is_usable() || pair.inbound.is_usable() {
        assert_echoes(&mut flow).await;
    }
    assert_echoes(&mut flow).await;
    assert!(
        pair.tunnel
            .open(&pair.west.header("echo", 1))
            .await
            .unwrap_err()
            .has_gone()
    );

    drop(flow);
    pair.tunnel.closed().await;
    pair.inbound.closed().await;
}

#[tokio::test]
async fn a_peer_whose_port_is_closed_is_gone() {
    run(async {
        let mut pair = Pair::new(Transport::H2).await;
        let address = (TestAddresses::claim().ip(1), 0).into();
        let (address, relay) = super::lifecycle::udp_relay(address, pair.east.addr()).await;
        let dialled = (pair.west.endpoint).dial(address, &pair.east.member.cluster, choice(Transport::Quic));
        let tunnel = dialled.await.unwrap();
        let mut flow = tunnel.open(&pair.west.header("echo", 1)).await.unwrap();

        let accepted = pair.east.tunnel().await;

        drop(relay);

        assert!(flow.read(&mut [0]).await.is_err());
        assert_eq!(pair.west.metrics.resets(ResetReason::PeerGone), 1);
        assert!(accepted.closed().await.contains("the peer is gone"));
        assert!(pair.tunnel.is_usable(), "the peer answers in this one");
    })
    .await;
}

#[tokio::test]
async fn a_peer_that_only_sends_is_silent() {
    run(async {
        let pair = Pair::new(Transport::H2).await;
        let socket = UdpSocket::bind(super::site::loopback()).await.unwrap();
        let is_lost = Cell::new(false);
        let test = async {
            let address = socket.local_addr().unwrap();
            let dialled =
                (pair.west.endpoint).dial(address, &pair.east.member.cluster, choice(Transport::Quic));
            let tunnel = dialled.await.unwrap();
            let mut flow = tunnel.open(&pair.west.header("echo", 1)).await.unwrap();

            is_lost.set(true);
            flow.write_all(b"request").await.unwrap();

            tunnel.until_silent().await;
            assert!(flow.path().is_silent());
            // The peer's probes must not end the silence.
            assert!(tunnel.closed().await.contains("nothing arrives"));
        };

        tokio::select! {
            () = lossy_relay(&socket, pair.east.addr(), &is_lost) => panic!("the relay has failed"),
            () = test => {}
        }
    })
    .await;
}

/// Forwards between one client and `server`. While `is_lost`, only the packets of the server pass.
async fn lossy_relay(socket: &UdpSocket, server: SocketAddr, is_lost: &Cell<bool>) {
    let mut packet = vec![0; 64 * 1024];
    let mut client = server;

    while let Ok((length, from)) = socket.recv_from(&mut packet).await {
        if from == server {
            socket.send_to(&packet[..length], client).await.unwrap();
        } else if !is_lost.get() {
            client = from;
            socket.send_to(&packet[..length], server).await.unwrap();
        }
    }
}
