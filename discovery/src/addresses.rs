//! Addresses of imports: from the agent's own ranges, or from the platform.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::model::snapshot::GatewayPort;
use tombolo_clusterset::turns::round_robin;
use tombolo_clusterset::{Readiness, ServiceKey};

use crate::platform::{AssignedAddresses, AssignmentProblem};
pub use crate::stand_ins::RemoteEndpoint;
use crate::stand_ins::RemotePods;
use crate::vip::{Holder, MAX_STAND_INS, VipBook};

/// Where addresses come from.
#[derive(Debug)]
pub enum Addresses {
    /// The agent's own ranges; gateways and sidecars listen on its addresses.
    Book(Box<VipBook>),
    /// Assigned by the platform.
    Platform(PlatformAssigned),
}

/// The addresses that the platform has assigned so far.
#[derive(Debug, Default)]
pub struct PlatformAssigned {
    services: BTreeMap<ServiceKey, AssignedAddresses>,
    is_known: bool,
}

/// Remote endpoints of a headless service that are reachable only through a local address of their own.
#[derive(Debug, Default)]
pub(crate) struct RemoteEndpoints {
    /// They get addresses first.
    pub(crate) ready: BTreeSet<RemoteEndpoint>,
    /// They get the addresses that are left.
    pub(crate) terminating: BTreeSet<RemoteEndpoint>,
    /// They keep an address of the platform, if there is room.
    pub(crate) unready: BTreeSet<RemoteEndpoint>,
    /// The pods of all that are listed.
    pub(crate) pods: RemotePods,
}

impl RemoteEndpoints {
    /// The stand-ins in `vacant` wait for their pods, like those of unready ones.
    pub(crate) fn new(pods: RemotePods, vacant: BTreeSet<RemoteEndpoint>) -> Self {
        let mut remotes = Self {
            unready: vacant,
            ..Self::default()
        };

        for (key, pod) in &pods {
            let of_readiness = match pod.readiness {
                Readiness::NotReady => &mut remotes.unready,
                Readiness::Terminating => &mut remotes.terminating,
                Readiness::Ready => &mut remotes.ready,
            };
            of_readiness.insert(key.clone());
        }

        Self { pods, ..remotes }
    }
}

/// The addresses of one service.
#[derive(Debug, Default)]
pub(crate) struct ServiceAddresses {
    pub(crate) ips: Vec<IpAddr>,
    /// The local address of each remote endpoint that has one.
    pub(crate) stand_ins: BTreeMap<RemoteEndpoint, IpAddr>,
    pub(crate) gateway_ports: BTreeMap<GatewayPort, u16>,
    /// The remote endpoints that need a local address.
    pub(crate) wanted_stand_ins: BTreeSet<RemoteEndpoint>,
    pub(crate) problem: Option<AssignmentProblem>,
    /// The service's entries in the agent's own book.
    pub(crate) holders: BTreeSet<Holder>,
}

impl From<VipBook> for Addresses {
    fn from(book: VipBook) -> Self {
        Self::Book(Box::new(book))
    }
}

impl Addresses {
    /// Addresses from a platform that has not reported any yet.
    #[must_use]
    pub fn from_platform() -> Self {
        Self::Platform(PlatformAssigned::default())
    }

    /// Updates the addresses that the platform has assigned to some services. Returns the services that changed.
    pub fn update(&mut self, assigned: BTreeMap<ServiceKey, AssignedAddresses>) -> BTreeSet<ServiceKey> {
        let Self::Platform(platform) = self else {
            return BTreeSet::new();
        };
        platform.is_known = true;
        let mut changed = BTreeSet::new();
        for (key, addresses) in assigned {
            let before = if addresses.is_empty() {
                platform.services.remove(&key)
            } else {
                platform.services.insert(key.clone(), addresses)
            };
            if before.as_ref() != platform.services.get(&key) {
                changed.insert(key);
            }
        }
        changed
    }

