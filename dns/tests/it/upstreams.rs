//! Forwarding of queries for names outside the zone.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, ResponseCode};
use hickory_proto::rr::rdata::opt::EdnsOption;
use hickory_proto::rr::{RData, Record, RecordType, rdata};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use crate::answers::query;
use crate::running::*;

const CHECKOUT: &str = "checkout.shop.svc.clusterset.local.";

/// An upstream on UDP and TCP. Over UDP it sends a forged answer with a wrong id and then a truncated one; over TCP it sends the
/// complete answer.
pub(crate) async fn upstream() -> SocketAddr {
    let listener = TcpListener::bind((own_address(), 5300)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let socket = UdpSocket::bind(address).await.unwrap();
    let answer = |query: &[u8], data: [u8; 4]| {
        let mut message = Message::from_vec(query).unwrap().into_response();
        let owner = message.queries[0].name().clone();
        message
            .answers
            .push(Record::from_rdata(owner, 60, RData::A(rdata::A(data.into()))));
        message
    };
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let mut forged = answer(&buffer[..length], [6, 6, 6, 6]);
            forged.metadata.id ^= 1;
            let mut truncated = answer(&buffer[..length], [192, 0, 2, 1]).truncate();
            truncated.metadata.truncation = true;
            for message in [forged, truncated] {
                socket.send_to(&message.to_vec().unwrap(), client).await.unwrap();
            }
        }
    });
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let length = stream.read_u16().await.unwrap();
            let mut query = vec![0; usize::from(length)];
            stream.read_exact(&mut query).await.unwrap();
            stream
                .write_all(&framed(&answer(&query, [192, 0, 2, 1]).to_vec().unwrap()))
                .await
                .unwrap();
        }
    });
    address
}

#[tokio::test]
async fn names_outside_the_zone_are_forwarded_or_refused() {
    let server = Server::ready(|_| {}).await;
    let reply = server.lookup("example.com.", RecordType::A).await;
    assert_eq!(reply.rcode, ResponseCode::Refused);
    server.stop().await;

    // Nothing listens at the first upstream.
    let absent = SocketAddr::new(own_address(), 5300);
    let upstream = upstream().await;
    let server = Server::ready(|section| section.upstreams = vec![absent, upstream]).await;
    let reply = server.lookup("Example.COM.", RecordType::A).await;
    assert_eq!(reply.rcode, ResponseCode::NoError);
    assert_eq!(reply.answers, ["192.0.2.1"]);
    assert_eq!(
        server.addresses(CHECKOUT).await,
        ["127.11.64.1"],
        "queries for the zone are not forwarded"
    );
    let reply = server
        .lookup("none.shop.svc.clusterset.local.", RecordType::A)
        .await;
    assert_eq!(reply.rcode, ResponseCode::NXDomain);
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream
        .write_all(&framed(&query("example.com.", RecordType::A).to_vec().unwrap()))
        .await
        .unwrap();
    let answer = read_framed(&mut stream).await;
    assert_eq!((answer.metadata.id, answer.answers.len()), (0x1234, 1));
    server.stop().await;

    let server = Server::ready(|section| section.upstreams = vec![absent]).await;
    let reply = server.lookup("example.com.", RecordType::A).await;
    assert_eq!(reply.rcode, ResponseCode::ServFail);
    server.stop().await;
}

#[tokio::test]
async fn unresponsive_upstream_gets_one_query_at_a_time() {
    let silent = std::net::UdpSocket::bind((own_address(), 5300)).unwrap();
    silent.set_nonblocking(true).unwrap();
    let upstreams = vec![silent.local_addr().unwrap(), upstream().await];
    let server = Server::ready(|section| section.upstreams = upstreams).await;
    for _ in 0..5 {
        let reply = server.lookup("example.com.", RecordType::A).await;
        assert_eq!(reply.answers, ["192.0.2.1"]);
    }
    let received = || silent.recv(&mut [0; 512]).map_err(|error| error.kind());
    assert!(received().is_ok(), "the first query goes to the first upstream");
    assert!(received().is_ok(), "the second one finds out whether it is back");
    assert_eq!(
        received(),
        Err(io::ErrorKind::WouldBlock),
        "later queries skip it"
    );
    server.stop().await;
}

