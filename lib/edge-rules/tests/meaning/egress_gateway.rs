//! Which ServiceEntries and Secrets an egress gateway uses, and for whom.

use serde_json::{Value, json};
use tombolo_edge_rules::{Document, Exit, Gateway, Payload, gateways, strays};
use tombolo_traffic::Kind;
use tombolo_traffic_api::{Object, Policies};
use tombolo_traffic_tools::review::review;

const HOST: &str = "api.bank.example";
const OURS: &str = "{tombolo.io/egress-gateway: exit.infra}";

fn value(name: &str, labels: &str, rest: &str) -> Value {
    let (namespace, name) = name.split_once('/').expect("a namespace");
    let text = format!("{{metadata: {{namespace: {namespace}, name: {name}, labels: {labels}}}, {rest}}}");
    serde_saphyr::from_str(&text).expect("YAML")
}

fn entry(name: &str, labels: &str, more: &str) -> Value {
    let ports = "[{number: 80, name: http, protocol: HTTP, targetPort: 443}]";
    value(
        name,
        labels,
        &format!("spec: {{hosts: ['*.bank.example'], ports: {ports}, {more}}}"),
    )
}

fn rule(name: &str, more: &str) -> Value {
    let tls = "{tls: {mode: MUTUAL, credentialName: client}}";
    value(
        name,
        "{}",
        &format!("spec: {{host: {HOST}, trafficPolicy: {tls}, {more}}}"),
    )
}

fn istio(kind: &str, value: Value) -> Document {
    Document::read("networking.istio.io/v1", kind, || Some(value)).expect("for the gateway")
}

fn gateway_api(kind: &str, name: &str, spec: &str) -> Document {
    let value = value(name, "{}", &format!("spec: {spec}"));
    Document::read("gateway.networking.k8s.io/v1", kind, || Some(value)).expect("a known kind")
}

fn secret(namespace: &str) -> Document {
    let made = rcgen::generate_simple_self_signed(["client".to_owned()]).expect("a certificate");
    let data = json!({ "tls.crt": made.cert.pem(), "tls.key": made.signing_key.serialize_pem() });
    let value = json!({ "metadata": { "namespace": namespace, "name": "client" }, "stringData": data });
    Document::read("v1", "Secret", || Some(value)).expect("a known kind")
}

fn gateway(listeners: &str, mut others: Vec<Document>) -> Gateway {
    let spec = format!("{{gatewayClassName: tombolo-egress, listeners: [{listeners}]}}");
    others.push(gateway_api("Gateway", "infra/exit", &spec));
    gateways(&others).remove(0)
}

fn open_gateway(others: Vec<Document>) -> Gateway {
    gateway(
        "{name: mesh, protocol: HBONE, port: 15008, allowedRoutes: {namespaces: {from: All}}}",
        others,
    )
}

fn find(gateway: &Gateway, caller: &str, host: &str, begins_tls: bool) -> Result<Exit, String> {
    let payload = if begins_tls {
        Payload::NeedsTls
    } else {
        Payload::Plain
    };
    find_for(gateway, caller, host, payload)
}

fn find_for(gateway: &Gateway, caller: &str, host: &str, payload: Payload) -> Result<Exit, String> {
    let exits = gateway.exits.as_ref().expect("an egress gateway");
    exits.find(&caller.parse().expect("a namespace"), host, 80, payload)
}

fn findings(objects: &[(Kind, Value)]) -> Vec<String> {
    let read = |(kind, value): &(Kind, Value)| Object::read(*kind, value.clone()).expect("an object");
    let (objects, own): (Vec<_>, Vec<_>) = objects.iter().map(read).unzip();
    let own = own
        .iter()
        .flat_map(|findings| findings.all().iter().map(ToString::to_string));
    let together = review(&objects).into_iter();
    own.chain(together.map(|(name, finding)| format!("{name} {}", finding.sentence())))
        .collect()
}

