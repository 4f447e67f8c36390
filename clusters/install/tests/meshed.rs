//! Tests that operators see which pods have a sidecar, with a real API server and real controllers.

use std::time::Duration;

use tombolo_bed::Version;
use tombolo_clusterset::Namespace;
use tombolo_install::meshed::modes::Mtls;
use tombolo_install::meshed::{Installation, State};
use tombolo_install::objects::objects;
use tombolo_install::options::DEFAULT_NAMESPACE;
use tombolo_install::shell::meshed::{
    PodListing, Scope, explain_pod, list, review_access, review_status, wait,
};
use tombolo_install::{VERSION, yaml};
use tombolo_test_support::within;

use crate::test_cluster::{RecordedProgress, TestCluster, blocking, install_options};

const DEADLINE: Duration = Duration::from_secs(60);

const SETTINGS: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: tombolo-sidecars, namespace: tombolo-system}
data: {settings.json: '{\"cluster\":\"east\"}'}
";

const STRICT: &str = "
apiVersion: mesh.tombolo.io/v1alpha1
kind: AccessPolicy
metadata: {name: default, namespace: shop}
spec: {mtls: Strict}
";

const DENIES_THE_PORT_OF_A_SERVICE: &str = "
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {ports: [{name: http, port: 80}]}}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {name: web, namespace: shop, labels: {kubernetes.io/service-name: web}}
  addressType: IPv4
  ports: [{name: http, port: 8080}]
  endpoints: [{addresses: [10.244.0.7]}]
- apiVersion: mesh.tombolo.io/v1alpha1
  kind: AccessPolicy
  metadata: {name: web, namespace: shop}
  spec: {targetRefs: [{kind: Service, name: web}], action: Deny, rules: [{ports: [80]}]}
";

const HAS_AN_INVALID_TIMEOUT: &str = "
apiVersion: mesh.tombolo.io/v1alpha1
kind: TrafficPolicy
metadata: {name: slow, namespace: shop}
spec: {targetRefs: [{kind: Service, name: web}], timeouts: {request: soon}}
";

const REFUSAL: &str = r#"{"status":{"conditions":[{"type":"Accepted","status":"False","reason":"UnsupportedValue","message":"invalid","observedGeneration":1,"lastTransitionTime":"2026-01-01T00:00:00Z"}]}}"#;

/// A Deployment of one pod in namespace `shop`.
fn deployment(name: &str, label: &str, user: u32) -> String {
    format!(
        "
apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}, namespace: shop}}
spec:
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}, {label}}}}}
    spec: {{containers: [{{name: app, image: app, securityContext: {{runAsUser: {user}}}}}]}}
"
    )
}

