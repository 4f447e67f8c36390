//! The host's network, with listeners that the node agent has bound. They outlive this process, so no connection is refused.
//!
//! The pod loses its network when its applications have ended, with all bytes that wait in this process. So the sockets hold few.

use std::future::ready;
use std::io;
use std::net::{self, IpAddr, SocketAddr};
use std::path::PathBuf;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::net::{TcpListener, UdpSocket};
use tombolo_clusterset::mesh::OUTBOUND_PORT;
use tombolo_daemon::seam::net::{DialOptions, HostNetwork, Listener, Network, Stream};
use tombolo_daemon::uds::{Socket, UdsError};

/// Size of the receive buffer for a connection with an application. The node agent limits the send buffers.
const RECEIVE_BUFFER: usize = 128 << 10;

#[derive(Debug)]
pub(super) struct InheritedListeners(Mutex<Vec<net::TcpListener>>);

impl InheritedListeners {
    pub(super) fn new(listeners: Vec<net::TcpListener>) -> Self {
        Self(Mutex::new(listeners))
    }
}

impl Network for InheritedListeners {
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        let mut unused = self.0.lock();
        let has_port = |listener: &net::TcpListener| {
            listener
                .local_addr()
                .is_ok_and(|own| own.port() == address.port())
        };

        match unused.iter().position(has_port) {
            Some(at) => Box::pin(ready(adopt(unused.swap_remove(at)))),
            None => HostNetwork.listen(address),
        }
    }

    fn dial(&self, peer: SocketAddr) -> BoxFuture<'static, io::Result<Stream>> {
        HostNetwork.dial(peer)
    }

    fn dial_with(&self, peer: SocketAddr, options: DialOptions) -> BoxFuture<'static, io::Result<Stream>> {
        HostNetwork.dial_with(peer, options)
    }

    fn dial_marked(
        &self,
        source: IpAddr,
        peer: SocketAddr,
        priority: u8,
    ) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(async move {
            let stream = HostNetwork.dial_marked(source, peer, priority).await?;
            if let Stream::Tcp(tcp) = &stream {
                SockRef::from(tcp).set_recv_buffer_size(RECEIVE_BUFFER)?;
            }
            Ok(stream)
        })
    }

    fn dial_local(&self, path: PathBuf) -> BoxFuture<'static, io::Result<Stream>> {
        HostNetwork.dial_local(path)
    }

    fn listen_local(&self, path: PathBuf) -> BoxFuture<'static, Result<Socket, UdsError>> {
        HostNetwork.listen_local(path)
    }

    fn udp(&self, address: SocketAddr) -> io::Result<UdpSocket> {
        HostNetwork.udp(address)
    }
}

/// Accepted connections inherit the size of the buffer.
fn adopt(listener: net::TcpListener) -> io::Result<Listener> {
    if listener.local_addr()?.port() == OUTBOUND_PORT {
        SockRef::from(&listener).set_recv_buffer_size(RECEIVE_BUFFER)?;
    }
    TcpListener::from_std(listener).map(Listener::Tcp)
}
