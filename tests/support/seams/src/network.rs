//! The host's network with simulated errors, for tests.

use std::fmt::{self, Debug, Formatter};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::net::UdpSocket;
use tombolo_daemon::seam::net::{DialOptions, HostNetwork, Listener, Network, Stream};
use tombolo_daemon::uds::{Socket, UdsError};

type Override<T> = Box<dyn Fn(SocketAddr) -> Option<BoxFuture<'static, io::Result<T>>> + Send + Sync>;

/// The host's network, with other results for some dials or listeners. A function that returns None leaves the address
/// to the host.
#[derive(Default)]
pub struct FaultyNetwork {
    dial: Option<Override<Stream>>,
    listen: Option<Override<Listener>>,
    lag: Option<Duration>,
}

impl FaultyNetwork {
    /// Uses the result of `dial` if there is one.
    pub fn dialling(
        dial: impl Fn(SocketAddr) -> Option<BoxFuture<'static, io::Result<Stream>>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            dial: Some(Box::new(dial)),
            ..Self::default()
        }
    }

    /// The caller gets each new connection `lag` after the kernel has opened it, like a process that waits for a processor.
    #[must_use]
    pub fn lagging(lag: Duration) -> Self {
        Self {
            lag: Some(lag),
            ..Self::default()
        }
    }

    /// Uses the result of `listen` if there is one.
    pub fn listening(
        listen: impl Fn(SocketAddr) -> Option<BoxFuture<'static, io::Result<Listener>>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            listen: Some(Box::new(listen)),
            ..Self::default()
        }
    }
}

impl Debug for FaultyNetwork {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultyNetwork").finish_non_exhaustive()
    }
}

impl Network for FaultyNetwork {
    fn dial(&self, peer: SocketAddr) -> BoxFuture<'static, io::Result<Stream>> {
        self.dial_with(peer, DialOptions::default())
    }

    fn dial_with(&self, peer: SocketAddr, options: DialOptions) -> BoxFuture<'static, io::Result<Stream>> {
        let result = self.dial.as_ref().and_then(|dial| dial(peer));
        let dialling = result.unwrap_or_else(|| HostNetwork.dial_with(peer, options));
        let Some(lag) = self.lag else {
            return dialling;
        };

        Box::pin(async move {
            let stream = dialling.await?;
            tokio::time::sleep(lag).await;
            Ok(stream)
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        let result = self.listen.as_ref().and_then(|listen| listen(address));
        result.unwrap_or_else(|| HostNetwork.listen(address))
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
