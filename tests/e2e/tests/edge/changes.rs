//! Routes and their policies change together.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};

use tombolo_test_support::eventually;

use super::site::{Site, read_until};
use super::while_repeating;
use crate::AKS;
use crate::client::LIMIT;

const FILES: usize = 20;
const ROUTES_OF_FILE: usize = 10;

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn no_request_passes_a_route_without_its_policy() {
    let site = Site::start("");
    let folder = site.clusterset.clusters().join(AKS).join("manifests");
    let changing = AtomicUsize::new(0);
    let requests = AtomicUsize::new(0);

    // Without its route, a request gets 200 from the route for `/`. Without its policy, it gets 302.
    let client = TcpStream::connect(site.edge).expect("the edge listens");
    let load = || {
        let route = requests.fetch_add(1, Ordering::Relaxed) % ROUTES_OF_FILE;
        let status = status(&client, changing.load(Ordering::Relaxed), route);
        assert!(matches!(status, 200 | 403), "{status}");
    };

    while_repeating(load, || {
        let client = TcpStream::connect(site.edge).expect("the edge listens");
        for file in 0..FILES {
            changing.store(file, Ordering::Relaxed);
            site.clusterset
                .apply(AKS, &format!("closed-{file}"), &closed_routes(file));
            eventually(LIMIT, "the routes are closed", || status(&client, file, 0) == 403);
        }

        for file in 0..FILES {
            changing.store(file, Ordering::Relaxed);
            fs::remove_file(folder.join(format!("closed-{file}.yaml"))).expect("removed");
            eventually(LIMIT, "the routes are gone", || status(&client, file, 0) == 200);
        }
    });
}

/// Routes that redirect, each with a policy that allows nothing.
fn closed_routes(file: usize) -> String {
    let documents = (0..ROUTES_OF_FILE).map(|route| {
        let name = format!("closed-{file}-{route}");
        format!(
            "{{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {{name: {name}, namespace: shop}}, \
             spec: {{parentRefs: [{{name: site}}], rules: [{{matches: [{{path: {{value: /{name}}}}}], \
             filters: [{{type: RequestRedirect, requestRedirect: {{scheme: https}}}}]}}]}}}}\n---\n\
             {{apiVersion: mesh.tombolo.io/v1alpha1, kind: AccessPolicy, metadata: {{name: {name}, namespace: shop}}, \
             spec: {{targetRefs: [{{kind: HTTPRoute, name: {name}}}], rules: []}}}}\n---\n"
        )
    });

    documents.collect()
}

fn status(mut client: &TcpStream, file: usize, route: usize) -> u16 {
    let request = format!("HEAD /closed-{file}-{route} HTTP/1.1\r\nHost: a\r\n\r\n");
    client.write_all(request.as_bytes()).expect("written");

    let head = read_until(client, "\r\n\r\n");
    head[9..12].parse().expect("a status")
}
