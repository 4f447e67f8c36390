//! Real Kubernetes clusters for tests. The programs are built from upstream sources and run as normal processes on this
//! machine.
//!
//! [`ControlPlane`] is etcd and kube-apiserver on a loopback address, for tests that only need the API. [`Testbed`] is one
//! to three complete clusters, whose nodes run pods in their own namespaces.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod addresses;
pub mod binaries;
mod certs;
pub mod cluster;
pub mod control_plane;
mod fabric;
mod images;
pub mod installation;
mod kubeconfig;
mod leftovers;
pub mod node;
mod plan;
mod process;
pub mod spec;
pub mod testbed;

pub use binaries::{Program, Version};
pub use cluster::Cluster;
pub use control_plane::{Component, ControlPlane, Options};
pub use images::{
    TOMBOLO_IMAGE, TOMBOLO_NEXT_IMAGE, TOOLS_IMAGES, base_archives, debian_image, program_image,
    tombolo_image, tools_image,
};
pub use installation::Installation;
pub use node::{Node, NodeComponent};
pub use process::{is_running, run};
pub use spec::{BalancerKind, ClusterSpec, ProxyMode};
pub use testbed::Testbed;
