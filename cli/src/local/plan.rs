//! The processes of a local clusterset and their addresses.

use std::net::SocketAddr;
use std::path::Path;

use super::process::ProcessSpec;
use crate::layout::Layout;
use crate::site::Site;

/// The process of broker `id`.
pub(crate) fn broker(layout: &Layout, id: u64) -> ProcessSpec {
    let config = layout.broker(id).join("broker.toml");
    ProcessSpec {
        role: "broker".into(),
        cluster: format!("broker-{id}"),
        args: role_args("broker", &config),
        data_dir: None,
        admin: Some(layout.admin(id)),
    }
}

/// All processes of a cluster.
pub(crate) fn cluster(site: &Site) -> Vec<ProcessSpec> {
    let spec = |role: &str, command: &str, admin: Option<SocketAddr>| ProcessSpec {
        role: role.into(),
        cluster: site.site.cluster.to_string(),
        args: role_args(command, &site.file),
        data_dir: Some(site.site.data_dir.clone()),
        admin,
    };
    let mut specs = vec![
        spec("agent", "agent", Some(site.agent.admin)),
        spec("gateway", "gateway", Some(site.gateway.admin)),
        spec("dns", "dns", Some(site.dns.admin)),
        spec("backends", "sample-backends", None),
    ];
    specs.extend(site.named_sidecars().map(|(name, sidecar)| {
        let mut spec = spec(&name, "sidecar", Some(sidecar.admin));
        spec.args.extend(["--workload".to_owned(), sidecar.workload()]);
        spec
    }));
    specs.extend(
        site.edge
            .as_ref()
            .map(|edge| spec("edge", "edge", Some(edge.admin))),
    );
    specs
}

fn role_args(command: &str, config: &Path) -> Vec<String> {
    vec![
        command.to_owned(),
        "--config".to_owned(),
        config.to_string_lossy().into_owned(),
    ]
}

/// Addresses that must be free before the start: the address, whether UDP is needed too, and the owner.
pub(crate) fn addresses(layout: &Layout, sites: &[Site], brokers: u64) -> Vec<(SocketAddr, bool, String)> {
    let mut addresses = Vec::new();
    for id in 1..=brokers {
        for address in [layout.api(id), layout.peer(id), layout.admin(id)] {
            addresses.push((address, false, format!("broker {id}")));
        }
    }
    for site in sites {
        let cluster = &site.site.cluster;
        addresses.push((site.agent.admin, false, format!("agent of {cluster}")));
        addresses.push((site.gateway.admin, false, format!("gateway of {cluster}")));
        addresses.push((site.gateway.listen, true, format!("gateway of {cluster}")));
        addresses.push((site.dns.admin, false, format!("dns of {cluster}")));
        // The DNS server can share its UDP port, so it checks that itself.
        addresses.push((site.dns.listen, false, format!("dns of {cluster}")));
        addresses.extend(
            site.edge
                .as_ref()
                .map(|edge| (edge.admin, false, format!("edge of {cluster}"))),
        );
        for (name, sidecar) in site.named_sidecars() {
            addresses.push((sidecar.admin, false, format!("{name} of {cluster}")));
        }
    }
    addresses
}
