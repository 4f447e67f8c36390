//! Tokens, authorizers, CORS and routes work together.

use std::net::SocketAddr;

use aws_lc_rs::hmac;
use data_encoding::BASE64URL_NOPAD;
use serde_json::json;
use tombolo_test_support::eventually;

use super::address;
use super::site::{PROXY, Site};
use crate::AKS;
use crate::client::{LIMIT, Response, assert_answer, curl, wait_for};

const SECRET: [u8; 32] = [7; 32];
const ORIGIN: &str = "Origin: https://page.example";

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_request_takes_the_steps_in_their_order() {
    let site = Site::start("");
    let keys = json!({ "keys": [{ "kty": "oct", "k": BASE64URL_NOPAD.encode(&SECRET) }] });
    site.clusterset.apply(
        AKS,
        "steps",
        &include_str!("steps.yaml").replace("KEYS", &keys.to_string()),
    );
    wait_for(403, site.edge, "/", &[]);

    each_token_is_checked(site.edge);
    refusals_suit_their_client_and_are_logged(&site);
    a_route_that_spells_its_path_is_an_exception(site.edge);
    a_page_of_another_origin_can_read_refusals(site.edge);
    rules_see_the_token_of_a_login(site.edge);

    // The list of Gateways follows a moment after the routes.
    eventually(LIMIT, "Istio's Gateway is listed", || {
        let listing = site.clusterset.json(&["get", "gateways", "--cluster", AKS]);
        listing.to_string().contains("istio-ingressgateway")
    });
    let istio = address(&site.clusterset, AKS, "istio-ingressgateway", "http");
    istio_asks_first_and_routes_by_claims(istio);

    let forwarded = curl(
        istio,
        "/login",
        &["--interface", PROXY, "-H", "X-Forwarded-For: 192.0.2.7"],
    );
    assert_answer(&forwarded, 200, &format!("user=192.0.2.7 {PROXY};"));
}

fn each_token_is_checked(edge: SocketAddr) {
    let path = format!("/?access_token={}", token("staff"));

    assert_eq!(curl(edge, &path, &[]).status, 200);
    assert_eq!(curl(edge, &path, &["-H", &bearer(&forged())]).status, 401);
}

fn refusals_suit_their_client_and_are_logged(site: &Site) {
    let web = curl(
        site.edge,
        "/shop.Cart/Get",
        &["-H", "Content-Type: application/grpc-web-text", "-d", ""],
    );
    assert_answer(&web, 200, "content-type: application/grpc-web-text");
    assert_answer(&web, 200, "grpc-status: 7");

    eventually(LIMIT, "a head that cannot be read is logged", || {
        assert_eq!(
            curl(site.edge, "/", &["--interface", "127.11.8.2", "-H", "A b: c"]).status,
            400
        );
        site.clusterset.logs().contains("127.11.8.2:")
    });
}

fn a_route_that_spells_its_path_is_an_exception(edge: SocketAddr) {
    let table = [
        ("/.well-known/acme-challenge/Xy7", 200),
        ("/Public", 200),
        ("/Public/A/", 200),
        ("/Public/a%20b", 200),
        ("/public", 403),
        ("/Public/api", 403),
        ("/Public/api;a", 400),
        ("/Public/Admin", 400),
        ("/Public/..%2Fsecret", 400),
        ("/Public/%252e%252e/secret", 400),
        ("/Public/..;/secret", 400),
    ];

    for (path, status) in table {
        assert_eq!(curl(edge, path, &["--path-as-is"]).status, status, "{path}");
    }
}

fn a_page_of_another_origin_can_read_refusals(edge: SocketAddr) {
    let call = |options: &[&str]| curl(edge, "/api", &[&["-H", ORIGIN], options].concat());
    let count = |response: &Response, line: &str| response.text.to_lowercase().matches(line).count();
    let permission = "access-control-allow-origin: https://page.example";

    let preflight = call(&["-X", "OPTIONS", "-H", "Access-Control-Request-Method: GET"]);
    assert!(
        preflight.status < 300 && preflight.body().is_empty(),
        "{preflight:?}"
    );
    assert_eq!(count(&preflight, permission), 1, "{preflight:?}");
    assert_eq!(
        call(&["-X", "OPTIONS"]).status,
        403,
        "other requests need a token"
    );

    for (header, status) in [
        (bearer(&token("staff")), 200),
        (bearer(&forged()), 401),
        ("A: b".to_owned(), 403),
    ] {
        let response = call(&["-H", &header]);
        let counts = [permission, "x-frame-options: deny"].map(|line| count(&response, line));
        assert_eq!((response.status, counts), (status, [1, 1]), "{response:?}");
    }
}

fn rules_see_the_token_of_a_login(edge: SocketAddr) {
    let call = |path: &str, token: &str| curl(edge, path, &["-b", &format!("token={token}")]);
    let renewed = "token=renewed";

    assert_answer(&call("/staff", &token("staff")), 200, renewed);
    assert_answer(&call("/staff", &token("guest")), 403, renewed);
    assert_answer(&call("/staff", &forged()), 403, renewed);
    assert_answer(&call("/staff/old", &token("staff")), 302, renewed);
    // The claims make the second authorizer due.
    assert_answer(&call("/staff", &token("contractor")), 302, "https://id.example/");
}

fn istio_asks_first_and_routes_by_claims(edge: SocketAddr) {
    let table = [
        ("/", token("beta"), String::new(), 202),
        ("/", token("staff"), String::new(), 200),
        ("/", forged(), token("beta"), 401),
        ("/sso", forged(), token("beta"), 202),
        ("/sso", token("beta"), token("staff"), 200),
        ("/sso", token("beta"), forged(), 401),
    ];

    for (row, (path, sent, of_login, status)) in table.into_iter().enumerate() {
        let response = curl(
            edge,
            path,
            &["-H", &bearer(&sent), "-b", &format!("token={of_login}")],
        );
        assert_eq!(response.status, status, "row {row}: {response:?}");
    }
}

fn token(group: &str) -> String {
    signed(group, &SECRET)
}

fn forged() -> String {
    signed("staff", &[8; 32])
}

fn signed(group: &str, secret: &[u8]) -> String {
    let parts = [json!({ "alg": "HS256" }), json!({ "iss": "id", "group": group })];
    let message = parts
        .map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()))
        .join(".");
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), message.as_bytes());

    format!("{message}.{}", BASE64URL_NOPAD.encode(signature.as_ref()))
}

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}")
}
