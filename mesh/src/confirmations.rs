//! The sidecars that have recently confirmed that they follow this process. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::confirmation::{Confirmation, LAG_AFTER, POLICIES_MAX};
use tombolo_clusterset::mesh::node_mode::RETIRED_SUFFIX;
use tombolo_wire::v1;
use tonic::Status;

/// Most pods: twice the connections of sidecars, because ended pods stay for a while.
const PODS_MAX: usize = 24_000;

/// Most pods of one source address. All pods of a node may have the same one. A pod can invent names, but not displace others.
const PODS_PER_SOURCE: usize = 512;

/// Longest name of a pod, as its retired proxy writes it.
const NAME_MAX: usize = 253 + RETIRED_SUFFIX.len();

/// When each pod of one source address has confirmed, and what.
type Pods = BTreeMap<(Namespace, String), (Instant, Vec<u64>)>;

/// The last confirmation of each pod.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    by_source: BTreeMap<IpAddr, Pods>,
    count: usize,
    /// When old confirmations are removed next.
    cleanup_at: Option<Instant>,
}

impl Confirmations {
    /// Adds the confirmation of a pod of `namespace`.
    pub(crate) fn add(
        &mut self,
        source: IpAddr,
        namespace: Namespace,
        request: v1::ConfirmRequest,
        now: Instant,
    ) -> Result<(), Status> {
        if request.pod.len() > NAME_MAX || request.policies.len() > POLICIES_MAX {
            return Err(Status::invalid_argument(format!(
                "a confirmation has a name of at most {NAME_MAX} bytes and at most {POLICIES_MAX} policies"
            )));
        }
        if self.cleanup_at.is_none_or(|at| at <= now) {
            self.remove_old(now);
        }
        let pods = self.by_source.entry(source).or_default();
        let pod = (namespace, request.pod);
        if !pods.contains_key(&pod) {
            if self.count >= PODS_MAX || pods.len() >= PODS_PER_SOURCE {
                return Err(Status::resource_exhausted("too many pods have confirmed"));
            }
            self.count += 1;
        }
        pods.insert(pod, (now, request.policies));
        Ok(())
    }

    /// The confirmations of the sidecars that do not lag.
    pub(crate) fn recent(&self, now: Instant) -> Vec<Confirmation> {
        let all = self.by_source.values().flatten();
        all.filter(|(_, (at, _))| now < *at + LAG_AFTER)
            .map(|((namespace, pod), (at, policies))| Confirmation {
                namespace: namespace.to_string(),
                pod: pod.clone(),
                policies: policies.clone(),
                age_ms: u64::try_from(now.duration_since(*at).as_millis()).unwrap_or(u64::MAX),
            })
            .collect()
    }

    fn remove_old(&mut self, now: Instant) {
        self.by_source.retain(|_, pods| {
            pods.retain(|_, (at, _)| now < *at + LAG_AFTER);
            !pods.is_empty()
        });
        self.count = self.by_source.values().map(BTreeMap::len).sum();
        self.cleanup_at = Some(now + LAG_AFTER);
    }
}

#[cfg(test)]
mod tests {
    use tombolo_daemon::Seams;

    use super::*;

    #[test]
    fn one_pod_cannot_displace_the_confirmations_of_others() {
        let start = Seams::host().clock.now().into_std();
        let mut table = Confirmations::default();
        let mut add = |source: u8, pod: String, now| {
            let request = v1::ConfirmRequest {
                pod,
                policies: vec![7],
            };
            table
                .add([10, 0, 0, source].into(), "shop".parse().unwrap(), request, now)
                .is_ok()
        };
        let accepted = (0..2 * PODS_PER_SOURCE).filter(|number| add(1, format!("invented-{number}"), start));
        assert_eq!(accepted.count(), PODS_PER_SOURCE);
        assert!(add(2, "web".to_owned(), start));
        assert!(!add(2, "w".repeat(NAME_MAX + 1), start));
        assert!(add(1, "later".to_owned(), start + LAG_AFTER));
        let recent = table.recent(start + LAG_AFTER);
        assert_eq!(
            recent.iter().map(|one| one.pod.as_str()).collect::<Vec<_>>(),
            ["later"]
        );
    }
}
