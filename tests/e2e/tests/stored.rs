//! Data directories and backups of earlier releases.
//!
//! `stored/RELEASE.tar.gz` has the data directory of a clusterset that the release's `tombolo up` created from
//! `clusters/local`, and a backup of its brokers. Its certificates have expired, so the tests run with the clock of the
//! recording. The first release has a grant for `shop/invoices`. The second has had a drill with HTTP faults, and has
//! fetched the keys of an issuer for that service. The third has a second operator, a weight, and a chain from a CA. The
//! fourth has had a drill of the kind `service-down`, and a drain that closed connections. The fifth has ingress gateways, a drain that
//! judged moved calls, and addresses for the names of pods. The sixth has a drain by the rules for public calls, and an outage of
//! `shop/checkout` in a cluster that had eight pods. The seventh has a Raft snapshot with settings, a priority and the record of a drill.
//! Its log then has a weight and a drain, and one of its agents has the disguised policy of `private.yaml`.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::{Value, json};
use tombolo_test_support::{Clusterset, lookup, within};

use crate::client::{LIMIT, listener, wait_for};
use crate::{AKS, EKS, GKE};

/// Commit and time of the recording, seconds since the Unix epoch.
const RELEASE: (&str, u64) = ("38f2513", 1_797_982_745);
const RELEASE_WITH_MESH: (&str, u64) = ("51573a5", 1_798_307_027);
const RELEASE_WITH_EDGE: (&str, u64) = ("f6a05472", 1_798_583_897);
const RELEASE_WITH_CLOSING_DRAINS: (&str, u64) = ("0db1b19a", 1_798_789_118);
const RELEASE_WITH_POD_NAMES: (&str, u64) = ("ac700b3a", 1_798_920_887);
const RELEASE_WITH_OUTAGES: (&str, u64) = ("6a2995ec", 1_799_101_309);
const RELEASE_WITH_SETTINGS: (&str, u64) = ("2127aaa3", 1_799_529_569);

/// The addresses of the imports in `aks-westeurope` when the data was stored.
const ADDRESSES: [(&str, &str); 3] = [
    ("shop/checkout", "127.11.68.160"),
    ("shop/invoices", "127.11.69.86"),
    ("shop/telemetry", "127.11.73.41"),
];

#[test]
#[ignore = "needs libfaketime and a network namespace; `make e2e` runs it"]
fn the_data_directory_of_an_earlier_release_can_be_used() {
    let mut clusterset = Clusterset::stored_by(RELEASE.0, RELEASE.1);
    clusterset.up();
    let imports = clusterset.json(&["get", "imports", "--cluster", AKS]);
    let imports = imports["items"].as_array().expect("a list");
    for (service, address) in ADDRESSES {
        let import = imports.iter().find(|import| import["service"] == service);
        assert_eq!(import.expect(service)["ips"], json!([address]), "{service}");
    }
    let exports = clusterset.json(&["get", "exports"]);
    let of_checkout = |export: &&Value| export["service"] == "shop/checkout" && export["cluster"] == AKS;
    let checkout = exports["items"]
        .as_array()
        .expect("a list")
        .iter()
        .find(of_checkout);
    assert_eq!(
        checkout.expect("an export")["created_unix_ms"],
        1_797_982_742_504_u64,
        "the age of an export decides conflicts"
    );
    check_grant(&clusterset);
}

#[test]
#[ignore = "needs libfaketime and a network namespace; `make e2e` runs it"]
fn the_keys_that_an_earlier_release_has_fetched_stay_valid() {
    let mut clusterset = Clusterset::stored_by(RELEASE_WITH_MESH.0, RELEASE_WITH_MESH.1);
    clusterset.up();
    let token = fs::read_to_string(clusterset.path("token")).expect("the archive has a token");
    let invoices = listener(&clusterset, AKS, "invoices");
    // The issuer does not run any more.
    wait_for(
        200,
        invoices,
        "/",
        &["-H", &format!("Authorization: Bearer {token}")],
    );
    wait_for(403, invoices, "/", &[]);
}

#[test]
#[ignore = "needs libfaketime and a network namespace; `make e2e` runs it"]
fn operators_settings_and_chains_of_an_earlier_release_stay() {
    let mut clusterset = Clusterset::stored_by(RELEASE_WITH_EDGE.0, RELEASE_WITH_EDGE.1);
    clusterset.up();
    let operators = clusterset.json(&["operator", "list"]);
    assert_eq!(operators["items"][1]["name"], "wall.read-only");
    let clusters = clusterset.json(&["get", "clusters"]);
    let gke = &clusters["items"][2];
    assert_eq!((&gke["id"], &gke["weight"]), (&json!(GKE), &json!(250)));
    let chains = &clusterset.json(&["ca", "status"])["chains"];
    assert_eq!(chains[0]["authority"], "CN=example-root");
    assert_eq!(clusterset.json(&["status"])["findings"], json!([]));
}

