//! The health path tells a global load balancer about drills and drains, and a drain sees the clients that still come.

use std::io::Write;
use std::net::TcpStream;
use std::thread;

use tombolo_test_support::eventually;

use super::address;
use super::site::{Site, read_until};
use crate::client::{LIMIT, curl, wait_for};
use crate::{AKS, EKS};

const PATH: &str = "/tombolo-health";

const WITHOUT_ROUTES: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: site, namespace: shop}
spec: {gatewayClassName: tombolo, listeners: [{name: http, protocol: HTTP, port: 8080}]}
";

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn public_traffic_follows_a_drill_and_a_drain() {
    let site = Site::start(&format!("health_path = '{PATH}'"));
    let tombolo = |line: &str| site.clusterset.tombolo(&Vec::from_iter(line.split(' ')));
    let edge = address(&site.clusterset, AKS, "shop", "http");
    assert_eq!(curl(edge, PATH, &[]).body().trim(), "ok");

    let drill = format!(
        "drill run --kind=cluster-down --target={AKS} --from={EKS} --service=shop/checkout --rate=5 --force \
         --baseline=1s --duration=2s --recovery=1s"
    );
    thread::scope(|scope| {
        scope.spawn(|| tombolo(&drill));
        wait_for(503, edge, PATH, &[]);
        assert_eq!(curl(edge, "/", &[]).status, 200);
    });
    wait_for(200, edge, PATH, &[]);
    eventually(LIMIT, "the drill is over", || {
        tombolo("drill show").stdout.contains("no drill")
    });

    let _older_than_the_drain = TcpStream::connect((site.edge.ip(), 7000)).expect("the edge accepts");
    let drained = tombolo(&format!("drain {AKS} --steps=0 --step-duration=1s --force"));
    assert!(
        drained.code == 0 && !drained.stdout.contains("switch"),
        "{drained:?}"
    );
    assert_eq!([PATH, "/"].map(|path| curl(edge, path, &[]).status), [503, 200]);
    assert_eq!(
        curl(site.edge, PATH, &[]).status,
        200,
        "no other cluster has this Gateway"
    );

    for line in [
        format!("shop/shop from {AKS}: 1 call in the last 10 s; public"),
        format!("shop/site from {AKS}: 1 open connection; public"),
        "no other place: no other cluster exports it".to_owned(),
    ] {
        eventually(LIMIT, &line, || tombolo("status").stdout.contains(&line));
    }

    let mut kept = TcpStream::connect(edge).expect("the edge accepts");
    eventually(3 * LIMIT, "a client with keep-alive must connect again", || {
        write!(kept, "HEAD {PATH} HTTP/1.1\r\nhost: shop\r\n\r\n").expect("the connection is open");
        read_until(&kept, "\r\n\r\n")
            .to_lowercase()
            .contains("connection: close")
    });

    assert_eq!(tombolo(&format!("undrain {AKS} --now")).code, 0);
    wait_for(200, edge, PATH, &[]);
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_drain_rolls_back_if_the_other_gateway_lacks_the_route() {
    let site = Site::start(&format!("health_path = '{PATH}'"));
    site.clusterset.apply(EKS, "site", WITHOUT_ROUTES);
    eventually(LIMIT, "the standby has the Gateway", || {
        let listed = site
            .clusterset
            .tombolo(&["get", "gateways", "--cluster", EKS])
            .stdout;
        listed.contains("site") && listed.contains("127.12.48.2:")
    });
    let standby = address(&site.clusterset, EKS, "site", "http");
    wait_for(200, standby, PATH, &[]);

    let drained = thread::scope(|scope| {
        let drain = scope.spawn(|| {
            site.clusterset
                .tombolo(&["drain", AKS, "--steps=0", "--step-duration=5s", "--force"])
        });
        while !drain.is_finished() {
            let is_healthy = curl(site.edge, PATH, &[]).status == 200;
            curl(if is_healthy { site.edge } else { standby }, "/", &[]);
        }
        drain.join().expect("the command runs")
    });

    assert!(
        drained.code == 1 && drained.stdout.contains("calls to shop/gateway-site"),
        "{drained:?}"
    );
    wait_for(200, site.edge, PATH, &[]);
}
