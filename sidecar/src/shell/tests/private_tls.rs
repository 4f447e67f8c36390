//! TLS to a host outside the clusterset with the user's own authority and client certificate. The server is OpenSSL.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tombolo_test_seams::TestAddresses;
use tombolo_test_support::Running;
use tombolo_traffic::Kind;

use super::external::{HOST, Pod, entry, whole_response};
use super::site::{in_time, retry};

/// Writes `AUTHORITY.pem`, and for each name `NAME.pem` and `NAME.key`.
fn issue(folder: &Path, authority: &str, names: &[&str]) {
    let write = |name: &str, ending: &str, text: String| {
        std::fs::write(folder.join(format!("{name}.{ending}")), text).unwrap()
    };
    let params = |name: &str| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };
    let mut own = params(authority);
    own.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer = CertifiedIssuer::self_signed(own, KeyPair::generate().unwrap()).unwrap();
    write(authority, "pem", issuer.pem());
    for name in names {
        let key = KeyPair::generate().unwrap();
        write(name, "pem", params(name).signed_by(&key, &issuer).unwrap().pem());
        write(name, "key", key.serialize_pem());
    }
}

/// A server for [`HOST`] that requires a client certificate, and shows it in its response.
async fn server(folder: &Path) -> (SocketAddr, Running) {
    // No other test uses this address, so the port stays free.
    let address = TcpListener::bind((TestAddresses::claim().ip(1), 0))
        .unwrap()
        .local_addr()
        .unwrap();
    let arguments = format!(
        "s_server -www -accept {address} -cert {HOST}.pem -key {HOST}.key -CAfile own.pem -Verify 1 -verify_return_error"
    );
    let running = Running::start(
        Command::new("openssl")
            .args(arguments.split(' '))
            .current_dir(folder)
            .stdout(Stdio::null()),
    );
    in_time(retry(|| TcpStream::connect(address))).await;
    (address, running)
}

#[tokio::test]
#[ignore = "needs openssl; `make system` runs it"]
async fn a_request_succeeds_only_with_all_the_trust_of_its_rule() {
    let folder = tempfile::tempdir().unwrap();
    issue(folder.path(), "own", &[HOST, "client"]);
    issue(folder.path(), "other", &["stranger"]);
    let (address, _server) = server(folder.path()).await;
    let file = |name: &str| folder.path().join(name);
    let table = [
        (json!({}), 200, "cn=client"),
        (
            json!({ "sni": "front.example", "subjectAltNames": ["a.example", HOST] }),
            200,
            "cn=client",
        ),
        (json!({ "sni": "front.example" }), 503, "not valid for name"),
        (
            json!({ "subjectAltNames": ["a.example"] }),
            503,
            "not valid for name",
        ),
        (
            json!({ "caCertificates": file("other.pem") }),
            503,
            "unknownissuer",
        ),
        (
            json!({ "caCertificates": file("none.pem") }),
            503,
            "none.pem: no such file",
        ),
        (
            json!({ "caCertificates": folder.path() }),
            503,
            "not a regular file",
        ),
        (json!({ "privateKey": file("stranger.key") }), 503, "stranger.key"),
        (json!({ "privateKey": Value::Null }), 503, "tls.mode"),
    ];
    let ask = async |change: &Value| {
        let mut tls = json!({ "mode": "MUTUAL", "caCertificates": file("own.pem"), "clientCertificate": file("client.pem"), "privateKey": file("client.key") });
        tls.as_object_mut()
            .unwrap()
            .extend(change.as_object().unwrap().clone());
        let rule = json!({ "host": HOST, "trafficPolicy": { "tls": tls } });
        let pod = Pod::start(
            address,
            &[entry(address.port(), json!({})), (Kind::DestinationRule, rule)],
        )
        .await;
        whole_response(&pod, "GET / HTTP/1.1")
            .await
            .replace("cn = ", "cn=")
    };
    for (change, status, part) in table {
        let response = ask(&change).await;
        assert!(
            response.contains(&format!(" {status} ")) && response.contains(part),
            "{change}: {response}"
        );
    }
    // The server refuses these after the handshake of TLS 1.3 has ended for the client.
    for change in [
        json!({ "mode": "SIMPLE" }),
        json!({ "clientCertificate": file("stranger.pem"), "privateKey": file("stranger.key") }),
    ] {
        let response = ask(&change).await;
        assert!(response.starts_with("http/1.1 50"), "{change}: {response}");
    }
}
