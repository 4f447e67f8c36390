//! The brokers' chart with real Helm: interruptions, upgrades, lost disks, and groups that it adopts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, fs, thread};

use data_encoding::BASE64;
use tombolo_bed::{TOMBOLO_IMAGE, TOMBOLO_NEXT_IMAGE, Testbed, tombolo_image, tools_image};
use tombolo_test_support::{binary, repository, within};

use crate::TIMEOUT;
use crate::operator::Operator;
use crate::recorded::RecordedProcess;
use crate::walkthrough::spec;

const KUBECTL: &str = "kubectl --context hub -n tombolo-brokers";
const JOB_PODS: &str = "--selector job-name=tombolo-broker-chart";
const FETCH: &str = "tombolo install broker --context hub";
const SETTINGS: &str = "settings: {services: {pay/ledger: {importers: []}}}";

fn start() -> Testbed {
    let testbed = Testbed::start(&[spec(1, "hub")]).expect("the testbed starts");
    let image = tombolo_image(&binary()).expect("the image is built");

    testbed
        .cluster("hub")
        .load_image(&image)
        .expect("the image is loaded");
    testbed
}

/// An operator with disks for `count` brokers.
fn operator_with_disks(testbed: &Testbed, count: usize) -> Operator<'_> {
    let operator = Operator::new(testbed);
    let folder = operator.folder.path().join("disks");

    testbed
        .cluster("hub")
        .add_volumes(&folder, count)
        .expect("the volumes are made");
    operator
}

/// Reserves the disk `number` for `claim`, which is JSON. `null` frees it.
fn reserve_disk(operator: &Operator<'_>, number: usize, claim: &str) {
    operator.succeeds(&format!(
        r#"{KUBECTL} patch persistentvolume disk-{number} --type merge --patch '{{"spec": {{"claimRef": {claim}}}}}'"#
    ));
}

/// The command that installs or upgrades the release. `values` are further lines.
fn helm(operator: &Operator<'_>, image: &str, values: &str) -> String {
    let text = format!("clusterset: prod\nimage: {image}\n{values}\n");
    fs::write(operator.folder.path().join("hub.yaml"), text).expect("written");

    format!(
        "helm upgrade --install brokers {} --kube-context hub --namespace tombolo-brokers --create-namespace --values hub.yaml --timeout 14m",
        repository().join("clusters/broker-chart").display()
    )
}

