//! The arguments of `tombolo get`.

use clap::{Args as ClapArgs, Command, Subcommand, ValueEnum};
use ipnet::IpNet;
use tombolo_clusterset::{ClusterId, ServiceKey};

use super::{Clusters, Counted, Meshed};
use crate::policies::request::parse_label;

#[derive(Debug, ClapArgs)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(arg_required_else_help = true, override_usage = "tombolo get <COMMAND>")]
#[command(mut_args = |arg| arg.hide(true))]
pub(crate) struct Get {
    /// A noun that follows its options, as in `get --cluster west imports`. It is no subcommand there
    #[arg(required = true, value_name = "COMMAND", value_parser = parse_kind)]
    pub(crate) what: Option<ResourceKind>,
    #[command(flatten)]
    pub(crate) viewpoint: Viewpoint,
    #[command(subcommand)]
    pub(crate) command: Option<GetCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum GetCommand {
    /// List the members of the clusterset
    Clusters(Viewpoint),
    /// List the exported services, with their conflicts
    Exports(Viewpoint),
    /// List the services that each cluster imports, with their addresses
    Imports(Viewpoint),
    /// List the endpoints of exported services, and which clusters use them
    Endpoints(Viewpoint),
    /// List the links between clusters, with round trip and load
    Links(Viewpoint),
    /// Print the settings of the clusterset as a file for `apply`. That is the default output, and also `-o yaml`
    Settings,
    /// List the pods of a Kubernetes cluster that have a sidecar, and those that should have one
    Meshed(Meshed),
    /// List who calls whom, with status, mTLS and the access rule that decided, as sidecars have seen it
    Access(Counted),
    /// List the servers outside the clusterset that workloads have called while a policy sets `egress`
    Egress {
        #[command(flatten)]
        counted: Counted,
        /// Print ServiceEntries for the calls that no entry lists
        #[arg(long)]
        service_entries: bool,
    },
    /// List the CPU and memory of sidecars beside their workloads, and the bytes between clusters and zones
    Costs(Counted),
    /// List the ingress and egress gateways, with the address of each listener and their problems
    Gateways {
        /// Only those of this cluster
        #[arg(long)]
        cluster: Option<ClusterId>,
        #[command(flatten)]
        clusters: Clusters,
    },
    /// Print the NetworkPolicy that lets only granted clusters of a flat network reach the pods of an export
    #[command(name = "networkpolicy")]
    NetworkPolicy(NetworkPolicy),
}

/// The clusters whose view is listed.
#[derive(Debug, ClapArgs)]
pub(crate) struct Viewpoint {
    /// Show the view of this cluster
    #[arg(long)]
    pub(crate) cluster: Option<ClusterId>,
    #[command(flatten)]
    pub(crate) clusters: Clusters,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ResourceKind {
    Clusters,
    Exports,
    Imports,
    Endpoints,
    Links,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct NetworkPolicy {
    /// NAMESPACE/NAME
    pub(crate) service: ServiceKey,
    /// The exporting cluster, in which the policy is to be applied
    #[arg(long)]
    pub(crate) exporter: ClusterId,
    /// A label of the Service's selector, for example app=web; repeatable
    #[arg(long, required = true, value_name = "NAME=VALUE", value_delimiter = ',', value_parser = parse_label)]
    pub(crate) selector: Vec<(String, String)>,
    /// The addresses of a cluster's pods, for example west=10.2.0.0/16; repeatable
    #[arg(long = "range", value_name = "CLUSTER=CIDR", value_parser = parse_range)]
    pub(crate) ranges: Vec<(ClusterId, IpNet)>,
}

fn parse_kind(text: &str) -> Result<ResourceKind, String> {
    ResourceKind::from_str(text, false).map_err(|_| {
        let get = GetCommand::augment_subcommands(Command::new("get"));
        let nouns: Vec<&str> = get.get_subcommands().map(Command::get_name).collect();
        format!("write one of {}, then its options", nouns.join(", "))
    })
}

fn parse_range(text: &str) -> Result<(ClusterId, IpNet), String> {
    let invalid = || format!("'{text}' is not a cluster with a range; use for example west=10.2.0.0/16");
    let (cluster, range) = text.split_once('=').ok_or_else(invalid)?;
    let range: IpNet = range.parse().map_err(|_| invalid())?;
    Ok((
        ClusterId::parse(cluster).map_err(|error| error.to_string())?,
        range.trunc(),
    ))
}
