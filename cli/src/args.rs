//! The command-line arguments.

mod broker;
mod drill;
mod duration;
mod explain;
mod get;
mod grant;
mod kubernetes;
mod membership;
mod sample;
mod steering;
mod threads;
mod traffic;
mod trust;
mod up;

use std::path::PathBuf;

use clap::{Args as ClapArgs, Parser, Subcommand, ValueEnum};
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_daemon::address::HostPort;

use crate::policies::request::Caller;
use duration::parse_duration;

pub(crate) use broker::{Broker, BrokerCommand};
pub(crate) use drill::{Drill, DrillHistory, DrillKind, DrillRun, HttpFaultOptions};
pub(crate) use explain::{Explain, ExplainCommand, ExplainRequest};
pub(crate) use get::{Get, GetCommand, NetworkPolicy, ResourceKind, Viewpoint};
pub(crate) use grant::Grant;
pub(crate) use kubernetes::{
    BugReport, Capture, ExplainPod, Install, InstallBroker, InstallFlags, InstallPart, Kube, KubeLocation,
    Meshed, Probe, Upgrade, VerifyPod,
};
pub(crate) use membership::{Join, JoinKube, Leave, Token};
pub(crate) use sample::Sample;
pub(crate) use steering::{Cluster, ClusterSet, Drain, Undrain};
pub(crate) use threads::Threads;
pub(crate) use traffic::{Access, Clusters, Counted, Dashboard, Tap};
pub(crate) use trust::{Ca, InstallChain, Operator, Trust};
pub(crate) use up::Up;

/// A multi-cluster gateway and service mesh for Kubernetes. Export a Service in one cluster, and call it by
/// name from all of them
#[derive(Debug, Parser)]
#[command(name = "tombolo", version, max_term_width = 100)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) target: GlobalOptions,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Args {
    /// Refuses what the parser cannot: an output format that the command does not have, and a drill without a target.
    pub(crate) fn checked(self) -> Result<Self, clap::Error> {
        let has_yaml =
            matches!(&self.command, Command::Get(get) if matches!(get.command, Some(GetCommand::Settings)));

        if self.target.output == Format::Yaml && !has_yaml {
            let message = "only `tombolo get settings` prints YAML; use --output table or json\n";
            return Err(clap::Error::raw(clap::error::ErrorKind::InvalidValue, message));
        }
        if matches!(&self.command, Command::Drill(Drill::Run(run)) if run.lacks_target()) {
            let message = "this kind of drill needs --target, or --scheduled\n";
            return Err(clap::Error::raw(
                clap::error::ErrorKind::MissingRequiredArgument,
                message,
            ));
        }
        Ok(self)
    }
}

/// Which clusterset a command talks to.
#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct GlobalOptions {
    /// Data directory of a clusterset started by `tombolo up` on this machine
    #[arg(
        long,
        global = true,
        env = "TOMBOLO_DATA_DIR",
        default_value = ".tombolo",
        value_name = "DIR"
    )]
    pub(crate) data_dir: PathBuf,
    /// API address of a broker; operator commands also need --identity. Default: the brokers that --identity remembers, or
    /// those in --data-dir
    #[arg(long, global = true, env = "TOMBOLO_BROKER", value_name = "HOST:PORT")]
    pub(crate) broker: Option<HostPort>,
    /// Folder with the operator's certificate: key.pem, cert.pem, roots.pem
    #[arg(long, global = true, env = "TOMBOLO_IDENTITY", value_name = "DIR")]
    pub(crate) identity: Option<PathBuf>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table)]
    pub(crate) output: Format,
}

