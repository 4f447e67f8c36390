//! Flow control by credit.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::interval;

use super::on_both_transports;
use super::site::{Pair, Site, loopback, pattern};
use crate::window::WINDOW_MIN;
use crate::{OpenError, Refusal, ResetReason, Transport, Tunnel, forward};

const MIB: usize = 1024 * 1024;

on_both_transports!(
    stopped_readers_stay_and_block_no_other_flow,
    new_flows_are_refused_at_the_budget,
    unused_credit_returns_when_the_budget_is_short,
    a_writer_without_credit_learns_of_a_reset,
    a_flow_that_ignores_its_credit_is_reset,
    a_reset_ends_a_flow_whose_reader_is_behind,
);

async fn stopped_readers_stay_and_block_no_other_flow(transport: Transport) {
    const STOPPED: usize = 100;
    let pair = Pair::adjusted(transport, |config| config.limits.budget = 16 * MIB).await;
    let backend = endless_backend().await;

    let mut stopped = Vec::new();
    for _ in 0..STOPPED {
        stopped.push(stopped_reader(&pair.west, &pair.tunnel, &backend).await);
        pair.assert_carries().await;
    }

    for client in &mut stopped {
        client.read_exact(&mut vec![0; MIB / 4]).await.unwrap();
    }
    assert_eq!(pair.tunnel.open_flows(), STOPPED);
}

async fn new_flows_are_refused_at_the_budget(transport: Transport) {
    let pair = Pair::adjusted(transport, |config| config.limits.budget = 4 * WINDOW_MIN as usize).await;
    let header = pair.west.header("echo", 1);
    let mut held = Vec::new();
    for _ in 0..4 {
        held.push(pair.tunnel.open(&header).await.unwrap());
    }

    let error = pair.tunnel.open(&header).await.unwrap_err();
    assert!(
        matches!(
            error,
            OpenError::Refused {
                refusal: Refusal::Overloaded,
                ..
            }
        ),
        "{error}"
    );
    assert!(error.to_string().contains("buffer_mib"), "{error}");

    for flow in &mut held {
        flow.write_all(b"ping").await.unwrap();
        flow.read_exact(&mut [0; 4]).await.unwrap();
    }
    drop(held);
    pair.inbound.no_flows().await;
    pair.assert_carries().await;
}

async fn unused_credit_returns_when_the_budget_is_short(transport: Transport) {
    const FLOWS: usize = 300;
    let pair = Pair::adjusted(transport, |config| config.limits.budget = 64 * MIB).await;
    let mut idle = Vec::new();
    for _ in 0..FLOWS {
        idle.push(pair.tunnel.open(&pair.west.header("echo", 1)).await.unwrap());
    }

    let mut ticks = interval(Duration::from_millis(20));
    // The first windows of all flows are more than this quarter of the budget.
    while pair.west.endpoint.budget_used() >= 16 * MIB {
        ticks.tick().await;
    }

    let sent = pattern(MIB);
    let mut received = vec![0; MIB];
    let (mut reader, mut writer) = tokio::io::split(&mut idle[0]);
    tokio::try_join!(writer.write_all(&sent), reader.read_exact(&mut received)).unwrap();
    assert!(received == sent);
}

async fn a_writer_without_credit_learns_of_a_reset(transport: Transport) {
    let pair = Pair::new(transport).await;
    let backend = TcpListener::bind(loopback()).await.unwrap();
    let header = pair.west.header("tcp", backend.local_addr().unwrap().port());
    let (flow, accepted) = tokio::join!(pair.tunnel.open(&header), backend.accept());
    let mut flow = flow.unwrap();
    super::flows::fill(&mut flow, 64 * 1024, 64 * MIB).await;

    drop(accepted);

    assert!(flow.write_all(&vec![7; 64 * MIB]).await.is_err());
}

async fn a_flow_that_ignores_its_credit_is_reset(transport: Transport) {
    let pair = Pair::new(transport).await;
    let backend = TcpListener::bind(loopback()).await.unwrap();
    let header = pair.west.header("tcp", backend.local_addr().unwrap().port());
    let (flow, _never_reads) = tokio::join!(pair.tunnel.open(&header), backend.accept());
    let mut flow = flow.unwrap();

    let piece = Bytes::from(vec![7; MIB]);
    while flow.send.write(piece.clone()).await.is_ok() {}

    assert_eq!(pair.east.metrics.resets(ResetReason::ProtocolError), 1);
    pair.assert_carries().await;
}

async fn a_reset_ends_a_flow_whose_reader_is_behind(transport: Transport) {
    let pair = Pair::new(transport).await;
    let backend = TcpListener::bind(loopback()).await.unwrap();
    let header = pair.west.header("tcp", backend.local_addr().unwrap().port());
    let (flow, _never_reads) = tokio::join!(pair.tunnel.open(&header), backend.accept());
    let mut flow = flow.unwrap();
    super::flows::fill(&mut flow, 64 * 1024, 64 * MIB).await;

    flow.reset();

    pair.inbound.no_flows().await;
}

/// A client that never reads, with small buffers.
async fn stopped_reader(west: &Site, tunnel: &Tunnel, backend: &EndlessBackend) -> TcpStream {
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
struct EndlessBackend {
    port: u16,
    _turn: MutexGuard<'static, ()>,
}

/// Only one test has this backend at a time, because their stopped readers together would need more than 1,024 files.
async fn endless_backend() -> EndlessBackend {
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
