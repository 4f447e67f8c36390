//! A mistake in an object lifts none of its restrictions, and restricts no more than a valid object could.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::Index;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use tombolo_traffic::access::{Call, Caller, Rules, decide};
use tombolo_traffic::decide::Availability;
use tombolo_traffic::mtls::Workload;
use tombolo_traffic::routes::{Frontend, RouteTable};
use tombolo_traffic::{Kind, ObjectName, Verdict};
use tombolo_traffic_api::{Object, Policies};

use crate::world::{Get, outcome, policies};

const HOST: &str = "api.vendor.example";

/// A valid object in `shop` that restricts calls.
#[derive(Debug)]
struct Sample {
    kind: Kind,
    labels: &'static str,
    spec: &'static str,
    /// The places without whose value nothing of the restriction or of its target is left.
    essential: &'static [&'static str],
    /// Valid objects beside it, which are older.
    others: &'static [(Kind, &'static str)],
}

const ENTRY: (Kind, &str) = (
    Kind::ServiceEntry,
    "{hosts: [api.vendor.example, open.vendor.example], ports: [{number: 80, name: http, protocol: HTTP, targetPort: 443}]}",
);
const TLS_RULE: (Kind, &str) = (
    Kind::DestinationRule,
    "{host: api.vendor.example, trafficPolicy: {tls: {mode: SIMPLE}}}",
);
const PLAIN_RULE: (Kind, &str) = (
    Kind::DestinationRule,
    "{host: api.vendor.example, trafficPolicy: {loadBalancer: {simple: RANDOM}}}",
);

const TWO_PORTS: (Kind, &str) = (
    Kind::ServiceEntry,
    "{hosts: [api.vendor.example], ports: [{number: 80, name: http, protocol: HTTP}, {number: 443, name: tls, protocol: HTTPS}]}",
);
const RULE_OF_TLS_PORT: (Kind, &str) = (
    Kind::DestinationRule,
    "{host: api.vendor.example, trafficPolicy: {portLevelSettings: [{port: {number: 443}, tls: {mode: SIMPLE}}]}}",
);
const ROUTE_TO_TLS: &str = "{hosts: [api.vendor.example], exportTo: ['.', pay], http: [{match: [{port: 80}], timeout: 3s, \
    route: [{destination: {host: api.vendor.example, port: {number: 443}}, weight: 100}]}]}";
const ROUTE_TO_GATEWAY: &str = "{hosts: [api.vendor.example], gateways: [mesh, exit], http: [\
    {match: [{gateways: [mesh], port: 80}], route: [{destination: {host: exit.egress.svc.cluster.local, port: {number: 80}}}]}, \
    {match: [{gateways: [exit], port: 80}], route: [{destination: {host: api.vendor.example}}], retries: {attempts: 2}}]}";

