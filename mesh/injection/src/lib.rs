//! What a pod gets so that it has a sidecar. No I/O.
//!
//! [`parts`] describes it as JSON, for two users:
//!
//! - Kubernetes 1.36 and later adds the parts by an admission policy. `clusters/install` generates its expressions from them.
//! - In older versions, the API server calls a webhook in the process `mesh`. [`review`] answers it.
//!
//! [`node_mode`] reads what a node agent needs to run the sidecar outside the pod.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod node_mode;
pub mod parts;
mod pod;
pub mod review;

/// The sidecar that new pods get.
#[derive(Debug, Clone, Copy)]
pub struct Sidecar<'a> {
    /// Its version.
    pub version: &'a str,
    /// Image of its containers.
    pub image: &'a str,
    /// `imagePullPolicy` of its containers.
    pub image_pull_policy: &'a str,
    /// Default CPU request.
    pub cpu: &'a str,
    /// Default memory request.
    pub memory: &'a str,
    /// Default CPU limit. Empty: none.
    pub cpu_limit: &'a str,
    /// Default memory limit. Empty: none.
    pub memory_limit: &'a str,
    /// Whether the node agent writes the rules. Then no container of the pod has a privilege.
    pub node_agent: bool,
}
