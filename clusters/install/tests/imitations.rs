//! Real API servers that imitate the versions, nodes, classes and load balancers of platforms. Each fact names its source.

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Service;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, watcher};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use tombolo_bed::{Options, Version};

use crate::test_cluster::{CLOUD_DNS, COREFILE, TestCluster, client};

/// A platform, as far as its API server shows it.
pub(crate) struct Imitation {
    /// What the platform appends to the version of Kubernetes.
    suffix: &'static str,
    objects: Vec<Value>,
    /// Whether the platform gives this Service a load balancer that Tombolo can use.
    serves: fn(&Service) -> bool,
}

/// A running imitation.
pub(crate) struct ImitatedCluster {
    pub(crate) cluster: TestCluster,
    balancers: tokio::task::JoinHandle<()>,
}

impl Drop for ImitatedCluster {
    fn drop(&mut self) {
        self.balancers.abort();
    }
}

impl Imitation {
    pub(crate) async fn start(self) -> ImitatedCluster {
        let release = Version::Newest.release().expect("a release");
        let options = Options {
            controller_manager: true,
            api_server_arguments: vec![format!("--version={release}{}", self.suffix)],
            ..Options::default()
        };
        let objects: Vec<String> = self.objects.iter().map(Value::to_string).collect();
        let cluster = TestCluster::start_with(options, &objects.join("\n---\n"), true).await;

        let client = client(cluster.plane.kubeconfig().to_owned()).await;
        let balancers = tokio::spawn(assign_addresses(
            client,
            cluster.address().to_string(),
            self.serves,
        ));
        ImitatedCluster { cluster, balancers }
    }
}

/// AKS Standard. Sources: MicrosoftDocs/azure-aks-docs, `concepts-storage.md` (the default class) and `coredns-custom.md`.
pub(crate) fn aks() -> Imitation {
    Imitation {
        suffix: "",
        objects: vec![
            node("aks-nodepool1-0", "azure:///subscriptions/x/virtualMachines/0"),
            storage_class("default", "disk.csi.azure.com", true),
            corefile(&format!("{COREFILE}import custom/*.server\n")),
            dns_deployment("coredns"),
        ],
        serves: |service| class(service).is_none(),
    }
}

/// AKS Automatic. Source: the nodes in the quickstart of MicrosoftDocs/azure-aks-docs, `automatic/`.
pub(crate) fn aks_automatic() -> Imitation {
    let mut imitation = aks();
    let hosted = node(
        "aks-hostedpool-16652789-vms1",
        "azure:///subscriptions/x/virtualMachines/1",
    );
    imitation.objects.push(hosted);
    imitation
}

/// EKS as it is created. Sources: the EKS user guide (since 1.30, `gp2` is not the default class, and the EBS driver is an add-on),
/// and `aws.go` of cloud-provider-aws 1.37 (no class, no mixed protocols, and a Classic Load Balancer without the annotation).
pub(crate) fn eks() -> Imitation {
    Imitation {
        suffix: "-eks-f69f56f",
        objects: vec![
            node("ip-10-0-1-7", "aws:///eu-central-1a/i-0abc"),
            storage_class("gp2", "kubernetes.io/aws-ebs", false),
            corefile(COREFILE),
            dns_deployment("coredns"),
        ],
        serves: |service| class(service).is_none() && has(service, "type", "nlb") && has_only_tcp(service),
    }
}

/// EKS with the EBS driver and the AWS Load Balancer Controller. Source: `docs/deploy/configurations.md` of the controller (a load
/// balancer is internal by default).
pub(crate) fn eks_with_controller() -> Imitation {
    let mut imitation = eks();
    let name = "aws-load-balancer-controller";
    let metadata =
        json!({ "name": name, "namespace": "kube-system", "labels": { "app.kubernetes.io/name": name } });
    let pod = json!({ "serviceAccountName": name, "containers": [{ "name": name, "image": name }] });
    let additions = [
        definition("targetgroupbindings", "elbv2.k8s.aws"),
        ebs_driver(),
        json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata }),
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod }),
    ];
    imitation.objects.extend(additions);
    imitation.serves = |service| {
        matches!(class(service), None | Some("service.k8s.aws/nlb"))
            && has(service, "scheme", "internet-facing")
    };
    imitation
}

/// EKS Auto Mode. Sources: the EKS user guide, `automode-workload` (no node at first), `create-storage-class` (no class) and
/// "CoreDNS considerations" (no Deployment), and containers-roadmap#2796 (no listener for both protocols).
pub(crate) fn eks_auto_mode() -> Imitation {
    Imitation {
        suffix: "-eks-f69f56f",
        objects: vec![
            definition("nodeclasses", "eks.amazonaws.com"),
            storage_class("gp2", "kubernetes.io/aws-ebs", false),
        ],
        serves: |service| {
            let is_public = has(service, "scheme", "internet-facing");
            class(service) == Some("eks.amazonaws.com/nlb") && is_public && has_only_tcp(service)
        },
    }
}

/// GKE Standard with kube-dns. Sources: GKE's pages on persistent volumes and `mixed-protocol-lb` (older clusters carry only one
/// protocol).
pub(crate) fn gke() -> Imitation {
    Imitation {
        suffix: "-gke.3720000",
        objects: vec![
            node("gke-east-default-pool-0", "gce://project/europe-west1-b/node"),
            storage_class("standard-rwo", "pd.csi.storage.gke.io", true),
            dns_deployment("kube-dns"),
        ],
        serves: |service| {
            let is_known = matches!(
                class(service),
                None | Some("networking.gke.io/l4-regional-external")
            );
            is_known && has_only_tcp(service)
        },
    }
}

