//! The services of the benchmarks.

use std::collections::BTreeMap;

use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::{ServicePort, ServiceSpec, ServiceType};

/// A service with a clusterset IP and one TCP port, named `http`.
pub(crate) fn http(port: u16) -> ServiceSpec {
    let port = ServicePort {
        name: "http".to_owned(),
        protocol: Protocol::Tcp,
        port,
        app_protocol: String::new(),
    };
    ServiceSpec {
        service_type: ServiceType::ClusterSetIp,
        ports: vec![port],
        ip_families: vec![IpFamily::V4],
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_seconds: None,
        internal_traffic_policy: String::new(),
        traffic_distribution: String::new(),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
    }
}
