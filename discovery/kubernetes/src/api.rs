//! The Kubernetes resource types that Tombolo adds to a cluster, as upstream defines them. Also the names, labels and
//! annotations of Tombolo's own objects.

pub mod about;
pub mod crds;
pub mod multicluster;
mod policies;
mod schema;
pub mod well_known;

pub use about::ClusterProperty;
pub use multicluster::{ServiceExport, ServiceImport};
pub use policies::plural;
