//! Starts brokers in this process, and provides clients for operators and agents.

mod agent;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tombolo_broker::{Config, Profile};
use tombolo_clusterset::Label;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_test_seams::{TestAddresses, count_only_idle_time};
use tombolo_trust::shell::files::IdentityDir;
use tombolo_trust::{
    CertStore, CertificateDer, Permit, TrustState, TrustStore, client_config, new_key_and_csr,
};
use tombolo_wire::v1;
use tombolo_wire::v1::operator_client::OperatorClient;
use tonic::transport::{Channel, Endpoint};

pub(crate) use agent::{Agent, Publisher, Watch, entry_of, join, join_with};

/// Time limit for every step. It is only reached if something hangs.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A broker that runs in this process.
pub(crate) struct Node {
    pub(crate) config: Config,
    shutdown: Shutdown,
    task: JoinHandle<Result<(), tombolo_broker::Error>>,
}

impl Node {
    pub(crate) fn start(config: Config) -> Self {
        Self::start_with(config, Seams::host())
    }

    pub(crate) fn start_with(config: Config, seams: Seams) -> Self {
        let shutdown = Shutdown::new(Duration::from_secs(2));
        let running = tombolo_broker::run(config.clone(), seams, shutdown.clone());
        let id = config.id;
        let task = tokio::spawn(async move {
            let ended = running.await;
            if let Err(error) = &ended {
                println!("broker {id} ended: {error}");
            }
            ended
        });
        Self {
            config,
            shutdown,
            task,
        }
    }

    /// Shuts it down and waits for its end.
    pub(crate) async fn stop(self) {
        self.shutdown.begin(Instant::now());
        timeout(TIMEOUT, self.task).await.unwrap().unwrap().unwrap();
    }

    /// Waits until it ends by itself, and returns the result.
    pub(crate) async fn ended(self) -> Result<(), tombolo_broker::Error> {
        timeout(TIMEOUT, self.task).await.unwrap().unwrap()
    }
}

/// Configuration of broker `id`.
pub(crate) fn config(directory: &Path, addresses: TestAddresses, id: u64, bootstrap: bool) -> Config {
    let address = |port| SocketAddr::from((addresses.ip(u8::try_from(id).unwrap()), port));
    Config {
        id,
        clusterset: Some(Label::parse("test").unwrap()),
        api: address(7400),
        peer: address(7401),
        admin: address(7402),
        listen: None,
        data_dir: directory.join(format!("broker-{id}")),
        bootstrap,
        profile: Profile::Lan,
    }
}

/// A group of one broker, and its operator.
pub(crate) struct Single {
    pub(crate) addresses: TestAddresses,
    pub(crate) directory: TempDir,
    pub(crate) node: Node,
    pub(crate) operator: Operator,
}

pub(crate) async fn single() -> Single {
    single_of(Profile::Lan).await
}

pub(crate) async fn single_of(profile: Profile) -> Single {
    count_only_idle_time();

    let addresses = TestAddresses::claim();
    let directory = TempDir::new().unwrap();
    let config = config(directory.path(), addresses, 1, true);
    let node = Node::start(Config { profile, ..config });
    let operator = Operator::load(&node.config).await;
    Single {
        addresses,
        directory,
        node,
        operator,
    }
}

/// Calls brokers as the first operator.
#[derive(Clone)]
pub(crate) struct Operator {
    trust: Arc<TrustStore>,
    certs: Arc<CertStore>,
}

impl Operator {
    pub(crate) async fn load(config: &Config) -> Self {
        let directory = IdentityDir::new(config.operator_path());
        let identity = eventually(|| async { directory.load().ok() }).await;
        let trust_domain = identity.id().trust_domain().clone();
        let state = TrustState::new(
            trust_domain,
            directory.load_roots().unwrap(),
            Default::default(),
            0,
        )
        .unwrap();
        let operator = Self {
            trust: TrustStore::new(state),
            certs: CertStore::new(identity),
        };
        operator.ready(config.api).await;
        operator
    }

    /// Another operator of the same clusterset.
    pub(crate) fn with_identity(
        &self,
        certificate: CertificateDer<'static>,
        key: &tombolo_trust::PrivateKeyDer<'static>,
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let directory = IdentityDir::new(folder.path());
        directory.save(&[certificate], key).unwrap();
        Self {
            trust: Arc::clone(&self.trust),
            certs: CertStore::new(directory.load().unwrap()),
        }
    }

    pub(crate) fn at(&self, api: SocketAddr) -> OperatorClient<Channel> {
        OperatorClient::new(self.channel(api))
    }

    pub(crate) fn channel(&self, api: SocketAddr) -> Channel {
        channel_to_broker(&self.trust, &self.certs, api)
    }

