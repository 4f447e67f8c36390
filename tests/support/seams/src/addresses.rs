//! Loopback addresses that belong to one test, also while other test processes run.

use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;

use parking_lot::Mutex;

/// Second bytes of the addresses. The demo uses lower ones, and the end-to-end tests higher ones.
const NETWORKS: Range<u8> = 32..128;

/// A process owns a network while it has this UDP port of the network's first address.
const CLAIM_PORT: u16 = 7399;

/// The blocks of this process that no test has got yet.
static UNUSED: Mutex<Vec<TestAddresses>> = Mutex::new(Vec::new());

/// A block of 256 loopback addresses. No other test gets it while this process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TestAddresses {
    network: u8,
    block: u8,
}

impl TestAddresses {
    /// Takes an unused block.
    ///
    /// # Panics
    /// If other processes own all networks.
    #[must_use]
    pub fn claim() -> Self {
        let mut unused = UNUSED.lock();
        if unused.is_empty() {
            let network = claim_network();
            unused.extend((1..=u8::MAX).map(|block| Self { network, block }));
        }

        unused.pop().expect("a network has blocks")
    }

    /// The address that ends in `host`.
    #[must_use]
    pub fn ip(self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self.network, self.block, host)
    }
}

fn claim_network() -> u8 {
    // Each process begins elsewhere, because the kernel keeps the closed connections of the last one for a minute.
    let first = std::process::id() as usize % NETWORKS.len();
    let mut candidates = NETWORKS.cycle().skip(first).take(NETWORKS.len());

    let claim = |network: &u8| {
        let socket = UdpSocket::bind((Ipv4Addr::new(127, *network, 0, 1), CLAIM_PORT));
        socket.map(std::mem::forget).is_ok()
    };
    candidates
        .find(claim)
        .expect("other test processes own all loopback networks")
}
