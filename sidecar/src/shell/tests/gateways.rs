//! Gateways that are shutting down, and tunnels that are replaced.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::{ClusterId, LinkState};
use tombolo_daemon::Seams;
use tombolo_pool::links::{LinkSettings, PeerCluster};
use tombolo_pool::{Dialler, Pool, Request};
use tombolo_tunnel::{
    Endpoint, EndpointConfig, FlowHeader, LocalIdentity, NoFlows, OpenError, Refusal, Tunnel,
};

use super::site::{PORT, Remote, Site, World, in_time, name_of, reached};
use tombolo_test_support::fixtures::{cluster, key};

#[tokio::test]
async fn flows_avoid_a_gateway_that_is_draining() {
    let world = World::new();
    let mut draining = Remote::start(&world, "gke", Some(Refusal::Draining)).await;
    let running = Remote::start(&world, "gke", None).await;
    let far = Remote::start(&world, "eks", None).await;
    let remote: [SocketAddr; 1] = ["10.0.0.7:80".parse().unwrap()];
    // Each sidecar has a different order of equal gateways. Start new ones until one tries the draining gateway first.
    while draining.headers.try_recv().is_err() {
        let mut site = Site::start(&world);
        site.member("gke", &[draining.address, running.address]);
        site.member("eks", &[far.address]);
        site.import(
            "shop/checkout",
            1,
            Protocol::Tcp,
            &[("gke", &remote), ("eks", &remote)],
        );
        site.link(&[("gke", LinkState::Up, 1), ("eks", LinkState::Up, 30)]);
        site.publish().await;
        for _ in 0..5 {
            assert_eq!(reached(site.listener(1)).await.as_deref(), Some("gke"));
        }
    }
}

/// The gateways of a workload that knows one gateway of `gke`.
struct Caller {
    world: World,
    gke: Remote,
    identity: LocalIdentity,
    pool: Pool,
    remote: ClusterId,
}

impl Caller {
    async fn new() -> Self {
        let world = World::new();
        let gke = Remote::start(&world, "gke", None).await;
        let identity = world.identity("home", CALLER);
        let config = EndpointConfig::sidecar(cluster("home"));
        let endpoint = Endpoint::bind(config, identity.clone(), Seams::host(), Arc::new(NoFlows));
        let pool = Pool::new(Seams::host());
        let mut dialler = Dialler::new(pool.clone(), endpoint.await.unwrap(), LinkSettings::of_sidecar(0));

        let target = PeerCluster {
            addresses: vec![gke.address],
            ..PeerCluster::default()
        };
        dialler.set_targets(&[(cluster("gke"), target)].into());
        tokio::spawn(async move {
            loop {
                dialler.update();
                dialler.changed().await.unwrap();
            }
        });

        Self {
            world,
            gke,
            identity,
            pool,
            remote: cluster("gke"),
        }
    }

    fn header(&self) -> FlowHeader {
        FlowHeader {
            service: key("shop/checkout"),
            port: PORT,
            protocol: Protocol::Tcp,
            endpoint: None,
            hostname: None,
            source: self.identity.id(),
            client: SocketAddr::from(([127, 0, 0, 1], 40_000)),
            is_http1: false,
            payload: Default::default(),
            client_hello: None,
            places: None,
            pod: Default::default(),
            caller: None,
            cluster: None,
        }
    }

