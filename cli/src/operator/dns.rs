//! A DNS client for one server: EDNS(0) over UDP, then TCP if the answer is truncated (RFC 1035 §4.2.2).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use hickory_proto::op::{Edns, Message, MessageType, Query};
use hickory_proto::rr::{Name, RecordType};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// Timeout of one UDP query.
const UDP_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of UDP queries before giving up, because datagrams can be lost.
const UDP_TRIES: u32 = 3;
/// Timeout for connecting and receiving the answer over TCP.
const TCP_TIMEOUT: Duration = Duration::from_secs(3);
/// Largest UDP payload to accept (DNS flag day 2020: avoids fragmentation).
const UDP_PAYLOAD: u16 = 1232;

/// An answer, its transport and its duration.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub(crate) message: Message,
    /// `udp`, or `tcp` after a truncated answer.
    pub(crate) transport: &'static str,
    pub(crate) duration: Duration,
}

/// Queries `server`, which must be authoritative for the name.
pub(crate) async fn query(server: SocketAddr, name: &Name, record_type: RecordType) -> Result<Reply> {
    exchange(server, build_query(name, record_type)).await
}

/// Queries the server at the other end of a TCP connection. It must be authoritative for the name.
pub(crate) async fn query_over(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    name: &Name,
    record_type: RecordType,
) -> Result<Reply> {
    let started = Instant::now();
    let query = build_query(name, record_type);
    let packet = query.to_vec().context("cannot encode the DNS query")?;
    let answer = timeout(TCP_TIMEOUT, over_stream(stream, &packet, &query)).await;
    Ok(Reply {
        message: answer
            .with_context(|| format!("there was no answer within {} s", TCP_TIMEOUT.as_secs()))??,
        transport: "tcp",
        duration: started.elapsed(),
    })
}

/// Queries a recursive resolver.
pub(crate) async fn query_resolver(
    server: SocketAddr,
    name: &Name,
    record_type: RecordType,
) -> Result<Reply> {
    let mut query = build_query(name, record_type);
    query.metadata.recursion_desired = true;
    exchange(server, query).await
}

async fn exchange(server: SocketAddr, query: Message) -> Result<Reply> {
    let started = Instant::now();
    let packet = query.to_vec().context("cannot encode the DNS query")?;
    let mut last = None;
    for _ in 0..UDP_TRIES {
        match timeout(UDP_TIMEOUT, over_udp(server, &packet, &query)).await {
            Ok(Ok(message)) if message.metadata.truncation => {
                let answer = timeout(TCP_TIMEOUT, over_tcp(server, &packet, &query)).await;
                let message = answer.with_context(|| {
                    format!("{server} sent a truncated answer over UDP and does not answer over TCP")
                })??;
                return Ok(Reply {
                    message,
                    transport: "tcp",
                    duration: started.elapsed(),
                });
            }
            Ok(Ok(message)) => {
                return Ok(Reply {
                    message,
                    transport: "udp",
                    duration: started.elapsed(),
                });
            }
            Ok(Err(error)) => last = Some(error),
            Err(_) => {}
        }
    }
    match last {
        Some(error) => Err(error.context(format!("the DNS server at {server} does not answer"))),
        None => bail!(
            "the DNS server at {server} does not answer within {} s; see `tombolo status`",
            (UDP_TIMEOUT * UDP_TRIES).as_secs()
        ),
    }
}

/// A query with a random id. Recursion is not requested, because the server is authoritative.
fn build_query(name: &Name, record_type: RecordType) -> Message {
    let mut query = Message::query();
    query.add_query(Query::query(name.clone(), record_type));
    let mut edns = Edns::new();
    edns.set_max_payload(UDP_PAYLOAD);
    query.set_edns(edns);
    query
}

