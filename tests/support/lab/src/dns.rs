//! Queries to the DNS server of a cluster. They pass no link.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::config::DNS_PORT;
use crate::wide_area::Node;

/// The time limit of most queries. The server answers from memory.
pub const QUERY_LIMIT: Duration = Duration::from_secs(1);

/// Answers without EDNS have at most 512 bytes.
const ANSWER_MAX: usize = 2_048;

/// The answer of a DNS server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// NOERROR, with these addresses.
    Addresses(Vec<Ipv4Addr>),
    /// NXDOMAIN.
    Absent,
    /// Another code.
    Failure(String),
}

impl Response {
    /// The addresses, if there are any.
    pub fn addresses(&self) -> &[Ipv4Addr] {
        match self {
            Self::Addresses(addresses) => addresses,
            Self::Absent | Self::Failure(_) => &[],
        }
    }
}

/// Asks `cluster` for the addresses of `NAME.shop.svc.clusterset.local`. Fails without an answer within `limit`.
pub async fn query(cluster: Node, name: &str, limit: Duration) -> Result<Response> {
    let name = Name::from_ascii(format!("{name}.shop.svc.clusterset.local."))?;
    let mut question = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    question.add_query(Query::query(name, RecordType::A));

    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(cluster.at(DNS_PORT)).await?;
    socket.send(&question.to_vec()?).await?;

    let mut buffer = [0; ANSWER_MAX];
    let received = timeout(limit, socket.recv(&mut buffer)).await;
    let length = received.context("the DNS server does not answer")??;

    let answer = Message::from_vec(&buffer[..length])?;
    let addresses = answer.answers.iter().filter_map(|record| match record.data {
        RData::A(address) => Some(address.0),
        _ => None,
    });
    Ok(match answer.response_code {
        ResponseCode::NoError => Response::Addresses(addresses.collect()),
        ResponseCode::NXDomain => Response::Absent,
        code => Response::Failure(code.to_string()),
    })
}
