//! Flows to one pod of a headless service.

use std::net::IpAddr;

use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::places::Target;
use tombolo_clusterset::model::pod_name::PodName;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_proxy::PortId;
use tombolo_proxy::upstream::Attempt;
use tombolo_proxy::upstream::backends::{Side, of_pod};

use super::Gateway;

impl Gateway {
    /// What the header of a flow to `target` tells the exporter.
    #[must_use]
    pub fn ask_for_pod(&self, target: Target) -> Option<Target> {
        let Attempt::Cluster { cluster, endpoint } = self.attempt(Side::Import, &target)? else {
            return None;
        };

        Some(Target {
            endpoint: Some((cluster, endpoint?)),
            pod: target
                .hostname()
                .filter(|_| self.sends_hostnames)
                .cloned()
                .map(PodName::Host),
            ..target
        })
    }

    /// The address to which this gateway connects such a flow. None if it refuses, or is not the exporter.
    #[must_use]
    pub fn find_pod(&self, sent: &Target) -> Option<IpAddr> {
        match self.attempt(Side::Export, sent)? {
            Attempt::Endpoint { address, .. } => Some(address.ip()),
            Attempt::Cluster { .. } | Attempt::Application { .. } => None,
        }
    }

    fn attempt(&self, side: Side, target: &Target) -> Option<Attempt> {
        let port = PortId {
            scope: Scope::Clusterset,
            service: target.service.clone(),
            protocol: Protocol::Tcp,
            port: target.port,
        };
        of_pod(self.snapshot.as_ref()?, side, &port, target)
    }
}
