//! The edge of a further selector knows its clients: by their certificates, and by tokens whose keys change.

use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::process::Command;
use std::thread;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use data_encoding::BASE64URL_NOPAD;
use serde_json::{Value, json};
use tombolo_test_support::{Clusterset, eventually};

use super::site::Site;
use super::{address, https, secret};
use crate::AKS;
use crate::client::{LIMIT, assert_answer, curl, wait_for};

const MANIFESTS: &str = include_str!("identities.yaml");

/// nginx serves the folder of the test there, with a self-signed certificate.
const ISSUER: &str = "127.11.1.40:8097";

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_further_selector_has_its_own_edge_which_checks_tokens_and_certificates() {
    let site = Site::start("");
    let clusterset = &site.clusterset;
    let old = publish_key(clusterset, "old");

    let mut own = secret(clusterset, "office.example");
    own["metadata"]["namespace"] = "istio-system".into();
    own["stringData"]["ca.crt"] = own["stringData"]["tls.crt"].clone();
    clusterset.apply(AKS, "office", &own.to_string());

    let authority = fs::read_to_string(clusterset.path("backend.example.crt")).expect("readable");
    let manifests = MANIFESTS
        .replace("AUTHORITY", &Value::from(authority).to_string())
        .replace("ISSUER", ISSUER);
    clusterset.apply(AKS, "identities", &manifests);
    eventually(LIMIT, "both of Istio's Gateways are listed", || {
        let listing = clusterset
            .json(&["get", "gateways", "--cluster", AKS])
            .to_string();
        listing.contains("istio-office") && listing.contains("istio-ingressgateway")
    });

    let office = address(clusterset, AKS, "istio-office", "http");
    let public = address(clusterset, AKS, "istio-ingressgateway", "http");
    wait_for(200, office, "/", &["-H", &old]);
    assert_eq!(curl(public, "/", &["-H", &old]).status, 404);

    a_route_sees_the_token_that_its_gateway_removes(office, &old);
    an_authorizer_gets_the_answer_of_an_earlier_one(&site);

    // The next regular fetch is minutes away.
    let new = publish_key(clusterset, "new");
    wait_for(200, office, "/", &["-H", &new]);
    assert_eq!(curl(office, "/", &["-H", &old]).status, 401);

    the_log_names_a_certificate_of_version_1(clusterset);
    the_namespace_of_a_gateway_chooses_its_log(&site);
}

fn a_route_sees_the_token_that_its_gateway_removes(office: SocketAddr, token: &str) {
    assert_eq!(curl(office, "/", &[]).status, 403);
    assert_eq!(curl(office, "/", &["-H", token]).status, 200);
}

/// The first one replaces `X-User`. The test plays the second one.
fn an_authorizer_gets_the_answer_of_an_earlier_one(site: &Site) {
    thread::scope(|scope| {
        let client = scope.spawn(|| curl(site.edge, "/login", &["-H", "X-User: admin", "-b", "session=ann"]));
        let (mut second, question) = site.accept_with_head();
        assert!(
            question.contains("ann GET") && !question.contains("admin"),
            "{question}"
        );

        second
            .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
            .expect("written");
        assert_answer(&client.join().expect("no panic"), 200, "user=ann");
    });
}

fn the_log_names_a_certificate_of_version_1(clusterset: &Clusterset) {
    let [certificate, key] =
        ["old.crt", "old.key"].map(|name| clusterset.path(name).to_string_lossy().into_owned());
    fs::write(&certificate, version_1(clusterset, &key)).expect("written");

    let secure = address(clusterset, AKS, "istio-office", "https");
    let answer = https(
        clusterset,
        secure,
        "office.example",
        "/",
        &["--cert", &certificate, "--key", &key],
    );
    assert!(!answer.contains("HTTP/"), "{answer}");
    eventually(LIMIT, "the log names the cause", || {
        clusterset
            .logs()
            .contains("the certificate has an X.509 version before 3")
    });
}

/// Creates an X.509 version 1 certificate and its `key`. OpenSSL 3.2 and later create version 3 by default.
fn version_1(clusterset: &Clusterset, key: &str) -> Vec<u8> {
    let make = |option: &[&str]| {
        let mut openssl = Command::new("openssl");
        openssl.args([
            "req",
            "-config",
            "/dev/null",
            "-nodes",
            "-newkey",
            "rsa:2048",
            "-subj",
            "/CN=old",
            "-keyout",
            key,
        ]);
        openssl
            .args(option)
            .arg("-CA")
            .arg(clusterset.path("office.example.crt"));
        let made = openssl
            .arg("-CAkey")
            .arg(clusterset.path("office.example.key"))
            .output();
        made.ok()
            .filter(|made| made.status.success())
            .map(|made| made.stdout)
    };

    make(&["-x509v1"])
        .or_else(|| make(&["-x509"]))
        .expect("a certificate")
}

fn the_namespace_of_a_gateway_chooses_its_log(site: &Site) {
    let office = address(&site.clusterset, AKS, "istio-office", "http");
    eventually(LIMIT, "the call to the Gateway in shop is logged", || {
        curl(office, "/not-logged", &[]);
        curl(site.edge, "/is-logged", &[]);
        site.clusterset.logs().contains(r#""path":"/is-logged""#)
    });

    let logs = site.clusterset.logs();
    assert!(!logs.contains(r#""path":"/not-logged""#), "{logs}");
}

/// Makes a key the only one of the issuer. Returns a header with a token that it has signed.
fn publish_key(clusterset: &Clusterset, id: &str) -> String {
    let pair = Ed25519KeyPair::generate().expect("a key");
    let key = json!({ "kty": "OKP", "crv": "Ed25519", "kid": id, "x": BASE64URL_NOPAD.encode(pair.public_key().as_ref()) });
    fs::write(clusterset.path("keys.json"), json!({ "keys": [key] }).to_string()).expect("written");

    let parts = [
        json!({ "alg": "EdDSA", "kid": id }),
        json!({ "iss": "id", "sub": "ann" }),
    ];
    let signed = parts
        .map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()))
        .join(".");
    let signature = BASE64URL_NOPAD.encode(pair.sign(signed.as_bytes()).as_ref());
    format!("Authorization: Bearer {signed}.{signature}")
}
