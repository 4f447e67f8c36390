//! Which listener and which rule of a Gateway get a request.

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::Value;
use tombolo_edge_rules::{Document, Gateway, Routing, gateways, strays};
use tombolo_traffic::decide::Availability;
use tombolo_traffic::{Request, Verdict, decide};
use tombolo_traffic_api::{Object, kinds};

#[derive(Debug)]
struct Get<'a>(&'a str, &'a str);

impl Request for Get<'_> {
    fn method(&self) -> &str {
        "GET"
    }

    fn authority(&self) -> &str {
        self.0
    }

    fn path(&self) -> &str {
        self.1
    }

    fn query(&self) -> Option<&str> {
        None
    }

    fn header(&self, _: &str) -> Option<&[u8]> {
        None
    }
}

/// An object of Gateway API, or of Istio if `kind` begins with `istio `. `name` has the namespace.
pub(crate) fn object(kind: &str, name: &str, spec: &str) -> Document {
    let (version, kind) = match kind.strip_prefix("istio ") {
        Some(kind) => ("networking.istio.io/v1", kind),
        None => ("gateway.networking.k8s.io/v1", kind),
    };
    let (namespace, name) = name.split_once('/').expect("a namespace");
    let text = format!("{{metadata: {{namespace: {namespace}, name: {name}}}, spec: {spec}}}");
    let value: Value = serde_saphyr::from_str(&text).expect("YAML");
    let document = match kinds::recognize(version, kind).expect("a known kind") {
        Some(kind) => Document::of_route(&Object::read(kind, value).expect("a name").0),
        None => Document::read(version, kind, || Some(value)),
    };
    document.expect("for the edge")
}

fn route(name: &str, parent: &str, rest: &str) -> Document {
    let backend = name.split_once('/').expect("a namespace").1;
    let spec = format!(
        "{{parentRefs: [{parent}], rules: [{{backendRefs: [{{name: {backend}, port: 80}}]}}], {rest}}}"
    );
    object("HTTPRoute", name, &spec)
}

fn gateway(rest: &str, mut others: Vec<Document>) -> Gateway {
    others.push(object(
        "Gateway",
        "shop/edge",
        &format!("{{gatewayClassName: tombolo, {rest}}}"),
    ));
    gateways(&others).remove(0)
}

/// The name of the backend for a request to port 80, or the status of the edge's answer.
pub(crate) fn served(gateway: &Gateway, server_name: Option<&str>, host: &str, path: &str) -> String {
    let request = Get(host, path);
    match gateway.routing(80, server_name, &request) {
        Routing::Routes(routes) => {
            match decide(
                routes,
                &request,
                |_| Availability::Ready,
                &mut StdRng::seed_from_u64(0),
            )
            .verdict
            {
                Verdict::Forward(backend) => backend.service.name.to_string(),
                Verdict::NoBackend => "500".to_owned(),
                other => panic!("{other:?}"),
            }
        }
        Routing::ToHttps => "301".to_owned(),
        Routing::Misdirected => "421".to_owned(),
        Routing::NotFound => "404".to_owned(),
    }
}

#[test]
fn the_most_exact_listener_and_then_the_most_exact_host_count() {
    let listeners = "listeners: [{name: any, port: 80, protocol: HTTP}, \
        {name: wild, port: 80, protocol: HTTP, hostname: '*.example.com'}, \
        {name: empty, port: 80, protocol: HTTP, hostname: empty.example.com}]";
    let routes = vec![
        route("shop/any", "{name: edge, sectionName: any}", ""),
        route("shop/wild", "{name: edge, sectionName: wild}", ""),
        route("shop/www", "{name: edge}", "hostnames: [www.example.com]"),
    ];
    let gateway = gateway(listeners, routes);
    for (server_name, host, expected) in [
        (None, "example.com", "any"),
        (None, "a.b.example.com", "wild"),
        (None, "WWW.Example.com.:443", "www"),
        (None, "empty.example.com", "404"),
        (Some("a.example.com"), "www.example.com", "www"),
        (Some("a.example.com"), "empty.example.com", "421"),
    ] {
        assert_eq!(
            served(&gateway, server_name, host, "/"),
            expected,
            "{server_name:?} {host}"
        );
    }
}

