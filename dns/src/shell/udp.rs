//! The UDP server: one thread per core, each with its own socket, and many datagrams per system call.
//!
//! Queries are answered on threads and not in tasks: an answer takes about a microsecond, less than scheduling a task.
//! `SO_REUSEPORT` spreads the clients over the sockets.

#[cfg(target_os = "linux")]
mod batches;

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use arc_swap::ArcSwap;
use rand::rngs::StdRng;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use tokio::sync::mpsc;
use tombolo_daemon::pktinfo;
use tombolo_daemon::seam::clock::Clock;

use super::drills::Silence;
use super::forward::{Forwarder, IN_FLIGHT_MAX, servfail};
use super::metrics::Metrics;
use crate::answer::Rcode;
use crate::edns::Transport;
use crate::limit::{Allowance, Limiter, cost};
use crate::respond::{Reply, Responder, answer_without_records, client_limit};
use crate::zone::Zone;

/// How long a thread waits for queries before it checks `stop`.
const STOP_CHECK: Duration = Duration::from_millis(100);

/// Size of the kernel's send and receive buffer of each socket: enough for a burst of some thousand queries.
const SOCKET_BUFFER: usize = 1024 * 1024;

/// Binds `threads` sockets to `address`. Before that, it binds one without `SO_REUSEPORT`, which fails if another server uses the
/// address. A socket on `[::]` also receives IPv4, and each answer is sent from the address that received the query.
///
/// On desktops, a server for multicast DNS such as Avahi has port 5353 of all addresses, and allows others to share it (RFC 6762
/// §15.1). A loopback address does that. It asks only after a conflict, because any user can then take its queries.
pub(crate) fn bind(address: SocketAddr, threads: usize) -> io::Result<Vec<UdpSocket>> {
    match bind_sockets(address, threads, false) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && address.ip().is_loopback() => {
            bind_sockets(address, threads, true)
        }
        bound => bound,
    }
}

fn bind_sockets(address: SocketAddr, threads: usize, reuses_address: bool) -> io::Result<Vec<UdpSocket>> {
    let open = |shared: bool| -> io::Result<UdpSocket> {
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
        socket.set_reuse_address(reuses_address)?;
        socket.set_reuse_port(shared)?;
        socket.set_recv_buffer_size(SOCKET_BUFFER)?;
        socket.set_send_buffer_size(SOCKET_BUFFER)?;
        socket.set_read_timeout(Some(STOP_CHECK))?;
        if address.is_ipv6() && address.ip().is_unspecified() {
            socket.set_only_v6(false)?;
        }
        pktinfo::ask(&socket, address)?;
        socket.bind(&SockAddr::from(address))?;
        Ok(socket.into())
    };
    drop(open(false)?);
    (0..threads).map(|_| open(true)).collect()
}

/// A query to be forwarded to an upstream.
#[derive(Debug)]
pub(crate) struct ForwardJob {
    query: Vec<u8>,
    client: SocketAddr,
    /// The local address that received the query, if the socket has several.
    local_address: Option<IpAddr>,
}

/// Forwards queries from the UDP threads to upstreams, and sends the answers through `socket`. Ends when all threads have ended.
pub(crate) async fn forward(
    mut jobs: mpsc::Receiver<ForwardJob>,
    forwarder: Arc<Forwarder>,
    socket: UdpSocket,
) {
    let socket = Arc::new(socket);
    let mut running = tokio::task::JoinSet::new();
    while let Some(job) = jobs.recv().await {
        while let Some(ended) = running.try_join_next() {
            report(ended);
        }
        // The forwarder has its own limit and answers SERVFAIL above it. This limit bounds the tasks that it has not started yet.
        if running.len() >= 2 * IN_FLIGHT_MAX
            && let Some(ended) = running.join_next().await
        {
            report(ended);
        }
        let forwarder = forwarder.clone();
        let socket = socket.clone();
        running.spawn(async move {
            let mut answer = forwarder.answer(&job.query, Transport::Udp).await;
            if answer.len() > client_limit(&job.query, Transport::Udp) {
                answer_without_records(&job.query, Rcode::NoError, true, true, &mut answer);
            }
            // The socket is in blocking mode because a thread uses it, too. Sending does not block this task: UDP datagrams are
            // dropped when the buffer is full.
            if let Err(error) = pktinfo::send(&*socket, &answer, job.client, job.local_address) {
                tracing::debug!(%error, client = %job.client, "cannot send a forwarded answer");
            }
        });
    }
    while let Some(ended) = running.join_next().await {
        report(ended);
    }
}

