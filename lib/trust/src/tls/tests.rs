use std::sync::Arc;
use std::time::Duration;

use rustls::{HandshakeKind, ProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tombolo_clusterset::ClusterId;

use super::*;
use crate::cert::peer_identity;
use crate::fixtures::{Cluster, Leaf, cluster_id, id, new_root, now, root_leaf, serial, trust};
use crate::issue::{LEAF_TTL, Root};
use crate::spiffe::SpiffeId;

const ALPN: &[&[u8]] = &[b"tombolo/1"];
const WEST: &str = "/cluster/west/role/gateway";
const EAST: &str = "/cluster/east/role/gateway";

/// A clock that is `later` than [`now`].
fn clock(later: Duration) -> WallClock {
    WallClock::new(move || now() + later)
}

/// The result of a handshake for one side: the id of the peer, or the reason for the rejection.
#[derive(Debug, PartialEq)]
enum HandshakeResult {
    Peer(Option<SpiffeId>),
    Refused(TrustError),
    Failed(String),
}

fn outcome(result: io::Result<Option<SpiffeId>>) -> HandshakeResult {
    match result {
        Ok(peer) => HandshakeResult::Peer(peer),
        Err(error) => match refusal(&error) {
            Some(reason) => HandshakeResult::Refused(reason.clone()),
            None => HandshakeResult::Failed(error.to_string()),
        },
    }
}

/// Runs an in-memory handshake. Afterwards each side sends one byte, because a TLS 1.3 client finishes before the server has
/// verified it. Returns (client's outcome, server's outcome).
async fn handshake(
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
) -> (HandshakeResult, HandshakeResult) {
    let (near, far) = tokio::io::duplex(64 * 1024);
    let dial = async {
        let name = ServerName::try_from("any.name.at.all").unwrap();
        let mut stream = TlsConnector::from(client).connect(name, near).await?;
        stream.write_all(b"?").await?;
        stream.flush().await?;
        stream.read_exact(&mut [0]).await?;
        let (_, session) = stream.get_ref();
        assert_eq!(session.protocol_version(), Some(ProtocolVersion::TLSv1_3));
        assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full));
        assert_eq!(session.alpn_protocol(), Some(ALPN[0]));
        Ok(session
            .peer_certificates()
            .map(|certs| peer_identity(certs).unwrap()))
    };
    let accept = async {
        let mut stream = TlsAcceptor::from(server).accept(far).await?;
        stream.read_exact(&mut [0]).await?;
        stream.write_all(b"!").await?;
        stream.flush().await?;
        let (_, session) = stream.get_ref();
        Ok(session
            .peer_certificates()
            .map(|certs| peer_identity(certs).unwrap()))
    };
    let (client, server) = tokio::join!(dial, accept);
    (outcome(client), outcome(server))
}

struct Demo {
    root: Root,
    west: Leaf,
    east: Leaf,
    broker: Leaf,
    later: Duration,
}

impl Demo {
    fn new() -> Self {
        let root = new_root();
        let west = Cluster::new(&root, "west").leaf(WEST);
        let east = Cluster::new(&root, "east").leaf(EAST);
        let broker = root_leaf(&root, "/broker/1");
        Self {
            root,
            west,
            east,
            broker,
            later: Duration::ZERO,
        }
    }

    fn store(&self) -> Arc<TrustStore> {
        TrustStore::with_clock(trust(&[&self.root]), clock(self.later))
    }

    fn id(&self, path: &str) -> SpiffeId {
        id(self.root.trust_domain(), path)
    }

    fn peer(&self, path: &str) -> HandshakeResult {
        HandshakeResult::Peer(Some(self.id(path)))
    }

    fn client(&self, leaf: &Leaf, permit: Permit) -> Arc<ClientConfig> {
        client_config(self.store(), CertStore::new(leaf.identity()), permit, ALPN)
    }

    fn server(&self, leaf: &Leaf, permit: Permit) -> Arc<ServerConfig> {
        server_config(self.store(), CertStore::new(leaf.identity()), permit, ALPN)
    }

    fn join_server(&self) -> Arc<ServerConfig> {
        let certs = CertStore::new(self.broker.identity());
        server_config_optional_client(self.store(), certs, Permit::AnyMember, ALPN)
    }

    fn pinned(&self, pin: Fingerprint) -> Arc<ClientConfig> {
        let clock = Some(clock(self.later));
        pinned_client_config(self.root.trust_domain().clone(), pin, clock, ALPN)
    }
}

fn east() -> ClusterId {
    cluster_id("east")
}

fn failed(outcome: &HandshakeResult) -> bool {
    matches!(outcome, HandshakeResult::Failed(_))
}

#[tokio::test]
async fn both_sides_get_the_id_of_their_peer() {
    let demo = Demo::new();
    let client = demo.client(&demo.west, Permit::Gateway(east()));
    let server = demo.server(&demo.east, Permit::AnyGateway);
    // The second handshake uses the same configurations. It must not resume the session, which would skip the verifier.
    for _ in 0..2 {
        let found = handshake(Arc::clone(&client), Arc::clone(&server)).await;
        assert_eq!(found, (demo.peer(EAST), demo.peer(WEST)));
    }
}

