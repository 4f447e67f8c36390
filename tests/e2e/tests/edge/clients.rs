//! The edge knows its clients behind a balancer, and applies policies to them.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use tombolo_test_support::{Running, eventually};

use super::site::{MANIFESTS, PROXY, Site};
use super::{address, https};
use crate::AKS;
use crate::client::{LIMIT, assert_answer, curl};
use crate::shop::policy;

const CLIENT: &str = "192.0.2.1";

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn policies_of_gateways_and_routes_decide_by_the_address_of_the_client() {
    let site = Site::start("");
    let table = [
        (CLIENT, "/office", 200),
        ("192.0.2.66", "/office", 403),
        ("198.51.100.1", "/office", 403),
        ("198.51.100.1", "/", 200),
        ("198.51.100.9", "/", 403),
        // The route allows this client, but the Gateway does not.
        ("203.0.113.7", "/office", 403),
        ("198.51.100.1", "/a/../%6fffice", 403),
        ("198.51.100.1", "//office", 400),
        ("198.51.100.1", "/Office", 400),
        ("198.51.100.1", "/office;a=b", 400),
        ("198.51.100.1", "/a/..%2Foffice", 400),
        ("198.51.100.1", "/a//B%2Fc;d", 200),
    ];
    let mut cases = String::new();
    for (client, path, status) in table {
        let response = site.call(client, path, &[]);
        assert_eq!(response.status, status, "{client} {path}: {response:?}");
        assert!(!response.text.contains("Policy"), "{response:?}");
        let expected = match status {
            200 => "{verdict: routed, backends: [{service: shop/site, port: 8096}]}".to_owned(),
            _ => format!("{{verdict: denied, status: {status}}}"),
        };
        cases += &format!(
            "- {{request: 'GET http://a{path}', gateway: shop/site, client: {client}, expect: {expected}}}\n"
        );
    }
    assert_answer(
        &site.call(CLIENT, "/office/../a?b/../c", &[]),
        200,
        "HTTP/1.1 /a?b/../c ",
    );
    let forged = curl(site.edge, "/office", &["-H", "X-Forwarded-For: 192.0.2.1"]);
    assert_eq!(forged.status, 403);
    commands_agree(&site, &cases);
    an_authorizer_decides(&site);
    rates_are_limited(&site);

    for (route, mistake) in [
        (
            "login",
            "action: Ask, authorizer: {address: 'site:8098', htp: {}}, rules: [{}]",
        ),
        ("office", "action: Deny, rules: [{adresses: [10.0.0.0/8]}]"),
    ] {
        let call = |path: &str| site.call(CLIENT, path, &["-b", "session=ann"]).status;
        assert_eq!(call(&format!("/{route}")), 200);
        // The last valid version of a policy stays in use, so this one is new.
        let spec = format!("{{targetRefs: [{{kind: HTTPRoute, name: {route}}}], {mistake}}}");
        site.apply(&format!("{MANIFESTS}---\n{}", policy("AccessPolicy", &spec)));
        eventually(LIMIT, "the broken policy denies", || {
            call(&format!("/{route}")) == 403
        });
        assert_eq!(call("/"), 200, "other routes go on");
    }
    assert_eq!(
        site.call(CLIENT, "/limited", &[]).status,
        429,
        "the count has survived"
    );
}

/// `tombolo test` and `explain request` say what the edge has done.
fn commands_agree(site: &Site, cases: &str) {
    let file = site.clusterset.path("cases.yaml");
    let manifests = site.clusterset.clusters().join(AKS).join("manifests");
    fs::write(&file, cases).expect("written");
    let manifests = manifests.to_string_lossy();
    let tested = site
        .clusterset
        .tombolo(&["test", &file.to_string_lossy(), "-f", &manifests]);
    assert!(
        tested.code == 0 && tested.stdout.contains("12 passed"),
        "{tested:?}"
    );
    for (gateway, url, expected) in [
        (
            "shop/site",
            "https://www.example/office",
            "AccessPolicy/shop/office decides by the address",
        ),
        (
            "shop/site",
            "http://a/login",
            "the ingress gateway asks an external authorizer (AccessPolicy/shop/login",
        ),
        (
            "shop/site",
            "https://other.example/",
            "has no HTTPS listener for this host",
        ),
        ("shop/sight", "http://a/", "they have shop/shop, shop/site"),
    ] {
        let explained = site.clusterset.tombolo(&[
            "explain",
            "request",
            "GET",
            url,
            "--gateway",
            gateway,
            "-f",
            &manifests,
        ]);
        assert!(
            explained.stdout.contains(expected) || explained.stderr.contains(expected),
            "{explained:?}"
        );
    }
    fs::write(
        &file,
        MANIFESTS.replace("HTTPRoute, name: office", "HTTPRoute, name: ofice"),
    )
    .expect("written");
    let checked = site.clusterset.tombolo(&["check", "-f", &file.to_string_lossy()]);
    assert!(
        checked
            .stdout
            .contains("the ingress gateway has no HTTPRoute/shop/ofice"),
        "{checked:?}"
    );
}

