//! Faults that users of other gateways have reported.

use std::fs;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use tombolo_test_support::{eventually, faketime, within};

use super::site::{MANIFESTS, Site, read_until};
use super::{address, https, secret, while_repeating};
use crate::AKS;
use crate::client::{LIMIT, assert_answer, curl, wait_for};

/// Envoy ends a response after 15 s by default.
const LONG_PAUSE: Duration = Duration::from_secs(16);

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn streams_and_websockets_outlast_pauses_and_changes() {
    let site = Site::start("send_timeout_seconds = 1");
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
    let open = [("", "200 OK"), (upgrade, "101 Switching Protocols")].map(|(fields, status)| {
        let mut client = TcpStream::connect(site.edge).expect("the edge listens");
        write!(client, "GET /live HTTP/1.1\r\nHost: a\r\n{fields}\r\n").expect("written");
        let mut backend = site.accept();
        write!(backend, "HTTP/1.1 {status}\r\n{fields}\r\nfirst").expect("written");
        assert!(read_until(&client, "first").contains(status));
        (client, backend)
    });
    let paused = Instant::now();

    site.apply(
        &MANIFESTS
            .replace("value: /live", "value: /gone")
            .replace("value: /office", "value: /bureau"),
    );
    wait_for(403, site.edge, "/bureau", &[]);
    an_expired_certificate_is_served(&site);
    grpc_and_http_share_a_port(&site);
    a_route_is_never_active_before_its_backend(&site);
    the_mirror_of_an_http2_request_gets_http1(&site);
    #[expect(clippy::disallowed_methods, reason = "the pause is what is tested")]
    thread::sleep(LONG_PAUSE.saturating_sub(paused.elapsed()));
    for (client, mut backend) in open {
        backend.write_all(b"second").expect("written");
        read_until(&client, "second");
    }
}

fn an_expired_certificate_is_served(site: &Site) {
    let clusterset = &site.clusterset;
    let mut expired = secret(clusterset, "www.example");
    let [certificate, key] = ["crt", "key"].map(|ending| clusterset.path(&format!("www.example.{ending}")));
    let mut openssl = Command::new("openssl");
    openssl.env("LD_PRELOAD", faketime()).env("FAKETIME", "-10d");
    openssl.args(["req", "-x509", "-days", "1", "-subj", "/CN=www.example", "-key"]);
    let made = openssl.arg(key).arg("-out").arg(&certificate).output();
    assert!(made.as_ref().is_ok_and(|made| made.status.success()), "{made:?}");
    expired["stringData"]["tls.crt"] = fs::read_to_string(certificate).expect("readable").into();
    clusterset.apply(AKS, "www.example", &expired.to_string());
    let secure = address(clusterset, AKS, "site", "www");
    let call = |options: &[&str]| https(clusterset, secure, "www.example", "/", options);
    eventually(LIMIT, "the client sees the cause", || {
        call(&[]).contains("certificate has expired")
    });
    assert!(call(&["--insecure"]).starts_with("HTTP/2 200"));
    let warning = "the listener www has a certificate that expired at";
    eventually(LIMIT, "the edge warns", || clusterset.logs().contains(warning));
    let config = clusterset.clusters().join(AKS).join("cluster.toml");
    let checked = clusterset.tombolo(&["check", "--config", &config.to_string_lossy()]);
    assert!(checked.stdout.contains(warning), "{checked:?}");
}

/// Each change names a Service that no route has used before.
fn a_route_is_never_active_before_its_backend(site: &Site) {
    let service = |number: u8| {
        format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: s{number}, namespace: shop}}, spec: {{ports: [{{port: 8096}}]}}}}\n---\n\
             {{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{{port: 8096}}], \
             metadata: {{name: s{number}, namespace: shop, labels: {{kubernetes.io/service-name: s{number}}}}}, \
             endpoints: [{{addresses: [127.11.1.40]}}]}}\n---\n"
        )
    };
    let route_to = |number: u8| {
        let route = format!(
            "{{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {{name: moving, namespace: shop}}, \
             spec: {{parentRefs: [{{name: site}}], rules: [{{matches: [{{path: {{value: /moving}}}}], \
             filters: [{{type: URLRewrite, urlRewrite: {{path: {{type: ReplaceFullPath, replaceFullPath: /s{number}}}}}}}], \
             backendRefs: [{{name: s{number}, port: 8096}}]}}]}}}}"
        );
        site.clusterset.apply(AKS, "moving", &route);
        eventually(LIMIT, "the new backend answers", || {
            let answer = curl(site.edge, "/moving", &[]);
            answer.body().contains(&format!(" /s{number} "))
        });
    };
    site.clusterset
        .apply(AKS, "unused", &String::from_iter((0..6).map(service)));
    // This route shows that the edge has learnt of the Services.
    route_to(0);
    let call = || assert_eq!(curl(site.edge, "/moving", &[]).status, 200);
    while_repeating(call, || (1..6).for_each(route_to));
}

