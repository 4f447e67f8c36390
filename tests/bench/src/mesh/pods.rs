//! A cluster with many pods, of which a Deployment restarts.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use tombolo_clusterset::mesh::SIDECAR_LABEL;
use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::model::snapshot::SharedMap;
use tombolo_clusterset::{
    ClusterId, Endpoint, EndpointSlice, Import, ImportedCluster, LossPolicy, Namespace, Readiness,
    ServiceKey, ServiceName, ServicePort, ServiceSpec, ServiceType, SlicePort, Snapshot,
};

use super::CALLS;
use tombolo_lab::signer::Signer;

/// Most endpoints of one slice that Kubernetes writes.
const SLICE: usize = 100;

/// First ClusterIP and first address of a pod.
const SERVICES: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);
const PODS: Ipv4Addr = Ipv4Addr::new(10, 128, 0, 1);

/// A pod that belongs to several Services.
pub(super) const MEASURED: Ipv4Addr = Ipv4Addr::new(10, 255, 0, 1);

/// The pods behind each Service.
#[derive(Debug)]
pub(super) struct Pods {
    snapshot: Snapshot,
    /// The pods of the Deployment that restarts, oldest first.
    restarting: VecDeque<Endpoint>,
    next_pod: u32,
}

/// The address of Service number `number`. Number 0 belongs to the Deployment that restarts.
pub(super) fn cluster_ip(number: u32) -> IpAddr {
    Ipv4Addr::from_bits(SERVICES.to_bits() + number).into()
}

impl Pods {
    /// `services` Services with `pods` pods in all, `restarting` of them behind Service number 0.
    pub(super) fn new(signer: &Signer, services: u32, pods: u32, restarting: u32) -> Pods {
        let cluster = signer.cluster();
        let mut snapshot = Snapshot::empty(cluster.clone());
        snapshot.fresh = true;
        snapshot.trust_domain = signer.trust_domain().to_string();
        snapshot.roots = vec![signer.root().to_vec()];
        let mut all = Pods {
            snapshot,
            restarting: VecDeque::new(),
            next_pod: 0,
        };
        let others = (pods - restarting) / (services - 1);
        all.restarting = (0..restarting).map(|_| all.pod()).collect();
        let mut map = SharedMap::new();
        for number in 1..services {
            let mut endpoints: Vec<Endpoint> = (0..others).map(|_| all.pod()).collect();
            if number <= CALLS {
                endpoints.push(Endpoint {
                    address: MEASURED.into(),
                    ..all.pod()
                });
            }
            let service = service(cluster, number, endpoints);
            map.insert(service.key.clone(), Arc::new(service));
        }
        all.snapshot.services = map;
        all
    }

    fn pod(&mut self) -> Endpoint {
        let number = self.next_pod;
        self.next_pod += 1;
        Endpoint {
            address: Ipv4Addr::from_bits(PODS.to_bits() + number).into(),
            readiness: Readiness::NotReady,
            hostname: None,
            zone: format!("zone-{}", number % 3),
            node: format!("node-{}", number % 100),
            labels: BTreeMap::from([(SIDECAR_LABEL.to_owned(), "0.8.0".to_owned())]).into(),
        }
    }

    /// Replaces `count` pods of the Deployment: the oldest pods end, and those that started in the last step are ready.
    pub(super) fn restart(&mut self, count: usize) -> Snapshot {
        self.restarting.drain(..count.min(self.restarting.len()));
        for pod in &mut self.restarting {
            pod.readiness = Readiness::Ready;
        }
        for _ in 0..count {
            let pod = self.pod();
            self.restarting.push_back(pod);
        }
        self.write();
        self.snapshot.clone()
    }

    fn write(&mut self) {
        let service = service(
            &self.snapshot.cluster,
            0,
            self.restarting.iter().cloned().collect(),
        );
        self.snapshot
            .services
            .insert(service.key.clone(), Arc::new(service));
        self.snapshot.version.local += 1;
    }
}

fn service(cluster: &ClusterId, number: u32, endpoints: Vec<Endpoint>) -> Import {
    let port = ServicePort {
        name: "http".to_owned(),
        protocol: Protocol::Tcp,
        port: 80,
        app_protocol: String::new(),
    };
    let slice = |name: usize, endpoints: Vec<Endpoint>| EndpointSlice {
        name: format!("web-{number}-{name:04}"),
        family: IpFamily::V4,
        ports: vec![SlicePort {
            name: "http".to_owned(),
            protocol: Protocol::Tcp,
            port: 8080,
        }],
        endpoints,
    };
    // A pod stays in its slice.
    let mut slices: BTreeMap<usize, Vec<Endpoint>> = BTreeMap::new();
    for endpoint in endpoints {
        let IpAddr::V4(address) = endpoint.address else {
            continue;
        };
        let at = (address.to_bits() - PODS.to_bits()) as usize / SLICE;
        slices.entry(at).or_default().push(endpoint);
    }
    let own = Box::new(ImportedCluster {
        ports: vec![port.clone()],
        slices: slices
            .into_iter()
            .map(|(name, endpoints)| slice(name, endpoints))
            .collect(),
        loss_policy: LossPolicy::default(),
        priority: Default::default(),
        stand_ins: BTreeMap::new(),
        steering: Default::default(),
    });
    #[expect(clippy::expect_used, reason = "the names are valid")]
    let name = |text: &str| {
        (
            Namespace::parse("shop").expect("valid"),
            ServiceName::parse(text).expect("valid"),
        )
    };
    let (namespace, name) = name(&format!("web-{number}"));
    Import {
        key: ServiceKey::new(namespace, name),
        spec: ServiceSpec {
            service_type: ServiceType::ClusterSetIp,
            ports: vec![port],
            ip_families: vec![IpFamily::V4],
            session_affinity: SessionAffinity::None,
            session_affinity_timeout_seconds: None,
            internal_traffic_policy: String::new(),
            traffic_distribution: String::new(),
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
        },
        ips: vec![cluster_ip(number)],
        clusters: BTreeMap::from([(cluster.clone(), own)]),
        gateway_ports: BTreeMap::new(),
        has_detour: false,
        history: Default::default(),
        external_ips: Vec::new(),
    }
}
