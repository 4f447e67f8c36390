//! Checks for stories, besides the figures.

use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use tokio::time::Instant;
use tombolo_clusterset::LinkState;
use tombolo_clusterset::model::lease::Lease;
use tombolo_clusterset::peers::reachability::Verdict;
use tombolo_lab::dns::{QUERY_LIMIT, Response, query};
use tombolo_lab::fleet::Role;
use tombolo_lab::wait::{SETTLE_LIMIT, until};
use tombolo_lab::wide_area::{CLUSTERS, Node};
use tombolo_trust::shell::files::IdentityDir;

use super::Harness;
use crate::cluster_observer::{Change, POLICIES};
use crate::clusterset::temporary_export;
use crate::load::Kind;

/// Number of last requests that must be served by the expected cluster.
const LAST_REQUESTS: usize = 20;

/// Smallest remaining lifetime of a certificate. Certificates are renewed when 60 to 50 % of their lifetime is left.
/// Processes check the wall clock every minute, in which the soak advances it by 72 minutes, a tenth of a lifetime.
const LIFE_LEFT: f64 = 0.38;

impl Harness {
    /// Adds a permanent export in `exporter`. Returns its name.
    pub fn export(&self, exporter: Node, what: &str) -> Result<String> {
        let name = format!("{what}-{}", self.now_us() / 1000);
        self.lab.layout.export(exporter, &temporary_export(&name))?;
        Ok(name)
    }

    /// Checks that a new export of `exporter` is visible in `observer` within `limit`.
    pub async fn check_writes_resume(
        &mut self,
        exporter: Node,
        observer: Node,
        limit: Duration,
    ) -> Result<()> {
        let name = self.export(exporter, "written")?;
        self.check_visible(observer, &name, limit).await;
        Ok(())
    }

    /// Checks that `name` resolves in `observer` within `limit`.
    pub async fn check_visible(&mut self, observer: Node, name: &str, limit: Duration) {
        let what = format!("an export is visible in {}", observer.name);
        let began = Instant::now();

        match self.lab.resolve(observer, name).await {
            Ok(_) => self.check_time(&what, began.elapsed(), limit),
            Err(error) => self.check(what, false, format!("{error:#}")),
        }
    }

    /// Checks that `name` does not resolve in `observer`.
    pub async fn check_absent(&mut self, observer: Node, name: &str) {
        let response = query(observer, name, QUERY_LIMIT).await;
        let is_visible = matches!(response, Ok(Response::Addresses(_)));
        self.check(
            "a write without a quorum is not visible",
            !is_visible,
            format!("{name}: {response:?}"),
        );
    }

    /// Waits until the agent of `cluster` is connected to a quorum and has published everything.
    pub async fn wait_for_control_plane(&mut self, cluster: Node) -> Result<()> {
        let what = format!("{} is connected to the brokers", cluster.name);
        let is_connected = async || {
            let state = self.lab.state((cluster, Role::Agent)).await?;
            ensure!(
                state["snapshot"]["fresh"] == true && state["publish"]["settled"] == true,
                "{state}"
            );
            Ok(())
        };

        until(&what, SETTLE_LIMIT, is_connected).await?;
        self.mark(what);
        Ok(())
    }

    /// Checks that broker `node` has applied all entries of the leader.
    ///
    /// # Errors
    /// There is no leader.
    pub async fn check_caught_up(&mut self, node: Node) -> Result<()> {
        let applied = async |broker| {
            let state = self.lab.state((broker, Role::Broker)).await?;
            state["applied"].as_u64().context("no entry is applied")
        };
        let wanted = applied(self.lab.leader(SETTLE_LIMIT).await?).await?;

        let what = format!("{} catches up", node.name);
        let caught_up = until(&what, SETTLE_LIMIT, async || {
            let entry = applied(node).await?;
            ensure!(entry >= wanted, "it has entry {entry} of {wanted}");
            Ok(format!("entry {entry} of {wanted}"))
        })
        .await;
        self.check_result(&what, caught_up);
        Ok(())
    }

