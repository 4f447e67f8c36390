//! Loopback addresses for a clusterset that runs beside the demo and other tests.
//!
//! The demo has the *block* from 127.10.0.0 to 127.13.255.255. Tests take one of the blocks from 127.128.0.0 on. For example, the
//! demo's 127.11.0.2 is 127.129.0.2 in the first of them. A port of the demo moves too if another program has it on all addresses.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex};

/// The second byte of the demo's first address.
const DEMO: u8 = 10;
/// The brokers and three clusters each have their own second byte.
const WIDTH: u8 = 4;

const DEMO_PORTS: RangeInclusive<u16> = 8080..=8083;
const PORTS_MOVE_BY: u16 = 20_000;

/// A test has a block while it listens at this port of the first broker's address.
const CLAIM_PORT: u16 = 7399;
const BROKER_PORT: u16 = 7400;

/// Leaves most of the 32 blocks to other processes.
const CLAIMED_MAX: usize = 8;

/// The blocks that this process has.
static CLAIMED: Mutex<usize> = Mutex::new(0);
static SEARCHES: AtomicUsize = AtomicUsize::new(0);
static RELEASED: Condvar = Condvar::new();

#[derive(Debug)]
pub(crate) struct Block {
    first: u8,
    claim: Option<TcpListener>,
    taken_ports: Vec<u16>,
}

impl Block {
    pub(crate) const OF_DEMO: Self = Self {
        first: DEMO,
        claim: None,
        taken_ports: Vec::new(),
    };

    /// Takes a block that no process of this machine uses. It waits until there are two processors for each clusterset, or no other
    /// one runs. More of them would only starve each other.
    pub(crate) fn claim() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let claimed_max = (processors / 2).clamp(1, CLAIMED_MAX);
        let claimed = CLAIMED.lock().expect("counting does not panic");
        *RELEASED
            .wait_while(claimed, |claimed| *claimed >= claimed_max)
            .expect("counting does not panic") += 1;

        let claim = |first| {
            let address = |port| SocketAddr::from(([127, first, 0, 1], port));
            let listener = TcpListener::bind(address(CLAIM_PORT)).ok()?;

            // The clusterset of a killed test may still run.
            let is_free = TcpStream::connect(address(BROKER_PORT)).is_err();
            is_free.then(|| Self {
                first,
                claim: Some(listener),
                taken_ports: DEMO_PORTS
                    .filter(|port| TcpListener::bind(address(*port)).is_err())
                    .collect(),
            })
        };

        // The servers of the last test may outlive its block for a moment. So each search begins at another one.
        let blocks = (128..=252).step_by(WIDTH.into());
        let count = blocks.len();
        let free = blocks
            .cycle()
            .skip(SEARCHES.fetch_add(1, Ordering::Relaxed) % count)
            .take(count)
            .find_map(claim);
        free.unwrap_or_else(|| {
            release();
            panic!("no block from 127.128.0.0 on is free; does a server listen at port 7399 or 7400 of all addresses?")
        })
    }

    /// Replaces the demo's addresses in `text` by those of this block.
    pub(crate) fn relocate(&self, text: &str) -> String {
        let prefix = |byte: u8| format!("127.{byte}.");

        let text = (0..WIDTH).fold(text.to_owned(), |text, offset| {
            text.replace(&prefix(DEMO + offset), &prefix(self.first + offset))
        });

        let is_no_digit = |letter: char| !letter.is_ascii_digit();
        let with_port = |piece: &str| {
            let number = piece.trim_end_matches(is_no_digit);
            let moved = self.taken_ports.iter().find(|port| number == port.to_string());
            moved.map_or_else(
                || piece.to_owned(),
                |port| piece.replace(number, &self.port(*port).to_string()),
            )
        };
        text.split_inclusive(is_no_digit).map(with_port).collect()
    }

    /// What the port `of_demo` is in this block.
    pub(crate) fn port(&self, of_demo: u16) -> u16 {
        if self.taken_ports.contains(&of_demo) {
            of_demo + PORTS_MOVE_BY
        } else {
            of_demo
        }
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        if self.claim.take().is_some() {
            release();
        }
    }
}

fn release() {
    *CLAIMED.lock().expect("counting does not panic") -= 1;
    RELEASED.notify_one();
}
