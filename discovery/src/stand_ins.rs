//! Which stand-in belongs to which remote pod of a headless service. Pure.
//!
//! A platform knows a stand-in by a key that never changes: the cluster and the first address of its pod. It also stores the
//! [`PodName`]. So a pod finds its stand-in again after a restart, and no other pod gets it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use tombolo_clusterset::model::pod_name::PodName;
use tombolo_clusterset::{ClusterId, Endpoint, EndpointSlice, Readiness};

use crate::platform::AssignedAddresses;
use crate::vip::QUARANTINE;

/// The first key for a pod whose address is the key of another one. No pod has such addresses (RFC 1112 §4, RFC 6666).
const SPARE_V4: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 0);
const SPARE_V6: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0);

/// The key of a stand-in.
pub type RemoteEndpoint = (ClusterId, IpAddr);

/// A pod that is reachable only through a stand-in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RemotePod {
    pub(crate) name: PodName,
    /// Its current address.
    pub(crate) address: IpAddr,
    pub(crate) readiness: Readiness,
}

/// Pods by the key of their stand-in, which need not exist yet.
pub(crate) type RemotePods = BTreeMap<RemoteEndpoint, RemotePod>;

/// Gives each pod in the `slices` of `cluster` its key. `assigned` has the stand-ins that exist.
pub(crate) fn match_pods(
    cluster: &ClusterId,
    slices: &[EndpointSlice],
    assigned: &AssignedAddresses,
) -> RemotePods {
    let owners = assigned.stand_in_pods.iter().filter(|((of, _), _)| of == cluster);
    let known: BTreeMap<_, _> = owners.map(|(key, name)| ((name, key.1.is_ipv4()), key)).collect();

    let mut matched = RemotePods::new();
    for pod in pods(slices) {
        let is_free =
            |key: &RemoteEndpoint| !assigned.stand_in_pods.contains_key(key) && !matched.contains_key(key);
        let key = known
            .get(&(&pod.name, pod.address.is_ipv4()))
            .map(|key| (*key).clone());
        let key = key.or_else(|| {
            candidates(pod.address)
                .map(|address| (cluster.clone(), address))
                .find(is_free)
        });

        matched.extend(key.map(|key| (key, pod)));
    }
    matched
}

/// The readiest pod at each address. A host name counts for the one pod that is readier than all others with this name.
fn pods(slices: &[EndpointSlice]) -> Vec<RemotePod> {
    let mut endpoints: Vec<&Endpoint> = slices.iter().flat_map(|slice| &slice.endpoints).collect();
    endpoints.sort();
    endpoints.dedup_by_key(|endpoint| endpoint.address);
    endpoints.sort_by_key(|&endpoint| (endpoint.address.is_ipv4(), &endpoint.hostname, endpoint.readiness));

    let mut pods = Vec::new();
    for namesakes in
        endpoints.chunk_by(|a, b| a.hostname == b.hostname && a.address.is_ipv4() == b.address.is_ipv4())
    {
        let second = namesakes.get(1);
        pods.extend(namesakes.iter().map(|endpoint| RemotePod {
            name: match &endpoint.hostname {
                Some(name) if second.is_none_or(|second| endpoint.readiness < second.readiness) => {
                    PodName::Host(name.clone())
                }
                _ => PodName::Address(endpoint.address),
            },
            address: endpoint.address,
            readiness: endpoint.readiness,
        }));
    }
    pods
}

fn candidates(own: IpAddr) -> impl Iterator<Item = IpAddr> {
    let spare = (0..u16::MAX).map(move |number| match own {
        IpAddr::V4(_) => IpAddr::V4((SPARE_V4.to_bits() + u32::from(number)).into()),
        IpAddr::V6(_) => IpAddr::V6((SPARE_V6.to_bits() + u128::from(number)).into()),
    });
    std::iter::once(own).chain(spare)
}

/// The stand-ins whose named pod is missing. Each waits for it until this time, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Vacancies(BTreeMap<RemoteEndpoint, u64>);

impl Vacancies {
    /// The vacancies now. `clusters` still export the service through gateways, and have these `pods`.
    pub(crate) fn next(
        &self,
        assigned: &AssignedAddresses,
        clusters: &BTreeSet<&ClusterId>,
        pods: &RemotePods,
        now_ms: u64,
    ) -> Self {
        let end_ms = now_ms.saturating_add(QUARANTINE.as_secs() * 1_000);
        let named = assigned
            .stand_in_pods
            .iter()
            .filter(|(_, name)| name.host().is_some());
        let vacant = named.filter(|(key, _)| clusters.contains(&key.0) && !pods.contains_key(*key));

        Self(
            vacant
                .map(|(key, _)| (key.clone(), self.0.get(key).copied().unwrap_or(end_ms)))
                .collect(),
        )
    }

    /// The stand-ins that still wait.
    pub(crate) fn waiting(&self, now_ms: u64) -> impl Iterator<Item = &RemoteEndpoint> {
        self.0
            .iter()
            .filter(move |(_, end_ms)| now_ms < **end_ms)
            .map(|(key, _)| key)
    }

    /// When the next one stops waiting.
    pub(crate) fn next_end_ms(&self, now_ms: u64) -> Option<u64> {
        self.0.values().copied().filter(|end_ms| now_ms < *end_ms).min()
    }
}
