//! Loss of brokers. DNS, traffic and acknowledged writes must survive it.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use serde_json::Value;
use tombolo_test_support::{Clusterset, eventually, http_get, lookup, time_limit};

use crate::ca::output;
use crate::requests::manifests::exported;
use crate::{AKS, EKS, GKE, HOLD};

const CHECKOUT: &str = "checkout.shop.svc.clusterset.local";

pub(crate) fn leader(clusterset: &Clusterset) -> String {
    let status = clusterset.json(&["status"]);
    let brokers = status["brokers"].as_array().expect("brokers");
    let leader = brokers
        .iter()
        .find(|broker| broker["leader"] == true)
        .unwrap_or_else(|| panic!("no leader: {status}"));
    format!("broker-{}", leader["id"])
}

fn export(clusterset: &Clusterset, cluster: &str, name: &str) {
    clusterset.apply(cluster, name, &exported(name, 8080, &[("127.11.1.1", "v1")]));
}

fn exists(clusterset: &Clusterset, cluster: &str, name: &str) -> bool {
    lookup(
        clusterset.dns(cluster),
        &format!("{name}.shop.svc.clusterset.local"),
        "A",
    )
    .rcode
        == "NOERROR"
}

#[test]
fn nothing_is_lost_when_brokers_are_killed() {
    let mut clusterset = Clusterset::start_relocated();
    export(&clusterset, AKS, "before");
    let visible = eventually(
        time_limit(Duration::from_secs(5)),
        "an export is visible in another cluster",
        || exists(&clusterset, GKE, "before"),
    );
    eprintln!("export → name in another cluster: {} ms", visible.as_millis());

    let leader = leader(&clusterset);
    let died = Instant::now();
    clusterset.kill(&leader, None, Duration::from_secs(15));
    export(&clusterset, AKS, "after");
    eventually(
        time_limit(Duration::from_secs(10)),
        "a write after the kill of the leader",
        || exists(&clusterset, GKE, "after"),
    );
    let resumed = died.elapsed();
    eprintln!("leader killed → next write visible: {} ms", resumed.as_millis());
    assert!(
        resumed < time_limit(Duration::from_secs(5)),
        "writes resume after {resumed:?}"
    );
    eventually(
        time_limit(Duration::from_secs(10)),
        "all clusters have the acknowledged writes",
        || exists(&clusterset, EKS, "before") && exists(&clusterset, EKS, "after"),
    );
    eventually(
        time_limit(Duration::from_secs(30)),
        "the killed broker is running again",
        || {
            // The command reports a problem while the broker is down, so its exit code is ignored.
            let status: Value = clusterset.tombolo(&["status", "-o", "json"]).json();
            status["processes"]
                .as_array()
                .is_some_and(|all| all.iter().all(|process| process["pid"].as_u64() > Some(0)))
        },
    );

    without_any_broker(&clusterset);
    for cluster in [AKS, EKS, GKE] {
        clusterset.kill(cluster, None, Duration::from_millis(200));
    }
    eventually(
        time_limit(Duration::from_secs(20)),
        "all other processes are running again without a broker",
        || {
            [AKS, EKS, GKE].into_iter().all(|cluster| {
                let answer = lookup(clusterset.dns(cluster), CHECKOUT, "A");
                answer
                    .addresses()
                    .first()
                    .is_some_and(|ip| http_get(SocketAddr::new(*ip, clusterset.port(8080))).is_ok())
            }) && observed_without_brokers(&clusterset)
        },
    );
    remote_traffic(&clusterset);
    check_tries_the_configured_brokers(&clusterset);
    assert_eq!(clusterset.stop(), 0, "`up` exits successfully");
}

fn check_tries_the_configured_brokers(clusterset: &Clusterset) {
    let config = clusterset.clusters().join(AKS).join("cluster.toml");
    let text = fs::read_to_string(&config).expect("readable");
    let text = text.replace("\n[agent]\n", "\n[agent]\nbrokers = ['127.10.0.9:7400']\n");
    fs::write(&config, clusterset.relocate(&text)).expect("written");

    // Without an operator's identity, `check` only connects.
    let check = || {
        clusterset
            .tombolo(&[
                "check",
                "--identity",
                "absent",
                "--config",
                &config.to_string_lossy(),
            ])
            .stdout
    };
    assert!(check().contains("no quorum"), "{}", check());

    let _restored = TcpListener::bind(clusterset.address("127.10.0.9:7400")).expect("a listener");
    assert!(!check().contains("no quorum"), "{}", check());

    let _last_of_three = TcpListener::bind(clusterset.address("127.10.0.1:7400")).expect("a listener");
    assert!(check().contains("no quorum"), "{}", check());
}

