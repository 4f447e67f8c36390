//! UDP: a flow is all datagrams between one client address and one service port.
//!
//! The flow keeps its endpoint until the endpoint is removed or ejected, or until the flow is silent for too
//! long ([`Silence`]).

use std::cell::RefCell;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tombolo_daemon::pktinfo;
use tombolo_tunnel::{FlowPath, Silence, Speaker, UdpFlow, when_woken};

use crate::telemetry::{End, FlowRecord};
use crate::upstream::{DatagramBackend, Upstream};

/// Longest UDP payload: 65,535 bytes without the headers of IPv4 and UDP (RFC 768, RFC 791).
const PAYLOAD_MAX: usize = 65_507;

/// A client of a listening UDP socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    /// The client's address.
    pub(crate) client: SocketAddr,
    /// The local address that the client sends to. Set when the socket listens on all addresses.
    pub(crate) local: Option<IpAddr>,
}

/// One side of a UDP flow.
#[derive(Debug)]
pub(crate) enum Datagrams {
    /// A client of a listening socket. The listener sorts datagrams into one queue per client.
    Listener {
        /// Received datagrams.
        queue: mpsc::Receiver<Bytes>,
        /// The listening socket. Replies leave from it.
        socket: Arc<UdpSocket>,
        /// The client.
        address: Address,
    },
    /// A socket that is connected to an endpoint.
    Socket(UdpSocket),
    /// A UDP flow in a tunnel.
    Tunnel(Box<UdpFlow>),
}

impl Datagrams {
    /// The next datagram. None when the other side has ended the flow. Cancel-safe.
    async fn receive(&mut self) -> io::Result<Option<Bytes>> {
        match self {
            Self::Listener { queue, .. } => Ok(queue.recv().await),
            Self::Socket(socket) => receive(socket).await.map(|(payload, ..)| Some(payload)),
            Self::Tunnel(flow) => Ok(flow.recv().await),
        }
    }

    async fn send(&mut self, payload: Bytes) -> io::Result<()> {
        match self {
            Self::Listener { socket, address, .. } => {
                let send = || pktinfo::send(socket, &payload, address.client, address.local);
                if let Err(error) = socket.async_io(Interest::WRITABLE, send).await {
                    // The network may lose any datagram, so this ends no flow.
                    tracing::debug!(client = %address.client, %error, "reply not sent");
                }
                Ok(())
            }
            Self::Socket(socket) => socket.send(&payload).await.map(drop),
            Self::Tunnel(flow) => flow.send(payload).await.map_err(io::Error::other),
        }
    }

    fn path(&self) -> Option<FlowPath> {
        match self {
            Self::Tunnel(flow) => Some(flow.path()),
            Self::Listener { .. } | Self::Socket(_) => None,
        }
    }

    fn end(&self, error: &io::Error) -> End {
        match self {
            Self::Tunnel(_) => End::ResetByTunnel(error.to_string()),
            Self::Listener { .. } | Self::Socket(_) => End::ResetByLocal(error.to_string()),
        }
    }
}

/// Copies the datagrams of one flow.
pub(super) struct Relay<'r> {
    pub(super) upstream: &'r Upstream,
    /// None if the backend is another cluster.
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) record: &'r FlowRecord<'r>,
    /// Whether the limit that the flow counts against is near.
    pub(super) is_crowded: &'r (dyn Fn() -> bool + Sync),
}

impl Relay<'_> {
    /// Copies both ways until the flow ends. Returns the client if no process listens at the endpoint. Only
    /// UDP finds that out after connecting.
    pub(super) async fn run(self, mut client: Datagrams, backend: DatagramBackend) -> Result<End, Datagrams> {
        let mut backend = match backend {
            DatagramBackend::Socket(socket) => Datagrams::Socket(socket),
            DatagramBackend::Tunnel(flow) => Datagrams::Tunnel(flow),
        };

        let process = &self.upstream.process;
        let record = self.record;
        let paths = [client.path(), backend.path()];
        let is_crowded = || paths.iter().flatten().any(FlowPath::is_crowded) || (self.is_crowded)();
        let lost = async {
            match record.info.callee.service().zip(self.endpoint) {
                Some((port, endpoint)) => self.upstream.health.lost(process, port, endpoint).await,
                None => std::future::pending().await,
            }
        };
        let mut ended = pin!(when_woken(async {
            tokio::select! {
                () = lost => {}
                // UDP flows have no end of their own, so a drain does not wait for one.
                () = process.shutdown.drain() => {}
            }
        }));

        let mut silence = Silence::new(process.seams.clock.now());
        let mut is_answered = false;
        let error = loop {
            let speaker = tokio::select! {
                received = client.receive() => match received {
                    Ok(Some(payload)) => {
                        record.count(payload.len() as u64, 0);
                        match backend.send(payload).await {
                            Ok(()) => {}
                            Err(error) if pktinfo::is_too_long(&error) => self.upstream.telemetry.metrics.datagram_dropped(),
                            Err(error) => break error,
                        }
                        Speaker::Client
                    }
                    Ok(None) => return Ok(End::Completed),
                    Err(error) => return Ok(client.end(&error)),
                },
                received = backend.receive() => match received {
                    Ok(Some(payload)) => {
                        if !std::mem::replace(&mut is_answered, true) {
                            self.report(true);
                        }
                        record.count(0, payload.len() as u64);
                        if let Err(error) = client.send(payload).await {
                            return Ok(client.end(&error));
                        }
                        Speaker::Backend
                    }
                    // Only tunnels end.
                    Ok(None) => return Ok(End::ResetByTunnel("its tunnel was closed".to_owned())),
                    Err(error) => break error,
                },
                () = &mut ended => return Ok(End::Completed),
                () = silence.over(is_crowded) => return Ok(End::Completed),
            };
            silence.broken_by(speaker, process.seams.clock.now());
        };

        tracing::debug!(endpoint = ?self.endpoint, %error, "backend failed");
        self.report(false);

        // An ICMP message "port unreachable" is the only refusal that UDP has.
        match (self.endpoint, error.kind()) {
            (Some(_), io::ErrorKind::ConnectionRefused) => Err(client),
            _ => Ok(backend.end(&error)),
        }
    }

    fn report(&self, success: bool) {
        if let Some(endpoint) = self.endpoint {
            self.upstream.report(&self.record.info.callee, endpoint, success);
        }
    }
}

/// The next datagram of a socket, with its sender and the local address it was sent to. The buffer is as
/// large as the payload. Cancel-safe.
pub(crate) async fn receive(socket: &UdpSocket) -> io::Result<(Bytes, SocketAddr, Option<IpAddr>)> {
    thread_local! {
        static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; PAYLOAD_MAX]);
    }

    loop {
        socket.readable().await?;
        let received: io::Result<_> = SCRATCH.with_borrow_mut(|scratch| {
            let (length, from, local) =
                socket.try_io(Interest::READABLE, || pktinfo::receive(socket, scratch))?;
            let payload = scratch.get(..length).unwrap_or_default();
            Ok((Bytes::copy_from_slice(payload), from, local))
        });

        match received {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            // The error belongs to an earlier datagram that was too long for the path.
            Err(error) if pktinfo::is_too_long(&error) => {}
            received => return received,
        }
    }
}
