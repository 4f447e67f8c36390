//! What the running sidecars have confirmed, and which of them lag.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use kube::core::PartialObjectMeta;
use kube::runtime::watcher::Event;
use tombolo_clusterset::mesh::SIDECAR_LABEL;
use tombolo_clusterset::mesh::confirmation::{Confirmation, LAG_AFTER};
use tombolo_clusterset::mesh::node_mode::RETIRED_SUFFIX;

use super::pod_labels::has_lost_its_proxy;
use super::store::{ObjectId, Store};

/// The sidecars of running pods. Other pods take no calls, and their sidecars begin with the current policies.
#[derive(Debug, Default)]
pub struct Confirmations {
    running: Store<()>,
    /// None until `mesh` has been asked.
    known: Option<BTreeMap<ObjectId, Sidecar>>,
}

#[derive(Debug, Clone)]
struct Sidecar {
    /// The time of its last confirmation, or when it was first seen.
    heard: Instant,
    status: Status,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Status {
    /// With the fingerprints of its access policies.
    Follows(BTreeSet<u64>),
    Lags,
}

impl Confirmations {
    /// Applies an event of the watch for running pods with a sidecar.
    pub fn running_event(&mut self, event: Event<PartialObjectMeta<Pod>>, has_node_mode: bool) {
        let with_sidecar = |pod: &PartialObjectMeta<Pod>| {
            if has_lost_its_proxy(pod, has_node_mode) {
                return None;
            }
            pod.metadata
                .labels
                .as_ref()?
                .contains_key(SIDECAR_LABEL)
                .then_some(())
        };
        self.running.apply_event(event, with_sidecar);
    }

    /// Applies the answers of all processes `mesh`. A sidecar that moves between them may be missing for a moment. Returns whether
    /// anything has changed.
    pub fn update(&mut self, mut answers: Vec<Confirmation>, now: Instant) -> bool {
        if !self.running.is_synced() {
            return false;
        }
        answers.sort_by_key(|answer| std::cmp::Reverse(answer.age_ms));
        let mut newest = BTreeMap::new();
        for answer in answers {
            let sidecar = Sidecar {
                heard: now
                    .checked_sub(Duration::from_millis(answer.age_ms))
                    .unwrap_or(now),
                status: Status::Follows(answer.policies.into_iter().collect()),
            };
            newest.insert(ObjectId::new(answer.namespace, answer.pod), sidecar);
        }
        let before = self.known.take();
        let current = |(id, ()): (&ObjectId, &())| {
            let earlier = before.as_ref().and_then(|before| before.get(id)).cloned();
            let mut sidecar = newest.remove(id).or(earlier).unwrap_or(Sidecar {
                heard: now,
                status: Status::Follows(BTreeSet::new()),
            });
            let retired = newest.remove(&ObjectId::new(
                id.namespace.as_str(),
                format!("{}{RETIRED_SUFFIX}", id.name),
            ));
            if let (Status::Follows(policies), Some(Status::Follows(of_retired))) =
                (&mut sidecar.status, retired.map(|retired| retired.status))
            {
                policies.retain(|policy| of_retired.contains(policy));
            }
            if now >= sidecar.heard + LAG_AFTER {
                sidecar.status = Status::Lags;
            }
            (id.clone(), sidecar)
        };
        let known: &BTreeMap<ObjectId, Sidecar> =
            self.known.insert(self.running.iter().map(current).collect());
        before.is_none_or(|before| !statuses(&before).eq(statuses(known)))
    }

    /// Forgets the answers, because another replica asks from now on.
    pub fn forget(&mut self) {
        self.known = None;
    }

    /// Whether the sidecars have been asked for.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.known.is_some()
    }

    /// Whether the sidecar of `pod` runs and has not confirmed the policy with this fingerprint.
    #[must_use]
    pub fn is_missing(&self, pod: &ObjectId, policy: u64) -> bool {
        let sidecar = self.known.as_ref().and_then(|known| known.get(pod));
        sidecar.is_some_and(
            |sidecar| !matches!(&sidecar.status, Status::Follows(policies) if policies.contains(&policy)),
        )
    }

    /// The pods whose sidecars have lost `mesh`, as `NAMESPACE/NAME`.
    #[must_use]
    pub fn lagging(&self) -> Vec<String> {
        let lagging = self
            .known
            .iter()
            .flatten()
            .filter(|(_, sidecar)| sidecar.status == Status::Lags);
        lagging
            .map(|(id, _)| format!("{}/{}", id.namespace, id.name))
            .collect()
    }
}

fn statuses(known: &BTreeMap<ObjectId, Sidecar>) -> impl Iterator<Item = (&ObjectId, &Status)> {
    known.iter().map(|(id, sidecar)| (id, &sidecar.status))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(pods: &[&str]) -> Confirmations {
        let mut confirmations = Confirmations::default();
        confirmations.running_event(Event::Init, false);
        for name in pods {
            let pod = serde_json::json!({ "metadata": { "namespace": "shop", "name": name, "labels": { SIDECAR_LABEL: "0.8.0" } } });
            confirmations.running_event(Event::InitApply(serde_json::from_value(pod).unwrap()), false);
        }
        confirmations.running_event(Event::InitDone, false);
        confirmations
    }

    fn answer(pod: &str, policy: u64, age_ms: u64) -> Confirmation {
        Confirmation {
            namespace: "shop".to_owned(),
            pod: pod.to_owned(),
            policies: vec![policy],
            age_ms,
        }
    }

    #[test]
    fn a_retired_proxy_must_confirm_too() {
        let mut all = running(&["web"]);
        let web = ObjectId::new("shop", "web");

        for (of_retired, is_missing) in [(1, true), (2, false)] {
            let answers = vec![answer("web", 2, 0), answer("web/retired", of_retired, 0)];
            all.update(answers, Instant::now());
            assert_eq!(all.is_missing(&web, 2), is_missing);
        }
    }

    #[test]
    fn only_a_recent_confirmation_of_the_policy_counts() {
        let mut all = running(&["web", "cut-off"]);
        let missing = |all: &Confirmations, policy| {
            let pods = ["web", "cut-off", "pending"].into_iter();
            pods.filter(|pod| all.is_missing(&ObjectId::new("shop", *pod), policy))
                .collect::<Vec<_>>()
        };
        let start = Instant::now();
        assert!(all.update(
            vec![
                answer("web", 2, 0),
                answer("web", 1, 900),
                answer("cut-off", 1, 0)
            ],
            start
        ));
        assert_eq!(missing(&all, 1), ["web"]);
        assert_eq!(missing(&all, 2), ["cut-off"]);
        assert!(
            !all.update(Vec::new(), start + LAG_AFTER / 2),
            "sidecars move to another pod"
        );
        assert!(all.lagging().is_empty());
        assert!(all.update(vec![answer("web", 2, 0)], start + LAG_AFTER));
        assert_eq!(all.lagging(), ["shop/cut-off"]);
        assert_eq!(missing(&all, 1), ["web", "cut-off"]);
        assert!(all.update(vec![answer("cut-off", 2, 0)], start + LAG_AFTER));
        assert!(all.lagging().is_empty());
        assert!(missing(&all, 2).is_empty());
    }
}