#[test]
fn other_namespaces_need_a_permission() {
    let listeners = "listeners: [{name: own, port: 80, protocol: HTTP, hostname: own.test}, \
        {name: all, port: 80, protocol: HTTP, hostname: all.test, allowedRoutes: {namespaces: {from: All}}}]";
    let spec = "{parentRefs: [{name: edge, namespace: shop}], rules: [{backendRefs: [{name: ledger, namespace: bank, port: 80}]}]}";
    let route = object("HTTPRoute", "blog/blog", spec);
    let refused = gateway(listeners, vec![route.clone()]);
    assert_eq!(served(&refused, None, "own.test", "/"), "404");
    assert_eq!(served(&refused, None, "all.test", "/"), "500");
    assert!(refused.problems[0].contains("ReferenceGrant"), "{refused:?}");
    for (name, expected) in [("ledger", "ledger"), ("other", "500")] {
        let from = "{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: blog}";
        let spec = format!("{{from: [{from}], to: [{{group: '', kind: Service, name: {name}}}]}}");
        let granted = gateway(
            listeners,
            vec![route.clone(), object("ReferenceGrant", "bank/blog", &spec)],
        );
        assert_eq!(served(&granted, None, "all.test", "/"), expected);
    }
}

#[test]
fn a_broken_route_answers_with_an_error_and_leaves_others_alone() {
    for (rule, broken) in [
        (
            "matches: [{path: {value: /admin}}], filters: [{type: ExtensionRef, extensionRef: {name: login}}]",
            "500",
        ),
        (
            "matches: [{path: {type: RegularExpression, value: '/admin('}}]",
            "web",
        ),
    ] {
        let spec = format!(
            "{{parentRefs: [{{name: edge}}], rules: [{{{rule}, backendRefs: [{{name: admin, port: 80}}]}}]}}"
        );
        let routes = vec![
            object("HTTPRoute", "shop/admin", &spec),
            route("shop/web", "{name: edge}", ""),
        ];
        let gateway = gateway("listeners: [{name: http, port: 80, protocol: HTTP}]", routes);
        assert_eq!(served(&gateway, None, "a", "/admin"), broken, "{rule}");
        assert_eq!(served(&gateway, None, "a", "/"), "web", "{rule}");
        assert!(
            gateway.problems[0].starts_with("HTTPRoute/shop/admin: "),
            "{gateway:?}"
        );
    }
}

#[test]
fn misspelt_names_are_found_and_take_no_request() {
    let routes = vec![
        route("shop/blog", "{name: edge}", "hostname: [blog.test]"),
        route("shop/web", "{name: edge}", ""),
    ];
    let gateway = gateway("listeners: [{name: http, port: 80, protocol: HTTP}]", routes);
    assert_eq!(served(&gateway, None, "shop.test", "/"), "web");
    let found = strays(&[
        object("Gateway", "shop/edge", "{gatewayClassName: tombolo}"),
        object("Gateway", "shop/other", "{gatewayClassName: tombollo}"),
        route("shop/web", "{name: edge}", ""),
        route("shop/lost", "{name: egde}", ""),
        object("istio Gateway", "shop/helm", "{selector: {istio: ingress}}"),
        object("istio Gateway", "shop/exit", "{selector: {istio: egressgateway}}"),
        object(
            "istio VirtualService",
            "shop/lost",
            "{hosts: [a], gateways: [hlem]}",
        ),
        object(
            "istio VirtualService",
            "shop/inner",
            "{hosts: [a], gateways: [mesh]}",
        ),
    ]);
    let names: Vec<&str> = found
        .iter()
        .filter_map(|text| text.split_once(':')?.0.rsplit(' ').next())
        .collect();
    assert_eq!(
        names,
        [
            "Gateway/shop/other",
            "HTTPRoute/shop/lost",
            "Gateway/shop/exit",
            "VirtualService/shop/lost"
        ]
    );
}

