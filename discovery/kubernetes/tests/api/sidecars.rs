//! What sidecars in pods need of the agent: all Services, the labels of endpoints, their settings, and checked tokens.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, Service};
use serde_json::json;
use tombolo_bed::Options;
use tombolo_clusterset::mesh::sidecar_settings::SidecarSettings;
use tombolo_clusterset::mesh::{
    MESH_PORT, MESH_SERVICE, SETTINGS_CONFIG_MAP, SETTINGS_KEY, SIDECAR_LABEL, TOKEN_AUDIENCE,
};
use tombolo_clusterset::{Endpoint, ServiceKey};
use tombolo_daemon::Seams;
use tombolo_discovery::shell::platform::PodTokens;
use tombolo_kubernetes::TokenReviews;
use tombolo_kubernetes::api::well_known::SERVICE_NAME;
use tombolo_wire::local::SnapshotFeed;

use super::Stage;
use super::member::{Member, SHOP, SYSTEM, client};
use super::objects::{MCS, key};

/// The service account of the pods.
const ACCOUNT: &str = "web";

/// A pod as a Deployment would create it.
fn pod(member: &Member, name: &str, labels: &BTreeMap<&str, &str>) {
    member.apply(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": SHOP, "labels": labels},
        "spec": {"nodeName": "node-1", "terminationGracePeriodSeconds": 0,
            "serviceAccountName": ACCOUNT, "automountServiceAccountToken": false,
            "containers": [{"name": "web", "image": "web"}]},
    }));
}

/// A Service with one slice, as the EndpointSlice controller writes it for `pod`.
fn service_of_pod(member: &Member, name: &str, pod: &str) {
    member.service(
        name,
        &json!({"ports": [{"name": "http", "port": 80, "targetPort": 8080}]}),
    );
    let key = key(name);
    member.apply(&json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": format!("{}-1", key.name), "namespace": key.namespace, "labels": {SERVICE_NAME: key.name}},
        "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}], "endpoints": [{
            "addresses": ["10.1.0.1"], "targetRef": {"kind": "Pod", "namespace": SHOP, "name": pod},
        }],
    }));
}

/// The labels of the only endpoint.
fn labels(endpoints: &[Endpoint]) -> Option<String> {
    let [endpoint] = endpoints else { return None };
    let labels = endpoint.labels.iter();
    let labels: Vec<String> = labels.map(|(name, value)| format!("{name}={value}")).collect();
    Some(labels.join(" "))
}

/// The endpoints of a Service of this cluster, as sidecars see it. None if they do not know the Service.
fn endpoints(snapshots: &SnapshotFeed, name: &str) -> Option<Vec<Endpoint>> {
    let snapshot = snapshots.current()?;
    let clusters = &snapshot.services.get(&key(name))?.clusters;
    let slices = clusters.values().flat_map(|cluster| &cluster.slices);
    Some(slices.flat_map(|slice| slice.endpoints.clone()).collect())
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn sidecars_get_services_labels_settings_and_identities() {
    let mut stage = Stage::set(Options::default());
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": ACCOUNT, "namespace": SHOP}});
    stage.east.apply(&account);
    settings(&stage);
    services_and_labels(&stage);
    tokens(&stage);
    stage.replica.stop_agent();
}

fn settings(stage: &Stage) {
    let east = &stage.east;
    let stored = |east: &Member| -> Option<SidecarSettings> {
        let map: ConfigMap = east.get(SYSTEM, SETTINGS_CONFIG_MAP)?;
        Some(serde_json::from_str(&map.data?[SETTINGS_KEY]).unwrap())
    };
    east.export("shop/first", &["10.1.0.9"]);
    east.until("an export", &1, |east| east.addresses("shop/first", "east").len());
    assert_eq!(stored(east), None, "the mesh is not installed");

    east.apply(&json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": MESH_SERVICE, "namespace": SYSTEM},
        "spec": {"ports": [{"port": MESH_PORT}]},
    }));
    east.until("settings", &true, |east| stored(east).is_some());
    let settings = stored(east).unwrap();
    let service: Service = east.get(SYSTEM, MESH_SERVICE).unwrap();
    let address = service.spec.unwrap().cluster_ip.unwrap();
    assert_eq!(settings.mesh, [format!("{address}:{MESH_PORT}").parse().unwrap()]);
    assert_eq!(
        (settings.cluster.as_str(), settings.network.as_str()),
        ("east", "lan")
    );
    assert_eq!(settings.roots.len(), 1);

    east.delete("v1", "ConfigMap", Some(SYSTEM), SETTINGS_CONFIG_MAP);
    east.until("the settings again", &Some(settings.clone()), stored);

    // The webhook for new pods has no access to the ConfigMap.
    let snapshots = stage.replica.snapshots(&stage.clusterset);
    let service = ServiceKey::parse(&format!("{SYSTEM}/{MESH_SERVICE}")).unwrap();
    east.until("the same settings in the snapshot", &Some(settings), |_| {
        let snapshot = snapshots.current()?;
        SidecarSettings::new(&snapshot, &service, &snapshot.services.get(&service)?.ips)
    });
}