/// State of each pod, by the name of its Deployment.
fn states(listed: &PodListing) -> Vec<(String, State)> {
    let name = |pod: &str| {
        let pod = pod.trim_start_matches("replicaset/");
        pod.split('-').next().unwrap_or_default().to_owned()
    };
    let states = listed.pods.iter().map(|pod| (name(&pod.pod), pod.state));
    states.collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn pods_with_and_without_a_sidecar_are_listed_with_reasons() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let all = objects(&install_options("mesh: {enabled: true}")).expect("objects");
    test_cluster.apply(&yaml::documents(&all).unwrap()).await;
    test_cluster.apply(SETTINGS).await;
    test_cluster.kubectl("create namespace shop").await;
    test_cluster.apply(&deployment("old", "a: b", 1000)).await;
    let plane = test_cluster.plane.clone();
    let old = move || within(DEADLINE, "a pod", || pod_of(&plane, "old"));
    let (old, _) = blocking(old).await;
    test_cluster
        .kubectl("label namespace shop tombolo.io/mesh=enabled")
        .await;
    await_injection(&test_cluster).await;
    for manifest in [
        deployment("new", "a: b", 1000),
        deployment("plain", "tombolo.io/mesh: disabled", 1000),
        deployment("refused", "a: b", 7474),
    ] {
        test_cluster.apply(&manifest).await;
    }
    test_cluster.apply(STRICT).await;

    let cluster = test_cluster
        .connect(test_cluster.plane.kubeconfig().to_owned())
        .await;
    let system_namespace = Namespace::parse(DEFAULT_NAMESPACE).unwrap();
    let shop = Namespace::parse("shop").unwrap();
    let scope = Scope {
        namespace: None,
        system_namespace: system_namespace.clone(),
    };
    let expected = [
        ("new", State::Starting),
        ("old", State::Missing),
        ("plain", State::Excepted),
        ("refused", State::Refused),
    ]
    .map(|(name, state)| (name.to_owned(), state));
    let progress = RecordedProgress::default();
    let seen = async {
        loop {
            // It ends late, because pods are missing.
            let listed = wait(
                &cluster,
                &scope,
                Duration::from_millis(500),
                &mut progress.clone(),
            )
            .await;
            let listed = listed.unwrap();
            // There is no line if the first listing takes longer than the wait.
            if states(&listed) == expected && !progress.lines().is_empty() {
                return listed;
            }
        }
    };
    let listed = tokio::time::timeout(DEADLINE, seen)
        .await
        .expect("all pods are listed");
    assert_eq!(listed.installation, Installation::Version(VERSION.to_owned()));
    assert_eq!(listed.gaps, Vec::<String>::new());
    assert_eq!(
        (listed.pods[0].sidecar.as_deref(), listed.pods[0].mtls),
        (Some(VERSION), Some(Mtls::Strict))
    );
    assert!(listed.pods[3].note.contains("user 7474"), "{listed:?}");
    assert!(
        progress.lines()[0].contains("pods have no ready sidecar: 1× "),
        "{:?}",
        progress.lines()
    );

    // Once the object wants no pods, its refusal no longer counts, although the event still exists.
    for command in [
        "scale deployment refused old -n shop --replicas=0",
        "delete pod -n shop -l app=old --now",
    ] {
        test_cluster.kubectl(command).await;
    }
    let status = r#"{"status":{"phase":"Running","initContainerStatuses":[{"name":"tombolo-sidecar","ready":true,"image":"","imageID":"","restartCount":0}]}}"#;
    let new = listed.pods[0].pod.clone();
    let patched = test_cluster
        .kubectl(&format!(
            "patch pod {new} -n shop --subresource=status --type=merge -p {status}"
        ))
        .await;
    assert!(patched.contains("patched"), "{patched}");
    let listed = wait(&cluster, &scope, DEADLINE, &mut progress.clone())
        .await
        .unwrap();
    let expected = [("new", State::Ready), ("plain", State::Excepted)];
    assert_eq!(
        states(&listed),
        expected.map(|(name, state)| (name.to_owned(), state))
    );

    // The role `view` of Kubernetes is sufficient, but does not contain the policies.
    test_cluster.kubectl("create serviceaccount viewer -n shop").await;
    test_cluster
        .kubectl("create rolebinding viewer -n shop --clusterrole=view --serviceaccount=shop:viewer")
        .await;
    let plane = test_cluster.plane.clone();
    let kubeconfig = blocking(move || plane.service_account_kubeconfig("shop", "viewer").unwrap()).await;
    let viewer = test_cluster.connect(kubeconfig).await;
    let error = list(&viewer, &scope).await.unwrap_err().to_string();
    assert!(error.contains("--namespace NAME"), "{error}");
    let own = Scope {
        namespace: Some(shop.clone()),
        ..scope
    };
    let listed = list(&viewer, &own).await.unwrap();
    assert_eq!(states(&listed).len(), 2);
    assert_eq!(listed.installation, Installation::Unknown);
    assert!(
        listed
            .gaps
            .iter()
            .any(|gap| gap.starts_with("the mTLS modes are unknown")),
        "{listed:?}"
    );

    let (explained, gaps) = explain_pod(&cluster, system_namespace.clone(), shop.clone(), &new)
        .await
        .unwrap();
    assert_eq!(gaps, Vec::<String>::new());
    assert_eq!(
        explained.ports[0].decided_by.as_deref(),
        Some("AccessPolicy/shop/default")
    );
    test_cluster.apply(DENIES_THE_PORT_OF_A_SERVICE).await;
    let (mistakes, gaps) = review_access(&cluster, &own).await.unwrap();
    assert_eq!(gaps, Vec::<String>::new());
    assert!(
        matches!(&mistakes[..], [only] if only.advice == "use 8080"),
        "{mistakes:?}"
    );

    // The agent refuses this policy, and says so in its status.
    test_cluster.apply(HAS_AN_INVALID_TIMEOUT).await;
    let patch = "patch trafficpolicy slow -n shop --subresource=status --type=merge --patch";
    test_cluster.kubectl(&format!("{patch} {REFUSAL}")).await;
    let (complaints, gaps) = review_status(&cluster, &own).await.unwrap();
    assert_eq!(gaps, Vec::<String>::new());
    assert!(
        matches!(&complaints[..], [only] if only.is_invalid && only.message == "invalid"),
        "{complaints:?}"
    );

    let gone = explain_pod(&viewer, system_namespace, shop, &old)
        .await
        .unwrap_err()
        .to_string();
    assert!(gone.contains("there is no pod shop/old-"), "{gone}");
}

