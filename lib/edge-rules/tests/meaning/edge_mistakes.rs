//! A mistake in a listener or a route gives its clients to no other one that asks less of them.

use serde_json::{Value, json};
use tombolo_clusterset::ServiceKey;
use tombolo_edge_rules::{Document, Gateway, gateways};
use tombolo_traffic::Request;

use crate::edge::{object, served};

const ALL: &str =
    "{port: {number: 80, protocol: HTTPS}, hosts: ['*.test'], tls: {mode: SIMPLE, credentialName: tls}}";

#[derive(Debug)]
struct Call<'a>(&'a str, &'a str, &'a str);

impl Request for Call<'_> {
    fn method(&self) -> &str {
        self.0
    }

    fn authority(&self) -> &str {
        self.1
    }

    fn path(&self) -> &str {
        self.2
    }

    fn query(&self) -> Option<&str> {
        None
    }

    fn header(&self, _: &str) -> Option<&[u8]> {
        None
    }
}

/// The Secret `NAMESPACE/tls`, whose entries have these names.
fn secret(namespace: &str, [certificate, key, authorities]: [&str; 3]) -> Document {
    let made = rcgen::generate_simple_self_signed(["any".to_owned()]).unwrap();
    let data = json!({ certificate: made.cert.pem(), key: made.signing_key.serialize_pem(), authorities: made.cert.pem() });
    let value: Value = json!({ "metadata": { "namespace": namespace, "name": "tls" }, "stringData": data });

    Document::read("v1", "Secret", || Some(value)).unwrap()
}

/// The Gateways `a`, `b` and so on, each with one of `servers` and a route to the backend of its name.
fn of_istio(servers: &[&str]) -> Gateway {
    let mut documents = vec![secret("istio-system", ["cert", "key", "cacert"])];
    for (name, server) in ["a", "b"].into_iter().zip(servers) {
        let rules = format!(
            "{{hosts: ['*'], gateways: [{name}], http: [{{match: [{{uri: {{prefix: /{name}}}}}], route: [{{destination: {{host: {name}}}}}]}}]}}"
        );
        documents.push(object(
            "istio Gateway",
            &format!("shop/{name}"),
            &format!("{{servers: [{server}]}}"),
        ));
        documents.push(object("istio VirtualService", &format!("shop/{name}"), &rules));
    }
    gateways(&documents).remove(0)
}

/// The Gateway `door` with `fields`, an open route for all requests, and `others`.
fn with_open_route(fields: &str, others: &[Document]) -> Gateway {
    let own = [
        secret("shop", ["tls.crt", "tls.key", "ca.crt"]),
        object(
            "Gateway",
            "shop/door",
            &format!("{{gatewayClassName: tombolo, {fields}}}"),
        ),
        object(
            "HTTPRoute",
            "shop/web",
            "{parentRefs: [{name: door}], rules: [{backendRefs: [{name: web, port: 80}]}]}",
        ),
    ];
    gateways(&[&own, others].concat()).remove(0)
}

/// The route that admits `call` while only the route `admin` has policies, or the status of the refusal.
fn admitted(gateway: &Gateway, call: &Call<'_>) -> String {
    match gateway.rule_to_admit(80, None, call, |route| &*route.name == "admin") {
        Ok(rule) => rule.unwrap().object.name.to_string(),
        Err(ambiguous) => ambiguous.status().to_string(),
    }
}

#[test]
fn a_server_that_does_not_work_keeps_its_host() {
    for tls in [
        "{mode: MUTUAL, credentialName: absent}",
        "{mode: MUTUAL, credentialName: tls, subjectAltNames: [a]}",
        "{mode: [MUTUAL]}",
    ] {
        let gateway = of_istio(&[
            ALL,
            &format!("{{port: {{number: 80, protocol: HTTPS}}, hosts: [admin.test], tls: {tls}}}"),
        ]);

        assert!(gateway.listener(80, "admin.test").is_none(), "{tls}");
        assert_eq!(
            served(&gateway, Some("www.test"), "admin.test", "/a"),
            "421",
            "{tls}"
        );
        assert_eq!(served(&gateway, Some("www.test"), "www.test", "/a"), "a", "{tls}");
    }
}

