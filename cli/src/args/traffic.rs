//! The arguments of the commands that look at traffic.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args as ClapArgs, Subcommand};
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_install::options::DEFAULT_NAMESPACE;
use tombolo_observability::tap::Statuses;

use super::parse_duration;

/// The clusters to look at.
#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct Clusters {
    /// Kubeconfig context; repeatable. Default: the clusters that run on this machine
    #[arg(long = "context", value_name = "CONTEXT")]
    pub(crate) contexts: Vec<String>,
    /// Kubeconfig file; default: KUBECONFIG, then ~/.kube/config
    #[arg(long, value_name = "FILE", requires = "contexts")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Namespace of Tombolo in the clusters
    #[arg(long, default_value = DEFAULT_NAMESPACE, value_name = "NAMESPACE")]
    pub(crate) tombolo_namespace: Namespace,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Counted {
    #[command(flatten)]
    pub(crate) clusters: Clusters,
    /// Only pods and services of this namespace
    #[arg(long)]
    pub(crate) namespace: Option<Namespace>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Access {
    /// List the recent callers that access rules would reject. Nothing is applied
    Preview {
        /// Files and folders with the rules; - is standard input. An object replaces the one of its name in the cluster
        #[arg(short, long = "file", required = true, num_args = 1.., value_name = "PATH")]
        files: Vec<PathBuf>,
        #[command(flatten)]
        counted: Counted,
    },
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Dashboard {
    #[command(flatten)]
    pub(crate) clusters: Clusters,
    /// Port of the dashboard at 127.0.0.1; default: a free one
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// Address to listen at. A container that publishes the port at 127.0.0.1 of its host needs 0.0.0.0
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    #[arg(value_parser = PossibleValuesParser::new(["127.0.0.1", "0.0.0.0"]).try_map(|text| text.parse::<Ipv4Addr>()))]
    pub(crate) address: Ipv4Addr,
    /// Only print the address
    #[arg(long)]
    pub(crate) no_browser: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Tap {
    /// The called service
    #[arg(value_name = "NAMESPACE/NAME")]
    pub(crate) service: ServiceKey,
    /// Only this status, such as 404, or this class, such as 5xx
    #[arg(long)]
    pub(crate) status: Option<Statuses>,
    /// Only this method
    #[arg(long)]
    pub(crate) method: Option<String>,
    /// Only paths that begin with this
    #[arg(long, value_name = "PREFIX")]
    pub(crate) path: Option<String>,
    /// Only calls that take at least this long, for example 250ms
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) slower_than: Option<Duration>,
    /// Ask the sidecars of this namespace about their calls, instead of those of the service. They also know endpoint and retries
    #[arg(long, value_name = "NAMESPACE", requires = "contexts")]
    pub(crate) callers: Option<Namespace>,
    /// Stop after this many calls; default: at Ctrl-C
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    #[command(flatten)]
    pub(crate) clusters: Clusters,
}
