//! Receives queries and sends answers, many in one system call.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering;

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg, sendmmsg};
use tombolo_daemon::pktinfo::{self, Source};

use super::{Query, Worker};
use crate::edns::PAYLOAD_MAX;
use crate::shell::metrics::Metrics;

/// Maximum number of datagrams per system call: enough to make the call cheap, and few enough that the first answer of a batch is
/// not delayed.
const BATCH: usize = 64;

/// Maximum size of a query. A question with any EDNS options is far smaller. Longer packets are truncated and then rejected as
/// malformed.
const QUERY_MAX: usize = 2_048;

impl Worker {
    /// Answers queries until `stop` is set.
    ///
    /// # Errors
    /// An error of the socket.
    pub(crate) fn run(mut self) -> io::Result<()> {
        let mut queries = vec![[0_u8; QUERY_MAX]; BATCH];
        let mut answers: Vec<Vec<u8>> = (0..BATCH)
            .map(|_| Vec::with_capacity(usize::from(PAYLOAD_MAX)))
            .collect();
        let mut clients: Vec<Option<SockaddrStorage>> = Vec::with_capacity(BATCH);
        let mut local_addresses: Vec<Option<IpAddr>> = Vec::with_capacity(BATCH);
        let mut received: Vec<(usize, Option<SockaddrStorage>, Option<IpAddr>)> = Vec::with_capacity(BATCH);
        let bound = self.socket.local_addr()?;
        let has_pktinfo = pktinfo::ask(&self.socket, bound)?;
        let control = || has_pktinfo.then(|| pktinfo::space(bound));
        let mut receive_headers = MultiHeaders::preallocate(BATCH, control());
        let mut send_headers = MultiHeaders::preallocate(BATCH, control());
        while !self.stop.load(Ordering::Relaxed) {
            received.clear();
            let mut slices: Vec<_> = queries.iter_mut().map(|query| [IoSliceMut::new(query)]).collect();
            let fd = self.socket.as_raw_fd();
            match recvmmsg(
                fd,
                &mut receive_headers,
                slices.iter_mut(),
                MsgFlags::MSG_WAITFORONE,
                None,
            ) {
                Ok(messages) => received.extend(messages.map(|message| {
                    let local_address = message.cmsgs().ok().and_then(pktinfo::found);
                    (message.bytes, message.address, local_address)
                })),
                // A timeout to check `stop`, a signal, or an ICMP error about an earlier answer.
                Err(Errno::EAGAIN | Errno::EINTR | Errno::ECONNREFUSED) => continue,
                Err(error) => return Err(error.into()),
            }
            let received_at = self.clock.now();
            let zone = self.zone.load();
            clients.clear();
            local_addresses.clear();
            for ((length, client, at), query) in received.iter().zip(&queries) {
                let Some((client, address)) =
                    client.and_then(|client| Some((client, pktinfo::socket_addr(&client)?)))
                else {
                    continue;
                };
                // Without the local address, the answer could be sent from a wrong one.
                if has_pktinfo && at.is_none() {
                    continue;
                }
                let query = Query {
                    octets: &query[..*length],
                    client: address,
                    local_address: *at,
                };
                let answer = &mut answers[clients.len()];
                if self.answer(&zone, query, received_at.into_std(), answer) {
                    clients.push(Some(client));
                    local_addresses.push(*at);
                }
            }
            drop(zone);
            let outgoing = Outgoing {
                answers: &answers,
                clients: &clients,
                local_addresses: &local_addresses,
            };
            send(fd, &mut send_headers, outgoing, &self.metrics);
            let latency = self.clock.now().saturating_duration_since(received_at);
            self.metrics.observe_latency(latency, clients.len());
        }
        Ok(())
    }
}

/// A batch of answers. The n-th answer goes to the n-th client, from the n-th local address.
#[derive(Clone, Copy)]
struct Outgoing<'a> {
    answers: &'a [Vec<u8>],
    clients: &'a [Option<SockaddrStorage>],
    local_addresses: &'a [Option<IpAddr>],
}

/// Sends the batch. If one answer cannot be sent, for example because there is no route to the client, the others still are.
fn send(fd: i32, headers: &mut MultiHeaders<SockaddrStorage>, outgoing: Outgoing<'_>, metrics: &Metrics) {
    let Outgoing {
        answers,
        clients,
        local_addresses,
    } = outgoing;
    let slices: Vec<_> = answers
        .iter()
        .take(clients.len())
        .map(|answer| [IoSlice::new(answer)])
        .collect();
    let mut sent = 0;
    while sent < clients.len() {
        // All answers of one system call have the same source address. Usually all clients used the same local address.
        let from = local_addresses[sent];
        let same_source = local_addresses[sent..]
            .iter()
            .take_while(|other| **other == from)
            .count();
        let source = from.map(Source::new);
        let control: Vec<_> = source.iter().map(Source::message).collect();
        let batch = sendmmsg(
            fd,
            headers,
            slices[sent..sent + same_source].iter(),
            &clients[sent..sent + same_source],
            control,
            MsgFlags::empty(),
        );
        match batch.map(Iterator::count) {
            Err(Errno::EINTR) => {}
            Ok(0) | Err(_) => {
                metrics.unsent.inc();
                sent += 1;
            }
            Ok(count) => sent += count,
        }
    }
}
