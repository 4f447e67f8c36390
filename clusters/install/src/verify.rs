//! `tombolo verify`: servers and clients in a temporary namespace try the calls between clusters.
//!
//! [`objects`] has the servers, and [`trials`] what the clients try and report. [`causes`] explains a failure.

pub mod causes;
pub(crate) mod objects;
pub mod trials;

use std::net::IpAddr;

use k8s_openapi::api::apps::v1::Deployment;

use crate::probe_pod::PodSettings;

/// The port of the servers, for TCP and UDP.
pub const PORT: u16 = 8080;
/// A server is ready while this port is open.
pub const READY_PORT: u16 = 8081;

/// A cluster that takes part.
#[derive(Debug, Clone, PartialEq)]
pub struct Member {
    /// Its position among the clusters. It is a part of the names of its Services, because an id can be too long.
    pub number: usize,
    /// Its id.
    pub id: String,
    /// Whether it can add sidecars.
    pub has_mesh: bool,
    /// Whether its sidecars need no privileges.
    pub has_node_agent: bool,
    /// Whether its node agents run proxies.
    pub has_node_mode: bool,
    /// Tombolo's DNS Service, if calling pods ask it themselves.
    pub nameserver: Option<IpAddr>,
    /// Whether it sends a part of its own calls to other clusters. A failover cannot be measured then.
    pub is_drained: bool,
    /// The settings of Tombolo's own pods there.
    pub pod_settings: PodSettings,
}

impl Member {
    /// The cluster whose installation has this Deployment. None if the Deployment has no container.
    pub(crate) fn new(number: usize, id: &str, deployment: Deployment) -> Option<Self> {
        let pod_settings = PodSettings {
            // A check must not preempt applications.
            priority_class: None,
            ..PodSettings::of_deployment(&deployment)?
        };
        let pod = deployment.spec?.template.spec?;

        Some(Self {
            number,
            id: id.to_owned(),
            has_mesh: pod.containers.iter().any(|container| container.name == "mesh"),
            has_node_agent: false,
            has_node_mode: false,
            nameserver: None,
            is_drained: false,
            pod_settings,
        })
    }
}
