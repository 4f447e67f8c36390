//! Forwards queries for names outside the zone to upstreams.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};
use tombolo_daemon::seam::Seams;

use super::metrics::{ForwardOutcome, Metrics};
use crate::answer::Rcode;
use crate::edns::Transport;
use crate::fast::{HEADER_OCTETS, flag};
use crate::hop;
use crate::respond::{answer_without_records, question};

/// Maximum number of attempts that wait for upstreams at the same time. Each holds a socket. A usual limit is 1,024 open files per
/// process, and half of them are left to clients.
pub(crate) const IN_FLIGHT_MAX: usize = 512;

/// A query gets a second socket only while so many are free. New queries need the others.
const SPARE_MIN: usize = IN_FLIGHT_MAX / 4 * 3;

/// The next attempt begins after this time. Earlier ones keep listening.
const ATTEMPT_DELAY: Duration = Duration::from_millis(1_500);

/// The same after an attempt at an unresponsive upstream, if another one answers.
const UNRESPONSIVE_DELAY: Duration = Duration::from_millis(200);

/// Time limit for all attempts together: stub resolvers give up after 5 s.
const TOTAL_TIMEOUT: Duration = Duration::from_millis(4_500);

/// Minimum number of attempts. They go through the upstreams in turn.
const ATTEMPTS_MIN: usize = 3;

/// Size of the buffer for an upstream's UDP answer: the maximum size of a datagram.
const ANSWER_MAX: usize = 65_535;

/// Number of answers to other questions that are ignored before an attempt fails. Such answers mean that an attacker is guessing
/// ids.
const MISMATCHES_MAX: usize = 16;

/// Forwards queries to upstreams.
#[derive(Debug)]
pub(crate) struct Forwarder {
    upstreams: Vec<Arc<Upstream>>,
    seams: Seams,
    permits: Arc<Semaphore>,
    metrics: Metrics,
}

#[derive(Debug)]
struct Upstream {
    address: SocketAddr,
    health: Mutex<Health>,
}

#[derive(Debug, Default)]
struct Health {
    answered_at: Option<Instant>,
    /// The query that it has answered then.
    answered: Vec<u8>,
    /// It has left a query unanswered, and has answered no other one since. It is then asked last.
    is_unresponsive: bool,
    /// When a query may try it in its own place again. So one query at a time finds out whether it is back.
    probe_at: Option<Instant>,
}

/// One attempt of a query.
#[derive(Debug, Clone, Copy)]
struct Turn<'a> {
    upstream: &'a Arc<Upstream>,
    /// The attempt outlives its query, so that a late answer still shows that the upstream is back.
    is_probe: bool,
}

impl Upstream {
    async fn ask(&self, query: &[u8], transport: Transport, seams: &Seams) -> io::Result<Vec<u8>> {
        let answer = exchange(self.address, query, transport, seams).await?;

        *self.health.lock() = Health {
            answered_at: Some(seams.clock.now()),
            answered: query.to_vec(),
            ..Health::default()
        };
        Ok(answer)
    }

    /// Only the name may be dead. So an upstream that becomes unresponsive gets its last answered query again.
    fn record_failure(self: &Arc<Self>, asked_at: Instant, seams: &Seams) {
        let mut health = self.health.lock();
        if health.answered_at.is_some_and(|at| at >= asked_at) {
            return;
        }
        health.is_unresponsive = true;

        let query = std::mem::take(&mut health.answered);
        if !query.is_empty() {
            let upstream = Arc::clone(self);
            let seams = seams.clone();
            tokio::spawn(timeout(TOTAL_TIMEOUT, async move {
                upstream.ask(&query, Transport::Udp, &seams).await
            }));
        }
    }

    fn is_unresponsive(&self) -> bool {
        self.health.lock().is_unresponsive
    }

    fn claim_probe(&self, now: Instant) -> bool {
        let mut health = self.health.lock();
        let is_due = health.probe_at.is_none_or(|at| at <= now);
        if is_due {
            health.probe_at = Some(now + TOTAL_TIMEOUT);
        }
        is_due
    }
}

impl Forwarder {
    pub(crate) fn new(upstreams: Vec<SocketAddr>, seams: Seams, metrics: Metrics) -> Forwarder {
        let upstream = |address| {
            let health = Mutex::default();
            Arc::new(Upstream { address, health })
        };
        Forwarder {
            upstreams: upstreams.into_iter().map(upstream).collect(),
            seams,
            permits: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            metrics,
        }
    }

