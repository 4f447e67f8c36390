//! Arguments of the commands that move traffic between clusters.

use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::share::Share;
use tombolo_clusterset::model::steering::{ALL_PERCENT, Cost, check_label_text};

use super::{Clusters, parse_duration};

#[derive(Debug, ClapArgs)]
pub(crate) struct Drain {
    /// Id of the cluster
    pub(crate) cluster: ClusterId,
    /// Show where each service would go and what would prevent the drain; change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Drain although some services have no other place, or no room for their pods
    #[arg(long)]
    pub(crate) force: bool,
    /// The share of its calls that the cluster accepts in each step, in percent
    #[arg(long, value_delimiter = ',', default_value = "90,50,0", value_parser = parse_percent)]
    pub(crate) steps: Vec<u8>,
    /// How long each step lasts, also the baseline before the first one
    #[arg(long, default_value = "60s", value_parser = parse_duration, value_name = "DURATION")]
    pub(crate) step_duration: Duration,
    /// Roll back when this many more calls to a service do not succeed than in the baseline
    #[arg(long, default_value = "1%", value_name = "PERCENT")]
    pub(crate) error_budget: Share,
    /// Roll back when moved calls take this much longer, beyond the added round trips; default: as long as in the baseline,
    /// and at least 250ms
    #[arg(long, value_parser = parse_duration, value_name = "DURATION")]
    pub(crate) latency_budget: Option<Duration>,
    /// After the last step, end the connections that are still open after this time. The exit code is then 0 only if nothing
    /// arrives but your exceptions
    #[arg(long, value_parser = parse_duration, value_name = "DURATION")]
    pub(crate) close_after: Option<Duration>,
    #[command(flatten)]
    pub(crate) clusters: Clusters,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Undrain {
    /// Id of the cluster
    pub(crate) cluster: ClusterId,
    /// Accept all calls at once
    #[arg(long, conflicts_with_all = ["steps", "step_duration", "error_budget", "latency_budget"])]
    pub(crate) now: bool,
    /// The accepted share in each step, for example 10,50,100; default: steps as large as those of the drain
    #[arg(long, value_delimiter = ',', value_parser = parse_percent)]
    pub(crate) steps: Vec<u8>,
    /// How long each step lasts; default: as in the drain
    #[arg(long, value_parser = parse_duration, value_name = "DURATION")]
    pub(crate) step_duration: Option<Duration>,
    /// Roll back when this many more calls to a service do not succeed than in the baseline; default: as in the drain
    #[arg(long, value_name = "PERCENT")]
    pub(crate) error_budget: Option<Share>,
    /// Roll back when moved calls take this much longer, beyond the added round trips; default: as in the drain
    #[arg(long, value_parser = parse_duration, value_name = "DURATION")]
    pub(crate) latency_budget: Option<Duration>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Change the weight, cost or labels of a cluster; `get clusters` shows them
    Set(ClusterSet),
}

#[derive(Debug, ClapArgs)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub(crate) struct ClusterSet {
    /// Id of the cluster
    pub(crate) cluster: ClusterId,
    /// Equally near clusters share calls by their weight times their ready endpoints; 1 to 10000, at first 100
    #[arg(long, group = "change", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) weight: Option<u32>,
    /// A price in any unit, for services that prefer the cheapest cluster
    #[arg(long, group = "change", allow_negative_numbers = true)]
    pub(crate) cost: Option<Cost>,
    /// Remove the cost, which makes the cluster the dearest
    #[arg(long, group = "change", conflicts_with = "cost")]
    pub(crate) remove_cost: bool,
    /// A label for `grant confine`, for example jurisdiction=eu; repeatable
    #[arg(long = "label", group = "change", value_name = "NAME=VALUE", value_parser = parse_cluster_label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Remove a label; repeatable
    #[arg(long = "remove-label", group = "change", value_name = "NAME", value_parser = parse_label_name)]
    pub(crate) removed_labels: Vec<String>,
}

fn parse_percent(text: &str) -> Result<u8, String> {
    let percent = text.trim().trim_end_matches('%').parse().ok();
    let percent = percent.filter(|percent| *percent <= ALL_PERCENT);
    percent.ok_or_else(|| "a step is a whole number from 0 to 100".to_owned())
}

pub(super) fn parse_label_name(text: &str) -> Result<String, String> {
    check_label_text(text).map(|()| text.to_owned())
}

fn parse_cluster_label(text: &str) -> Result<(String, String), String> {
    let (name, value) = text
        .split_once('=')
        .ok_or("write NAME=VALUE, for example jurisdiction=eu")?;
    Ok((parse_label_name(name)?, parse_label_name(value)?))
}
