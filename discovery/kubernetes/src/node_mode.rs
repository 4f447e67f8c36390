//! The pods of each node, and the tickets with which their proxies get certificates. Pure.
//!
//! A ticket is `ticket/NODE/UID/EXPIRY/MAC`. It is valid while the pod with this UID is on that node.

use std::collections::BTreeMap;
use std::sync::Arc;

use aws_lc_rs::hmac;
use data_encoding::HEXLOWER;
use tombolo_clusterset::Namespace;
use tombolo_clusterset::mesh::node_mode::{
    NODE_AGENT_ACCOUNT, NamespaceState, NodePod, NodePods, Versions, node_agent_namespace,
};
use tombolo_discovery::shell::platform::PodIdentity;

/// No service account token begins like this.
pub const TICKET_PREFIX: &str = "ticket/";

/// Tickets change at this interval, seconds. Each is valid until the end of the next interval.
const TICKET_INTERVAL: u64 = 1_800;

const NOT_READY: &str = "the agent has not read the pods, the namespaces and the key of tickets yet";

/// The pods by their node.
pub type PodsByNode = BTreeMap<String, Arc<NodePods>>;

/// All namespaces, by their name.
pub type Namespaces = BTreeMap<String, NamespaceState>;

/// What an agent knows for node mode. Each part is None until it has been read.
#[derive(Debug)]
pub struct NodeTable {
    /// Namespace of Tombolo.
    pub system: Namespace,
    /// The pods without a sidecar container.
    pub pods: Option<PodsByNode>,
    /// The namespaces.
    pub namespaces: Option<Arc<Namespaces>>,
    /// By their UID: the pods that leave node mode, each with the direct read that has confirmed that.
    pub confirmed: Arc<BTreeMap<String, Versions>>,
    /// The key of tickets. All replicas share it, and it is independent of the cluster's certificate.
    pub key: Option<hmac::Key>,
}

impl NodeTable {
    /// The pods of `node`, as the API server has them.
    #[must_use]
    pub fn on(&self, node: &str) -> Option<&Arc<NodePods>> {
        self.pods.as_ref()?.get(node)
    }

    /// Whether `caller` is a node agent on `node`.
    #[must_use]
    pub fn is_agent_of(&self, node: &str, caller: &PodIdentity) -> bool {
        let namespace = node_agent_namespace(self.system.as_str());
        let mut pods = self.on(node).into_iter().flat_map(|pods| pods.values());

        caller.namespace.as_str() == namespace
            && caller.service_account == NODE_AGENT_ACCOUNT
            && pods.any(|pod| pod.namespace == namespace && pod.name == caller.pod)
    }

    /// The pods of `node`, as its node agent gets them.
    ///
    /// # Errors
    /// The table is not complete. A partial list would make pods leave the mesh.
    pub fn list(&self, node: &str, now_unix: u64) -> Result<NodePods, String> {
        let namespaces = self.namespaces.as_ref().ok_or(NOT_READY)?;
        let key = self.key.as_ref().ok_or(NOT_READY)?;
        let agents = self.of_agents(namespaces);
        let listed = |pod: &NodePod| {
            let confirmed_at = self.confirmed.get(&pod.uid).copied();
            let pod = pod
                .clone()
                .listed(namespaces.get(&pod.namespace)?, &agents, confirmed_at)?;
            Some((pod.uid.clone(), pod))
        };
        let on_node = self.on(node).ok_or(NOT_READY)?.values();
        let mut pods: NodePods = on_node
            .filter(|pod| self.may_join(pod))
            .filter_map(listed)
            .collect();
        let expiry = (now_unix / TICKET_INTERVAL + 2) * TICKET_INTERVAL;

        for pod in pods.values_mut() {
            if pod.is_requested {
                let claims = format!("{TICKET_PREFIX}{node}/{}/{expiry}", pod.uid);
                pod.ticket = format!(
                    "{claims}/{}",
                    HEXLOWER.encode(hmac::sign(key, claims.as_bytes()).as_ref())
                );
            }
        }
        Ok(pods)
    }