fn without_any_broker(clusterset: &Clusterset) {
    for id in 1..=3 {
        clusterset.kill(&format!("broker-{id}"), None, HOLD);
    }
    assert!(observed_without_brokers(clusterset));
    remote_traffic(clusterset);
    let imports = clusterset.json(&["get", "imports"]);
    assert_eq!(imports["source"]["from"], "agent", "{imports}");
    assert!(
        imports["source"]["age_ms"].is_number(),
        "the age of the data is shown: {imports}"
    );
    let explained = clusterset.tombolo(&["explain", "shop/checkout", "--from", AKS]);
    assert_eq!(explained.code, 0, "{explained:?}");
    let resolved = clusterset.tombolo(&["resolve", CHECKOUT, "--cluster", EKS]);
    assert_eq!(resolved.code, 0, "{resolved:?}");
    let status: Value = clusterset.tombolo(&["status", "-o", "json"]).json();
    assert_eq!(status["clusters"].as_array().map(Vec::len), Some(3), "{status}");
}

fn observed_without_brokers(clusterset: &Clusterset) -> bool {
    [AKS, EKS, GKE].into_iter().all(|cluster| {
        ["checkout", "invoices", "before", "after"]
            .into_iter()
            .all(|name| exists(clusterset, cluster, name))
    })
}

fn remote_traffic(clusterset: &Clusterset) {
    eventually(
        time_limit(Duration::from_secs(10)),
        "traffic to another cluster",
        || {
            let answer = lookup(clusterset.dns(AKS), "invoices.shop.svc.clusterset.local", "A");
            let address = answer
                .addresses()
                .first()
                .map(|ip| SocketAddr::new(*ip, clusterset.port(8081)));
            address.is_some_and(|address| http_get(address).is_ok_and(|body| body.contains(EKS)))
        },
    );
}

#[test]
fn the_last_broker_works_after_the_leaders_were_removed_and_stopped() {
    let mut clusterset = Clusterset::start_relocated();

    for _ in 0..2 {
        let id = leader(&clusterset).replace("broker-", "");
        let removed = clusterset.tombolo(&["broker", "remove", "--id", &id]);
        assert!(removed.stdout.contains("its process is stopped"), "{removed:?}");

        let created = clusterset.tombolo(&["token", "create", "--cluster", "further"]);
        assert_eq!(created.code, 0, "{created:?}");
    }
    assert_eq!(clusterset.stop(), 0);
}

#[test]
fn an_operator_knows_the_broker_that_it_has_added() {
    let clusterset = Clusterset::start_relocated();
    let [operator, out] = ["operator", "fourth"].map(|name| clusterset.path(name).display().to_string());
    output(&clusterset, &["operator", "create", "second", "--out", &operator]);

    let add = clusterset
        .relocate("broker add --id 4 --api 127.10.0.4:7400 --peer 127.10.0.4:7401 --admin 127.10.0.4:7402");
    let words = add.split(' ').chain(["--out", &out, "--identity", &operator]);
    output(&clusterset, &words.collect::<Vec<_>>());

    let known = fs::read_to_string(clusterset.path("operator").join("brokers.json")).expect("readable");
    assert!(known.contains(&clusterset.relocate("127.10.0.4:7400")), "{known}");
}

#[test]
fn leave_with_evicted_does_not_end_the_membership_of_its_identity() {
    let mut clusterset = Clusterset::start_relocated();
    let config = clusterset.clusters().join(GKE).join("cluster.toml");

    let left = clusterset.tombolo(&["leave", "--evicted", "--config", &config.to_string_lossy()]);

    assert_eq!(left.code, 0, "{left:?}");
    assert!(clusterset.json(&["get", "clusters"]).to_string().contains(GKE));
    assert_eq!(clusterset.stop(), 0);
}
