//! Virtual IPs: one for each import and IP family, and one for each endpoint of a headless import that is not directly reachable.
//!
//! A holder keeps its address as long as it exists, also across restarts. After its release, the address is in quarantine:
//! clients may still use it, so only the previous holder can get it back during that time.
//!
//! Pure: the caller must store [`VipBook::to_record`] before it uses new addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::{ClusterId, Label, ServiceKey, fnv};

/// How long a released address is reserved for its previous holder. Longer than any DNS cache keeps an answer with a TTL
/// of 5 s, and longer than most client connection pools keep an address.
pub const QUARANTINE: Duration = Duration::from_secs(10 * 60);

/// So many released addresses stay reserved until their range is full. A clock that jumps then ends no quarantine.
const RESTING_KEPT: usize = 256;

/// Most stand-in addresses of one service. Enough for typical headless services (message brokers, databases), and a limit on the
/// number of gateway listeners per service.
pub const MAX_STAND_INS: usize = 64;

/// Most usable addresses of a range: one hundred for each of the 10,000 services of the largest clusterset. An IPv6 range can be
/// much larger.
const MAX_RANGE: u128 = 1 << 20;

/// Format version of `vips.json` that this build reads and writes.
pub const VIPS_VERSION: u32 = 1;

/// The owner of an address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// An import, in one IP family.
    Import {
        /// The imported service.
        service: ServiceKey,
        /// True for IPv6.
        v6: bool,
    },
    /// An endpoint of a headless import, in a cluster on another network.
    StandIn {
        /// The imported service.
        service: ServiceKey,
        /// Cluster of the endpoint.
        cluster: ClusterId,
        /// Address of the endpoint in that cluster. With a host name, the unspecified address of its family.
        endpoint: IpAddr,
        /// Host name of the endpoint.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        hostname: Option<Label>,
    },
}

impl Holder {
    /// The clusterset IP of `service` in `family`.
    #[must_use]
    pub fn import(service: &ServiceKey, family: IpFamily) -> Self {
        Self::Import {
            service: service.clone(),
            v6: family == IpFamily::V6,
        }
    }

    /// The stand-in of the endpoint at `address`. With a host name, it is the same for all addresses of a family.
    #[must_use]
    pub fn stand_in(
        service: &ServiceKey,
        cluster: &ClusterId,
        address: IpAddr,
        hostname: Option<&Label>,
    ) -> Self {
        Self::StandIn {
            service: service.clone(),
            cluster: cluster.clone(),
            endpoint: match (hostname, address) {
                (None, _) => address,
                (Some(_), IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
                (Some(_), IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            },
            hostname: hostname.cloned(),
        }
    }

    fn family(&self) -> IpFamily {
        match self {
            Self::Import { v6: false, .. } => IpFamily::V4,
            Self::Import { v6: true, .. } => IpFamily::V6,
            Self::StandIn { endpoint, .. } => IpFamily::of(*endpoint),
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Import { service, .. } => write!(f, "import {service}"),
            Self::StandIn {
                service,
                cluster,
                hostname: Some(name),
                ..
            } => write!(f, "pod {name} of {service} in {cluster}"),
            Self::StandIn {
                service,
                cluster,
                endpoint,
                hostname: None,
            } => write!(f, "endpoint {endpoint} of {service} in {cluster}"),
        }
    }
}

/// Why no address can be assigned.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VipError {
    /// No range is configured for this family.
    #[error("no {} range is configured; set agent.{} in cluster.toml", .family.as_str(), if *.family == IpFamily::V4 { "vip_range" } else { "vip_range_v6" })]
    NoRange {
        /// The IP family.
        family: IpFamily,
    },
    /// Every address is in use or in quarantine.
    #[error("the range {range} has no free address: {held} are in use and {resting} are in quarantine for up to {} minutes; widen it in cluster.toml", QUARANTINE.as_secs() / 60)]
    Exhausted {
        /// The range.
        range: IpNet,
        /// Addresses in use.
        held: usize,
        /// Addresses in quarantine.
        resting: usize,
    },
    /// `vips.json` cannot be stored, so no new address may be assigned.
    #[error(
        "it has no address, because vips.json cannot be stored ({reason}); check the disk of the agent's data_dir"
    )]
    NotStored {
        /// The error of the disk.
        reason: String,
    },
}

/// An address in quarantine. The field names are part of `vips.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Resting {
    holder: Holder,
    since_unix_ms: u64,
}

