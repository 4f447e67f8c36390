//! What an export becomes, here and elsewhere, and that nothing of it is left at its end.

use std::collections::BTreeMap;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::json;
use tombolo_bed::Options;
use tombolo_kubernetes::api::well_known::{
    MANAGED_BY, NO_POD_LABEL, SERVICE_NAME, SLICE_MANAGED_BY, UNSERVED_TARGET_PORT, derived_service,
};

use super::Stage;
use super::member::SHOP;
use super::objects::{MCS, key};

pub(crate) fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn an_export_becomes_objects_and_leaves_none() {
    let mut stage = Stage::set(Options::default());
    own_export(&stage);
    merged_export(&stage);
    selected_pods(&stage);
    old_api_version(&stage);
    invalid_exports(&stage);
    stage.replica.stop_agent();
}

/// A Service of this cluster alone.
pub(crate) fn own_export(Stage { east, .. }: &Stage) {
    let name = "shop/web";
    east.export(name, &["10.1.0.1", "10.1.0.2"]);
    east.until(
        "own endpoints",
        &strings(&["10.1.0.1:8080", "10.1.0.2:8080"]),
        |east| east.addresses(name, "east"),
    );
    for (kind, expected) in [
        ("Valid", "True Valid"),
        ("Ready", "True Exported"),
        ("Conflict", "False NoConflicts"),
    ] {
        east.until(kind, &Some(expected.to_owned()), |east| {
            east.condition(name, kind)
        });
    }
    east.until("the import's condition", &Some("True Ready".to_owned()), |east| {
        east.import_condition(name).map(|(word, _)| word)
    });
    assert_eq!(east.clusters(name), ["east"]);
    let import = east.import(name).unwrap().spec.unwrap();
    assert_eq!(
        (import.import_type.as_str(), import.ports[0].port),
        ("ClusterSetIP", 80)
    );

    let derived = east.derived(name).unwrap();
    let spec = derived.spec.unwrap();
    assert_eq!(
        spec.cluster_ips,
        Some(import.ips),
        "the clusterset IP is the cluster IP of the derived Service"
    );
    assert_eq!(spec.selector, None);
    let labels = derived.metadata.labels.unwrap();
    assert_eq!(labels.get(MANAGED_BY).map(String::as_str), Some("tombolo"));

    let slices = east.slices(name, "east");
    let [slice] = slices.as_slice() else {
        panic!("one slice for one of the user's: {slices:?}");
    };
    let labels = slice.metadata.labels.as_ref().unwrap();
    assert_eq!(labels.get(SERVICE_NAME), Some(&derived_service(&key(name))));
    assert_eq!(
        labels.get(SLICE_MANAGED_BY).map(String::as_str),
        Some("agent.tombolo.io")
    );
    let owner = &slice.metadata.owner_references.as_ref().unwrap()[0];
    assert_eq!(Some(&owner.uid), east.import(name).unwrap().metadata.uid.as_ref());

    east.endpoints(name, &["10.1.0.2", "10.1.0.3"]);
    east.until(
        "other endpoints",
        &strings(&["10.1.0.2:8080", "10.1.0.3:8080"]),
        |east| east.addresses(name, "east"),
    );
    east.unexport(name);
    east.until("nothing left", &true, |east| east.is_gone(name));
}

