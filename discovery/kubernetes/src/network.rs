//! Keeps the [`Network`] of a cluster from the events of its watches. `tombolo check` feeds it with lists.

mod nodes;
mod pods;
mod policies;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Namespace as ApiNamespace, Node, Pod as ApiPod, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::ResourceExt;
use kube::core::DynamicObject;
use kube::runtime::watcher::Event;
use tombolo_clusterset::model::pods::{Labels, POD_ADDRESSES_MAX, Pod, PodIndex};
use tombolo_clusterset::model::snapshot::SharedMap;
use tombolo_clusterset::network::{Age, Network, Policy, PolicyName, Site};
use tombolo_clusterset::{Namespace, ServiceKey};

use self::nodes::NodeAddresses;
pub use self::nodes::cilium_nodes;
pub use self::pods::pod;
pub use self::policies::policy;

/// The gateway for which a network is kept.
#[derive(Debug, Clone)]
pub struct Gateway {
    /// The namespace of its pod.
    pub namespace: Namespace,
    /// The name of its pod.
    pub name: String,
    /// The addresses of its pod. Kubernetes reports them later.
    pub addresses: Vec<IpAddr>,
    /// The clients that the operator admits besides pods and nodes.
    pub client_ranges: Vec<IpNet>,
}

/// The state of all watches that a [`Network`] is made from.
#[derive(Debug)]
pub struct NetworkIndex {
    gateway: Gateway,
    gateway_pod: Pod,
    /// None until the first list is complete.
    pods: Option<PodIndex>,
    /// The list that is arriving.
    next_pods: Option<PodIndex>,
    namespaces: WatchedObjects<Namespace, Labels>,
    policies: WatchedObjects<PolicyName, Policy>,
    nodes: WatchedObjects<String, NodeAddresses>,
    cilium_nodes: WatchedObjects<String, NodeAddresses>,
    public_services: WatchedObjects<ServiceKey, ()>,
    /// None if it must be made again.
    site: Option<Arc<Site>>,
    age: Age,
}

impl NetworkIndex {
    /// An index without objects.
    #[must_use]
    pub fn new(gateway: Gateway) -> Self {
        Self {
            gateway_pod: Pod::new(gateway.namespace.clone().into()),
            gateway,
            pods: None,
            next_pods: None,
            namespaces: WatchedObjects::default(),
            policies: WatchedObjects::default(),
            nodes: WatchedObjects::default(),
            cilium_nodes: WatchedObjects::default(),
            public_services: WatchedObjects::default(),
            site: None,
            age: Age::Current,
        }
    }

    /// The network. None until every kind is listed, because a missing policy would admit callers, and a missing node would refuse some.
    pub fn network(&mut self) -> Option<Network> {
        let site = self.site.clone().or_else(|| self.make_site().map(Arc::new))?;
        self.site = Some(Arc::clone(&site));
        let pods = self.pods.as_ref()?;

        Some(Network {
            pods: pods.table().clone(),
            starting: pods.starting().clone(),
            namespaces: self.namespaces.current.clone()?,
            policies: self.policies.current.clone()?,
            site: Some(site),
            age: self.age,
        })
    }

    /// The watch of pods is broken. The age returns to [`Age::Current`] with the next complete list.
    pub fn set_age(&mut self, age: Age) {
        self.age = self.age.max(age);
    }

    /// Applies an event of the pods.
    ///
    /// # Errors
    /// A sentence that says why the gateway cannot know the pod.
    pub fn pod_event(&mut self, event: &Event<ApiPod>) -> Result<(), String> {
        let (object, exists) = match event {
            Event::Init => {
                self.next_pods = Some(PodIndex::default());
                return Ok(());
            }
            Event::InitDone => {
                self.pods = self.next_pods.take();
                self.age = Age::Current;
                return Ok(());
            }
            Event::InitApply(object) | Event::Apply(object) => (object, true),
            Event::Delete(object) => (object, false),
        };

        let id = format!("{}/{}", object.namespace().unwrap_or_default(), object.name_any());
        let read = pods::addressed(object).map_err(|reason| format!("{id}: {reason}"));
        let addressed = read.clone().unwrap_or_default().filter(|_| exists);

        if let Some(own) = addressed.as_ref().filter(|_| self.is_gateway(object))
            && *own.pod != self.gateway_pod
        {
            self.gateway_pod = Pod::clone(&own.pod);
            self.site = None;
        }

        let index = self.next_pods.as_mut().or(self.pods.as_mut());
        if index.is_some_and(|index| !index.set(&id, addressed)) {
            return Err(format!(
                "{id}: the pods of the cluster have more than {POD_ADDRESSES_MAX} addresses"
            ));
        }
        read.map(drop)
    }

    /// Applies an event of the namespaces.
    pub fn namespace_event(&mut self, event: &Event<ApiNamespace>) {
        self.namespaces.apply(event, |object| {
            let name = Namespace::parse(&object.name_any()).ok()?;
            Some((name, Some(Labels::new(object.labels()))))
        });
    }

