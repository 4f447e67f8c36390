//! The settings with which a sidecar in a pod starts.

use std::net::{IpAddr, SocketAddr};

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use crate::mesh::MESH_PORT;
use crate::model::locality::Locality;
use crate::model::name::{ClusterId, Label, ServiceKey};
use crate::model::snapshot::Snapshot;

/// What a sidecar in a pod must know before it can ask for anything else.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SidecarSettings {
    /// The cluster.
    pub cluster: ClusterId,
    /// Network of the cluster.
    pub network: Label,
    /// Region of the cluster. The zone comes from the node.
    #[serde(default)]
    pub region: String,
    /// Address of [`crate::mesh::MESH_SERVICE`] for each IP family. Names may not resolve yet when a sidecar starts.
    pub mesh: Vec<SocketAddr>,
    /// That Service. A sidecar resolves its name if the addresses do not answer. Stored settings may lack it.
    #[serde(default)]
    pub mesh_service: Option<ServiceKey>,
    /// Trust domain of the clusterset.
    pub trust_domain: String,
    /// Trusted root certificates: base64 of DER.
    pub roots: Vec<String>,
}

impl SidecarSettings {
    /// The current settings of the cluster with this view. `mesh` are the ClusterIPs of `service`, the [`crate::mesh::MESH_SERVICE`]. None
    /// without them, or while the roots are unknown.
    #[must_use]
    pub fn new(snapshot: &Snapshot, service: &ServiceKey, mesh: &[IpAddr]) -> Option<Self> {
        let own = snapshot.clusters.get(&snapshot.cluster)?;
        let settings = Self {
            cluster: snapshot.cluster.clone(),
            network: own.network.clone(),
            region: own.locality.region.clone(),
            mesh: mesh.iter().map(|ip| SocketAddr::new(*ip, MESH_PORT)).collect(),
            mesh_service: Some(service.clone()),
            trust_domain: snapshot.trust_domain.clone(),
            roots: snapshot.roots.iter().map(|root| BASE64.encode(root)).collect(),
        };
        Some(settings).filter(|settings| !settings.mesh.is_empty() && !settings.roots.is_empty())
    }

    /// Region of the cluster, as a locality.
    #[must_use]
    pub fn locality(&self) -> Locality {
        Locality {
            region: self.region.clone(),
            ..Locality::default()
        }
    }
}
