//! A clusterset on the loopback interface.

mod service;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tombolo_clusterset::model::snapshot::{GatewayPort, LocalExport, SharedMap};
use tombolo_clusterset::model::steering::{Cost, Steering};
use tombolo_clusterset::{
    ClusterId, ClusterView, Import, ImportedCluster, Label, Lease, Locality, LossPolicy, ServiceKey,
    Snapshot, Version,
};
use tombolo_daemon::{Seams, Shutdown, telemetry};
use tombolo_gateway::{Config, Section, Transport};
use tombolo_test_seams::{TestAddresses, count_only_idle_time};
use tombolo_trust::issue::{INTERMEDIATE_TTL, LEAF_TTL};
use tombolo_trust::{
    CertStore, Identity, Intermediate, Root, Serial, SpiffeId, TrustState, TrustStore, new_key_and_csr,
};
use tombolo_tunnel::LocalIdentity;
use tombolo_wire::local::{ClusterSite, FileLayout, LinksFeed, ListenersFeed};

use crate::agent;
pub(crate) use service::Service;
pub(crate) use site::Site;

/// Longest wait for a condition. The machine may be busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `condition` holds.
pub(crate) async fn eventually<T>(what: &str, condition: impl AsyncFnMut() -> Option<T>) -> T {
    within(TIMEOUT, what, condition).await
}

