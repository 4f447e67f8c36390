//! What the gateways count, and a second gateway that cannot reach the servers.

use std::ffi::OsString;

use anyhow::{Context, Result};
use tombolo_lab::fleet::Role;
use tombolo_lab::pair::{CALLER, PORT, SERVER};
use tombolo_lab::wide_area::Node;
use tombolo_lab::{Lab, command};

/// The second gateway shares its network with the first, so this group id marks its packets.
const GROUP: &str = "7443";

/// The lines of the gateways' metrics about resets.
pub(super) async fn resets(lab: &Lab) -> Result<Vec<String>> {
    let mut resets = Vec::new();

    for node in [CALLER, SERVER] {
        let metrics = lab.page((node, Role::Gateway), "/metrics").await?;
        let lines = metrics
            .lines()
            .filter(|line| line.starts_with("tombolo_gateway_tunnel_flows_reset_total"));
        resets.extend(lines.map(|line| format!("{}: {line}", node.name)));
    }
    Ok(resets)
}

/// The metric `tombolo_gateway_link_NAME` that the gateway of `node` has for `peer`.
pub(super) async fn link_metric(lab: &Lab, node: Node, peer: Node, name: &str) -> Result<u64> {
    let series = format!(
        "tombolo_gateway_link_{name}{{cluster=\"{0}\",member=\"{0}\"}} ",
        peer.name
    );
    let value = lab.metric((node, Role::Gateway), &series).await?;

    value.with_context(|| format!("{} has no {series}", node.name))
}

/// Starts the second gateway again, in its own group. Needs root.
pub(super) async fn mark_replica(lab: &Lab) -> Result<()> {
    let id = (SERVER, Role::Replica);
    let mut spec = lab.spec(id, lab.binaries.of(SERVER));
    spec.words.splice(
        ..0,
        ["setpriv", "--regid", GROUP, "--keep-groups"].map(OsString::from),
    );

    lab.fleet.remove(id).await?;
    lab.fleet.add(id, spec)
}

/// Gives the new connections of the marked gateway this `verdict` of nftables.
pub(super) fn filter_replica(verdict: &str) -> Result<()> {
    let rule = format!("meta skgid {GROUP} tcp dport {PORT} tcp flags syn counter {verdict}");
    let chain = format!("chain out {{\n type filter hook output priority 0;\n {rule}\n }}");

    command::set_table(Some(SERVER), "replica", &chain)
}

/// Whether it has dialled a server since then.
pub(super) fn has_replica_dialled() -> Result<bool> {
    let table = command::run(
        "ip",
        &["netns", "exec", SERVER.name, "nft", "list table ip replica"],
    )?;
    Ok(!table.contains("packets 0 "))
}
