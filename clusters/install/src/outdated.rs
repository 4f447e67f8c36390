//! Decides whether a broker, member or sidecar is too old to run beside this release. An upgrade would cut such a program off,
//! so `upgrade` and `install broker` refuse while one runs.
//!
//! What cannot be checked gets only a warning, because the upgrade may be the cure for a broker that does not answer.
//!
//! Pure: [`crate::shell::outdated`] reads the pods, and the command asks the brokers.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use tombolo_clusterset::mesh::SIDECAR_LABEL;
use tombolo_clusterset::mesh::node_mode::node_agent_namespace;
use tombolo_clusterset::shortened_list;
use tombolo_kubernetes::api::well_known::EDGE_LABEL;

use crate::preflight::Finding;
use crate::versions::{self, Release, VERSION_LABEL};

/// The name of the check in its findings.
const CHECK: &str = "releases";

/// The oldest release that works with this one. The flags of [`BrokerReply`] compare with it.
const OLDEST: Release = Release::new(0, 7, 0);

/// Most names in one finding. A cluster can have thousands of sidecars.
const NAMED_MAX: usize = 20;

/// What a command has found out about the running programs.
#[derive(Debug, Clone)]
pub struct Evidence {
    /// The release in the label of each broker that the command manages, by its id.
    pub installed_brokers: BTreeMap<u64, Release>,
    /// The replies of the brokers, or why none was asked.
    pub replies: Result<Vec<BrokerReply>, String>,
    /// The pods of the cluster, or why they cannot be listed.
    pub pods: Result<Vec<PodRelease>, String>,
}

/// What one broker says.
#[derive(Debug, Clone)]
pub struct BrokerReply {
    /// Its id.
    pub id: u64,
    /// Whether it is too old itself.
    pub is_outdated: bool,
    /// The members that are too old. A broker knows only those that publish to it.
    pub outdated_members: Vec<String>,
    /// The ids of all brokers of its group.
    pub group: Vec<u64>,
}

/// A pod that runs a program of Tombolo.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodRelease {
    /// `NAMESPACE/NAME`.
    name: String,
    release: Release,
}

impl Evidence {
    /// A failed finding names programs that are too old. A warning says what could not be checked.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::from_iter(self.outdated_peers());
        findings.extend(self.unchecked_peers());
        if findings.is_empty() {
            let detail = format!("no broker or connected member is older than {}", OLDEST.series());
            findings.push(Finding::pass(CHECK, detail));
        }

        findings.push(self.of_pods());
        findings
    }

    fn outdated_peers(&self) -> Option<Finding> {
        let installed = self.installed_brokers.iter();
        let by_label = installed
            .filter(|(_, release)| **release < OLDEST)
            .map(|(id, _)| *id);
        let by_reply = self
            .replies()
            .filter(|reply| reply.is_outdated)
            .map(|reply| reply.id);
        let brokers = BTreeSet::from_iter(by_label.chain(by_reply));
        let members = BTreeSet::from_iter(self.replies().flat_map(|reply| &reply.outdated_members));

        let mut names = Vec::from_iter(brokers.iter().map(|id| format!("broker {id}")));
        names.extend(members.iter().map(|member| format!("member {member}")));
        if names.is_empty() {
            return None;
        }

        let oldest = OLDEST.series();
        Some(Finding::fail(
            CHECK,
            format!(
                "a release before {oldest} runs in {}",
                shortened_list(&names, NAMED_MAX)
            ),
            format!("upgrade to {oldest} first, with the command and the manual of that release"),
        ))
    }

    fn unchecked_peers(&self) -> Option<Finding> {
        let answered = BTreeSet::from_iter(self.replies().map(|reply| reply.id));
        let group = BTreeSet::from_iter(self.replies().flat_map(|reply| reply.group.iter().copied()));
        let silent = Vec::from_iter(group.difference(&answered).map(|id| format!("broker {id}")));

        let detail = match &self.replies {
            Err(reason) => format!("brokers and members are not checked: {reason}"),
            Ok(_) if answered.is_empty() => {
                "brokers and members are not checked: no broker answers".to_owned()
            }
            Ok(_) if silent.is_empty() => return None,
            Ok(_) => format!(
                "brokers that do not answer, and their members, are not checked: {}",
                shortened_list(&silent, NAMED_MAX)
            ),
        };
        Some(unchecked(detail))
    }

    fn of_pods(&self) -> Finding {
        let pods = match &self.pods {
            Ok(pods) => pods,
            Err(reason) => {
                return unchecked(format!("the sidecars of this cluster are not checked: {reason}"));
            }
        };

        let oldest = OLDEST.series();
        let outdated = pods.iter().filter(|pod| pod.release < OLDEST);
        let names = Vec::from_iter(outdated.map(|pod| format!("{} ({})", pod.name, pod.release)));
        if names.is_empty() {
            return Finding::pass(
                CHECK,
                format!("no sidecar of this cluster is older than {oldest}"),
            );
        }

        Finding::fail(
            CHECK,
            format!(
                "a release before {oldest} runs in the pods {}",
                shortened_list(&names, NAMED_MAX)
            ),
            format!("upgrade to {oldest} first. Then replace these pods, and wait until they have ended"),
        )
    }

    fn replies(&self) -> impl Iterator<Item = &BrokerReply> {
        self.replies.iter().flatten()
    }
}

