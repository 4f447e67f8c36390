//! Peers that use too much of a tunnel: flows with stopped readers in tunnels without credit, and floods of
//! datagrams.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{mpsc, watch};
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};
use tombolo_clusterset::LinkProfile;
use tombolo_clusterset::model::endpoint::Protocol;

use super::on_both_transports;
use super::site::{Pair, Site, TEST_TIMEOUT, World, choice, next_pong, pattern, run};
use crate::compat::STALLED_MAX;
use crate::limits::CAPSULE_WAIT;
use crate::{EndpointConfig, FlowControl, FlowHeader, Transport, Tunnel, forward};

/// An operation that takes longer than this is blocked by a full window.
const FULL_AFTER: Duration = Duration::from_millis(500);

/// Earlier releases close a tunnel without an answer after this time.
const DOWN_AFTER: Duration = LinkProfile::LAN.down_after;

on_both_transports!(
    stopped_readers_do_not_block_others,
    stopped_readers_are_limited_over_all_tunnels,
    a_full_window_does_not_close_the_tunnel,
);

async fn without_credit(transport: Transport, adjust: impl Fn(&mut EndpointConfig)) -> Pair {
    Pair::adjusted(transport, |config| {
        config.flow_control = FlowControl::Fixed;
        adjust(config);
    })
    .await
}

/// A client that never reads, with small buffers.
pub(super) async fn stopped_reader(west: &Site, tunnel: &Tunnel, backend: &EndlessBackend) -> TcpStream {
    let header = west.header("tcp", backend.port);
    let flow = tunnel.open(&header).await.unwrap();
    let entry = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 * 1024).unwrap();
    let (client, accepted) = tokio::join!(socket.connect(entry.local_addr().unwrap()), entry.accept());
    let local = accepted.unwrap().0;
    socket2::SockRef::from(&local)
        .set_send_buffer_size(16 * 1024)
        .unwrap();
    tokio::spawn(forward(local.into(), flow));
    client.unwrap()
}

/// A backend that sends without end to every client.
pub(super) struct EndlessBackend {
    port: u16,
    _turn: MutexGuard<'static, ()>,
}

/// Only one test has this backend at a time, because their stopped readers together would need more than 1,024 files.
pub(super) async fn endless_backend() -> EndlessBackend {
    static TURN: Mutex<()> = Mutex::new(());

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let piece = vec![7; 256 * 1024];
                while stream.write_all(&piece).await.is_ok() {}
            });
        }
    });

    // The clock of the test does not move while its thread is blocked.
    EndlessBackend {
        port,
        _turn: TURN.lock(),
    }
}

async fn stopped_readers_do_not_block_others(transport: Transport) {
    let adjust = |config: &mut EndpointConfig| config.limits.stall_after = Duration::from_millis(300);
    let pair = without_credit(transport, adjust).await;
    let backend = endless_backend().await;
    let mut stopped = Vec::new();
    for _ in 0..3 * STALLED_MAX {
        stopped.push(stopped_reader(&pair.west, &pair.tunnel, &backend).await);
    }
    // Other flows must continue, although the window fills up.
    let until_reset = async {
        while pair.tunnel.open_flows() > STALLED_MAX {
            pair.assert_carries().await;
        }
    };
    timeout(TEST_TIMEOUT / 2, until_reset)
        .await
        .expect("stopped readers block the others");
    pair.assert_carries().await;
    assert!(
        pair.tunnel.open_flows() >= STALLED_MAX / 2,
        "stopped readers below the limit keep their flows"
    );
    drop(stopped);
}

