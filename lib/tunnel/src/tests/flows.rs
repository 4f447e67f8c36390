//! TCP flows: data, ends, resets, refusals and backpressure.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tombolo_daemon::seam::net::{Duplex, Stream};

use super::on_both_transports;
use super::site::{Pair, SiteEvent, connected, pattern};
use crate::limits::FIRST_FLOWS;
use crate::{OpenError, Refusal, Transport};

on_both_transports!(
    echo,
    buffered_data_is_flushed,
    a_client_closes_first,
    a_flow_that_was_read_to_its_end_is_finished,
    a_backend_closes_first,
    a_reset_of_the_client_reaches_the_backend,
    a_reset_of_the_backend_reaches_the_client,
    a_dropped_flow_is_a_reset,
    the_bytes_before_a_reset_arrive,
    a_reset_passes_a_reader_that_has_stopped,
    a_reset_after_the_end_ends_the_flow,
    refusals_have_a_reason,
    a_refusing_backend_is_reported,
    forged_sources_are_refused,
    a_cancelled_open_reaches_the_peer,
    a_slow_reader_stops_only_its_sender,
    a_slow_reader_of_small_writes_does_not_block_others,
    a_tunnel_takes_more_than_its_first_flows,
    a_full_tunnel_refuses_flows,
);

on_both_transports!(
    two_threads:
    ten_megabytes_both_ways,
    flows_from_the_listener,
    many_concurrent_flows,
);

async fn echo(transport: Transport) {
    let pair = Pair::new(transport).await;
    let mut flow = pair.tunnel.open(&pair.west.header("echo", 1)).await.unwrap();
    flow.write_all(b"hello").await.unwrap();
    flow.shutdown().await.unwrap();
    let mut received = Vec::new();
    flow.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"hello");
    drop(flow);
    pair.tunnel.no_flows().await;
    pair.inbound.no_flows().await;
}

async fn ten_megabytes_both_ways(transport: Transport) {
    let pair = Pair::new(transport).await;
    let (client, backend) = pair.through().await;
    let up = pattern(10 << 20);
    let down = pattern((10 << 20) - 7);
    let exchange = |stream: TcpStream, out: Vec<u8>, expected: Vec<u8>| async move {
        let (mut reader, mut writer) = stream.into_split();
        let mut received = Vec::new();
        let write = async {
            writer.write_all(&out).await.unwrap();
            writer.shutdown().await.unwrap();
        };
        let (read, ()) = tokio::join!(reader.read_to_end(&mut received), write);
        read.unwrap();
        assert!(
            received == expected,
            "{} bytes came, {} were sent",
            received.len(),
            expected.len()
        );
    };
    tokio::join!(
        exchange(client, up.clone(), down.clone()),
        exchange(backend, down, up)
    );
}

/// A connection that sends buffered data only when it is flushed, as a TLS stream does while its socket is
/// full.
#[derive(Debug)]
struct Buffered(BufWriter<TcpStream>);

impl Duplex for Buffered {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.0.get_ref().peer_addr()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.get_ref().local_addr()
    }

    fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        self.0.get_ref().set_nodelay(nodelay)
    }

    fn reset_on_drop(&self, _: bool) -> io::Result<()> {
        Ok(())
    }
}

impl AsyncRead for Buffered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Buffered {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

async fn buffered_data_is_flushed(transport: Transport) {
    let pair = Pair::new(transport).await;
    let flow = pair.tunnel.open(&pair.west.header("echo", 1)).await.unwrap();
    let (mut client, entry) = connected().await;
    let entry = Stream::Other(Box::new(Buffered(BufWriter::new(entry))));
    tokio::spawn(crate::forward(entry, flow));
    client.write_all(b"question").await.unwrap();
    // Neither side ends its direction.
    let mut received = [0; 8];
    client.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"question");
}

/// Otherwise dropping it would abort it, and keep it open until the peer confirms that.
async fn a_flow_that_was_read_to_its_end_is_finished(transport: Transport) {
    let pair = Pair::new(transport).await;
    let mut flow = pair.tunnel.open(&pair.west.header("echo", 1)).await.unwrap();

    flow.shutdown().await.unwrap();
    flow.read_to_end(&mut Vec::new()).await.unwrap();

    assert!(flow.recv.is_finished());
}

async fn a_client_closes_first(transport: Transport) {
    let pair = Pair::new(transport).await;
    let (client, backend) = pair.through().await;
    one_closes_first(client, backend).await;
}

async fn a_backend_closes_first(transport: Transport) {
    let pair = Pair::new(transport).await;
    let (client, backend) = pair.through().await;
    one_closes_first(backend, client).await;
}

/// One side half-closes. The other side sees that and can still send.
async fn one_closes_first(mut first: TcpStream, mut second: TcpStream) {
    first.write_all(b"question").await.unwrap();
    first.shutdown().await.unwrap();
    let mut received = Vec::new();
    second.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"question");
    second.write_all(b"answer").await.unwrap();
    second.shutdown().await.unwrap();
    received.clear();
    first.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"answer");
}

