//! Envoy and HAProxy, configured for failover. Both learn from the calls, and end a call just before its client would give up.

use std::fmt::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::process::{Child, Command};
use tombolo_lab::layout::put;
use tombolo_lab::wide_area::Node;

use crate::gateway::{ENVOY, HAPROXY};
use crate::tools::Tool;

/// What a peer balances.
pub(super) struct Backends {
    pub(super) listen: SocketAddr,
    /// The pods of the primary, and those of the standby.
    pub(super) tiers: [Vec<SocketAddr>; 2],
    pub(super) timeout: Duration,
}

/// Starts Envoy with two priorities. Its outlier detection has the default values, but may eject all pods. As in Istio, it has no panic
/// mode.
pub(super) fn envoy(folder: &Path, node: Node, backends: &Backends) -> Result<Child> {
    let address =
        |at: &SocketAddr| json!({ "socket_address": { "address": at.ip(), "port_value": at.port() } });
    let priorities = backends.tiers.iter().enumerate().map(|(priority, pods)| {
        let endpoints: Value = pods
            .iter()
            .map(|pod| json!({ "endpoint": { "address": address(pod) } }))
            .collect();
        json!({ "priority": priority, "lb_endpoints": endpoints })
    });

    let route = json!({ "cluster": "web", "timeout": format!("{:.3}s", backends.timeout.as_secs_f64()) });
    let manager = json!({
        "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "web",
        "http_filters": [{
            "name": "router",
            "typed_config": { "@type": "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router" },
        }],
        "route_config": {
            "virtual_hosts": [{ "name": "web", "domains": ["*"], "routes": [{ "match": { "prefix": "/" }, "route": route }] }],
        },
    });
    let config = json!({ "static_resources": {
        "listeners": [{
            "address": address(&backends.listen),
            "filter_chains": [{ "filters": [{ "name": "http", "typed_config": manager }] }],
        }],
        "clusters": [{
            "name": "web",
            "lb_policy": "LEAST_REQUEST",
            "common_lb_config": { "healthy_panic_threshold": { "value": 0 } },
            "outlier_detection": { "max_ejection_percent": 100 },
            "load_assignment": { "cluster_name": "web", "endpoints": Value::from_iter(priorities) },
        }],
    }});

    let file = folder.join(format!("envoy-{}.json", backends.listen.port()));
    put(&file, &config.to_string())?;
    spawn(
        node,
        &ENVOY,
        "--concurrency 1 --disable-hot-restart --log-level error --config-path",
        &file,
    )
}

/// Starts HAProxy with the standby as its backup. Five errors in a row mark a pod as down, and 30 s of connects bring it back.
pub(super) fn haproxy(folder: &Path, node: Node, backends: &Backends) -> Result<Child> {
    let mut config = format!(
        "global
    nbthread 1
    maxconn 2000
listen web
    mode http
    bind {}
    balance leastconn
    option allbackups
    timeout connect 5s
    timeout client 5m
    timeout server {}ms
    default-server check rise 15 observe layer7 error-limit 5 on-error mark-down
",
        backends.listen,
        backends.timeout.as_millis()
    );
    for (pods, role) in backends.tiers.iter().zip(["", "backup"]) {
        for pod in pods {
            writeln!(config, "    server {pod} {pod} {role}")?;
        }
    }

    let file = folder.join(format!("haproxy-{}.cfg", backends.listen.port()));
    put(&file, &config)?;
    spawn(node, &HAPROXY, "-q -db -f", &file)
}

/// The process is killed when it is dropped.
fn spawn(node: Node, tool: &Tool, options: &str, config: &Path) -> Result<Child> {
    Command::new("ip")
        .args(["netns", "exec", node.name])
        .arg(
            tool.path()
                .with_context(|| format!("{} is not installed", tool.program))?,
        )
        .args(options.split(' '))
        .arg(config)
        .stderr(std::fs::File::create(config.with_extension("log"))?)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {}", tool.program))
}
