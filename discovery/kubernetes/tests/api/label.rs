//! The exports that the label of a namespace asks for.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;
use serde_json::{Value, json};
use tombolo_bed::Options;
use tombolo_kubernetes::api::well_known::{EXPORTED_BY, SERVICE_NAME};
use tombolo_kubernetes::api::{ServiceExport, ServiceImport};

use super::Stage;
use super::exports::strings;
use super::member::{Member, SHOP};
use super::objects::MCS;

fn label(member: &Member, value: Option<&str>) {
    let labels = json!(value.map_or_else(|| json!({}), |value| json!({"tombolo.io/failover": value})));
    member.apply(
        &json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": SHOP, "labels": labels}}),
    );
}

fn annotate(member: &Member, name: &str, value: &str) {
    let patch = json!({"metadata": {"annotations": {"tombolo.io/failover": value}}});
    member.edit("v1", "Service", SHOP, name, &patch);
}

fn http() -> Value {
    json!({"ports": [{"name": "http", "port": 80, "targetPort": 8080}]})
}

fn exports(member: &Member) -> Vec<String> {
    let all = member.list::<ServiceExport>(SHOP, "");
    all.into_iter()
        .filter_map(|export| export.metadata.name)
        .collect()
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn the_label_adds_exports_and_removes_only_those() {
    let mut stage = Stage::set(Options::default());
    let Stage {
        east, far, replica, ..
    } = &mut stage;
    let mixed = json!({"ports": [{"name": "http", "port": 80}, {"name": "redis", "port": 6379}]});
    for name in ["web", "excluded", "taken", "applied"] {
        east.service(&format!("shop/{name}"), &http());
    }
    east.service(
        "shop/rpc",
        &json!({"ports": [{"port": 90, "appProtocol": "kubernetes.io/h2c"}]}),
    );
    east.service("shop/mixed", &mixed);
    east.service("shop/included", &mixed);
    east.service(
        "shop/pods",
        &json!({"clusterIP": "None", "ports": http()["ports"]}),
    );
    east.export("shop/own", &["10.1.0.1"]);
    annotate(east, "excluded", "local");
    annotate(east, "included", "clusterset");
    east.edit(
        "v1",
        "Service",
        SHOP,
        "web",
        &json!({"metadata": {"labels": {"app.kubernetes.io/instance": "shop"}}}),
    );
    far.export("shop/web", 80, &["10.2.0.1"]);
    let slices_of_web = |east: &Member| {
        east.list::<EndpointSlice>(SHOP, &format!("{SERVICE_NAME}=web"))
            .len()
    };
    east.until("the import", &1, |east| east.addresses("shop/web", "far").len());
    assert_eq!((exports(east), slices_of_web(east)), (strings(&["own"]), 0));

    label(east, Some("clusterset"));
    east.until(
        "the exports",
        &strings(&["applied", "included", "own", "rpc", "taken", "web"]),
        exports,
    );
    east.until("the own name fails over", &1, slices_of_web);
    let export = east.get::<ServiceExport>(SHOP, "web").unwrap().metadata;
    let owner = export.owner_references.unwrap().remove(0);
    assert_eq!(
        Some(owner.uid),
        east.get::<Service>(SHOP, "web").unwrap().metadata.uid
    );
    assert_eq!(json!(export.labels), json!({EXPORTED_BY: "tombolo"}));

    // A later Service follows, and one that changes its mind leaves.
    let settings = json!({"spec": {"exportedAnnotations": {"tombolo.io/min-ready": "2"}}});
    east.edit(MCS, "ServiceExport", SHOP, "web", &settings);
    east.edit(
        MCS,
        "ServiceExport",
        SHOP,
        "taken",
        &json!({"metadata": {"labels": {EXPORTED_BY: null}}}),
    );
    let applied = json!({"kubectl.kubernetes.io/last-applied-configuration": "{}"});
    east.edit(
        MCS,
        "ServiceExport",
        SHOP,
        "applied",
        &json!({"metadata": {"annotations": applied}}),
    );
    east.service("shop/later", &http());
    annotate(east, "rpc", "local");
    east.until(
        "the changes",
        &strings(&["applied", "included", "later", "own", "taken", "web"]),
        exports,
    );

    // A new agent keeps the exports as they are, and makes up for what it has missed.
    let uid = |east: &Member| east.get::<ServiceExport>(SHOP, "web").unwrap().metadata.uid;
    let before = uid(east);
    replica.stop_agent();
    east.unexport("shop/later");
    replica.start_agent();
    east.until("the export again", &true, |east| {
        exports(east).contains(&"later".to_owned())
    });
    let kept = east
        .get::<ServiceExport>(SHOP, "web")
        .unwrap()
        .spec
        .exported_annotations;
    assert_eq!(
        (uid(east), json!(kept)),
        (before, settings["spec"]["exportedAnnotations"].clone())
    );

    label(east, None);
    east.until(
        "the exports of users",
        &strings(&["applied", "own", "taken"]),
        exports,
    );
    east.until("the own name stays local", &0, slices_of_web);
    replica.stop_agent();
}

/// A Service whose pods have the label `app: NAME`.
fn selecting(member: &Member, name: &str) {
    let spec = json!({"selector": {"app": name}, "ports": http()["ports"]});
    member.service(&format!("shop/{name}"), &spec);
}

/// A StatefulSet with a claim, and without pods.
fn give_disk(member: &Member, name: &str) {
    let labels = json!({"app": name});
    let container =
        json!({"name": "app", "image": "app", "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});

    member.apply(&json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name, "namespace": SHOP},
        "spec": {
            "replicas": 0, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        },
    }));
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn the_label_leaves_a_disk_local_and_keeps_the_only_export() {
    let mut stage = Stage::set(Options::default());
    let Stage {
        east, far, replica, ..
    } = &mut stage;
    for name in ["cache", "ci"] {
        give_disk(east, name);
    }
    for name in ["active", "cache", "ci", "only", "twice"] {
        selecting(east, name);
        east.endpoints(&format!("shop/{name}"), &["10.1.0.1"]);
    }
    annotate(east, "cache", "clusterset");
    far.export("shop/twice", 80, &["10.2.0.1"]);
    far.export("shop/active", 80, &[]);

    label(east, Some("clusterset"));
    east.until(
        "the exports",
        &strings(&["active", "cache", "only", "twice"]),
        exports,
    );

    for name in ["active", "only", "twice"] {
        give_disk(east, name);
    }
    east.until(
        "the second export leaves",
        &strings(&["active", "cache", "only"]),
        exports,
    );

    // A new agent knows the disks before it exports anything.
    replica.stop_agent();
    selecting(east, "web");
    replica.start_agent();
    east.until(
        "the new export",
        &strings(&["active", "cache", "only", "web"]),
        exports,
    );
    assert_eq!(
        replica.metric("tombolo_agent_kubernetes_writes", "create_export") as usize,
        1
    );
    replica.stop_agent();
}

fn invite_scrapes(member: &Member, name: &str) {
    let patch = json!({"metadata": {"annotations": {"prometheus.io/scrape": "true"}}});
    member.edit("v1", "Service", SHOP, name, &patch);
}

/// The slices that lead own names to other clusters.
fn failover_slices(member: &Member) -> Vec<EndpointSlice> {
    let mut slices = member.list::<EndpointSlice>(SHOP, "");
    slices.retain(|slice| slice.name_any().ends_with("-failover"));
    slices
}

fn remote_endpoints(member: &Member) -> usize {
    failover_slices(member)
        .iter()
        .map(|slice| slice.endpoints.len())
        .sum()
}

#[test]
#[ignore = "asserts real times; `make scale` runs it"]
fn many_scraped_services_fail_over_although_the_leader_dies() {
    const SERVICES: usize = 200;
    let mut stage = Stage::set(Options::default());
    let Stage {
        east, far, replica, ..
    } = &mut stage;
    let mut second = east.replica("tombolo-2");
    let names = Vec::from_iter((0..SERVICES).map(|number| format!("s{number}")));

    label(east, Some("clusterset"));
    for (done, name) in names.iter().enumerate() {
        east.service(&format!("shop/{name}"), &http());
        east.endpoints(&format!("shop/{name}"), &["10.1.0.1"]);
        invite_scrapes(east, name);
        far.export(&format!("shop/{name}"), 80, &["10.2.0.1"]);

        if (done + 1).is_multiple_of(20) {
            east.until("a slice of each replica", &(2 * (done + 1)), |east| {
                failover_slices(east).len()
            });
        }
    }
    east.until("no other cluster", &0, remote_endpoints);

    assert_eq!(east.leader(), "tombolo-1");
    replica.kill_agent();
    for name in &names {
        east.delete(
            "discovery.k8s.io/v1",
            "EndpointSlice",
            Some(SHOP),
            &format!("{name}-ipv4"),
        );
    }
    let took = east.until("all have failed over", &SERVICES, |east| {
        let filled = failover_slices(east)
            .into_iter()
            .filter(|slice| !slice.endpoints.is_empty());
        BTreeSet::from_iter(filled.map(|slice| slice.labels()[SERVICE_NAME].clone())).len()
    });

    println!("the last Service has followed its last pod after {took:?}");
    assert!(took < Duration::from_secs(5), "{took:?}");
    second.stop_agent();
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn a_scraped_service_names_other_clusters_only_without_a_ready_pod() {
    let mut stage = Stage::set(Options::default());
    let Stage {
        east, far, replica, ..
    } = &mut stage;
    east.service("shop/web", &http());
    east.endpoints("shop/web", &["10.1.0.1"]);
    far.export("shop/web", 80, &["10.2.0.1"]);
    label(east, Some("clusterset"));
    east.until("the dormant endpoint", &1, remote_endpoints);

    invite_scrapes(east, "web");
    east.until("no other cluster", &0, remote_endpoints);

    east.delete("discovery.k8s.io/v1", "EndpointSlice", Some(SHOP), "web-ipv4");
    east.until("the failover", &1, remote_endpoints);

    east.endpoints("shop/web", &["10.1.0.1"]);
    east.until("no other cluster again", &0, remote_endpoints);
    replica.stop_agent();
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn a_large_namespace_is_exported_without_repeated_writes() {
    const SERVICES: usize = 500;
    let mut stage = Stage::set(Options::default());
    let Stage { east, replica, .. } = &mut stage;
    for number in 0..SERVICES {
        east.service(&format!("shop/s{number}"), &http());
    }
    let writes = |label| replica.metric("tombolo_agent_kubernetes_writes", label) as usize;

    label(east, Some("clusterset"));
    let has_all_imports = |east: &Member| {
        let imports = east.list::<ServiceImport>(SHOP, "");
        imports.iter().filter(|import| import.status.is_some()).count() == SERVICES
    };
    // Each wait has its own time limit. The imports show no progress, because their statuses are written last.
    for part in (100..=5 * SERVICES).step_by(100) {
        east.until("further writes", &true, |_| writes("") >= part);
    }
    east.until("the imports", &true, has_all_imports);
    east.until("an empty queue", &0, |_| {
        replica.metric("tombolo_agent_kubernetes_queued", "") as usize
    });

    assert_eq!((writes("create_export"), writes("delete_export")), (SERVICES, 0));
    assert_eq!(exports(east).len(), SERVICES, "no derived Service is exported");
    // The export, the derived Service, the import and both statuses. An export may be pending first.
    assert!(writes("") <= 6 * SERVICES + 10, "{} writes", writes(""));
    replica.stop_agent();
}