    /// A channel with the identity of the broker of `config`.
    pub(crate) fn channel_as(&self, config: &Config, to: SocketAddr) -> Channel {
        let identity = IdentityDir::new(config.identity_path()).load().unwrap();
        channel_to_broker(&self.trust, &CertStore::new(identity), to)
    }

    /// Waits until the broker at `api` has a leader and a quorum.
    pub(crate) async fn ready(&self, api: SocketAddr) {
        let mut client = self.at(api);
        eventually(|| {
            let mut client = client.clone();
            async move { client.rotate_root(v1::RotateRootRequest::default()).await.ok() }
        })
        .await;
        client.group_status(v1::GroupStatusRequest {}).await.unwrap();
    }

    pub(crate) async fn status(&self, api: SocketAddr) -> v1::GroupStatusReply {
        self.at(api)
            .group_status(v1::GroupStatusRequest {})
            .await
            .unwrap()
            .into_inner()
    }

    pub(crate) async fn token(&self, api: SocketAddr, cluster: &str) -> String {
        let request = v1::CreateTokenRequest {
            cluster: cluster.to_owned(),
            ttl_ms: 600_000,
        };
        self.at(api)
            .create_token(request)
            .await
            .unwrap()
            .into_inner()
            .token
    }

    /// Adds a broker like `tombolo broker add`: certificate, key-encryption key, membership.
    pub(crate) async fn add_broker(&self, first: &Config, added: &Config) {
        let (key, csr) = new_key_and_csr().unwrap();
        let mut client = self.at(first.api);
        let request = v1::IssueCertificateRequest {
            subject: format!("broker/{}", added.id),
            csr: csr.to_vec().into(),
        };
        let issued = client.issue_certificate(request).await.unwrap().into_inner();
        let roots: Vec<_> = issued
            .trust
            .unwrap()
            .roots
            .iter()
            .map(|root| CertificateDer::from(root.to_vec()))
            .collect();
        let directory = IdentityDir::new(added.identity_path());
        directory.save_roots(&roots).unwrap();
        directory
            .save(
                &[
                    CertificateDer::from(issued.certificate.to_vec()),
                    roots[0].clone(),
                ],
                &key,
            )
            .unwrap();
        std::fs::copy(first.kek_path(), added.kek_path()).unwrap();
        let request = v1::AddBrokerRequest {
            id: added.id,
            api_address: added.api.to_string(),
            peer_address: added.peer.to_string(),
            ..v1::AddBrokerRequest::default()
        };
        client.add_broker(request).await.unwrap();
    }

    /// Joins `cluster` with a new token.
    pub(crate) async fn join(&self, api: SocketAddr, cluster: &str) -> Agent {
        let token = self.token(api, cluster).await;
        join(api, &token, cluster, false).await.unwrap()
    }
}

/// The body of the page `path` at `admin`. None unless its status is 200.
pub(crate) async fn admin_page(admin: SocketAddr, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(admin).await.ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: broker\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;

    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;

    let (head, body) = response.split_once("\r\n\r\n")?;
    head.starts_with("HTTP/1.1 200").then(|| body.to_owned())
}

pub(crate) fn now_ms() -> u64 {
    let since = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap();
    u64::try_from(since.as_millis()).unwrap()
}

/// Repeats `check` until it returns a value.
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(mut check: impl FnMut() -> F) -> T {
    let deadline = Instant::now() + TIMEOUT;
    let mut ticker = tokio::time::interval(Duration::from_millis(50));
    loop {
        if let Some(answer) = check().await {
            return answer;
        }
        assert!(Instant::now() < deadline, "nothing happened in time");
        ticker.tick().await;
    }
}

/// A channel with the identity in `certs`.
fn channel_to_broker(trust: &Arc<TrustStore>, certs: &Arc<CertStore>, api: SocketAddr) -> Channel {
    let trust = Arc::clone(trust);
    let certs = Arc::clone(certs);
    let tls = client_config(trust, certs, Permit::AnyBroker, &[b"h2"]);
    channel(api, tls.into())
}

pub(crate) fn channel(api: SocketAddr, tls: TlsConnector) -> Channel {
    channel_from([0, 0, 0, 0], api, tls)
}

/// A channel from a given address of this host. With all zeros, the kernel chooses the address.
pub(crate) fn channel_from(source: [u8; 4], api: SocketAddr, tls: TlsConnector) -> Channel {
    let dial = move |_| {
        let tls = tls.clone();
        async move {
            let socket = TcpSocket::new_v4()?;
            socket.bind((source, 0).into())?;
            let stream = socket.connect(api).await?;
            let name = rustls::pki_types::ServerName::from(api.ip());
            Ok::<_, std::io::Error>(TokioIo::new(tls.connect(name, stream).await?))
        }
    };
    Endpoint::from_static("http://broker").connect_with_connector_lazy(tower::service_fn(dial))
}
