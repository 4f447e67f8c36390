//! The pod behind each address. A gateway names its clients by it, and applies NetworkPolicies with its labels.
//!
//! The table stays in its cluster, and only the gateways get it.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use crate::model::endpoint::Protocol;
use crate::model::name::{Namespace, excerpt};
use crate::model::snapshot::SharedMap;

/// Most addresses in a table: Kubernetes supports 150,000 pods in a cluster. Further pods stay unnamed.
pub const POD_ADDRESSES_MAX: usize = 150_000;

/// Longest name of a service account, bytes (RFC 1123 subdomain).
const ACCOUNT_MAX: usize = 253;

/// The pods by their addresses.
pub type PodTable = SharedMap<IpAddr, Pod>;

/// The pods that are on a node and have no address yet, by `NAMESPACE/NAME`. They may call already, because the kubelet reports an
/// address only after it has started the containers.
pub type StartingPods = SharedMap<String, Pod>;

/// A pod, as far as a gateway needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    /// Its namespace and service account.
    pub account: Arc<PodAccount>,
    /// Its labels.
    pub labels: Labels,
    /// The ports of its containers that have a name.
    pub ports: Vec<NamedPort>,
    /// Its addresses, if it has one of each IP family.
    pub dual_stack: Option<[IpAddr; 2]>,
    /// When its node has accepted it, seconds since the Unix epoch. None before that.
    pub started_unix: Option<u64>,
    /// Whether an older pod of another account has the same address. The address then proves no account.
    pub is_disputed: bool,
}

impl Pod {
    /// A pod without labels and ports.
    #[must_use]
    pub fn new(account: PodAccount) -> Self {
        Self {
            account: Arc::new(account),
            labels: Labels::default(),
            ports: Vec::new(),
            dual_stack: None,
            started_unix: None,
            is_disputed: false,
        }
    }

    /// Its namespace.
    #[must_use]
    pub fn namespace(&self) -> &Namespace {
        self.account.namespace()
    }

    /// Its address in the IP family of `other`. None unless it has both families.
    #[must_use]
    pub fn address_like(&self, other: IpAddr) -> Option<IpAddr> {
        let mut addresses = self.dual_stack?.into_iter();
        addresses.find(|address| address.is_ipv4() == other.is_ipv4())
    }
}

/// A port of a container. NetworkPolicies may use its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedPort {
    /// Its name.
    pub name: Box<str>,
    /// Its protocol.
    pub protocol: Protocol,
    /// Its number.
    pub number: u16,
}

/// The labels of a pod or namespace, as `kubectl` prints them: `app=web,tier=front`. A map for each pod would take five times the memory.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Labels(Arc<str>);

impl Labels {
    /// The labels with these names and values. Kubernetes allows neither `,` nor `=` in them.
    pub fn new(labels: impl IntoIterator<Item = (impl fmt::Display, impl fmt::Display)>) -> Self {
        let pairs = labels.into_iter().map(|(name, value)| format!("{name}={value}"));
        Self(Vec::from_iter(pairs).join(",").into())
    }

    /// The value of the label `name`.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        let mut pairs = self.0.split(',');
        pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    /// All of them as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Labels {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

/// The namespace and service account of a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PodAccount {
    namespace: Namespace,
    service_account: Box<str>,
}

impl PodAccount {
    /// Checks both names.
    ///
    /// # Errors
    /// A sentence about the invalid name.
    pub fn new(namespace: &str, service_account: &str) -> Result<Self, String> {
        let is_allowed =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
        if !(1..=ACCOUNT_MAX).contains(&service_account.len()) || !service_account.bytes().all(is_allowed) {
            return Err(format!(
                "service account '{}' is not valid; use 1 to {ACCOUNT_MAX} characters of a-z, 0-9, '-' and '.'",
                excerpt(service_account)
            ));
        }
        Ok(Self {
            namespace: Namespace::parse(namespace).map_err(|error| error.to_string())?,
            service_account: service_account.into(),
        })
    }

    /// The namespace of the pod.
    #[must_use]
    pub fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// The name of its service account.
    #[must_use]
    pub fn service_account(&self) -> &str {
        &self.service_account
    }
}