const SAMPLES: &[Sample] = &[
    Sample {
        kind: Kind::DestinationRule,
        labels: "{}",
        spec: "{host: api.vendor.example, exportTo: ['.', pay], subsets: [{name: a, labels: {b: c}}], trafficPolicy: \
               {tls: {mode: SIMPLE, sni: a.example}, connectionPool: {tcp: {maxConnections: 10}}}}",
        essential: &["/host", "/trafficPolicy"],
        others: &[ENTRY],
    },
    Sample {
        kind: Kind::DestinationRule,
        labels: "{}",
        spec: "{host: api.vendor.example, workloadSelector: {matchLabels: {app: web}}, trafficPolicy: \
               {portLevelSettings: [{port: {number: 80}, tls: {mode: SIMPLE}, loadBalancer: {simple: RANDOM}}]}}",
        essential: &[
            "/host",
            "/trafficPolicy",
            "/trafficPolicy/portLevelSettings",
            "/trafficPolicy/portLevelSettings/0",
        ],
        others: &[ENTRY, PLAIN_RULE],
    },
    Sample {
        kind: Kind::ServiceEntry,
        labels: "{tombolo.io/egress-gateway: exit}",
        spec: "{hosts: [api.vendor.example, reports.vendor.example], resolution: DNS, exportTo: ['.'], addresses: [192.0.2.0/24], \
               endpoints: [{address: a.example}], ports: [{number: 80, name: http, protocol: HTTP}, {number: 443, name: tls, protocol: TLS}]}",
        essential: &["/hosts", "/hosts/0"],
        others: &[],
    },
    Sample {
        kind: Kind::ServiceEntry,
        labels: "{}",
        spec: ENTRY.1,
        essential: &["/hosts", "/hosts/0"],
        others: &[TLS_RULE],
    },
    Sample {
        kind: Kind::PeerAuthentication,
        labels: "{}",
        spec: "{selector: {matchLabels: {app: web}}, mtls: {mode: STRICT}, portLevelMtls: {'81': {mode: PERMISSIVE}}}",
        essential: &[],
        others: &[(Kind::PeerAuthentication, "{mtls: {mode: PERMISSIVE}}")],
    },
    Sample {
        kind: Kind::PeerAuthentication,
        labels: "{}",
        spec: "{selector: {matchLabels: {app: web}}, mtls: {mode: PERMISSIVE}, portLevelMtls: {'80': {mode: STRICT}}}",
        essential: &[],
        others: &[],
    },
    Sample {
        kind: Kind::RequestAuthentication,
        labels: "{}",
        spec: "{selector: {matchLabels: {app: web}}, jwtRules: [{issuer: a, audiences: [b], jwksUri: 'https://a.example/keys', \
               fromHeaders: [{name: x-token, prefix: 'jwt:'}], fromParams: [t], outputClaimToHeaders: [{header: x-user, claim: sub}]}]}",
        essential: &[
            "/jwtRules",
            "/jwtRules/0",
            "/jwtRules/0/fromHeaders",
            "/jwtRules/0/fromHeaders/0",
            "/jwtRules/0/fromHeaders/0/name",
            "/jwtRules/0/fromParams",
            "/jwtRules/0/fromParams/0",
            "/jwtRules/0/outputClaimToHeaders",
            "/jwtRules/0/outputClaimToHeaders/0",
            "/jwtRules/0/outputClaimToHeaders/0/header",
        ],
        others: &[],
    },
    Sample {
        kind: Kind::RequestAuthentication,
        labels: "{}",
        spec: "{selector: {matchLabels: {app: web}}, jwtRules: [{issuer: a, jwksUri: 'https://a.example/keys', presence: REQUIRED}]}",
        essential: &["/jwtRules", "/jwtRules/0"],
        others: &[],
    },
    Sample {
        kind: Kind::AuthorizationPolicy,
        labels: "{}",
        spec: "{selector: {matchLabels: {app: web}}, action: DENY, rules: [{to: [{operation: {paths: [/admin], methods: [GET]}}]}]}",
        essential: &[],
        others: &[],
    },
    Sample {
        kind: Kind::AuthorizationPolicy,
        labels: "{}",
        spec: "{targetRefs: [{group: networking.istio.io, kind: ServiceEntry, name: vendor}], action: ALLOW, \
               rules: [{from: [{source: {namespaces: [pay]}}]}]}",
        essential: &[
            "/targetRefs",
            "/targetRefs/0",
            "/targetRefs/0/kind",
            "/targetRefs/0/name",
        ],
        others: &[],
    },
    Sample {
        kind: Kind::AccessPolicy,
        labels: "{}",
        spec: "{mtls: Strict, egress: Registered, tokens: [{issuer: 'https://a.example', audiences: [b]}], \
               rules: [{paths: [/open], ports: [80]}]}",
        essential: &["/egress"],
        others: &[],
    },
    Sample {
        kind: Kind::VirtualService,
        labels: "{}",
        spec: ROUTE_TO_TLS,
        essential: &["/hosts", "/hosts/0"],
        others: &[TWO_PORTS, RULE_OF_TLS_PORT],
    },
    Sample {
        kind: Kind::VirtualService,
        labels: "{}",
        spec: ROUTE_TO_GATEWAY,
        essential: &["/hosts", "/hosts/0", "/gateways", "/gateways/0"],
        others: &[TWO_PORTS],
    },
    Sample {
        kind: Kind::ServiceEntry,
        labels: "{}",
        spec: TWO_PORTS.1,
        essential: &["/hosts", "/hosts/0"],
        others: &[(Kind::VirtualService, ROUTE_TO_GATEWAY)],
    },
];

/// A way to make one place of an object invalid.
#[derive(Debug, Clone)]
enum Mistake {
    Value(String, Value),
    MisspeltName(String),
    UnknownField(String),
}