/// One identity may have many tunnels, and each tunnel has its own limit.
async fn stopped_readers_are_limited_over_all_tunnels(transport: Transport) {
    const STALLED: usize = 4;
    let adjust = |config: &mut EndpointConfig| {
        config.limits.stall_after = Duration::from_millis(300);
        config.limits.stalled = STALLED;
    };
    let pair = without_credit(transport, adjust).await;
    let choice = choice(transport);
    let dialled = pair
        .west
        .endpoint
        .dial(pair.east.addr(), &pair.east.member.cluster, choice);
    let second = dialled.await.unwrap();
    let backend = endless_backend().await;
    let mut stopped = Vec::new();
    for _ in 0..STALLED {
        for tunnel in [&pair.tunnel, &second] {
            stopped.push(stopped_reader(&pair.west, tunnel, &backend).await);
        }
    }
    while pair.tunnel.open_flows() + second.open_flows() > STALLED {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    drop(stopped);
}

/// A path to `to` that forwards one packet per `every`, queues 64 packets, and drops the rest.
async fn narrow_path(to: SocketAddr, every: Duration) -> SocketAddr {
    let bind = || UdpSocket::bind((Ipv4Addr::LOCALHOST, 0));
    let front = Arc::new(bind().await.unwrap());
    let back = Arc::new(bind().await.unwrap());
    back.connect(to).await.unwrap();
    let entry = front.local_addr().unwrap();
    let (queue, mut queued) = mpsc::channel::<Vec<u8>>(64);
    let (dialler, mut dialled) = watch::channel(None);
    let inside = Arc::clone(&front);
    let outside = Arc::clone(&back);
    tokio::spawn(async move {
        let mut packet = vec![0; 65_536];
        while let Ok((len, from)) = inside.recv_from(&mut packet).await {
            dialler.send_replace(Some(from));
            drop(queue.try_send(packet[..len].to_vec()));
        }
    });
    tokio::spawn(async move {
        let mut every = ticks(every);
        while let Some(packet) = queued.recv().await {
            every.tick().await;
            drop(outside.send(&packet).await);
        }
    });
    tokio::spawn(async move {
        let from = *dialled.wait_for(Option::is_some).await.unwrap();
        let mut packet = vec![0; 65_536];
        while let Ok(len) = back.recv(&mut packet).await {
            drop(front.send_to(&packet[..len], from.unwrap()).await);
        }
    });
    entry
}

/// An interval that does not catch up on missed ticks.
fn ticks(every: Duration) -> Interval {
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// A tunnel from west to east over a narrow path.
struct Narrow {
    west: Site,
    _east: Site,
    tunnel: Tunnel,
}

impl Narrow {
    async fn new(every: Duration) -> Self {
        let world = World::new();
        let east = Site::start(&world, "east", |_| ()).await;
        let west = Site::start(&world, "west", |_| ()).await;
        let path = narrow_path(east.addr(), every).await;
        let choice = choice(Transport::Quic);
        let dialled = west.endpoint.dial(path, &east.member.cluster, choice);
        let tunnel = dialled.await.unwrap();
        Self {
            west,
            _east: east,
            tunnel,
        }
    }

    /// Sends more datagrams than the path can carry, until the flow ends.
    async fn flood(&self) -> impl Future<Output = ()> + Send + 'static {
        let header = FlowHeader {
            protocol: Protocol::Udp,
            ..self.west.header("echo", 53)
        };
        let (mut sender, mut receiver) = self.tunnel.open_udp(&header).await.unwrap().split();
        tokio::spawn(async move { while receiver.recv().await.is_some() {} });
        let tunnel = self.tunnel.clone();
        async move {
            // Each datagram fills a packet with acknowledgements, and leaves no room for stream data.
            let longest = || tunnel.state().carrier.max_datagram();
            let len = || longest().map_or(1_000, |max| max - 50);
            let mut every = ticks(Duration::from_millis(1));
            loop {
                every.tick().await;
                for _ in 0..10 {
                    if sender.send(vec![7; len()].into()).await.is_err() {
                        return;
                    }
                }
            }
        }
    }
}

#[tokio::test]
async fn a_flood_of_datagrams_does_not_block_streams() {
    let case = async {
        let narrow = Narrow::new(Duration::from_millis(1)).await;
        let flood = tokio::spawn(narrow.flood().await);
        let header = narrow.west.header("echo", 1);
        let mut flow = narrow.tunnel.open(&header).await.unwrap();
        // The path needs half a second for this. It would take ten seconds in the rest of the datagrams'
        // packets.
        let sent = pattern(512 * 1024);
        let (mut reader, mut writer) = tokio::io::split(&mut flow);
        let mut heard = vec![0; sent.len()];
        let both = async { tokio::try_join!(writer.write_all(&sent), reader.read_exact(&mut heard)) };
        timeout(TEST_TIMEOUT / 12, both)
            .await
            .expect("datagrams block the stream")
            .unwrap();
        assert!(heard == sent);
        assert!(!flood.is_finished(), "the flood continued during the transfer");
        flood.abort();
    };
    run(case).await;
}

/// On this path, a stream's window opens every three seconds.
#[tokio::test]
async fn a_udp_flow_faster_than_its_path_loses_payloads_but_stays_open() {
    let case = async {
        let narrow = Narrow::new(Duration::from_millis(30)).await;
        let ended = timeout(4 * CAPSULE_WAIT, narrow.flood().await).await;
        assert!(ended.is_err(), "the flow ended because of a full path");
    };
    run(case).await;
}

/// Many slow readers fill the window, but none is slow enough to be reset.
async fn a_full_window_does_not_close_the_tunnel(transport: Transport) {
    let adjust = |config: &mut EndpointConfig| config.limits.stall_after = 10 * TEST_TIMEOUT;
    let pair = without_credit(transport, adjust).await;
    let backend = endless_backend().await;
    let mut stopped = Vec::new();
    // A full window also blocks the replies to new flows.
    let until_full = async {
        while timeout(FULL_AFTER, pair.assert_carries()).await.is_ok() {
            let reader = timeout(FULL_AFTER, stopped_reader(&pair.west, &pair.tunnel, &backend)).await;
            stopped.extend(reader);
        }
    };
    timeout(TEST_TIMEOUT / 2, until_full)
        .await
        .expect("the window never fills");
    for tunnel in [&pair.tunnel, &pair.inbound] {
        tunnel.set_cadence(crate::monitor::Cadence::Fast);
        let mut events = tunnel.events();
        for answer in 0..10 {
            let answered = timeout(DOWN_AFTER, next_pong(&mut events)).await;
            assert!(answered.is_ok(), "{answer}");
        }
    }
    drop(stopped);
}
