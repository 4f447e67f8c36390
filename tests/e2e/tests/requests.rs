//! Requests of real clients to real servers, through sidecars.

mod grpc;
pub(crate) mod manifests;
pub(crate) mod peers;

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use tombolo_test_support::{Clusterset, eventually, within};

use crate::EKS;
use crate::client::{LIMIT, assert_answer, curl, listener};
use peers::{Programs, Servers};

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn requests_of_real_clients() {
    let programs = Programs::get();
    let mut clusterset = Clusterset::prepared();
    manifests::write(&clusterset.clusters());
    let servers = Servers::start(&clusterset, &programs);
    clusterset.up();

    let web = listener(&clusterset, EKS, "web");
    eventually(LIMIT, "the policies of web are in force", || {
        curl(web, "/moved", &[]).status == 301
    });
    http_keeps_its_details(web, &servers);
    routes_choose_the_version(web, &servers);
    weights_share_the_requests(web);
    timeouts_and_retries(web);
    other_sites_may_ask(web);

    let bookinfo = listener(&clusterset, EKS, "bookinfo");
    istio_policies_answer_and_fail(bookinfo);
    a_hash_keeps_users_and_ejection_moves_them(bookinfo);
    requests_above_the_limit_are_refused(bookinfo);
    callers_are_limited(listener(&clusterset, EKS, "invoices"));

    a_websocket_stays_open(&programs, listener(&clusterset, EKS, "chat"));
    a_server_may_speak_first(listener(&clusterset, EKS, "mail"));
    grpc::h2spec_passes(&programs, listener(&clusterset, EKS, "h2"));
    grpc::interoperability_survives_a_cluster(&clusterset, &programs, listener(&clusterset, EKS, "grpc"));
    assert_eq!(clusterset.stop(), 0);
}

fn http_keeps_its_details(web: SocketAddr, servers: &Servers) {
    assert_answer(&curl(web, "/a?b=c", &[]), 200, "v1 GET /a?b=c");
    assert_answer(&curl(web, "/", &["-H", "Host: web.shop"]), 200, " web.shop ");
    assert_answer(&curl(web, "/", &[]), 200, "X-Mixed-Case: kept");
    let old = curl(web, "/", &["--http1.0"]);
    assert_answer(&old, 200, "v1 GET /");
    let proxied = curl(web, "/", &["--request-target", "http://web.shop:8090/absolute"]);
    assert_answer(&proxied, 200, "v1 GET /absolute");
    assert_eq!(curl(web, "/", &["--head"]).status, 200);

    let sent: Vec<u8> = (0..3_000_000_u32)
        .map(|n| n.to_le_bytes()[n as usize % 3])
        .collect();
    let file = servers.folder().join("sent");
    fs::write(&file, &sent).expect("written");
    let path = file.to_str().expect("a path");
    let stored = curl(web, "/stored/file", &["-T", path, "-H", "Expect: 100-continue"]);
    assert_answer(&stored, 201, "100 Continue");
    let chunked = curl(
        web,
        "/stored/chunked",
        &["-T", path, "-H", "Transfer-Encoding: chunked"],
    );
    assert_eq!(chunked.status, 201, "{chunked:?}");
    for name in ["file", "chunked"] {
        assert!(
            fs::read(servers.folder().join("stored").join(name)).expect("stored") == sent,
            "{name} arrived complete"
        );
    }
    let received = servers.folder().join("received");
    let output = received.to_str().expect("a path");
    let options = ["-s", "--fail", "-o", output, "-r", "1000000-"];
    let status = Command::new("curl")
        .args(options)
        .arg(format!("http://{web}/stored/file"))
        .status();
    assert!(status.expect("curl starts").success());
    assert!(
        fs::read(&received).expect("received") == sent[1_000_000..],
        "a range arrives"
    );
}

fn routes_choose_the_version(web: SocketAddr, servers: &Servers) {
    let rewritten = curl(web, "/v2/page", &[]);
    assert_answer(&rewritten, 200, "v2 GET /page");
    assert_answer(&rewritten, 200, "by-route");
    assert!(!rewritten.text.contains("X-Mixed-Case"), "{rewritten:?}");
    assert_answer(&curl(web, "/", &["-X", "DELETE"]), 200, "v2 DELETE");
    assert_answer(&curl(web, "/", &["-H", "X-User: tester"]), 200, "v2 GET");
    assert_answer(&curl(web, "/?user=tester", &[]), 200, "v2 GET");
    assert_answer(&curl(web, "/?user=other", &[]), 200, "v1 GET");
    assert_answer(&curl(web, "/moved/away", &[]), 301, "/new");

    assert_answer(&curl(web, "/mirrored", &[]), 200, "v1 GET");
    eventually(LIMIT, "v2 receives the copy", || {
        servers.requests().contains("127.11.1.21 GET /mirrored")
    });
}