impl Mistake {
    fn apply(&self, spec: &mut Value) {
        match self {
            Self::Value(place, wrong) => spec
                .pointer_mut(place)
                .into_iter()
                .for_each(|value| value.clone_from(wrong)),
            Self::MisspeltName(place) => {
                let (parent, name) = place.rsplit_once('/').unwrap();
                if let Some(Value::Object(fields)) = spec.pointer_mut(parent)
                    && let Some(value) = fields.remove(name)
                {
                    fields.insert(format!("{name}x"), value);
                }
            }
            Self::UnknownField(place) => {
                if let Some(Value::Object(fields)) = spec.pointer_mut(place) {
                    fields.insert("surprise".to_owned(), 1.into());
                }
            }
        }
    }
}

impl Sample {
    /// Each mistake that gives the object a problem.
    fn mistakes(&self) -> Vec<Mistake> {
        let mut all = Vec::new();
        for place in places(&yaml(self.spec), "") {
            all.push(Mistake::UnknownField(place.clone()));
            if place.is_empty() {
                continue;
            }

            all.push(Mistake::MisspeltName(place.clone()));
            if !self.essential.contains(&place.as_str()) {
                all.extend(
                    [json!(-1), json!("not valid!"), json!([[]])]
                        .map(|wrong| Mistake::Value(place.clone(), wrong)),
                );
            }
        }

        all.retain(|mistake| self.read(&[mistake]).1.has_problems());
        all
    }

    fn read(&self, mistakes: &[&Mistake]) -> (Object, tombolo_traffic_api::Findings) {
        let mut spec = yaml(self.spec);
        mistakes.iter().for_each(|mistake| mistake.apply(&mut spec));

        let metadata = json!({ "name": "sample", "namespace": "shop", "labels": yaml(self.labels) });
        Object::read(self.kind, json!({ "metadata": metadata, "spec": spec })).unwrap()
    }

    /// The objects as a sidecar gets them.
    fn objects(&self, mistakes: &[&Mistake]) -> Vec<Object> {
        let (object, findings) = self.read(mistakes);
        let sent = match findings.has_problems() {
            true => object.with_problems(findings.all()),
            false => Some(object),
        };

        let mut all = self.others();
        all.extend(sent.map(|object| Object::decode(&object.encode(), 1).unwrap()));
        all
    }

    fn others(&self) -> Vec<Object> {
        let others = self.others.iter();
        others
            .map(|(kind, spec)| crate::world::object(*kind, "other", &yaml(spec)))
            .collect()
    }

    /// The liberties that calls gain by `mistakes`.
    fn gains(&self, mistakes: &[&Mistake]) -> Vec<String> {
        let before = liberties(&self.objects(&[]));
        liberties(&self.objects(mistakes))
            .difference(&before)
            .cloned()
            .collect()
    }
}

fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap()
}

/// The JSON pointers of `value` and of all its parts.
fn places(value: &Value, own: &str) -> Vec<String> {
    let fields = value
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, part)| (name.clone(), part));
    let items = value
        .as_array()
        .into_iter()
        .flatten()
        .enumerate()
        .map(|(at, part)| (at.to_string(), part));
    let below = fields
        .chain(items)
        .flat_map(|(name, part)| places(part, &format!("{own}/{name}")));

    below.chain([own.to_owned()]).collect()
}

/// What calls can do under `objects`, each as a few words.
fn liberties(objects: &[Object]) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for pod in ["shop/web", "shop/other", "pay/web", "far/web"] {
        let policies = policies(objects, pod);
        let own = outgoing(&policies).into_iter().chain(incoming(&policies, pod));
        all.extend(own.map(|liberty| format!("{pod}: {liberty}")));
    }

    let entry = ObjectName {
        kind: Kind::ServiceEntry,
        namespace: "shop".parse().unwrap(),
        name: "vendor".into(),
    };
    if allows(
        &Policies::for_any_caller(objects).of_route(&entry).access,
        80,
        &Get::new("/"),
    ) {
        all.insert("a stranger passes the egress gateway".to_owned());
    }
    all
}

fn outgoing(policies: &Policies) -> Vec<String> {
    let mut all = Vec::new();
    for (host, port) in [(HOST, 80), (HOST, 443), ("elsewhere.example", 80)] {
        let ways = ways_out(policies, host, port).iter();
        all.extend(ways.map(|how| format!("calls {host}:{port} {how}")));
    }
    all
}

