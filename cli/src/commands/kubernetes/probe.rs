//! `tombolo probe`: checks connectivity and DNS from inside a pod.

use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use futures_util::future::join_all;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::time::{Instant, sleep, timeout_at};
use tombolo_daemon::Seams;
use tombolo_daemon::address::HostPort;
use tombolo_daemon::lookup;
use tombolo_discovery::shell::broker_channel::{ALPN, connect};
use tombolo_install::probe_pod::{BrokerResult, MESSAGE_FILE, NameResult, ProbeReport};
use tombolo_kubernetes::Resolver;
use tombolo_trust::{Fingerprint, TrustDomain, pinned_client_config};

use crate::args::Probe;
use crate::operator::dns::query_resolver;
use crate::output::print_line;

/// Interval between queries. CoreDNS reloads its configuration only about every 30 s.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Lists the resolvers of a pod.
const RESOLV_CONF: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;
/// Timeout of the agent's check.
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(args: Probe) -> Result<ExitCode> {
    let root = match (&args.trust_domain, &args.root_pin) {
        (Some(domain), Some(pin)) => Some((TrustDomain::parse(domain)?, parse_pin(pin)?)),
        _ => None,
    };
    let brokers = args.to_broker.iter().map(|broker| reach(broker, root.as_ref()));
    let answers = ProbeReport {
        brokers: join_all(brokers).await,
        name: match &args.name {
            Some(name) => Some(resolve(name, args.within).await),
            None => None,
        },
    };
    report(&answers.message())?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the result of a pod, and writes it as its termination message.
pub(super) fn report(message: &str) -> Result<()> {
    // The file exists only in a pod.
    if std::path::Path::new(MESSAGE_FILE).exists() {
        std::fs::write(MESSAGE_FILE, message).with_context(|| format!("cannot write {MESSAGE_FILE}"))?;
    }
    print_line(message)
}

/// Tries each IP address of `broker`.
async fn reach(broker: &HostPort, root: Option<&(TrustDomain, Fingerprint)>) -> BrokerResult {
    let error = match lookup::resolve(broker).await {
        Ok(addresses) => {
            let outcomes = join_all(addresses.into_iter().map(|address| try_address(address, root))).await;
            // A success is less than every error.
            outcomes.into_iter().min().and_then(Result::err)
        }
        Err(error) => Some(error.to_string()),
    };

    BrokerResult {
        broker: broker.to_string(),
        error,
    }
}

/// Connects to a broker like a join does, but sends no request.
async fn try_address(broker: SocketAddr, root: Option<&(TrustDomain, Fingerprint)>) -> Result<(), String> {
    let seams = Seams::host();

    match root {
        Some((domain, pin)) => {
            let tls = pinned_client_config(domain.clone(), *pin, None, ALPN);
            connect(&seams, tls, broker)
                .await
                .map(drop)
                .map_err(|error| error.to_string())
        }
        None => seams
            .network
            .dial(broker)
            .await
            .map(drop)
            .map_err(|error| error.to_string()),
    }
}

/// The check of the agent: asks the pod's resolver for TXT records of a name.
pub(crate) fn pod_resolver() -> Resolver {
    Resolver::new(|name| {
        Box::pin(async move {
            let answer = resolve(name, RESOLVER_TIMEOUT).await;
            match answer.error {
                Some(error) => Err(format!(
                    "the DNS server {} returned an error: {error}",
                    answer.server
                )),
                None => Ok(()),
            }
        })
    })
}

/// Queries the pod's resolver until it returns TXT records for `name`.
async fn resolve(name: &str, within: Duration) -> NameResult {
    let deadline = Instant::now() + within;
    let mut answer = NameResult {
        name: name.to_owned(),
        server: String::new(),
        texts: Vec::new(),
        error: None,
    };
    let server = match pod_nameserver() {
        Ok(server) => server,
        Err(error) => {
            answer.error = Some(error.to_string());
            return answer;
        }
    };
    answer.server = server.to_string();
    loop {
        match timeout_at(deadline, texts(server, name)).await {
            Ok(Ok(texts)) => {
                answer.texts = texts;
                answer.error = None;
                return answer;
            }
            Ok(Err(error)) => answer.error = Some(format!("{error:#}")),
            Err(_) => {
                answer.error.get_or_insert_with(|| "no answer".to_owned());
                return answer;
            }
        }
        if Instant::now() + RETRY_INTERVAL >= deadline {
            return answer;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn texts(server: SocketAddr, name: &str) -> Result<Vec<String>> {
    let name = Name::from_ascii(format!("{}.", name.trim_end_matches('.')))?;
    let message = query_resolver(server, &name, RecordType::TXT).await?.message;
    if message.metadata.response_code != ResponseCode::NoError {
        return Err(anyhow!("{}", message.metadata.response_code));
    }
    let texts: Vec<String> = message
        .answers
        .iter()
        .filter_map(|record| match &record.data {
            RData::TXT(text) => Some(text.to_string()),
            _ => None,
        })
        .collect();
    if texts.is_empty() {
        return Err(anyhow!("no TXT record"));
    }
    Ok(texts)
}

/// The DNS server of this pod.
pub(super) fn pod_nameserver() -> Result<SocketAddr> {
    let server = nameserver(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default());
    let server = server.with_context(|| format!("{RESOLV_CONF} contains no nameserver"))?;
    Ok(SocketAddr::new(server, DNS_PORT))
}

/// The first nameserver in a resolv.conf(5).
fn nameserver(text: &str) -> Option<IpAddr> {
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        (words.next() == Some("nameserver"))
            .then(|| words.next()?.parse().ok())
            .flatten()
    })
}

fn parse_pin(text: &str) -> Result<Fingerprint> {
    let bytes = text
        .strip_prefix("sha256:")
        .filter(|digits| digits.len() == 64 && digits.is_ascii())
        .and_then(|digits| {
            let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).ok();
            (0..64).step_by(2).map(byte).collect::<Option<Vec<u8>>>()
        })
        .and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
    bytes
        .map(Fingerprint::from_bytes)
        .ok_or_else(|| anyhow!("'{text}' is not a fingerprint; expected sha256: and 64 hexadecimal digits"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_nameserver_is_used() {
        let table = [
            (
                "search a b\nnameserver 10.96.0.10\nnameserver 10.96.0.11\n",
                Some("10.96.0.10"),
            ),
            ("# nameserver 192.0.2.1\nnameserver fd00::a\n", Some("fd00::a")),
            ("nameservers 192.0.2.1\n", None),
            ("", None),
        ];
        for (text, expected) in table {
            assert_eq!(
                nameserver(text),
                expected.map(|ip| ip.parse().expect("an address")),
                "{text}"
            );
        }
    }

    #[test]
    fn fingerprint_text_can_be_parsed() {
        let pin = Fingerprint::of_spki(b"a root");
        assert_eq!(parse_pin(&pin.to_string()).expect("read"), pin);
        for text in [
            "",
            "sha256:",
            "sha256:zz",
            "md5:00",
            &format!("sha256:{}", "é".repeat(32)),
        ] {
            assert!(parse_pin(text).is_err(), "{text}");
        }
    }

    #[tokio::test]
    async fn refused_connection_is_reported_with_the_reason() {
        let closed = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a listener");
        let address = closed.local_addr().expect("an address");
        assert_eq!(reach(&address.into(), None).await.error, None);
        drop(closed);
        let answer = reach(&address.into(), None).await;
        assert_eq!(answer.broker, address.to_string());
        assert!(answer.error.is_some_and(|error| error.contains("refused")));
    }
}