#[tokio::test]
async fn valid_peer_is_rejected_if_not_permitted() {
    let demo = Demo::new();
    let not_permitted = |path, wanted: &Permit| {
        HandshakeResult::Refused(TrustError::NotPermitted {
            peer: demo.id(path),
            wanted: wanted.to_string(),
        })
    };
    let wanted = Permit::Gateway(cluster_id("north"));
    let client = demo.client(&demo.west, wanted.clone());
    let (client, server) = handshake(client, demo.server(&demo.east, Permit::AnyGateway)).await;
    assert_eq!(client, not_permitted(EAST, &wanted));
    assert!(failed(&server), "{server:?}");

    let wanted = Permit::AnyBroker;
    let client = demo.client(&demo.west, Permit::AnyGateway);
    let (client, server) = handshake(client, demo.server(&demo.east, wanted.clone())).await;
    assert!(failed(&client), "{client:?}");
    assert_eq!(server, not_permitted(WEST, &wanted));
}

#[tokio::test]
async fn peer_of_another_clusterset_is_rejected() {
    let demo = Demo::new();
    let other = Demo::new();
    let foreign = |whose: &Demo, path| {
        let ours = if whose.root.pin() == demo.root.pin() {
            &other
        } else {
            &demo
        };
        let ours = ours.root.trust_domain().clone();
        HandshakeResult::Refused(TrustError::ForeignTrustDomain {
            peer: whose.id(path),
            ours,
        })
    };
    let (client, server) = handshake(
        demo.client(&demo.west, Permit::AnyGateway),
        other.server(&other.east, Permit::AnyGateway),
    )
    .await;
    assert_eq!(client, foreign(&other, EAST));
    assert!(failed(&server), "{server:?}");

    // The client trusts the server, but the server does not trust the client.
    let certs = CertStore::new(demo.west.identity());
    let client = client_config(other.store(), certs, Permit::AnyGateway, ALPN);
    let (client, server) = handshake(client, other.server(&other.east, Permit::AnyGateway)).await;
    assert!(failed(&client), "{client:?}");
    assert_eq!(server, foreign(&demo, WEST));
}

#[tokio::test]
async fn only_the_join_server_accepts_peers_without_certificate() {
    let demo = Demo::new();
    let pinned = demo.pinned(demo.root.pin());
    let (client, server) = handshake(Arc::clone(&pinned), demo.server(&demo.broker, Permit::AnyMember)).await;
    assert!(failed(&client) && failed(&server), "{client:?} {server:?}");

    let found = handshake(pinned, demo.join_server()).await;
    assert_eq!(found, (demo.peer("/broker/1"), HandshakeResult::Peer(None)));
    let found = handshake(demo.client(&demo.west, Permit::AnyBroker), demo.join_server()).await;
    assert_eq!(found, (demo.peer("/broker/1"), demo.peer(WEST)));
    // An unaccepted certificate is rejected, although no certificate is needed.
    let other = Demo::new();
    let certs = CertStore::new(other.west.identity());
    let client = client_config(demo.store(), certs, Permit::AnyBroker, ALPN);
    let (client, server) = handshake(client, demo.join_server()).await;
    assert!(failed(&client), "{client:?}");
    assert!(
        matches!(
            server,
            HandshakeResult::Refused(TrustError::ForeignTrustDomain { .. })
        ),
        "{server:?}"
    );
}

#[tokio::test]
async fn pinned_client_accepts_only_brokers_of_the_pinned_root() {
    let demo = Demo::new();
    let other = Demo::new();
    assert_eq!(
        pinned_root(&demo.broker.chain, &demo.root.pin()).as_ref(),
        Some(demo.root.cert()),
        "the chain contains the root"
    );
    assert_eq!(pinned_root(&demo.broker.chain[..1], &demo.root.pin()), None);
    assert_eq!(pinned_root(&[], &demo.root.pin()), None);

    let wrong_pin = HandshakeResult::Refused(TrustError::PinMismatch {
        pin: other.root.pin(),
    });
    let (client, _) = handshake(demo.pinned(other.root.pin()), demo.join_server()).await;
    assert_eq!(client, wrong_pin);

    // During a rotation a broker also sends the other root.
    let next = demo.root.successor(serial(), now()).unwrap();
    let mut leaf = root_leaf(&demo.root, "/broker/1");
    leaf.chain.insert(1, next.cert().clone());
    let server = server_config_optional_client(
        demo.store(),
        CertStore::new(leaf.identity()),
        Permit::AnyMember,
        ALPN,
    );
    let (client, _) = handshake(demo.pinned(demo.root.pin()), server).await;
    assert_eq!(client, demo.peer("/broker/1"));

    // An attacker sends the pinned root with a leaf that this root did not sign.
    let impostor = Root::load(
        demo.root.trust_domain().clone(),
        other.root.cert().clone(),
        &other.root.key_der(),
    )
    .unwrap();
    let mut leaf = root_leaf(&impostor, "/broker/1");
    leaf.chain[1] = demo.root.cert().clone();
    let server = server_config_optional_client(
        demo.store(),
        CertStore::new(leaf.identity()),
        Permit::AnyMember,
        ALPN,
    );
    let (client, _) = handshake(demo.pinned(demo.root.pin()), server).await;
    assert!(
        matches!(client, HandshakeResult::Refused(TrustError::UnknownRoot { .. })),
        "{client:?}"
    );

    // A member has a valid certificate, but it is not a broker.
    let mut leaf = Cluster::new(&demo.root, "west").leaf(WEST);
    leaf.chain.push(demo.root.cert().clone());
    let server = server_config_optional_client(
        demo.store(),
        CertStore::new(leaf.identity()),
        Permit::AnyMember,
        ALPN,
    );
    let (client, _) = handshake(demo.pinned(demo.root.pin()), server).await;
    assert!(
        matches!(client, HandshakeResult::Refused(TrustError::NotPermitted { .. })),
        "{client:?}"
    );
}

