//! A listening UDP socket. It sorts datagrams by client and begins a flow for each new client.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tombolo_clusterset::model::places::Target;

use super::Serve;
use crate::flow::Client;
use crate::flow::datagrams::{Address, Datagrams, receive};
use crate::upstream::Upstream;

/// Datagrams of one client that wait for their flow to be connected: what a resolver or a game sends in a
/// round trip.
const QUEUE: usize = 64;

/// Flows of one socket. The limits of the process hold as well.
const FLOWS_PER_SOCKET: usize = 16_384;

/// Receives datagrams while `accepting`. After that it serves the flows that run, and returns when the last
/// one has ended.
pub(super) async fn serve(
    upstream: Arc<Upstream>,
    serve: Serve,
    socket: Arc<UdpSocket>,
    port: u16,
    target: impl Fn() -> Target,
    mut accepting: watch::Receiver<bool>,
) {
    let mut flows = Flows {
        upstream: Arc::clone(&upstream),
        serve,
        socket: Arc::clone(&socket),
        port,
        queues: HashMap::new(),
        tasks: JoinSet::new(),
    };

    loop {
        // The channel closes when the listeners are dropped.
        let accepts = *accepting.borrow_and_update() && accepting.has_changed().is_ok();
        if !accepts && flows.tasks.is_empty() {
            return;
        }

        tokio::select! {
            Ok(()) = accepting.changed() => {}
            () = upstream.process.shutdown.deadline_passed() => return,
            Some(ended) = flows.tasks.join_next() => flows.ended(ended),
            received = receive(&socket) => match received {
                Ok((payload, client, local)) => {
                    flows.pass_on(Address { client, local }, payload, accepts.then_some(&target));
                }
                // The error belongs to an earlier reply whose client had closed its port.
                Err(error) => tracing::debug!(%error, "UDP listener"),
            },
        }
    }
}

/// The flows of one socket.
struct Flows {
    upstream: Arc<Upstream>,
    serve: Serve,
    socket: Arc<UdpSocket>,
    /// The port of the socket.
    port: u16,
    queues: HashMap<Address, mpsc::Sender<Bytes>>,
    tasks: JoinSet<Address>,
}

impl Flows {
    /// Gives a datagram to its client's flow. Without a flow, one begins if there is a `target`.
    fn pass_on(&mut self, address: Address, payload: Bytes, target: Option<impl Fn() -> Target>) {
        let payload = match self
            .queues
            .get(&address)
            .map(|queue| queue.try_send(payload.clone()))
        {
            Some(Ok(())) => return,
            Some(Err(mpsc::error::TrySendError::Full(_))) => {
                return self.upstream.telemetry.metrics.datagram_dropped();
            }
            // The flow has just ended, so the next one begins.
            Some(Err(mpsc::error::TrySendError::Closed(payload))) => payload,
            None => payload,
        };

        let Some(target) = target.filter(|_| self.queues.len() < FLOWS_PER_SOCKET) else {
            return self.upstream.telemetry.metrics.datagram_dropped();
        };
        let (sender, queue) = mpsc::channel(QUEUE);
        // A new queue has room.
        drop(sender.try_send(payload));
        self.queues.insert(address, sender);

        // A socket of both families reports IPv4 addresses as mapped ones.
        let client = SocketAddr::new(address.client.ip().to_canonical(), address.client.port());
        let datagrams = Datagrams::Listener {
            queue,
            socket: Arc::clone(&self.socket),
            address,
        };
        let flow = (self.serve)(Client::Datagrams(datagrams), client, self.port, target());
        self.tasks.spawn(async move {
            flow.await;
            address
        });
    }

    fn ended(&mut self, ended: Result<Address, tokio::task::JoinError>) {
        match ended {
            // The same client may have begun a new flow.
            Ok(client) => {
                if self.queues.get(&client).is_some_and(mpsc::Sender::is_closed) {
                    self.queues.remove(&client);
                }
            }
            Err(error) => {
                tracing::error!(%error, "a UDP flow died; this is a bug, please report it with the log")
            }
        }
    }
}