    /// Whether the already assigned addresses are known.
    #[must_use]
    pub fn is_known(&self) -> bool {
        match self {
            Self::Book(_) => true,
            Self::Platform(platform) => platform.is_known,
        }
    }

    /// Whether the platform assigns the addresses. It then also routes the flows to them.
    #[must_use]
    pub fn is_from_platform(&self) -> bool {
        matches!(self, Self::Platform(_))
    }

    /// What the platform has assigned to `key`.
    pub(crate) fn of_platform(&self, key: &ServiceKey) -> Option<&AssignedAddresses> {
        match self {
            Self::Book(_) => None,
            Self::Platform(platform) => platform.services.get(key),
        }
    }

    /// The addresses of `key`: one for each of `families`, and a local address for each of `remotes`, as far as available.
    ///
    /// An endpoint that is unready for a while gets the same address back. The platform keeps the address for it; the book does
    /// not assign it to others during the quarantine.
    pub(crate) fn assign(
        &mut self,
        key: &ServiceKey,
        families: &[IpFamily],
        remotes: &RemoteEndpoints,
        now_unix_ms: u64,
    ) -> ServiceAddresses {
        match self {
            Self::Book(book) => assign_from_book(book, key, families, remotes, now_unix_ms),
            Self::Platform(platform) => {
                let none = AssignedAddresses::default();
                assigned_by_platform(platform.services.get(key).unwrap_or(&none), remotes)
            }
        }
    }

    /// The agent's own book. None if the platform assigns the addresses.
    #[must_use]
    pub fn book(&self) -> Option<&VipBook> {
        match self {
            Self::Book(book) => Some(book),
            Self::Platform(_) => None,
        }
    }

    /// The agent's own book, mutable.
    pub fn book_mut(&mut self) -> Option<&mut VipBook> {
        match self {
            Self::Book(book) => Some(book),
            Self::Platform(_) => None,
        }
    }
}

fn assign_from_book(
    book: &mut VipBook,
    key: &ServiceKey,
    families: &[IpFamily],
    remotes: &RemoteEndpoints,
    now_unix_ms: u64,
) -> ServiceAddresses {
    let holder = |remote: &RemoteEndpoint| {
        let hostname = remotes.pods.get(remote).and_then(|pod| pod.name.host());
        Holder::stand_in(key, &remote.0, remote.1, hostname)
    };

    // A stand-in that was assigned by address stays with its pod.
    for remote in remotes.pods.keys() {
        book.rename(&Holder::stand_in(key, &remote.0, remote.1, None), &holder(remote));
    }

    let mut assigned = ServiceAddresses {
        wanted_stand_ins: select_stand_ins(remotes, |remote| book.held(&holder(remote)).is_some()),
        ..ServiceAddresses::default()
    };
    assigned.problem = over_limit(&remotes.ready);
    for remote in assigned.wanted_stand_ins.clone() {
        let holder = holder(&remote);
        match book.assign(&holder, now_unix_ms) {
            Ok(address) => {
                assigned.stand_ins.insert(remote, address);
                assigned.holders.insert(holder);
            }
            Err(error) => assigned.problem = Some(AssignmentProblem::Pending(error.to_string())),
        }
    }
    for family in families {
        let holder = Holder::import(key, *family);
        match book.assign(&holder, now_unix_ms) {
            Ok(address) => {
                assigned.ips.push(address);
                assigned.holders.insert(holder);
            }
            Err(error) => assigned.problem = Some(AssignmentProblem::Pending(error.to_string())),
        }
    }
    assigned
}

