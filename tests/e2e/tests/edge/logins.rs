//! Chromium calls routes that need a token: from a page of another origin, and after a login by oauth2-proxy.

mod identity_provider;

use std::env;
use std::process::Command;
use std::sync::Arc;

use serde_json::{Value, json};
use tombolo_test_support::{Running, eventually};

use self::identity_provider::{CALLBACK, FUTURE, IdentityProvider, PAST};
use super::site::Site;
use crate::AKS;
use crate::client::{LIMIT, curl, wait_for};
use crate::observability::browser::Browser;
use crate::requests::manifests::exported;

const OAUTH2_PROXY: &str = "127.11.1.43";

#[test]
#[ignore = "needs Chromium; `make integrations` runs it"]
fn a_page_of_another_origin_calls_a_route_with_tokens_and_reads_its_refusals() {
    let (site, provider) = start();
    let [valid, expired, guest] = [("staff", FUTURE), ("staff", PAST), ("guests", FUTURE)]
        .map(|(group, end)| provider.token(group, end));

    let page = Browser::open_at("http://page.example:8080/", site.edge.ip());
    assert_eq!(put(&page, &valid), json!([200, null]));
    assert_eq!(
        put(&page, &expired),
        json!([401, r#"Bearer error="invalid_token""#])
    );
    assert_eq!(put(&page, &guest), json!([403, null]));
    drop(page);

    let stranger = Browser::open_at("http://stranger.example:8080/", site.edge.ip());
    assert_eq!(
        put(&stranger, &valid),
        "TypeError",
        "the browser hides the response"
    );
}

#[test]
#[ignore = "needs Chromium and oauth2-proxy; `make integrations` runs it"]
fn a_login_by_oauth2_proxy_lets_in_only_the_members_of_a_group() {
    let (site, provider) = start();
    let _proxy = oauth2_proxy(&provider);
    wait_for(302, site.edge, "/", &["-H", "Host: shop.example"]);

    for (group, status, text) in [
        ("staff", 200, "HTTP/1.1 /orders?page=2 "),
        ("guests", 403, "Forbidden"),
    ] {
        let wanted = "http://shop.example:8080/orders?page=2";
        let browser = Browser::open_at(wanted, site.edge.ip());
        assert_eq!(browser.run("return location.hostname"), "id.example");

        browser.run(&format!("document.getElementById('{group}').click()"));
        eventually(LIMIT, "the browser has returned to its page", || {
            browser.run("return document.readyState == 'complete' && location.href") == wanted
        });

        let got = browser.run("return performance.getEntriesByType('navigation')[0].responseStatus");
        let shown = browser.run("return document.body.innerText").to_string();
        assert!(got == status && shown.contains(text), "{group}: {got} {shown}");
    }
}

/// Returns when the edge has the keys of the provider.
fn start() -> (Site, Arc<IdentityProvider>) {
    let site = Site::start("");
    let provider = IdentityProvider::start();

    let address = provider.address.ip().to_string();
    let port = provider.address.port();
    let manifests = include_str!("logins.yaml")
        .replace("ISSUER", &provider.issuer())
        .replace("PORT", &port.to_string());
    let services = [
        exported("id", port, &[(&address, "v1")]),
        exported("oauth2-proxy", 4180, &[(OAUTH2_PROXY, "v1")]),
    ];
    site.clusterset.apply(
        AKS,
        "logins",
        &[&services.join("---\n"), "---\n", &manifests].concat(),
    );

    let bearer = format!("Authorization: Bearer {}", provider.token("guests", FUTURE));
    wait_for(403, site.edge, "/", &["-H", "Host: api.example", "-H", &bearer]);
    eventually(LIMIT, "the edge reaches the provider", || {
        curl(site.edge, "/keys", &["-H", "Host: id.example"])
            .body()
            .contains("P-256")
    });
    (site, provider)
}

/// What the script of a page learns from a call with `token`: the status and the challenge, or the name of an error.
fn put(page: &Browser, token: &str) -> Value {
    page.run(&format!(
        "return fetch('http://api.example:8080/', {{ method: 'PUT', headers: {{ authorization: 'Bearer {token}' }} }})
            .then(response => [response.status, response.headers.get('www-authenticate')], error => error.name)"
    ))
}

/// It answers 202 for a valid session, with the token of that session in `Authorization`.
fn oauth2_proxy(provider: &IdentityProvider) -> Running {
    let program = env::var_os("OAUTH2_PROXY").expect("OAUTH2_PROXY is the path of the program");
    let mut command = Command::new(program);

    command.args(["--http-address", &format!("{OAUTH2_PROXY}:4180")]);
    command.args(["--provider=oidc", "--oidc-issuer-url", &provider.issuer()]);
    command.args([
        "--client-id=shop",
        "--client-secret=secret",
        "--redirect-url",
        CALLBACK,
    ]);
    command.args([
        "--cookie-secret=sixteen-letters!",
        "--cookie-secure=false",
        "--email-domain=*",
    ]);
    command.args([
        "--upstream=static://202",
        "--set-authorization-header",
        "--skip-provider-button",
    ]);
    Running::start(&mut command)
}
