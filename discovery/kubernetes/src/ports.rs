//! Gateway ports: the port numbers on which this cluster's gateways accept flows to imported services. Pure.
//!
//! A number identifies one service port. If it were reassigned too early, a kube-proxy with old rules would send traffic to
//! the wrong service. So each number is recorded on its Service before it is used. After its release it stays in quarantine
//! for [`QUARANTINE`].
//!
//! ```text
//! allocate ──▶ recorded on the Service ──▶ gateways bind it ──▶ slices list it
//!                                                                    │ not needed: slices drop it
//! free ◀── QUARANTINE ── recorded as released, removed from the Service ◀── release
//! ```
//! Only the leader has a [`PortAllocator`]. It loads the records from the API server when it becomes leader. In addition,
//! every replica has a [`PortGuard`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use tombolo_clusterset::mesh::WEBHOOK_PORT;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::snapshot::GatewayPort;
use tombolo_clusterset::{ServiceKey, fnv};

/// The numbers to allocate. They are above the ports on which a gateway accepts tunnels. They are below Linux's ephemeral
/// ports (32768 and up), which outgoing connections of the gateway could occupy.
pub const RANGE: RangeInclusive<u16> = 10_000..=32_767;

/// Numbers in [`RANGE`] at which another process of the pod listens.
const RESERVED: [u16; 1] = [WEBHOOK_PORT];

/// How long a released number stays in quarantine. This is much longer than kube-proxy needs to apply a changed slice. It is
/// also long enough to notice a node that lost its API server.
pub const QUARANTINE: Duration = Duration::from_secs(10 * 60);

/// A port number and its protocol. Each protocol has its own range.
type Number = (Protocol, u16);

/// No gateway port is free.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "no gateway port is left for {protocol}: of {all}, {allocated} are in use and {quarantined} rest for up to {} minutes; import less, or join the clusters to one network", QUARANTINE.as_secs() / 60
)]
pub struct Exhausted {
    pub protocol: Protocol,
    /// Size of the range.
    pub all: usize,
    /// Allocated numbers.
    pub allocated: usize,
    /// Numbers in quarantine.
    pub quarantined: usize,
}

/// Whether a released number may be removed from its Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// No: the record of its release is not stored yet.
    Storing,
    /// Yes: the record is stored.
    Stored,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Quarantine {
    since_unix_ms: u64,
    /// Number of the first record that contains it.
    record: u64,
}

/// Allocates gateway ports to services and keeps released ones in quarantine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortAllocator {
    range: RangeInclusive<u16>,
    allocated: BTreeMap<ServiceKey, BTreeMap<GatewayPort, u16>>,
    used: BTreeMap<Number, ServiceKey>,
    quarantined: BTreeMap<Number, Quarantine>,
    /// Number of the last record.
    records: u64,
    /// Number of the newest stored record.
    stored: u64,
    changed: bool,
}

/// Data of the ConfigMap: for each protocol, the released numbers with the Unix time of their release, in seconds.
pub type Record = BTreeMap<String, String>;

impl PortAllocator {
    /// Loads the state from its records. `allocated` comes from the Services and `released` from the ConfigMap. `listed` are
    /// numbers in gateway slices; those that no Service records start a quarantine. If two services have the same number,
    /// the first one keeps it.
    #[must_use]
    pub fn load(
        range: RangeInclusive<u16>,
        allocated: impl IntoIterator<Item = (ServiceKey, GatewayPort, u16)>,
        released: &Record,
        listed: impl IntoIterator<Item = Number>,
        now_unix_ms: u64,
    ) -> Self {
        let mut allocator = Self {
            range,
            allocated: BTreeMap::new(),
            used: BTreeMap::new(),
            quarantined: BTreeMap::new(),
            records: 0,
            stored: 0,
            changed: false,
        };
        for (service, port, number) in allocated {
            let free = !allocator.used.contains_key(&(port.protocol, number));
            if free && allocator.range.contains(&number) && !RESERVED.contains(&number) {
                allocator.used.insert((port.protocol, number), service.clone());
                allocator
                    .allocated
                    .entry(service)
                    .or_default()
                    .insert(port, number);
            } else {
                allocator.quarantine((port.protocol, number), now_unix_ms);
            }
        }
        for (number, since_unix_ms) in read(released) {
            let entry = Quarantine {
                // Limit the time, in case the clock was ahead. Otherwise the quarantine would last too long.
                since_unix_ms: since_unix_ms.min(now_unix_ms),
                record: 0,
            };
            if !allocator.used.contains_key(&number) {
                allocator.quarantined.entry(number).or_insert(entry);
            }
        }
        for number in listed {
            if !allocator.used.contains_key(&number) {
                allocator.quarantine(number, now_unix_ms);
            }
        }
        allocator.end_quarantines(now_unix_ms);
        allocator
    }