    /// Whether `pod` should have a proxy by these `namespaces`. A pod of an unknown namespace may.
    #[must_use]
    pub fn asks_for_proxy(&self, pod: &NodePod, namespaces: &Namespaces) -> bool {
        let own = namespaces.get(&pod.namespace);
        own.is_none_or(|own| pod.asks_for_proxy(own, &self.of_agents(namespaces)))
    }

    /// The pods that expect a proxy, but ask for none as far as the watches show.
    pub fn leaving(&self) -> impl Iterator<Item = &NodePod> {
        let pods = self
            .pods
            .iter()
            .flat_map(BTreeMap::values)
            .flat_map(|pods| pods.values());
        pods.filter(|pod| {
            let is_known = pod.expects_proxy() || self.confirmed.contains_key(&pod.uid);
            is_known
                && self
                    .namespaces
                    .as_ref()
                    .is_some_and(|all| !self.asks_for_proxy(pod, all))
        })
    }

    /// The direct read that has confirmed that `pod` leaves, unless the watches show something newer.
    #[must_use]
    pub fn current_confirmation(&self, pod: &NodePod) -> Option<Versions> {
        let read = *self.confirmed.get(&pod.uid)?;
        let namespaces = self.namespaces.as_ref()?;
        let own = namespaces.get(&pod.namespace)?;

        pod.is_confirmed_by(read, own, &self.of_agents(namespaces))
            .then_some(read)
    }

    fn of_agents(&self, namespaces: &Namespaces) -> NamespaceState {
        let name = node_agent_namespace(self.system.as_str());
        namespaces.get(&name).cloned().unwrap_or_default()
    }

    /// The pod with this UID, if the node agent of `node` may speak for it.
    #[must_use]
    pub fn pod(&self, node: &str, uid: &str) -> Option<&NodePod> {
        self.on(node)?.get(uid).filter(|pod| self.may_join(pod))
    }

    /// The pod that `ticket` belongs to.
    ///
    /// # Errors
    /// Why the ticket is not accepted.
    pub fn identify(&self, ticket: &str, now_unix: u64) -> Result<PodIdentity, String> {
        const INVALID: &str = "this cluster has not signed the ticket";
        let key = self.key.as_ref().ok_or(NOT_READY)?;
        let (claims, mac) = ticket.rsplit_once('/').ok_or(INVALID)?;
        let mac = HEXLOWER.decode(mac.as_bytes()).map_err(|_| INVALID)?;
        hmac::verify(key, claims.as_bytes(), &mac).map_err(|_| INVALID)?;

        let [_, node, uid, expiry] = claims.split('/').collect::<Vec<_>>()[..] else {
            return Err(INVALID.to_owned());
        };
        if !expiry.parse().is_ok_and(|expiry: u64| now_unix < expiry) {
            return Err("the ticket has expired; see the log of the node agent".to_owned());
        }

        let pod = self
            .pod(node, uid)
            .ok_or("the pod of the ticket is not on its node")?;
        Ok(PodIdentity {
            namespace: Namespace::parse(&pod.namespace).map_err(|error| error.to_string())?,
            service_account: pod.account.clone(),
            pod: pod.name.clone(),
        })
    }