/// How a call to `host` leaves the cluster without a gateway.
fn ways_out(policies: &Policies, host: &str, port: u16) -> &'static [&'static str] {
    const UNPROTECTED: &[&str] = &["directly", "in plain text"];
    let externals = policies.externals();
    let Some((called, service)) = externals.find_any(host, port) else {
        return policies.egress().map_or(UNPROTECTED, |_| &[]);
    };

    // Routes apply only to ports for plain HTTP.
    let routes = match externals.find(host, port) {
        Some(_) => policies.routes(Frontend::of_service(&service, port)),
        None => RouteTable::default(),
    };
    let mut rng = StdRng::seed_from_u64(1);
    let decision = tombolo_traffic::decide(&routes, &Get::new("/"), |_| Availability::Ready, &mut rng);
    let (host, port) = match decision.verdict {
        Verdict::Passed => (host, port),
        Verdict::Forward(backend) => (backend.service.name.as_str(), backend.port.unwrap_or(port)),
        _ => return &[],
    };

    let Some((entry, service)) = externals.find_any(host, port) else {
        return &[];
    };
    let policy = policies.settings(&service, port).policy;
    match policy.tls {
        _ if called.gateway.is_some() || entry.gateway.is_some() || policy.refusal.is_some() => &[],
        Some(_) => &["directly"],
        None => UNPROTECTED,
    }
}

fn incoming(policies: &Policies, pod: &str) -> Vec<String> {
    let (namespace, app) = pod.split_once('/').unwrap();
    let mut all = Vec::new();
    for port in [80, 81] {
        let workload = Workload {
            namespace: namespace.parse().unwrap(),
            is_listed: true,
            labels: Some([("app".to_owned(), app.to_owned())].into()),
            port,
            services: Vec::new(),
        };

        for text in [
            "/open",
            "/admin",
            "/open?access_token=forged",
            "/open?t=forged",
            "/open x-token=jwt:forged",
        ] {
            let request = Get::new(text);
            let Ok(checked) = policies.tokens(&workload).check(&request, 0) else {
                continue;
            };
            if !allows(&policies.access(&workload), port, &request) {
                continue;
            }

            let liberty = format!("gets {text} at {port}");
            all.extend(
                (!policies.mtls(&workload).0.requires_mtls()).then(|| format!("{liberty} without mTLS")),
            );
            all.extend(
                (!checked.changes.remove.contains(&"x-user".into()))
                    .then(|| format!("{liberty} with x-user")),
            );
            all.push(liberty);
        }
    }
    all
}

fn allows(rules: &Rules, port: u16, request: &Get<'_>) -> bool {
    let call = Call {
        from: std::net::IpAddr::from([192, 0, 2, 1]).into(),
        to: ([10, 0, 0, 1], port).into(),
        request: Some(request),
    };
    decide(rules, &Caller::default(), call).is_allowed()
}

#[test]
fn each_sample_is_valid_and_restricts() {
    for sample in SAMPLES {
        assert!(
            !sample.read(&[]).1.has_problems(),
            "{}: {:?}",
            sample.spec,
            sample.read(&[]).1
        );
        assert!(sample.mistakes().len() > 10, "{}", sample.spec);

        let with = liberties(&sample.objects(&[]));
        assert!(!liberties(&sample.others()).is_subset(&with), "{}", sample.spec);
    }
}

