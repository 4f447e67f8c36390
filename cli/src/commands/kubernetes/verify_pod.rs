//! `tombolo verify-pod`: the servers and clients of `tombolo verify`.
//!
//! A TCP connection begins with one line. [`ECHO`] makes the server return all further bytes. It answers every other line with the id
//! of its cluster, and so it answers each datagram.

mod client;
mod server;

use std::net::Ipv6Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use tombolo_install::verify::trials::Trial;
use tombolo_install::verify::{PORT, READY_PORT};

use super::probe::report;
use crate::args::VerifyPod;
use client::Client;
use server::Server;

const NAME: &str = "name\n";
const ECHO: &str = "echo\n";
/// A server that may retire stops being ready, but keeps answering.
const RETIRE: &str = "retire\n";

/// How long a client repeats a trial. New endpoints need a moment to reach kube-proxy and DNS caches.
const PATIENCE: Duration = Duration::from_secs(20);

pub(crate) async fn run(command: VerifyPod) -> Result<()> {
    match command {
        VerifyPod::Serve { cluster, may_retire } => {
            // A kernel without IPv6 has no socket for both families.
            let server = match Server::bind(Ipv6Addr::UNSPECIFIED.into(), PORT, READY_PORT).await {
                Ok(server) => server,
                Err(_) => Server::bind([0, 0, 0, 0].into(), PORT, READY_PORT).await?,
            };
            Ok(server.serve(cluster.to_string(), may_retire).await?)
        }
        VerifyPod::Call { trials } => {
            let trials: Vec<Trial> = serde_json::from_str(&trials).context("the trials are invalid")?;
            let client = Client {
                port: PORT,
                patience: PATIENCE,
            };
            report(&serde_json::to_string(&client.run(&trials).await)?)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt, copy_bidirectional};
    use tokio::net::{TcpListener, TcpStream};
    use tombolo_install::verify::trials::{Check, Symptom, TrialResult};
    use tombolo_test_seams::{TestAddresses, count_only_idle_time};

    use super::*;

    /// Starts a server. Returns its address, and that of its readiness.
    async fn server(cluster: &str, may_retire: bool) -> [SocketAddr; 2] {
        let server = Server::bind(TestAddresses::claim().ip(1).into(), 0, 0)
            .await
            .unwrap();
        let addresses = server.addresses();
        tokio::spawn(server.serve(cluster.to_owned(), may_retire));
        addresses
    }

    async fn run(server: SocketAddr, cluster: &str, checks: &[Check], patience_ms: u64) -> Vec<TrialResult> {
        let trial = |check: &Check| Trial {
            check: *check,
            name: String::new(),
            address: Some(server.ip()),
            cluster: cluster.to_owned(),
        };
        let port = server.port();
        let patience = Duration::from_millis(patience_ms);
        Client { port, patience }
            .run(&checks.iter().map(trial).collect::<Vec<_>>())
            .await
    }

    fn symptoms(outcomes: Vec<TrialResult>) -> Vec<Symptom> {
        outcomes
            .into_iter()
            .map(|outcome| outcome.unwrap_err().symptom)
            .collect()
    }

    #[tokio::test]
    async fn working_server_gives_figures() {
        count_only_idle_time();

        let [address, _] = server("west", false).await;

        let outcomes = run(
            address,
            "west",
            &[Check::Transfer, Check::Tcp, Check::Udp],
            20_000,
        )
        .await;

        let figures: Vec<_> = outcomes.into_iter().map(Result::unwrap).collect();
        assert!(figures[0].bytes_per_second > Some(0), "{figures:?}");
        assert!(figures[1].round_trip_us.is_some() && figures[2].round_trip_us.is_some());
    }

    #[tokio::test]
    async fn failures_have_their_symptom() {
        count_only_idle_time();

        let [address, _] = server("north", false).await;
        let outcomes = run(address, "west", &[Check::Tcp, Check::Udp], 0).await;
        assert_eq!(symptoms(outcomes), [Symptom::WrongAnswer; 2]);

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let close = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
        };
        let (outcomes, ()) = tokio::join!(run(address, "west", &[Check::Tcp], 0), close);
        assert_eq!(symptoms(outcomes), [Symptom::Reset]);

        assert_eq!(
            symptoms(run(address, "west", &[Check::Tcp], 0).await),
            [Symptom::Silence]
        );
    }

    /// A balancer that prefers the local server while it is ready, as kube-proxy does.
    #[tokio::test]
    async fn failover_ends_when_another_cluster_answers() {
        count_only_idle_time();

        for (may_retire, moves) in [(true, true), (false, false)] {
            let [local, ready] = server("east", may_retire).await;
            let [remote, _] = server("west", false).await;
            let balancer = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = balancer.local_addr().unwrap();
            let balance = async {
                loop {
                    let (mut caller, _) = balancer.accept().await.unwrap();
                    let is_ready = TcpStream::connect(ready).await.is_ok();
                    let mut server = TcpStream::connect(if is_ready { local } else { remote })
                        .await
                        .unwrap();
                    copy_bidirectional(&mut caller, &mut server).await.unwrap();
                }
            };

            let mut outcomes = tokio::select! {
                outcomes = run(address, "east", &[Check::Failover], if moves { 20_000 } else { 300 }) => outcomes,
                () = balance => unreachable!("the balancer does not end"),
            };

            let result = outcomes.remove(0).map(|figures| figures.failed_calls);
            let expected = if moves {
                Ok(Some(0))
            } else {
                Err(Symptom::WrongAnswer)
            };
            assert_eq!(result.map_err(|failure| failure.symptom), expected);
        }
    }
}
