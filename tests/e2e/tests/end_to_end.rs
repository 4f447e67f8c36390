//! mTLS from pod to pod through real gateways, and on a flat network.

use std::fs;

use tombolo_test_support::{Clusterset, eventually};

use crate::client::{LIMIT, assert_answer, curl, imported, listener, wait_for};
use crate::shop::Shop;
use crate::{AKS, EKS, GKE};

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_policy_can_require_mtls_from_pod_to_pod() {
    let mut shop = Shop::start();
    let with_sidecar = listener(&shop.clusterset, AKS, "back");
    let without_sidecar = imported(&shop.clusterset, AKS, "back");
    wait_for(200, without_sidecar, "/", &[]);
    shop.policy(GKE, "AccessPolicy", "{mtls: EndToEnd}");
    assert_answer(
        &wait_for(403, without_sidecar, "/", &[]),
        403,
        "give the caller a sidecar",
    );
    wait_for(200, with_sidecar, "/", &[]);
    assert_eq!(shop.clusterset.stop(), 0);
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn connections_to_another_cluster_share_their_flows() {
    const CONNECTIONS: u64 = 60;
    let mut shop = Shop::start();
    let address = listener(&shop.clusterset, AKS, "back");
    wait_for(200, address, "/", &[]);

    let before = sum_at_gke("tunnel_flows_total");
    for _ in 0..CONNECTIONS {
        // A request with such a login gets a connection of its own.
        assert_eq!(
            curl(address, "/", &["-H", "Authorization: NTLM dGVzdA=="]).status,
            200
        );
    }

    let flows = sum_at_gke("tunnel_flows_total") - before;
    assert!(before > 0 && flows < CONNECTIONS / 4, "{flows} after {before}");
    assert_eq!(shop.clusterset.stop(), 0);
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn calls_from_another_cluster_follow_a_changed_target_port() {
    let mut shop = Shop::start_with(|clusterset| {
        // The second port of the pod leads to no application.
        let second = r#"{ listen = "127.13.1.30:8096", target = "127.13.1.30:18096" }"#;
        let first = r#"target = "127.13.1.30:18095" }"#;
        replace(
            clusterset,
            &format!("{GKE}/cluster.toml"),
            first,
            &format!("{first}, {second}"),
        );
    });
    let address = listener(&shop.clusterset, AKS, "back");
    wait_for(200, address, "/", &[]);

    let slice = "IPv4\nports: [{name: main, port: 8095}]";
    replace(
        &shop.clusterset,
        &format!("{GKE}/manifests/back.yaml"),
        slice,
        &slice.replace("8095", "8096"),
    );

    // The gateway checks its flows every five seconds.
    let is_moved = || (0..5).all(|_| curl(address, "/", &[]).status != 200);
    eventually(2 * LIMIT, "no call reaches the old port", is_moved);
    assert_eq!(shop.clusterset.stop(), 0);
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn sidecars_of_a_shared_network_pass_no_gateway() {
    let mut shop = Shop::start_with(|clusterset| {
        replace(
            clusterset,
            &format!("{AKS}/cluster.toml"),
            &format!("network = \"{AKS}"),
            &format!("network = \"{GKE}"),
        );
        replace(
            clusterset,
            &format!("{GKE}/manifests/back.yaml"),
            "version: v1",
            "tombolo.io/sidecar: 0.8.0",
        );
    });
    let clusterset = &shop.clusterset;
    let [near, far] = [AKS, EKS].map(|cluster| listener(clusterset, cluster, "back"));
    let passes_gateway = |address| {
        let before = sum_at_gke("bytes_total");
        wait_for(200, address, "/", &[]);
        sum_at_gke("bytes_total") != before
    };
    assert!(passes_gateway(far));
    eventually(LIMIT, "a call passes no gateway", || !passes_gateway(near));

    let words = format!(
        "get networkpolicy shop/back --exporter {GKE} --selector app=back --range {AKS}=127.11.0.0/16"
    );
    let printed = clusterset.tombolo(&words.split(' ').collect::<Vec<_>>());
    assert!(
        printed.stdout.contains("cidr: 127.11.0.0/16") && printed.stdout.contains("port: 8095"),
        "{printed:?}"
    );
    assert_eq!(shop.clusterset.stop(), 0);
}

#[test]
#[ignore = "needs the last release; `make earlier` runs it"]
fn a_member_of_the_last_release_uses_mtls_from_pod_to_pod() {
    let shop = Shop::start();
    let to_previous = listener(&shop.clusterset, AKS, "front");
    let from_previous = listener(&shop.clusterset, EKS, "back");
    let without_sidecar = imported(&shop.clusterset, AKS, "back");

    let processes = [
        ("agent", "agent"),
        ("gateway", "gateway"),
        ("dns", "dns"),
        ("sidecar", "sidecar --workload shop/client"),
        ("sidecar-front", "sidecar --workload shop/front"),
    ];
    let _previous = processes.map(|(role, command)| shop.clusterset.run_last_release(EKS, role, command));
    for address in [to_previous, from_previous, without_sidecar] {
        wait_for(200, address, "/", &[]);
    }

    shop.policy(GKE, "AccessPolicy", "{mtls: EndToEnd}");
    assert_answer(
        &wait_for(403, without_sidecar, "/", &[]),
        403,
        "give the caller a sidecar",
    );
    wait_for(200, from_previous, "/", &[]);
}

fn replace(clusterset: &Clusterset, file: &str, old: &str, new: &str) {
    let path = clusterset.clusters().join(file);
    let text = fs::read_to_string(&path).expect("readable");
    fs::write(path, text.replace(old, new)).expect("written");
}

/// The sum of a counter of the gateway of GKE.
fn sum_at_gke(counter: &str) -> u64 {
    let metrics = curl("127.13.0.2:7422".parse().expect("an address"), "/metrics", &[]);
    let name = format!("tombolo_gateway_{counter}");

    let lines = metrics.body().lines().filter(|line| line.starts_with(&name));
    lines
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}
