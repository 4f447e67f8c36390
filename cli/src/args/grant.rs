//! The arguments of `tombolo grant`.

use clap::Subcommand;
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey};

use super::steering::parse_label_name;

#[derive(Debug, Subcommand)]
pub(crate) enum Grant {
    /// Restrict which clusters may import a service
    #[command(group = clap::ArgGroup::new("who").required(true))]
    Set {
        /// NAMESPACE/NAME
        service: ServiceKey,
        /// The exporting cluster; default: all exporters, also later ones. A caller must pass both kinds of grant
        #[arg(long)]
        exporter: Option<ClusterId>,
        /// Clusters that may import it, separated by commas. The exporting cluster always may
        #[arg(long, value_delimiter = ',', group = "who")]
        importers: Vec<ClusterId>,
        /// Allow no other cluster to import it
        #[arg(long, group = "who")]
        nobody: bool,
    },
    /// Allow all clusters to import it again
    Clear {
        /// NAMESPACE/NAME
        service: ServiceKey,
        /// The exporting cluster; default: clear the grant for all exporters
        #[arg(long)]
        exporter: Option<ClusterId>,
    },
    /// Allow only some clusters to export from a namespace
    Reserve {
        /// The namespace
        namespace: Namespace,
        /// Clusters that may export, separated by commas
        #[arg(
            long = "exporters",
            value_name = "EXPORTERS",
            value_delimiter = ',',
            required = true
        )]
        clusters: Vec<ClusterId>,
        /// Do not ask before exports are removed. Only a terminal is asked
        #[arg(long)]
        yes: bool,
    },
    /// Allow all clusters to export from a namespace again
    Release {
        /// The namespace
        namespace: Namespace,
    },
    /// Keep the calls to the services of a namespace among clusters with the same value of a label
    Confine {
        /// The namespace
        namespace: Namespace,
        /// Name of a label from `cluster set`, for example jurisdiction
        #[arg(long, value_name = "LABEL", value_parser = parse_label_name)]
        by: String,
    },
    /// Allow calls to the services of a namespace between all clusters again
    Unconfine {
        /// The namespace
        namespace: Namespace,
    },
    /// List grants, and reserved and confined namespaces
    List,
}
