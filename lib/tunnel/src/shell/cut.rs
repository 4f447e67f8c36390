//! Cuts links for drills: packets are dropped silently, and nothing closes.
//!
//! [`CutSocket`] drops the QUIC packets of cut peers, and [`CutStream`] stalls their TCP connections. Both
//! ask one [`CutSet`], and continue when the cut ends.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use parking_lot::RwLock;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tombolo_clusterset::ClusterId;

use super::paced::PacedStream;

/// The cut clusters, and the cluster of each peer address.
#[derive(Debug, Default)]
pub(crate) struct CutSet {
    /// Whether anything is cut. Without a cut, packets only check this flag.
    active: AtomicBool,
    state: RwLock<State>,
}

#[derive(Debug, Default)]
struct State {
    everything: bool,
    clusters: BTreeSet<ClusterId>,
    /// Cluster of each peer address, with the number of its tunnels and dials.
    addresses: BTreeMap<SocketAddr, (ClusterId, usize)>,
    /// Wakers of the stalled streams.
    wakers: Vec<Waker>,
}

impl CutSet {
    /// Cuts these clusters and restores all others.
    pub(crate) fn set(&self, clusters: BTreeSet<ClusterId>, everything: bool) {
        let mut state = self.state.write();
        self.active
            .store(everything || !clusters.is_empty(), Ordering::Release);
        state.everything = everything;
        state.clusters = clusters;

        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Registers `address` as belonging to `cluster` until the result is dropped.
    pub(crate) fn name(self: &Arc<Self>, address: SocketAddr, cluster: &ClusterId) -> NamedAddress {
        let address = canonical(address);
        self.state.write().add(address, cluster);
        NamedAddress {
            set: Arc::clone(self),
            address,
            cluster: cluster.clone(),
        }
    }

    fn cuts_address(&self, address: SocketAddr) -> bool {
        if !self.active.load(Ordering::Acquire) {
            return false;
        }

        let state = self.state.read();
        let cluster = state
            .addresses
            .get(&canonical(address))
            .map(|(cluster, _)| cluster);
        state.cuts(cluster)
    }

    /// Whether a stream of `cluster` must stall. If so, `cx` is woken at the next change.
    fn stalls(&self, cluster: Option<&ClusterId>, cx: &Context<'_>) -> bool {
        if !self.active.load(Ordering::Acquire) {
            return false;
        }

        let mut state = self.state.write();
        let stalls = state.cuts(cluster);
        if stalls && !state.wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
            state.wakers.push(cx.waker().clone());
        }

        stalls
    }
}

impl State {
    fn add(&mut self, address: SocketAddr, cluster: &ClusterId) {
        self.addresses
            .entry(address)
            .or_insert_with(|| (cluster.clone(), 0))
            .1 += 1;
    }

    fn remove(&mut self, address: SocketAddr) {
        if let Some((_, uses)) = self.addresses.get_mut(&address) {
            *uses -= 1;
            if *uses == 0 {
                self.addresses.remove(&address);
            }
        }
    }

    fn cuts(&self, cluster: Option<&ClusterId>) -> bool {
        self.everything || cluster.is_some_and(|cluster| self.clusters.contains(cluster))
    }
}

/// Registration of a peer address.
pub(crate) struct NamedAddress {
    set: Arc<CutSet>,
    address: SocketAddr,
    cluster: ClusterId,
}

impl NamedAddress {
    /// Updates the address, because a QUIC peer may change it.
    pub(crate) fn update(&mut self, address: SocketAddr) {
        let address = canonical(address);
        if address != self.address {
            let mut state = self.set.state.write();
            state.remove(self.address);
            state.add(address, &self.cluster);
            self.address = address;
        }
    }
}

impl Drop for NamedAddress {
    fn drop(&mut self) {
        self.set.state.write().remove(self.address);
    }
}

impl fmt::Debug for NamedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NamedAddress({})", self.address)
    }
}

/// Converts an IPv4-mapped IPv6 address, as dual-stack sockets return it, to IPv4.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// A UDP socket that drops the packets of cut peers.
#[derive(Debug)]
pub(crate) struct CutSocket {
    pub(crate) inner: Arc<dyn AsyncUdpSocket>,
    pub(crate) cut: Arc<CutSet>,
}

impl AsyncUdpSocket for CutSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.inner).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.cut.cuts_address(transmit.destination) {
            return Ok(());
        }
        self.inner.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = self.inner.poll_recv(cx, buffers, meta);
        if let Poll::Ready(Ok(count)) = received {
            for meta in meta
                .iter_mut()
                .take(count)
                .filter(|meta| self.cut.cuts_address(meta.addr))
            {
                meta.len = 0;
            }
        }

        received
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}

/// A TCP connection that stalls while its peer is cut. The peer's cluster may be set after the handshake.
#[derive(Debug)]
pub(crate) struct CutStream {
    inner: PacedStream,
    cut: Arc<CutSet>,
    cluster: Arc<OnceLock<ClusterId>>,
    reads: Arc<AtomicU64>,
}

impl CutStream {
    pub(crate) fn new(inner: PacedStream, cut: Arc<CutSet>, cluster: Arc<OnceLock<ClusterId>>) -> Self {
        Self {
            inner,
            cut,
            cluster,
            reads: Arc::default(),
        }
    }

    /// Counts the reads that have brought something. TLS ends the connection if that was not authentic.
    pub(crate) fn reads(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.reads)
    }

    pub(crate) fn get_ref(&self) -> &PacedStream {
        &self.inner
    }

    fn stalls(&self, cx: &Context<'_>) -> bool {
        self.cut.stalls(self.cluster.get(), cx)
    }
}

impl AsyncRead for CutStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.stalls(cx) {
            return Poll::Pending;
        }

        let polled = Pin::new(&mut self.inner).poll_read(cx, buffer);
        if polled.is_ready() {
            self.reads.fetch_add(1, Ordering::Relaxed);
        }
        polled
    }
}

impl AsyncWrite for CutStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.stalls(cx) {
            Poll::Pending
        } else {
            Pin::new(&mut self.inner).poll_write(cx, bytes)
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.stalls(cx) {
            Poll::Pending
        } else {
            Pin::new(&mut self.inner).poll_write_vectored(cx, bytes)
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.stalls(cx) {
            Poll::Pending
        } else {
            Pin::new(&mut self.inner).poll_flush(cx)
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.stalls(cx) {
            Poll::Pending
        } else {
            Pin::new(&mut self.inner).poll_shutdown(cx)
        }
    }
}
