//! Which edge serves one of Istio's Gateways, and with which Secret.

use serde_json::{Value, json};
use tombolo_edge_rules::{Document, Gateway, gateways};

use crate::edge::{object, served};

/// A Gateway for the host `NAME.test`, and its VirtualService with the backend `NAME`.
fn site(name: &str, selector: &str) -> Vec<Document> {
    let servers = format!(
        "{{selector: {selector}, servers: [{{port: {{number: 80, protocol: HTTP}}, hosts: [{name}.test]}}]}}"
    );
    let rules = format!(
        "{{hosts: ['*'], gateways: [{name}], http: [{{route: [{{destination: {{host: {name}}}}}]}}]}}"
    );

    vec![
        object("istio Gateway", &format!("shop/{name}"), &servers),
        object("istio VirtualService", &format!("shop/{name}"), &rules),
    ]
}

fn entries(data: &Value) -> Vec<Document> {
    let value =
        json!({ "metadata": { "namespace": "istio-system", "name": "tombolo-gateways" }, "data": data });
    Document::read("v1", "ConfigMap", || Some(value))
        .into_iter()
        .collect()
}

/// The name of each Gateway with the sites that it serves.
fn layout(documents: &[Vec<Document>]) -> Vec<String> {
    let sites = |gateway: &Gateway| {
        let all = ["public", "staff", "admin"].into_iter();
        let own: Vec<&str> = all
            .filter(|site| served(gateway, None, &format!("{site}.test"), "/") == *site)
            .collect();
        format!("{}: {}", gateway.name, own.join(" "))
    };

    gateways(&documents.concat()).iter().map(sites).collect()
}

#[test]
fn each_selector_has_an_edge_of_its_own() {
    let found = layout(&[
        site("public", "{istio: ingressgateway}"),
        site("staff", "{istio: internal}"),
        site("admin", "{istio: internal}"),
    ]);
    assert_eq!(
        found,
        [
            "istio-system/istio-ingressgateway: public",
            "istio-system/istio-internal: staff admin"
        ]
    );

    for selectors in [
        ["{a: b-c}", "{a-b: c}", "{a: b, c: ''}"],
        [
            "{istio: ingressgateway}",
            "{istio: ingressgateway, zone: inner}",
            "{app: ingressgateway}",
        ],
    ] {
        let found = layout(&[
            site("public", selectors[0]),
            site("staff", selectors[1]),
            site("admin", selectors[2]),
        ]);
        assert_eq!(found.len(), 3, "{found:?}");
    }
}

#[test]
fn an_entry_names_the_edge_of_all_selectors_that_fit_its_labels() {
    let sites = [
        site("public", "{}"),
        site("staff", "{istio: internal}"),
        site("admin", "{app: office}"),
    ]
    .concat();
    let with = |data: Value| layout(&[sites.clone(), entries(&data)]);

    assert_eq!(
        with(json!({ "office.inner": "labels: {istio: internal, app: office}" })),
        [
            "inner/office: staff admin",
            "istio-system/istio-ingressgateway: public"
        ]
    );
    assert_eq!(
        with(
            json!({ "istio-ingressgateway": "labels: {app: other, istio: other}", "office": "labels: {app: office}" })
        ),
        [
            "istio-system/istio-ingressgateway: public",
            "istio-system/istio-internal: staff",
            "istio-system/office: admin"
        ]
    );
}

#[test]
fn a_mistake_in_an_entry_moves_no_site_to_an_edge_without_its_policies() {
    for data in [
        json!({ "office.inner": "lables: {istio: internal}" }),
        json!({ "office.inner": "" }),
        json!({ "office.in_ner": "labels: {istio: internal}" }),
        json!({ "office": "labels: {istio: internal}", "office.istio-system": "labels: {istio: internal}" }),
    ] {
        let documents = [
            site("public", "{}"),
            site("staff", "{istio: internal}"),
            entries(&data),
        ];

        let found = layout(&documents).concat();
        assert!(
            found.contains("public") && !found.contains("staff"),
            "{data}: {found}"
        );
        let problems: String = gateways(&documents.concat())
            .into_iter()
            .flat_map(|one| one.problems)
            .collect();
        assert!(
            problems.contains("istio-system/tombolo-gateways cannot be used"),
            "{problems}"
        );
    }
}