#[test]
fn a_listener_that_does_not_work_keeps_its_host() {
    for fields in ["tls: {certificateRefs: [{name: absent}]}", "tsl: {}"] {
        let all = "{name: all, port: 80, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}";
        let admin = format!("{{name: admin, port: 80, protocol: HTTPS, hostname: admin.test, {fields}}}");
        let gateway = with_open_route(&format!("listeners: [{all}, {admin}]"), &[]);

        assert!(gateway.listener(80, "admin.test").is_none(), "{fields}");
        assert!(gateway.listener(80, "www.test").is_some(), "{fields}");
    }
}

#[test]
fn a_client_without_a_server_name_gets_the_only_listener_of_a_port() {
    let other = ALL.replace("*.test", "admin.example");

    assert_eq!(served(&of_istio(&[ALL]), Some(""), "www.test", "/a"), "a");
    assert!(
        of_istio(&[ALL])
            .listener_of_handshake(80, "other.example")
            .is_none()
    );
    for second in [other.replace("tls}", "absent}"), other] {
        assert!(of_istio(&[ALL, &second]).listener_of_handshake(80, "").is_none());
    }
}

#[test]
fn servers_share_a_host_only_if_they_ask_the_same_of_clients() {
    let mutual = ALL.replace("SIMPLE", "MUTUAL");

    assert_eq!(
        served(&of_istio(&[ALL, ALL]), Some("www.test"), "www.test", "/b"),
        "b"
    );
    assert_eq!(
        served(&of_istio(&[ALL, &mutual]), Some("www.test"), "www.test", "/b"),
        "404"
    );
    assert!(
        of_istio(&[&mutual.replace("tls}", "absent}"), ALL])
            .listener(80, "www.test")
            .is_none()
    );
}

#[test]
fn a_misspelt_restriction_stops_its_listener() {
    for fields in [
        "tls: {httpRedirect: true}",
        "tsl: {httpsRedirect: true}",
        "httpsRedirect: true",
    ] {
        let gateway = of_istio(&[&format!(
            "{{port: {{number: 80, protocol: HTTP}}, hosts: ['*'], {fields}}}"
        )]);
        assert!(gateway.listeners[0].problem.is_some(), "{fields}");
    }

    let listeners =
        "listeners: [{name: all, port: 80, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}]";
    for (field, works) in [
        ("tsl: {}", false),
        ("validation: {caCertificateRefs: []}", false),
        ("defaultScope: All", true),
    ] {
        let gateway = with_open_route(&format!("{listeners}, {field}"), &[]);
        assert_eq!(gateway.listeners[0].problem.is_none(), works, "{field}");
    }
}

