//! The service account behind the address of each pod. A gateway names its clients by it.
//!
//! The table stays in its cluster, and only the gateways get it.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use imbl::ordmap::DiffItem;

use crate::model::name::{Namespace, excerpt};
use crate::model::snapshot::SharedMap;

/// Most addresses in a table: Kubernetes supports 150,000 pods in a cluster. Further pods stay unnamed.
pub const POD_ADDRESSES_MAX: usize = 150_000;

/// How long a table is used after its source was lost. It covers a restart of the agent or of the API server. Later, too many
/// addresses may belong to other pods.
pub const STALE_PODS_MAX: Duration = Duration::from_secs(60);

/// Longest name of a service account, bytes (RFC 1123 subdomain).
const ACCOUNT_MAX: usize = 253;

/// The addresses that belong to exactly one service account.
pub type PodTable = SharedMap<IpAddr, PodAccount>;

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

/// The addresses that differ in `new`, each with its account there.
pub fn changes<'t>(
    old: &'t PodTable,
    new: &'t PodTable,
) -> impl Iterator<Item = (IpAddr, Option<&'t PodAccount>)> {
    old.diff(new).map(|change| match change {
        DiffItem::Add(address, account)
        | DiffItem::Update {
            new: (address, account),
            ..
        } => (*address, Some(&**account)),
        DiffItem::Remove(address, _) => (*address, None),
    })
}

/// A pod that has addresses of its own: it is not in the host's network, and has not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressedPod {
    /// Its namespace and service account.
    pub account: Arc<PodAccount>,
    /// One address for each IP family.
    pub addresses: Vec<IpAddr>,
    /// Whether it is being deleted. It may have released its addresses already.
    pub is_terminating: bool,
}

/// Keeps the [`PodTable`] of a set of pods.
///
/// Two pods can have the same address for a while, because Kubernetes reports the end of the first one late. A pod that is being deleted
/// then loses the address to one that is not. If that leaves several accounts, the address stays unnamed.
#[derive(Debug, Default)]
pub struct PodIndex {
    /// By `NAMESPACE/NAME`.
    pods: BTreeMap<Box<str>, Arc<AddressedPod>>,
    claims: BTreeMap<IpAddr, Vec<Arc<AddressedPod>>>,
    /// The number of all claims.
    claimed: usize,
    table: PodTable,
}

impl PodIndex {
    /// Replaces the pod `id`. None: it has no address of its own. Returns false if the index has no room for the pod.
    #[must_use]
    pub fn set(&mut self, id: &str, pod: Option<AddressedPod>) -> bool {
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

    fn change(&mut self, address: IpAddr, change: impl FnOnce(&mut Vec<Arc<AddressedPod>>)) {
        let claims = self.claims.entry(address).or_default();
        change(claims);
        match owner(claims) {
            Some(account) => self.table.insert(address, Arc::clone(account)),
            None => self.table.remove(&address),
        };
        if claims.is_empty() {
            self.claims.remove(&address);
        }
    }
}

fn owner(claims: &[Arc<AddressedPod>]) -> Option<&Arc<PodAccount>> {
    let all_terminate = claims.iter().all(|pod| pod.is_terminating);
    let candidates = claims.iter().filter(|pod| all_terminate || !pod.is_terminating);
    let mut accounts = candidates.map(|pod| &pod.account);
    let first = accounts.next()?;
    accounts.all(|other| other == first).then_some(first)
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
            account: Arc::new(account.parse().unwrap()),
            addresses: vec![address(number)],
            is_terminating,
        })
    }

    fn name(index: &PodIndex, number: usize) -> Option<String> {
        index.table().get(&address(number)).map(ToString::to_string)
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
    fn invalid_names_are_refused() {
        for text in ["shop", "shop/", "/web", "Shop/web", "shop/a/b", "shop/a b"] {
            assert!(text.parse::<PodAccount>().is_err(), "{text}");
        }
        assert!(PodAccount::new("shop", &"a".repeat(ACCOUNT_MAX + 1)).is_err());
    }
}
