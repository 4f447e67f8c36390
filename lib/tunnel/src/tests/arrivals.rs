//! Connections that never send a hello.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::select_all;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, timeout};

use super::site::{Site, World, choice, run, until};
use crate::Transport;
use crate::limits::{DIAL_TIMEOUT, HANDSHAKE_TIMEOUT, Limits, UNVALIDATED_PER_SOURCE};
use crate::shell::quic;

/// Loopback addresses that only the flooding clients use.
const FLOOD_HOST: [u8; 4] = [127, 0, 0, 66];
const SECOND_FLOOD_HOST: [u8; 4] = [127, 0, 0, 67];

async fn silent_connection(from: [u8; 4], to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((from, 0).into()).unwrap();
    socket.connect(to).await.unwrap()
}

/// The handshake limit is used up, although no host has exceeded its own limit.
#[tokio::test]
async fn a_new_connection_replaces_a_silent_one_when_all_places_are_taken() {
    let limits = Limits {
        handshakes: 4,
        handshakes_per_source: 2,
        ..Limits::default()
    };
    let case = async {
        let world = World::new();
        let east = Site::start(&world, "east", |config| config.limits = limits).await;
        let west = Site::start(&world, "west", |_| ()).await;
        let mut silent = Vec::new();
        for host in [FLOOD_HOST, FLOOD_HOST, SECOND_FLOOD_HOST, SECOND_FLOOD_HOST] {
            silent.push(silent_connection(host, east.addr()).await);
        }
        let dialled = west
            .endpoint
            .dial(east.addr(), &east.member.cluster, choice(Transport::H2));
        dialled.await.unwrap();
        // One silent connection was closed for it, long before its timeout.
        let ends = silent
            .iter_mut()
            .map(|stream| Box::pin(async { drop(stream.read(&mut [0]).await) }));
        timeout(HANDSHAKE_TIMEOUT / 2, select_all(ends)).await.unwrap();
    };
    run(case).await;
}

#[tokio::test]
async fn silent_connections_of_one_host_do_not_block_others() {
    let limits = Limits {
        handshakes: 8,
        handshakes_per_source: 2,
        ..Limits::default()
    };
    let case = async {
        let world = World::new();
        let east = Site::start(&world, "east", |config| config.limits = limits).await;
        let west = Site::start(&world, "west", |_| ()).await;
        let mut silent = Vec::new();
        for at in 0..3 * limits.handshakes {
            let mut stream = silent_connection(FLOOD_HOST, east.addr()).await;
            if at < limits.handshakes_per_source {
                silent.push(stream);
            } else {
                let refused = stream.read(&mut [0]).await.unwrap_err();
                assert_eq!(refused.kind(), io::ErrorKind::ConnectionReset, "connection {at}");
            }
        }
        let began = Instant::now();
        west.endpoint
            .dial(east.addr(), &east.member.cluster, choice(Transport::H2))
            .await
            .unwrap();
        assert!(began.elapsed() < DIAL_TIMEOUT / 2, "{:?}", began.elapsed());
        // The silent connections are closed after the handshake timeout.
        for mut stream in silent {
            drop(stream.read_to_end(&mut Vec::new()).await);
        }
    };
    run(case).await;
}

/// A socket that sends but drops everything it receives, so that no handshake completes.
#[derive(Debug)]
struct SendOnly(Arc<dyn AsyncUdpSocket>);

impl AsyncUdpSocket for SendOnly {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.0).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = self.0.poll_recv(cx, buffers, meta);
        if let Poll::Ready(Ok(count)) = received {
            meta.iter_mut().take(count).for_each(|meta| meta.len = 0);
        }
        received
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

