//! The clusterset and the policies of a [`Plan`].

use anyhow::Result;
use serde_json::{Value, json};
use tombolo_lab::fleet::Role;
use tombolo_lab::manifests::object;
use tombolo_lab::wide_area::Link;
use tombolo_lab::{Cluster, Clusterset, Lab, Port, Protocol, Service};

use super::plan::{EAST, HOME, Plan, Restriction, WEST};

/// Starts the clusters of `plan`, and makes west the cheapest.
pub(super) async fn start(lab: &mut Lab, plan: &Plan) -> Result<()> {
    let port = Port::new(if plan.is_http { "http" } else { "tcp" }, 9000, Protocol::Http);
    let web = Service {
        is_meshed: plan.is_meshed,
        exported_annotations: vec![("tombolo.io/locality", "cheapest")],
        ..Service::new("web", port, 1)
    };

    let mut clusterset = Clusterset::of([]);
    for node in plan.places() {
        let exports = (node != HOME).then(|| web.clone());
        clusterset
            .clusters
            .push(Cluster::new(node).with(Role::Sidecar).exporting(exports));

        lab.show_to_commands(node)?;
        if plan.restriction == Some(Restriction::Canary) {
            lab.layout.apply(node, "canary", &canary())?;
        }
    }
    clusterset
        .links
        .extend(plan.is_distant.then_some((WEST, EAST, Link::clean(100))));
    lab.start(clusterset).await?;

    lab.must(&format!("cluster set {} --cost 1", WEST.name)).await?;
    if plan.restriction == Some(Restriction::Grant) {
        lab.must(&format!("grant set shop/web --exporter {} --nobody", EAST.name))
            .await?;
    }
    Ok(())
}

/// An access rule that denies all callers.
pub(super) fn denial() -> Value {
    policy(
        "AccessPolicy",
        "breakage",
        "rules",
        json!([{"from": [{"namespace": "nobody"}]}]),
    )
}

/// A limit of one request a minute.
pub(super) fn limit() -> Value {
    policy(
        "TrafficPolicy",
        "breakage",
        "rateLimits",
        json!([{"requests": 1, "per": "60s"}]),
    )
}

fn canary() -> [Value; 2] {
    let backend = |subset, weight| json!({"group": "mesh.tombolo.io", "kind": "Subset", "name": format!("web/{subset}"), "weight": weight});
    let route = json!({
        "parentRefs": [{"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "web"}],
        "rules": [{"backendRefs": [backend("any", 70), backend("west", 30)]}],
    });
    let subsets = json!([
        {"name": "any", "clusters": [WEST.name, EAST.name]},
        {"name": "west", "clusters": [WEST.name]},
    ]);

    [
        object("gateway.networking.k8s.io/v1", "HTTPRoute", "web", route),
        policy("TrafficPolicy", "web", "subsets", subsets),
    ]
}

fn policy(kind: &str, name: &str, field: &str, value: Value) -> Value {
    let mut spec = json!({"targetRefs": [{"kind": "Service", "name": "web"}]});
    spec[field] = value;
    object("mesh.tombolo.io/v1alpha1", kind, name, spec)
}
