//! mTLS from a sidecar in `home` to one in `gke`: through a gateway that records its flows, and on a flat network.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tombolo_clusterset::LinkState;
use tombolo_clusterset::mesh::SIDECAR_LABEL;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::policy::END_TO_END_ANNOTATION;
use tombolo_daemon::Seams;
use tombolo_proxy::transport::mtls::ALPN;
use tombolo_test_support::fixtures::{cluster, key};
use tombolo_traffic::Kind;
use tombolo_trust::Permit;
use tombolo_tunnel::{Accept, Endpoint, EndpointConfig, IncomingFlow, LocalIdentity, Tunnel};
use tombolo_wire::{frame, v1};

use super::inbound::mtls;
use super::site::{GET, Site, World, backend, exchange, http_backend, in_time, name_of, read_head, retry};
use crate::config::Mode;

const SERVICE: &str = "shop/ledger";
const MARKER: &str = "the secret of the caller";

/// Longer than a handshake within a cluster may take.
const GAP: std::time::Duration = std::time::Duration::from_secs(6);

/// What the gateway of `gke` does with a flow.
#[derive(Debug, Clone, Copy)]
enum Behaviour {
    /// It announces the caller to the sidecar, ends its own TLS, and passes on the caller's.
    Nests,
    /// Like `Nests`, but it announces another workload.
    AnnouncesOther,
    /// Like `Nests`, with a gap of the link in the middle of the handshake.
    NestsWithGap,
    /// It tells the caller that there is no sidecar, and names the caller to the sidecar.
    NamesCaller,
    /// It tells the caller the same, and calls the sidecar in its own name.
    HidesCaller,
    /// It passes the caller's TLS to a sidecar of another cluster.
    Diverts(SocketAddr),
}

#[derive(Clone)]
struct Gateway {
    identity: LocalIdentity,
    sidecar: SocketAddr,
    behaviour: Arc<Mutex<Behaviour>>,
    /// All bytes that it has carried, without its own encryption.
    seen: Arc<Mutex<Vec<u8>>>,
}

impl Accept for Gateway {
    fn tunnel(&self, _tunnel: Tunnel) {}

    fn flow(&self, flow: IncomingFlow) -> BoxFuture<'static, ()> {
        let gateway = self.clone();
        // A refused flow ends with an error, which the caller sees.
        Box::pin(async move { drop(gateway.carry(flow).await) })
    }
}

impl Gateway {
    async fn carry(&self, flow: IncomingFlow) -> io::Result<()> {
        let behaviour = *self.behaviour.lock();
        let header = flow.header();
        let hello = header.client_hello.clone().unwrap_or_default().to_vec();
        let source = header.source.to_string();

        match behaviour {
            Behaviour::Nests | Behaviour::NestsWithGap => {
                let sidecar = self.announce(source).await?;
                self.nest(flow, &hello, sidecar).await
            }
            Behaviour::AnnouncesOther => {
                let sidecar = self.announce(source.replace("sa/client", "sa/other")).await?;
                self.nest(flow, &hello, sidecar).await
            }
            Behaviour::Diverts(address) => {
                let sidecar = TcpStream::connect(address).await?;
                self.nest(flow, &hello, sidecar).await
            }
            Behaviour::NamesCaller => {
                let opening = v1::Opening {
                    source,
                    ..v1::Opening::default()
                };
                self.copy(flow, false, self.open(&opening).await?).await
            }
            Behaviour::HidesCaller => {
                let sidecar = self.open(&v1::Opening::default()).await?;
                self.copy(flow, false, sidecar).await
            }
        }
    }

    /// Connects to the sidecar, and sends `opening`.
    async fn open(&self, opening: &v1::Opening) -> io::Result<TlsStream<TcpStream>> {
        let connector = TlsConnector::from(self.identity.client_tls(Permit::AnyMember, &[ALPN]));
        let connection = TcpStream::connect(self.sidecar).await?;
        let mut tls = (connector.connect(ServerName::from(self.sidecar.ip()), connection)).await?;

        tls.write_all(&frame::encode(opening).unwrap()).await?;
        Ok(tls)
    }