/// Name of the pod of a Deployment.
fn pod_of(plane: &tombolo_bed::ControlPlane, app: &str) -> Result<String, String> {
    let selector = format!("app={app}");
    let words = [
        "get",
        "pods",
        "-n",
        "shop",
        "-l",
        &selector,
        "-o",
        "jsonpath={.items[*].metadata.name}",
    ];
    match plane.run_kubectl(&words) {
        Ok(name) if !name.is_empty() => Ok(name),
        other => Err(format!("{other:?}")),
    }
}

const QUOTAS: &str = "
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: ResourceQuota, metadata: {name: compute, namespace: quota}, spec: {hard: {limits.cpu: '4'}}}
- apiVersion: v1
  kind: LimitRange
  metadata: {name: least, namespace: range}
  spec: {limits: [{type: Container, min: {cpu: 50m}}]}
";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn pods_that_a_quota_or_a_limit_range_refuses_are_listed() {
    let test_cluster = TestCluster::start(Version::Newest, true).await;
    let all = objects(&install_options("mesh: {enabled: true}")).expect("objects");
    test_cluster.apply(&yaml::documents(&all).unwrap()).await;
    test_cluster.apply(SETTINGS).await;
    for namespace in ["shop", "quota", "range"] {
        test_cluster
            .kubectl(&format!("create namespace {namespace}"))
            .await;
        let label = format!("label namespace {namespace} tombolo.io/mesh=enabled");
        test_cluster.kubectl(&label).await;
    }
    test_cluster.apply(QUOTAS).await;
    await_injection(&test_cluster).await;
    for (namespace, name, label, cpu) in [
        ("quota", "limited", "a: b", "100m"),
        ("range", "large", "a: b", "100m"),
        // The LimitRange refuses it too, but it would get no sidecar.
        ("range", "small", "tombolo.io/mesh: disabled", "1m"),
    ] {
        let manifest = deployment(name, label, 1000).replace("shop", namespace);
        let limited = format!("image: app, resources: {{limits: {{cpu: {cpu}}}}}");
        test_cluster
            .apply(&manifest.replace("image: app", &limited))
            .await;
    }
    let plane = test_cluster.plane.clone();
    let refused = move || {
        within(DEADLINE, "all pods are refused", || {
            let events = plane.run_kubectl(&["get", "events", "-A", "--field-selector=reason=FailedCreate"]);
            let events = events.map_err(|error| error.to_string())?;
            let reasons = ["must specify limits.cpu", "request is 10m", "request is 1m"];
            reasons
                .iter()
                .all(|reason| events.contains(reason))
                .then_some(())
                .ok_or(events)
        })
    };
    blocking(refused).await;

    let cluster = test_cluster
        .connect(test_cluster.plane.kubeconfig().to_owned())
        .await;
    let scope = Scope {
        namespace: None,
        system_namespace: Namespace::parse(DEFAULT_NAMESPACE).unwrap(),
    };
    let listed = list(&cluster, &scope).await.unwrap();
    let expected = ["limited", "large"].map(|name| (name.to_owned(), State::Refused));
    assert_eq!(states(&listed), expected, "{listed:?}");
    assert!(
        listed.pods[0].note.contains("a ResourceQuota requires limits"),
        "{listed:?}"
    );
    assert!(listed.pods[1].note.contains("LimitRange"), "{listed:?}");
}

/// Waits until new pods of the namespace `shop` get a sidecar.
async fn await_injection(test_cluster: &TestCluster) {
    let plane = test_cluster.plane.clone();
    let injected = move || {
        let words =
            "run probe --image=app -n shop --dry-run=server -o jsonpath={.spec.initContainers[*].name}";
        let words: Vec<&str> = words.split(' ').collect();
        within(DEADLINE, "new pods get a sidecar", || {
            match plane.run_kubectl(&words) {
                Ok(names) if names.contains("tombolo-sidecar") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    };
    blocking(injected).await;
}