fn the_mirror_of_an_http2_request_gets_http1(site: &Site) {
    let mirror = TcpListener::bind("127.11.1.41:0").expect("a port is free");
    let port = mirror.local_addr().expect("an address").port();
    let manifests = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: copies, namespace: shop}}, spec: {{ports: [{{port: {port}}}]}}}}\n---\n\
         {{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{{port: {port}}}], \
         metadata: {{name: copies, namespace: shop, labels: {{kubernetes.io/service-name: copies}}}}, \
         endpoints: [{{addresses: [127.11.1.41]}}]}}\n---\n\
         {{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {{name: copied, namespace: shop}}, \
         spec: {{parentRefs: [{{name: site}}], rules: [{{matches: [{{path: {{value: /copied}}}}], \
         filters: [{{type: RequestMirror, requestMirror: {{backendRef: {{name: copies, port: {port}}}}}}}], \
         backendRefs: [{{name: site, port: 8096}}]}}]}}}}"
    );
    site.clusterset.apply(AKS, "copied", &manifests);
    mirror.set_nonblocking(true).expect("the option is set");
    let ((copy, _), _) = within(LIMIT, "a copy arrives", || {
        curl(site.edge, "/copied", &["--http2-prior-knowledge"]);
        mirror.accept()
    });
    let head = read_until(&copy, "\r\n\r\n");
    assert!(head.starts_with("GET /copied HTTP/1.1\r\n"), "{head}");
}

fn grpc_and_http_share_a_port(site: &Site) {
    let route = |kind: &str, host: &str| {
        format!(
            "{{apiVersion: gateway.networking.k8s.io/v1, kind: {kind}, metadata: {{name: both, namespace: shop}}, \
             spec: {{parentRefs: [{{name: site}}], hostnames: [{host}], rules: [{{backendRefs: [{{name: site, port: 8099}}]}}]}}}}\n---\n"
        )
    };
    site.clusterset.apply(
        AKS,
        "both",
        &(route("GRPCRoute", "grpc.example") + &route("HTTPRoute", "http.example")),
    );
    // This route shows that the edge has read the others, without a call to the backend.
    let marker = "{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: marker, namespace: shop}, \
        spec: {parentRefs: [{name: site}], hostnames: [marker.example], rules: [{}]}}";
    site.clusterset.apply(AKS, "marker", marker);
    wait_for(500, site.edge, "/", &["-H", "Host: marker.example"]);
    let edge = site.edge;
    let call = move |host: &'static str, kind: &'static str| {
        thread::spawn(move || {
            curl(
                edge,
                "/a.B/C",
                &["--http2-prior-knowledge", "-H", host, "-H", kind, "-X", "POST"],
            )
        })
    };
    let http = call("Host: http.example", "Content-Type: text/plain");
    let mut backend = site.accept();
    backend
        .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\none")
        .expect("written");
    assert_answer(&http.join().expect("curl has run"), 200, "one");
    // The connection of HTTP/1 waits in the pool, and must not get this call.
    let grpc = call("Host: grpc.example", "Content-Type: application/grpc");
    let mut backend = site.accept();
    read_until(&backend, "SM\r\n\r\n");
    backend
        .write_all(b"\0\0\0\x04\0\0\0\0\0")
        .expect("empty settings are written");
    // The head of the first stream has the flag END_HEADERS, and also END_STREAM because it has no body.
    read_until(&backend, "\x01\x05\0\0\0\x01");
    backend
        .write_all(b"\0\0\x01\x01\x05\0\0\0\x01\x88")
        .expect("the status 200 is written");
    let answer = grpc.join().expect("curl has run");
    assert!(
        answer.status == 200 && !answer.text.contains("grpc-status"),
        "{answer:?}"
    );
}