async fn a_reset_of_the_client_reaches_the_backend(transport: Transport) {
    let pair = Pair::new(transport).await;
    let (client, backend) = pair.through().await;
    a_reset_arrives(client, backend).await;
    pair.assert_carries().await;
}

async fn a_reset_of_the_backend_reaches_the_client(transport: Transport) {
    let pair = Pair::new(transport).await;
    let (client, backend) = pair.through().await;
    a_reset_arrives(backend, client).await;
    pair.assert_carries().await;
}

async fn a_reset_arrives(mut one: TcpStream, mut other: TcpStream) {
    one.write_all(b"x").await.unwrap();
    other.read_exact(&mut [0]).await.unwrap();
    one.set_zero_linger().unwrap();
    drop(one);
    assert_eq!(
        other.read(&mut [0]).await.unwrap_err().kind(),
        ErrorKind::ConnectionReset
    );
}

async fn the_bytes_before_a_reset_arrive(transport: Transport) {
    let pair = Pair::new(transport).await;
    let sent = pattern(10_000);

    for upload in [0, 30_000].repeat(10) {
        let (mut client, mut backend) = pair.through().await;
        client.write_all(&vec![7; upload]).await.unwrap();
        backend.write_all(&sent).await.unwrap();
        Stream::from(backend).abort();

        let mut received = Vec::new();
        let error = client.read_to_end(&mut received).await.unwrap_err();
        assert_eq!(
            (received.len(), error.kind()),
            (sent.len(), ErrorKind::ConnectionReset)
        );
    }
    pair.tunnel.no_flows().await;
    pair.inbound.no_flows().await;
}

async fn a_reset_passes_a_reader_that_has_stopped(transport: Transport) {
    let pair = Pair::new(transport).await;
    let (mut client, backend) = pair.through().await;
    let piece = vec![7; 1 << 20];
    while timeout(Duration::from_secs(1), client.write_all(&piece))
        .await
        .is_ok()
    {}

    Stream::from(client).abort();

    assert!(backend.ready(Interest::ERROR).await.unwrap().is_error());
}

async fn a_reset_after_the_end_ends_the_flow(transport: Transport) {
    let pair = Pair::new(transport).await;
    let (mut client, mut backend) = pair.through().await;
    client.shutdown().await.unwrap();
    assert_eq!(backend.read(&mut [0]).await.unwrap(), 0);

    Stream::from(client).abort();

    assert!(backend.ready(Interest::ERROR).await.unwrap().is_error());
    pair.tunnel.no_flows().await;
}

async fn a_tunnel_takes_more_than_its_first_flows(transport: Transport) {
    let pair = Pair::new(transport).await;
    let header = pair.west.header("sink", 1);

    let flows = (0..FIRST_FLOWS + 100).map(|_| pair.tunnel.open(&header));
    let flows = futures_util::future::try_join_all(flows).await.unwrap();

    assert_eq!(pair.inbound.open_flows(), flows.len());
}

async fn a_dropped_flow_is_a_reset(transport: Transport) {
    let pair = Pair::new(transport).await;
    let backend = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let header = pair.west.header("tcp", backend.local_addr().unwrap().port());
    let (flow, accepted) = tokio::join!(pair.tunnel.open(&header), backend.accept());
    let mut accepted = accepted.unwrap().0;
    let mut flow = flow.unwrap();
    flow.write_all(b"part").await.unwrap();
    accepted.read_exact(&mut [0; 4]).await.unwrap();
    drop(flow);
    assert_eq!(
        accepted.read(&mut [0]).await.unwrap_err().kind(),
        ErrorKind::ConnectionReset
    );
}

async fn a_full_tunnel_refuses_flows(transport: Transport) {
    let pair = Pair::adjusted(transport, |config| config.limits.flows_per_tunnel = 2).await;
    let header = pair.west.header("echo", 1);
    let mut held = Vec::new();
    for _ in 0..2 {
        held.push(pair.tunnel.open(&header).await.unwrap());
    }
    let error = pair.tunnel.open(&header).await.unwrap_err();
    assert!(error.is_of_tunnel(), "another tunnel may have room: {error}");
    assert!(error.to_string().contains("overloaded"), "{error}");
    drop(held);
    pair.inbound.no_flows().await;
    pair.tunnel.open(&header).await.unwrap();
}

async fn refusals_have_a_reason(transport: Transport) {
    let pair = Pair::new(transport).await;
    for expected in Refusal::ALL {
        let service = expected.as_str().replace('_', "-");
        match pair.tunnel.open(&pair.west.header(&service, 1)).await {
            Err(OpenError::Refused {
                refusal,
                detail,
                cluster,
            }) => {
                assert_eq!((refusal, detail.as_str()), (expected, "requested by the test"));
                assert_eq!(cluster, pair.east.member.cluster);
            }
            other => panic!("{expected}: {other:?}"),
        }
    }
    pair.tunnel.no_flows().await;
    pair.inbound.no_flows().await;
}