async fn over_udp(server: SocketAddr, packet: &[u8], query: &Message) -> Result<Message> {
    let any = match server.ip() {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((any, 0))
        .await
        .context("cannot open a UDP socket")?;
    socket.connect(server).await?;
    socket.send(packet).await?;
    let mut buffer = [0; UDP_PAYLOAD as usize];
    loop {
        let len = socket.recv(&mut buffer).await?;
        // Ignore anything else: it may be a late or a forged answer.
        if let Ok(message) = answer_to(query, &buffer[..len]) {
            return Ok(message);
        }
    }
}

async fn over_tcp(server: SocketAddr, packet: &[u8], query: &Message) -> Result<Message> {
    over_stream(TcpStream::connect(server).await?, packet, query).await
}

async fn over_stream(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    packet: &[u8],
    query: &Message,
) -> Result<Message> {
    let len = u16::try_from(packet.len()).context("the DNS query is too long")?;
    stream
        .write_all(&[&len.to_be_bytes()[..], packet].concat())
        .await?;
    let len = stream.read_u16().await?;
    let mut answer = vec![0; usize::from(len)];
    stream.read_exact(&mut answer).await?;
    answer_to(query, &answer)
}

fn answer_to(query: &Message, packet: &[u8]) -> Result<Message> {
    let message = Message::from_vec(packet).context("the DNS answer is malformed")?;
    let ours =
        message.metadata.id == query.metadata.id && message.metadata.message_type == MessageType::Response;
    ensure!(ours, "the DNS answer belongs to another query");
    Ok(message)
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::ResponseCode;
    use hickory_proto::rr::rdata::A;
    use hickory_proto::rr::{RData, Record};
    use tokio::net::TcpListener;
    use tombolo_test_seams::{TestAddresses, count_only_idle_time};

    use super::*;

    fn answer(packet: &[u8], truncated: bool) -> Vec<u8> {
        let mut message = Message::from_vec(packet).expect("a question").into_response();
        message.metadata.truncation = truncated;
        message.metadata.response_code = ResponseCode::NoError;
        if !truncated {
            let name = message.queries[0].name.clone();
            message.add_answer(Record::from_rdata(name, 5, RData::A(A::new(127, 11, 64, 1))));
        }
        message.to_vec().expect("an answer")
    }

    /// The server sends garbage first, then a truncated UDP answer.
    #[tokio::test]
    async fn truncated_answer_is_retried_over_tcp() {
        count_only_idle_time();

        let listener = TcpListener::bind((TestAddresses::claim().ip(1), 0))
            .await
            .expect("a listener");
        let server = listener.local_addr().expect("an address");
        let socket = UdpSocket::bind(server).await.expect("a socket");
        let serve = async {
            let mut buffer = [0; 512];
            let (len, client) = socket.recv_from(&mut buffer).await.expect("a question");
            socket.send_to(b"nonsense", client).await.expect("sent");
            socket
                .send_to(&answer(&buffer[..len], true), client)
                .await
                .expect("sent");
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let len = stream.read_u16().await.expect("a length");
            let mut query = vec![0; usize::from(len)];
            stream.read_exact(&mut query).await.expect("a question");
            let answer = answer(&query, false);
            stream.write_u16(answer.len() as u16).await.expect("sent");
            stream.write_all(&answer).await.expect("sent");
        };
        let name = Name::from_ascii("checkout.shop.svc.clusterset.local.").expect("a name");
        let (reply, ()) = tokio::join!(query(server, &name, RecordType::A), serve);
        let reply = reply.expect("an answer");
        assert_eq!((reply.transport, reply.message.answers.len()), ("tcp", 1));
        assert_eq!(reply.message.metadata.response_code, ResponseCode::NoError);
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_error_names_the_server() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a socket");
        let server = socket.local_addr().expect("an address");
        let error = query(server, &Name::root(), RecordType::A)
            .await
            .expect_err("silence");
        assert!(
            error.to_string().contains(&format!("{server} does not answer")),
            "{error}"
        );
    }
}
