//! A hash of the address means the client, also behind a trusted proxy.

use std::collections::BTreeSet;

use tombolo_test_support::eventually;

use super::site::{MANIFESTS, Site};
use crate::client::LIMIT;

/// The policy comes before that of the demo by its name.
const HASHED: &str = "
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: hashed, namespace: shop}
spec:
  parentRefs: [{name: site}]
  rules: [{matches: [{path: {value: /hashed}}], backendRefs: [{name: checkout, port: 8080}]}]
---
apiVersion: mesh.tombolo.io/v1alpha1
kind: TrafficPolicy
metadata: {name: by-address, namespace: shop}
spec:
  targetRefs: [{kind: Service, name: checkout}]
  loadBalancing: {algorithm: ConsistentHash, hashOn: {address: true}}
";

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn each_client_of_a_proxy_keeps_an_endpoint_of_its_own() {
    let site = Site::start_with("", &format!("{MANIFESTS}{HASHED}"));
    let endpoints = || -> Vec<String> {
        let answers = (1..=24).map(|host| site.call(&format!("192.0.2.{host}"), "/hashed", &[]));
        answers.map(|answer| answer.body().to_owned()).collect()
    };

    eventually(
        LIMIT,
        "the clients are spread, and each keeps its endpoint",
        || {
            let first = endpoints();
            let is_served = first.iter().all(|body| body.starts_with("checkout from"));
            is_served && BTreeSet::from_iter(&first).len() > 1 && first == endpoints()
        },
    );
}
