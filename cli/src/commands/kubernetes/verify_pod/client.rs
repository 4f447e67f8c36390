//! The client of `tombolo verify`.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use hickory_proto::rr::{Name, RecordType};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep, timeout};
use tombolo_install::verify::trials::{Check, Failure, Figures, Symptom, Trial, TrialResult};

use super::{ECHO, NAME, RETIRE};
use crate::operator::dns::query_resolver;
use crate::pod_dns::pod_nameserver;

/// Time limit for a connection, or for one answer.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The shortest of so many round trips is reported.
const ROUND_TRIPS: usize = 5;
/// Longer than the id of any cluster.
const ANSWER_MAX: usize = 128;

/// 16 MiB fill the windows of a tunnel, and cost less than a cent between clouds.
const TRANSFER_BLOCKS: usize = 256;
const BLOCK_BYTES: usize = 1 << 16;
/// A path with 5 Mbit/s is just fast enough.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// A failover is complete after so many answers of other clusters in a row.
const REMOTE_ANSWERS: usize = 5;

#[derive(Debug, Clone, Copy)]
pub(super) struct Client {
    /// The port of all servers.
    pub(super) port: u16,
    /// How long a failing trial is repeated.
    pub(super) patience: Duration,
}

impl Client {
    /// The outcomes in the order of `trials`. Transfers come last, because they would lengthen the round trips.
    pub(super) async fn run(self, trials: &[Trial]) -> Vec<TrialResult> {
        let mut outcomes = join_all(trials.iter().map(|trial| self.first_step(trial))).await;

        for (trial, outcome) in trials.iter().zip(&mut outcomes) {
            if trial.check == Check::Transfer && outcome.is_ok() {
                *outcome = self.transfer(trial).await;
            }
        }
        outcomes
    }

    async fn first_step(self, trial: &Trial) -> TrialResult {
        if trial.check == Check::Failover {
            return self.fail_over(trial).await;
        }

        self.repeat(async || match trial.check {
            Check::Name => check_name(trial).await,
            Check::Udp => over_udp(self.address(trial).await?, &trial.cluster).await,
            _ => over_tcp(self.address(trial).await?, &trial.cluster).await,
        })
        .await
    }

    /// The first success, or the last failure.
    async fn repeat<T>(self, mut attempt: impl AsyncFnMut() -> Result<T, Failure>) -> Result<T, Failure> {
        let deadline = Instant::now() + self.patience;
        loop {
            match attempt().await {
                Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
                result => return result,
            }
        }
    }

    async fn address(self, trial: &Trial) -> Result<SocketAddr, Failure> {
        let ip = match trial.address {
            Some(ip) => ip,
            None => resolve(&trial.name).await?[0],
        };
        Ok(SocketAddr::new(ip, self.port))
    }

    async fn transfer(self, trial: &Trial) -> TrialResult {
        let mut stream = connect(self.address(trial).await?).await?.into_inner();
        let (mut reader, mut writer) = stream.split();
        // The number of a block is in its bytes, so that a lost or repeated one shows.
        let block = |number: usize| vec![number.to_le_bytes()[0]; BLOCK_BYTES];

        let send = async {
            writer.write_all(ECHO.as_bytes()).await?;
            for number in 0..TRANSFER_BLOCKS {
                writer.write_all(&block(number)).await?;
            }
            Ok(())
        };
        let receive = async {
            let mut echo = vec![0; BLOCK_BYTES];
            for number in 0..TRANSFER_BLOCKS {
                reader.read_exact(&mut echo).await?;
                if echo != block(number) {
                    return Err(io::Error::new(ErrorKind::InvalidData, "other bytes came back"));
                }
            }
            Ok(())
        };

        let started = Instant::now();
        within(TRANSFER_TIMEOUT, async { tokio::try_join!(send, receive) }).await?;
        let bytes = (TRANSFER_BLOCKS * BLOCK_BYTES) as u64;
        Ok(Figures {
            bytes_per_second: Some(bytes * 1_000_000 / micros(started.elapsed()).max(1)),
            ..Figures::default()
        })
    }

    /// Lets the local server retire, and calls until only other clusters answer.
    async fn fail_over(self, trial: &Trial) -> TrialResult {
        let address = self.address(trial).await?;
        let call = async |request| ask(&mut connect(address).await?, request).await;
        self.repeat(async || expect(&call(RETIRE).await?, &trial.cluster))
            .await?;

        let retired = Instant::now();
        let mut failed_calls = 0;
        let moved = self.repeat(async || {
            let moved_after = retired.elapsed();
            for _ in 0..REMOTE_ANSWERS {
                let answer = call(NAME).await.inspect_err(|_| failed_calls += 1)?;
                if answer == trial.cluster {
                    return Err(Failure::new(
                        Symptom::WrongAnswer,
                        "the local server still gets calls",
                    ));
                }
            }
            Ok(moved_after)
        });

        Ok(Figures {
            failover_ms: Some(micros(moved.await?) / 1000),
            failed_calls: Some(failed_calls),
            ..Figures::default()
        })
    }
}

