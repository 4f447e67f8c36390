//! The TCP server. A connection carries many length-prefixed queries, and each is answered as soon as its answer is available
//! (RFC 7766).

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tombolo_daemon::connection_limit::{self, ConnectionLimit, source_of};
use tombolo_daemon::log_limit::LogLimit;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::net::{ACCEPT_PAUSE, Listener, Stream};
use tombolo_daemon::shutdown::Shutdown;
use tombolo_daemon::supervise::TaskResult;

use super::drills::Silence;
use super::forward::Forwarder;
use super::metrics::Metrics;
use crate::edns::Transport;
use crate::fast::HEADER_OCTETS;
use crate::respond::{Reply, Responder};
use crate::zone::Zone;

/// Maximum number of open connections. Each takes about 20 kB.
pub(crate) const CONNECTIONS_MAX: usize = 512;

/// Maximum number of connections from one client address (for IPv6: from one /64), so that one client cannot use all. A resolver
/// needs only a few. Loopback clients are exempt, because all processes of the host share that address.
const CONNECTIONS_PER_CLIENT: usize = 128;

/// Idle timeout of a connection (RFC 7766 §6.2.3 recommends "a few seconds").
const IDLE: Duration = Duration::from_secs(10);

/// Idle timeout while more than half of [`CONNECTIONS_MAX`] are open.
const IDLE_WHEN_BUSY: Duration = Duration::from_secs(2);

/// Time limit for receiving one message, so that a slow sender cannot hold its connection for long.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for writing one answer, so that a client that does not read cannot hold its connection for long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of answers that wait for the client to read, and of forwarded queries, per connection. Above it the server
/// stops reading queries.
const PIPELINE_MAX: usize = 32;

/// Serves TCP clients.
#[derive(Debug)]
pub(crate) struct TcpServer {
    pub(crate) zone: Arc<ArcSwap<Zone>>,
    pub(crate) silence: Silence,
    pub(crate) forwarder: Option<Arc<Forwarder>>,
    pub(crate) metrics: Metrics,
    pub(crate) seams: Seams,
    pub(crate) shutdown: Shutdown,
    /// Open connections by client, without loopback; see [`clients`].
    pub(crate) clients: ConnectionLimit<IpAddr>,
}

/// An empty connection count with the limits of this server.
pub(crate) fn clients() -> ConnectionLimit<IpAddr> {
    ConnectionLimit::new(CONNECTIONS_MAX, CONNECTIONS_PER_CLIENT)
}

