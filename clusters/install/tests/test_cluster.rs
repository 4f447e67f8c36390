//! A test cluster: a real API server, a typical DNS configuration, and a simulated kubelet. It tests the
//! requests of an installation and the permissions that they need.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service};
use kube::Client;
use kube::api::{Api, Patch, PatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, watcher};
use serde_json::json;
use tombolo_bed::{ControlPlane, Options, Version};
use tombolo_clusterset::Label;
use tombolo_install::objects::{Object, installer_objects};
use tombolo_install::options::{DEFAULT_NAMESPACE, InstallOptions};
use tombolo_install::preflight::Finding;
use tombolo_install::probe_pod::{BrokerResult, NameResult, ProbeReport};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::join::JoinRequest;
use tombolo_install::shell::progress::{Change, Progress};
use tombolo_install::values::Layers;
use tombolo_install::yaml;

/// The default Corefile of kubeadm.
pub(crate) const COREFILE: &str = ".:53 {\n    errors\n    kubernetes cluster.local in-addr.arpa ip6.arpa\n    forward . /etc/resolv.conf\n    cache 30\n    reload\n}\n";

/// Name of the context in all kubeconfigs.
pub(crate) const CONTEXT: &str = "kubernetes";
/// Name of a node on which the capture probe fails.
pub(crate) const WITHOUT_NFTABLES: &str = "without-nftables";
/// Name of a ConfigMap in `kube-system`. If it exists, probe pods report what Cloud DNS would answer.
pub(crate) const CLOUD_DNS: &str = "imitated-cloud-dns";
/// Timeout for all operations. Only the API server takes time here.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The control plane, and the task that simulates the kubelet.
pub(crate) struct TestCluster {
    pub(crate) plane: Arc<ControlPlane>,
    kubelet: tokio::task::JoinHandle<()>,
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.kubelet.abort();
    }
}

impl TestCluster {
    /// Starts the control plane. `brokers_answer` sets whether probe pods can reach the brokers.
    pub(crate) async fn start(version: Version, brokers_answer: bool) -> Self {
        let options = Options {
            version,
            controller_manager: true,
            ..Options::default()
        };
        let corefile = COREFILE.replace('\n', "\n    ");
        let kind = format!(
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: coredns, namespace: kube-system}}\ndata:\n  Corefile: |\n    {corefile}\n\
             ---\napiVersion: v1\nkind: Node\nmetadata: {{name: n1}}\nspec: {{podCIDR: 10.244.0.0/24, podCIDRs: [10.244.0.0/24], providerID: kind://docker/east/n1}}\n"
        );
        Self::start_with(options, &kind, brokers_answer).await
    }

    /// Starts a control plane that has the installer's account and the `objects`.
    pub(crate) async fn start_with(options: Options, objects: &str, brokers_answer: bool) -> Self {
        let plane = blocking(move || ControlPlane::start(options).expect("a control plane")).await;
        let plane = Arc::new(plane);
        let account = yaml::documents(&installer_objects(&install_options("{}"))).expect("YAML");
        let manifests = format!("{account}---\n{objects}");
        let at = plane.clone();
        blocking(move || at.apply(&manifests).expect("applied")).await;
        let client = client(plane.kubeconfig().to_owned()).await;
        Self {
            kubelet: tokio::spawn(simulate_kubelet(client, brokers_answer)),
            plane,
        }
    }

    /// The loopback address that belongs to this cluster alone.
    pub(crate) fn address(&self) -> IpAddr {
        let server = self.plane.server().replace("https://", "");
        server.parse::<SocketAddr>().expect("an address").ip()
    }

    /// A kubeconfig with the permissions of `--print-installer` only.
    pub(crate) async fn installer_kubeconfig(&self) -> PathBuf {
        let plane = self.plane.clone();
        let account = move || {
            plane
                .service_account_kubeconfig(DEFAULT_NAMESPACE, "tombolo-installer")
                .expect("a kubeconfig")
        };
        blocking(account).await
    }

    /// A connection with the permissions of `--print-installer` only.
    pub(crate) async fn installer(&self) -> Cluster {
        self.connect(self.installer_kubeconfig().await).await
    }

    pub(crate) async fn connect(&self, kubeconfig: PathBuf) -> Cluster {
        Cluster::connect(CONTEXT, Some(&kubeconfig))
            .await
            .expect("a context")
    }

    /// Runs kubectl as an administrator.
    pub(crate) async fn kubectl(&self, arguments: &str) -> String {
        let plane = self.plane.clone();
        let words: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        blocking(move || {
            plane
                .run_kubectl(&words)
                .unwrap_or_else(|error| format!("{error:#}"))
        })
        .await
    }

    /// Applies manifests as an administrator.
    pub(crate) async fn apply(&self, manifests: &str) {
        let plane = self.plane.clone();
        let text = manifests.to_owned();
        blocking(move || plane.apply(&text).expect("applied")).await;
    }
}

pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("it ends")
}

pub(crate) async fn client(kubeconfig: PathBuf) -> Client {
    let file = Kubeconfig::read_from(kubeconfig).expect("a kubeconfig");
    let options = KubeConfigOptions::default();
    let config = kube::Config::from_custom_kubeconfig(file, &options).await;
    Client::try_from(config.expect("a configuration")).expect("a client")
}

/// The minimal options, overridden by `text`.
pub(crate) fn install_options(text: &str) -> InstallOptions {
    InstallOptions::new(Label::parse(DEFAULT_NAMESPACE).expect("a name"), layers(text)).expect("options")
}

fn layers(text: &str) -> Layers {
    let minimal = "{cluster: east, image: 'tombolo:test', gateway: {service: NodePort}}";
    let layers = Layers::new(None)
        .expect("defaults")
        .over("least", minimal)
        .expect("values");
    layers.over("test", text).expect("values")
}