    /// Checks that the clients' cluster has withdrawn `cluster` for both loss policies. Otherwise no DNS answer could
    /// be stale.
    pub fn check_withdrawn(&mut self, cluster: Node) {
        let changes = self.cluster_observer.changes(cluster, 0);
        let found = POLICIES.map(|policy| changes.contains(&Change::Verdict(policy, Verdict::Withdraw)));

        let what = format!("{} was withdrawn for both loss policies", cluster.name);
        self.check(what, found == [true; 2], format!("{POLICIES:?}: {found:?}"));
    }

    /// Checks that the clients' cluster has seen the lease of `cluster` as lost.
    pub fn check_lease_lost(&mut self, cluster: Node) {
        let changes = self.cluster_observer.changes(cluster, 0);
        let is_lost = changes.contains(&Change::Lease(Lease::Lost));

        let what = format!("the lease of {} was lost", cluster.name);
        self.check(what, is_lost, format!("{changes:?}"));
    }

    /// Checks that no lease was lost.
    pub fn check_leases_kept(&mut self) {
        let mut lost = self.cluster_observer.so_far();
        lost.retain(|observed| observed.change == Change::Lease(Lease::Lost));

        let what = "no healthy cluster loses its lease";
        self.check(what, lost.is_empty(), format!("{lost:?}"));
    }

    /// Checks that the link to `cluster` was suspect or down at most `max` times since `since_us`.
    pub fn check_link_flaps(&mut self, cluster: Node, since_us: u64, max: usize) {
        let mut flaps = self.cluster_observer.changes(cluster, since_us);
        flaps.retain(|change| matches!(change, Change::Link(LinkState::Suspect | LinkState::Down)));

        let what = format!(
            "the link to {} is suspect or down at most {max} times",
            cluster.name
        );
        self.check(what, flaps.len() <= max, format!("{} times", flaps.len()));
    }

    /// Checks that `cluster` served the last requests.
    pub fn check_serves_again(&mut self, cluster: Node) {
        let samples = self.traffic.samples();
        let last: Vec<_> = samples
            .iter()
            .rev()
            .filter(|sample| matches!(sample.kind, Kind::Gateway | Kind::Sidecar))
            .take(LAST_REQUESTS)
            .collect();
        let by_cluster = last
            .iter()
            .filter(|sample| sample.served_by() == Some(cluster.name))
            .count();
        self.check(
            format!("{} serves again", cluster.name),
            !last.is_empty() && by_cluster == last.len(),
            format!("{by_cluster} of the last {}", last.len()),
        );
    }

    /// Checks that all processes renewed their certificates in time, with clocks that are `ahead` of the machine's.
    ///
    /// # Errors
    /// A certificate cannot be read.
    pub fn check_certificates_renewed(&mut self, ahead: Duration) -> Result<()> {
        let now = SystemTime::now() + ahead;
        let mut left = Vec::new();
        for cluster in CLUSTERS {
            let leaves = self.lab.layout.data(cluster).join("leaf");
            let roles = fs::read_dir(&leaves).with_context(|| format!("cannot read {}", leaves.display()))?;
            for role in roles {
                let path = role?.path();
                let validity = IdentityDir::new(&path).load()?.validity();
                let part = validity.remaining(now).as_secs_f64() / validity.lifetime().as_secs_f64();
                left.push((part, path));
            }
        }
        let least = left.iter().min_by(|(a, _), (b, _)| a.total_cmp(b));
        let (part, path) = least.context("a cluster has certificates")?;
        self.check(
            "every certificate was renewed at about half of its lifetime",
            *part >= LIFE_LEFT,
            format!(
                "of {}, the oldest of {}, {:.0} % is left",
                path.display(),
                left.len(),
                part * 100.0
            ),
        );
        Ok(())
    }
}
