//! Pings, cuts, evictions, renewals, go-away, drain, and the choice of the transport.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::time::{Instant, interval, timeout};
use tombolo_clusterset::LinkProfile;
use tombolo_test_seams::{TestAddresses, count_only_idle_time};
use tombolo_trust::TrustState;
use tombolo_trust::cert::fingerprint;

use super::on_both_transports;
use super::site::{Pair, Site, World, choice, loopback, next_pong, run, serial};
use crate::control::Demand;
use crate::limits::Limits;
use crate::limits::{HEAD_START, TCP_HANDSHAKE_WAIT};
use crate::{DrainSummary, OpenError, Transport, TransportChoice, TunnelEvent};

on_both_transports!(
    pings_measure_the_round_trip_time,
    a_demand_is_kept_without_a_subscriber,
    a_cut_drops_packets_until_it_ends,
    dials_get_no_answer_while_everything_is_cut,
    an_eviction_closes_the_tunnel,
    open_flows_outlast_their_root_unless_it_is_dropped_by_force,
    a_tunnel_is_outdated_after_a_renewal,
    a_drain_waits_for_flows,
    a_lost_tunnel_is_reported_as_closed,
    a_drain_resets_the_remaining_flows,
    a_too_old_tunnel_is_closed,
    a_dropped_endpoint_closes_its_tunnels,
);

async fn pings_measure_the_round_trip_time(transport: Transport) {
    let pair = Pair::new(transport).await;
    for tunnel in [&pair.tunnel, &pair.inbound] {
        let mut events = tunnel.events();
        for _ in 0..3 {
            assert!(next_pong(&mut events).await < Duration::from_secs(1));
        }
        assert!(tunnel.health().rtt.is_some());
    }
    let mut events = pair.inbound.events();
    pair.tunnel.close("the test has ended");
    while !matches!(events.recv().await, Ok(TunnelEvent::Closed { .. })) {}
    assert!(pair.tunnel.open(&pair.west.header("echo", 1)).await.is_err());
}

async fn a_demand_is_kept_without_a_subscriber(transport: Transport) {
    let pair = Pair::new(transport).await;
    let demand = Demand {
        tunnels: 2,
        datagrams: true,
    };

    pair.inbound.demand(demand);
    let mut checks = interval(Duration::from_millis(10));
    while pair.tunnel.peer_demand() != demand {
        checks.tick().await;
    }
}

async fn a_cut_drops_packets_until_it_ends(transport: Transport) {
    let pair = Pair::new(transport).await;
    let east = BTreeSet::from([pair.east.member.cluster.clone()]);
    let mut flow = pair.tunnel.open(&pair.west.header("echo", 1)).await.unwrap();
    pair.west.endpoint.set_cut(east, false);
    let mut events = pair.tunnel.events();
    let header = pair.west.header("echo", 1);
    let pending = pair.tunnel.open(&header);
    tokio::pin!(pending);
    assert!(
        timeout(Duration::from_millis(300), &mut pending).await.is_err(),
        "a flow was opened during the cut"
    );
    flow.write_all(b"held").await.unwrap();
    let mut received = [0; 4];
    assert!(
        timeout(Duration::from_millis(300), flow.read_exact(&mut received))
            .await
            .is_err(),
        "data arrived during the cut"
    );
    // Up to two pongs may have been in flight when the cut began.
    let pongs = std::iter::from_fn(|| events.try_recv().ok())
        .filter(|event| matches!(event, TunnelEvent::Pong { .. }))
        .count();
    assert!(pongs <= 2, "{pongs} pongs arrived during the cut");
    assert_eq!(pair.tunnel.close_reason(), None, "nothing closes");
    pair.west.endpoint.set_cut(BTreeSet::new(), false);
    flow.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"held");
    pending.await.unwrap();
    pair.assert_carries().await;
}