#[test]
fn a_mistake_lifts_no_restriction() {
    let mut found = Vec::new();
    for sample in SAMPLES {
        let before = liberties(&sample.objects(&[]));
        for mistake in sample.mistakes() {
            let after = liberties(&sample.objects(&[&mistake]));
            let gain = after.difference(&before).next();
            found.extend(gain.map(|gain| format!("{:?} with {mistake:?}: {gain}", sample.kind)));
        }
    }

    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn a_mistake_reaches_no_other_host_and_no_pod_of_another_namespace() {
    let is_beyond = |liberty: &String| {
        !liberty.starts_with("shop/")
            && (liberty.contains("elsewhere.example") || liberty.contains(": gets "))
    };
    let beyond: BTreeSet<String> = liberties(&[]).into_iter().filter(is_beyond).collect();

    for sample in SAMPLES {
        for mistake in sample.mistakes() {
            assert!(
                beyond.is_subset(&liberties(&sample.objects(&[&mistake]))),
                "{} {mistake:?}",
                sample.spec
            );
        }
    }
}

#[test]
fn an_invalid_object_refuses_only_calls_that_it_restricts() {
    let typo = Mistake::UnknownField(String::new());
    let harmless = [
        (Kind::DestinationRule, PLAIN_RULE.1),
        (
            Kind::DestinationRule,
            "{host: web, trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}}",
        ),
        (Kind::PeerAuthentication, "{mtls: {mode: PERMISSIVE}}"),
        (
            Kind::VirtualService,
            "{hosts: [web], http: [{route: [{destination: {host: canary, port: {number: 443}}}]}]}",
        ),
        (
            Kind::VirtualService,
            "{hosts: [api.vendor.example], http: [{timeout: 1s, route: [{destination: {host: api.vendor.example}}]}]}",
        ),
    ];
    for (kind, spec) in harmless {
        let sample = Sample {
            kind,
            spec,
            others: &[],
            ..SAMPLES[0]
        };
        assert_eq!(sample.objects(&[&typo]), [], "{spec}");
    }

    let with_rule = policies(&SAMPLES[3].objects(&[&typo]), "shop");
    let (refused, _) = with_rule.externals().find(HOST, 80).unwrap();
    assert_eq!(refused.gateway.as_ref().unwrap().service(), None);
    assert!(with_rule.externals().find("open.vendor.example", 80).is_none());

    let alone = Sample {
        others: &[],
        ..SAMPLES[3]
    };
    assert_eq!(liberties(&alone.objects(&[&typo])), liberties(&[]));
}

#[test]
fn an_invalid_route_refuses_only_requests_that_it_would_protect() {
    let typo = Mistake::UnknownField(String::new());
    let route = |spec, others| Sample {
        kind: Kind::VirtualService,
        spec,
        others,
        ..SAMPLES[0]
    };

    let without_tls = route(ROUTE_TO_TLS, &[TWO_PORTS]);
    assert_eq!(
        liberties(&without_tls.objects(&[&typo])),
        liberties(&without_tls.others())
    );

    // `web.shop` could also be the name of an outside host.
    let canary = route(
        "{hosts: [web.shop], http: [{route: [{destination: {host: canary.shop}}]}]}",
        &[],
    );
    assert_eq!(outcome(&canary.objects(&[&typo]), "/"), "passed");

    let alias =
        "{hosts: [web], http: [{route: [{destination: {host: api.vendor.example, port: {number: 443}}}]}]}";
    let alias = route(alias, &[TWO_PORTS, RULE_OF_TLS_PORT]);
    assert_eq!(outcome(&alias.objects(&[&typo]), "/"), "503");
}

#[test]
fn a_restriction_in_the_wrong_place_or_with_a_missed_target_still_holds() {
    let wrong = |place: &str, value: Value| Mistake::Value(place.to_owned(), value);
    for (sample, mistake) in [
        (&SAMPLES[0], wrong("/host", json!("api.vendor.example:443"))),
        (&SAMPLES[0], wrong("/host", json!("https://api.vendor.example"))),
        (&SAMPLES[0], wrong("/exportTo", json!(["Not A Namespace"]))),
        (&SAMPLES[2], wrong("/exportTo", json!(["Not A Namespace"]))),
        (&SAMPLES[5], wrong("", json!({ "mode": "STRICT" }))),
        (
            &SAMPLES[6],
            wrong("/jwtRules/0", json!([yaml(SAMPLES[6].spec)["jwtRules"][0]])),
        ),
    ] {
        assert_eq!(sample.gains(&[&mistake]), Vec::<String>::new(), "{mistake:?}");
    }

    let spec = yaml(TLS_RULE.1);
    for mut document in [json!({ "sepc": spec }), spec.clone()] {
        document["metadata"] = json!({ "name": "a" });
        let (object, findings) = Object::read(Kind::DestinationRule, document).unwrap();
        assert!(findings.has_problems() && object.with_problems(findings.all()).is_some());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn several_mistakes_lift_no_restriction(sample: Index, chosen in prop::collection::vec(any::<Index>(), 2..4)) {
        let sample = sample.get(SAMPLES);
        let all = sample.mistakes();
        let mistakes: Vec<&Mistake> = chosen.iter().map(|index| index.get(&all)).collect();

        prop_assert_eq!(sample.gains(&mistakes), Vec::<String>::new(), "{} {:?}", sample.spec, mistakes);
    }
}
