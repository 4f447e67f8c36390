//! A clusterset for tests, and exports for it.

use super::*;

/// A clusterset with three clusters: `here` is this one, `near` is on the same network, `far` is on another.
pub(super) struct Fixture {
    pub(super) site: ClusterSite,
    pub(super) watch: WatchState,
    pub(super) watched: ClustersetState,
    pub(super) exports: BTreeMap<ServiceKey, Arc<Export>>,
    pub(super) addresses: Addresses,
    /// None if the gateways carry all flows.
    pub(super) proven: Option<BTreeSet<ClusterId>>,
    pub(super) moves: BTreeSet<Move>,
    pub(super) view: ImportView,
    pub(super) now_unix_ms: u64,
}

pub(super) fn id(text: &str) -> ClusterId {
    ClusterId::parse(text).unwrap()
}

pub(super) fn key() -> ServiceKey {
    ServiceKey::parse("shop/web").unwrap()
}

pub(super) fn port(name: &str, number: u16) -> ServicePort {
    ServicePort {
        name: name.to_owned(),
        protocol: Protocol::Tcp,
        port: number,
        app_protocol: String::new(),
    }
}

/// An export with one slice. Each target port is the port number plus 8000.
pub(super) fn export(cluster: &str, kind: ServiceType, ports: &[(&str, u16)], endpoints: &[&str]) -> Export {
    let spec = ServiceSpec {
        service_type: kind,
        ports: ports.iter().map(|(name, number)| port(name, *number)).collect(),
        ip_families: vec![IpFamily::V4],
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_seconds: None,
        internal_traffic_policy: "Cluster".to_owned(),
        traffic_distribution: String::new(),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
    };
    let endpoint = |address: &&str| Endpoint {
        address: address.parse().unwrap(),
        readiness: Readiness::Ready,
        hostname: None,
        zone: String::new(),
        node: String::new(),
        labels: Default::default(),
    };
    let slice = EndpointSlice {
        name: "s".to_owned(),
        family: IpFamily::V4,
        ports: ports
            .iter()
            .map(|(name, number)| SlicePort {
                name: (*name).to_owned(),
                protocol: Protocol::Tcp,
                port: number + 8000,
            })
            .collect(),
        endpoints: endpoints.iter().map(endpoint).collect(),
    };
    Export {
        key: key(),
        cluster: id(cluster),
        uid: format!("uid-{cluster}"),
        claimed_created_ms: 5,
        spec,
        loss_policy: LossPolicy::Degrade,
        priority: Default::default(),
        slices: vec![slice],
        capacity: None,
    }
}

impl Fixture {
    pub(super) fn new() -> Self {
        let site = ClusterSite {
            cluster: id("here"),
            locality: Locality {
                region: "r".to_owned(),
                ..Locality::default()
            },
            network: Label::parse("lan").unwrap(),
            data_dir: "unused".into(),
        };
        let mut fixture = Self {
            site,
            watch: WatchState::default(),
            watched: ClustersetState {
                incarnation: 1,
                revision: 7,
                ..ClustersetState::default()
            },
            exports: BTreeMap::new(),
            addresses: VipBook::new(vec!["127.11.64.0/20".parse().unwrap()]).into(),
            proven: None,
            moves: BTreeSet::new(),
            view: ImportView::default(),
            now_unix_ms: 1,
        };
        for (cluster, network) in [("here", "lan"), ("near", "lan"), ("far", "wan")] {
            let view = ClusterView {
                id: id(cluster),
                locality: Locality::default(),
                network: Label::parse(network).unwrap(),
                gateways: Vec::new(),
                network_gateways: Vec::new(),
                ingresses: Vec::new(),
                lease: Lease::Alive,
                labels: Default::default(),
                steering: Default::default(),
                platform: None,
            };
            fixture.watched.members.insert(id(cluster), view);
        }
        fixture
    }

    /// Adds a record of `export` that the brokers admitted at log index `admitted`.
    pub(super) fn admit(&mut self, admitted: u64, export: Export) {
        let record = ExportRecord {
            created_ms: admitted,
            admitted,
            export,
        };
        let cluster = record.export.cluster.clone();
        self.watched
            .records
            .entry(key())
            .or_default()
            .insert(cluster, Arc::new(record));
    }

    pub(super) fn offer(&mut self, export: Export) {
        self.exports.insert(key(), Arc::new(export));
    }

    pub(super) fn refresh(&mut self) -> Option<Arc<Import>> {
        self.refresh_only(None)
    }

    pub(super) fn refresh_only(&mut self, keys: Option<&BTreeSet<ServiceKey>>) -> Option<Arc<Import>> {
        let inputs = Inputs {
            site: &self.site,
            watched: &self.watched,
            exports: &self.exports,
            local_exports: &self.exports,
            remote_calls: &BTreeMap::new(),
            proven: self.proven.as_ref(),
            moves: &self.moves,
            now_unix_ms: self.now_unix_ms,
            local_first: true,
        };
        self.view.refresh(inputs, &mut self.addresses, keys);
        self.watch = WatchState::restored(self.watched.clone(), 3);
        self.snapshot().imports.get(&key()).cloned()
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        self.view
            .snapshot(&self.watch, &self.site, &OwnGateways::default(), 1)
    }

    pub(super) fn state(&self) -> &ImportState {
        self.view.imports().next().unwrap().1
    }

    /// Status and message of the import's `Ready` condition.
    pub(super) fn ready(&self) -> (ConditionStatus, &str) {
        let [ready] = &self.state().conditions[..] else {
            panic!("one condition");
        };
        (ready.status, &ready.message)
    }
}

/// The addresses of the endpoints that serve clients.
pub(super) fn serving(slices: &[EndpointSlice]) -> impl Iterator<Item = IpAddr> {
    let all = slices.iter().flat_map(|slice| &slice.endpoints);
    all.filter(|endpoint| endpoint.readiness != Readiness::NotReady)
        .map(|endpoint| endpoint.address)
}

/// One line per cluster: "cluster: name=port>target-port ... at address ...".
pub(super) fn summary(import: &Import) -> Vec<String> {
    let one = |cluster: &ClusterId, imported: &ImportedCluster| {
        let ports: Vec<String> = imported
            .ports
            .iter()
            .map(|port| {
                let at = imported
                    .slices
                    .iter()
                    .find_map(|slice| slice.port(&port.name, port.protocol));
                format!(
                    "{}={}>{}",
                    port.name,
                    port.port,
                    at.map_or("-".to_owned(), |at| at.to_string())
                )
            })
            .collect();
        let addresses: BTreeSet<String> = serving(&imported.slices)
            .map(|address| address.to_string())
            .collect();
        let addresses: Vec<String> = addresses.into_iter().collect();
        format!("{cluster}: {} at {}", ports.join(" "), addresses.join(" "))
    };
    import
        .clusters
        .iter()
        .map(|(id, imported)| one(id, imported))
        .collect()
}

pub(super) const VIP: ServiceType = ServiceType::ClusterSetIp;
