//! Manifests with Gateways, routes and their policies. The first line is the host and the path of a request.
//!
//! - A valid Gateway serves its route, whatever other namespaces contain.
//! - Routes that a Gateway finds for a request have a rule for it.
//! - A policy for the edge means the same after its way through a snapshot.

use rand::SeedableRng;
use rand::rngs::StdRng;
use tombolo_discovery::manifest::{ManifestFile, read};
use tombolo_edge_rules::{Routing, gateways, strays};
use tombolo_traffic::decide::Availability;
use tombolo_traffic::{Request, decide};
use tombolo_traffic_api::{Object, Policies};

use crate::Target;

/// The YAML parser needs several times the size of the text.
pub const TARGET: Target = Target {
    name: "gateways",
    run,
    input_max: 8 * 1024,
    memory_max: 64 << 20,
};

/// No input guesses this namespace.
const NAMESPACE: &str = "valid-7c1e94d2b6a8";

const VALID_FILE: &str = "\
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: good, namespace: NAMESPACE},
 spec: {gatewayClassName: tombolo, listeners: [{name: http, protocol: HTTP, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: good, namespace: NAMESPACE},
 spec: {parentRefs: [{name: good}], rules: [{backendRefs: [{name: web, port: 80}]}]}}
";

#[derive(Debug)]
struct Get<'a>(&'a str, &'a str);

impl Request for Get<'_> {
    fn method(&self) -> &str {
        "GET"
    }

    fn authority(&self) -> &str {
        self.0
    }

    fn path(&self) -> &str {
        self.1
    }

    fn query(&self) -> Option<&str> {
        None
    }

    fn header(&self, _: &str) -> Option<&[u8]> {
        None
    }
}

fn run(input: &[u8]) {
    let (line, rest) = input.split_at(input.iter().position(|byte| *byte == b'\n').unwrap_or(0));
    let line = String::from_utf8_lossy(line);
    let (host, path) = line.find('/').map_or((&*line, "/"), |at| line.split_at(at));
    let request = Get(host, path);
    let valid = VALID_FILE.replace("NAMESPACE", NAMESPACE);
    let manifests = read(
        &[("0.yaml", valid.as_bytes()), ("1.yaml", rest)].map(|(name, content)| ManifestFile {
            name: name.to_owned(),
            content: Ok(content.to_vec()),
        }),
    );
    let documents: Vec<_> = manifests.edge.into_values().collect();
    assert!(strays(&documents).len() <= documents.len());
    let objects: Vec<Object> = manifests
        .policies
        .into_values()
        .map(|policy| policy.object)
        .collect();
    for object in objects.iter().filter(|object| object.is_for_edge()) {
        let decoded = Object::decode(&object.encode(), object.created_ms).expect("it can be read");
        assert_eq!(
            (&decoded.name, &decoded.spec["targetRefs"]),
            (&object.name, &object.spec["targetRefs"])
        );
    }
    let policies = Policies::for_any_caller(&objects);
    let all = gateways(&documents);
    let good = all.iter().find(|one| one.name.namespace.as_str() == NAMESPACE);
    let routing = good
        .expect("it is served")
        .routing(80, None, &Get("shop.example", "/"));
    assert!(matches!(routing, Routing::Routes(_)));
    for gateway in &all {
        for listener in &gateway.listeners {
            let server_name = listener.protocol.is_tls().then_some(host);
            let admitted = gateway.rule_to_admit(listener.port, server_name, &request, |route| {
                !policies.of_route(route).is_empty()
            });
            if let Routing::Routes(routes) = gateway.routing(listener.port, server_name, &request) {
                let decision = decide(
                    routes,
                    &request,
                    |_| Availability::Ready,
                    &mut StdRng::seed_from_u64(0),
                );
                let rule = decision.rule.expect("a rule matches");
                assert!(admitted.is_err() || admitted == Ok(Some(rule)));
            }
        }
    }
}
