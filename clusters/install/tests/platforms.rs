//! The README's installation on imitated platforms. It succeeds, or it names a step before it creates anything, and succeeds after
//! that step. No node runs a broker, so `install broker` is followed until it waits for its first pod.

use crate::command::{CommandOutput, User};
use crate::imitations;
use crate::test_cluster::TestCluster;

const IMAGE: &str = "--image tombolo:test";
const RESOLVES: &str = "does not resolve from a pod yet";
const CUSTOM_DNS: &str = "added clusterset.local to ConfigMap kube-system/coredns-custom";

/// A field of the Service of the gateways.
async fn gateway_service(cluster: &TestCluster, field: &str) -> String {
    let query = format!("get service tombolo-gateway -n tombolo-system -o jsonpath={{{field}}}");
    cluster.kubectl(&query).await
}

/// Joins, and checks that the platform has given the gateways an address.
async fn join_with_load_balancer(cluster: &TestCluster, user: &User, flags: &str) -> CommandOutput {
    let outcome = user.join(flags).await;
    outcome.expect(true, &[]);

    let address = gateway_service(cluster, ".status.loadBalancer.ingress[0].ip").await;
    assert_eq!(address, cluster.address().to_string(), "{}", outcome.text);
    outcome
}

async fn assert_no_brokers(cluster: &TestCluster) {
    let namespaces = cluster.kubectl("get namespaces -o name").await;
    assert!(
        namespaces.contains("kube-system") && !namespaces.contains("tombolo-brokers"),
        "{namespaces}"
    );
}

/// Gateways need two nodes, and brokers three.
async fn assert_spread(cluster: &TestCluster) {
    let field = ".items[*].spec.template.spec.topologySpreadConstraints[*].minDomains";
    let query = format!("get deployments,statefulsets -A -o jsonpath={{{field}}}");
    assert_eq!(cluster.kubectl(&query).await, "2 3");
}

/// The StorageClass of the first broker's claim.
async fn disk_class(cluster: &TestCluster) -> String {
    let claim = "pvc/data-tombolo-broker-1-0 -n tombolo-brokers";
    cluster
        .kubectl(&format!("wait --for=create --timeout=60s {claim}"))
        .await;
    cluster
        .kubectl(&format!("get {claim} -o jsonpath={{.spec.storageClassName}}"))
        .await
}

