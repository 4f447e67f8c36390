//! The data directory of `up`: its lock, its settings, and the address check before a start.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{TcpListener, UdpSocket};

use anyhow::{Context, Result, bail};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::plan;
use crate::layout::Layout;
use crate::site::Site;

/// The settings that a data directory was created with.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Settings {
    brokers: u64,
    /// Cluster ids, sorted.
    clusters: Vec<String>,
}

/// Locks the data directory, so that only one `up` uses it.
pub(crate) fn lock(layout: &Layout) -> Result<File> {
    std::fs::create_dir_all(layout.logs()).with_context(|| {
        format!(
            "cannot create the data directory {}; choose another one with --data-dir",
            layout.root.display()
        )
    })?;
    let path = layout.lock();
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path);
    let file = file.with_context(|| format!("cannot open {}", path.display()))?;
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        bail!(
            "another `tombolo up` runs with data directory {}; stop it with `tombolo down --data-dir {}`, or choose another --data-dir",
            layout.root.display(),
            layout.root.display()
        );
    }
    Ok(file)
}

/// Checks that the brokers and clusters match those the data directory was created with, then stores them.
pub(crate) fn check_settings(layout: &Layout, sites: &[Site], brokers: u64) -> Result<()> {
    let clusters = sites.iter().map(|site| site.site.cluster.to_string()).collect();
    let current = Settings { brokers, clusters };
    let path = layout.settings();
    match std::fs::read_to_string(&path) {
        Ok(text) => {
            let stored: Settings = serde_json::from_str(&text).with_context(|| {
                format!(
                    "{} was not written by this version of `tombolo up`; choose another --data-dir",
                    path.display()
                )
            })?;
            if stored.brokers != current.brokers
                || !stored.clusters.iter().all(|id| current.clusters.contains(id))
            {
                bail!(
                    "the data directory {} was made for {} brokers and the clusters {}; this start has {} brokers and the clusters {}. Choose another --data-dir, or delete this one",
                    layout.root.display(),
                    stored.brokers,
                    stored.clusters.join(", "),
                    current.brokers,
                    current.clusters.join(", ")
                );
            }
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
    std::fs::write(&path, serde_json::to_string_pretty(&current)?)
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Fails with a list of all required addresses that cannot be used.
pub(crate) fn check_addresses(layout: &Layout, sites: &[Site], brokers: u64) -> Result<()> {
    let mut unusable = BTreeMap::new();
    for (address, udp, owner) in plan::addresses(layout, sites, brokers) {
        let tcp = TcpListener::bind(address).err();
        let error = tcp.or_else(|| udp.then(|| UdpSocket::bind(address).err()).flatten());
        if let Some(error) = error {
            unusable.insert(address, format!("{address} ({owner}): {error}"));
        }
    }
    if unusable.is_empty() {
        return Ok(());
    }
    let lines: Vec<String> = unusable.into_values().collect();
    bail!(
        "these addresses cannot be used:\n  {}\nanother clusterset may be running (`tombolo down` with its --data-dir), or change the addresses in the cluster.toml files",
        lines.join("\n  ")
    );
}