/// A service of two clusters that do not agree about it.
pub(crate) fn merged_export(
    Stage {
        east, far, replica, ..
    }: &Stage,
) {
    let name = "shop/cart";
    let pod = replica.pod_ip.to_string();
    east.export(name, &["10.1.0.4"]);
    east.until("published", &Some("True Exported".to_owned()), |east| {
        east.condition(name, "Ready")
    });
    far.export(name, 81, &["10.2.0.1"]);
    east.until("a conflict", &Some("True PortConflict".to_owned()), |east| {
        east.condition(name, "Conflict")
    });
    east.until("both clusters", &strings(&["east", "far"]), |east| {
        east.clusters(name)
    });
    assert_eq!(
        east.import(name).unwrap().spec.unwrap().ports[0].port,
        80,
        "the older export counts"
    );

    far.export(name, 80, &["10.2.0.1"]);
    east.until("they agree", &Some("False NoConflicts".to_owned()), |east| {
        east.condition(name, "Conflict")
    });
    let of_far = |east: &super::Member| {
        let found = east.addresses(name, "far");
        found.iter().filter(|address| address.starts_with(&pod)).count()
    };
    east.until("the far cluster behind the gateway", &1, of_far);
    assert!(
        !east
            .addresses(name, "far")
            .iter()
            .any(|address| address.starts_with("10.2."))
    );

    east.unexport(name);
    east.until("the far cluster alone", &strings(&["far"]), |east| {
        east.clusters(name)
    });
    east.until("no own endpoints", &strings(&[]), |east| {
        east.addresses(name, "east")
    });
    assert_eq!(of_far(east), 1);
    far.unexport(name);
    east.until("nothing left", &true, |east| east.is_gone(name));
}

/// Pods that a Service selects are the business of this cluster's own controller, for the derived Service too.
fn selected_pods(Stage { east, far, .. }: &Stage) {
    let name = "shop/selected";
    let spec = |selector: &str| {
        json!({
            "selector": {"app": selector},
            "ports": [{"name": "http", "port": 80, "targetPort": "web"}, {"name": "own", "port": 90}],
        })
    };
    let of_derived = |east: &super::Member| {
        let spec = east.derived(name)?.spec?;
        let targets = spec.ports?.into_iter().map(|port| port.target_port.unwrap());
        Some((spec.selector?, targets.collect::<Vec<_>>()))
    };
    let selects = |label: &str, value: &str, targets: &[&str]| {
        let selector = BTreeMap::from([(label.to_owned(), value.to_owned())]);
        let targets = targets.iter().map(|target| match target.parse() {
            Ok(number) => IntOrString::Int(number),
            Err(_) => IntOrString::String((*target).to_owned()),
        });
        Some((selector, targets.collect::<Vec<_>>()))
    };
    east.service(name, &spec("web"));
    east.endpoints(name, &["10.1.0.6"]);
    east.service_export(name, MCS);
    east.until(
        "the same pods",
        &selects("app", "web", &["web", "90"]),
        of_derived,
    );
    east.until("who serves it", &strings(&["10.1.0.6:8080"]), |east| {
        east.addresses(name, "east")
    });
    let slices = east.slices(name, "east");
    let used = |slice: &EndpointSlice| slice.metadata.labels.as_ref().unwrap().contains_key(SERVICE_NAME);
    assert!(
        !slices.iter().any(used),
        "kube-proxy would use them twice: {slices:?}"
    );

    east.service(name, &spec("other"));
    east.until("other pods", &selects("app", "other", &["web", "90"]), of_derived);
    far.export(name, 80, &["10.2.0.1"]);
    east.until("both clusters", &strings(&["east", "far"]), |east| {
        east.clusters(name)
    });
    east.unexport(name);
    let nobody = selects(NO_POD_LABEL, "true", &[UNSERVED_TARGET_PORT]);
    east.until("no pods, so that their slices are emptied", &nobody, of_derived);
    far.unexport(name);
    east.until("nothing left", &true, |east| east.is_gone(name));
}

/// v1alpha1 is another way to say the same.
fn old_api_version(Stage { east, .. }: &Stage) {
    let name = "shop/old";
    east.service(
        name,
        &json!({"ports": [{"port": 80, "targetPort": 8080, "name": "http"}]}),
    );
    east.endpoints(name, &["10.1.0.5"]);
    east.service_export(name, "multicluster.x-k8s.io/v1alpha1");
    east.until("published", &Some("True Exported".to_owned()), |east| {
        east.condition(name, "Ready")
    });
    east.until("own endpoints", &strings(&["10.1.0.5:8080"]), |east| {
        east.addresses(name, "east")
    });
    let read = east.plane.run_kubectl(&[
        "get",
        "-n",
        SHOP,
        "serviceimports.v1alpha1.multicluster.x-k8s.io",
        "old",
        "-o",
        "jsonpath={.spec.ips[0]}",
    ]);
    assert_eq!(read.unwrap(), east.ips(name)[0]);
    east.unexport(name);
    east.until("nothing left", &true, |east| east.is_gone(name));
}

