//! The snapshot that the agent of one simulated cluster gives its proxies.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tombolo_clusterset::balance::ejection::Member;
use tombolo_clusterset::balance::failback::{GradualFailback, Observation};
use tombolo_clusterset::balance::select::Signals;
use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::model::snapshot::History;
use tombolo_clusterset::model::steering::DrainStep;
use tombolo_clusterset::{
    ClusterId, ClusterView, Endpoint, EndpointSlice, Import, ImportedCluster, Label, Lease, Link, LinkState,
    Locality, LossPolicy, Readiness, ServiceKey, ServicePort, ServiceSpec, ServiceType, SlicePort, Snapshot,
    Steering,
};

use super::Pod;
use crate::scenario::{Failure, HOME, Scenario, Way};

const PORT: u16 = 80;

/// The name of each cluster.
pub(super) static IDS: LazyLock<[ClusterId; 3]> = LazyLock::new(|| {
    ["home", "near", "remote"].map(|name| ClusterId::parse(name).expect("the name is valid"))
});

pub(super) struct View {
    /// It grows with each change.
    pub(super) version: u32,
    pub(super) snapshot: Snapshot,
    pub(super) import: Import,
    pub(super) signals: Signals,
    failback: GradualFailback,
    /// What `import` was made from: the ready and the listed pods of home, its failback, and whether the failure lasts.
    inputs: Option<((usize, usize), Option<u8>, bool)>,
}

impl View {
    pub(super) fn new(scenario: &Scenario, own: usize) -> Self {
        let mut snapshot = Snapshot::empty(IDS[own].clone());
        let mut signals = Signals {
            usually_ready: Some(scenario.pods[own]),
            ..Signals::default()
        };

        for (cluster, id) in IDS.iter().enumerate().take(scenario.pods.len()) {
            snapshot.clusters.insert(id.clone(), member(id));
            let rtt = Duration::from_secs_f64(scenario.round_trips[cluster].max(scenario.round_trips[own]));
            let link = Link {
                state: LinkState::Up,
                rtt: Some(rtt),
                ..Link::default()
            };
            signals.links.extend((cluster != own).then(|| (id.clone(), link)));
        }

        Self {
            version: 0,
            snapshot,
            import: import(scenario),
            signals,
            failback: GradualFailback::new(0).next(observation(scenario, scenario.pods[HOME], 0.0)),
            inputs: None,
        }
    }

    /// Follows the pods of `scenario` up to `time`.
    pub(super) fn advance(&mut self, scenario: &Scenario, time: f64) {
        let pods = scenario.ready_pods(HOME, time);
        let seen = observation(scenario, pods.0, time);
        self.failback = self.failback.next(seen);

        let returned_percent = self.failback.percent(seen.now_ms);
        let inputs = (pods, returned_percent, scenario.is_failing(time));
        if self.inputs.replace(inputs) == Some(inputs) {
            return;
        }

        self.version += 1;
        self.import.history = Arc::new(History {
            returning: returned_percent
                .map(|percent| (IDS[HOME].clone(), percent))
                .into_iter()
                .collect(),
            ..History::default()
        });
        for (cluster, id) in IDS.iter().enumerate().take(scenario.pods.len()) {
            let imported = imported(scenario, &self.import.spec, cluster, time);
            self.import.clusters.insert(id.clone(), Box::new(imported));
        }
    }
}

impl Pod {
    pub(super) fn at(address: IpAddr) -> Self {
        let IpAddr::V4(address) = address else {
            unreachable!("all pods have addresses of IPv4");
        };
        let [_, cluster, _, number] = address.octets().map(usize::from);
        Self { cluster, number }
    }

    pub(super) fn member(self) -> Member {
        (IDS[self.cluster].clone(), self.address(), PORT)
    }

    fn address(self) -> IpAddr {
        [10, self.cluster as u8, 0, self.number as u8].into()
    }
}

fn observation(scenario: &Scenario, ready: usize, time: f64) -> Observation {
    Observation {
        ready,
        ready_elsewhere: scenario.pods[1],
        is_overloaded: false,
        now_ms: (time * 1e3) as u64,
    }
}

fn member(id: &ClusterId) -> ClusterView {
    ClusterView {
        id: id.clone(),
        locality: Locality::default(),
        network: Label::parse(id.as_str()).expect("the name is valid"),
        gateways: Vec::new(),
        network_gateways: Vec::new(),
        ingresses: Vec::new(),
        lease: Lease::Alive,
        steering: Steering::default(),
        labels: BTreeMap::new(),
        platform: None,
    }
}

/// The service, without its endpoints.
fn import(scenario: &Scenario) -> Import {
    let port = ServicePort {
        name: if scenario.clients.way == Way::Database {
            "tcp"
        } else {
            "http"
        }
        .to_owned(),
        protocol: Protocol::Tcp,
        port: PORT,
        app_protocol: String::new(),
    };

    Import {
        key: ServiceKey::parse("shop/web").expect("the name is valid"),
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
        ips: Vec::new(),
        external_ips: Vec::new(),
        clusters: BTreeMap::new(),
        gateway_ports: BTreeMap::new(),
        has_detour: false,
        history: Arc::default(),
    }
}

fn imported(scenario: &Scenario, spec: &ServiceSpec, cluster: usize, time: f64) -> ImportedCluster {
    let (ready, listed) = scenario.ready_pods(cluster, time);
    let endpoint = |number| Endpoint {
        address: Pod { cluster, number }.address(),
        readiness: if number < ready {
            Readiness::Ready
        } else {
            Readiness::NotReady
        },
        hostname: None,
        zone: String::new(),
        node: String::new(),
        labels: Default::default(),
    };
    let slice = EndpointSlice {
        name: "web".to_owned(),
        family: IpFamily::V4,
        ports: vec![SlicePort {
            name: spec.ports[0].name.clone(),
            protocol: Protocol::Tcp,
            port: PORT,
        }],
        endpoints: (0..listed).map(endpoint).collect(),
    };

    let mut steering = Steering::default();
    if let (Failure::Drain(percent), HOME, true) = (scenario.failure, cluster, scenario.is_failing(time)) {
        steering.accepted_percent = percent;
        steering.step = Some(DrainStep {
            drain: 1,
            number: 1,
            report_every: Duration::from_secs(1),
        });
    }

    ImportedCluster {
        ports: spec.ports.clone(),
        slices: vec![slice],
        loss_policy: LossPolicy::default(),
        priority: Default::default(),
        stand_ins: BTreeMap::new(),
        steering,
    }
}