fn printed(operator: &Operator<'_>, script: &str) -> String {
    let output = operator.shell(script);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn job_log(operator: &Operator<'_>) -> String {
    printed(
        operator,
        &format!("{KUBECTL} logs {JOB_PODS} --all-containers --ignore-errors --tail -1"),
    )
}

#[track_caller]
fn release(operator: &Operator<'_>, image: &str, values: &str) {
    let output = operator.shell(&helm(operator, image, values));
    let log = job_log(operator);

    println!("{log}");
    assert!(output.status.success(), "{output:?}");
}

/// Waits until exactly the brokers `ids` answer and vote.
#[track_caller]
fn await_brokers(operator: &Operator<'_>, ids: &[u64]) {
    within(TIMEOUT, "the brokers vote", || {
        let status = operator.shell("tombolo status -o json").stdout;
        let status: serde_json::Value = serde_json::from_slice(&status).map_err(|error| error.to_string())?;
        let all = status["brokers"].as_array().into_iter().flatten();
        let voters = all.map(|one| {
            one["id"]
                .as_u64()
                .filter(|_| one["voter"] == true && one["reachable"] == true)
        });

        voters
            .eq(ids.iter().copied().map(Some))
            .then_some(())
            .ok_or(status.to_string())
    });
}

#[test]
#[ignore = "needs real clusters; `make broker-chart` runs it"]
fn an_interrupted_job_makes_one_clusterset_and_no_secret_has_its_key() {
    let testbed = start();
    let operator = operator_with_disks(&testbed, 3);
    (1..=3).for_each(|number| reserve_disk(&operator, number, r#"{"namespace": "default", "name": "none"}"#));
    let watch = "exec kubectl --context hub get secrets --all-namespaces --watch -o json";
    let secrets = RecordedProcess::start(&mut operator.command(watch));
    let install = helm(&operator, TOMBOLO_IMAGE, SETTINGS);

    thread::scope(|scope| {
        scope.spawn(|| operator.succeeds(&install));

        // A broker without a disk holds the Job, so that no run ends before the last interruption.
        for (step, freed_disk) in [
            ("Service tombolo-brokers/tombolo-broker-1", None),
            ("StatefulSet tombolo-brokers/tombolo-broker-1", Some(1)),
            ("broker 3 has the address", None),
            ("has no disk yet", Some(2)),
            ("has no disk yet", Some(3)),
        ] {
            within(3 * TIMEOUT, step, || {
                let log = job_log(&operator);
                log.contains(step).then_some(()).ok_or(log)
            });
            operator.succeeds(&format!("{KUBECTL} delete pods {JOB_PODS}"));
            if let Some(number) = freed_disk {
                reserve_disk(&operator, number, "null");
            }
        }
    });

    operator.succeeds(FETCH);
    await_brokers(&operator, &[1, 2, 3]);
    assert!(operator.succeeds("tombolo get settings").contains("pay/ledger"));

    let kek = fs::read(operator.folder.path().join("tombolo-operator/kek")).expect("readable");
    let seen = secrets.text();
    assert!(
        seen.contains("tombolo-broker-3-seed"),
        "the watch has seen the installer's Secrets"
    );
    assert!(!seen.contains(&BASE64.encode(&kek[..48])) && !seen.contains("key.pem"));
}

#[test]
#[ignore = "needs real clusters; `make broker-chart` runs it"]
fn a_group_survives_upgrades_lost_disks_and_a_lost_hub() {
    let testbed = start();
    let operator = operator_with_disks(&testbed, 7);
    release(&operator, TOMBOLO_IMAGE, SETTINGS);
    operator.succeeds(FETCH);
    assert!(printed(&operator, &format!("{FETCH} --brokers 5")).contains("chart owns"));

    let domain = operator.succeeds(&format!(
        "{KUBECTL} get configmap tombolo-clusterset -o jsonpath={{.data.trustDomain}}"
    ));
    let values = format!("trustDomain: {domain}\n{SETTINGS}");

    println!("a new image loses no acknowledged write, also without the first operator");
    operator.succeeds(
        "tombolo operator create kim --out kim
        tombolo operator revoke admin --identity kim
        rm -r tombolo-operator/operator
        mv kim tombolo-operator/operator",
    );
    let is_done = AtomicBool::new(false);
    let written = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let names = (0..2_000).map(|number| format!("shop/s{number}"));
            let is_written = |name: &String| {
                operator
                    .shell(&format!("tombolo grant set {name} --nobody"))
                    .status
                    .success()
            };
            Vec::from_iter(
                names
                    .take_while(|_| !is_done.load(Ordering::SeqCst))
                    .filter(is_written),
            )
        });
        release(&operator, TOMBOLO_NEXT_IMAGE, &values);
        is_done.store(true, Ordering::SeqCst);
        writer.join().expect("the writer ends")
    });
    let settings = printed(&operator, "tombolo get settings");
    println!("{} writes were acknowledged", written.len());
    assert!(!written.is_empty() && written.iter().all(|name| settings.contains(&format!("{name}:"))));

    println!("a missing image and a misspelt cluster fail the release, and the quorum stays");
    let absent = helm(&operator, "registry.invalid/tombolo:absent", &values);
    assert!(
        !operator
            .shell(&format!("{absent} --timeout 20s"))
            .status
            .success()
    );
    let misspelt = helm(&operator, TOMBOLO_NEXT_IMAGE, &values.replace("[]", "[esat]"));
    assert!(!operator.shell(&misspelt).status.success());
    assert!(job_log(&operator).contains("there is no cluster esat"));
    await_brokers(&operator, &[1, 2, 3]);

    println!("broker 1 loses its disk");
    operator.succeeds(&format!(
        "{KUBECTL} exec tombolo-broker-1-0 -c broker -- sh -c 'rm -rf /var/lib/tombolo/*'
        {KUBECTL} delete pod tombolo-broker-1-0 --grace-period 1"
    ));
    assert!(
        !operator
            .shell(&helm(&operator, TOMBOLO_NEXT_IMAGE, &values))
            .status
            .success()
    );
    assert!(
        job_log(&operator).contains("broker remove --id 1"),
        "{}",
        job_log(&operator)
    );
    operator.succeeds("tombolo broker remove --id 1");
    release(&operator, TOMBOLO_NEXT_IMAGE, &values);
    await_brokers(&operator, &[2, 3, 4]);

    println!("the brokers outlast the release");
    operator.succeeds("helm uninstall brokers --kube-context hub --namespace tombolo-brokers");
    await_brokers(&operator, &[2, 3, 4]);
    release(&operator, TOMBOLO_NEXT_IMAGE, &values);
    await_brokers(&operator, &[2, 3, 4]);

    println!("the hub is rebuilt");
    operator.succeeds(
        "tombolo broker backup --out prod.backup
        helm uninstall brokers --kube-context hub --namespace tombolo-brokers
        kubectl --context hub delete namespace tombolo-brokers",
    );
    assert!(
        !operator
            .shell(&helm(&operator, TOMBOLO_NEXT_IMAGE, &values))
            .status
            .success()
    );
    assert!(
        job_log(&operator).contains("--from-backup"),
        "{}",
        job_log(&operator)
    );
    assert_eq!(
        operator.succeeds(&format!("{KUBECTL} get statefulsets,services -o name")),
        ""
    );

    operator.succeeds(&format!("{FETCH} --from-backup prod.backup"));
    release(&operator, TOMBOLO_NEXT_IMAGE, &values);
    await_brokers(&operator, &[101, 102, 103]);
    assert_eq!(printed(&operator, "tombolo get settings"), settings);
}

