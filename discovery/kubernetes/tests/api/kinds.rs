//! Services of all kinds, with both families.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::json;
use tombolo_bed::{Options, Version};
use tombolo_clusterset::ClusterId;
use tombolo_kubernetes::api::well_known::{HEADLESS, SERVICE_NAME, stand_in};

use super::Stage;
use super::exports::{merged_export, own_export, strings};
use super::member::SHOP;
use super::objects::{MCS, addresses, key};

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn services_of_all_kinds_are_exported() {
    export_all_kinds(Version::Newest);
}

#[test]
#[ignore = "needs a second version of Kubernetes; `make kubernetes` runs it"]
fn services_of_all_kinds_are_exported_on_the_oldest_kubernetes() {
    export_all_kinds(Version::Oldest);
}

fn export_all_kinds(version: Version) {
    let mut stage = Stage::set(Options {
        version,
        service_cidrs: vec!["10.97.0.0/16".parse().unwrap(), "fd00:97::/112".parse().unwrap()],
        ..Options::default()
    });
    own_export(&stage);
    merged_export(&stage);
    both_families(&stage);
    many_ports(&stage);
    headless(&stage);
    stage.replica.stop_agent();
}

fn both_families(Stage { east, .. }: &Stage) {
    let name = "shop/dual";
    let port = json!({"name": "http", "port": 80, "targetPort": 8080});
    east.service(
        name,
        &json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv6", "IPv4"], "ports": [port]}),
    );
    east.endpoints(name, &["10.1.1.1", "fd00:1::1"]);
    east.service_export(name, MCS);
    east.until(
        "endpoints of both families",
        &strings(&["10.1.1.1:8080", "fd00:1::1:8080"]),
        |east| east.addresses(name, "east"),
    );
    let import = east.import(name).unwrap().spec.unwrap();
    assert_eq!(import.ip_families, ["IPv6", "IPv4"]);
    assert!(
        import.ips[0].starts_with("fd00:97:") && import.ips[1].starts_with("10.97."),
        "{:?}",
        import.ips
    );
    let spec = east.derived(name).unwrap().spec.unwrap();
    assert_eq!(spec.cluster_ips, Some(import.ips));

    // One family less: the Service keeps its first address.
    east.plane
        .run_kubectl(&[
            "patch",
            "-n",
            SHOP,
            "service",
            "dual",
            "--type=merge",
            "-p",
            r#"{"spec":{"ipFamilyPolicy":"SingleStack","ipFamilies":["IPv6"],"clusterIPs":null}}"#,
        ])
        .unwrap();
    east.endpoints(name, &["fd00:1::1"]);
    east.plane
        .run_kubectl(&["delete", "-n", SHOP, "endpointslice", "dual-ipv4"])
        .unwrap();
    east.until(
        "one family",
        &(strings(&["IPv6"]), strings(&["fd00:1::1:8080"])),
        |east| {
            let import = east.import(name).unwrap().spec.unwrap();
            (import.ip_families, east.addresses(name, "east"))
        },
    );
    east.unexport(name);
    east.until("nothing left", &true, |east| east.is_gone(name));
}

fn many_ports(Stage { east, .. }: &Stage) {
    let name = "shop/ports";
    east.service(
        name,
        &json!({"sessionAffinity": "ClientIP", "ports": [
            {"name": "http", "port": 80, "targetPort": 8080, "appProtocol": "http"},
            {"name": "dns", "port": 53, "protocol": "UDP"},
            {"name": "dns-tcp", "port": 53, "protocol": "TCP"},
        ]}),
    );
    let key = key(name);
    east.apply(&json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": "ports-1", "namespace": key.namespace, "labels": {SERVICE_NAME: key.name}},
        "addressType": "IPv4", "endpoints": [{"addresses": ["10.1.2.1"], "conditions": {"ready": true}}],
        "ports": [{"name": "http", "port": 8080}, {"name": "dns", "port": 5353, "protocol": "UDP"}, {"name": "dns-tcp", "port": 5353}],
    }));
    east.service_export(name, MCS);
    east.until(
        "all ports",
        &strings(&["10.1.2.1:5353", "10.1.2.1:5353", "10.1.2.1:8080"]),
        |east| east.addresses(name, "east"),
    );
    let spec = east.derived(name).unwrap().spec.unwrap();
    let mut ports: Vec<String> = spec
        .ports
        .unwrap()
        .into_iter()
        .map(|port| format!("{} {} {}", port.name.unwrap(), port.port, port.protocol.unwrap()))
        .collect();
    ports.sort();
    assert_eq!(ports, ["dns 53 UDP", "dns-tcp 53 TCP", "http 80 TCP"]);
    assert_eq!(spec.session_affinity.as_deref(), Some("ClientIP"));

    // A port comes and one goes.
    east.service(
        name,
        &json!({"sessionAffinity": "ClientIP", "ports": [
            {"name": "http", "port": 80, "targetPort": 8080}, {"name": "admin", "port": 81},
        ]}),
    );
    east.until("other ports", &vec![80, 81], |east| {
        let spec = east.derived(name).unwrap().spec.unwrap();
        let mut ports: Vec<i32> = spec.ports.unwrap().iter().map(|port| port.port).collect();
        ports.sort_unstable();
        ports
    });
    east.unexport(name);
    east.until("nothing left", &true, |east| east.is_gone(name));
}

fn headless(Stage { east, far, .. }: &Stage) {
    let name = "shop/db";
    east.service(
        name,
        &json!({"clusterIP": "None", "ports": [{"name": "http", "port": 8080}]}),
    );
    east.endpoints(name, &["10.1.3.1"]);
    east.service_export(name, MCS);
    far.export_headless(name, &["10.2.3.1"]);
    east.until("own endpoints", &strings(&["10.1.3.1:8080"]), |east| {
        east.addresses(name, "east")
    });
    let slice = &east.slices(name, "east")[0];
    let labels = slice.metadata.labels.as_ref().unwrap();
    assert!(
        labels.contains_key(HEADLESS) && !labels.contains_key(SERVICE_NAME),
        "{labels:?}"
    );
    assert!(east.derived(name).is_none());
    assert_eq!(east.import(name).unwrap().spec.unwrap().import_type, "Headless");

    // The far endpoint is reached by an address of this cluster.
    let service = stand_in(
        &key(name),
        &ClusterId::parse("far").unwrap(),
        "10.2.3.1".parse().unwrap(),
    );
    let address = || {
        let found: Option<Service> = east.get(SHOP, &service);
        found.and_then(|found| found.spec?.cluster_ip)
    };
    east.until("a stand-in", &true, |_| address().is_some());
    let expected = vec![format!("{}:8080", address().unwrap())];
    east.until("the far endpoint by its stand-in", &expected, |east| {
        east.addresses(name, "far")
    });
    let behind = || -> Vec<EndpointSlice> { east.list(SHOP, &format!("{SERVICE_NAME}={service}")) };
    east.until("the gateway behind the stand-in", &1, |_| {
        addresses(&behind()).len()
    });

    far.unexport(name);
    east.until("no stand-in", &(true, 0), |_| {
        (address().is_none(), behind().len())
    });
    east.unexport(name);
    east.until("nothing left", &true, |east| east.is_gone(name));
}
