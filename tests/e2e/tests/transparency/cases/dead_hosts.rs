//! The host of a server falls silent. The client has short TCP timers, which end a direct connection.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::RwLock;
use tombolo_test_support::eventually;

use super::peer::{Server, TIMEOUT, connect};
use crate::transparency::lab::{Lab, Running, Service, Way};

const WAYS: [Way; 4] = [Way::Direct, Way::One, Way::Pair, Way::Far];

/// The `tcp_user_timeout` of the clients of dead hosts, in milliseconds.
const USER_TIMEOUT_MS: u32 = 5_000;

/// How much later than the direct connection the others may end.
const DELAY_MAX: Duration = Duration::from_secs(15);

/// A gap that a connection survives although its endpoint has left.
const SHORT_GAP: Duration = Duration::from_secs(2);

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn connections_to_a_dead_host_that_has_left_end_and_all_others_survive() {
    let mut lab = Lab::new();
    let [dead, listed, short_gap, stopped] = [(); 4].map(|()| WAYS.map(|way| lab.service(way, "tcp", 1)));
    let lab = lab.start();

    let may_read = Arc::new(RwLock::new(()));
    let _servers = [&dead, &listed, &short_gap].map(|services| echo(services, &Arc::default()));
    let _stopped_servers = echo(&stopped, &may_read);
    let [mut querying, idle] = [(); 2].map(|()| sessions(&lab, &dead).map(with_short_timers));
    let [mut in_gap, mut in_short_gap, mut unread] =
        [&listed, &short_gap, &stopped].map(|services| sessions(&lab, services));

    let stop = may_read.write();
    let sent = unread.each_mut().map(fill);
    let [_death, gap, short] = [&dead, &listed, &short_gap].map(Outage::begin);
    let began = Instant::now();
    lab.remove_endpoints(&Vec::from_iter(dead.iter().chain(&short_gap).chain(&stopped)));

    for stream in querying.iter_mut().chain(&mut in_gap).chain(&mut in_short_gap) {
        stream.write_all(b"?").expect("the query is sent");
    }
    #[expect(clippy::disallowed_methods, reason = "the time is the length of the gap")]
    thread::sleep(SHORT_GAP);
    drop(short);

    let ends = Vec::from_iter(
        querying
            .into_iter()
            .chain(idle)
            .map(|stream| await_failure(stream, began)),
    );
    assert!(ends.iter().all(|end| *end < ends[0] + DELAY_MAX), "{ends:?}");

    drop((gap, stop));
    for stream in in_gap.iter_mut().chain(&mut in_short_gap) {
        stream
            .read_exact(&mut [0])
            .expect("the connection survives its gap");
    }
    for (stream, bytes) in unread.iter_mut().zip(sent) {
        stream
            .read_exact(&mut vec![0; bytes])
            .expect("the stopped reader continues");
    }
}

#[test]
#[ignore = "takes minutes; `make transparency` runs it"]
fn connections_to_a_dead_host_that_is_listed_end_after_two_minutes() {
    let mut lab = Lab::new();
    let services = WAYS.map(|way| lab.service(way, "tcp", 1));
    let lab = lab.start();
    let _servers = echo(&services, &Arc::default());
    let [_, proxied @ ..] = sessions(&lab, &services);

    let _death = Outage::begin(&services);
    let began = Instant::now();
    thread::scope(|scope| {
        for mut stream in proxied {
            scope.spawn(move || {
                stream.set_read_timeout(Some(5 * TIMEOUT)).expect("an option");
                stream.write_all(b"?").expect("the query is sent");

                let end = await_failure(stream, began);
                assert!((120..140).contains(&end.as_secs()), "{end:?}");
            });
        }
    });
}

/// Servers that read only while `may_read` is unlocked.
fn echo(services: &[Service; 4], may_read: &Arc<RwLock<()>>) -> [Server; 4] {
    services.each_ref().map(|service| {
        let may_read = Arc::clone(may_read);
        Server::start(service.servers[0], move |stream| {
            let mut buffer = vec![0; 65_536];
            while let length @ 1.. = stream.read(&mut buffer)? {
                drop(may_read.read());
                stream.write_all(&buffer[..length])?;
            }
            Ok(())
        })
    })
}

fn sessions(lab: &Running, services: &[Service; 4]) -> [TcpStream; 4] {
    let greet = |stream: &mut TcpStream| -> io::Result<()> {
        stream.write_all(&[0])?;
        stream.read_exact(&mut [0])
    };

    services.each_ref().map(|service| {
        let address = lab.address(service);
        eventually(TIMEOUT, "the server is reachable", || {
            TcpStream::connect(address).is_ok_and(|mut stream| greet(&mut stream).is_ok())
        });

        let mut stream = connect(address);
        greet(&mut stream).expect("the server answers");
        stream
    })
}

fn with_short_timers(stream: TcpStream) -> TcpStream {
    setsockopt(&stream, sockopt::TcpUserTimeout, &USER_TIMEOUT_MS).expect("an option");
    setsockopt(&stream, sockopt::TcpKeepIdle, &1).expect("an option");
    setsockopt(&stream, sockopt::TcpKeepInterval, &1).expect("an option");
    setsockopt(&stream, sockopt::KeepAlive, &true).expect("an option");
    stream
}

/// Writes until all buffers on the way are full. Returns the number of bytes.
fn fill(stream: &mut TcpStream) -> usize {
    stream
        .set_write_timeout(Some(Duration::from_millis(100)))
        .expect("an option");
    std::iter::from_fn(|| stream.write(&[0; 65_536]).ok()).sum()
}

fn await_failure(mut stream: TcpStream, since: Instant) -> Duration {
    let read = stream.read(&mut [0]).map_err(|error| error.kind());
    assert!(
        matches!(read, Err(ErrorKind::ConnectionReset | ErrorKind::TimedOut)),
        "{stream:?}: {read:?}"
    );
    since.elapsed()
}

/// Drops the packets of some endpoints, until it is dropped.
struct Outage(String);

impl Outage {
    fn begin(services: &[Service; 4]) -> Self {
        let table = format!("ip {}", services[0].name);
        let mut rules =
            format!("add table {table}; add chain {table} in {{ type filter hook input priority 0; }};");
        for endpoint in services.iter().flat_map(|service| &service.endpoints) {
            for end in ["s", "d"] {
                rules += &format!(
                    "add rule {table} in ip {end}addr {} tcp {end}port {} drop;",
                    endpoint.ip(),
                    endpoint.port()
                );
            }
        }

        nft(&rules);
        Self(table)
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        nft(&format!("delete table {}", self.0));
    }
}

fn nft(commands: &str) {
    assert!(
        Command::new("nft")
            .arg(commands)
            .status()
            .expect("nft runs")
            .success(),
        "{commands}"
    );
}