async fn dials_get_no_answer_while_everything_is_cut(transport: Transport) {
    let pair = Pair::new(transport).await;
    pair.east.endpoint.set_cut(BTreeSet::new(), true);
    let dial = pair
        .west
        .endpoint
        .dial(pair.east.addr(), &pair.east.member.cluster, choice(transport));
    assert!(
        timeout(Duration::from_millis(500), dial).await.is_err(),
        "a dial was answered"
    );
    let open = timeout(
        Duration::from_millis(300),
        pair.tunnel.open(&pair.west.header("echo", 1)),
    )
    .await;
    assert!(open.is_err(), "{open:?}");
    pair.east.endpoint.set_cut(BTreeSet::new(), false);
    pair.assert_carries().await;
}

/// [`crate::liveness`] ends a silent tunnel long before. This is the last resort of QUIC.
#[tokio::test]
async fn an_idle_quic_tunnel_is_closed() {
    run(async {
        let pair = Pair::adjusted(Transport::Quic, |config| {
            config.limits.idle_timeout = Duration::from_millis(500)
        })
        .await;
        pair.west.endpoint.set_cut(BTreeSet::new(), true);
        pair.tunnel.closed().await;
        pair.inbound.closed().await;
    })
    .await;
}

async fn an_eviction_closes_the_tunnel(transport: Transport) {
    let pair = Pair::new(transport).await;
    let mut flow = pair.tunnel.open(&pair.west.header("echo", 1)).await.unwrap();
    let evicted = pair.world.trust(&[&pair.west.member]);
    pair.east.identity.trust().replace(evicted).unwrap();
    let both = async { tokio::join!(pair.tunnel.closed(), pair.inbound.closed()) };
    timeout(Duration::from_secs(5), both)
        .await
        .expect("evictions close tunnels within 5 s");
    assert!(flow.read(&mut [0]).await.is_err());
    let cluster = &pair.east.member.cluster;
    // The dialler's handshake may complete before the listener has verified it. Then the tunnel closes at
    // once.
    if let Ok(tunnel) = pair
        .west
        .endpoint
        .dial(pair.east.addr(), cluster, choice(transport))
        .await
    {
        tunnel.closed().await;
    }
    assert!(pair.east.endpoint.tunnels().is_empty());
}

async fn open_flows_outlast_their_root_unless_it_is_dropped_by_force(transport: Transport) {
    for is_forced in [false, true] {
        let pair = Pair::new(transport).await;
        let mut flow = pair.tunnel.open(&pair.west.header("echo", 1)).await.unwrap();
        let mut events = pair.tunnel.events();

        let old = &pair.world.root;
        let new = old.successor(serial(), SystemTime::now()).unwrap();
        let denied = is_forced
            .then(|| fingerprint(old.cert()).unwrap())
            .into_iter()
            .collect();
        let trust = TrustState::new(old.trust_domain().clone(), vec![new.cert().clone()], denied, 2);
        pair.east.identity.trust().replace(trust.unwrap()).unwrap();

        if is_forced {
            assert!(pair.inbound.closed().await.contains("dropped by force"));
            assert!(flow.read(&mut [0]).await.is_err());
        } else {
            while !matches!(events.recv().await.unwrap(), TunnelEvent::GoingAway { .. }) {}
            flow.write_all(b"ping").await.unwrap();
            flow.read_exact(&mut [0; 4]).await.unwrap();
        }
    }
}

async fn a_tunnel_is_outdated_after_a_renewal(transport: Transport) {
    let pair = Pair::new(transport).await;
    assert!(!pair.tunnel.is_outdated());
    pair.west.identity.renew(pair.west.member.leaf("role/gateway"));
    assert!(pair.tunnel.is_outdated() && !pair.inbound.is_outdated());
    let dial = pair
        .west
        .endpoint
        .dial(pair.east.addr(), &pair.east.member.cluster, choice(transport));
    assert!(!dial.await.unwrap().is_outdated());
    pair.assert_carries().await;
}