/// A request to join cluster east with a token. `text` overrides the minimal options.
pub(crate) fn request(text: &str) -> JoinRequest {
    let token = crate::token("east");
    let join = format!("join: {{token: '{token}', brokers: ['192.0.2.9:7400']}}");
    let layers = layers(&join).over("test", text).expect("values");
    JoinRequest {
        stored_options: layers.stored_options().expect("YAML"),
        options: InstallOptions::new(Label::parse(DEFAULT_NAMESPACE).expect("a name"), layers)
            .expect("options"),
        members: Vec::new(),
        dry_run: false,
        within: TIMEOUT,
    }
}

/// Completes probe pods with results for their checks, completes other short-lived pods, and marks all other
/// pods as ready.
async fn simulate_kubelet(client: Client, brokers_answer: bool) {
    let pods: Api<Pod> = Api::all(client.clone());
    let mut events = std::pin::pin!(
        watcher(pods, watcher::Config::default())
            .default_backoff()
            .applied_objects()
    );
    while let Some(event) = events.next().await {
        let Ok(pod) = event else { continue };
        let Some(spec) = &pod.spec else { continue };
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        if phase != Some("Pending") || pod.metadata.deletion_timestamp.is_some() {
            continue;
        }
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        if namespace != DEFAULT_NAMESPACE && !namespace.starts_with("tombolo-capture-probe-") {
            continue;
        }
        let status = if spec.node_name.as_deref() == Some(WITHOUT_NFTABLES) {
            let message =
                "error: cannot redirect the connections of this pod: the node needs the module nft_redir";
            json!({ "phase": "Failed", "containerStatuses": [{
                "name": spec.containers[0].name, "ready": false, "image": "", "imageID": "", "restartCount": 0,
                "state": { "terminated": { "exitCode": 1, "message": message } },
            }] })
        } else if spec.restart_policy.as_deref() == Some("Never") {
            let arguments = spec.containers[0].args.clone().unwrap_or_default();
            let mut report = probe_report(&arguments, brokers_answer);
            if let Some(name) = &mut report.name {
                imitate_cloud_dns(&client, name).await;
            }
            json!({ "phase": "Succeeded", "containerStatuses": [{
                "name": spec.containers[0].name, "ready": false, "image": "", "imageID": "", "restartCount": 0,
                "state": { "terminated": { "exitCode": 0, "message": report.message() } },
            }] })
        } else {
            json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] })
        };
        let status = json!({ "status": status });
        let name = pod.metadata.name.clone().unwrap_or_default();
        let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
        // The pod may have been deleted in the meantime.
        drop(
            pods.patch_status(&name, &PatchParams::default(), &Patch::Merge(status))
                .await,
        );
    }
}

/// The name resolves only if its stub domain has the address of an internal load balancer.
async fn imitate_cloud_dns(client: &Client, result: &mut NameResult) {
    let maps = Api::<ConfigMap>::namespaced(client.clone(), "kube-system");
    if maps.get_opt(CLOUD_DNS).await.expect("an answer").is_none() {
        return;
    }

    let map = json!(maps.get_opt("kube-dns").await.expect("an answer"));
    let services = Api::<Service>::namespaced(client.clone(), DEFAULT_NAMESPACE);
    let service = json!(
        services
            .get_opt("tombolo-dns-internal-udp")
            .await
            .expect("an answer")
    );

    let is_internal =
        service["metadata"]["annotations"]["networking.gke.io/load-balancer-type"] == "Internal";
    let forwarded = json!({ "clusterset.local": [service["spec"]["loadBalancerIP"]] }).to_string();
    result.server = "169.254.169.254:53".to_owned();
    result.error =
        (!is_internal || map["data"]["stubDomains"] != forwarded).then(|| "Server Failure".to_owned());
}

fn probe_report(arguments: &[String], brokers_answer: bool) -> ProbeReport {
    let after = |flag: &str| {
        arguments
            .windows(2)
            .filter(|pair| pair[0] == flag)
            .map(|pair| pair[1].clone())
            .collect::<Vec<_>>()
    };
    ProbeReport {
        brokers: after("--to-broker")
            .into_iter()
            .map(|broker| BrokerResult {
                broker,
                error: (!brokers_answer).then(|| "connection timed out".to_owned()),
            })
            .collect(),
        name: after("--name").pop().map(|name| NameResult {
            name,
            server: "10.96.0.10:53".to_owned(),
            texts: vec!["1.0.0".to_owned()],
            error: None,
        }),
    }
}

/// Records all progress messages.
#[derive(Debug, Default, Clone)]
pub(crate) struct RecordedProgress(Arc<Mutex<Vec<String>>>);

impl RecordedProgress {
    pub(crate) fn lines(&self) -> Vec<String> {
        self.0.lock().expect("no panic").clone()
    }

    fn record(&self, line: String) {
        self.0.lock().expect("no panic").push(line);
    }
}

impl Progress for RecordedProgress {
    fn checked(&mut self, findings: &[Finding]) {
        for finding in findings {
            self.record(format!(
                "{} {:?}: {}",
                finding.check, finding.verdict, finding.detail
            ));
        }
    }
    fn object(&mut self, object: &Object, change: Change) {
        self.record(format!("{change} {object}"));
    }
    fn done(&mut self, what: &str) {
        self.record(what.to_owned());
    }
    fn waiting(&mut self, what: &str) {
        self.record(format!("waiting: {what}"));
    }
    fn action_required(&mut self, advice: &str) {
        self.record(format!("action required: {advice}"));
    }
}
