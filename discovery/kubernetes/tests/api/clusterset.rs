//! A clusterset in this process: one real broker, agents and gateways on loopback, each of them in a runtime of its own, so that
//! a test can end one as abruptly as `kill -9` does.

use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, AtomicU16, Ordering};
use std::time::Duration;

use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tombolo_clusterset::model::settings::{JoinHash, Setting};
use tombolo_clusterset::{ClusterId, Label, Locality};
use tombolo_daemon::{Seams, Shutdown};
use tombolo_discovery::shell::broker_channel::{ALPN, BrokerChannel, connect};
use tombolo_test_support::within;
use tombolo_trust::shell::files::IdentityDir;
use tombolo_trust::state::TrustState;
use tombolo_trust::{CertStore, Permit, PinnedRoot, TrustStore, client_config};
use tombolo_wire::convert::setting_messages;
use tombolo_wire::local::{ClusterSite, FileLayout};
use tombolo_wire::v1;
use tombolo_wire::v1::operator_client::OperatorClient;

/// How long a part of a clusterset may take to come up.
pub(crate) const START: Duration = Duration::from_secs(30);

/// Life of a token: longer than any test.
const TOKEN_MS: u64 = 3_600_000;

/// Time that a part has to end in order.
const GRACE: Duration = Duration::from_secs(5);

/// A loopback address that no other part has: gateways listen on many ports of theirs.
pub(crate) fn address() -> IpAddr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [_, _, high, low] = std::process::id().to_be_bytes();
    let host = NEXT.fetch_add(1, Ordering::Relaxed);
    IpAddr::V4(Ipv4Addr::new(127, 64 + (high & 0x3f), low, host))
}

/// A port on `ip` that no other part has. It is below the ports of imports, and below those that the kernel assigns.
pub(crate) fn free(ip: IpAddr) -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(9_600);
    SocketAddr::new(ip, NEXT.fetch_add(1, Ordering::Relaxed))
}

/// One part of a clusterset, with threads of its own.
pub(crate) struct Part {
    runtime: Option<Runtime>,
    shutdown: Shutdown,
    task: Option<JoinHandle<Result<(), String>>>,
}

impl Part {
    pub(crate) fn start<Running>(run: impl FnOnce(Seams, Shutdown) -> Running) -> Self
    where
        Running: Future<Output = Result<(), String>> + Send + 'static,
    {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let shutdown = Shutdown::new(GRACE);
        let task = {
            let _inside = runtime.enter();
            runtime.spawn(run(Seams::host(), shutdown.clone()))
        };
        Self {
            runtime: Some(runtime),
            shutdown,
            task: Some(task),
        }
    }

    /// Ends it in the middle of whatever it does.
    pub(crate) fn kill(mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }

    /// Ends it as SIGTERM does, and waits for that.
    pub(crate) fn stop(mut self) {
        self.shutdown.begin(tokio::time::Instant::now());
        if let (Some(runtime), Some(task)) = (&self.runtime, self.task.take()) {
            runtime.block_on(task).unwrap().unwrap();
        }
    }

    /// Whether it has ended by itself.
    pub(crate) fn has_ended(&self) -> bool {
        self.task.as_ref().is_some_and(JoinHandle::is_finished)
    }

