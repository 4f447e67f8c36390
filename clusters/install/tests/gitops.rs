//! Rendered manifests, applied again and again as GitOps tools do.

use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;
use tombolo_bed::{ControlPlane, Options, Version};
use tombolo_install::certificate::{WebhookCertificate, WebhookKey};
use tombolo_install::options::DEFAULT_NAMESPACE;
use tombolo_test_support::{Running, binary, eventually, within};

use crate::chart::{parse, render};
use crate::test_cluster::install_options;
use crate::webhook::{SERVICE_RANGE, Webhook};

const LIMIT: Duration = Duration::from_secs(60);
const SETTINGS: &str = r#"{"cluster":"east"}"#;
const CLIENT_SIDE: &str = "--server-side=false";
const SERVER_SIDE: &str = "--server-side";
/// After a client-side apply, another manager owns the fields.
const TAKEOVER: &str = "--server-side --force-conflicts";
const KEY_ACCOUNT: &str = "tombolo-webhook-key";

/// An API server, and the manifests for it.
struct Repository {
    plane: ControlPlane,
    /// The version of Kubernetes that they are for.
    kubernetes: &'static str,
    folder: TempDir,
}

#[test]
#[ignore = "needs an API server; `make installer` runs it"]
fn manifests_with_the_webhook_can_be_applied_again() {
    check_webhook(Version::Newest, &[CLIENT_SIDE, TAKEOVER, SERVER_SIDE]);
}

#[test]
#[ignore = "needs a second version of Kubernetes; `make kubernetes` runs it"]
fn manifests_can_be_applied_again_on_the_oldest_kubernetes() {
    check_protocols(&check_webhook(
        Version::Oldest,
        &[CLIENT_SIDE, TAKEOVER, SERVER_SIDE],
    ));
    check_webhook(Version::Oldest, &[SERVER_SIDE]);
}

#[test]
#[ignore = "needs an API server; `make platforms` runs it"]
fn manifests_with_the_policy_can_be_applied_again_and_change_their_protocols() {
    let repository = Repository::new(Version::Newest, "1.37.0", CLIENT_SIDE);
    let settings = format!("create configmap tombolo-sidecars --from-literal=settings.json={SETTINGS}");
    repository.kubectl(&settings).unwrap();

    check_repetition(&repository, &[CLIENT_SIDE, TAKEOVER, SERVER_SIDE]);
    check_protocols(&repository);
}

fn check_webhook(version: Version, modes: &[&str]) -> Repository {
    let repository = Repository::new(version, "1.35.0", modes[0]);
    let plane = &repository.plane;

    let arguments =
        format!("get deployment {KEY_ACCOUNT} -o jsonpath={{.spec.template.spec.containers[0].args[*]}}");
    let mut pod = Command::new(binary());
    pod.args(repository.kubectl(&arguments).unwrap().split_whitespace());
    pod.env_clear().env(
        "KUBECONFIG",
        plane
            .service_account_kubeconfig(DEFAULT_NAMESPACE, KEY_ACCOUNT)
            .unwrap(),
    );

    // The limits of the account must be in force before it acts.
    let redirect =
        json!([{ "op": "replace", "path": "/webhooks/0/clientConfig/service/name", "value": "other" }]);
    for request in [
        format!("patch mutatingwebhookconfiguration tombolo-sidecar --type=json -p {redirect}"),
        "create secret generic other".to_owned(),
    ] {
        let request = format!(
            "{request} --dry-run=server --as=system:serviceaccount:{DEFAULT_NAMESPACE}:{KEY_ACCOUNT}"
        );
        repository.await_refusal(&request, "This account may");
    }

    let running = Running::start(&mut pod);
    let (secret, _) = within(LIMIT, "the key exists", || {
        repository.kubectl("get secret tombolo-webhook -o json")
    });
    let mut options = install_options("mesh: {enabled: true}");
    options.webhook =
        WebhookCertificate::stored(&serde_json::from_str(&secret).unwrap()).map(WebhookKey::Given);
    let webhook = Webhook::start(plane, &options);
    webhook.publish_settings(SETTINGS);
    eventually(LIMIT, "pods get a sidecar", || repository.adds_sidecar());

    // Nothing repairs what a further apply would break.
    drop(running);
    check_repetition(&repository, modes);
    repository
}

