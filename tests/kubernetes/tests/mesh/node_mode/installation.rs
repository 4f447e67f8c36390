//! Adding and removing node mode, with the commands of docs/tasks/use-node-mode.md and with Helm.

use std::process::Command;

use serde_json::json;
use tombolo_bed::{Cluster, ClusterSpec, Installation, Program, TOMBOLO_IMAGE, Testbed, tombolo_image};
use tombolo_test_support::{binary, eventually, repository};

use super::{assert_no_restarts, await_text, join, kubectl, leave, pods, processes, set_policy};
use crate::callers::Callers;
use crate::{TIMEOUT, apply, start_joined};

#[test]
#[ignore = "needs real clusters; `make node-mode-installation` runs it"]
fn the_mode_is_added_to_a_mesh_of_sidecars_and_removed() {
    let (testbed, installation) = start_joined(&[ClusterSpec::numbered(1).quick_dns()], "--mesh");
    let cluster = testbed.cluster("c1");
    let folder = tempfile::tempdir().expect("a folder");
    let tombolo = |line: &str| {
        succeeds(
            installation.tombolo().current_dir(&folder),
            &testbed,
            &format!("{line} --context=c1"),
        )
    };
    let callers = start_calls(cluster, "enabled");

    tombolo("join --mesh --node-mode");
    kubectl(cluster, "label namespace shop tombolo.io/mesh=node");
    assert!(tombolo("get meshed --namespace shop --wait").contains("partly"));
    await_text("[shop/", || {
        kubectl(
            cluster,
            "-n tombolo-system-node logs -l app.kubernetes.io/component=node-agent --tail=-1",
        )
    });
    tombolo("bug-report");

    kubectl(cluster, "label namespace shop tombolo.io/mesh-");
    assert!(!tombolo("get meshed --namespace shop --wait").contains("partly"));

    // The pod joins and leaves again, faster than the agents look for pods that leave.
    join(cluster, "shop");
    leave(cluster, "shop");

    join(cluster, "shop");
    std::fs::write(folder.path().join("values.yaml"), "mesh: {nodeMode: false}").expect("a file");
    tombolo("join --values values.yaml");
    assert_released(cluster, &callers);
}

#[test]
#[ignore = "needs real clusters; `make node-mode-installation` runs it"]
fn helm_takes_the_pods_out_before_it_removes_the_mode() {
    let program = Program::Helm.path().expect("helm");
    let image = tombolo_image(&binary()).expect("the image is built");
    let testbed = Testbed::start(&[ClusterSpec::numbered(1).quick_dns()]).expect("the testbed starts");
    let cluster = testbed.cluster("c1");
    cluster.load_image(&image).expect("the image is loaded");
    let installation = Installation::without_members(&testbed, &binary()).expect("the broker starts");
    let helm = |line: &str| {
        let line = format!("{line} --kube-context=c1 --namespace=tombolo-system");
        succeeds(Command::new(&program).current_dir(repository()), &testbed, &line)
    };

    helm(&format!(
        "install tombolo ./clusters/chart --create-namespace --set createNamespace=false,cluster=c1,image={TOMBOLO_IMAGE} \
         --set mesh.enabled=true,mesh.nodeAgent=true,mesh.nodeMode=true"
    ));
    let token = installation
        .run(&["token", "create", "--cluster=c1"])
        .expect("a token");
    succeeds(
        installation.tombolo().env("TOMBOLO_TOKEN", token.trim()),
        &testbed,
        "join --context=c1",
    );
    let callers = start_calls(cluster, "node");
    join(cluster, "shop");

    let upgrade = "upgrade tombolo ./clusters/chart --reuse-values --wait --set mesh.nodeMode";
    helm(&format!("{upgrade}=false"));
    assert_released(cluster, &callers);
    helm(&format!("{upgrade}=true"));
    join(cluster, "shop");

    helm("uninstall tombolo");
    assert_released(cluster, &callers);
}

