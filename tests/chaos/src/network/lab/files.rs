//! The configuration of the lab's processes.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{BALANCER_HOST, CALLER, Gateways, HAPROXY_PORT, REPLICA_HOST, SERVER, SERVER_PORT, SIDECAR_HOST};
use crate::command;
use crate::layout::{Layout, TUNNEL_PORT, put};
use crate::wide_area::Node;

pub(super) const GATEWAY_ADMIN_PORT: u16 = 7422;
pub(super) const SIDECAR_ADMIN_PORT: u16 = 7442;

const EDGE_RANGE: &str = "127.1.48.0/24";

/// The only Gateway gets the first address of that range.
pub(super) const EDGE_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 48, 1);

/// Rules for nftables that send each tunnel to one of the two gateways, by its source port.
pub(super) fn balancer() -> String {
    let [balancer, first, second] = [BALANCER_HOST, 1, REPLICA_HOST].map(|host| SERVER.address(host));
    format!(
        "table ip balancer {{\n chain tunnels {{\n type nat hook prerouting priority dstnat;\n \
         ip daddr {balancer} dnat to jhash th sport mod 2 seed 1 map {{ 0: {first}, 1: {second} }}\n }}\n}}\n"
    )
}

pub(super) fn write_cluster(layout: &Layout, node: Node, gateways: Gateways) -> Result<()> {
    let manifests = layout.manifests(node);
    fs::create_dir_all(&manifests).with_context(|| format!("cannot create {}", manifests.display()))?;

    // A cluster imports only into the namespaces that it has.
    let mut items = vec![object(
        "v1",
        "Service",
        "client",
        json!({ "spec": { "ports": [{ "port": 1 }] } }),
    )];
    if node != CALLER {
        items.extend(export("bare", node.address(1), json!({})));
        items.extend(export(
            "meshed",
            node.address(SIDECAR_HOST),
            json!({ "tombolo.io/mtls": "required" }),
        ));
    }
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });

    put(&manifests.join("all.json"), &list.to_string())?;
    put(&layout.config(node), &cluster_toml(node, 1, gateways))
}

