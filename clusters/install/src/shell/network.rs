//! Reads the network of a cluster as its agent does, with the permissions of the caller.

use std::fmt::Debug;
use std::iter::once;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use kube::runtime::watcher::Event;
use serde::de::DeserializeOwned;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::network::Network;
use tombolo_kubernetes::network::{Gateway, NetworkIndex, cilium_nodes};

use super::cluster::Cluster;
use super::error::{Error, is_absent};
use super::list;
use crate::objects::selector;

/// The pods, namespaces, NetworkPolicies and nodes of `cluster`, whose gateway runs in `system`.
///
/// # Errors
/// If a kind cannot be listed, or if no gateway runs.
pub async fn network(cluster: &Cluster, system: &Namespace) -> Result<Network, Error> {
    let client = || cluster.client();
    let (pods, namespaces, policies, nodes, of_cilium, services) = tokio::try_join!(
        events("pods", Api::<Pod>::all(client())),
        events("namespaces", Api::all(client())),
        events("NetworkPolicies", Api::all(client())),
        events("nodes", Api::all(client())),
        events("CiliumNodes", Api::all_with(client(), &cilium_nodes())),
        events("Services", Api::all(client())),
    )?;
    let no_gateway = || Error::Refused {
        reason: format!("no pod of Tombolo runs in the namespace {system}"),
    };

    let gateway = pods.iter().find_map(|event| gateway(event, system));
    let mut index = NetworkIndex::new(gateway.ok_or_else(no_gateway)?);
    for event in &pods {
        index
            .pod_event(event)
            .map_err(|reason| Error::Refused { reason })?;
    }
    namespaces.iter().for_each(|event| index.namespace_event(event));
    policies.iter().for_each(|event| index.policy_event(event));
    nodes.iter().for_each(|event| index.node_event(event));
    of_cilium.iter().for_each(|event| index.cilium_node_event(event));
    services.iter().for_each(|event| index.service_event(event));

    index.network().ok_or_else(no_gateway)
}

/// A whole list, as a watch begins. A kind that the cluster lacks has no objects.
async fn events<K>(kind: &str, api: Api<K>) -> Result<Vec<Event<K>>, Error>
where
    K: Clone + DeserializeOwned + Debug,
{
    let objects = match list::all(&api, ListParams::default(), |object| {
        Some(Event::InitApply(object))
    })
    .await
    {
        Ok(objects) => objects,
        Err(error) if is_absent(&error) => Vec::new(),
        Err(error) => return Err(Error::api(format!("list the {kind}"), &error)),
    };

    Ok(once(Event::Init)
        .chain(objects)
        .chain([Event::InitDone])
        .collect())
}

fn gateway(event: &Event<Pod>, system: &Namespace) -> Option<Gateway> {
    let Event::InitApply(pod) = event else {
        return None;
    };
    let status = pod
        .status
        .as_ref()
        .filter(|status| status.phase.as_deref() == Some("Running"))?;
    let is_gateway = pod.metadata.namespace.as_deref() == Some(system.as_str())
        && selector()
            .iter()
            .all(|(name, value)| pod.labels().get(name) == Some(value));

    is_gateway.then(|| Gateway {
        namespace: system.clone(),
        name: pod.name_any(),
        addresses: status
            .pod_ips
            .iter()
            .flatten()
            .filter_map(|one| one.ip.parse().ok())
            .collect(),
        client_ranges: Vec::new(),
    })
}
