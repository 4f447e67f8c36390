//! `tombolo probe`: checks connectivity and DNS from inside a pod.

use std::net::SocketAddr;
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow};
use futures_util::future::join_all;
use tombolo_daemon::Seams;
use tombolo_daemon::address::HostPort;
use tombolo_daemon::lookup;
use tombolo_discovery::shell::broker_channel::{ALPN, connect};
use tombolo_install::probe_pod::{BrokerResult, MESSAGE_FILE, ProbeReport};
use tombolo_trust::{Fingerprint, TrustDomain, pinned_client_config};

use crate::args::Probe;
use crate::output::print_line;
use crate::pod_dns::resolve;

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
    use tombolo_test_seams::{TestAddresses, count_only_idle_time};

    use super::*;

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
        count_only_idle_time();

        let closed = tokio::net::TcpListener::bind((TestAddresses::claim().ip(1), 0))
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
