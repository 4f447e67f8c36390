//! The arguments of the commands that add and remove clusters.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};
use tombolo_clusterset::ClusterId;
use tombolo_daemon::address::HostPort;

use super::kubernetes::{InstallFlags, KubeLocation};
use super::parse_duration;

#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// Create a single-use token for one cluster
    Create {
        /// Id of the cluster that will join with this token
        #[arg(long)]
        cluster: ClusterId,
        /// How long the token is valid, for example 30m or 1h
        #[arg(long, default_value = "1h", value_parser = parse_duration)]
        ttl: Duration,
    },
    /// List tokens without their secrets
    List,
    /// Revoke a token
    Revoke {
        /// Id of the token, as shown by `token list`
        id: String,
    },
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Join {
    /// Token from `tombolo token create`, or @FILE. Not needed for a Kubernetes cluster that has already
    /// joined
    #[arg(
        long,
        env = "TOMBOLO_TOKEN",
        hide_env_values = true,
        required_unless_present = "context"
    )]
    pub(crate) token: Option<String>,
    /// Address of a further broker to join through, in addition to --broker; repeatable. For a Kubernetes
    /// cluster that has already joined: brokers to try when the known ones have moved
    #[arg(long = "also-broker", value_name = "HOST:PORT")]
    pub(crate) more_brokers: Vec<HostPort>,
    /// The cluster.toml of the cluster
    #[arg(
        long,
        value_name = "FILE",
        required_unless_present = "context",
        conflicts_with_all = ["context", "dry_run", "no_dns", "compare", "InstallFlags"]
    )]
    pub(crate) config: Option<PathBuf>,
    /// Replace an existing member with the same id that has lost its identity. Not for a Kubernetes cluster
    /// that still has its identity
    #[arg(long)]
    pub(crate) replace: bool,
    #[command(flatten)]
    pub(crate) kube: JoinKube,
}

/// Arguments of `join` for Kubernetes clusters.
#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct JoinKube {
    /// Kubeconfig context of the cluster to install Tombolo into and to join
    #[arg(long, value_name = "CONTEXT", help_heading = "Kubernetes")]
    pub(crate) context: Option<String>,
    #[command(flatten, next_help_heading = "Kubernetes")]
    pub(crate) location: KubeLocation,
    /// Id of the cluster; default: the id in the token
    #[arg(long)]
    pub(crate) cluster: Option<ClusterId>,
    #[command(flatten)]
    pub(crate) flags: InstallFlags,
    #[command(flatten)]
    pub(crate) wait: Wait,
    /// Kubeconfig context of another member, to check for overlapping address ranges; repeatable
    #[arg(long = "peer-context", value_name = "CONTEXT")]
    pub(crate) compare: Vec<String>,
    /// Do not change the cluster's DNS, neither now nor at upgrades (same as dns.hook: false in the values)
    #[arg(long)]
    pub(crate) no_dns: bool,
}

/// Dry run and timeout.
#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct Wait {
    /// Only show what would be done
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// How long to wait for the pods
    #[arg(long, default_value = "5m", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Leave {
    /// The cluster.toml of the cluster
    #[arg(
        long,
        value_name = "FILE",
        required_unless_present = "context",
        conflicts_with = "context"
    )]
    pub(crate) config: Option<PathBuf>,
    /// Folder with the identity files of the cluster; they are copied into the data directory first
    #[arg(long, value_name = "DIR", requires = "config", hide = true)]
    pub(crate) identity_from: Option<PathBuf>,
    /// Kubeconfig context of the cluster to remove Tombolo from
    #[arg(long, value_name = "CONTEXT", help_heading = "Kubernetes")]
    pub(crate) context: Option<String>,
    #[command(flatten, next_help_heading = "Kubernetes")]
    pub(crate) location: KubeLocation,
    /// Kubeconfig context of another member. Gateways drain only after that member has stopped using this
    /// cluster; repeatable
    #[arg(long = "peer-context", value_name = "CONTEXT", requires = "context")]
    pub(crate) peers: Vec<String>,
    /// The cluster was evicted already: do not contact the brokers
    #[arg(long)]
    pub(crate) evicted: bool,
    /// Also delete Tombolo's CRDs that have no objects; refused while ServiceExports exist
    #[arg(long, requires = "context")]
    pub(crate) purge: bool,
    /// Leave although pods have a sidecar; their calls can fail until all of them have restarted
    #[arg(long, requires = "context")]
    pub(crate) force: bool,
    /// Skip the confirmation prompt
    #[arg(long, requires = "context")]
    pub(crate) yes: bool,
    /// Only show what would be done. With --config: only connect to a broker
    #[arg(long)]
    pub(crate) dry_run: bool,
}