fn an_authorizer_decides(site: &Site) {
    let call = |session: &str, options: &[&str]| {
        let cookie = format!("session={session}");
        let own = [
            "-b",
            &cookie,
            "-H",
            "Host: www.example",
            "-H",
            "X_User: root",
            "-H",
            "X-User: root",
        ];
        site.call(CLIENT, "/login/a?b", &[&own, options].concat())
    };
    let unknown = call("none", &[]);
    for expected in [
        "https://id.example/?back=http://www.example/login/a?b",
        "Set-Cookie: a=1",
        "Set-Cookie: b=2",
    ] {
        assert_answer(&unknown, 302, expected);
    }
    let known = call("ann", &["--http2-prior-knowledge", "-d", "text"]);
    assert_answer(&known, 200, "user=ann POST 192.0.2.1;");
    assert_answer(&known, 200, "set-cookie: session=renewed");
    assert_answer(&call("nameless", &[]), 200, "user=;");
    assert_answer(&call("banned", &[]), 403, "ask your administrator");
    let failed = call("crash", &[]);
    assert_eq!((failed.status, failed.body()), (403, "Forbidden\n"));
}

fn rates_are_limited(site: &Site) {
    for (clients, statuses) in [
        ([CLIENT; 3], [200, 200, 429]),
        (["192.0.2.2"; 3], [200, 200, 429]),
        (["192.0.2.99"; 3], [200; 3]),
        (["2001:db8::1", "2001:db8::2", "2001:db8::3"], [200, 200, 429]),
        (["2001:db8:0:1::1"; 3], [200, 200, 429]),
    ] {
        let found = clients.map(|client| site.call(client, "/limited", &[]).status);
        assert_eq!(found, statuses, "{clients:?}");
    }
    assert_answer(&site.call(CLIENT, "/limited", &[]), 429, "retry-after: 1");
    assert_eq!(
        site.call(CLIENT, "/", &[]).status,
        200,
        "other routes have no limit"
    );
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn only_a_trusted_balancer_names_the_client_with_the_proxy_protocol() {
    let site = Site::start("proxy_protocol = true");
    let [secure, tcp] = ["www", "tcp"].map(|name| address(&site.clusterset, AKS, "site", name));
    let ways = [
        (site.edge, "send-proxy"),
        (site.edge, "send-proxy-v2"),
        (secure, "send-proxy-v2"),
        (tcp, "send-proxy-v2"),
    ];
    let at = |way: u16| SocketAddr::from(([127, 11, 9, 2], 9000 + way));
    let mut config =
        "defaults\n mode tcp\n timeout connect 10s\n timeout client 10s\n timeout server 10s\n".to_owned();
    for (way, (edge, version)) in (0..).zip(ways) {
        config += &format!(
            "listen way{way}\n bind {}\n server edge {edge} source {PROXY} {version}\n",
            at(way)
        );
    }
    let file = site.clusterset.path("haproxy.cfg");
    fs::write(&file, config).expect("written");
    let _haproxy = Running::start(Command::new("/usr/sbin/haproxy").args(["-db", "-f"]).arg(file));
    eventually(LIMIT, "HAProxy listens", || TcpStream::connect(at(3)).is_ok());

    let client = ["--interface", "127.11.9.7", "-H", "X-Forwarded-For: 192.0.2.1"];
    for way in [0, 1] {
        assert_answer(&curl(at(way), "/", &client), 200, " for=127.11.9.7 ");
    }
    let page = https(&site.clusterset, at(2), "www.example", "/", &client);
    assert!(page.contains(" for=127.11.9.7 proto=https"), "{page}");
    assert_eq!(curl(at(3), "/", &client).status, 200);
    site.apply(&MANIFESTS.replace("203.0.113.0/24", "127.11.9.7"));
    eventually(LIMIT, "the rule applies to a flow", || {
        curl(at(3), "/", &client).status == 0
    });
    assert_eq!(curl(at(3), "/", &[]).status, 200);

    for edge in [site.edge, tcp] {
        assert_eq!(
            curl(edge, "/", &["--interface", PROXY]).status,
            200,
            "the header is optional"
        );
    }
    assert_answer(&site.call(CLIENT, "/", &[]), 200, " for=192.0.2.1, ");
    let mut stranger = TcpStream::connect(site.edge).expect("the edge listens");
    let forged = "PROXY TCP4 192.0.2.1 127.0.0.1 5000 80\r\nGET /office HTTP/1.0\r\n\r\n";
    stranger.write_all(forged.as_bytes()).expect("written");
    let mut answer = String::new();
    stranger.read_to_string(&mut answer).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 400"), "{answer}");
}