async fn a_drain_waits_for_flows(transport: Transport) {
    let pair = Pair::new(transport).await;
    let mut flow = pair.tunnel.open(&pair.west.header("echo", 1)).await.unwrap();
    let mut events = pair.tunnel.events();
    let endpoint = pair.east.endpoint.clone();
    let drain = tokio::spawn(async move { endpoint.drain(Instant::now() + Duration::from_secs(30)).await });
    while !matches!(events.recv().await.unwrap(), TunnelEvent::GoingAway { .. }) {}
    assert!(!pair.tunnel.is_usable());
    let refused = pair.tunnel.open(&pair.west.header("echo", 1)).await.unwrap_err();
    assert!(matches!(refused, OpenError::GoingAway { .. }), "{refused}");
    flow.write_all(b"last bytes").await.unwrap();
    flow.shutdown().await.unwrap();
    let mut received = Vec::new();
    flow.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"last bytes");
    drop(flow);
    assert_eq!(drain.await.unwrap(), DrainSummary { ended: 1, reset: 0 });
    pair.tunnel.closed().await;
    let refused = pair.tunnel.open(&pair.west.header("echo", 1)).await.unwrap_err();
    assert!(
        matches!(refused, OpenError::GoingAway { .. }),
        "the tunnel was drained, not lost: {refused}"
    );
}

async fn a_lost_tunnel_is_reported_as_closed(transport: Transport) {
    let pair = Pair::new(transport).await;
    pair.tunnel.close("no answer");
    pair.tunnel.retire("replaced by a new tunnel");
    let refused = pair.tunnel.open(&pair.west.header("echo", 1)).await.unwrap_err();
    assert!(matches!(refused, OpenError::Closed { .. }), "{refused}");
}

async fn a_drain_resets_the_remaining_flows(transport: Transport) {
    let pair = Pair::new(transport).await;
    let mut flow = pair.tunnel.open(&pair.west.header("sink", 1)).await.unwrap();
    let drained = pair
        .east
        .endpoint
        .drain(Instant::now() + Duration::from_millis(300))
        .await;
    assert_eq!(drained, DrainSummary { ended: 0, reset: 1 });
    assert!(flow.read(&mut [0]).await.is_err());
    pair.tunnel.closed().await;
}

async fn a_too_old_tunnel_is_closed(transport: Transport) {
    let limits = Limits {
        tunnel_age: Duration::from_millis(100),
        ..Limits::default()
    };
    let pair = Pair::adjusted(transport, |config| config.limits = limits).await;
    pair.tunnel.closed().await;
    pair.inbound.closed().await;
}

async fn a_dropped_endpoint_closes_its_tunnels(transport: Transport) {
    let pair = Pair::new(transport).await;
    // quinn sends no close while its congestion window is full. The probes for the packet size fill it in the
    // first round trips.
    let mut events = pair.tunnel.events();
    for _ in 0..5 {
        next_pong(&mut events).await;
    }
    drop(pair.west);
    pair.tunnel.closed().await;
    pair.inbound.closed().await;
}

