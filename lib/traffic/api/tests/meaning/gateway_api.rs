//! Routes of Gateway API follow its specification.

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use tombolo_clusterset::model::snapshot::Scope::{self, Cluster, Clusterset};
use tombolo_traffic::Kind;
use tombolo_traffic::model::Action;
use tombolo_traffic::retry::{Facts, RetryReason, TryEnd, again, pause};
use tombolo_traffic::routes::Frontend;
use tombolo_traffic_api::Object;
use tombolo_traffic_tools::review::review;

use crate::world::{PORT, first_rule, object, outcome, outcome_at, policies, web, with};

fn service() -> Value {
    json!({ "group": "", "kind": "Service", "name": "web" })
}

fn import() -> Value {
    json!({ "group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "web" })
}

fn to(name: &str) -> Value {
    json!({ "backendRefs": [{ "name": name, "port": PORT }] })
}

fn route(name: &str, parents: &[Value], rule: &Value) -> Object {
    object(
        Kind::HttpRoute,
        name,
        &json!({ "parentRefs": parents, "rules": [rule] }),
    )
}

#[test]
fn a_parent_names_a_service_its_import_or_a_port() {
    let of = |name: &str, parents: &[Value]| route(name, parents, &to(name));
    let named = |port: &str| with(service(), &json!({ "sectionName": port }));
    let door = json!({ "name": "door", "sectionName": "https" });
    let table = [
        (vec![of("a", &[service()])], ["a", "a"]),
        (vec![of("b", &[import()])], ["passed", "b"]),
        (vec![of("a", &[service()]), of("b", &[import()])], ["a", "b"]),
        (vec![of("a", &[named("http")])], ["a", "a"]),
        (vec![of("a", &[named("grpc")])], ["passed", "passed"]),
        (vec![of("a", &[door.clone(), service()])], ["a", "a"]),
        (vec![of("a", &[door])], ["passed", "passed"]),
    ];
    for (objects, expected) in table {
        let found = [Cluster, Clusterset].map(|scope| {
            let called = Frontend {
                service: &web(),
                scope,
                port: PORT,
                port_name: Some("http"),
            };
            outcome_at(&policies(&objects, "pay"), called, "/")
        });
        assert_eq!(found, expected, "{objects:?}");
    }
}

#[test]
fn a_backend_means_the_local_service_or_the_import() {
    let both: &[Scope] = &[Cluster, Clusterset];
    let table = [
        (service(), Cluster, both, Cluster),
        (service(), Clusterset, both, Clusterset),
        // A canary that is not exported.
        (service(), Clusterset, &[Cluster], Cluster),
        (service(), Cluster, &[Clusterset], Clusterset),
        (import(), Cluster, both, Clusterset),
        (import(), Cluster, &[Cluster], Clusterset),
    ];
    for (written, called, existing, expected) in table {
        let backends = json!({ "backendRefs": [with(written, &json!({ "port": PORT }))] });
        let rule = first_rule(route("a", &[service()], &backends));
        let Action::Forward(found) = &rule.action else {
            panic!("{rule:?}")
        };
        assert_eq!(
            found[0].scope(called, |scope| existing.contains(&scope)),
            expected,
            "{backends} {called:?} {existing:?}"
        );
    }
}

#[test]
fn only_the_share_of_an_unknown_backend_fails() {
    for (weight, expected) in [(0, "500"), (1_000_000, "a")] {
        let backends = json!([{ "group": "example.com", "kind": "Bucket", "name": "b.c" }, { "name": "a", "port": PORT, "weight": weight }]);
        assert_eq!(
            outcome(
                &[route("a", &[service()], &json!({ "backendRefs": backends }))],
                "/"
            ),
            expected
        );
    }
}

#[test]
fn a_retry_repeats_no_post_after_a_reset_or_timeout_and_waits_at_least_the_backoff() {
    let rule = first_rule(route(
        "a",
        &[service()],
        &with(to("a"), &json!({ "retry": { "backoff": "200ms" } })),
    ));
    let is_retried = |method: &str, outcome| {
        let facts = Facts {
            method: method.as_bytes(),
            is_read: false,
            may_repeat: false,
            is_complete: true,
            tries: 1,
        };
        again(rule.retry.as_deref(), facts, outcome) == Some(RetryReason::Wanted)
    };
    for outcome in [TryEnd::Lost, TryEnd::TimedOut] {
        assert!(
            is_retried("PUT", outcome) && !is_retried("POST", outcome),
            "{outcome:?}"
        );
    }
    let unavailable = TryEnd::Answered {
        status: 200,
        grpc: Some(14),
    };
    assert!(is_retried("POST", unavailable));

    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..100 {
        let pause = pause(rule.retry.as_deref(), RetryReason::Wanted, 1, &mut rng);
        assert!(
            (Duration::from_millis(200)..=Duration::from_millis(300)).contains(&pause),
            "{pause:?}"
        );
    }
}

#[test]
fn the_service_of_a_grpc_call_ranks_before_its_method() {
    let rule = |method: Value, name: &str| with(to(name), &json!({ "matches": [{ "method": method }] }));
    let rules = [
        rule(json!({ "method": "Add" }), "by-method"),
        rule(json!({ "service": "shop.Cart" }), "by-service"),
        rule(json!({ "service": "shop.Cart", "method": "Pay" }), "by-both"),
    ];
    let objects = [object(
        Kind::GrpcRoute,
        "a",
        &json!({ "parentRefs": [service()], "rules": rules }),
    )];
    let found = ["/shop.Cart/Add", "/shop.Cart/Pay", "/shop.List/Add"].map(|path| outcome(&objects, path));
    assert_eq!(found, ["by-service", "by-both", "by-method"]);
}

#[test]
fn an_http_route_loses_its_parent_only_if_a_grpc_route_takes_all_of_it() {
    for (parent, path) in [
        (service(), "spec.parentRefs[1]"),
        (with(service(), &json!({ "port": 9090 })), ""),
    ] {
        let objects = [
            route("a", &[json!({ "name": "door" }), service()], &to("a")),
            object(
                Kind::GrpcRoute,
                "b",
                &json!({ "parentRefs": [parent], "rules": [to("b")] }),
            ),
        ];
        let found = review(&objects);
        let found: Vec<_> = found
            .iter()
            .map(|(name, finding)| (&*name.name, finding.path.as_str()))
            .collect();
        assert_eq!(found, [("a", path)]);
    }
}
