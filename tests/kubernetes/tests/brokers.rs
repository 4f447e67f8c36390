//! Brokers in a real cluster, installed with `tombolo install broker`. They are created and upgraded, broker 1 is replaced
//! after the loss of its disk, a load balancer moves, and a backup is restored after the loss of all brokers.
//!
//! Needs root. `TOMBOLO_BIN` names the Tombolo binary (default: `target/release/tombolo`).

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tombolo_bed::{Cluster, ClusterSpec, TOMBOLO_IMAGE, TOMBOLO_NEXT_IMAGE, Testbed, run, tombolo_image};
use tombolo_test_support::isolated;
use tombolo_test_support::{binary, within};

const NAMESPACE: &str = "tombolo-brokers";
/// Three brokers, the replacement of broker 1, the restored broker, and two more.
const DISKS: usize = 7;
/// Time limit for pods to start and for elections, on two processors.
const TIMEOUT: Duration = Duration::from_secs(90);

#[test]
#[ignore = "needs real clusters; `make gateways` runs it"]
fn brokers_are_installed_upgraded_and_replaced() {
    let testbed = Testbed::start(&[ClusterSpec::numbered(1)]).expect("the testbed starts");
    let cluster = testbed.cluster("c1");
    let archive = tombolo_image(&binary()).expect("the image is built");
    cluster.load_image(&archive).expect("the image is loaded");
    let work = tempfile::tempdir().expect("a folder");
    cluster
        .add_volumes(work.path(), DISKS)
        .expect("the volumes are made");
    let operator = Operator {
        cluster,
        folder: work.path().join("operator"),
    };

    let annotation = "example.com/internal=yes";
    let first = [
        "--clusterset",
        "bed",
        "--image",
        TOMBOLO_IMAGE,
        "--annotation",
        annotation,
    ];
    let founded = operator.install(&first);
    assert_eq!(operator.wait_for_brokers(&founded), [1, 2, 3]);

    an_old_sidecar_blocks_the_upgrade(&operator);

    // Options that are not given again keep their values.
    let upgraded = operator.install(&["--image", TOMBOLO_NEXT_IMAGE]);
    assert_eq!(upgraded, founded, "each broker keeps its address");
    for id in 1..=3 {
        let set = &operator.get("statefulset", &format!("tombolo-broker-{id}"));
        let pod = &set["spec"]["template"]["spec"];
        assert_eq!(pod["containers"][0]["image"], TOMBOLO_NEXT_IMAGE, "{set}");
        let service = operator.get("service", &format!("tombolo-broker-{id}"));
        assert_eq!(service["metadata"]["annotations"]["example.com/internal"], "yes");
    }
    assert_eq!(operator.wait_for_brokers(&founded), [1, 2, 3]);

    let absent = operator.try_install(&["--image", "registry.invalid/tombolo:absent"]);
    let error = absent.expect_err("the image does not exist").to_string();
    assert!(error.contains("broker 1 failed"), "{error}");
    let corrected = operator.install(&["--image", TOMBOLO_NEXT_IMAGE]);
    assert_eq!(corrected, founded, "the pod that could not start is replaced");
    assert_eq!(operator.wait_for_brokers(&founded), [1, 2, 3]);

    lose_disk_of_broker_1(&operator);
    operator.run(&founded[1], &["broker", "remove", "--id", "1"]);
    let replaced = operator.install(&[]);
    assert_eq!(
        replaced[..2],
        founded[1..],
        "the other brokers keep their addresses"
    );
    assert_eq!(operator.wait_for_brokers(&replaced), [2, 3, 4]);
    for kind in ["statefulset", "service", "configmap"] {
        assert!(
            operator.get(kind, "tombolo-broker-1").is_null(),
            "{kind} of broker 1"
        );
    }

    let token = operator.run(&replaced[0], &["token", "create", "--cluster", "c1"]);
    let join = [
        "join",
        "--context",
        "c1",
        "--image",
        TOMBOLO_NEXT_IMAGE,
        "--token",
        token.trim(),
    ];
    operator.run(&replaced[0], &join);
    assert!(operator.run(&replaced[0], &["get", "clusters"]).contains("c1"));

    let moved = move_broker_4(&operator);
    assert_eq!(operator.install(&[])[2], moved);
    assert_eq!(operator.wait_for_brokers(&replaced), [2, 3, 4]);

    let backup = operator.folder.join("prod.backup");
    operator.run(
        &replaced[0],
        &["broker", "backup", "--out", &backup.to_string_lossy()],
    );
    let restore = ["--from-backup", &backup.to_string_lossy()];
    let refused = operator
        .try_install(&restore)
        .expect_err("the brokers run")
        .to_string();
    assert!(
        refused.contains("delete statefulsets,persistentvolumeclaims --all"),
        "{refused}"
    );

    let delete = [
        "delete",
        "statefulsets,persistentvolumeclaims",
        "--all",
        "--namespace",
        NAMESPACE,
    ];
    cluster
        .plane()
        .run_kubectl(&delete)
        .expect("the brokers are deleted");
    let restored = operator.install(&restore);
    assert_eq!(restored[0], replaced[0], "the address is unchanged");
    assert_eq!(operator.wait_for_brokers(&restored), [2, 5, 6]);
    assert!(operator.run(&restored[0], &["get", "clusters"]).contains("c1"));
}