    /// What it came to, once it has ended.
    pub(crate) fn outcome(&mut self) -> String {
        match (&self.runtime, self.task.take()) {
            (Some(runtime), Some(task)) => format!("{:?}", runtime.block_on(task)),
            _ => "was never started".to_owned(),
        }
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// One broker, and where everything of the clusterset lies.
pub(crate) struct Clusterset {
    pub(crate) broker: SocketAddr,
    operator: PathBuf,
    pub(crate) runtime: Runtime,
    _broker: Part,
    folder: TempDir,
}

impl Clusterset {
    pub(crate) fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let ip = address();
        let config = tombolo_broker::Config {
            id: 1,
            clusterset: Some(Label::parse("demo").unwrap()),
            api: free(ip),
            peer: free(ip),
            admin: free(ip),
            listen: None,
            data_dir: folder.path().join("broker"),
            bootstrap: true,
            profile: tombolo_broker::Profile::Lan,
        };
        let broker = config.api;
        let operator = config.operator_path();
        let part = Part::start(|seams, shutdown| async move {
            tombolo_broker::run(config, seams, shutdown)
                .await
                .map_err(|error| error.to_string())
        });
        let clusterset = Self {
            broker,
            operator,
            runtime: Runtime::new().unwrap(),
            _broker: part,
            folder,
        };
        within(START, "the broker", || clusterset.try_token("probe"));
        clusterset
    }

    /// A folder of its own for `name`.
    pub(crate) fn folder(&self, name: &str) -> PathBuf {
        let folder = self.folder.path().join(name);
        std::fs::create_dir_all(&folder).unwrap();
        folder
    }

    /// A join token for `cluster`.
    pub(crate) fn token(&self, cluster: &str) -> String {
        self.try_token(cluster).unwrap()
    }

    /// Evicts `cluster`.
    pub(crate) fn evict(&self, cluster: &str) {
        let request = v1::EvictRequest {
            cluster: cluster.to_owned(),
        };
        let mut operator = OperatorClient::new(self.connect_as_operator().unwrap().channel);
        self.runtime.block_on(operator.evict(request)).unwrap();
    }

    /// Gives each of these clusters its hash.
    pub(crate) fn apply_hashes<'a>(&self, hashes: impl IntoIterator<Item = (&'a str, JoinHash)>) {
        let setting = |(cluster, hash)| Setting::JoinHash(ClusterId::parse(cluster).unwrap(), Some(hash));
        let request = v1::ApplyRequest {
            settings: setting_messages(&hashes.into_iter().map(setting).collect()),
            dry_run: false,
        };
        let mut operator = OperatorClient::new(self.connect_as_operator().unwrap().channel);
        self.runtime.block_on(operator.apply(request)).unwrap();
    }

    /// The value of `join.root`.
    pub(crate) fn root(&self) -> PinnedRoot {
        let mut operator = OperatorClient::new(self.connect_as_operator().unwrap().channel);
        let reply = self
            .runtime
            .block_on(operator.rotate_root(v1::RotateRootRequest::default()));
        reply.unwrap().into_inner().root.parse().unwrap()
    }

    fn try_token(&self, cluster: &str) -> Result<String, String> {
        let request = v1::CreateTokenRequest {
            cluster: cluster.to_owned(),
            ttl_ms: TOKEN_MS,
        };
        let mut operator = OperatorClient::new(self.connect_as_operator()?.channel);
        let reply = self.runtime.block_on(operator.create_token(request));
        Ok(reply.map_err(|status| status.to_string())?.into_inner().token)
    }

    fn connect_as_operator(&self) -> Result<BrokerChannel, String> {
        let text = |error: &dyn std::fmt::Display| error.to_string();
        let dir = IdentityDir::new(&self.operator);
        let identity = dir.load().map_err(|error| text(&error))?;
        let roots = dir.load_roots().map_err(|error| text(&error))?;
        let domain = identity.id().trust_domain().clone();
        let trust = TrustState::new(domain, roots, std::iter::empty().collect(), 0).unwrap();
        let config = client_config(
            TrustStore::new(trust),
            CertStore::new(identity),
            Permit::AnyBroker,
            ALPN,
        );
        let connected = self
            .runtime
            .block_on(connect(&Seams::host(), config, self.broker));
        connected.map_err(|error| text(&error))
    }
}

pub(crate) fn site(name: &str, network: &str, data_dir: &Path) -> ClusterSite {
    std::fs::create_dir_all(data_dir).unwrap();
    ClusterSite {
        cluster: ClusterId::parse(name).unwrap(),
        locality: Locality::default(),
        network: Label::parse(network).unwrap(),
        data_dir: data_dir.to_owned(),
    }
}

/// A gateway that listens at `listen`.
pub(crate) fn gateway(site: ClusterSite, listen: SocketAddr, own_ports: bool) -> Part {
    let config = tombolo_gateway::Config {
        site,
        section: tombolo_gateway::Section {
            advertise: Some(vec![listen.into()]),
            transport: tombolo_gateway::Transport::H2,
            drain_seconds: 1,
            ..tombolo_gateway::Section::new(listen, free(listen.ip()))
        },
        own_ports,
        local_first: true,
        layout: FileLayout::Shared,
    };
    Part::start(|seams, shutdown| async move {
        tombolo_gateway::run(config, seams, shutdown)
            .await
            .map_err(|error| error.to_string())
    })
}
