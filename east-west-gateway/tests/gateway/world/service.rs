//! Services of the tests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::model::policy::{CHEAPEST, LOCALITY_ANNOTATION, MTLS_ANNOTATION, MTLS_REQUIRED};
use tombolo_clusterset::{
    Endpoint, EndpointSlice, Readiness, ServiceKey, ServicePort, ServiceSpec, ServiceType, SlicePort,
};

use super::PORT;

/// A service and its backends in each cluster.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) name: &'static str,
    pub(crate) protocol: Protocol,
    /// `appProtocol` of its port.
    pub(crate) app_protocol: &'static str,
    pub(crate) headless: bool,
    pub(crate) backends: BTreeMap<&'static str, Vec<SocketAddr>>,
    /// Clusters that export the service according to the imports, but not according to their own exports.
    pub(crate) stale_exporters: BTreeSet<&'static str>,
    /// Clusters that may call it. None: all.
    pub(crate) granted: Option<BTreeSet<&'static str>>,
    /// Number of its VIP.
    pub(crate) vip: u8,
    /// Whether its endpoints require mTLS.
    pub(crate) requires_mtls: bool,
    /// The cluster with the lowest cost. Callers try it first.
    pub(crate) cheapest: Option<&'static str>,
}

impl Service {
    pub(crate) fn tcp(name: &'static str, vip: u8) -> Self {
        Self {
            name,
            protocol: Protocol::Tcp,
            app_protocol: "",
            headless: false,
            backends: BTreeMap::new(),
            stale_exporters: BTreeSet::new(),
            granted: None,
            vip,
            requires_mtls: false,
            cheapest: None,
        }
    }

    pub(crate) fn http(name: &'static str, vip: u8) -> Self {
        Self {
            app_protocol: "http",
            ..Self::tcp(name, vip)
        }
    }

    pub(crate) fn at(
        mut self,
        cluster: &'static str,
        backends: impl IntoIterator<Item = SocketAddr>,
    ) -> Self {
        self.backends.insert(cluster, backends.into_iter().collect());
        self
    }

    pub(super) fn key(&self) -> ServiceKey {
        ServiceKey::parse(&format!("shop/{}", self.name)).unwrap()
    }

    pub(super) fn spec(&self) -> ServiceSpec {
        let mut annotations = BTreeMap::new();
        if self.requires_mtls {
            annotations.insert(MTLS_ANNOTATION.to_owned(), MTLS_REQUIRED.to_owned());
        }
        if self.cheapest.is_some() {
            annotations.insert(LOCALITY_ANNOTATION.to_owned(), CHEAPEST.to_owned());
        }
        ServiceSpec {
            service_type: if self.headless {
                ServiceType::Headless
            } else {
                ServiceType::ClusterSetIp
            },
            ports: vec![ServicePort {
                name: "main".into(),
                protocol: self.protocol,
                port: PORT,
                app_protocol: self.app_protocol.to_owned(),
            }],
            ip_families: vec![IpFamily::V4],
            session_affinity: SessionAffinity::None,
            session_affinity_timeout_seconds: None,
            internal_traffic_policy: String::new(),
            traffic_distribution: String::new(),
            labels: BTreeMap::new(),
            annotations,
        }
    }

    pub(super) fn slices(&self, cluster: &str) -> Vec<EndpointSlice> {
        let backends = self.backends.get(cluster).into_iter().flatten();
        let slice = |(at, backend): (usize, &SocketAddr)| EndpointSlice {
            name: format!("slice-{at}"),
            family: IpFamily::V4,
            ports: vec![SlicePort {
                name: "main".into(),
                protocol: self.protocol,
                port: backend.port(),
            }],
            endpoints: vec![Endpoint {
                address: backend.ip(),
                readiness: Readiness::Ready,
                hostname: None,
                zone: String::new(),
                node: String::new(),
                labels: Default::default(),
            }],
        };
        backends.enumerate().map(slice).collect()
    }
}