/// Gives the caller's cluster a Gateway that passes TCP connections to the server.
pub(super) fn write_edge(layout: &Layout) -> Result<()> {
    let listener = json!({ "name": "tcp", "protocol": "TCP", "port": SERVER_PORT });
    let gateway = json!({ "spec": { "gatewayClassName": "tombolo", "listeners": [listener] } });

    let backend = json!({ "group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "bare", "port": SERVER_PORT });
    let route =
        json!({ "spec": { "parentRefs": [{ "name": "public" }], "rules": [{ "backendRefs": [backend] }] } });

    let items = [
        object("gateway.networking.k8s.io/v1", "Gateway", "public", gateway),
        object("gateway.networking.k8s.io/v1", "TCPRoute", "public", route),
    ];
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
    put(&layout.manifests(CALLER).join("edge.json"), &list.to_string())?;

    let config = fs::read_to_string(layout.config(CALLER))?;
    let admin = CALLER.at(7462);
    put(
        &layout.config(CALLER),
        &format!("{config}\n[edge]\nrange = '{EDGE_RANGE}'\nadmin = '{admin}'\n"),
    )
}

/// The second gateway shares the agent of the first. Returns the path of its configuration.
pub(super) fn write_replica(layout: &Layout, gateways: Gateways) -> Result<PathBuf> {
    use std::os::unix::fs::{DirBuilderExt, symlink};

    let folder = layout.node(SERVER).join("replica");
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder.join("data"))?;
    fs::create_dir(folder.join("manifests"))?;
    symlink(
        layout.data(SERVER).join("agent.sock"),
        folder.join("data/agent.sock"),
    )?;

    let config = folder.join("cluster.toml");
    put(&config, &cluster_toml(SERVER, REPLICA_HOST, gateways))?;
    Ok(config)
}

/// Returns the configuration for each cluster.
pub(super) fn write_haproxy(folder: &Path) -> Result<[(Node, PathBuf); 2]> {
    let [key, certificate] =
        ["haproxy.pem.key", "haproxy.pem"].map(|name| folder.join(name).display().to_string());
    let options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=lab";
    let arguments: Vec<&str> = options
        .split(' ')
        .chain(["-keyout", &key, "-out", &certificate])
        .collect();
    command::run("openssl", &arguments)?;

    let tls = format!("ssl crt {certificate} ca-file {certificate} verify required ssl-min-ver TLSv1.3");
    let far = SERVER.at(HAPROXY_PORT);
    let write = |node: Node, bind: String, server: String| {
        let path = folder.join(format!("{}.cfg", node.name));
        let defaults = "defaults\n mode tcp\n timeout connect 10s\n timeout client 5m\n timeout server 5m";
        put(
            &path,
            &format!("{defaults}\nlisten calls\n bind {bind}\n server next {server}\n"),
        )
        .map(|()| (node, path))
    };

    Ok([
        write(SERVER, format!("{far} {tls}"), SERVER.at(SERVER_PORT).to_string())?,
        write(
            CALLER,
            format!("127.0.0.1:{HAPROXY_PORT}"),
            format!("{far} {tls}"),
        )?,
    ])
}

fn cluster_toml(node: Node, host: u8, gateways: Gateways) -> String {
    let Node { name, .. } = node;
    let Gateways { transport, .. } = gateways;
    let address = node.address(host);
    let is_outbound_only = node == SERVER && gateways.is_reversed;
    let advertised = node.address(if node == SERVER && gateways.has_replicas {
        BALANCER_HOST
    } else {
        host
    });
    let inbound = match node != CALLER {
        true => format!(
            "[[sidecar.inbound]]\nlisten = \"{}:{SERVER_PORT}\"\ntarget = \"{}\"\n",
            node.address(SIDECAR_HOST),
            node.at(SERVER_PORT)
        ),
        false => String::new(),
    };
    let vips = if host == 1 {
        "127.1.64.0/20"
    } else {
        "127.2.64.0/20"
    };

    format!(
        r#"cluster = "{name}"
agent = {{ manifests = "manifests", vip_range = "{vips}", admin = "{address}:7412" }}
dns = {{ listen = "{address}:5353", admin = "{address}:7432" }}

[gateway]
listen = "{address}:{TUNNEL_PORT}"
advertise = ["{advertised}:{TUNNEL_PORT}"]
outbound_only = {is_outbound_only}
transport = "{transport}"
admin = "{address}:{GATEWAY_ADMIN_PORT}"

[sidecar]
namespace = "shop"
service_account = "app"
range = "127.1.80.0/20"
admin = "{address}:{SIDECAR_ADMIN_PORT}"
{inbound}"#
    )
}

/// An exported Service with one endpoint at `address`.
fn export(name: &str, address: Ipv4Addr, annotations: Value) -> [Value; 3] {
    let ports = json!([
        { "name": "tcp", "port": SERVER_PORT },
        { "name": "udp", "port": SERVER_PORT, "protocol": "UDP" },
    ]);
    let slice = json!({ "addressType": "IPv4", "ports": ports, "endpoints": [{ "addresses": [address] }] });
    let exported = json!({ "spec": { "exportedAnnotations": annotations } });

    [
        object("v1", "Service", name, json!({ "spec": { "ports": ports } })),
        object("discovery.k8s.io/v1", "EndpointSlice", name, slice),
        object("multicluster.x-k8s.io/v1beta1", "ServiceExport", name, exported),
    ]
}

fn object(version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = json!(version);
    fields["kind"] = json!(kind);
    fields["metadata"] =
        json!({ "name": name, "namespace": "shop", "labels": { "kubernetes.io/service-name": name } });
    fields
}
