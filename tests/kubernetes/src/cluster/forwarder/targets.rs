//! Where a cloud's load balancer sends new flows. [`BalancerKind`] has the sources.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::balancer::address_of_host_name;
use crate::spec::BalancerKind;

/// The interval of health checks, and the failures after which a node gets no new flows.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const FAILURES_MAX: u32 = 2;

/// The interval on AWS, and the annotation that replaces the number of failures.
const AWS_PROBE_INTERVAL: Duration = Duration::from_secs(10);
const AWS_FAILURES: &str = "service.beta.kubernetes.io/aws-load-balancer-healthcheck-unhealthy-threshold";

/// One port of a load balancer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Listener {
    pub(super) address: SocketAddr,
    /// `tcp` or `udp`.
    pub(super) protocol: String,
    pub(super) targets: Vec<SocketAddr>,
}

/// What the load balancers of one cluster know about their targets.
#[derive(Debug)]
pub(super) struct Targets {
    kind: BalancerKind,
    nodes: Vec<IpAddr>,
    /// The last health check of each node and Service, and the failures in a row.
    probes: BTreeMap<SocketAddr, (Instant, u32)>,
    /// When each pod of a load balancer was first and last seen ready.
    pods: BTreeMap<(IpAddr, IpAddr), (Instant, Instant)>,
}

impl Targets {
    pub(super) fn new(kind: BalancerKind, nodes: Vec<IpAddr>) -> Self {
        Self {
            kind,
            nodes,
            probes: BTreeMap::new(),
            pods: BTreeMap::new(),
        }
    }

    /// The listeners for these Services and EndpointSlices.
    pub(super) fn update(
        &mut self,
        objects: &[Value],
        now: Instant,
        is_healthy: impl Fn(SocketAddr) -> bool,
    ) -> Vec<Listener> {
        let mut listeners = Vec::new();

        for service in objects {
            let Some(address) = address_of(service) else {
                continue;
            };
            let (targets, port_field) = match self.kind {
                BalancerKind::FirstNode => continue,
                BalancerKind::Nodes | BalancerKind::ResettingNodes => {
                    (self.healthy_nodes(service, now, &is_healthy), "nodePort")
                }
                BalancerKind::Pods { delay } => {
                    let ready = ready_pods(service, objects);
                    (self.registered_pods(address, &ready, now, delay), "port")
                }
            };

            for port in service["spec"]["ports"].as_array().into_iter().flatten() {
                let Some((own, of_target)) = number(&port["port"]).zip(number(&port[port_field])) else {
                    continue;
                };
                listeners.push(Listener {
                    address: SocketAddr::new(address, own),
                    protocol: port["protocol"].as_str().unwrap_or("TCP").to_lowercase(),
                    targets: targets.iter().map(|ip| SocketAddr::new(*ip, of_target)).collect(),
                });
            }
        }
        listeners
    }

    fn healthy_nodes(
        &mut self,
        service: &Value,
        now: Instant,
        is_healthy: impl Fn(SocketAddr) -> bool,
    ) -> Vec<IpAddr> {
        let mut nodes = self.nodes.clone();
        let Some(port) = number(&service["spec"]["healthCheckNodePort"]) else {
            return nodes;
        };

        let interval = match self.kind {
            BalancerKind::ResettingNodes => AWS_PROBE_INTERVAL,
            _ => PROBE_INTERVAL,
        };
        let annotated = service["metadata"]["annotations"][AWS_FAILURES].as_str();
        let failures_max = annotated
            .and_then(|text| text.parse().ok())
            .unwrap_or(FAILURES_MAX);

        nodes.retain(|node| {
            let address = SocketAddr::new(*node, port);
            let (probed, failures) = self.probes.entry(address).or_insert((now, failures_max));

            if now >= *probed + interval {
                *probed = now;
                *failures = if is_healthy(address) { 0 } else { *failures + 1 };
            }
            *failures < failures_max
        });
        nodes
    }

    /// The pods listen on the port of their Service.
    fn registered_pods(
        &mut self,
        balancer: IpAddr,
        ready: &[IpAddr],
        now: Instant,
        delay: Duration,
    ) -> Vec<IpAddr> {
        for pod in ready {
            self.pods.entry((balancer, *pod)).or_insert((now, now)).1 = now;
        }
        self.pods.retain(|_, (_, last)| now < *last + delay * 2 / 3);

        let registered = self
            .pods
            .iter()
            .filter(|((of, _), (first, _))| *of == balancer && now >= *first + delay);
        registered.map(|((_, pod), _)| *pod).collect()
    }
}

fn address_of(service: &Value) -> Option<IpAddr> {
    let ingress = &service["status"]["loadBalancer"]["ingress"][0];

    match ingress["hostname"].as_str() {
        Some(name) => address_of_host_name(name),
        None => ingress["ip"].as_str()?.parse().ok(),
    }
}

fn ready_pods(service: &Value, objects: &[Value]) -> Vec<IpAddr> {
    let slices = objects.iter().filter(|slice| {
        slice["metadata"]["namespace"] == service["metadata"]["namespace"]
            && slice["metadata"]["labels"]["kubernetes.io/service-name"] == service["metadata"]["name"]
    });
    let endpoints = slices.filter_map(|slice| slice["endpoints"].as_array()).flatten();
    let ready = endpoints.filter(|endpoint| endpoint["conditions"]["ready"] == true);

    ready
        .filter_map(|endpoint| endpoint["addresses"][0].as_str()?.parse().ok())
        .collect()
}

fn number(port: &Value) -> Option<u16> {
    port.as_u64()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn service() -> Value {
        json!({
            "metadata": {"namespace": "shop", "name": "web"},
            "spec": {"healthCheckNodePort": 30001, "ports": [{"port": 80, "nodePort": 30000, "protocol": "UDP"}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "198.18.0.128"}]}},
        })
    }

    #[test]
    fn a_node_gets_flows_until_two_health_checks_have_failed() {
        let start = Instant::now();
        let mut targets = Targets::new(BalancerKind::Nodes, vec!["198.18.0.16".parse().unwrap()]);

        for (seconds, is_healthy, count) in [
            (0, true, 0),
            (5, true, 1),
            (10, false, 1),
            (14, false, 1),
            (15, false, 0),
        ] {
            let now = start + Duration::from_secs(seconds);
            let listeners = targets.update(&[service()], now, |_| is_healthy);
            assert_eq!(listeners[0].targets.len(), count, "after {seconds} s");
        }
    }

    #[test]
    fn a_pod_is_registered_late_and_removed_late() {
        let start = Instant::now();
        let delay = Duration::from_secs(30);
        let mut targets = Targets::new(BalancerKind::Pods { delay }, Vec::new());

        for (seconds, is_ready, count) in [
            (0, true, 0),
            (15, true, 0),
            (30, true, 1),
            (49, false, 1),
            (50, false, 0),
        ] {
            let slice = json!({
                "metadata": {"namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}},
                "endpoints": [{"addresses": ["10.1.0.5"], "conditions": {"ready": is_ready}}],
            });
            let now = start + Duration::from_secs(seconds);
            let listeners = targets.update(&[service(), slice], now, |_| false);
            assert_eq!(listeners[0].targets.len(), count, "after {seconds} s");
        }
    }
}
