//! DNS clients: one that needs no other program, and dig.

use std::net::{IpAddr, SocketAddr};
use std::process::Command;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::Name;

use crate::net::udp_exchange;

const NO_ANSWER: &str = "TIMEOUT";

/// The answer of a DNS server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// `NOERROR`, `NXDOMAIN`, …, or `TIMEOUT` if no server answered.
    pub rcode: String,
    /// The data of each record in the answer section, sorted.
    pub records: Vec<String>,
}

impl Answer {
    /// The records that are IP addresses.
    #[must_use]
    pub fn addresses(&self) -> Vec<IpAddr> {
        self.records
            .iter()
            .filter_map(|record| record.parse().ok())
            .collect()
    }
}

/// Sends one query over UDP.
///
/// # Panics
/// If the query or the answer is invalid.
#[must_use]
pub fn lookup(server: SocketAddr, name: &str, record_type: &str) -> Answer {
    let name = Name::from_ascii(name).expect("a DNS name");
    let mut query = Message::query();
    query.add_query(Query::query(name, record_type.parse().expect("a record type")));

    let Ok(packet) = udp_exchange(server, &query.to_vec().expect("a query")) else {
        return Answer {
            rcode: NO_ANSWER.to_owned(),
            records: Vec::new(),
        };
    };
    let answer = Message::from_vec(&packet).expect("a DNS message");

    let mut records: Vec<String> = answer
        .answers
        .iter()
        .map(|record| record.data.to_string())
        .collect();
    records.sort();
    Answer {
        rcode: format!("{:?}", answer.metadata.response_code).to_uppercase(),
        records,
    }
}

/// Queries `server` with dig. `options`, such as `+tcp`, come first.
///
/// # Panics
/// If dig is not installed. `make tools` installs it.
#[must_use]
pub fn dig(server: SocketAddr, name: &str, record_type: &str, options: &[&str]) -> Answer {
    let output = Command::new("dig")
        .args([
            &format!("@{}", server.ip()),
            "-p",
            &server.port().to_string(),
            "+time=2",
            "+tries=1",
        ])
        .args(options)
        .args(["-t", record_type, name])
        .output()
        .expect("dig starts; `make tools` installs it");
    let text = String::from_utf8_lossy(&output.stdout);
    let status = text
        .split("status: ")
        .nth(1)
        .and_then(|rest| rest.split(',').next());
    let mut records = Vec::new();
    let mut in_answer = false;
    for line in text.lines() {
        if line.starts_with(";; ANSWER SECTION") {
            in_answer = true;
        } else if line.is_empty() || line.starts_with(";;") {
            in_answer = false;
        } else if in_answer {
            let fields: Vec<&str> = line.split_whitespace().collect();
            records.push(fields.get(4..).unwrap_or_default().join(" ").replace('"', ""));
        }
    }
    records.sort();
    Answer {
        rcode: status.unwrap_or(NO_ANSWER).to_owned(),
        records,
    }
}