    /// Returns an upstream's answer to `query`, or SERVFAIL. `query` came over `transport`; it must be well formed and have one
    /// question.
    pub(crate) async fn answer(&self, query: &[u8], transport: Transport) -> Vec<u8> {
        let Ok(_permit) = self.permits.try_acquire() else {
            self.metrics.count_forward(ForwardOutcome::Overloaded);
            return servfail(query);
        };
        let mut refusal = None;
        let trying = self.try_all(query, transport, &mut refusal);
        let answer = timeout(TOTAL_TIMEOUT, trying).await.ok().flatten();
        match answer.or(refusal) {
            Some(answer) => {
                self.metrics.count_forward(ForwardOutcome::Answered);
                answer
            }
            None => {
                self.metrics.count_forward(ForwardOutcome::Failed);
                servfail(query)
            }
        }
    }

    /// Returns the first answer that is not a refusal. Stores the first refusal in `refusal`, to be used if no upstream answers.
    async fn try_all(
        &self,
        query: &[u8],
        transport: Transport,
        refusal: &mut Option<Vec<u8>>,
    ) -> Option<Vec<u8>> {
        let turns = self.turns();
        let mut attempts = FuturesUnordered::new();
        let mut permits = Vec::new();
        // The open attempts at responsive upstreams. Their answer is worth more than a refusal.
        let mut awaited = BTreeSet::new();

        for (tried, turn) in turns
            .iter()
            .cycle()
            .take(ATTEMPTS_MIN.max(turns.len()))
            .enumerate()
        {
            // Every upstream was asked, and at least one refused. It would refuse again.
            if tried >= turns.len() && refusal.is_some() {
                break;
            }
            // Without a permit for another socket, the earlier attempts end.
            if attempts.len() > permits.len() {
                match self.permits.try_acquire() {
                    Ok(permit) if self.permits.available_permits() >= SPARE_MIN => permits.push(permit),
                    Ok(_) | Err(_) => {
                        attempts.clear();
                        awaited.clear();
                    }
                }
            }
            awaited.extend((!turn.upstream.is_unresponsive()).then_some(tried));

            let began = self.seams.clock.now();
            let is_hurried = turn.is_probe || refusal.is_some() && turn.upstream.is_unresponsive();
            let next_at = began
                + if is_hurried {
                    UNRESPONSIVE_DELAY
                } else {
                    ATTEMPT_DELAY
                };
            attempts.push(
                self.attempt(*turn, query, transport)
                    .map(move |result| (tried, result)),
            );

            loop {
                let Ok(Some((number, result))) = timeout_at(next_at, attempts.next()).await else {
                    turn.upstream.record_failure(began, &self.seams);
                    break;
                };
                awaited.remove(&number);
                match result {
                    Some(answer) if !is_refusal(&answer) => return Some(answer),
                    Some(answer) => _ = refusal.get_or_insert(answer),
                    None => {}
                }
                if number == tried {
                    break;
                }
            }
        }

        while refusal.is_none() || !awaited.is_empty() {
            let (number, result) = attempts.next().await?;
            awaited.remove(&number);

            match result {
                Some(answer) if !is_refusal(&answer) => return Some(answer),
                Some(answer) => _ = refusal.get_or_insert(answer),
                None => {}
            }
        }
        None
    }

    /// The upstreams in their order, with the unresponsive ones at the end.
    fn turns(&self) -> Vec<Turn<'_>> {
        let now = self.seams.clock.now();
        let last_responsive = self
            .upstreams
            .iter()
            .rposition(|upstream| !upstream.is_unresponsive());
        let mut first = Vec::new();
        let mut last = Vec::new();

        for (at, upstream) in self.upstreams.iter().enumerate() {
            let is_passed_over = Some(at) < last_responsive && upstream.is_unresponsive();
            let is_probe = is_passed_over && upstream.claim_probe(now);
            let turns = if is_passed_over && !is_probe {
                &mut last
            } else {
                &mut first
            };
            turns.push(Turn { upstream, is_probe });
        }

        first.extend(last);
        first
    }

    /// Sends `query` to one upstream. The result is None after an error.
    fn attempt(
        &self,
        turn: Turn<'_>,
        query: &[u8],
        transport: Transport,
    ) -> BoxFuture<'static, Option<Vec<u8>>> {
        let upstream = Arc::clone(turn.upstream);
        let query = query.to_vec();
        let seams = self.seams.clone();

        let asking = async move {
            let began = seams.clock.now();
            let result = upstream.ask(&query, transport, &seams).await;
            if let Err(error) = &result {
                tracing::debug!(upstream = %upstream.address, %error, "upstream gave no answer");
                upstream.record_failure(began, &seams);
            }
            result.ok()
        };

        if turn.is_probe {
            tokio::spawn(timeout(TOTAL_TIMEOUT, asking))
                .map(|result| result.ok()?.ok()?)
                .boxed()
        } else {
            asking.boxed()
        }
    }
}

