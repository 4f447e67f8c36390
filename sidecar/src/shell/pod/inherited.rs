//! The host's network, with listeners that the node agent has bound. They outlive this process, so no connection is refused.

use std::future::ready;
use std::io;
use std::net::{self, IpAddr, SocketAddr};
use std::path::PathBuf;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::net::{TcpListener, UdpSocket};
use tombolo_daemon::seam::net::{HostNetwork, Listener, Network, Stream};
use tombolo_daemon::uds::{Socket, UdsError};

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
            Some(at) => Box::pin(ready(
                TcpListener::from_std(unused.swap_remove(at)).map(Listener::Tcp),
            )),
            None => HostNetwork.listen(address),
        }
    }

    fn dial(&self, peer: SocketAddr) -> BoxFuture<'static, io::Result<Stream>> {
        HostNetwork.dial(peer)
    }

    fn dial_with_mss(&self, peer: SocketAddr, mss: u16) -> BoxFuture<'static, io::Result<Stream>> {
        HostNetwork.dial_with_mss(peer, mss)
    }

    fn dial_marked(
        &self,
        source: IpAddr,
        peer: SocketAddr,
        priority: u8,
    ) -> BoxFuture<'static, io::Result<Stream>> {
        HostNetwork.dial_marked(source, peer, priority)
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