#[test]
#[ignore = "needs libfaketime and a network namespace; `make e2e` runs it"]
fn a_drain_of_an_earlier_release_stays_and_can_be_ended() {
    for ((release, time), cluster, row) in [
        (RELEASE_WITH_CLOSING_DRAINS, AKS, 0),
        (RELEASE_WITH_POD_NAMES, GKE, 2),
        (RELEASE_WITH_OUTAGES, GKE, 2),
        (RELEASE_WITH_SETTINGS, GKE, 2),
    ] {
        let mut clusterset = Clusterset::stored_by(release, time);
        clusterset.up();

        let accepted = || clusterset.json(&["get", "clusters"])["items"][row]["accepted_percent"].clone();
        assert_eq!(accepted(), 0);
        assert_eq!(clusterset.json(&["status"])["findings"], json!([]));

        let ended = clusterset.tombolo(&["undrain", cluster, "--steps", "100", "--step-duration", "5s"]);
        assert_eq!(accepted(), 100, "{ended:?}");
    }
}

#[test]
#[ignore = "needs libfaketime and a network namespace; `make e2e` runs it"]
fn a_pod_keeps_the_address_that_an_earlier_release_has_given_to_its_name() {
    let (release, time) = RELEASE_WITH_POD_NAMES;
    let mut clusterset = Clusterset::stored_by(release, time);

    // Addresses follow from a hash, so only another address shows that the file was read.
    let file = clusterset.data_dir().join("clusters").join(AKS).join("vips.json");
    let stored = fs::read_to_string(&file).expect("readable");
    fs::write(file, stored.replace("127.11.67.52", "127.11.67.99")).expect("written");
    clusterset.up();

    let name = format!("ledger-0.{GKE}.ledger.shop.svc.clusterset.local");
    assert_eq!(lookup(clusterset.dns(AKS), &name, "A").records, ["127.11.67.99"]);
}

#[test]
#[ignore = "needs libfaketime and a network namespace; `make e2e` runs it"]
fn an_outage_that_an_earlier_release_has_seen_ends_with_a_gradual_failback() {
    let (release, time) = RELEASE_WITH_OUTAGES;
    let mut clusterset = Clusterset::stored_by(release, time);
    clusterset.up();

    // The demo has two pods. Only `snapshot.bin` knows that there were more.
    within(LIMIT, "the failback is gradual", || {
        let explained = clusterset.tombolo(&["explain", "shop/checkout", "--from", AKS]);
        let mut lines = explained.stdout.lines();

        let is_gradual =
            lines.any(|line| line.contains(EKS) && line.contains("has returned with fewer pods"));
        is_gradual.then_some(()).ok_or(explained)
    });
}

#[test]
#[ignore = "needs libfaketime and a network namespace; `make e2e` runs it"]
fn a_raft_snapshot_of_an_earlier_release_opens_with_the_log_after_it() {
    let (release, time) = RELEASE_WITH_SETTINGS;
    let mut clusterset = Clusterset::stored_by(release, time);
    for broker in 1..=3 {
        let folder = format!("brokers/{broker}/data/snapshots");
        let snapshots = fs::read_dir(clusterset.data_dir().join(folder)).expect("a folder");
        assert_eq!(snapshots.count(), 1);
    }
    clusterset.up();

    let settings = clusterset.json(&["get", "settings"]);
    assert_eq!(settings["clusters"][EKS]["weight"], 250);
    assert_eq!(settings["clusters"]["north"]["labels"], json!({ "area": "eu" }));
    assert!(
        settings["clusters"]["north"]["joinHash"].is_string(),
        "{settings}"
    );
    assert_eq!(settings["services"]["shop/invoices"]["importers"], json!([AKS]));

    let drills = clusterset.json(&["drill", "history"]);
    assert_eq!(drills["items"][0]["verdict"], "passed", "{drills}");

    assert_eq!(settings["clusters"][GKE]["weight"], 300, "only the log has it");
}

#[test]
#[ignore = "needs libfaketime and a network namespace; `make e2e` runs it"]
fn a_policy_that_an_earlier_release_has_remembered_still_applies() {
    let (release, time) = RELEASE_WITH_SETTINGS;
    let mut clusterset = Clusterset::stored_by(release, time);

    // An agent uses `policies.json` only for a file that it cannot read.
    let manifest = clusterset.clusters().join(EKS).join("manifests/private.yaml");
    fs::write(manifest, "kind: [").expect("written");
    clusterset.up();

    let invoices = listener(&clusterset, AKS, "invoices");
    wait_for(200, invoices, "/", &[]);
    wait_for(403, invoices, "/private", &[]);
}

#[test]
#[ignore = "needs libfaketime and a network namespace; `make e2e` runs it"]
fn a_backup_of_an_earlier_release_has_its_priorities() {
    let (release, time) = RELEASE_WITH_SETTINGS;
    let exports = ask_restored_broker(&Clusterset::stored_by(release, time), &["get", "exports"]);

    let mut exports = exports["items"].as_array().expect("a list").iter();
    let standby = exports.find(|export| export["service"] == "shop/checkout" && export["cluster"] == GKE);
    assert_eq!(standby.expect("an export")["priority"], 1);
}

