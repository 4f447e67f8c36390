//! The CronJobs of the brokers' chart drill the sample application in real clusters with the mesh.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;
use tombolo_bed::{TOMBOLO_IMAGE, Testbed, tombolo_image};
use tombolo_test_support::{binary, repository, within};

use crate::TIMEOUT;
use crate::operator::Operator;
use crate::walkthrough::spec;

const HUB: &str = "kubectl --context hub -n tombolo-brokers";

const SERVICES: [&str; 5] = [
    "books/cart",
    "books/catalog",
    "books/frontend",
    "books/prices",
    "books/reviews",
];

/// The machine is too busy for a budget of latency.
const DRILL: &str = "--kind=service-down, --http-get=/, --rate=10, --recovery=1s, --latency-budget=1m";

#[test]
#[ignore = "needs real clusters; `make scheduled-drills` runs it"]
fn a_schedule_proves_an_application_and_stops_at_a_broken_standby() {
    let image = tombolo_image(&binary()).expect("the image is built");
    let testbed =
        Testbed::start(&[spec(1, "east"), spec(2, "west"), spec(3, "hub")]).expect("the testbed starts");
    testbed
        .in_each(|cluster| cluster.load_image(&image))
        .expect("the image is loaded");

    let operator = Operator::new(&testbed);
    let disks = operator.folder.path().join("disks");
    testbed
        .cluster("hub")
        .add_volumes(&disks, 1)
        .expect("the volume is made");
    release(&operator, "@yearly");
    deploy_books(&operator);

    println!("the schedule begins by itself");
    let next_minute = operator.succeeds("date --utc --date '1 minute' '+%M %H * * *'");
    release(&operator, next_minute.trim());
    await_records(&operator, 1);

    println!("further runs take the other services");
    for count in 2..=SERVICES.len() {
        operator.succeeds(&format!(
            "{HUB} create job run-{count} --from cronjob/tombolo-drill-books"
        ));
        await_records(&operator, count);
    }
    let records = await_records(&operator, SERVICES.len());
    let proofs = records
        .iter()
        .filter(|record| record["verdict"] == "passed" && record["real_calls"] != 0);
    let proven: BTreeSet<_> = proofs.filter_map(|record| record["service"].as_str()).collect();
    assert_eq!(proven, SERVICES.into(), "{records:#?}");

    let seconds = records[0]["started_unix_ms"].as_u64().expect("a time") / 1_000;
    assert_eq!(
        gauge(&operator, "last_passed_timestamp_seconds"),
        seconds.to_string()
    );

    println!("the pod of reviews in west stays ready, and answers 503");
    operator.succeeds(&format!(
        r#"west="kubectl --context west -n books"
        old=$($west get pod --selector app=reviews -o name)
        $west patch deployment reviews --type json --patch '[{{"op":"add","path":"/spec/template/spec/containers/0/args/-","value":"--calls=tcp://localhost:1"}}]'
        $west wait $old --for delete --timeout 3m
        {HUB} create job broken --from cronjob/tombolo-drill-reviews"#
    ));
    let failed = await_records(&operator, SERVICES.len() + 1).remove(0);
    let why = failed["why"].as_str().expect("a reason");
    let seconds = why.rsplit(' ').nth(1).and_then(|word| word.parse::<f64>().ok());
    assert!(
        failed["verdict"] == "failed" && seconds.is_some_and(|seconds| seconds < 5.0),
        "{failed}"
    );
    assert_eq!(gauge(&operator, "failed"), "1");

    let may_read_secrets =
        format!("{HUB} auth can-i get secrets --as system:serviceaccount:tombolo-brokers:tombolo-drills");
    assert_eq!(operator.shell(&may_read_secrets).stdout, b"no\n");
    let may_exec = may_read_secrets.replace("get secrets", "create pods --subresource exec");
    assert_eq!(operator.shell(&may_exec).stdout, b"no\n");

    println!("the identity of drills returns without a sync");
    operator.succeeds(&format!(
        "{HUB} delete secret tombolo-drills
        {HUB} create job renewal --from cronjob/tombolo-drills-identity
        {HUB} wait job renewal --for condition=Complete --timeout 3m
        {HUB} get secret tombolo-drills"
    ));
}

fn release(operator: &Operator<'_>, schedule: &str) {
    let values = format!(
        "clusterset: prod
image: {TOMBOLO_IMAGE}
brokers: 1
drills:
  books:
    schedule: '{schedule}'
    timeZone: Etc/UTC
    args: [{DRILL}, --namespace=books, --duration=5s]
  reviews:
    schedule: '@yearly'
    suspend: true
    args: [{DRILL}, --service=books/reviews, --target=east, --duration=60s]
"
    );
    fs::write(operator.folder.path().join("hub.yaml"), values).expect("written");

    operator.succeeds(&format!(
        "helm upgrade --install brokers {} --kube-context hub --namespace tombolo-brokers --create-namespace --values hub.yaml --timeout 10m
        kubectl --context hub label namespace tombolo-brokers pod-security.kubernetes.io/enforce=restricted",
        repository().join("clusters/broker-chart").display()
    ));
}

/// Each cluster has its own store, which has no HTTP port. Only `east` has a visitor.
fn deploy_books(operator: &Operator<'_>) {
    operator.succeeds(&format!(
        "tombolo install broker --context hub
        for cluster in east west; do
            TOMBOLO_TOKEN=$(tombolo token create --cluster $cluster) tombolo join --context $cluster --image {TOMBOLO_IMAGE} --mesh
            kubectl --context $cluster create namespace books
            kubectl --context $cluster label namespace books tombolo.io/mesh=enabled tombolo.io/failover=clusterset
            sed \"s|CLUSTER|$cluster|; s|IMAGE|{TOMBOLO_IMAGE}|\" {} | kubectl --context $cluster apply --server-side -f -
        done
        kubectl --context west -n books delete deployment visitor
        for cluster in east west; do
            kubectl --context $cluster -n books wait deployment --all --for condition=Available --timeout 5m
            kubectl --context $cluster -n books wait serviceexport --all --for condition=Ready --timeout 1m
        done",
        repository().join("clusters/sample/books.yaml").display()
    ));
}

/// Waits until `count` drills have a verdict. The newest comes first.
fn await_records(operator: &Operator<'_>, count: usize) -> Vec<Value> {
    let (records, _) = within(2 * TIMEOUT, &format!("{count} drills have a verdict"), || {
        let printed = operator.shell("tombolo drill history -o json").stdout;
        let history: Value = serde_json::from_slice(&printed).map_err(|error| error.to_string())?;
        let records = history["items"].as_array().cloned().unwrap_or_default();

        let is_complete = records.len() == count && records[0]["verdict"] != "unjudged";
        is_complete.then_some(records).ok_or(history.to_string())
    });

    operator.succeeds("tombolo drill history");
    records
}

/// The value of a gauge for `reviews`.
fn gauge(operator: &Operator<'_>, name: &str) -> String {
    let value = operator.succeeds(&format!(
        "{HUB} get --raw /api/v1/namespaces/tombolo-brokers/pods/tombolo-broker-1-0:7402/proxy/metrics |
            grep '^tombolo_broker_drill_{name}.*books/reviews' | cut -d ' ' -f 2"
    ));
    value.trim().to_owned()
}