/// An upstream that answers each query with 192.0.2.0 after the time that `delay` returns for its number.
async fn delaying(delay: fn(u32) -> Duration) -> SocketAddr {
    let socket = Arc::new(UdpSocket::bind((own_address(), 5300)).await.unwrap());
    let address = socket.local_addr().unwrap();

    tokio::spawn(async move {
        let mut buffer = [0; 512];
        for number in 0..100 {
            let (length, client) = socket.recv_from(&mut buffer).await.unwrap();
            let mut message = Message::from_vec(&buffer[..length]).unwrap().into_response();
            let data = RData::A(rdata::A([192, 0, 2, 0].into()));
            message
                .answers
                .push(Record::from_rdata(message.queries[0].name().clone(), 60, data));

            let socket = Arc::clone(&socket);
            tokio::spawn(async move {
                tokio::time::sleep(delay(number)).await;
                socket.send_to(&message.to_vec().unwrap(), client).await.unwrap();
            });
        }
    });
    address
}

#[tokio::test]
async fn one_lost_query_does_not_change_the_order() {
    let first = delaying(|number| Duration::from_secs(if number == 0 { 3_600 } else { 0 })).await;
    let upstreams = vec![first, on_udp(ResponseCode::NXDomain, 0, false).await];
    let server = Server::ready(|section| section.upstreams = upstreams).await;

    for expected in [
        ResponseCode::NXDomain,
        ResponseCode::NoError,
        ResponseCode::NoError,
    ] {
        assert_eq!(server.lookup("example.com.", RecordType::A).await.rcode, expected);
    }
    server.stop().await;
}

#[tokio::test]
async fn an_answer_counts_after_the_next_attempt_has_begun() {
    let upstreams = vec![delaying(|_| Duration::from_secs(2)).await];
    let server = Server::ready(|section| section.upstreams = upstreams).await;

    assert_eq!(
        server.lookup("example.com.", RecordType::A).await.answers,
        ["192.0.2.0"]
    );
    server.stop().await;
}

#[tokio::test]
async fn a_dead_name_does_not_change_the_order_when_it_is_asked_again() {
    let first =
        delaying(|number| Duration::from_secs(if [1, 3].contains(&number) { 3_600 } else { 0 })).await;
    let upstreams = vec![first, on_udp(ResponseCode::NXDomain, 0, false).await];
    let server = Server::ready(|section| section.upstreams = upstreams).await;

    let mut addresses = Vec::new();
    for name in ["corp.example.", "dead.example.", "dead.example.", "corp.example."] {
        addresses = server.lookup(name, RecordType::A).await.answers;
    }
    assert_eq!(addresses, ["192.0.2.0"]);
    server.stop().await;
}

#[tokio::test]
async fn a_slow_answer_is_preferred_to_a_refusal() {
    let slow = delaying(|_| Duration::from_secs(2)).await;
    let upstreams = vec![slow, on_udp(ResponseCode::Refused, 0, false).await];
    let server = Server::ready(|section| section.upstreams = upstreams).await;

    assert_eq!(
        server.lookup("example.com.", RecordType::A).await.answers,
        ["192.0.2.0"]
    );
    server.stop().await;
}

/// An upstream on UDP only. Its answers have the given response code, number of addresses and TC flag.
async fn on_udp(rcode: ResponseCode, addresses: u8, truncated: bool) -> SocketAddr {
    let socket = UdpSocket::bind((own_address(), 5300)).await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let mut message = Message::from_vec(&buffer[..length]).unwrap().into_response();
            message.metadata.response_code = rcode;
            message.metadata.truncation = truncated;
            let owner = message.queries[0].name().clone();
            message.answers = (0..addresses)
                .map(|last| RData::A(rdata::A([192, 0, 2, last].into())))
                .map(|data| Record::from_rdata(owner.clone(), 60, data))
                .collect();
            socket.send_to(&message.to_vec().unwrap(), client).await.unwrap();
        }
    });
    address
}

