//! A workload, its callers, and calls as short texts: `orders/api GET /cart x-track=v1`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey};
use tombolo_traffic::Kind;
use tombolo_traffic::access::{Call, Caller, Identity, Peer, Rules, Verdict, decide};
use tombolo_traffic::mtls::Workload;
use tombolo_traffic::request::Request;
use tombolo_traffic_api::object::Object;
use tombolo_traffic_api::policies::Policies;

pub(super) fn policy(kind: Kind, spec: &Value) -> Object {
    policy_in(kind, "shop", spec, None)
}

pub(super) fn policy_in(
    kind: Kind,
    namespace: &str,
    spec: &Value,
    annotation: Option<(&str, &str)>,
) -> Object {
    let annotations: BTreeMap<&str, &str> = annotation.into_iter().collect();
    let document = json!({
        "metadata": { "name": "a", "namespace": namespace, "annotations": annotations }, "spec": spec,
    });
    let (object, findings) = Object::read(kind, document).unwrap();
    assert!(!findings.has_problems(), "{spec}: {findings:?}");
    object
}

/// The pod that is called.
pub(super) fn workload() -> Workload {
    let labels = [("app", "web"), ("version", "v1")];
    Workload {
        namespace: Namespace::parse("shop").unwrap(),
        is_listed: true,
        labels: Some(
            labels
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
        ),
        port: 8080,
        services: vec![(ServiceKey::parse("shop/web").unwrap(), "http".to_owned())],
    }
}

pub(super) fn rules(objects: &[Object]) -> Rules {
    let policies = Policies::new(objects, Namespace::parse("shop").unwrap());
    policies.access(&workload())
}

#[track_caller]
pub(super) fn check(policies: &[(Kind, Value)], call: &str, allowed: bool) {
    let objects: Vec<Object> = policies.iter().map(|(kind, spec)| policy(*kind, spec)).collect();
    assert_allowed(&objects, call, allowed);
}

/// Checks parts of a rule against callers, all with the same request.
#[track_caller]
pub(super) fn check_each(table: &[(Value, &str, bool)], call: &str, rules: impl Fn(Value) -> Value) {
    for (part, caller, allowed) in table {
        let spec = json!({ "rules": rules(part.clone()) });
        check(
            &[(Kind::AuthorizationPolicy, spec)],
            &format!("{caller} {call}"),
            *allowed,
        );
    }
}

#[track_caller]
pub(super) fn assert_allowed(objects: &[Object], call: &str, allowed: bool) {
    let rules = rules(objects);
    with_call(call, |caller, call| {
        let verdict = decide(&rules, caller, call);
        let text = format!("{call:?} {verdict:?}");
        assert_eq!(verdict.is_allowed(), allowed, "{text} {objects:#?}");
    });
}

/// Whether the call would be allowed with the rules that are only tried out.
pub(super) fn trial(objects: &[Object], call: &str) -> Option<bool> {
    let rules = rules(objects);
    with_call(call, |caller, call| {
        Some(decide(rules.trial()?, caller, call).is_allowed())
    })
}

/// The verdict as text.
pub(super) fn verdict(objects: &[Object], call: &str) -> String {
    let rules = rules(objects);
    with_call(call, |caller, call| match decide(&rules, caller, call) {
        Verdict::Free => "free".to_owned(),
        Verdict::Allowed(decider) => format!("allowed by {decider}"),
        Verdict::Denied(denial, decider) => format!("{}: {decider}", denial.as_str()),
    })
}

#[derive(Debug, Default)]
struct Sent {
    method: String,
    target: String,
    headers: BTreeMap<String, String>,
}

impl Request for Sent {
    fn method(&self) -> &str {
        &self.method
    }
    fn authority(&self) -> &str {
        self.headers.get("host").map_or("web", String::as_str)
    }
    fn path(&self) -> &str {
        self.target.split('?').next().unwrap()
    }
    fn query(&self) -> Option<&str> {
        self.target.split_once('?').map(|(_, query)| query)
    }
    fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers.get(name)?.split('|').next().map(str::as_bytes)
    }
    fn merged_header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        Some(self.headers.get(name)?.replace('|', ",").into_bytes().into())
    }
}

/// Reads `CALLER METHOD TARGET [NAME=VALUE…]`, or `CALLER TCP`. `|` separates the lines of a header. `@` begins a caller that is
/// known only by its address.
pub(super) fn with_call<T>(text: &str, judge: impl FnOnce(&Caller, Call<'_>) -> T) -> T {
    let mut words = text.split(' ');
    let peer = match words.next().unwrap() {
        "plain" => Peer::Nobody,
        "hidden" => Peer::Hidden,
        id if id.starts_with("spiffe://") => Peer::Foreign(id.parse().unwrap()),
        pod if pod.starts_with('@') => {
            let (cluster, account) = pod[1..].split_once(':').unwrap_or(("east", &pod[1..]));
            Peer::Address(cluster.parse().unwrap(), Arc::new(account.parse().unwrap()))
        }
        name => {
            let (cluster, name) = name.split_once(':').unwrap_or(("east", name));
            let (namespace, account) = name.split_once('/').unwrap();
            let cluster = ClusterId::parse(cluster);
            let namespace = Namespace::parse(namespace);
            let identity = Identity::new("demo-1a2b", cluster.unwrap(), namespace.unwrap(), account);
            Peer::Workload(Arc::new(identity))
        }
    };
    let mut sent = Sent {
        method: words.next().unwrap().to_owned(),
        target: words.next().unwrap_or_default().to_owned(),
        ..Sent::default()
    };
    let fields = words.map(|word| word.split_once('=').unwrap());
    let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned()));
    sent.headers = fields.collect();
    let token = sent.headers.remove("token");
    let token = token.map(|claims| Arc::new(serde_json::from_str(&claims).unwrap()));
    let call = Call {
        from: std::net::IpAddr::from([10, 1, 0, 7]).into(),
        to: "10.1.0.8:8080".parse().unwrap(),
        request: (sent.method != "TCP").then_some(&sent),
    };
    judge(&Caller { peer, token }, call)
}
