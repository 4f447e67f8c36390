//! Traffic policies, whose definitions may come late and go again.

use serde_json::{Value, json};
use tombolo_bed::Options;
use tombolo_clusterset::mesh::{MESH_PORT, MESH_SERVICE};
use tombolo_kubernetes::cache::policies::resource;
use tombolo_traffic::Kind;

use super::Stage;
use super::member::{Member, SHOP, SYSTEM};

/// A definition of `kind` that accepts any fields.
fn definition(kind: Kind) -> Value {
    let resource = resource(kind);
    let kind = &resource.kind;
    let plural = &resource.plural;
    let anything = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let schema = json!({"type": "object", "properties": {"spec": anything, "status": anything}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {
            "name": format!("{plural}.{}", resource.group),
            "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"},
        },
        "spec": {
            "group": resource.group, "scope": "Namespaced",
            "names": {
                "kind": kind, "plural": plural, "singular": kind.to_lowercase(), "listKind": format!("{kind}List"),
            },
            "versions": [{
                "name": resource.version, "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": schema},
            }],
        },
    })
}

/// Installs the definition of `kind`, and waits until the API server accepts `object`.
fn install(member: &Member, kind: Kind, object: &Value) {
    member.apply(&definition(kind));
    member.until("a new kind", &true, |member| {
        member.runtime.block_on(member.applying(object.clone())).is_ok()
    });
}

fn route(name: &str, seconds: u32) -> Value {
    json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": name, "namespace": SHOP},
        "spec": {"parentRefs": [{"group": "", "kind": "Service", "name": "web"}], "rules": [
            {"timeouts": {"request": format!("{seconds}s")}, "backendRefs": [{"name": "web", "port": 80}]},
        ]},
    })
}

/// "TYPE STATUS REASON" of the conditions at `path` in the status of an object.
fn conditions(member: &Member, object: &str, path: &str) -> Vec<String> {
    let path =
        format!("jsonpath={{range .status.{path}}}{{.type}} {{.status}} {{.reason}}{{\"\\n\"}}{{end}}");
    let answer = member
        .plane
        .run_kubectl(&["get", object, "--namespace", SHOP, "-o", &path]);
    let text = answer.unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn policies_tell_whether_sidecars_use_them() {
    let mut stage = Stage::set(Options::default());
    let Stage { east, replica, .. } = &mut stage;
    east.export("shop/web", &["10.1.0.1"]);
    east.apply(&json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": MESH_SERVICE, "namespace": SYSTEM},
        "spec": {"ports": [{"port": MESH_PORT}]},
    }));
    let timeout = |name: &str| {
        json!({
            "apiVersion": "mesh.tombolo.io/v1alpha1", "kind": "TrafficPolicy",
            "metadata": {"name": name, "namespace": SHOP},
            "spec": {"targetRefs": [{"name": "web"}], "timeouts": {"request": "5s"}},
        })
    };
    install(east, Kind::TrafficPolicy, &timeout("a"));
    let mut invalid = timeout("b");
    invalid["spec"]["timeouts"]["request"] = json!("soon");
    east.apply(&invalid);
    for (name, expected) in [("a", "True Accepted"), ("b", "False UnsupportedValue")] {
        let expected = vec![format!("Accepted {expected}")];
        east.until("the status of a policy", &expected, |east| {
            conditions(east, &format!("trafficpolicy/{name}"), "conditions[*]")
        });
    }

    let mut lost = route("lost", 5);
    lost["spec"]["rules"][0]["backendRefs"][0]["name"] = json!("gone");
    install(east, Kind::HttpRoute, &lost);
    let of_route = |east: &Member| conditions(east, "httproute/lost", "parents[0].conditions[*]");
    let reasons = |resolved: &str| {
        vec![
            "Accepted True Accepted".to_owned(),
            format!("ResolvedRefs {resolved}"),
        ]
    };
    east.until("a missing backend", &reasons("False BackendNotFound"), of_route);

    let mut early = timeout("early");
    early["spec"]["targetRefs"][0]["name"] = json!("gone");
    east.apply(&early);
    let of_policy = |east: &Member| conditions(east, "trafficpolicy/early", "conditions[*]");
    east.until("a missing target", &reasons("False TargetNotFound"), of_policy);

    east.service("shop/gone", &json!({"ports": [{"port": 80}]}));
    east.until("a backend that has come", &reasons("True ResolvedRefs"), of_route);
    let accepted = vec!["Accepted True Accepted".to_owned()];
    east.until("a target that has come", &accepted, of_policy);

    east.apply(&timeout("second"));
    east.until(
        "the loser of two policies",
        &vec!["Accepted False Conflicted".to_owned()],
        |east| conditions(east, "trafficpolicy/second", "conditions[*]"),
    );

    early["spec"] = json!({
        "targetRefs": [{"kind": "Gateway", "name": "door"}], "rateLimits": [{"requests": 5, "per": "10s"}],
    });
    east.apply(&early);
    east.until("a missing Gateway", &reasons("False TargetNotFound"), of_policy);

    let owner =
        json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "name": "door", "uid": "1"});
    east.apply(&json!({
        "apiVersion": "v1", "kind": "Service", "spec": {"ports": [{"port": 80}]},
        "metadata": {"name": "door-tombolo", "namespace": SHOP, "labels": {"tombolo.io/edge": "door-tombolo"}, "ownerReferences": [owner]},
    }));
    east.until("a Gateway that has come", &accepted, of_policy);
    replica.stop_agent();
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn policies_apply_while_their_definition_exists() {
    let mut stage = Stage::set(Options::default());
    let Stage {
        east,
        replica,
        clusterset,
        ..
    } = &mut stage;
    east.export("shop/web", &["10.1.0.1"]);
    east.until("work without any definition", &1, |east| {
        east.addresses("shop/web", "east").len()
    });
    assert!(replica.readiness().contains("200 OK"));
    let snapshots = replica.snapshots(clusterset);
    let policies = |_: &Member| -> Vec<String> {
        let snapshot = snapshots.current();
        let policies = snapshot.iter().flat_map(|snapshot| &snapshot.policies);
        policies
            .map(|(name, policy)| {
                let timeout = policy.document.split("\"request\":\"").nth(1).unwrap_or_default();
                format!("{name} {}", timeout.split('"').next().unwrap_or_default())
            })
            .collect()
    };

    for round in 1..=2 {
        install(east, Kind::HttpRoute, &route("a", round));
        east.apply(&route("b", 7));
        let expected = vec![
            format!("HTTPRoute/shop/a {round}s"),
            "HTTPRoute/shop/b 7s".to_owned(),
        ];
        east.until("the policies", &expected, policies);
        east.apply(&route("b", 9));
        let expected = vec![
            format!("HTTPRoute/shop/a {round}s"),
            "HTTPRoute/shop/b 9s".to_owned(),
        ];
        east.until("a changed policy", &expected, policies);

        let name = definition(Kind::HttpRoute)["metadata"]["name"].clone();
        let name = name.as_str().unwrap();
        east.delete("apiextensions.k8s.io/v1", "CustomResourceDefinition", None, name);
        east.until("no policies", &Vec::new(), policies);
        east.until("no definition", &true, |east| {
            let found = east
                .plane
                .run_kubectl(&["get", "crd", name, "--ignore-not-found"]);
            found.is_ok_and(|found| found.trim().is_empty())
        });
    }
    assert!(replica.readiness().contains("200 OK"));
    assert_eq!(
        replica.metric("tombolo_agent_kubernetes_watch_failures", "grpcroutes"),
        0.0,
        "a missing definition is no failure"
    );
    replica.stop_agent();
}
