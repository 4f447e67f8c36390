//! Real brokers, agents and DNS servers on slow links, with failures that leave a working majority.
//!
//! - `exports` has what one cluster exports and the other one resolves.
//! - [`plan`] derives links, load and failures from a seed, and [`generated`] runs them.
//! - [`operations`] restarts, extends and upgrades a group.

mod exports;
pub mod generated;
pub mod operations;
pub mod plan;

use anyhow::{Result, bail};
use tombolo_lab::fleet::Role;
use tombolo_lab::wide_area::{AKS, GKE, Node};
use tombolo_lab::{Cluster, Clusterset, Lab, Profile};

/// The cluster that exports.
const EXPORTER: Node = AKS;
/// The cluster whose DNS server is asked.
const IMPORTER: Node = GKE;

/// Both clusters have the same network, so that DNS answers have the addresses of the pods.
fn clusterset(brokers: usize, profile: Profile) -> Clusterset {
    let cluster = |node| Cluster {
        roles: vec![Role::Agent, Role::Dns],
        network: "flat",
        ..Cluster::new(node)
    };

    Clusterset {
        brokers,
        profile,
        has_clocks: true,
        ..Clusterset::of([EXPORTER, IMPORTER].map(cluster))
    }
}

/// Fails if one of `brokers` has ended a lease.
fn check_leases(lab: &Lab, brokers: &[Node]) -> Result<()> {
    for broker in brokers {
        let log = std::fs::read_to_string(lab.layout.log((*broker, Role::Broker)))?;
        if let Some(line) = log.lines().find(|line| line.contains("lease lost")) {
            bail!("{}: {line}", broker.name);
        }
    }
    Ok(())
}