    /// The connection to the sidecar, after the end of the gateway's TLS.
    async fn announce(&self, source: String) -> io::Result<TcpStream> {
        let opening = v1::Opening {
            source,
            nested: true,
            ..v1::Opening::default()
        };
        let mut tls = self.open(&opening).await?;

        assert_eq!(tls.read_u8().await?, 1);
        Ok(tls.into_inner().0)
    }

    /// Passes on the caller's TLS, which begins with `hello`.
    async fn nest(&self, flow: IncomingFlow, hello: &[u8], mut sidecar: TcpStream) -> io::Result<()> {
        sidecar.write_all(hello).await?;
        self.copy(flow, true, sidecar).await
    }

    async fn copy(
        &self,
        flow: IncomingFlow,
        is_nested: bool,
        sidecar: impl AsyncRead + AsyncWrite,
    ) -> io::Result<()> {
        let handling = tombolo_tunnel::Handling {
            is_nested,
            reads_requests: false,
        };
        let flow = flow.accept_with(handling).await.map_err(io::Error::other)?;
        if matches!(*self.behaviour.lock(), Behaviour::NestsWithGap) {
            tokio::time::sleep(GAP).await;
        }

        let (from_caller, to_caller) = tokio::io::split(flow);
        let (from_sidecar, to_sidecar) = tokio::io::split(sidecar);
        tokio::try_join!(
            self.record(from_caller, to_sidecar),
            self.record(from_sidecar, to_caller)
        )
        .map(drop)
    }

    async fn record(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(16 * 1024);
        while from.read_buf(&mut bytes).await? > 0 {
            self.seen.lock().extend(&bytes);
            to.write_all(&bytes).await?;
            to.flush().await?;
            bytes.clear();
        }
        to.shutdown().await
    }
}

struct Pair {
    world: World,
    caller: Site,
    server: Site,
    gateway: Gateway,
    _endpoint: Endpoint,
}

impl Pair {
    /// `change` gets caller and server before their snapshots are published.
    async fn start(change: impl FnOnce(&mut Site, &mut Site)) -> Self {
        Self::serving(backend("ledger").await, change).await
    }