impl TcpServer {
    /// Accepts connections until the drain begins. Open connections then finish their current message.
    pub(crate) async fn serve(self: Arc<Self>, listener: Listener) -> TaskResult {
        let failures = LogLimit::default();
        let mut connections = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                () = self.shutdown.drain() => break,
                accepted = listener.accept() => accepted,
            };
            while let Some(ended) = connections.try_join_next() {
                report(ended);
            }
            match accepted {
                Ok((stream, client)) => {
                    match self.clone().admit(client.ip().to_canonical(), connections.len()) {
                        Some(guard) => {
                            connections.spawn(async move { guard.server.connection(stream).await });
                        }
                        None => {
                            self.metrics.connections_refused.inc();
                            stream.abort();
                        }
                    }
                }
                Err(error) => {
                    failures.write(self.seams.clock.now(), |suppressed| {
                        tracing::warn!(%error, suppressed, "cannot accept a TCP connection; check the limit of open files");
                    });
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        drop(listener);
        while let Some(ended) = connections.join_next().await {
            report(ended);
        }
        Ok(())
    }

    fn admit(self: Arc<Self>, client: IpAddr, open: usize) -> Option<ConnectionGuard> {
        if open >= CONNECTIONS_MAX {
            return None;
        }
        let place = match client.is_loopback() {
            true => None,
            false => Some(self.clients.admit(source_of(client)).ok()?),
        };
        self.metrics.connections.inc();
        Some(ConnectionGuard {
            server: self,
            _place: place,
        })
    }

    async fn connection(&self, stream: Stream) {
        let (read, write) = tokio::io::split(stream);
        let (answers, queue) = mpsc::channel(PIPELINE_MAX);
        let reading = async {
            if let Err(error) = self.read(BufReader::new(read), answers).await {
                tracing::debug!(%error, "DNS connection ended early");
            }
        };
        let writing = write_all(write, queue);
        tokio::pin!(reading, writing);
        // When the reader ends, the remaining answers are still written. When the writer ends, the client cannot receive any
        // more.
        tokio::select! {
            ended = &mut writing => log_write(ended),
            () = &mut reading => log_write(writing.await),
        }
    }

    async fn read(
        &self,
        mut stream: BufReader<ReadHalf<Stream>>,
        answers: mpsc::Sender<Vec<u8>>,
    ) -> io::Result<()> {
        let mut responder =
            Responder::new(Transport::Tcp, self.forwarder.is_some(), self.seams.entropy.rng());
        let mut forwards = JoinSet::new();
        loop {
            let first = tokio::select! {
                () = self.shutdown.drain() => break,
                first = timeout(self.idle(), stream.read_u8()) => first,
            };
            let first = match first {
                Ok(Ok(first)) => first,
                Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                Ok(Err(error)) => return Err(error),
                // A drill that silences the cluster must not close connections.
                Err(_) if self.silence.is_on() => continue,
                Err(_) => {
                    while let Some(ended) = forwards.try_join_next() {
                        report(ended);
                    }
                    // A connection that waits for an upstream is not idle.
                    match forwards.is_empty() {
                        true => break,
                        false => continue,
                    }
                }
            };
            let query = timeout(MESSAGE_TIMEOUT, message(first, &mut stream)).await??;
            let received_at = self.seams.clock.now();
            while let Some(ended) = forwards.try_join_next() {
                report(ended);
            }
            let mut answer = Vec::new();
            let reply = responder.respond(&self.zone.load(), &query, &mut answer);
            if self.silence.suppresses(reply) {
                continue;
            }
            match (reply, &self.forwarder) {
                (Reply::Done(summary), _) => {
                    self.metrics.count_answer(Transport::Tcp, summary);
                    let sent = answers.send(answer).await;
                    let latency = self.seams.clock.now().saturating_duration_since(received_at);
                    self.metrics.observe_latency(latency, 1);
                    if sent.is_err() {
                        break;
                    }
                }
                (Reply::Forward(_), Some(forwarder)) => {
                    if forwards.len() >= PIPELINE_MAX
                        && let Some(ended) = forwards.join_next().await
                    {
                        report(ended);
                    }
                    let forwarder = forwarder.clone();
                    let answers = answers.clone();
                    forwards.spawn(async move {
                        // Sending fails if the client has disconnected.
                        let _ = answers.send(forwarder.answer(&query, Transport::Tcp).await).await;
                    });
                }
                // The client sent something other than a query.
                (Reply::Silent | Reply::Forward(_), _) => break,
            }
        }
        while let Some(ended) = forwards.join_next().await {
            report(ended);
        }
        Ok(())
    }

    fn idle(&self) -> Duration {
        let open = usize::try_from(self.metrics.connections.get()).unwrap_or(0);
        if open > CONNECTIONS_MAX / 2 {
            IDLE_WHEN_BUSY
        } else {
            IDLE
        }
    }
}

/// Counts one open connection until it is dropped.
struct ConnectionGuard {
    server: Arc<TcpServer>,
    _place: Option<connection_limit::ConnectionSlot<IpAddr>>,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.server.metrics.connections.dec();
    }
}

/// Reads one message. `first` is the first octet of its length prefix.
async fn message(first: u8, stream: &mut BufReader<ReadHalf<Stream>>) -> io::Result<Vec<u8>> {
    let length = usize::from(u16::from_be_bytes([first, stream.read_u8().await?]));
    if length < HEADER_OCTETS {
        let text = format!("a message of {length} octets is too short for DNS");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    // The buffer grows with the received data, because the length prefix is not trustworthy.
    let mut query = Vec::new();
    let read = stream.take(length as u64).read_to_end(&mut query).await?;
    if read < length {
        Err(io::ErrorKind::UnexpectedEof.into())
    } else {
        Ok(query)
    }
}

/// Writes each answer after its length prefix. Answers that are already waiting are flushed together.
async fn write_all(stream: WriteHalf<Stream>, mut queue: mpsc::Receiver<Vec<u8>>) -> io::Result<()> {
    let mut stream = BufWriter::new(stream);
    while let Some(answer) = queue.recv().await {
        let length = u16::try_from(answer.len()).map_err(|_| io::ErrorKind::InvalidData)?;
        let write = async {
            stream.write_u16(length).await?;
            stream.write_all(&answer).await?;
            if queue.is_empty() {
                stream.flush().await
            } else {
                Ok(())
            }
        };
        timeout(WRITE_TIMEOUT, write).await??;
    }
    timeout(WRITE_TIMEOUT, stream.shutdown()).await?
}

fn log_write(ended: io::Result<()>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "cannot write DNS answers");
    }
}

