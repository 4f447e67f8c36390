//! Routes that name a port which their backend does not have.

use std::fs;
use std::net::SocketAddr;

use tombolo_test_support::{Clusterset, eventually, tcp_bytes, within};

use crate::client::{LIMIT, listener};
use crate::{AKS, ONE_BROKER, edge};

/// `invoices` runs only in another cluster, so only its import has the ports.
const ROUTES: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: inside, namespace: shop}
spec:
  parentRefs: [{group: '', kind: Service, name: invoices}]
  rules: [{backendRefs: [{name: invoices, port: 9999}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: outside, namespace: shop}
spec:
  parentRefs: [{name: shop}]
  hostnames: [wrong.example]
  rules: [{backendRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: checkout, port: 9998}]}]
---
apiVersion: v1
kind: Service
metadata: {name: store, namespace: shop}
spec: {ports: [{name: tcp, port: 7100}]}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: store, namespace: shop}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: connections, namespace: shop}
spec:
  hosts: [store]
  tcp: [{route: [{destination: {host: internal, port: {number: 9997}}}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: flows, namespace: shop}
spec:
  gatewayClassName: tombolo
  listeners: [{name: tcp, protocol: TCP, port: 7000}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: flows, namespace: shop}
spec:
  parentRefs: [{name: flows}]
  rules: [{backendRefs: [{name: internal, port: 9996}]}]
---
apiVersion: mesh.tombolo.io/v1alpha1
kind: TelemetryPolicy
metadata: {name: log, namespace: tombolo-system}
spec: {accessLog: {calls: Errors}}
";

#[test]
fn check_and_the_proxies_name_a_wrong_port() {
    let mut clusterset = Clusterset::relocated();
    // The edge would serve the port 80 at 8080, which another program may have.
    let gateway = include_str!("../../../clusters/local/aks-westeurope/manifests/gateway.yaml");
    clusterset.apply(AKS, "gateway", &gateway.replace("port: 80\n", "port: 7080\n"));
    clusterset.apply(AKS, "wrong-ports", ROUTES);
    // The edge logs a connection without a backend only at this level.
    clusterset.set_variable("TOMBOLO_LOG", "info,tombolo_proxy::edge=debug".to_owned());
    clusterset.up_with(&[ONE_BROKER]);

    let invoices = listener(&clusterset, AKS, "invoices");
    within(LIMIT, "the sidecar's response names the port", || {
        let response = call(invoices);
        let is_named = response.starts_with("HTTP/1.1 500") && response.contains("shop/invoices:9999");
        is_named.then_some(()).ok_or(response)
    });

    let store = listener(&clusterset, AKS, "store");
    await_log(&clusterset, "sidecar", store, "shop/internal:9997");

    // The clients of the edge are strangers, so they learn only the status.
    let requests = edge::address(&clusterset, AKS, "shop", "http");
    await_log(&clusterset, "edge", requests, "shop/checkout:9998");
    let response = call(requests);
    assert!(
        response.starts_with("HTTP/1.1 500") && !response.contains("checkout"),
        "{response}"
    );

    let flows = edge::address(&clusterset, AKS, "flows", "tcp");
    await_log(&clusterset, "edge", flows, "shop/internal:9996");

    let printed = clusterset.tombolo(&["check"]).stdout;
    for finding in [
        "HTTPRoute/shop/inside: the ServiceImport shop/invoices has no port 9999 (it has 8081)",
        "HTTPRoute/shop/outside: the ServiceImport shop/checkout has no port 9998 (it has 8080)",
        "VirtualService/shop/connections: the Service shop/internal has no port 9997 (it has 8083)",
        "TCPRoute/shop/flows: the Service shop/internal has no port 9996 (it has 8083)",
    ] {
        assert!(
            printed.contains(&clusterset.relocate(finding)),
            "{finding}: {printed}"
        );
    }
}

/// The response to a request. It is empty if the connection fails.
fn call(address: SocketAddr) -> String {
    let request = b"GET / HTTP/1.1\r\nHost: wrong.example\r\nConnection: close\r\n\r\n";
    let response = tcp_bytes(address, request, LIMIT).unwrap_or_default();

    String::from_utf8_lossy(&response).into_owned()
}

/// Calls `address` until the log of `role` names `port`.
fn await_log(clusterset: &Clusterset, role: &str, address: SocketAddr, port: &str) {
    let file = clusterset.data_dir().join(format!("logs/{AKS}-{role}.log"));

    eventually(LIMIT, &format!("the {role} logs {port}"), || {
        call(address);
        fs::read_to_string(&file).is_ok_and(|log| log.contains(port))
    });
}