async fn a_refusing_backend_is_reported(transport: Transport) {
    let pair = Pair::new(transport).await;
    // Bound but not listening, so that nobody else uses the port.
    let silent = tokio::net::TcpSocket::new_v4().unwrap();
    silent.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let free = silent.local_addr().unwrap().port();
    let error = pair
        .tunnel
        .open(&pair.west.header("tcp", free))
        .await
        .unwrap_err();
    assert!(
        matches!(
            error,
            OpenError::Refused {
                refusal: Refusal::BackendRefused,
                ..
            }
        ),
        "{error}"
    );
}

async fn forged_sources_are_refused(transport: Transport) {
    let pair = Pair::new(transport).await;
    let mut header = pair.west.header("echo", 1);
    header.source = pair.east.member.id("ns/shop/sa/client");
    let error = pair.tunnel.open(&header).await.unwrap_err();
    assert!(
        matches!(
            error,
            OpenError::Refused {
                refusal: Refusal::Forged,
                ..
            }
        ),
        "{error}"
    );
    let text = error.to_string();
    for word in ["forged", "/ns/shop/sa/client", "west"] {
        assert!(text.contains(word), "{word}: {text}");
    }
    pair.assert_carries().await;
}

async fn a_cancelled_open_reaches_the_peer(transport: Transport) {
    let mut pair = Pair::new(transport).await;
    let header = pair.west.header("hang", 1);
    tokio::select! {
        opened = pair.tunnel.open(&header) => panic!("{opened:?}"),
        events = pair.east.events.recv() => assert!(matches!(events, Some(SiteEvent::Hanging)), "{events:?}"),
    }
    let events = pair.east.events.recv().await;
    assert!(matches!(events, Some(SiteEvent::Abandoned)), "{events:?}");
    pair.inbound.no_flows().await;
}

/// Writes until a write blocks. Returns the number of written bytes.
pub(super) async fn fill(flow: &mut crate::Flow, piece: usize, max: usize) -> usize {
    let bytes = vec![7; piece];
    let mut taken = 0;
    while taken < max {
        match tokio::time::timeout(Duration::from_secs(2), flow.write(&bytes)).await {
            Ok(written) => taken += written.unwrap(),
            Err(_) => return taken,
        }
    }
    panic!("the sender was not stopped within {max} bytes");
}

async fn a_slow_reader_stops_only_its_sender(transport: Transport) {
    let pair = Pair::new(transport).await;
    let mut flow = pair.tunnel.open(&pair.west.header("sink", 1)).await.unwrap();
    let taken = fill(&mut flow, 64 * 1024, 16 << 20).await;
    assert_eq!(taken, 256 * 1024, "the first window");
    pair.assert_carries().await;
}

async fn a_slow_reader_of_small_writes_does_not_block_others(transport: Transport) {
    let pair = Pair::new(transport).await;
    // The backend never reads. The client writes small pieces until it is blocked.
    let (client, backend) = pair.through().await;
    let piece = [7; 32];
    let mut taken = 0;
    client.set_nodelay(true).unwrap();
    while taken < 2 << 20 {
        client.writable().await.unwrap();
        match client.try_write(&piece) {
            Ok(written) => taken += written,
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => panic!("{error}"),
        }
    }
    pair.assert_carries().await;
    drop((client, backend));
}

async fn flows_from_the_listener(transport: Transport) {
    let pair = Pair::new(transport).await;
    assert!(pair.inbound.takes_flows());
    // More flows than there are parked HTTP/2 streams.
    let flows = (0..3 * crate::limits::PARKED_STREAMS).map(|n| {
        let tunnel = pair.inbound.clone();
        let header = pair.east.header("echo", 1);
        async move {
            let mut flow = tunnel.open(&header).await.unwrap();
            let sent = pattern(1000 + n);
            flow.write_all(&sent).await.unwrap();
            flow.shutdown().await.unwrap();
            let mut received = Vec::new();
            flow.read_to_end(&mut received).await.unwrap();
            assert_eq!(received, sent);
        }
    });
    futures_util::future::join_all(flows).await;
    let mut forged = pair.east.header("echo", 1);
    forged.source = pair.west.member.id("ns/shop/sa/client");
    let error = pair.inbound.open(&forged).await.unwrap_err();
    assert!(
        matches!(
            error,
            OpenError::Refused {
                refusal: Refusal::Forged,
                ..
            }
        ),
        "{error}"
    );
}

async fn many_concurrent_flows(transport: Transport) {
    let pair = Pair::new(transport).await;
    let flows = (0..300).map(|_| pair.assert_carries());
    futures_util::future::join_all(flows).await;
    pair.tunnel.no_flows().await;
    pair.inbound.no_flows().await;
}