#[tokio::test]
async fn refusal_is_returned_only_if_no_upstream_answers() {
    use ResponseCode::{NXDomain, NoError, NotImp, Refused, ServFail};
    let absent = SocketAddr::new(own_address(), 5300);
    let table: &[(&[ResponseCode], ResponseCode)] = &[
        (&[ServFail, NoError], NoError),
        (&[Refused, NotImp, NXDomain], NXDomain),
        (&[NXDomain, NoError], NXDomain),
        (&[Refused, ServFail], Refused),
        (&[Refused], Refused),
    ];
    for (upstreams, expected) in table {
        let mut addresses = Vec::new();
        for rcode in *upstreams {
            addresses.push(on_udp(*rcode, 0, false).await);
        }
        addresses.push(absent);
        let server = Server::ready(|section| section.upstreams = addresses).await;
        let reply = server.lookup("example.com.", RecordType::A).await;
        assert_eq!(reply.rcode, *expected, "{upstreams:?}");
        server.stop().await;
    }
}

/// An upstream that answers a client's cookie with its own one (RFC 7873), like BIND 9. The returned socket receives its queries.
async fn with_cookies() -> (SocketAddr, tokio::sync::mpsc::Receiver<Message>) {
    let socket = UdpSocket::bind((own_address(), 5300)).await.unwrap();
    let address = socket.local_addr().unwrap();
    let (sender, queries) = tokio::sync::mpsc::channel(8);
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let query = Message::from_vec(&buffer[..length]).unwrap();
            let mut answer = query.clone().into_response();
            let owner = answer.queries[0].name().clone();
            let data = RData::A(rdata::A([192, 0, 2, 7].into()));
            answer.answers.push(Record::from_rdata(owner, 60, data));
            answer.edns = query.edns.clone().map(|mut edns| {
                edns.options_mut().insert(cookie(16));
                edns
            });
            socket.send_to(&answer.to_vec().unwrap(), client).await.unwrap();
            sender.send(query).await.unwrap();
        }
    });
    (address, queries)
}

fn cookie(octets: usize) -> EdnsOption {
    EdnsOption::Unknown(10, vec![7; octets])
}

#[tokio::test]
async fn cookies_are_not_forwarded() {
    let (upstream, mut received) = with_cookies().await;
    let server = Server::ready(|section| section.upstreams = vec![upstream]).await;
    let socket = server.udp().await;
    for (name, answers) in [("example.com.", 1), (CHECKOUT, 1)] {
        let mut query = query(name, RecordType::A);
        let mut edns = Edns::new();
        edns.set_max_payload(4_096);
        edns.options_mut().insert(cookie(8));
        query.edns = Some(edns);
        socket.send(&query.to_vec().unwrap()).await.unwrap();
        let answer = receive(&socket).await;
        assert_eq!(answer.answers.len(), answers, "{name}");
        let edns = answer.edns.expect("an answer to EDNS has EDNS");
        assert_eq!(edns.max_payload(), 1_232, "{name}");
        assert!(edns.options().as_ref().is_empty(), "{name}: {edns:?}");
    }
    let asked = received
        .recv()
        .await
        .unwrap()
        .edns
        .expect("the server uses EDNS, too");
    assert!(asked.options().as_ref().is_empty(), "{asked:?}");
    server.stop().await;
}

#[tokio::test]
async fn udp_client_gets_the_truncated_answer_of_an_upstream() {
    // 60 addresses do not fit into the 512 octets of a client without EDNS.
    for (addresses, truncated, given) in [(20, true, 20), (60, true, 0), (60, false, 0), (20, false, 20)] {
        let upstream = on_udp(ResponseCode::NoError, addresses, truncated).await;
        let server = Server::ready(|section| section.upstreams = vec![upstream]).await;
        let socket = server.udp().await;
        let packet = query("example.com.", RecordType::A).to_vec().unwrap();
        socket.send(&packet).await.unwrap();
        let answer = receive(&socket).await;
        assert_eq!(answer.metadata.response_code, ResponseCode::NoError);
        assert_eq!(
            answer.metadata.truncation,
            truncated || given == 0,
            "{addresses} {truncated}"
        );
        assert_eq!(answer.answers.len(), given, "{addresses} {truncated}");
        server.stop().await;
    }
}