    async fn serving(application: SocketAddr, change: impl FnOnce(&mut Site, &mut Site)) -> Self {
        let world = World::new();
        let mut server = Site::start_in("gke", &world, application, Mode::Strict);
        let gateway = Gateway {
            identity: world.identity("gke", "role/gateway"),
            sidecar: server.inbound(),
            behaviour: Arc::new(Mutex::new(Behaviour::Nests)),
            seen: Arc::default(),
        };
        let config = EndpointConfig::gateway(cluster("gke"), Some("127.0.0.1:0".parse().unwrap()));
        let endpoint = Endpoint::bind(
            config,
            gateway.identity.clone(),
            Seams::host(),
            Arc::new(gateway.clone()),
        );
        let endpoint = endpoint.await.unwrap();
        let mut caller = Site::start(&world);
        caller.member("gke", &[endpoint.local_addr().unwrap()]);
        caller.link(&[("gke", LinkState::Up, 1)]);

        // A call before the report would take the gateway, also on a flat network, and its tunnel would stay.
        caller.publish().await;
        caller.wait_for_admin("/state", r#""state":"up""#).await;

        let pod = [server.inbound()];
        for site in [&mut caller, &mut server] {
            site.import(SERVICE, 1, Protocol::Tcp, &[("gke", &pod)]);
        }
        change(&mut caller, &mut server);
        server.publish().await;
        in_time(retry(|| TcpStream::connect(server.inbound()))).await;
        caller.publish().await;
        Self {
            world,
            caller,
            server,
            gateway,
            _endpoint: endpoint,
        }
    }

    /// Whether the application answers a call with the marker, while the gateway behaves so.
    async fn answers(&self, behaviour: Behaviour) -> bool {
        *self.gateway.behaviour.lock() = behaviour;
        // So much that the end of the call is on its way when the caller has sent all.
        let text = format!("{MARKER}\n").repeat(20_000);
        let call = async {
            let (mut reader, mut writer) = TcpStream::connect(self.caller.listener(1)).await?.into_split();
            let send = async {
                writer.write_all(text.as_bytes()).await?;
                writer.shutdown().await
            };
            let mut answer = String::new();
            tokio::try_join!(send, reader.read_to_string(&mut answer))?;
            io::Result::Ok(answer)
        };
        let answer = in_time(call).await;
        eprintln!("{behaviour:?}: {:?}", answer.as_ref().map(String::len));
        answer.is_ok_and(|answer| answer == format!("ledger\n{text}"))
    }

    /// A connection to the application that passes no gateway.
    async fn open_directly(&self) -> TcpStream {
        let mut stream = in_time(TcpStream::connect(self.caller.listener(1)))
            .await
            .unwrap();
        assert_eq!(name_of(&mut stream).await.as_deref(), Some("ledger"));
        assert!(self.gateway.seen.lock().is_empty());
        stream
    }

    fn gateway_saw_the_marker(&self) -> bool {
        String::from_utf8_lossy(&self.gateway.seen.lock()).contains(MARKER)
    }
}

fn grant_only(server: &mut Site, importer: &str) {
    let export = server.snapshot.exports.get_mut(&key(SERVICE)).unwrap();
    Arc::make_mut(export).granted = Some(BTreeSet::from([cluster(importer)]));
}

fn require_end_to_end(caller: &mut Site) {
    let import = Arc::make_mut(caller.snapshot.imports.get_mut(&key(SERVICE)).unwrap());
    let annotations = &mut import.spec.annotations;
    annotations.insert(END_TO_END_ANNOTATION.to_owned(), "required".to_owned());
}

/// Puts `gke` on the network of the caller, and gives its pod a sidecar.
fn share_network(caller: &mut Site) {
    caller.snapshot.clusters.get_mut(&cluster("gke")).unwrap().network = "home".parse().unwrap();
    let import = Arc::make_mut(caller.snapshot.imports.get_mut(&key(SERVICE)).unwrap());
    let pod = &mut import.clusters.get_mut(&cluster("gke")).unwrap().slices[0].endpoints[0];
    Arc::make_mut(&mut pod.labels).insert(SIDECAR_LABEL.to_owned(), "0.8.0".to_owned());
}

#[tokio::test]
async fn a_gateway_cannot_read_calls_between_sidecars() {
    let rules = json!({ "rules": [{ "from": [{ "cluster": "home", "namespace": "shop", "serviceAccount": "client" }] }] });
    let pair = Pair::start(|_, server| server.policy(Kind::AccessPolicy, "callers", rules)).await;
    assert!(pair.answers(Behaviour::Nests).await);
    pair.caller
        .wait_for_admin("/metrics", r#"connection_security_policy="mutual_tls""#)
        .await;
    assert!(pair.gateway.seen.lock().len() > 40_000 * MARKER.len());
    assert!(!pair.gateway_saw_the_marker());

    // Unless mTLS from pod to pod is required, a gateway may name the caller, and then reads the call.
    assert!(pair.answers(Behaviour::NamesCaller).await);
    assert!(pair.gateway_saw_the_marker());
}

#[tokio::test]
async fn after_the_tls_of_the_gateway_only_the_announced_workload_is_accepted() {
    let pair = Pair::start(|_, _| ()).await;

    assert!(pair.answers(Behaviour::Nests).await);
    assert!(!pair.answers(Behaviour::AnnouncesOther).await);
    assert!(!pair.gateway_saw_the_marker());
}

#[tokio::test]
async fn the_handshake_between_sidecars_outlasts_a_gap() {
    let pair = Pair::start(|_, _| ()).await;

    assert!(pair.answers(Behaviour::NestsWithGap).await);
}

#[tokio::test]
async fn a_strict_server_refuses_callers_that_a_gateway_speaks_for() {
    let strict = json!({ "mtls": "EndToEnd" });
    let pair = Pair::start(|_, server| server.policy(Kind::AccessPolicy, "strict", strict)).await;
    assert!(pair.answers(Behaviour::Nests).await);
    assert!(!pair.answers(Behaviour::NamesCaller).await);
    assert!(!pair.answers(Behaviour::HidesCaller).await);
}

#[tokio::test]
async fn a_strict_caller_sends_nothing_that_a_gateway_can_read() {
    let pair = Pair::start(|caller, _| require_end_to_end(caller)).await;
    let other = Site::start_with(&pair.world, Some((backend("ledger").await, Mode::Strict)));
    in_time(retry(|| TcpStream::connect(other.inbound()))).await;
    assert!(pair.answers(Behaviour::Nests).await);
    for behaviour in [
        Behaviour::NamesCaller,
        Behaviour::HidesCaller,
        Behaviour::Diverts(other.inbound()),
    ] {
        assert!(!pair.answers(behaviour).await, "{behaviour:?}");
    }
    assert!(!pair.gateway_saw_the_marker());
}

#[tokio::test]
async fn a_caller_that_becomes_strict_leaves_its_readable_flows() {
    let mut pair = Pair::serving(http_backend().await, |_, _| ()).await;
    *pair.gateway.behaviour.lock() = Behaviour::NamesCaller;
    let mut client = TcpStream::connect(pair.caller.listener(1)).await.unwrap();
    let mut is_served = async || {
        client.write_all(GET).await.unwrap();
        read_head(&mut client).await.unwrap().starts_with("HTTP/1.1 200")
    };
    assert!(in_time(is_served()).await);

    require_end_to_end(&mut pair.caller);
    pair.caller.publish().await;

    in_time(async { while is_served().await {} }).await;
}

#[tokio::test]
async fn a_sidecar_checks_the_grant_of_other_clusters() {
    let pair = Pair::start(|_, server| grant_only(server, "eks")).await;
    assert!(!pair.answers(Behaviour::Nests).await);
    for (id, subject, answer) in [
        ("eks", "ns/shop/sa/client", Some("ledger")),
        ("eks", "role/gateway", None),
        ("home", "ns/shop/sa/client", None),
    ] {
        let name = match mtls(&pair.server, &pair.world.identity(id, subject)).await {
            Ok(mut stream) => name_of(&mut stream).await,
            Err(_) => None,
        };
        assert_eq!(name.as_deref(), answer, "{id} {subject}");
    }
}

#[tokio::test]
async fn sidecars_on_one_network_connect_directly() {
    let pair = Pair::start(|caller, _| share_network(caller)).await;

    assert!(pair.answers(Behaviour::NamesCaller).await);
    assert!(!pair.gateway_saw_the_marker());
}

#[tokio::test]
async fn a_pod_that_does_not_answer_directly_is_called_through_the_gateway() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let pair = Pair::start(|caller, _| {
        caller.import(
            SERVICE,
            1,
            Protocol::Tcp,
            &[("gke", &[silent.local_addr().unwrap()])],
        );
        share_network(caller);
    })
    .await;
    assert!(pair.answers(Behaviour::Nests).await);
    assert!(!pair.gateway_saw_the_marker());
}

#[tokio::test]
async fn without_a_report_new_calls_use_the_gateway_and_open_ones_continue() {
    let pair = Pair::start(|caller, _| share_network(caller)).await;
    let open = pair.open_directly().await;
    pair.caller.link(&[]);
    pair.caller
        .wait_for_admin("/state", r#""gke":{"rtt_ms":null,"state":"unknown"}"#)
        .await;
    assert!(pair.answers(Behaviour::NamesCaller).await);
    assert!(pair.gateway_saw_the_marker());
    assert_eq!(exchange(open, b"hello").await.unwrap(), b"hello");
}

#[tokio::test]
async fn a_direct_connection_is_reset_when_its_link_is_down_and_another_cluster_serves() {
    let mut pair = Pair::start(|caller, _| share_network(caller)).await;
    let mut open = pair.open_directly().await;
    let own = ["127.0.0.1:9".parse().unwrap()];
    pair.caller.import(SERVICE, 1, Protocol::Tcp, &[("home", &own)]);
    pair.caller.publish().await;

    pair.caller.link(&[("gke", LinkState::Down, 1)]);
    let ended = in_time(open.read_u8()).await.unwrap_err();
    assert_eq!(ended.kind(), io::ErrorKind::ConnectionReset);
}
