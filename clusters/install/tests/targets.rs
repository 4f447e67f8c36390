//! Commands name the namespace or Service that is missing, and list only what exists.

use tombolo_bed::Version;
use tombolo_install::objects::manifests;
use tombolo_install::yaml;

use crate::command::User;
use crate::test_cluster::{TestCluster, install_options};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server; `make installer` runs it"]
async fn commands_name_unknown_and_unlabelled_targets() {
    let cluster = TestCluster::start(Version::Newest, true).await;
    let installed = manifests(&install_options("mesh: {enabled: true}")).unwrap();
    cluster.apply(&yaml::documents(&installed).unwrap()).await;
    cluster.kubectl("create namespace shop").await;
    cluster
        .kubectl("create service clusterip web --tcp=80 -n shop")
        .await;
    let user = User::administrator(&cluster);

    for (command, expected) in [
        (
            "get meshed --wait --namespace shop",
            "the namespace shop has no label",
        ),
        ("get meshed --wait --namespace shpo", "namespace shpo"),
        ("tap shop/wbe", "there is no Service or ServiceImport shop/wbe"),
        ("tap shop/web", "the namespace shop has no label"),
        ("tap shop/web --callers shpo", "there is no namespace shpo"),
    ] {
        let succeeds = command.ends_with("--namespace shop");
        user.run(command).await.expect(succeeds, &[expected]);
    }

    let plan = user.run("leave --evicted --dry-run").await;
    plan.expect(true, &["tombolo-gateway", "tombolo-protocols"]);
    assert!(!plan.text.contains("tombolo-dns-internal"), "{}", plan.text);
}