fn assigned_by_platform(assigned: &AssignedAddresses, remotes: &RemoteEndpoints) -> ServiceAddresses {
    let has = |remote: &RemoteEndpoint| assigned.stand_ins.contains_key(remote);
    let mut wanted = select_stand_ins(remotes, has);
    let unready = remotes.unready.difference(&wanted).filter(|remote| has(remote));
    let kept = Vec::from_iter(unready.take(MAX_STAND_INS - wanted.len()).cloned());
    wanted.extend(kept);
    let stand_ins = assigned
        .stand_ins
        .iter()
        .filter(|(remote, _)| wanted.contains(*remote));
    ServiceAddresses {
        ips: assigned.ips.clone(),
        stand_ins: stand_ins.map(|(remote, ip)| (remote.clone(), *ip)).collect(),
        gateway_ports: assigned.gateway_ports.clone(),
        problem: assigned.problem.clone().or_else(|| over_limit(&remotes.ready)),
        wanted_stand_ins: wanted,
        holders: BTreeSet::new(),
    }
}

/// Selects at most [`MAX_STAND_INS`] of `remotes`, the ready ones first.
fn select_stand_ins(
    remotes: &RemoteEndpoints,
    has: impl Fn(&RemoteEndpoint) -> bool,
) -> BTreeSet<RemoteEndpoint> {
    let ready = in_fair_order(remotes.ready.iter(), &has);
    let terminating = in_fair_order(remotes.terminating.difference(&remotes.ready), &has);

    ready.chain(terminating).take(MAX_STAND_INS).cloned().collect()
}

/// Clusters and families take turns. Endpoints that have an address come first, so that a new endpoint does not displace them.
fn in_fair_order<'a>(
    remotes: impl Iterator<Item = &'a RemoteEndpoint>,
    has: impl Fn(&RemoteEndpoint) -> bool,
) -> impl Iterator<Item = &'a RemoteEndpoint> {
    let mut groups: BTreeMap<_, Vec<&RemoteEndpoint>> = BTreeMap::new();
    for remote in remotes {
        let (cluster, address) = remote;
        let group = groups.entry((cluster, IpFamily::of(*address)));
        group.or_default().push(remote);
    }
    for group in groups.values_mut() {
        group.sort_by_cached_key(|remote| !has(remote));
    }
    round_robin(groups.into_values())
}

