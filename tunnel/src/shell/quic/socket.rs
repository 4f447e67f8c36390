//! The UDP socket of one dialled tunnel.
//!
//! It has its own port, so that a load balancer chooses a replica for each tunnel. It is connected, so that the kernel
//! reports when the peer's host answers that nothing listens there.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// quinn has room for so many of the largest packets in each buffer. The kernel passes at most 64 KiB at once.
const RECEIVE_SEGMENTS: usize = (u16::MAX as usize).div_ceil(super::PACKET_MAX as usize);

#[derive(Debug)]
pub(crate) struct DialSocket {
    socket: UdpSocket,
    state: UdpSocketState,
    is_refused: AtomicBool,
}

impl DialSocket {
    pub(super) fn connect(socket: std::net::UdpSocket, peer: SocketAddr) -> io::Result<Arc<Self>> {
        socket.connect(peer)?;

        Ok(Arc::new(Self {
            state: UdpSocketState::new((&socket).into())?,
            socket: UdpSocket::from_std(socket)?,
            is_refused: AtomicBool::new(false),
        }))
    }

    /// Whether the peer's host has refused a packet since the last call.
    pub(crate) fn take_refusal(&self) -> bool {
        self.is_refused.swap(false, Ordering::Relaxed)
    }

    /// An error concerns a single packet, which QUIC treats as lost.
    fn note(&self, error: &io::Error) {
        tracing::trace!(%error, "a UDP packet was lost");
        if error.kind() == io::ErrorKind::ConnectionRefused {
            self.is_refused.store(true, Ordering::Relaxed);
        }
    }
}

impl AsyncUdpSocket for DialSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable(self))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let send = || self.state.try_send((&self.socket).into(), transmit);

        match self.socket.try_io(Interest::WRITABLE, send) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                self.note(&error);
                Ok(())
            }
            sent => sent,
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.socket.poll_recv_ready(cx))?;

            let receive = || self.state.recv((&self.socket).into(), buffers, meta);
            match self.socket.try_io(Interest::READABLE, receive) {
                Ok(count) => return Poll::Ready(Ok(count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => self.note(&error),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments().min(RECEIVE_SEGMENTS)
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// The socket has one connection, so one waker is enough.
#[derive(Debug)]
struct Writable(Arc<DialSocket>);

impl UdpPoller for Writable {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.socket.poll_send_ready(cx)
    }
}
