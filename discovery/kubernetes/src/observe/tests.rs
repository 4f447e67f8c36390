use std::collections::BTreeMap;

use serde_json::json;
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::model::endpoint::Protocol::{Tcp, Udp};
use tombolo_clusterset::model::export::{MAX_PORTS, SessionAffinity};
use tombolo_clusterset::model::loss_policy::ON_LOSS_ANNOTATION;
use tombolo_clusterset::{Label, LossPolicy, Readiness};
use tombolo_discovery::manifest::ServiceKind;

use super::*;

fn service_of(spec: serde_json::Value) -> Result<ServiceManifest, InvalidObject> {
    let object = json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": spec});
    service(&serde_json::from_value(object).unwrap())
}

fn slice_of(object: serde_json::Value) -> Result<Option<SliceManifest>, InvalidObject> {
    slice(&serde_json::from_value(object).unwrap())
}

#[test]
fn service_is_converted_with_the_api_defaults() {
    let read = service_of(json!({
        "clusterIP": "fd00::1", "clusterIPs": ["fd00::1", "10.96.0.1"], "ipFamilies": ["IPv6", "IPv4"], "type": "NodePort",
        "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10}},
        "trafficDistribution": "PreferClose",
        "ports": [{"port": 80, "name": "http", "appProtocol": "http"}, {"port": 53, "protocol": "UDP", "name": "dns"}],
    }))
    .unwrap();
    assert_eq!(read.key, ServiceKey::parse("shop/web").unwrap());
    assert_eq!(read.kind, ServiceKind::ClusterIp);
    assert_eq!(read.ip_families, [IpFamily::V6, IpFamily::V4]);
    assert_eq!(read.cluster_ips.len(), 2);
    assert_eq!(read.session_affinity, SessionAffinity::ClientIp);
    assert_eq!(read.session_affinity_timeout_seconds, Some(10));
    assert_eq!(read.internal_traffic_policy, "Cluster");
    assert_eq!(read.traffic_distribution, "PreferClose");
    let ports: Vec<_> = read
        .ports
        .iter()
        .map(|port| {
            (
                port.name.as_str(),
                port.protocol,
                port.port,
                port.app_protocol.as_str(),
            )
        })
        .collect();
    assert_eq!(ports, [("http", Tcp, 80, "http"), ("dns", Udp, 53, "")]);
}

/// An API server accepts all of these.
#[test]
fn limits_of_files_do_not_apply() {
    let long = format!("{}/{}", "a".repeat(253), "b".repeat(63));
    let port = |at: usize| json!({"name": format!("p{at}"), "port": at + 1, "appProtocol": long});
    let ports: Vec<_> = (0..=MAX_PORTS).map(port).collect();
    assert_eq!(
        service_of(json!({"ports": ports})).unwrap().ports[MAX_PORTS].app_protocol,
        long
    );

    let read = slice_of(json!({
        "metadata": {"name": "web-x", "namespace": "shop", "labels": {SERVICE_NAME: "web"}},
        "addressType": "IPv4",
        "endpoints": [
            {"addresses": ["239.0.0.1"], "zone": long},
            {"addresses": ["10.0.0.1", "010.0.0.2"]},
            {"addresses": ["10.0.0.1"]},
        ],
    }));
    let endpoints = read.unwrap().unwrap().slice.endpoints;
    assert_eq!(endpoints[0].zone, long);
    // The cache finds the pod of an endpoint by its position.
    let addresses: Vec<_> = endpoints
        .iter()
        .map(|endpoint| endpoint.address.to_string())
        .collect();
    assert_eq!(addresses, ["239.0.0.1", "10.0.0.1", "10.0.0.1"]);

    let large = json!({
        "metadata": {"name": "web", "namespace": "shop"}, "spec": {"exportedAnnotations": {"a": "b".repeat(300_000)}},
    });
    export(&serde_json::from_value(large).unwrap()).unwrap();
}

#[test]
fn slice_is_converted_with_ports_and_readiness() {
    let read = slice_of(json!({
        "metadata": {"name": "web-x", "namespace": "shop", "labels": {SERVICE_NAME: "web"}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080}, {"name": "any"}],
        "endpoints": [
            {"addresses": ["10.0.0.1", "10.0.0.9"], "hostname": "web-0", "zone": "z1", "nodeName": "n1"},
            {"addresses": ["10.0.0.2"], "conditions": {"ready": false, "serving": true, "terminating": true}},
            {"addresses": ["10.0.0.3"], "conditions": {"ready": false}},
            {"addresses": ["10.0.0.4"], "conditions": {}},
        ],
    }));
    let read = read.unwrap().unwrap();
    assert_eq!(read.service, ServiceKey::parse("shop/web").unwrap());
    assert_eq!(read.slice.port("http", Tcp), Some(8080));
    assert_eq!(
        read.slice.ports.len(),
        1,
        "a port without a number resolves to nothing"
    );
    let endpoints: Vec<_> = read
        .slice
        .endpoints
        .iter()
        .map(|endpoint| (endpoint.address.to_string(), endpoint.readiness))
        .collect();
    let expected = [
        ("10.0.0.1", Readiness::Ready),
        ("10.0.0.2", Readiness::Terminating),
        ("10.0.0.3", Readiness::NotReady),
        ("10.0.0.4", Readiness::Ready),
    ];
    assert_eq!(
        endpoints,
        expected.map(|(address, readiness)| (address.to_owned(), readiness))
    );
    let first = &read.slice.endpoints[0];
    assert_eq!((first.zone.as_str(), first.node.as_str()), ("z1", "n1"));
    assert_eq!(first.hostname.as_ref().map(Label::as_str), Some("web-0"));
}