    /// Applies an event of the NetworkPolicies.
    pub fn policy_event(&mut self, event: &Event<NetworkPolicy>) {
        self.policies.apply(event, |object| {
            let name = PolicyName {
                namespace: Namespace::parse(&object.namespace()?).ok()?,
                name: object.name_any().into(),
            };
            Some((name, Some(policy(object))))
        });
    }

    /// Applies an event of the nodes.
    pub fn node_event(&mut self, event: &Event<Node>) {
        if self.nodes.apply(event, |node| {
            Some((node.name_any(), Some(NodeAddresses::of_node(node))))
        }) {
            self.site = None;
        }
    }

    /// Applies an event of [`cilium_nodes`].
    pub fn cilium_node_event(&mut self, event: &Event<DynamicObject>) {
        let read = |node: &DynamicObject| Some((node.name_any(), Some(NodeAddresses::of_cilium(node))));
        if self.cilium_nodes.apply(event, read) {
            self.site = None;
        }
    }

    /// Applies an event of the Services.
    pub fn service_event(&mut self, event: &Event<Service>) {
        let read = |service: &Service| {
            let key = ServiceKey::parse(&format!("{}/{}", service.namespace()?, service.name_any())).ok()?;
            Some((key, is_public(service).then_some(())))
        };
        if self.public_services.apply(event, read) {
            self.site = None;
        }
    }

    fn is_gateway(&self, pod: &ApiPod) -> bool {
        let metadata = &pod.metadata;
        metadata.name.as_ref() == Some(&self.gateway.name)
            && metadata.namespace.as_deref() == Some(self.gateway.namespace.as_str())
    }

    fn make_site(&self) -> Option<Site> {
        let of_cilium = self.cilium_nodes.current.as_ref()?;
        let of_kubernetes = self.nodes.current.as_ref()?;
        let all = || of_kubernetes.values().chain(of_cilium.values());

        let mut nodes: BTreeSet<IpAddr> = all().flat_map(|node| &node.addresses).copied().collect();
        let mut bridges = BTreeMap::new();
        // Cilium gives pods any address of a range.
        if of_cilium.is_empty() {
            nodes.extend(all().flat_map(|node| &node.bridges));
            bridges.extend(all().flat_map(|node| node.behind_bridges()));
        }
        let ranges = Vec::from_iter(all().flat_map(|node| &node.pod_ranges).copied());

        Some(Site {
            gateway: self.gateway_pod.clone(),
            gateway_addresses: self.gateway.addresses.clone(),
            nodes,
            internal_ips: all().flat_map(|node| &node.internal_ips).copied().collect(),
            bridges,
            pod_ranges: IpNet::aggregate(&ranges),
            client_ranges: self.gateway.client_ranges.clone(),
            public_services: self.public_services.current.as_ref()?.keys().cloned().collect(),
        })
    }
}

/// Whether its owner has opened `service` to hosts outside the cluster.
fn is_public(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        matches!(spec.type_.as_deref(), Some("LoadBalancer" | "NodePort"))
            || spec
                .external_ips
                .as_ref()
                .is_some_and(|addresses| !addresses.is_empty())
    })
}

/// The objects of one kind. A new list replaces them only when it is complete.
#[derive(Debug)]
struct WatchedObjects<K: Ord, V> {
    /// None until the first list is complete.
    current: Option<SharedMap<K, V>>,
    next: Option<SharedMap<K, V>>,
}

impl<K: Ord, V> Default for WatchedObjects<K, V> {
    fn default() -> Self {
        Self {
            current: None,
            next: None,
        }
    }
}

impl<K: Ord + Clone, V: PartialEq> WatchedObjects<K, V> {
    /// Returns whether the current objects have changed. `read` returns the key of an object, and its value if it has one.
    fn apply<O>(&mut self, event: &Event<O>, read: impl Fn(&O) -> Option<(K, Option<V>)>) -> bool {
        let entry = match event {
            Event::Init => {
                self.next = Some(SharedMap::new());
                return false;
            }
            Event::InitDone => {
                // The watch of a kind that the cluster lacks lists nothing every few seconds.
                let changed = self
                    .next
                    .take()
                    .filter(|next| self.current.as_ref() != Some(next));
                return changed.map(|next| self.current = Some(next)).is_some();
            }
            Event::InitApply(object) | Event::Apply(object) => read(object),
            Event::Delete(object) => read(object).map(|(key, _)| (key, None)),
        };

        let is_listing = self.next.is_some();
        let (Some((key, value)), Some(map)) = (entry, self.next.as_mut().or(self.current.as_mut())) else {
            return false;
        };
        if map.get(&key).map(|known| &**known) == value.as_ref() {
            return false;
        }

        match value {
            Some(value) => map.insert(key, Arc::new(value)),
            None => map.remove(&key),
        };
        !is_listing
    }
}