#[test]
#[ignore = "needs real clusters; `make broker-chart` runs it"]
fn a_clusterset_of_the_previous_release_moves_to_the_chart_and_the_file() {
    let earlier = env::var("TOMBOLO_EARLIER_BIN").expect("TOMBOLO_EARLIER_BIN names the previous release");
    let image = tools_image(&["tombolo:earlier"], earlier.as_ref()).expect("the image is built");
    let testbed = start();
    testbed
        .cluster("hub")
        .load_image(&image)
        .expect("the image is loaded");
    let operator = operator_with_disks(&testbed, 3);

    operator.succeeds(&format!(
        "{earlier} install broker --context hub --clusterset prod --image tombolo:earlier --annotation example.com/internal=yes
        TOMBOLO_TOKEN=$({earlier} token create --cluster hub) {earlier} join --context hub --image tombolo:earlier --no-dns
        {earlier} cluster set hub --label jurisdiction=eu --weight 200
        {earlier} grant confine pay --by jurisdiction
        {earlier} grant reserve pay --exporters hub,later"
    ));

    println!("the chart's Job checks the releases with its own permissions");
    release(&operator, TOMBOLO_IMAGE, "");
    let log = job_log(&operator);
    assert!(log.contains("no broker or connected member is older"), "{log}");
    assert!(
        log.contains("the sidecars of this cluster are not checked"),
        "{log}"
    );

    let file = operator.succeeds("tombolo get settings -o yaml | tee clusterset.yaml");
    assert!(file.contains("weight: 200") && file.contains("confineBy: jurisdiction"));

    let indented = file.lines().skip(1).map(|line| format!("\n  {line}"));
    release(
        &operator,
        TOMBOLO_IMAGE,
        &format!("settings:{}", String::from_iter(indented)),
    );
    assert!(
        operator
            .succeeds("tombolo apply -f clusterset.yaml --dry-run")
            .ends_with("no change in prod\n")
    );
    assert!(
        operator
            .succeeds(&format!("{KUBECTL} get service tombolo-broker-1 -o yaml"))
            .contains("example.com/internal")
    );

    await_brokers(&operator, &[1, 2, 3]);
    within(TIMEOUT, "the member is alive", || {
        let clusters = printed(&operator, "tombolo get clusters");
        clusters.contains("alive").then_some(()).ok_or(clusters)
    });
}
