//! A real sidecar of a pod.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Result, ensure};
use data_encoding::BASE64;
use serde_json::Value;
use tombolo_clusterset::Label;
use tombolo_clusterset::mesh::sidecar_settings::SidecarSettings;
use tombolo_clusterset::mesh::{SETTINGS_VARIABLE, SIDECAR_ADMIN_PORT};

use super::CALLS;
use super::pods::MEASURED;
use crate::admin::get;
use crate::bed::{Bed, SERVER_CORE};
use crate::process::{Process, pinned};
use tombolo_lab::signer::Signer;

/// Gives the sidecar the folders of a pod, in a mount namespace of its own.
const IN_POD: &str = "mount -t tmpfs tmpfs /run && mount -t tmpfs tmpfs /var/lib \\
    && mkdir -p /run/secrets/tombolo.io /var/lib/tombolo && echo token > /run/secrets/tombolo.io/token \\
    && exec \"$0\" sidecar --pod";

/// Memory of a sidecar whose pod belongs to [`CALLS`] Services: all of it, and what the sidecars of a node cannot share.
pub(super) fn memory_mib(bed: &Bed, signer: &Signer, servers: &[SocketAddr]) -> Result<(f64, f64)> {
    let settings = SidecarSettings {
        cluster: signer.cluster().clone(),
        network: Label::parse("bench")?,
        region: String::new(),
        mesh: servers.to_vec(),
        mesh_service: None,
        trust_domain: signer.trust_domain().to_string(),
        roots: vec![BASE64.encode(signer.root())],
    };
    let mut command = pinned(SERVER_CORE, Path::new("unshare"));
    command
        .args(["--user", "--map-root-user", "--mount", "sh", "-c", IN_POD])
        .arg(&bed.tombolo)
        .env(SETTINGS_VARIABLE, serde_json::to_string(&settings)?)
        .env("TOMBOLO_POD_NAMESPACE", "shop")
        .env("TOMBOLO_SERVICE_ACCOUNT", "web")
        .env("TOMBOLO_POD_NAME", "web-1")
        .env("TOMBOLO_POD_IPS", MEASURED.to_string())
        .env("TOMBOLO_NODE_NAME", "node-1");
    let mut process = Process::start("sidecar", command, &bed.logs)?;
    let admin = SocketAddr::from(([127, 0, 0, 1], SIDECAR_ADMIN_PORT));
    process.until("it has its Services", || {
        let state: Value = serde_json::from_str(&get(admin, "/state")?)?;
        let services = state["snapshot"]["services"].as_u64();
        ensure!(services == Some(CALLS.into()), "{}", state["snapshot"]);
        Ok(())
    })?;
    Ok((process.memory_mib()?, process.own_memory_mib()?))
}