#[test]
#[ignore = "needs libfaketime and a network namespace; `make e2e` runs it"]
fn a_backup_of_an_earlier_release_can_be_restored() {
    for (release, time) in [
        RELEASE,
        RELEASE_WITH_MESH,
        RELEASE_WITH_EDGE,
        RELEASE_WITH_CLOSING_DRAINS,
        RELEASE_WITH_POD_NAMES,
        RELEASE_WITH_OUTAGES,
        RELEASE_WITH_SETTINGS,
    ] {
        restore(&Clusterset::stored_by(release, time));
    }
}

fn restore(clusterset: &Clusterset) {
    let clusters = ask_restored_broker(clusterset, &["get", "clusters"]);

    let names = clusters["items"].as_array().expect("a list").iter();
    assert_eq!(
        names.map(|cluster| &cluster["id"]).collect::<Vec<_>>(),
        [AKS, EKS, GKE]
    );
}

/// Restores the file `backup` into a new broker, and returns its answer to `command`.
pub(crate) fn ask_restored_broker(clusterset: &Clusterset, command: &[&str]) -> serde_json::Value {
    let restored = clusterset.path("restored");
    fs::create_dir_all(restored.join("data")).expect("a folder");
    let kek = clusterset.data_dir().join("brokers/1/data/kek");
    let address = |port| SocketAddr::from((Ipv4Addr::new(127, 10, 0, 9), port));
    let config = restored.join("broker.toml");
    let toml = format!(
        "id = 9\napi = \"{}\"\npeer = \"{}\"\nadmin = \"{}\"\ndata_dir = \"data\"\n",
        address(7400),
        address(7401),
        address(7402),
    );
    fs::write(&config, toml).expect("a configuration");
    let config = text(&config);
    let backup = text(&clusterset.path("backup"));
    let restore =
        || clusterset.tombolo(&["broker", "restore", "--from-backup", &backup, "--config", &config]);

    fs::write(restored.join("data/kek"), [7; 32]).expect("another key");
    let refused = restore();
    assert!(
        refused.stderr.contains("A new key cannot restore it"),
        "{refused:?}"
    );

    fs::copy(kek, restored.join("data/kek")).expect("a key");
    let finished = restore();
    assert_eq!(finished.code, 0, "{finished:?}");

    let _broker = clusterset.spawn(&["broker", "--config", &config]);
    within(Duration::from_secs(30), "the broker listens", || {
        TcpStream::connect(address(7400)).map(drop)
    });
    let api = address(7400).to_string();
    let identity = text(&restored.join("data/operator"));
    let (answer, _) = within(Duration::from_secs(30), "the broker answers", || {
        let options = ["--broker", &api, "--identity", &identity, "-o", "json"];
        let finished = clusterset.tombolo(&[command, &options].concat());
        (finished.code == 0).then(|| finished.json()).ok_or(finished)
    });
    answer
}

/// Certificates of clusters are valid for 30 days, that of the operator for 90.
#[test]
#[ignore = "needs libfaketime and a network namespace; `make e2e` runs it"]
fn a_clusterset_can_be_started_after_its_certificates_have_expired() {
    for days in [40, 400] {
        let mut clusterset = Clusterset::stored_by(RELEASE.0, RELEASE.1 + days * 24 * 3600);
        clusterset.up();
        let imports = clusterset.json(&["get", "imports", "--cluster", AKS]);
        let imports = imports["items"].as_array().expect("a list");
        for (service, address) in ADDRESSES {
            let import = imports.iter().find(|import| import["service"] == service);
            assert_eq!(import.expect(service)["ips"], json!([address]), "{service}");
        }
        let status = clusterset.json(&["status"]);
        assert_eq!(status["findings"], json!([]), "after {days} days");
        check_grant(&clusterset);
    }
}

#[test]
#[ignore = "needs libfaketime and a network namespace; `make e2e` runs it"]
fn an_agent_with_an_expired_certificate_says_what_to_do() {
    let clusterset = Clusterset::stored_by(RELEASE.0, RELEASE.1 + 40 * 24 * 3600);
    let cluster = clusterset.clusters().join(AKS);
    fs::rename(
        clusterset.data_dir().join("clusters").join(AKS),
        cluster.join("data"),
    )
    .expect("moved");
    let agent = clusterset.tombolo(&["agent", "--config", &text(&cluster.join("cluster.toml"))]);
    assert!(
        agent.code == 1 && agent.stderr.contains("then `tombolo join --replace`"),
        "{agent:?}"
    );
}

fn check_grant(clusterset: &Clusterset) {
    let grants = clusterset.json(&["grant", "list"]).to_string();
    assert!(
        grants.contains("shop/invoices") && grants.contains(AKS),
        "{grants}"
    );
}

fn text(path: &std::path::Path) -> String {
    path.to_str().expect("a path").to_owned()
}
