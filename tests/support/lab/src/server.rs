//! The scripted server: all pods of one service in one cluster.

pub(crate) mod http;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tombolo_goodput::pods::Pods;
pub use tombolo_goodput::pods::{Behaviour, Queue, Share};
use tombolo_goodput::scenario::Scenario;

use crate::clusterset::{Protocol, Service};
use crate::exchange;
use crate::wide_area::Node;

/// The queue of new connections has room for a burst.
const BACKLOG: u32 = 4096;

/// The largest datagram that is answered, in bytes.
const DATAGRAM_MAX: usize = 2_048;

/// It listens until it is stopped or dropped.
#[derive(Debug)]
pub struct Server {
    state: Arc<State>,
    listeners: Mutex<JoinSet<()>>,
}

/// An HTTP request that has reached a server, whether or not it was answered.
#[derive(Debug, Clone, Copy)]
pub struct Visit {
    /// The [`crate::client::Call::id`].
    pub call: u64,
    pub at: Instant,
    /// The other end of its connection.
    pub peer: SocketAddr,
}

#[derive(Debug)]
struct State {
    node: Node,
    began: Instant,
    pods: Mutex<Pods>,
    /// Decides which calls a random share hits.
    luck: Mutex<StdRng>,
    visits: Mutex<Vec<Visit>>,
}

impl Server {
    /// Changes how further HTTP requests are answered.
    pub fn behave(&self, behaviour: Behaviour) {
        self.state.pods.lock().behaviour = behaviour;
    }

    /// Behaves as `cluster` does in `scenario`, whose time begins now. Returns after the last change.
    pub async fn follow(&self, scenario: &Scenario, cluster: usize) {
        let start = Instant::now();

        for time in scenario.changes() {
            sleep_until(start + Duration::from_secs_f64(time)).await;
            let mut behaviour = scenario.behaviour(cluster, time);
            behaviour.paused_until += (start - self.state.began).as_secs_f64();
            self.behave(behaviour);
        }
    }

    /// The HTTP requests until now.
    pub fn visits(&self) -> Vec<Visit> {
        self.state.visits.lock().clone()
    }

    /// Closes all listeners and connections. The endpoints stay ready.
    pub fn stop(&self) {
        self.listeners.lock().abort_all();
    }

    /// Listens on all ports of all pods, in the network of the calling thread.
    pub(crate) async fn start(node: Node, service: Service) -> Result<Self> {
        let server = Self::new(node);

        for (pod, &ip) in service.pods.iter().enumerate() {
            for port in &service.ports {
                let address = SocketAddr::from((ip, port.number));
                let listening = server.listen(address, port.protocol, pod).await;
                listening.with_context(|| format!("{} cannot listen on {address}", node.name))?;
            }
        }
        Ok(server)
    }

    pub(crate) fn new(node: Node) -> Self {
        let state = State {
            node,
            began: Instant::now(),
            pods: Mutex::default(),
            luck: Mutex::new(StdRng::seed_from_u64(node.number.into())),
            visits: Mutex::default(),
        };

        Self {
            state: Arc::new(state),
            listeners: Mutex::default(),
        }
    }

    /// Returns the bound address.
    pub(crate) async fn listen(
        &self,
        address: SocketAddr,
        protocol: Protocol,
        pod: usize,
    ) -> io::Result<SocketAddr> {
        if protocol == Protocol::Udp {
            let socket = UdpSocket::bind(address).await?;
            let bound = socket.local_addr();
            self.spawn(echo_datagrams(socket));
            return bound;
        }

        let socket = TcpSocket::new_v4()?;
        socket.bind(address)?;
        let bound = socket.local_addr();
        self.spawn(accept(
            socket.listen(BACKLOG)?,
            protocol,
            pod,
            Arc::clone(&self.state),
        ));
        bound
    }

    /// A listener that fails would look like a fault of the product, so it ends the test.
    fn spawn(&self, listener: impl Future<Output = io::Result<()>> + Send + 'static) {
        self.listeners.lock().spawn(async {
            if let Err(error) = listener.await {
                eprintln!("a server of the lab has failed: {error}");
                std::process::exit(1);
            }
        });
    }
}

async fn accept(listener: TcpListener, protocol: Protocol, pod: usize, state: Arc<State>) -> io::Result<()> {
    let mut connections = JoinSet::new();

    loop {
        let (stream, _) = listener.accept().await?;
        connections.spawn(serve(stream, protocol, pod, Arc::clone(&state)));

        // A failure closes its connection, which the client records.
        while connections.try_join_next().is_some() {}
    }
}

async fn serve(stream: TcpStream, protocol: Protocol, pod: usize, state: Arc<State>) -> io::Result<()> {
    stream.set_nodelay(true)?;

    match protocol {
        Protocol::Http => http::serve(stream, pod, state).await,
        Protocol::Bytes => exchange::answer(stream, state.node.number).await,
        Protocol::Lines | Protocol::Udp => echo_lines(stream, state.node).await,
    }
}

async fn echo_lines(mut stream: TcpStream, node: Node) -> io::Result<()> {
    let (mut input, mut output) = stream.split();

    output.write_all(format!("{}\n", node.number).as_bytes()).await?;
    tokio::io::copy(&mut input, &mut output).await?;
    output.shutdown().await
}

async fn echo_datagrams(socket: UdpSocket) -> io::Result<()> {
    let mut datagram = [0; DATAGRAM_MAX];

    loop {
        let (length, client) = socket.recv_from(&mut datagram).await?;
        socket.send_to(&datagram[..length], client).await?;
    }
}