/// GKE Standard with Cloud DNS. Source: GKE's page `about-cloud-dns` (kube-dns keeps running, pods ask the metadata server, and each
/// stub domain becomes a forwarding zone). Such a zone reaches only addresses of the VPC, and a ClusterIP is none.
pub(crate) fn gke_with_cloud_dns() -> Imitation {
    let mut imitation = gke();
    let metadata = json!({ "name": CLOUD_DNS, "namespace": "kube-system" });
    imitation
        .objects
        .push(json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata }));
    imitation
}

/// GKE Autopilot before its first node. Source: `is_autopilot` of Google's asmcli (the definition).
pub(crate) fn gke_autopilot() -> Imitation {
    let mut imitation = gke();
    imitation.objects[0] = definition("allowlistedworkloads", "auto.gke.io");
    imitation
}

/// Kind with cloud-provider-kind. Source: kubernetes-sigs/kind (the provider id, and the class `standard`).
pub(crate) fn kind() -> Imitation {
    Imitation {
        suffix: "",
        objects: vec![
            node("east-control-plane", "kind://docker/east/east-control-plane"),
            storage_class("standard", "rancher.io/local-path", true),
            corefile(COREFILE),
        ],
        serves: |service| class(service).is_none(),
    }
}

/// k3s. Sources: `manifests/` of k3s-io/k3s, and `networking-services.md` (ServiceLB opens a port only once on a node).
pub(crate) fn k3s() -> Imitation {
    Imitation {
        suffix: "+k3s1",
        objects: vec![
            node("server", "k3s://server"),
            storage_class("local-path", "rancher.io/local-path", true),
            corefile(&format!("{COREFILE}import /etc/coredns/custom/*.server\n")),
        ],
        serves: |service| ["tombolo-gateway", "tombolo-broker-1"].contains(&service.name_any().as_str()),
    }
}

/// OpenShift on AWS. Source: `config/v1` of openshift/api (the definition).
pub(crate) fn openshift() -> Imitation {
    let mut imitation = eks();
    imitation.suffix = "";
    imitation
        .objects
        .push(definition("clusterversions", "config.openshift.io"));
    imitation
}

/// What the add-on `aws-ebs-csi-driver` registers.
pub(crate) fn ebs_driver() -> Value {
    json!({ "apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": { "name": "ebs.csi.aws.com" }, "spec": {} })
}

/// Gives `address` to each Service of the type LoadBalancer that the platform `serves`.
async fn assign_addresses(client: Client, address: String, serves: fn(&Service) -> bool) {
    let events = watcher(Api::<Service>::all(client.clone()), watcher::Config::default());
    let mut events = std::pin::pin!(events.default_backoff().applied_objects());
    let status = json!({ "status": { "loadBalancer": { "ingress": [{ "ip": address }] } } });

    while let Some(event) = events.next().await {
        // The watcher starts again after an error.
        let Ok(service) = event else { continue };
        if json!(service.spec)["type"] != "LoadBalancer" || !serves(&service) {
            continue;
        }

        let api = Api::<Service>::namespaced(client.clone(), &service.namespace().unwrap());
        let name = service.name_any();
        match api
            .patch_status(&name, &PatchParams::default(), &Patch::Merge(&status))
            .await
        {
            Ok(_) => {}
            Err(kube::Error::Api(refusal)) if refusal.code == 404 => {}
            Err(error) => panic!("Service {name}: {error}"),
        }
    }
}

fn class(service: &Service) -> Option<&str> {
    service.spec.as_ref()?.load_balancer_class.as_deref()
}

/// Whether the Service has this setting for a load balancer of AWS.
fn has(service: &Service, setting: &str, value: &str) -> bool {
    let key = format!("service.beta.kubernetes.io/aws-load-balancer-{setting}");
    service
        .annotations()
        .get(&key)
        .is_some_and(|found| found == value)
}

fn has_only_tcp(service: &Service) -> bool {
    let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.all(|port| port.protocol.as_deref() == Some("TCP"))
}

fn node(name: &str, provider_id: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name }, "spec": { "providerID": provider_id } })
}

fn storage_class(name: &str, provisioner: &str, is_default: bool) -> Value {
    let annotations = json!({ "storageclass.kubernetes.io/is-default-class": is_default.to_string() });
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": { "name": name, "annotations": annotations },
        "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer",
    })
}

fn corefile(text: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": { "name": "coredns", "namespace": "kube-system" },
        "data": { "Corefile": text },
    })
}

fn dns_deployment(name: &str) -> Value {
    let labels = json!({ "k8s-app": "kube-dns" });
    let pod = json!({ "metadata": { "labels": labels }, "spec": { "containers": [{ "name": name, "image": name }] } });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": { "name": name, "namespace": "kube-system" },
        "spec": { "replicas": 0, "selector": { "matchLabels": labels }, "template": pod },
    })
}

fn definition(plural: &str, group: &str) -> Value {
    let schema = json!({ "openAPIV3Schema": { "type": "object" } });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("{plural}.{group}") },
        "spec": {
            "group": group, "scope": "Cluster", "names": { "plural": plural, "kind": "Marker" },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
        },
    })
}