/// The assigned addresses, and the addresses in quarantine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VipBook {
    ranges: Vec<IpNet>,
    held: BTreeMap<Holder, IpAddr>,
    /// The values of `held`.
    in_use: BTreeSet<IpAddr>,
    resting: BTreeMap<IpAddr, Resting>,
    changed: bool,
    /// Holders that got an address since the book was last stored.
    unstored: Vec<Holder>,
    /// Why no new address may be assigned. None while the book can be stored.
    closed: Option<String>,
    /// Whether a holder got no address because a range is exhausted.
    has_waiting_holder: bool,
    /// Families without a free address. Avoids searching a full range again before a quarantine ends.
    full: BTreeSet<IpFamily>,
}

/// The book in the format of `vips.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VipRecord {
    /// Version of this format.
    pub version: u32,
    held: Vec<(Holder, IpAddr)>,
    resting: Vec<(IpAddr, Resting)>,
}

impl VipBook {
    /// An empty book. Only the first range of each IP family is used.
    #[must_use]
    pub fn new(ranges: Vec<IpNet>) -> Self {
        Self {
            ranges,
            held: BTreeMap::new(),
            in_use: BTreeSet::new(),
            resting: BTreeMap::new(),
            changed: false,
            unstored: Vec::new(),
            closed: None,
            has_waiting_holder: false,
            full: BTreeSet::new(),
        }
    }

    /// Restores a stored book. Drops addresses outside `ranges`, because the operator has changed the range.
    #[must_use]
    pub fn restore(ranges: Vec<IpNet>, record: VipRecord) -> Self {
        let mut book = Self::new(ranges);
        for (holder, address) in record.held {
            let ours = book
                .range(holder.family())
                .is_some_and(|range| usable(range, address));
            if ours && book.in_use.insert(address) {
                book.held.insert(holder, address);
            }
        }
        for (address, resting) in record.resting {
            if book.ranges.iter().any(|range| usable(*range, address)) && !book.in_use.contains(&address) {
                book.resting.insert(address, resting);
            }
        }
        book
    }

    /// The record to store.
    #[must_use]
    pub fn to_record(&self) -> VipRecord {
        VipRecord {
            version: VIPS_VERSION,
            held: self
                .held
                .iter()
                .map(|(holder, address)| (holder.clone(), *address))
                .collect(),
            resting: self
                .resting
                .iter()
                .map(|(address, resting)| (*address, resting.clone()))
                .collect(),
        }
    }

    /// Whether the book changed since the last call. It must then be stored before its new addresses are used. Always false
    /// between [`VipBook::revoke_unstored`] and [`VipBook::allow_new_addresses`]; the change is reported afterwards.
    pub fn take_changed(&mut self) -> bool {
        self.closed.is_none() && std::mem::take(&mut self.changed)
    }

    /// The last record was stored.
    pub fn stored(&mut self) {
        self.unstored.clear();
    }

    /// The last record could not be stored. Revokes the addresses that were assigned since, and assigns no new ones until
    /// [`VipBook::allow_new_addresses`]. Revoked addresses are in quarantine for their holders. Returns the number of revoked addresses.
    pub fn revoke_unstored(&mut self, reason: &str, now_unix_ms: u64) -> usize {
        let revoked = std::mem::take(&mut self.unstored);
        for holder in &revoked {
            self.release(holder, now_unix_ms);
        }
        self.changed = true;
        self.closed = Some(reason.to_owned());
        revoked.len()
    }

    /// Allows new addresses again. Returns false if they were allowed already.
    pub fn allow_new_addresses(&mut self) -> bool {
        self.closed.take().is_some()
    }

    /// The current address of `holder`.
    #[must_use]
    pub fn held(&self, holder: &Holder) -> Option<IpAddr> {
        self.held.get(holder).copied()
    }

    /// Assigns an address to `holder`: its current one, its previous one if that is still in quarantine, or a free one.
    ///
    /// # Errors
    /// [`VipError`] if its family has no range or no free address, or if the book cannot be stored.
    pub fn assign(&mut self, holder: &Holder, now_unix_ms: u64) -> Result<IpAddr, VipError> {
        if let Some(address) = self.held.get(holder) {
            return Ok(*address);
        }
        let family = holder.family();
        let range = self.range(family).ok_or(VipError::NoRange { family })?;
        if let Some(reason) = self.closed.clone() {
            return Err(VipError::NotStored { reason });
        }
        if self.resting.len() > RESTING_KEPT || self.find_free(range, holder).is_none() {
            self.end_quarantines(now_unix_ms);
        }
        let address = match self.resting.iter().find(|(_, resting)| &resting.holder == holder) {
            Some((address, _)) => *address,
            None => self.find_free(range, holder).ok_or_else(|| {
                self.has_waiting_holder = true;
                self.full.insert(family);
                self.exhausted(range)
            })?,
        };
        self.resting.remove(&address);
        self.held.insert(holder.clone(), address);
        self.in_use.insert(address);
        self.unstored.push(holder.clone());
        self.changed = true;
        Ok(address)
    }