#[test]
#[ignore = "needs real clusters; `make node-mode-installation` runs it"]
fn pruned_manifests_release_the_pods() {
    let image = tombolo_image(&binary()).expect("the image is built");
    let testbed = Testbed::start(&[ClusterSpec::numbered(1).quick_dns()]).expect("the testbed starts");
    let cluster = testbed.cluster("c1");
    cluster.load_image(&image).expect("the image is loaded");
    let installation = Installation::without_members(&testbed, &binary()).expect("the broker starts");

    kubectl(
        cluster,
        &format!(
            "apply --server-side -f {}",
            repository().join("clusters/crds").display()
        ),
    );
    let with_node_mode = sync(cluster, "mesh.nodeAgent=true,mesh.nodeMode=true", &[]);
    let token = installation
        .run(&["token", "create", "--cluster=c1"])
        .expect("a token");
    succeeds(
        installation.tombolo().env("TOMBOLO_TOKEN", token.trim()),
        &testbed,
        "join --context=c1",
    );

    let callers = start_calls(cluster, "node");
    join(cluster, "shop");
    let with_sidecar = Callers::with_options(cluster, "sidecars", "enabled", "--rate 5/s", "http://web.shop");

    assert!(!processes(&cluster.nodes()[0], "node-proxy").is_empty());
    sync(cluster, "mesh.nodeAgent=false", &with_node_mode);
    eventually(3 * TIMEOUT, "the proxies have ended", || {
        processes(&cluster.nodes()[0], "node-proxy").is_empty()
    });
    for callers in [&callers, &with_sidecar] {
        callers.await_count(callers.count() + 20);
        callers.await_answers(&["200"]);
    }
    assert_no_restarts(cluster, "shop");

    kubectl(cluster, "rollout restart deployment/web --namespace=shop");
    kubectl(
        cluster,
        "rollout status deployment/web --namespace=shop --timeout=120s",
    );
    eventually(TIMEOUT, "the old server has ended", || {
        pods(cluster, "shop").len() == 1
    });
    callers.await_count(callers.count() + 20);
    callers.await_answers(&["200"]);
    println!(
        "failed calls: {:?}, and with a sidecar {:?}",
        callers.failures(),
        with_sidecar.failures()
    );
}

/// Applies the rendered chart, and deletes the objects from `before` that it lacks. Returns its objects.
fn sync(cluster: &Cluster, values: &str, before: &[String]) -> Vec<String> {
    let line = format!(
        "template tombolo ./clusters/chart --namespace=tombolo-system --kube-version=1.36.0 \
         --set cluster=c1,image={TOMBOLO_IMAGE},mesh.enabled=true,{values}"
    );
    let mut helm = Command::new(Program::Helm.path().expect("helm"));
    let rendered = helm
        .current_dir(repository())
        .args(line.split(' '))
        .output()
        .expect("helm runs");
    assert!(
        rendered.status.success(),
        "{}",
        String::from_utf8_lossy(&rendered.stderr)
    );
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, rendered.stdout).expect("written");

    let columns = "custom-columns=KIND:.kind,NAME:.metadata.name,NAMESPACE:.metadata.namespace";
    kubectl(
        cluster,
        &format!(
            "apply --server-side --force-conflicts -f {}",
            file.path().display()
        ),
    );
    let listed = kubectl(
        cluster,
        &format!("get --no-headers -o {columns} -f {}", file.path().display()),
    );
    let objects: Vec<String> = listed
        .lines()
        .map(|line| match Vec::from_iter(line.split_whitespace())[..] {
            [kind, name, "<none>"] => format!("{kind}/{name}"),
            [kind, name, namespace] => format!("{kind}/{name} --namespace={namespace}"),
            _ => panic!("{line}"),
        })
        .collect();

    for object in before.iter().filter(|object| !objects.contains(object)) {
        kubectl(
            cluster,
            &format!("delete --wait=false --ignore-not-found {object}"),
        );
    }
    objects
}

fn start_calls<'a>(cluster: &'a Cluster, mesh: &'static str) -> Callers<'a> {
    let manifests = include_str!("../node_agent.yaml").replace("tombolo.io/mesh: enabled, ", "");
    apply(
        cluster,
        &manifests.replace("SERVER_NODE", cluster.nodes()[0].name()),
    );
    set_policy(cluster, &json!({ "mtls": "Permissive" }));
    kubectl(
        cluster,
        "rollout status deployment/web --namespace=shop --timeout=120s",
    );

    Callers::with_options(cluster, "callers", mesh, "--rate 5/s", "http://web.shop")
}

fn assert_released(cluster: &Cluster, callers: &Callers<'_>) {
    eventually(TIMEOUT, "the proxies have ended", || {
        processes(&cluster.nodes()[0], "node-proxy").is_empty()
    });
    callers.await_count(callers.count() + 20);
    assert_eq!(callers.failures(), [].into());
    assert_no_restarts(cluster, "shop");
}

fn succeeds(command: &mut Command, testbed: &Testbed, line: &str) -> String {
    let output = command
        .args(line.split(' '))
        .env("KUBECONFIG", testbed.kubeconfig())
        .output()
        .expect("the command runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();

    println!("{line}\n{text}");
    assert!(output.status.success(), "{line}");
    text
}