#[test]
fn the_labels_reach_the_sidecar() {
    let table = [
        ("{}", None),
        (
            "{tombolo.io/egress-gateway: exit}",
            Some("shop/exit-tombolo-egress"),
        ),
        (OURS, Some("infra/exit-tombolo-egress")),
        (
            "{tombolo.io/egress-gateway: none, istio.io/use-waypoint: exit}",
            None,
        ),
        ("{istio.io/use-waypoint: none}", None),
        (
            "{istio.io/use-waypoint: exit, istio.io/use-waypoint-namespace: infra}",
            Some("infra/exit-tombolo-egress"),
        ),
        ("{tombolo.io/egress-gateway: exit.In_fra}", Some("")),
    ];
    for (labels, expected) in table {
        let (object, findings) = Object::read(Kind::ServiceEntry, entry("shop/a", labels, "")).unwrap();
        assert_eq!(findings.all().is_empty(), expected != Some(""), "{labels}");
        let object = Object::decode(&object.encode(), 0).unwrap();
        let policies = Policies::new([&object], "shop".parse().unwrap());
        let gateway = policies.externals().find(HOST, 80).unwrap().0.gateway.as_ref();
        let service = gateway.map(|name| name.service().map(|key| key.to_string()).unwrap_or_default());
        assert_eq!(service.as_deref(), expected, "{labels}");
    }
}

#[test]
fn a_caller_gets_only_the_entries_that_are_attached_and_exported_to_it() {
    let private = || {
        istio(
            "ServiceEntry",
            entry("shop/a", OURS, "exportTo: ['.'], addresses: [192.0.2.0/24]"),
        )
    };
    let open = open_gateway(vec![private()]);
    assert_eq!((open.listeners[0].routes, open.problems.len()), (1, 0));
    for (caller, host, passes) in [
        ("shop", HOST, true),
        ("shop", "192.0.2.9", true),
        ("shop", "192.0.3.9", false),
        ("shop", "bank.example", false),
        ("shop", "*.bank.example", false),
        ("web", HOST, false),
    ] {
        assert_eq!(
            find(&open, caller, host, false).is_ok(),
            passes,
            "{caller} {host}"
        );
    }
    let closed = gateway("{name: mesh, protocol: TCP, port: 1}", vec![private()]);
    assert!(find(&closed, "shop", HOST, false).is_err());
    assert!(closed.problems[0].starts_with("ServiceEntry/shop/a is not allowed"));
    let other = istio(
        "ServiceEntry",
        entry("shop/a", "{tombolo.io/egress-gateway: exit}", ""),
    );
    assert!(strays(std::slice::from_ref(&other))[0].contains("names no Gateway of the class tombolo-egress"));
    assert!(find(&open_gateway(vec![other]), "shop", HOST, false).is_err());
    let web = gateway("{name: web, protocol: HTTP, port: 80}", Vec::new());
    assert!(web.listeners.is_empty() && web.problems[0].contains("exactly one listener"));
}

#[test]
fn a_local_address_needs_an_entry_that_names_exactly_it() {
    let entry = entry(
        "shop/a",
        OURS,
        "addresses: [0.0.0.0/0, '::/0', 169.254.0.7, 10.0.0.7]",
    );
    let exit = find(
        &open_gateway(vec![istio("ServiceEntry", entry)]),
        "shop",
        HOST,
        false,
    )
    .unwrap();
    let allows = |ip: &str, is_of_cluster: bool| exit.allows(ip.parse().unwrap(), |_| is_of_cluster);
    for ip in [
        "127.0.0.2",
        "0.0.0.0",
        "::1",
        "::ffff:127.0.0.1",
        "169.254.169.254",
        "fe80::1",
        "64:ff9b::169.254.169.254",
        "64:ff9b::127.0.0.1",
        "fd00:ec2::254",
    ] {
        assert!(!allows(ip, false), "{ip}");
    }
    assert!(allows("10.0.0.8", false) && !allows("10.0.0.8", true));
    assert!(allows("64:ff9b::192.0.2.1", false) && allows("64:ff9b::169.254.0.7", false));
    assert!(!exit.allows("64:ff9b::10.0.0.8".parse().unwrap(), |ip| ip.is_ipv4()));
    assert!(allows("169.254.0.7", false) && allows("10.0.0.7", true));
}