#[test]
fn a_listener_set_adds_listeners_if_it_is_allowed() {
    let spec = "{parentRef: {name: edge}, listeners: [{name: team, port: 80, protocol: HTTP, hostname: team.test}, \
        {name: taken, port: 80, protocol: TCP}]}";
    let others = vec![
        object("ListenerSet", "shop/team", spec),
        route("shop/team", "{kind: ListenerSet, name: team}", ""),
    ];
    let own = "listeners: [{name: http, port: 80, protocol: HTTP}]";
    assert_eq!(
        served(&gateway(own, others.clone()), None, "team.test", "/"),
        "404"
    );
    let allowed = gateway(
        &format!("{own}, allowedListeners: {{namespaces: {{from: Same}}}}"),
        others,
    );
    assert_eq!(served(&allowed, None, "team.test", "/"), "team");
    let working: Vec<bool> = allowed
        .listeners
        .iter()
        .map(|one| one.problem.is_none())
        .collect();
    assert_eq!(working, [true, true, false]);
}

#[test]
fn istio_redirects_to_https_except_for_a_challenge() {
    let servers = "{selector: {istio: ingressgateway}, servers: [\
        {port: {number: 80, protocol: HTTP}, hosts: [secure.test], tls: {httpsRedirect: true}}, \
        {port: {number: 8080, protocol: HTTP}, hosts: ['./*']}]}";
    let rules = "{hosts: ['*'], gateways: [mesh, shop/edge], http: [\
        {match: [{gateways: [mesh]}], route: [{destination: {host: inner}}]}, {route: [{destination: {host: web}}]}]}";
    let foreign =
        "{hosts: [blog.test], gateways: [shop/edge], http: [{route: [{destination: {host: blog}}]}]}";
    let all = gateways(&[
        object("istio Gateway", "shop/edge", servers),
        object("istio VirtualService", "shop/web", rules),
        object("istio VirtualService", "blog/blog", foreign),
    ]);
    for (host, path, expected) in [
        ("blog.test", "/", "web"),
        ("secure.test", "/", "301"),
        ("secure.test", "/.well-known/acme-challenge/a", "web"),
    ] {
        assert_eq!(served(&all[0], None, host, path), expected, "{host}{path}");
    }
}

#[test]
fn a_client_without_a_server_name_reaches_the_hosts_that_need_no_other_handshake() {
    let made = rcgen::generate_simple_self_signed(["any".to_owned()]).expect("a certificate");
    let data = serde_json::json!({ "tls.crt": made.cert.pem(), "tls.key": made.signing_key.serialize_pem(), "ca.crt": made.cert.pem() });
    let secret =
        serde_json::json!({ "metadata": { "namespace": "istio-system", "name": "tls" }, "stringData": data });
    let servers = [
        ("*", "mode: SIMPLE, credentialName: tls"),
        ("open.test", "mode: SIMPLE, credentialName: tls"),
        ("mutual.test", "mode: MUTUAL, credentialName: tls"),
        (
            "modern.test",
            "mode: SIMPLE, credentialName: tls, minProtocolVersion: TLSV1_3",
        ),
        ("through.test", "mode: PASSTHROUGH"),
    ]
    .map(|(host, tls)| {
        format!("{{port: {{number: 80, protocol: HTTPS}}, hosts: ['{host}'], tls: {{{tls}}}}}")
    });
    let documents = [
        Document::read("v1", "Secret", || Some(secret)).expect("a known kind"),
        object(
            "istio Gateway",
            "shop/door",
            &format!("{{servers: [{}]}}", servers.join(", ")),
        ),
        object(
            "istio VirtualService",
            "shop/all",
            "{hosts: ['*'], gateways: [door], http: [{route: [{destination: {host: web}}]}]}",
        ),
    ];

    let gateway = gateways(&documents).remove(0);
    for (server_name, host, expected) in [
        ("", "open.test", "web"),
        ("", "mutual.test", "421"),
        ("", "modern.test", "421"),
        ("", "through.test", "421"),
        ("other.test", "open.test", "421"),
    ] {
        assert_eq!(
            served(&gateway, Some(server_name), host, "/"),
            expected,
            "{server_name} {host}"
        );
    }
}