    /// The number that `service` has for `port`.
    #[must_use]
    pub fn number_of(&self, service: &ServiceKey, port: &GatewayPort) -> Option<u16> {
        self.allocated.get(service)?.get(port).copied()
    }

    /// All numbers of `service`.
    #[must_use]
    pub fn of(&self, service: &ServiceKey) -> BTreeMap<GatewayPort, u16> {
        self.allocated.get(service).cloned().unwrap_or_default()
    }

    /// How many numbers are allocated, and how many are in quarantine.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.used.len(), self.quarantined.len())
    }

    /// The number of `service` for `port`. Allocates one if necessary. It must be recorded on the Service before it is used.
    ///
    /// # Errors
    /// [`Exhausted`] if no number is free.
    pub fn allocate(
        &mut self,
        service: &ServiceKey,
        port: &GatewayPort,
        now_unix_ms: u64,
    ) -> Result<u16, Exhausted> {
        if let Some(number) = self.number_of(service, port) {
            return Ok(number);
        }
        self.end_quarantines(now_unix_ms);
        let number = self.find_free(service, port)?;
        self.used.insert((port.protocol, number), service.clone());
        self.allocated
            .entry(service.clone())
            .or_default()
            .insert(port.clone(), number);
        Ok(number)
    }

    /// Releases the number of `service` for `port`. No slice may list it. Repeat the call until it returns
    /// [`Release::Stored`], remove the number from the Service, and then call [`PortAllocator::removed_from_service`].
    pub fn release(&mut self, service: &ServiceKey, port: &GatewayPort, now_unix_ms: u64) -> Release {
        let Some(number) = self.number_of(service, port) else {
            return Release::Stored;
        };
        let number = (port.protocol, number);
        match self.quarantined.get(&number) {
            Some(entry) if entry.record <= self.stored => Release::Stored,
            Some(_) => Release::Storing,
            None => {
                self.quarantine(number, now_unix_ms);
                Release::Storing
            }
        }
    }

    /// Cancels the release of `port`, because `service` needs it again.
    pub fn cancel_release(&mut self, service: &ServiceKey, port: &GatewayPort) {
        if let Some(number) = self.number_of(service, port) {
            self.changed |= self.quarantined.remove(&(port.protocol, number)).is_some();
        }
    }

    /// Frees the number for `port` after it was removed from the Service.
    pub fn removed_from_service(&mut self, service: &ServiceKey, port: &GatewayPort) {
        let Some(ports) = self.allocated.get_mut(service) else {
            return;
        };
        if let Some(number) = ports.remove(port) {
            self.used.remove(&(port.protocol, number));
        }
        if ports.is_empty() {
            self.allocated.remove(service);
        }
    }

    fn quarantine(&mut self, number: Number, now_unix_ms: u64) {
        let entry = Quarantine {
            since_unix_ms: now_unix_ms,
            record: self.records + 1,
        };
        self.quarantined.insert(number, entry);
        self.changed = true;
    }

    /// The next record to store, with its number for [`PortAllocator::record_stored`]. None if nothing changed.
    pub fn next_record(&mut self, now_unix_ms: u64) -> Option<(u64, Record)> {
        if !std::mem::take(&mut self.changed) {
            return None;
        }
        self.end_quarantines(now_unix_ms);
        self.changed = false;
        self.records += 1;
        Some((self.records, write(&self.quarantined)))
    }

    /// Record number `record` is stored.
    pub fn record_stored(&mut self, record: u64) {
        self.stored = self.stored.max(record);
    }

    /// The last record could not be stored and must be created again.
    pub fn record_failed(&mut self) {
        self.changed = true;
    }

    fn end_quarantines(&mut self, now_unix_ms: u64) {
        let quarantine = u64::try_from(QUARANTINE.as_millis()).unwrap_or(u64::MAX);
        let used = &self.used;
        // A number stays in quarantine as long as a Service records it.
        self.quarantined.retain(|number, entry| {
            used.contains_key(number) || now_unix_ms.saturating_sub(entry.since_unix_ms) < quarantine
        });
    }

    /// Starts the search at a hash of the service and port. So most services get the same numbers again if all records are
    /// lost.
    fn find_free(&self, service: &ServiceKey, port: &GatewayPort) -> Result<u16, Exhausted> {
        let protocol = port.protocol;
        let free = |number: &u16| {
            let is_reserved = RESERVED.contains(number);
            let number = (protocol, *number);
            !is_reserved && !self.used.contains_key(&number) && !self.quarantined.contains_key(&number)
        };
        let first = *self.range.start();
        let len = self.range.len() as u64;
        let begin = fnv::of(&format!("{service} {port:?}"))
            .checked_rem(len)
            .unwrap_or(0);
        let at = |step: u64| u16::try_from((begin + step) % len).map_or(first, |offset| first + offset);
        let of_protocol = |(own, _): &&Number| *own == protocol;
        (0..len).map(at).find(free).ok_or_else(|| Exhausted {
            protocol,
            all: self
                .range
                .clone()
                .filter(|number| !RESERVED.contains(number))
                .count(),
            allocated: self.used.keys().filter(of_protocol).count(),
            quarantined: self
                .quarantined
                .keys()
                .filter(|number| of_protocol(number) && !self.used.contains_key(number))
                .count(),
        })
    }
}

