//! The arguments of `tombolo explain`.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand};
use tombolo_clusterset::{ClusterId, ServiceKey};

use super::{Clusters, ExplainPod};
use crate::policies::request::{Caller, parse_header, parse_label};

#[derive(Debug, ClapArgs)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Explain {
    /// NAMESPACE/NAME, or the DNS name under clusterset.local
    #[arg(required = true)]
    pub(crate) name: Option<String>,
    /// The calling cluster; default: that of the first --context
    #[arg(long, required_unless_present = "contexts")]
    pub(crate) from: Option<ClusterId>,
    /// Service port; default: all ports
    #[arg(long)]
    pub(crate) port: Option<u16>,
    #[command(flatten)]
    pub(crate) clusters: Clusters,
    #[command(subcommand)]
    pub(crate) command: Option<ExplainCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ExplainCommand {
    /// Explain what happens to an HTTP request: which rule decides, where it goes, timeout and retries
    Request(Box<ExplainRequest>),
    /// Explain why a pod of a Kubernetes cluster has a sidecar or none, and what its callers need
    Pod(ExplainPod),
}

#[derive(Debug, ClapArgs)]
pub(crate) struct ExplainRequest {
    /// The method, for example GET
    #[arg(required_unless_present = "log")]
    pub(crate) method: Option<String>,
    /// The URL, for example http://checkout.shop:8080/cart
    #[arg(required_unless_present = "log")]
    pub(crate) url: Option<String>,
    /// A line of the access log or of `tombolo tap`, instead of method and URL; `-` reads it from standard input
    #[arg(long, value_name = "LINE", conflicts_with_all = ["method", "url"])]
    pub(crate) log: Option<String>,
    /// The calling cluster; default: that of the first --context
    #[arg(long, required_unless_present_any = ["log", "contexts", "gateway"])]
    pub(crate) from: Option<ClusterId>,
    /// A client outside calls this Gateway, which the files of -f describe
    #[arg(long, value_name = "NAMESPACE/NAME", requires = "files", conflicts_with_all = ["log", "labels", "contexts"])]
    pub(crate) gateway: Option<ServiceKey>,
    /// The address of that client
    #[arg(long, value_name = "ADDRESS", requires = "gateway")]
    pub(crate) client: Option<std::net::IpAddr>,
    /// The calling workload; default: default/default, or tombolo-system/edge behind a Gateway
    #[arg(long = "as", value_name = "NAMESPACE/ACCOUNT")]
    pub(crate) caller: Option<Caller>,
    /// The calling pod has no sidecar. No route applies, and only a gateway can name it
    #[arg(long, conflicts_with = "gateway")]
    pub(crate) without_sidecar: bool,
    /// A label of the calling pod, for example app=web; repeatable
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_label)]
    pub(crate) labels: Vec<(String, String)>,
    /// A header of the request, for example 'x-canary: true'; repeatable
    #[arg(long = "header", value_name = "NAME: VALUE", value_parser = parse_header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Use the traffic policies in these files and folders, or - for standard input; default: those of the cluster
    #[arg(short, long = "file", num_args = 1.., value_name = "PATH")]
    pub(crate) files: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) clusters: Clusters,
}
