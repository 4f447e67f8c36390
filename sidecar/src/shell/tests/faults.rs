//! Endpoints that do not answer, a busy node, and a host without free sockets.

use std::future::pending;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::policy::{ADAPTIVE_ANNOTATION, MTLS_ANNOTATION, MTLS_REQUIRED};
use tombolo_clusterset::model::snapshot::Import;
use tombolo_daemon::seam::net::Stream;
use tombolo_test_seams::FaultyNetwork;

use super::log;
use super::site::{PORT, Remote, Site, World, backend, in_time, reached, retry};
use crate::config::Mode;
use tombolo_test_support::fixtures::{self, service_port};

const IN_GKE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7)), 80);

/// A sidecar whose own cluster has only silent endpoints of `shop/checkout`. Another cluster has one that works.
async fn with_silent_endpoints(world: &World) -> (Site, Remote) {
    let silent: Vec<SocketAddr> = (1..=8).map(|last| ([10, 0, 1, last], PORT).into()).collect();
    let known = silent.clone();
    let network = FaultyNetwork::dialling(move |peer| {
        known
            .contains(&peer)
            .then(|| Box::pin(pending::<io::Result<Stream>>()) as _)
    });

    let mut site = Site::start_on(world, Arc::new(network));
    let gke = Remote::start(world, "gke", None).await;
    site.member("gke", &[gke.address]);
    site.import(
        "shop/checkout",
        1,
        Protocol::Tcp,
        &[("home", &silent), ("gke", &[IN_GKE])],
    );
    (site, gke)
}

/// Lets the connections to `shop/checkout` move, and returns its import.
fn make_adaptive(site: &mut Site) -> &mut Import {
    let import = site.snapshot.imports.get_mut(&fixtures::key("shop/checkout"));
    let import = Arc::make_mut(import.unwrap());

    let annotations = &mut import.spec.annotations;
    annotations.insert(ADAPTIVE_ANNOTATION.to_owned(), "true".to_owned());
    import
}

#[tokio::test]
async fn silent_endpoints_do_not_delay_the_failover_of_an_adaptive_port() {
    let world = World::new();
    let (mut site, _gke) = with_silent_endpoints(&world).await;
    make_adaptive(&mut site);
    site.publish().await;

    assert_eq!(reached(site.listener(1)).await.as_deref(), Some("gke"));
    let metrics = site.admin("/metrics").await;
    let given_up = r#"attempts_total{way="Endpoint",connected="false"}"#;
    assert!(!metrics.contains(given_up), "an attempt timed out: {metrics}");
}

#[tokio::test]
async fn a_connection_to_a_database_waits_for_silent_endpoints_while_they_are_ready() {
    let world = World::new();
    let (site, _gke) = with_silent_endpoints(&world).await;

    check_that_a_connection_waits_for_ready_endpoints(site).await;
}

#[tokio::test]
async fn a_slow_primary_loses_no_connection_to_a_later_priority() {
    let world = World::new();
    let (mut site, _gke) = with_silent_endpoints(&world).await;
    let standby = make_adaptive(&mut site)
        .clusters
        .get_mut(&fixtures::cluster("gke"));
    standby.unwrap().priority = "1".parse().unwrap();

    check_that_a_connection_waits_for_ready_endpoints(site).await;
}

async fn check_that_a_connection_waits_for_ready_endpoints(mut site: Site) {
    site.publish().await;

    let mut answer = pin!(reached(site.listener(1)));
    let early = timeout(Duration::from_secs(5), &mut answer).await;
    assert!(early.is_err(), "the connection has ended or moved: {early:?}");

    site.import(
        "shop/checkout",
        1,
        Protocol::Tcp,
        &[("home", &[]), ("gke", &[IN_GKE])],
    );
    site.publish().await;
    assert_eq!(answer.await.as_deref(), Some("gke"));
}

#[tokio::test]
async fn running_out_of_local_sockets_does_not_eject_endpoints() {
    const EMFILE: i32 = 24;
    let unreachable = SocketAddr::from(([10, 0, 1, 9], PORT));
    let tries = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&tries);
    let network = FaultyNetwork::dialling(move |peer| {
        let fails = async { Err(io::Error::from_raw_os_error(EMFILE)) };
        (peer == unreachable).then(|| {
            counted.fetch_add(1, Ordering::Relaxed);
            Box::pin(fails) as _
        })
    });
    let mut site = Site::start_on(&World::new(), Arc::new(network));
    let exporters = [("home", &[unreachable, backend("home").await][..])];
    site.import("shop/checkout", 1, Protocol::Tcp, &exporters);
    site.publish().await;
    // Three failures of an endpoint would eject it.
    let tried = async {
        while tries.load(Ordering::Relaxed) < 10 {
            assert_eq!(reached(site.listener(1)).await.as_deref(), Some("home"));
            assert!(site.admin("/state").await.contains(r#""ejected":[]"#));
        }
    };
    in_time(tried).await;
}

#[tokio::test]
async fn a_port_in_use_on_all_addresses_is_logged_with_a_solution() {
    let taken = TcpListener::bind("0.0.0.0:0").await.unwrap();
    let port = service_port(taken.local_addr().unwrap().port(), Protocol::Tcp);
    let mut site = Site::start(&World::new());
    let vip = site.vip(1).ip().to_string();
    fixtures::add_service(&mut site.snapshot, "shop/taken", &vip, &port, &[]);
    site.publish().await;
    log::wait_for(&["cannot listen", "shop/taken", "listen on one address only"]).await;
}

#[tokio::test]
#[ignore = "needs an idle machine; `make system` runs it"]
async fn a_busy_caller_reaches_a_permissive_server_that_speaks_first() {
    let world = World::new();
    let server = Site::start_with(&world, Some((backend("application").await, Mode::Permissive)));
    let network = FaultyNetwork::lagging(Duration::from_millis(30));
    let mut caller = Site::start_on(&world, Arc::new(network));

    caller.import(
        "shop/checkout",
        1,
        Protocol::Tcp,
        &[("home", &[server.inbound()])],
    );
    let export = caller
        .snapshot
        .exports
        .get_mut(&fixtures::key("shop/checkout"))
        .unwrap();
    let annotations = &mut Arc::make_mut(export).spec.annotations;
    annotations.insert(MTLS_ANNOTATION.into(), MTLS_REQUIRED.into());
    in_time(retry(|| TcpStream::connect(server.inbound()))).await;
    caller.publish().await;

    assert_eq!(reached(caller.listener(1)).await.as_deref(), Some("application"));
}