#[tokio::test]
async fn unfinished_quic_handshakes_of_a_forged_address_do_not_block_others() {
    let limits = Limits {
        handshakes: 8 * UNVALIDATED_PER_SOURCE,
        ..Limits::default()
    };
    let case = async {
        let world = World::new();
        let east = Site::start(&world, "east", |config| config.limits = limits).await;
        let west = Site::start(&world, "west", |_| ()).await;
        // The real host with the forged address.
        let victim = Site::start(&world, "north", |config| {
            config.listen = Some((FLOOD_HOST, 0).into())
        })
        .await;

        let socket = std::net::UdpSocket::bind(SocketAddr::from((FLOOD_HOST, 0))).unwrap();
        let runtime = Arc::new(TokioRuntime);
        let send_only = Arc::new(SendOnly(runtime.wrap_udp_socket(socket).unwrap()));
        let flooder = quinn::Endpoint::new_with_abstract_socket(
            quinn::EndpointConfig::default(),
            None,
            send_only,
            runtime,
        );
        let flooder = flooder.unwrap();
        let tls = west
            .identity
            .client_tls(tombolo_trust::Permit::any_identity(), &[quic::ALPN]);
        let mut handshakes = tokio::task::JoinSet::new();
        for _ in 0..2 * limits.handshakes {
            let flooder = flooder.clone();
            let tls = Arc::clone(&tls);
            let to = east.addr();
            handshakes.spawn(async move { quic::dial(&flooder, to, client_config(tls)).await.map(drop) });
        }
        let slots = || east.endpoint.handshakes_under_way();
        until(|| slots() >= UNVALIDATED_PER_SOURCE).await;
        for site in [&west, &victim] {
            let began = Instant::now();
            site.endpoint
                .dial(east.addr(), &east.member.cluster, choice(Transport::Quic))
                .await
                .unwrap();
            assert!(began.elapsed() < DIAL_TIMEOUT / 2, "{:?}", began.elapsed());
        }
        // Only the flood's handshakes remain, up to the limit.
        until(|| slots() == UNVALIDATED_PER_SOURCE).await;
    };
    run(case).await;
}

/// A socket that drops everything it should send while `muted` is set.
#[derive(Debug)]
struct Mutable {
    socket: Arc<dyn AsyncUdpSocket>,
    muted: AtomicBool,
    lost: AtomicUsize,
}

impl AsyncUdpSocket for Mutable {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.muted.load(Ordering::SeqCst) {
            self.lost.fetch_add(1, Ordering::SeqCst);
            return Ok(());
        }
        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.socket.poll_recv(cx, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

#[tokio::test]
async fn connections_closed_by_their_first_packet_count_until_quinn_drops_them() {
    let limits = Limits {
        idle_timeout: Duration::from_secs(5),
        ..Limits::default()
    };
    let case = async {
        let world = World::new();
        let east = Site::start(&world, "east", |config| config.limits = limits).await;
        let west = Site::start(&world, "west", |_| ()).await;
        let socket = std::net::UdpSocket::bind(SocketAddr::from((FLOOD_HOST, 0))).unwrap();
        let runtime = Arc::new(TokioRuntime);
        let muted = Arc::new(Mutable {
            socket: runtime.wrap_udp_socket(socket).unwrap(),
            muted: AtomicBool::new(true),
            lost: AtomicUsize::new(0),
        });
        let socket: Arc<dyn AsyncUdpSocket> = Arc::clone(&muted) as _;
        let dialler = quinn::Endpoint::new_with_abstract_socket(
            quinn::EndpointConfig::default(),
            None,
            socket,
            runtime,
        )
        .unwrap();
        let tls = west
            .identity
            .client_tls(tombolo_trust::Permit::any_identity(), &[quic::ALPN]);
        let slots = || east.endpoint.handshakes_under_way();
        for dialled in 1..=3 {
            muted.muted.store(true, Ordering::SeqCst);
            let lost = muted.lost.load(Ordering::SeqCst);
            {
                let dial = quic::dial(&dialler, east.addr(), client_config(Arc::clone(&tls)));
                tokio::pin!(dial);
                while muted.lost.load(Ordering::SeqCst) == lost {
                    assert!(futures_util::poll!(dial.as_mut()).is_pending());
                    tokio::task::yield_now().await;
                }
                muted.muted.store(false, Ordering::SeqCst);
            }
            // The other side receives only the close.
            until(|| east.endpoint.failed_handshakes() >= dialled).await;
        }
        assert_eq!(slots(), 3, "quinn keeps each connection, and each counts");
        until(|| slots() == 0).await;
    };
    run(case).await;
}

fn client_config(tls: Arc<rustls::ClientConfig>) -> quinn::ClientConfig {
    let random = rand::RngExt::random(&mut tombolo_daemon::Seams::host().entropy.rng());
    quic::client_config(tls, &Limits::default(), random).unwrap()
}