fn services_and_labels(stage: &Stage) {
    let Stage {
        east,
        far,
        replica,
        clusterset,
    } = stage;
    let name = "shop/web";
    let snapshots = replica.snapshots(clusterset);
    let seen = |_: &Member| endpoints(&snapshots, name).and_then(|endpoints| labels(&endpoints));
    service_of_pod(east, name, "web-1");
    east.until("a Service that nobody exports", &Some(String::new()), seen);
    let mut all = BTreeMap::from([("app", "web"), ("version", "1"), (SIDECAR_LABEL, "0.2.0")]);
    pod(east, "web-1", &all);
    let expected = |version: &str| Some(format!("{SIDECAR_LABEL}=0.2.0 version={version}"));
    east.until("the labels of its pod", &expected("1"), seen);
    all.insert("version", "2");
    pod(east, "web-1", &all);
    east.until("a changed label", &expected("2"), seen);

    east.service_export(name, MCS);
    east.until("the labels in another cluster", &expected("2"), |_| {
        labels(&far.endpoints(name, "east"))
    });
}

fn tokens(Stage { east, .. }: &Stage) {
    let token = |options: &[&str]| {
        let arguments = ["create", "token", ACCOUNT, "--namespace", SHOP];
        let token = east.plane.run_kubectl(&[&arguments, options].concat()).unwrap();
        token.trim().to_owned()
    };
    let of_pod = ["--bound-object-kind", "Pod", "--bound-object-name", "web-1"];
    let for_mesh = ["--audience", TOKEN_AUDIENCE];
    let reviews = || {
        let client = east.runtime.block_on(client(east.account.clone())).unwrap();
        TokenReviews::new(client, TOKEN_AUDIENCE, Seams::host())
    };
    let known = reviews();
    let identify =
        |reviews: &TokenReviews, token: &str| east.runtime.block_on(reviews.identify(token.to_owned()));
    let valid = token(&[&of_pod[..], &for_mesh].concat());
    let identity = identify(&known, &valid).unwrap();
    assert_eq!(
        (
            identity.namespace.as_str(),
            identity.service_account.as_str(),
            identity.pod.as_str()
        ),
        (SHOP, ACCOUNT, "web-1")
    );
    let unbound = token(&for_mesh);
    let (claims, _) = valid.rsplit_once('.').unwrap();
    let (_, signature) = unbound.rsplit_once('.').unwrap();
    let forged = format!("{claims}.{signature}");
    for (token, expected) in [
        (unbound, "not bound to a pod"),
        (token(&of_pod), "does not accept the token"),
        (forged, "does not accept the token"),
        ("x".repeat(20_000), "longer than"),
    ] {
        let error = identify(&known, &token).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let arguments = [
        "delete",
        "pod",
        "web-1",
        "--namespace",
        SHOP,
        "--grace-period=0",
        "--force",
    ];
    east.plane.run_kubectl(&arguments).unwrap();
    assert_eq!(identify(&known, &valid), Ok(identity), "a recent answer");
    east.until("the end of the pod's token", &true, |_| {
        identify(&reviews(), &valid).is_err()
    });
}