#[test]
fn a_protected_route_with_a_mistake_gives_no_request_to_an_open_one() {
    const TO: &str = "backendRefs: [{name: web, port: 80}]";
    let admin = format!("{{matches: [{{path: {{value: /admin}}}}], {TO}}}");
    let table = [
        (
            format!(
                "rules: [{admin}, {{matches: [{{path: {{value: /r}}, headers: [{{name: a, type: RegularExpression, value: '('}}]}}], {TO}}}]"
            ),
            "admin",
            "web",
        ),
        (
            format!("rules: [{{matches: [{{path: {{value: /admin}}, method: [GET]}}], {TO}}}]"),
            "500",
            "web",
        ),
        (
            format!("rules: [{{matches: [{{path: {{type: RegularExpression, value: '/admin('}}}}], {TO}}}]"),
            "500",
            "500",
        ),
        (format!("hostname: a.test, rules: [{admin}]"), "500", "web"),
        (
            format!("hostnames: [b.test, 'a.test:443'], rules: [{admin}]"),
            "500",
            "web",
        ),
        (
            format!("hostnames: [b.test, 'c.test:443'], rules: [{admin}]"),
            "web",
            "web",
        ),
        (format!("rulez: [{admin}]"), "500", "500"),
    ];

    for (fields, of_admin, of_others) in table {
        let gateway = |name: &str| {
            let route = object(
                "HTTPRoute",
                name,
                &format!("{{parentRefs: [{{name: door, namespace: shop}}], {fields}}}"),
            );
            with_open_route("listeners: [{name: http, port: 80, protocol: HTTP}]", &[route])
        };
        let own = gateway("shop/admin");
        assert_eq!(
            admitted(&own, &Call("GET", "a.test", "/admin")),
            of_admin,
            "{fields}"
        );
        assert_eq!(
            admitted(&own, &Call("GET", "a.test", "/cart")),
            of_others,
            "{fields}"
        );

        // The listener does not allow this namespace. The other route has no policies.
        assert_eq!(
            admitted(&gateway("blog/admin"), &Call("GET", "a.test", "/admin")),
            "web",
            "{fields}"
        );
        assert_eq!(
            admitted(&gateway("shop/open"), &Call("GET", "a.test", "/cart")),
            "web",
            "{fields}"
        );
    }
}

#[test]
fn a_protected_virtual_service_with_a_mistake_gives_no_request_to_an_open_one() {
    let service = |name: &str, condition: &str| {
        let spec = format!(
            "{{hosts: [a.test], gateways: [door], http: [{{match: [{condition}], route: [{{destination: {{host: web}}}}]}}]}}"
        );
        object("istio VirtualService", name, &spec)
    };
    let all = gateways(&[
        object(
            "istio Gateway",
            "shop/door",
            "{servers: [{port: {number: 80, protocol: HTTP}, hosts: ['*']}]}",
        ),
        service(
            "shop/admin",
            "{uri: {prefix: /admin}, headers: {a: {regex: '('}}}",
        ),
        service("shop/web", ""),
    ]);

    assert_eq!(admitted(&all[0], &Call("GET", "a.test", "/admin")), "500");
    assert_eq!(admitted(&all[0], &Call("GET", "a.test", "/cart")), "web");
}

#[test]
fn a_method_in_lower_case_avoids_no_protected_route() {
    let spec = "{parentRefs: [{name: door}], rules: [{matches: [{method: DELETE}], backendRefs: [{name: web, port: 80}]}]}";
    let gateway = with_open_route(
        "listeners: [{name: http, port: 80, protocol: HTTP}]",
        &[object("HTTPRoute", "shop/admin", spec)],
    );

    for (method, expected) in [("DELETE", "admin"), ("delete", "400"), ("get", "web")] {
        assert_eq!(
            admitted(&gateway, &Call(method, "a.test", "/")),
            expected,
            "{method}"
        );
    }
}

#[test]
fn a_mistake_in_the_target_of_a_backend_tls_policy_keeps_tls() {
    for target in [
        "targetRef: {name: web}",
        "targetRefs: {name: web}",
        "targetRefs: [{name: web, sectionName: '80'}]",
    ] {
        let spec = format!("{{{target}, validation: {{hostname: web, wellKnownCACertificates: System}}}}");
        let policy = object("BackendTLSPolicy", "shop/tls", &spec);
        let gateway = with_open_route("listeners: [{name: http, port: 80, protocol: HTTP}]", &[policy]);

        let web = ServiceKey::parse("shop/web").unwrap();
        assert!(
            gateway.backend_tls(&web, || "http".to_owned()).is_some(),
            "{target}"
        );
    }
}

#[test]
fn policies_select_a_gateway_by_the_labels_of_its_pods() {
    let gateway = with_open_route("infrastructure: {labels: {exposure: public}}", &[]);
    assert_eq!(gateway.labels()["exposure"], "public");
}
