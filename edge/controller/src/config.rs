//! The configuration of the controller.

use std::net::SocketAddr;

use serde::Deserialize;
use tombolo_clusterset::{ClusterId, Namespace};

/// What the installation tells the controller.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The cluster, for logs and reports.
    pub cluster: ClusterId,
    /// The namespace of Tombolo.
    pub namespace: Namespace,
    /// The address for edge pods.
    pub listen: SocketAddr,
    /// The address of `/livez`, `/readyz`, `/metrics`, `/state` and `/gateways`.
    pub admin: SocketAddr,
    /// The image of edge pods.
    pub image: String,
    /// Their `imagePullPolicy`.
    pub image_pull_policy: String,
    /// Their `imagePullSecrets`.
    pub image_pull_secrets: Vec<String>,
    /// Their `priorityClassName`.
    pub priority_class: Option<String>,
    /// Whether Istio's Gateways and the class `istio` are served.
    pub istio_kinds: bool,
}
