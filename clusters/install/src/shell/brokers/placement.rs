//! Finds brokers that would fail together.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use kube::core::Selector;

use crate::brokers::group_labels;
use crate::shell::cluster::Cluster;
use crate::shell::error::{Error, is_forbidden};
use crate::shell::list;

/// The brokers in one Kubernetes cluster.
#[derive(Debug)]
pub struct Placements(Vec<(String, Placement)>);

/// Where a broker runs. Each namespace has its own group.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Placement {
    namespace: String,
    node: String,
}

impl Placements {
    /// Empty also if the caller may not list the pods.
    ///
    /// # Errors
    /// If the API server does not answer.
    pub async fn read(cluster: &Cluster) -> Result<Self, Error> {
        let brokers = ListParams::default().labels_from(&Selector::from_iter(group_labels()));
        let read = |pod: Pod| {
            let placement = Placement {
                namespace: pod.metadata.namespace?,
                node: pod.spec?.node_name?,
            };
            Some((pod.metadata.name?, placement))
        };

        match list::all(&Api::all(cluster.client()), brokers, read).await {
            Ok(all) => Ok(Self(all)),
            Err(error) if is_forbidden(&error) => Ok(Self(Vec::new())),
            Err(error) => Err(Error::api("list the pods of the brokers", &error)),
        }
    }

    /// The names of their pods.
    #[must_use]
    pub fn pods(&self) -> Vec<String> {
        self.0.iter().map(|(pod, _)| pod.clone()).collect()
    }

    /// A node with most brokers of a group.
    #[must_use]
    pub fn node_of_majority(&self) -> Option<String> {
        let all = Vec::from_iter(self.0.iter().map(|(_, placement)| placement.clone()));
        majority(&all).map(|found| found.node.clone())
    }
}

fn majority(all: &[Placement]) -> Option<&Placement> {
    all.iter().find(|one| {
        let together = all.iter().filter(|other| other == one).count();
        let group = all
            .iter()
            .filter(|other| other.namespace == one.namespace)
            .count();
        together > 1 && together > group / 2
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_with_most_of_several_brokers_is_named() {
        for (nodes, expected) in [("a", None), ("abc", None), ("abb", Some("b")), ("aabbc", None)] {
            let place = |node: char| Placement {
                namespace: String::new(),
                node: node.into(),
            };
            let all: Vec<_> = nodes.chars().map(place).collect();
            assert_eq!(
                majority(&all).map(|found| found.node.as_str()),
                expected,
                "{nodes}"
            );
        }
    }
}
