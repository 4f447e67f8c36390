//! The agent of one cluster with its directories, and helpers to observe it.

use super::*;

/// The directories of one cluster, and its agent if it is running.
pub(crate) struct Site {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) config: Config,
    running: Option<(Shutdown, JoinHandle<Result<(), Error>>)>,
}

impl Site {
    pub(crate) fn new(cluster: &str) -> Self {
        count_only_idle_time();

        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("manifests")).unwrap();
        let config = Config {
            site: ClusterSite {
                cluster: ClusterId::parse(cluster).unwrap(),
                locality: Locality {
                    region: "here".into(),
                    ..Locality::default()
                },
                network: Label::parse(cluster).unwrap(),
                data_dir: dir.path().join("data"),
            },
            section: Section {
                platform: PlatformSection::Directory(DirectorySection {
                    manifests: dir.path().join("manifests"),
                    vip_range: "127.11.64.0/20".parse().unwrap(),
                    vip_range_v6: None,
                }),
                admin: "127.0.0.1:0".parse().unwrap(),
                brokers: Vec::new(),
                mesh_socket: None,
                leaf_ttl_hours: 12,
            },
            gateways: vec!["127.0.0.1:7443".parse().unwrap()],
            layout: FileLayout::Shared,
            has_health_path: false,
        };
        std::fs::create_dir_all(&config.site.data_dir).unwrap();
        Self {
            dir,
            config,
            running: None,
        }
    }

    pub(crate) async fn joined(cluster: &str, broker: &FakeBroker) -> Self {
        let site = Self::new(cluster);
        site.join(&broker.token(cluster, 1), broker.address())
            .await
            .unwrap();
        site
    }

    pub(crate) async fn join(
        &self,
        token: &str,
        broker: SocketAddr,
    ) -> Result<tombolo_discovery::JoinResult, JoinError> {
        join(self.args(token, broker), &Seams::host()).await
    }

    pub(crate) fn args(&self, token: &str, broker: SocketAddr) -> JoinArgs {
        JoinArgs {
            credential: tombolo_discovery::JoinCredential::Token(token.to_owned()),
            brokers: vec![broker.into()],
            config: self.config.clone(),
            replace: false,
        }
    }

    pub(crate) fn write(&self, name: &str, endpoints: &[&str]) {
        let list: Vec<String> = endpoints
            .iter()
            .map(|address| format!("{{addresses: [{address}]}}"))
            .collect();
        let text = format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}, namespace: shop}}\nspec: {{ports: [{{name: http, port: 80}}]}}\n---\n\
             apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {{name: {name}, namespace: shop}}\n---\n\
             apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {{name: {name}-1, namespace: shop, labels: {{kubernetes.io/service-name: {name}}}}}\n\
             addressType: IPv4\nports: [{{name: http, port: 8080}}]\nendpoints: [{}]\n",
            list.join(", ")
        );
        let path = self.manifests().join(format!("{name}.yaml"));
        let scratch = path.with_extension("new");
        std::fs::write(&scratch, text).unwrap();
        std::fs::rename(scratch, path).unwrap();
    }

    pub(crate) fn manifests(&self) -> PathBuf {
        self.dir.path().join("manifests")
    }

    pub(crate) fn source(&self) -> Source {
        let directory = self.config.section.directory().unwrap();
        Source::Directory {
            manifests: directory.manifests.clone(),
            ranges: directory.ranges(),
        }
    }

    pub(crate) fn start(&mut self) {
        self.start_on(self.source());
    }

    pub(crate) fn start_on(&mut self, source: Source) {
        let shutdown = Shutdown::new(Duration::from_secs(5));
        let task = tokio::spawn(tombolo_discovery::run(
            self.config.clone(),
            source,
            Seams::host(),
            shutdown.clone(),
        ));
        self.running = Some((shutdown, task));
    }

    pub(crate) async fn stop(&mut self) {
        let (shutdown, task) = self.running.take().unwrap();
        shutdown.begin(Instant::now());
        timeout(WAIT, task)
            .await
            .expect("the agent shuts down")
            .unwrap()
            .unwrap();
    }

    pub(crate) fn feed(&self) -> SnapshotFeed {
        SnapshotFeed::start(
            &self.config.site.agent(&Seams::host()),
            self.config.site.cluster.clone(),
            Interest::default(),
            Seams::host(),
        )
    }

    pub(crate) fn client(&self) -> AgentClient<tonic::transport::Channel> {
        AgentClient::new(connect_uds(
            &self.config.site.agent_socket(),
            Seams::host().network,
        ))
    }

    /// Retries `inspect` until the agent replies.
    pub(crate) async fn inspect(&self) -> v1::InspectReply {
        let inspect = async {
            loop {
                if let Ok(reply) = self.client().inspect(v1::InspectRequest {}).await {
                    return reply.into_inner();
                }
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(WAIT, inspect).await.expect("the agent replies")
    }
}

/// Waits for a snapshot for which `holds` returns true.
pub(crate) async fn wait_for_snapshot(
    feed: &SnapshotFeed,
    what: &str,
    holds: impl Fn(&Snapshot) -> bool,
) -> Arc<Snapshot> {
    let mut newest = feed.receiver();
    let result = timeout(
        WAIT,
        newest.wait_for(|snapshot| snapshot.as_deref().is_some_and(&holds)),
    )
    .await;
    match result {
        Ok(snapshot) => snapshot.unwrap().clone().unwrap(),
        Err(_) => panic!("timed out: {what}; last snapshot: {:#?}", feed.current()),
    }
}

/// Waits until `holds` returns true.
pub(crate) async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) fn key(name: &str) -> ServiceKey {
    ServiceKey::parse(&format!("shop/{name}")).unwrap()
}

