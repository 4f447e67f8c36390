//! UDP flows of a tunnel.
//!
//! The side that accepts a flow chooses its id. The flow's stream stays open as long as the flow. It carries
//! payloads as capsules if they are too large for a datagram or the datagram buffer was full. Only capsules
//! are retransmitted.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::FutureExt;
use tokio::time::timeout;
use tombolo_daemon::connection_limit::ConnectionSlot;

use crate::capsule;
use crate::datagrams::DatagramQueue;
use crate::flow::{Flow, FlowError, FlowGuard, FlowPath};
use crate::flow_table::Side;
use crate::limits::{CAPSULE_WAIT, UDP_STREAM_WINDOW};
use crate::metrics::Transport;
use crate::shell::carrier::DatagramSent;
use crate::shell::halves::{RecvHalf, SendHalf};

/// Read size of the stream, bytes. A large payload needs a few reads.
const READ: usize = 16 * 1024;

/// A connected UDP flow. Dropping it ends the flow on both sides.
#[derive(Debug)]
pub struct UdpFlow {
    sender: UdpSender,
    receiver: UdpReceiver,
}

impl UdpFlow {
    /// `place` counts the flow if this side opened it.
    pub(crate) fn new(flow: Flow, queue: DatagramQueue, place: Option<ConnectionSlot<()>>) -> Self {
        let id = queue.id();
        let Flow { send, recv, guard } = flow;
        guard.state().set_udp();

        // HTTP/2 limits its unsent bytes itself.
        let needs_credit = guard.tunnel().carrier.transport() == Transport::Quic;
        if needs_credit {
            guard.state().expect_credit();
            guard.state().add_credit(UDP_STREAM_WINDOW);
        }

        let guard = Arc::new(guard);
        let receiver = UdpReceiver {
            recv,
            capsules: BytesMut::new(),
            queue,
            ended: false,
            unannounced: needs_credit.then_some(0),
            guard: Arc::clone(&guard),
            _place: place,
        };

        let sender = UdpSender {
            id,
            send,
            rest: Bytes::new(),
            guard,
        };
        Self { sender, receiver }
    }

    /// The path of the flow.
    #[must_use]
    pub fn path(&self) -> FlowPath {
        self.sender.guard.path()
    }

    /// See [`UdpSender::send`].
    ///
    /// # Errors
    /// Those of [`UdpSender::send`].
    pub async fn send(&mut self, payload: Bytes) -> Result<(), FlowError> {
        self.sender.send(payload).await
    }

    /// See [`UdpReceiver::recv`].
    pub async fn recv(&mut self) -> Option<Bytes> {
        self.receiver.recv().await
    }

    /// Two halves for two tasks. Dropping either ends the flow for the peer.
    #[must_use]
    pub fn split(self) -> (UdpSender, UdpReceiver) {
        (self.sender, self.receiver)
    }
}

/// The sending half of a UDP flow.
#[derive(Debug)]
pub struct UdpSender {
    id: u64,
    send: SendHalf,
    /// The unsent rest of a capsule.
    rest: Bytes,
    guard: Arc<FlowGuard>,
}

impl UdpSender {
    /// Sends one payload of up to 65,527 bytes. A payload that fits a datagram is dropped and counted if the
    /// path is full, as in any network. A longer one waits for room, at most for [`CAPSULE_WAIT`], so that
    /// two blocked senders do not wait for each other forever.
    ///
    /// # Errors
    /// [`FlowError::Payload`] if the payload is too long. Any other error means that the flow has ended.
    pub async fn send(&mut self, payload: Bytes) -> Result<(), FlowError> {
        // Otherwise an old payload would arrive long after newer datagrams.
        self.push_rest()?;
        self.guard.on_sent(payload.len());

        let tunnel = self.guard.tunnel();
        let len = capsule::varint_len(self.id) + payload.len();
        let fits = tunnel.carrier.max_datagram().is_some_and(|max| len <= max);
        if fits && !tunnel.backlog.is_recent() {
            match tunnel
                .carrier
                .send_datagram(capsule::encode_datagram(self.id, &payload))
            {
                DatagramSent::Sent => return Ok(()),
                DatagramSent::Closed => return Err(io::Error::from(io::ErrorKind::NotConnected).into()),
                // The maximum datagram size has shrunk meanwhile.
                DatagramSent::TooLarge => {}
                DatagramSent::BufferFull => tunnel.backlog.record(),
            }
        }

        let capsule = capsule::encode_capsule(&payload)?;
        if fits {
            if !self.push(capsule)? {
                self.guard.tunnel().metrics.datagram_dropped();
            }
            return Ok(());
        }

        let rest = std::mem::take(&mut self.rest);
        let both = async {
            let mut missing = capsule.len();
            while missing > 0 {
                missing -= poll_fn(|cx| self.guard.state().poll_take(cx, missing)).await?;
            }

            self.send.write(rest).await?;
            self.send.write(capsule).await
        };

        match timeout(CAPSULE_WAIT, both).await {
            Ok(written) => Ok(written?),
            Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
        }
    }

