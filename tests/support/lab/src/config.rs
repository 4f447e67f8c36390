//! Turns the description of a clusterset into configuration files.

use std::net::Ipv4Addr;

use crate::clusterset::{Cluster, Profile, Protocol};
use crate::fleet::Role;
use crate::wide_area::Node;

const TUNNEL_PORT: u16 = 7443;
pub(crate) const DNS_PORT: u16 = 5353;

/// The hosts of a cluster's second gateway, and of the load balancer in front of both.
pub(crate) const REPLICA_HOST: u8 = 2;
pub(crate) const BALANCER_HOST: u8 = 200;

/// The only Gateway gets the first address of the edge's range.
pub(crate) const EDGE_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 48, 1);

/// The sidecar of the clients has an import at this distance from its clusterset IP.
pub(crate) const SIDECAR_OFFSET: u32 = 16 << 8;

/// `broker.toml` of the first broker. `tombolo broker add` writes those of the others.
pub(crate) fn broker(node: Node, profile: Profile) -> String {
    format!(
        r#"id = {}
bootstrap = true
clusterset = "lab"
api = "{}"
peer = "{}"
admin = "{}"
data_dir = "data"
profile = "{}"
"#,
        node.broker_id(),
        node.api(),
        node.peer(),
        Role::Broker.admin(node),
        name_of(profile),
    )
}

/// `cluster.toml`, as `gateway` reads it. All roles but [`Role::Replica`] share one file.
pub(crate) fn cluster(cluster: &Cluster, gateway: Role) -> String {
    let node = cluster.node;
    let name = node.name;
    let network = cluster.network;
    let agent_admin = Role::Agent.admin(node);
    let dns = node.at(DNS_PORT);
    let dns_admin = Role::Dns.admin(node);

    // Both gateways run in one namespace, so they cannot listen on the same clusterset IPs.
    let block = if gateway == Role::Replica { 2 } else { 1 };

    let mut text = format!(
        r#"cluster = "{name}"
region = "{name}"
zone = "{name}-1"
network = "{network}"
agent = {{ manifests = "manifests", vip_range = "127.{block}.64.0/20", admin = "{agent_admin}" }}
dns = {{ listen = "{dns}", admin = "{dns_admin}" }}
"#
    );
    text += &gateway_table(cluster, gateway);
    text += &sidecar_tables(cluster);

    if cluster.has(Role::Edge) {
        text += &format!(
            "[edge]\nrange = \"127.1.48.0/24\"\nadmin = \"{}\"\n",
            Role::Edge.admin(node)
        );
    }
    text
}

/// The service account of a sidecar that shares its configuration with another one.
pub(crate) fn workload(cluster: &Cluster, role: Role) -> Option<&'static str> {
    account(role).filter(|_| cluster.has(Role::Sidecar) && cluster.has(Role::ServerSidecar))
}

/// Rules for nftables that send each tunnel to one of the two gateways, by its source port.
pub(crate) fn balancer(cluster: &Cluster) -> String {
    let hosts = [BALANCER_HOST, cluster.gateway.host, REPLICA_HOST];
    let [balancer, first, second] = hosts.map(|host| cluster.node.address(host));

    format!(
        "chain tunnels {{\n type nat hook prerouting priority dstnat;\n \
         ip daddr {balancer} dnat to jhash th sport mod 2 seed 1 map {{ 0: {first}, 1: {second} }}\n }}"
    )
}

fn gateway_table(cluster: &Cluster, role: Role) -> String {
    let Cluster { node, gateway, .. } = cluster;
    let address = node.address(if role == Role::Replica {
        REPLICA_HOST
    } else {
        gateway.host
    });
    let mut table = format!(
        "[gateway]\nlisten = \"{address}:{TUNNEL_PORT}\"\nadmin = \"{}\"\nprofile = \"{}\"\n",
        role.admin(*node),
        name_of(gateway.profile),
    );

    if cluster.has(Role::Replica) {
        table += &format!(
            "advertise = [\"{}:{TUNNEL_PORT}\"]\n",
            node.address(BALANCER_HOST)
        );
    }
    if gateway.transport != "auto" {
        table += &format!("transport = \"{}\"\n", gateway.transport);
    }
    if let Some(seconds) = gateway.reset_after_seconds {
        table += &format!("reset_after_seconds = {seconds}\n");
    }
    if gateway.is_outbound_only {
        table += "outbound_only = true\n";
    }
    table
}

fn sidecar_tables(cluster: &Cluster) -> String {
    let mut tables = String::new();

    for &role in &cluster.roles {
        let Some(account) = account(role) else { continue };
        let header = workload(cluster, role).map_or("[sidecar]", |_| "[[sidecar]]");
        let range = if role == Role::Sidecar {
            "127.1.80.0/20"
        } else {
            "127.1.96.0/20"
        };
        let admin = role.admin(cluster.node);

        tables += &format!(
            "{header}\nnamespace = \"shop\"\nservice_account = \"{account}\"\nrange = \"{range}\"\nadmin = \"{admin}\"\n"
        );
        if role == Role::ServerSidecar {
            tables += &inbound_tables(cluster);
        }
    }
    tables
}

fn inbound_tables(cluster: &Cluster) -> String {
    let mut tables = String::new();

    for service in cluster.services.iter().filter(|service| service.is_meshed) {
        for port in service.ports.iter().filter(|port| port.protocol != Protocol::Udp) {
            for &pod in &service.pods {
                let endpoint = service.endpoint(pod);
                let port = port.number;
                tables += &format!(
                    "[[sidecar.inbound]]\nlisten = \"{endpoint}:{port}\"\ntarget = \"{pod}:{port}\"\n"
                );
            }
        }
    }
    tables
}

fn account(role: Role) -> Option<&'static str> {
    match role {
        Role::Sidecar => Some("client"),
        Role::ServerSidecar => Some("server"),
        _ => None,
    }
}

fn name_of(profile: Profile) -> &'static str {
    match profile {
        Profile::Lan => "lan",
        Profile::Wan => "wan",
    }
}