/// The account `default` of a namespace.
impl From<Namespace> for PodAccount {
    fn from(namespace: Namespace) -> Self {
        Self {
            namespace,
            service_account: "default".into(),
        }
    }
}

/// `NAMESPACE/ACCOUNT`.
impl fmt::Display for PodAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.service_account)
    }
}

impl FromStr for PodAccount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('/');
        let (namespace, account) =
            parts.ok_or_else(|| format!("'{}' is not of the form NAMESPACE/ACCOUNT", excerpt(text)))?;
        Self::new(namespace, account)
    }
}

/// A pod with addresses of its own: it is not in the host's network, and has not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressedPod {
    /// The pod.
    pub pod: Arc<Pod>,
    /// One address for each IP family. It is empty while the pod starts.
    pub addresses: Vec<IpAddr>,
    /// Whether it is being deleted. It may have released its addresses already.
    pub is_terminating: bool,
}

/// Keeps the [`PodTable`] of a set of pods.
///
/// Two pods can have the same address for a while, because Kubernetes reports the end of the first one late. A pod that is being deleted
/// then loses the address to one that is not. If that leaves several, the newest one has it.
#[derive(Debug, Default)]
pub struct PodIndex {
    /// By `NAMESPACE/NAME`.
    pods: BTreeMap<Box<str>, Arc<AddressedPod>>,
    claims: BTreeMap<IpAddr, Vec<Arc<AddressedPod>>>,
    /// The number of all claims.
    claimed: usize,
    table: PodTable,
    starting: StartingPods,
}

impl PodIndex {
    /// Replaces the pod `id`. None: it has no address of its own. Returns false if the index has no room for the pod.
    #[must_use]
    pub fn set(&mut self, id: &str, pod: Option<AddressedPod>) -> bool {
        let starting = pod.as_ref().filter(|pod| pod.addresses.is_empty());
        self.set_starting(id, starting.map(|starting| &starting.pod));

        let pod = pod.filter(|pod| !pod.addresses.is_empty());
        if self.pods.get(id).map(|known| &**known) == pod.as_ref() {
            return true;
        }
        if let Some(old) = self.pods.remove(id) {
            self.claimed -= old.addresses.len();
            for address in &old.addresses {
                self.change(*address, |claims| {
                    claims.retain(|claim| !Arc::ptr_eq(claim, &old))
                });
            }
        }
        let Some(pod) = pod.map(Arc::new) else {
            return true;
        };
        if self.claimed + pod.addresses.len() > POD_ADDRESSES_MAX {
            // The pod must not get the name of an earlier owner.
            for address in &pod.addresses {
                self.table.remove(address);
            }
            return false;
        }
        self.claimed += pod.addresses.len();
        for address in &pod.addresses {
            self.change(*address, |claims| claims.push(Arc::clone(&pod)));
        }
        self.pods.insert(id.into(), pod);
        true
    }

    /// The table. A clone shares its memory.
    #[must_use]
    pub fn table(&self) -> &PodTable {
        &self.table
    }

    /// The pods without an address.
    #[must_use]
    pub fn starting(&self) -> &StartingPods {
        &self.starting
    }

    /// An equal pod leaves the map as it is, so that its readers see no change.
    fn set_starting(&mut self, id: &str, pod: Option<&Arc<Pod>>) {
        if self.starting.get(id) == pod {
            return;
        }

        match pod.filter(|_| self.starting.len() < POD_ADDRESSES_MAX) {
            Some(pod) => self.starting.insert(id.to_owned(), Arc::clone(pod)),
            None => self.starting.remove(id),
        };
    }

    fn change(&mut self, address: IpAddr, change: impl FnOnce(&mut Vec<Arc<AddressedPod>>)) {
        let claims = self.claims.entry(address).or_default();
        change(claims);
        match owner(claims) {
            Some(pod) => self.table.insert(address, pod),
            None => self.table.remove(&address),
        };
        if claims.is_empty() {
            self.claims.remove(&address);
        }
    }
}

