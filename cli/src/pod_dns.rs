//! Asks the DNS resolver of the pod that this process runs in.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tombolo_clusterset::Namespace;
use tombolo_install::objects::DNS_SERVICE;
use tombolo_install::probe_pod::NameResult;
use tombolo_kubernetes::Resolver;

use crate::operator::dns::query_resolver;

/// Interval between queries. CoreDNS reloads its configuration only about every 30 s.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Lists the resolvers of a pod.
const RESOLV_CONF: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;
/// Timeout of the agent's check.
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(5);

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

/// The same check for pods that ask the Service of Tombolo's DNS servers in `namespace`.
pub(crate) fn service_resolver(namespace: &Namespace) -> Resolver {
    let service = format!("{DNS_SERVICE}.{namespace}.svc");

    Resolver::new(move |name| {
        let service = service.clone();
        Box::pin(async move {
            let answer = timeout(RESOLVER_TIMEOUT, ask_service(&service, name)).await;
            let answer = answer.unwrap_or_else(|_| Err(anyhow!("no answer")));
            answer.map_err(|error| format!("the DNS server {service} returned an error: {error:#}"))
        })
    })
}

async fn ask_service(service: &str, name: &str) -> Result<()> {
    let server = lookup_host((service, DNS_PORT)).await?.next();
    texts(server.context("it has no address")?, name).await.map(drop)
}

/// Queries the pod's resolver until it returns TXT records for `name`.
pub(crate) async fn resolve(name: &str, within: Duration) -> NameResult {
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
pub(crate) fn pod_nameserver() -> Result<SocketAddr> {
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
}
