//! The page on GitOps, as it is written. Flux's reconciler then keeps the members' manifests applied, and rebuilds one member.

use std::fs;

use tombolo_bed::{TOMBOLO_IMAGE, Testbed, tombolo_image};
use tombolo_test_support::{binary, repository, within};

use crate::callers::Callers;
use crate::operator::Operator;
use crate::recorded::{reconcile, reconciler};
use crate::walkthrough::{follow, spec};
use crate::{TIMEOUT, run};

const SYSTEM: &str = "tombolo-system";

#[test]
#[ignore = "needs real clusters; `make gitops` runs it"]
fn helm_makes_a_clusterset_and_a_rebuilt_member_returns() {
    let program = reconciler();
    let image = tombolo_image(&binary()).expect("the image is built");
    let testbed =
        Testbed::start(&[spec(1, "east"), spec(2, "west"), spec(3, "hub")]).expect("the testbed starts");
    testbed
        .in_each(|cluster| cluster.load_image(&image))
        .expect("the image is loaded");

    let operator = Operator::new(&testbed);
    let home = operator.folder.path();
    testbed
        .cluster("hub")
        .add_volumes(&home.join("disks"), 3)
        .expect("the volumes are made");
    follow(&testbed, home, &["page", "gitops"], None);

    let render = |cluster: &str, options: &str| {
        operator.succeeds(&format!(
            "helm template tombolo clusters/chart --namespace {SYSTEM} --kube-version 1.37.0 --values join.yaml \
                --set cluster={cluster} --set image={TOMBOLO_IMAGE} {options} > next.yaml
            mv next.yaml {cluster}.yaml"
        ));
        home.join(format!("{cluster}.yaml"))
    };
    let reconcilers =
        ["east", "west"].map(|name| reconcile(&program, testbed.cluster(name), &render(name, ""), SYSTEM));

    println!("west imports only the service that has its grant");
    for (namespace, name) in [("pay", "ledger"), ("shop", "checkout")] {
        operator.succeeds(&format!(
            "kubectl --context west create namespace {namespace}
            sed 's|CLUSTER|east|; s|IMAGE|{TOMBOLO_IMAGE}|; s|shop|{namespace}|; s|checkout|{name}|g' clusters/sample/checkout.yaml |
                kubectl --context east apply -f -
            printf 'apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {{name: {name}}}' |
                kubectl --context east -n {namespace} apply -f -
            kubectl --context east -n {namespace} wait serviceexport {name} --for condition=Ready --timeout 1m"
        ));
    }
    let west = testbed.cluster("west");
    let callers = Callers::with_options(
        west,
        "callers",
        "disabled",
        "--rate 10/s",
        "http://checkout.shop.svc.clusterset.local:8080",
    );
    let check_restriction = || {
        assert_eq!(
            run(west, &["get", "serviceimports", "--namespace=pay", "-o=name"]),
            ""
        )
    };
    check_restriction();

    println!("west loses everything of Tombolo, and gets a new secret");
    let page = fs::read_to_string(repository().join("docs/tasks/gitops.md")).expect("the page is readable");
    let hash_of = page
        .lines()
        .find(|line| line.contains("hash_of() {"))
        .expect("the page has the function");
    let old_hash = operator.succeeds("grep 'west: ' hub.yaml | grep -E -o '[0-9a-f]{64}'");
    render("west", "--set join.replace=true");
    run(west, &["delete", "namespace", SYSTEM, "--timeout=3m"]);

    let (new_hash, _) = within(TIMEOUT, "the new agent shows its hash", || {
        let printed = operator.shell(&format!("{hash_of}\nhash_of west")).stdout;
        let hash = String::from_utf8_lossy(&printed).trim().to_owned();
        (hash.len() == 64).then(|| hash.clone()).ok_or(hash)
    });
    assert_ne!(new_hash, old_hash.trim());

    // The Service of the DNS server has a new address.
    operator.succeeds(&format!(
        "sed -i 's/{}/{new_hash}/' hub.yaml
        helm upgrade brokers clusters/broker-chart --kube-context hub --namespace tombolo-brokers --values hub.yaml
        kubectl --context west -n {SYSTEM} rollout status deployment tombolo --timeout 3m
        tombolo install dns --context west",
        old_hash.trim()
    ));
    callers.await_count(callers.count() + 20);
    callers.await_answers(&["200"]);
    check_restriction();
    assert!(
        operator
            .succeeds("tombolo get clusters")
            .contains("jurisdiction=eu")
    );

    let [of_east, _] = reconcilers.map(|reconciler| reconciler.text());
    assert!(!of_east.contains("failed"), "{of_east}");
    assert!(
        of_east
            .matches("Deployment/tombolo-system/tombolo unchanged")
            .count()
            >= 3,
        "{of_east}"
    );
}
