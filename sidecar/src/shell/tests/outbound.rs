//! Outbound flows: their backends, and failover.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpStream, UdpSocket};
use tombolo_clusterset::LinkState;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_daemon::seam::net::{Accept, Listener, Stream};
use tombolo_test_seams::FaultyNetwork;
use tombolo_tunnel::Refusal;

use super::log;
use super::site::{
    PORT, Remote, Site, World, backend, exchange, in_time, name_of, reached, retry, udp_backend,
    unused_address,
};
use tombolo_test_support::fixtures::{self, cluster, key};

#[tokio::test]
async fn a_local_endpoint_is_reached_directly() {
    let mut site = Site::start(&World::new());
    let local = backend("home").await;
    site.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[local])]);
    site.publish().await;
    let mut stream = TcpStream::connect(site.listener(1)).await.unwrap();
    assert_eq!(name_of(&mut stream).await.as_deref(), Some("home"));
    let bytes = vec![7; 300_000];
    assert_eq!(exchange(stream, &bytes).await.unwrap(), bytes);
    let metrics = site.admin("/metrics").await;
    for line in [
        r#"tombolo_build_info{role="sidecar",cluster="home","#,
        r#"tombolo_sidecar_attempts_total{way="Endpoint",connected="true"}"#,
    ] {
        assert!(metrics.contains(line), "{line} in {metrics}");
    }
    assert!(site.admin("/readyz").await.ends_with("ready\n"));
}