#[test]
fn a_secret_serves_only_the_entries_of_its_namespace() {
    let grant = "{from: [{group: gateway.networking.k8s.io, kind: Gateway, namespace: infra}], to: [{group: '', kind: Secret}]}";
    let grant = || gateway_api("ReferenceGrant", "shop/a", grant);
    let entry = |name| istio("ServiceEntry", entry(name, OURS, ""));
    let rule = |name, more| istio("DestinationRule", rule(name, more));
    let table = [
        (vec![entry("infra/a"), rule("infra/a", ""), secret("infra")], None),
        (
            vec![entry("shop/a"), rule("shop/a", ""), secret("shop"), grant()],
            None,
        ),
        (
            vec![entry("shop/a"), rule("shop/a", ""), secret("shop")],
            Some("allow it there with a ReferenceGrant"),
        ),
        (
            vec![entry("infra/a"), rule("infra/a", "")],
            Some("the Secret infra/client does not exist"),
        ),
        (
            vec![
                entry("infra/a"),
                rule("infra/a", "exportTo: ['.']"),
                secret("infra"),
            ],
            Some("no DestinationRule in infra"),
        ),
        // The caller's own entry comes first, and gets no certificate of another team.
        (
            vec![
                entry("web/a"),
                entry("infra/a"),
                rule("infra/a", ""),
                secret("infra"),
            ],
            Some("no DestinationRule in web"),
        ),
    ];
    for (documents, refusal) in table {
        match (find(&open_gateway(documents.clone()), "web", HOST, true), refusal) {
            (
                Ok(Exit {
                    tls: Some((name, trust)),
                    ..
                }),
                None,
            ) => assert!(&*name == HOST && trust.keys.client.is_some()),
            (Err(reason), Some(part)) => assert!(reason.contains(part), "{documents:?}: {reason}"),
            (found, _) => panic!("{documents:?}: {found:?}"),
        }
    }
}

#[test]
fn a_secret_without_a_gateway_fails_the_requests_and_is_reported() {
    for (name, labels, fails) in [
        ("shop/a", OURS, false),
        ("shop/a", "{}", true),
        ("infra/a", OURS, true),
    ] {
        let read = |kind, value| Object::read(kind, value).unwrap().0;
        let objects = [
            read(Kind::ServiceEntry, entry(name, labels, "")),
            read(Kind::DestinationRule, rule("shop/a", "")),
        ];
        let policies = Policies::new(&objects, "shop".parse().unwrap());
        let settings = policies.settings(&policies.externals().find(HOST, 80).unwrap().1, 80);
        assert_eq!(
            (settings.policy.refusal.is_some(), review(&objects).len()),
            (fails, fails.into()),
            "{name} {labels}"
        );
    }
}

#[test]
fn plain_bytes_get_tls_or_a_refusal_whatever_the_sidecar_knows() {
    const SELECTOR: &str = "workloadSelector: {matchLabels: {app: web}}";
    let with = |spec: &str| value("infra/b", "{}", &format!("spec: {spec}"));
    let for_domain =
        || with("{host: '*.bank.example', trafficPolicy: {tls: {mode: MUTUAL, credentialName: client}}}");
    let without_tls = |more| value("infra/c", "{}", &format!("spec: {{host: {HOST}, {more}}}"));
    let table = [
        (vec![], Some(false)),
        (vec![rule("infra/a", "")], Some(true)),
        (vec![for_domain()], Some(true)),
        (
            vec![
                rule("infra/a", ""),
                value("web/a", "{}", &format!("spec: {{host: {HOST}}}")),
            ],
            Some(true),
        ),
        (vec![rule("infra/a", "exportTo: ['.']")], None),
        (vec![rule("infra/a", SELECTOR)], None),
        // The owner of the entry makes exceptions.
        (vec![for_domain(), without_tls("")], Some(false)),
        (
            vec![
                rule("infra/a", "exportTo: [shop]"),
                without_tls("exportTo: [web]"),
            ],
            Some(false),
        ),
    ];
    for (rules, has_tls) in table {
        for protocol in ["HTTP", "TCP", "TLS"] {
            let mut entry = entry("infra/a", OURS, "exportTo: [web]");
            entry["spec"]["ports"][0]["protocol"] = protocol.into();
            let all = rules.iter().map(|rule| istio("DestinationRule", rule.clone()));
            let gateway = open_gateway(
                all.chain([istio("ServiceEntry", entry), secret("infra")])
                    .collect(),
            );
            let begins_tls = |payload| {
                find_for(&gateway, "web", HOST, payload)
                    .ok()
                    .map(|exit| exit.tls.is_some())
            };
            assert_eq!(begins_tls(Payload::Plain), has_tls, "{protocol} {rules:?}");
            assert_eq!(
                begins_tls(Payload::NeedsTls),
                has_tls.filter(|has| *has),
                "{protocol} {rules:?}"
            );
            assert_eq!(begins_tls(Payload::Tls), Some(false), "{protocol} {rules:?}");
        }
    }
}