/// The SERVFAIL answer to `query`.
pub(crate) fn servfail(query: &[u8]) -> Vec<u8> {
    let mut answer = Vec::new();
    answer_without_records(query, Rcode::ServFail, false, true, &mut answer);
    answer
}

/// Whether another server may have a better answer. glibc's resolver also tries the next server after these codes.
fn is_refusal(answer: &[u8]) -> bool {
    let rcode = u16::from(answer[3] & 0x0f);
    [Rcode::ServFail, Rcode::NotImp, Rcode::Refused]
        .iter()
        .any(|refusal| refusal.number() == rcode)
}

/// Sends one query to one server over UDP. If the answer is truncated and the client uses TCP, repeats the query over TCP. A UDP
/// client gets the truncated answer and retries over TCP itself. There is no time limit.
///
/// A spoofer has to guess the id and the source port (RFC 5452 §9.2). Both are random for each query (the kernel chooses the
/// port), and the answer must repeat the question. The returned answer has the id of `query`.
async fn exchange(
    server: SocketAddr,
    query: &[u8],
    transport: Transport,
    seams: &Seams,
) -> io::Result<Vec<u8>> {
    let id: [u8; 2] = seams.entropy.rng().random();
    let query_for = |with_opt| hop::to_upstream(query, id, with_opt).ok_or(io::ErrorKind::InvalidInput);
    let mut request = query_for(true)?;
    let mut answer = exchange_udp(server, &request).await?;
    if hop::rejects_opt(&answer) {
        request = query_for(false)?;
        answer = exchange_udp(server, &request).await?;
    }
    if transport == Transport::Tcp && answer[2] & (flag::TC >> 8) as u8 != 0 {
        answer = exchange_tcp(server, &request, seams).await?;
    }
    if hop::to_client(&mut answer, query) {
        return Ok(answer);
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{server} sent a malformed answer"),
    ))
}

async fn exchange_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any = if server.is_ipv4() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED)
    } else {
        IpAddr::V6(Ipv6Addr::UNSPECIFIED)
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    // On a connected socket the kernel drops datagrams from other senders and reports a closed port.
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut buffer = vec![0; ANSWER_MAX];
    for _ in 0..MISMATCHES_MAX {
        let length = socket.recv(&mut buffer).await?;
        if answers(&buffer[..length], query) {
            buffer.truncate(length);
            return Ok(buffer);
        }
        tracing::debug!(%server, "ignored a datagram that answers another question");
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{server} sent {MISMATCHES_MAX} answers to other questions"),
    ))
}

async fn exchange_tcp(server: SocketAddr, query: &[u8], seams: &Seams) -> io::Result<Vec<u8>> {
    let mut stream = seams.network.dial(server).await?;
    let length = u16::try_from(query.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let mut framed = length.to_be_bytes().to_vec();
    framed.extend_from_slice(query);
    stream.write_all(&framed).await?;
    let length = stream.read_u16().await?;
    let mut answer = vec![0; usize::from(length)];
    stream.read_exact(&mut answer).await?;
    if answers(&answer, query) {
        return Ok(answer);
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{server} answered another question over TCP"),
    ))
}

/// Whether `answer` is a response to `query`: it has the same id and opcode, and the same question except for its case.
fn answers(answer: &[u8], query: &[u8]) -> bool {
    answer.len() >= HEADER_OCTETS
        && answer[..2] == query[..2]
        && answer[2] & (flag::QR >> 8) as u8 != 0
        && (answer[2] ^ query[2]) & (flag::OPCODE >> 8) as u8 == 0
        && match (question(answer), question(query)) {
            (Some(answered), Some(asked)) => answered.eq_ignore_ascii_case(asked),
            _ => false,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_must_repeat_id_and_question() {
        let query = b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x01a\x00\x00\x01\x00\x01".to_vec();
        let edit = |at: usize, octet: u8| {
            let mut answer = query.clone();
            answer[2] = 0x81;
            answer[at] = octet;
            answer
        };
        assert!(answers(&edit(13, b'A'), &query));
        for (about, answer) in [
            ("a query", query.clone()),
            ("another id", edit(0, 0)),
            ("another opcode", edit(2, 0x89)),
            ("another name", edit(13, b'b')),
            ("another type", edit(16, 28)),
            ("no question", edit(5, 0)),
            ("truncated", edit(13, b'a')[..14].to_vec()),
            ("empty", vec![]),
        ] {
            assert!(!answers(&answer, &query), "{about}");
        }
    }

    #[test]
    fn servfail_keeps_the_question() {
        let query = b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x01a\x00\x00\x01\x00\x01";
        assert_eq!(
            servfail(query),
            b"\x12\x34\x81\x82\x00\x01\x00\x00\x00\x00\x00\x00\x01a\x00\x00\x01\x00\x01"
        );
    }
}