#[tokio::test]
async fn a_remote_cluster_is_reached_through_a_tunnel() {
    let world = World::new();
    let mut site = Site::start(&world);
    let mut gke = Remote::start(&world, "gke", None).await;
    site.member("gke", &[gke.address]);
    site.import(
        "shop/checkout",
        1,
        Protocol::Tcp,
        &[("gke", &["10.0.0.7:80".parse().unwrap()])],
    );
    site.publish().await;
    let mut stream = TcpStream::connect(site.listener(1)).await.unwrap();
    assert_eq!(name_of(&mut stream).await.as_deref(), Some("gke"));
    let client = stream.local_addr().unwrap();
    let bytes = vec![7; 300_000];
    assert_eq!(exchange(stream, &bytes).await.unwrap(), bytes);
    // Skip the flow that checked whether the listener is open.
    let header = loop {
        let header = in_time(gke.headers.recv()).await.unwrap();
        if header.client == client {
            break header;
        }
    };
    assert_eq!(
        (header.service, header.port, header.endpoint),
        (key("shop/checkout"), PORT, None)
    );
    assert!(
        header
            .source
            .to_string()
            .ends_with("/cluster/home/ns/shop/sa/client"),
        "{}",
        header.source
    );
    site.wait_for_admin("/state", r#""gke":{"rtt_ms":"#).await;
    assert!(
        gke.endpoint.tunnels().len() <= 2,
        "one tunnel for flows, and one for probes"
    );
}

#[tokio::test]
async fn a_flow_uses_the_next_backend_if_the_first_one_refuses() {
    let world = World::new();
    let mut site = Site::start(&world);
    let gke = Remote::start(&world, "gke", None).await;
    site.member("gke", &[gke.address]);
    let exporters = [
        ("home", &[unused_address()][..]),
        ("gke", &["10.0.0.7:80".parse().unwrap()][..]),
    ];
    site.import("shop/checkout", 1, Protocol::Tcp, &exporters);
    site.publish().await;
    assert_eq!(reached(site.listener(1)).await.as_deref(), Some("gke"));
}

#[tokio::test]
async fn flows_avoid_a_cluster_that_refuses_and_a_dead_gateway() {
    let world = World::new();
    let mut site = Site::start(&world);
    let aks = Remote::start(&world, "aks", Some(Refusal::NoEndpoint)).await;
    let gke = Remote::start(&world, "gke", None).await;
    site.member("aks", &[aks.address]);
    site.member("eks", &[unused_address()]);
    // The first gateway of gke is dead, the second is not.
    site.member("gke", &[unused_address(), gke.address]);
    let remote = ["10.0.0.7:80".parse().unwrap()];
    let exporters = ["aks", "eks", "gke"].map(|id| (id, &remote[..]));
    site.import("shop/checkout", 1, Protocol::Tcp, &exporters);
    site.link(&[
        ("aks", LinkState::Up, 1),
        ("eks", LinkState::Up, 2),
        ("gke", LinkState::Up, 30),
    ]);
    site.publish().await;
    for _ in 0..5 {
        assert_eq!(reached(site.listener(1)).await.as_deref(), Some("gke"));
    }
}

#[tokio::test]
async fn flows_to_an_import_without_endpoints_are_reset() {
    let mut site = Site::start(&World::new());
    site.import("shop/unserved", 1, Protocol::Tcp, &[]);
    site.publish().await;
    let ended = async {
        let mut stream = TcpStream::connect(site.listener(1)).await?;
        stream.read_u8().await
    };
    assert_eq!(
        in_time(ended).await.unwrap_err().kind(),
        std::io::ErrorKind::ConnectionReset
    );
    log::wait_for(&["flow not connected", "shop/unserved"]).await;
}

#[tokio::test]
async fn a_udp_flow_without_endpoints_is_logged() {
    let mut site = Site::start(&World::new());
    site.import("shop/silent", 1, Protocol::Udp, &[]);
    site.publish().await;
    site.wait_for_admin("/readyz", "\r\n\r\nready\n").await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.send_to(b"hello", site.listener(1)).await.unwrap();
    log::wait_for(&["flow not connected", "shop/silent"]).await;
}

#[tokio::test]
async fn new_flows_fail_over_after_a_silent_cut() {
    let world = World::new();
    let mut site = Site::start(&world);
    let gke = Remote::start(&world, "gke", None).await;
    let eks = Remote::start(&world, "eks", None).await;
    site.member("gke", &[gke.address]);
    site.member("eks", &[eks.address]);
    let remote = ["10.0.0.7:80".parse().unwrap()];
    site.import(
        "shop/checkout",
        1,
        Protocol::Tcp,
        &[("gke", &remote), ("eks", &remote)],
    );
    site.link(&[("gke", LinkState::Unknown, 1), ("eks", LinkState::Unknown, 2)]);
    site.publish().await;
    // Both clusters are equally near, so either can be preferred.
    let mut old = TcpStream::connect(site.listener(1)).await.unwrap();
    let lost = name_of(&mut old).await.unwrap();
    let (remote, left) = if lost == "gke" {
        (&gke, "eks")
    } else {
        (&eks, "gke")
    };
    site.wait_for_admin(
        "/state",
        &format!(r#""cluster":"{lost}","link":"up","phase":"open""#),
    )
    .await;

    remote.endpoint.set_cut([cluster("home")].into(), true);
    for _ in 0..5 {
        // This takes 0.4 s on an idle machine.
        let reached = tokio::time::timeout(Duration::from_secs(3), reached(site.listener(1))).await;
        assert_eq!(reached.expect("within three seconds").as_deref(), Some(left));
    }
    // A link that goes down resets its flows.
    assert!(in_time(old.read_u8()).await.is_err());
    site.wait_for_admin("/state", r#""state":"down""#).await;

    remote.endpoint.set_cut([].into(), false);
    site.wait_for_admin(
        "/state",
        &format!(r#""cluster":"{lost}","link":"up","phase":"open""#),
    )
    .await;
}

#[tokio::test]
async fn other_clusters_are_reached_through_the_own_gateway_and_directly_without_it() {
    let world = World::new();
    let mut site = Site::start(&world);
    let mut own = Remote::start(&world, "home", None).await;
    let gke = Remote::start(&world, "gke", None).await;
    site.member("gke", &[gke.address]);
    site.member("kind", &[]);
    let pod = ["10.0.0.7:80".parse().unwrap()];
    site.import("shop/checkout", 1, Protocol::Tcp, &[("gke", &pod)]);
    site.import("shop/hidden", 2, Protocol::Tcp, &[("kind", &pod)]);
    site.link_through(
        Some(own.address),
        &[("gke", LinkState::Up, 5), ("kind", LinkState::Up, 5)],
    );
    site.publish().await;
    site.wait_for_admin("/state", &own.address.to_string()).await;
    // This cluster cannot be dialled, so the flow waits for the tunnel to the own gateway.
    assert_eq!(reached(site.listener(2)).await.as_deref(), Some("home"));
    assert_eq!(reached(site.listener(1)).await.as_deref(), Some("home"));
    let relayed = std::iter::from_fn(|| own.headers.try_recv().ok()).map(|header| {
        assert!(
            header.source.to_string().ends_with("/ns/shop/sa/client"),
            "{}",
            header.source
        );
        header.cluster.expect("the header names the cluster")
    });
    assert_eq!(
        relayed.collect::<BTreeSet<_>>(),
        [cluster("gke"), cluster("kind")].into()
    );

    own.endpoint
        .drain(tombolo_daemon::Seams::host().clock.now())
        .await;
    drop(own);
    assert_eq!(reached(site.listener(1)).await.as_deref(), Some("gke"));
}

#[tokio::test]
async fn a_failing_endpoint_is_ejected() {
    let mut site = Site::start(&World::new());
    let dead = unused_address();
    let exporters = [("home", &[dead, backend("home").await][..])];
    site.import("shop/checkout", 1, Protocol::Tcp, &exporters);
    site.publish().await;
    let text = format!(r#""endpoint":"{dead}""#);
    let ejected = async {
        while !site.admin("/state").await.contains(&text) {
            assert_eq!(reached(site.listener(1)).await.as_deref(), Some("home"));
        }
    };
    in_time(ejected).await;
}

#[tokio::test]
async fn listeners_follow_the_snapshot() {
    let mut site = Site::start(&World::new());
    let one = backend("one").await;
    let two = backend("two").await;
    site.import("shop/one", 1, Protocol::Tcp, &[("home", &[one])]);
    site.import("shop/two", 2, Protocol::Tcp, &[("home", &[two])]);
    site.publish().await;
    assert_eq!(reached(site.listener(2)).await.as_deref(), Some("two"));
    site.snapshot.imports.remove(&key("shop/one"));
    site.snapshot.imports.remove(&key("shop/two"));
    site.import("shop/two", 1, Protocol::Tcp, &[("home", &[two])]);
    site.publish().await;
    let moved = async {
        while reached(site.listener(1)).await.as_deref() != Some("two") {}
        while TcpStream::connect(site.listener(2)).await.is_ok() {}
    };
    in_time(moved).await;
}

#[tokio::test]
async fn an_endpoint_that_requires_mtls_never_gets_plain_connections() {
    let world = World::new();
    let application = backend("application").await;
    let mut site = Site::start_with(&world, Some((application, crate::config::Mode::Strict)));
    site.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[site.inbound()])]);
    site.import("shop/plain", 2, Protocol::Tcp, &[("home", &[application])]);
    // A service of another namespace: the identity of the endpoint does not match.
    site.import("bank/checkout", 3, Protocol::Tcp, &[("home", &[site.inbound()])]);
    for service in ["shop/checkout", "shop/plain", "bank/checkout"] {
        let export = site.snapshot.exports.get_mut(&key(service)).unwrap();
        let annotations = &mut Arc::make_mut(export).spec.annotations;
        annotations.insert(
            tombolo_clusterset::model::policy::MTLS_ANNOTATION.into(),
            tombolo_clusterset::model::policy::MTLS_REQUIRED.into(),
        );
    }
    site.publish().await;
    let mut stream = TcpStream::connect(site.listener(1)).await.unwrap();
    assert_eq!(name_of(&mut stream).await.as_deref(), Some("application"));
    let bytes = vec![7; 300_000];
    assert_eq!(exchange(stream, &bytes).await.unwrap(), bytes);
    assert_eq!(
        reached(site.listener(2)).await,
        None,
        "the endpoint does not support mTLS"
    );
    assert_eq!(
        reached(site.listener(3)).await,
        None,
        "the endpoint belongs to another namespace"
    );
}

#[tokio::test]
async fn udp_flows_keep_their_backend_and_fail_over_if_it_refuses() {
    let world = World::new();
    let mut site = Site::start(&world);
    let gke = Remote::start(&world, "gke", None).await;
    site.member("gke", &[gke.address]);
    let remote = ["10.0.0.7:53".parse().unwrap()];
    site.import(
        "shop/local",
        1,
        Protocol::Udp,
        &[("home", &[udp_backend("home").await])],
    );
    site.import("shop/remote", 2, Protocol::Udp, &[("gke", &remote)]);
    site.import(
        "shop/moves",
        3,
        Protocol::Udp,
        &[("home", &[unused_address()]), ("gke", &remote)],
    );
    site.publish().await;
    site.wait_for_admin("/readyz", "ready").await;
    let large = vec![b'x'; 20_000];
    for (last, payload, expected) in [
        (1, b"hello".to_vec(), b"home:hello".to_vec()),
        (2, b"hello".to_vec(), b"gke:hello".to_vec()),
        (2, large.clone(), [b"gke:".to_vec(), large].concat()),
        // The local endpoint refuses the first datagram.
        (3, b"hello".to_vec(), b"gke:hello".to_vec()),
    ] {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.connect(site.listener(last)).await.unwrap();
        assert_eq!(ask(&client, &payload).await, expected, "{last}");
        assert_eq!(ask(&client, &payload).await, expected, "{last}");
    }
}

/// Sends until there is an answer, as UDP clients do.
async fn ask(client: &UdpSocket, payload: &[u8]) -> Vec<u8> {
    let mut buffer = vec![0; 65_535];
    let asked = retry(|| async {
        client.send(payload).await?;
        let answer = tokio::time::timeout(Duration::from_millis(500), client.readable()).await;
        answer.map_err(std::io::Error::from)?
    });
    in_time(asked).await;
    let len = in_time(client.recv(&mut buffer)).await.unwrap();
    buffer.truncate(len);
    buffer
}

#[tokio::test]
async fn a_headless_endpoint_is_reached_at_its_stand_in_address() {
    let world = World::new();
    let mut site = Site::start(&world);
    let mut gke = Remote::start(&world, "gke", None).await;
    site.member("gke", &[gke.address]);
    let remote = SocketAddr::from(([10, 0, 0, 7], PORT));
    site.import("shop/db", 9, Protocol::Tcp, &[("gke", &[remote])]);
    let stand_in = site.vip(9).ip();
    let import = Arc::make_mut(site.snapshot.imports.get_mut(&key("shop/db")).unwrap());
    import.spec.service_type = tombolo_clusterset::ServiceType::Headless;
    import.ips.clear();
    let imported = import.clusters.get_mut(&cluster("gke")).unwrap();
    imported.stand_ins.insert(remote.ip(), stand_in);
    site.publish().await;
    let mut stream = in_time(retry(|| TcpStream::connect(site.listener(9)))).await;
    assert_eq!(name_of(&mut stream).await.as_deref(), Some("gke"));
    assert_eq!(
        in_time(gke.headers.recv()).await.unwrap().endpoint,
        Some(remote.ip())
    );
}

#[tokio::test]
async fn a_direct_connection_to_the_capture_listener_is_reset() {
    let mut site = Site::start(&World::new());
    // An import with the address of the capture listener: only the missing redirect identifies the connection.
    let address = site.capture().ip();
    let port = site.capture().port();
    let exporters = [("home", &[backend("home").await][..])];
    let port = fixtures::service_port(port, Protocol::Tcp);
    fixtures::add_service(
        &mut site.snapshot,
        "shop/here",
        &address.to_string(),
        &port,
        &exporters,
    );
    site.publish().await;
    let mut stream = in_time(retry(|| TcpStream::connect(site.capture()))).await;
    assert!(in_time(stream.read_u8()).await.is_err());
}

/// A listener that panics on the first accept.
#[derive(Debug)]
struct PanickingListener(SocketAddr);

impl Accept for PanickingListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        panic!("requested by the test");
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }
}

#[tokio::test]
async fn a_failed_listener_is_bound_again() {
    let has_failed = Arc::new(AtomicBool::new(false));
    let dies = Arc::clone(&has_failed);
    let network = FaultyNetwork::listening(move |address| {
        let is_first = address.port() == PORT && !dies.swap(true, Ordering::Relaxed);
        let listener = async move { Ok(Listener::Other(Box::new(PanickingListener(address)))) };
        is_first.then(|| Box::pin(listener) as _)
    });
    let mut site = Site::start_on(&World::new(), Arc::new(network));
    let local = backend("home").await;
    site.import("shop/checkout", 1, Protocol::Tcp, &[("home", &[local])]);
    site.publish().await;
    assert!(has_failed.load(Ordering::Relaxed));
    assert_eq!(reached(site.listener(1)).await.as_deref(), Some("home"));
}
