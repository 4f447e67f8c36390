//! The address at which agents reach a broker: that of its load balancer. It stays the same as long as it can,
//! because members dial it if they know no DNS name of the broker.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node};
use kube::api::{Api, ListParams};
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep};

use super::{ADDRESS_TIMEOUT, LOOKUP_INTERVAL};
use crate::brokers::API_PORT;
use crate::shell::cluster::Cluster;
use crate::shell::error::Error;

/// The label of a node with its zone.
const ZONE: &str = "topology.kubernetes.io/zone";

/// The zones of the nodes, sorted. Empty if the nodes cannot be read.
pub(super) async fn zones(cluster: &Cluster) -> Vec<String> {
    let nodes: Api<Node> = Api::all(cluster.client());
    let found = nodes.list_metadata(&ListParams::default()).await;
    let nodes = found.map(|nodes| nodes.items).unwrap_or_default();
    let mut zones: Vec<String> = nodes
        .into_iter()
        .filter_map(|node| node.metadata.labels?.remove(ZONE))
        .collect();
    zones.sort_unstable();
    zones.dedup();
    zones
}

/// The address of the load balancer of broker `id`. Its host name may take minutes to resolve. `current` is the address that the
/// broker has now.
pub(super) async fn wait_for_ip(
    id: u64,
    ingress: &[LoadBalancerIngress],
    current: Option<IpAddr>,
    zones: &[String],
) -> Result<IpAddr, Error> {
    let host = match ip_or_host(ingress) {
        Ok(ip) => return Ok(ip),
        Err(host) => host,
    };
    let deadline = Instant::now() + ADDRESS_TIMEOUT;
    let all = loop {
        match lookup(host).await {
            all if !all.is_empty() => break all,
            _ if Instant::now() < deadline => sleep(LOOKUP_INTERVAL).await,
            _ => {
                return Err(Error::Stuck {
                    what: format!("the lookup of the address of broker {id}"),
                    why: format!(
                        "the host name '{host}' of its load balancer does not resolve yet; run this command again"
                    ),
                });
            }
        }
    };
    if let Some(current) = current.filter(|current| all.contains(current)) {
        return Ok(current);
    }
    for name in zonal_names(host, id, zones) {
        if let Some(ip) = lookup(&name).await.into_iter().find(|ip| all.contains(ip)) {
            return Ok(ip);
        }
    }
    Ok(all[0])
}

/// An address of the load balancer now; `None` if its host name does not resolve.
pub(super) async fn ip(ingress: &[LoadBalancerIngress]) -> Option<IpAddr> {
    match ip_or_host(ingress) {
        Ok(ip) => Some(ip),
        Err(host) => lookup(host).await.into_iter().next(),
    }
}

/// Some clouds assign only a host name.
fn ip_or_host(ingress: &[LoadBalancerIngress]) -> Result<IpAddr, &str> {
    let ip = ingress.iter().find_map(|entry| entry.ip.as_ref()?.parse().ok());
    let host = ingress.iter().find_map(|entry| entry.hostname.as_deref());
    ip.ok_or(host.unwrap_or_default())
}

/// A network load balancer of AWS has one address in each zone, with the name `ZONE.HOST`. These are the names to try for broker
/// `id`, in this order. So the brokers of one group have addresses in different zones, and a zone that fails takes only one.
fn zonal_names(host: &str, id: u64, zones: &[String]) -> Vec<String> {
    let Some(last) = zones.len().checked_sub(1) else {
        return Vec::new();
    };
    let first = usize::try_from(id).unwrap_or_default().wrapping_add(last) % zones.len();
    let ordered = zones.iter().cycle().skip(first).take(zones.len());
    ordered.map(|zone| format!("{zone}.{host}")).collect()
}

async fn lookup(host: &str) -> Vec<IpAddr> {
    match lookup_host((host, API_PORT)).await {
        Ok(found) => found.map(|address| address.ip()).collect(),
        Err(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brokers_of_a_group_prefer_different_zones() {
        let zones = ["1a", "1b", "1c"].map(str::to_owned);
        let first = |id| zonal_names("lb.example", id, &zones).swap_remove(0);
        assert_eq!(
            [1, 2, 3, 4].map(first),
            ["1a", "1b", "1c", "1a"].map(|zone| format!("{zone}.lb.example"))
        );
        assert_eq!(
            zonal_names("lb.example", 3, &zones),
            ["1c", "1a", "1b"].map(|zone| format!("{zone}.lb.example"))
        );
        assert!(zonal_names("lb.example", 1, &[]).is_empty());
    }

    #[tokio::test]
    async fn broker_keeps_its_address_while_the_name_has_it() {
        let host = |name: &str| {
            vec![LoadBalancerIngress {
                hostname: Some(name.to_owned()),
                ..LoadBalancerIngress::default()
            }]
        };
        // An address is a host name that resolves to itself.
        let loopback: IpAddr = "127.0.0.9".parse().unwrap();
        let ingress = host("127.0.0.9");
        for current in [None, Some(loopback), Some("127.0.0.8".parse().unwrap())] {
            let found = wait_for_ip(1, &ingress, current, &[]).await.unwrap();
            assert_eq!(found, loopback, "{current:?}");
        }
    }
}