fn check_repetition(repository: &Repository, modes: &[&str]) {
    eventually(LIMIT, "pods get a sidecar", || repository.adds_sidecar());

    for mode in modes {
        repository
            .kubectl(&repository.apply_command("UDP, TCP", mode))
            .unwrap();
        assert!(repository.adds_sidecar(), "{mode}");
    }
}

/// Client-side apply changes nothing, and names the remedy.
fn check_protocols(repository: &Repository) {
    let state = || {
        let fields = r"{.items[*].spec.ports}{.items[*].metadata.labels}{.items[*].data}";
        repository
            .kubectl(&format!(
                "get service/tombolo-gateway configmap/tombolo deployment/tombolo -o jsonpath={fields}"
            ))
            .unwrap()
    };

    for (protocols, expected) in [("TCP", "TCP"), ("UDP, TCP", "UDP TCP")] {
        let before = state();
        let refusal = repository
            .kubectl(&repository.apply_command(protocols, CLIENT_SIDE))
            .unwrap_err();
        assert!(
            refusal.contains("`kubectl apply --server-side --force-conflicts`"),
            "{refusal}"
        );
        assert_eq!(state(), before);

        for mode in [TAKEOVER, CLIENT_SIDE] {
            repository
                .kubectl(&repository.apply_command(protocols, mode))
                .unwrap();
            let ports =
                repository.kubectl("get service tombolo-gateway -o jsonpath={.spec.ports[*].protocol}");
            assert_eq!(ports.unwrap(), expected, "{mode}");
        }
    }
}

impl Repository {
    /// Applies the manifests for the first time.
    fn new(version: Version, kubernetes: &'static str, mode: &str) -> Self {
        let options = Options {
            version,
            service_cidrs: vec![SERVICE_RANGE.parse().unwrap()],
            ..Options::default()
        };
        let repository = Self {
            plane: ControlPlane::start(options).unwrap(),
            kubernetes,
            folder: tempfile::tempdir().unwrap(),
        };

        let rendered = repository.render("UDP, TCP");
        assert!(rendered == repository.render("UDP, TCP"), "two renderings differ");

        let mut print = Command::new(binary());
        print.args(["install", "--print", "--kube-version", kubernetes, "--values"]);
        let printed = tombolo_bed::run(print.arg(repository.folder.path().join("values.yaml"))).unwrap();
        assert!(parse(&printed) == parse(&rendered), "`install --print` differs");

        repository
            .kubectl(&repository.apply_command("UDP, TCP", mode))
            .unwrap();
        repository
            .kubectl("create serviceaccount default -n default")
            .unwrap();
        repository
    }

    fn render(&self, protocols: &str) -> String {
        let file = self.folder.path().join("values.yaml");
        let values = format!(
            "{{cluster: east, image: 'tombolo:test', mesh: {{enabled: true}}, gateway: {{protocols: [{protocols}]}}}}"
        );
        fs::write(&file, values).unwrap();

        render(&[file], self.kubernetes, None)
    }

    /// The arguments of kubectl for a new rendering.
    fn apply_command(&self, protocols: &str, mode: &str) -> String {
        let file = self.folder.path().join("tombolo.yaml");
        fs::write(&file, self.render(protocols)).unwrap();
        format!("apply {mode} -f {}", file.display())
    }

    fn adds_sidecar(&self) -> bool {
        let pod = self.kubectl(
            "run web -n default --image=web --labels=tombolo.io/mesh=enabled --dry-run=server -o json",
        );
        pod.is_ok_and(|pod| pod.contains("tombolo-sidecar"))
    }

    fn await_refusal(&self, words: &str, reason: &str) {
        within(LIMIT, words, || match self.kubectl(words) {
            Err(refusal) if refusal.contains(reason) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    fn kubectl(&self, words: &str) -> Result<String, String> {
        let words = Vec::from_iter(["-n", DEFAULT_NAMESPACE].into_iter().chain(words.split(' ')));
        self.plane
            .run_kubectl(&words)
            .map_err(|error| format!("{error:#}"))
    }
}
