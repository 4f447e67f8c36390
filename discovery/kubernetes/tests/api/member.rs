//! A member cluster in Kubernetes: a real API server with everything that `tombolo install` puts there, but the pods.

use std::path::PathBuf;
use std::time::Duration;

use kube::Client;
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tombolo_bed::{ControlPlane, Options};
use tombolo_clusterset::Label;
use tombolo_install::objects::{Object, objects};
use tombolo_install::options::{DEFAULT_NAMESPACE, InstallOptions};
use tombolo_install::values::Layers;
use tombolo_install::yaml;
use tombolo_test_support::within;

use super::clusterset::Clusterset;

/// How long something may take to be seen: several times what it takes on an idle machine.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// Tombolo's own namespace.
pub(crate) const SYSTEM: &str = DEFAULT_NAMESPACE;

/// The service account of the agent.
pub(crate) const ACCOUNT: &str = "tombolo-agent";

/// The node of every pod.
pub(crate) const NODE: &str = "node-1";

/// The namespace of most services.
pub(crate) const SHOP: &str = "shop";

/// The cluster.
pub(crate) struct Member {
    pub(crate) plane: ControlPlane,
    /// An administrator's client. It retries after status 429, as kubectl does. Even an idle API server gives that status
    /// while it fills the cache of a new kind.
    pub(crate) client: Client,
    pub(crate) runtime: Runtime,
    pub(crate) name: String,
    pub(crate) network: String,
    pub(crate) folder: PathBuf,
    /// With the rights of the agent's account and no others.
    pub(crate) account: PathBuf,
    /// What the installation's Deployment makes pods from.
    pub(crate) pod: Value,
}

impl Member {
    /// Starts an API server and installs Tombolo, with a join token for `name`. Nobody makes pods: [`Member::replica`] does.
    pub(crate) fn start(clusterset: &Clusterset, name: &str, network: &str, options: Options) -> Self {
        let plane = ControlPlane::start(Options {
            name: name.to_owned(),
            ..options
        })
        .unwrap();
        let installed = installation(clusterset, name);
        let (deployment, others): (Vec<Object>, Vec<Object>) = installed
            .into_iter()
            .partition(|object| object.kind == "Deployment");
        plane.apply(&yaml::documents(&others).unwrap()).unwrap();
        let account = plane.service_account_kubeconfig(SYSTEM, ACCOUNT).unwrap();
        let runtime = Runtime::new().unwrap();
        let client = runtime.block_on(async {
            Client::try_from(config(plane.kubeconfig().to_owned()).await.unwrap()).unwrap()
        });
        let member = Self {
            plane,
            client,
            runtime,
            name: name.to_owned(),
            network: network.to_owned(),
            folder: clusterset.folder(name),
            account,
            pod: deployment[0].value["spec"]["template"].clone(),
        };
        member.namespace(SHOP);
        member.apply(&json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": NODE}}));
        let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        member.status("v1", "Node", None, NODE, &ready);
        member
    }

    /// Waits for `probe` to give `expected`. Gives how long that took.
    pub(crate) fn until<T: PartialEq + std::fmt::Debug>(
        &self,
        what: &str,
        expected: &T,
        mut probe: impl FnMut(&Self) -> T,
    ) -> Duration {
        let looked = within(SOON, &format!("{}: {what}", self.name), || {
            let found = probe(self);
            if found == *expected { Ok(()) } else { Err(found) }
        });
        looked.1
    }
}

/// What an installation puts into the API server.
fn installation(clusterset: &Clusterset, name: &str) -> Vec<Object> {
    let values = format!(
        "{{cluster: {name}, image: 'tombolo:test', gateway: {{service: NodePort}}, \
          join: {{token: '{}', brokers: ['{}']}}}}",
        clusterset.token(name),
        clusterset.broker
    );
    let layers = Layers::new(None).unwrap().over("test", &values).unwrap();
    let options = InstallOptions::new(Label::parse(SYSTEM).unwrap(), layers).unwrap();
    objects(&options).unwrap()
}

/// The client that the agent uses. It does not retry.
pub(crate) async fn client(kubeconfig: PathBuf) -> Result<Client, String> {
    tombolo_kubernetes::client_of(config(kubeconfig).await?).map_err(|error| error.to_string())
}

async fn config(kubeconfig: PathBuf) -> Result<kube::Config, String> {
    let kubeconfig = Kubeconfig::read_from(kubeconfig).map_err(|error| error.to_string())?;
    kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default())
        .await
        .map_err(|error| error.to_string())
}
