//! The relay reads all packets between two nodes from a tun device, and writes them back after their delay.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tappers::{DeviceState, Interface, Tun};

use super::delay::Delays;
use super::node::Node;

/// Name of the device, in the namespace of the bridge.
pub(super) const DEVICE: &str = "relay0";

/// Largest packet, bytes. The device's MTU is 1,500.
const PACKET_MAX: usize = 2_048;

/// Most delayed packets: six seconds at 10,000 a second. Further ones are dropped, as in a full router queue.
const IN_FLIGHT_MAX: usize = 65_536;

/// How long the writer sleeps without packets.
const IDLE: Duration = Duration::from_secs(1);

/// Size of an IPv4 header without options, bytes.
const IPV4_HEADER: usize = 20;

/// The relay's handle. Its threads end with the process.
#[derive(Debug, Clone)]
pub(super) struct Relay {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    in_flight: Mutex<InFlight>,
    sooner: Condvar,
    dropped: AtomicU64,
}

#[derive(Debug)]
struct InFlight {
    delays: Delays,
    rng: StdRng,
    packets: BinaryHeap<Reverse<Packet>>,
    /// Keeps packets with the same time in order.
    next: u64,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Packet {
    due: Instant,
    sequence: u64,
    bytes: Vec<u8>,
}

impl Relay {
    /// Creates the device in the network namespace of the calling thread, and starts the relay.
    ///
    /// # Errors
    /// `/dev/net/tun` is missing, or this user may not use it.
    pub(super) fn start(seed: u64) -> io::Result<Self> {
        let mut tun = Tun::new_named(Interface::new(DEVICE)?)?;
        tun.set_state(DeviceState::Up)?;
        let tun = Arc::new(tun);
        let shared = Arc::new(Shared {
            in_flight: Mutex::new(InFlight {
                delays: Delays::default(),
                rng: StdRng::seed_from_u64(seed),
                packets: BinaryHeap::new(),
                next: 0,
            }),
            sooner: Condvar::new(),
            dropped: AtomicU64::new(0),
        });
        let reader = Arc::clone(&shared);
        let writer = Arc::clone(&shared);
        let from = Arc::clone(&tun);
        let to = tun;
        thread::Builder::new()
            .name("relay-read".into())
            .spawn(move || reader.read(&from))?;
        thread::Builder::new()
            .name("relay-write".into())
            .spawn(move || writer.write(&to))?;
        Ok(Self { shared })
    }

    /// Changes the links for new packets.
    pub(super) fn delay(&self, change: impl FnOnce(&mut Delays)) {
        change(&mut self.shared.in_flight.lock().delays);
    }

    /// Number of packets that were dropped because of the limit.
    pub(super) fn dropped(&self) -> u64 {
        self.shared.dropped.load(Ordering::Relaxed)
    }
}

impl Shared {
    fn read(&self, tun: &Tun) {
        let mut buffer = [0; PACKET_MAX];
        loop {
            let length = match tun.recv(&mut buffer) {
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => {
                    eprintln!("the relay cannot read {DEVICE} and ends: {error}");
                    return;
                }
            };
            let bytes = buffer.get(..length).unwrap_or_default();
            // Ignore the kernel's own IPv6 packets.
            if let Some((from, to)) = endpoints(bytes) {
                self.take(from, to, bytes.to_vec());
            }
        }
    }

    fn take(&self, from: u8, to: u8, bytes: Vec<u8>) {
        let now = Instant::now();
        let mut in_flight = self.in_flight.lock();
        if in_flight.packets.len() >= IN_FLIGHT_MAX {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let InFlight {
            delays,
            rng,
            packets,
            next,
        } = &mut *in_flight;
        let Some(due) = delays.arrival((from, to), bytes.len(), now, rng) else {
            return;
        };
        let is_first = packets.peek().is_none_or(|Reverse(first)| due < first.due);
        packets.push(Reverse(Packet {
            due,
            sequence: *next,
            bytes,
        }));
        *next += 1;
        drop(in_flight);
        if is_first {
            self.sooner.notify_one();
        }
    }

    fn write(&self, tun: &Tun) {
        let mut in_flight = self.in_flight.lock();
        loop {
            let now = Instant::now();
            let wait = match in_flight.packets.peek() {
                Some(Reverse(first)) => first.due.saturating_duration_since(now),
                None => IDLE,
            };
            if !wait.is_zero() {
                self.sooner.wait_for(&mut in_flight, wait);
                continue;
            }
            let Some(Reverse(packet)) = in_flight.packets.pop() else {
                continue;
            };
            if let Err(error) = MutexGuard::unlocked(&mut in_flight, || tun.send(&packet.bytes)) {
                eprintln!("the relay cannot write a packet to {DEVICE}: {error}");
            }
        }
    }
}

/// The sending and receiving node of an IPv4 packet.
fn endpoints(packet: &[u8]) -> Option<(u8, u8)> {
    let header: &[u8; IPV4_HEADER] = packet.first_chunk()?;
    if header[0] >> 4 != 4 {
        return None;
    }
    let address = |at: usize| Ipv4Addr::new(header[at], header[at + 1], header[at + 2], header[at + 3]);
    Some((Node::number_of(address(12)), Node::number_of(address(16))))
}

#[cfg(test)]
mod tests {
    use super::super::{AKS, GKE};
    use super::*;

    #[test]
    fn the_nodes_of_a_packet_are_found() {
        let mut packet = vec![0; IPV4_HEADER];
        packet[0] = 0x45;
        packet[12..16].copy_from_slice(&AKS.address(1).octets());
        packet[16..20].copy_from_slice(&GKE.address(2).octets());
        assert_eq!(endpoints(&packet), Some((AKS.number, GKE.number)));
        packet[0] = 0x60;
        assert_eq!(endpoints(&packet), None, "IPv6");
        assert_eq!(endpoints(&packet[..19]), None, "too short");
    }

    #[test]
    fn packets_are_sent_in_order_of_their_time() {
        let now = Instant::now();
        let packet = |after_ms, sequence| {
            Reverse(Packet {
                due: now + Duration::from_millis(after_ms),
                sequence,
                bytes: vec![],
            })
        };
        let mut heap: BinaryHeap<_> = [packet(30, 0), packet(10, 1), packet(10, 2), packet(20, 3)].into();
        let order: Vec<u64> = std::iter::from_fn(|| heap.pop())
            .map(|Reverse(packet)| packet.sequence)
            .collect();
        assert_eq!(order, [1, 2, 3, 0]);
    }
}
