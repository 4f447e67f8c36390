//! TLS sessions are resumed only where that skips no check of a client's certificate.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Command;

use tombolo_test_support::{Clusterset, eventually};

use super::{address, secret};
use crate::AKS;
use crate::client::LIMIT;

const GATEWAY: &str = "
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: office, namespace: shop}
spec:
  selector: {istio: ingressgateway}
  servers:
    - {port: {name: open, number: 8443, protocol: HTTPS}, hosts: ['*'], tls: {mode: SIMPLE, credentialName: office}}
    - {port: {name: mutual, number: 9443, protocol: HTTPS}, hosts: ['*'], tls: {mode: MUTUAL, credentialName: office}}
";

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_session_does_not_replace_a_valid_client_certificate() {
    let mut clusterset = Clusterset::prepared();
    let mut own = secret(&clusterset, "office");
    own["metadata"]["namespace"] = "istio-system".into();
    own["stringData"]["ca.crt"] = own["stringData"]["tls.crt"].clone();
    clusterset.apply(AKS, "secret", &own.to_string());
    clusterset.apply(AKS, "office", GATEWAY);
    clusterset.up();

    for version in ["-tls1_2", "-tls1_3"] {
        for (listener, resumes) in [("open", true), ("mutual", false)] {
            let edge = address(&clusterset, AKS, "istio-ingressgateway", listener);
            let session = format!("{listener}{version}");
            let first = format!("{version} -cert office.crt -key office.key -sess_out {session}");
            eventually(LIMIT, "the client is admitted", || {
                visit(&clusterset, edge, &first).contains("HTTP/1.1")
            });

            let second = match clusterset.path(&session).exists() {
                true => visit(&clusterset, edge, &format!("{version} -sess_in {session}")),
                false => visit(&clusterset, edge, version),
            };
            assert_eq!(second.contains("HTTP/1.1"), resumes, "{session}: {second}");
            assert_eq!(second.contains("Reused,"), resumes, "{session}: {second}");
        }
    }
}

/// What OpenSSL prints about a connection with one request.
fn visit(clusterset: &Clusterset, edge: SocketAddr, options: &str) -> String {
    let request = clusterset.path("request");
    fs::write(
        &request,
        "GET / HTTP/1.1\r\nHost: office\r\nConnection: close\r\n\r\n",
    )
    .expect("written");

    let output = Command::new("openssl")
        .args(["s_client", "-ign_eof", "-connect", &edge.to_string()])
        .args(options.split(' '))
        .current_dir(clusterset.path(""))
        .stdin(File::open(request).expect("readable"))
        .output();
    String::from_utf8_lossy(&output.expect("openssl runs").stdout).into_owned()
}
