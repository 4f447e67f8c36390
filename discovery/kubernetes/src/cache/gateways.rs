//! The addresses of this cluster's gateways. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::Service;
use tombolo_clusterset::model::snapshot::GATEWAYS_MAX;
use tombolo_discovery::platform::OwnGateways;

use super::Cache;
use super::entries::CachedPod;
use super::store::ObjectId;
use crate::desired::OwnPod;
use crate::peers::Peer;

/// Number of IP families: a pod has at most one address of each.
const ADDRESSES_PER_POD: usize = 2;

/// Prefix of the tunnel port's name on the gateway Service.
const TUNNEL_PORT: &str = "tunnel";

/// The Service in front of the gateways.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GatewayService {
    /// Service port that leads to the tunnel listener.
    pub port: u16,
    /// Node port of the tunnel listener, for a NodePort or LoadBalancer Service.
    pub node_port: Option<u16>,
    /// Whether the Service has type LoadBalancer. Its address may still be pending.
    pub is_load_balancer: bool,
    /// IP addresses of the load balancer.
    pub ips: Vec<IpAddr>,
    /// Hostnames of the load balancer.
    pub hostnames: Vec<String>,
}

impl GatewayService {
    /// Parses the Service.
    #[must_use]
    pub fn read(service: &Service) -> Self {
        let Some(spec) = &service.spec else {
            return Self::default();
        };
        let ports = spec.ports.as_deref().unwrap_or_default();
        let named = ports.iter().find(|port| {
            port.name
                .as_deref()
                .is_some_and(|name| name.starts_with(TUNNEL_PORT))
        });
        let port = named.or(ports.first());
        let number = |port: i32| u16::try_from(port).ok().filter(|port| *port != 0);
        let ingress = || {
            let balancer = service.status.as_ref()?.load_balancer.as_ref()?;
            balancer.ingress.as_ref()
        };
        let ingress = ingress().into_iter().flatten();
        Self {
            port: port.and_then(|port| number(port.port)).unwrap_or_default(),
            node_port: port.and_then(|port| number(port.node_port?)),
            is_load_balancer: spec.type_.as_deref() == Some("LoadBalancer"),
            ips: ingress
                .clone()
                .filter_map(|ingress| ingress.ip.as_ref()?.parse().ok())
                .collect(),
            hostnames: ingress.filter_map(|ingress| ingress.hostname.clone()).collect(),
        }
    }
}

impl Cache {
    /// Gateway pods that can serve: the container `gateway` is ready, the pod is not terminating, and its node is ready. Pods on a
    /// node with a notice count only if there are no others.
    pub fn serving_pods(&self) -> impl Iterator<Item = (&str, &[IpAddr])> {
        let serves = || self.pods_on_ready_nodes().filter(|(_, pod)| pod.gateway_ready);
        let stays = |pod: &CachedPod| !self.ending_nodes.contains(&pod.node);
        let has_others = serves().any(|(_, pod)| stays(pod));
        let serves = serves().filter(move |(_, pod)| stays(pod) || !has_others);
        serves.map(|(id, pod)| (id.name.as_str(), pod.ips.as_slice()))
    }

    /// Gateway pods whose container is running for the first time and is not ready yet.
    #[must_use]
    pub fn starting_pods(&self) -> BTreeSet<&str> {
        let starting = self.pods_on_ready_nodes().filter(|(_, pod)| pod.gateway_starting);
        starting.map(|(id, _)| id.name.as_str()).collect()
    }

    fn pods_on_ready_nodes(&self) -> impl Iterator<Item = (&ObjectId, &CachedPod)> {
        (self.pods.iter()).filter(|(_, pod)| !pod.terminating && self.is_reachable(pod))
    }

    fn is_reachable(&self, pod: &CachedPod) -> bool {
        let node = self.nodes.get(&ObjectId::new("", pod.node.as_str()));
        !pod.silent && node.is_some_and(|node| node.ready)
    }

    /// Gateway pods that can still serve their open connections, even if they are terminating or not ready.
    #[must_use]
    pub fn living_pods(&self) -> BTreeSet<String> {
        let living = (self.pods.iter()).filter(|(_, pod)| pod.gateway_runs && self.is_reachable(pod));
        living.map(|(id, _)| id.name.clone()).collect()
    }

    /// Whether the gateway pod `name` is terminating. None if there is no such pod.
    #[must_use]
    pub fn is_terminating(&self, name: &str) -> Option<bool> {
        let (_, pod) = self.pods.iter().find(|(id, _)| id.name == name)?;
        Some(pod.terminating)
    }

    /// The gateway pods that another one has marked, each with its node.
    pub fn silent_pods(&self) -> impl Iterator<Item = (&str, &str)> {
        let silent = self.pods.iter().filter(|(_, pod)| pod.silent && !pod.terminating);
        silent.map(|(id, pod)| (id.name.as_str(), pod.node.as_str()))
    }