async fn check_name(trial: &Trial) -> TrialResult {
    let found = resolve(&trial.name).await?;
    if trial.address.is_some_and(|address| found.contains(&address)) {
        return Ok(Figures::default());
    }

    let message = format!(
        "the name resolves to {}, which is not its clusterset IP",
        found[0]
    );
    Err(Failure::new(Symptom::NoName, message))
}

/// The addresses of `name`, at least one.
async fn resolve(name: &str) -> Result<Vec<IpAddr>, Failure> {
    let failure = |why: String| Failure::new(Symptom::NoName, format!("the name does not resolve: {why}"));
    let server = pod_nameserver().map_err(|error| failure(error.to_string()))?;
    let name = Name::from_ascii(format!("{name}.")).map_err(|error| failure(error.to_string()))?;

    let mut found = Vec::new();
    let mut why = String::new();
    for record_type in [RecordType::A, RecordType::AAAA] {
        match query_resolver(server, &name, record_type).await {
            Ok(reply) => {
                found.extend(
                    reply
                        .message
                        .answers
                        .iter()
                        .filter_map(|record| record.data.ip_addr()),
                );
                why = format!("{server} answers {}", reply.message.metadata.response_code);
            }
            Err(error) => why = format!("{error:#}"),
        }
    }

    if found.is_empty() {
        Err(failure(why))
    } else {
        Ok(found)
    }
}

async fn over_tcp(address: SocketAddr, cluster: &str) -> TrialResult {
    let mut connection = connect(address).await?;
    round_trips(async || expect(&ask(&mut connection, NAME).await?, cluster)).await
}

async fn over_udp(address: SocketAddr, cluster: &str) -> TrialResult {
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = within(STEP_TIMEOUT, UdpSocket::bind((any, 0))).await?;
    within(STEP_TIMEOUT, socket.connect(address)).await?;

    round_trips(async || {
        let mut answer = [0; ANSWER_MAX];
        within(STEP_TIMEOUT, socket.send(NAME.as_bytes())).await?;
        let length = within(STEP_TIMEOUT, socket.recv(&mut answer)).await?;
        expect(String::from_utf8_lossy(&answer[..length]).trim_end(), cluster)
    })
    .await
}

async fn round_trips(mut exchange: impl AsyncFnMut() -> Result<(), Failure>) -> TrialResult {
    let mut shortest = Duration::MAX;
    for _ in 0..ROUND_TRIPS {
        let started = Instant::now();
        exchange().await?;
        shortest = shortest.min(started.elapsed());
    }

    Ok(Figures {
        round_trip_us: Some(micros(shortest)),
        ..Figures::default()
    })
}

async fn connect(address: SocketAddr) -> Result<BufReader<TcpStream>, Failure> {
    let open = async {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(BufReader::new(stream))
    };
    within(STEP_TIMEOUT, open).await
}

/// The cluster that answers `request`.
async fn ask(connection: &mut BufReader<TcpStream>, request: &str) -> Result<String, Failure> {
    let exchange = async {
        connection.write_all(request.as_bytes()).await?;

        let mut answer = String::new();
        match connection.take(ANSWER_MAX as u64).read_line(&mut answer).await? {
            0 => Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the connection ended without an answer",
            )),
            _ => Ok(answer.trim_end().to_owned()),
        }
    };
    within(STEP_TIMEOUT, exchange).await
}

fn expect(answer: &str, cluster: &str) -> Result<(), Failure> {
    if answer == cluster {
        return Ok(());
    }
    Err(Failure::new(
        Symptom::WrongAnswer,
        format!("'{answer}' answers instead of {cluster}"),
    ))
}

async fn within<T>(limit: Duration, step: impl Future<Output = io::Result<T>>) -> Result<T, Failure> {
    let Ok(result) = timeout(limit, step).await else {
        return Err(Failure::new(
            Symptom::Silence,
            format!("no answer within {} s", limit.as_secs()),
        ));
    };

    result.map_err(|error| {
        let symptom = match error.kind() {
            ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof => Symptom::Reset,
            ErrorKind::InvalidData => Symptom::WrongAnswer,
            _ => Symptom::Refusal,
        };
        Failure::new(symptom, error.to_string())
    })
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros().try_into().unwrap_or(u64::MAX)
}
