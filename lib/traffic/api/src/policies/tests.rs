use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tombolo_traffic::routes::Frontend;

use super::*;

/// One of a few objects, with random content and age.
fn object(rng: &mut StdRng) -> Object {
    let host = ["web", "db", "*.shop.svc.cluster.local"][rng.random_range(0..3)];
    let route = json!([{ "route": [{ "destination": { "host": format!("v{}", rng.random_range(0..9)) } }] }]);
    let mode = ["STRICT", "DISABLE"][rng.random_range(0..2)];
    let (kind, spec) = match rng.random_range(0..4) {
        0 => (Kind::VirtualService, json!({ "hosts": [host], "http": route })),
        1 => (
            Kind::DestinationRule,
            json!({ "host": host, "subsets": [{ "name": mode.to_lowercase() }] }),
        ),
        2 => (Kind::PeerAuthentication, json!({ "mtls": { "mode": mode } })),
        _ => (
            Kind::AuthorizationPolicy,
            json!({ "rules": [{ "to": [{ "operation": { "methods": [mode] } }] }] }),
        ),
    };
    let metadata = json!({ "name": format!("o{}", rng.random_range(0..3)), "namespace": "shop" });
    let (object, _) = Object::read(kind, json!({ "metadata": metadata, "spec": spec })).unwrap();
    Object {
        created_ms: rng.random_range(0..3),
        ..object
    }
}

/// Everything that sidecars read.
fn answers(policies: &Policies) -> String {
    let of_service = ["shop/web", "shop/db", "pay/web"].map(|key| {
        let service = ServiceKey::parse(key).unwrap();
        (
            policies.routes(Frontend::of_service(&service, 80)),
            policies.settings(&service, 80),
        )
    });
    format!("{of_service:?} {:?} {:?}", policies.modes, policies.access)
}

#[test]
fn changing_single_objects_gives_the_same_as_translating_all() {
    let mut rng = StdRng::seed_from_u64(1);
    let shop = Namespace::parse("shop").unwrap();
    let mut objects = BTreeMap::new();
    let mut policies = Policies::new([], shop.clone());
    for step in 0..300 {
        let changed = object(&mut rng);
        let old = objects.remove(&changed.name);
        let new = rng.random_bool(0.7).then_some(changed);
        policies = policies.replaced(old.as_ref(), new.as_ref()).unwrap();
        objects.extend(new.map(|new| (new.name.clone(), new)));
        assert_eq!(
            answers(&policies),
            answers(&Policies::new(objects.values(), shop.clone())),
            "step {step}"
        );
    }
}