    /// The gateway pods that probe each other.
    #[must_use]
    pub fn peers(&self) -> Vec<Peer> {
        let staying = self.pods.iter().filter(|(_, pod)| !pod.terminating);
        let peers = staying.filter_map(|(id, pod)| {
            Some(Peer {
                name: id.name.clone(),
                ip: *pod.ips.first()?,
                is_ready: pod.ready,
                is_silent: pod.silent,
            })
        });
        peers.collect()
    }

    /// The first address of each gateway pod on a ready node.
    pub fn pod_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.pods_on_ready_nodes()
            .filter_map(|(_, pod)| pod.ips.first().copied())
    }

    /// Gateway pods whose containers are all ready.
    pub fn ready_pods(&self) -> impl Iterator<Item = &str> {
        let ready = self.pods_on_ready_nodes().filter(|(_, pod)| pod.ready);
        ready.map(|(id, _)| id.name.as_str())
    }

    /// Gateway pods with a container that is not ready, for example the agent.
    #[must_use]
    pub fn unready_pods(&self) -> BTreeSet<&str> {
        let unready = self.pods.iter().filter(|(_, pod)| !pod.ready);
        unready.map(|(id, _)| id.name.as_str()).collect()
    }

    /// The node on which all serving gateway pods run, if there are several and they could run on different nodes.
    #[must_use]
    pub fn node_of_all_gateways(&self) -> Option<&str> {
        let serving = self.pods_on_ready_nodes().filter(|(_, pod)| pod.gateway_ready);
        let nodes: Vec<&str> = serving.map(|(_, pod)| pod.node.as_str()).collect();
        let first = *nodes.first()?;
        let has_others = || {
            let mut others = self.nodes.iter().filter(|(id, _)| id.name != first);
            others.any(|(_, node)| node.ready && node.schedulable)
        };
        (nodes.len() > 1 && nodes.iter().all(|node| *node == first) && has_others()).then_some(first)
    }

    /// `pod` with the zone of its node.
    #[must_use]
    pub fn own_pod(&self, pod: &OwnPod) -> OwnPod {
        OwnPod {
            zone: self.zone_of(&pod.node).to_owned(),
            ..pod.clone()
        }
    }

    /// Hostnames of the load balancer that must be resolved.
    #[must_use]
    pub fn gateway_hostnames(&self) -> &[String] {
        self.gateway.as_ref().map_or(&[], |gateway| &gateway.hostnames)
    }

    /// The addresses at which other clusters connect to the gateways. Clusters on the same network use the pods' `listen`
    /// port. Other clusters use the load balancer, or the nodes that run a gateway. `resolved` are the addresses of the load
    /// balancer's hostnames.
    #[must_use]
    pub fn gateways(&self, listen: u16, resolved: &[IpAddr]) -> OwnGateways {
        let pods: Vec<(&str, &[IpAddr])> = self.serving_pods().collect();
        // Every pod's first address comes before any second address.
        let of_rank = |rank: usize| pods.iter().filter_map(move |(_, ips)| ips.get(rank));
        let network = (0..ADDRESSES_PER_POD)
            .flat_map(of_rank)
            .map(|ip| SocketAddr::new(*ip, listen))
            .take(GATEWAYS_MAX)
            .collect();
        let external = self.gateway.as_ref().map_or_else(Vec::new, |gateway| {
            let balancer: BTreeSet<IpAddr> = gateway.ips.iter().chain(resolved).copied().collect();
            match (gateway.is_load_balancer, gateway.node_port) {
                (true, _) => socket_addresses(balancer, gateway.port),
                (false, Some(port)) => socket_addresses(self.gateway_nodes(&pods), port),
                (false, None) => Vec::new(),
            }
        });

        OwnGateways {
            awaits_dns: external.is_empty() && !self.gateway_hostnames().is_empty(),
            external,
            network,
        }
    }

    fn gateway_nodes(&self, pods: &[(&str, &[IpAddr])]) -> BTreeSet<IpAddr> {
        let serving: BTreeSet<&str> = pods.iter().map(|(name, _)| *name).collect();
        let nodes = self
            .pods
            .iter()
            .filter(|(id, _)| serving.contains(id.name.as_str()))
            .filter_map(|(_, pod)| self.nodes.get(&ObjectId::new("", pod.node.as_str())));
        nodes.flat_map(|node| node.internal_ips.iter().copied()).collect()
    }
}

fn socket_addresses(ips: BTreeSet<IpAddr>, port: u16) -> Vec<SocketAddr> {
    let all = ips.into_iter().map(|ip| SocketAddr::new(ip, port));
    all.take(GATEWAYS_MAX).collect()
}