    /// Gives the address of `old` to `new`, unless that has one or can get one back.
    pub fn rename(&mut self, old: &Holder, new: &Holder) {
        let Some(address) = self.held(old) else { return };
        if self.held.contains_key(new) || self.resting.values().any(|resting| resting.holder == *new) {
            return;
        }

        self.held.remove(old);
        self.held.insert(new.clone(), address);
        self.changed = true;
    }

    /// Releases the addresses of all holders that are not in `live`. Their quarantine starts now.
    pub fn release_all_except(&mut self, live: &BTreeSet<Holder>, now_unix_ms: u64) {
        let gone: Vec<Holder> = self
            .held
            .keys()
            .filter(|holder| !live.contains(*holder))
            .cloned()
            .collect();
        for holder in gone {
            self.release(&holder, now_unix_ms);
        }
    }

    fn release(&mut self, holder: &Holder, now_unix_ms: u64) {
        if let Some((holder, address)) = self.held.remove_entry(holder) {
            self.in_use.remove(&address);
            let resting = Resting {
                holder,
                since_unix_ms: now_unix_ms,
            };
            self.resting.insert(address, resting);
            self.changed = true;
        }
    }

    /// When the next quarantine ends, milliseconds since the Unix epoch. None if no holder is waiting for an address.
    #[must_use]
    pub fn free_at(&self) -> Option<u64> {
        let ends = self.resting.values();
        let ends = ends.map(|resting| resting.since_unix_ms.saturating_add(quarantine_ms()));
        ends.min().filter(|_| self.has_waiting_holder)
    }

    /// Returns whether a holder waits for a free address, and resets that state. The caller must then assign its address again.
    pub fn take_waiting(&mut self) -> bool {
        std::mem::take(&mut self.has_waiting_holder)
    }

    fn range(&self, family: IpFamily) -> Option<IpNet> {
        self.ranges
            .iter()
            .copied()
            .find(|range| IpFamily::of(range.network()) == family)
    }

    fn end_quarantines(&mut self, now_unix_ms: u64) {
        let before = self.resting.len();
        self.resting
            .retain(|_, resting| now_unix_ms.saturating_sub(resting.since_unix_ms) < quarantine_ms());
        if self.resting.len() != before {
            self.changed = true;
            self.full.clear();
        }
    }

    /// Starts the search at the hash of the holder, so that a lost book is mostly rebuilt with the same addresses.
    fn find_free(&self, range: IpNet, holder: &Holder) -> Option<IpAddr> {
        if self.full.contains(&holder.family()) {
            return None;
        }
        let is_free =
            |address: &IpAddr| !self.in_use.contains(address) && !self.resting.contains_key(address);
        let size = offsets(range);
        let start = u128::from(fnv::of(&holder.to_string()))
            .checked_rem(size)
            .unwrap_or_default();
        (0..size)
            .map(|step| address_at(range, 1 + (start + step) % size))
            .find(is_free)
    }

    fn exhausted(&self, range: IpNet) -> VipError {
        let within = |address: &&IpAddr| range.contains(*address);
        VipError::Exhausted {
            range,
            held: self.in_use.iter().filter(within).count(),
            resting: self.resting.keys().filter(within).count(),
        }
    }
}

fn quarantine_ms() -> u64 {
    u64::try_from(QUARANTINE.as_millis()).unwrap_or(u64::MAX)
}

/// The number of usable addresses in `range`: without the first and the last, which IPv4 uses for network and broadcast.
fn offsets(range: IpNet) -> u128 {
    let bits = u32::from(range.max_prefix_len() - range.prefix_len());
    let all = 1_u128.checked_shl(bits).unwrap_or(u128::MAX);
    all.saturating_sub(2).min(MAX_RANGE)
}

fn address_at(range: IpNet, offset: u128) -> IpAddr {
    match range.network() {
        IpAddr::V4(base) => {
            let offset = u32::try_from(offset).unwrap_or_default();
            IpAddr::V4(Ipv4Addr::from_bits(base.to_bits().wrapping_add(offset)))
        }
        IpAddr::V6(base) => IpAddr::V6(Ipv6Addr::from_bits(base.to_bits().wrapping_add(offset))),
    }
}

fn usable(range: IpNet, address: IpAddr) -> bool {
    let offset = match (range.network(), address) {
        (IpAddr::V4(base), IpAddr::V4(address)) => u128::from(address.to_bits().wrapping_sub(base.to_bits())),
        (IpAddr::V6(base), IpAddr::V6(address)) => address.to_bits().wrapping_sub(base.to_bits()),
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return false,
    };
    (1..=offsets(range)).contains(&offset)
}

#[cfg(test)]
mod tests;
