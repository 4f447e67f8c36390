//! The network in front of a gateway. In a gap, it drops datagrams. It keeps the bytes of TCP, as their sender would.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;

const PACKET_MAX: usize = 64 * 1024;

/// What a link loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loses {
    Nothing,
    Requests,
    Answers,
    Everything,
}

#[derive(Debug)]
pub(super) struct Link(watch::Sender<Loses>);

/// One direction of a link.
#[derive(Clone)]
struct Direction {
    state: watch::Receiver<Loses>,
    lost_in: Loses,
}

#[derive(Clone)]
struct Way {
    gateway: SocketAddr,
    there: Direction,
    back: Direction,
}

impl Link {
    /// Passes UDP and TCP from `address` to `gateway`, as long as the runtime runs.
    pub(super) async fn start(address: SocketAddr, gateway: SocketAddr) -> io::Result<Self> {
        let link = Self(watch::Sender::new(Loses::Nothing));
        let direction = |lost_in| Direction {
            state: link.0.subscribe(),
            lost_in,
        };
        let way = Way {
            gateway,
            there: direction(Loses::Requests),
            back: direction(Loses::Answers),
        };

        tokio::spawn(way.clone().pass_datagrams(UdpSocket::bind(address).await?));
        tokio::spawn(way.pass_connections(TcpListener::bind(address).await?));
        Ok(link)
    }

    pub(super) fn set(&self, loses: Loses) {
        self.0.send_replace(loses);
    }
}

impl Direction {
    fn works(&self) -> bool {
        ![self.lost_in, Loses::Everything].contains(&self.state.borrow())
    }

    async fn copy(mut self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        let mut bytes = vec![0; PACKET_MAX];

        loop {
            let read = from.read(&mut bytes).await;
            while !self.works() {
                self.state.changed().await.map_err(io::Error::other)?;
            }
            match read? {
                0 => return to.shutdown().await,
                length => to.write_all(&bytes[..length]).await?,
            }
        }
    }
}

impl Way {
    async fn pass_connections(self, listener: TcpListener) -> io::Result<()> {
        loop {
            let (client, _) = listener.accept().await?;
            tokio::spawn(self.clone().pass_connection(client));
        }
    }

    async fn pass_connection(self, mut client: TcpStream) -> io::Result<()> {
        let mut server = TcpStream::connect(self.gateway).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;

        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        tokio::try_join!(
            self.there.copy(from_client, to_server),
            self.back.copy(from_server, to_client)
        )?;
        Ok(())
    }

    async fn pass_datagrams(self, front: UdpSocket) -> io::Result<()> {
        let front = Arc::new(front);
        let mut sockets = HashMap::new();
        let mut packet = vec![0; PACKET_MAX];

        loop {
            let (length, client) = front.recv_from(&mut packet).await?;
            let socket = match sockets.entry(client) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    let socket = Arc::new(UdpSocket::bind((front.local_addr()?.ip(), 0)).await?);
                    tokio::spawn(
                        self.clone()
                            .pass_answers(Arc::clone(&socket), Arc::clone(&front), client),
                    );
                    new.insert(socket)
                }
            };

            if self.there.works() {
                socket.send_to(&packet[..length], self.gateway).await?;
            }
        }
    }

    async fn pass_answers(
        self,
        socket: Arc<UdpSocket>,
        front: Arc<UdpSocket>,
        client: SocketAddr,
    ) -> io::Result<()> {
        let mut packet = vec![0; PACKET_MAX];

        loop {
            let length = socket.recv(&mut packet).await?;
            if self.back.works() {
                front.send_to(&packet[..length], client).await?;
            }
        }
    }
}