fn weights_share_the_requests(web: SocketAddr) {
    let url = format!("http://{web}/weighted/[1-400]");
    let output = Command::new("curl")
        .args(["-s", "--max-time", "30", &url])
        .output();
    let text = String::from_utf8(output.expect("curl starts").stdout).expect("text");
    let second = text.lines().filter(|line| line.starts_with("v2 ")).count();
    assert_eq!(text.lines().count(), 400);
    // 100 are expected. With a correct share, 60 or 140 are more than four standard deviations away.
    assert!((60..140).contains(&second), "{second} of 400");
}

fn timeouts_and_retries(web: SocketAddr) {
    let began = Instant::now();
    assert_eq!(curl(web, "/hangs", &[]).status, 504);
    assert!(
        began.elapsed() > Duration::from_millis(300),
        "{:?}",
        began.elapsed()
    );
    for _ in 0..30 {
        assert_answer(&curl(web, "/flaky", &[]), 200, "v1 GET");
    }
}

fn other_sites_may_ask(web: SocketAddr) {
    let ask = |origin: &str| {
        curl(
            web,
            "/shared",
            &[
                "-X",
                "OPTIONS",
                "-H",
                origin,
                "-H",
                "Access-Control-Request-Method: PUT",
            ],
        )
    };
    let allowed = ask("Origin: https://shop.example").text.to_lowercase();
    assert!(
        allowed.contains("access-control-allow-origin: https://shop.example"),
        "{allowed}"
    );
    let refused = ask("Origin: https://other.example").text.to_lowercase();
    assert!(!refused.contains("access-control-allow-origin"), "{refused}");
}

fn istio_policies_answer_and_fail(bookinfo: SocketAddr) {
    assert_answer(&curl(bookinfo, "/teapot", &[]), 418, "short and stout");
    assert_eq!(curl(bookinfo, "/broken", &[]).status, 555);
    let began = Instant::now();
    assert_answer(&curl(bookinfo, "/late", &[]), 200, "GET /late");
    assert!(
        began.elapsed() >= Duration::from_millis(400),
        "{:?}",
        began.elapsed()
    );
    assert_answer(&curl(bookinfo, "/v2", &[]), 200, "v2 GET");
}

fn a_hash_keeps_users_and_ejection_moves_them(bookinfo: SocketAddr) {
    let version = |user: &str, path: &str| {
        let response = curl(bookinfo, path, &["-H", &format!("X-User: {user}")]);
        (response.status, response.text.contains("v2 GET"))
    };
    let users: Vec<String> = (0..12).map(|n| format!("user-{n}")).collect();
    let first: Vec<_> = users.iter().map(|user| version(user, "/")).collect();
    let again: Vec<_> = users.iter().map(|user| version(user, "/")).collect();
    assert_eq!(first, again, "each user stays");
    assert_eq!(
        first.iter().collect::<BTreeSet<_>>().len(),
        2,
        "users are spread: {first:?}"
    );

    // The requests of this user fail until the endpoint is ejected.
    let moved = users.iter().zip(&first).find(|(_, (_, second))| *second);
    let (user, _) = moved.expect("one user per endpoint");
    let statuses: Vec<u16> = (0..6).map(|_| version(user, "/flaky").0).collect();
    assert_eq!(statuses, [503, 503, 503, 200, 200, 200]);
}

fn requests_above_the_limit_are_refused(bookinfo: SocketAddr) {
    std::thread::scope(|scope| {
        for _ in 0..2 {
            // The third request can be faster, and hold a place for a moment.
            let hangs = || curl(bookinfo, "/hangs", &["--max-time", "5"]).status != 503;
            scope.spawn(move || eventually(LIMIT, "a request waits", hangs));
        }
        within(Duration::from_secs(4), "the third request is refused", || {
            let response = curl(bookinfo, "/hangs", &["--max-time", "0.3"]);
            if response.status == 503 {
                Ok(())
            } else {
                Err(response)
            }
        });
    });
    eventually(LIMIT, "requests are accepted again", || {
        curl(bookinfo, "/", &[]).status == 200
    });
}

fn callers_are_limited(invoices: SocketAddr) {
    let statuses: Vec<u16> = (0..12).map(|_| curl(invoices, "/", &[]).status).collect();
    assert_eq!(statuses[..5], [200; 5], "{statuses:?}");
    assert!(statuses.contains(&429), "{statuses:?}");
}

fn a_websocket_stays_open(programs: &Programs, chat: SocketAddr) {
    let output = programs.client(&["websocket-client", &format!("ws://{chat}/"), "hello", "again"]);
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "HELLO\nAGAIN\n",
        "{output:?}"
    );
}

fn a_server_may_speak_first(mail: SocketAddr) {
    let mut server = TcpStream::connect(mail).expect("connected");
    server.set_read_timeout(Some(LIMIT)).expect("set");
    let mut greeting = [0; 11];
    server.read_exact(&mut greeting).expect("the server speaks first");
    assert_eq!(&greeting, b"220 ready\r\n");
    server.write_all(b"HELO shop\r\n").expect("sent");
    server
        .shutdown(Shutdown::Write)
        .expect("the client has sent everything");
    let mut answer = String::new();
    server.read_to_string(&mut answer).expect("the server answers");
    assert_eq!(answer, "HELO shop\r\n");
}