/// Takes the step that a refusal names, and installs the brokers.
async fn create_advised_class(cluster: &TestCluster, user: &User, refusal: &CommandOutput) {
    assert_no_brokers(cluster).await;
    cluster
        .apply(refusal.between("`echo '", "' | kubectl apply"))
        .await;

    let flags = format!(
        "--storage-class {}",
        refusal.between("and pass --storage-class ", "\n")
    );
    user.install_broker(&flags)
        .await
        .expect(true, &["broker 3 has the address"]);
    assert_eq!(disk_class(cluster).await, "tombolo");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn aks_works_at_once() {
    let platform = imitations::aks().start().await;
    let cluster = &platform.cluster;
    let user = User::administrator(cluster);

    let brokers = user.install_broker("--source-range 192.0.2.0/24").await;
    brokers.expect(true, &["AKS", "must include the range of its pods"]);
    assert_eq!(disk_class(cluster).await, "default");

    let joined = join_with_load_balancer(cluster, &user, IMAGE).await;
    joined.expect(true, &[CUSTOM_DNS, RESOLVES]);
    assert_eq!(gateway_service(cluster, ".spec.ports[*].protocol").await, "TCP");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn existing_installation_on_aks_keeps_both_protocols() {
    let platform = imitations::aks().start().await;
    let cluster = &platform.cluster;
    let user = User::administrator(cluster);
    user.write("both.yaml", "gateway: {protocols: [UDP, TCP]}");
    join_with_load_balancer(cluster, &user, &format!("{IMAGE} --values both.yaml")).await;

    join_with_load_balancer(cluster, &user, "--cloud aks").await;

    assert_eq!(
        gateway_service(cluster, ".spec.ports[*].protocol").await,
        "UDP TCP"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn eks_needs_a_driver_for_disks() {
    let platform = imitations::eks().start().await;
    let cluster = &platform.cluster;
    let user = User::administrator(cluster);

    let refusal = user.install_broker("").await;
    refusal.expect(
        false,
        &["no default StorageClass", "install the add-on aws-ebs-csi-driver"],
    );
    cluster.apply(&imitations::ebs_driver().to_string()).await;
    create_advised_class(cluster, &user, &refusal).await;

    let joined = join_with_load_balancer(cluster, &user, IMAGE).await;
    joined.expect(true, &["EKS without the AWS Load Balancer Controller", RESOLVES]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn eks_with_the_controller_needs_the_name_of_a_class() {
    let platform = imitations::eks_with_controller().start().await;
    let cluster = &platform.cluster;
    let user = User::administrator(cluster);

    user.install_broker("")
        .await
        .expect(false, &["pass --storage-class with one of: gp2"]);
    assert_no_brokers(cluster).await;
    let brokers = user.install_broker("--storage-class gp2").await;
    brokers.expect(
        true,
        &["of the class service.k8s.aws/nlb", "scheme=internet-facing"],
    );

    join_with_load_balancer(cluster, &user, IMAGE).await;
    let pause = "get deployment tombolo -n tombolo-system -o jsonpath={.spec.minReadySeconds}";
    assert_eq!(cluster.kubectl(pause).await, "180");
    let gated = cluster
        .kubectl("get namespaces -l elbv2.k8s.aws/pod-readiness-gate-inject=enabled -o name")
        .await;
    assert_eq!(gated.trim(), "namespace/tombolo-system");

    // Its definition stays.
    cluster
        .kubectl("delete pod aws-load-balancer-controller -n kube-system")
        .await;
    user.join("--dry-run")
        .await
        .expect(true, &["EKS without the AWS Load Balancer Controller"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn eks_auto_mode_needs_a_class_and_the_dns_settings_of_pods() {
    let platform = imitations::eks_auto_mode().start().await;
    let cluster = &platform.cluster;
    let user = User::administrator(cluster);

    let refusal = user.install_broker("").await;
    refusal.expect(false, &["EKS Auto Mode", "ebs.csi.eks.amazonaws.com"]);
    create_advised_class(cluster, &user, &refusal).await;

    let joined = join_with_load_balancer(cluster, &user, IMAGE).await;
    assert_spread(cluster).await;
    let dns = "get service tombolo-dns -n tombolo-system -o jsonpath={.spec.clusterIP}";
    joined.expect(
        true,
        &[&format!("nameservers: [\"{}\"]", cluster.kubectl(dns).await)],
    );

    let values = joined
        .between("FILE contains\n", "\n")
        .replace("SERVER", "10.96.0.10");
    user.write("dns.yaml", &values);
    user.join("--values dns.yaml --dry-run")
        .await
        .expect(true, &["would be changed  ConfigMap tombolo-system/tombolo\n"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn load_balancer_that_nobody_serves_is_refused_or_replaced() {
    let platform = imitations::eks().start().await;
    let cluster = &platform.cluster;
    let user = User::administrator(cluster);
    let class = "loadBalancerClass: service.k8s.aws/nlb";

    user.write("controller.yaml", &format!("gateway: {{{class}}}"));
    let refusal = user.join(&format!("{IMAGE} --values controller.yaml")).await;
    refusal.expect(false, &["lacks the AWS Load Balancer Controller"]);
    assert!(
        gateway_service(cluster, ".metadata.name")
            .await
            .contains("not found")
    );

    // An installation that has such a Service. With `advertise`, the command does not wait for its address.
    user.write("fast.yaml", "minReadySeconds: 0");
    join_with_load_balancer(cluster, &user, &format!("{IMAGE} --values fast.yaml")).await;
    user.write(
        "controller.yaml",
        &format!("gateway: {{{class}, advertise: ['192.0.2.7:7443']}}"),
    );
    let warning = user.join("--values controller.yaml").await;
    warning.expect(true, &["lacks the AWS Load Balancer Controller"]);
    assert_eq!(
        gateway_service(cluster, ".spec.loadBalancerClass").await,
        "service.k8s.aws/nlb"
    );

    user.write("advised.yaml", warning.between("FILE contains ", "\n"));
    user.write("wait.yaml", "gateway: {advertise: []}");
    let flags = "--values advised.yaml --values wait.yaml";
    user.join(&format!("{flags} --dry-run"))
        .await
        .expect(true, &["created anew"]);
    assert_eq!(
        gateway_service(cluster, ".spec.loadBalancerClass").await,
        "service.k8s.aws/nlb"
    );
    join_with_load_balancer(cluster, &user, flags)
        .await
        .expect(true, &["created anew"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn classes_of_brokers_can_change_while_no_claim_has_a_volume() {
    let platform = imitations::gke().start().await;
    let cluster = &platform.cluster;
    let user = User::administrator(cluster);
    user.install_broker("").await.expect(true, &[]);
    assert_eq!(disk_class(cluster).await, "standard-rwo");

    let class = "networking.gke.io/l4-regional-external";
    cluster
        .apply("apiVersion: storage.k8s.io/v1\nkind: StorageClass\nmetadata: {name: fast}\nprovisioner: pd.csi.storage.gke.io\n")
        .await;
    let again = user
        .install_broker(&format!("--storage-class fast --load-balancer-class {class}"))
        .await;

    again.expect(true, &["created anew"]);
    assert_eq!(disk_class(cluster).await, "fast");
    let query = "get service tombolo-broker-3 -n tombolo-brokers -o jsonpath={.spec.loadBalancerClass}";
    assert_eq!(cluster.kubectl(query).await, class);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn gke_works_at_once() {
    let platform = imitations::gke().start().await;
    let cluster = &platform.cluster;
    let user = User::administrator(cluster);

    user.install_broker("--pull-secret registry")
        .await
        .expect(false, &["tombolo-brokers/registry does not exist"]);
    assert_no_brokers(cluster).await;
    user.install_broker("").await.expect(true, &["GKE Standard"]);

    let joined = join_with_load_balancer(cluster, &user, IMAGE).await;
    joined.expect(
        true,
        &["ConfigMap kube-system/kube-dns, key stubDomains", RESOLVES],
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn gke_with_cloud_dns_needs_internal_load_balancers_and_no_zone() {
    let platform = imitations::gke_with_cloud_dns().start().await;
    let cluster = &platform.cluster;
    let user = User::administrator(cluster);

    let joined = join_with_load_balancer(cluster, &user, IMAGE).await;
    joined.expect(true, &["Server Failure", "gcloud compute addresses create"]);
    assert!(!joined.text.contains("managed-zones"), "{}", joined.text);

    user.write(
        "dns.yaml",
        &joined
            .between("FILE contains\n", "\n")
            .replace("THE_ADDRESS", "10.128.0.53"),
    );
    let again = user.join("--values dns.yaml").await;
    again.expect(true, &[RESOLVES]);
    assert!(!again.text.contains("Cloud DNS"), "{}", again.text);
}

/// Autopilot denies all writes of ConfigMaps and Roles in `kube-system`: terraform-google-kubernetes-engine#2348, cert-manager#3713.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn gke_autopilot_joins_without_permissions_in_kube_system() {
    let platform = imitations::gke_autopilot().start().await;
    let cluster = &platform.cluster;
    User::administrator(cluster)
        .install_broker("")
        .await
        .expect(true, &["GKE Autopilot"]);

    let deleted = cluster
        .kubectl("delete role tombolo-installer -n kube-system")
        .await;
    assert!(deleted.contains("deleted"), "{deleted}");
    let user = User::new(cluster, &cluster.installer_kubeconfig().await);

    let joined = join_with_load_balancer(cluster, &user, IMAGE).await;
    assert_spread(cluster).await;
    joined.expect(
        true,
        &[
            "GKE Autopilot",
            "gcloud dns managed-zones create",
            "--gkeclusters",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn user_who_may_not_change_the_dns_gets_the_commands() {
    let platform = imitations::kind().start().await;
    let cluster = &platform.cluster;
    let read_only = r#"{"rules":[{"apiGroups":[""],"resources":["configmaps"],"verbs":["get"]}]}"#;
    cluster
        .kubectl(&format!(
            "patch role tombolo-installer -n kube-system -p {read_only}"
        ))
        .await;
    let user = User::new(cluster, &cluster.installer_kubeconfig().await);

    let joined = user.join(IMAGE).await;
    joined.expect(true, &["kubectl -n kube-system patch configmap coredns"]);
    user.run("install dns")
        .await
        .expect(false, &["not allowed to edit"]);

    let patch = user.write("patch.json", joined.between("--type merge -p '", "'\n"));
    let command = format!(
        "patch configmap coredns -n kube-system --type merge --patch-file {}",
        patch.display()
    );
    cluster.kubectl(&command).await;
    user.join("").await.expect(true, &[RESOLVES]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn kind_works_at_once() {
    let platform = imitations::kind().start().await;
    let cluster = &platform.cluster;
    let user = User::administrator(cluster);

    user.install_broker("")
        .await
        .expect(true, &["cloud-provider-kind"]);

    user.join(IMAGE)
        .await
        .expect(true, &["a NodePort for TCP and UDP", RESOLVES]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn k3s_has_room_for_one_broker() {
    let platform = imitations::k3s().start().await;
    let cluster = &platform.cluster;
    let user = User::administrator(cluster);

    user.install_broker("").await.expect(false, &["pass --brokers 1"]);
    assert_no_brokers(cluster).await;
    user.install_broker("--brokers 1").await.expect(true, &[]);

    let joined = join_with_load_balancer(cluster, &user, IMAGE).await;
    joined.expect(true, &[CUSTOM_DNS, RESOLVES]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make platforms` runs it"]
async fn unsupported_platforms_are_refused_by_the_first_check() {
    let table = [
        (imitations::aks_automatic(), "AKS Automatic"),
        (imitations::openshift(), "OpenShift"),
    ];
    for (imitation, name) in table {
        let platform = imitation.start().await;
        let cluster = &platform.cluster;
        let user = User::administrator(cluster);

        for refusal in [user.install_broker("").await, user.join(IMAGE).await] {
            refusal.expect(false, &[]);
            let first = refusal.text.lines().next().unwrap_or_default();
            assert!(
                first.contains("fail") && first.contains(&format!("{name} is not supported")),
                "{first}"
            );
        }

        assert_no_brokers(cluster).await;
        assert_eq!(
            cluster
                .kubectl("get pods,services,secrets -n tombolo-system -o name")
                .await,
            ""
        );
    }
}