#[test]
fn two_gateways_of_one_name_do_not_share_an_address() {
    let spec = "{gatewayClassName: tombolo, listeners: [{name: http, port: 80, protocol: HTTP}]}";
    let documents = [
        site("staff", "{istio: internal}"),
        vec![object("Gateway", "istio-system/istio-internal", spec)],
    ];

    assert_eq!(layout(&documents), ["istio-system/istio-internal: "]);
    assert!(gateways(&documents.concat())[0].problems[0].contains("rename it"));
}

#[test]
fn a_route_names_its_gateway_in_any_form_of_istio() {
    for (gateway, name, expected) in [
        ("shop/door", "door.shop", "web"),
        ("infra/door", "door.infra", "web"),
        ("infra/door", "door.infra.svc.cluster.local", "web"),
        ("infra/door", "infra/door", "web"),
        ("shop/door", "./door", "web"),
        ("shop/my.door", "my.door", "web"),
        ("infra/door", "door", "404"),
        ("shop/door", "door.infra", "404"),
    ] {
        let rules = format!(
            "{{hosts: ['*'], gateways: ['{name}'], http: [{{route: [{{destination: {{host: web}}}}]}}]}}"
        );
        let all = gateways(&[
            object(
                "istio Gateway",
                gateway,
                "{servers: [{port: {number: 80, protocol: HTTP}, hosts: ['*']}]}",
            ),
            object("istio VirtualService", "shop/web", &rules),
        ]);

        assert_eq!(served(&all[0], None, "a.test", "/"), expected, "{gateway} {name}");
    }
}

#[test]
fn a_certificate_comes_from_a_secret_beside_the_edge() {
    const MOUNTED: &str = "serverCertificate: /etc/istio/ingressgateway-certs/tls.crt, privateKey: /etc/istio/ingressgateway-certs/tls.key";
    let table = [
        ("mode: SIMPLE, credentialName: own".to_owned(), "inner/own"),
        (
            "mode: SIMPLE, credentialName: own, privateKey: sds, serverCertificate: sds".to_owned(),
            "inner/own",
        ),
        (format!("mode: SIMPLE, {MOUNTED}"), "works"),
        (
            format!("mode: MUTUAL, {MOUNTED}, caCertificates: /etc/istio/ingressgateway-ca-certs/ca.crt"),
            "inner/istio-ingressgateway-ca-certs does not exist",
        ),
        (format!("mode: MUTUAL, {MOUNTED}"), "file of tls.caCertificates"),
        (
            "mode: SIMPLE, serverCertificate: /a, privateKey: /b".to_owned(),
            "name it in tls.credentialName",
        ),
    ];

    let made = rcgen::generate_simple_self_signed(["any".to_owned()]).unwrap();
    let data = json!({ "tls.crt": made.cert.pem(), "tls.key": made.signing_key.serialize_pem() });
    let secret = json!({ "metadata": { "namespace": "inner", "name": "istio-ingressgateway-certs" }, "stringData": data });
    let mut others = entries(&json!({ "office.inner": "labels: {istio: internal}" }));
    others.extend(Document::read("v1", "Secret", || Some(secret)));

    for (tls, expected) in table {
        let spec = format!(
            "{{selector: {{istio: internal}}, servers: [{{port: {{number: 443, protocol: HTTPS}}, hosts: ['*'], tls: {{{tls}}}}}]}}"
        );
        let all = gateways(&[others.clone(), vec![object("istio Gateway", "shop/door", &spec)]].concat());

        let problem = all[0].listeners[0].problem.as_deref().unwrap_or("works");
        assert!(problem.contains(expected), "{tls}: {problem}");
    }
}
