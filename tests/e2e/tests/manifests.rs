//! Manifests as people have them: printed by `kubectl`, written for a server outside Kubernetes, or with a mistake that once went
//! unnoticed.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use serde_json::Value;
use tombolo_test_support::{Clusterset, dig, http_get, within};

use crate::{AKS, EKS};

const DEADLINE: Duration = Duration::from_secs(10);

/// A Service and its export in namespace `shop`. The Service has port `http` 8070.
const EXPORTED: &str = "apiVersion: v1
kind: Service
metadata: {name: NAME, namespace: shop}
spec: {ports: [{name: http, port: 8070}]}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: NAME, namespace: shop}
---
";

/// `kubectl get service,endpointslice,serviceexport -o yaml`, with the endpoint of a sample backend.
const LIST: &str = "apiVersion: v1
items:
- apiVersion: v1
  kind: Service
  metadata: {name: orders, namespace: shop, resourceVersion: \"48213\"}
  spec:
    clusterIP: 10.96.14.7
    ports: [{name: http, port: 8070, protocol: TCP, targetPort: 8080}]
    selector: {app: orders}
- addressType: IPv4
  apiVersion: discovery.k8s.io/v1
  endpoints:
  - addresses: [127.12.1.1]
    conditions: {ready: true, serving: true, terminating: false}
  kind: EndpointSlice
  metadata: {name: orders-9kx2v, namespace: shop, labels: {kubernetes.io/service-name: orders}}
  ports: [{name: http, port: 8080, protocol: TCP}]
- apiVersion: multicluster.x-k8s.io/v1alpha1
  kind: ServiceExport
  metadata: {name: orders, namespace: shop}
kind: List
metadata: {resourceVersion: \"\"}
";

fn exported(name: &str, rest: &str) -> String {
    EXPORTED.replace("NAME", name) + rest
}

fn slice(name: &str, ports: &str, addresses: &[String]) -> String {
    let endpoints: Vec<String> = addresses
        .iter()
        .map(|address| format!("{{addresses: [{address}]}}"))
        .collect();
    format!(
        "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {{name: {name}-1, namespace: shop, labels: {{kubernetes.io/service-name: {name}}}}}\naddressType: IPv4\nports: [{ports}]\nendpoints: [{}]\n",
        endpoints.join(", ")
    )
}

fn write(clusterset: &Clusterset, file: &str, text: &str) {
    let path = clusterset.clusters().join(EKS).join("manifests").join(file);
    std::fs::write(path, text).expect("written");
}

/// Calls `service` from another cluster until it answers.
fn call(clusterset: &Clusterset, service: &str) -> String {
    let name = format!("{service}.shop.svc.clusterset.local");
    within(DEADLINE, &format!("{service} answers"), || {
        let answer = dig(clusterset.dns(AKS), &name, "A", &[]);
        let address = answer.addresses().first().copied().ok_or("no address")?;
        http_get(SocketAddr::new(address, 8070)).map_err(|error| error.to_string())
    })
    .0
}

/// Waits until `status` has a finding with `message`, and returns whether the finding is a problem.
fn finding(clusterset: &Clusterset, message: &str) -> bool {
    within(DEADLINE, message, || {
        let status = clusterset.tombolo(&["status", "-o", "json"]).json();
        let findings = status["findings"].as_array().cloned().unwrap_or_default();
        let has_message = |finding: &&Value| {
            finding["message"]
                .as_str()
                .is_some_and(|text| text.contains(message))
        };
        let found = findings.iter().find(has_message).cloned();
        found
            .map(|finding| finding["severity"] == "problem")
            .ok_or(status)
    })
    .0
}

#[test]
#[ignore = "needs dig and a network namespace; `make e2e` runs it"]
fn manifests_of_every_origin_are_served() {
    let mut clusterset = Clusterset::start();
    let status = clusterset.tombolo(&["status"]);
    assert!(status.stdout.ends_with("no problems found\n"), "{status:?}");

    write(&clusterset, "orders.yaml", LIST);
    assert!(call(&clusterset, "orders").ends_with("at 127.12.1.1:8080"));
    let endpoints = "apiVersion: v1\nkind: Endpoints\nmetadata: {name: legacy, namespace: shop}\nsubsets: [{addresses: [{ip: 127.12.1.1}], ports: [{name: http, port: 8080}]}]\n";
    write(&clusterset, "legacy.yaml", &exported("legacy", endpoints));
    assert!(call(&clusterset, "legacy").ends_with("at 127.12.1.1:8080"));

    // An application of the user, and an endpoint on another machine.
    let own = TcpListener::bind("127.12.1.90:8080").expect("a listener");
    std::thread::spawn(move || {
        for stream in own.incoming() {
            let mut stream = stream.expect("a connection");
            let _ = stream.read(&mut [0; 1024]);
            let _ =
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nConnection: close\r\n\r\nmine\n");
        }
    });
    let port = "{name: http, port: 8080}";
    write(
        &clusterset,
        "mine.yaml",
        &exported("mine", &slice("mine", port, &["127.12.1.90".into()])),
    );
    write(
        &clusterset,
        "far.yaml",
        &exported("far", &slice("far", port, &["192.0.2.1".into()])),
    );
    assert_eq!(call(&clusterset, "mine"), "mine");
    assert_eq!(clusterset.stop(), 0);
    clusterset.up();
    let printed = clusterset.printed();
    assert!(
        printed.contains("192.0.2.1:8080 (far), 127.12.1.90:8080 (mine)"),
        "{printed}"
    );
    assert_eq!(call(&clusterset, "mine"), "mine");
}

#[test]
#[ignore = "needs dig and a network namespace; `make e2e` runs it"]
fn services_that_cannot_be_called_are_findings() {
    let clusterset = Clusterset::start();
    write(
        &clusterset,
        "pg.yaml",
        &exported("pg", &slice("pg", "{port: 8080}", &["127.12.1.1".into()])),
    );
    let mismatch = "no slice of shop/pg has port http (TCP)";
    assert!(finding(&clusterset, mismatch));
    let explained = clusterset.tombolo(&["explain", "shop/pg", "--from", AKS]);
    assert!(
        explained.code == 0 && explained.stdout.contains(mismatch),
        "{explained:?}"
    );
    assert!(clusterset.tombolo(&["check"]).stdout.contains(mismatch));
    let endpoints = clusterset.json(&["get", "endpoints"]);
    let mut endpoints = endpoints["items"].as_array().expect("a list").iter();
    let pg = endpoints
        .find(|endpoint| endpoint["service"] == "shop/pg")
        .expect("an endpoint");
    assert_eq!(pg["verdicts"][AKS], "not imported");

    write(&clusterset, "empty.yaml", &exported("empty", ""));
    assert!(finding(&clusterset, "shop/empty has no endpoints"));

    let addresses: Vec<String> = (1..=77).map(|last| format!("127.12.9.{last}")).collect();
    let headless = |name: &str, ports: &str, addresses: &[String]| {
        let spec = format!("{{clusterIP: None, ports: [{ports}]}}");
        exported(name, &slice(name, ports, addresses)).replace("{ports: [{name: http, port: 8070}]}", &spec)
    };
    write(
        &clusterset,
        "fleet.yaml",
        &headless("fleet", "{name: http, port: 8080}", &addresses),
    );
    assert!(!finding(&clusterset, "only 64 of 77"));
    write(&clusterset, "pods.yaml", &headless("pods", "", &addresses[..1]));
    assert!(!finding(
        &clusterset,
        "clusters of other networks reach only declared ports"
    ));

    // A server of the user that listens on all addresses.
    let _taken = TcpListener::bind("0.0.0.0:8071").expect("a listener");
    let port = "{name: http, port: 8080}";
    let taken = exported("taken", &slice("taken", port, &["127.12.1.1".into()])).replace("8070", "8071");
    write(&clusterset, "taken.yaml", &taken);
    let cannot_listen = "shop/taken cannot be called at port 8071/TCP";
    assert!(finding(&clusterset, cannot_listen));
    assert!(clusterset.tombolo(&["check"]).stdout.contains(cannot_listen));
    let explained = clusterset.tombolo(&["explain", "shop/taken", "--from", AKS]);
    assert!(
        explained.code == 0 && explained.stdout.contains(cannot_listen),
        "{explained:?}"
    );
    assert!(!explained.stdout.contains("100% of new flows"), "{explained:?}");

    write(&clusterset, "SHOP.YAML", "");
    assert!(!finding(&clusterset, "are not read: SHOP.YAML"));
    assert!(
        clusterset
            .tombolo(&["check"])
            .stdout
            .contains("SHOP.YAML: is not read")
    );
    let explained = clusterset.tombolo(&["explain", "shop/checkout", "--from", AKS]);
    assert!(
        explained.stdout.contains("are not read: SHOP.YAML"),
        "{explained:?}"
    );
}