/// The format is `{"TCP": "10001:1732185600 …"}`. An entry has 17 bytes, so all numbers of both protocols fit into one
/// ConfigMap (1 MiB).
fn write(quarantined: &BTreeMap<Number, Quarantine>) -> Record {
    let mut record = Record::new();
    for ((protocol, number), entry) in quarantined {
        let text = record.entry(protocol.as_str().to_owned()).or_default();
        if !text.is_empty() {
            text.push(' ');
        }
        text.push_str(&format!("{number}:{}", entry.since_unix_ms / 1_000));
    }
    record
}

/// Parses a record. Invalid entries are ignored, because an operator may have edited it.
fn read(record: &Record) -> impl Iterator<Item = (Number, u64)> + '_ {
    let of_protocol = |protocol: Protocol| record.get(protocol.as_str()).map(|text| (protocol, text));
    [Protocol::Tcp, Protocol::Udp]
        .into_iter()
        .filter_map(of_protocol)
        .flat_map(|(protocol, text)| {
            text.split(' ').filter_map(move |entry| {
                let (number, seconds) = entry.split_once(':')?;
                let seconds: u64 = seconds.parse().ok()?;
                Some(((protocol, number.parse().ok()?), seconds.saturating_mul(1_000)))
            })
        })
}

/// Remembers which service last used each number on this replica. It protects against a wrong allocation, for example by two
/// leaders at once or after a restore of a Service. The gateway of this replica never reassigns a number within
/// [`QUARANTINE`].
#[derive(Debug, Default)]
pub struct PortGuard {
    last_used: BTreeMap<Number, (ServiceKey, Instant)>,
}

impl PortGuard {
    /// The ports of `service` that the gateway may bind at `now`.
    pub fn admit(
        &mut self,
        service: &ServiceKey,
        ports: impl IntoIterator<Item = (GatewayPort, u16)>,
        now: Instant,
    ) -> BTreeMap<GatewayPort, u16> {
        let mut admitted = BTreeMap::new();
        for (port, number) in ports {
            let last_used = self.last_used.get(&(port.protocol, number));
            let is_taken = last_used.is_some_and(|(other, at)| {
                other != service && now.saturating_duration_since(*at) < QUARANTINE
            });
            if !is_taken {
                self.last_used
                    .insert((port.protocol, number), (service.clone(), now));
                admitted.insert(port, number);
            }
        }
        admitted
    }

    /// Renews the entries that are `in_use` at `now`, and forgets those older than the quarantine.
    pub fn refresh(&mut self, in_use: &BTreeSet<(Number, ServiceKey)>, now: Instant) {
        self.last_used.retain(|number, (service, at)| {
            if in_use.contains(&(*number, service.clone())) {
                *at = now;
            }
            now.saturating_duration_since(*at) < QUARANTINE
        });
    }
}

#[cfg(test)]
mod tests;