/// Forwards the first `count` TCP connections. Further ones get no answer.
fn tcp_relay(socket: TcpSocket, target: std::net::SocketAddr, count: usize) {
    let listener = socket.listen(16).unwrap();

    tokio::spawn(async move {
        for _ in 0..count {
            let (mut client, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let mut server = TcpStream::connect(target).await.unwrap();
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
        std::future::pending::<()>().await;
    });
}

/// A socket that refuses connections, and its address. The same UDP port is free.
fn closed_port() -> (TcpSocket, std::net::SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((TestAddresses::claim().ip(1), 0).into()).unwrap();

    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// Forwards UDP for the newest client. Returns its address.
pub(super) async fn udp_relay(
    address: std::net::SocketAddr,
    target: std::net::SocketAddr,
) -> (std::net::SocketAddr, tokio_util::task::AbortOnDropHandle<()>) {
    let near = UdpSocket::bind(address).await.unwrap();
    let far = UdpSocket::bind(loopback()).await.unwrap();
    far.connect(target).await.unwrap();
    let address = near.local_addr().unwrap();

    let relay = tokio::spawn(async move {
        let mut there = vec![0; 2048];
        let mut back = vec![0; 2048];
        let mut client = None;
        loop {
            tokio::select! {
                Ok((length, from)) = near.recv_from(&mut there) => {
                    client = Some(from);
                    far.send(&there[..length]).await.unwrap();
                },
                Ok(length) = far.recv(&mut back) => if let Some(client) = client {
                    near.send_to(&back[..length], client).await.unwrap();
                }
            }
        }
    });
    (address, tokio_util::task::AbortOnDropHandle::new(relay))
}

#[tokio::test]
async fn auto_keeps_tcp_while_another_tunnel_shows_that_it_passes() {
    run(async {
        let world = World::new();
        let west = Site::start(&world, "west", |config| config.profile = LinkProfile::WAN).await;
        let east = Site::start(&world, "east", |_| ()).await;
        let (socket, address) = closed_port();
        tcp_relay(socket, east.addr(), 1);
        let _udp = udp_relay(address, east.addr()).await;

        let dial = || (west.endpoint).dial(address, &east.member.cluster, TransportChoice::Auto);
        let first = dial().await.unwrap();
        assert_eq!(first.transport(), Transport::H2);

        let mut second = std::pin::pin!(dial());
        let early = timeout(2 * HEAD_START + TCP_HANDSHAKE_WAIT, &mut second).await;
        assert!(
            early.is_err(),
            "a lost handshake is no reason for QUIC: {early:?}"
        );

        first.close("TCP is blocked");
        assert_eq!(second.await.unwrap().transport(), Transport::Quic);
    })
    .await;
}

/// TCP is blocked at the first dial. If `awaits_probe`, nothing dials again until a probe has found that TCP answers.
async fn fall_back_and_return(awaits_probe: bool) {
    let world = World::new();
    let west = Site::start(&world, "west", |_| ()).await;
    let east = Site::start(&world, "east", |_| ()).await;
    let (socket, address) = closed_port();
    let _udp = udp_relay(address, east.addr()).await;

    let dial = || (west.endpoint).dial(address, &east.member.cluster, TransportChoice::Auto);
    let first = dial().await.unwrap();
    assert_eq!((first.transport(), first.is_outdated()), (Transport::Quic, false));

    tcp_relay(socket, east.addr(), 10);
    let mut ticks = interval(Duration::from_millis(20));
    while awaits_probe && !first.is_outdated() {
        ticks.tick().await;
    }

    let second = dial().await.unwrap();
    assert_eq!((second.transport(), second.is_outdated()), (Transport::H2, false));
    assert!(first.is_outdated());
}

#[tokio::test]
async fn auto_falls_back_to_quic_and_returns_to_tcp() {
    run(fall_back_and_return(true)).await;
}

#[tokio::test]
async fn a_tunnel_over_tcp_outdates_the_fallback_before_the_next_probe() {
    run(fall_back_and_return(false)).await;
}

#[tokio::test]
async fn each_quic_tunnel_has_its_own_source_port() {
    count_only_idle_time();

    let mut pair = Pair::new(Transport::Quic).await;
    let dialled =
        (pair.west.endpoint).dial(pair.east.addr(), &pair.east.member.cluster, TransportChoice::Quic);
    let _second = dialled.await.unwrap();
    let second = pair.east.tunnel().await;

    assert_ne!(second.remote_addr(), pair.inbound.remote_addr());
    assert_eq!(second.replica(), pair.inbound.replica());
}

#[tokio::test]
async fn the_error_has_the_address() {
    let world = World::new();
    let west = Site::start(&world, "west", |_| ()).await;
    let (_socket, address) = closed_port();
    let error = west
        .endpoint
        .dial(address, &super::site::cluster_id("east"), TransportChoice::H2)
        .await
        .unwrap_err();
    assert!(error.to_string().contains(&address.to_string()), "{error}");
}
