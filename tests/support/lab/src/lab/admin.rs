//! Reads the state of the processes, and waits for it.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tokio::time::timeout;

use super::Lab;
use crate::client::get;
use crate::config::SIDECAR_OFFSET;
use crate::dns::{QUERY_LIMIT, query};
use crate::fleet::{Id, Role};
use crate::wait::{SETTLE_LIMIT, until};
use crate::wide_area::Node;

/// So many lines of a log explain a failure.
const TAIL_LINES: usize = 12;

impl Lab {
    /// A page of the admin server of a process, such as `/metrics`.
    pub async fn page(&self, (node, role): Id, path: &str) -> Result<String> {
        let answer = timeout(SETTLE_LIMIT, get(role.admin(node), path)).await;
        answer?.with_context(|| format!("{path} of the {role} of {}", node.name))
    }

    /// The page `/state` of a process.
    pub async fn state(&self, id: Id) -> Result<Value> {
        Ok(serde_json::from_str(&self.page(id, "/state").await?)?)
    }

    /// The sum of the metrics of a process that begin with `series`. None without any.
    pub async fn metric(&self, id: Id, series: &str) -> Result<Option<u64>> {
        let page = self.page(id, "/metrics").await?;
        let lines = page.lines().filter(|line| line.starts_with(series));

        let values = lines.filter_map(|line| line.rsplit(' ').next()).map(str::parse);
        let values: Vec<u64> = values.collect::<Result<_, _>>()?;
        Ok(values.into_iter().reduce(|sum, value| sum + value))
    }

    /// What the gateway of `node` says about its link to `peer`.
    pub async fn link(&self, node: Node, peer: Node) -> Result<Value> {
        let state = self.state((node, Role::Gateway)).await?;
        let mut links = state["links"].as_array().into_iter().flatten();

        Ok(links
            .find(|link| link["cluster"] == peer.name)
            .cloned()
            .unwrap_or_default())
    }

    /// Where the clients of a cluster reach the first port of `service`. Waits until the cluster imports it.
    pub async fn address(&self, node: Node, service: &str, has_sidecar: bool) -> Result<SocketAddr> {
        let mut exports = self
            .clusterset
            .clusters
            .iter()
            .flat_map(|cluster| &cluster.services);
        let export = exports.find(|export| export.name == service);
        let port = export
            .with_context(|| format!("no cluster exports {service}"))?
            .ports[0]
            .number;

        let ip = self.resolve(node, service).await?;
        let offset = if has_sidecar { SIDECAR_OFFSET } else { 0 };
        Ok((Ipv4Addr::from_bits(ip.to_bits() + offset), port).into())
    }

    /// Waits until `name` has one address in a cluster.
    pub async fn resolve(&self, node: Node, name: &str) -> Result<Ipv4Addr> {
        let resolve = async || match query(node, name, QUERY_LIMIT).await?.addresses() {
            [address] => Ok(*address),
            addresses => bail!("it has {addresses:?}"),
        };
        until(&format!("{name} has one address"), SETTLE_LIMIT, resolve).await
    }

    /// Waits until a process is ready. The error has its blockers and the end of its log.
    pub async fn until_ready(&self, id: Id) -> Result<()> {
        let ready = until("a process is ready", SETTLE_LIMIT, async || {
            self.page(id, "/readyz").await
        });
        ready.await.map(drop).with_context(|| self.log_tail(id))
    }

    /// Waits until all running processes are ready.
    pub async fn until_all_ready(&self) -> Result<()> {
        for id in self.fleet.pids().into_keys() {
            self.until_ready(id).await?;
        }
        Ok(())
    }

    /// Waits until the links between all gateways are up.
    pub async fn until_linked(&self) -> Result<()> {
        let clusters = self
            .clusterset
            .clusters
            .iter()
            .filter(|cluster| cluster.has(Role::Gateway));
        let nodes = Vec::from_iter(clusters.map(|cluster| cluster.node));

        let are_up = async || {
            for &node in &nodes {
                for &peer in nodes.iter().filter(|peer| **peer != node) {
                    let state = &self.link(node, peer).await?["state"];
                    ensure!(state == "up", "{} → {} is {state}", node.name, peer.name);
                }
            }
            Ok(())
        };
        until("all links are up", SETTLE_LIMIT, are_up).await
    }

    /// The last lines of the log of a process.
    pub fn log_tail(&self, id: Id) -> String {
        let text = fs::read_to_string(self.layout.log(id)).unwrap_or_else(|error| format!("no log: {error}"));
        let lines = Vec::from_iter(text.lines());

        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }

    /// Fails if a process has ended by itself, unless it is one of `excused`.
    pub fn check_processes(&self, excused: &[Id]) -> Result<()> {
        for ((node, role), status) in self.fleet.unexpected_exits() {
            ensure!(
                excused.contains(&(node, role)),
                "the {role} of {} ended with {status}: {}",
                node.name,
                self.log_tail((node, role))
            );
        }
        Ok(())
    }
}
