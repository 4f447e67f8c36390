//! Flows between clusters.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::operations::drill::DrillKind;
use tombolo_daemon::Seams;
use tombolo_gateway::Transport;
use tombolo_tunnel::{Endpoint, EndpointConfig, FlowHeader, NoFlows, OpenError, TransportChoice};

use crate::agent::count;
use crate::backend::{self, ask};
use crate::drills::drill;
use crate::http::Server;
use crate::world::{Service, Site, TIMEOUT, World, eventually, only};

const BOTH: [(&str, bool); 2] = [("aks", false), ("kind", false)];

/// Waits until `site` has counted a refusal. It counts after the client has got the reset.
async fn counts_refusal(site: &Site, refusal: &str) {
    eventually("the refusal is counted", async || {
        let line = format!("tombolo_gateway_refused_total{{refusal=\"{refusal}\"}} 1");
        site.metrics().await.contains(&line).then_some(())
    })
    .await;
}

async fn carries_both_ways(transport: Transport) {
    let world = World::new(&BOTH);
    let in_aks = world.backend("aks", 0);
    let in_kind = world.backend("kind", 0);
    let world = world
        .with(Service::tcp("a", 0).at("aks", [in_aks]))
        .with(Service::tcp("k", 1).at("kind", [in_kind]));
    backend::tcp(in_aks, "aks").await;
    backend::tcp(in_kind, "kind").await;
    let sites = world.start_all(transport).await;
    assert_eq!(ask(world.vip("aks", 1), "hello").await.unwrap(), "kind:hello");
    assert_eq!(ask(world.vip("kind", 0), "hello").await.unwrap(), "aks:hello");
    // The local export, without a tunnel.
    assert_eq!(ask(world.vip("aks", 0), "hello").await.unwrap(), "aks:hello");
    let long = "x".repeat(3_000_000);
    assert_eq!(
        ask(world.vip("aks", 1), &long).await.unwrap(),
        format!("kind:{long}")
    );
    let state = sites[0].http("/state").await.unwrap();
    assert!(
        state.contains(r#""cluster":"kind""#) && state.contains(r#""service":"shop/k""#),
        "{state}"
    );
    let ended = r#"tombolo_gateway_flows_total{direction="Outbound",outcome="Ended"} 2"#;
    eventually("flows are counted", async || {
        sites[0].metrics().await.contains(ended).then_some(())
    })
    .await;
}

#[tokio::test]
async fn tcp_flows_both_ways_over_quic() {
    carries_both_ways(Transport::Quic).await;
}

#[tokio::test]
async fn tcp_flows_both_ways_over_http2() {
    carries_both_ways(Transport::H2).await;
}

#[tokio::test]
async fn endpoints_that_require_mtls_never_get_plain_connections() {
    let world = World::new(&BOTH);
    let in_aks = world.backend("aks", 0);
    let in_kind = world.backend("kind", 0);
    let secured = |service: Service| Service {
        requires_mtls: true,
        ..service
    };
    let world = world
        .with(secured(Service::tcp("a", 0).at("aks", [in_aks])))
        .with(secured(Service::tcp("k", 1).at("kind", [in_kind])));
    // It answers a handshake with an error. A silent server would be waited for.
    Server::start(in_aks, "plain").await;
    backend::mtls(in_kind, "kind", &world.workload("kind")).await;
    let _sites = world.start_all(Transport::Quic).await;
    for from in ["aks", "kind"] {
        assert_eq!(ask(world.vip(from, 1), "hello").await.unwrap(), "kind:hello");
        let answer = ask(world.vip(from, 0), "hello").await;
        assert!(answer.is_err(), "{from}: {answer:?}");
    }
}

/// Pods may have no route to other clusters, and thousands of them would overload the gateways there.
#[tokio::test]
async fn sidecars_reach_other_clusters_through_their_own_gateway() {
    let world = World::new(&BOTH);
    let at = world.backend("kind", 0);
    let secured = Service {
        requires_mtls: true,
        ..Service::tcp("k", 0)
    };
    let world = world.with(secured.at("kind", [at]));
    backend::naming_callers(at, &world.workload("kind")).await;
    let sites = world.start_all(Transport::Auto).await;
    // The link between the gateways is up.
    eventually("kind answers", async || ask(world.vip("aks", 0), "").await.ok()).await;

    let sidecar = async |cluster: &str, gateway: &Site| {
        let config = EndpointConfig::sidecar(cluster.parse().unwrap());
        let identity = world.workload(cluster);
        let handler = Arc::new(NoFlows);
        let endpoint = Endpoint::bind(config, identity.clone(), Seams::host(), handler)
            .await
            .unwrap();
        let to = gateway.cluster.parse().unwrap();
        let tunnel = endpoint
            .dial(gateway.listen, &to, TransportChoice::Auto)
            .await
            .unwrap();
        let header = FlowHeader {
            service: ServiceKey::parse("shop/k").unwrap(),
            port: world.vip("aks", 0).port(),
            protocol: Protocol::Tcp,
            endpoint: None,
            hostname: None,
            source: identity.id(),
            client: SocketAddr::from(([127, 0, 0, 1], 40_000)),
            is_http1: false,
            payload: Default::default(),
            client_hello: None,
            places: None,
            pod: Default::default(),
            caller: None,
            cluster: Some("kind".parse().unwrap()),
        };
        let flow = tunnel.open(&header).await?;
        Ok::<_, OpenError>((endpoint, flow))
    };
    let (_endpoint, mut flow) = sidecar("aks", &sites[0]).await.unwrap();
    flow.write_all(b"hello").await.unwrap();
    flow.shutdown().await.unwrap();
    let mut answer = String::new();
    flow.read_to_string(&mut answer).await.unwrap();
    assert_eq!(answer, format!("{}:hello", world.workload("aks").id()));

    let refused = sidecar("kind", &sites[0]).await.err().unwrap().to_string();
    assert!(refused.contains("only sidecars of this cluster"), "{refused}");
}

#[tokio::test]
async fn the_exporter_refuses_calls_without_an_export_or_grant() {
    let world = World::new(&BOTH);
    let at = world.backend("kind", 0);
    let stale = Service {
        stale_exporters: BTreeSet::from(["kind"]),
        ..Service::tcp("stale", 0)
    };
    let private = Service {
        granted: Some(BTreeSet::from(["gke"])),
        ..Service::tcp("private", 1)
    };
    let world = world.with(stale.at("kind", [at])).with(private.at("kind", [at]));
    backend::tcp(at, "kind").await;
    let sites = world.start_all(Transport::Auto).await;
    for vip in [0, 1] {
        let error = ask(world.vip("aks", vip), "hello").await.unwrap_err();
        assert_eq!(
            error.kind(),
            std::io::ErrorKind::ConnectionReset,
            "the client sees a reset"
        );
    }
    let metrics = sites[1].metrics().await;
    assert!(
        metrics.contains("tombolo_build_info{role=\"gateway\","),
        "{metrics}"
    );
    for refusal in ["not_exported", "not_granted"] {
        counts_refusal(&sites[1], refusal).await;
    }
}

#[tokio::test]
async fn a_port_that_is_no_longer_exported_is_refused_with_a_reason() {
    let world = World::new(&BOTH);
    let at = world.backend("kind", 0);
    let world = world.with(Service::tcp("web", 0).at("kind", [at]));
    backend::tcp(at, "kind").await;
    let mut sites = world.start_all(Transport::Auto).await;
    let vip = world.vip("aks", 0);
    assert_eq!(ask(vip, "q").await.unwrap(), "kind:q");
    let changed = sites[1].change(|snapshot| {
        only(&mut snapshot.exports).spec.ports[0].port += 1;
    });
    // A flow that arrives during the change is admitted, and then refused because it finds no endpoint.
    let version = format!(r#""local":{},"#, changed.version.local);
    eventually("the gateway has the new snapshot", async || {
        let state = sites[1].http("/state").await.unwrap();
        state.contains(&version).then_some(())
    })
    .await;
    let error = ask(vip, "q").await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    counts_refusal(&sites[1], "not_exported").await;
    // The drill report has the same reason as the log.
    let update = drill(DrillKind::LinkCut, "kind", [500, 100, 100]);
    sites[0].agent.drills.send_replace(update);
    let report = tokio::time::timeout(TIMEOUT, sites[0].agent.reports.recv()).await;
    let report = report.unwrap().unwrap();
    let reason = format!("shop/web of kind has no port {}/TCP", vip.port());
    assert!(
        report.samples[0].failure.contains(&reason),
        "{reason} in {:?}",
        report.samples[0]
    );
}

#[tokio::test]
async fn a_stand_in_address_reaches_only_its_endpoint() {
    let world = World::new(&BOTH);
    let backends = [world.backend("kind", 0), world.backend("kind", 1)];
    let headless = Service {
        headless: true,
        ..Service::tcp("db", 0)
    };
    let world = world.with(headless.at("kind", backends));
    backend::tcp(backends[0], "db-0").await;
    backend::tcp(backends[1], "db-1").await;
    let _sites = world.start_all(Transport::Auto).await;
    for (number, name) in [(0, "db-0"), (1, "db-1")] {
        let stand_in = SocketAddr::new(world.stand_in("aks", number), backends[0].port());
        for _ in 0..5 {
            assert_eq!(ask(stand_in, "q").await.unwrap(), format!("{name}:q"));
        }
    }
}

#[tokio::test]
async fn local_endpoints_come_first_and_remote_ones_are_the_fallback() {
    let world = World::new(&BOTH);
    let here = world.backend("aks", 0);
    let there = world.backend("kind", 0);
    let world = world.with(Service::tcp("both", 0).at("aks", [here]).at("kind", [there]));
    let own = backend::tcp(here, "aks").await;
    backend::tcp(there, "kind").await;
    let _sites = world.start_all(Transport::Auto).await;
    let vip = world.vip("aks", 0);
    for _ in 0..20 {
        assert_eq!(ask(vip, "q").await.unwrap(), "aks:q");
    }
    own.abort();
    eventually("the local backend has stopped", async || {
        tokio::net::TcpStream::connect(here).await.is_err().then_some(())
    })
    .await;
    for _ in 0..20 {
        assert_eq!(ask(vip, "q").await.unwrap(), "kind:q");
    }
}

#[tokio::test]
async fn the_exporter_tries_the_next_endpoint_if_one_refuses() {
    let world = World::new(&BOTH);
    let backends = [world.backend("kind", 0), world.backend("kind", 1)];
    let world = world.with(Service::tcp("k", 0).at("kind", backends));
    backend::tcp(backends[1], "second").await;
    let _sites = world.start_all(Transport::Auto).await;
    let mut answers = Vec::new();
    for _ in 0..30 {
        answers.push(ask(world.vip("aks", 0), "").await.unwrap());
    }
    assert_eq!(
        count(answers.iter().map(String::as_str)),
        [("second:".to_owned(), 30)].into()
    );
}

async fn udp_flows_keep_their_endpoint(transport: Transport) {
    let world = World::new(&BOTH);
    let backends = [world.backend("kind", 0), world.backend("kind", 1)];
    let world = world.with(
        Service {
            protocol: Protocol::Udp,
            ..Service::tcp("dns", 0)
        }
        .at("kind", backends),
    );
    backend::udp(backends[0], "one").await;
    backend::udp(backends[1], "two").await;
    let mut sites = world.start_all(transport).await;
    for _ in 0..3 {
        let client = UdpSocket::bind((std::net::Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        // A connected socket receives only replies from the address that was asked.
        client.connect(world.vip("aks", 0)).await.unwrap();
        let mut names = BTreeSet::new();
        for length in [1, 100, 1_500, 9_000, 60_000] {
            let question = "q".repeat(length);
            client.send(question.as_bytes()).await.unwrap();
            let mut buffer = vec![0; 65_536];
            let length = tokio::time::timeout(TIMEOUT, client.recv(&mut buffer))
                .await
                .unwrap()
                .unwrap();
            let answer = String::from_utf8(buffer[..length].to_vec()).unwrap();
            let (name, echoed) = answer.split_once(':').unwrap();
            assert_eq!(echoed, question);
            names.insert(name.to_owned());
        }
        assert_eq!(names.len(), 1, "a flow keeps its endpoint");
    }
    sites.pop().unwrap().end().await;
    eventually("the flows have ended with their tunnel", async || {
        let ended = r#"udp_flows_total{direction="Outbound",outcome="ResetByTunnel"} 3"#;
        sites[0].metrics().await.contains(ended).then_some(())
    })
    .await;
}

#[tokio::test]
async fn udp_flows_keep_their_endpoint_over_quic() {
    udp_flows_keep_their_endpoint(Transport::Quic).await;
}

#[tokio::test]
async fn udp_flows_keep_their_endpoint_over_http2() {
    udp_flows_keep_their_endpoint(Transport::H2).await;
}

#[tokio::test]
async fn only_udp_flows_take_quic_by_default() {
    check_that_only_udp_flows_take_quic(false).await;
}

#[tokio::test]
async fn only_udp_flows_take_quic_to_a_cluster_that_only_dials_out() {
    check_that_only_udp_flows_take_quic(true).await;
}

async fn check_that_only_udp_flows_take_quic(only_dials_out: bool) {
    let world = World::new(&[("aks", false), ("kind", only_dials_out)]);
    let in_kind = world.backend("kind", 0);
    let service = Service {
        protocol: Protocol::Udp,
        ..Service::tcp("dns", 0)
    };
    let world = world.with(service.at("kind", [in_kind]));
    backend::udp(in_kind, "kind").await;
    let sites = world.start_all(Transport::Auto).await;

    let packets = async || {
        let metrics = sites[0].metrics().await;
        let line = metrics
            .lines()
            .find(|line| line.starts_with("tombolo_gateway_link_sent_packets_total{"))?;
        line.rsplit(' ').next()?.parse::<u64>().ok()
    };
    eventually("the link uses TCP", async || {
        (sites[0].links.current()["kind"].transport == "h2").then_some(())
    })
    .await;
    let before = eventually("the load is measured", &packets).await;

    // A first flow may have taken TCP on a busy machine.
    eventually("QUIC has carried 2,000 datagrams", async || {
        let client = UdpSocket::bind((std::net::Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        for _ in 0..200 {
            client.send_to(b"q", world.vip("aks", 0)).await.unwrap();
            tokio::time::timeout(TIMEOUT, client.recv(&mut [0; 16]))
                .await
                .unwrap()
                .unwrap();
        }
        packets().await.filter(|sent| *sent > before + 2_000)
    })
    .await;
    assert_eq!(sites[0].links.current()["kind"].transport, "h2");
}

#[tokio::test]
async fn a_cluster_that_only_dials_out_is_reached() {
    let world = World::new(&[("aks", false), ("kind", true)]);
    let in_aks = world.backend("aks", 0);
    let in_kind = world.backend("kind", 0);
    let world = world
        .with(Service::tcp("a", 0).at("aks", [in_aks]))
        .with(Service::tcp("k", 1).at("kind", [in_kind]));
    backend::tcp(in_aks, "aks").await;
    backend::tcp(in_kind, "kind").await;
    for transport in [Transport::Quic, Transport::H2] {
        let sites = world.start_all(transport).await;
        assert_eq!(ask(world.vip("aks", 1), "q").await.unwrap(), "kind:q");
        assert_eq!(ask(world.vip("kind", 0), "q").await.unwrap(), "aks:q");
        let links = sites[0].links.current();
        assert!(links["kind"].reversed, "{links:?}");
        for site in sites {
            site.end().await;
        }
    }
}