/// A label is enough to play the sidecar.
fn an_old_sidecar_blocks_the_upgrade(operator: &Operator<'_>) {
    let kubectl = |line: &str| {
        let words = Vec::from_iter(line.split(' '));
        operator
            .cluster
            .plane()
            .run_kubectl(&words)
            .expect("kubectl succeeds")
    };
    kubectl("run old --namespace=default --image=registry.invalid/app --labels=tombolo.io/sidecar=0.6.0");

    let refusal = operator.try_install(&["--image", TOMBOLO_NEXT_IMAGE]);
    let refusal = refusal.expect_err("the sidecar is too old").to_string();
    assert!(refusal.contains("default/old (0.6.0)"), "{refusal}");

    let set = operator.get("statefulset", "tombolo-broker-1");
    assert_eq!(
        set["spec"]["template"]["spec"]["containers"][0]["image"],
        TOMBOLO_IMAGE
    );
    kubectl("delete pod old --namespace=default");
}

/// Broker 1 loses its disk. It must not create a second clusterset.
fn lose_disk_of_broker_1(operator: &Operator<'_>) {
    let pod = "tombolo-broker-1-0";
    let empty = ["sh", "-c", "rm -rf /var/lib/tombolo/*"];
    operator
        .cluster
        .exec(NAMESPACE, pod, &empty)
        .expect("the disk is emptied");
    let delete = ["delete", "pod", pod, "--namespace", NAMESPACE, "--grace-period=1"];
    operator
        .cluster
        .plane()
        .run_kubectl(&delete)
        .expect("broker 1 restarts");
    within(TIMEOUT, "broker 1 says how to replace it", || {
        let status = operator.get("pod", pod)["status"]["containerStatuses"].to_string();
        if status.contains("tombolo broker remove --id 1") {
            Ok(())
        } else {
            Err(status)
        }
    });
}

/// Gives the load balancer of broker 4 another address, and returns it.
fn move_broker_4(operator: &Operator<'_>) -> String {
    let name = "tombolo-broker-4";
    let address = operator.cluster.spare_address().expect("an address").to_string();
    let change = json!({ "spec": { "loadBalancerIP": address } }).to_string();

    let patch = ["patch", "service", name, "--namespace", NAMESPACE, "-p", &change];
    operator
        .cluster
        .plane()
        .run_kubectl(&patch)
        .expect("the Service is changed");
    within(TIMEOUT, "the load balancer has moved", || {
        let ingress = operator.get("service", name)["status"]["loadBalancer"]["ingress"].clone();
        (ingress[0]["ip"] == address).then_some(()).ok_or(ingress)
    });
    format!("{address}:7400")
}

/// The operator who installs the brokers, with the operator identity that they issue.
struct Operator<'a> {
    cluster: &'a Cluster,
    folder: PathBuf,
}

impl Operator<'_> {
    /// Runs `tombolo install broker` and returns the addresses of the brokers, sorted by ID.
    #[track_caller]
    fn install(&self, words: &[&str]) -> Vec<String> {
        let printed = self.try_install(words).expect("brokers");
        let outcome: Value = serde_json::from_str(&printed).expect("JSON");
        let brokers = outcome["brokers"].as_array().expect("a list");
        brokers
            .iter()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect()
    }

    /// Like [`Self::install`], but returns the output or an error.
    fn try_install(&self, words: &[&str]) -> anyhow::Result<String> {
        let mut command = self.tombolo();
        command.args(["install", "broker", "--context", "c1", "-o", "json", "--out"]);
        run(command.arg(&self.folder).args(words))
    }

    /// Waits until there is one broker for each address, and all of them answer and vote. Returns their IDs.
    #[track_caller]
    fn wait_for_brokers(&self, brokers: &[String]) -> Vec<u64> {
        within(TIMEOUT, "all brokers vote", || {
            // This command fails if there is a problem, and prints it.
            let mut command = self.tombolo();
            command
                .env("TOMBOLO_BROKER", &brokers[0])
                .args(["status", "-o", "json"]);
            let output = command.output().expect("the binary starts");
            let status: Value = serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())?;
            let all = status["brokers"].as_array().cloned().unwrap_or_default();
            let vote = all
                .iter()
                .all(|one| one["voter"] == true && one["reachable"] == true);
            if vote && all.len() == brokers.len() {
                Ok(all.iter().filter_map(|one| one["id"].as_u64()).collect())
            } else {
                Err(status.to_string())
            }
        })
        .0
    }

    /// Runs a command against the broker at this address and returns the output.
    #[track_caller]
    fn run(&self, broker: &str, words: &[&str]) -> String {
        let mut command = self.tombolo();
        command.env("TOMBOLO_BROKER", broker);
        run(command.args(words)).expect("the command succeeds")
    }

    fn tombolo(&self) -> Command {
        let mut command = isolated(binary());
        command
            .env("KUBECONFIG", self.cluster.plane().kubeconfig())
            .env("TOMBOLO_IDENTITY", self.folder.join("operator"));
        command
    }

    /// An object in the brokers' namespace. Null if it does not exist.
    fn get(&self, kind: &str, name: &str) -> Value {
        let words = [
            kind,
            name,
            "--namespace",
            NAMESPACE,
            "--ignore-not-found",
            "-o",
            "json",
        ];
        let text = self.cluster.plane().get(&words).expect("the API server answers");
        serde_json::from_str(&text).unwrap_or_default()
    }
}
