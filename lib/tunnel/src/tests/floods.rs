//! Peers that flood a tunnel with datagrams.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};
use tombolo_clusterset::model::endpoint::Protocol;

use super::site::{Site, TEST_TIMEOUT, World, choice, pattern, run};
use crate::limits::CAPSULE_WAIT;
use crate::{FlowHeader, Transport, Tunnel};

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
