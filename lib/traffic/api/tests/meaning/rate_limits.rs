//! The rate limits of all TrafficPolicies apply, also those of invalid ones.

use std::time::Duration;

use serde_json::{Value, json};
use tombolo_traffic::Kind;
use tombolo_traffic_api::{Defect, Object};
use tombolo_traffic_tools::review::review;

use crate::world::{PORT, policies, read, web, with};

/// A policy for `web` as a sidecar gets it. None if it gets none.
fn sent(name: &str, more: &Value) -> Option<Object> {
    let spec = with(
        json!({ "targetRefs": [{ "kind": "Service", "name": "web" }] }),
        more,
    );
    let (mut object, findings) = read(Kind::TrafficPolicy, name, &spec);
    if findings.has_problems() {
        object = object.with_problems(findings.all())?;
    }

    Some(Object::from_snapshot(&object.to_snapshot()).unwrap())
}

/// The numbers of requests that the limits of `web` allow, and its timeout.
fn settings(objects: &[Object]) -> (Vec<u32>, Option<Duration>) {
    let policy = policies(objects, "shop").settings(&web(), PORT).policy;
    let limits = policy.rate_limits.iter().map(|limit| limit.requests);

    (limits.collect(), policy.timeouts.request)
}

#[test]
fn a_policy_without_precedence_adds_its_rate_limits() {
    let objects = [
        (
            "a",
            json!({ "timeouts": { "request": "3s" }, "rateLimits": [{ "requests": 1 }] }),
        ),
        ("b", json!({ "rateLimits": [{ "requests": 2 }] })),
        (
            "c",
            json!({ "timeouts": { "request": "9s" }, "rateLimits": [{ "requests": 3 }] }),
        ),
        ("d", json!({ "timeouts": { "request": "9s" } })),
    ]
    .map(|(name, spec)| sent(name, &spec).unwrap());
    assert_eq!(settings(&objects), (vec![1, 2, 3], Some(Duration::from_secs(3))));

    let found: Vec<_> = review(&objects)
        .into_iter()
        .map(|(object, finding)| (format!("{} {}", object.name, finding.text), finding.defect))
        .collect();
    let cause = "calls to shop/web, because TrafficPolicy/shop/a counts instead";
    assert_eq!(
        found,
        [
            (format!("c adds only its rate limits to {cause}"), Defect::Other),
            (format!("d has no effect on {cause}"), Defect::Overruled),
        ]
    );
}

#[test]
fn an_invalid_policy_keeps_its_valid_rate_limits_and_takes_no_precedence() {
    let valid = sent("z", &json!({ "timeouts": { "request": "3s" } })).unwrap();
    let five = json!({ "requests": 5 });

    for (spec, expected) in [
        (json!({ "rateLimits": [five], "retrys": {} }), vec![5]),
        (
            json!({ "rateLimits": [five], "timeouts": { "request": "soon" } }),
            vec![5],
        ),
        (
            json!({ "rateLimits": [five], "targetRefs": [{ "kind": "Servce", "name": "web" }] }),
            vec![5],
        ),
        (
            json!({ "rateLimits": [five], "targetRefs": [{ "name": "Not valid" }, { "name": "web" }] }),
            vec![5],
        ),
        (json!({ "rateLimits": [{ "requests": 0 }, five] }), vec![5]),
        // Without its key or its exception, a limit would refuse more than its author wants.
        (
            json!({ "rateLimits": [{ "requests": 1, "by": [{ "type": "Calller" }] }, five] }),
            vec![5],
        ),
        (
            json!({ "rateLimits": [{ "requests": 1, "exceptAddresses": ["office"] }] }),
            vec![],
        ),
        (json!({ "limits": { "requests": 2 }, "retrys": {} }), vec![]),
    ] {
        let objects = Vec::from_iter(sent("a", &spec).into_iter().chain([valid.clone()]));
        assert_eq!(
            settings(&objects),
            (expected, Some(Duration::from_secs(3))),
            "{spec}"
        );
        assert_eq!(review(&objects), [], "{spec}");
    }
}

#[test]
fn a_policy_for_a_service_and_a_gateway_is_invalid_and_limits_both() {
    let targets = json!([{ "kind": "Service", "name": "web" }, { "kind": "Gateway", "name": "door" }]);
    let objects = Vec::from_iter(sent(
        "a",
        &json!({ "targetRefs": targets, "rateLimits": [{ "requests": 5 }] }),
    ));

    let all = policies(&objects, "shop");
    assert_eq!((settings(&objects).0, all.edge_limits().count()), (vec![5], 1));
    assert!(
        all.settings(&"shop/door".parse().unwrap(), PORT)
            .policy
            .rate_limits
            .is_empty()
    );
}
