//! Which claims of a token a rule matches.

use serde_json::{Value, json};
use tombolo_traffic::Kind;
use tombolo_traffic::access::{Call, Caller, decide};
use tombolo_traffic::mtls::Workload;

use crate::world::{Get, PORT, object, policies};

fn allows(kind: Kind, rule: &Value) -> bool {
    let claims = json!({
        "verified": false, "level": 3, "teams": [7, "blue"], "realm": { "roles": ["admin"] }, "https://a.example/id": "ann",
    });
    let caller = Caller {
        token: claims.as_object().cloned().map(Into::into),
        ..Caller::default()
    };
    let workload = Workload {
        namespace: "shop".parse().unwrap(),
        is_listed: true,
        labels: None,
        port: PORT,
        services: Vec::new(),
    };
    let call = Call {
        from: std::net::IpAddr::from([192, 0, 2, 1]).into(),
        to: ([10, 0, 0, 1], PORT).into(),
        request: Some(&Get::new("/")),
    };

    let rules = policies(&[object(kind, "a", &json!({ "rules": [rule] }))], "shop").access(&workload);
    decide(&rules, &caller, call).is_allowed()
}

#[test]
fn only_an_access_policy_compares_booleans_numbers_and_nested_names() {
    let table = [
        ("verified", "false", [true, false]),
        ("verified", "true", [false, false]),
        ("level", "3", [true, false]),
        ("teams", "7", [true, false]),
        ("teams", "blue", [true, true]),
        ("realm.roles", "admin", [true, false]),
        ("realm", "*", [false, false]),
        ("https://a.example/id", "ann", [true, true]),
    ];

    for (name, value, expected) in table {
        let own = json!({ "claims": [{ "name": name, "values": [value] }] });
        let of_istio =
            json!({ "when": [{ "key": format!("request.auth.claims[{name}]"), "values": [value] }] });
        let found = [
            allows(Kind::AccessPolicy, &own),
            allows(Kind::AuthorizationPolicy, &of_istio),
        ];
        assert_eq!(found, expected, "{name} {value}");
    }
}