impl GlobalOptions {
    /// Whether the flags select another clusterset than that of `tombolo up`.
    pub(crate) fn is_remote(&self) -> bool {
        self.broker.is_some() || self.identity.is_some()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Table,
    Json,
    // Only `get settings` has it.
    #[value(hide = true)]
    Yaml,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a complete clusterset on this machine. It has the brokers, one cluster for each folder of
    /// --clusters, and a sample backend for each endpoint in their manifests that no other server serves
    Up(Up),
    /// Stop the clusterset started by `tombolo up`
    Down,
    /// Run a broker; or add, remove, back up and restore brokers
    Broker(Broker),
    /// Run the agent of a cluster, which publishes exports and imports services
    Agent(RoleArgs),
    /// Run the east-west gateway, which carries traffic between clusters
    Gateway(RoleArgs),
    /// Run the DNS server of a cluster, which answers clusterset.local
    Dns(RoleArgs),
    /// Run a sidecar, which connects a workload to the service mesh
    Sidecar {
        /// The cluster.toml of the cluster, outside Kubernetes
        #[arg(long, value_name = "FILE", required_unless_present = "pod")]
        config: Option<PathBuf>,
        /// Serve the pod that this process is in. Tombolo starts such sidecars itself
        #[arg(long, conflicts_with_all = ["config", "workload"])]
        pod: bool,
        /// The workload, if the file has several sidecars; default: the first one
        #[arg(long, value_name = "NAMESPACE/ACCOUNT")]
        workload: Option<Caller>,
        #[command(flatten)]
        threads: Threads,
    },
    /// Run an ingress or egress gateway, which serves Gateway objects
    Edge {
        /// The cluster.toml of the cluster, outside Kubernetes
        #[arg(long, value_name = "FILE", required_unless_present = "pod")]
        config: Option<PathBuf>,
        /// Serve the Gateway of the pod that this process is in. Tombolo starts such pods itself
        #[arg(long, conflicts_with = "config")]
        pod: bool,
        #[command(flatten)]
        threads: Threads,
    },
    /// Run the controller that starts the pods of each Gateway in Kubernetes
    EdgeController(Threads),
    /// Run the control plane of the sidecars in a Kubernetes cluster
    Mesh(RoleArgs),
    /// Run the node agent, which redirects the connections of pods to sidecars
    NodeAgent {
        /// Where the container runtime mounts the network namespaces of pods
        #[arg(long, value_name = "DIR")]
        namespaces: PathBuf,
        /// Address of /livez and /metrics
        #[arg(long, value_name = "IP:PORT")]
        admin: Option<std::net::SocketAddr>,
        /// Also run the proxies of the pods on this node. The DaemonSet sets it in node mode
        #[arg(long, env = "TOMBOLO_PROXIES_OF_NODE", hide = true, requires = "admin")]
        proxies_of_node: Option<String>,
        #[command(flatten)]
        threads: Threads,
    },
    /// Create, list and revoke join tokens
    #[command(subcommand)]
    Token(Token),
    /// Create, list and revoke the identities of operators
    #[command(subcommand)]
    Operator(Operator),
    /// Join a cluster to the clusterset. Its private keys are created in the cluster and never leave it
    Join(Box<Join>),
    /// Remove a cluster from the clusterset gracefully
    Leave(Leave),
    /// Install brokers or DNS into Kubernetes, or print manifests and CRDs
    Install(Box<Install>),
    /// Upgrade Tombolo in a Kubernetes cluster to the version of this command
    Upgrade(Upgrade),
    /// Try names, calls and a failover between Kubernetes clusters. The servers and clients run in a
    /// temporary namespace
    #[command(mut_arg("contexts", |arg| arg.help("Kubeconfig context of a member; at least two")))]
    Verify {
        #[command(flatten)]
        clusters: Clusters,
        /// Use this namespace instead. It must exist in each cluster, and have no pods
        #[arg(long)]
        namespace: Option<Namespace>,
    },
    /// Remove a cluster from the clusterset immediately and revoke its trust
    Evict {
        /// Id of the cluster
        cluster: ClusterId,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
    /// Apply a file with the settings of clusters, namespaces and services. It makes all changes or none. What the
    /// file omits stays as it is
    Apply {
        /// The file, or - for standard input. `tombolo get settings` prints one
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
        /// Only show what would change. A read-only operator may do this
        #[arg(long)]
        dry_run: bool,
    },
    /// Control which clusters may import and export services
    #[command(subcommand)]
    Grant(Grant),
    /// Move calls away from a cluster step by step. The exit code is 1 if failures cause a roll-back
    Drain(Drain),
    /// Bring the calls back to a drained cluster, or end a running drain
    Undrain(Undrain),
    /// Change the weight, cost or labels of a cluster
    #[command(subcommand)]
    Cluster(Cluster),
    /// Show the health of the clusterset
    Status(Clusters),
    /// List clusters, services, links, pods, gateways, callers or costs
    Get(Get),
    /// Show services, calls, links and failovers in a browser
    Dashboard(Dashboard),
    /// Show the calls to a service as they end. Queries, headers and bodies are left out
    Tap(Tap),
    /// See the effect of access rules before they are enforced
    #[command(subcommand)]
    Access(Access),
    /// Resolve a name with a cluster's DNS server
    Resolve {
        /// DNS name, for example checkout.shop.svc.clusterset.local
        name: String,
        /// The cluster on this machine whose DNS server is asked
        #[arg(long, conflicts_with = "contexts")]
        cluster: Option<ClusterId>,
        /// Record type: A, AAAA, SRV, TXT, SOA or NS
        #[arg(long = "type", default_value = "A", value_name = "TYPE")]
        record_type: String,
        #[command(flatten)]
        clusters: Clusters,
    },
    /// Explain the routing of a service or a request, or the sidecar of a pod. For a service, it shows which
    /// export won, the order of the endpoints, and why endpoints were excluded
    Explain(Explain),
    /// Check that requests are routed as expected
    Test {
        /// Files with requests and expected results
        #[arg(required = true, value_name = "FILE")]
        tests: Vec<PathBuf>,
        /// Use the traffic policies in these files and folders, or - for standard input; default: those of the running clusterset
        #[arg(short, long = "file", num_args = 1.., value_name = "PATH", conflicts_with = "contexts")]
        files: Vec<PathBuf>,
        #[command(flatten)]
        clusters: Clusters,
    },
    /// Translate policies of Linkerd and SMI, and Istio's Telemetry
    Convert {
        /// Files and folders to read; - is standard input
        #[arg(short, long = "file", required = true, num_args = 1.., value_name = "PATH")]
        files: Vec<PathBuf>,
        /// Namespace of the objects that name none; default: default
        #[arg(short, long)]
        namespace: Option<Namespace>,
    },
    /// Rehearse a failure under measured traffic
    #[command(subcommand)]
    Drill(Drill),
    /// Show or rotate the root certificate, or let your own CA sign it
    #[command(subcommand)]
    Ca(Ca),
    /// Add, list and remove other SPIFFE trust domains
    #[command(subcommand)]
    Trust(Trust),
    /// Check configuration, manifests, certificates, clocks and connectivity. With --context, it checks the
    /// sidecars of a cluster
    Check {
        /// The cluster.toml to check; default: all clusters in --data-dir
        #[arg(long, value_name = "FILE", conflicts_with_all = ["contexts", "namespace"])]
        config: Option<PathBuf>,
        /// Check only these manifest files and folders, or - for standard input; no clusterset is needed
        #[arg(short, long = "file", num_args = 1.., value_name = "PATH", conflicts_with_all = ["config", "contexts", "namespace"])]
        files: Vec<PathBuf>,
        /// Instead of the sidecars, check what would become of the cluster's Istio objects; it need not have joined
        #[arg(long, requires = "contexts")]
        istio_kinds: bool,
        #[command(flatten)]
        mesh: Counted,
    },
    /// Write the state and logs of a Kubernetes cluster into one archive. It has versions and findings, but
    /// no keys, tokens or headers
    BugReport(BugReport),
    /// Print the version of this command
    Version,
    /// Print a shell completion script
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Redirect the TCP connections of this pod to its sidecar
    #[command(hide = true)]
    Capture(Capture),
    /// Serve one pod as a child of the node agent
    #[command(hide = true)]
    NodeProxy { files: PathBuf },
    /// Run the node agent, and start it again after a crash
    #[command(hide = true)]
    KeepRunning { arguments: Vec<std::ffi::OsString> },
    /// Take all pods out of node mode, before Helm removes it from the installation in this namespace
    #[command(hide = true)]
    ReleasePods {
        namespace: Namespace,
        /// Let pods join again
        #[arg(long)]
        cancel: bool,
    },
    /// Wait until no process listens at a port of this pod
    #[command(hide = true)]
    AwaitExit {
        port: u16,
        /// The longest wait. It covers the pre-stop delay and the drain of the gateway
        #[arg(long, default_value_t = 35)]
        seconds: u32,
    },
    /// Check connectivity from inside a pod
    #[command(hide = true)]
    Probe(Probe),
    /// Run a server or a client of `verify`
    #[command(hide = true, subcommand)]
    VerifyPod(VerifyPod),
    /// Make the key of the webhook, and let the API server trust it
    #[command(hide = true)]
    WebhookKey { namespace: Namespace },
    /// Serve sample backends for the endpoints of a manifest directory
    #[command(hide = true)]
    SampleBackends(RoleArgs),
    /// Run the server or the client of the manual's sample
    #[command(hide = true, subcommand)]
    Sample(Sample),
}

#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct RoleArgs {
    /// The cluster.toml of the cluster
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    #[command(flatten)]
    pub(crate) threads: Threads,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn clap_accepts_the_argument_definitions() {
        Args::command().debug_assert();
    }

    #[test]
    fn join_refuses_the_options_of_kubernetes_for_another_cluster() {
        for (option, is_valid) in [("--replace", true), ("--dry-run", false), ("--mesh", false)] {
            let words = ["tombolo", "join", "--config=cluster.toml", "--token=x", option];
            assert_eq!(Args::try_parse_from(words).is_ok(), is_valid, "{option}");
        }
    }

    #[test]
    fn get_lists_resources_or_meshed_pods() {
        for (words, is_valid) in [
            ("get clusters", true),
            ("get --cluster west imports", true),
            ("get imports --cluster west", true),
            ("get meshed --context east --namespace shop --wait", true),
            ("get", false),
            ("get nothing", false),
            ("get -o json links", true),
            ("get meshed", false),
            ("get imports --context east --context west", true),
            ("get meshed --context east --timeout 1m", false),
            ("explain shop/checkout --from west", true),
            ("explain pod shop/web-1 --context east", true),
            ("explain shop/checkout --context west", true),
            ("explain shop/checkout", false),
            ("explain request GET http://web.shop/ --context west", true),
            ("explain request GET http://web.shop/", false),
            ("resolve shop/checkout --context west --cluster east", false),
            ("explain pod web-1 --context east", false),
        ] {
            let words = std::iter::once("tombolo").chain(words.split(' '));
            let parsed = Args::try_parse_from(words.clone());
            assert_eq!(parsed.is_ok(), is_valid, "{:?}", words.collect::<Vec<_>>());
        }
    }
}