#[test]
fn slices_without_service_or_addresses_are_ignored() {
    let labels = json!({SERVICE_NAME: "web"});
    let table = [
        json!({"metadata": {"name": "x", "namespace": "shop"}, "addressType": "IPv4", "endpoints": []}),
        json!({"metadata": {"name": "x", "namespace": "shop", "labels": labels}, "addressType": "FQDN", "endpoints": []}),
    ];
    for object in table {
        assert_eq!(slice_of(object.clone()).unwrap(), None, "{object}");
    }
}

#[test]
fn error_names_the_invalid_object_and_the_reason() {
    let invalid = slice_of(json!({
        "metadata": {"name": "web-x", "namespace": "shop", "labels": {SERVICE_NAME: "web"}},
        "addressType": "IPv6", "endpoints": [{"addresses": ["10.0.0.1"]}],
    }));
    assert_eq!(
        invalid.unwrap_err().to_string(),
        "EndpointSlice shop/web-x is not valid: EndpointSlice web-x has addressType IPv6, but an endpoint has the address 10.0.0.1"
    );
    let invalid = service_of(json!({"ports": [{"port": 80, "protocol": "DCCP"}]}));
    assert_eq!(
        invalid.unwrap_err().to_string(),
        "Service shop/web is not valid: protocol 'DCCP' is not supported; use TCP, UDP or SCTP"
    );
}

#[test]
fn export_without_spec_is_valid_and_invalid_loss_policy_is_reported() {
    let of = |annotations: serde_json::Value, rest: serde_json::Value| {
        let mut object = json!({"metadata": {
            "name": "web", "namespace": "shop", "uid": "u-1", "creationTimestamp": "1970-01-01T00:00:05Z",
            "annotations": annotations,
        }});
        object
            .as_object_mut()
            .unwrap()
            .extend(rest.as_object().unwrap().clone());
        export(&serde_json::from_value(object).unwrap()).unwrap()
    };
    let (without_spec, warning) = of(json!({}), json!({}));
    assert_eq!(
        (without_spec.uid.as_deref(), without_spec.created_ms, warning),
        (Some("u-1"), Some(5_000), None)
    );
    assert_eq!(without_spec.loss_policy, LossPolicy::Degrade);
    let (with_spec, _) = of(
        json!({ON_LOSS_ANNOTATION: "keep"}),
        json!({"spec": {"exportedLabels": {"team": "a"}, "exportedAnnotations": {"b": "c"}}}),
    );
    assert_eq!(with_spec.loss_policy, LossPolicy::Keep);
    assert_eq!(
        (
            with_spec.labels["team"].as_str(),
            with_spec.annotations["b"].as_str()
        ),
        ("a", "c")
    );
    let (invalid, warning) = of(json!({ON_LOSS_ANNOTATION: "never"}), json!({}));
    assert_eq!(invalid.loss_policy, LossPolicy::Degrade);
    assert!(warning.unwrap().contains("'never'"));
}

#[test]
fn fields_that_the_api_server_has_dropped_make_a_policy_invalid() {
    let spec = json!({"parentRefs": [{"group": "", "kind": "Service", "name": "web"}], "rules": [{"matches": [{}]}]});
    let read = |applied: Option<serde_json::Value>| {
        let annotations =
            applied.map(|spec| json!({LAST_APPLIED: json!({"spec": spec}).to_string(), "owner": "a"}));
        let object = json!({
            "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "spec": spec, "status": {"parents": []},
            "metadata": {"name": "canary", "namespace": "shop", "annotations": annotations,
                "creationTimestamp": "1970-01-01T00:00:05Z"},
        });
        policy(Kind::HttpRoute, &serde_json::from_value(object).unwrap())
    };
    let valid = read(Some(spec.clone())).unwrap();
    assert_eq!(valid.object.name.to_string(), "HTTPRoute/shop/canary");
    assert_eq!(valid.object.created_ms, 5_000);
    assert_eq!(
        valid.object.annotations,
        BTreeMap::from([("owner".into(), "a".into())])
    );
    assert_eq!(read(None).unwrap().object.spec, valid.object.spec);

    let mut misspelt = spec.clone();
    misspelt["rules"][0]["matches"][0] = json!({"header": [{"name": "x-canary", "value": "true"}]});
    let error = read(Some(misspelt)).unwrap_err().to_string();
    assert_eq!(
        error,
        "HTTPRoute shop/canary is not valid: spec.rules[0].matches[0].header is not a field here; did you mean `headers`? \
         Correct it and apply the object again"
    );
}

#[test]
fn external_ips_are_those_that_kube_proxy_takes() {
    let ingress = json!([{"ip": "192.0.2.2", "ipMode": "VIP"}, {"ip": "192.0.2.3", "ipMode": "Proxy"}, {"hostname": "lb.example"}]);
    let object = json!({
        "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80}], "externalIPs": ["192.0.2.1"]},
        "status": {"loadBalancer": {"ingress": ingress}},
    });
    let read = service(&serde_json::from_value(object).unwrap()).unwrap();
    assert_eq!(
        read.external_ips,
        [[192, 0, 2, 1], [192, 0, 2, 2]].map(IpAddr::from)
    );
}

#[test]
fn a_generated_export_takes_the_annotations_that_a_user_adds() {
    let key = tombolo_clusterset::ServiceKey::parse("shop/web").unwrap();
    let mut generated = crate::objects::export::manifest(&key, "u-1");
    let annotations = generated.metadata.annotations.get_or_insert_default();
    annotations.insert("tombolo.io/remote-calls-per-pod".to_owned(), "8".to_owned());

    let (manifest, _) = export(&generated).unwrap();

    assert_eq!(manifest.remote_calls.cap_per_pod(), Some(8.0));
    assert!(crate::objects::export::is_ours(&generated.metadata));
}
