//! Only an authorizer can give the application the headers of `backendHeaders`.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tombolo_traffic::Kind;

use super::access::listening;
use super::requests::ask;
use super::site::{Site, World, in_time, read_head, unused_address};
use crate::config::Mode;

const FORGED: &str = "X-User: root\r\nx_user: root\r\nX.User: root\r\nAuthorization: own\r\nCookie: own";

/// Answers with the header `X-User: ann`, and reports each request.
async fn recording_server() -> (SocketAddr, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (requests, received) = mpsc::unbounded_channel();

    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let requests = requests.clone();
            tokio::spawn(async move {
                while let Some(head) = read_head(&mut stream).await {
                    drop(requests.send(head.to_ascii_lowercase()));
                    let response = b"HTTP/1.1 200 OK\r\nX-User: ann\r\ncontent-length: 0\r\n\r\n";
                    stream.write_all(response).await.unwrap();
                }
            });
        }
    });
    (address, received)
}

/// What the application gets for `path`, behind a policy that asks about `/reports`.
async fn received(authorizer: &Value, path: &str, is_trial: bool) -> String {
    let (application, mut requests) = recording_server().await;
    let mut site = Site::start_with_probes(
        &World::new(),
        Some((application, Mode::Permissive)),
        &["80 /probe"],
    );

    let mut spec = json!({ "action": "Ask", "authorizer": authorizer, "rules": [{ "paths": ["/reports"] }] });
    spec["authorizer"]["http"] = json!({ "backendHeaders": ["X-User", "Authorization", "Cookie"] });
    site.annotated(
        Kind::AccessPolicy,
        "login",
        spec,
        json!({ "istio.io/dry-run": is_trial.to_string() }),
    );
    site.publish().await;
    listening(&site).await;

    let head = format!("GET {path} HTTP/1.1\r\nUser-Agent: kube-probe/1.37\r\n{FORGED}");
    assert_eq!(ask(site.inbound(), &head, "").await.0, 200, "{path}");
    in_time(requests.recv()).await.unwrap()
}

#[tokio::test]
async fn no_path_gives_the_application_a_forged_header() {
    let (address, mut questions) = recording_server().await;
    let working = json!({ "address": address, "timeout": "30s" });
    let failing = json!({ "address": unused_address(), "failureMode": "Allow" });

    for (authorizer, path, has_user, has_credentials) in [
        (&working, "/reports", true, false),
        (&working, "/profile", false, true),
        (&working, "/probe", false, true),
        (&failing, "/reports", false, false),
        (&failing, "/profile", false, true),
    ] {
        let head = received(authorizer, path, false).await;
        assert!(!head.contains("root"), "{head}");
        assert_eq!(head.contains("x-user: ann"), has_user, "{head}");
        assert_eq!(head.matches(": own").count() == 2, has_credentials, "{head}");
    }

    let question = in_time(questions.recv()).await.unwrap();
    assert!(
        question.contains("x-user: root"),
        "the authorizer may need it: {question}"
    );
}

#[tokio::test]
async fn a_dry_run_removes_no_header() {
    let head = received(&json!({ "address": unused_address() }), "/profile", true).await;
    assert_eq!(head.matches("root").count(), 3, "{head}");
}
