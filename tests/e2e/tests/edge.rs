//! Clients outside the clusterset call Gateways: curl as the client, and nginx as the backend.

mod affinity;
mod browser;
mod changes;
mod clients;
mod forged;
mod health;
mod identities;
mod logins;
mod mistakes;
mod required;
mod responses;
mod sessions;
mod site;
mod steps;
mod uploads;

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use tombolo_test_support::{Clusterset, Running, eventually, udp_exchange};

use crate::client::{LIMIT, assert_answer, curl, wait_for};
use crate::{AKS, EKS};

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn the_gateway_of_the_demo_fails_over_and_keeps_its_address() {
    let mut clusterset = Clusterset::start();
    let edge = address(&clusterset, EKS, "shop", "http");
    let listed = clusterset.tombolo(&["get", "gateways"]);
    let first_edge = address(&clusterset, AKS, "shop", "http").to_string();
    assert!(listed.stdout.contains(&first_edge), "{listed:?}");
    eventually(LIMIT, "the own cluster answers", || {
        curl(edge, "/", &[]).body().contains(EKS)
    });
    clusterset.kill(EKS, Some("backends"), Duration::from_secs(60));
    for _ in 0..20 {
        let response = curl(edge, "/", &[]);
        assert_eq!(response.status, 200, "{response:?}");
        assert!(!response.body().contains(EKS), "{response:?}");
    }

    // A Gateway whose name comes first must not take the address at a restart.
    assert_eq!(clusterset.stop(), 0);
    let first = "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: first, namespace: blog}, \
        spec: {gatewayClassName: tombolo, listeners: [{name: http, protocol: HTTP, port: 80}]}}";
    clusterset.apply(EKS, "first", first);
    clusterset.up();
    assert_eq!(address(&clusterset, EKS, "shop", "http"), edge);
    assert_ne!(address(&clusterset, EKS, "first", "http"), edge);
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn gateways_serve_each_protocol_and_follow_their_manifests() {
    let mut clusterset = Clusterset::prepared();
    let [www, api, _] =
        ["www.example", "api.example", "backend.example"].map(|host| secret(&clusterset, host));
    let mut broken = www.clone();
    broken["metadata"]["name"] = "broken".into();
    broken["stringData"]["tls.key"] = api["stringData"]["tls.key"].clone();
    for (file, secret) in [("www", www), ("api", api), ("broken", broken)] {
        clusterset.apply(AKS, file, &secret.to_string());
    }
    let manifests = include_str!("edge/gateways.yaml");
    clusterset.apply(AKS, "site", manifests);
    let _nginx = nginx(&clusterset);
    clusterset.up();
    let at = |listener: &str| address(&clusterset, AKS, "site", listener);
    let plain = at("http");
    let secure = at("www");

    let forged = [
        "-H",
        "X-Forwarded-For: 192.0.2.1",
        "-H",
        "Forwarded: for=192.0.2.1",
        "-H",
        "Host: WWW.example:80",
    ];
    let response = wait_for(200, plain, "/a%2Fb", &forged);
    assert_answer(&response, 200, "HTTP/1.1 /a%2Fb host=WWW.example:80 for=127.");
    assert_answer(&response, 200, " proto=http forwarded= ");
    assert_answer(
        &curl(plain, "/", &["--http2-prior-knowledge"]),
        200,
        "HTTP/1.1 / ",
    );
    assert_eq!(curl(plain, "/", &["-X", "CONNECT"]).status / 100, 4);
    let missing = curl(plain, "/missing", &[]);
    assert_eq!((missing.status, missing.body()), (500, "Internal Server Error\n"));
    assert!(!missing.text.contains("tombolo"), "{missing:?}");

    let https = |host: &str, path: &str, options: &[&str]| https(&clusterset, secure, host, path, options);
    let page = https(
        "www.example",
        "/",
        &["--http2", "-H", "Cookie: a=1", "-H", "Cookie: b=2"],
    );
    assert!(page.starts_with("HTTP/2 200"), "{page}");
    assert!(page.contains("HTTP/1.1 / host=www.example:8443 "), "{page}");
    assert!(page.contains("proto=https forwarded= cookie=a=1; b=2;"), "{page}");
    for (host, path, options, expected) in [
        (
            "api.example",
            "/",
            &["--http1.1", "--tls-max", "1.2"][..],
            "HTTP/1.1 200",
        ),
        ("www.example", "/", &["-H", "Host: api.example"], "HTTP/2 421"),
        (
            "www.example",
            "/moved",
            &[],
            "location: https://new.example:8443/moved",
        ),
        ("backend.example", "/", &[], "for= proto= "),
    ] {
        let answer = https(host, path, options);
        assert!(answer.contains(expected), "{host} {options:?}: {answer}");
    }
    let problem = listener(&clusterset, AKS, "site", "broken")["problem"].to_string();
    assert!(
        problem.contains("the Secret shop/broken cannot be used"),
        "{problem}"
    );

    let listing = clusterset.tombolo(&["get", "gateways"]).stdout;
    assert!(
        listing.contains("the Service shop/secret-service, which this cluster does not have"),
        "{listing}"
    );

    assert_answer(&curl(at("tcp"), "/", &[]), 200, "for= proto= ");
    let echoed = udp_exchange(at("udp"), b"hello").expect("an answer");
    assert!(String::from_utf8_lossy(&echoed).contains("hello"), "{echoed:?}");

    let istio = address(&clusterset, AKS, "istio-ingressgateway", "istio");
    for (path, status) in [("/api", 200), ("/admin", 403), ("/other", 404)] {
        assert_eq!(curl(istio, path, &[]).status, status, "{path}");
    }

    let calls = || {
        assert_eq!(curl(plain, "/", &[]).status, 200);
        let answer = https("www.example", "/", &["--insecure"]);
        assert!(answer.starts_with("HTTP/2 200"), "{answer}");
    };
    while_repeating(calls, || {
        clusterset.apply(AKS, "www", &secret(&clusterset, "www.example").to_string());
        eventually(LIMIT, "the new certificate is served", || {
            https("www.example", "/", &[]).starts_with("HTTP/2 200")
        });
        clusterset.apply(AKS, "site", &manifests.replace("/missing", "/gone"));
        wait_for(200, plain, "/missing", &[]);
    });

    clusterset.apply(AKS, "site", &manifests.replace("hostname: api", "hostnames: api"));
    let problem = "the listener api cannot be read: unknown field `hostnames`";
    eventually(LIMIT, "the edge names the mistake", || {
        clusterset.tombolo(&["get", "gateways"]).stdout.contains(problem)
    });
    assert_eq!(curl(plain, "/", &[]).status, 200, "the other listeners go on");
    let file = clusterset.clusters().join(AKS).join("manifests/site.yaml");
    let checked = clusterset.tombolo(&["check", "-f", &file.to_string_lossy()]);
    assert!(
        checked.code == 1 && checked.stdout.contains(problem),
        "{checked:?}"
    );
}

/// Runs `check` again and again until `change` has ended.
fn while_repeating(check: impl Fn(), change: impl FnOnce() + Send) {
    thread::scope(|scope| {
        let changing = scope.spawn(change);
        while !changing.is_finished() {
            check();
        }
    });
}

/// A listener as `get gateways` shows it.
fn listener(clusterset: &Clusterset, cluster: &str, gateway: &str, name: &str) -> Value {
    let listing = clusterset.json(&["get", "gateways", "--cluster", cluster]);
    let named = |list: &Value, name: &str| list.as_array()?.iter().find(|one| one["name"] == name).cloned();
    let found = named(&listing["items"], gateway).and_then(|gateway| named(&gateway["listeners"], name));
    found.unwrap_or_else(|| panic!("{gateway} has no listener {name}: {listing}"))
}

pub(crate) fn address(clusterset: &Clusterset, cluster: &str, gateway: &str, name: &str) -> SocketAddr {
    serde_json::from_value(listener(clusterset, cluster, gateway, name)["address"].take())
        .expect("an address")
}

/// Makes a new certificate for `host`, which [`https`] trusts from then on. Returns its Secret.
fn secret(clusterset: &Clusterset, host: &str) -> Value {
    let [certificate, key] = ["crt", "key"].map(|ending| clusterset.path(&format!("{host}.{ending}")));
    let mut openssl = Command::new("openssl");
    openssl.args([
        "req",
        "-x509",
        "-nodes",
        "-newkey",
        "rsa:2048",
        "-subj",
        &format!("/CN={host}"),
    ]);
    openssl.args(["-addext", &format!("subjectAltName=DNS:{host},IP:127.11.1.40")]);
    let made = openssl
        .arg("-out")
        .arg(&certificate)
        .arg("-keyout")
        .arg(&key)
        .output();
    assert!(made.as_ref().is_ok_and(|made| made.status.success()), "{made:?}");
    let [certificate, key] = [certificate, key].map(|path| fs::read_to_string(path).expect("readable"));
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
        "metadata": { "name": host, "namespace": "shop" },
        "stringData": { "tls.crt": certificate, "tls.key": key },
    })
}

/// The head and the body of a response, or the error of curl.
fn https(clusterset: &Clusterset, edge: SocketAddr, host: &str, path: &str, options: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--show-error",
        "--include",
        "--noproxy",
        "*",
        "--max-time",
        "10",
    ]);
    curl.args([
        "--resolve",
        &format!("{host}:{edge_port}:{}", edge.ip(), edge_port = edge.port()),
    ]);
    curl.arg("--cacert").arg(clusterset.path(&format!("{host}.crt")));
    let output = curl
        .args(options)
        .arg(format!("https://{host}:{}{path}", edge.port()))
        .output();
    let output = output.expect("curl starts");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn nginx(clusterset: &Clusterset) -> Running {
    let config = clusterset.path("nginx.conf");
    let folder = clusterset.path("");
    let text = include_str!("edge/nginx.conf").replace("FOLDER", &folder.to_string_lossy());
    fs::write(&config, text).expect("written");
    let nginx = Running::start(
        Command::new("/usr/sbin/nginx")
            .args(["-e", "stderr", "-c"])
            .arg(config),
    );
    eventually(LIMIT, "nginx listens", || {
        TcpStream::connect("127.11.1.40:8096").is_ok()
    });
    nginx
}