fn owner(claims: &[Arc<AddressedPod>]) -> Option<Arc<Pod>> {
    let all_terminate = claims.iter().all(|claim| claim.is_terminating);
    let candidates = claims
        .iter()
        .filter(|claim| all_terminate || !claim.is_terminating);
    let mut pods = candidates.map(|claim| &claim.pod);

    let newest = pods.clone().max_by_key(|pod| pod.started_unix)?;
    if pods.all(|other| other.account == newest.account) {
        return Some(Arc::clone(newest));
    }
    Some(Arc::new(Pod {
        is_disputed: true,
        ..Pod::clone(newest)
    }))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn address(number: usize) -> IpAddr {
        Ipv4Addr::from_bits(0x0a00_0000 + u32::try_from(number).unwrap()).into()
    }

    fn pod(account: &str, number: usize, is_terminating: bool) -> Option<AddressedPod> {
        Some(AddressedPod {
            pod: Arc::new(Pod::new(account.parse().unwrap())),
            addresses: vec![address(number)],
            is_terminating,
        })
    }

    fn name(index: &PodIndex, number: usize) -> Option<String> {
        let pod = index.table().get(&address(number))?;
        (!pod.is_disputed).then(|| pod.account.to_string())
    }

    #[test]
    fn a_reused_address_never_keeps_the_name_of_its_old_pod() {
        let mut index = PodIndex::default();
        let steps = [
            ("a", pod("shop/web", 1, false), Some("shop/web")),
            // A pod still calls while it shuts down.
            ("a", pod("shop/web", 1, true), Some("shop/web")),
            ("b", pod("jobs/report", 1, false), Some("jobs/report")),
            ("a", None, Some("jobs/report")),
            // The node of `b` was lost, and nothing says which of both pods runs.
            ("c", pod("shop/cart", 1, false), None),
            ("c", pod("jobs/report", 1, false), Some("jobs/report")),
            ("c", None, Some("jobs/report")),
            ("b", pod("jobs/report", 2, false), None),
            ("b", None, None),
        ];
        for (step, (id, pod, expected)) in steps.into_iter().enumerate() {
            assert!(index.set(id, pod));
            assert_eq!(name(&index, 1).as_deref(), expected, "step {step}");
        }
        assert!(index.pods.is_empty() && index.claims.is_empty() && index.table.is_empty());
    }

    #[test]
    fn pods_above_the_limit_stay_unnamed() {
        let mut index = PodIndex::default();
        let many = AddressedPod {
            addresses: (0..POD_ADDRESSES_MAX).map(address).collect(),
            ..pod("shop/web", 0, false).unwrap()
        };
        assert!(index.set("many", Some(many)));
        for number in [POD_ADDRESSES_MAX, 7] {
            assert!(!index.set("late", pod("jobs/report", number, false)));
            assert_eq!(name(&index, number), None);
        }
    }

    #[test]
    fn a_pod_is_starting_until_it_has_an_address() {
        let mut index = PodIndex::default();
        let starting = AddressedPod {
            addresses: Vec::new(),
            ..pod("shop/web", 1, false).unwrap()
        };

        assert!(index.set("a", Some(starting)));
        assert_eq!((index.starting().len(), index.table().len()), (1, 0));
        assert!(index.set("a", pod("shop/web", 1, false)));
        assert_eq!((index.starting().len(), index.table().len()), (0, 1));
    }

    #[test]
    fn a_label_is_found_only_by_its_whole_name() {
        let labels = Labels::new([("app", "web"), ("apps", "all"), ("empty", "")]);
        let values = ["app", "apps", "empty", "ap", "web"].map(|name| labels.get(name));

        assert_eq!(values, [Some("web"), Some("all"), Some(""), None, None]);
    }

    #[test]
    fn invalid_names_are_refused() {
        for text in ["shop", "shop/", "/web", "Shop/web", "shop/a/b", "shop/a b"] {
            assert!(text.parse::<PodAccount>().is_err(), "{text}");
        }
        assert!(PodAccount::new("shop", &"a".repeat(ACCOUNT_MAX + 1)).is_err());
    }
}