    /// Writes `capsule` to the stream if it accepts a part of it at once. The rest is sent before the next
    /// capsule.
    fn push(&mut self, capsule: Bytes) -> io::Result<bool> {
        let whole = capsule.len();
        if !self.rest.is_empty() || !self.guard.state().take_all(whole) {
            return Ok(false);
        }

        self.rest = capsule;
        self.push_rest()?;
        let taken = self.rest.len() < whole;
        if !taken {
            self.rest.clear();
            self.guard.state().put_back(whole);
        }

        Ok(taken)
    }

    fn push_rest(&mut self) -> io::Result<()> {
        while !self.rest.is_empty() {
            let Self { send, rest, .. } = self;
            let Some(written) =
                poll_fn(|cx| send.poll_write(cx, &[io::IoSlice::new(rest)], rest.len())).now_or_never()
            else {
                break;
            };
            self.rest.advance(written?);
        }
        Ok(())
    }

    /// Resolves when the other side has ended the flow. Cancel-safe.
    pub async fn stopped(&mut self) {
        self.send.stopped().await;
    }
}

impl Drop for UdpSender {
    fn drop(&mut self) {
        if let Err(error) = self.send.finish() {
            tracing::trace!(%error, "UDP flow was already closed");
        }
    }
}

/// The receiving half of a UDP flow.
#[derive(Debug)]
pub struct UdpReceiver {
    recv: RecvHalf,
    /// Received bytes of an incomplete capsule.
    capsules: BytesMut,
    queue: DatagramQueue,
    ended: bool,
    /// Bytes of the stream for which the peer has no new credit yet. None if it needs no credit.
    unannounced: Option<usize>,
    guard: Arc<FlowGuard>,
    _place: Option<ConnectionSlot<()>>,
}

impl UdpReceiver {
    /// The next payload. None if the other side ended the flow or the tunnel closed. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Bytes> {
        let payload = self.next_payload().await?;
        self.guard.on_read(payload.len());
        Some(payload)
    }

    fn on_stream_read(&mut self, bytes: &[u8]) {
        self.capsules.extend_from_slice(bytes);
        let Some(unannounced) = &mut self.unannounced else {
            return;
        };

        *unannounced += bytes.len();
        if *unannounced >= UDP_STREAM_WINDOW as usize / 8 {
            self.guard
                .give_credit(u32::try_from(std::mem::take(unannounced)).unwrap_or(UDP_STREAM_WINDOW));
        }
    }

    async fn next_payload(&mut self) -> Option<Bytes> {
        loop {
            match capsule::decode_capsule(&mut self.capsules) {
                Ok(Some(payload)) => return Some(payload),
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(%error, "UDP flow ended because of a protocol error of the peer");
                    self.ended = true;
                    self.capsules.clear();
                }
            }

            if self.ended {
                // Payloads that arrived before the end are still delivered.
                return self.queue.payloads.try_recv().ok();
            }

            tokio::select! {
                biased;
                Some(payload) = self.queue.payloads.recv() => return Some(payload),
                more = self.recv.next(READ) => match more {
                    Ok(Some(bytes)) => self.on_stream_read(&bytes),
                    Ok(None) => self.ended = true,
                    Err(error) => {
                        tracing::trace!(%error, "UDP flow was reset");
                        self.ended = true;
                    }
                },
                _ = poll_fn(|cx| self.guard.state().poll_reset(Side::Reader, cx)) => self.ended = true,
            }
        }
    }
}
