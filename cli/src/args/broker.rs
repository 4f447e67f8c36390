//! The arguments of `tombolo broker`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand};
use tombolo_daemon::address::DnsName;

use super::Threads;
use super::kubernetes::Kube;

#[derive(Debug, ClapArgs)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Broker {
    /// Run a broker with this broker.toml
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) threads: Threads,
    #[command(subcommand)]
    pub(crate) command: Option<BrokerCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BrokerCommand {
    /// Add a broker to the group; writes its broker.toml and identity into a folder
    Add {
        /// Number of the new broker; must never have been used before
        #[arg(long)]
        id: u64,
        /// Address for agents and operators
        #[arg(long, value_name = "IP:PORT")]
        api: SocketAddr,
        /// Address for the other brokers
        #[arg(long, value_name = "IP:PORT")]
        peer: SocketAddr,
        /// Address for health checks and metrics
        #[arg(long, value_name = "IP:PORT")]
        admin: SocketAddr,
        /// Key-encryption key of an existing broker (its `kek` file); default: found in --data-dir
        #[arg(long, value_name = "FILE")]
        kek: Option<PathBuf>,
        /// Folder to write; then start the broker with `tombolo broker --config DIR/broker.toml`
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Tell members and operators the new API address or the DNS name of a broker
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    SetAddress {
        /// Number of the broker
        #[arg(long)]
        id: u64,
        /// Address for agents and operators
        #[arg(long, value_name = "IP:PORT", group = "change")]
        api: Option<SocketAddr>,
        /// DNS name of that address. Members resolve it again and again, so they find the broker after a move
        #[arg(long, value_name = "NAME", group = "change")]
        dns_name: Option<DnsName>,
        /// Remove the DNS name
        #[arg(long, group = "change", conflicts_with = "dns_name")]
        remove_dns_name: bool,
        /// Do not check that the broker answers there
        #[arg(long)]
        force: bool,
    },
    /// Remove a broker from the group permanently
    Remove {
        /// Number of the broker
        #[arg(long)]
        id: u64,
        /// Remove it even if most of the remaining brokers do not answer
        #[arg(long)]
        force: bool,
    },
    /// Write a consistent backup
    Backup {
        /// File to write; must not exist yet
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Print the operators' identities on a broker's disk, and the key-encryption key. Run it on the host of that broker
    #[command(hide = true)]
    Credential {
        /// The broker.toml of the broker
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Print only the broker's operator for drills, and no key-encryption key
        #[arg(long)]
        drills: bool,
    },
    /// Copy the operator for drills from a broker of this Kubernetes cluster into a Secret. The brokers' chart runs it
    #[command(hide = true)]
    StoreDrillIdentity {
        #[command(flatten)]
        kube: Kube,
        /// A new folder for the files
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Wait until a new broker has received its files
    #[command(hide = true)]
    Seed {
        /// The mounted seed Secret; without one, the command does not wait
        #[arg(long, value_name = "DIR")]
        from: PathBuf,
        /// Data directory of the broker
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
    },
    /// Write the files and restore the backup on the standard input. It runs in the pod of a broker
    #[command(hide = true)]
    Receive {
        /// The broker.toml of the broker
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Size of the backup; 0 without one
        #[arg(long)]
        bytes: u64,
    },
    /// Restore a backup into the empty data directory of a stopped broker. This starts a new incarnation of
    /// the clusterset
    Restore {
        /// The backup file
        #[arg(long = "from-backup", value_name = "FILE")]
        from: PathBuf,
        /// The broker.toml of the first broker of the restored group
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
}