fn report(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "the task of a DNS connection panicked; this is a bug, please report it with the log");
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use prometheus_client::registry::Registry;
    use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
    use tokio::time::Instant;
    use tombolo_daemon::seam::net::Duplex;

    use super::*;
    use crate::zone::ZoneBuilder;

    /// One end of an in-memory connection, which works with paused time.
    #[derive(Debug)]
    struct Memory(DuplexStream);

    impl AsyncRead for Memory {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buf: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_read(cx, buf)
        }
    }

    impl AsyncWrite for Memory {
        fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.0).poll_write(cx, buf)
        }
        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_flush(cx)
        }
        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_shutdown(cx)
        }
    }

    impl Duplex for Memory {
        fn peer_addr(&self) -> io::Result<SocketAddr> {
            Ok(SocketAddr::from(([192, 0, 2, 1], 40_000)))
        }
        fn local_addr(&self) -> io::Result<SocketAddr> {
            Ok(SocketAddr::from(([192, 0, 2, 2], 53)))
        }
        fn set_nodelay(&self, _nodelay: bool) -> io::Result<()> {
            Ok(())
        }
        fn reset_on_drop(&self, _: bool) -> io::Result<()> {
            Ok(())
        }
    }

    fn server() -> Arc<TcpServer> {
        Arc::new(TcpServer {
            zone: Arc::new(ArcSwap::from_pointee(ZoneBuilder::new(&[], 1).unloaded())),
            silence: Silence::default(),
            forwarder: None,
            metrics: Metrics::new(&mut Registry::default()),
            seams: Seams::host(),
            shutdown: Shutdown::new(Duration::from_secs(1)),
            clients: clients(),
        })
    }

    /// A query for `example.com A`. The server answers REFUSED.
    const QUERY: &[u8] =
        b"\x00\x1d\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x07example\x03com\x00\x00\x01\x00\x01";

    /// How long the server keeps the connection of a client that never reads. The client waits for each duration in `steps` and
    /// then writes the octets beside it.
    async fn connection_lifetime(room: usize, steps: &[(Duration, &[u8])]) -> Duration {
        let (client, stream) = duplex(room);
        let (reading, mut writing) = tokio::io::split(client);
        let began = Instant::now();
        let stream = Stream::Other(Box::new(Memory(stream)));
        let server = server();
        let serving = tokio::spawn(async move { server.connection(stream).await });
        let steps: Vec<(Duration, Vec<u8>)> = steps
            .iter()
            .map(|(after, octets)| (*after, octets.to_vec()))
            .collect();
        let client = tokio::spawn(async move {
            for (after, octets) in steps {
                sleep(after).await;
                // Writing fails if the server has closed the connection.
                let _ = writing.write_all(&octets).await;
            }
            std::future::pending::<()>().await;
        });
        serving.await.unwrap();
        client.abort();
        drop(reading);
        began.elapsed()
    }

    /// Timers have a resolution of one millisecond.
    fn assert_about(found: Duration, expected: Duration) {
        assert!(
            found.abs_diff(expected) < Duration::from_millis(10),
            "{found:?} is not {expected:?}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn idle_and_slow_connections_are_closed() {
        let now = Duration::ZERO;
        let three = Duration::from_secs(3);
        assert_about(connection_lifetime(4096, &[]).await, IDLE);
        assert_about(
            connection_lifetime(4096, &[(now, QUERY), (three, QUERY)]).await,
            three + IDLE,
        );
        assert_about(
            connection_lifetime(4096, &[(now, &QUERY[..1])]).await,
            MESSAGE_TIMEOUT,
        );
        let octet_by_octet: Vec<_> = QUERY
            .iter()
            .map(|octet| (Duration::from_secs(1), std::slice::from_ref(octet)))
            .collect();
        assert_about(
            connection_lifetime(4096, &octet_by_octet).await,
            Duration::from_secs(1) + MESSAGE_TIMEOUT,
        );
        assert_about(connection_lifetime(4096, &[(three, b"\x00\x03abc")]).await, three);
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_closed_when_client_does_not_read() {
        let many = QUERY.repeat(1_000);
        assert_about(
            connection_lifetime(64, &[(Duration::ZERO, &many)]).await,
            WRITE_TIMEOUT,
        );
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_survives_a_drill() {
        let server = server();
        server.silence.set(true);
        let (client, stream) = duplex(64);
        let connection = server.clone();
        let serving = tokio::spawn(async move {
            connection
                .connection(Stream::Other(Box::new(Memory(stream))))
                .await
        });
        sleep(3 * IDLE).await;
        assert!(!serving.is_finished());
        server.silence.set(false);
        serving.await.unwrap();
        drop(client);
    }

    #[tokio::test]
    async fn connections_are_limited_in_total_and_per_client() {
        let server = server();
        // A host can use every address of its /64.
        let of = |n: usize| IpAddr::from([0x2001, 0xdb8, 0, 1, 0, 0, 0, n as u16]);
        let one = of(0);
        let places: Vec<_> = (0..CONNECTIONS_PER_CLIENT + 1)
            .map(|open| server.clone().admit(of(open), open))
            .collect();
        assert_eq!(places.iter().flatten().count(), CONNECTIONS_PER_CLIENT);
        assert!(server.clone().admit(IpAddr::from([192, 0, 2, 2]), 100).is_some());
        assert!(
            server
                .clone()
                .admit(IpAddr::from([127, 0, 0, 1]), CONNECTIONS_MAX)
                .is_none()
        );
        drop(places);
        assert_eq!(server.metrics.connections.get(), 0);
        assert!(server.clients.is_empty());
        assert!(server.admit(one, 0).is_some());
    }
}
