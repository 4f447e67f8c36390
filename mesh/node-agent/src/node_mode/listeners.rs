//! The three listeners in a pod, and their way to a proxy and to the next agent.
//!
//! The agent that has them offers them at a Unix socket. Its successor connects and gets them. It sends one byte when its own
//! proxy accepts, and the old proxy then retires. So one of them accepts at all times.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tombolo_clusterset::mesh::{INBOUND_PORT, OUTBOUND_PORT, SIDECAR_ADMIN_PORT};
use tombolo_daemon::seam::net::{ACCEPT_PAUSE, HostNetwork, Listener, Network};

use crate::namespace::within;

const PORTS: [u16; 3] = [OUTBOUND_PORT, INBOUND_PORT, SIDECAR_ADMIN_PORT];

/// The other process sends the listeners at once, but the node may be busy.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Resolves when the proxy of a successor accepts.
pub(super) type Offer = AbortOnDropHandle<()>;

#[derive(Debug)]
pub(super) struct Listeners {
    sockets: Arc<[OwnedFd]>,
    /// The agent whose proxy still accepts.
    predecessor: Option<UnixStream>,
}

impl Listeners {
    /// Takes those that are offered at `path`, or binds new ones.
    pub(super) async fn obtain(path: &Path, namespace: &File, ips: &[IpAddr]) -> io::Result<Self> {
        let predecessor = match UnixStream::connect(path).await {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => None,
            connected => Some(connected?),
        };

        let sockets = match &predecessor {
            Some(predecessor) => receive(predecessor).await?,
            None => bind(namespace, ips).await?,
        };
        Ok(Self {
            sockets: sockets.into(),
            predecessor,
        })
    }

    pub(super) async fn send_to(&self, proxy: &UnixStream) -> io::Result<()> {
        send(&self.sockets, proxy).await
    }

    pub(super) async fn release_predecessor(&mut self) {
        if let Some(mut predecessor) = self.predecessor.take()
            && let Err(error) = predecessor.write_u8(0).await
        {
            tracing::debug!(%error, "the previous agent has ended, and its proxy with it");
        }
    }

    pub(super) fn offer(&self, path: &Path) -> io::Result<Offer> {
        if path.exists() {
            fs::remove_file(path)?;
        }
        let listener = UnixListener::bind(path)?;
        let sockets = Arc::clone(&self.sockets);

        Ok(AbortOnDropHandle::new(tokio::spawn(async move {
            while let Err(error) = hand_over(&sockets, &listener).await {
                tracing::warn!(%error, "the next agent has not taken over a proxy");
                sleep(ACCEPT_PAUSE).await;
            }
        })))
    }
}

async fn hand_over(sockets: &[OwnedFd], listener: &UnixListener) -> io::Result<()> {
    let (mut successor, _) = listener.accept().await?;
    send(sockets, &successor).await?;
    successor.read_u8().await.map(drop)
}

async fn bind(namespace: &File, ips: &[IpAddr]) -> io::Result<Vec<OwnedFd>> {
    let any: IpAddr = match ips.iter().any(IpAddr::is_ipv6) {
        true => Ipv6Addr::UNSPECIFIED.into(),
        false => Ipv4Addr::UNSPECIFIED.into(),
    };
    let runtime = Handle::current();
    let bind = move |port| match runtime.block_on(HostNetwork.listen(SocketAddr::new(any, port))) {
        Ok(Listener::Tcp(listener)) => listener.into_std().map(OwnedFd::from),
        Ok(Listener::Other(_)) => Err(ErrorKind::Unsupported.into()),
        Err(error) if error.kind() == ErrorKind::AddrInUse => Err(io::Error::other(format!(
            "a process in the pod uses port {port}, which the proxy needs"
        ))),
        Err(error) => Err(error),
    };

    within(namespace, move || PORTS.into_iter().map(bind).collect()).await?
}

async fn send(sockets: &[OwnedFd], to: &UnixStream) -> io::Result<()> {
    to.async_io(Interest::WRITABLE, || {
        let sockets: Vec<_> = sockets.iter().map(AsFd::as_fd).collect();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(PORTS.len()))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&sockets));

        sendmsg(to, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
        Ok(())
    })
    .await
}

pub(super) async fn receive(from: &UnixStream) -> io::Result<Vec<OwnedFd>> {
    let receiving = from.async_io(Interest::READABLE, || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(PORTS.len()))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        recvmsg(
            from,
            &mut [IoSliceMut::new(&mut [0])],
            &mut control,
            RecvFlags::CMSG_CLOEXEC,
        )?;

        match control.drain().next() {
            Some(RecvAncillaryMessage::ScmRights(sockets)) if sockets.len() == PORTS.len() => {
                Ok(sockets.collect())
            }
            _ => Err(io::Error::other("the node agent has not sent the listeners")),
        }
    });

    timeout(RECEIVE_TIMEOUT, receiving).await?
}