fn report(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "the task that forwards a query panicked; this is a bug, please report it with the log");
    }
}

/// Maximum number of queries that wait between the UDP threads and [`forward`].
pub(crate) const JOBS_MAX: usize = IN_FLIGHT_MAX;

/// The state of one UDP thread.
pub(crate) struct Worker {
    pub(crate) socket: UdpSocket,
    pub(crate) zone: Arc<ArcSwap<Zone>>,
    pub(crate) silence: Silence,
    pub(crate) stop: Arc<AtomicBool>,
    pub(crate) responder: Responder<StdRng>,
    pub(crate) limiter: Limiter,
    pub(crate) jobs: Option<mpsc::Sender<ForwardJob>>,
    pub(crate) metrics: Metrics,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Worker {
    /// Only Linux has the system calls for batches.
    #[cfg(not(target_os = "linux"))]
    pub(crate) fn run(self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Writes the answer to `query` into `answer`. Returns true if it must be sent now.
    fn answer(
        &mut self,
        zone: &Zone,
        query: Query<'_>,
        now: std::time::Instant,
        answer: &mut Vec<u8>,
    ) -> bool {
        let Query {
            octets: query,
            client,
            local_address,
        } = query;
        let reply = self.responder.respond(zone, query, answer);
        if reply == Reply::Silent || self.silence.suppresses(reply) {
            return false;
        }
        // The size of an upstream's answer is not known yet, so the maximum for this client counts.
        let expected = match reply {
            Reply::Forward(_) => client_limit(query, Transport::Udp),
            Reply::Done(_) | Reply::Silent => answer.len(),
        };
        match self
            .limiter
            .allow(client.ip().to_canonical(), cost(query.len(), expected), now)
        {
            Allowance::Answer => {}
            Allowance::Slip => {
                self.metrics.slipped.inc();
                return answer_without_records(query, Rcode::NoError, true, self.responder.recursion, answer);
            }
            Allowance::Drop => {
                self.metrics.dropped.inc();
                return false;
            }
        }
        match reply {
            Reply::Silent => false,
            Reply::Done(summary) => {
                self.metrics.count_answer(Transport::Udp, summary);
                true
            }
            Reply::Forward(_) => {
                let job = ForwardJob {
                    query: query.to_vec(),
                    client,
                    local_address,
                };
                let is_queued = self.jobs.as_ref().is_some_and(|jobs| jobs.try_send(job).is_ok());
                if !is_queued {
                    self.metrics
                        .count_forward(super::metrics::ForwardOutcome::Overloaded);
                    *answer = servfail(query);
                }
                !is_queued && !answer.is_empty()
            }
        }
    }
}

/// A received query.
#[derive(Clone, Copy)]
struct Query<'a> {
    octets: &'a [u8],
    client: SocketAddr,
    /// The local address that received the query, if the socket has several.
    local_address: Option<IpAddr>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_address_shares_its_port_only_with_a_server_that_allows_it() {
        for allows_sharing in [true, false] {
            let of_all_addresses = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
            of_all_addresses
                .bind(&SocketAddr::from(([0; 4], 0)).into())
                .unwrap();
            of_all_addresses.set_reuse_address(allows_sharing).unwrap();
            let port = of_all_addresses.local_addr().unwrap().as_socket().unwrap().port();

            let bound = bind(SocketAddr::from(([127, 0, 0, 1], port)), 2);

            assert_eq!(bound.is_ok(), allows_sharing, "{bound:?}");
        }
    }
}
