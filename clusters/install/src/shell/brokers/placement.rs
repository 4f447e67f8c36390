//! Finds brokers that would fail together.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use kube::core::Selector;

use crate::brokers::group_labels;
use crate::shell::cluster::Cluster;
use crate::shell::error::{Error, is_forbidden};
use crate::shell::list;

/// Where a broker runs. Each namespace has its own group.
#[derive(Debug, PartialEq, Eq)]
struct Placement {
    namespace: String,
    node: String,
}

/// A node with most brokers of a group. None also if the cluster has no brokers, or the caller may not list its pods.
///
/// # Errors
/// If the API server does not answer.
pub async fn node_of_majority(cluster: &Cluster) -> Result<Option<String>, Error> {
    let brokers = ListParams::default().labels_from(&Selector::from_iter(group_labels()));
    let read = |pod: Pod| {
        Some(Placement {
            namespace: pod.metadata.namespace?,
            node: pod.spec?.node_name?,
        })
    };

    match list::all(&Api::all(cluster.client()), brokers, read).await {
        Ok(all) => Ok(majority(&all).map(|found| found.node.clone())),
        Err(error) if is_forbidden(&error) => Ok(None),
        Err(error) => Err(Error::api("list the pods of the brokers", &error)),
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