    /// The mesh itself depends on the pods of these namespaces.
    fn may_join(&self, pod: &NodePod) -> bool {
        let system = self.system.as_str();
        !["kube-system", system, &node_agent_namespace(system)].contains(&pod.namespace.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nodes `a` and `b` each have a pod in each namespace. All namespaces but `plain` have the label.
    fn table() -> NodeTable {
        let names = ["plain", "shop", "kube-system", "tombolo-system-node"];
        let pods = |node: &str| {
            names.map(|namespace| {
                let pod = NodePod {
                    uid: format!("{namespace}-{node}"),
                    namespace: namespace.to_owned(),
                    name: node.to_owned(),
                    account: "web".to_owned(),
                    ..NodePod::default()
                };
                (pod.uid.clone(), pod)
            })
        };

        NodeTable {
            system: "tombolo-system".parse().unwrap(),
            pods: Some(
                ["a", "b"]
                    .map(|node| (node.to_owned(), Arc::new(pods(node).into())))
                    .into(),
            ),
            namespaces: Some(Arc::new(
                names
                    .map(|name| {
                        let state = NamespaceState {
                            label: (name != "plain").then(|| "node".to_owned()),
                            ..NamespaceState::default()
                        };
                        (name.to_owned(), state)
                    })
                    .into(),
            )),
            confirmed: Arc::default(),
            key: Some(hmac::Key::new(hmac::HMAC_SHA256, &[7; 32])),
        }
    }

    fn caller(namespace: &str, account: &str) -> PodIdentity {
        PodIdentity {
            namespace: namespace.parse().unwrap(),
            service_account: account.to_owned(),
            pod: "a".to_owned(),
        }
    }

    #[test]
    fn a_node_gets_tickets_only_for_its_own_requested_pods() {
        let table = table();
        let agent = caller("tombolo-system-node", NODE_AGENT_ACCOUNT);
        assert!(table.is_agent_of("a", &agent));
        assert!(!table.is_agent_of("b", &agent));
        assert!(!table.is_agent_of("a", &caller("shop", NODE_AGENT_ACCOUNT)));
        assert!(!table.is_agent_of("a", &caller("tombolo-system-node", "default")));

        let mut pods = table.list("a", 0).unwrap();
        pods.retain(|_, pod| !pod.ticket.is_empty());
        assert_eq!(Vec::from_iter(pods.keys()), ["shop-a"]);
        assert_eq!(table.pod("a", "shop-b"), None);
    }

    #[test]
    fn a_ticket_holds_for_one_pod_and_at_most_an_hour() {
        let mut table = table();
        let ticket = table.list("a", 0).unwrap()["shop-a"].ticket.clone();
        assert_eq!(table.identify(&ticket, 3_599), Ok(caller("shop", "web")));
        assert!(table.identify(&ticket, 3_600).unwrap_err().contains("expired"));

        for changed in [ticket.replace("a/shop-a", "b/shop-b"), TICKET_PREFIX.to_owned()] {
            assert!(table.identify(&changed, 0).unwrap_err().contains("not signed"));
        }

        table.pods.as_mut().unwrap().remove("a");
        assert!(
            table
                .identify(&ticket, 0)
                .unwrap_err()
                .contains("not on its node")
        );
    }

    #[test]
    fn a_confirmation_holds_until_the_pod_or_its_namespaces_change() {
        let read = Versions {
            namespaces: 10,
            pods: 20,
        };

        for (namespace, version, pod_version, expected) in [
            ("plain", 10, 20, Some(read)),
            ("shop", 11, 20, Some(read)),
            ("plain", 11, 20, None),
            ("tombolo-system-node", 11, 20, None),
            ("plain", 10, 21, None),
        ] {
            let mut table = table();
            table.confirmed = Arc::new([("plain-a".to_owned(), read)].into());
            let namespaces = Arc::make_mut(table.namespaces.as_mut().unwrap());
            namespaces.get_mut(namespace).unwrap().version = version;
            let pod = NodePod {
                version: pod_version,
                ..table.pod("a", "plain-a").unwrap().clone()
            };

            let found = table.current_confirmation(&pod);

            assert_eq!(
                found, expected,
                "{namespace} at {version}, the pod at {pod_version}"
            );
        }
    }

    #[test]
    fn no_list_is_given_before_the_namespaces_are_known() {
        let table = NodeTable {
            namespaces: None,
            ..table()
        };
        assert!(table.list("a", 0).is_err());
    }
}