pub(crate) async fn within<T>(
    timeout: Duration,
    what: &str,
    mut condition: impl AsyncFnMut() -> Option<T>,
) -> T {
    let found = tokio::time::timeout(timeout, async {
        loop {
            if let Some(found) = condition().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    found
        .await
        .unwrap_or_else(|_| panic!("{what}: not within {timeout:?}"))
}

/// The only entry, mutable.
pub(crate) fn only<V: Clone>(entries: &mut SharedMap<ServiceKey, V>) -> &mut V {
    let key = entries.keys().next().unwrap().clone();
    Arc::make_mut(&mut entries[&key])
}

pub(crate) fn id(name: &str) -> ClusterId {
    ClusterId::parse(name).unwrap()
}

/// Logs if `TOMBOLO_LOG` is set.
fn init_log() {
    if std::env::var_os(telemetry::FILTER_VARIABLE).is_some() {
        let identity = telemetry::Identity {
            role: "test".into(),
            cluster: "all".into(),
            member: "all".into(),
            version: "0".into(),
        };
        // Only the first test can set it up.
        drop(telemetry::init(&identity));
    }
}

/// The port of every service.
pub(crate) const PORT: u16 = 18_080;

/// The clusters of one test and its address block.
pub(crate) struct World {
    block: TestAddresses,
    root: Root,
    members: Vec<(&'static str, bool)>,
    services: Vec<Service>,
    /// The cluster that has gateway ports.
    with_ports: Option<&'static str>,
}

impl World {
    /// `members`: the name of each cluster, and whether it only dials out.
    pub(crate) fn new(members: &[(&'static str, bool)]) -> Self {
        init_log();
        count_only_idle_time();

        let block = TestAddresses::claim();
        let root = Root::create("demo", Serial::from_random([1; 16]), SystemTime::now()).unwrap();
        Self {
            block,
            root,
            members: members.to_vec(),
            services: Vec::new(),
            with_ports: None,
        }
    }

    /// Gives `cluster` gateway ports.
    pub(crate) fn with_ports(mut self, cluster: &'static str) -> Self {
        self.with_ports = Some(cluster);
        self
    }

    /// Where the gateway of `cluster` listens for service number `vip`.
    pub(crate) fn port(&self, cluster: &str, vip: u8) -> SocketAddr {
        SocketAddr::new(self.listen(cluster).ip(), 21_000 + u16::from(vip))
    }

    /// Where the gateway of `cluster` listens for remote headless endpoint number `number`.
    pub(crate) fn port_of_endpoint(&self, cluster: &str, number: u8) -> SocketAddr {
        SocketAddr::new(self.listen(cluster).ip(), 22_000 + u16::from(number))
    }

    pub(crate) fn with(mut self, service: Service) -> Self {
        self.services.push(service);
        self
    }

    /// An address of this test's block.
    pub(crate) fn address(&self, host: u8, port: u16) -> SocketAddr {
        (self.block.ip(host), port).into()
    }

    /// Where clients of `cluster` reach service number `vip`.
    pub(crate) fn vip(&self, cluster: &str, vip: u8) -> SocketAddr {
        self.address(self.base(cluster) + 10 + vip, PORT)
    }

    /// Where clients of `cluster` reach remote headless endpoint number `number`.
    pub(crate) fn stand_in(&self, cluster: &str, number: u8) -> IpAddr {
        self.address(self.base(cluster) + 25 + number, 0).ip()
    }

    /// Backend number `number` of `cluster`.
    pub(crate) fn backend(&self, cluster: &str, number: u8) -> SocketAddr {
        self.address(self.base(cluster) + 3 + number, 28_080)
    }

    fn base(&self, cluster: &str) -> u8 {
        let at = self
            .members
            .iter()
            .position(|(name, _)| *name == cluster)
            .unwrap();
        u8::try_from(1 + at * 40).unwrap()
    }

    fn listen(&self, cluster: &str) -> SocketAddr {
        self.address(self.base(cluster) + 1, 27_443)
    }

    /// The snapshot of `here`.
    pub(crate) fn snapshot(&self, here: &str) -> Snapshot {
        let views = self.members.iter().map(|(name, outbound_only)| ClusterView {
            id: id(name),
            locality: Locality::default(),
            network: Label::parse(name).unwrap(),
            gateways: if *outbound_only {
                Vec::new()
            } else {
                vec![self.listen(name)]
            },
            network_gateways: Vec::new(),
            ingresses: Vec::new(),
            lease: Lease::Alive,
            labels: Default::default(),
            steering: Default::default(),
            platform: None,
        });
        let exports = self
            .services
            .iter()
            .filter(|service| service.backends.contains_key(here) && !service.stale_exporters.contains(here));
        let export = |service: &Service| LocalExport {
            key: service.key(),
            spec: service.spec(),
            slices: service.slices(here),
            granted: service
                .granted
                .as_ref()
                .map(|granted| granted.iter().map(|name| id(name)).collect()),
            remote_calls: Default::default(),
        };
        Snapshot {
            version: Version {
                incarnation: 1,
                revision: 1,
                local: 0,
            },
            cluster: id(here),
            fresh: true,
            confirmed_unix_ms: 1,
            clusters: views.map(|view| (view.id.clone(), view)).collect(),
            imports: self
                .services
                .iter()
                .map(|service| (service.key(), Arc::new(self.import(here, service))))
                .collect(),
            exports: exports
                .map(|service| (service.key(), Arc::new(export(service))))
                .collect(),
            roots: vec![self.root.cert().as_ref().to_vec()],
            denied: Vec::new(),
            foreign: Default::default(),
            services: Default::default(),
            addresses: Default::default(),
            policies: Default::default(),
            trust_domain: self.root.trust_domain().to_string(),
        }
    }

    fn import(&self, here: &str, service: &Service) -> Import {
        let clusters = service.backends.iter().map(|(name, backends)| {
            let numbered = backends.iter().zip(0..);
            let stand_ins = numbered.map(|(backend, number)| (backend.ip(), self.stand_in(here, number)));
            let imported = Box::new(ImportedCluster {
                ports: service.spec().ports,
                slices: service.slices(name),
                loss_policy: LossPolicy::Degrade,
                priority: Default::default(),
                stand_ins: if service.headless && *name != here {
                    stand_ins.collect()
                } else {
                    BTreeMap::new()
                },
                steering: Steering {
                    cost: (service.cheapest == Some(name)).then_some(Cost(1)),
                    ..Steering::default()
                },
            });
            (id(name), imported)
        });
        let ips = if service.headless {
            Vec::new()
        } else {
            vec![self.vip(here, service.vip).ip()]
        };
        Import {
            gateway_ports: match self.with_ports {
                Some(cluster) if cluster == here => self.gateway_ports(here, service),
                _ => BTreeMap::new(),
            },
            key: service.key(),
            spec: service.spec(),
            ips,
            clusters: clusters.collect(),
            has_detour: false,
            history: Default::default(),
            external_ips: Vec::new(),
        }
    }

    fn gateway_ports(&self, here: &str, service: &Service) -> BTreeMap<GatewayPort, u16> {
        let port = |endpoint| GatewayPort {
            protocol: service.protocol,
            port: PORT,
            endpoint,
        };
        if !service.headless {
            return BTreeMap::from([(port(None), self.port(here, service.vip).port())]);
        }
        let remote = service.backends.iter().filter(|(name, _)| **name != here);
        let endpoints = remote.flat_map(|(name, backends)| backends.iter().map(|at| (id(name), at.ip())));
        let numbered = endpoints.zip(0..);
        numbered
            .map(|(endpoint, number)| {
                let listen = self.port_of_endpoint(here, number).port();
                (port(Some(endpoint)), listen)
            })
            .collect()
    }

    /// Starts the gateway of `cluster`.
    pub(crate) async fn start(&self, cluster: &'static str, transport: Transport) -> Site {
        self.start_with(cluster, transport, Duration::from_secs(30)).await
    }

    pub(crate) async fn start_with(
        &self,
        cluster: &'static str,
        transport: Transport,
        grace: Duration,
    ) -> Site {
        let outbound_only = self
            .members
            .iter()
            .any(|(name, outbound_only)| *name == cluster && *outbound_only);
        let dir = tempfile::tempdir().unwrap();
        let site = ClusterSite {
            cluster: id(cluster),
            locality: Locality::default(),
            network: Label::parse(cluster).unwrap(),
            data_dir: dir.path().to_owned(),
        };
        let agent = agent::start(
            &site.agent_socket(),
            self.intermediate(cluster),
            self.snapshot(cluster),
        )
        .await;
        let links = LinksFeed::start(&site.gateway_socket(), Seams::host());
        let current_links = LinksFeed::until_drain(&site.gateway_socket(), Seams::host());
        let listeners = ListenersFeed::start(&site.gateway_socket(), Seams::host());
        let admin = self.address(self.base(cluster), 27_422);
        let section = Section {
            outbound_only,
            transport,
            ..Section::new(self.listen(cluster), admin)
        };
        let shutdown = Shutdown::new(grace);
        let config = Config {
            site,
            section,
            own_ports: self.with_ports == Some(cluster),
            local_first: true,
            layout: FileLayout::Shared,
        };
        let gateway = tokio::spawn(tombolo_gateway::run(
            config.clone(),
            Seams::host(),
            shutdown.clone(),
        ));
        Site {
            cluster,
            agent,
            config,
            shutdown,
            gateway,
            links,
            current_links,
            bound: listeners.receiver(),
            _listeners: listeners,
            admin,
            listen: self.listen(cluster),
            _dir: dir,
        }
    }

    /// Starts all gateways and waits until all links are up.
    pub(crate) async fn start_all(&self, transport: Transport) -> Vec<Site> {
        let mut sites = Vec::new();
        for (cluster, _) in &self.members {
            sites.push(self.start(cluster, transport).await);
        }
        for site in &sites {
            site.wait_up(
                self.members
                    .iter()
                    .map(|(name, _)| *name)
                    .filter(|name| *name != site.cluster),
            )
            .await;
        }
        sites
    }

    /// A workload of `cluster` in the namespace of the services.
    pub(crate) fn workload(&self, cluster: &str) -> LocalIdentity {
        let domain = self.root.trust_domain();
        let root = self.root.cert().clone();
        let id = SpiffeId::parse(&format!("spiffe://{domain}/cluster/{cluster}/ns/shop/sa/app")).unwrap();
        let (key, csr) = new_key_and_csr().unwrap();
        let signer = self.intermediate(cluster);
        let serial = Serial::from_random([3; 16]);
        let leaf = signer
            .issue_leaf(&csr, &id, serial, SystemTime::now(), LEAF_TTL)
            .unwrap();
        let identity = Identity::new(vec![leaf, signer.cert().clone()], &key).unwrap();
        let trust = TrustState::new(domain.clone(), vec![root], BTreeSet::new(), 1).unwrap();
        LocalIdentity::fixed(CertStore::new(identity), TrustStore::new(trust))
    }

    fn intermediate(&self, cluster: &str) -> Intermediate {
        let (key, csr) = new_key_and_csr().unwrap();
        let serial = Serial::from_random([2; 16]);
        let cert = self
            .root
            .issue_intermediate(&csr, &id(cluster), serial, SystemTime::now(), INTERMEDIATE_TTL)
            .unwrap();
        Intermediate::load(cert, &key).unwrap()
    }
}