fn unchecked(detail: String) -> Finding {
    let remedy = format!("make sure that they run {} or later", OLDEST.series());
    Finding::warn(CHECK, detail, remedy)
}

impl PodRelease {
    /// Reads a pod that has the label of a sidecar, or is a part of Tombolo. `own_namespace` is that of the member to upgrade.
    ///
    /// None if the pod has ended, shows no release, or belongs to another installation. A terminating pod counts, because an old
    /// node agent carries its connections for up to a day.
    pub(crate) fn of(pod: &Pod, own_namespace: Option<&str>) -> Option<Self> {
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        if matches!(phase, Some("Succeeded" | "Failed")) {
            return None;
        }

        let namespace = pod.namespace()?;
        let is_own =
            own_namespace.is_some_and(|own| namespace == own || namespace == node_agent_namespace(own));
        let labels = pod.labels();

        let release = if let Some(version) = labels.get(SIDECAR_LABEL) {
            Release::parse(version)?
        } else if labels.contains_key(EDGE_LABEL) {
            // The version label of an edge pod comes from its Gateway, so only its image shows the release.
            versions::of_image(pod.spec.as_ref()?.containers.first()?.image.as_deref()?)?
        } else if is_own {
            Release::parse(labels.get(VERSION_LABEL)?)?
        } else {
            return None;
        };

        Some(Self {
            name: format!("{namespace}/{}", pod.name_any()),
            release,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::preflight::Verdict::{self, Fail, Pass, Warn};

    /// The reply of a current broker in a group of two.
    fn reply(id: u64, outdated_members: &[&str]) -> BrokerReply {
        BrokerReply {
            id,
            is_outdated: false,
            outdated_members: outdated_members.iter().map(ToString::to_string).collect(),
            group: vec![1, 2],
        }
    }

    fn pod(name: &str, minor: u64) -> PodRelease {
        PodRelease {
            name: name.to_owned(),
            release: Release::new(0, minor, 0),
        }
    }

    fn current() -> Evidence {
        Evidence {
            installed_brokers: [(1, OLDEST), (2, Release::new(0, 8, 0))].into(),
            replies: Ok(vec![reply(1, &[]), reply(2, &[])]),
            pods: Ok(vec![pod("shop/web", 7), pod("shop/cart", 8)]),
        }
    }

    #[test]
    fn old_programs_are_refused_and_unchecked_ones_get_a_warning() {
        type Row = (fn(&mut Evidence), &'static [Verdict], &'static str);
        let table: [Row; 10] = [
            (|_| (), &[Pass, Pass], "older than 0.7"),
            (
                |found| found.installed_brokers = [(2, Release::new(0, 6, 9))].into(),
                &[Fail, Pass],
                "before 0.7 runs in broker 2",
            ),
            (
                |found| found.replies.as_mut().unwrap()[0].is_outdated = true,
                &[Fail, Pass],
                "before 0.7 runs in broker 1",
            ),
            (
                |found| found.replies = Ok(vec![reply(1, &["west"]), reply(2, &["east", "west"])]),
                &[Fail, Pass],
                "runs in member east, member west",
            ),
            (
                |found| found.pods = Ok(vec![pod("shop/web", 7), pod("shop/cart", 6)]),
                &[Pass, Fail],
                "runs in the pods shop/cart (0.6.0)",
            ),
            (
                |found| found.pods = Ok(vec![pod("shop/cart", 3); NAMED_MAX + 2]),
                &[Pass, Fail],
                "(0.3.0) and 2 more",
            ),
            (
                |found| found.replies = Ok(vec![reply(1, &["west"])]),
                &[Fail, Warn, Pass],
                "are not checked: broker 2",
            ),
            (
                |found| found.replies = Ok(Vec::new()),
                &[Warn, Pass],
                "no broker answers",
            ),
            (
                |found| found.replies = Err("no identity".to_owned()),
                &[Warn, Pass],
                "members are not checked: no identity",
            ),
            (
                |found| found.pods = Err("forbidden".to_owned()),
                &[Pass, Warn],
                "cluster are not checked: forbidden",
            ),
        ];

        for (change, verdicts, text) in table {
            let mut evidence = current();
            change(&mut evidence);
            let findings = evidence.findings();

            assert_eq!(
                Vec::from_iter(findings.iter().map(|one| one.verdict)),
                verdicts,
                "{findings:?}"
            );
            assert!(
                findings.iter().any(|one| one.detail.contains(text)),
                "{findings:?}"
            );
            for refusal in findings.iter().filter(|one| one.verdict == Fail) {
                assert!(refusal.remedy.contains("upgrade to 0.7 first"), "{refusal:?}");
            }
        }
    }

    #[test]
    fn each_kind_of_pod_shows_its_release_in_another_place() {
        let release = |namespace: &str, labels: &Value, phase: &str| {
            let pod = json!({
                "metadata": {"name": "one", "namespace": namespace, "labels": labels},
                "spec": {"containers": [{"name": "main", "image": "registry.example/tombolo:0.4.0"}]},
                "status": {"phase": phase},
            });
            let found = PodRelease::of(&serde_json::from_value(pod).unwrap(), Some("tombolo-system"));
            found.map(|pod| pod.release.to_string())
        };
        let sidecar = json!({SIDECAR_LABEL: "0.6.0", VERSION_LABEL: "0.1.0"});
        let edge = json!({EDGE_LABEL: "public", VERSION_LABEL: "0.1.0"});
        let own = json!({VERSION_LABEL: "0.5.0"});

        for (namespace, labels, phase, expected) in [
            ("shop", &sidecar, "Running", Some("0.6.0")),
            ("shop", &sidecar, "Succeeded", None),
            ("shop", &json!({SIDECAR_LABEL: "dev"}), "Running", None),
            ("shop", &edge, "Running", Some("0.4.0")),
            ("tombolo-system", &own, "Running", Some("0.5.0")),
            ("tombolo-system-node", &own, "Running", Some("0.5.0")),
            ("another-installation", &own, "Running", None),
        ] {
            let found = release(namespace, labels, phase);
            assert_eq!(found.as_deref(), expected, "{namespace} {labels} {phase}");
        }
    }

    #[test]
    fn the_oldest_release_is_the_one_that_this_build_upgrades_from() {
        assert_eq!(Release::parse(crate::VERSION).unwrap().oldest_peer(), OLDEST);
    }
}