#[test]
fn what_avoids_the_gateway_or_its_tls_is_reported() {
    let ours = || (Kind::ServiceEntry, entry("infra/a", OURS, "exportTo: [web]"));
    let other = |labels, more| (Kind::ServiceEntry, entry("third/b", labels, more));
    let mut without_mode = rule("infra/a", "");
    without_mode["spec"]["trafficPolicy"]["tls"] = json!({ "credentialName": "client" });
    let table = [
        ((Kind::DestinationRule, rule("infra/a", "")), None),
        (
            (Kind::DestinationRule, without_mode),
            Some("warning: spec.trafficPolicy.tls.credentialName has no effect without a `mode`"),
        ),
        (
            (
                Kind::DestinationRule,
                rule("infra/a", "workloadSelector: {matchLabels: {app: web}}"),
            ),
            Some("which an egress gateway cannot check"),
        ),
        (
            other("{}", ""),
            Some("third/b can let calls to *.bank.example avoid the egress gateway of ServiceEntry/infra/a"),
        ),
        (other("{}", "exportTo: ['.']"), None),
        (other(OURS, ""), None),
        (
            other("{tombolo.io/egress-gateway: exit, tombolo.io/team: pay}", ""),
            None,
        ),
        (
            other("{tombolo.io/egress-gateway: ''}", "exportTo: ['.']"),
            Some("is empty, so the calls are direct"),
        ),
        (
            other("{tombolo.io/egress-gatway: exit}", "exportTo: ['.']"),
            Some("did you mean"),
        ),
        (
            other("{tombolo.dev/EgressGateway: exit}", "exportTo: ['.']"),
            Some("did you mean"),
        ),
    ];
    for (object, expected) in table {
        let found = findings(&[ours(), object]);
        let is_expected = found.len() == usize::from(expected.is_some())
            && found.iter().zip(expected).all(|(one, part)| one.contains(part));
        assert!(is_expected, "{expected:?}: {found:?}");
    }
}

#[test]
fn an_expired_client_certificate_is_reported() {
    let documents = vec![
        istio("ServiceEntry", entry("infra/a", OURS, "")),
        istio("DestinationRule", rule("infra/a", "")),
        secret("infra"),
    ];
    let gateway = open_gateway(documents);
    let warnings = |year: &str| {
        let now: jiff::Timestamp = format!("{year}-01-01T00:00:00Z").parse().unwrap();
        gateway.report(now.into(), |_| (None, None)).warnings
    };
    assert_eq!(warnings("2030"), [""; 0]);
    assert_eq!(
        warnings("5000"),
        ["the Secret infra/client has a certificate that expired at 4096-01-01T00:00:00Z"]
    );
}

#[test]
fn a_rule_for_an_entry_reaches_the_gateways_of_other_namespaces() {
    for (group, kind, is_for_all) in [
        ("networking.istio.io", "ServiceEntry", true),
        ("core", "Service", false),
    ] {
        let spec = format!("spec: {{targetRefs: [{{group: {group}, kind: {kind}, name: a}}]}}");
        let objects = [
            Object::read(Kind::AuthorizationPolicy, value("shop/a", "{}", &spec))
                .unwrap()
                .0,
        ];
        let policies = Policies::for_any_caller(&objects);
        assert_eq!(policies.audiences(&objects).is_empty(), is_for_all, "{kind}");
    }
}

#[test]
fn an_entry_or_a_rule_with_a_problem_refuses_its_calls_at_the_gateway() {
    let table = [
        ("", "", Ok(())),
        (
            "resolutoin: DNS",
            "",
            Err("ServiceEntry/infra/bank has a problem"),
        ),
        (
            "",
            "subset: []",
            Err("DestinationRule/infra/bank asks for TLS, but has a problem"),
        ),
    ];

    for (in_entry, in_rule, expected) in table {
        let gateway = open_gateway(vec![
            istio("ServiceEntry", entry("infra/bank", OURS, in_entry)),
            istio("DestinationRule", rule("infra/bank", in_rule)),
            secret("infra"),
        ]);

        match (find(&gateway, "shop", HOST, false), expected) {
            (Ok(exit), Ok(())) => assert!(exit.tls.is_some()),
            (Err(reason), Err(start)) => assert!(reason.starts_with(start), "{reason}"),
            (found, _) => panic!("{in_entry}{in_rule}: {found:?}"),
        }
    }
}