/// Exports that cannot be, until they can.
fn invalid_exports(Stage { east, .. }: &Stage) {
    let name = "shop/late";
    east.service_export(name, MCS);
    east.until("no Service", &Some("False NoService".to_owned()), |east| {
        east.condition(name, "Valid")
    });
    east.until("not ready", &Some("False Failed".to_owned()), |east| {
        east.condition(name, "Ready")
    });
    assert!(east.import(name).is_none());
    east.service(name, &json!({"ports": [{"name": "http", "port": 80}]}));
    east.until("a Service", &Some("True Valid".to_owned()), |east| {
        east.condition(name, "Valid")
    });
    east.until("published", &Some("True Exported".to_owned()), |east| {
        east.condition(name, "Ready")
    });
    east.unexport(name);
    east.until("nothing left", &true, |east| east.is_gone(name));

    east.service("default/web", &json!({"ports": [{"name": "http", "port": 80}]}));
    east.service_export("default/web", MCS);
    east.until(
        "a denied namespace",
        &Some("False NamespaceDenied".to_owned()),
        |east| east.condition("default/web", "Valid"),
    );
    east.service(
        "shop/outside",
        &json!({"type": "ExternalName", "externalName": "example.org"}),
    );
    east.service_export("shop/outside", MCS);
    east.until(
        "a Service that is none",
        &Some("False InvalidServiceType".to_owned()),
        |east| east.condition("shop/outside", "Valid"),
    );
    assert!(east.import("default/web").is_none() && east.import("shop/outside").is_none());
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn an_import_waits_for_its_namespace() {
    let mut stage = Stage::set(Options {
        controller_manager: true,
        ..Options::default()
    });
    let Stage { east, far, .. } = &stage;
    far.export("later/web", 80, &["10.2.0.1"]);
    far.export("shop/web", 80, &["10.2.0.2"]);
    east.until("the import whose namespace is there", &1, |east| {
        east.addresses("shop/web", "far").len()
    });
    assert!(east.import("later/web").is_none());
    for _ in 0..2 {
        east.namespace("later");
        east.until("the other import", &1, |east| {
            east.addresses("later/web", "far").len()
        });
        east.delete("v1", "Namespace", None, "later");
        east.until("no namespace", &true, |east| {
            let found =
                east.plane
                    .run_kubectl(&["get", "namespace", "later", "--ignore-not-found", "-o", "name"]);
            found.unwrap().is_empty()
        });
    }
    far.export("shop/more", 80, &["10.2.0.3"]);
    east.until("work goes on", &1, |east| {
        east.addresses("shop/more", "far").len()
    });
    stage.replica.stop_agent();
}

/// In a zonal shift, EKS removes the endpoints of one zone from the EndpointSlices. Their pods stay ready.
#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn imports_follow_a_zonal_shift() {
    const WEB: &str = "shop/web";
    let stage = Stage::set(Options::default());
    let Stage { east, far, .. } = &stage;
    let all = [("10.1.0.1", "us-east-1a"), ("10.1.0.2", "us-east-1b")];
    east.export(WEB, &[]);

    for listed in [&all[..], &all[1..], &all[..]] {
        let endpoint = |(ip, zone): &(&str, &str)| json!({"addresses": [ip], "zone": zone, "conditions": {"ready": true}});
        let patch = json!({"endpoints": Vec::from_iter(listed.iter().map(endpoint))});
        east.edit("discovery.k8s.io/v1", "EndpointSlice", "shop", "web-ipv4", &patch);

        let ips = Vec::from_iter(listed.iter().map(|(ip, _)| (*ip).to_owned()));
        east.until("the other cluster follows", &ips, |_| far.sees(WEB, "east"));
        let places = Vec::from_iter(ips.iter().map(|ip| format!("{ip}:8080")));
        east.until("the own import follows", &places, |east| {
            east.addresses(WEB, "east")
        });
    }
}
