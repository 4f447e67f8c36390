//! What someone edits or deletes comes back.

use std::collections::BTreeMap;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::json;
use tombolo_bed::Options;
use tombolo_kubernetes::api::well_known::{MCS_SERVICE_NAME, NO_POD_LABEL, derived_service};

use super::Stage;
use super::member::{Member, SHOP};
use super::objects::{MCS, key};

const NAME: &str = "shop/web";

/// All that makes the import usable.
#[derive(Debug, Clone, PartialEq)]
struct State {
    ips: Vec<String>,
    clusters: Vec<String>,
    own: Vec<String>,
    far: Vec<String>,
    ready: Option<String>,
}

fn state(east: &Member) -> State {
    State {
        ips: east.ips(NAME),
        clusters: east.clusters(NAME),
        own: east.addresses(NAME, "east"),
        far: east.addresses(NAME, "far"),
        ready: east.import_condition(NAME).map(|(word, _)| word),
    }
}

fn cluster_ip(east: &Member) -> Option<String> {
    east.derived(NAME)?.spec?.cluster_ip
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn what_others_change_is_restored() {
    let mut stage = Stage::set(Options::default());
    let Stage { east, far, .. } = &stage;
    east.export(NAME, &["10.1.0.1"]);
    far.export(NAME, 80, &["10.2.0.1"]);
    east.until("all of it", &(1, 1, Some("True Ready".to_owned())), |east| {
        let State { own, far, ready, .. } = state(east);
        (own.len(), far.len(), ready)
    });
    let good = state(east);
    let ip = cluster_ip(east);
    let service = derived_service(&key(NAME));
    let restored = |what: &str| {
        let took = east.until(what, &(good.clone(), ip.clone()), |east| {
            (state(east), cluster_ip(east))
        });
        println!("{what}: restored within {} ms", took.as_millis());
    };

    east.delete("v1", "Service", Some(SHOP), &service);
    restored("a deleted derived Service, with its address");

    let uid = |east: &Member| east.import(NAME).and_then(|import| import.metadata.uid);
    let before = uid(east);
    east.delete(MCS, "ServiceImport", Some(SHOP), "web");
    restored("a deleted import");
    assert_ne!(uid(east), before);
    east.until("slices of the new import", &true, |east| {
        let slices: Vec<EndpointSlice> = east.list(SHOP, &format!("{MCS_SERVICE_NAME}=web"));
        let owner = uid(east);
        slices.iter().all(|slice| {
            let owners = slice.metadata.owner_references.as_ref();
            owners.is_some_and(|owners| Some(&owners[0].uid) == owner.as_ref())
        })
    });

    for cluster in ["east", "far"] {
        let slice = &east.slices(NAME, cluster)[0];
        let name = slice.metadata.name.clone().unwrap();
        east.delete("discovery.k8s.io/v1", "EndpointSlice", Some(SHOP), &name);
        restored(&format!("a deleted slice of {cluster}"));
        let edited = json!({"endpoints": [{"addresses": ["10.9.9.9"], "conditions": {"ready": true}}]});
        east.edit("discovery.k8s.io/v1", "EndpointSlice", SHOP, &name, &edited);
        restored(&format!("an edited slice of {cluster}"));
        let edited = json!({"metadata": {"labels": {"kubernetes.io/service-name": "web"}}});
        east.edit("discovery.k8s.io/v1", "EndpointSlice", SHOP, &name, &edited);
        restored(&format!("a slice of {cluster} led elsewhere"));
    }

    let ports = |east: &Member| east.derived(NAME).unwrap().spec.unwrap().ports.unwrap()[0].port;
    east.edit(
        "v1",
        "Service",
        SHOP,
        &service,
        &json!({"spec": {"ports": [{"name": "http", "port": 8888}]}}),
    );
    east.until("edited ports", &80, ports);
    restored("edited ports");
    east.edit(
        "v1",
        "Service",
        SHOP,
        &service,
        &json!({"spec": {"selector": {"app": "evil"}}}),
    );
    let nobody = BTreeMap::from([(NO_POD_LABEL.to_owned(), "true".to_owned())]);
    east.until("no pods of others", &Some(nobody), |east| {
        east.derived(NAME).unwrap().spec.unwrap().selector
    });

    east.edit(
        MCS,
        "ServiceImport",
        SHOP,
        "web",
        &json!({"spec": {"ips": ["10.9.9.9"], "ports": []}}),
    );
    restored("an edited import");
    east.status(
        MCS,
        "ServiceImport",
        Some(SHOP),
        "web",
        &json!({"clusters": [], "conditions": []}),
    );
    restored("the status of an import");
    east.edit(
        MCS,
        "ServiceImport",
        SHOP,
        "web",
        &json!({"metadata": {"labels": {"team": "ours"}}}),
    );
    restored("a label of someone else");
    let labels = east.import(NAME).unwrap().metadata.labels.unwrap_or_default();
    assert_eq!(
        labels.get("team").map(String::as_str),
        Some("ours"),
        "labels of others are theirs"
    );

    east.status(
        MCS,
        "ServiceExport",
        Some(SHOP),
        "web",
        &json!({"conditions": []}),
    );
    east.until(
        "conditions of an export",
        &Some("True Exported".to_owned()),
        |east| east.condition(NAME, "Ready"),
    );
    stage.replica.stop_agent();
}
