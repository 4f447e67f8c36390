//! The cluster's description of itself for other clusters.

use tombolo_clusterset::model::platform::Platform;
use tombolo_clusterset::{Label, Locality, ServiceKey};

use crate::platform::OwnGateways;

/// What a cluster publishes about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Description {
    /// What it runs on.
    pub platform: Platform,
    /// Region and zone.
    pub locality: Locality,
    /// Name of the network. Clusters on the same network reach each other's endpoints directly.
    pub network: Label,
    /// Addresses of its gateways.
    pub gateways: OwnGateways,
    /// Its running ingress gateways that have a health path.
    pub ingresses: Vec<ServiceKey>,
}
