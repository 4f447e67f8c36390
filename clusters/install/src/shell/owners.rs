//! The pods and nodes behind addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Api, ListParams};

use super::cluster::Cluster;
use super::error::Error;
use super::list;

/// Who has each address of a cluster.
#[derive(Debug, Default)]
pub struct Owners(BTreeMap<IpAddr, Owner>);

#[derive(Debug, Clone)]
struct Owner {
    name: String,
    /// When it was created, seconds since the Unix epoch.
    since_unix: i64,
}

impl Owners {
    /// Reads all running pods and all nodes.
    ///
    /// # Errors
    /// If they cannot be listed.
    pub async fn read(cluster: &Cluster) -> Result<Self, Error> {
        let running = ListParams::default().fields("status.phase=Running");
        let pods = list::all(&Api::all(cluster.client()), running, of_pod).await;
        let pods = pods.map_err(|error| Error::api("list the pods", &error))?;
        let nodes = list::all(&Api::all(cluster.client()), ListParams::default(), of_node).await;
        let nodes = nodes.map_err(|error| Error::api("list the nodes", &error))?;
        // Pods in the network of their node have its addresses, so the nodes come last and replace them.
        Ok(Self(pods.into_iter().chain(nodes).flatten().collect()))
    }

    /// `NAMESPACE/POD` or `node NAME` for an address that was used at `unix`. None if a pod has got it since.
    #[must_use]
    pub fn name(&self, address: &str, unix: u64) -> Option<&str> {
        let owner = self.0.get(&address.parse().ok()?)?;
        (owner.since_unix <= i64::try_from(unix).ok()?).then_some(&owner.name)
    }
}

fn of_pod(pod: Pod) -> Option<Vec<(IpAddr, Owner)>> {
    let owner = Owner {
        name: format!("{}/{}", pod.metadata.namespace?, pod.metadata.name?),
        since_unix: pod.metadata.creation_timestamp?.0.as_second(),
    };
    Some(owned(pod.status?.pod_ips?.into_iter().map(|ip| ip.ip), &owner))
}

fn of_node(node: Node) -> Option<Vec<(IpAddr, Owner)>> {
    let owner = Owner {
        name: format!("node {}", node.metadata.name?),
        since_unix: node.metadata.creation_timestamp?.0.as_second(),
    };
    Some(owned(
        node.status?.addresses?.into_iter().map(|one| one.address),
        &owner,
    ))
}

/// A node also has host names.
fn owned(addresses: impl Iterator<Item = String>, owner: &Owner) -> Vec<(IpAddr, Owner)> {
    addresses
        .filter_map(|address| Some((address.parse().ok()?, owner.clone())))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_not_blamed_for_calls_before_its_time() {
        let pod = serde_json::json!({
            "metadata": { "namespace": "shop", "name": "web-1", "creationTimestamp": "1970-01-01T00:01:40Z" },
            "status": { "podIPs": [{ "ip": "10.1.0.7" }] },
        });
        let owners = Owners(
            of_pod(serde_json::from_value(pod).unwrap())
                .unwrap()
                .into_iter()
                .collect(),
        );
        assert_eq!(owners.name("10.1.0.7", 100), Some("shop/web-1"));
        assert_eq!(owners.name("10.1.0.7", 99), None);
        assert_eq!(owners.name("cluster/east/ns/shop/sa/web", 100), None);
    }
}