pub(crate) fn cluster(id: &str) -> ClusterId {
    ClusterId::parse(id).unwrap()
}

pub(crate) fn addresses(snapshot: &Snapshot, service: &str, from: &str) -> Vec<String> {
    let import = snapshot.imports.get(&key(service));
    let slices = import
        .and_then(|import| import.clusters.get(&cluster(from)))
        .map(|imported| imported.slices.as_slice());
    let endpoints = slices
        .unwrap_or_default()
        .iter()
        .flat_map(|slice| &slice.endpoints);
    endpoints.map(|endpoint| endpoint.address.to_string()).collect()
}

/// An export of another cluster.
pub(crate) fn remote(name: &str, from: &str, address: [u8; 4]) -> v1::Export {
    let port = v1::ServicePort {
        name: "http".into(),
        protocol: v1::Protocol::Tcp.into(),
        port: 80,
        app_protocol: String::new(),
    };
    v1::Export {
        key: Some((&key(name)).into()),
        cluster: from.to_owned(),
        uid: format!("{name}-{from}"),
        claimed_created_ms: 1_000,
        spec: Some(v1::ServiceSpec {
            service_type: v1::ServiceType::ClusterSetIp.into(),
            ports: vec![port],
            ip_families: vec![v1::IpFamily::V4.into()],
            session_affinity: v1::SessionAffinity::None.into(),
            internal_traffic_policy: "Cluster".into(),
            ..Default::default()
        }),
        loss_policy: v1::LossPolicy::Degrade.into(),
        priority: 0,
        slices: vec![v1::EndpointSlice {
            name: "s".into(),
            family: v1::IpFamily::V4.into(),
            ports: vec![v1::SlicePort {
                name: "http".into(),
                protocol: v1::Protocol::Tcp.into(),
                port: 8080,
            }],
            endpoints: vec![v1::Endpoint {
                address: address.to_vec().into(),
                readiness: v1::Readiness::Ready.into(),
                ..Default::default()
            }],
        }],
        capacity: None,
    }
}

/// A drill against `west`, with traffic from `east`.
pub(crate) fn drill(id: u64, kind: v1::DrillKind) -> v1::Drill {
    v1::Drill {
        id,
        kind: kind.into(),
        target: "west".into(),
        from: "east".into(),
        service: Some((&key("web")).into()),
        rate_per_second: 10,
        ..Default::default()
    }
}
