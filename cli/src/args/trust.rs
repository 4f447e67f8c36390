//! The arguments of the commands about certificates.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args as ClapArgs, Subcommand};
use tombolo_clusterset::Namespace;
use tombolo_clusterset::model::foreign::{ForeignDomain, ForeignId};
use tombolo_trust::OperatorName;

use super::parse_duration;

#[derive(Debug, Subcommand)]
pub(crate) enum Ca {
    /// Show the stage of the rotation, the members that lag behind, and the chain from your CA
    Status,
    /// Advance the rotation of the root certificate to the next stage: stage, switch, drop
    Rotate {
        /// Advance even if members lag behind, or the new root has no chain from your CA
        #[arg(long)]
        force: bool,
    },
    /// Print a certificate request for the key of the root, for your CA to sign
    Request,
    /// Store the chain from your CA. No connection fails, and no pod restarts
    Install(Box<InstallChain>),
    /// Remove the chain from your CA
    Uninstall,
    /// Print the certificates that others need to verify workloads of the clusterset
    Bundle {
        /// Print the clusterset's own roots instead of the chain. Give these to a system that trusts all certificates of a bundle
        #[arg(long)]
        own_roots: bool,
    },
}

#[derive(Debug, ClapArgs)]
#[command(group = ArgGroup::new("source").required(true))]
pub(crate) struct InstallChain {
    /// Files with the signed certificate and all its issuers, in any order; `-` is standard input
    #[arg(long, num_args = 1.., value_name = "FILE", group = "source", conflicts_with_all = ["context", "namespace", "ttl"])]
    pub(crate) chain: Vec<PathBuf>,
    /// Sign with the key in this Secret, which has the form of Istio's `cacerts`. The key is not stored
    #[arg(long, value_name = "NAME", group = "source", requires = "context")]
    pub(crate) secret: Option<String>,
    /// Let this issuer of cert-manager sign
    #[arg(long, value_name = "NAME", group = "source", requires = "context")]
    pub(crate) issuer: Option<String>,
    /// Kind of the issuer, for example ClusterIssuer
    #[arg(long, default_value = "Issuer", value_name = "KIND", conflicts_with_all = ["chain", "secret"])]
    pub(crate) issuer_kind: String,
    /// API group of the issuer
    #[arg(long, default_value = "cert-manager.io", value_name = "GROUP", conflicts_with_all = ["chain", "secret"])]
    pub(crate) issuer_group: String,
    /// How long to wait for the issuer
    #[arg(long, default_value = "2m", value_parser = parse_duration, conflicts_with_all = ["chain", "secret"])]
    pub(crate) timeout: Duration,
    /// Lifetime of the signed certificate
    #[arg(long, default_value = "365d", value_parser = parse_duration)]
    pub(crate) ttl: Duration,
    /// Namespace of the Secret, or of the CertificateRequest and its Issuer; default: istio-system for a Secret, else tombolo-system
    #[arg(long)]
    pub(crate) namespace: Option<Namespace>,
    /// Kubeconfig context of the cluster with the Secret or the issuer
    #[arg(long, value_name = "CONTEXT")]
    pub(crate) context: Option<String>,
    /// Kubeconfig file; default: KUBECONFIG, then ~/.kube/config
    #[arg(long, value_name = "FILE", requires = "context")]
    pub(crate) kubeconfig: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Trust {
    /// Trust a domain, or replace its bundle. Its workloads get nothing until a policy names them
    Add {
        /// The trust domain, for example example.org
        domain: ForeignDomain,
        /// File with its roots, as PEM or as SPIFFE's JSON; `-` is standard input
        #[arg(long, value_name = "FILE", required_unless_present = "url")]
        bundle: Option<PathBuf>,
        /// Its bundle endpoint, from which the brokers keep the roots up to date
        #[arg(long)]
        url: Option<String>,
        /// The SPIFFE id of the endpoint, if it has no certificate from a public authority. --bundle verifies its first answer
        #[arg(long, value_name = "ID", requires_all = ["url", "bundle"])]
        endpoint_id: Option<ForeignId>,
    },
    /// List the trusted domains
    List,
    /// Stop trusting a domain, and close its connections
    Remove {
        /// The trust domain
        domain: ForeignDomain,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Operator {
    /// Create an operator, and write its identity into a folder
    Create {
        /// Its name; must never have been used before
        name: OperatorName,
        /// It can look at the clusterset, but change nothing and take no backup. Its name gets the suffix .read-only
        #[arg(long)]
        read_only: bool,
        /// It is read-only, but can run drills, without --force and --real. Its name gets the suffix .drills.read-only
        #[arg(long, conflicts_with = "read_only")]
        drills: bool,
        /// Folder to write, for --identity
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// List the operators
    List,
    /// Refuse all certificates of an operator from now on
    Revoke {
        /// Its name, as shown by `operator list`
        name: OperatorName,
        /// Also if it is not listed, because the brokers have no record of its certificate
        #[arg(long)]
        unlisted: bool,
    },
}
