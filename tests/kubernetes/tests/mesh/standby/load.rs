//! Twenty calls a second from outside the clusters: `queue/main.go`.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;

use tombolo_test_support::go::Source;
use tombolo_test_support::within;

use crate::TIMEOUT;
use crate::pools::now_ms;
use crate::recorded::RecordedProcess;

pub(super) fn program() -> PathBuf {
    let source = Source {
        name: "queue",
        folder: Path::new(env!("CARGO_MANIFEST_DIR")).join("go/queue"),
        package: ".".to_owned(),
        linker_flags: "-s -w".to_owned(),
        is_test: false,
    };
    source.binary().expect("the program is built")
}

pub(super) fn free_address(ip: IpAddr) -> SocketAddr {
    TcpListener::bind((ip, 0))
        .and_then(|listener| listener.local_addr())
        .expect("a free port")
}

pub(super) struct Load(RecordedProcess);

#[derive(Debug)]
pub(super) struct Call {
    pub(super) began_ms: u128,
    pub(super) took_ms: u128,
    /// The serving cluster, or the failure.
    pub(super) answer: String,
}

impl Load {
    /// `meters` are `CLUSTER=ADDRESS`.
    pub(super) fn start(address: &str, meters: &[String]) -> Self {
        Self(RecordedProcess::start(
            Command::new(program())
                .args(["load", &format!("http://{address}/")])
                .args(meters),
        ))
    }

    pub(super) fn calls_since(&self, from_ms: u128) -> Vec<Call> {
        let parse = |line: &str| {
            let mut words = line.strip_suffix('\n')?.splitn(3, ' ');
            Some(Call {
                began_ms: words.next()?.parse().ok()?,
                took_ms: words.next()?.parse().ok()?,
                answer: words.next()?.to_owned(),
            })
        };
        self.0
            .text()
            .split_inclusive('\n')
            .filter_map(parse)
            .filter(|call| call.began_ms >= from_ms)
            .collect()
    }

    /// Waits until `cluster` has served a hundred new calls in a row, and returns them.
    pub(super) fn await_served_by(&self, cluster: &str) -> Vec<Call> {
        let from_ms = now_ms();
        let (calls, _) = within(TIMEOUT, &format!("{cluster} serves all calls"), || {
            let mut calls = self.calls_since(from_ms);
            let last = calls.split_off(calls.len().saturating_sub(100));
            if count(&last, cluster) == 100 {
                Ok(last)
            } else {
                Err(last)
            }
        });
        calls
    }
}

/// The calls whose answer begins with `answer`.
pub(super) fn count(calls: &[Call], answer: &str) -> usize {
    calls
        .iter()
        .filter(|call| call.answer.starts_with(answer))
        .count()
}