    /// Opens a flow as the proxy does: if a tunnel accepts no flows, it tries the next one.
    async fn open<F, T>(&self, open: impl Fn(Tunnel) -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, OpenError>>,
    {
        let mut tried = BTreeSet::new();
        loop {
            let next = self.pool.next(Request {
                cluster: &self.remote,
                protocol: Protocol::Tcp,
                tried: &tried,
                wait: Duration::from_secs(1),
                on_delay: &|| (),
            });
            let tunnel = next.await.map_err(|none| none.to_string())?;
            tried.insert(tunnel.id());
            match open(tunnel).await {
                Err(error) if error.is_of_tunnel() => {}
                opened => return opened.map_err(|error| error.to_string()),
            }
        }
    }
}

const CALLER: &str = "ns/shop/sa/client";

#[tokio::test]
async fn a_flow_uses_the_new_tunnel_if_its_tunnel_is_replaced_first() {
    let caller = Caller::new().await;
    let tries = AtomicUsize::new(0);
    let opened = caller.open(|tunnel| {
        let caller = &caller;
        let tries = &tries;
        async move {
            if tries.fetch_add(1, Ordering::Relaxed) == 0 {
                caller.identity.renew(caller.world.leaf("home", CALLER));
                tunnel.closed().await;
            }
            tunnel.open(&caller.header()).await
        }
    });
    let mut flow = in_time(opened).await.unwrap();
    assert_eq!(name_of(&mut flow).await.as_deref(), Some("gke"));
    // The tunnel of the probes is replaced too.
    assert!((2..=3).contains(&tries.into_inner()));
}

#[tokio::test]
async fn an_old_tunnel_is_used_until_its_replacement_answers() {
    let caller = Caller::new().await;
    let header = caller.header();
    let open = async || {
        let opened = caller.open(|tunnel| {
            let header = header.clone();
            async move { tunnel.open(&header).await.map(|_| tunnel) }
        });
        in_time(opened).await.unwrap()
    };
    let first = open().await;

    // A certificate of another clusterset, which no gateway accepts.
    caller.identity.renew(World::new().leaf("home", CALLER));
    let has_failed = || !caller.pool.view().clusters["gke"].addresses[0].reason.is_empty();
    in_time(async {
        while !has_failed() {
            open().await;
        }
    })
    .await;

    assert!(first.is_usable() && open().await.is_outdated());
}

#[tokio::test]
async fn a_flow_waits_for_a_new_tunnel_if_its_tunnel_is_lost_first() {
    let caller = Caller::new().await;
    let tries = AtomicUsize::new(0);
    let opened = caller.open(|tunnel| {
        let caller = &caller;
        let tries = &tries;
        async move {
            if tries.fetch_add(1, Ordering::Relaxed) == 0 {
                tunnel.close("simulated timeout");
            }
            tunnel.open(&caller.header()).await
        }
    });
    let mut flow = in_time(opened).await.unwrap();
    assert_eq!(name_of(&mut flow).await.as_deref(), Some("gke"));
    assert_eq!(tries.into_inner(), 2);
}

#[tokio::test]
async fn a_flow_to_a_gateway_that_stays_down_fails() {
    let caller = Caller::new().await;
    let tries = AtomicUsize::new(0);
    let opened = caller.open(|tunnel| {
        let caller = &caller;
        let tries = &tries;
        async move {
            tries.fetch_add(1, Ordering::Relaxed);
            caller.gke.endpoint.drain(Seams::host().clock.now()).await;
            tunnel.close("simulated timeout");
            tunnel.open(&caller.header()).await
        }
    });
    assert!(in_time(opened).await.is_err());
    assert!(
        tries.into_inner() <= 2,
        "there is one tunnel for flows and one for probes"
    );
}

#[tokio::test]
async fn a_flow_in_a_replaced_tunnel_is_reset_if_its_gateway_is_lost_and_it_has_another_place() {
    let caller = Caller::new().await;
    let open = async || {
        let opened = caller.open(|tunnel| {
            let header = caller.header();
            async move { tunnel.open(&header).await }
        });
        in_time(opened).await.unwrap()
    };
    let mut flow = open().await;
    assert_eq!(name_of(&mut flow).await.as_deref(), Some("gke"));
    caller.identity.renew(caller.world.leaf("home", CALLER));
    while !flow.path().is_leaving() {
        open().await;
    }
    flow.path().set_alternative(|| true);
    caller.gke.endpoint.set_cut([cluster("home")].into(), true);
    let reset = tokio::time::timeout(2 * tombolo_tunnel::liveness::RESET_AFTER, flow.read_u8()).await;
    assert!(reset.expect("a reset within the timeout").is_err());
}

#[tokio::test]
async fn clients_that_stop_reading_do_not_stop_the_other_flows_of_their_tunnel() {
    use tokio::io::AsyncReadExt;

    let caller = Caller::new().await;
    let header = &FlowHeader {
        port: super::site::DOWNLOAD_PORT,
        ..caller.header()
    };
    let mut stalled = Vec::new();
    for _ in 0..80 {
        let opened = caller.open(|tunnel| async move { tunnel.open(header).await });
        let mut flow = in_time(opened).await.unwrap();
        in_time(flow.read_exact(&mut [0; 4096])).await.unwrap();
        stalled.push(flow);
    }
}

#[tokio::test]
async fn a_full_tunnel_causes_another_dial() {
    let caller = Caller::new().await;
    let header = &caller.header();
    let open = || caller.open(|tunnel| async move { tunnel.open(header).await });

    let burst = (0..3 * tombolo_tunnel::limits::FLOWS_PER_SIDECAR).map(|_| open());
    let flows = in_time(futures_util::future::try_join_all(burst)).await;

    assert_eq!(
        name_of(flows.unwrap().last_mut().unwrap()).await.as_deref(),
        Some("gke")
    );
}