#[tokio::test]
async fn eviction_and_renewal_apply_from_the_next_handshake() {
    let demo = Demo::new();
    let store = demo.store();
    let certs = CertStore::new(demo.west.identity());
    let client = client_config(demo.store(), Arc::clone(&certs), Permit::AnyGateway, ALPN);
    let server = server_config(
        Arc::clone(&store),
        CertStore::new(demo.east.identity()),
        Permit::AnyGateway,
        ALPN,
    );
    let both = (demo.peer(EAST), demo.peer(WEST));
    assert_eq!(handshake(Arc::clone(&client), Arc::clone(&server)).await, both);

    let key = cert::fingerprint(&demo.west.chain[1]).unwrap();
    let denied = BTreeSet::from([key]);
    let roots = vec![demo.root.cert().clone()];
    store
        .replace(TrustState::new(demo.root.trust_domain().clone(), roots, denied, 4).unwrap())
        .unwrap();
    let (_, found) = handshake(Arc::clone(&client), Arc::clone(&server)).await;
    assert!(
        matches!(found, HandshakeResult::Refused(TrustError::Denied { .. })),
        "{found:?}"
    );

    certs.replace(Cluster::new(&demo.root, "west").leaf(WEST).identity());
    assert_eq!(handshake(client, server).await, both);
}

#[tokio::test]
async fn verifiers_use_the_clock_of_the_trust_store() {
    let mut demo = Demo::new();
    for (later, expected) in [
        (LEAF_TTL, (demo.peer(EAST), Some(demo.peer(WEST)))),
        (
            LEAF_TTL + Duration::from_secs(5),
            (
                HandshakeResult::Refused(TrustError::Expired {
                    leaf: demo.id(EAST),
                    ago_secs: 5,
                }),
                None,
            ),
        ),
    ] {
        demo.later = later;
        let client = demo.client(&demo.west, Permit::AnyGateway);
        let server = demo.server(&demo.east, Permit::AnyGateway);
        let (client, server) = handshake(client, server).await;
        assert_eq!(client, expected.0);
        assert!(expected.1.is_none_or(|expected| server == expected));
    }
}

#[tokio::test]
async fn peers_of_old_and_new_root_can_connect_during_a_rotation() {
    let demo = Demo::new();
    let next = demo.root.successor(serial(), now()).unwrap();
    let renewed = Cluster::new(&next, "east").leaf(EAST);
    let store = || TrustStore::with_clock(trust(&[&demo.root, &next]), clock(Duration::ZERO));
    let client = client_config(
        store(),
        CertStore::new(demo.west.identity()),
        Permit::AnyGateway,
        ALPN,
    );
    let server = server_config(
        store(),
        CertStore::new(renewed.identity()),
        Permit::AnyGateway,
        ALPN,
    );
    assert_eq!(
        handshake(client, server).await,
        (demo.peer(EAST), demo.peer(WEST))
    );
}

#[tokio::test]
async fn client_does_not_resume_even_if_the_server_offers_it() {
    let demo = Demo::new();
    let client = demo.client(&demo.west, Permit::AnyGateway);
    let mut server = demo.server(&demo.east, Permit::AnyGateway);
    let lavish = Arc::make_mut(&mut server);
    lavish.send_tls13_tickets = 2;
    lavish.session_storage = rustls::server::ServerSessionMemoryCache::new(8);
    // `handshake` asserts that each handshake is a full one.
    for _ in 0..2 {
        let found = handshake(Arc::clone(&client), Arc::clone(&server)).await;
        assert_eq!(found, (demo.peer(EAST), demo.peer(WEST)));
    }
}

#[test]
fn resumption_and_early_data_are_disabled() {
    let demo = Demo::new();
    let server = demo.server(&demo.east, Permit::AnyGateway);
    assert_eq!((server.send_tls13_tickets, server.max_early_data_size), (0, 0));
    assert!(!server.session_storage.can_cache() && !server.ticketer.enabled());
    let client = demo.client(&demo.west, Permit::AnyGateway);
    assert!(!client.enable_early_data && !client.enable_sni);
}