fn over_limit(remotes: &BTreeSet<RemoteEndpoint>) -> Option<AssignmentProblem> {
    (remotes.len() > MAX_STAND_INS).then(|| {
        AssignmentProblem::Pending(format!(
            "only {MAX_STAND_INS} of {} remote endpoints have a local address",
            remotes.len()
        ))
    })
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::ClusterId;

    use super::*;

    #[test]
    fn ready_endpoints_take_the_addresses_of_terminating_ones() {
        let pods = |net: u8, count: usize| {
            let cluster = ClusterId::parse("east").unwrap();
            BTreeSet::from_iter(
                (0..)
                    .take(count)
                    .map(|host| (cluster.clone(), IpAddr::from([10, net, 0, host]))),
            )
        };
        let remotes = RemoteEndpoints {
            pods: RemotePods::new(),
            terminating: pods(1, MAX_STAND_INS),
            ready: pods(2, MAX_STAND_INS - 1),
            unready: BTreeSet::new(),
        };

        let selected = select_stand_ins(&remotes, |remote| remotes.terminating.contains(remote));
        assert_eq!(selected, &remotes.ready | &pods(1, 1));
    }

    fn key() -> ServiceKey {
        ServiceKey::parse("shop/db").unwrap()
    }

    fn remote(number: usize) -> RemoteEndpoint {
        let address = format!("10.0.0.{number}").parse().unwrap();
        (ClusterId::parse("far").unwrap(), address)
    }

    fn ready(numbers: std::ops::Range<usize>) -> RemoteEndpoints {
        RemoteEndpoints {
            ready: numbers.map(remote).collect(),
            ..RemoteEndpoints::default()
        }
    }

    fn assigned(numbers: std::ops::Range<usize>) -> AssignedAddresses {
        AssignedAddresses {
            stand_ins: numbers
                .map(|number| (remote(number), format!("10.96.1.{number}").parse().unwrap()))
                .collect(),
            ..AssignedAddresses::default()
        }
    }

    #[test]
    fn platform_addresses_are_replaced_per_service() {
        let mut addresses = Addresses::from_platform();
        assert!(!addresses.is_known());
        assert!(addresses.update(BTreeMap::new()).is_empty());
        assert!(
            addresses.is_known(),
            "an empty report means that no address is assigned"
        );
        let assigned = AssignedAddresses {
            ips: vec!["10.96.0.7".parse().unwrap()],
            ..AssignedAddresses::default()
        };
        let report = BTreeMap::from([(key(), assigned.clone())]);
        assert_eq!(addresses.update(report.clone()), BTreeSet::from([key()]));
        assert!(addresses.update(report).is_empty(), "the same report again");
        let service = addresses.assign(&key(), &[IpFamily::V6], &RemoteEndpoints::default(), 1);
        assert_eq!(
            service.ips, assigned.ips,
            "the platform's addresses, whatever family is requested"
        );
        let removed = BTreeMap::from([(key(), AssignedAddresses::default())]);
        assert_eq!(addresses.update(removed), BTreeSet::from([key()]));
    }

    #[test]
    fn new_endpoints_do_not_displace_assigned_stand_ins() {
        let mut addresses = Addresses::from_platform();
        let last = MAX_STAND_INS + 10;
        addresses.update(BTreeMap::from([(key(), assigned(10..last))]));
        let all = addresses.assign(&key(), &[], &ready(0..last), 1);
        assert_eq!(all.stand_ins.len(), MAX_STAND_INS);
        assert_eq!(all.wanted_stand_ins, (10..last).map(remote).collect());
        assert!(
            matches!(&all.problem, Some(AssignmentProblem::Pending(why)) if why.contains("only 64 of 74")),
            "{:?}",
            all.problem
        );
        let fewer = addresses.assign(&key(), &[], &ready(0..20), 1);
        assert_eq!(fewer.wanted_stand_ins, (0..20).map(remote).collect());
        assert_eq!(
            fewer.stand_ins.into_keys().collect::<BTreeSet<_>>(),
            (10..20).map(remote).collect(),
            "an address that the platform must still release is not used"
        );
    }

    #[test]
    fn cluster_with_many_endpoints_leaves_stand_ins_for_other_clusters() {
        let mut addresses = Addresses::from_platform();
        addresses.update(BTreeMap::from([(key(), assigned(0..MAX_STAND_INS))]));
        let other = |number| (ClusterId::parse("other").unwrap(), remote(number).1);
        let mut remotes = ready(0..MAX_STAND_INS + 10);
        remotes.ready.extend((0..3).map(other));
        let service = addresses.assign(&key(), &[], &remotes, 1);
        let mut expected: BTreeSet<RemoteEndpoint> = (0..MAX_STAND_INS - 3).map(remote).collect();
        expected.extend((0..3).map(other));
        assert_eq!(service.wanted_stand_ins, expected);
    }

    #[test]
    fn unready_endpoint_keeps_its_stand_in_but_gets_no_new_one() {
        let mut addresses = Addresses::from_platform();
        addresses.update(BTreeMap::from([(key(), assigned(0..2))]));
        let remotes = |ready: std::ops::Range<usize>| RemoteEndpoints {
            pods: RemotePods::new(),
            ready: ready.map(remote).collect(),
            terminating: BTreeSet::new(),
            unready: (0..4).map(remote).collect(),
        };
        let few = addresses.assign(&key(), &[], &remotes(1..3), 1);
        assert_eq!(few.wanted_stand_ins, (0..3).map(remote).collect());
        assert_eq!(few.stand_ins, assigned(0..2).stand_ins);
        let many = addresses.assign(&key(), &[], &remotes(1..MAX_STAND_INS + 1), 1);
        assert_eq!(many.wanted_stand_ins, (1..=MAX_STAND_INS).map(remote).collect());
    }
}
